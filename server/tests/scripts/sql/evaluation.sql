-- Which expressions are evaluated, how often, and in which order.
CREATE TABLE parts (id int PRIMARY KEY, whole int, share int);
INSERT INTO parts VALUES (1, 12, 4), (2, 9, 0), (3, NULL, 5), (4, 8, NULL);
CREATE SEQUENCE drawn;

-- A subquery runs only if its value is needed.
SELECT coalesce(1, (SELECT 1 / 0));
SELECT id, CASE WHEN share = 0 THEN -1 ELSE (SELECT whole / share) END FROM parts ORDER BY id;
SELECT id, CASE share WHEN 0 THEN 'none' WHEN (SELECT 12 / whole + 1 FROM parts p WHERE p.id = parts.id) THEN 'such' END FROM parts WHERE whole > 0 ORDER BY id;
SELECT id FROM parts WHERE share = 0 OR (SELECT whole / share) = 3 ORDER BY id;
SELECT id FROM parts WHERE share <> 0 AND (SELECT whole / share) = 3;
SELECT id, share IS NULL OR whole IN (SELECT 9 / p.share * 4 FROM parts p WHERE p.id = parts.id) AS x FROM parts WHERE share <> 0 OR share IS NULL ORDER BY id;
SELECT id, coalesce(whole, (SELECT max(p.id) FROM parts p WHERE p.id < parts.id), (SELECT p.id FROM parts p)) FROM parts ORDER BY id;
SELECT id, CASE WHEN id > 1 THEN CASE WHEN id > 2 THEN (SELECT p.id FROM parts p WHERE parts.id > 2 AND p.id = 1) ELSE 0 END END FROM parts ORDER BY id;
SELECT id, CASE WHEN id = 2 THEN (SELECT p.id FROM parts p) ELSE 0 END FROM parts WHERE id <> 2 ORDER BY id;
SELECT sum(CASE WHEN id = 2 THEN (SELECT p.id FROM parts p) ELSE 0 END) FROM parts;
SELECT CASE WHEN id > 3 THEN (SELECT nextval('drawn')) END FROM parts ORDER BY id;
SELECT nextval('drawn');
UPDATE parts SET whole = CASE WHEN share = 0 THEN 0 ELSE (SELECT whole / share) END;
INSERT INTO parts SELECT 5, coalesce(1, (SELECT 1 / 0));
INSERT INTO parts VALUES (6, coalesce(2, (SELECT 1 / 0)), (SELECT 3));
SELECT * FROM parts ORDER BY id;

-- Subqueries in grouped queries.
SELECT count(*), (SELECT 1) FROM parts GROUP BY 2;
SELECT (SELECT id % 2) AS odd, count(*) FROM parts GROUP BY odd ORDER BY odd;
SELECT sum((SELECT p.id FROM parts p WHERE p.id = parts.id)), count(*) FILTER (WHERE EXISTS (SELECT 1 WHERE parts.id > 2)) FROM parts;
SELECT max(CASE WHEN share = 0 THEN 0 ELSE (SELECT 60 / share) END) FROM parts;
SELECT id % 2, CASE WHEN count(*) > 5 THEN (SELECT id FROM parts) ELSE sum(id) END FROM parts GROUP BY 1 ORDER BY 1;
SELECT (SELECT 1), (SELECT 1), count(*) FROM parts GROUP BY 1, 2 HAVING (SELECT 2) > 1;

-- An expression that is written once is evaluated once.
SELECT setval('drawn', 1, false);
SELECT CASE nextval('drawn') WHEN 9 THEN 'nine' WHEN 1 THEN 'one' END, nullif(nextval('drawn'), 9);
SELECT (nextval('drawn'), 5) > (1, 2), nextval('drawn') IS DISTINCT FROM 9, nextval('drawn') IN (7, 8.5, 9);
SELECT nextval('drawn');
SELECT setval('drawn', 1, false);
SELECT nextval('drawn') AS n FROM generate_series(1, 3) ORDER BY n DESC;
SELECT nextval('drawn') AS n, count(*) FROM generate_series(1, 2) GROUP BY n ORDER BY 1;
SELECT nextval('drawn') FROM generate_series(1, 2) ORDER BY nextval('drawn') DESC;
SELECT nextval('drawn');
SELECT count(*) FROM (SELECT r = r AS same FROM (SELECT random() AS r FROM generate_series(1, 50) ORDER BY r) x) y WHERE same;

-- An expression with side effects is evaluated for each existing row, even if its result is unused.
SELECT setval('drawn', 1, false);
SELECT g FROM (SELECT g, nextval('drawn') AS n FROM generate_series(1, 3) g) x;
SELECT count(*) FROM (SELECT (SELECT nextval('drawn')) AS n FROM generate_series(1, 3)) x;
SELECT EXISTS (SELECT nextval('drawn') FROM generate_series(1, 3));
SELECT g, n FROM (SELECT g, nextval('drawn') AS n FROM generate_series(1, 3) g) x WHERE g = 2;
SELECT nextval('drawn');

-- Sequences advance row by row.
SELECT setval('drawn', 1, false);
SELECT g, nextval('drawn') FROM generate_series(1, 5) g WHERE nextval('drawn') % 2 = 1;
SELECT setval('drawn', 1, false);
SELECT sum(nextval('drawn')), max(nextval('drawn')) FROM generate_series(1, 100);
SELECT g FROM generate_series(1, 5) g GROUP BY g HAVING nextval('drawn') > 0 AND g = 3;
SELECT nextval('drawn');

-- Among equally preferred types, CASE takes the type of its ELSE branch.
CREATE TABLE ways (d varchar(5), e text, i int, dt date);
INSERT INTO ways VALUES ('a', 'b', 1, '2024-01-01');
SELECT pg_typeof(CASE WHEN i = 1 THEN d ELSE e END), pg_typeof(CASE WHEN i = 1 THEN e ELSE d END), pg_typeof(CASE WHEN i = 1 THEN d WHEN i = 2 THEN e END) FROM ways;
SELECT CASE WHEN i = 1 THEN i ELSE dt END FROM ways;
-- A subquery result may be reused for equal parameters, unless the subquery has side effects or can
-- distinguish the values.
CREATE SEQUENCE runs;
SELECT k, t, (SELECT coalesce(k, 0) || t), (SELECT n::text), (SELECT k + nextval('runs'))
FROM (VALUES (1, 'a', 1.0), (1, 'a', 1.00), (1, 'A', 1), (NULL, 'a', 1), (NULL, 'a', 1), (2, NULL, 1)) AS v (k, t, n);
SELECT o, (SELECT array_agg((SELECT i + o)) FROM unnest(ARRAY[1, 1, 2]) AS i) FROM unnest(ARRAY[10, 20, 10]) AS o;
CREATE TABLE many AS SELECT g % 500 AS five_hundred, g % 50 AS fifty FROM generate_series(1, 5000) AS g;
SELECT count(*) FROM many a, many b WHERE a.five_hundred = b.five_hundred AND EXISTS (
  SELECT FROM many c WHERE b.fifty = c.fifty AND NOT EXISTS (SELECT FROM many d WHERE a.five_hundred = d.five_hundred + 3));
CREATE FUNCTION draws(bigint, int) RETURNS bigint LANGUAGE sql AS $$ SELECT nextval('runs') $$;
CREATE AGGREGATE last_drawn(int) (sfunc = draws, stype = bigint);
SELECT (SELECT last_drawn(i) FROM unnest(ARRAY[1, 2]) AS i WHERE i = k LIMIT 1) FROM (VALUES (1), (1), (1)) AS v (k);
