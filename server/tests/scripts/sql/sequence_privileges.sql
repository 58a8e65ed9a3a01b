-- A sequence's value is the latest key of its table, so reading it needs a privilege.
CREATE ROLE sequence_reader;
CREATE SEQUENCE s;
SELECT setval('s', 77);
CREATE VIEW v AS SELECT last_value, is_called FROM s;
GRANT USAGE ON SCHEMA public TO sequence_reader;
GRANT SELECT ON v TO sequence_reader;
SET ROLE sequence_reader;
SELECT last_value FROM pg_sequences;
SELECT last_value FROM s;
TABLE v;
DO $$BEGIN PERFORM cairn_sequence_position('s'); RAISE 'allowed'; EXCEPTION WHEN undefined_function OR insufficient_privilege THEN END$$;
RESET ROLE;
GRANT USAGE ON s TO sequence_reader;
SET ROLE sequence_reader;
SELECT last_value FROM pg_sequences;
RESET ROLE;
DROP OWNED BY sequence_reader;
DROP ROLE sequence_reader;
