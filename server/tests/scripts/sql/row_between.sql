-- BETWEEN compares row constructors field by field.
SELECT (1, NULL::int) BETWEEN (1, 1) AND (2, 2) AS unknown, (1, 2::bigint) BETWEEN (1, 1) AND (2, 2) AS mixed;
SELECT (date '2020-01-05', 1) BETWEEN ('2020-1-1', 1) AND ('2020-1-10', 1) AS literals;
SELECT n, (n / 2, n % 2) BETWEEN SYMMETRIC (2, 0) AND (1, 0.5) AS inside, (n, 0) NOT BETWEEN (2, 1) AND (n - n + 4, 0) AS outside
FROM generate_series(1, 5) n ORDER BY n;

-- Every row comparison first expands `t.*`.
CREATE TABLE t (a int, b int);
INSERT INTO t VALUES (1, 2), (1, NULL);
SELECT ROW(t.*) BETWEEN (1, 1) AND (1, 3) AS plain, ROW((t).*) BETWEEN (1, 1.5) AND (1, 3) AS mixed FROM t ORDER BY b;
SELECT ROW(t.*) = ROW(t.*) AS equal, ROW(t.*, 0) < (1, 3, 0) AS less, ROW(t.*) IS NOT NULL AS complete FROM t ORDER BY b;
SELECT ROW(t.*) IN ((1, 2), (3, 4)) AS list, ROW(t.*) IN (SELECT 1, 2) AS query, ROW(t.*) = (SELECT 1, 2) AS single FROM t ORDER BY b;

-- IS DISTINCT FROM also resolves an operator for each field.
SELECT (a, b) IS DISTINCT FROM (1.0, '2') AS mixed, ROW(t.*) IS NOT DISTINCT FROM (1::bigint, NULL) AS nulls FROM t ORDER BY b;
SELECT ROW() IS DISTINCT FROM ROW() AS empty, ROW(1) IS DISTINCT FROM ROW(2) AS single;
