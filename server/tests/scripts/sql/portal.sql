-- A portal returns the data as of its Bind, however late its rows are fetched.
CREATE TABLE t (id int PRIMARY KEY, v text);
INSERT INTO t SELECT i, 'old' FROM generate_series(1, 6) i;
BEGIN;
UPDATE t SET v = 'mine' WHERE id <= 3;
--! bind p
SELECT id, v FROM t ORDER BY id;
--! fetch
p 1;
INSERT INTO t VALUES (0, 'later'), (7, 'later');
UPDATE t SET v = 'later' WHERE id IN (2, 4);
DELETE FROM t WHERE id = 5;
--! fetch
p 2;
SELECT id, v FROM t ORDER BY id;
--! fetch
p 0;
--! fetch
p 0;
COMMIT;
--! fetch
p 0;
SELECT id, v FROM t ORDER BY id;
-- The snapshot is taken at Bind, not at the first fetch.
BEGIN;
--! bind early
SELECT id, v FROM t ORDER BY id;
UPDATE t SET v = 'newer' WHERE id < 3;
--! bind between
SELECT count(*) FROM t WHERE v = 'newer';
DELETE FROM t WHERE id > 3;
--! fetch
early 0;
--! fetch
between 0;
SELECT id, v FROM t ORDER BY id;
-- A point lookup.
--! bind point
SELECT v FROM t WHERE id = 1;
UPDATE t SET v = 'newest' WHERE id = 1;
--! fetch
point 0;
ROLLBACK;
-- A data-modifying statement starts at Execute.
CREATE TABLE u (id int PRIMARY KEY, v text);
INSERT INTO u VALUES (1, 'one'), (2, 'two'), (3, 'three');
BEGIN;
--! bind change
UPDATE u SET v = v || '!' RETURNING id, v;
UPDATE u SET v = 'first' WHERE id = 3;
--! fetch
change 1;
UPDATE u SET v = 'second' WHERE id = 2;
--! fetch
change 0;
SELECT id, v FROM u ORDER BY id;
ROLLBACK;
-- ROLLBACK TO does not affect portals bound before the savepoint, and closes those bound after it.
BEGIN;
UPDATE t SET v = 'before' WHERE id = 2;
--! bind outer
SELECT id, v FROM t ORDER BY id;
--! fetch
outer 1;
SAVEPOINT s;
UPDATE t SET v = 'inside' WHERE id IN (2, 3);
--! bind inner
SELECT id, v FROM t ORDER BY id;
--! fetch
inner 3;
ROLLBACK TO s;
UPDATE t SET v = 'again' WHERE id = 4;
--! fetch
outer 0;
--! fetch
inner 1;
ROLLBACK TO s;
SELECT id, v FROM t ORDER BY id;
ROLLBACK;
-- RELEASE does not close portals.
BEGIN;
SAVEPOINT s;
UPDATE t SET v = 'kept' WHERE id = 2;
--! bind inner
SELECT id, v FROM t ORDER BY id;
--! fetch
inner 1;
RELEASE s;
UPDATE t SET v = 'more';
--! fetch
inner 0;
COMMIT;
-- An error after the savepoint leaves an earlier portal open.
BEGIN;
--! bind outer
SELECT id, v FROM t ORDER BY id;
--! fetch
outer 1;
SAVEPOINT s;
DELETE FROM t;
SELECT 1 / 0;
--! fetch
outer 1;
ROLLBACK TO s;
--! fetch
outer 1;
COMMIT;
-- Index scans and sorts.
CREATE INDEX t_v ON t (v);
BEGIN;
--! bind indexed
SELECT v, id FROM t WHERE v >= 'a' ORDER BY v, id;
--! bind joined
SELECT a.id, b.v FROM t a JOIN t b ON b.id = a.id ORDER BY a.id;
--! bind sub
SELECT id, (SELECT max(v) FROM t) FROM t ORDER BY id DESC;
--! fetch
indexed 1;
--! fetch
joined 1;
--! fetch
sub 1;
UPDATE t SET v = 'zzz';
DELETE FROM t WHERE id = 6;
--! fetch
indexed 2;
--! fetch
joined 2;
--! fetch
sub 2;
INSERT INTO t VALUES (8, 'eight');
--! fetch
indexed 0;
--! fetch
joined 0;
--! fetch
sub 0;
ROLLBACK;
-- Under READ COMMITTED a portal does not see later commits either.
BEGIN ISOLATION LEVEL READ COMMITTED;
UPDATE t SET v = 'mine' WHERE id = 1;
--! bind p
SELECT id, v FROM t ORDER BY id;
--! fetch
p 1;
--! session other
UPDATE t SET v = 'other' WHERE id = 3;
DELETE FROM t WHERE id = 6;
--! session main
UPDATE t SET v = 'mine again' WHERE id = 2;
SELECT id, v FROM t ORDER BY id;
--! fetch
p 0;
SELECT id, v FROM t ORDER BY id;
COMMIT;
-- More rows than are prefetched, and a change that does not fit into memory.
CREATE TABLE big (id int PRIMARY KEY, v text);
INSERT INTO big SELECT i, repeat('x', 500) FROM generate_series(1, 20000) i;
BEGIN;
--! bind p
SELECT id, length(v) FROM big ORDER BY id;
--! bind totals
SELECT count(*), sum(length(v)), min(id), max(id) FROM big;
--! fetch
p 1;
UPDATE big SET v = repeat('y', 1000);
SAVEPOINT s;
DELETE FROM big WHERE id % 2 = 0;
--! bind half
SELECT count(*), sum(length(v)) FROM big;
ROLLBACK TO s;
INSERT INTO big SELECT i, 'new' FROM generate_series(20001, 30000) i;
--! bind later
SELECT count(*), sum(length(v)) FROM big;
--! fetch
totals 0;
--! fetch
half 0;
--! fetch
later 0;
--! fetch
p 2;
ROLLBACK;
DROP TABLE t, u, big;
-- A portal of a failed transaction exists until the transaction ends.
BEGIN;
--! bind p
SELECT i FROM generate_series(1, 3) i;
--! fetch
p 1;
SELECT 1 / 0;
--! fetch
p 1;
ROLLBACK;
-- MOVE skips rows of a portal.
BEGIN;
--! bind moved
SELECT * FROM generate_series(1, 9);
MOVE FORWARD 2 moved;
--! fetch
moved 2;
MOVE 3 FROM moved;
--! fetch
moved 1;
MOVE ALL moved;
--! fetch
moved 1;
COMMIT;
