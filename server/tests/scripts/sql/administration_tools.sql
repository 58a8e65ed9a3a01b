-- Functions, settings and catalog columns that administration tools use.
SELECT name, setting, vartype FROM pg_show_all_settings() WHERE name = 'bytea_output';
SELECT count(*) = (SELECT count(*) FROM pg_settings) FROM pg_show_all_settings();
SELECT CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() ELSE false END;
SELECT pg_is_wal_replay_paused();
SELECT pg_get_wal_replay_pause_state();
SET tcp_keepalives_idle TO '2min';
SET tcp_user_timeout TO '20s';
SET tcp_keepalives_count = 7;
SET tcp_keepalives_interval = -1;
SHOW tcp_keepalives_idle;
SELECT name, setting, unit FROM pg_settings WHERE name IN ('tcp_keepalives_count', 'tcp_user_timeout') ORDER BY 1;
-- Sequences.
CREATE SEQUENCE ticket START 5;
CREATE TABLE person (gone int, id int CONSTRAINT key PRIMARY KEY, "Name" text DEFAULT 'x');
ALTER TABLE person DROP gone;
SELECT pg_sequence_last_value('ticket'), * FROM pg_get_sequence_data('ticket');
SELECT nextval('ticket'), nextval('ticket');
SELECT pg_sequence_last_value(seqrelid), last_value, is_called FROM pg_sequence, pg_get_sequence_data(seqrelid);
BEGIN;
ALTER SEQUENCE ticket RESTART 50;
SELECT pg_sequence_last_value('ticket'), * FROM pg_get_sequence_data('ticket');
ROLLBACK;
SELECT pg_sequence_last_value(NULL), * FROM pg_get_sequence_data('person');
CREATE ROLE ticket_user;
GRANT USAGE ON SCHEMA public TO ticket_user;
SET ROLE ticket_user;
SELECT pg_sequence_last_value('ticket'), * FROM pg_get_sequence_data('ticket');
RESET ROLE;
GRANT USAGE ON ticket TO ticket_user;
SET ROLE ticket_user;
SELECT pg_sequence_last_value('ticket'), * FROM pg_get_sequence_data('ticket');
RESET ROLE;
DROP OWNED BY ticket_user;
DROP ROLE ticket_user;
-- The origins of the columns of views.
CREATE TABLE letter (id int, person int REFERENCES person);
CREATE VIEW names AS SELECT "Name", id, id + 1 AS next, id::text AS label FROM person;
CREATE VIEW joined AS SELECT id, l.person, n."Name" FROM letter l JOIN names n USING (id);
CREATE VIEW merged AS SELECT id, person FROM letter FULL JOIN person USING (id);
CREATE VIEW nested AS WITH l AS (SELECT person, id FROM letter) SELECT s.* FROM l, LATERAL (SELECT l.id, 1 AS one) s;
CREATE VIEW united AS SELECT id FROM person UNION SELECT id FROM letter;
CREATE MATERIALIZED VIEW counts AS SELECT person, count(*) FROM letter GROUP BY person;
SELECT c.relname, a.attname, m[2]::oid::regclass, m[3]
FROM pg_rewrite r JOIN pg_class c ON c.oid = ev_class AND c.relnamespace = 'public'::regnamespace,
  regexp_matches(regexp_replace(ev_action, '.*:targetList', ''), ':resno (\d+) [^{]*:resorigtbl (\d+) :resorigcol (\d+)', 'g') m
  JOIN LATERAL (SELECT attname FROM pg_attribute WHERE attrelid = c.oid AND attnum = m[1]::int) a ON true
ORDER BY 1, 2;
-- Object addresses.
CREATE DOMAIN positive AS int CONSTRAINT above CHECK (VALUE > 0);
CREATE DOMAIN small AS positive;
CREATE FUNCTION pick(int, text, small[]) RETURNS int LANGUAGE sql RETURN 1;
CREATE POLICY own ON person USING (true);
SELECT pg_basetype('small'), pg_basetype('small[]'), pg_basetype('text'), pg_basetype(1), pg_basetype('person');
SELECT typname FROM pg_type WHERE pg_basetype(oid) IS NULL OR (pg_basetype(oid) <> oid) <> (typtype = 'd');
SELECT DISTINCT o.* FROM pg_depend, pg_identify_object(classid, objid, objsubid) o
WHERE (refclassid, refobjid) = ('pg_class'::regclass, 'person'::regclass)
  AND identity !~ 'toast|RI_Constraint' ORDER BY 4, 1;
