-- The system columns xmin and cairn_commit_timestamp.
CREATE TABLE t (id int PRIMARY KEY, v int, body text);
CREATE TABLE versions (version text);
INSERT INTO t VALUES (1, 0, NULL), (2, 0, (SELECT string_agg(md5(g::text), '') FROM generate_series(1, 3000) g));
CREATE PROCEDURE note() LANGUAGE sql AS 'INSERT INTO versions SELECT xmin FROM t WHERE id = 2';
CALL note();

-- Each transaction that updates a row changes its xmin, even if the values stay the same.
UPDATE t SET v = v;
CALL note();
INSERT INTO t VALUES (2) ON CONFLICT (id) DO UPDATE SET v = t.v;
CALL note();
MERGE INTO t USING (VALUES (2)) s (id) ON t.id = s.id WHEN MATCHED THEN UPDATE SET v = 0;
CALL note();
--! simple
BEGIN; UPDATE t SET v = 0; CALL note(); COMMIT AND CHAIN; UPDATE t SET v = 0; CALL note(); COMMIT;
DO $$BEGIN FOR i IN 1..5 LOOP UPDATE t SET v = 0 WHERE id = 2; CALL note(); COMMIT; END LOOP; END$$;
SELECT count(*), count(DISTINCT version) FROM versions;

-- Triggers read the xmin of both rows.
CREATE TABLE fired (name text, op text, is_old bool, is_new bool);
CREATE TABLE before_change (id int PRIMARY KEY, version xid);
CREATE FUNCTION compare() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE previous ALIAS FOR OLD; BEGIN INSERT INTO fired SELECT TG_NAME, TG_OP,
    previous.xmin = (SELECT version FROM before_change WHERE id = OLD.id),
    CASE TG_WHEN WHEN 'AFTER' THEN NEW.xmin::text::bigint = txid_current() % 4294967296 END; RETURN coalesce(NEW, OLD); END $$;
CREATE TABLE watched (id int PRIMARY KEY, v int) PARTITION BY RANGE (id);
CREATE TABLE low PARTITION OF watched FOR VALUES FROM (0) TO (5000);
CREATE TABLE high PARTITION OF watched DEFAULT;
INSERT INTO watched SELECT generate_series(1, 1200);
UPDATE watched SET v = 1 WHERE id % 2 = 0;
INSERT INTO before_change SELECT id, xmin FROM watched;
CREATE TRIGGER early BEFORE UPDATE OR DELETE ON watched FOR EACH ROW EXECUTE FUNCTION compare();
CREATE TRIGGER late AFTER INSERT OR UPDATE OR DELETE ON watched FOR EACH ROW EXECUTE FUNCTION compare();
CREATE CONSTRAINT TRIGGER deferred AFTER UPDATE ON watched INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION compare();
UPDATE watched SET v = 2 WHERE id > 3;
DELETE FROM watched WHERE id = 1;
UPDATE watched SET id = 6000 WHERE id = 2;
INSERT INTO watched VALUES (3), (2000) ON CONFLICT (id) DO UPDATE SET v = 3;
SELECT name, op, is_old, is_new, count(*) FROM fired GROUP BY 1, 2, 3, 4 ORDER BY 1, 2, 3, 4;

-- The xmin of a catalog row changes with the row.
CREATE TABLE catalog_version AS SELECT xmin AS version FROM pg_proc WHERE proname = 'compare';
CREATE TABLE unrelated ();
SELECT p.xmin = version, pg_typeof(p.xmin) FROM pg_proc p, catalog_version WHERE proname = 'compare';
ALTER FUNCTION compare COST 5;
SELECT p.xmin = version, age(p.xmin) < 1000000 FROM pg_proc p, catalog_version WHERE proname = 'compare';
SELECT c.xmin IS NULL, d.xmin IS NULL FROM pg_class c LEFT JOIN pg_description d ON d.objoid = c.oid WHERE c.oid = 't'::regclass;
SELECT count(*) > 0 FROM pg_attribute a, pg_namespace n, pg_type t WHERE a.attrelid = 't'::regclass AND t.oid = a.atttypid
    AND n.oid = t.typnamespace AND length(a.xmin::text || n.xmin || t.xmin) > 0;
SELECT xmin FROM pg_tables;
SELECT xmin FROM pg_replication_slots s JOIN pg_database d ON d.oid = s.datoid WHERE false;

