-- Type names that functions receive as text.
SELECT to_regtypemod('varchar(8)'), to_regtypemod('no_such_type'), to_regtypemod('no_such_schema.t');
SELECT to_regtypemod('no_such_type(3)');
SELECT to_regtypemod('varchar(0)');
SELECT to_regtypemod('numeric(1,2,3)');
SELECT to_regtypemod('text(3)');
DO $$ BEGIN PERFORM to_regtypemod('varchar('); EXCEPTION WHEN syntax_error THEN RAISE NOTICE '%', SQLERRM; END $$;
DO $$ BEGIN PERFORM to_regtype('two words'); EXCEPTION WHEN syntax_error THEN RAISE NOTICE '%', SQLERRM; END $$;
SELECT to_regtypemod('');
SELECT to_regtypemod('setof int');
SELECT to_regtypemod('interval day to second(2)'), to_regtypemod('bit'), to_regtypemod('"bit"'), to_regtypemod('char(3)[2][]');
SELECT to_regtype('int array'), to_regtype('float(10)'), to_regtype('TIME(2) WITH TIME ZONE'), to_regtype('int /* c */');
SELECT to_regtype('varchar(0)');
SELECT pg_input_is_valid('1', 'varchar(0)');

-- ON ERROR handles an object that does not exist.
SELECT JSON_VALUE('"no_such_type"', '$' RETURNING regtype);
SELECT JSON_VALUE('"no_such_type"', '$' RETURNING regtype DEFAULT 'int4'::regtype ON ERROR);
SELECT JSON_VALUE('"no_such_type"', '$' RETURNING regtype ERROR ON ERROR);
SELECT JSON_VALUE('"nothing"', '$' RETURNING regproc), JSON_VALUE('"abs"', '$' RETURNING regproc),
  JSON_VALUE('"nothing"', '$' RETURNING regrole), JSON_VALUE('"nothing"', '$' RETURNING regnamespace);
SELECT JSON_QUERY('["no_such_type"]', '$' RETURNING regtype[]), pg_input_is_valid('{no_such_type}', 'regtype[]');

-- A schema's elements can be created under a blank search path.
SELECT set_config('search_path', ' ', false);
CREATE SCHEMA filled CREATE TABLE t (n int);
SELECT to_regtype('filled.t');
DROP TABLE filled.t;
DROP SCHEMA filled;
