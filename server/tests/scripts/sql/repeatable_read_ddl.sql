-- Index builds and table rewrites under REPEATABLE READ.
--! session a
CREATE TABLE t (id int PRIMARY KEY, a int, b text);
INSERT INTO t SELECT g, g, 'b' || g % 2 FROM generate_series(1, 5) g;
SET enable_seqscan = off;
SET default_transaction_isolation = 'repeatable read';

-- The transaction uses and maintains the indexes that it builds.
BEGIN;
INSERT INTO t VALUES (6, 6, 'b0');
CREATE INDEX t_b ON t (b);
ALTER TABLE t ADD UNIQUE (a);
SELECT id FROM t WHERE b = 'b0' ORDER BY id;
UPDATE t SET a = 20, b = 'b2' WHERE a = 2;
SAVEPOINT s;
INSERT INTO t VALUES (7, 3, 'x');
ROLLBACK TO s;
CREATE UNIQUE INDEX ON t (b) WHERE b <> 'b0';
ROLLBACK TO s;
REINDEX TABLE t;
INSERT INTO t VALUES (7, 3, 'x') ON CONFLICT (a) DO UPDATE SET b = 'b2';
COMMIT;
SELECT id, a FROM t WHERE b = 'b2' ORDER BY id;
SELECT id FROM t WHERE a = 2;

-- Rewrites, several in one statement.
CREATE TABLE heap (a int, r int4range);
INSERT INTO heap VALUES (2, '[1,2)'), (1, '[2,3)');
BEGIN;
CREATE INDEX heap_a ON heap (a);
CLUSTER heap USING heap_a;
SELECT * FROM heap;
ALTER TABLE heap ADD PRIMARY KEY (a), ADD n serial, ADD UNIQUE (n) DEFERRABLE, ADD EXCLUDE USING gist (r WITH &&);
ALTER TABLE heap ALTER a TYPE text USING 'a' || a;
ALTER TABLE heap DROP CONSTRAINT heap_pkey;
SELECT * FROM heap ORDER BY a;
COMMIT;
SELECT * FROM heap WHERE n = 2;

-- The index covers rows committed after the snapshot, but the transaction does not see them.
CREATE TABLE busy (id int PRIMARY KEY, a int);
INSERT INTO busy VALUES (1, 10), (2, 10), (3, 30), (4, 40);
BEGIN;
SELECT count(*) FROM t;
--! session b
DELETE FROM busy WHERE id = 2;
UPDATE busy SET a = 31 WHERE id = 3;
INSERT INTO busy VALUES (5, 50);
--! session a
CREATE UNIQUE INDEX busy_a ON busy (a);
SELECT * FROM busy WHERE a > 0 ORDER BY a, id;
UPDATE busy SET a = 41 WHERE a = 40;
SAVEPOINT s;
INSERT INTO busy VALUES (6, 50);
ROLLBACK TO s;
COMMIT;
SELECT * FROM busy WHERE a > 0 ORDER BY a;

-- A duplicate committed after the snapshot fails the build.
DROP INDEX busy_a;
BEGIN;
SELECT count(*) FROM t;
--! session b
INSERT INTO busy VALUES (6, 50);
--! session a
ALTER TABLE busy ADD UNIQUE (a);
ROLLBACK;

-- A rewrite keeps rows committed after the snapshot.
BEGIN;
SELECT count(*) FROM t;
--! session b
INSERT INTO busy VALUES (7, 70);
--! session a
ALTER TABLE busy ALTER a TYPE bigint;
SELECT * FROM busy ORDER BY id;
COMMIT;

-- The table was emptied after the snapshot.
BEGIN;
SELECT count(*) FROM t;
--! session b
DELETE FROM busy;
--! session a
CREATE INDEX ON busy (a);
SELECT id FROM busy WHERE a = 70;
COMMIT;
SELECT id FROM busy WHERE a = 70;

BEGIN;
SELECT count(*) FROM heap;
--! session b
INSERT INTO heap VALUES ('a3', '[3,4)', 3);
--! session a
--! differs: a new primary key rewrites the table, which would change the rows that the transaction sees
ALTER TABLE heap ADD PRIMARY KEY (a);
ROLLBACK;

-- A duplicate in different sorted runs.
CREATE TABLE large (id int PRIMARY KEY, a text);
INSERT INTO large SELECT g, lpad((g % 11999)::text, 200) FROM generate_series(1, 12000) g;
SET maintenance_work_mem = '1MB';
DO $$ BEGIN CREATE UNIQUE INDEX ON large (a); EXCEPTION WHEN unique_violation THEN RAISE NOTICE '%', SQLERRM; END $$;
BEGIN;
DELETE FROM large WHERE id = 1;
CREATE UNIQUE INDEX ON large (a);
SELECT id FROM large WHERE a = lpad('1', 200);
COMMIT;
SELECT count(*) FROM large WHERE a > '';
