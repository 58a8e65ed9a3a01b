CREATE TABLE t (id int PRIMARY KEY, n int, s text);
INSERT INTO t SELECT i, i * 10, 'r' || i FROM generate_series(1, 5) i;
CREATE FUNCTION syn() RETURNS int LANGUAGE plpgsql AS $$
BEGIN
  RETURN 1 +; --
END $$;
CREATE FUNCTION syn() RETURNS int LANGUAGE plpgsql AS $$
BEGIN
  x := 1; --
END $$;
CREATE FUNCTION syn() RETURNS int LANGUAGE plpgsql AS $$
BEGIN
  IF 1 THEN
  RETURN 1; --
END $$;
CREATE FUNCTION norun() RETURNS int LANGUAGE plpgsql AS $$
BEGIN
  PERFORM nix FROM nowhere; --
END $$;
SELECT norun();
CREATE FUNCTION noret() RETURNS int LANGUAGE plpgsql AS $$ BEGIN NULL; END $$;
SELECT noret();
CREATE FUNCTION dest() RETURNS int LANGUAGE plpgsql AS $$ BEGIN SELECT 1; RETURN 1; END $$;
SELECT dest();
CREATE FUNCTION bad1() RETURNS int LANGUAGE sql AS $$ SELECT 'a'::text $$;
CREATE FUNCTION bad2() RETURNS int LANGUAGE sql AS $$ SELECT 1, 2 $$;
CREATE FUNCTION bad3() RETURNS int LANGUAGE sql AS $$ SELECT nix FROM t $$;
CREATE FUNCTION bad4() RETURNS int LANGUAGE sql AS $$ CREATE TABLE zz (a int) $$;
CREATE FUNCTION bad5() RETURNS int AS $$ SELECT 1 $$;
CREATE FUNCTION bad6() LANGUAGE sql AS $$ SELECT 1 $$;
CREATE FUNCTION bad7() RETURNS int LANGUAGE nix AS $$ SELECT 1 $$;
CREATE FUNCTION bad8(a int, a int) RETURNS int LANGUAGE sql AS $$ SELECT 1 $$;
CREATE FUNCTION cs(x text) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
  CASE x WHEN 'a', 'b' THEN RETURN 'ab'; WHEN 'c' THEN RETURN 'c!'; ELSE RETURN 'other'; END CASE; --
END $$;
SELECT cs('a'), cs('b'), cs('c'), cs('d'), cs(NULL);
CREATE FUNCTION cs2(x int) RETURNS text LANGUAGE plpgsql AS $$
BEGIN CASE WHEN x < 0 THEN RETURN 'neg'; WHEN x = 0 THEN RETURN 'zero'; END CASE; END $$;
SELECT cs2(-1);
SELECT cs2(5);
CREATE FUNCTION rowt(i int) RETURNS t LANGUAGE plpgsql AS $$ DECLARE r t%ROWTYPE; BEGIN SELECT * INTO r FROM t WHERE id = i; r.s := r.s || '!'; RETURN r; END $$;
SELECT * FROM rowt(2);
SELECT (rowt(3)).s;
CREATE FUNCTION allt() RETURNS SETOF t LANGUAGE sql AS $$ SELECT * FROM t WHERE id < 3 $$;
SELECT id, s FROM allt() ORDER BY id;
CREATE FUNCTION takes(r t) RETURNS text LANGUAGE sql AS $$ SELECT r.s || r.n $$;
CREATE FUNCTION dyn(tab text, v int) RETURNS int LANGUAGE plpgsql AS $$
DECLARE c int; BEGIN EXECUTE 'SELECT count(*) FROM ' || quote_ident(tab) || ' WHERE n > $1' INTO c USING v; RETURN c; END $$;
SELECT dyn('t', 20), dyn('t', 0);
SELECT dyn('nix', 20);
CREATE FUNCTION curs() RETURNS text LANGUAGE plpgsql AS $$
DECLARE c CURSOR (m int) FOR SELECT id, s FROM t WHERE id > m ORDER BY id; r record; o text := ''; rc refcursor; --
BEGIN
  OPEN c(2); LOOP FETCH c INTO r; EXIT WHEN NOT FOUND; o := o || r.id || ','; END LOOP; CLOSE c; --
  FOR r IN c(3) LOOP o := o || r.s; END LOOP; --
  OPEN rc FOR SELECT 7 AS seven; FETCH rc INTO r; o := o || r.seven; CLOSE rc; --
  RETURN o; --
