CREATE TABLE docs (id int PRIMARY KEY, data jsonb, tags text[], n int[]);
INSERT INTO docs VALUES
  (1, '{"name": "ada", "age": 36, "tags": ["math", "poetry"], "address": {"city": "London"}}', '{math,poetry}', '{1,2,3}'),
  (2, '{"name": "alan", "age": 41.0, "tags": ["math", "running"], "address": {"city": "London", "zip": null}}', '{math,running}', '{2}'),
  (3, '["math", {"a": 1}, [2]]', '{}', '{NULL,7}'),
  (4, '"math"', NULL, NULL),
  (5, NULL, '{NULL}', '{}'),
  (6, '{}', '{"a long text that is longer than what is kept as it is, since it has more than a hundred characters in it, by far"}', '{3,3}');
CREATE INDEX docs_data ON docs USING gin (data);
CREATE INDEX ON docs USING gin (tags);
CREATE INDEX docs_both ON docs USING gin (n array_ops, data jsonb_path_ops) WITH (fastupdate = off);
CREATE INDEX docs_part ON docs USING gin ((data -> 'tags')) WHERE id < 10;
SET enable_seqscan = off;
SELECT id FROM docs WHERE data @> '{"address": {"city": "London"}}' ORDER BY id;
SELECT id FROM docs WHERE data @> '{"age": 41}';
SELECT id FROM docs WHERE data @> '{"tags": ["math"]}' ORDER BY id;
SELECT id FROM docs WHERE data @> '{"tags": ["math", "poetry"], "name": "ada", "age": 36}' ORDER BY id;
SELECT id FROM docs WHERE data @> '"math"' ORDER BY id;
SELECT id FROM docs WHERE data @> '["math"]' ORDER BY id;
SELECT id FROM docs WHERE data @> '{}' ORDER BY id;
SELECT id FROM docs WHERE data @> '[[2]]' ORDER BY id;
SELECT id FROM docs WHERE data @> NULL;
SELECT id FROM docs WHERE data @> '{"address": {"zip": null}}';
SELECT id FROM docs WHERE '{"name": "ada"}' <@ data;
SELECT id FROM docs WHERE data ? 'name' ORDER BY id;
SELECT id FROM docs WHERE data ? 'math' ORDER BY id;
SELECT id FROM docs WHERE data ?| '{nothing,name,age}' ORDER BY id;
SELECT id FROM docs WHERE data ?& '{name,age}' ORDER BY id;
SELECT id FROM docs WHERE data ?& '{}' ORDER BY id;
SELECT id FROM docs WHERE data ?| '{}' ORDER BY id;
SELECT id FROM docs WHERE data -> 'tags' ? 'poetry' AND id < 10;
SELECT id FROM docs WHERE tags @> '{math}' ORDER BY id;
SELECT id FROM docs WHERE tags @> '{}' ORDER BY id;
SELECT id FROM docs WHERE tags @> '{NULL}' ORDER BY id;
SELECT id FROM docs WHERE tags && '{poetry,running}' ORDER BY id;
SELECT id FROM docs WHERE tags && '{}' ORDER BY id;
SELECT id FROM docs WHERE tags = '{math,running}';
SELECT id FROM docs WHERE 'poetry' = ANY (tags);
SELECT id FROM docs WHERE tags @> ARRAY['a long text that is longer than what is kept as it is, since it has more than a hundred characters in it, by far'];
SELECT id FROM docs WHERE n @> '{3}' ORDER BY id;
SELECT id FROM docs WHERE n && '{3,7}' ORDER BY id DESC LIMIT 2;
SELECT id FROM docs WHERE n && '{1}' OR data @> '{"name": "alan"}' ORDER BY id;
SELECT a.id, b.id FROM docs a JOIN docs b ON b.tags && a.tags WHERE a.id = 1 ORDER BY 2;
-- Changes.
UPDATE docs SET data = data || '{"name": "grace"}' WHERE data @> '{"name": "ada"}';
SELECT id FROM docs WHERE data @> '{"name": "ada"}';
SELECT id FROM docs WHERE data @> '{"name": "grace"}';
UPDATE docs SET id = 10 WHERE id = 1;
SELECT id FROM docs WHERE data @> '{"name": "grace"}';
SELECT id FROM docs WHERE data -> 'tags' ? 'poetry' AND id < 10;
DELETE FROM docs WHERE tags && '{poetry}';
SELECT id FROM docs WHERE data ? 'name' ORDER BY id;
INSERT INTO docs VALUES (2, '{"name": "edsger"}') ON CONFLICT (id) DO UPDATE SET data = EXCLUDED.data;
SELECT id FROM docs WHERE data @> '{"name": "edsger"}';
BEGIN;
INSERT INTO docs VALUES (11, '{"name": "donald"}', '{tex}');
SELECT id FROM docs WHERE data @> '{"name": "donald"}' AND tags @> '{tex}';
ROLLBACK;
SELECT id FROM docs WHERE data @> '{"name": "donald"}';
-- Many rows.
INSERT INTO docs SELECT i, jsonb_build_object('n', i % 100, 'big', i), ARRAY['t' || i % 10, 'u' || i % 7], ARRAY[i] FROM generate_series(100, 3099) i;
SELECT count(*), min(id), max(id) FROM docs WHERE data @> '{"n": 7}';
SELECT count(*), min(id), max(id) FROM docs WHERE tags @> '{t3,u3}';
SELECT count(*), min(id), max(id) FROM docs WHERE tags && '{t3,u3}';
SELECT id FROM docs WHERE data @> '{"n": 7, "big": 2007}';
UPDATE docs SET data = jsonb_set(data, '{n}', '-1') WHERE id >= 100 AND id % 2 = 0;
SELECT count(*) FROM docs WHERE data @> '{"n": -1}';
SELECT count(*) FROM docs WHERE data @> '{"n": 8}';
DELETE FROM docs WHERE id >= 100 AND id % 4 = 0;
SELECT count(*) FROM docs WHERE data @> '{"n": -1}';
CREATE INDEX ON docs USING gin (data jsonb_path_ops, tags);
SELECT count(*) FROM docs WHERE tags @> '{t3,u3}';
DROP INDEX docs_data, docs_both;
SELECT count(*) FROM docs WHERE data @> '{"n": -1}';
SELECT count(*) FROM docs WHERE data ? 'n';
SELECT indexname, indexdef FROM pg_indexes WHERE tablename = 'docs' ORDER BY 1;
SELECT a.amname FROM pg_class c JOIN pg_am a ON a.oid = c.relam WHERE c.relname = 'docs_part';
-- Errors.
CREATE INDEX ON docs USING gin (id);
CREATE UNIQUE INDEX ON docs USING gin (data);
CREATE INDEX ON docs USING gin (data DESC);
CREATE INDEX ON docs USING gin (data) INCLUDE (id);
CREATE INDEX ON docs USING gin (data nosuch_ops);
CREATE INDEX ON docs USING gin (tags jsonb_ops);
CREATE INDEX ON docs USING gin (data) WITH (fillfactor = 70);
DROP TABLE docs;
