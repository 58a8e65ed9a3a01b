-- Partial indexes are maintained by every write path, and used if the query implies their
-- predicate.
CREATE TABLE t (id int PRIMARY KEY, owner int, state text, gone bool NOT NULL DEFAULT false);
INSERT INTO t SELECT i, i % 10, CASE WHEN i % 3 = 0 THEN 'open' ELSE 'done' END FROM generate_series(1, 2000) AS g(i);
CREATE INDEX t_open ON t (owner) WHERE state = 'open';
CREATE UNIQUE INDEX t_one ON t (owner) WHERE state = 'busy' AND NOT gone;
SELECT count(*) FROM t WHERE owner = 3 AND state = 'open';
UPDATE t SET state = 'busy' WHERE id IN (1, 2);
UPDATE t SET state = 'busy' WHERE id = 11;
INSERT INTO t VALUES (3001, 1, 'busy');
INSERT INTO t VALUES (3001, 1, 'busy', true), (3002, 1, 'busy', true), (3003, 3, 'open');
UPDATE t SET gone = false WHERE id = 3001;
UPDATE t SET gone = true WHERE id = 1;
UPDATE t SET gone = false WHERE id = 3001;
SELECT id FROM t WHERE owner = 1 AND state = 'busy' AND NOT gone;
SELECT id FROM t WHERE owner = 1 AND state = 'busy' ORDER BY id;
-- Rows that replace each other in one statement, and bulk changes.
UPDATE t SET gone = NOT gone WHERE id IN (1, 3001);
UPDATE t SET gone = NOT gone WHERE state = 'busy' AND owner = 1;
UPDATE t SET state = 'open' WHERE state = 'done';
SELECT count(*) FROM t WHERE owner = 3 AND state = 'open';
UPDATE t SET state = 'done' WHERE state = 'open' AND id > 100;
SELECT count(*) FROM t WHERE owner = 3 AND state = 'open';
DELETE FROM t WHERE id BETWEEN 1 AND 50;
SELECT count(*) FROM t WHERE owner = 3 AND state = 'open';
DELETE FROM t;
COPY t FROM STDIN;
1	1	busy	f
2	1	busy	t
3	2	open	f
\.
COPY t FROM STDIN;
4	1	busy	f
\.
INSERT INTO t SELECT i, i, 'busy' FROM generate_series(10, 1500) AS g(i);
INSERT INTO t SELECT i, i - 5000, 'busy', i <> 5100 FROM generate_series(5001, 6500) AS g(i);
SELECT count(*) FROM t WHERE state = 'busy' AND NOT gone AND owner = 700;
-- Partial indexes as ON CONFLICT arbiters.
INSERT INTO t VALUES (7000, 1, 'busy') ON CONFLICT (owner) DO NOTHING;
INSERT INTO t VALUES (7000, 1, 'busy') ON CONFLICT (owner) WHERE state = 'busy' DO NOTHING;
INSERT INTO t VALUES (7000, 1, 'busy') ON CONFLICT (owner) WHERE state = 'busy' AND NOT gone DO UPDATE SET state = 'again' RETURNING *;
INSERT INTO t VALUES (7000, 1, 'busy') ON CONFLICT (owner) WHERE NOT gone AND state = 'busy' DO UPDATE SET state = 'again' RETURNING *;
INSERT INTO t VALUES (7000, 1, 'busy') ON CONFLICT DO NOTHING;
INSERT INTO t VALUES (7001, 1, 'busy') ON CONFLICT DO NOTHING;
INSERT INTO t VALUES (7001, 1, 'idle') ON CONFLICT (owner) WHERE state = 'busy' AND NOT gone DO NOTHING;
SELECT * FROM t WHERE id >= 7000 ORDER BY id;
-- Predicates that are a comparison, a range, a list or a boolean.
CREATE TABLE n (a int, b int, c text, f bool);
INSERT INTO n SELECT i, i % 5, 'c' || i % 7, i % 2 = 0 FROM generate_series(1, 3000) AS g(i);
CREATE INDEX n_range ON n (b) WHERE a > 100 AND a <= 200;
CREATE INDEX n_value ON n (c) WHERE f IS NOT NULL;
CREATE INDEX n_true ON n (a) WHERE f;
CREATE INDEX n_either ON n (a) WHERE b = 1 OR c = 'c1';
SELECT count(*) FROM n WHERE b = 2 AND a BETWEEN 120 AND 130;
SELECT count(*) FROM n WHERE b = 2 AND a IN (107, 112, 117);
SELECT count(*) FROM n WHERE b = 2 AND a > 99 AND a < 110;
SELECT count(*) FROM n WHERE c = 'c3' AND f;
SELECT count(*) FROM n WHERE a < 50 AND f = true;
SELECT count(*) FROM n WHERE a < 50 AND NOT f;
SELECT count(*) FROM n WHERE a < 50 AND c = 'c1' AND b = 3;
SELECT count(*) FROM n WHERE a < 50 AND b = 1;
PREPARE p AS SELECT count(*) FROM n WHERE a < $1 AND b = $2;
EXECUTE p(50, 1);
EXECUTE p(50, 2);
EXECUTE p(50, 1);
-- The catalog.
SELECT indexdef FROM pg_indexes WHERE tablename IN ('t', 'n') ORDER BY indexname;
SELECT indexrelid::regclass, indkey, indisunique, pg_get_expr(indpred, indrelid) FROM pg_index WHERE indrelid = 't'::regclass ORDER BY 1;
ALTER TABLE t RENAME COLUMN state TO "State";
SELECT indexdef FROM pg_indexes WHERE tablename = 't' ORDER BY indexname;
ALTER TABLE t DROP COLUMN "State";
SELECT indexname FROM pg_indexes WHERE tablename = 't' ORDER BY indexname;
ALTER TABLE n ADD d int REFERENCES t (owner);
CREATE UNIQUE INDEX t_owner ON t (owner) WHERE owner > 5;
ALTER TABLE n ADD d int REFERENCES t (owner);
-- Errors.
CREATE INDEX ON n (a) WHERE a;
CREATE INDEX ON n (a) WHERE random() > 0.5;
CREATE INDEX ON n (a) WHERE now() > '2020-01-01';
CREATE INDEX ON n (a) WHERE sum(a) > 1;
CREATE INDEX ON n (a) WHERE nosuch > 1;
CREATE INDEX ON n (a) WHERE (SELECT true);
CREATE UNIQUE INDEX ON n (b) WHERE a < 5;
--! differs: a different duplicate is found first
CREATE UNIQUE INDEX ON n (b) WHERE a < 50;
-- A predicate that is not true may be NULL.
CREATE TABLE maybe (a int, f bool);
INSERT INTO maybe VALUES (1, true), (1, false), (1, NULL);
CREATE INDEX maybe_false ON maybe (a) WHERE NOT f;
SET enable_seqscan = off;
SELECT count(*) FROM maybe WHERE a = 1 AND f IS NOT TRUE;
SELECT count(*) FROM maybe WHERE a = 1 AND f IS FALSE;
DROP INDEX maybe_false;
CREATE INDEX ON maybe (a) WHERE f IS NOT TRUE;
SELECT count(*) FROM maybe WHERE a = 1 AND NOT f;
SELECT count(*) FROM maybe WHERE a = 1 AND f IS NOT TRUE;
