-- Functions of PostgreSQL 16 to 18.
SELECT array_sort('{3,NULL,1}'::int[]), array_sort('{3,NULL,1}'::int[], true), array_sort('{3,NULL,1}'::int[], true, false), array_sort('{{2,1},{1,9}}'::int[]), array_sort('[5:6]={b,a}'::text[]), array_sort('{}'::int[]);
SELECT array_sort(ARRAY['{}'::json, '1']);
SELECT array_reverse('[5:7]={1,NULL,3}'::int[]), array_reverse('{{1,2},{3,4}}'::int[]);
SELECT array_sort(s) = a, s <> a, cardinality(array_sample(a, 3)), array_sample(a, 3) <@ a, array_sample(a, 0) FROM (SELECT a, array_shuffle(a) FROM (SELECT ARRAY(SELECT generate_series(1, 50))) v (a)) v (a, s);
SELECT array_sample('[5:6][2:3]={{1,2},{1,2}}'::int[], 1), array_shuffle('[5:6]={1,1}'::int[]);
SELECT array_sample('{1,2}'::int[], 3);
SELECT min(i), max(i), min(b), max(b), min(n), max(n) FROM (SELECT random(-1, 2), random(5000000000, 5000000001), random(0.1, 0.25) FROM generate_series(1, 2000)) v (i, b, n);
SELECT random(min => 4, max => 4), random_normal(3, 0), random_normal(stddev => 0);
SELECT round(avg(r)), round(stddev(r)) FROM (SELECT random_normal(10, 2) FROM generate_series(1, 5000)) v (r);
SELECT random(2, 1);
SELECT random('NaN'::numeric, 1);
SELECT random(1, 'inf'::numeric);
SELECT round(erf(0.5)::numeric, 12), round(erfc(2)::numeric, 12), gamma(5), round(lgamma(10)::numeric, 10), gamma('inf'), lgamma('-inf'), erf('nan');
SELECT gamma(0);
SELECT gamma(1000);
SELECT gamma(-1000.5);
SELECT lgamma(0);
SELECT to_bin(5), to_bin(-1), to_oct(8::int8), to_oct(-1::int8), crc32('abc'), crc32c('abc'), crc32(''), reverse('\x0102'::bytea);
SELECT 258::bytea, (-1)::int2::bytea, 1::int8::bytea, '\xff'::bytea::int2, '\xffffffff'::bytea::int, ''::bytea::int8;
SELECT '\x0102030405'::bytea::int;
SELECT min(b), max(b), min((n, b)), max((n, b)) FROM (VALUES (2, '\x01'::bytea), (1, '\xff'), (1, '\x0100')) v (n, b);
SELECT casefold('AbÉ'), casefold('ẞΣς' COLLATE pg_unicode_fast), xmltext('<a>&"');
SELECT jsonb_strip_nulls('[1, null, {"a": null}]', true), json_strip_nulls('[1, null, {"a": null}]', false), jsonb_strip_nulls(target => '[null]', strip_in_arrays => true);
SELECT regexp_replace(string => 'aAa', pattern => 'a', replacement => '-', flags => 'gi'), regexp_count('aaa', 'a', start => 2), regexp_substr('ab ac', 'a.', start => 1, "N" => 2);
SELECT SYSTEM_USER;
SELECT 1 FROM pg_class system_user;

-- Time zones.
SET TimeZone = 'UTC';
SELECT date_add('2024-03-10 00:00-06', '1 day', 'America/Chicago'), date_add('2024-03-10 00:00-06', '1 day'), date_subtract('2024-03-11 00:00-05', '1 day', 'America/Chicago');
SELECT * FROM generate_series('2024-03-09 00:00-06'::timestamptz, '2024-03-11 00:00-05', '1 day', 'America/Chicago');
SET TimeZone = 'Asia/Tokyo';
CREATE VIEW local AS SELECT timestamptz '2020-01-01 00:00+00' AT LOCAL AS a, timestamp '2020-01-01' AT LOCAL AS b, timetz '01:00+00' AT LOCAL;
SELECT * FROM local;

-- PL/pgSQL.
CREATE TABLE t (a varchar(2));
DO $$DECLARE a t.a%TYPE[] := '{x}'; b t%ROWTYPE ARRAY; c a%TYPE[3]; BEGIN RAISE NOTICE '% % %', pg_typeof(a), pg_typeof(b), pg_typeof(c); a := '{long}'; EXCEPTION WHEN OTHERS THEN RAISE NOTICE '%', SQLERRM; END$$;
CREATE FUNCTION own() RETURNS regproc LANGUAGE plpgsql AS 'DECLARE o oid; BEGIN GET DIAGNOSTICS o = PG_ROUTINE_OID; RETURN o; END';
SELECT own();
