-- With automatic retries off, a transaction fails in exactly the cases in which it does in
-- PostgreSQL.
CREATE TABLE accounts (id int PRIMARY KEY, balance int);
CREATE TABLE cards (account int REFERENCES accounts);
CREATE TABLE parts (id int PRIMARY KEY) PARTITION BY RANGE (id);
CREATE TABLE part PARTITION OF parts DEFAULT;
CREATE TABLE uses (part int REFERENCES parts);
INSERT INTO accounts VALUES (1, 600), (2, 600), (3, 0);
SET cairn.retry_conflicts = off;
--! session other
SET cairn.retry_conflicts = off;
-- Commits after the first statement are not visible, even if that statement read nothing.
--! session main
BEGIN ISOLATION LEVEL SERIALIZABLE;
SELECT true;
--! session other
BEGIN ISOLATION LEVEL SERIALIZABLE;
UPDATE accounts SET balance = 400 WHERE id = 1;
COMMIT;
--! session main
SELECT sum(balance) FROM accounts;
COMMIT;
-- The snapshot does not advance past a concurrent change to a row that the transaction updates.
BEGIN ISOLATION LEVEL SERIALIZABLE;
SELECT true;
--! session other
UPDATE accounts SET balance = 600 WHERE id = 1;
--! session main
--! differs: the error names the row and the transaction that changed it
UPDATE accounts SET balance = balance + 1 WHERE id = 1;
ROLLBACK;
-- A concurrently inserted key counts as a duplicate, but cannot be referenced unless its table is
-- partitioned.
BEGIN ISOLATION LEVEL REPEATABLE READ;
SELECT true;
--! session other
INSERT INTO accounts VALUES (4, 0);
INSERT INTO parts VALUES (4);
--! session main
INSERT INTO uses VALUES (4);
SAVEPOINT s;
INSERT INTO accounts VALUES (4, 0);
ROLLBACK TO s;
INSERT INTO cards VALUES (4);
ROLLBACK;
-- A concurrently deleted key is a conflict for a referencing row, but can be inserted again.
BEGIN ISOLATION LEVEL REPEATABLE READ;
SELECT true;
--! session other
DELETE FROM accounts WHERE id = 4;
--! session main
--! differs: the check is not run as a statement, so the context names none
INSERT INTO cards VALUES (4);
ROLLBACK;
BEGIN ISOLATION LEVEL REPEATABLE READ;
SELECT true;
--! session other
DELETE FROM accounts WHERE id = 3;
--! session main
INSERT INTO accounts VALUES (3, 5) ON CONFLICT DO NOTHING;
COMMIT;
SELECT * FROM accounts ORDER BY id;
