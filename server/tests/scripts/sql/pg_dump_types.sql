-- Statements that pg_dump issues for range types and for domains that call user-defined functions.
CREATE SCHEMA other;
CREATE TYPE mood AS ENUM ('calm', 'glad');
CREATE TYPE public.moods AS RANGE (subtype = public.mood, multirange_type_name = other.many_moods);
CREATE TYPE spans AS RANGE (subtype = float8);
CREATE TYPE words AS RANGE (subtype = text);
SELECT format_type(rngtypid, NULL) AS one, format_type(rngmultitypid, NULL) AS many, opcname, opcdefault, rngcollation = typcollation AS as_its_type
  FROM pg_range JOIN pg_type ON pg_type.oid = rngsubtype JOIN pg_opclass ON pg_opclass.oid = rngsubopc ORDER BY format_type(rngtypid, NULL);
SELECT '{[calm,glad]}'::other.many_moods::text AS shown;
DROP TYPE moods;
DROP SCHEMA other;
CREATE FUNCTION is_even(n int) RETURNS bool LANGUAGE plpgsql AS 'BEGIN RETURN n % 2 = 0; END';
CREATE DOMAIN even AS int CHECK (is_even(VALUE));
CREATE TABLE pairs (id int, size even);
COPY pairs FROM STDIN;
1	2
2	\N
\.
COPY pairs FROM STDIN;
3	4
4	5
\.
SELECT * FROM pairs ORDER BY id;
