-- Each line needs far more than a budget of 64 MiB.
-- One function result.
SELECT length(repeat('x', 1000000000))
SELECT length(regexp_replace(repeat('a', 100000), '^.*$', repeat('\&', 10000)))
SELECT length(replace(repeat('a', 30000), 'a', repeat('b', 30000)))
SELECT length(concat_ws(repeat('a', 100000), VARIADIC array_fill(1, '{10000}')))
SELECT cardinality(array_fill(1, '{40000000}'))
SELECT cardinality(string_to_array(repeat('a', 20000000), NULL))
SELECT length(to_tsvector('simple', repeat('a ', 8000000)))
-- Many rows or columns of large values.
SELECT max(repeat('x', 1000000) || g) FROM generate_series(1, 1000) g
SELECT max((SELECT repeat('x', 1000000) || g)) FROM generate_series(1, 1000) g
DO $$ BEGIN EXECUTE 'SELECT ' || repeat('x, ', 1000) || '1 FROM repeat(''x'', 1000000) x'; END $$
DO $$ BEGIN EXECUTE 'SELECT 1 FROM repeat(''x'', 5000000) x, unnest(' || repeat('ARRAY[x], ', 200) || 'ARRAY[x])'; END $$
-- Aggregates, sorts and hash tables under a raised work_mem.
SELECT length(string_agg(repeat('x', 1000), '')) FROM generate_series(1, 1000000)
SELECT cardinality(array_agg(repeat('x', 1000) || g)) FROM generate_series(1, 1000000) g
SELECT repeat('x', 1000) || g FROM generate_series(1, 1000000) g ORDER BY 1 OFFSET 999999
SELECT count(DISTINCT repeat('x', 1000) || g) FROM generate_series(1, 1000000) g
-- PL/pgSQL variables.
DO $$ DECLARE s text := 'x'; BEGIN FOR i IN 1..29 LOOP s := s || s; END LOOP; END $$
DO $$ DECLARE a text[]; BEGIN FOR i IN 1..1000 LOOP a[i] := repeat('x', 1000000) || i; END LOOP; END $$
DO $$ BEGIN EXECUTE format('DO $x$ DECLARE s text := repeat(''x'', 5000000); BEGIN RAISE %L %s; END $x$', repeat('% ', 200), repeat(', s', 200)); END $$
