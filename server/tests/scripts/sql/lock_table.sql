-- LOCK TABLE.
CREATE TABLE t (a int PRIMARY KEY);
CREATE TABLE u (a int PRIMARY KEY);
CREATE VIEW v AS SELECT t.a FROM t JOIN u USING (a);
CREATE SEQUENCE s;
LOCK TABLE t IN ACCESS SHARE MODE;
BEGIN;
LOCK TABLE t IN ACCESS SHARE MODE;
LOCK TABLE ONLY t, public.u IN ROW EXCLUSIVE MODE;
INSERT INTO t VALUES (1);
LOCK t;
INSERT INTO u SELECT a FROM t;
COMMIT;
BEGIN;
LOCK TABLE nosuch IN ACCESS SHARE MODE;
ROLLBACK;
BEGIN;
LOCK TABLE s IN SHARE MODE;
ROLLBACK;
CREATE MATERIALIZED VIEW m AS SELECT a FROM t;
BEGIN;
LOCK TABLE m;
ROLLBACK;
LOCK TABLE t IN ROW MODE;
LOCK TABLE t IN SHARE UPDATE MODE;
-- Conflicts between lock modes.
--! session one
BEGIN;
LOCK TABLE t IN ACCESS SHARE MODE;
--! session two
BEGIN;
LOCK TABLE t IN ACCESS EXCLUSIVE MODE NOWAIT;
ROLLBACK;
BEGIN;
LOCK TABLE t IN EXCLUSIVE MODE NOWAIT;
ROLLBACK;
--! session one
ROLLBACK;
BEGIN;
LOCK TABLE t IN ROW SHARE MODE;
--! session two
BEGIN;
LOCK TABLE t IN EXCLUSIVE MODE NOWAIT;
ROLLBACK;
BEGIN;
LOCK TABLE t IN SHARE ROW EXCLUSIVE MODE NOWAIT;
ROLLBACK;
--! session one
ROLLBACK;
BEGIN;
LOCK TABLE t IN ROW EXCLUSIVE MODE;
--! session two
BEGIN;
LOCK TABLE t IN SHARE MODE NOWAIT;
ROLLBACK;
BEGIN;
LOCK TABLE t IN SHARE UPDATE EXCLUSIVE MODE NOWAIT;
ROLLBACK;
--! session one
ROLLBACK;
BEGIN;
LOCK TABLE t IN SHARE UPDATE EXCLUSIVE MODE;
--! session two
BEGIN;
LOCK TABLE t IN SHARE UPDATE EXCLUSIVE MODE NOWAIT;
ROLLBACK;
BEGIN;
LOCK TABLE t IN ROW EXCLUSIVE MODE NOWAIT;
ROLLBACK;
--! session one
ROLLBACK;
BEGIN;
LOCK TABLE t IN SHARE MODE;
--! session two
BEGIN;
LOCK TABLE t IN ROW EXCLUSIVE MODE NOWAIT;
ROLLBACK;
BEGIN;
LOCK TABLE t IN SHARE MODE NOWAIT;
ROLLBACK;
-- Statements lock what they use.
SET lock_timeout = '100ms';
--! differs: PostgreSQL waits during parse analysis and reports a position
INSERT INTO t VALUES (5);
SELECT * FROM t FOR UPDATE;
--! session one
ROLLBACK;
BEGIN;
LOCK TABLE t IN EXCLUSIVE MODE;
--! session two
--! differs: PostgreSQL waits during parse analysis and reports a position
SELECT * FROM t FOR UPDATE;
SELECT * FROM t;
--! session one
ROLLBACK;
BEGIN;
LOCK TABLE t IN ACCESS EXCLUSIVE MODE;
--! session two
--! single-node: a node without leases does not know of the lock, and reads at a snapshot
--! differs: PostgreSQL waits during parse analysis and reports a position
SELECT * FROM t;
SELECT count(*) FROM u;
TRUNCATE t;
--! session one
COMMIT;
-- Locking a view locks the tables that it reads.
BEGIN;
LOCK TABLE v IN SHARE MODE;
--! session two
--! differs: PostgreSQL waits during parse analysis and reports a position
INSERT INTO u VALUES (9);
SELECT count(*) FROM t;
--! session one
COMMIT;
-- Held locks and the names of their modes.
BEGIN;
LOCK TABLE t IN SHARE ROW EXCLUSIVE MODE;
SELECT pg_advisory_xact_lock(7), pg_advisory_xact_lock_shared(1, 2);
SELECT locktype, relation::regclass, classid, objid, objsubid, mode, granted FROM pg_locks
WHERE locktype = 'advisory' OR relation = 't'::regclass ORDER BY 1, 2, 3, 4;
SELECT pg_blocking_pids(pg_backend_pid()), pg_isolation_test_session_is_blocked(pg_backend_pid(), '{1,2}');
COMMIT;
-- Locking mutually recursive views terminates.
CREATE VIEW one AS SELECT a FROM t;
CREATE VIEW two AS SELECT a FROM one;
CREATE OR REPLACE VIEW one AS SELECT a FROM two;
BEGIN;
LOCK TABLE one IN ACCESS SHARE MODE;
ROLLBACK;
DROP VIEW one, two;
