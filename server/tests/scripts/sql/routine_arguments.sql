-- A polymorphic SQL body is checked for syntax at creation, and for types at each call.
CREATE TABLE person (id bigint, name text);
INSERT INTO person VALUES (1, 'ann');
CREATE FUNCTION size_of(anyelement) RETURNS int LANGUAGE sql AS 'SELECT length($1)';
CREATE FUNCTION name_of(r anyelement) RETURNS text LANGUAGE sql AS 'SELECT r.name';
CREATE FUNCTION patched(r anyelement, j jsonb) RETURNS anyelement LANGUAGE sql AS 'SELECT jsonb_populate_record(r, j)';
CREATE FUNCTION labels(anyenum) RETURNS text LANGUAGE sql AS 'SELECT enum_range($1)::text';
CREATE FUNCTION width(anyrange) RETURNS anyelement LANGUAGE sql AS 'SELECT upper($1) - lower($1)';
CREATE FUNCTION broken(anyelement) RETURNS int LANGUAGE sql AS 'SELECT FROM FROM';
CREATE TYPE mood AS ENUM ('calm', 'wild');
SELECT size_of(name), name_of(p), patched(p, '{"id": 2}')::text, labels('calm'::mood), width(numrange(1, 2.5)) FROM person p;
DO $$BEGIN PERFORM size_of(1); EXCEPTION WHEN undefined_function THEN RAISE NOTICE '%', SQLERRM; END$$;
-- An anonymous row is coerced to a composite argument.
CREATE FUNCTION greet(p person) RETURNS text LANGUAGE sql AS 'SELECT p.name || p.id';
SELECT greet(s), greet(s.*), s::person::text FROM (SELECT * FROM person) s;
WITH c AS (SELECT 2 AS a, 'bob' AS b) SELECT greet(c), (SELECT greet(c)), c.greet FROM c;
SELECT greet(ROW(3, 'cy'));
SELECT greet(s) FROM (SELECT 1) s;
SELECT greet(s) FROM (SELECT now(), 'a') s;
CREATE VIEW greetings AS SELECT greet(s) FROM (SELECT 4 AS a, 'di' AS b) s;
SELECT * FROM greetings;
-- $n counts input arguments only.
CREATE FUNCTION next(OUT result int, n int) LANGUAGE sql AS 'SELECT $1 + 1';
SELECT next(1);
CREATE FUNCTION no_columns() RETURNS record LANGUAGE sql AS 'SELECT FROM person';
SELECT no_columns();
