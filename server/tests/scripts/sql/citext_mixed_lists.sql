-- IN and BETWEEN choose an operator for each item, and a definition keeps that choice.
CREATE EXTENSION citext;
CREATE TABLE t (e citext, c citext, x text);
INSERT INTO t VALUES ('a', 'A', 'b');
CREATE VIEW v AS SELECT e IN (c, x) AS a, e NOT IN ('A', 'B', x) AS b, e BETWEEN c AND x AS c, e IN ('A', 'B'::text, x) AS d FROM t;
SELECT * FROM v;
CREATE SCHEMA s;
ALTER EXTENSION citext SET SCHEMA s;
SELECT pg_get_viewdef('v'::regclass);
DROP VIEW v;
DROP TABLE t;
DROP EXTENSION citext;
DROP SCHEMA s;
