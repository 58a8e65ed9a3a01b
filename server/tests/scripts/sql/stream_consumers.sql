-- Statements that consumers of change streams and transaction managers send.
CREATE TABLE item (id int PRIMARY KEY, n int);
CREATE PUBLICATION items FOR TABLE item;
CREATE FUNCTION announce() RETURNS event_trigger LANGUAGE plpgsql AS $$
    BEGIN PERFORM pg_logical_emit_message(true, 'ddl', tg_tag); END $$;
CREATE VIEW pending AS SELECT lsn, chr(get_byte(data, 0)) AS kind, data, ordinality
    FROM pg_logical_slot_peek_binary_changes('consumer', NULL, NULL,
        'proto_version', '1', 'publication_names', 'items', 'messages', 'true') WITH ORDINALITY;
CREATE EVENT TRIGGER announce ON ddl_command_end EXECUTE FUNCTION announce();
SELECT slot_name FROM pg_create_logical_replication_slot('consumer', 'pgoutput');

-- Zero sends schema changes as messages from an event trigger.
BEGIN;
INSERT INTO item VALUES (2, 0), (1, 0);
CREATE TABLE other (id int);
ALTER TABLE item ADD note text;
UPDATE item SET n = 1 WHERE id = 2;
CREATE INDEX ON item (n);
COMMIT;
DROP EVENT TRIGGER announce;
SELECT string_agg(CASE kind WHEN 'M' THEN encode(substr(data, 19), 'escape') ELSE kind END, ', ' ORDER BY ordinality)
    FROM pending WHERE kind <> 'R';

-- dlt keeps the version of a row with the highest LSN, which it stores as a bigint.
SELECT (max(lsn) - '0/0')::bigint > 0 AS fits FROM pending;
SELECT bool_and(rises) FROM (SELECT lsn > lag(lsn) OVER (ORDER BY ordinality) AS rises FROM pending WHERE kind IN ('I', 'U')) changes;
SELECT count(pg_drop_replication_slot(slot_name)) FROM pg_replication_slots WHERE slot_name = 'consumer';

-- Transaction managers look for prepared transactions when they recover.
SELECT count(*) FROM (SELECT gid, prepared, owner, database FROM pg_prepared_xacts) prepared;

-- Zero lists the columns of a key with an aggregate of the outer query in a set-returning function.
SELECT ARRAY(SELECT json_object_keys(json_strip_nulls(json_object_agg(DISTINCT name, place ORDER BY place)))) AS names
    FROM (VALUES (1, 'a', 2), (1, 'b', 1), (1, 'b', 1), (1, 'c', NULL)) v (id, name, place) GROUP BY id;
