-- CREATE TABLE AS and views keep the domains of their columns.
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE DOMAIN small AS positive CHECK (VALUE < 10);
CREATE TABLE t (a positive, b positive[], c small);
INSERT INTO t VALUES (1, '{2}', 3);
CREATE FUNCTION f(positive, positive[]) RETURNS positive LANGUAGE sql AS 'SELECT $1';
CREATE VIEW v AS SELECT *, a::int AS plain FROM t;
CREATE TABLE copied AS WITH w AS (TABLE v) SELECT s.*, a + 0 AS sum, 5::small AS five, coalesce(a, a) AS same, coalesce(a, 1) AS mixed, f(a, b), (SELECT c) AS sub, ARRAY[a] AS list FROM (TABLE w) s;
CREATE MATERIALIZED VIEW united AS SELECT a, c FROM t UNION VALUES (4::positive, 5);
SELECT attrelid::regclass, attname, atttypid::regtype FROM pg_attribute WHERE attrelid IN ('v'::regclass, 'copied'::regclass, 'united'::regclass) AND attnum > 0 ORDER BY attrelid, attnum;
INSERT INTO copied (a) VALUES (-1);
INSERT INTO copied (plain) VALUES (-1);
-- information_schema names domains and their arrays.
SELECT column_name, data_type, domain_name, udt_schema, udt_name FROM information_schema.columns WHERE table_name = 't' ORDER BY 1;
SELECT data_type, udt_name FROM information_schema.element_types WHERE object_name = 't';
SELECT data_type, udt_name FROM information_schema.parameters WHERE specific_schema = 'public' ORDER BY ordinal_position;
SELECT data_type, type_udt_name FROM information_schema.routines WHERE routine_schema = 'public';
CREATE TYPE holder AS (a positive, b positive[]);
SELECT data_type, attribute_udt_name FROM information_schema.attributes WHERE udt_name = 'holder' ORDER BY ordinal_position;
