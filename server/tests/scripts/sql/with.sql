-- CTEs are computed once for all their readers, and only as far as they are read.
CREATE TABLE t (id int PRIMARY KEY, k int, s text);
INSERT INTO t SELECT i, i % 3, 'row ' || i FROM generate_series(1, 10) i;
CREATE SEQUENCE draws;
WITH q AS (SELECT id, nextval('draws') AS n FROM t) SELECT count(*), count(DISTINCT n), max(n) FROM (SELECT n FROM q UNION ALL SELECT n FROM q) u;
WITH q AS (SELECT random() AS r FROM t) SELECT count(*) FROM q a JOIN q b ON a.r = b.r;
WITH q AS (SELECT gen_random_uuid() AS u FROM t) SELECT count(*) FROM q WHERE u IN (SELECT u FROM q) AND EXISTS (SELECT 1 FROM q b WHERE b.u = q.u);
WITH q AS NOT MATERIALIZED (SELECT random() AS r FROM t) SELECT count(*) FROM q a JOIN q b ON a.r = b.r;
WITH q AS (SELECT nextval('draws') AS n) SELECT n = (SELECT n FROM q) AS same FROM q;
-- An unreferenced CTE.
WITH q AS (SELECT nextval('draws') AS n), r AS (SELECT 1 / 0 AS x) SELECT 1 AS one;
SELECT nextval('draws');
-- A CTE that reads another, and one that shadows it.
WITH q AS (SELECT id, k FROM t), r AS (SELECT a.id, b.k FROM q a JOIN q b ON a.id = b.id + 1) SELECT k, count(*), (SELECT count(*) FROM q) AS total FROM r GROUP BY k ORDER BY k;
WITH q AS (SELECT 1 AS n) SELECT (WITH q AS (SELECT n + 1 AS n FROM q) SELECT sum(a.n + b.n) FROM q a, q b) AS within, n FROM q;
-- A CTE in a correlated subquery is computed for each outer row.
SELECT id, (WITH q AS (SELECT b.id FROM t b WHERE b.k = t.k) SELECT count(*) FROM q x, q y) AS pairs FROM t ORDER BY id;
SELECT id, n FROM t, LATERAL (WITH q AS (SELECT b.id FROM t b WHERE b.id < t.id) SELECT count(*) AS n FROM q x JOIN q y USING (id)) l ORDER BY id;
-- In data-modifying statements.
WITH q AS (SELECT max(id) AS m FROM t) INSERT INTO t SELECT a.m + b.m, 0, 'new' FROM q a, q b RETURNING id;
WITH q AS (SELECT id FROM t WHERE k = 0) UPDATE t SET s = 'changed' WHERE id IN (SELECT id FROM q) AND id > (SELECT min(id) FROM q) RETURNING id;
WITH q AS (SELECT id FROM t WHERE k = 0) DELETE FROM t USING q a, q b WHERE t.id = a.id AND a.id = b.id RETURNING t.id;
SELECT count(*) FROM t;
-- A chain of 30 CTEs, each of which reads the previous one twice.
WITH c0 AS (SELECT 1 AS n), c1 AS (SELECT a.n + b.n AS n FROM c0 a, c0 b), c2 AS (SELECT a.n + b.n AS n FROM c1 a, c1 b), c3 AS (SELECT a.n + b.n AS n FROM c2 a, c2 b), c4 AS (SELECT a.n + b.n AS n FROM c3 a, c3 b), c5 AS (SELECT a.n + b.n AS n FROM c4 a, c4 b), c6 AS (SELECT a.n + b.n AS n FROM c5 a, c5 b), c7 AS (SELECT a.n + b.n AS n FROM c6 a, c6 b), c8 AS (SELECT a.n + b.n AS n FROM c7 a, c7 b), c9 AS (SELECT a.n + b.n AS n FROM c8 a, c8 b), c10 AS (SELECT a.n + b.n AS n FROM c9 a, c9 b), c11 AS (SELECT a.n + b.n AS n FROM c10 a, c10 b), c12 AS (SELECT a.n + b.n AS n FROM c11 a, c11 b), c13 AS (SELECT a.n + b.n AS n FROM c12 a, c12 b), c14 AS (SELECT a.n + b.n AS n FROM c13 a, c13 b), c15 AS (SELECT a.n + b.n AS n FROM c14 a, c14 b), c16 AS (SELECT a.n + b.n AS n FROM c15 a, c15 b), c17 AS (SELECT a.n + b.n AS n FROM c16 a, c16 b), c18 AS (SELECT a.n + b.n AS n FROM c17 a, c17 b), c19 AS (SELECT a.n + b.n AS n FROM c18 a, c18 b), c20 AS (SELECT a.n + b.n AS n FROM c19 a, c19 b), c21 AS (SELECT a.n + b.n AS n FROM c20 a, c20 b), c22 AS (SELECT a.n + b.n AS n FROM c21 a, c21 b), c23 AS (SELECT a.n + b.n AS n FROM c22 a, c22 b), c24 AS (SELECT a.n + b.n AS n FROM c23 a, c23 b), c25 AS (SELECT a.n + b.n AS n FROM c24 a, c24 b), c26 AS (SELECT a.n + b.n AS n FROM c25 a, c25 b), c27 AS (SELECT a.n + b.n AS n FROM c26 a, c26 b), c28 AS (SELECT a.n + b.n AS n FROM c27 a, c27 b), c29 AS (SELECT a.n + b.n AS n FROM c28 a, c28 b), c30 AS (SELECT a.n + b.n AS n FROM c29 a, c29 b) SELECT n FROM c30;
-- A CTE that does not fit into memory spills to disk.
SET work_mem = '64kB';
WITH q AS (SELECT g, repeat('x', 100) AS s, random() AS r FROM generate_series(1, 5000) g) SELECT count(*), sum(a.g), sum(length(b.s)) FROM q a JOIN q b ON a.r = b.r AND a.g = b.g;
-- Interleaved reads of a CTE with LATERAL.
CREATE TABLE two (id int PRIMARY KEY);
INSERT INTO two VALUES (1), (2);
WITH c AS NOT MATERIALIZED (SELECT two.id, s.v FROM two, LATERAL (SELECT two.id AS v UNION ALL SELECT two.id * 10) s) SELECT id, v, (SELECT count(*) FROM c b WHERE b.id >= a.id) AS n FROM c a ORDER BY id, v;
-- A volatile key is evaluated once per row, even if the row spills to disk.
SELECT count(*) <= 5000 AS once FROM (SELECT floor(random() * 5000)::int FROM generate_series(1, 50000) GROUP BY floor(random() * 5000)::int) g;
SELECT count(*) = count(DISTINCT k) AS once FROM (SELECT floor(random() * 5000)::int AS k, count(*) FROM generate_series(1, 50000) GROUP BY 1) g;
SELECT count(*) <= 3 AS once FROM (SELECT DISTINCT ON (floor(random() * 3)) g FROM generate_series(1, 1000) g) d;
