-- Expressions and aggregates over whole batches give the results of evaluation row by row.
CREATE TABLE amounts (id int PRIMARY KEY, kind text, n int, big bigint, price numeric(12,2), free numeric, f float8);
INSERT INTO amounts SELECT g, (ARRAY['red', 'green', 'grün', '', NULL])[g % 5 + 1], nullif(g % 7 - 3, 2), nullif(g % 11, 4),
  nullif(g % 13, 5) * 1.25, (ARRAY[1, 0.5, 2.50, -0.125, NULL, 0, 100.0])[g % 7 + 1], nullif(g % 4, 3) FROM generate_series(1, 3000) g;

-- Each numeric keeps its own display scale.
SELECT free, free + price, free * free, 1 - free, free::float8, CASE WHEN n > 0 THEN price ELSE 0 END, coalesce(price, free, 7)
FROM amounts WHERE id <= 20 ORDER BY id;
SELECT n, sum(free), avg(free), min(free), max(free * 2), sum(CASE WHEN n > 0 THEN price ELSE 0 END) FROM amounts GROUP BY n ORDER BY n;
SELECT sum(free), sum(free) FILTER (WHERE free = 1), sum(free) FILTER (WHERE free IN (0, 100)), sum(free) FILTER (WHERE id < 0),
  sum(CASE WHEN id < 0 THEN price ELSE 1 END), count(DISTINCT free) FROM amounts;
SELECT id, sum(free) OVER (ORDER BY id ROWS 1 PRECEDING) FROM amounts WHERE id <= 15 ORDER BY id;
SELECT a.free, b.price, count(*) FROM amounts a JOIN amounts b ON a.free = b.price WHERE a.id <= 70 GROUP BY 1, 2 ORDER BY 1;
SELECT v, v + v, v * 10, v::float8, sum(v) OVER (ORDER BY i) FROM (VALUES (1, 9000000000000000000), (2, 0.5), (3, 1)) t (i, v);
SELECT v, v + v, v * v, v::float8 FROM (VALUES (0.000000000000000001), (1), (90), (9007199254740993)) t (v);

-- CASE, COALESCE, AND and OR evaluate an operand only for the rows that need it.
SELECT sum(CASE WHEN n = 0 THEN -1 WHEN 6 / n > 2 THEN big END), sum(coalesce(nullif(n, 1), 10 / n)),
  count(*) FILTER (WHERE n = 0 OR 6 / n > 2), count(*) FILTER (WHERE (n <> 0 AND 6 / n > 2) IS NULL) FROM amounts;
SELECT n > 0 AS a, big > 5 AS b, n > 0 AND big > 5, n > 0 OR big > 5, n > 0 AND NULL, NULL OR big > 5, count(*)
FROM amounts GROUP BY 1, 2, 3, 4, 5, 6 ORDER BY 1, 2;
SELECT CASE WHEN n < 0 THEN kind WHEN n = 0 THEN 'zero' WHEN n = 1 THEN upper(left(kind, 2)) END, count(*), min(kind), max(price)
FROM amounts WHERE big <> 3 GROUP BY 1 ORDER BY 1;
SELECT count(n IN (1, -3)), count(*) FILTER (WHERE n IN (1, -3)), count(big IN (1, 2, NULL)), count(*) FILTER (WHERE big NOT IN (1, 2)),
  count(*) FILTER (WHERE kind IN ('red', '')), count(kind IN ('grün', NULL)) FROM amounts;

-- Division fails only for rows without a NULL.
SELECT sum(id / nullif(n, 0)), sum(big / 3), sum(-id / 7), sum(id / nullif(f, 0)), sum(f / 4) FROM amounts;
SELECT sum(id / n) FROM amounts;
SELECT sum(f / f) FROM amounts;
SELECT sum(f * 1e-300 / 1e300::float8) FROM amounts;
SELECT sum(v / -1) FROM (VALUES (1), (-2147483648)) t (v);
SELECT v / 0 FROM (VALUES ('NaN'::float8), (NULL)) t (v);

SELECT kind, kind LIKE '%', kind LIKE 'gr%n', kind LIKE '%e%e%', kind NOT LIKE '%ü%', kind LIKE 'red%d', kind LIKE 'r%%ed',
  kind LIKE 'red', kind LIKE 'gr_n%', kind LIKE '%\%', kind::char(4) LIKE '%d' FROM amounts WHERE id <= 5 ORDER BY id;

-- The usual forms of input, and their neighbors.
SELECT v::numeric FROM (VALUES ('-0.00'), ('.5'), ('-.5'), ('5.'), ('007.10'), ('999999999999999999'), ('9999999999999999999')) t (v);
SELECT '1.2.3'::numeric;
SELECT '-'::numeric;
SELECT v::date, v::timestamp, v::timestamptz AT TIME ZONE 'UTC'
FROM (VALUES ('0001-01-01 00:00:00+00'), ('2024-02-29T23:59:60Z'), ('2024-02-29 24:00:00-00'), ('1999-12-31 01:02:03.5-03:30'),
  ('1999-12-31T01:02:03.000045+15'), ('1999-12-31 01:02:03.1234567+00'), ('0044-03-15 12:00:00+01 BC')) t (v);
SELECT '2023-02-29'::date;
SELECT '0000-01-01'::date;
SELECT '2023-01-01 24:00:01'::timestamp;
SELECT '2023-01-01 10:00:00+16'::timestamptz;
