-- Publications: their catalogs, dependencies and privileges, and replica identity checks.
-- PostgreSQL warns if its wal_level is not logical.
SET client_min_messages = error;
CREATE TABLE t (id int PRIMARY KEY, a text, b int, g int GENERATED ALWAYS AS (b + 1) STORED);
CREATE TABLE child (t int REFERENCES t ON DELETE CASCADE, note text);
CREATE TABLE heir () INHERITS (child);
CREATE TABLE root (id int, v text) PARTITION BY LIST (id);
CREATE TABLE leaf PARTITION OF root DEFAULT;
CREATE UNLOGGED TABLE scratch (id int);
CREATE VIEW v AS SELECT 1;
CREATE SCHEMA pub_schema;
CREATE TABLE pub_schema.u (id int);
INSERT INTO t VALUES (1, 'x', 1);
CREATE PUBLICATION p FOR TABLE t (a, id) WHERE (id > 0), child, root;
CREATE PUBLICATION q FOR TABLES IN SCHEMA pub_schema, TABLE root WHERE (v <> '') WITH (publish = 'insert, truncate', publish_via_partition_root);
CREATE PUBLICATION everything FOR ALL TABLES WITH (publish = '');
SELECT pubname, puballtables, pubinsert, pubupdate, pubdelete, pubtruncate, pubviaroot FROM pg_publication ORDER BY 1;
SELECT * FROM pg_publication_tables ORDER BY 1, 2, 3;
SELECT prrelid::regclass::text, pg_get_expr(prqual, prrelid), prattrs FROM pg_publication_rel ORDER BY 1, 2;
SELECT pnnspid::regnamespace FROM pg_publication_namespace;
SELECT relid::regclass::text, attrs, pg_get_expr(qual, relid) FROM pg_get_publication_tables('p') ORDER BY 1;
SELECT pubname, relid::regclass::text, attrs FROM (SELECT (pg_get_publication_tables(VARIADIC array_agg(pubname::text))).* FROM pg_publication WHERE pubname IN ('p', 'q')) t JOIN pg_publication p ON p.oid = pubid ORDER BY 1, 2;
SELECT pg_get_replica_identity_index('t'), pg_get_replica_identity_index('child'), pg_relation_is_publishable('scratch');
COMMENT ON PUBLICATION p IS 'orders';
SELECT obj_description(oid, 'pg_publication') FROM pg_publication WHERE pubname = 'p';

-- Invalid definitions.
CREATE PUBLICATION p;
CREATE PUBLICATION bad FOR t;
CREATE PUBLICATION bad FOR TABLE v;
CREATE PUBLICATION bad FOR TABLE scratch;
CREATE PUBLICATION bad FOR TABLES IN SCHEMA pg_catalog;
CREATE PUBLICATION bad FOR TABLE t (id, id);
--! differs: generated columns cannot be published
CREATE PUBLICATION computed FOR TABLE t (g);
--! differs: generated columns cannot be published
DROP PUBLICATION computed;
CREATE PUBLICATION bad FOR TABLE t (missing);
CREATE PUBLICATION bad FOR TABLE t, t WHERE (id > 1);
CREATE PUBLICATION bad FOR TABLE t WHERE (pg_is_in_recovery());
CREATE PUBLICATION bad FOR TABLE t WHERE (id);
CREATE PUBLICATION bad FOR TABLE root WHERE (id > 1);
CREATE PUBLICATION bad FOR TABLE t (id), TABLES IN SCHEMA pub_schema;
CREATE PUBLICATION bad WITH (publish = 'merge');
CREATE FUNCTION positive(int) RETURNS bool IMMUTABLE LANGUAGE sql AS 'SELECT $1 > 0';
CREATE PUBLICATION bad FOR TABLE t WHERE (positive(id));
ALTER PUBLICATION p ADD TABLE t;
ALTER PUBLICATION p DROP TABLE leaf;
ALTER PUBLICATION everything ADD TABLE t;
ALTER TABLE heir SET UNLOGGED;

-- Replica identities.
UPDATE t SET a = 'y';
UPDATE ONLY child SET note = '';
DELETE FROM root;
DO $$BEGIN DELETE FROM t; RAISE 'deleted'; EXCEPTION WHEN object_not_in_prerequisite_state THEN END$$;
DELETE FROM pub_schema.u;
ALTER TABLE leaf REPLICA IDENTITY FULL;
DELETE FROM root;
ALTER PUBLICATION p SET TABLE t WHERE (b > 0);
UPDATE t SET a = 'y';
ALTER PUBLICATION p SET TABLE t (a);
INSERT INTO t VALUES (1) ON CONFLICT (id) DO UPDATE SET a = 'z';

-- Dependencies.
ALTER TABLE t DROP a;
ALTER TABLE t DROP a CASCADE;
DROP TABLE root;
DROP SCHEMA pub_schema CASCADE;
SELECT (SELECT count(*) FROM pg_publication_rel), (SELECT count(*) FROM pg_publication_namespace);

-- Privileges.
CREATE ROLE publication_user;
ALTER PUBLICATION q OWNER TO publication_user;
CREATE SCHEMA pub_schema CREATE TABLE u (id int);
GRANT USAGE ON SCHEMA pub_schema TO PUBLIC;
SET ROLE publication_user;
DO $$BEGIN CREATE PUBLICATION own; RAISE 'created'; EXCEPTION WHEN insufficient_privilege THEN END$$;
DROP PUBLICATION p;
ALTER PUBLICATION q ADD TABLE pub_schema.u;
ALTER PUBLICATION q ADD TABLES IN SCHEMA public;
RESET ROLE;
ALTER PUBLICATION q RENAME TO renamed;
DROP ROLE publication_user;
DROP OWNED BY publication_user;
DROP ROLE publication_user;
DROP PUBLICATION renamed;
DROP PUBLICATION IF EXISTS p, renamed, everything;
SELECT count(*) FROM pg_publication;
DROP SCHEMA pub_schema CASCADE;
