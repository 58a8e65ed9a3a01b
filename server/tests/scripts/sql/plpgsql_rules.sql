-- A default sees only the variables that are declared before it.
DO $$
DECLARE n int := 5; --
BEGIN
  DECLARE
    twice int := 2 * n; --
    n int := n + 1; --
    c CURSOR FOR SELECT n, late; --
    late int := n * 100; --
  BEGIN
    RAISE NOTICE '% % %', twice, n, late; --
    OPEN c; --
  EXCEPTION WHEN undefined_column THEN RAISE NOTICE '%', SQLERRM; --
  END; --
END $$;

-- INTO is strict about several rows if the statement modifies them.
CREATE TABLE items (id int, label text);
DO $$
DECLARE got int; --
BEGIN
  INSERT INTO items VALUES (1, 'one') RETURNING id INTO got; --
  UPDATE items SET id = 2 WHERE false RETURNING id INTO got; --
  WITH added AS (INSERT INTO items VALUES (2, 'two'), (3, 'three') RETURNING id) SELECT id INTO got FROM added ORDER BY 1; --
  EXECUTE 'UPDATE items SET id = id RETURNING 7' INTO got; --
  BEGIN
    DELETE FROM items RETURNING id INTO got; --
  EXCEPTION WHEN too_many_rows THEN RAISE NOTICE '% after %', SQLERRM, got; --
  END; --
END $$;
SELECT count(*) FROM items;

CREATE FUNCTION label_of(id int) RETURNS text LANGUAGE plpgsql AS $$
#variable_conflict use_variable
BEGIN RETURN (SELECT label FROM items WHERE items.id = id); END $$;
SELECT label_of(2);

DO $$ BEGIN RAISE 'first' USING MESSAGE = 'second'; END $$;
DO $$ BEGIN RAISE division_by_zero USING ERRCODE = '22003'; END $$;
DO $$ BEGIN RAISE USING HINT = 'a', HINT = 'b'; END $$;
DO $$ BEGIN
  EXECUTE 'DO $x$ DECLARE c CURSOR (a int, b int) FOR SELECT a, b; BEGIN OPEN c(1, a := 2); END $x$'; --
EXCEPTION WHEN syntax_error THEN RAISE NOTICE '%', SQLERRM; END $$;

-- A record parameter has the fields of each call's argument.
CREATE TYPE narrow AS (id int);
CREATE TYPE wide AS (label text, id int);
CREATE FUNCTION id_of(r record) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN r.id; END';
SELECT id_of(ROW(1)::narrow), id_of(ROW('two', 2)::wide), id_of(ROW(3)::narrow);
