-- The four row lock strengths between two sessions, on a table that a foreign key references.
CREATE TABLE p (id int PRIMARY KEY, v int);
CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p);
INSERT INTO p VALUES (1, 1), (2, 2);
--! session other
SET lock_timeout = '50ms';
--! session main
BEGIN;
SELECT * FROM p WHERE id = 1 FOR KEY SHARE;
--! session other
SELECT * FROM p WHERE id = 1 FOR KEY SHARE;
SELECT * FROM p WHERE id = 1 FOR SHARE;
SELECT * FROM p WHERE id = 1 FOR NO KEY UPDATE;
INSERT INTO c VALUES (1, 1);
DELETE FROM c;
--! differs: the error context names no tuple
SELECT * FROM p WHERE id = 1 FOR UPDATE;
--! differs: the error context names no tuple
DELETE FROM p WHERE id = 1;
--! differs: the error context names no tuple
UPDATE p SET id = 3 WHERE id = 1;
UPDATE p SET v = 3 WHERE id = 1;
--! session main
ROLLBACK;
BEGIN;
SELECT * FROM p WHERE id = 1 FOR SHARE;
--! session other
SELECT * FROM p WHERE id = 1 FOR KEY SHARE;
SELECT * FROM p WHERE id = 1 FOR SHARE;
INSERT INTO c VALUES (1, 1);
DELETE FROM c;
--! differs: the error context names no tuple
SELECT * FROM p WHERE id = 1 FOR NO KEY UPDATE;
--! differs: the error context names no tuple
UPDATE p SET v = 4 WHERE id = 1;
--! session main
ROLLBACK;
BEGIN;
SELECT * FROM p WHERE id = 1 FOR NO KEY UPDATE;
--! session other
SELECT * FROM p WHERE id = 1 FOR KEY SHARE;
INSERT INTO c VALUES (1, 1);
DELETE FROM c;
--! differs: the error context names no tuple
SELECT * FROM p WHERE id = 1 FOR SHARE;
--! session main
ROLLBACK;
BEGIN;
SELECT * FROM p WHERE id = 1 FOR UPDATE;
--! session other
--! differs: the error context names no tuple
SELECT * FROM p WHERE id = 1 FOR KEY SHARE;
--! differs: the error context names no tuple
INSERT INTO c VALUES (1, 1);
INSERT INTO c VALUES (2, 2);
--! session main
ROLLBACK;
-- Writing a referencing row blocks deletion of the referenced row until the transaction ends.
BEGIN;
INSERT INTO c VALUES (1, 1);
--! session other
UPDATE p SET v = 5 WHERE id = 1;
--! differs: the error context names no tuple
DELETE FROM p WHERE id = 1;
--! session main
COMMIT;
--! session other
DELETE FROM p WHERE id = 1;
BEGIN ISOLATION LEVEL READ COMMITTED;
SELECT v FROM p WHERE id = 1 FOR SHARE;
--! session main
BEGIN ISOLATION LEVEL READ COMMITTED;
SELECT v FROM p WHERE id = 1 FOR SHARE;
COMMIT;
--! session other
COMMIT;
