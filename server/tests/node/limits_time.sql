-- Each line computes for a minute or more without yielding.
SELECT repeat('a', 1000000) LIKE '%' || repeat('a', 100000) || '_b'
SELECT regexp_count(repeat('a', 1000000), 'a*b|a')
SELECT repeat('é', 5000000) ~ '(?:(?:é\Y){1,200}){1,50}[^é]'
SELECT repeat('a', 301) ~ '^(a+)(a+)(a+)(a+)(a+)\1\2\3\4\5$'
SELECT translate(repeat('a', 1000000), repeat('b', 1000000), '')
SELECT ltrim(repeat('a', 3000000), repeat('b', 3000000) || 'a')
SELECT position((repeat('0', 100000) || '1')::varbit IN repeat('0', 1000000)::varbit)
SELECT max(ln(n + 1e-16383)) FROM numbers
SELECT crypt('secret', '$2a$31$abcdefghijklmnopqrstuu')
SELECT ts_headline('simple', repeat('a b ', 50000), 'a & b', 'MinWords=50000, MaxWords=60000')
SELECT ('[' || repeat('[1],', 100000) || '[2]]')::jsonb @> ('[' || repeat('[2],', 100000) || '[2]]')::jsonb
SELECT jsonb_path_exists((repeat('[', 200) || repeat(']', 200))::jsonb, '$.**.**.**.**.**.** ? (@ == 1)')
-- During execution rather than constant folding: in a parallel scan, and in an index build.
SELECT count(*) FROM numbers WHERE repeat('a', n / 60000 * 200000) LIKE '%' || repeat('a', 100000) || '_b'
CREATE INDEX ON numbers ((repeat('a', 1000000 + n) LIKE '%' || repeat('a', 100000) || '_b'))
-- In the optimizer. The loop keeps the statement slow if planning becomes fast.
DO $$ BEGIN LOOP EXECUTE 'SELECT ' || repeat('EXISTS (SELECT x FROM generate_series(1, 1) x WHERE ', 30) || 'true' || repeat(' GROUP BY x ORDER BY x LIMIT 1)', 30); END LOOP; END $$
