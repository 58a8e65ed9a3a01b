-- cairn_internal: inspecting the contents of the store.
CREATE TABLE orchard (name text, n int, price numeric(5,2), PRIMARY KEY (name));
CREATE UNIQUE INDEX orchard_n ON orchard (n);
CREATE TABLE sack (word text, flags boolean[]);
INSERT INTO orchard VALUES ('apple', 1, 1.50), ('pear, green', 2, NULL);
UPDATE orchard SET price = 2 WHERE name = 'apple';
DELETE FROM orchard WHERE n = 2;
INSERT INTO sack VALUES ('say "x"', '{t,NULL}');

-- Versions of rows and index entries, newest first.
--! cairn: PostgreSQL has no such table
SELECT index_name, key, row, superseded_at IS NOT NULL AS past, deleted FROM cairn_internal.versions
  WHERE table_name = 'orchard' ORDER BY index_name, key, committed_at DESC;
--! cairn: PostgreSQL has no such table
SELECT row FROM cairn_internal.versions WHERE table_name = 'orchard' AND index_name = 'orchard_pkey' AND key = '"pear, green"' AND NOT deleted;
--! cairn: PostgreSQL has no such table
SELECT key, row FROM cairn_internal.versions WHERE table_name = 'orchard' AND key = '7';
--! cairn: PostgreSQL has no such table
SELECT index_name, row FROM cairn_internal.versions WHERE table_name = 'sack';

-- Row and table locks of other sessions.
--! session other
BEGIN;
UPDATE orchard SET price = 3 WHERE name = 'apple';
--! session main
--! cairn: PostgreSQL has no such table
SELECT table_name, index_name, key, mode, granted, in_store FROM cairn_internal.locks WHERE table_name = 'orchard' ORDER BY key;
--! session other
ROLLBACK;
--! session main

-- Table definitions, including earlier versions.
ALTER TABLE sack ADD COLUMN n int NOT NULL DEFAULT 3;
DROP TABLE orchard;
--! cairn: PostgreSQL has no such table
SELECT name, kind, valid_until IS NULL AS valid, dropped, closed_timestamp, definition FROM cairn_internal.descriptors
  WHERE name IN ('sack', 'orchard') ORDER BY name, valid_from;
--! cairn: PostgreSQL has no such table
SELECT key, row FROM cairn_internal.versions WHERE table_name = 'orchard' AND index_name = 'orchard_pkey' AND NOT deleted ORDER BY committed_at;

--! cairn: PostgreSQL has no such table
SELECT range_id, start_key, end_key, node_id, replica_id, lease_replica_id, closed_timestamp, applied_index <= last_log_index AS ok FROM cairn_internal.ranges;
--! cairn: PostgreSQL has no such table
SELECT * FROM cairn_internal.replicas;
--! cairn: PostgreSQL has no such table
SELECT table_name, description FROM cairn_internal.tables ORDER BY table_name;
--! cairn: PostgreSQL has no such schema
SELECT * FROM cairn_internal.nothing;

-- These relations are not listed as user tables.
SELECT count(*) FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE nspname = 'cairn_internal';
SELECT count(*) FROM information_schema.tables WHERE table_schema = 'cairn_internal';
