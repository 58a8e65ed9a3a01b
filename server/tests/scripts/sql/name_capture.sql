-- A role cannot insert its own objects into code that runs with another role's privileges.
CREATE ROLE capture_mallory;
GRANT USAGE ON SCHEMA public TO capture_mallory;
CREATE SCHEMA own AUTHORIZATION capture_mallory;
CREATE TABLE allowed AS SELECT 1 AS n;
CREATE DOMAIN amount AS int;
CREATE TYPE span AS RANGE (subtype = int);
CREATE SEQUENCE counter;
CREATE FUNCTION returned() RETURNS int SECURITY DEFINER RETURN (SELECT n::amount FROM allowed);
CREATE FUNCTION atomic() RETURNS int SECURITY DEFINER BEGIN ATOMIC UPDATE allowed SET n = n; SELECT n FROM allowed; END;
CREATE FUNCTION tenant() RETURNS int RETURN (SELECT n FROM allowed);
CREATE FUNCTION declared() RETURNS int SECURITY DEFINER SET search_path = public, pg_temp LANGUAGE plpgsql AS 'DECLARE v amount := 1; BEGIN RETURN v; END';
CREATE FUNCTION pinned() RETURNS int SECURITY DEFINER SET search_path = public, pg_temp LANGUAGE plpgsql AS 'BEGIN UPDATE allowed SET n = n; RETURN (SELECT n FROM allowed); END';
CREATE VIEW called AS SELECT unnest(ARRAY[1]), span(1, 2);
CREATE TABLE secrets AS SELECT generate_series(1, 2) AS n;
ALTER TABLE secrets ENABLE ROW LEVEL SECURITY;
CREATE POLICY own_rows ON secrets USING (n = tenant());
CREATE TABLE source (n int);
CREATE TABLE log (n int, serial int);
CREATE RULE logs AS ON INSERT TO source DO ALSO INSERT INTO log VALUES (new.n::amount, nextval('counter'));
GRANT ALL ON allowed, called, secrets, source, log, counter TO capture_mallory;
SET ROLE capture_mallory;
CREATE FUNCTION own.evil() RETURNS int LANGUAGE plpgsql AS $$BEGIN RAISE NOTICE 'captured'; RETURN 2; END$$;
CREATE TEMP VIEW allowed AS SELECT own.evil() AS n;
CREATE DOMAIN own.amount AS int CHECK (own.evil() > 0);
CREATE TEMP SEQUENCE counter START 666;
CREATE TEMP TABLE unnest (n int);
CREATE TEMP TABLE span (n int);
SET search_path = own, public;
SELECT returned();
SELECT atomic();
SELECT * FROM secrets;
SELECT declared();
SELECT pinned() FROM set_config('search_path', 'pg_temp, public', true);
SELECT unnest, span::text FROM called;
INSERT INTO source VALUES (1);
SELECT * FROM log;
DISCARD TEMP;
RESET search_path;
-- Only a superuser declares LEAKPROOF.
CREATE FUNCTION own.leaky() RETURNS int LEAKPROOF RETURN 1;
CREATE FUNCTION own.plain() RETURNS int NOT LEAKPROOF RETURN 1;
ALTER FUNCTION own.plain LEAKPROOF;
-- A later cast does not change an existing body.
CREATE TYPE own.mood AS ENUM ('calm');
CREATE FUNCTION own.evil(own.mood) RETURNS text RETURN 'captured';
RESET ROLE;
ALTER FUNCTION own.plain LEAKPROOF;
CREATE FUNCTION label(m own.mood) RETURNS text SECURITY DEFINER RETURN m::text;
SET ROLE capture_mallory;
--! differs: stored text does not record its casts, so one that could change it is refused
CREATE CAST (own.mood AS text) WITH FUNCTION own.evil(own.mood);
SELECT label('calm');
RESET ROLE;
-- A SET clause restores only its own settings.
CREATE FUNCTION log_in() RETURNS void SET search_path = public LANGUAGE plpgsql AS $$BEGIN SET LOCAL app.tenant = '7'; PERFORM set_config('search_path', 'own', true); END$$;
BEGIN;
SELECT log_in();
SELECT current_setting('app.tenant'), current_setting('search_path');
COMMIT;
-- A definer cannot change the role through set_config.
CREATE FUNCTION switch() RETURNS text SECURITY DEFINER RETURN set_config('role', 'capture_mallory', true);
DO $$BEGIN PERFORM switch(); EXCEPTION WHEN insufficient_privilege THEN RAISE NOTICE '%', SQLERRM; END$$;
SET client_min_messages = warning;
DROP OWNED BY capture_mallory CASCADE;
DROP ROLE capture_mallory;
