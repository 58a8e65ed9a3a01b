-- A read-only transaction may change the rows of temporary tables.
CREATE TABLE kept (id int PRIMARY KEY);
INSERT INTO kept VALUES (1);
CREATE TEMP TABLE parent (id serial PRIMARY KEY, v int UNIQUE);
CREATE TEMP TABLE child (id int REFERENCES parent ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED);
CREATE TEMP TABLE emptied (id int) ON COMMIT DELETE ROWS;
BEGIN READ ONLY;
INSERT INTO parent (v) SELECT id FROM kept;
INSERT INTO parent (v) VALUES (2);
INSERT INTO child VALUES (1), (2);
UPDATE parent SET v = 3 WHERE id = 2;
DELETE FROM parent WHERE id = 1;
SELECT * FROM parent FOR UPDATE;
SELECT setval('parent_id_seq', 10);
DO 'BEGIN INSERT INTO emptied SELECT generate_series(1, 5000); END';
COMMIT;
SELECT id, (SELECT count(*) FROM emptied) FROM child;

-- That allows no other writes.
BEGIN READ ONLY;
INSERT INTO emptied VALUES (1);
SAVEPOINT s;
INSERT INTO kept VALUES (2);
ROLLBACK TO s;
DELETE FROM kept WHERE id < 0;
ROLLBACK TO s;
SELECT * FROM kept WHERE id = 1 FOR UPDATE;
ROLLBACK TO s;
WITH added AS (INSERT INTO kept VALUES (2) RETURNING id) INSERT INTO emptied SELECT id FROM added;
ROLLBACK TO s;
DO $$ BEGIN INSERT INTO emptied SELECT lo_create(0)::int; EXCEPTION WHEN read_only_sql_transaction THEN RAISE NOTICE 'refused'; END $$;
TRUNCATE emptied;
ROLLBACK TO s;
DROP TABLE emptied;
ROLLBACK;

SET default_transaction_read_only = on;
INSERT INTO parent (v) VALUES (4) RETURNING id;
DISCARD TEMP;
RESET default_transaction_read_only;
SELECT to_regclass('parent') IS NULL AS is_dropped;
