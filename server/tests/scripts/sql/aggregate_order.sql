-- Aggregates with ORDER BY.
CREATE TABLE t (g int, x int, s text);
INSERT INTO t VALUES (1, 3, 'c'), (1, 1, 'a'), (1, 2, 'b'), (2, 5, 'e'), (2, NULL, 'n'), (2, 4, 'd'), (1, 1, 'a');
SELECT array_agg(x ORDER BY x) FROM t;
SELECT array_agg(x ORDER BY x DESC) FROM t;
SELECT array_agg(x ORDER BY x DESC NULLS LAST) FROM t;
SELECT g, string_agg(s, ',' ORDER BY x DESC, s) FROM t GROUP BY g ORDER BY g;
SELECT g, array_agg(s ORDER BY x), array_agg(x ORDER BY s DESC) FROM t GROUP BY g ORDER BY g;
SELECT string_agg(DISTINCT s, ',' ORDER BY s DESC) FROM t;
SELECT array_agg(DISTINCT x) FROM t;
SELECT array_agg(DISTINCT x ORDER BY x DESC) FROM t;
SELECT string_agg(s, ',' ORDER BY s) FILTER (WHERE g = 2) FROM t;
SELECT string_agg(s, x::text ORDER BY s, x) FROM t WHERE x IS NOT NULL;
SELECT array_agg(x ORDER BY -x), sum(x ORDER BY s), count(*) FROM t;
SELECT array_agg(x ORDER BY x) FROM t WHERE false;
SELECT array_agg(g ORDER BY 1, x) = array_agg(g ORDER BY x) FROM t;
SELECT (SELECT string_agg(u.s, '' ORDER BY u.s) FROM t u WHERE u.g = o.g) FROM t o WHERE x IN (2, 5) ORDER BY x;
-- Invalid uses of ORDER BY.
SELECT string_agg(DISTINCT s, ',' ORDER BY x) FROM t;
SELECT lower(s ORDER BY s) FROM t;

-- An index may or may not have the order of the aggregate.
CREATE TABLE stop (line int, name text, minute int, PRIMARY KEY (line, name));
CREATE INDEX ON stop (line, minute);
INSERT INTO stop VALUES (1, 'b', 3), (1, 'a', NULL), (1, 'C', 5), (2, 'd', 1);
SELECT g, (SELECT array_agg(minute ORDER BY minute) FROM stop WHERE line = g) AS up,
    (SELECT array_agg(minute ORDER BY minute NULLS FIRST) FROM stop WHERE line = g) AS nulls_first,
    (SELECT string_agg(name, '' ORDER BY name) FROM stop WHERE line = g AND name <> 'C') AS names,
    (SELECT string_agg(name, '' ORDER BY name DESC) FROM stop WHERE line = g AND name <> 'C') AS down,
    (SELECT string_agg(name, '' ORDER BY name COLLATE "en-x-icu") FROM stop WHERE line = g) AS english,
    (SELECT percentile_disc(0) WITHIN GROUP (ORDER BY minute) FROM stop WHERE line = g) AS first
    FROM generate_series(1, 3) g ORDER BY g;
