-- The wal2json plugin. The reference server lacks it, so only Cairn runs the statements that need it.
-- The recorded changes equal those of wal2json 2.5, except for the warning's text and for
-- numeric-data-types-as-string, which that version lacks.

CREATE DOMAIN price AS numeric(5, 2);
CREATE TYPE "Mo od" AS ENUM ('ok');
CREATE TABLE "a.b, c" (id int PRIMARY KEY, v varchar(5) NOT NULL, b bool, p price, m "Mo od", ms "Mo od"[], f float8, by bytea);
CREATE TABLE keyless (a int);
CREATE TABLE whole (a numeric, b text);
ALTER TABLE whole REPLICA IDENTITY FULL;
CREATE FUNCTION peek(VARIADIC options text[]) RETURNS SETOF text LANGUAGE sql AS $$
    SELECT regexp_replace(data, '("(xid|timestamp|lsn|nextlsn)": ?)("[^"]+"|\d+)', '\1?', 'g')
    FROM pg_logical_slot_peek_changes('json', NULL, NULL, VARIADIC options) $$;
--! cairn: wal2json
SELECT slot_name FROM pg_create_logical_replication_slot('json', 'wal2json');

BEGIN;
INSERT INTO "a.b, c" VALUES (1, E'"\\\n', true, 1.5, 'ok', '{ok}', 'NaN', '\x01');
UPDATE "a.b, c" SET id = 2, f = 1e20;
DELETE FROM "a.b, c";
COMMIT;
BEGIN;
INSERT INTO whole VALUES (1.50, NULL);
UPDATE whole SET a = '-Infinity';
DELETE FROM whole;
COMMIT;
BEGIN;
INSERT INTO keyless VALUES (1);
DELETE FROM keyless;
TRUNCATE keyless, whole;
COMMIT;
SELECT pg_logical_emit_message(false, 'alone', 'one') IS NULL;
SELECT pg_logical_emit_message(true, 'inside', 'two') IS NULL;

--! cairn: wal2json
SELECT peek('format-version', '1');
--! cairn: wal2json
SELECT peek('format-version', '2');
--! cairn: wal2json
SELECT peek('pretty-print', 'on', 'add-tables', '*.whole', 'include-xids', 'on', 'include-timestamp', 'on', 'include-lsn', 'on');
--! cairn: wal2json
SELECT peek('pretty-print', 'on', 'write-in-chunks', 'on', 'actions', 'update', 'include-pk', 'on', 'include-typmod', 'off', 'include-not-null', 'on', 'include-column-positions', 'on', 'filter-tables', 'public.keyless');
--! cairn: wal2json
SELECT peek('write-in-chunks', 'on', 'add-tables', 'public.whole', 'include-types', 'off', 'include-type-oids', 'on', 'include-schemas', 'off', 'add-msg-prefixes', 'inside');
--! cairn: wal2json
SELECT peek('format-version', '2', 'add-tables', 'public.a\.b\,\ c , other.*', 'include-transaction', 'False', 'include-types', 'off', 'include-pk', 'on', 'include-not-null', 'on', 'include-column-positions', 'on', 'filter-msg-prefixes', 'alone,inside');
--! cairn: wal2json
SELECT peek('format-version', '2', 'add-tables', 'public.whole', 'actions', 'delete, truncate', 'include-xids', 'on', 'include-timestamp', 'on', 'include-lsn', 'on', 'include-type-oids', 'on', 'include-pk', 'on');
--! cairn: wal2json
SELECT peek('format-version', '2', 'add-tables', 'public.whole', 'actions', 'update', 'include-transaction', 'off', 'numeric-data-types-as-string', 'on');

--! cairn: wal2json
SELECT peek('format-version', '3');
--! cairn: wal2json
SELECT peek('include-default', 'on');
--! cairn: wal2json
SELECT peek('add-tables', 'whole');
--! cairn: wal2json
SELECT peek('actions', 'merge');
--! cairn: wal2json
SELECT peek('color', 'red');
--! cairn: wal2json
SELECT pg_drop_replication_slot('json');
