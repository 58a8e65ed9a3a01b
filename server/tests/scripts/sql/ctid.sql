-- The system column ctid, on tables with every kind of key.
CREATE TABLE no_key (n int, v int DEFAULT 0);
CREATE TABLE by_int (id int PRIMARY KEY, n int, v int DEFAULT 0);
CREATE TABLE by_bigint (id bigint PRIMARY KEY, n int, v int DEFAULT 0);
CREATE TABLE by_uuid (id uuid PRIMARY KEY, n int, v int DEFAULT 0);
CREATE TABLE by_text (id varchar(20) PRIMARY KEY, n int, v int DEFAULT 0);
CREATE TABLE by_pair (a text, b numeric, n int, v int DEFAULT 0, PRIMARY KEY (b, a));
CREATE TABLE by_array (id int[] PRIMARY KEY, n int, v int DEFAULT 0);
CREATE TYPE side AS ENUM ('left', 'right');
CREATE DOMAIN code AS char(6) CHECK (VALUE <> '');
CREATE TABLE by_types (s side, c code, at timestamptz, n int, v int DEFAULT 0, PRIMARY KEY (s, c, at));
CREATE TABLE parted (id text PRIMARY KEY, n int, v int DEFAULT 0) PARTITION BY HASH (id);
CREATE TABLE parted_0 PARTITION OF parted FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE parted_1 (v int, n int, id text NOT NULL);
ALTER TABLE parted ATTACH PARTITION parted_1 FOR VALUES WITH (MODULUS 2, REMAINDER 1);
CREATE TABLE mixed (id int, n int, v int DEFAULT 0) PARTITION BY RANGE (n);
CREATE TABLE mixed_a PARTITION OF mixed (PRIMARY KEY (id)) FOR VALUES FROM (1) TO (101);
CREATE TABLE mixed_b PARTITION OF mixed (PRIMARY KEY (id)) FOR VALUES FROM (101) TO (201);
CREATE TABLE mixed_c PARTITION OF mixed DEFAULT;
CREATE TABLE parent (id int PRIMARY KEY, n int, v int DEFAULT 0);
CREATE TABLE heir () INHERITS (parent);
CREATE TABLE keyed_heir (own text PRIMARY KEY) INHERITS (parent);
CREATE VIEW numbers AS SELECT generate_series(1, 300) AS n;
INSERT INTO no_key SELECT n FROM numbers;
INSERT INTO by_int SELECT (n - 150) * 1000003, n FROM numbers;
INSERT INTO by_bigint SELECT (n - 150) * 7::int8 ^ (n % 19) + n, n FROM numbers;
INSERT INTO by_uuid SELECT md5(n::text)::uuid, n FROM numbers;
INSERT INTO by_text SELECT 'key ' || n, n FROM numbers;
INSERT INTO by_pair SELECT n / 7, n % 7 / 2.0, n FROM numbers;
INSERT INTO by_array SELECT ARRAY[n % 3, n], n FROM numbers;
INSERT INTO by_types SELECT (enum_range(NULL::side))[n % 2 + 1], n % 5, '2030-01-01'::date + n, n FROM numbers;
INSERT INTO parted SELECT n, n FROM numbers;
INSERT INTO mixed SELECT n % 100, n FROM numbers;
INSERT INTO parent SELECT n, n FROM numbers WHERE n <= 100;
INSERT INTO heir SELECT 1, n FROM numbers WHERE n BETWEEN 101 AND 200;
INSERT INTO keyed_heir SELECT 1, n, 0, n FROM numbers WHERE n > 200;
CREATE TABLE tables (name text, is_tree bool);
INSERT INTO tables SELECT name, name IN ('parted', 'mixed', 'parent')
    FROM unnest('{no_key,by_int,by_bigint,by_uuid,by_text,by_pair,by_array,by_types,parted,mixed,parent}'::text[]) name;
ANALYZE;

