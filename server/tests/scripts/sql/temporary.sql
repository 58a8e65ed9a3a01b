CREATE TABLE t (a int);
INSERT INTO t VALUES (1);
CREATE TEMP TABLE t (a int PRIMARY KEY, b serial);
INSERT INTO t (a) VALUES (10), (20) RETURNING *;
SELECT * FROM t;
SELECT * FROM public.t;
SELECT * FROM pg_temp.t;
SELECT relpersistence, relkind FROM pg_class WHERE relname = 't' ORDER BY 1;
--! session other
SELECT * FROM t;
CREATE TEMPORARY TABLE t (x text);
INSERT INTO t VALUES ('of the other');
SELECT * FROM t;
--! session main
SELECT * FROM t;
CREATE INDEX ON t (b);
SELECT a FROM t WHERE b = 2;
ANALYZE t;
UPDATE t SET b = b + 1;
ALTER TABLE t ADD COLUMN c int DEFAULT 7;
ALTER TABLE t RENAME TO tt;
SELECT * FROM t, tt;
TRUNCATE tt;
SELECT count(*) FROM tt;
DROP TABLE tt;
SELECT * FROM tt;
-- Temporary tables are transactional.
BEGIN;
CREATE TEMP TABLE gone (a int);
INSERT INTO gone VALUES (1);
SELECT * FROM gone;
ROLLBACK;
SELECT * FROM gone;
BEGIN;
CREATE TEMP TABLE kept (a int);
SAVEPOINT s;
CREATE TEMP TABLE gone (a int);
ROLLBACK TO s;
INSERT INTO kept VALUES (1);
COMMIT;
SELECT * FROM kept;
SELECT * FROM gone;
-- ON COMMIT.
CREATE TEMP TABLE d (a int) ON COMMIT DELETE ROWS;
INSERT INTO d VALUES (1);
SELECT * FROM d;
BEGIN;
INSERT INTO d VALUES (1), (2);
SELECT * FROM d;
COMMIT;
SELECT * FROM d;
BEGIN;
CREATE TEMP TABLE x (a int) ON COMMIT DROP;
INSERT INTO x VALUES (1);
SELECT * FROM x;
COMMIT;
SELECT * FROM x;
CREATE TABLE no (a int) ON COMMIT DROP;
CREATE TEMP TABLE public.no (a int);
-- Temporary objects created from a query or on top of other objects.
CREATE TEMP TABLE q AS SELECT g AS n, g * 2 AS m FROM generate_series(1, 3000) g;
SELECT count(*), sum(m) FROM q;
CREATE TEMP TABLE q AS SELECT 1;
CREATE TEMP TABLE IF NOT EXISTS q AS SELECT 1;
CREATE VIEW over AS SELECT n FROM q WHERE n < 3;
SELECT * FROM over;
CREATE TEMP VIEW also AS SELECT * FROM t;
DROP TABLE q;
DROP TABLE q CASCADE;
CREATE TEMP SEQUENCE s;
SELECT nextval('s'), nextval('s');
CREATE TABLE f (a int REFERENCES kept);
CREATE TABLE p (a int PRIMARY KEY);
CREATE TEMP TABLE f (a int REFERENCES p);
ALTER TABLE kept SET SCHEMA public;
PREPARE read AS SELECT * FROM kept;
EXECUTE read;
DISCARD TEMP;
SELECT * FROM kept;
SELECT count(*) FROM pg_class WHERE relpersistence = 't' AND pg_table_is_visible(oid);
SELECT * FROM t;
--! session fresh
CREATE TEMP TABLE own (id int PRIMARY KEY, up int REFERENCES own);
INSERT INTO own VALUES (1, 1), (2, 1);
INSERT INTO own VALUES (3, 4);
DROP TABLE own;
-- Temporary functions must be called with their schema.
CREATE FUNCTION pg_temp.twice(int) RETURNS int LANGUAGE sql AS 'SELECT $1 * 2';
SELECT pg_temp.twice(4);
SELECT twice(4);
CREATE OR REPLACE FUNCTION pg_temp.twice(int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN RETURN $1 * 4; END $$;
SELECT pg_temp.twice(4);
--! session other
SELECT pg_temp.twice(4);
--! session fresh
DROP FUNCTION twice(int);
DROP FUNCTION pg_temp.twice(int);
SELECT pg_temp.twice(4);
