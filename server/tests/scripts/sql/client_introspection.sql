-- System columns, catalog queries and result metadata that clients rely on.
CREATE TABLE person (name text NOT NULL, n int);
INSERT INTO person VALUES ('ann', 1), ('ben', 1), ('ann', 2), ('ann', 3);
SELECT count(DISTINCT ctid), min(ctid) < max(ctid), pg_typeof(min(ctid)) FROM person;
DELETE FROM person a USING person b WHERE a.name = b.name AND a.ctid > b.ctid;
SELECT name, n FROM person ORDER BY 1;
UPDATE person SET n = 7 WHERE ctid = (SELECT ctid FROM person WHERE name = 'ann') RETURNING name, n;
DELETE FROM person WHERE ctid = ANY (ARRAY(SELECT ctid FROM person ORDER BY name LIMIT 1)) RETURNING name;
SELECT p.name, q.ctid IS NULL FROM person p LEFT JOIN person q ON false;
CREATE TABLE numbered (id int PRIMARY KEY, k text);
INSERT INTO numbered VALUES (1, 'a'), (-1, 'b'), (2147483647, 'c');
SELECT count(DISTINCT ctid) FROM numbered;
DELETE FROM numbered WHERE ctid IN (SELECT ctid FROM numbered WHERE k = 'b') RETURNING id;
CREATE TABLE keyed (id text PRIMARY KEY);
SELECT ctid IS NULL FROM keyed;
SELECT xmin IS NULL FROM keyed;
SELECT ctid;

BEGIN;
SELECT set_config('app.snapshot', pg_export_snapshot(), false) ~ '^[0-9A-F]{8}-[0-9A-F]{8}-1$';
--! session other
INSERT INTO person VALUES ('later', 0);
BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY;
SET TRANSACTION SNAPSHOT 'nonsense';
ROLLBACK;
BEGIN ISOLATION LEVEL READ COMMITTED;
SET TRANSACTION SNAPSHOT '00000003-0000001B-1';
ROLLBACK;
BEGIN ISOLATION LEVEL REPEATABLE READ;
SELECT 1;
SET TRANSACTION SNAPSHOT '00000003-0000001B-1';
ROLLBACK;
--! session main
COMMIT;

SELECT host(inet_server_addr()), inet_client_addr() = inet_server_addr(), inet_server_port() > 0, inet_client_port() > 0;
SELECT client_addr = inet_client_addr(), client_port = inet_client_port() FROM pg_stat_activity WHERE pid = pg_backend_pid();
SELECT ssl, version, cipher, bits FROM pg_stat_ssl WHERE pid = pg_backend_pid();
SELECT state, left(query, 13) FROM pg_stat_activity WHERE pid = pg_backend_pid();
--! session other
SELECT 17 / 0;
--! session main
SELECT state, xact_start IS NULL FROM pg_stat_activity WHERE query LIKE 'SELECT 17%';
--! session other
BEGIN;
SELECT 18;
--! session main
SELECT state, xact_start IS NULL FROM pg_stat_activity WHERE query LIKE 'SELECT 18%';
--! session other
SELECT 19 / 0;
--! session main
SELECT state, xact_start IS NULL FROM pg_stat_activity WHERE query LIKE 'SELECT 19%';
--! session other
ROLLBACK;
--! session main

CREATE INDEX numbered_k ON numbered (k text_pattern_ops, id DESC) INCLUDE (k);
SELECT i.relname, opcname, opcintype::regtype, opcdefault, opfname, amname
    FROM pg_index x JOIN pg_class i ON i.oid = indexrelid CROSS JOIN unnest(indclass) class
    JOIN pg_opclass o ON o.oid = class JOIN pg_opfamily f ON f.oid = opcfamily JOIN pg_am a ON a.oid = opcmethod
    WHERE indrelid = 'numbered'::regclass ORDER BY 1, 2;
SELECT pg_index_column_has_property('numbered_k'::regclass, 2, 'desc'), pg_index_column_has_property('numbered_k'::regclass, 3, 'asc'),
    pg_index_column_has_property('numbered_k'::regclass, 1, 'nulls_last'), pg_index_has_property('numbered_k'::regclass, 'clusterable'),
    pg_indexam_has_property(403, 'can_unique'), pg_indexam_has_property(403, 'nonsense');
SELECT typname, typtype, typcategory, typrelid::regclass::text, format_type(t.oid, -1) FROM pg_type t JOIN pg_class c ON c.reltype = t.oid WHERE relname = 'numbered';
ALTER TABLE numbered ADD parent int REFERENCES numbered;
SELECT refclassid::regclass::text, refobjid::regclass::text, deptype FROM pg_depend WHERE classid = 'pg_constraint'::regclass AND objid = (SELECT oid FROM pg_constraint WHERE contype = 'f' AND conrelid = 'numbered'::regclass) ORDER BY 1, 2, 3;

