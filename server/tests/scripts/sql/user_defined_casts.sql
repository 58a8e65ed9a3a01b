CREATE TYPE color AS ENUM ('red', 'green', 'blue');
CREATE TYPE pair AS (a int, b int);
SELECT 2::color;
CREATE FUNCTION color_of(int) RETURNS color LANGUAGE sql IMMUTABLE STRICT AS $$ SELECT (enum_range(NULL::color))[$1] $$;
CREATE CAST (int AS color) WITH FUNCTION color_of(int);
SELECT 2::color, CAST(3 AS color), NULL::int::color;
CREATE TABLE t (id int PRIMARY KEY, c color);
INSERT INTO t VALUES (1, 1);
DROP CAST (int AS color);
CREATE CAST (int AS color) WITH FUNCTION color_of(int) AS ASSIGNMENT;
INSERT INTO t VALUES (1, 1), (2, 3);
UPDATE t SET c = 2 WHERE id = 1;
SELECT * FROM t ORDER BY id;
SELECT * FROM t WHERE c = 2;
DROP CAST (int AS color);
CREATE CAST (int AS color) WITH FUNCTION color_of AS IMPLICIT;
SELECT * FROM t WHERE c = 2;
CREATE FUNCTION shown(color) RETURNS text LANGUAGE sql AS $$ SELECT 'the color ' || $1 $$;
SELECT shown(1), shown('blue');
-- A PL/pgSQL cast function on a composite type.
CREATE FUNCTION sum_of(pair) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN $1.a + $1.b; END';
CREATE CAST (pair AS int) WITH FUNCTION sum_of(pair) AS IMPLICIT;
SELECT row(1, 2)::pair::int, row(3, 4)::pair + 1, abs(row(-3, 1)::pair);
-- WITH INOUT.
CREATE CAST (pair AS point) WITH INOUT;
SELECT row(1, 2)::pair::point;
CREATE CAST (text AS pair) WITH INOUT AS IMPLICIT;
SELECT '(5,6)'::text::pair, sum_of('(7,8)'::text);
-- With a type modifier.
CREATE FUNCTION code(pair, int, bool) RETURNS varchar LANGUAGE sql AS $$ SELECT ($1).a || '/' || $2 || '/' || $3 $$;
CREATE CAST (pair AS varchar) WITH FUNCTION code(pair, int, bool) AS ASSIGNMENT;
SELECT row(1, 2)::pair::varchar, row(1, 2)::pair::varchar(20);
-- Without a function.
CREATE CAST (pair AS int8) WITHOUT FUNCTION;
CREATE CAST (color AS oid) WITHOUT FUNCTION;
-- Invalid definitions.
CREATE CAST (int AS int8) WITH INOUT;
CREATE CAST (int AS color) WITH INOUT;
CREATE CAST (anyelement AS int) WITH INOUT;
CREATE CAST (text AS color) WITH FUNCTION color_of(int);
CREATE CAST (int AS pair) WITH FUNCTION color_of(int);
CREATE CAST (int AS pair) WITH FUNCTION nosuch(int);
CREATE CAST (pair AS pair) WITH INOUT;
-- Stored values that were computed with a cast.
CREATE FUNCTION number_of(color) RETURNS int LANGUAGE sql IMMUTABLE AS $$ SELECT CASE $1 WHEN 'red' THEN 1 ELSE 2 END $$;
CREATE CAST (color AS int) WITH FUNCTION number_of(color);
CREATE INDEX t_number ON t ((c::int));
BEGIN;
DROP CAST (color AS int);
ROLLBACK;
DROP INDEX t_number;
DROP CAST (color AS int);
DROP FUNCTION number_of(color);
-- The catalog.
SELECT castsource::regtype, casttarget::regtype, castfunc::regprocedure, castcontext, castmethod FROM pg_cast WHERE oid >= 16384 ORDER BY castsource::regtype::text, casttarget::regtype::text;
COMMENT ON CAST (int AS color) IS 'by number';
COMMENT ON CAST (int AS uuid) IS 'nothing';
SELECT description FROM pg_description WHERE classoid = 'pg_cast'::regclass AND objoid >= 16384;
CREATE ROLE cast_tester;
SET ROLE cast_tester;
CREATE CAST (int AS point) WITH INOUT;
RESET ROLE;
DROP ROLE cast_tester;
-- Dependencies on a cast's function and types.
DROP FUNCTION color_of(int);
DROP CAST (int AS int8);
DROP CAST (int AS uuid);
DROP CAST IF EXISTS (text AS money_of);
DROP CAST IF EXISTS (text AS point);
DROP FUNCTION color_of(int) CASCADE;
SELECT 2::color;
DROP TYPE pair CASCADE;
