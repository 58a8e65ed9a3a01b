-- Looking up functions and operators by name and argument types.
SELECT 'lower(text)'::regprocedure, 'array_in(cstring,oid,integer)'::regprocedure, 'pg_catalog.substr(text, int4, int)'::regprocedure;
SELECT '+(int4,int4)'::regoperator, '-(NONE,int8)'::regoperator;
SELECT typname FROM pg_type WHERE typinput = 'array_in(cstring,oid,integer)'::regprocedure AND typelem = 25;
SELECT 'lower(text)'::regprocedure::oid::regprocedure, 'lower(text)'::regprocedure = 'lower(text)'::regprocedure::oid;
SELECT 0::regprocedure, '-'::regoperator;
SELECT 'lower'::regprocedure;
SELECT 'nosuch(integer)'::regprocedure;
SELECT 'lower(nosuch)'::regprocedure;
SELECT '+(text,integer)'::regoperator;
SELECT '+'::regoper;
-- CALL arguments may call functions. Output values are assigned to the arguments, including named
-- ones.
CREATE FUNCTION next_one(int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN RETURN $1 + 1; END $$;
CREATE PROCEDURE gives(a int, OUT b int, INOUT c int) LANGUAGE plpgsql AS $$ BEGIN b := a * 2; c := c + a; END $$;
CALL gives(next_one(1), NULL, next_one(2));
CALL gives(1, c => 2, b => NULL);
DO $$ DECLARE x int; y int := 5; r record; fixed CONSTANT int := 1; BEGIN CALL gives(next_one(1), x, y); RAISE NOTICE '% %', x, y; CALL gives(c => y, a => 10, b => x); RAISE NOTICE '% %', x, y; SELECT 1 AS p, 2 AS q INTO r; CALL gives(next_one(x), r.p, r.q); RAISE NOTICE '%', r; END $$;
DO $$ DECLARE x int; BEGIN CALL gives(1, x, 2); END $$;
DO $$ DECLARE x int; fixed CONSTANT int := 1; BEGIN CALL gives(1, x, fixed); END $$;
DROP PROCEDURE gives;
DROP FUNCTION next_one;