END $$;
SELECT curs();
CREATE FUNCTION arr(a int[]) RETURNS int LANGUAGE plpgsql AS $$ DECLARE x int; s int := 0; BEGIN FOREACH x IN ARRAY a LOOP s := s + x; END LOOP; a[1] := 100; RETURN s + a[1]; END $$;
SELECT arr(ARRAY[1,2,3]);
CREATE FUNCTION va(VARIADIC a int[]) RETURNS int LANGUAGE sql AS $$ SELECT cardinality(a) $$;
SELECT va(1, 2, 3), va(VARIADIC ARRAY[1, 2]);
CREATE FUNCTION poly(a anyelement, b anyelement) RETURNS anyarray LANGUAGE sql AS $$ SELECT ARRAY[a, b] $$;
SELECT poly(1, 2), poly('a'::text, 'b');
CREATE FUNCTION strict1(a int) RETURNS int LANGUAGE plpgsql STRICT AS $$ BEGIN RETURN 1; END $$;
SELECT strict1(NULL), strict1(1);
CREATE FUNCTION nested() RETURNS text LANGUAGE plpgsql AS $$
DECLARE a int := 1; s text := ''; m text; d text; h text; st text; cx text; --
BEGIN
  <<inner1>> DECLARE a int := 2; BEGIN s := s || a || nested.a; EXIT inner1; s := 'never'; END; --
  BEGIN
    RAISE EXCEPTION USING MESSAGE = 'm1', DETAIL = 'd1', HINT = 'h1', ERRCODE = 'P0123'; --
  EXCEPTION WHEN SQLSTATE 'P0123' THEN
    GET STACKED DIAGNOSTICS m = MESSAGE_TEXT, d = PG_EXCEPTION_DETAIL, h = PG_EXCEPTION_HINT, st = RETURNED_SQLSTATE, cx = PG_EXCEPTION_CONTEXT; --
    s := concat_ws('|', s, m, d, h, st, cx); --
  END; --
  RETURN s; --
