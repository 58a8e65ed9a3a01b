-- A function result in FROM is expanded only if it is a row, and only as the declared row type.
CREATE TYPE pair AS (i int, j int);
CREATE DOMAIN rising AS pair CHECK ((VALUE).i <= (VALUE).j);
CREATE TABLE spot (x int, y int);
CREATE FUNCTION pairs() RETURNS rising[] LANGUAGE plpgsql AS 'BEGIN RETURN ARRAY[ROW(1, 2)]; END';
CREATE FUNCTION spots() RETURNS spot[] LANGUAGE sql AS 'SELECT ARRAY[ROW(3, 4)::spot]';
SELECT p::text FROM pairs() p;
SELECT s::text FROM spots() s;
CREATE FUNCTION price(OUT pieces int, OUT amount numeric) LANGUAGE sql AS 'SELECT (5, 7.5)';
SELECT * FROM price();
CREATE OR REPLACE FUNCTION price(OUT pieces int, OUT amount numeric) LANGUAGE sql AS 'SELECT (5, 7)';
DO 'BEGIN PERFORM * FROM price(); EXCEPTION WHEN datatype_mismatch THEN RAISE NOTICE ''refused''; END';
-- A record without a declared type keeps all its fields.
CREATE FUNCTION anything() RETURNS record LANGUAGE sql AS 'SELECT (1, ''two''::text, 3.5)';
SELECT anything()::text;
SELECT * FROM anything() AS a (i int, t text, n numeric);
