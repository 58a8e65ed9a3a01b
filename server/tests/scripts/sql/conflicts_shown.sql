-- A client that wants to try its own retries gets the conflicts that the server would get past.
CREATE TABLE accounts (id serial PRIMARY KEY, balance int);
SET cairn.retry_conflicts = off;
-- To fetch values of a sequence is none.
INSERT INTO accounts (balance) VALUES (0), (0);
BEGIN ISOLATION LEVEL REPEATABLE READ;
SELECT balance FROM accounts WHERE id = 2;
--! session other
UPDATE accounts SET balance = balance + 1 WHERE id = 1;
--! session main
--! differs: it says which row, and who has changed it
UPDATE accounts SET balance = balance + 10 WHERE id = 1;
ROLLBACK;
RESET cairn.retry_conflicts;
BEGIN ISOLATION LEVEL REPEATABLE READ;
SELECT balance FROM accounts WHERE id = 2;
--! session other
UPDATE accounts SET balance = balance + 1 WHERE id = 1;
--! session main
--! differs: it runs again
UPDATE accounts SET balance = balance + 10 WHERE id = 1;
ROLLBACK;
