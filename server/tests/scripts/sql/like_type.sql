-- LIKE copies the fields of a composite type.
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE DOMAIN code AS text COLLATE "POSIX";
CREATE TYPE item AS (a positive, b varchar(3), c code);
CREATE TABLE copied (id int, LIKE item INCLUDING ALL, z int);
SELECT attname, format_type(atttypid, atttypmod), attcollation FROM pg_attribute WHERE attrelid = 'copied'::regclass AND attnum > 0 ORDER BY attnum;
INSERT INTO copied (a) VALUES (-1);
CREATE TABLE refused (a int, LIKE item);
CREATE TABLE refused (LIKE positive);
-- A composite type hides a table that comes later in the search path.
CREATE SCHEMA earlier;
CREATE TYPE earlier.copied AS (field int);
SET search_path = earlier, public;
CREATE TABLE public.of_earlier (LIKE copied);
RESET search_path;
SELECT * FROM of_earlier;
-- The role needs USAGE on the type and on its schema.
CREATE ROLE like_guest;
GRANT USAGE ON SCHEMA public TO like_guest;
SET ROLE like_guest;
CREATE TEMP TABLE mine (LIKE item);
DROP TABLE mine;
CREATE TEMP TABLE mine (LIKE earlier.copied);
RESET ROLE;
REVOKE USAGE ON TYPE item FROM PUBLIC;
SET ROLE like_guest;
CREATE TEMP TABLE mine (LIKE item);
RESET ROLE;
REVOKE USAGE ON SCHEMA public FROM like_guest;
DROP ROLE like_guest;
-- The tables do not depend on the types.
DROP TYPE item, earlier.copied;
DROP SCHEMA earlier;
