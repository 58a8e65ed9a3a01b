-- REFRESH MATERIALIZED VIEW CONCURRENTLY writes only the rows that differ.
CREATE TABLE source (k int, "N n" numeric, f float8, j jsonb);
INSERT INTO source VALUES (1, 1.0, 0.1, '{}'), (2, 2, 0.2, NULL), (3, 3, 0.3, NULL), (4, 4, 0.4, NULL), (NULL, 5, 0, NULL), (NULL, 5, 0, NULL);
CREATE MATERIALIZED VIEW m AS TABLE source;
CREATE UNIQUE INDEX ON m (k);
UPDATE source SET "N n" = 1.00 WHERE k = 1;
UPDATE source SET f = 0.2000001 WHERE k = 2;
UPDATE source SET k = 6 WHERE k = 3;
INSERT INTO source VALUES (NULL, 5, 0, NULL);
--! session reader
SET lock_timeout = '1s';
BEGIN ISOLATION LEVEL REPEATABLE READ;
SELECT count(*) FROM m;
--! session refresher
SET lock_timeout = '1s';
BEGIN;
SET LOCAL extra_float_digits = -12;
REFRESH MATERIALIZED VIEW CONCURRENTLY m;
SHOW extra_float_digits;
SELECT k FROM m WHERE xmin <> pg_current_xact_id()::xid;
--! session other
SET lock_timeout = '1s';
BEGIN;
SELECT count(*) FROM m;
SET lock_timeout = '10ms';
REFRESH MATERIALIZED VIEW CONCURRENTLY m;
ROLLBACK;
--! session refresher
COMMIT;
--! session reader
TABLE m ORDER BY k;
COMMIT;
TABLE m ORDER BY k;
-- Duplicates.
BEGIN;
INSERT INTO source SELECT * FROM source WHERE k = 1;
REFRESH MATERIALIZED VIEW CONCURRENTLY m;
ROLLBACK;
BEGIN;
INSERT INTO source VALUES (4, 0, 0, NULL);
DO $$ BEGIN REFRESH MATERIALIZED VIEW CONCURRENTLY m; EXCEPTION WHEN unique_violation THEN RAISE NOTICE '%', sqlerrm; END $$;
ROLLBACK;
-- More changes than fit in memory, by a role that may only maintain the view.
CREATE TABLE many AS SELECT g k, 0 v FROM generate_series(1, 8000) g;
CREATE MATERIALIZED VIEW large AS TABLE many;
CREATE UNIQUE INDEX ON large (k);
UPDATE many SET v = 1;
SET work_mem = '256kB';
GRANT USAGE ON SCHEMA public TO pg_maintain;
SET ROLE pg_maintain;
REFRESH MATERIALIZED VIEW CONCURRENTLY large;
RESET ROLE;
SELECT count(*), sum(v) FROM large;
-- A duplicate with a null violates the index, also if the view already has that row.
CREATE TABLE sparse AS SELECT 1 k, NULL::int v;
CREATE MATERIALIZED VIEW with_null AS TABLE sparse;
CREATE UNIQUE INDEX ON with_null (k);
INSERT INTO sparse TABLE sparse;
--! differs: PostgreSQL matches both new rows with the old one, and so loses one
DO $$ BEGIN REFRESH MATERIALIZED VIEW CONCURRENTLY with_null; EXCEPTION WHEN unique_violation THEN RAISE NOTICE '%', sqlerrm; END $$;