-- Returns the first value of the last statement, in which @ is a table. Undoes the changes.
CREATE FUNCTION on_table(name text, VARIADIC statements text[]) RETURNS text LANGUAGE plpgsql AS $$
DECLARE result text; statement text; BEGIN
    FOREACH statement IN ARRAY statements[:cardinality(statements) - 1] LOOP
        EXECUTE replace(statement, '@', name); END LOOP; EXECUTE replace(statements[cardinality(statements)], '@', name)
    INTO result; RAISE SQLSTATE 'U0001'; EXCEPTION WHEN SQLSTATE 'U0001' THEN RETURN result; END $$;
SELECT name, on_table(name, 'SELECT count(DISTINCT (tableoid, ctid)) FROM @') FROM tables ORDER BY 1;
--! differs: a ctid is unique among all partitions and children
SELECT name, on_table(name, 'SELECT count(DISTINCT ctid) = 300 FROM @') FROM tables WHERE is_tree ORDER BY 1;
SELECT name, on_table(name,
    'DELETE FROM @ WHERE (tableoid, ctid) IN (SELECT tableoid, ctid FROM @ WHERE n > 90 ORDER BY n LIMIT 120)',
    'SELECT (count(*), sum(n)) FROM @') FROM tables ORDER BY 1;
SELECT name, on_table(name, 'DELETE FROM @ WHERE ctid IN (SELECT ctid FROM @ WHERE n % 2 = 0 LIMIT 40)',
    'DELETE FROM @ WHERE ctid = ANY (ARRAY(SELECT ctid FROM @ WHERE n % 2 = 0 LIMIT 40))',
    'DELETE FROM @ WHERE ctid NOT IN (SELECT ctid FROM @ WHERE n % 2 = 0 OR n < 100)',
    'SELECT (count(*), count(*) FILTER (WHERE n % 2 = 0)) FROM @') FROM tables WHERE NOT is_tree ORDER BY 1;
SELECT name, on_table(name, 'DELETE FROM @ a USING @ b WHERE a.n % 10 = b.n % 10 AND a.ctid > b.ctid',
    'SELECT count(*) FROM @') FROM tables WHERE NOT is_tree ORDER BY 1;
