-- Who asks to see conflicts fails where PostgreSQL does, and no more often.
CREATE TABLE accounts (id int PRIMARY KEY, balance int);
CREATE TABLE cards (account int REFERENCES accounts);
CREATE TABLE parts (id int PRIMARY KEY) PARTITION BY RANGE (id);
CREATE TABLE part PARTITION OF parts DEFAULT;
CREATE TABLE uses (part int REFERENCES parts);
INSERT INTO accounts VALUES (1, 600), (2, 600), (3, 0);
SET cairn.retry_conflicts = off;
--! session other
SET cairn.retry_conflicts = off;
-- What is committed behind the first statement is not seen, though that has read nothing.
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
-- The snapshot does not move past a row that is to be changed.
BEGIN ISOLATION LEVEL SERIALIZABLE;
SELECT true;
--! session other
UPDATE accounts SET balance = 600 WHERE id = 1;
--! session main
--! differs: it says which row, and who has changed it
UPDATE accounts SET balance = balance + 1 WHERE id = 1;
ROLLBACK;
-- A key that was taken meanwhile is taken, and nothing to refer to, unless it is of a partitioned table.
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
-- One that was given up meanwhile is a conflict for who refers to it, and free for who wants it.
BEGIN ISOLATION LEVEL REPEATABLE READ;
SELECT true;
--! session other
DELETE FROM accounts WHERE id = 4;
--! session main
--! differs: no statement looks for the key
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
