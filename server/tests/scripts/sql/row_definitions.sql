-- A definition shows the columns that `t.*` stood for in a row constructor.
CREATE TABLE t (a bigint, b int);
INSERT INTO t VALUES (1, 2);
CREATE VIEW star AS SELECT ROW(t.*)::text AS x, ROW((t).*)::text AS y FROM t;
ALTER TABLE t ADD c int;
ALTER TABLE t RENAME TO u;
SELECT pg_get_viewdef('star');

-- A restored list of rows is still compared field by field.
CREATE PROCEDURE copy_view(v text) LANGUAGE plpgsql AS $$ BEGIN EXECUTE format('CREATE VIEW %s_copy AS %s', v, pg_get_viewdef(v::regclass)); END $$;
CREATE VIEW list AS SELECT (a, b) IN ((1, 2), (3, 4)) AS x, (b, c) NOT IN ((2, 2), (3, 4)) AS y FROM u;
CALL copy_view('list');
SELECT * FROM list_copy;

-- A restored view calls a volatile function as often as the original.
CREATE SEQUENCE s;
CREATE VIEW calls AS SELECT nextval('s') BETWEEN 0 AND 99 AS x, nextval('s') IN (-a, -b) AS y, (nextval('s'), 1) BETWEEN (0, 0) AND (99, 0) AS z FROM u;
CALL copy_view('calls');
SELECT * FROM calls;
CREATE TABLE original AS SELECT currval('s') AS n;
SELECT * FROM calls_copy;
SELECT currval('s') = 2 * n AS same FROM original;
