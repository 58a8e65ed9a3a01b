-- A view has the rows, column names and types of its query.
CREATE TABLE t (a int PRIMARY KEY, b text, c varchar(10), d numeric(6,2), arr int[], ts timestamptz, dt date);

CREATE TABLE u (a int, x text);

INSERT INTO t VALUES (1, 'one', 'x', 1.5, '{1,2}', '2020-01-01', '2020-01-01'), (2, 'two', 'y', 2.5, NULL, NULL, NULL),
  (3, 'three', 'x', NULL, NULL, NULL, NULL);

INSERT INTO u VALUES (1, 'p'), (2, 'q'), (2, 'r');

CREATE VIEW plain AS SELECT a, b AS bb, a + 1 FROM t WHERE a > 1 AND c = 'x' OR b LIKE 'o%';

SELECT * FROM plain ORDER BY a;

SELECT p.bb, plain.a FROM plain, plain p WHERE p.a = plain.a ORDER BY 2;

SELECT x FROM plain;

CREATE VIEW named (p, q) AS SELECT DISTINCT ON (a) a, b FROM t;

SELECT q, p FROM named WHERE p = 2;

-- Definitions are deparsed as in PostgreSQL, with and without pretty-printing.
CREATE VIEW joined AS
  SELECT *, b AS bb2 FROM t JOIN u USING (a)
  WHERE c IN ('x', 'y') AND t.a IN (1, 2) AND t.a NOT IN (3, 4) AND t.a BETWEEN 1 AND 5 AND t.a NOT BETWEEN 7 AND 9
  ORDER BY 1, bb2 DESC, x LIMIT 5 OFFSET 1;

SELECT a, x, bb2 FROM joined;

SELECT pg_get_viewdef('joined'::regclass), pg_get_viewdef('joined'::regclass, true);

CREATE VIEW cases AS SELECT t.a, CASE WHEN a > 0 THEN 'p' END AS s, CASE a WHEN 1 THEN 'one' ELSE 'x' END,
  row_number() OVER (PARTITION BY b ORDER BY a) n FROM t;

SELECT pg_get_viewdef('cases'), pg_get_viewdef('cases', true);

CREATE VIEW grouped AS SELECT b, count(*), sum(d) FILTER (WHERE a > 1) f, string_agg(c, ',' ORDER BY a DESC) FROM t
  GROUP BY b, upper(b) HAVING count(*) > 0 ORDER BY count(*), b;

SELECT * FROM grouped;

SELECT pg_get_viewdef('grouped'), pg_get_viewdef('grouped', true);

CREATE VIEW nested AS WITH w AS (SELECT a FROM t), q(z) AS MATERIALIZED (SELECT 1) SELECT * FROM w, q
  WHERE EXISTS (SELECT 1 FROM u WHERE u.a = w.a) AND a = (SELECT max(a) FROM u) AND a IN (SELECT a FROM u);

SELECT * FROM nested;

SELECT pg_get_viewdef('nested'), pg_get_viewdef('nested', true);

CREATE VIEW united AS SELECT a FROM t UNION ALL SELECT a FROM u UNION SELECT 7 ORDER BY 1;

SELECT * FROM united;

SELECT pg_get_viewdef('united');

CREATE VIEW several AS SELECT a FROM t INTERSECT (SELECT a FROM u UNION ALL SELECT 1);

SELECT pg_get_viewdef('several');

CREATE VIEW rows_only AS VALUES (1, 'x'), (2, 'y');

SELECT column2 FROM rows_only;

SELECT pg_get_viewdef('rows_only');

CREATE VIEW lateral_join AS SELECT g, x.n FROM generate_series(1, 3) g LEFT JOIN LATERAL (SELECT g AS n FROM t LIMIT 1) x ON true;

SELECT pg_get_viewdef('lateral_join'), pg_get_viewdef('lateral_join', true);

CREATE VIEW same_names AS SELECT t.a FROM t, t t2, u WHERE t.a = t2.a AND t.a = u.a AND NOT EXISTS (SELECT FROM t WHERE a = 4);

SELECT * FROM same_names ORDER BY a;

SELECT pg_get_viewdef('same_names'), pg_get_viewdef('same_names', true);

CREATE VIEW outer_join AS SELECT * FROM t NATURAL FULL JOIN u;

SELECT a, x FROM outer_join ORDER BY a, x;

SELECT pg_get_viewdef('outer_join');

CREATE VIEW renamed AS SELECT * FROM (SELECT a, b AS c FROM t) s(k), (VALUES (1), (2)) vv(w);

SELECT pg_get_viewdef('renamed');

CREATE VIEW many_joins AS SELECT t.*, u.x FROM t LEFT JOIN u ON t.a = u.a AND u.x <> 'q' JOIN u u3 ON u3.a = t.a + 1 * 2 - 2;

SELECT a, x FROM many_joins ORDER BY a;

