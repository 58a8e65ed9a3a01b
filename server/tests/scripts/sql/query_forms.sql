-- Forms of queries.
CREATE TABLE t (a int PRIMARY KEY, b int, c text);
CREATE TABLE u (a int, d text);
INSERT INTO t VALUES (1, 10, 'x'), (2, 10, 'y'), (3, 20, 'z'), (4, 20, 'x'), (5, 30, NULL);
INSERT INTO u VALUES (1, 'one'), (2, 'two'), (2, 'zwei'), (9, 'nine'), (NULL, 'none');
SELECT a FROM t ORDER BY b USING >, a USING <;
SELECT a FROM t ORDER BY b USING +;
-- WITH TIES.
SELECT a FROM t ORDER BY a FETCH FIRST NULL ROWS WITH TIES;
SELECT a, b FROM t ORDER BY b FETCH FIRST 3 ROWS WITH TIES;
SELECT b FROM t ORDER BY b DESC OFFSET 1 FETCH NEXT 1 ROW WITH TIES;
SELECT DISTINCT b FROM t ORDER BY b FETCH FIRST ROW WITH TIES;
SELECT b FROM t UNION ALL SELECT 10 ORDER BY 1 FETCH FIRST 1 ROW WITH TIES;
SELECT b, count(*) FROM t GROUP BY b ORDER BY count(*) DESC FETCH FIRST 1 ROWS WITH TIES;
SELECT a FROM t FETCH FIRST 2 ROWS WITH TIES;
SELECT a FROM t ORDER BY a FETCH FIRST (SELECT 2) ROWS ONLY;
SELECT a FROM t ORDER BY a LIMIT (SELECT count(*) FROM u WHERE u.a = 2) OFFSET (SELECT 1);
-- TABLESAMPLE.
SELECT count(*) FROM t TABLESAMPLE bernoulli (100);
SELECT count(*) FROM t AS x TABLESAMPLE system (0) REPEATABLE (5);
SELECT (SELECT string_agg(a::text, ',') FROM t TABLESAMPLE bernoulli (50) REPEATABLE (3)) IS NOT DISTINCT FROM (SELECT string_agg(a::text, ',') FROM t TABLESAMPLE bernoulli (50) REPEATABLE (3)) AS same;
SELECT * FROM t TABLESAMPLE bernoulli (101);
SELECT * FROM t TABLESAMPLE bernoulli (NULL);
SELECT * FROM t TABLESAMPLE bernoulli (1, 2);
SELECT * FROM t TABLESAMPLE other (1);
WITH w AS (SELECT 1) SELECT * FROM w TABLESAMPLE bernoulli (1);
-- Row comparisons with subqueries.
SELECT a FROM t WHERE (a, c) IN (SELECT u.a, 'x' FROM u) ORDER BY a;
SELECT a FROM t WHERE (a, b) NOT IN (SELECT x.a, x.b FROM t x WHERE x.b = 10) ORDER BY a;
SELECT a, (a, 'one') IN (SELECT a, d FROM u) AS found FROM t ORDER BY a;
SELECT a FROM t WHERE (b, a) = (SELECT max(b), max(a) FROM t);
SELECT a FROM t WHERE (b, a) > (SELECT 10, 2) ORDER BY a;
SELECT a FROM t WHERE (a, b) IN (SELECT x.a, t.b FROM t x WHERE x.b = t.b AND x.c = 'x') ORDER BY a;
SELECT (1, 2) IN (SELECT 1, NULL::int) AS unknown, (1, 2) IN (SELECT 3, NULL::int) AS no, (1, 2) = (SELECT 1, 2 WHERE false) AS none;
SELECT (1, 2) IN (SELECT 1);
SELECT 1 IN (SELECT 1, 2);
SELECT (1, 2) IN (SELECT 1, 'a'::text);
-- Joins.
SELECT * FROM t JOIN u USING (a) AS j WHERE j.a = 2 ORDER BY d;
SELECT j.*, t.b FROM t JOIN u USING (a) AS j ORDER BY 1, 2;
SELECT t.a, u.a, a FROM t FULL JOIN u USING (a) ORDER BY a, u.d;
SELECT q.x, q.d FROM (t JOIN u ON t.a = u.a) AS q (x, y, z, w) ORDER BY x, d;
--! differs: the message is worded differently
SELECT t.a FROM (t JOIN u USING (a)) AS q;
SELECT * FROM (t CROSS JOIN u) AS q (a1, a2, a3, a4, a5, a6);
SELECT a, s.n FROM t, LATERAL (SELECT count(*) AS n FROM u WHERE u.a = t.a) s ORDER BY a;
SELECT a, s.d FROM t LEFT JOIN LATERAL (SELECT d FROM u WHERE u.a = t.a ORDER BY d LIMIT 1) s ON true ORDER BY a;
-- Conditions of outer joins with subqueries.
SELECT t.a, u.d FROM t LEFT JOIN u ON u.a = t.a AND u.d = (SELECT max(x.d) FROM u x WHERE x.a = t.a) ORDER BY 1, 2;
SELECT t.a, u.d FROM t FULL JOIN u ON u.a = t.a AND u.a IN (SELECT x.a FROM t x WHERE x.b = 10) AND EXISTS (SELECT 1 FROM u y WHERE y.a = t.a) ORDER BY 1, 2;
SELECT t.a, u.d FROM u RIGHT JOIN t ON t.a = (SELECT count(*) FROM u) - 3 AND u.a = t.a ORDER BY 1, 2;
-- Aggregates of an outer query.
SELECT b, (SELECT count(*) FROM u WHERE u.a < sum(t.a)) AS n, (SELECT max(t.c)) AS m FROM t GROUP BY b ORDER BY b;
SELECT b FROM t GROUP BY b HAVING EXISTS (SELECT 1 FROM u WHERE u.a = min(t.a)) ORDER BY b;
SELECT b, (SELECT grouping(t.b)) AS g, count(*) FROM t GROUP BY ROLLUP (b) ORDER BY b;
SELECT a FROM t WHERE EXISTS (SELECT 1 FROM u WHERE u.a = min(t.a));
SELECT * FROM t, LATERAL (SELECT sum(t.a)) s;
-- Functions that return sets.
SELECT * FROM unnest(ARRAY[1, 2], ARRAY['a', 'b', 'c']) WITH ORDINALITY AS s (x, y, n);
SELECT * FROM ROWS FROM (generate_series(1, 3), generate_series(5, 6)) AS s (x, y);
SELECT generate_series(1, 3) AS x, generate_series(1, 2) AS y;
SELECT a, unnest(ARRAY[a, b]) FROM t WHERE a < 3 ORDER BY 1, 2;
SELECT information_schema._pg_expandarray(ARRAY['x', 'y']);
SELECT (information_schema._pg_expandarray(ARRAY['x', 'y'])).*;
SELECT (s.k).n, (s.k).x FROM (SELECT information_schema._pg_expandarray(indkey) AS k FROM pg_index WHERE indrelid = 't'::regclass) s;
SELECT a.attname, (i.keys).n FROM (SELECT indrelid, information_schema._pg_expandarray(indkey) AS keys FROM pg_index WHERE indisprimary) i JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = (i.keys).x WHERE i.indrelid = 't'::regclass;
SELECT (s.k).missing FROM (SELECT information_schema._pg_expandarray(ARRAY[1]) AS k) s;
-- VALUES.
VALUES (1, (SELECT count(*) FROM t)), ((SELECT max(a) FROM u), 0);
INSERT INTO u VALUES ((SELECT max(a) FROM t) + 5, 'a'), (20, (SELECT min(d) FROM u)) RETURNING *;
-- WITH RECURSIVE.
WITH RECURSIVE r (n) AS (WITH begin AS (SELECT 1 AS n) SELECT n FROM begin UNION ALL SELECT r.n + 1 FROM r WHERE r.n < (SELECT count(*) FROM t)) SELECT * FROM r;
WITH RECURSIVE r AS (SELECT 1 AS n UNION ALL SELECT a.n + b.n FROM r a, r b WHERE a.n < 5) SELECT * FROM r;
WITH RECURSIVE r AS (SELECT n FROM r UNION ALL SELECT 1) SELECT * FROM r;
WITH RECURSIVE r AS (SELECT 1 AS n UNION ALL SELECT count(*)::int FROM r) SELECT * FROM r;
WITH RECURSIVE r AS (SELECT 1 AS n UNION ALL SELECT t.a FROM t LEFT JOIN r ON r.n = t.a) SELECT * FROM r;
WITH RECURSIVE r AS (SELECT 1 AS n UNION ALL SELECT t.a FROM t WHERE t.a IN (SELECT n + 1 FROM r)) SELECT * FROM r;
WITH RECURSIVE r AS (SELECT CAST(1 AS numeric(3, 0)) AS n UNION ALL SELECT n + 1 FROM r WHERE n < 3) SELECT * FROM r;
WITH RECURSIVE r AS (SELECT n + 1 AS n FROM r) SELECT * FROM r;
WITH RECURSIVE r AS (SELECT 1 AS n EXCEPT SELECT n FROM r) SELECT * FROM r;
-- SEARCH and CYCLE.
CREATE TABLE edges (a int, b int);
INSERT INTO edges VALUES (1, 2), (1, 3), (2, 4), (4, 1), (3, 5);
WITH RECURSIVE r (n, d) AS (SELECT 1, 0 UNION ALL SELECT e.b, r.d + 1 FROM r JOIN edges e ON e.a = r.n WHERE r.d < 3) SEARCH DEPTH FIRST BY n SET way SELECT * FROM r ORDER BY way;
WITH RECURSIVE r (n, d) AS (SELECT 1, 0 UNION ALL SELECT e.b, r.d + 1 FROM r JOIN edges e ON e.a = r.n WHERE r.d < 3) SEARCH BREADTH FIRST BY n SET way SELECT n, way FROM r ORDER BY way;
WITH RECURSIVE r AS (SELECT 1 AS n UNION ALL SELECT e.b FROM r, edges e WHERE e.a = r.n) CYCLE n SET again USING way SELECT * FROM r ORDER BY way;
WITH RECURSIVE r AS (SELECT 1 AS n UNION SELECT e.b FROM edges e, r x WHERE e.a = x.n) SEARCH DEPTH FIRST BY n SET way CYCLE n SET again TO 'Y' DEFAULT 'N' USING path SELECT * FROM r ORDER BY way, again;
WITH RECURSIVE r AS (SELECT 1 AS n UNION ALL SELECT n + 1 FROM r) CYCLE m SET again USING way SELECT * FROM r;
WITH RECURSIVE r AS (SELECT 1 AS n UNION ALL SELECT 2 FROM r) CYCLE n SET n USING way SELECT * FROM r;
WITH RECURSIVE r AS (SELECT 1 AS n UNION ALL SELECT n + 1 FROM r) CYCLE n SET way USING way SELECT * FROM r;
WITH r AS (SELECT 1 AS n) SEARCH DEPTH FIRST BY n SET way SELECT * FROM r;
-- Evaluation happens once per group, and only if the value is needed.
SELECT count(*) FROM (SELECT 1 FROM generate_series(1, 1000) GROUP BY floor(random() * 3)) s WHERE false;
SELECT a FROM t WHERE b BETWEEN 70 AND (SELECT a FROM u);
