-- Arrays of domains: each element belongs to the domain.
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE DOMAIN tag AS varchar(3) NOT NULL DEFAULT 'new';
CREATE TABLE t (id int, ns positive[] DEFAULT '{1}'::positive[], tags tag[]);
INSERT INTO t VALUES (1, '{1,2,NULL}', '{a,b}'), (2, NULL, NULL), (3, ARRAY[[1],[2]], '{}');
INSERT INTO t (id) VALUES (4);
INSERT INTO t VALUES (5, ARRAY[1, 0]);
INSERT INTO t VALUES (5, NULL, ARRAY['a', NULL]);
INSERT INTO t VALUES (5, NULL, ARRAY['long']);
UPDATE t SET ns[2] = -1 WHERE id = 1;
UPDATE t SET ns = ns::int[] || 0 WHERE id = 1;
UPDATE t SET ns[2] = 7 WHERE id = 1;
SELECT id, ns::int[], tags::text[], ns[2] + 1 FROM t ORDER BY id;
SELECT ARRAY[1, -1]::positive[]::int[];
CREATE FUNCTION total(ns positive[]) RETURNS bigint LANGUAGE plpgsql AS 'DECLARE copy positive[] := ns; BEGIN copy[1] := ns[1] - 1; RETURN (SELECT sum(n) FROM unnest(copy) n); END';
SELECT total(ARRAY[2, 3]::positive[]);
SELECT total(ARRAY[1, 3]::positive[]);
-- The catalog.
SELECT attname, format_type(atttypid, atttypmod), atttypid = 'positive[]'::regtype FROM pg_attribute WHERE attrelid = 't'::regclass AND attname IN ('ns', 'tags') ORDER BY attnum;
SELECT a.typname, a.typtype, a.typcategory, a.typelem::regtype FROM pg_type d JOIN pg_type a ON a.oid = d.typarray WHERE d.typname = 'positive';
SELECT pg_get_function_arguments('total'::regproc);
CREATE TABLE child () INHERITS (t);
INSERT INTO child VALUES (6, ARRAY[0]);
DROP TABLE child;
ALTER DOMAIN positive ADD CHECK (VALUE < 9);
ALTER TABLE t ALTER id TYPE positive[] USING ARRAY[id - 1];
DROP DOMAIN tag;
DROP DOMAIN tag CASCADE;