SELECT pg_get_viewdef('many_joins'), pg_get_viewdef('many_joins', true);

CREATE VIEW forms AS SELECT -a AS neg, -5 AS m, 1.5 AS n, 10000000000 AS big, a::text, ts AT TIME ZONE 'UTC' z,
  extract(year FROM ts), current_date, now(), coalesce(b, 'x'), arr[1], substring(b FROM 1 FOR 2), trim(b),
  position('a' IN b), b || c || 'x' cc, NOT (a = 1) nn, a IS NOT NULL an, b IS DISTINCT FROM c ds, b COLLATE "C",
  ARRAY[a, 2], -1.5 AS nm, b IS NOT DISTINCT FROM c nd, nullif(a, 1), greatest(a, 2), b ILIKE 'x' il,
  b NOT LIKE 'y' nl, b SIMILAR TO 'z' st, a IN (1) i1, a IN (a + 1, 2) i2, a NOT IN (3) i3, (a > 1) IS TRUE it,
  a = ANY (arr) aa, a + 1 IN (SELECT 1) sq, ARRAY(SELECT 1) ar, left(b, 2), b::varchar(3) vc, (a + 1)::text ct,
  NULL AS nul, 'x' AS unk, true AS tr, interval '1 day' iv, current_user, a::bigint + 1 AS ab, (SELECT 1) = a sub,
  a % 2 md, ts::date, date '2020-01-01' dd, dt > '2020-01-01' q, d > 1 AS x, d + a AS y, a / 2 * 3 - (a - 1) w FROM t;

SELECT pg_get_viewdef('forms'), pg_get_viewdef('forms', true);

SELECT neg, z, extract, arr, cc, i2, aa, sq, dd, w FROM forms ORDER BY neg;

CREATE RECURSIVE VIEW counted (n) AS SELECT 1 UNION ALL SELECT n + 1 FROM counted WHERE n < 5;

SELECT sum(n) FROM counted;

SELECT pg_get_viewdef('counted');

-- The catalog.
SELECT relname, relkind, relnatts, relhasrules, reloptions FROM pg_class WHERE relname IN ('plain', 'named') ORDER BY 1;

SELECT attname, atttypid::regtype, atttypmod, attnum FROM pg_attribute WHERE attrelid = 'joined'::regclass AND attnum > 0 ORDER BY attnum;

SELECT schemaname, viewname, definition FROM pg_views WHERE viewname = 'plain';

SELECT table_name, view_definition, check_option FROM information_schema.views WHERE table_name = 'named';

SELECT table_name, table_type FROM information_schema.tables WHERE table_name IN ('t', 'plain') ORDER BY 1;

-- Renaming the underlying objects does not change a view's result.
ALTER TABLE t RENAME COLUMN b TO bee;

ALTER TABLE t RENAME TO tea;

ALTER TABLE tea ADD COLUMN x int DEFAULT 9;

ALTER TABLE u RENAME COLUMN a TO aa;

SELECT * FROM plain ORDER BY a;

SELECT a, x, bb2 FROM joined;

SELECT pg_get_viewdef('plain'), pg_get_viewdef('joined'), pg_get_viewdef('many_joins', true);

-- Replacing and altering.
CREATE VIEW v AS SELECT 1 AS a, bee FROM tea;

CREATE OR REPLACE VIEW v AS SELECT 1 AS a;

CREATE OR REPLACE VIEW v AS SELECT 1 AS b, bee FROM tea;

CREATE OR REPLACE VIEW v AS SELECT 'x' AS a, bee FROM tea;

CREATE OR REPLACE VIEW v AS SELECT 2 AS a, bee, 3 AS c FROM tea;

SELECT * FROM v LIMIT 1;

CREATE OR REPLACE VIEW tea AS SELECT 1;

CREATE VIEW v AS SELECT 1;

CREATE VIEW w (a, b) AS SELECT 1;

CREATE VIEW w AS SELECT 1 a, 2 a;

CREATE VIEW w AS SELECT $1::int;

CREATE VIEW w AS SELECT * FROM nowhere;

CREATE VIEW w WITH (security_barrier = perhaps) AS SELECT 1;

CREATE VIEW w WITH (nosuch) AS SELECT 1;

CREATE VIEW w WITH (security_barrier) AS SELECT a FROM tea WHERE a > 1;

SELECT reloptions FROM pg_class WHERE relname = 'w';

SELECT * FROM w WHERE a < 3;

ALTER VIEW w SET (security_invoker = on, security_barrier = false);

SELECT reloptions FROM pg_class WHERE relname = 'w';

ALTER VIEW w RESET (security_barrier);

ALTER VIEW w RENAME COLUMN a TO z;

ALTER VIEW w RENAME TO w2;

SELECT z FROM w2 ORDER BY z;

SELECT pg_get_viewdef('w2');

ALTER VIEW tea RENAME TO x;

ALTER VIEW nowhere RENAME TO x;