SELECT name, on_table(name, 'SELECT (count(*), count(b.ctid), count(*) FILTER (WHERE a.n = b.n))
    FROM @ a LEFT JOIN @ b ON a.ctid = b.ctid AND a.tableoid = b.tableoid AND b.n > 100') FROM tables ORDER BY 1;

-- DuckDB joins a table of ctids as text, with quotes inside the values.
SELECT '''(0,6)'''::tid, ' ( 1, 2) '::tid, 'a(+1,2)(3,4)'::tid;
SELECT '(1 ,2)'::tid;
SELECT 'x,(1,2)'::tid;
SELECT '(1,2,3)'::tid;
SELECT name, on_table(name,
    'CREATE TEMP TABLE changes AS SELECT tableoid AS own, quote_literal(ctid)::varchar AS page, n AS new FROM @ WHERE n % 3 = 0',
    'UPDATE @ SET v = new FROM changes WHERE @.ctid = page::tid AND @.tableoid = own',
    'SELECT (count(*) FILTER (WHERE v = n), sum(v)) FROM @') FROM tables ORDER BY 1;

-- DuckDB reads the block and the offset as signed numbers.
SELECT name, on_table(name, $$SELECT bool_and(part[1]::int >= 0 AND part[2]::smallint > 0)
    FROM @, regexp_match(ctid::text, '(\d+),(\d+)') part$$) FROM tables ORDER BY 1;

-- postgres_fdw locks rows through a cursor, and then changes each by its ctid.
CREATE FUNCTION change_each(name text) RETURNS int LANGUAGE plpgsql AS $$
DECLARE r record; changed int; total int := 0; BEGIN
    FOR r IN EXECUTE format('SELECT tableoid::regclass AS own, ctid AS place, n FROM %I WHERE n %% 20 = 0 FOR UPDATE', name) LOOP
        EXECUTE format('UPDATE ONLY %s SET v = $2 WHERE ctid = $1', r.own) USING r.place, r.n; GET DIAGNOSTICS
        changed = ROW_COUNT; total := total + changed; END LOOP; RETURN total; END $$;
SELECT name, on_table(name, 'SELECT change_each(''@'')'), on_table(name, 'SELECT change_each(''@'')',
    'SELECT (count(*) FILTER (WHERE v = n), sum(v)) FROM @') FROM tables ORDER BY 1;

-- Ranges of pages return each row once, whether or not the last one is open.
CREATE FUNCTION walk(name text, range text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE pages int; part int[]; seen int[] := '{}'; BEGIN
    pages := (SELECT greatest(relpages, 3) FROM pg_class WHERE oid = name::regclass); FOR page IN 0..pages - 1 LOOP
        EXECUTE format('SELECT array_agg(n) FROM %I WHERE ' || range, name, page, page + 1) INTO part USING
        format('(%s,0)', page)::tid, format('(%s,0)', page + 1)::tid; seen := seen || part; END LOOP; RETURN
    (SELECT (count(*), count(DISTINCT n)) FROM unnest(seen) n); END $$;
SELECT name, walk(name, $$ctid BETWEEN '(%s,0)'::tid AND '(%s,0)'::tid$$), walk(name, $$ctid >= '(%s,1)' AND ctid < '(%s,1)'$$),
    walk(name, $$ctid BETWEEN '(%2$s,0)' AND '(%2$s,65535)'$$), walk(name, '$1 <= ctid AND $2 > ctid') FROM tables ORDER BY 1;
SELECT name, on_table(name, $$SELECT count(DISTINCT (tableoid, ctid)) FROM @ WHERE ctid BETWEEN '(0,0)' AND '(4294967295,0)'$$),
    on_table(name, $$SELECT count(*) FROM @ WHERE ctid BETWEEN '(1000,0)' AND '(4294967295,0)'$$) FROM tables ORDER BY 1;
SELECT count(*) FROM numbers LEFT JOIN by_text t ON false WHERE t.ctid >= '(0,0)';
--! differs: the ctids are not on those pages
SELECT count(DISTINCT ctid) FROM no_key WHERE ctid > '(0,0)' AND ctid <= '(131072,0)';
--! differs: the ctids are not on those pages
SELECT count(DISTINCT ctid) FROM by_text WHERE ctid < '(1000,0)';
--! differs: the ctids are not on those pages
SELECT count(*) FROM (SELECT ctid AS place FROM by_text) t WHERE place < '(1000,0)';
--! differs: rows are not stored in pages
SELECT count(*) FROM by_text WHERE (ctid::text::point)[0] < 1000;
--! differs: rows are not stored in pages
SELECT count(*) FROM by_text WHERE ctid = ANY (ARRAY(SELECT format('(0,%s)', n)::tid FROM generate_series(1, 9) n));
--! differs: rows are not stored in pages
SELECT count(*) FROM by_int JOIN generate_series(1, 9) g ON ctid = format('(0,%s)', g)::tid;
--! differs: rows are not stored in pages
SELECT count(*) FROM by_text WHERE (ctid, n) < ('(1000,0)', 0);
SELECT count(*) FROM by_text WHERE ctid = '(0,0)' OR ctid = NULL;

-- A bound inside a page agrees with the values of ctid, or fails.
--! differs: the ctids are not on that page
SELECT count(*) FROM by_int WHERE ctid < '(0,2)';
--! differs: the ctids are not on that page
SELECT count(*) FROM by_int WHERE '(0,1)' < ctid;
--! differs: the ctids are not on that page
SELECT walk('by_text', $$ctid BETWEEN '(%2$s,1)' AND '(%2$s,291)'$$);
SELECT count(DISTINCT ctid) FROM by_int WHERE ctid >= '(0,1)' AND '(0,1)' <= ctid AND NOT '(0,1)' > ctid;

-- Pages by the last ctid read.
CREATE FUNCTION read_in_order(name text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE last tid := '(0,0)'; part int[]; seen int[] := '{}'; BEGIN WHILE last IS NOT NULL LOOP
    EXECUTE format('SELECT max(place), array_agg(n) FROM (SELECT ctid AS place, n FROM %I WHERE ctid > $1 ORDER BY ctid LIMIT 70) t',
        name) INTO last, part USING last; seen := seen || part; END LOOP; RETURN
    (SELECT (count(*), count(DISTINCT n)) FROM unnest(seen) n); END $$;
SELECT name, read_in_order(name) FROM tables WHERE NOT is_tree ORDER BY 1;

-- RETURNING gives the ctid of the new row.
CREATE TABLE places (place tid);
BEGIN;
WITH added AS (INSERT INTO by_text VALUES ('new', -1) RETURNING ctid) INSERT INTO places TABLE added;
WITH moved AS (UPDATE by_text SET id = 'moved' WHERE n = 1 RETURNING ctid) INSERT INTO places TABLE moved;
WITH merged AS (INSERT INTO by_text VALUES ('key 2', 0) ON CONFLICT (id) DO UPDATE SET v = 1 RETURNING ctid)
    INSERT INTO places TABLE merged;
SELECT id FROM by_text JOIN places ON by_text.ctid = place ORDER BY n;
DELETE FROM places;
WITH moved AS (UPDATE parted SET id = id || 'x' WHERE n < 5 RETURNING ctid) INSERT INTO places TABLE moved;
SELECT count(*) FROM parted WHERE ctid IN (TABLE places) AND id LIKE '%x';
ROLLBACK;
--! differs: the partitions have keys of their own
UPDATE mixed SET v = 0 WHERE n = 1 RETURNING ctid IS NULL;
--! differs: the partitions have keys of their own
INSERT INTO mixed VALUES (500, 1) RETURNING ctid IS NULL;
DELETE FROM mixed WHERE n = 101 RETURNING ctid IS NULL;

-- The ctid of a deleted row selects none of the rows that replace it.
BEGIN;
INSERT INTO places SELECT ctid FROM by_uuid;
DELETE FROM by_uuid;
INSERT INTO by_uuid SELECT md5('other' || n)::uuid, n FROM numbers;
SELECT count(DISTINCT ctid) FROM by_uuid;
SELECT count(*) FROM by_uuid WHERE ctid IN (TABLE places);
SELECT count(*) FROM by_uuid WHERE ctid NOT IN (TABLE places);
COMMIT;
--! session other
--! differs: the session has not read these ctids
SELECT count(*) FROM by_uuid WHERE ctid IN (TABLE places);
--! session main

-- Row security applies to rows that are named by ctid.
CREATE ROLE ctid_reader;
GRANT USAGE ON SCHEMA public TO ctid_reader;
GRANT ALL ON by_pair, places TO ctid_reader;
GRANT SELECT (n) ON by_text TO ctid_reader;
ALTER TABLE by_pair ENABLE ROW LEVEL SECURITY;
CREATE POLICY low ON by_pair USING (n <= 10);
BEGIN;
DELETE FROM places;
INSERT INTO places SELECT ctid FROM by_pair WHERE n IN (10, 11);
SET LOCAL ROLE ctid_reader;
SELECT n FROM by_pair WHERE ctid IN (TABLE places);
SELECT n FROM by_pair WHERE ctid = (SELECT max(place) FROM places) OR ctid = (SELECT min(place) FROM places);
DELETE FROM by_pair WHERE ctid = ANY (ARRAY(TABLE places)) RETURNING n;
SELECT n FROM by_text WHERE ctid >= '(0,0)';
ROLLBACK;
DROP OWNED BY ctid_reader;
DROP ROLE ctid_reader;
