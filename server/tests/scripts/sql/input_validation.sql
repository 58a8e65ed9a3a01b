-- Underscores and base prefixes.
SELECT '1_000'::int, ' -0x8000 '::int2, '0o17'::int8, '+0b1_1'::int, '0x_f'::int, '1_0.0_1e1_0'::numeric, '0xFFFFFFFFFFFFFFFFFF'::numeric;
SELECT '0x8000'::int2;
SELECT v, pg_input_is_valid(v, 'int'), pg_input_is_valid(v, 'numeric') FROM unnest('{_1,1_,1__0,0x,0b2,1_.5,1._5,1_0.5,0x1.5}'::text[]) v;

CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE TYPE mood AS ENUM ('ok');
SELECT v, t, pg_input_is_valid(v, t) FROM (VALUES ('abc', 'varchar(2)'), ('ab', 'varchar(2)'), ('0', 'positive'), ('1', 'positive'), ('{0}', 'positive[]'), ('ok', 'mood'), ('no', 'mood'), ('absent', 'regclass'), ('{', 'jsonb'), ('2023-02-30', 'date'), ('123', 'numeric(2)')) c (v, t);
SELECT pg_input_is_valid('x', 'absent');
SELECT * FROM pg_input_error_info('1', 'int');
SELECT * FROM pg_input_error_info('x', 'int');
SELECT * FROM pg_input_error_info('123', 'numeric(2)');
SELECT * FROM pg_input_error_info('0', 'positive');
SELECT to_regtypemod('varchar(3)'), to_regtypemod('int'), to_regtypemod('absent'), pg_basetype('positive'), pg_basetype('positive[]'), pg_basetype(0);
SELECT to_regclass('"'), timestamp '+infinity', date '+infinity', pg_input_is_valid('1 day ago 1 hour', 'interval');
