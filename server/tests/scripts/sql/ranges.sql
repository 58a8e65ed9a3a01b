-- A table split into several ranges returns the same results as a table in one range.
CREATE TABLE accounts (id int PRIMARY KEY, owner text, balance int);
CREATE INDEX by_owner ON accounts (owner, balance DESC);
INSERT INTO accounts SELECT i, 'o' || i % 3, 100 FROM generate_series(1, 9) i;
--! cairn: PostgreSQL has no ranges
SHOW RANGES FROM TABLE accounts;
--! cairn: PostgreSQL has no ranges
ALTER TABLE accounts SPLIT AT VALUES (4), (3 + 4);
--! cairn: PostgreSQL has no ranges
ALTER INDEX by_owner SPLIT AT VALUES ('o1'), ('o1', 50);
--! cairn: PostgreSQL has no ranges
SHOW RANGES FROM TABLE accounts;
--! cairn: PostgreSQL has no ranges
SHOW RANGES FROM INDEX by_owner;
--! cairn: the table is already split at this key
ALTER TABLE accounts SPLIT AT VALUES (4);
UPDATE accounts SET balance = balance - 10 WHERE id = 1;
BEGIN;
UPDATE accounts SET balance = balance - 5 WHERE id = 2;
UPDATE accounts SET balance = balance + 5, owner = 'o9' WHERE id = 8;
SELECT * FROM accounts ORDER BY id;
COMMIT;
SELECT * FROM accounts ORDER BY id DESC;
SELECT owner, balance FROM accounts WHERE owner > 'o0' ORDER BY owner, balance;
SELECT sum(balance), count(*) FROM accounts;
BEGIN;
DELETE FROM accounts WHERE id IN (3, 4, 7);
ROLLBACK;
DELETE FROM accounts WHERE id IN (3, 4, 7);
SELECT count(*) FROM accounts;
INSERT INTO accounts VALUES (3, 'o3', 3), (9, 'o9', 9);
INSERT INTO accounts SELECT i, 'n' || i, i FROM generate_series(10, 2500) i;
UPDATE accounts SET balance = 0 WHERE id > 5;
SELECT count(*), sum(balance) FROM accounts;
--! cairn: PostgreSQL has no ranges
ALTER TABLE accounts MERGE AT VALUES (4), (1000);
--! cairn: PostgreSQL has no ranges
SHOW RANGES FROM TABLE accounts;
SELECT count(*), sum(balance) FROM accounts WHERE id BETWEEN 2 AND 6;
TRUNCATE accounts;
SELECT count(*) FROM accounts;
--! cairn: PostgreSQL has no ranges
ALTER TABLE accounts SPLIT AT VALUES ('x');
--! cairn: PostgreSQL has no ranges
ALTER TABLE accounts SPLIT AT VALUES (1, 2);
--! cairn: PostgreSQL has no ranges
ALTER TABLE nosuch SPLIT AT VALUES (1);
--! cairn: PostgreSQL has no ranges
ALTER INDEX accounts SPLIT AT VALUES (1);
--! cairn: PostgreSQL has no ranges
SHOW RANGES FROM INDEX nosuch;
BEGIN;
--! cairn: PostgreSQL has no ranges
ALTER TABLE accounts SPLIT AT VALUES (1);
ROLLBACK;
BEGIN;
--! cairn: PostgreSQL has no ranges
ALTER TABLE accounts MERGE AT VALUES (1);
ROLLBACK;
--! cairn: PostgreSQL has no ranges
ALTER TABLE accounts SPLIT AT VALUES (1) WITH NEW SHARD;
--! cairn: PostgreSQL has no ranges
ALTER RANGE 1 RELOCATE LEASE TO 1;
--! cairn: PostgreSQL has no ranges
ALTER RANGE 1 RELOCATE LEASE TO 2;
--! cairn: PostgreSQL has no ranges
ALTER RANGE 2 RELOCATE LEASE TO 1;
-- Range boundaries are row keys, which row security policies may hide.
CREATE ROLE ranges_reader;
GRANT USAGE ON SCHEMA public TO ranges_reader;
GRANT SELECT ON accounts TO ranges_reader;
ALTER TABLE accounts ENABLE ROW LEVEL SECURITY;
SET ROLE ranges_reader;
--! cairn: PostgreSQL has no ranges
SHOW RANGES FROM TABLE accounts;
RESET ROLE;
DROP TABLE accounts;
DROP OWNED BY ranges_reader;
DROP ROLE ranges_reader;
-- A partitioned table has no keys of its own.
CREATE TABLE ledger (id int PRIMARY KEY) PARTITION BY RANGE (id);
CREATE TABLE ledger_rest PARTITION OF ledger DEFAULT;
--! cairn: PostgreSQL has no ranges
ALTER TABLE ledger SPLIT AT VALUES (1);
--! cairn: PostgreSQL has no ranges
ALTER TABLE ledger MERGE AT VALUES (1);
--! cairn: PostgreSQL has no ranges
SHOW RANGES FROM TABLE ledger;
--! cairn: PostgreSQL has no ranges
ALTER INDEX ledger_pkey SPLIT AT VALUES (1);
--! cairn: PostgreSQL has no ranges
ALTER TABLE ledger_rest SPLIT AT VALUES (1);
DROP TABLE ledger;
