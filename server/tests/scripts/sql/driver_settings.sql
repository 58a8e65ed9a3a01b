-- Settings that drivers send when they connect, spelled as the drivers spell them.
SET client_encoding = 'utf-8';
SHOW client_encoding;
SET client_encoding TO unicode;
SHOW client_encoding;
--! differs: nonexistent and unsupported encodings get the same error
SET client_encoding = 'no such';
SET NAMES 'utf8';
SHOW client_encoding;
SET client_encoding = sql_ascii;
SHOW client_encoding;
SELECT pg_client_encoding(), 'ä';
RESET client_encoding;
-- Other encodings. This file is UTF-8, and each of its bytes is one character in those encodings.
SELECT e, md5(convert_from(decode(string_agg(to_hex(b), '' ORDER BY b), 'hex'), e)), bool_and(convert_to(convert_from(decode(to_hex(b), 'hex'), e), e) = decode(to_hex(b), 'hex'))
  FROM unnest('{latin1,ISO-8859-15,win1252}'::name[]) e, generate_series(16, 255) b WHERE b NOT IN (129, 141, 143, 144, 157) GROUP BY e ORDER BY e;
SELECT convert_from('\x81', 'WIN1252');
SELECT convert_to('¤', 'LATIN9');
SELECT pg_char_to_encoding('latin9'), pg_encoding_to_char(24);
CREATE TABLE spoken (id int PRIMARY KEY, t text);
SET client_encoding = 'latin-1';
SHOW client_encoding;
INSERT INTO spoken VALUES (1, 'ä') RETURNING t AS "ö", length(t);
COPY spoken FROM STDIN;
2	éé
\.
COPY spoken TO STDOUT (FORMAT csv, HEADER);
SELECT 'ä', "ü";
SELECT chr(8364);
UPDATE spoken SET t = chr(8364) WHERE id = 1 RETURNING t;
COPY (SELECT chr(8364)) TO STDOUT;
BEGIN;
SET client_encoding = utf8;
SELECT * FROM spoken ORDER BY id;
ROLLBACK;
SELECT * FROM spoken ORDER BY id;
RESET client_encoding;
SELECT set_config('jit', 'off', false), set_config('statement_timeout', '5s', false);
SHOW statement_timeout;
RESET statement_timeout;
SELECT set_config('search_path', '"$user", public', false);
SHOW search_path;
SET search_path TO public, pg_catalog;
SHOW search_path;
SELECT set_config('search_path', 'public,"Other"', true);
RESET search_path;
SET application_name = 'driver';
SELECT current_setting('application_name'), current_setting('nosuch.nosuch', true) IS NULL;
SET SESSION CHARACTERISTICS AS TRANSACTION READ WRITE;
SET intervalstyle = iso_8601;
SELECT '1 day 2 hours'::interval;
RESET intervalstyle;
-- Application-defined settings.
SET app.who = 'ann';
SHOW app.who;
BEGIN;
SELECT set_config('app.who', 'ben', true), set_config('app.tenant', '7', true);
SELECT current_setting('app.who'), current_setting('app.tenant');
COMMIT;
SELECT current_setting('app.who'), current_setting('app.tenant') = '';
RESET app.who;
SELECT current_setting('app.who') = '';
SELECT current_setting('app.other');
SET plan_cache_mode = auto;
SET enable_seqscan = on;
SET work_mem = '4MB';
SET geqo = on;
SET constraint_exclusion = partition;
UNLISTEN *;
UNLISTEN somebody;
SET DateStyle = 'ISO';
SHOW DateStyle;
