CREATE TABLE c (a int CHECK (a > 0), b int, CHECK (a > b), CONSTRAINT "Q" CHECK (a <> 7) NO INHERIT, CONSTRAINT c_a_check1 CHECK (a < 100));
SELECT conname, contype, conkey, convalidated, connoinherit, pg_get_constraintdef(oid), pg_get_constraintdef(oid, true) FROM pg_constraint WHERE conrelid = 'c'::regclass ORDER BY conname COLLATE "C";
SELECT relchecks FROM pg_class WHERE relname = 'c';
SELECT constraint_name, check_clause FROM information_schema.check_constraints WHERE constraint_schema = 'public' ORDER BY constraint_name COLLATE "C";
SELECT table_name, column_name, constraint_name FROM information_schema.constraint_column_usage WHERE table_schema = 'public' ORDER BY constraint_name COLLATE "C", column_name;
-- Every write path checks the constraint.
INSERT INTO c VALUES (1, 2);
INSERT INTO c VALUES (0, -1), (5, 1);
INSERT INTO c VALUES (2, 1), (NULL, 1), (3, NULL);
INSERT INTO c SELECT 7, g FROM generate_series(1, 2) g;
UPDATE c SET a = a - 2;
UPDATE c SET a = 100 WHERE a = 2;
SELECT a, b FROM c ORDER BY a;
--! differs: the context does not repeat the line
COPY c FROM STDIN;
4	3
4	4
\.
CREATE TABLE k (id int PRIMARY KEY, n int CHECK (n < 5));
INSERT INTO k VALUES (1, 1);
INSERT INTO k VALUES (1, 4) ON CONFLICT (id) DO UPDATE SET n = k.n + excluded.n;
INSERT INTO k VALUES (1, 5) ON CONFLICT (id) DO UPDATE SET n = 0;
INSERT INTO k SELECT g, CASE WHEN g = 3000 THEN 5 ELSE 1 END FROM generate_series(2, 4000) g;
SELECT * FROM k;
-- Restrictions on CHECK expressions.
CREATE TABLE bad (a int CHECK (a));
CREATE TABLE bad (a int CHECK (b > 1));
CREATE TABLE bad (a int CHECK ((SELECT true)));
CREATE TABLE bad (a int CHECK (count(*) > a));
CREATE TABLE bad (a int CHECK (a > 0) NOT VALID);
CREATE TABLE bad (a int, CHECK (a > 0) DEFERRABLE);
CREATE TABLE bad (a int, CONSTRAINT x CHECK (a > 0), CONSTRAINT y UNIQUE (a) NO INHERIT);
CREATE TABLE t (s text CHECK (s IN ('a', 'b') OR s LIKE 'c%'), n numeric(6, 2) CHECK (n BETWEEN 1 AND 2.5), d date CHECK (d >= '2020-01-01'), v varchar(3) CHECK (length(v) > 1), z text DEFAULT 'x' CHECK (z <> 'it''s "$1"'));
INSERT INTO t VALUES ('b', 2.5, '2020-01-01', 'ab');
INSERT INTO t VALUES ('cd', NULL, NULL, NULL);
INSERT INTO t (s) VALUES ('d');
INSERT INTO t (n) VALUES (2.51);
INSERT INTO t (d) VALUES ('2019-12-31');
INSERT INTO t (v) VALUES ('a');
INSERT INTO t (z) VALUES ('it''s "$1"');
-- ALTER TABLE.
ALTER TABLE c ADD CONSTRAINT "Q" CHECK (a > 0);
ALTER TABLE c ADD CONSTRAINT n CHECK (a > 3);
ALTER TABLE c ADD CONSTRAINT n CHECK (a > 3) NOT VALID;
ALTER TABLE c ADD CONSTRAINT n UNIQUE (a);
INSERT INTO c VALUES (3, 1);
ALTER TABLE c VALIDATE CONSTRAINT n;
ALTER TABLE c VALIDATE CONSTRAINT nope;
SELECT convalidated, pg_get_constraintdef(oid) FROM pg_constraint WHERE conname = 'n';
DELETE FROM c WHERE a < 4;
ALTER TABLE c VALIDATE CONSTRAINT n;
ALTER TABLE c VALIDATE CONSTRAINT n;
ALTER TABLE c RENAME CONSTRAINT n TO "Q";
ALTER TABLE c RENAME CONSTRAINT nope TO m;
ALTER TABLE c RENAME CONSTRAINT n TO m;
ALTER TABLE c DROP CONSTRAINT n;
ALTER TABLE c DROP CONSTRAINT IF EXISTS n;
ALTER TABLE c ADD u int CHECK (u > 0), ADD CHECK (u > a);
ALTER TABLE c ADD w int DEFAULT 3 CHECK (w > 5);
ALTER TABLE c ADD COLUMN IF NOT EXISTS u int CHECK (u > 7);
ALTER TABLE c RENAME a TO "A b";
SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'c'::regclass ORDER BY conname COLLATE "C";
INSERT INTO c ("A b", u) VALUES (5, 4);
ALTER TABLE c DROP b;
ALTER TABLE c DROP CONSTRAINT m;
SELECT conname FROM pg_constraint WHERE conrelid = 'c'::regclass ORDER BY conname COLLATE "C";
BEGIN;
ALTER TABLE c DROP CONSTRAINT "Q";
INSERT INTO c ("A b") VALUES (7);
ROLLBACK;
INSERT INTO c ("A b") VALUES (7);

-- OR and AND are flattened into their left operand.
CREATE TABLE flattened (a int, CHECK ((a > 1 OR a < 0) OR a = 1), CHECK (a > 1 OR (a < 0 OR a = 1)), CHECK ((a IS NULL AND a = 1) AND a = 2 OR a <> 5));
SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'flattened'::regclass ORDER BY conname;
