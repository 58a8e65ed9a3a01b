-- Every type, default and constraint.
CREATE TABLE types (
  i2 int2, i4 int4, i8 int8, f4 float4, f8 float8, n numeric, n2 numeric(10,2), n0 numeric(5), t text,
  v varchar(5), v0 varchar, c char(3), c1 char, b bool, x bytea, d date, ts timestamp, tz timestamptz, u uuid);
INSERT INTO types DEFAULT VALUES RETURNING *;
INSERT INTO types VALUES (1, 2, 3, 1.5, 2.5, 1.10, 1.005, 7.5, 'text', 'vc', 'any', 'c', 'd', true, '\x00ff',
  '2024-02-29', '2024-02-29 12:34:56.789', '2024-02-29 12:34:56.789+00', 'A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11');
INSERT INTO types VALUES (-32768, -2147483648, -9223372036854775808, '-Infinity', 'NaN', 'NaN', -99999999.99, -99999,
  '', '', '', '', '', false, '', '-infinity', 'infinity', '-infinity', '00000000-0000-0000-0000-000000000000');
SELECT * FROM types ORDER BY i2;
SELECT i2, c || '|', length(c), c = 'c  ', v || '|', octet_length(x) FROM types ORDER BY i2 DESC;
SELECT pg_typeof(c1), pg_typeof(n0), pg_typeof(tz) FROM types LIMIT 1;

-- Identifier rules.
CREATE TABLE "Mixed Case" ("A b" int PRIMARY KEY, "select" text, "ünï" int DEFAULT 3);
INSERT INTO "Mixed Case" VALUES (1, 'x');
SELECT * FROM "Mixed Case";
SELECT "A B" FROM "Mixed Case";
SELECT * FROM mixed;
CREATE TABLE "Mixed Case" (a int);
CREATE TABLE IF NOT EXISTS "Mixed Case" (a int);
CREATE TABLE dup (a int, A int);
CREATE TABLE nocols ();
INSERT INTO nocols DEFAULT VALUES;
SELECT count(*) FROM nocols;
SELECT * FROM nocols;
CREATE TABLE bad (a nosuchtype);
CREATE TABLE bad (a int DEFAULT 'x');
CREATE TABLE bad (a int DEFAULT b, b int);
CREATE TABLE bad (a varchar(0));
CREATE TABLE bad (a numeric(1001));
CREATE TABLE bad (a int PRIMARY KEY, b int PRIMARY KEY);
CREATE TABLE bad (a int, PRIMARY KEY (b));
CREATE TABLE bad (a int, UNIQUE (a, a));
CREATE TABLE bad (a int NULL NOT NULL);
CREATE TABLE bad (a int NULL PRIMARY KEY);
CREATE TABLE bad (a int DEFAULT 1 DEFAULT 2);
CREATE TABLE nosuch.bad (a int);

-- Primary keys.
CREATE TABLE pk1 (a int PRIMARY KEY, b int);
INSERT INTO pk1 VALUES (1, 1), (2, 2);
INSERT INTO pk1 VALUES (1, 3);
INSERT INTO pk1 VALUES (NULL, 3);
INSERT INTO pk1 (b) VALUES (3);
CREATE TABLE pk2 (a text, b int, c int, PRIMARY KEY (b, a));
INSERT INTO pk2 VALUES ('x', 1, 1), ('x', 2, 2), ('y', 1, 3);
INSERT INTO pk2 VALUES ('x', 1, 4);
INSERT INTO pk2 VALUES (NULL, 1, 4);
INSERT INTO pk2 VALUES ('x', NULL, 4);
SELECT * FROM pk2 ORDER BY a, b;
SELECT * FROM pk2 WHERE b = 1 ORDER BY a DESC;
SELECT * FROM pk2 WHERE a = 'x' AND b > 1;
CREATE TABLE pk3 (a int CONSTRAINT mine PRIMARY KEY);
INSERT INTO pk3 VALUES (1), (1);
CREATE TABLE pk4 (a char(5) PRIMARY KEY, b numeric UNIQUE, c float8 UNIQUE);
INSERT INTO pk4 VALUES ('a', 1.0, 0.0);
INSERT INTO pk4 VALUES ('a  ', 2, 2);
INSERT INTO pk4 VALUES ('b', 1.00, 2);
INSERT INTO pk4 VALUES ('c', 2, -0.0);
SELECT * FROM pk4;
SELECT a = 'a', b, c FROM pk4 WHERE a = 'a    ' AND b = 1 AND c = -0.0;

