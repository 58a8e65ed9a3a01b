-- The collations of an anonymous record follow it into routines and their variables.
CREATE FUNCTION less(anyelement, anyelement) RETURNS bool LANGUAGE plpgsql AS 'BEGIN RETURN $1 < $2; END';
SELECT less(ROW('a'::text COLLATE "en-x-icu"), ROW('B'::text COLLATE "en-x-icu"));
SELECT less(ROW('a'::text COLLATE "C"), ROW('B'::text COLLATE "C"));
DO $$ DECLARE r record; BEGIN EXECUTE 'SELECT ROW($1 COLLATE "de-x-icu") x, ROW($2 COLLATE "de-x-icu") y' INTO r USING 'a', 'B'; RAISE NOTICE '%', r.x < r.y; END $$;
