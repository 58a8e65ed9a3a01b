-- Advisory locks: session-level and transaction-level, exclusive and shared.
SELECT pg_advisory_lock(1);
SELECT pg_try_advisory_lock(1);
--! session other
SELECT pg_try_advisory_lock(1), pg_try_advisory_lock(2), pg_try_advisory_lock_shared(1), pg_try_advisory_xact_lock(1);
SELECT pg_try_advisory_lock(0, 1);
-- Not held by this session.
--! differs: the warning is sent after the row
SELECT pg_advisory_unlock(1);
--! session main
SELECT pg_advisory_unlock(1);
--! session other
SELECT pg_try_advisory_lock(1);
--! session main
SELECT pg_advisory_unlock(1);
--! differs: the warning is sent after the row
SELECT pg_advisory_unlock(1);
--! session other
SELECT pg_try_advisory_lock(1);
SELECT pg_advisory_unlock_all();
--! session main
SELECT pg_try_advisory_lock(1), pg_try_advisory_lock(2), pg_try_advisory_lock(0, 1);
SELECT pg_advisory_unlock_all();
-- Shared locks.
SELECT pg_advisory_lock_shared(5);
--! session other
SELECT pg_try_advisory_lock_shared(5), pg_try_advisory_lock(5);
--! session main
SELECT pg_advisory_unlock_shared(5);
--! session other
SELECT pg_try_advisory_lock(5);
--! differs: the warning is sent after the row
SELECT pg_advisory_unlock(5), pg_advisory_unlock_shared(5), pg_advisory_unlock_shared(5);
-- Transaction-level locks end with the transaction. ROLLBACK TO releases those taken after the
-- savepoint.
BEGIN;
SELECT pg_advisory_xact_lock(7);
SAVEPOINT s;
SELECT pg_advisory_xact_lock(8);
--! session main
SELECT pg_try_advisory_lock(7), pg_try_advisory_lock(8);
--! session other
ROLLBACK TO s;
--! session main
SELECT pg_try_advisory_lock(7), pg_try_advisory_lock(8);
--! session other
--! differs: the warning is sent after the row
SELECT pg_advisory_unlock(7);
COMMIT;
--! session main
SELECT pg_try_advisory_lock(7);
SELECT pg_advisory_unlock_all();
-- Session-level locks survive a rollback.
BEGIN;
SELECT pg_advisory_lock(9);
ROLLBACK;
--! session other
SELECT pg_try_advisory_lock(9);
--! session main
DISCARD ALL;
--! session other
SELECT pg_try_advisory_lock(9);
SELECT pg_advisory_unlock_all();
SELECT pg_try_advisory_lock(NULL);
SELECT pg_try_advisory_lock(9223372036854775807), pg_try_advisory_lock(-1, -1), pg_try_advisory_lock(-1);
