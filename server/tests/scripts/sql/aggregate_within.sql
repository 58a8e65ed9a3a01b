-- Ordered-set and statistical aggregates.
CREATE TABLE t (g int, x float8, n numeric, i int, d interval, s text);
INSERT INTO t VALUES (1, 1, 1.5, 10, '1 day', 'a'), (1, 2, 2.5, 20, '2 days', 'b'), (1, 4, 3.5, 20, '4 days', 'b'), (1, 8, 10, 40, '1 month', 'c'), (2, 3, 7, 5, '3 hours', 'x'), (2, NULL, NULL, NULL, NULL, NULL), (3, NULL, NULL, NULL, NULL, NULL);
SELECT g, percentile_cont(0.5) WITHIN GROUP (ORDER BY x), percentile_disc(0.5) WITHIN GROUP (ORDER BY x), mode() WITHIN GROUP (ORDER BY i) FROM t GROUP BY g ORDER BY g;
SELECT percentile_cont(0.25) WITHIN GROUP (ORDER BY x DESC), percentile_disc(0.9) WITHIN GROUP (ORDER BY s), percentile_cont(0.5) WITHIN GROUP (ORDER BY i) FROM t;
SELECT percentile_cont(ARRAY[0, 0.5, 1, NULL]) WITHIN GROUP (ORDER BY x), percentile_disc(ARRAY[0.1, 0.9]) WITHIN GROUP (ORDER BY n) FROM t;
SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY d), percentile_cont(0.4) WITHIN GROUP (ORDER BY d) FROM t WHERE g = 1;
SELECT mode() WITHIN GROUP (ORDER BY s), mode() WITHIN GROUP (ORDER BY s DESC) FROM t WHERE s <> 'b';
SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY x) FILTER (WHERE x > 2) FROM t;
SELECT percentile_cont(NULL) WITHIN GROUP (ORDER BY x), percentile_cont(0.5) WITHIN GROUP (ORDER BY x) FROM t WHERE false;
SELECT percentile_cont(g / 4.0) WITHIN GROUP (ORDER BY x) FROM t GROUP BY g ORDER BY g;
SELECT rank(3) WITHIN GROUP (ORDER BY x), dense_rank(20) WITHIN GROUP (ORDER BY i), percent_rank(20) WITHIN GROUP (ORDER BY i), cume_dist(20) WITHIN GROUP (ORDER BY i) FROM t;
SELECT rank(20, 'b') WITHIN GROUP (ORDER BY i DESC, s), rank(NULL) WITHIN GROUP (ORDER BY i), rank(NULL) WITHIN GROUP (ORDER BY i NULLS FIRST), rank(1) WITHIN GROUP (ORDER BY i) FROM t;
SELECT percent_rank(1) WITHIN GROUP (ORDER BY i), cume_dist(1) WITHIN GROUP (ORDER BY i) FROM t WHERE false;
SELECT corr(x, i), covar_pop(x, i), covar_samp(x, i), regr_count(x, i), regr_slope(x, i), regr_intercept(x, i), regr_r2(x, i) FROM t WHERE g = 1;
SELECT regr_avgx(x, i), regr_avgy(x, i), regr_sxx(x, i), regr_syy(x, i), regr_sxy(x, i) FROM t WHERE g = 1;
SELECT g, corr(x, i), covar_samp(x, i), regr_count(x, i), regr_slope(x, i), regr_r2(x, i), regr_avgx(x, i) FROM t GROUP BY g ORDER BY g;
SELECT stddev(i), stddev_pop(i), stddev_samp(n), variance(n), var_pop(x), var_samp(x) FROM t;
SELECT every(i > 5), bool_or(i > 30), bit_and(i), bit_or(i), bit_xor(i) FROM t;
SELECT string_agg(s::bytea, '-'::bytea ORDER BY s DESC), sum(x ORDER BY x), count(i ORDER BY s) FROM t;
SELECT sum(i) AS a, avg(i) AS b, max(s), min(d), sum(DISTINCT i) FROM t;
SELECT a, array_agg(b ORDER BY b), rank(a) WITHIN GROUP (ORDER BY b), rank(a) WITHIN GROUP (ORDER BY b NULLS FIRST) FROM (VALUES (1, 1), (1, 4), (1, 5), (3, 1), (3, 2)) v (a, b) GROUP BY ROLLUP (a) ORDER BY a;
SELECT var_pop(reading), avg(reading), sum(reading) FROM unnest('{Infinity,2.5,-4}'::float8[]) reading;
-- Errors.
SELECT percentile_cont(0.5) FROM t;
SELECT percentile_cont(1.5) WITHIN GROUP (ORDER BY x) FROM t;
SELECT percentile_cont(x) WITHIN GROUP (ORDER BY x) FROM t;
SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY s) FROM t;
SELECT sum(x) WITHIN GROUP (ORDER BY x) FROM t;
SELECT rank(1, 2) WITHIN GROUP (ORDER BY x) FROM t;
SELECT rank(1) FROM t;
SELECT mode(DISTINCT) WITHIN GROUP (ORDER BY x) FROM t;
SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY x) OVER () FROM t;
-- Rows that do not fit into memory.
SET work_mem = '64kB';
SELECT percentile_disc(0.5) WITHIN GROUP (ORDER BY i), mode() WITHIN GROUP (ORDER BY i % 7), rank(500) WITHIN GROUP (ORDER BY i) FROM generate_series(1, 20000) i;
