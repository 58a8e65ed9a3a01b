-- SET is transactional.
SET application_name = 'session';
SET LOCAL application_name = 'alone';
SHOW application_name;
SELECT set_config('application_name', 'alone', true), current_setting('application_name');
SHOW application_name;
SELECT set_config('application_name', 'kept', false), current_setting('application_name');
SHOW application_name;
SELECT set_config('application_name', NULL, false);
SHOW application_name;
SELECT set_config(NULL, 'x', false);
BEGIN;
SET application_name = 'outer';
SET LOCAL application_name = 'inner';
SHOW application_name;
SAVEPOINT a;
RESET application_name;
SELECT current_setting('application_name') = '' AS reset;
SAVEPOINT b;
SELECT set_config('application_name', 'deepest', true);
ROLLBACK TO b;
SELECT current_setting('application_name') = '' AS reset;
ROLLBACK TO a;
SHOW application_name;
COMMIT;
SHOW application_name;
BEGIN;
SAVEPOINT a;
SET application_name = 'released';
RELEASE a;
RESET ALL;
SHOW application_name;
ROLLBACK;
SHOW application_name;
BEGIN;
SET application_name = 'lost';
SELECT 1 / 0;
COMMIT;
SHOW application_name;
-- A list value is split into items, unless SET quotes it as one name.
SELECT set_config('search_path', '"$user", public', false);
CREATE TABLE found (a int);
SELECT set_config('search_path', 'nowhere, public', false), current_schemas(false);
SELECT count(*) FROM found;
SET search_path = 'nowhere, public';
SHOW search_path;
SELECT count(*) FROM found;
SET search_path = nowhere, "order", "Public", public;
SHOW search_path;
SELECT count(*) FROM found;
SELECT set_config('search_path', 'a,,b', false);
RESET search_path;
-- The statements of one message share a transaction.
--! simple
SET application_name = 'failed'; SELECT 1 / 0;
SHOW application_name;
--! simple
SET LOCAL application_name = 'batch'; SHOW application_name;
SHOW application_name;
--! simple
SET application_name = 'begun'; BEGIN; SHOW application_name; ROLLBACK; SHOW application_name;
--! simple
SET application_name = 'first'; COMMIT; SET application_name = 'second'; SELECT 1 / 0;
SHOW application_name;
--! simple
INSERT INTO found VALUES (1); VACUUM found;
--! simple
INSERT INTO found VALUES (2); DISCARD ALL;
--! simple
INSERT INTO found VALUES (3); ANALYZE found; SELECT 1 / 0;
SELECT * FROM found;
--! simple
SELECT 1 AS one; SAVEPOINT a;
-- Transaction modes are settings local to the transaction.
SET TRANSACTION READ ONLY;
SHOW transaction_read_only;
--! simple
SET TRANSACTION READ ONLY; SHOW transaction_read_only; SELECT current_setting('transaction_read_only');
--! simple
SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SHOW transaction_isolation;
SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL READ UNCOMMITTED, READ ONLY, DEFERRABLE;
SHOW transaction_isolation;
SHOW transaction_read_only;
SHOW transaction_deferrable;
SELECT name, setting FROM pg_settings WHERE name LIKE 'transaction%' AND name <> 'transaction_buffers' ORDER BY name;
BEGIN ISOLATION LEVEL SERIALIZABLE, READ WRITE, NOT DEFERRABLE;
SELECT current_setting('transaction_isolation'), current_setting('transaction_read_only');
COMMIT AND CHAIN;
SHOW transaction_isolation;
SHOW transaction_read_only;
SET TRANSACTION READ ONLY;
SHOW transaction_read_only;
SET TRANSACTION READ WRITE;
ROLLBACK;
BEGIN READ WRITE;
SAVEPOINT a;
SET TRANSACTION READ ONLY;
INSERT INTO found VALUES (4);
ROLLBACK TO a;
SHOW transaction_read_only;
SET transaction_read_only = on;
RELEASE a;
SHOW transaction_read_only;
INSERT INTO found VALUES (5);
SAVEPOINT b;
SET TRANSACTION ISOLATION LEVEL SERIALIZABLE;
ROLLBACK;
RESET ALL;
SET default_transaction_isolation = 'repeatable read';
--! simple
SET default_transaction_isolation = 'serializable'; SHOW transaction_isolation;
SHOW transaction_isolation;
SET transaction_isolation = 'read committed';
SHOW transaction_isolation;
SET transaction_isolation = 'no such level';
RESET ALL;
-- lock_timeout changes within a transaction, too.
INSERT INTO found VALUES (6);
--! session other
BEGIN;
UPDATE found SET a = 7;
--! session main
BEGIN;
SELECT count(*) FROM found;
SAVEPOINT a;
SET LOCAL lock_timeout = '20ms';
--! differs: the error context names no tuple
UPDATE found SET a = 8;
ROLLBACK TO a;
SHOW lock_timeout;
COMMIT;
--! session other
ROLLBACK;
--! session main
SET ROLE postgres;
SHOW role;
SET ROLE nobody;
RESET ROLE;
SHOW role;
SET SESSION AUTHORIZATION DEFAULT;
SET SESSION AUTHORIZATION postgres;
SELECT current_user, session_user;
DROP TABLE found;
