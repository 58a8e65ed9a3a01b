CREATE TABLE t (id int PRIMARY KEY, s int2, b int8);
CREATE INDEX t_s ON t (s DESC);
CREATE INDEX t_b ON t (b);
INSERT INTO t VALUES
  (-2147483648, -32768, -9223372036854775808), (-1, -1, -1), (0, 0, 0), (1, 1, 1), (5, 5, 5), (6, NULL, NULL),
  (2147483647, 32767, 9223372036854775807), (7, 7, 9007199254740992), (8, 8, 9007199254740993), (9, 9, 9007199254740994);

-- A column compared with a value of another type.
SELECT id FROM t WHERE id = 5::int8;
SELECT id FROM t WHERE id = 5::int2;
SELECT id FROM t WHERE id = 5.0;
SELECT id FROM t WHERE id = 5::float8;
SELECT id FROM t WHERE id = 5::float4;
SELECT id FROM t WHERE id = 5.5;
SELECT id FROM t WHERE id = 5.5::float8;
SELECT id FROM t WHERE 1::int8 = id;

-- A value outside the range of the column's type.
SELECT id FROM t WHERE id = 3000000000;
SELECT id FROM t WHERE id = 'NaN'::float8;
SELECT id FROM t WHERE id = NULL::int8;
SELECT count(*) FROM t WHERE id < 3000000000;
SELECT count(*) FROM t WHERE id > -3000000000;
SELECT count(*) FROM t WHERE id >= 3000000000;
SELECT count(*) FROM t WHERE id < 'NaN'::float8;
SELECT count(*) FROM t WHERE id < 'Infinity'::numeric;
SELECT count(*) FROM t WHERE id > '-Infinity'::float8;

-- A value between two values of the column's type.
SELECT id FROM t WHERE id > 0.5 AND id < 5.5 ORDER BY id;
SELECT id FROM t WHERE id >= 0.5::float8 AND id <= 5.5::float8 ORDER BY id DESC;
SELECT id FROM t WHERE s > -1.5 AND s < 100000 ORDER BY s;
SELECT id FROM t WHERE s >= 6.5 ORDER BY s DESC;
SELECT id FROM t WHERE s <= -32768.5;

-- Floats cannot distinguish large integers.
SELECT id FROM t WHERE b = 9007199254740992::float8 ORDER BY id;
SELECT id FROM t WHERE b > 9007199254740992::float8 ORDER BY id;
SELECT id FROM t WHERE b = 9007199254740993::numeric ORDER BY id;
SELECT id FROM t WHERE b = 9223372036854775807::float8 ORDER BY id;

-- Updates and joins on such comparisons.
UPDATE t SET s = 50 WHERE id = 5::int8 RETURNING *;
UPDATE t SET s = 51 WHERE id = 5::numeric RETURNING *;
UPDATE t SET s = 52 WHERE id = 4294967301;
DELETE FROM t WHERE id = 5.5;
DELETE FROM t WHERE id = 4294967297;
DELETE FROM t WHERE id = 1::int8 RETURNING id;
SELECT t.id, v.x FROM (VALUES (5::int8), (4294967301), (7)) v(x) JOIN t ON t.id = v.x ORDER BY 1;
SELECT t.id, v.x FROM (VALUES (5.0), (5.5), (7)) v(x) LEFT JOIN t ON t.id = v.x ORDER BY 2;
PREPARE p (int8) AS SELECT id FROM t WHERE id = $1;
EXECUTE p (7);
EXECUTE p (4294967303);
EXECUTE p (NULL);

-- In an IN list that contains reals, the items are rounded but the left operand is not.
CREATE TABLE large (b int8 PRIMARY KEY, n numeric, r real);
INSERT INTO large VALUES (3, 0.1, 0.1), (16777216, 16777216, 16777216), (16777217, 16777217, 3);
SELECT b FROM large WHERE b IN (3::real, 16777217::real) ORDER BY b;
SELECT b FROM large WHERE b NOT IN (3::real, 16777217) ORDER BY b;
SELECT b FROM large WHERE b = ANY (ARRAY[3::real, 16777217]) ORDER BY b;
SELECT b FROM large WHERE n IN (0.1::real, '16777217') ORDER BY b;
SELECT b FROM large WHERE r IN (0.1, 16777217) ORDER BY b;
