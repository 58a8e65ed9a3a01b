-- The cursor of a nearest-neighbor search filters each row with the settings of its FETCH.
CREATE EXTENSION vector;
CREATE TABLE notes (id int PRIMARY KEY, tenant text, v vector(1));
INSERT INTO notes SELECT g, g % 2, ARRAY[g] FROM generate_series(1, 200) g;
CREATE INDEX ON notes USING hnsw (v vector_l2_ops);
SET enable_seqscan = off;
SET app.tenant = '0';
BEGIN;
DECLARE nearest CURSOR FOR
  SELECT id, current_setting('application_name') = 'x' AS is_renamed FROM notes
  WHERE tenant = current_setting('app.tenant') ORDER BY v <-> '[0]' LIMIT 6;
FETCH 2 FROM nearest;
SET application_name = 'x';
FETCH nearest;
SET app.tenant = '1';
FETCH ALL FROM nearest;
COMMIT;
