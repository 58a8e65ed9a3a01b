-- What a transaction loses against another one that has committed meanwhile. Cairn runs it again where that changes none of
-- its answers.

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
--! differs: the account is still ann's
UPDATE accounts SET balance = balance + 10 WHERE id = 1;

--! differs: it goes on
COMMIT;

--! differs: it has seen the other one's change
SELECT entries.id, entries.balance, accounts.balance FROM entries, accounts WHERE accounts.id = account;

-- The same where only the commit would have found it.

BEGIN ISOLATION LEVEL SERIALIZABLE;

SELECT count(*) FROM accounts WHERE owner = 'bob';

UPDATE accounts SET balance = (SELECT sum(balance) FROM accounts) WHERE id = 2;

--! session other
BEGIN ISOLATION LEVEL SERIALIZABLE;

SELECT owner FROM accounts WHERE id = 2;

UPDATE accounts SET balance = 100 WHERE id = 1;

COMMIT;

--! session main
--! differs: it runs again
COMMIT;

--! differs: behind the other one
SELECT balance FROM accounts ORDER BY id;

-- A snapshot is drawn anew, too.

BEGIN ISOLATION LEVEL REPEATABLE READ;

SELECT owner FROM accounts WHERE id = 1;

--! session other
UPDATE accounts SET balance = 0 WHERE id = 1;

--! session main
--! differs: the account is still ann's
UPDATE accounts SET balance = balance + 5 WHERE id = 1;

--! differs: it goes on
COMMIT;

--! differs: behind the other one
SELECT balance FROM accounts WHERE id = 1;

-- Each of two has read what the other one writes. The write that closes the circle finds out, before its answer is sent.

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
--! differs: it runs again, and sees that one is taken
INSERT INTO seats SELECT 3, NOT bool_or(taken) FROM seats RETURNING taken;

--! differs: it goes on
COMMIT;

--! differs: it was added
DELETE FROM seats WHERE id = 3;

-- Not one that can be taken back.

BEGIN ISOLATION LEVEL SERIALIZABLE;

SELECT count(*) FROM seats WHERE taken;

SAVEPOINT s;

--! session other
UPDATE seats SET taken = true WHERE NOT taken;

--! session main
INSERT INTO seats VALUES (3, true);

ROLLBACK TO s;

COMMIT;