-- Equality is all that xmin supports.
SELECT count(*) FROM t a JOIN t b ON a.xmin::text::bigint = b.xmin::text::bigint WHERE a.id = 2;
SELECT id FROM (SELECT id, xmin::text AS version FROM t) s WHERE id > 1 ORDER BY version;
SELECT id FROM (SELECT xmin AS id FROM t) s WHERE false UNION ALL SELECT NULL FROM (SELECT 1 AS id) s WHERE id < 0;
--! differs: xmin is unordered
SELECT count(*) FROM t WHERE age(xmin::xid) <= 1000000;
--! differs: xmin is unordered
SELECT count(*) FROM t WHERE CAST(CAST(xmin AS text) AS bigint) >= 3;
--! differs: xmin is unordered
SELECT max(xmin::text::bigint) IS NULL FROM t;
--! differs: xmin is unordered
SELECT id FROM t ORDER BY xmin::text::bigint DESC LIMIT 1;
--! differs: xmin is unordered
SELECT count(*) FROM (SELECT rank() OVER (ORDER BY xmin::text::bigint) FROM t) s;
CREATE VIEW versioned AS SELECT id, xmin::text::bigint AS version FROM t;
--! differs: xmin is unordered
WITH all_rows AS (SELECT 0 AS id, 0 AS version UNION ALL TABLE versioned) SELECT count(*) FROM all_rows WHERE version - 1 BETWEEN 1 AND 1e10;
--! differs: transaction IDs are unordered
SELECT pg_snapshot_xmin(pg_current_snapshot()) IS NULL;
--! differs: transaction IDs are unordered
SELECT txid_current_snapshot() IS NULL;
--! differs: transaction IDs are unordered
SELECT pg_xact_status(pg_current_xact_id());

-- The commit timestamp is ordered.
CREATE TABLE events (id text PRIMARY KEY, v int);
CREATE INDEX ON events (v);
INSERT INTO events VALUES ('b', 1), ('c', 1);
INSERT INTO events VALUES ('a', 2);
UPDATE events SET v = 3 WHERE id = 'b';
--! cairn: PostgreSQL lacks the column
SELECT id, pg_typeof(cairn_commit_timestamp),
    to_timestamp((cairn_commit_timestamp >> 12) / 1e6) BETWEEN now() - interval '1 hour' AND now() + interval '1 minute'
    FROM events ORDER BY cairn_commit_timestamp;
--! cairn: PostgreSQL lacks the column
SELECT a.id, b.id, b.cairn_commit_timestamp > a.cairn_commit_timestamp FROM events a LEFT JOIN events b ON b.v = a.v + 1 ORDER BY 1;
--! cairn: PostgreSQL lacks the column
SELECT tableoid::regclass, count(DISTINCT cairn_commit_timestamp) FROM watched GROUP BY 1 ORDER BY 2;
BEGIN;
--! cairn: PostgreSQL lacks the column
UPDATE events SET v = 4 WHERE cairn_commit_timestamp = (SELECT min(cairn_commit_timestamp) FROM events)
    RETURNING id, old.cairn_commit_timestamp IS NULL;
--! cairn: PostgreSQL lacks the column
SELECT id, cairn_commit_timestamp IS NULL FROM events ORDER BY id FOR UPDATE;
--! cairn: PostgreSQL lacks the column
MERGE INTO events USING (VALUES ('a'), ('d')) s (id) ON events.id = s.id WHEN MATCHED THEN UPDATE SET v = 6
    WHEN NOT MATCHED THEN INSERT VALUES (s.id) RETURNING s.id, old.ctid = new.ctid, old.cairn_commit_timestamp > 0;
--! cairn: the commit timestamp is not known yet
UPDATE events SET v = 5 RETURNING cairn_commit_timestamp;
ROLLBACK;
CREATE TABLE own_column AS SELECT 'own' AS cairn_commit_timestamp;
SELECT cairn_commit_timestamp FROM own_column;
--! cairn: PostgreSQL lacks the column
CREATE VIEW stamped AS SELECT id, cairn_commit_timestamp AS at FROM events;
--! cairn: PostgreSQL lacks the column
SELECT pg_get_viewdef('stamped'), (SELECT id FROM stamped ORDER BY at DESC LIMIT 1);
CREATE ROLE xmin_reader;
GRANT USAGE ON SCHEMA public TO xmin_reader;
GRANT SELECT (id, v) ON events TO xmin_reader;
SET ROLE xmin_reader;
--! cairn: PostgreSQL lacks the column
SELECT cairn_commit_timestamp FROM events;
RESET ROLE;
DROP OWNED BY xmin_reader;
DROP ROLE xmin_reader;
