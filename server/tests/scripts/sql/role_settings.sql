-- Privileges and locks of ALTER ROLE ... IN DATABASE ... SET.
CREATE ROLE set_guest LOGIN;
CREATE ROLE set_owner;
CREATE ROLE set_admin CREATEROLE;
CREATE DATABASE set_db OWNER set_owner;
CREATE VIEW defaults AS SELECT setrole::regrole::text AS who, setconfig FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase WHERE datname = 'set_db';
GRANT SELECT ON defaults TO PUBLIC;
GRANT USAGE ON SCHEMA public TO PUBLIC;
ALTER ROLE set_guest IN DATABASE set_db SET temp_file_limit = '1MB';
SET ROLE set_guest;
ALTER ROLE set_guest IN DATABASE set_db SET work_mem = '1MB';
ALTER ROLE set_guest IN DATABASE set_db RESET temp_file_limit;
ALTER ROLE set_owner IN DATABASE set_db SET work_mem = '1MB';
ALTER ROLE set_guest IN DATABASE missing SET temp_file_limit = -1;
ALTER ROLE ALL IN DATABASE set_db SET work_mem = '1MB';
ALTER ROLE ALL SET work_mem = '1MB';
SET ROLE set_owner;
ALTER ROLE ALL IN DATABASE set_db SET work_mem = '2MB';
ALTER ROLE ALL IN DATABASE set_db SET temp_file_limit = -1;
ALTER ROLE set_guest IN DATABASE set_db SET work_mem = '2MB';
SET ROLE set_admin;
ALTER ROLE set_owner IN DATABASE set_db SET work_mem = '3MB';
ALTER ROLE postgres IN DATABASE set_db SET work_mem = '3MB';
ALTER ROLE ALL IN DATABASE set_db SET work_mem = '3MB';
RESET ROLE;
SELECT * FROM defaults ORDER BY 1;
-- An open transaction neither blocks nor overwrites other changes of the database or role.
SET lock_timeout = '2s';
--! session guest
SET ROLE set_guest;
BEGIN ISOLATION LEVEL READ COMMITTED;
ALTER ROLE set_guest IN DATABASE set_db RESET ALL;
ALTER ROLE set_guest IN DATABASE set_db SET lock_timeout = '4s';
SAVEPOINT s;
ALTER ROLE set_guest IN DATABASE set_db SET work_mem = '4MB';
ROLLBACK TO s;
SELECT * FROM defaults ORDER BY 1;
--! session main
REVOKE CONNECT ON DATABASE set_db FROM PUBLIC;
ALTER DATABASE set_db SET work_mem = '5MB';
ALTER ROLE set_guest CONNECTION LIMIT 1;
--! session guest
COMMIT;
RESET ROLE;
--! session main
SELECT * FROM defaults ORDER BY 1;
SELECT has_database_privilege('set_guest', 'set_db', 'CONNECT');
-- DROP ROLE also removes uncommitted settings.
BEGIN;
ALTER ROLE set_admin IN DATABASE set_db SET work_mem = '6MB';
DROP ROLE set_admin;
COMMIT;
SELECT * FROM defaults ORDER BY 1;
DROP DATABASE set_db;
DROP ROLE set_guest, set_owner;
