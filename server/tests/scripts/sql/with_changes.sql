-- Data-modifying CTEs: all parts of the statement see the same snapshot, and each runs to
-- completion exactly once.
CREATE TABLE jobs (id int PRIMARY KEY, state text, n int);
CREATE TABLE done (id int PRIMARY KEY, state text, n int);
INSERT INTO jobs SELECT i, 'new', i * 10 FROM generate_series(1, 10) i;
--! unordered
WITH d AS (DELETE FROM jobs WHERE id <= 3 RETURNING *) INSERT INTO done SELECT * FROM d RETURNING id, state, n;
SELECT count(*) FROM jobs;
--! unordered
WITH d AS (DELETE FROM jobs WHERE id = 4 RETURNING id) SELECT (SELECT count(*) FROM jobs) AS before, d.id FROM d;
--! unordered
WITH next AS (SELECT id FROM jobs WHERE state = 'new' ORDER BY id LIMIT 2), taken AS (UPDATE jobs SET state = 'taken' FROM next WHERE jobs.id = next.id RETURNING jobs.id, jobs.state) SELECT * FROM taken;
-- A CTE that is not read, or only partly read.
WITH d AS (DELETE FROM jobs WHERE id = 5) SELECT 1 AS one;
WITH u AS (UPDATE jobs SET n = 0 RETURNING id) SELECT count(*) FROM (SELECT * FROM u LIMIT 1) one;
SELECT id, state, n FROM jobs ORDER BY id;
-- Read twice, changed once.
WITH i AS (INSERT INTO done VALUES (20, 'x', 1), (21, 'y', 2) RETURNING id, n) SELECT count(*), sum(a.n + b.n) FROM i a JOIN i b USING (id);
-- One CTE reads the output of another.
WITH a AS (INSERT INTO done VALUES (30, 'a', 1) RETURNING id), b AS (INSERT INTO done SELECT id + 1, 'b', 2 FROM a RETURNING id), c AS (INSERT INTO done SELECT id + 1, 'c', 3 FROM b RETURNING id) SELECT * FROM c;
SELECT id, state FROM done WHERE id >= 30 ORDER BY id;
-- Column aliases.
WITH d (a, b) AS (DELETE FROM done WHERE id = 30 RETURNING id, state) SELECT b, a FROM d;
-- The command tag is that of the main statement.
WITH d AS (DELETE FROM done WHERE id > 30) UPDATE jobs SET n = 1 WHERE id = 6;
WITH d AS (SELECT 1), e AS (DELETE FROM jobs WHERE id = 6 RETURNING id) DELETE FROM jobs USING e WHERE jobs.id = e.id + 1;
SELECT id FROM jobs ORDER BY id;
-- Only one of two changes to the same row takes effect.
CREATE TABLE one (id int PRIMARY KEY, n int);
INSERT INTO one VALUES (1, 0);
WITH a AS (UPDATE one SET n = n + 1 RETURNING n) UPDATE one SET n = n + 1;
SELECT n FROM one;
-- A row that another part deletes still conflicts with an inserted key.
WITH d AS (DELETE FROM one WHERE id = 1) INSERT INTO one VALUES (1, 5);
WITH i AS (INSERT INTO one VALUES (2, 2)) INSERT INTO one VALUES (2, 3);
SELECT * FROM one ORDER BY id;
-- Constraints of all tables.
CREATE TABLE parent (id int PRIMARY KEY);
CREATE TABLE child (id int PRIMARY KEY, parent int REFERENCES parent ON DELETE CASCADE, CHECK (id > 0));
WITH p AS (INSERT INTO parent VALUES (1), (2) RETURNING id) INSERT INTO child SELECT id * 10, id FROM p;
WITH c AS (INSERT INTO child VALUES (30, 3)) INSERT INTO parent VALUES (3);
SELECT * FROM child ORDER BY id;
WITH p AS (DELETE FROM parent WHERE id = 1 RETURNING id) SELECT * FROM p;
WITH p AS (INSERT INTO child VALUES (50, 9)) SELECT 1;
WITH p AS (INSERT INTO child VALUES (-1, 2)) SELECT 1;
WITH p AS (DELETE FROM parent WHERE id = 2) INSERT INTO child VALUES (40, 2);
SELECT * FROM child WHERE parent <> 2 ORDER BY id;
SELECT * FROM parent WHERE id <> 2 ORDER BY id;
-- An upsert with RETURNING.
WITH n (id, n) AS (VALUES (1, 100), (7, 700)), u AS (UPDATE one SET n = n.n FROM n WHERE one.id = n.id RETURNING one.id) INSERT INTO one SELECT * FROM n WHERE id NOT IN (SELECT id FROM u) RETURNING *;
SELECT * FROM one ORDER BY id;
-- Prepared.
PREPARE p (int) AS WITH d AS (DELETE FROM one WHERE id = $1 RETURNING *) INSERT INTO one SELECT id + 1, n FROM d RETURNING *;
EXECUTE p (7);
EXECUTE p (8);
-- Contexts that do not allow data-modifying CTEs.
DECLARE c CURSOR FOR WITH d AS (DELETE FROM one RETURNING *) SELECT * FROM d;
BEGIN;
DECLARE c CURSOR FOR WITH d AS (DELETE FROM one RETURNING *) SELECT * FROM d;
ROLLBACK;
BEGIN READ ONLY;
WITH d AS (DELETE FROM one) SELECT 1;
ROLLBACK;
SELECT * FROM (WITH d AS (DELETE FROM one RETURNING *) SELECT * FROM d) s;
INSERT INTO one WITH d AS (DELETE FROM one RETURNING *) SELECT * FROM d;
WITH a AS (WITH b AS (DELETE FROM one RETURNING *) SELECT * FROM b) SELECT * FROM a;
WITH d AS (DELETE FROM one) SELECT * FROM d;
WITH d (a, b, c) AS (DELETE FROM one RETURNING id) SELECT * FROM d;
WITH RECURSIVE d AS (DELETE FROM one WHERE id IN (SELECT id FROM d) RETURNING id) SELECT * FROM d;
WITH m AS (MERGE INTO one USING one o ON one.id = o.id WHEN MATCHED THEN DELETE) SELECT 1;
SELECT count(*) FROM one;
-- Subqueries in RETURNING see the table as it was.
INSERT INTO one VALUES (50, 5) RETURNING id, (SELECT count(*) FROM one) AS before, (SELECT o.n FROM one o WHERE o.id = one.id - 41) AS other;
UPDATE one SET n = n + 1 WHERE id = 50 RETURNING n, (SELECT n FROM one o WHERE o.id = one.id) AS old, tableoid::regclass;
DELETE FROM one WHERE id = 50 RETURNING (SELECT max(n) FROM one) AS most, EXISTS (SELECT 1 FROM parent p WHERE p.id = one.n) AS is_there;
-- Subqueries in ON CONFLICT that use both the existing and the excluded row.
INSERT INTO one VALUES (1, 1), (60, 6) ON CONFLICT (id) DO UPDATE SET n = (SELECT count(*) FROM child WHERE child.id < excluded.id) + one.n RETURNING *;
INSERT INTO one VALUES (1, 2), (60, 7) ON CONFLICT (id) DO UPDATE SET n = excluded.n WHERE EXISTS (SELECT 1 FROM one o WHERE o.id = excluded.id AND o.n < 10) RETURNING *;
INSERT INTO one VALUES (60, 8) ON CONFLICT (id) DO UPDATE SET (n, id) = (SELECT max(o.n), excluded.id + 1 FROM one o) RETURNING *;
-- Several columns from one subquery.
UPDATE one SET (n, id) = (SELECT o.n + 5, o.id + 100 FROM one o WHERE o.id = one.id) WHERE id = 9 RETURNING *;
UPDATE one SET (n, id) = (SELECT 1, 2 WHERE false) WHERE id = 109;
UPDATE one SET (n, id) = ROW (n + 1, DEFAULT) WHERE id = 1;
UPDATE one SET (id, n) = (SELECT 1);
UPDATE one SET (id, n) = ROW (1);
UPDATE one SET (id, n) = 5;
-- With a small work_mem, changed rows are still tracked and the CTE output spills to disk.
SET work_mem = '64kB';
CREATE TABLE many (id int PRIMARY KEY, s text);
WITH i AS (INSERT INTO many SELECT g, repeat('x', 200) FROM generate_series(1, 500) g RETURNING *) SELECT count(*), sum(length(a.s)) FROM i a JOIN i b USING (id);
-- ON CONFLICT reads the output of another part.
CREATE TABLE was (id int PRIMARY KEY, n int);
CREATE TABLE total (id int PRIMARY KEY, n int);
INSERT INTO was VALUES (1, 10), (2, 20);
INSERT INTO total VALUES (1, 0);
WITH d AS (DELETE FROM was RETURNING n) INSERT INTO total VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET n = (SELECT sum(d.n) FROM d) RETURNING *;
SELECT count(*) FROM was;
-- The other part has already changed the row.
WITH u AS (UPDATE total SET n = 7 WHERE id = 1 RETURNING n) INSERT INTO total VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET n = (SELECT u.n + 1 FROM u) RETURNING *;
SELECT * FROM total;
