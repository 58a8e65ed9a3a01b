-- The time counts from the SET, and another positive value does not move the deadline.
BEGIN;
SELECT pg_sleep(1.1);
--! simple
SET LOCAL transaction_timeout = '1s'; SELECT pg_sleep(0.01); ROLLBACK;
BEGIN;
SET LOCAL transaction_timeout = '1h';
SET LOCAL transaction_timeout = 1;
SELECT pg_sleep(0.05);
ROLLBACK;

-- A block that has been aborted has no deadline.
SET transaction_timeout = '1s';
--! simple
BEGIN; SELECT 1 / 0;
--! session other
SELECT pg_sleep(1.1);
--! session main
SELECT 1;
ROLLBACK;

-- A shorter statement timeout ends only the statement, and a raised error is only an error.
SET transaction_timeout = '1h';
BEGIN;
SET LOCAL statement_timeout = 200;
SELECT pg_sleep(60);
ROLLBACK;
DO $$ BEGIN RAISE query_canceled USING MESSAGE = 'canceling statement due to statement timeout'; END $$;
DO $$ BEGIN RAISE transaction_timeout; EXCEPTION WHEN transaction_timeout THEN RAISE NOTICE 'caught'; END $$;

-- The modes of a transaction have no value to return to.
RESET transaction_isolation;
