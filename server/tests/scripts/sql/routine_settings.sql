-- The SET clause of a routine rejects invalid values.
CREATE FUNCTION f() RETURNS int LANGUAGE sql SET enable_seqscan = maybe AS 'SELECT 1';
CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT 1';
ALTER FUNCTION f() SET work_mem = 'much';
ALTER FUNCTION f() SET extra_float_digits = 9;
ALTER FUNCTION f() SET TimeZone = 'Nowhere/Land';
ALTER FUNCTION f() SET work_mem = '2MB' SET search_path = not_yet SET app.anything = 'x';
SELECT proconfig FROM pg_proc WHERE proname = 'f';

-- A value may name an object that does not exist yet.
SET client_min_messages = warning;
ALTER FUNCTION f() SET default_text_search_config = 'public.not_yet';
ALTER FUNCTION f() SET role = postgres;

-- The body is checked under the routine's own search path.
RESET client_min_messages;
CREATE SCHEMA util;
CREATE TABLE util.rates (rate int);
CREATE FUNCTION util.twice(int) RETURNS int LANGUAGE sql AS 'SELECT $1 * 2';
CREATE FUNCTION own_path(int) RETURNS bigint LANGUAGE sql SET search_path = "$user", util
    AS $$ SELECT twice($1) + count(*) FROM rates WHERE 'rates'::regclass IS NOT NULL $$;
SELECT own_path(4);
CREATE FUNCTION not_public() RETURNS bigint LANGUAGE sql SET search_path = util AS 'SELECT own_path(4)';
SET client_min_messages = warning;
DROP SCHEMA util CASCADE;
