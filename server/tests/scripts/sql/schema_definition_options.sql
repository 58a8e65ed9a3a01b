-- Every option of a definition either takes effect or is rejected.
CREATE TABLE first (id int PRIMARY KEY, body text CONSTRAINT short CHECK (length(body) < 9));
CREATE INDEX by_body ON first (lower(body));
ALTER TABLE first ALTER body SET STORAGE external, ALTER body SET COMPRESSION pglz;
COMMENT ON COLUMN first.body IS 'of the column';
COMMENT ON CONSTRAINT short ON first IS 'of the check';
COMMENT ON INDEX by_body IS 'of the index';
COMMENT ON INDEX first_pkey IS 'of the key';
CREATE TABLE second (extra int, LIKE first INCLUDING ALL);
CREATE TABLE third (LIKE first INCLUDING ALL EXCLUDING COMMENTS EXCLUDING STORAGE);
SELECT attrelid::regclass::text, attstorage, attcompression, col_description(attrelid, attnum) FROM pg_attribute WHERE attname = 'body' AND attrelid IN ('second'::regclass, 'third'::regclass) ORDER BY 1;
SELECT indexrelid::regclass::text, obj_description(indexrelid, 'pg_class') FROM pg_index WHERE indrelid IN ('second'::regclass, 'third'::regclass) ORDER BY 1;
SELECT conrelid::regclass::text, obj_description(oid, 'pg_constraint') FROM pg_constraint WHERE conname = 'short' ORDER BY 1;
-- Domains.
CREATE DOMAIN code AS text COLLATE "C" CONSTRAINT one CHECK (VALUE <> '1') CONSTRAINT two CHECK (VALUE <> '2');
CREATE DOMAIN number AS int COLLATE "C";
CREATE TABLE coded (a code, b code COLLATE "POSIX", c code[]);
SELECT typcollation FROM pg_type WHERE typname = 'code';
SELECT attname, attcollation FROM pg_attribute WHERE attrelid = 'coded'::regclass AND attname IN ('a', 'b', 'c') ORDER BY 1;
SELECT collation_name FROM information_schema.domains WHERE domain_name = 'code';
COMMENT ON CONSTRAINT two ON DOMAIN code IS 'not two';
SELECT conname, obj_description(oid, 'pg_constraint') FROM pg_constraint WHERE contypid = 'code'::regtype ORDER BY 1;
ALTER DOMAIN code DROP CONSTRAINT one;
SELECT conname, obj_description(oid, 'pg_constraint') FROM pg_constraint WHERE contypid = 'code'::regtype ORDER BY 1;
-- A table has a row type of the same name.
ALTER TABLE third RENAME TO code;
CREATE VIEW seen AS SELECT 1;
ALTER DOMAIN code RENAME TO seen;
CREATE SCHEMA far;
CREATE TYPE far.third AS ENUM ();
CREATE TABLE far.code ();
ALTER TABLE third SET SCHEMA far;
ALTER DOMAIN code SET SCHEMA far;
DROP SCHEMA far CASCADE;
-- Routines.
CREATE FUNCTION plain() RETURNS text LANGUAGE sql SET work_mem TO '1MB' SET lock_timeout TO DEFAULT AS 'SELECT 1::text';
SELECT proconfig FROM pg_proc WHERE proname = 'plain';
ALTER FUNCTION plain SET work_mem TO DEFAULT;
SELECT proconfig FROM pg_proc WHERE proname = 'plain';
ALTER FUNCTION plain SET LOCAL work_mem TO '1MB';
DO 'DECLARE c refcursor; n int; BEGIN FETCH 5 FROM c INTO n; END';
-- Changing the type of key columns.
CREATE EXTENSION btree_gist;
CREATE TABLE spans (r int4range, tags int[], EXCLUDE USING gist (r WITH &&));
CREATE INDEX ON spans USING gin (tags);
ALTER TABLE spans ALTER r TYPE int USING 1;
ALTER TABLE spans ALTER tags TYPE text;
ALTER TABLE spans ALTER r TYPE int8range USING int8range(lower(r), upper(r)), ALTER tags TYPE text[];
-- Exclusion constraints with the adjacency and inequality operators.
CREATE TABLE apart (r int4range, CONSTRAINT gaps EXCLUDE USING gist (r WITH -|-));
INSERT INTO apart VALUES ('[1,5)'), ('[2,4)'), ('[6,9)'), (NULL);
INSERT INTO apart VALUES ('[9,12)');
CREATE TABLE cages (cage int, animal text);
INSERT INTO cages VALUES (1, 'zebra'), (1, 'zebra'), (2, 'lion'), (2, NULL);
ALTER TABLE cages ADD CONSTRAINT peace EXCLUDE USING gist (cage WITH =, animal WITH <>);
INSERT INTO cages VALUES (1, 'zebra'), (3, 'lion');
INSERT INTO cages VALUES (2, 'zebra');
SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conname IN ('gaps', 'peace') ORDER BY conname;
-- Commands that name system relations.
VACUUM ANALYZE pg_catalog.pg_class;
BEGIN;
--! differs: the rows of system relations are generated on read
SELECT relname FROM pg_class WHERE relname = 'cages' FOR UPDATE;
ROLLBACK;
SELECT cage FROM cages c JOIN pg_class ON relname = 'cages' WHERE cage = 3 AND EXISTS (SELECT FROM pg_type) FOR UPDATE OF c;
SELECT cage FROM cages WHERE cage = 3 AND EXISTS (SELECT FROM pg_type) FOR UPDATE;
SELECT count(*) > 0 FROM (SELECT FROM pg_settings FOR UPDATE) s WHERE false;
BEGIN;
--! differs: the rows of system relations are generated on read
LOCK pg_class IN ACCESS SHARE MODE;
ROLLBACK;
BEGIN;
--! differs: system relations have no ACLs
REVOKE SELECT ON pg_stat_activity FROM PUBLIC;
ROLLBACK;
--! differs: there are no XML constructors
SELECT xmlelement(name a);
-- Structured EXPLAIN formats.
--! cairn: plans are specific to Cairn
EXPLAIN (FORMAT yaml, COSTS off, VERBOSE) SELECT DISTINCT cage FROM cages WHERE animal < 'x' ORDER BY cage;
--! cairn: plans are specific to Cairn
EXPLAIN (FORMAT xml, COSTS off, VERBOSE) SELECT DISTINCT cage FROM cages WHERE animal < 'x' ORDER BY cage;
EXPLAIN (FORMAT html) SELECT 1;
SELECT DISTINCT proname, proretset FROM pg_proc WHERE proname IN ('generate_series', 'jsonb_each', 'unnest') ORDER BY 1;