ALTER VIEW IF EXISTS nowhere RENAME TO x;

ALTER TABLE w2 ADD COLUMN x int;

ALTER TABLE w2 ALTER COLUMN z SET NOT NULL;

CREATE INDEX ON w2 (z);

COPY w2 TO STDOUT;

-- A cycle of views is detected when it is queried.
CREATE VIEW c1 AS SELECT 1 AS a;

CREATE VIEW c2 AS SELECT * FROM c1;

CREATE OR REPLACE VIEW c1 AS SELECT * FROM c2;

SELECT * FROM c1;

-- Dropping.
DROP TABLE w2;

DROP VIEW tea;

DROP VIEW nowhere;

DROP VIEW IF EXISTS nowhere;

CREATE TABLE base (a int, b int, c int);

CREATE VIEW over_base AS SELECT a FROM base;

CREATE VIEW over_both AS SELECT o.a, s.b FROM over_base o, (SELECT b FROM base) s;

ALTER TABLE base DROP COLUMN a;

ALTER TABLE base DROP COLUMN c;

DROP TABLE base;

DROP VIEW over_base;

SELECT count(*) FROM over_both;

ALTER TABLE base DROP COLUMN a CASCADE;

DROP TABLE base CASCADE;

DROP VIEW w2, v;

-- Definitions show the current names of types.
CREATE TYPE mood AS ENUM ('sad', 'ok');

CREATE TABLE person (name text, m mood);

INSERT INTO person VALUES ('a', 'ok'), ('b', 'sad');

CREATE VIEW happy AS SELECT name, m, 'sad'::mood AS other FROM person WHERE m = 'ok';

ALTER TYPE mood RENAME VALUE 'ok' TO 'fine';

ALTER TYPE mood RENAME TO feeling;

SELECT * FROM happy;

SELECT pg_get_viewdef('happy');

DROP TYPE feeling;

-- Locks propagate to the underlying tables.
BEGIN;

SELECT * FROM happy FOR UPDATE;

COMMIT;
-- One column under two names.
CREATE TABLE under (a int PRIMARY KEY, b text);
CREATE VIEW twice AS SELECT a, b, a AS again FROM under;
INSERT INTO twice VALUES (3, 'x', 3);
INSERT INTO twice SELECT 3, 'x', 3;
INSERT INTO twice (a, again) VALUES (3, 3);
INSERT INTO twice VALUES (3, 'x');
UPDATE twice SET again = -3;
SELECT * FROM twice;
DROP TABLE under CASCADE;
-- User-defined functions in FROM.
CREATE FUNCTION one(int) RETURNS int LANGUAGE sql AS $$ SELECT $1 $$;
CREATE FUNCTION several(int) RETURNS TABLE (a int, b text) LANGUAGE sql AS $$ SELECT $1, 'x' $$;
CREATE VIEW of_one AS SELECT * FROM one(1);
CREATE VIEW of_several AS SELECT * FROM several(1);
CREATE VIEW of_both AS SELECT * FROM ROWS FROM (one(1), several(2)) WITH ORDINALITY;
SELECT * FROM of_one, of_several, of_both;
SELECT pg_get_viewdef('of_one'), pg_get_viewdef('of_both');
DROP FUNCTION one, several CASCADE;

-- RENAME COLUMN accepts the keyword of any relation kind.
CREATE TABLE worded (a int, b int);
CREATE MATERIALIZED VIEW worded_kept AS SELECT a, b FROM worded;
ALTER VIEW worded_kept RENAME a TO x;
ALTER VIEW worded RENAME COLUMN a TO y;
ALTER MATERIALIZED VIEW worded RENAME b TO z;
ALTER VIEW worded_kept RENAME TO other;
SELECT attname FROM pg_attribute WHERE attrelid IN ('worded'::regclass, 'worded_kept'::regclass) AND attnum > 0 ORDER BY 1;

-- Materialized views have indexes, and statistics like tables.
CREATE INDEX ON worded_kept (x);
SELECT tablename, indexname FROM pg_indexes WHERE tablename = 'worded_kept';
SELECT relname FROM pg_stat_user_tables WHERE relname LIKE 'worded%' ORDER BY 1;
SELECT relname, indexrelname FROM pg_stat_user_indexes WHERE relname LIKE 'worded%';
ALTER VIEW worded_kept ALTER COLUMN x TYPE text;
ALTER TABLE worded_kept ALTER COLUMN x TYPE text;
-- A view over one relation qualifies only the sort keys that an output column would capture.
CREATE TABLE pair (a int, b int);
CREATE VIEW swapped AS SELECT DISTINCT ON (pair.a) a AS b, max(b) AS a FROM pair GROUP BY pair.a ORDER BY pair.a;
CREATE VIEW enclosed AS (SELECT a, (SELECT b) AS c FROM pair);
SELECT pg_get_viewdef('swapped'), pg_get_viewdef('enclosed');
