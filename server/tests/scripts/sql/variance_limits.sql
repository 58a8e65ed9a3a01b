-- Only the result must fit into a numeric, not the sum of squares.
SELECT var_samp(3e70000 + n), var_pop(3e70000 + n), stddev(3e70000 + n) FROM generate_series(2, 8, 2) n;
SELECT stddev_pop(n * 1e70000) = 1e70000 AS is_exact FROM (VALUES (1), (3)) v (n);
SELECT var_pop(n * 1e70000) FROM (VALUES (1), (3)) v (n);
