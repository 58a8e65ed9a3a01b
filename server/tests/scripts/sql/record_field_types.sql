-- Anonymous records are comparable only if their fields have the same types.
SELECT s = ROW(1, 2) AS equal FROM (SELECT 1 AS a, 2 AS b) s;
SELECT s = ROW(1, 2::bigint) FROM (SELECT 1 AS a, 2 AS b) s;
SELECT s < u FROM (SELECT 1 AS a) s, (SELECT 1.5 AS a) u;
SELECT s = u FROM (SELECT 1 AS a) s, (SELECT 1 AS a, 2 AS b) u;
SELECT s = u FROM (SELECT ROW(1) AS a) s, (SELECT ROW(1.5) AS a) u;
