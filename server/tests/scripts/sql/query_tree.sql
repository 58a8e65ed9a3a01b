-- Definitions are stored as query trees, and subqueries and calls stay where they are written.
CREATE TABLE t (a text, b text);
INSERT INTO t VALUES ('A', 'B');
CREATE FUNCTION f() RETURNS SETOF t LANGUAGE sql AS 'TABLE t';
CREATE VIEW v AS SELECT a FROM f();
ALTER TABLE t RENAME a TO old;
TABLE v;
ALTER TABLE t RENAME b TO a;
TABLE v;
-- Fields are identified by number.
CREATE TYPE person AS (gone int, org int);
CREATE FUNCTION me() RETURNS person STABLE LANGUAGE plpgsql AS 'DECLARE p person; BEGIN p := json_populate_record(p, ''{"org": 2, "unit": 2}''); RETURN p; END';
CREATE FUNCTION my_org() RETURNS int RETURN (me()).org;
CREATE TABLE owned (org int CHECK (org = (me()).org));
ALTER TYPE person RENAME ATTRIBUTE org TO unit;
INSERT INTO owned VALUES (2);
SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'owned'::regclass;
DROP TABLE owned;
ALTER TYPE person DROP ATTRIBUTE gone;
SELECT my_org(), pg_get_function_sqlbody('my_org'::regproc);
-- A constant depends on the object that it names.
CREATE FUNCTION named() RETURNS int RETURN 1;
CREATE VIEW names AS SELECT 'named'::regproc AS function;
DROP FUNCTION named();
-- Constraints are compared by meaning.
CREATE TABLE parent (x int CONSTRAINT small CHECK (x = ANY (ARRAY[1, 2]))) PARTITION BY LIST (x);
CREATE TABLE child (y int, x int CONSTRAINT small CHECK (x IN (1, 2)));
ALTER TABLE child DROP y;
ALTER TABLE parent ATTACH PARTITION child DEFAULT;
-- A function runs only for the rows that reach it.
CREATE TABLE n (a int);
INSERT INTO n VALUES (1), (2), (NULL);
CREATE TABLE charges (a int);
CREATE FUNCTION charge(a int) RETURNS int LANGUAGE sql AS 'INSERT INTO charges VALUES (a) RETURNING a';
CREATE FUNCTION plus(a int, b int DEFAULT 1) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN a + b; END';
SELECT sum(charge(a)) FILTER (WHERE a = 2) FROM n;
TABLE charges;
SELECT coalesce(a, sum((SELECT 2)) OVER ()) FROM n ORDER BY 1;
SELECT 1 + ANY (SELECT 1);
SELECT coalesce(a, plus(a)), count(*) FROM n GROUP BY coalesce(a, plus(a)) ORDER BY 1;
SELECT * FROM n l LEFT JOIN n r ON plus(l.a, r.a) = 3 ORDER BY 1;
SELECT (1, NULL::int) BETWEEN ROW(1, 0) AND ROW(2, 0), ROW(1, 2) IN (ROW(1, 3), (SELECT ROW(1, 2)));
-- The size of a VALUES list does not count against the depth of the plan.
DO $$ BEGIN EXECUTE 'INSERT INTO charges VALUES ' || (SELECT string_agg('((SELECT max(a) FROM n))', ', ') FROM generate_series(1, 500)); END $$;
SELECT count(*) FROM charges;
-- A view with subqueries is writable, and its check option runs them.
CREATE VIEW known AS SELECT a, (SELECT count(*) FROM n) AS total FROM charges WHERE a IN (SELECT a FROM n) WITH CHECK OPTION;
INSERT INTO known VALUES (1) RETURNING *;
INSERT INTO known VALUES (7);
-- Policies apply to each part of a statement separately, and SELECT policies only if it reads.
CREATE ROLE query_tree_user;
CREATE TABLE guarded (a int, list int[]);
INSERT INTO guarded VALUES (1, '{1}'), (2, '{2}');
GRANT ALL ON guarded TO query_tree_user;
GRANT USAGE ON SCHEMA public TO query_tree_user;
ALTER TABLE guarded ENABLE ROW LEVEL SECURITY;
CREATE POLICY reads ON guarded FOR SELECT USING (a = 1);
CREATE POLICY updates ON guarded FOR UPDATE USING (true);
CREATE POLICY inserts ON guarded FOR INSERT WITH CHECK (true);
SET ROLE query_tree_user;
UPDATE guarded SET list[1] = (SELECT 5);
WITH blind AS (INSERT INTO guarded VALUES (3)) INSERT INTO guarded VALUES (1) RETURNING a;
RESET ROLE;
DROP OWNED BY query_tree_user;
DROP ROLE query_tree_user;
-- A set-returning SQL function is inlined, and still needs its privileges and arguments.
CREATE FUNCTION above(low int) RETURNS TABLE (a int) STABLE LANGUAGE sql AS 'SELECT a FROM n WHERE a > low';
SELECT * FROM n, above(plus(n.a, -1)) f WHERE f.a = 2 ORDER BY 1;
-- OLD and NEW are relations of a rule action's own query.
CREATE TABLE ruled (a int, twice int GENERATED ALWAYS AS (a * 2) STORED);
CREATE TABLE noted (what text, k int);
CREATE RULE first AS ON INSERT TO ruled DO ALSO INSERT INTO noted (SELECT 'first', new.twice ORDER BY 2 LIMIT 1);
CREATE RULE total AS ON UPDATE TO ruled DO ALSO INSERT INTO noted SELECT 'total', sum(new.twice - old.twice);
--! differs: errors in rule actions have no position
CREATE RULE ungrouped AS ON UPDATE TO ruled DO ALSO INSERT INTO noted SELECT 'x', new.a + count(*) FROM n;
INSERT INTO ruled VALUES (1), (2);
UPDATE ruled SET a = a + 5;
SELECT * FROM noted ORDER BY 1, 2;
CREATE RULE large AS ON INSERT TO noted WHERE new.k > 5 DO INSTEAD NOTHING;
INSERT INTO noted VALUES ('x', 9) RETURNING *;
-- A constant that names an index or an array type depends on it.
CREATE INDEX noted_k ON noted (k);
CREATE TYPE shade AS ENUM ('dark');
CREATE VIEW named AS SELECT 'noted_k'::regclass AS i, 'shade[]'::regtype AS t;
ALTER INDEX noted_k RENAME TO noted_key;
SELECT * FROM named;
DROP INDEX noted_key;
DROP TYPE shade;
DROP INDEX noted_key CASCADE;
-- The whole row of a scalar function is its value.
SELECT to_json(z.*), z, e FROM generate_series(1, 1) z (a), jsonb_array_elements('[1]') e;
-- MERGE and lastval() reveal nothing without a privilege.
CREATE ROLE query_tree_user;
CREATE TABLE numbered (id int GENERATED ALWAYS AS IDENTITY, a int);
GRANT INSERT ON numbered TO query_tree_user;
GRANT USAGE ON SCHEMA public TO query_tree_user;
SET ROLE query_tree_user;
MERGE INTO numbered USING (SELECT 1) s ON true WHEN MATCHED THEN DO NOTHING;
INSERT INTO numbered (a) VALUES (1);
SELECT lastval();
RESET ROLE;
GRANT UPDATE ON numbered TO query_tree_user;
SET ROLE query_tree_user;
CREATE TEMP VIEW probe AS SELECT * FROM numbered WHERE a = 99;
--! differs: the view's condition could reveal the column
UPDATE probe SET a = 2;
RESET ROLE;
DROP OWNED BY query_tree_user;
DROP ROLE query_tree_user;
-- The operator of an exclusion constraint may be qualified.
ALTER TABLE numbered ADD EXCLUDE USING btree (a WITH OPERATOR(pg_catalog.=));
INSERT INTO numbered (a) VALUES (1);
-- The implicit cast of an array is printed around it.
ALTER TABLE numbered ADD drawn bool DEFAULT (random() = ANY (ARRAY[2.1, 2.2]));
SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = 'numbered'::regclass;
-- OVERRIDING USER VALUE replaces the values of all rows.
INSERT INTO numbered (id, a) OVERRIDING USER VALUE VALUES (DEFAULT, 2), (-4, 3) RETURNING id, a;
CREATE TABLE circular (a int, b int GENERATED ALWAYS AS (num_nulls(circular)) STORED);
-- The name of a new key avoids those of other constraints.
ALTER TABLE numbered ADD CONSTRAINT numbered_id_key CHECK (id > 0), ADD CHECK (a > 0);
ALTER TABLE numbered ADD UNIQUE (id);
SELECT conname FROM pg_constraint WHERE conrelid = 'numbered'::regclass ORDER BY 1;
-- The rows of a table without columns are empty lines.
CREATE TABLE bare ();
COPY bare FROM STDIN;


\.
SELECT count(*) FROM bare;
-- A correlated subquery calls a writing function only for the rows that match the outer row.
CREATE TABLE wanted AS SELECT 2 AS a;
CREATE TABLE offered AS SELECT generate_series(1, 5) AS a;
CREATE TABLE calls (a int);
CREATE FUNCTION noted(a int) RETURNS bool LANGUAGE plpgsql AS 'BEGIN INSERT INTO calls VALUES (a); RETURN true; END';
SELECT a FROM wanted w WHERE EXISTS (SELECT FROM offered o WHERE o.a = w.a AND noted(o.a));
SELECT a FROM wanted w WHERE NOT EXISTS (SELECT FROM offered o WHERE o.a = w.a AND (SELECT noted(o.a)));
TABLE calls;
SELECT count(*) FROM offered o WHERE a + 0 = ANY (SELECT o.a FROM wanted WHERE noted(0));
--! differs: the subquery runs for each outer row, where PostgreSQL turns it into a join
SELECT count(*) FROM calls WHERE a = 0;
