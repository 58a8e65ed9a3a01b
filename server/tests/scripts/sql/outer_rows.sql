-- The whole row of any relation is NULL where an outer join found none.
CREATE TABLE o AS SELECT generate_series(1, 3) AS a;
CREATE TABLE i AS SELECT generate_series(10, 20, 10) AS b;
CREATE VIEW v AS SELECT 1 AS x, NULL::int AS y;
SELECT a, s, (s).x, (SELECT to_json(s)) FROM o LEFT JOIN (SELECT NULL::int AS x) s ON a = 1 ORDER BY a;
SELECT count(v), json_agg(v ORDER BY a) FROM v RIGHT JOIN o ON a = x;
WITH w AS (SELECT 2 AS x) SELECT to_json(v.*), to_json(w.*) FROM v FULL JOIN w USING (x) ORDER BY x;
SELECT a, row_to_json(s) FROM o LEFT JOIN LATERAL (SELECT b FROM i WHERE b = a * 10 LIMIT 1) s ON true ORDER BY a;
SELECT a, j FROM o LEFT JOIN (i CROSS JOIN v) j ON b = a * 10 ORDER BY a;
SELECT a, s, v FROM o LEFT JOIN ((TABLE i) s LEFT JOIN v ON b = 10) ON b = a * 10 ORDER BY a;
SELECT v, count(*) FROM o LEFT JOIN v ON a = x GROUP BY v ORDER BY 2;
CREATE VIEW joined AS SELECT a, to_jsonb(v) FROM o LEFT JOIN v ON a = x;
SELECT * FROM joined ORDER BY a;
-- The whole row of a scalar function is its value, whatever the column is called.
SELECT g, to_json(g) FROM generate_series(1, 2) g(x);
-- An aggregate belongs to the innermost query that its arguments use.
SELECT (SELECT count(o) FROM i LIMIT 1), (SELECT count(o.*) FROM i LIMIT 1) FROM o;
SELECT (SELECT sum((SELECT a)) FROM i LIMIT 1) FROM o;
SELECT (SELECT sum(a + (SELECT b)) FROM i), (SELECT count(ROW(a, i)) FROM i) FROM o ORDER BY a;
SELECT (SELECT sum((SELECT max(a) FROM o)) FROM i) FROM o;
--! cairn: PostgreSQL's result depends on its minor version
SELECT (WITH w AS MATERIALIZED (SELECT 1 AS n) SELECT sum(a + (SELECT n FROM w))) FROM o;
