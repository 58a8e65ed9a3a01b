-- Arguments at the limits of their types.
SELECT array_position('[2147483646:2147483646]={1}'::int[], 2);
SELECT decode('aa==aa==aa==', 'base64'), decode('aa==aaaa', 'base64'), decode('aaa=', 'base64');
SELECT to_char(date '2020-03-04', 'é😀 Mon éé DD');
SELECT * FROM pg_options_to_table('{NULL}');
DO $$ BEGIN PERFORM make_time(1, 1, 1e19); EXCEPTION WHEN datetime_field_overflow THEN NULL; END $$;
SELECT ln(9e131071), log(9e20000), ln(1234.5e200), round(ln(1e-16383), 40), md5(ln(7e-150)::text), log(1e150);
SELECT 9e20000 ^ 1e38;
SELECT (1 + 1e-30) ^ 1e300;
SELECT (1 + 1e-30) ^ 1e31, 1 ^ 1e400, 2e150 ^ 0.1;
SELECT array_fill(1, '{100000}') @> array_fill(1, '{100000}');
SELECT md5(repeat('ab', 600000)), sha256(repeat('ab', 600000)::bytea);
-- An empty range at the maximum of its subtype does not overflow.
SELECT '(2147483647,2147483647)'::int4range, '(2147483647,2147483647]'::int4range, int8range(9223372036854775807, 9223372036854775807, '()');
SELECT '[2147483647,2147483647]'::int4range;
