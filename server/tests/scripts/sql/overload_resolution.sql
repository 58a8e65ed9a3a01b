-- The two families of polymorphic types are resolved independently.
CREATE FUNCTION both_families(a anyelement, b anycompatible, c anycompatible, OUT x anyarray, OUT y anycompatiblearray)
  LANGUAGE sql AS 'SELECT ARRAY[a], ARRAY[b, c]';
SELECT x, pg_typeof(x), y, pg_typeof(y) FROM both_families(1, 2, 2.5);
SELECT * FROM both_families(true, 'a'::text, 'b');
CREATE FUNCTION inside(anycompatible, anycompatiblerange) RETURNS bool LANGUAGE sql AS 'SELECT $1 <@ $2';
SELECT inside(2::smallint, int4range(1, 3)), inside(2, numrange(1, 3));
SELECT inside(2.5, int4range(1, 3));

-- Defaults do not decide between overloads, but the search path and VARIADIC do.
CREATE FUNCTION pick(VARIADIC int[]) RETURNS text LANGUAGE sql AS $$ SELECT 'variadic' $$;
CREATE FUNCTION pick(int) RETURNS text LANGUAGE sql AS $$ SELECT 'one' $$;
SELECT pick(1), pick(1, 2);
CREATE FUNCTION pick(int, text DEFAULT '') RETURNS text LANGUAGE sql AS $$ SELECT 'default' $$;
SELECT pick(1);
SELECT pick(1, 'x'::text);
CREATE SCHEMA earlier;
CREATE FUNCTION earlier.pick(int, bool DEFAULT true) RETURNS text LANGUAGE sql AS $$ SELECT 'earlier' $$;
SET search_path = earlier, public;
SELECT pick(1);
DROP FUNCTION earlier.pick(int, bool);
DROP SCHEMA earlier;
