-- Variables, parameters and prepared statements in CREATE TABLE AS and in cursors.
CREATE TABLE t (id int PRIMARY KEY, name text);
INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, 'c');

CREATE FUNCTION copy_above(low int) RETURNS text LANGUAGE plpgsql AS $$ DECLARE r record; n int; BEGIN
  SELECT 'x' AS tag INTO r; CREATE TEMP TABLE copied AS SELECT id, r.tag, low FROM t WHERE id > low; GET DIAGNOSTICS
  n = ROW_COUNT; RETURN n; END $$;
SELECT copy_above(1);
SELECT * FROM copied ORDER BY id;
DO $$ BEGIN EXECUTE 'CREATE TABLE dynamic AS SELECT $1 + id AS n FROM t' USING 10; END $$;
SELECT * FROM dynamic ORDER BY n;
CREATE FUNCTION in_sql(n int) RETURNS void LANGUAGE sql AS 'CREATE TABLE from_sql AS SELECT n, $1 + 1 AS m';
SELECT in_sql(4);
TABLE from_sql;
-- The source table is recreated in each iteration.
DO $$ BEGIN FOR i IN 1..2 LOOP CREATE TEMP TABLE one AS SELECT i AS n; CREATE TEMP TABLE two AS
  SELECT n * i AS m FROM one; RAISE NOTICE '%', (TABLE two); DROP TABLE one, two; END LOOP; END $$;

-- Transition tables.
CREATE TABLE watched (n int);
CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN CREATE TABLE kept AS TABLE added; RETURN NULL; END $$;
CREATE TRIGGER keep AFTER INSERT ON watched REFERENCING NEW TABLE AS added EXECUTE FUNCTION keep();
INSERT INTO watched VALUES (7);
TABLE kept;

PREPARE above (int) AS SELECT * FROM t WHERE id > $1 ORDER BY id;
PREPARE remove AS DELETE FROM t WHERE id = 3 RETURNING *;
CREATE TABLE executed (n) AS EXECUTE above (1);
SELECT * FROM executed ORDER BY n;
CREATE TABLE IF NOT EXISTS executed AS EXECUTE above (1);
CREATE TEMP TABLE unfilled AS EXECUTE above (0) WITH NO DATA;
TABLE unfilled;
CREATE TABLE wrong AS EXECUTE above;
CREATE TABLE wrong AS EXECUTE missing;
CREATE TABLE wrong AS EXECUTE remove;
DO $$ BEGIN EXECUTE 'CREATE TEMP TABLE inside AS EXECUTE above (2)'; END $$;
TABLE inside;

-- A cursor accepts any statement that returns rows.
CREATE FUNCTION fetch_all(query text) RETURNS SETOF text LANGUAGE plpgsql AS $$ DECLARE c refcursor; r record; BEGIN
  OPEN c FOR EXECUTE query; LOOP FETCH c INTO r; EXIT WHEN NOT FOUND; RETURN NEXT r::text; END LOOP; CLOSE c; END $$;
SELECT fetch_all('EXECUTE above (1)');
SELECT fetch_all('EXECUTE above (9)');
SELECT fetch_all('EXECUTE remove');
SELECT fetch_all('EXECUTE remove');
SELECT fetch_all('INSERT INTO t VALUES (4, ''d'') RETURNING id, id, name');
SELECT fetch_all('SHOW enable_seqscan');
SELECT * FROM t ORDER BY id;

-- The query needs the caller's privileges.
CREATE ROLE utility_parameters_guest;
GRANT USAGE ON SCHEMA public TO PUBLIC;
SET ROLE utility_parameters_guest;
CREATE TEMP TABLE stolen AS EXECUTE above (0);
DO $$ BEGIN CREATE TEMP TABLE stolen AS TABLE t; EXCEPTION WHEN insufficient_privilege THEN RAISE NOTICE '%', SQLERRM; END $$;
DO $$ BEGIN PERFORM fetch_all('EXECUTE above (0)'); EXCEPTION WHEN insufficient_privilege THEN RAISE NOTICE '%', SQLERRM; END $$;
RESET ROLE;
DROP ROLE utility_parameters_guest;
