CREATE TABLE a (id int PRIMARY KEY, x int);
CREATE TABLE b (id int PRIMARY KEY, y int);
INSERT INTO a VALUES (1, 1), (2, 2), (3, 3);
INSERT INTO b VALUES (1, 1), (2, 2);
-- A second session with a short lock timeout probes which rows are locked.
--! session other
SET lock_timeout = '50ms';
--! session main
BEGIN;
SELECT * FROM a LEFT JOIN b USING (id) WHERE id > 1 ORDER BY id FOR UPDATE OF a;
--! session other
--! differs: the error context names no tuple
UPDATE a SET x = 0 WHERE id = 3;
UPDATE b SET y = y WHERE id = 2;
UPDATE a SET x = x WHERE id = 1;
--! session main
ROLLBACK;
BEGIN;
SELECT * FROM (SELECT * FROM a WHERE x > 1) s WHERE id = 2 FOR UPDATE;
--! session other
--! differs: the error context names no tuple
UPDATE a SET x = 0 WHERE id = 2;
UPDATE a SET x = x WHERE id = 1;
UPDATE a SET x = x WHERE id = 3;
--! session main
ROLLBACK;
BEGIN;
SELECT s.id, b.y FROM (SELECT id FROM (SELECT * FROM a) t ORDER BY id LIMIT 1) s, b WHERE b.id = s.id FOR UPDATE OF s;
--! session other
--! differs: the error context names no tuple
UPDATE a SET x = 0 WHERE id = 1;
UPDATE b SET y = y WHERE id = 1;
--! session main
ROLLBACK;
BEGIN;
(SELECT id FROM a WHERE id = 1) FOR UPDATE;
--! session other
--! differs: the error context names no tuple
UPDATE a SET x = 0 WHERE id = 1;
--! session main
ROLLBACK;
-- Queries that have no rows to lock.
SELECT * FROM (VALUES (1)) v FOR UPDATE;
SELECT * FROM (VALUES (1)) v FOR UPDATE OF v;
SELECT * FROM generate_series(1, 2) g FOR UPDATE;
WITH c AS (SELECT * FROM a) SELECT * FROM c ORDER BY id FOR UPDATE;
SELECT a.id, v.n FROM a LEFT JOIN (VALUES (1, 1)) v (id, n) ON v.id = a.id ORDER BY a.id FOR UPDATE;
SELECT 1 FOR UPDATE;
-- Locking clauses that PostgreSQL rejects.
SELECT * FROM a LEFT JOIN b USING (id) FOR UPDATE;
SELECT * FROM a LEFT JOIN b USING (id) FOR UPDATE OF b;
SELECT * FROM a RIGHT JOIN b USING (id) FOR SHARE OF a;
SELECT * FROM a FULL JOIN b USING (id) FOR UPDATE OF b;
SELECT * FROM a LEFT JOIN (SELECT * FROM b) s USING (id) FOR UPDATE;
SELECT * FROM (SELECT a.id FROM a LEFT JOIN b USING (id)) s FOR UPDATE;
SELECT * FROM (SELECT x, count(*) FROM a GROUP BY x) s FOR UPDATE;
SELECT * FROM (SELECT count(*) FROM a) s FOR KEY SHARE;
SELECT * FROM (SELECT DISTINCT x FROM a) s FOR NO KEY UPDATE;
SELECT * FROM (SELECT x FROM a UNION SELECT y FROM b) s FOR UPDATE;
SELECT x FROM a UNION SELECT y FROM b FOR UPDATE;
SELECT 1 FROM a HAVING true FOR UPDATE;
VALUES (1) FOR UPDATE;
SELECT * FROM generate_series(1, 2) g FOR UPDATE OF g;
WITH c AS (SELECT * FROM a) SELECT * FROM c FOR SHARE OF c;
SELECT * FROM (SELECT * FROM a) s FOR UPDATE OF a;
SELECT * FROM a FOR SHARE OF b;
-- ROLLBACK TO releases only the locks taken since the savepoint.
BEGIN;
UPDATE a SET x = 7 WHERE id = 1;
SAVEPOINT s;
UPDATE a SET x = 7 WHERE id = 2;
SELECT * FROM a WHERE id = 3 FOR UPDATE;
INSERT INTO a VALUES (4, 4);
--! session other
--! differs: the error context names no tuple
UPDATE a SET x = 8 WHERE id = 2;
--! session main
ROLLBACK TO s;
--! session other
UPDATE a SET x = 8 WHERE id = 2;
UPDATE a SET x = 8 WHERE id = 3;
INSERT INTO a VALUES (4, 8);
--! differs: the error context names no tuple
UPDATE a SET x = 8 WHERE id = 1;
--! session main
COMMIT;
SELECT * FROM a ORDER BY id;
-- A suspended portal has not locked the rows that it has yet to return.
BEGIN ISOLATION LEVEL READ COMMITTED;
--! bind c
SELECT * FROM b ORDER BY id FOR UPDATE;
SAVEPOINT s;
--! fetch
c 1;
ROLLBACK TO s;
--! session other
UPDATE b SET y = 9 WHERE id = 2;
--! session main
--! fetch
c 0;
COMMIT;
UPDATE b SET y = 2 WHERE id = 2;
-- Thousands of rows that are written twice.
CREATE TABLE large (id int PRIMARY KEY, pad text);
BEGIN;
INSERT INTO large SELECT g, repeat('x', 1000) FROM generate_series(1, 5000) g;
UPDATE large SET pad = repeat('y', 1000);
UPDATE large SET pad = repeat('z', 1000) WHERE id > 2500;
COMMIT;
SELECT left(pad, 1), count(*) FROM large GROUP BY 1 ORDER BY 1;
SELECT row_number() OVER () FROM a FOR UPDATE;
SELECT id FROM a ORDER BY row_number() OVER () FOR SHARE;
SELECT generate_series(1, 2) FROM a FOR UPDATE;
SELECT * FROM (SELECT unnest(ARRAY[id]) FROM a) s FOR UPDATE;
