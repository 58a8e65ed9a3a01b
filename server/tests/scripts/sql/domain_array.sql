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

-- A domain over an array would be one element of a new array, except in array_agg.
CREATE DOMAIN ints AS int[];
CREATE TABLE lists (a ints);
INSERT INTO lists VALUES ('{1,2}'), ('{3,4}');
SELECT array_agg(a ORDER BY a), max(a || 5), max(array_append(a, 6)), max(ARRAY[a::int[]]) FROM lists;
SELECT a IN ('{1,2}', '{5}'), 3 = ANY (a), ARRAY[a, ARRAY[7, 8]] FROM lists ORDER BY a;
--! differs: an array of a domain over an array is not supported
SELECT cardinality(ARRAY[a]) FROM lists;
--! differs: an array of a domain over an array is not supported
SELECT ARRAY(SELECT a FROM lists ORDER BY a);
