-- Conflicts with a concurrent transaction that has committed. Cairn retries the transaction if that
-- changes none of the results already sent to the client.

CREATE TABLE accounts (id int PRIMARY KEY, owner text, balance int);

CREATE TABLE entries (id serial PRIMARY KEY, account int, balance int);

INSERT INTO accounts VALUES (1, 'ann', 0), (2, 'bob', 0);

BEGIN ISOLATION LEVEL SERIALIZABLE;

SELECT owner FROM accounts WHERE id = 1;

INSERT INTO entries (account, balance) SELECT id, balance FROM accounts WHERE id = 1 RETURNING id;

SAVEPOINT s;

INSERT INTO accounts VALUES (1, 'eve', 0);

ROLLBACK TO s;

--! session other
UPDATE accounts SET balance = balance + 1 WHERE id = 1;

--! session main
--! differs: the retry succeeds because the account is still ann's
UPDATE accounts SET balance = balance + 10 WHERE id = 1;

--! differs: the transaction has not failed
COMMIT;

--! differs: the retry saw the other transaction's change
SELECT entries.id, entries.balance, accounts.balance FROM entries, accounts WHERE accounts.id = account;

-- The same for a conflict that is only detected at commit.

BEGIN ISOLATION LEVEL SERIALIZABLE;

SELECT count(*) FROM accounts WHERE owner = 'bob';

UPDATE accounts SET balance = (SELECT sum(balance) FROM accounts) WHERE id = 2;

--! session other
BEGIN ISOLATION LEVEL SERIALIZABLE;

SELECT owner FROM accounts WHERE id = 2;

UPDATE accounts SET balance = 100 WHERE id = 1;

COMMIT;

--! session main
--! differs: the transaction is retried
COMMIT;

--! differs: the retry is ordered after the other transaction
SELECT balance FROM accounts ORDER BY id;

-- A retry also takes a new snapshot.

BEGIN ISOLATION LEVEL REPEATABLE READ;

SELECT owner FROM accounts WHERE id = 1;

--! session other
UPDATE accounts SET balance = 0 WHERE id = 1;

--! session main
--! differs: the retry succeeds because the account is still ann's
UPDATE accounts SET balance = balance + 5 WHERE id = 1;

--! differs: the transaction has not failed
COMMIT;

--! differs: the retry is ordered after the other transaction
SELECT balance FROM accounts WHERE id = 1;

-- Write skew. The write that completes the cycle detects the conflict before its result is sent.

CREATE TABLE seats (id int PRIMARY KEY, taken bool);

INSERT INTO seats VALUES (1, false), (2, false);

BEGIN ISOLATION LEVEL SERIALIZABLE;

SELECT count(*) FROM seats WHERE id < 3 AND taken IS NOT NULL;

--! session other
BEGIN ISOLATION LEVEL SERIALIZABLE;

SELECT count(*) FROM seats WHERE taken;

UPDATE seats SET taken = true WHERE id = 1;

COMMIT;

--! session main
--! single-node: a cluster detects this conflict only at the commit
--! differs: the retry sees that a seat is taken
INSERT INTO seats SELECT 3, NOT bool_or(taken) FROM seats RETURNING taken;

--! single-node: on a cluster, it fails here
--! differs: the transaction has not failed
COMMIT;

--! single-node: on a cluster, the transaction has failed
--! differs: the row was inserted
DELETE FROM seats WHERE id = 3;

-- Early detection does not apply to a write that can still be rolled back.

BEGIN ISOLATION LEVEL SERIALIZABLE;

SELECT count(*) FROM seats WHERE taken;

SAVEPOINT s;

--! session other
UPDATE seats SET taken = true WHERE NOT taken;

--! session main
INSERT INTO seats VALUES (3, true);

ROLLBACK TO s;

COMMIT;