SELECT o.* FROM (VALUES ('pg_class'::regclass, 'person'::regclass::oid, 3), ('pg_class', 'person'::regclass, 9),
  ('pg_class', 'key'::regclass, 0), ('pg_class', 'counts'::regclass, 0), ('pg_class', 1, 0), ('pg_proc', 'pick'::regproc, 0),
  ('pg_type', 'small[]'::regtype, 0), ('pg_type', 'bool'::regtype, 0), ('pg_namespace', 'public'::regnamespace, 0),
  ('pg_collation', 950, 0), ('pg_operator', '+(int,int)'::regoperator, 0), ('pg_ts_config', 'simple'::regconfig, 0),
  ('pg_constraint', (SELECT oid FROM pg_constraint WHERE conname = 'above'), 0)) v (c, i, s), pg_identify_object(c, i, s) o;
-- Catalog columns that pgAdmin shows.
CREATE TYPE mood AS ENUM ('sad', 'ok');
CREATE EXTENSION btree_gist;
CREATE TABLE stay (mood mood, room varchar, days daterange, EXCLUDE USING gist (room WITH =, days WITH &&));
INSERT INTO stay SELECT 'ok' FROM generate_series(1, 5);
ANALYZE stay;
SELECT most_common_vals::text FROM pg_stats WHERE tablename = 'stay' AND attname = 'mood';
SELECT conexclop::regoperator[] FROM pg_constraint WHERE conrelid = 'stay'::regclass;
CREATE FUNCTION greet(a int, b int DEFAULT 2, c text DEFAULT 'hi') RETURNS int LANGUAGE sql RETURN 1;
SELECT pg_get_expr(proargdefaults, 0) FROM pg_proc WHERE proname = 'greet';
SELECT pg_get_ruledef(oid), pg_get_ruledef(oid, true) FROM pg_rewrite WHERE ev_class = 'names'::regclass;
SELECT rulename FROM pg_rewrite WHERE ev_class IN ('pg_views'::regclass, 'pg_class'::regclass);
SELECT lanname, proname, typname FROM pg_language JOIN pg_proc p ON p.oid = lanplcallfoid JOIN pg_type t ON t.oid = prorettype;
SELECT conname, deptype FROM pg_depend JOIN pg_constraint c ON c.oid = objid WHERE refobjid = 'positive'::regtype;
-- The options of EXPLAIN.
CREATE FUNCTION explained(options text, query text DEFAULT 'SELECT * FROM person') RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE plan json; BEGIN EXECUTE format('EXPLAIN (FORMAT JSON, %s) %s', options, query) INTO plan; RETURN plan -> 0; END $$;
INSERT INTO person SELECT g, repeat('x', 100) FROM generate_series(1, 100) g;
SET enable_hashjoin = off;
SET work_mem = '1MB';
SELECT explained('SETTINGS') -> 'Settings';
SELECT jsonb_object_keys(explained('SUMMARY, MEMORY, BUFFERS off'));
SELECT explained('ANALYZE, BUFFERS, WAL') ?& '{Plan,Planning Time,Execution Time}';
SELECT explained('ANALYZE, BUFFERS off, TIMING off, SERIALIZE') -> 'Serialization';
SELECT explained('ANALYZE, BUFFERS off, TIMING off, SERIALIZE BINARY') -> 'Serialization';
SELECT explained('GENERIC_PLAN', 'SELECT * FROM person WHERE id = $1') -> 'Plan' ->> 'Index Name';
EXPLAIN (GENERIC_PLAN, COSTS off, SETTINGS) SELECT * FROM person WHERE id = $1;
EXPLAIN (GENERIC_PLAN, ANALYZE) SELECT 1;
EXPLAIN (WAL) SELECT 1;
EXPLAIN (SERIALIZE) SELECT 1;
EXPLAIN (ANALYZE, SERIALIZE other) SELECT 1;
-- The server log, without a logging collector.
SELECT setting FROM pg_show_all_settings() WHERE name = 'log_destination';
SELECT pg_current_logfile() IS NULL, pg_current_logfile('csvlog') IS NULL, pg_current_logfile(NULL) IS NULL;
SELECT pg_current_logfile('other');
SELECT pg_stat_file(pg_current_logfile()), (pg_stat_file(pg_current_logfile(), true)).size;
SELECT * FROM pg_stat_file(pg_current_logfile());
CREATE VIEW log_file AS SELECT bytes, isdir, ordinality FROM pg_stat_file(pg_current_logfile()) WITH ORDINALITY f (bytes);
TABLE log_file;
--! differs: SQL has no access to the server's files
SELECT isdir FROM pg_stat_file('.');
SET ROLE pg_monitor;
SELECT pg_current_logfile() IS NULL;
SELECT pg_stat_file(NULL);
SET ROLE pg_read_all_data;
SELECT pg_current_logfile();
RESET ROLE;
