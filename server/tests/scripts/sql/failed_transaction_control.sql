-- The transaction status after transaction control statements that fail.
CREATE TABLE t (a int UNIQUE DEFERRABLE INITIALLY DEFERRED);
PREPARE TRANSACTION 'x';
BEGIN;
INSERT INTO t VALUES (1);
SET application_name = 'prepared';
SAVEPOINT s;
--! differs: prepared transactions are not supported
PREPARE TRANSACTION 'x';
SELECT count(*), current_setting('application_name') = 'prepared' FROM t;
--! differs: prepared transactions are not supported
--! simple
BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION 'x'; INSERT INTO t VALUES (2);
--! differs: prepared transactions are not supported
--! simple
INSERT INTO t VALUES (1); PREPARE TRANSACTION 'x';
--! differs: prepared transactions are not supported
COMMIT PREPARED 'x';
--! differs: prepared transactions are not supported
ROLLBACK PREPARED 'x';
BEGIN;
COMMIT PREPARED 'x';
ROLLBACK PREPARED 'x';
PREPARE TRANSACTION 'x';
--! simple
BEGIN; ROLLBACK PREPARED 'x';
BEGIN;
SAVEPOINT s;
RELEASE s;
ROLLBACK TO s;
COMMIT AND CHAIN;
PREPARE TRANSACTION;
ROLLBACK AND CHAIN;
INSERT INTO t VALUES (1), (1);
COMMIT AND CHAIN;
BEGIN;
INSERT INTO t VALUES (1), (1);
SAVEPOINT s;
COMMIT;
COMMIT AND CHAIN;
ROLLBACK AND CHAIN;
SAVEPOINT s;
RELEASE s;
ROLLBACK TO s;
BEGIN;
RELEASE s;
ROLLBACK AND CHAIN;
ROLLBACK TO s;
ROLLBACK AND CHAIN;
SELECT count(*) FROM t;
BEGIN ISOLATION LEVEL REPEATABLE READ;
ROLLBACK;
--! simple
SELECT count(*) FROM t; BEGIN ISOLATION LEVEL REPEATABLE READ;
ROLLBACK;
--! simple
INSERT INTO t VALUES (1); COMMIT AND CHAIN;
--! simple
INSERT INTO t VALUES (1); SAVEPOINT s;
PREPARE transaction AS SELECT count(*) FROM t;
EXECUTE transaction;
