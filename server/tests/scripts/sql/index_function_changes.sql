-- The entries of an index must be computed again as they were at first, so the function of an index
-- has one meaning for all roles and at all times.
CREATE TABLE t (id int PRIMARY KEY, x varchar);
INSERT INTO t VALUES (1, 'A'), (2, 'B');
SET enable_seqscan = off;

-- A new overload.
CREATE FUNCTION folded(x varchar) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN lower(x); END';
CREATE INDEX t_folded ON t (folded(x));
CREATE FUNCTION lower(x int) RETURNS int LANGUAGE sql AS 'SELECT x';
BEGIN;
--! differs: the index would call it from now on
CREATE FUNCTION lower(x varchar) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT x';
ROLLBACK;
ALTER FUNCTION folded RENAME TO lowered;
DROP INDEX t_folded;

-- Names of schemas and types.
CREATE SCHEMA util;
CREATE DOMAIN short AS text CHECK (length(VALUE) < 5);
CREATE FUNCTION util.twice(x text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT x || x';
CREATE FUNCTION doubled(x text) RETURNS text IMMUTABLE LANGUAGE plpgsql
    AS 'DECLARE y public.short := x; BEGIN RETURN util.twice(y); END';
CREATE INDEX t_doubled ON t (doubled(x));
BEGIN;
--! differs: rows could no longer be deleted
ALTER SCHEMA util RENAME TO tools;
ROLLBACK;
BEGIN;
--! differs: rows could no longer be deleted
DROP DOMAIN short;
ROLLBACK;
COMMENT ON DOMAIN short IS 'short';
ALTER DOMAIN short SET DEFAULT '';
GRANT USAGE ON SCHEMA util TO PUBLIC;
DROP INDEX t_doubled;

-- Labels can be added unless the function would notice.
CREATE TYPE size AS ENUM ('s', 'm');
CREATE FUNCTION label(x size) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT x::text';
CREATE TABLE shirt (x size);
CREATE INDEX ON shirt (label(x));
ALTER TYPE size ADD VALUE 'l';
BEGIN;
--! differs: the entries have the old label
ALTER TYPE size RENAME VALUE 's' TO 'small';
ROLLBACK;
CREATE FUNCTION as_size(x text) RETURNS size IMMUTABLE LANGUAGE plpgsql
    AS 'BEGIN RETURN x::public.size; EXCEPTION WHEN OTHERS THEN RETURN NULL; END';
CREATE INDEX t_size ON t (as_size(x));
BEGIN;
--! differs: the entry of an existing row would change
ALTER TYPE size ADD VALUE 'A';
ROLLBACK;
DROP INDEX t_size;

CREATE TYPE pair AS (a text, b int);
CREATE FUNCTION printed(x text) RETURNS text IMMUTABLE LANGUAGE plpgsql
    AS 'DECLARE p public.pair; BEGIN p.a := x; RETURN p::text; END';
CREATE INDEX t_printed ON t (printed(x));
BEGIN;
--! differs: the entries of existing rows would change
ALTER TYPE pair ADD ATTRIBUTE c int;
ROLLBACK;
DROP INDEX t_printed;

-- The writer's privileges and temporary tables do not affect names.
CREATE SCHEMA private;
CREATE FUNCTION private.step(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1 + 1; END';
CREATE FUNCTION public.step(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1 + 100; END';
CREATE FUNCTION next(int) RETURNS int IMMUTABLE LANGUAGE plpgsql SET search_path = private, public
    AS 'BEGIN RETURN step($1::text::short::int); END';
CREATE INDEX t_next ON t (next(id));
CREATE ROLE index_function_writer;
GRANT ALL ON t TO index_function_writer;
GRANT USAGE ON SCHEMA public TO index_function_writer;
CREATE TEMP TABLE short (a int);
SET ROLE index_function_writer;
DELETE FROM t WHERE id = 1;
RESET ROLE;
DROP TABLE short;
SELECT id FROM t WHERE next(id) < 1000;
DROP OWNED BY index_function_writer;
DROP ROLE index_function_writer;

-- The clock and the call stack.
CREATE FUNCTION moment(x text) RETURNS timestamptz IMMUTABLE LANGUAGE plpgsql
    AS 'BEGIN RETURN x::timestamptz; EXCEPTION WHEN OTHERS THEN RETURN NULL; END';
CREATE INDEX t_moment ON t (moment(x));
BEGIN;
--! differs: the entry could not be computed again
INSERT INTO t VALUES (3, 'tomorrow');
ROLLBACK;
CREATE FUNCTION caller(x text) RETURNS text IMMUTABLE LANGUAGE plpgsql
    AS 'BEGIN GET DIAGNOSTICS x = PG_CONTEXT; RETURN x; END';
--! differs: the result depends on the names of functions
CREATE INDEX ON t (caller(x));
RESET enable_seqscan;

-- An index does not change what a query returns under other settings.
CREATE TABLE event (at timestamptz, note text);
CREATE FUNCTION by_into(x timestamptz) RETURNS date IMMUTABLE LANGUAGE plpgsql
    AS 'DECLARE d date; BEGIN SELECT x INTO d; RETURN d; END';
CREATE FUNCTION by_foreach(x timestamptz) RETURNS date IMMUTABLE LANGUAGE plpgsql
    AS 'DECLARE d date; BEGIN FOREACH d IN ARRAY ARRAY[x] LOOP END LOOP; RETURN d; END';
CREATE FUNCTION by_raise(x timestamptz) RETURNS text IMMUTABLE LANGUAGE plpgsql
    AS $$ BEGIN RAISE '%', x; EXCEPTION WHEN OTHERS THEN RETURN SQLERRM; END $$;
CREATE FUNCTION by_aggregate(x timestamptz) RETURNS text IMMUTABLE LANGUAGE sql
    AS 'SELECT json_agg(x)::text';
CREATE FUNCTION stems(x text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN to_tsvector(x); END';
CREATE FUNCTION public.mark(text) RETURNS text IMMUTABLE LANGUAGE sql AS $$ SELECT 'public' $$;
CREATE FUNCTION util.mark(text) RETURNS text IMMUTABLE LANGUAGE sql AS $$ SELECT 'util' $$;
CREATE FUNCTION marked(x text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN mark(x); END';
CREATE INDEX ON event (by_into(at), by_foreach(at), by_raise(at), by_aggregate(at), stems(note), marked(note));
INSERT INTO event VALUES ('2020-01-01 23:00+00', 'running');
SET timezone = 'Asia/Tokyo';
SET default_text_search_config = simple;
SET search_path = util, public;
SELECT by_into(at), by_foreach(at), by_raise(at), by_aggregate(at), stems(note), marked(note) FROM event;

SET client_min_messages = warning;
DROP SCHEMA util, private CASCADE;
