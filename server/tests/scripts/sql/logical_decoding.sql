-- The SQL functions that read a replication slot, with the test_decoding plugin.

CREATE DOMAIN price AS numeric(5, 2);
CREATE TYPE "Mo od" AS ENUM ('ok');
CREATE TABLE "T t" (
    id int PRIMARY KEY, "select" varchar(5), b bool, bits bit(3), p price, m "Mo od", ms "Mo od"[],
    f float8, by bytea, c char(3), ts timestamp(3), g int GENERATED ALWAYS AS (id * 2) STORED);
CREATE TABLE keyless (a int, b text);
CREATE TABLE whole (a int, b text);
ALTER TABLE whole REPLICA IDENTITY FULL;
CREATE VIEW pending AS
    SELECT data FROM pg_logical_slot_peek_changes('decoding', NULL, NULL, 'include-xids', '0', 'skip-empty-xacts', '1');
SELECT pg_get_viewdef('pending');
SELECT slot_name FROM pg_create_logical_replication_slot(plugin => 'test_decoding', slot_name => 'decoding');
SELECT plugin, temporary, active FROM pg_replication_slots WHERE slot_name = 'decoding';

INSERT INTO "T t" VALUES (1, 'it''s\', true, '101', 1.5, 'ok', '{ok}', 'NaN', '\x01', 'a', '2020-01-02 03:04');
UPDATE "T t" SET id = 2, b = NULL;
UPDATE "T t" SET b = false;
DELETE FROM "T t";
--! simple
INSERT INTO keyless VALUES (1, NULL); UPDATE keyless SET a = 2; DELETE FROM keyless;
--! simple
INSERT INTO whole VALUES (1, NULL); UPDATE whole SET a = 2; DELETE FROM whole;
TRUNCATE keyless, whole RESTART IDENTITY CASCADE;
TRUNCATE keyless;
SELECT pg_logical_emit_message(true, 'prefix', 'content') IS NULL;
TABLE pending;

-- A row limit ends the result with a whole transaction, and only get consumes it.
SELECT count(*) FROM pg_logical_slot_peek_changes('decoding', NULL, 4, 'skip-empty-xacts', '1');
SELECT count(*) FROM pg_logical_slot_get_changes('decoding', NULL, 4, 'skip-empty-xacts', '1');
SELECT left(data, 40) FROM pending LIMIT 2;
-- The call consumes all its rows, whatever the query reads, and a rollback does not undo that.
BEGIN;
SELECT left(data, 5) FROM pg_logical_slot_get_changes('decoding', NULL, NULL, 'skip-empty-xacts', '1') LIMIT 1;
ROLLBACK;
TABLE pending;

-- The position of a commit selects its transaction, and moves the slot past it.
INSERT INTO keyless VALUES (1, 'one');
INSERT INTO keyless VALUES (2, 'two');
INSERT INTO keyless VALUES (3, 'three');
CREATE TEMP TABLE seen AS
    SELECT * FROM pg_logical_slot_peek_changes('decoding', NULL, NULL, 'skip-empty-xacts', '1') WITH ORDINALITY;
SELECT count(*), count(DISTINCT xid::text), bool_and(data LIKE '% ' || xid) FILTER (WHERE data NOT LIKE 'table%') FROM seen;
SELECT data FROM pg_logical_slot_get_changes(
    'decoding', (SELECT lsn FROM seen WHERE ordinality = 3), NULL, VARIADIC '{include-xids,0,skip-empty-xacts,1}');
SELECT slot_name, end_lsn = (SELECT lsn FROM seen WHERE ordinality = 6)
    FROM pg_replication_slot_advance(upto_lsn => (SELECT lsn FROM seen WHERE ordinality = 6), slot_name => 'decoding');
COPY (SELECT data FROM pg_logical_slot_peek_binary_changes('decoding', NULL, 1, 'include-xids', '0', 'skip-empty-xacts', '1')) TO STDOUT;
SELECT count(*) FROM pg_logical_slot_peek_changes('decoding', '0/1', NULL);
SELECT count(*) FROM pg_logical_slot_peek_changes(
    slot_name => 'decoding', upto_lsn => NULL, upto_nchanges => 0, VARIADIC options => '{skip-empty-xacts,1}');

-- A transaction does not see its own changes.
BEGIN;
INSERT INTO keyless SELECT generate_series(1, 3000);
SELECT count(*) FROM pending;
COMMIT;
SET work_mem = '64kB';
SELECT count(*) FROM pg_logical_slot_get_binary_changes('decoding', NULL, NULL, 'skip-empty-xacts', '1');

SELECT * FROM pg_logical_slot_peek_changes(NULL, NULL, NULL);
SELECT * FROM pg_logical_slot_peek_changes('missing', NULL, NULL);
SELECT * FROM pg_logical_slot_peek_changes('decoding', NULL, NULL, VARIADIC NULL::text[]);
SELECT * FROM pg_logical_slot_peek_changes('decoding', NULL, NULL, 'a');
SELECT * FROM pg_logical_slot_peek_changes('decoding', NULL, NULL, 'a', NULL);
SELECT * FROM pg_logical_slot_peek_changes('decoding', NULL, NULL, VARIADIC '{{a,b}}');
SELECT * FROM pg_logical_slot_peek_changes('decoding', NULL, NULL, 'a', 1);
SELECT * FROM pg_logical_slot_peek_changes('decoding', NULL, NULL, 'a', 'b');
SELECT * FROM pg_logical_slot_peek_changes('decoding', NULL, NULL, 'include-xids', 'b');
SELECT * FROM pg_logical_slot_get_changes('decoding', NULL, NULL, 'force-binary', '1');
SELECT pg_replication_slot_advance('decoding', '0/0');
SELECT pg_create_logical_replication_slot('other', 'test_decoding', temporary => true, failover => true);

-- A view does not lend its owner's attribute.
CREATE ROLE decoding_reader;
GRANT USAGE ON SCHEMA public TO decoding_reader;
GRANT SELECT ON pending TO decoding_reader;
SET ROLE decoding_reader;
TABLE pending;
RESET ROLE;
ALTER ROLE decoding_reader REPLICATION;
SET ROLE decoding_reader;
TABLE pending;
RESET ROLE;
DROP OWNED BY decoding_reader;
DROP ROLE decoding_reader;
SELECT pg_drop_replication_slot('decoding');
