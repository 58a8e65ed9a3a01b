-- The rows of tables, views and functions are values of composite types.
CREATE TABLE tt (a int PRIMARY KEY, b text);
INSERT INTO tt VALUES (1, 'x'), (2, NULL), (3, 'z');
SELECT t, pg_typeof(t) FROM tt t ORDER BY a;
SELECT (t).a, (t).* FROM tt t ORDER BY 1;
SELECT (t).c FROM tt t;
SELECT (SELECT (t).b) FROM tt t ORDER BY t.a;
SELECT (j).a, j FROM (SELECT 1 AS a, 'x'::text AS b) j;
SELECT (j).c FROM (SELECT 1 AS a, 'x'::text AS b) AS j(c, d);
WITH c AS (SELECT * FROM tt) SELECT (c).a FROM c ORDER BY 1;
-- A function on a row can also be called with column syntax.
CREATE FUNCTION fa(tt) RETURNS int LANGUAGE sql AS 'SELECT $1.a + 1';
CREATE FUNCTION fs() RETURNS SETOF tt LANGUAGE sql AS 'SELECT * FROM tt ORDER BY a';
SELECT fa(t), t.fa FROM tt t ORDER BY 1;
--! differs: the error suggests no similar name for a qualified column
SELECT t.fb FROM tt t;
SELECT f, (f).b, pg_typeof(f) FROM fs() f;
SELECT f.fa, fa(f) FROM fs() f;
-- A row IS NULL if all its fields are null, and IS NOT NULL if none is.
SELECT t, t IS NULL AS "null", t IS NOT NULL AS "not null" FROM tt t ORDER BY a;
SELECT u, u IS NULL AS "null", (u).a FROM tt t LEFT JOIN tt u ON u.a = t.a + 1 ORDER BY t.a;
SELECT coalesce(u, t) FROM tt t LEFT JOIN tt u ON u.a = t.a + 1 ORDER BY t.a;
-- Arrays of rows, and JSON.
SELECT array_agg(t ORDER BY a)::text, pg_typeof(array_agg(t)) FROM tt t;
SELECT (array_agg(t ORDER BY a))[3].b FROM tt t;
SELECT ROW(4, 'q')::tt, ARRAY[ROW(4, 'q')]::tt[]::text, (ROW(4, 'q')::tt).b;
SELECT row_to_json(x), to_jsonb(x) FROM tt AS x(c, d) ORDER BY c;
SELECT t FROM tt t WHERE t IN (SELECT u FROM tt u WHERE a > 1) ORDER BY t;
SELECT t FROM tt t UNION SELECT ROW(4, 'q')::tt ORDER BY 1;
-- Columns whose type is a table's row type.
CREATE TABLE copies (id int PRIMARY KEY, t tt);
INSERT INTO copies SELECT a, t FROM tt t;
SELECT id, (t).b FROM copies ORDER BY id;
UPDATE copies SET t.b = 'new' WHERE id = 1 RETURNING t;
ALTER TABLE tt ADD COLUMN c int DEFAULT 5;
ALTER TABLE tt ALTER COLUMN a TYPE bigint;
ALTER TABLE tt ADD COLUMN t tt;
--! differs: the row type is not a separate object from the table
DROP TABLE tt;
DROP TABLE copies;
CREATE TABLE grown (a int);
CREATE TABLE grown_copies (g grown);
INSERT INTO grown_copies VALUES (ROW(1));
--! differs: columns of the table's row type are not rewritten
ALTER TABLE grown ADD COLUMN b int;
DROP TABLE grown_copies, grown;
INSERT INTO tt VALUES (9, '9') RETURNING tt, (tt).a;
UPDATE tt SET b = (tt).a::text WHERE (tt).a = 9 RETURNING (tt).b;
DELETE FROM tt WHERE (tt).a = 9 RETURNING tt;
-- Views.
CREATE VIEW vt AS SELECT t, (t).a AS q, t.fa FROM tt t;
SELECT pg_get_viewdef('vt'::regclass);
SELECT * FROM vt ORDER BY q;
CREATE VIEW vf AS SELECT fs.b FROM fs();
SELECT pg_get_viewdef('vf'::regclass);
CREATE VIEW vk AS SELECT t.a, t.b, t, count(*) FROM tt t GROUP BY t.a;
SELECT * FROM vk ORDER BY a;
ALTER TABLE tt DROP CONSTRAINT tt_pkey;
DROP VIEW vk;
-- A column that is a row stays one column.
DO $$ DECLARE r record; BEGIN SELECT t INTO r FROM tt t WHERE a = 1; RAISE NOTICE '% %', r, (r.t).b; END $$;
-- Bytewise text ordering.
SELECT b FROM tt ORDER BY b USING ~>~;
SELECT b FROM tt WHERE b ~>=~ 'x' AND b ~<~ 'z' ORDER BY 1 USING ~<~;
SELECT a FROM tt ORDER BY a USING =;
CREATE VIEW vo AS SELECT b FROM tt ORDER BY b USING ~>~, a USING >;
SELECT pg_get_viewdef('vo'::regclass);
