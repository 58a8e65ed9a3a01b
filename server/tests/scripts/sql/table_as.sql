CREATE TABLE t (a int PRIMARY KEY, b text DEFAULT 'tb' NOT NULL, c int CHECK (c > 0), d serial, UNIQUE (b, c));
CREATE INDEX ON t (c DESC);
INSERT INTO t VALUES (1, 'x', 1), (2, 'y', 2);
-- LIKE.
CREATE TABLE l1 (LIKE t);
CREATE TABLE l2 (x int, LIKE t INCLUDING ALL, y int);
CREATE TABLE l3 (LIKE t INCLUDING DEFAULTS INCLUDING CONSTRAINTS, CONSTRAINT foo CHECK (a > 0));
CREATE TABLE l4 (LIKE t INCLUDING ALL EXCLUDING INDEXES);
SELECT attrelid::regclass, attname, atttypid::regtype, attnotnull, pg_get_expr(adbin, adrelid)
  FROM pg_attribute LEFT JOIN pg_attrdef ON attrelid = adrelid AND attnum = adnum
  WHERE attrelid IN ('l1'::regclass, 'l2'::regclass, 'l3'::regclass) AND attnum > 0 ORDER BY 1, attnum;
SELECT conrelid::regclass, conname, pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid::regclass::text LIKE 'l%' ORDER BY conrelid, conname;
SELECT indexdef FROM pg_indexes WHERE tablename LIKE 'l%' ORDER BY indexname;
INSERT INTO l2 (a, b, c) VALUES (1, 'q', 0);
INSERT INTO l2 (a, c) VALUES (1, 1) RETURNING *;
CREATE TABLE l5 (LIKE nosuch);
CREATE TABLE l5 (a int, LIKE t);
-- A copied key is never merged with another one.
CREATE TABLE twice (a int PRIMARY KEY);
ALTER TABLE twice ADD UNIQUE (a);
ALTER TABLE twice ADD UNIQUE (a);
CREATE TABLE twice_copy (LIKE twice INCLUDING ALL, UNIQUE (a), UNIQUE (a));
SELECT conname FROM pg_constraint WHERE conrelid = 'twice_copy'::regclass ORDER BY conname;
DROP TABLE twice, twice_copy;

-- OF.
CREATE TYPE ct AS (p int, q varchar(5));
CREATE TABLE o1 OF ct;
CREATE TABLE o2 OF ct (PRIMARY KEY (p), q WITH OPTIONS DEFAULT 'z' NOT NULL);
INSERT INTO o2 (p) VALUES (1) RETURNING *;
INSERT INTO o2 SELECT 2, 'too long' || b FROM t WHERE a = 1;
CREATE TABLE o3 OF nosuch;
CREATE TABLE o3 OF int4;
ALTER TABLE o1 ADD COLUMN z int;
SELECT reloftype::regtype FROM pg_class WHERE relname = 'o1';
DROP TYPE ct;
-- SELECT INTO, CREATE TABLE AS.
SELECT * INTO s1 FROM t;
SELECT a, b INTO TEMP s2 FROM t WHERE a = 1;
SELECT a INTO TABLE s3 FROM t;
SELECT * FROM s1, s2, s3 WHERE s1.a = s3.a ORDER BY s1.a;
SELECT (SELECT a INTO s4 FROM t);
CREATE TABLE c1 (x, y) AS SELECT a, b FROM t WITH NO DATA;
SELECT * FROM c1;
CREATE TABLE IF NOT EXISTS c1 AS SELECT 1;
CREATE TABLE c2 (x, y, z) AS SELECT 1, 2;
CREATE TABLE c3 AS VALUES (1, 'a');
CREATE TABLE c4 AS TABLE t;
CREATE TABLE c6 AS SELECT 1 a, 2 a;
CREATE TABLE many AS SELECT g AS n, 'row ' || g AS s FROM generate_series(1, 50000) g;
SELECT count(*), sum(n), max(s) FROM many;
BEGIN;
CREATE TABLE taken_back AS SELECT * FROM many;
SELECT count(*) FROM taken_back;
ROLLBACK;
SELECT * FROM taken_back;
-- Materialized views.
CREATE MATERIALIZED VIEW m AS SELECT a, b FROM t WHERE a > 0;
SELECT * FROM m ORDER BY a;
INSERT INTO m VALUES (1);
UPDATE m SET a = 1;
DELETE FROM m;
TRUNCATE m;
INSERT INTO t VALUES (3, 'z', 3);
SELECT count(*) FROM m;
REFRESH MATERIALIZED VIEW m;
SELECT count(*) FROM m;
REFRESH MATERIALIZED VIEW CONCURRENTLY m;
CREATE UNIQUE INDEX ON m (a);
REFRESH MATERIALIZED VIEW CONCURRENTLY m;
SELECT b FROM m WHERE a = 3;
REFRESH MATERIALIZED VIEW m WITH NO DATA;
-- A dump creates all materialized views before it populates any.
CREATE MATERIALIZED VIEW upper_view AS SELECT a FROM m WITH NO DATA;
REFRESH MATERIALIZED VIEW upper_view;
DROP MATERIALIZED VIEW upper_view;
SELECT * FROM m;
REFRESH MATERIALIZED VIEW CONCURRENTLY m;
REFRESH MATERIALIZED VIEW m;
CREATE MATERIALIZED VIEW IF NOT EXISTS m AS SELECT 1;
CREATE MATERIALIZED VIEW m AS SELECT 1;
CREATE MATERIALIZED VIEW m2 (x) AS SELECT a FROM m WITH NO DATA;
SELECT * FROM m2;
REFRESH MATERIALIZED VIEW t;
REFRESH MATERIALIZED VIEW nosuch;
DROP TABLE m;
DROP VIEW m;
DROP MATERIALIZED VIEW t;
DROP MATERIALIZED VIEW m;
ALTER MATERIALIZED VIEW m RENAME TO mm;
ALTER MATERIALIZED VIEW mm RENAME COLUMN a TO aa;
ALTER TABLE mm ADD COLUMN x int;
SELECT schemaname, matviewname, hasindexes, ispopulated, definition FROM pg_matviews ORDER BY 2;
SELECT relname, relkind, relispopulated, relhasrules FROM pg_class WHERE relname IN ('mm', 'm2') ORDER BY 1;
SELECT pg_get_viewdef('mm');
CREATE MATERIALIZED VIEW mt AS SELECT * FROM s2;
DROP TABLE s1, s3;
DROP MATERIALIZED VIEW mm CASCADE;
SELECT count(*) FROM pg_matviews;