-- NOT NULL and DEFAULT.
CREATE TABLE nn (a int NOT NULL, b text NOT NULL DEFAULT 'dflt', c timestamp DEFAULT '2020-01-01', d int DEFAULT 1 + 2 * 3,
  e numeric(4,1) DEFAULT 1.25, f varchar(3) DEFAULT NULL, g bool DEFAULT 1 = 1);
INSERT INTO nn (a) VALUES (1);
INSERT INTO nn VALUES (2, DEFAULT, NULL, DEFAULT);
INSERT INTO nn (b) VALUES ('x');
INSERT INTO nn VALUES (3, NULL);
INSERT INTO nn (a, b) SELECT 4, NULL;
UPDATE nn SET b = NULL WHERE a = 1;
UPDATE nn SET b = DEFAULT, d = DEFAULT, f = 'abc' WHERE a = 2;
SELECT * FROM nn ORDER BY a;
CREATE TABLE baddefault (a int, v varchar(2) DEFAULT 'toolong');
INSERT INTO baddefault (a) VALUES (1);
INSERT INTO baddefault VALUES (1, 'ok');

-- UNIQUE and NULL.
CREATE TABLE un (a int UNIQUE, b int, c int, UNIQUE (b, c));
INSERT INTO un VALUES (NULL, 1, NULL), (NULL, 1, NULL), (NULL, NULL, 1), (NULL, NULL, 1), (1, 1, 1);
INSERT INTO un VALUES (1, 2, 2);
INSERT INTO un VALUES (2, 1, 1);
INSERT INTO un VALUES (2, 1, NULL);
SELECT * FROM un ORDER BY a, b, c;
SELECT count(*) FROM un WHERE a IS NULL;
SELECT count(*) FROM un WHERE b = 1 AND c IS NULL;
CREATE TABLE named (a int, CONSTRAINT only_once UNIQUE (a));
INSERT INTO named VALUES (1), (2), (1);
SELECT * FROM named;

-- CREATE TABLE AS.
CREATE TABLE ctas AS SELECT a, b AS bee, 'x' AS txt, 1.5 AS num, NULL AS nothing FROM pk1;
SELECT * FROM ctas ORDER BY a;
CREATE TABLE ctas2 (one, two) AS SELECT a, b FROM pk1 ORDER BY a LIMIT 1;
SELECT * FROM ctas2;
CREATE TABLE ctas3 (one) AS SELECT a, b FROM pk1;
SELECT * FROM ctas3 ORDER BY 1;
CREATE TABLE ctas4 (one, two, three) AS SELECT a, b FROM pk1;
CREATE TABLE ctas5 AS SELECT 1, 2;
CREATE TABLE IF NOT EXISTS ctas AS SELECT 1;
CREATE TABLE ctas6 AS VALUES (1, 'a'), (2, 'b');
SELECT * FROM ctas6 ORDER BY column1;

-- DROP TABLE.
DROP TABLE ctas, ctas2;
DROP TABLE ctas;
DROP TABLE IF EXISTS ctas, ctas3;
SELECT * FROM ctas3;
DROP TABLE named, nosuch;
SELECT count(*) FROM named;
DROP INDEX un_a_key;
DROP INDEX nosuch;
DROP INDEX IF EXISTS nosuch;
--! differs: the table lookup does not find indexes
DROP TABLE un_a_key;
