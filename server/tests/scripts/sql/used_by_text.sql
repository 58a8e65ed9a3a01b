-- What rules name stays as long as they do.
CREATE TABLE t (id int, note text, other int);
CREATE TABLE log (id int, note text, spare int);
CREATE SEQUENCE counter;
CREATE FUNCTION loud(text) RETURNS text LANGUAGE sql AS 'SELECT upper($1)';
CREATE RULE logs AS ON INSERT TO t DO ALSO INSERT INTO log (id, note) VALUES (nextval('counter'), loud(NEW.note));
DROP TABLE log;
DROP SEQUENCE counter;
DROP FUNCTION loud;
ALTER TABLE log DROP note;
ALTER TABLE t DROP note;
ALTER TABLE t ALTER note TYPE varchar(9);
ALTER TABLE log DROP spare;
ALTER TABLE t RENAME other TO another;
ALTER TABLE t RENAME TO u;
INSERT INTO u VALUES (1, 'a');
SELECT * FROM log;
BEGIN;
--! differs: a rule is text, and would not follow
ALTER TABLE log RENAME TO journal;
ROLLBACK;
BEGIN;
--! differs: likewise
ALTER TABLE u RENAME note TO remark;
ROLLBACK;
BEGIN;
--! differs: likewise
ALTER FUNCTION loud RENAME TO shout;
ROLLBACK;
BEGIN;
--! differs: likewise
ALTER SCHEMA public RENAME TO elsewhere;
ROLLBACK;
-- pg_depend has rules, triggers and policies.
CREATE FUNCTION fired() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
CREATE TRIGGER fires BEFORE UPDATE OF id ON u FOR EACH ROW EXECUTE FUNCTION fired();
CREATE POLICY some_rows ON u USING (loud(note) IN (SELECT note FROM log));
SELECT classid::regclass::text, CASE refclassid WHEN 'pg_proc'::regclass THEN refobjid::regproc::text ELSE refobjid::regclass::text END, refobjsubid, deptype FROM pg_depend WHERE objid IN (SELECT oid FROM pg_trigger UNION SELECT oid FROM pg_policy UNION SELECT oid FROM pg_rewrite WHERE rulename = 'logs') ORDER BY 1, 2, 3;
DROP POLICY some_rows ON u;
DROP TABLE log CASCADE;
INSERT INTO u VALUES (2, 'b');
SELECT count(*) FROM pg_rules WHERE tablename = 'u';
-- So does what extensions have.
CREATE EXTENSION citext;
CREATE EXTENSION "uuid-ossp";
CREATE EXTENSION pg_trgm;
CREATE EXTENSION pgcrypto;
CREATE TABLE people (id uuid DEFAULT uuid_generate_v4(), other uuid DEFAULT gen_random_uuid(), mail citext, name text);
CREATE INDEX ON people USING gin (name gin_trgm_ops);
--! differs: what an extension has is no object of its own
DROP EXTENSION citext;
DROP EXTENSION pgcrypto;
DROP EXTENSION citext CASCADE;
DROP EXTENSION "uuid-ossp" CASCADE;
DROP EXTENSION pg_trgm CASCADE;
SELECT column_name, column_default FROM information_schema.columns WHERE table_name = 'people' ORDER BY ordinal_position;
-- Definitions have the names of now.
CREATE TYPE mood AS ENUM ('calm', 'wild');
CREATE TABLE moods (m mood);
CREATE INDEX wild ON moods (m) WHERE m = 'wild';
CREATE TRIGGER fires BEFORE INSERT ON moods FOR EACH ROW WHEN (NEW.m = 'calm') EXECUTE FUNCTION fired();
ALTER TYPE mood RENAME TO temper;
SELECT indexdef FROM pg_indexes WHERE indexname = 'wild';
SELECT action_condition FROM information_schema.triggers WHERE event_object_table = 'moods';
