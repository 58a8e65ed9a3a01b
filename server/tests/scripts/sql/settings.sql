-- What pg_dump, psql and drivers send.
SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', 'public', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;
SET default_tablespace = '';
SET default_table_access_method = heap;
SET extra_float_digits = 3;
SET synchronize_seqscans TO off;
SET quote_all_identifiers = off;
SET jit = off;
SET escape_string_warning = off;
SET lc_messages = 'C';
SET synchronous_commit = on;
SET random_page_cost = 4;
SET random_page_cost = 1.1;
SHOW random_page_cost;
SET seq_page_cost = -1;
SET cursor_tuple_fraction = 2;
SET seq_page_cost TO DEFAULT;
-- Notices are suppressed at this level.
DROP TABLE IF EXISTS nosuch;
COMMIT;
SET client_min_messages = error;
COMMIT;
RESET client_min_messages;
-- Values that would have no effect are rejected.
--! differs: only one value is supported
SET synchronize_seqscans = on;
--! differs: only one value is supported
SET jit = on;
--! differs: only one value is supported
SET lc_time = 'en_US.UTF-8';
--! differs: only one value is supported
SET quote_all_identifiers = on;
SET synchronous_commit = off;
SET synchronous_commit = 0;
SET synchronous_commit = sometimes;
SET synchronous_commit = yes;
SHOW synchronous_commit;
--! simple
SET client_min_messages = debug; SHOW client_min_messages; RESET client_min_messages;
SET client_min_messages = info;
SHOW client_min_messages;
RESET client_min_messages;
--! differs: only one value is supported
SELECT set_config('xmlbinary', 'hex', false);
SET default_tablespace = 'nosuch';
--! differs: the error is different
SET default_table_access_method = 'nosuch';
SET nosuch = 1;
-- Offsets with a colon or after a name count west of Greenwich. A plain number counts east.
SET timezone = '+05:30';
SHOW timezone;
SELECT '2020-01-01 00:00+00'::timestamptz;
SET timezone = 'GMT-2';
SELECT '2020-01-01 00:00+00'::timestamptz;
SET timezone = '+05';
SELECT '2020-01-01 00:00+00'::timestamptz;
RESET timezone;
-- Settings that only tune PostgreSQL's internals accept any valid value.
SET join_collapse_limit = 1;
SHOW join_collapse_limit;
SET join_collapse_limit = 0;
SET plan_cache_mode = force_generic_plan;
SET plan_cache_mode = nonsense;
SET vacuum_cost_delay = '1500us';
SHOW vacuum_cost_delay;
SET "no name".x = 1;
SET my.own = 'x';
SHOW my.own;
SET my.1 = 'x';
RESET ALL;
CREATE TABLE loaded (a int);
ALTER TABLE loaded SET UNLOGGED;
ALTER TABLE loaded SET LOGGED;
DROP TABLE loaded;
