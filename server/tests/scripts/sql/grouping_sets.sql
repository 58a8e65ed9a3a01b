-- GROUPING SETS, ROLLUP and CUBE.
CREATE TABLE sales (region text, product text, year int, amount numeric(8,2));
INSERT INTO sales VALUES ('north', 'a', 2020, 10), ('north', 'a', 2021, 20), ('north', 'b', 2020, 5), ('south', 'a', 2020, 7.5), ('south', 'b', 2021, 2), (NULL, 'b', 2021, 1);
SELECT region, product, sum(amount) FROM sales GROUP BY ROLLUP (region, product) ORDER BY 1, 2, 3;
SELECT region, product, sum(amount), count(*) FROM sales GROUP BY CUBE (region, product) ORDER BY 1, 2, 3, 4;
SELECT region, year, sum(amount), grouping(region), grouping(year), grouping(region, year) FROM sales GROUP BY GROUPING SETS ((region), (year), ()) ORDER BY 6, 1, 2;
SELECT region, product, year, count(*) FROM sales GROUP BY region, ROLLUP (product, year) ORDER BY 1, 2, 3, 4;
SELECT region, product, year, count(*) FROM sales GROUP BY ROLLUP (region, (product, year)) ORDER BY 1, 2, 3, 4;
SELECT region, product, count(*) FROM sales GROUP BY GROUPING SETS (ROLLUP (region), CUBE (product)) ORDER BY 1, 2, 3;
SELECT region, count(*) FROM sales GROUP BY GROUPING SETS (region, region) ORDER BY 1, 2;
SELECT region, product, count(*) FROM sales GROUP BY DISTINCT ROLLUP (region, product), ROLLUP (region) ORDER BY 1, 2, 3;
SELECT region, product, count(*) FROM sales GROUP BY ALL ROLLUP (region, product), ROLLUP (region) ORDER BY 1, 2, 3;
-- The empty grouping set produces a row even for empty input.
SELECT region, count(*), sum(amount) FROM sales WHERE false GROUP BY ROLLUP (region);
SELECT region, count(*) FROM sales WHERE false GROUP BY GROUPING SETS ((region), (), ()) ORDER BY 1;
SELECT count(*) FROM sales WHERE false GROUP BY ();
SELECT count(*) FROM sales GROUP BY ();
SELECT 1 AS one FROM sales GROUP BY GROUPING SETS (());
-- Expressions, HAVING, ORDER BY, windows and subqueries over the groups.
SELECT year / 10 AS decade, region IS NULL AS unknown, count(*) FROM sales GROUP BY CUBE (year / 10, region IS NULL) ORDER BY 1, 2, 3;
SELECT region, product, sum(amount) FROM sales GROUP BY CUBE (region, product) HAVING grouping(region) = 1 ORDER BY product;
SELECT region, sum(amount) FROM sales GROUP BY ROLLUP (region) HAVING sum(amount) > 9 ORDER BY grouping(region) DESC, region;
SELECT region, sum(amount), rank() OVER (PARTITION BY grouping(region) ORDER BY sum(amount) DESC) FROM sales GROUP BY ROLLUP (region) ORDER BY 3, 1, 2;
SELECT coalesce(region, 'all') AS r, (SELECT count(*) FROM sales s WHERE s.region = sales.region) AS own FROM sales GROUP BY ROLLUP (region) ORDER BY 1, 2;
SELECT CASE grouping(region) WHEN 1 THEN 'total' ELSE region END AS r, string_agg(DISTINCT product, ',' ORDER BY product) AS p FROM sales GROUP BY ROLLUP (region) ORDER BY 1, 2;
SELECT sum(amount) FILTER (WHERE year = 2020), count(DISTINCT product), region FROM sales GROUP BY ROLLUP (region) ORDER BY 3, 1;
SELECT region AS x, count(*) FROM sales GROUP BY ROLLUP (1) ORDER BY 1, 2;
SELECT grouping(region) FROM sales GROUP BY region ORDER BY 1 LIMIT 1;
SELECT * FROM (SELECT 1 AS x, year, sum(amount) FROM sales GROUP BY GROUPING SETS (1, 2)) s ORDER BY 1, 2;
-- Functional dependency requires the primary key in all grouping sets.
CREATE TABLE k (id int PRIMARY KEY, v text);
INSERT INTO k VALUES (1, 'a'), (2, 'b');
SELECT id, v, count(*) FROM k GROUP BY id, ROLLUP (v) ORDER BY 1, 2, 3;
SELECT id, v FROM k GROUP BY ROLLUP (id);
-- Errors.
SELECT grouping(product) FROM sales GROUP BY region;
SELECT grouping(region) FROM sales;
SELECT region FROM sales WHERE grouping(region) = 0 GROUP BY region;
SELECT product, count(*) FROM sales GROUP BY ROLLUP (region);
-- Groups that do not fit into memory.
SET work_mem = '64kB';
SELECT count(*), sum(c), count(*) FILTER (WHERE g = 3) AS totals FROM (SELECT a % 1000 AS x, a % 7 AS y, count(*) AS c, grouping(a % 1000, a % 7) AS g FROM generate_series(1, 20000) a GROUP BY CUBE (a % 1000, a % 7)) s;
