-- Without USAGE on a schema a role cannot access its objects, whatever privileges it has on them.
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
--! cairn: stored SQL names objects by OID, which must not bypass the check
DO $$ BEGIN EXECUTE format('SELECT pg_proc."%s"()', (SELECT oid FROM pg_proc WHERE proname = 'f')); EXCEPTION WHEN insufficient_privilege THEN RAISE NOTICE '%', SQLERRM; END $$;
--! cairn: stored SQL names objects by OID, which must not bypass the check
DO $$ BEGIN EXECUTE format('TABLE pg_class."%s"', (SELECT oid FROM pg_class WHERE relname = 't')); EXCEPTION WHEN insufficient_privilege THEN RAISE NOTICE '%', SQLERRM; END $$;
-- Objects that other roles have defined on top of the schema still work.
SELECT * FROM shown;
INSERT INTO filled (b) VALUES (1) RETURNING *;
SELECT pg_get_viewdef('shown');
RESET ROLE;
CREATE FUNCTION vault.twice(int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT 2 * $1';
CREATE TABLE indexed (a int, EXCLUDE (vault.twice(a) WITH =));
CREATE INDEX ON indexed (vault.twice(a + 1)) WHERE vault.twice(a) > 0;
CREATE SEQUENCE vault.numbers;
GRANT ALL ON indexed, vault.numbers TO ann;
CREATE FUNCTION returned() RETURNS int RETURN vault.f() + vault.twice(1);
CREATE FUNCTION counted() RETURNS bigint RETURN (SELECT count(*) + nextval('vault.numbers') FROM vault.t);
CREATE FUNCTION quoted() RETURNS int LANGUAGE sql AS 'SELECT vault.twice(1)';
CREATE FUNCTION around() RETURNS int RETURN (SELECT quoted() FROM indexed);
INSERT INTO indexed VALUES (1);
SET ROLE ann;
CREATE TABLE alike (LIKE indexed INCLUDING INDEXES);
SELECT indexdef FROM pg_indexes WHERE tablename = 'alike' ORDER BY 1;
SELECT returned(), counted();
-- A string body is resolved at call time, with the caller's privileges.
DO $$ BEGIN PERFORM quoted(); EXCEPTION WHEN insufficient_privilege THEN RAISE NOTICE '%', SQLERRM; END $$;
DO $$ BEGIN PERFORM around(); EXCEPTION WHEN insufficient_privilege THEN RAISE NOTICE '%', SQLERRM; END $$;
SET check_function_bodies = off;
DO $$ BEGIN CREATE FUNCTION unchecked() RETURNS int RETURN vault.f(); PERFORM unchecked(); EXCEPTION WHEN insufficient_privilege THEN RAISE NOTICE '%', SQLERRM; END $$;
RESET check_function_bodies;
RESET ROLE;
-- The owner of an object also needs USAGE on its schema.
CREATE INDEX by_a ON vault.t (a);
ALTER TABLE vault.t OWNER TO ann;
ALTER SEQUENCE vault.numbers OWNER TO ann;
ALTER FUNCTION vault.fired() OWNER TO ann;
ALTER DOMAIN vault.small OWNER TO ann;
ALTER OPERATOR vault.### (int, int) OWNER TO ann;
SET ROLE ann;
DROP TABLE vault.t;
DROP TABLE IF EXISTS vault.none;
DROP INDEX vault.by_a;
DROP FUNCTION vault.fired();
DROP DOMAIN vault.small;
DROP OPERATOR vault.### (int, int);
COMMENT ON TABLE vault.t IS 'mine';
COMMENT ON COLUMN vault.t.a IS 'mine';
COMMENT ON INDEX vault.by_a IS 'mine';
COMMENT ON FUNCTION vault.fired() IS 'mine';
GRANT SELECT ON vault.t TO PUBLIC;
GRANT SELECT ON ALL TABLES IN SCHEMA vault TO PUBLIC;
REVOKE EXECUTE ON FUNCTION vault.fired() FROM PUBLIC;
ALTER SEQUENCE vault.numbers CACHE 2;
ALTER INDEX vault.by_a RENAME TO other;
RESET ROLE;
-- A cached plan fails after the privilege is revoked.
GRANT USAGE ON SCHEMA vault TO ann;
SET ROLE ann;
CREATE FUNCTION asks() RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT vault.f() FROM shown); EXCEPTION WHEN insufficient_privilege THEN RETURN SQLERRM; END';
SELECT asks();
RESET ROLE;
REVOKE USAGE ON SCHEMA vault FROM ann;
SET ROLE ann;
SELECT asks();
RESET ROLE;
-- LIKE needs a privilege on the source table, and a new name needs CREATE on the schema.
CREATE TABLE closed (a int);
REVOKE CREATE ON SCHEMA public FROM ann;
SET ROLE ann;
CREATE TEMP TABLE copied (LIKE closed);
ALTER TABLE own RENAME TO other;
RESET ROLE;
-- A role that may not alter an object fails without waiting for a lock on it.
CREATE SEQUENCE counter;
GRANT SELECT ON closed TO ann;
BEGIN;
LOCK closed;
ALTER SEQUENCE counter CACHE 2;
--! session other
SET ROLE ann;
SET lock_timeout = '1s';
--! differs: PostgreSQL waits for the lock before it checks the grant option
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
