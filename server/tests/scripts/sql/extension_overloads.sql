-- A dump qualifies an extension's overloads of built-in functions with its schema.
CREATE EXTENSION citext;
CREATE EXTENSION vector;
CREATE TABLE t (e citext CHECK (public.strpos(e, 'x'::citext) > 0), p vector(2));
INSERT INTO t VALUES ('aXb', '[1,2]'), ('BXc', '[3,4]');
CREATE VIEW v AS SELECT public.max(e)::text AS a, public.avg(p)::text AS b, min(e)::text AS c, max(e::text) IS NULL AS d FROM t;
CREATE VIEW w AS SELECT public.split_part('aXb', 'x', 1) AS a, public.regexp_split_to_table('aXb', 'x') AS b;
SELECT (public.max(e) OVER ())::text FROM t;
SELECT * FROM public.regexp_split_to_table('aXb', 'x');
-- The schema has only the extension's overloads, which coexist with a user's functions.
SELECT public.max(1);
SELECT public.strpos('a'::text, 'a'::text);
CREATE FUNCTION public.min(int) RETURNS int RETURN -1;
CREATE FUNCTION public.strpos(text, text) RETURNS int RETURN -1;
SELECT public.min(1), public.strpos('a'::text, 'A'::text), public.strpos('a'::citext, 'A'::citext);
-- Definitions follow the extension to a schema outside the search path.
CREATE SCHEMA s;
ALTER EXTENSION citext SET SCHEMA s;
ALTER EXTENSION vector SET SCHEMA s;
SELECT * FROM v;
SELECT * FROM w;
SELECT regexp_matches(pg_get_viewdef('v'::regclass) || pg_get_viewdef('w'::regclass), '([a-z_.]+)[(]', 'g');
SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 't'::regclass;
DROP VIEW v, w;
DROP TABLE t;
DROP EXTENSION citext, vector;
DROP SCHEMA s;