END $$;
SELECT nested();
CREATE FUNCTION rc() RETURNS int LANGUAGE plpgsql AS $$ DECLARE n1 int; BEGIN UPDATE t SET n = n WHERE id < 4; GET DIAGNOSTICS n1 = ROW_COUNT; RETURN n1; END $$;
SELECT rc();
CREATE FUNCTION ambig(id int) RETURNS text LANGUAGE plpgsql AS $$ BEGIN RETURN (SELECT s FROM t WHERE id = 1); END $$;
SELECT ambig(1);
CREATE FUNCTION ins2() RETURNS int LANGUAGE sql AS $$ INSERT INTO t VALUES (10, 1, 'x') RETURNING id; $$;
SELECT ins2();
SELECT ins2();
CREATE FUNCTION st() RETURNS int LANGUAGE plpgsql STABLE AS $$ BEGIN DELETE FROM t; RETURN 1; END $$;
SELECT st();
CREATE TABLE d (a int DEFAULT rc(), b int CHECK (strict1(b) = 1));
INSERT INTO d (b) VALUES (5);
SELECT * FROM d;
SELECT proname, prokind, provolatile, proisstrict, pronargs, pg_get_function_arguments(oid), pg_get_function_result(oid) FROM pg_proc WHERE pronamespace = 'public'::regnamespace ORDER BY proname LIMIT 8;
SELECT pg_get_functiondef('cs'::regproc);
SELECT 'va(int[])'::regprocedure;
DROP FUNCTION rc();
DROP FUNCTION rc() CASCADE;
CREATE FUNCTION loc() RETURNS text LANGUAGE sql SET x.y TO 'inside' AS $$ SELECT current_setting('x.y') $$;
DO $$ BEGIN ASSERT 1 = 2, 'wrong'; END $$;
DO $$ DECLARE x CONSTANT int := 1; BEGIN x := 2; END $$;
DO $$ DECLARE x int NOT NULL := 1; BEGIN x := NULL; END $$;
DO $$ DECLARE r record; BEGIN RAISE NOTICE '%', r.x; END $$;
DO $$ BEGIN RAISE NOTICE '% %', 1; END $$;
DO LANGUAGE sql $$ SELECT 1 $$;
-- Rows that do not match the declared row type.
CREATE TYPE shape AS (a int, b text);
CREATE FUNCTION short() RETURNS shape LANGUAGE plpgsql AS $$ BEGIN RETURN ROW(1); END $$;
SELECT short();
CREATE FUNCTION longer() RETURNS shape LANGUAGE plpgsql AS $$ DECLARE r record; BEGIN SELECT 1, 'x', 2 INTO r; RETURN r; END $$;
SELECT * FROM longer();
CREATE FUNCTION fitting() RETURNS shape LANGUAGE plpgsql AS $$ BEGIN RETURN ROW(1, 'x'::text); END $$;
SELECT * FROM fitting();
SET plpgsql.check_asserts = off;
DO $$ BEGIN ASSERT false; RAISE NOTICE 'went on'; END $$;
RESET plpgsql.check_asserts;
DO $$ BEGIN ASSERT false; END $$;
DROP TYPE shape CASCADE;
-- Assignment to nested fields and elements.
CREATE TYPE inner_row AS (a int, b int[]);
CREATE TYPE outer_row AS (x inner_row, y text);
DO $$ DECLARE o outer_row; m int[] := '{{1,2},{3,4}}'; r record; j jsonb := '{"a": [1]}'; i int := 2; l inner_row[]; BEGIN o.x.a := 5; o.x.b[2] := '7'; o.y := 'z'; RAISE NOTICE '%', o; m[i][1] := 30; m[1:2][2:2] := '{{20},{40}}'; RAISE NOTICE '%', m; SELECT o AS p, m AS q INTO r; r.q[1][1] := 10; r.p.x.a := 6; RAISE NOTICE '%', r; j['a'][i] := '"x"'; RAISE NOTICE '%', j; l[i].a := 1; RAISE NOTICE '%', l; END $$;
DO $$ DECLARE o outer_row; BEGIN o.x.c := 5; END $$;
DO $$ DECLARE n int; BEGIN n[1] := 5; END $$;
DO $$ DECLARE s record; o outer_row; BEGIN o := ROW(ROW(1, '{2}'), 'y'); s := ROW(o.*, 5); RAISE NOTICE '%', s; END $$;
CREATE DOMAIN rising AS inner_row CHECK ((VALUE).a < (VALUE).b[1]);
DO $$ DECLARE v rising; BEGIN v := ROW(1, '{2}'); v.a := 2; END $$;
DROP DOMAIN rising;
DROP TYPE outer_row, inner_row;
-- FOREACH over slices and rows.
CREATE TYPE two AS (a int, b text);
DO $$ DECLARE s int[]; n int; x int; y text; r record; m int[] := '{{1,2},{3,4}}'; BEGIN FOREACH n IN ARRAY m LOOP RAISE NOTICE '%', n; END LOOP; FOREACH s SLICE 1 IN ARRAY m LOOP RAISE NOTICE '%', s; END LOOP; FOREACH s SLICE 2 IN ARRAY m LOOP RAISE NOTICE '%', s; END LOOP; FOREACH x, y IN ARRAY '{"(1,p)","(2,q)"}'::two[] LOOP RAISE NOTICE '% %', x, y; END LOOP; FOREACH r IN ARRAY '{"(1,p)","(2,q)"}'::two[] LOOP RAISE NOTICE '%', r.b; END LOOP; END $$;
DO $$ DECLARE s int[]; BEGIN FOREACH s SLICE 3 IN ARRAY '{{1,2},{3,4}}'::int[] LOOP RAISE NOTICE '%', s; END LOOP; END $$;
DROP TYPE two;
CREATE FUNCTION nothing() RETURNS void LANGUAGE sql AS $$ SELECT 1 $$;
SELECT nothing(), nothing() IS NULL AS is_null;
DROP FUNCTION nothing;
