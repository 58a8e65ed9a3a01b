-- A client that tests its own retry logic can receive the conflicts that the server would retry.
CREATE TABLE accounts (id serial PRIMARY KEY, balance int);
SET cairn.retry_conflicts = off;
-- Fetching sequence values is not a conflict.
INSERT INTO accounts (balance) VALUES (0), (0);
BEGIN ISOLATION LEVEL REPEATABLE READ;
SELECT balance FROM accounts WHERE id = 2;
--! session other
UPDATE accounts SET balance = balance + 1 WHERE id = 1;
--! session main
--! differs: the error names the row and the transaction that changed it
UPDATE accounts SET balance = balance + 10 WHERE id = 1;
ROLLBACK;
RESET cairn.retry_conflicts;
BEGIN ISOLATION LEVEL REPEATABLE READ;
SELECT balance FROM accounts WHERE id = 2;
--! session other
UPDATE accounts SET balance = balance + 1 WHERE id = 1;
--! session main
--! differs: the transaction is retried
UPDATE accounts SET balance = balance + 10 WHERE id = 1;
ROLLBACK;
