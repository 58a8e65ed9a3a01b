CREATE FUNCTION add(a int, b int DEFAULT 10) RETURNS int LANGUAGE sql AS 'SELECT a + b';
SELECT add(1, 2), add(5), add(b => 3, a => 4);
CREATE FUNCTION add(a int, b int DEFAULT 10) RETURNS int LANGUAGE sql AS 'SELECT a + b';
CREATE OR REPLACE FUNCTION add(a int, b int DEFAULT 10) RETURNS text LANGUAGE sql AS 'SELECT a + b';
CREATE TABLE t (id int PRIMARY KEY, n int, s text);
INSERT INTO t SELECT i, i * 10, 'r' || i FROM generate_series(1, 5) i;
CREATE FUNCTION total(low int) RETURNS bigint LANGUAGE sql STABLE AS $$ SELECT sum(n) FROM t WHERE n >= low $$;
SELECT total(20), total(1000);
SELECT id, add(id, n) FROM t WHERE add(id, n) > 22 ORDER BY id;
CREATE FUNCTION fac(n int) RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
  IF n <= 1 THEN RETURN 1; END IF; --
  RETURN n * fac(n - 1); --
END $$;
SELECT fac(10), fac(20);
CREATE FUNCTION loops(n int) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
  i int; total int := 0; r record; line text := ''; --
BEGIN
  FOR i IN 1..n LOOP
    CONTINUE WHEN i % 2 = 0; --
    total := total + i; --
    EXIT WHEN total > 20; --
  END LOOP; --
  FOR r IN SELECT id, s FROM t ORDER BY id DESC LOOP
    line := line || r.id || r.s || ';'; --
  END LOOP; --
  WHILE total > 0 LOOP total := total - 7; END LOOP; --
  FOR i IN REVERSE 5..1 BY 2 LOOP line := line || i; END LOOP; --
  RETURN line || total; --
END $$;
SELECT loops(100);
CREATE FUNCTION many(n int) RETURNS SETOF int LANGUAGE plpgsql AS $$
BEGIN FOR i IN 1..n LOOP RETURN NEXT i * i; END LOOP; RETURN QUERY SELECT 100; END $$;
SELECT * FROM many(3);
SELECT many(2);
CREATE FUNCTION tab(x int) RETURNS TABLE (a int, b text) LANGUAGE sql AS $$ SELECT id, s FROM t WHERE id <= x ORDER BY id $$;
SELECT * FROM tab(2);
SELECT b FROM tab(3) WHERE a > 1;
CREATE FUNCTION outs(IN a int, OUT b int, OUT c text) LANGUAGE plpgsql AS $$ BEGIN b := a * 2; c := 'x' || a; END $$;
SELECT * FROM outs(4);
SELECT outs(4);
SELECT (outs(4)).b;
CREATE FUNCTION handle(a int) RETURNS text LANGUAGE plpgsql AS $$
DECLARE v int; --
BEGIN
  INSERT INTO t VALUES (100 + a, 1, 'new'); --
  v := 10 / a; --
  INSERT INTO t VALUES (1, 1, 'dup'); --
  RETURN 'none'; --
EXCEPTION
  WHEN division_by_zero THEN RETURN 'div ' || SQLSTATE || ' ' || SQLERRM; --
  WHEN unique_violation THEN RETURN 'dup ' || SQLERRM; --
END $$;
SELECT handle(0), handle(1);
SELECT count(*) FROM t;
DO $$ DECLARE x int; BEGIN SELECT n INTO x FROM t WHERE id = 3; RAISE NOTICE 'n is %, %%', x; END $$;
DO $$ DECLARE x int; BEGIN SELECT n INTO STRICT x FROM t WHERE id = 33; END $$;
DO $$ BEGIN RAISE EXCEPTION 'bad %', 5 USING ERRCODE = '22012', HINT = 'none'; END $$;
DO $$ BEGIN PERFORM fac(3); RAISE INFO 'found %', FOUND; UPDATE t SET n = n WHERE id = 999; RAISE WARNING 'found %', FOUND; END $$;
CREATE PROCEDURE ins(a int, INOUT b int) LANGUAGE plpgsql AS $$ BEGIN INSERT INTO t VALUES (a, b, 'p'); b := b + 1; END $$;
CALL ins(50, 7);
CREATE PROCEDURE com() LANGUAGE plpgsql AS $$ BEGIN FOR i IN 60..62 LOOP INSERT INTO t VALUES (i, i, 'c'); IF i % 2 = 0 THEN COMMIT; ELSE ROLLBACK; END IF; END LOOP; END $$;
CALL com();
SELECT id FROM t WHERE id >= 50 ORDER BY id;
BEGIN;
CALL com();
ROLLBACK;
SELECT add('x');
SELECT nof(1);
SELECT fac(1, 2);
DROP FUNCTION add;
DROP FUNCTION fac(text);
DROP FUNCTION fac(int), many, tab(int), outs, handle, loops, total;
DROP PROCEDURE ins(int, int);
DROP PROCEDURE com;
DROP TABLE t;
-- A function may call itself, and return rows of the catalog.
CREATE FUNCTION factorial_of(n int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT CASE WHEN n < 2 THEN 1 ELSE n * factorial_of(n - 1) END';
SELECT factorial_of(5);
CREATE FUNCTION schemas_like(pattern text) RETURNS SETOF pg_namespace LANGUAGE sql AS 'SELECT * FROM pg_namespace WHERE nspname LIKE pattern';
SELECT nspname FROM schemas_like('pg_cat%');
CREATE FUNCTION owner_of(schema text) RETURNS text LANGUAGE plpgsql AS 'DECLARE r pg_namespace%ROWTYPE; BEGIN SELECT * INTO r FROM pg_namespace WHERE nspname = schema; RETURN r.nspname || r.oid; END';
SELECT owner_of('pg_catalog');
-- A name with the same prefix as some of PostgreSQL's built-in functions.
CREATE FUNCTION lo_one(n int) RETURNS int LANGUAGE sql AS 'SELECT 1';
SELECT lo_one(1, 2);
