CREATE TABLE p (id int PRIMARY KEY, v text);
CREATE TABLE c (id int PRIMARY KEY, p int DEFAULT 0 REFERENCES p ON DELETE CASCADE ON UPDATE CASCADE);
CREATE TABLE n (id int PRIMARY KEY, p int REFERENCES p ON DELETE SET NULL ON UPDATE SET NULL, c int REFERENCES c ON DELETE CASCADE);
CREATE TABLE d (id int PRIMARY KEY, p int DEFAULT 0 REFERENCES p ON DELETE SET DEFAULT ON UPDATE SET DEFAULT);
CREATE INDEX c_p ON c (p);
INSERT INTO p SELECT g, 'v' || g FROM generate_series(0, 9) g;
INSERT INTO c SELECT g, g % 10 FROM generate_series(0, 39) g;
INSERT INTO n SELECT g, g % 10, g FROM generate_series(0, 39) g;
INSERT INTO d SELECT g, g FROM generate_series(0, 9) g;
SELECT conname, confupdtype, confdeltype, pg_get_constraintdef(oid) FROM pg_constraint WHERE contype = 'f' ORDER BY conname;
DELETE FROM p WHERE id = 3;
SELECT count(*), count(*) FILTER (WHERE p = 3) FROM c;
SELECT count(*), count(p) FROM n;
SELECT * FROM d WHERE id < 5 ORDER BY id;
UPDATE p SET id = 14, v = 'w' WHERE id = 4;
SELECT id FROM c WHERE p = 14 ORDER BY id;
SELECT count(*), count(p) FROM n;
SELECT * FROM d WHERE id < 5 ORDER BY id;
UPDATE p SET id = id + 100 WHERE id > 5;
SELECT p, count(*) FROM c GROUP BY p ORDER BY p;
-- Deleting the row that the default references.
DELETE FROM p WHERE id = 0;
DELETE FROM p WHERE id > 100;
DELETE FROM d;
DELETE FROM p;
SELECT (SELECT count(*) FROM c), (SELECT count(*) FROM n), (SELECT count(p) FROM n);
-- RESTRICT is checked without regard to the statement's later changes.
CREATE TABLE r (id int PRIMARY KEY, r int REFERENCES r ON UPDATE RESTRICT ON DELETE RESTRICT, a int REFERENCES r ON DELETE NO ACTION);
INSERT INTO r VALUES (1, NULL, NULL), (2, 1, NULL), (3, NULL, 1);
DELETE FROM r WHERE id = 1;
UPDATE r SET id = 3 - id WHERE id < 3;
UPDATE r SET r = NULL;
DELETE FROM r WHERE id IN (1, 3);
SELECT * FROM r;
DROP TABLE r;
-- Trees, cycles and chains.
CREATE TABLE tree (id int PRIMARY KEY, parent int REFERENCES tree ON DELETE CASCADE ON UPDATE CASCADE);
INSERT INTO tree SELECT g, g / 2 FROM generate_series(2, 100) g UNION ALL SELECT 1, NULL;
UPDATE tree SET id = 1000 WHERE id = 2;
SELECT id FROM tree WHERE parent = 1000 ORDER BY id;
DELETE FROM tree WHERE id = 1000;
SELECT count(*), min(id), max(id) FROM tree;
DELETE FROM tree WHERE id = 1;
SELECT count(*) FROM tree;
INSERT INTO tree VALUES (1, 2), (2, 3), (3, 1);
DELETE FROM tree WHERE id = 2;
SELECT count(*) FROM tree;
-- Actions on a subset of the columns.
CREATE TABLE two (a int, b int, PRIMARY KEY (a, b));
CREATE TABLE refers (id int, a int DEFAULT 5, b int, FOREIGN KEY (a, b) REFERENCES two ON DELETE SET NULL (b));
CREATE TABLE defaults (id int, a int DEFAULT 5, b int DEFAULT 6, FOREIGN KEY (a, b) REFERENCES two ON DELETE SET DEFAULT (a, b) ON UPDATE CASCADE);
INSERT INTO two VALUES (1, 2), (5, 6), (7, 8);
INSERT INTO refers VALUES (1, 1, 2), (2, 7, 8);
INSERT INTO defaults VALUES (1, 1, 2), (2, 7, 8);
DELETE FROM two WHERE a = 1;
SELECT * FROM refers ORDER BY id;
UPDATE two SET b = 9 WHERE a = 5;
SELECT * FROM defaults ORDER BY id;
DELETE FROM two WHERE a = 7;
-- The rows that an action changes must satisfy their table's constraints.
CREATE TABLE strict (id int PRIMARY KEY, p int NOT NULL REFERENCES p ON DELETE SET NULL ON UPDATE CASCADE CHECK (p < 50));
INSERT INTO p VALUES (1);
INSERT INTO strict VALUES (1, 1);
--! differs: the action is not run as a statement, so the context names none
DELETE FROM p;
--! differs: the action is not run as a statement, so the context names none
UPDATE p SET id = 60;
UPDATE p SET id = 40;
SELECT * FROM strict;
BEGIN;
SAVEPOINT s;
UPDATE p SET id = 41;
ROLLBACK TO s;
SELECT * FROM strict;
COMMIT;
