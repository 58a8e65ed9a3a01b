CREATE EXTENSION hstore;
SET work_mem = '64kB';
CREATE TYPE pair AS (id int, label text);
CREATE TYPE wrapper AS (content pair);
CREATE TABLE t (id int PRIMARY KEY, label text);
INSERT INTO t VALUES (1, 'one');

-- A whole row that was stored before a field was renamed.
CREATE TABLE renamed (id int, old_label text);
INSERT INTO renamed VALUES (2, 'two');
CREATE TABLE archive AS SELECT renamed AS item FROM renamed;
ALTER TABLE renamed RENAME old_label TO new_label;

-- Producers
CREATE FUNCTION sql_record() RETURNS record LANGUAGE sql AS 'TABLE t';
CREATE FUNCTION sql_records() RETURNS SETOF record LANGUAGE sql AS 'TABLE t';
CREATE FUNCTION sql_named() RETURNS record LANGUAGE sql AS $$ SELECT '(3,three)'::pair $$;
CREATE FUNCTION sql_outputs(OUT id int, OUT text) LANGUAGE sql AS 'TABLE t';
CREATE FUNCTION sql_output(OUT result pair) LANGUAGE sql AS 'TABLE t';
CREATE FUNCTION sql_table() RETURNS TABLE (id int, title text) LANGUAGE sql AS 'TABLE t';
CREATE FUNCTION sql_pairs() RETURNS TABLE (result pair) LANGUAGE sql STABLE
    AS 'SELECT (id, label)::pair FROM t';
CREATE FUNCTION sql_wrapper() RETURNS wrapper LANGUAGE sql AS $$ SELECT '(3,three)'::pair $$;
CREATE FUNCTION pl_record() RETURNS record LANGUAGE plpgsql
    AS 'DECLARE r record; BEGIN SELECT * INTO r FROM t; RETURN r; END';
CREATE FUNCTION pl_named() RETURNS record LANGUAGE plpgsql
    AS $$ BEGIN RETURN '(4,four)'::pair; END $$;
CREATE FUNCTION pl_outputs(OUT id int, OUT nested record) LANGUAGE plpgsql
    AS $$ BEGIN id := 5; nested := pl_record(); END $$;
CREATE FUNCTION pl_output(OUT result pair) LANGUAGE plpgsql AS 'BEGIN result.id := 7; END';
CREATE FUNCTION pl_output_record(OUT result record) LANGUAGE plpgsql
    AS 'BEGIN SELECT * INTO result FROM t; END';
CREATE FUNCTION pl_table() RETURNS TABLE (id int, title text) LANGUAGE plpgsql
    AS 'BEGIN id := 8; RETURN NEXT; END';
CREATE FUNCTION pl_pairs() RETURNS TABLE (result pair) LANGUAGE plpgsql
    AS 'BEGIN result.id := 9; RETURN NEXT; END';
CREATE PROCEDURE fill(INOUT n int, INOUT result record) LANGUAGE plpgsql
    AS 'BEGIN SELECT * INTO result FROM t; END';

-- Consumers
CREATE FUNCTION sql_json(anyelement) RETURNS json LANGUAGE sql AS 'SELECT to_json($1)';
CREATE FUNCTION pl_same(item record) RETURNS record LANGUAGE plpgsql AS 'BEGIN RETURN item; END';
CREATE FUNCTION pl_next_id(item record) RETURNS json LANGUAGE plpgsql
    AS $$ BEGIN IF to_jsonb(item) ? 'id' THEN item.id := item.id + 1; END IF; RETURN to_json(item); END $$;
