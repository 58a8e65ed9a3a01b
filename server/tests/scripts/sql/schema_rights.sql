-- Who may not use a schema reaches nothing in it, whatever rights there are on that.
CREATE ROLE ann;
GRANT USAGE, CREATE ON SCHEMA public TO ann;
CREATE SCHEMA vault;
CREATE TABLE vault.t (a int PRIMARY KEY);
GRANT ALL ON vault.t TO ann;
CREATE TYPE vault.mood AS ENUM ('calm');
CREATE DOMAIN vault.small AS int;
CREATE FUNCTION vault.f() RETURNS int LANGUAGE sql SECURITY DEFINER AS 'SELECT 7';
CREATE FUNCTION vault.plus(int, int) RETURNS int LANGUAGE sql AS 'SELECT $1 + $2';
CREATE FUNCTION vault.fired() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
CREATE PROCEDURE vault.p() LANGUAGE sql AS 'SELECT 1';
CREATE AGGREGATE vault.total(int) (sfunc = vault.plus, stype = int);
CREATE OPERATOR vault.### (function = vault.plus, leftarg = int, rightarg = int);
CREATE VIEW shown AS SELECT vault.f(), 1 OPERATOR(vault.###) 2 AS three, 'calm'::vault.mood;
CREATE TABLE filled (a int DEFAULT vault.f(), b int CHECK (vault.plus(b, 1) > 0));
GRANT ALL ON shown, filled TO ann;
SET ROLE ann;
CREATE TABLE own (a int);
SELECT vault.f();
SELECT * FROM vault.f();
SELECT vault.total(1);
SELECT 1 OPERATOR(vault.###) 2;
CALL vault.p();
SELECT 'calm'::vault.mood;
SELECT 1::vault.small;
SELECT 'vault.t'::regclass;
SELECT to_regclass('vault.t');
COPY vault.t FROM STDIN;
\.
CREATE TABLE copied (LIKE vault.t);
CREATE VIEW through AS SELECT vault.f();
CREATE VIEW through AS SELECT * FROM vault.t;
CREATE TABLE defaulted (a int DEFAULT vault.f());
CREATE TABLE referring (a int REFERENCES vault.t);
BEGIN;
LOCK vault.t;
ROLLBACK;
CREATE TRIGGER fires BEFORE INSERT ON own FOR EACH ROW EXECUTE FUNCTION vault.fired();
CREATE AGGREGATE mine(int) (sfunc = vault.plus, stype = int);
TRUNCATE vault.t;
--! cairn: stored texts name by OID, which leads no further
DO $$ BEGIN EXECUTE format('SELECT pg_proc."%s"()', (SELECT oid FROM pg_proc WHERE proname = 'f')); EXCEPTION WHEN insufficient_privilege THEN RAISE NOTICE '%', SQLERRM; END $$;
--! cairn: likewise
DO $$ BEGIN EXECUTE format('TABLE pg_class."%s"', (SELECT oid FROM pg_class WHERE relname = 't')); EXCEPTION WHEN insufficient_privilege THEN RAISE NOTICE '%', SQLERRM; END $$;
-- What others have defined with it works.
SELECT * FROM shown;
INSERT INTO filled (b) VALUES (1) RETURNING *;
SELECT pg_get_viewdef('shown');
RESET ROLE;
-- A plan does not outlast the right.
GRANT USAGE ON SCHEMA vault TO ann;
SET ROLE ann;
CREATE FUNCTION asks() RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT vault.f() FROM shown); EXCEPTION WHEN insufficient_privilege THEN RETURN SQLERRM; END';
SELECT asks();
RESET ROLE;
REVOKE USAGE ON SCHEMA vault FROM ann;
SET ROLE ann;
SELECT asks();
RESET ROLE;
-- LIKE reads a table's definition, and a new name is made in the schema.
CREATE TABLE closed (a int);
REVOKE CREATE ON SCHEMA public FROM ann;
SET ROLE ann;
CREATE TEMP TABLE copied (LIKE closed);
ALTER TABLE own RENAME TO other;
RESET ROLE;
-- Who may not change something waits for no lock on it.
CREATE SEQUENCE counter;
GRANT SELECT ON closed TO ann;
BEGIN;
LOCK closed;
ALTER SEQUENCE counter CACHE 2;
--! session other
SET ROLE ann;
SET lock_timeout = '5s';
GRANT SELECT ON closed TO PUBLIC;
ALTER SEQUENCE counter CACHE 3;
--! session main
ROLLBACK;
-- Databases.
CREATE ROLE bob CREATEDB;
CREATE DATABASE of_postgres;
CREATE DATABASE of_ann OWNER ann;
SET ROLE bob;
CREATE DATABASE made OWNER ann;
CREATE DATABASE made TEMPLATE of_postgres;
CREATE DATABASE made OWNER bob TEMPLATE template0;
SET ROLE ann;
ALTER DATABASE of_ann RENAME TO renamed;
RESET ROLE;
DROP DATABASE made;
DROP DATABASE of_postgres;
DROP DATABASE of_ann;
SET client_min_messages = warning;
DROP SCHEMA vault CASCADE;
DROP OWNED BY ann CASCADE;
DROP ROLE ann, bob;
