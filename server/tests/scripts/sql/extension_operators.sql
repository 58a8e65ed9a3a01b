-- A dump qualifies the operators of an extension with its schema.
CREATE EXTENSION citext;
CREATE EXTENSION pg_trgm;
SELECT 'a'::citext OPERATOR(public.=) 'A' AS equal, 'word'::text OPERATOR(public.%) 'words'::text AS close;
CREATE TABLE t (e citext CHECK (e OPERATOR(public.~) 'A'::citext));
INSERT INTO t VALUES ('a');
CREATE VIEW v AS SELECT e OPERATOR(public.=) 'A'::citext AS a, e OPERATOR(public.=) ANY (ARRAY['A'::citext, 'B'::citext]) AS b FROM t;
CREATE VIEW w AS SELECT e IN ('A', 'B') AS a, e NOT LIKE 'A%' AS b, e BETWEEN 'A' AND 'B' AS c, e IN (SELECT u.e FROM t u) AS d, e::text = 'A' AS f FROM t;
SELECT pg_get_viewdef('v'::regclass), pg_get_viewdef('w'::regclass);
CREATE VIEW r AS SELECT (e, 1) = ('A', 1) AS a, (1, e) <> (1, 'A') AS b, (e, 1) IN (('A', 1), ('B', 2)) AS c FROM t;
CREATE VIEW o AS SELECT (e, e) <= ('A', 'B') AS a, (e, e) BETWEEN ('A', 'A') AND ('A', 'B') AS b, (e, e) > ('A', 'A') AS c FROM t;
-- Definitions follow the extension to a schema outside the search path.
CREATE SCHEMA s;
ALTER EXTENSION citext SET SCHEMA s;
SELECT * FROM v, w;
SELECT pg_get_viewdef('v'::regclass), pg_get_viewdef('w'::regclass);
SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 't'::regclass;
-- Each field of a row comparison keeps its operator.
SELECT pg_get_viewdef('r'::regclass);
DO $$BEGIN EXECUTE 'CREATE VIEW restored AS ' || pg_get_viewdef('o'::regclass); END$$;
SELECT * FROM o UNION ALL SELECT * FROM restored;
DROP VIEW v, w, r, o, restored;
DROP TABLE t;
DROP EXTENSION citext, pg_trgm;
DROP SCHEMA s;
