-- BETWEEN compares row constructors field by field.
SELECT (1, NULL::int) BETWEEN (1, 1) AND (2, 2) AS unknown, (1, 2::bigint) BETWEEN (1, 1) AND (2, 2) AS mixed;
SELECT (date '2020-01-05', 1) BETWEEN ('2020-1-1', 1) AND ('2020-1-10', 1) AS literals;
SELECT n, (n / 2, n % 2) BETWEEN SYMMETRIC (2, 0) AND (1, 0.5) AS inside, (n, 0) NOT BETWEEN (2, 1) AND (n - n + 4, 0) AS outside
FROM generate_series(1, 5) n ORDER BY n;
