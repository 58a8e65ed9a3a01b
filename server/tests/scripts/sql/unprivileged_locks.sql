-- An open transaction of a role without privileges does not block other roles' DDL.
CREATE ROLE locks_guest;
CREATE ROLE locks_owner;
CREATE SCHEMA app AUTHORIZATION locks_owner;
GRANT USAGE ON SCHEMA app TO locks_guest;
CREATE TABLE app.t (a int);
CREATE VIEW app.v AS SELECT 1 AS a;
GRANT SELECT ON app.t TO locks_guest;
SET lock_timeout = '2s';
--! session guest
SET SESSION AUTHORIZATION locks_guest;
BEGIN;
--! cairn: PostgreSQL also revokes nothing, but then blocks GRANT on these objects
DROP OWNED BY locks_guest;
ALTER ROLE locks_guest PASSWORD 'secret';
ALTER ROLE locks_guest SET work_mem = '5MB';
ALTER DEFAULT PRIVILEGES IN SCHEMA app GRANT SELECT ON TABLES TO locks_owner;
ALTER DEFAULT PRIVILEGES GRANT INSERT ON TABLES TO locks_owner;
DROP EVENT TRIGGER IF EXISTS missing;
CREATE TEMPORARY TABLE mine (a int);
SELECT relacl FROM pg_class WHERE oid = 'mine'::regclass;
-- Refused statements leave no locks behind.
DO $$
DECLARE
  command text; BEGIN
  FOREACH command IN ARRAY ARRAY[
    'CREATE ROLE locks_new', 'DROP ROLE locks_owner', 'ALTER ROLE locks_owner NOLOGIN',
    'GRANT locks_owner TO locks_guest', 'COMMENT ON ROLE locks_owner IS NULL',
    'CREATE TEMPORARY TABLE child () INHERITS (app.t)', 'ALTER TABLE mine INHERIT app.t',
    'ALTER VIEW app.v RENAME TO w', 'CREATE EXTENSION citext SCHEMA app'
  ] LOOP
    BEGIN EXECUTE command; RAISE 'allowed: %', command; EXCEPTION WHEN insufficient_privilege THEN END; END LOOP; END $$;
--! session main
CREATE ROLE locks_new;
GRANT locks_owner TO locks_new;
ALTER ROLE locks_owner CONNECTION LIMIT 5;
GRANT INSERT ON app.t TO locks_guest, locks_new;
GRANT USAGE ON SCHEMA app TO locks_new;
CREATE SCHEMA citext;
INSERT INTO app.t TABLE app.v;
SET ROLE locks_owner;
ALTER DEFAULT PRIVILEGES IN SCHEMA app GRANT UPDATE ON TABLES TO locks_new;
CREATE TABLE app.u (a int);
RESET ROLE;
--! session guest
SAVEPOINT s;
ALTER DEFAULT PRIVILEGES IN SCHEMA app GRANT DELETE ON TABLES TO locks_owner;
ROLLBACK TO s;
DROP TABLE mine;
COMMIT;
--! session main
-- Neither session has overwritten the other's changes.
--! unordered
SELECT defaclrole::regrole, defaclnamespace <> 0 AS in_schema, defaclacl FROM pg_default_acl;
SELECT nspacl FROM pg_namespace WHERE nspname = 'app';
SELECT rolconfig FROM pg_roles WHERE rolname = 'locks_guest';
DROP VIEW app.v;
DROP TABLE app.t;
DROP SCHEMA citext;
DROP OWNED BY locks_guest;
DROP OWNED BY locks_new;
DROP OWNED BY locks_owner;
DROP ROLE locks_guest, locks_owner, locks_new;
