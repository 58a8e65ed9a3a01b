CREATE TABLE t (id int PRIMARY KEY, a int, b text, c char(4), n numeric, d timestamptz);
CREATE INDEX t_ab ON t (a, b DESC);
CREATE INDEX t_b ON t (b);
CREATE INDEX t_c ON t (c);
CREATE INDEX t_d ON t (d);
INSERT INTO t SELECT i, i % 7, chr(97 + i % 5) || i, 'c' || i, i / 4.0, timestamptz '2024-01-01 00:00+00' + i * interval '1 hour' FROM generate_series(1, 60) i;
INSERT INTO t VALUES (100, NULL, NULL, NULL, NULL, 'infinity'), (101, 3, NULL, '', 'NaN', NULL), (102, NULL, 'abc', 'x', 0, 'epoch');

-- IN lists.
SELECT id FROM t WHERE id IN (5, 3, 3, 99, NULL) ORDER BY id;
SELECT id FROM t WHERE id = ANY ('{7,NULL,5,7}'::int8[]) ORDER BY id DESC;
SELECT id FROM t WHERE id = ANY (NULL::int[]);
SELECT id FROM t WHERE id = ANY ('{}'::int[]);
SELECT id, a, b FROM t WHERE a IN (3, 5) AND b IN ('d3', 'b31', 'a10') ORDER BY a, b DESC;
SELECT id FROM t WHERE id NOT IN (1, 2) AND id < 5 ORDER BY id;

-- OR of points and ranges, on one index and on several.
SELECT id FROM t WHERE id = 5 OR id = 50 ORDER BY id;
SELECT id FROM t WHERE id < 3 OR id BETWEEN 2 AND 5 OR id > 101 ORDER BY id;
SELECT id FROM t WHERE id = 5 OR b = 'c42' OR a IS NULL ORDER BY id;
UPDATE t SET n = -1 WHERE id = 5 OR b = 'a5' OR id IN (6, 5) RETURNING id;
DELETE FROM t WHERE id = 5 OR b = 'a5' RETURNING id;

-- Row comparisons.
SELECT id, a, b FROM t WHERE (a, b) > (5, 'd') ORDER BY a, id LIMIT 3;
SELECT id FROM t WHERE (a, id) >= (6, 55) ORDER BY a, id;
SELECT id FROM t WHERE (a, b) = (3, 'd3');
SELECT count(*) FROM t WHERE (a, b) < (3, NULL);

-- Text prefixes.
SELECT id FROM t WHERE b LIKE 'a1%' ORDER BY id;
SELECT id FROM t WHERE b ~ '^b1' ORDER BY id;
SELECT id FROM t WHERE b ~ '^b1?6' ORDER BY id;
SELECT id FROM t WHERE b LIKE 'a1_' AND a = 3 ORDER BY id;
SELECT id FROM t WHERE c LIKE 'c1 %' ORDER BY id;
SELECT id FROM t WHERE c = 'c1  '::text OR c = 'c2'::text ORDER BY id;

-- NULL.
SELECT id FROM t WHERE a IS NULL ORDER BY id;
SELECT id FROM t WHERE a = 3 AND b IS NULL;
SELECT count(*) FROM t WHERE a IS NOT NULL;

-- A value that is only known at execution time.
SELECT id FROM t WHERE d > now() + interval '1000 years';
SELECT id FROM t WHERE d < timestamptz 'epoch' + interval '1 day';

-- NOT IN.
CREATE TABLE u (x int8);
SELECT count(*) FROM t WHERE id NOT IN (SELECT x FROM u);
INSERT INTO u VALUES (1), (2), (300);
SELECT count(*) FROM t WHERE id NOT IN (SELECT x FROM u);
SELECT count(*) FROM t WHERE a NOT IN (SELECT x FROM u);
SELECT id FROM t WHERE (a NOT IN (SELECT x FROM u)) IS NULL ORDER BY id;
INSERT INTO u VALUES (NULL);
SELECT count(*) FROM t WHERE id NOT IN (SELECT x FROM u);
SELECT id FROM t WHERE (id NOT IN (SELECT x FROM u)) IS NOT NULL ORDER BY id;
SELECT id FROM t WHERE id IN (SELECT x FROM u) ORDER BY id;
