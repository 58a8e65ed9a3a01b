-- Routing rows to partitions.
CREATE TABLE m (id int, at date NOT NULL, v text) PARTITION BY RANGE (at);
INSERT INTO m VALUES (1, '2024-01-01', 'a');
CREATE TABLE m1 PARTITION OF m FOR VALUES FROM ('2024-01-01') TO ('2024-02-01');
CREATE TABLE m2 PARTITION OF m (v DEFAULT 'two', CHECK (id < 100)) FOR VALUES FROM ('2024-02-01') TO ('2024-03-01');
CREATE TABLE m3 (v text, at date NOT NULL, id int);
ALTER TABLE m ATTACH PARTITION m3 FOR VALUES FROM ('2024-03-01') TO (MAXVALUE);
INSERT INTO m VALUES (1, '2024-01-01', 'a'), (2, '2024-02-29', 'b'), (3, '2025-01-01', 'c') RETURNING tableoid::regclass, *;
INSERT INTO m VALUES (4, '2023-12-31', 'd');
INSERT INTO m VALUES (100, '2024-02-01', 'd');
INSERT INTO m1 VALUES (4, '2024-02-01', 'd');
INSERT INTO m (id, at) VALUES (5, '2024-02-02');
INSERT INTO m2 (id, at) VALUES (6, '2024-02-02');
SELECT tableoid::regclass, * FROM m ORDER BY id;
SELECT * FROM ONLY m;
SELECT * FROM m WHERE at = '2024-02-02' ORDER BY id DESC LIMIT 1;
SELECT * FROM m WHERE at > '2024-02-15' AND at < '2024-04-01';
-- Updates that move rows between partitions.
UPDATE m SET at = at + 31 WHERE id = 1 RETURNING *;
UPDATE m SET at = at - 700 WHERE id = 3;
UPDATE m2 SET at = '2024-03-03' WHERE id = 2;
UPDATE m SET at = '2024-03-03', v = 'moved' WHERE id = 2;
SELECT tableoid::regclass, * FROM m ORDER BY id;
DELETE FROM m WHERE at >= '2024-03-01' RETURNING *;
COPY m FROM STDIN;
7	2024-01-07	g
8	2024-03-08	\N
\.
--! differs: the context does not repeat the line
COPY m (at, id) FROM STDIN;
2024-01-09	9
2020-01-09	10
\.
COPY m TO STDOUT;
COPY (SELECT * FROM m ORDER BY id) TO STDOUT;
SELECT count(*) FROM m3;
-- List partitions, a default partition, and subpartitions.
CREATE TABLE l (k text, n int, v int) PARTITION BY LIST (lower(k));
CREATE TABLE la PARTITION OF l FOR VALUES IN ('a', NULL, 'b');
CREATE TABLE lz PARTITION OF l FOR VALUES IN ('z') PARTITION BY RANGE (n, v);
CREATE TABLE lz1 PARTITION OF lz FOR VALUES FROM (MINVALUE, MINVALUE) TO (1, 5);
CREATE TABLE lz2 PARTITION OF lz FOR VALUES FROM (1, 5) TO (10, MAXVALUE);
INSERT INTO l VALUES ('A', 1, 1), (NULL, 2, 2), ('Z', 1, 4), ('z', 1, 5), ('z', 10, 999) RETURNING tableoid::regclass, k;
INSERT INTO l VALUES ('z', 11, 0);
INSERT INTO l VALUES ('q', 11, 0);
INSERT INTO lz VALUES ('a', 1, 1);
CREATE TABLE ld PARTITION OF l DEFAULT;
INSERT INTO l VALUES ('q', 11, 0), ('r', 1, NULL);
INSERT INTO l VALUES ('z', 11, NULL);
CREATE TABLE lq PARTITION OF l FOR VALUES IN ('q');
DELETE FROM l WHERE k = 'q';
CREATE TABLE lq PARTITION OF l FOR VALUES IN ('q');
INSERT INTO ld VALUES ('q', 1, 1);
UPDATE l SET k = 'q' WHERE k = 'r';
SELECT tableoid::regclass, * FROM l ORDER BY k, n, v;
SELECT * FROM l WHERE lower(k) = 'z' AND n = 1 ORDER BY v;
SELECT * FROM l WHERE lower(k) IN ('a', 'q') ORDER BY k;
SELECT * FROM l WHERE lower(k) IS NULL;
SELECT relid, parentrelid, isleaf, level FROM pg_partition_tree('l') ORDER BY relid::text COLLATE "C";
SELECT * FROM pg_partition_ancestors('lz1');
SELECT pg_partition_root('lz1'), pg_partition_root('m'), pg_partition_root('pg_class');
-- Hash partitions.
CREATE TABLE h (a int, b text) PARTITION BY HASH (a, b);
CREATE TABLE h0 PARTITION OF h FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE h1 PARTITION OF h FOR VALUES WITH (MODULUS 4, REMAINDER 1);
CREATE TABLE h3 PARTITION OF h FOR VALUES WITH (MODULUS 4, REMAINDER 3);
INSERT INTO h SELECT g, 'v' || g FROM generate_series(1, 200) g;
INSERT INTO h VALUES (NULL, NULL), (1, NULL), (NULL, 'x');
SELECT tableoid::regclass, count(*), sum(a) FROM h GROUP BY tableoid ORDER BY tableoid::regclass::text;
SELECT tableoid::regclass, * FROM h WHERE a = 17 AND b = 'v17';
SELECT tableoid::regclass, * FROM h WHERE a IS NULL OR b IS NULL ORDER BY a, b;
-- The catalog.
SELECT relname, relkind, relispartition, pg_get_expr(relpartbound, oid) FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'p') ORDER BY relname COLLATE "C";
SELECT partrelid::regclass, partstrat, partnatts, partdefid::regclass, partattrs, pg_get_partkeydef(partrelid) FROM pg_partitioned_table ORDER BY partrelid::regclass::text COLLATE "C";
SELECT relname, pg_get_partition_constraintdef(oid) FROM pg_class WHERE relname IN ('m1', 'm3', 'la', 'lz1', 'lz2', 'lq', 'm') ORDER BY relname;
SELECT table_name, table_type, is_insertable_into FROM information_schema.tables WHERE table_schema = 'public' AND table_name LIKE 'm%' ORDER BY 1;
SELECT attname, attislocal, attinhcount FROM pg_attribute WHERE attrelid = 'm3'::regclass AND attnum > 0 ORDER BY attnum;
-- Invalid bounds.
CREATE TABLE x PARTITION OF m FOR VALUES FROM ('2024-02-20') TO ('2024-03-05');
CREATE TABLE x PARTITION OF m FOR VALUES FROM ('2022-02-20') TO ('2022-02-20');
CREATE TABLE x PARTITION OF m FOR VALUES IN ('2022-02-20');
CREATE TABLE x PARTITION OF m FOR VALUES FROM (NULL) TO ('2022-02-20');
CREATE TABLE x PARTITION OF l FOR VALUES IN ('r', 'z');
CREATE TABLE x PARTITION OF l DEFAULT;
CREATE TABLE x PARTITION OF lz FOR VALUES FROM (20) TO (30);
CREATE TABLE x PARTITION OF lz FOR VALUES FROM (MINVALUE, 1) TO (30, 1);
CREATE TABLE x PARTITION OF h FOR VALUES WITH (MODULUS 4, REMAINDER 2);
CREATE TABLE x PARTITION OF h FOR VALUES WITH (MODULUS 6, REMAINDER 5);
CREATE TABLE x PARTITION OF h DEFAULT;
CREATE TABLE x PARTITION OF m1 FOR VALUES IN (1);
CREATE TABLE x (a int) PARTITION BY LIST (b);
CREATE TABLE x (a int, b int) PARTITION BY LIST (a, b);
CREATE TABLE x (a int) PARTITION BY RANGE ((a + random()));
CREATE TABLE x () INHERITS (m);
CREATE TABLE x () INHERITS (m1);
-- ATTACH and DETACH.
CREATE TABLE n (v text, id int, at date NOT NULL);
INSERT INTO n VALUES ('n', 1, '2020-05-05');
ALTER TABLE m ATTACH PARTITION n FOR VALUES FROM ('2021-01-01') TO ('2022-01-01');
ALTER TABLE m ATTACH PARTITION n FOR VALUES FROM ('2020-01-01') TO ('2022-01-01');
ALTER TABLE m ATTACH PARTITION n FOR VALUES FROM ('2020-01-01') TO ('2022-01-01');
SELECT * FROM m WHERE at < '2024-01-01';
ALTER TABLE m DETACH PARTITION n;
SELECT * FROM m WHERE at < '2024-01-01';
SELECT * FROM n;
ALTER TABLE m DETACH PARTITION n;
ALTER TABLE n ADD COLUMN more int;
ALTER TABLE m ATTACH PARTITION n FOR VALUES FROM ('2020-01-01') TO ('2022-01-01');
ALTER TABLE n DROP COLUMN more, ALTER v TYPE varchar;
ALTER TABLE m ATTACH PARTITION n FOR VALUES FROM ('2020-01-01') TO ('2022-01-01');
ALTER TABLE l ATTACH PARTITION l DEFAULT;
ALTER TABLE n DETACH PARTITION m1;
-- Schema changes apply to all partitions.
ALTER TABLE m ADD COLUMN w int DEFAULT 3;
ALTER TABLE m RENAME v TO vv;
ALTER TABLE m ALTER vv TYPE varchar(20);
ALTER TABLE m ADD CONSTRAINT pos CHECK (id > 0);
INSERT INTO m3 (id, at) VALUES (0, '2024-05-05');
INSERT INTO m3 (id, at) VALUES (30, '2024-05-05') RETURNING *;
ALTER TABLE m DROP COLUMN at;
ALTER TABLE m ALTER at TYPE timestamp;
ALTER TABLE m1 ADD COLUMN z int;
ALTER TABLE m1 DROP COLUMN w;
ALTER TABLE m1 DROP CONSTRAINT pos;
ALTER TABLE ONLY m DROP COLUMN w;
ALTER TABLE m DROP CONSTRAINT pos;
ALTER TABLE m1 ALTER at DROP NOT NULL;
TRUNCATE ONLY m;
TRUNCATE m1, m2;
SELECT count(*) FROM m;
TRUNCATE m;
SELECT count(*) FROM m;
DROP TABLE m2;
DROP TABLE m;
SELECT count(*) FROM pg_class WHERE relname IN ('m', 'm1', 'm2', 'm3');
-- With parameters, and in joins.
PREPARE q(int, text) AS SELECT tableoid::regclass, * FROM h WHERE a = $1 AND b = $2;
EXECUTE q(5, 'v5');
EXECUTE q(6, 'v6');
SELECT h.* FROM generate_series(10, 12) g JOIN h ON h.a = g AND h.b = 'v' || g ORDER BY a;
SELECT g, h.b FROM generate_series(199, 201) g LEFT JOIN h ON h.a = g AND h.b = 'v' || g ORDER BY g;
SELECT min(a), max(a) FROM h;
MERGE INTO h USING (VALUES (1, 'v1'), (500, 'v500')) s(x, y) ON a = x AND b = y WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (x, y);
SELECT tableoid::regclass, * FROM h WHERE a IN (1, 500);
CREATE TABLE texts (k text) PARTITION BY HASH (k);
CREATE TABLE texts1 PARTITION OF texts FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE texts2 PARTITION OF texts FOR VALUES WITH (MODULUS 4, REMAINDER 1);
CREATE TABLE texts3 PARTITION OF texts FOR VALUES WITH (MODULUS 4, REMAINDER 3);
INSERT INTO texts VALUES ('a'), ('b'), ('bc'), ('c') RETURNING tableoid::regclass, k;
SELECT * FROM texts WHERE k > 'b' ORDER BY k;
SELECT * FROM texts WHERE k LIKE 'b%' ORDER BY k;
