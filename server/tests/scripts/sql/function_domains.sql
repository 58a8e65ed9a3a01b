-- CREATE TABLE AS keeps the domains that a function in FROM declares.
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE TYPE pair AS (c int, d positive);
CREATE FUNCTION one() RETURNS positive LANGUAGE sql AS 'SELECT 1::positive';
CREATE FUNCTION two() RETURNS TABLE (a int, b positive) LANGUAGE sql AS 'SELECT 1, 2::positive';
CREATE FUNCTION pairs() RETURNS SETOF pair LANGUAGE sql AS 'SELECT 1, 2::positive';
CREATE TABLE t AS SELECT * FROM one(), two() WITH ORDINALITY, pairs();
SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 't'::regclass AND attnum > 0 ORDER BY attnum;