CREATE DOMAIN few AS int DEFAULT 1 NOT NULL CONSTRAINT low CHECK (VALUE > 0) CONSTRAINT limited CHECK (VALUE < 9);
ALTER DOMAIN few OWNER TO CURRENT_USER;
ALTER DOMAIN few SET DEFAULT 3;
ALTER DOMAIN few DROP NOT NULL;
ALTER DOMAIN few DROP CONSTRAINT limited;
ALTER DOMAIN few DROP CONSTRAINT limited;
ALTER DOMAIN few DROP CONSTRAINT IF EXISTS limited;
ALTER DOMAIN few RENAME CONSTRAINT low TO positive;
ALTER DOMAIN few RENAME TO several;
CREATE TABLE counted (n several, m int);
INSERT INTO counted (m) VALUES (1) RETURNING n;
INSERT INTO counted VALUES (NULL, 1), (100, 1);
INSERT INTO counted VALUES (0);
ALTER DOMAIN nosuch DROP DEFAULT;
ALTER DOMAIN several DROP DEFAULT;
-- Constants are not truncated to the type modifier of a column in the same set operation.
CREATE TABLE short (v varchar(3), n numeric(4,1));
INSERT INTO short VALUES ('a', 1), (NULL, NULL);
SELECT coalesce(v, 'abcdef'), greatest(v, 'abcdef'), CASE WHEN v = 'a' THEN v ELSE 'abcdef' END, ARRAY[v, 'abcdef'], coalesce(n, 1.234) FROM short ORDER BY v;
--! unordered
SELECT v FROM short UNION ALL SELECT 'abcdef';
SELECT '"pg_catalog"."int4"'::regtype, '"pg_catalog"."_text"'::regtype, 'pg_catalog.bpchar'::regtype;
SELECT relname, schemaname, indexrelname FROM pg_statio_all_indexes WHERE relid = 'numbered'::regclass ORDER BY 3;
SELECT stats_reset <= now(), pg_postmaster_start_time() = pg_postmaster_start_time() FROM pg_stat_bgwriter;
-- A condition on ctid uses a key lookup.
CREATE TABLE spread (id bigint PRIMARY KEY);
INSERT INTO spread SELECT n * 60000 FROM generate_series(-5, 5) n;
SELECT count(*) FROM spread WHERE ctid >= '(0,0)' AND ctid <= '(4294967295,0)';
SELECT count(*) FROM spread WHERE ctid = ANY (ARRAY(SELECT ctid FROM spread WHERE id < 0));
SELECT count(*) FROM spread WHERE ctid < (SELECT max(ctid) FROM spread);
SELECT a.id FROM spread a JOIN spread b ON a.ctid = b.ctid WHERE b.id = -60000;
-- Changing the fields of composite types.
CREATE TYPE job AS (a int, b text);
ALTER TYPE job ALTER ATTRIBUTE a TYPE smallint, ADD ATTRIBUTE c date;
ALTER TYPE job DROP ATTRIBUTE b;
ALTER TYPE job DROP ATTRIBUTE b;
ALTER TYPE job DROP ATTRIBUTE IF EXISTS b;
ALTER TYPE job ADD ATTRIBUTE c int;
ALTER TYPE job RENAME ATTRIBUTE a TO n;
SELECT (j).n, (j).c, j FROM (SELECT ROW(1, '2020-01-01')::job AS j) s;
CREATE TABLE held (jobs job[]);
ALTER TYPE job ALTER ATTRIBUTE n TYPE bigint;
SELECT '"public"."_job"'::regtype, 'public.job[]'::regtype;
-- The result of a subquery is used for a key lookup.
SELECT id FROM spread WHERE id = (SELECT max(id) FROM spread);
DELETE FROM spread WHERE id = ANY (ARRAY(SELECT id FROM spread ORDER BY id LIMIT 2)) RETURNING id;
DELETE FROM spread WHERE ctid = ANY (ARRAY(SELECT ctid FROM spread ORDER BY id LIMIT 1)) RETURNING id;
SELECT count(*) FROM spread WHERE id = (SELECT 5 WHERE false);
SELECT count(*) FROM spread WHERE id = (SELECT id FROM spread);
-- xmin shows whether a row has changed since it was read.
CREATE TABLE versioned (id int PRIMARY KEY, n int);
INSERT INTO versioned VALUES (1, 1), (2, 1);
CREATE TABLE seen AS SELECT id, xmin AS version FROM versioned;
SELECT count(*), count(DISTINCT version::text) FROM seen;
UPDATE versioned SET n = 2 WHERE id = 1 AND xmin = (SELECT version FROM seen WHERE id = 1) RETURNING id, xmin = (SELECT version FROM seen WHERE id = 1);
UPDATE versioned SET n = 3 WHERE id = 1 AND xmin = (SELECT version FROM seen WHERE id = 1);
SELECT id, n, v.xmin = s.version FROM versioned v JOIN seen s USING (id) ORDER BY id;
DELETE FROM versioned WHERE xmin = (SELECT version FROM seen WHERE id = 2) RETURNING id;
SELECT pg_typeof(xmin), xmin IS NULL FROM versioned;
SELECT pg_current_wal_lsn() > '0/0', pg_current_wal_flush_lsn() <= pg_current_wal_insert_lsn(), pg_typeof(pg_current_wal_lsn());
INSERT INTO versioned VALUES (1, 5) ON CONFLICT (id) DO UPDATE SET n = excluded.n WHERE versioned.xmin = (SELECT version FROM seen WHERE id = 1);
INSERT INTO versioned VALUES (1, 5) ON CONFLICT (id) DO UPDATE SET n = excluded.n WHERE versioned.xmin <> (SELECT version FROM seen WHERE id = 1) RETURNING n;
CREATE TABLE own (xmin int);
ALTER TABLE versioned ADD xmin int;
ALTER TABLE versioned RENAME n TO xmin;
