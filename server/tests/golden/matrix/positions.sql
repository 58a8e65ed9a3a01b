-- The positions of the operand matrix.
--
-- A position is a line, with any indented lines after it. "; " separates its statements. INT[e]
-- and BOOL[e] stand for an operand of that type whose argument is e. A trailing comment holds
-- tags: `ordered` if the row order is defined, or the name of an exclusion in matrix.rs.
--
-- A view is named v, a policy p, a rule r and a routine f, so that schema.sql can re-create them.
-- A failing operand must be either needed for the result or certain not to be evaluated.

-- Select list
SELECT INT[2] AS c
SELECT id, INT[t.x] AS c FROM t
SELECT id, BOOL[t.x] AS c FROM t
SELECT id, INT[t.x] AS c, INT[t.id] AS d FROM t
SELECT INT[t.x] AS c FROM t WHERE id < 0
SELECT DISTINCT INT[t.x] AS c FROM t
SELECT t.id, INT[u.y] AS c FROM t LEFT JOIN u ON t.id = u.id
SELECT x, INT[t.x] AS c FROM t GROUP BY x
SELECT x, INT[max(t.id)] AS c FROM t GROUP BY x
SELECT INT[t.x] AS c FROM t UNION SELECT INT[u.y] FROM u
SELECT c, c + 1 AS d FROM (SELECT INT[t.x] AS c FROM t) q
SELECT t.id, c FROM t LEFT JOIN (SELECT id, INT[u.y] AS c FROM u) q ON t.id = q.id -- any-rows
SELECT id, (SELECT INT[t.x + u.y] FROM u WHERE u.id = t.id) AS c FROM t
SELECT id, ARRAY[INT[t.x], 1]::int[] AS c, ROW(id, INT[t.id])::text AS d FROM t

-- WHERE
SELECT id FROM t WHERE BOOL[t.x]
SELECT id FROM t WHERE NOT BOOL[t.x]
SELECT id FROM t WHERE id = INT[2] -- any-count
SELECT id FROM t WHERE id = 1 OR BOOL[t.x] -- any-rows
SELECT id FROM t WHERE id > 1 AND BOOL[t.x] -- any-rows
SELECT id FROM t WHERE EXISTS (SELECT FROM u WHERE u.id = t.id AND BOOL[t.x + u.y]) -- any-rows
SELECT id FROM t WHERE NOT EXISTS (SELECT FROM u WHERE u.id = t.id AND BOOL[t.x]) -- any-rows
SELECT id FROM t WHERE id IN (SELECT INT[u.y] FROM u) -- any-rows
SELECT id FROM t WHERE BOOL[t.x] FOR UPDATE -- any-count

-- Join conditions
SELECT t.id, y FROM t JOIN u ON t.id = u.id AND BOOL[t.x] -- any-rows
SELECT t.id, y FROM t JOIN u ON t.id = u.id AND BOOL[t.x + u.y] -- any-rows
SELECT t.id, y FROM t JOIN u ON BOOL[t.x + u.y]
SELECT t.id, y FROM t JOIN u ON INT[t.x] = u.id -- any-count
SELECT t.id, y FROM t LEFT JOIN u ON t.id = u.id AND BOOL[t.x] -- any-rows
SELECT t.id, y FROM t LEFT JOIN u ON t.id = u.id AND BOOL[u.y] -- any-rows
SELECT t.id, y FROM t LEFT JOIN u ON BOOL[t.x + u.y]
SELECT t.id, y FROM t LEFT JOIN u ON INT[t.x] = u.id -- any-count
SELECT t.id, y FROM t RIGHT JOIN u ON t.id = u.id AND BOOL[t.x] -- any-rows
SELECT t.id, y FROM t RIGHT JOIN u ON t.id = u.id AND BOOL[u.y] -- any-rows
SELECT t.id, y FROM t RIGHT JOIN u ON t.id = u.id AND BOOL[t.x + u.y] -- any-rows
SELECT t.id, y FROM t FULL JOIN u ON t.id = u.id AND BOOL[t.x] -- any-rows
SELECT t.id, y FROM t FULL JOIN u ON t.id = u.id AND BOOL[u.y] -- any-rows
SELECT t.id, y FROM t FULL JOIN u ON t.id = u.id AND BOOL[t.x + u.y] -- any-rows

-- Grouping
SELECT count(*) FROM t GROUP BY INT[t.x]
SELECT INT[t.x] AS c, count(*) FROM t GROUP BY 1
SELECT INT[t.x] + 1 AS c, count(*) FROM t GROUP BY INT[t.x]
SELECT INT[t.x] AS c, count(*) FROM t GROUP BY ROLLUP (1)
SELECT grouping(INT[t.x]), count(*) FROM t GROUP BY GROUPING SETS ((INT[t.x]), (id), ())
    -- any-count two-errors
SELECT x, INT[t.x] AS c FROM t GROUP BY CUBE (x)
SELECT x FROM t GROUP BY x HAVING BOOL[t.x] -- any-count
SELECT x FROM t GROUP BY x HAVING BOOL[min(t.id)]
SELECT count(*) FROM t HAVING BOOL[2] -- any-count

-- Ordering and limits
SELECT id FROM t ORDER BY INT[t.x], id -- ordered
SELECT id, INT[t.x] AS c FROM t ORDER BY INT[t.x] DESC, id -- ordered
SELECT id FROM t ORDER BY INT[t.x], id LIMIT 2 -- ordered
SELECT x FROM t GROUP BY x ORDER BY INT[t.x], x -- ordered
SELECT DISTINCT ON (INT[t.x]) id FROM t ORDER BY INT[t.x], id -- ordered
SELECT id FROM t ORDER BY id LIMIT INT[2] -- ordered
SELECT id FROM t ORDER BY id OFFSET INT[2] -- ordered
SELECT t.id, q.id AS c FROM t, LATERAL (SELECT id FROM u ORDER BY id LIMIT INT[t.x]) q -- any-count

-- Aggregates
SELECT sum(INT[t.x]) FROM t
SELECT x, count(DISTINCT INT[t.id]) FROM t GROUP BY x
SELECT sum(INT[t.x]) FILTER (WHERE id > 2) FROM t
SELECT sum(INT[t.x]) FILTER (WHERE id < 0) FROM t
SELECT sum(id) FILTER (WHERE BOOL[t.x]) FROM t -- two-errors
SELECT array_agg(id ORDER BY INT[t.x], id) FROM t
SELECT percentile_disc(0.5) WITHIN GROUP (ORDER BY INT[t.x]) FROM t
SELECT rank(INT[2]) WITHIN GROUP (ORDER BY x) FROM t
SELECT id % 2, rank(INT[2]) WITHIN GROUP (ORDER BY x) FROM t GROUP BY 1

-- Window functions
SELECT id, sum(INT[t.x]) OVER (ORDER BY id) FROM t -- any-count
SELECT id, lag(id, INT[t.x]) OVER (ORDER BY id) FROM t -- any-count
SELECT id, sum(id) FILTER (WHERE BOOL[t.x]) OVER (ORDER BY id) FROM t -- any-count two-errors
SELECT count(*) FILTER (WHERE BOOL[t.x]) OVER () FROM t -- any-count two-errors
SELECT id, sum(INT[t.x]) FILTER (WHERE id < 0) OVER () FROM t
SELECT id, count(*) OVER (PARTITION BY INT[t.x]) FROM t
SELECT id, rank() OVER w FROM t WINDOW w AS (ORDER BY INT[t.x])
SELECT id, sum(id) OVER (ORDER BY id ROWS INT[2] PRECEDING) FROM t
SELECT id, sum(id) OVER (ORDER BY id RANGE BETWEEN CURRENT ROW AND INT[2]::int FOLLOWING) FROM t

-- Conditional expressions: branches that some rows take, and branches that none takes
SELECT id, CASE WHEN BOOL[t.x] THEN 1 ELSE 0 END AS c FROM t
SELECT id, CASE INT[t.x] WHEN 1 THEN 'a' WHEN 2 THEN 'b' END AS c FROM t
SELECT id, CASE WHEN id > 2 THEN INT[t.x] ELSE INT[t.id] END AS c FROM t
SELECT id, CASE WHEN id < 0 THEN INT[t.x] ELSE 0 END AS c FROM t
SELECT id, CASE WHEN id > 0 THEN 0 WHEN BOOL[t.x] THEN 1 ELSE INT[t.x] END AS c FROM t
SELECT id, CASE WHEN false THEN INT[t.x] END AS c FROM t
SELECT id FROM t WHERE CASE WHEN id > 0 THEN true ELSE BOOL[t.x] END
SELECT x, CASE WHEN count(*) > 9 THEN INT[t.x] END AS c FROM t GROUP BY x
SELECT id, coalesce(INT[t.x], 9) AS c FROM t
SELECT id, coalesce(x, INT[t.id]) AS c FROM t
SELECT id, coalesce(id, INT[t.x]) AS c FROM t
SELECT id, nullif(INT[t.x], 1) AS c FROM t
SELECT id, nullif(id, INT[t.x]) AS c FROM t
SELECT id, greatest(INT[t.x], 2) AS c FROM t
SELECT id, id > 2 AND BOOL[t.x] AS c FROM t
SELECT id, id < 0 AND BOOL[t.x] AS c FROM t
SELECT id, id > 2 OR BOOL[t.x] AS c FROM t
SELECT id, id > 0 OR BOOL[t.x] AS c FROM t

-- Comparisons
SELECT id, INT[t.x] BETWEEN 1 AND 2 AS c FROM t -- any-count
SELECT id, 2 BETWEEN SYMMETRIC INT[t.x] AND id AS c FROM t -- any-rows
SELECT id, (INT[t.x], id) BETWEEN (1, 3) AND (2, 9) AS c FROM t -- any-count
SELECT id, INT[t.x] IN (1, 3) AS c FROM t
SELECT id, INT[t.x] NOT IN (id, id + 1) AS c FROM t -- any-count
SELECT id, id IN (INT[t.x], 4) AS c FROM t -- any-rows
SELECT id, INT[t.x] IN (SELECT y FROM u) AS c FROM t -- any-count
SELECT id, INT[t.x] > ALL (ARRAY[0, 1]) AS c FROM t
SELECT id, INT[t.x] IS DISTINCT FROM 1 AS c FROM t

-- FROM
SELECT g FROM generate_series(0, INT[2]) g
SELECT id, g FROM t, generate_series(1, INT[t.x]) g -- any-count
SELECT id, g FROM t LEFT JOIN repeated(INT[t.x]) g ON g > 2 -- any-count
SELECT id, c FROM t, LATERAL (SELECT INT[t.x] AS c) q -- any-count
SELECT c FROM (VALUES (INT[2])) q (c)
SELECT c FROM (VALUES (INT[1]), (7), (INT[2])) q (c)
SELECT id, c FROM t, LATERAL (VALUES (INT[t.x]), (INT[t.id])) q (c) -- any-count

-- WITH
WITH w AS (SELECT id, INT[t.x] AS c FROM t) SELECT * FROM w
WITH w AS (SELECT id, INT[t.x] AS c FROM t) SELECT c, b.id FROM w JOIN w b USING (c)
WITH w AS (SELECT INT[t.x] AS c FROM t) SELECT 1 AS c
WITH RECURSIVE w (n, c) AS (SELECT 0, 0 UNION ALL SELECT n + 1, INT[w.n]::int FROM w WHERE n < 3)
    SELECT * FROM w -- two-errors
WITH w AS (UPDATE t SET x = INT[t.x] RETURNING *) SELECT * FROM w
WITH w AS (DELETE FROM t WHERE BOOL[t.x]) SELECT 1 AS c
WITH w AS (SELECT id, INT[u.y] AS c FROM u) UPDATE t SET x = c FROM w WHERE w.id = t.id -- any-rows

-- INSERT
INSERT INTO t VALUES (7, INT[2])
INSERT INTO t VALUES (7, INT[1]), (8, DEFAULT), (9, INT[2])
INSERT INTO t SELECT id + 10, INT[u.y] FROM u
INSERT INTO t VALUES (7, 1), (8, 2) RETURNING INT[t.x] AS c
INSERT INTO t VALUES (1, INT[2]) ON CONFLICT (id) DO UPDATE SET x = excluded.x + excluded.x
INSERT INTO t TABLE u ON CONFLICT (id) DO UPDATE SET x = INT[t.x + excluded.x]
INSERT INTO t VALUES (7, 1) ON CONFLICT (id) DO UPDATE SET x = INT[t.x]
INSERT INTO t TABLE u ON CONFLICT (id) DO UPDATE SET x = 9 WHERE BOOL[t.x + excluded.x]

-- UPDATE and DELETE
UPDATE t SET x = INT[t.x]
UPDATE t SET x = INT[t.x] WHERE id = 1
UPDATE t SET x = INT[t.x] WHERE id < 0
UPDATE t SET (id, x) = (SELECT t.id + 10, INT[t.x])
UPDATE t SET x = INT[t.x + u.y] FROM u WHERE t.id = u.id
UPDATE t SET x = 9 WHERE BOOL[t.x]
UPDATE t SET x = id RETURNING id, INT[t.x] AS c
UPDATE t SET x = t.id FROM u WHERE t.id = u.id RETURNING INT[u.y] AS c
DELETE FROM t WHERE BOOL[t.x]
DELETE FROM t USING u WHERE t.id = u.id AND BOOL[t.x + u.y] -- any-rows
DELETE FROM t RETURNING id, INT[t.x] AS c

-- MERGE
MERGE INTO t USING u ON t.id = u.id AND BOOL[t.x + u.y] WHEN MATCHED THEN DELETE -- any-rows
MERGE INTO t USING u ON t.id = u.id AND BOOL[u.y] WHEN MATCHED THEN DELETE
    WHEN NOT MATCHED THEN INSERT VALUES (u.id + 10, u.y) -- any-rows
MERGE INTO t USING u ON t.id = u.id AND BOOL[t.x + u.y]
    WHEN NOT MATCHED THEN INSERT VALUES (u.id + 10, u.y) -- any-rows
MERGE INTO t USING u ON t.id = u.id WHEN MATCHED AND BOOL[t.x + u.y] THEN DELETE
    WHEN MATCHED THEN UPDATE SET x = 9
MERGE INTO t USING u ON t.id = u.id WHEN NOT MATCHED AND BOOL[u.y] THEN INSERT VALUES (u.id, 9)
MERGE INTO t USING u ON t.id = u.id WHEN MATCHED THEN UPDATE SET x = INT[t.x + u.y]
    WHEN NOT MATCHED THEN INSERT VALUES (u.id, INT[u.y])
MERGE INTO t USING u ON t.id = u.id WHEN MATCHED AND t.id > 0 THEN DELETE
    WHEN MATCHED THEN UPDATE SET x = INT[t.x]

-- Views. The queries above are also stored as views.
CREATE VIEW v AS SELECT id, INT[t.x] AS c FROM t; SELECT * FROM v WHERE c > 1 -- any-count
CREATE VIEW v WITH (security_barrier) AS SELECT * FROM t WHERE BOOL[t.x];
    SELECT * FROM v WHERE id > 1 -- any-rows
CREATE VIEW v AS SELECT * FROM t WHERE BOOL[t.x]; UPDATE v SET x = 9
CREATE VIEW v AS SELECT * FROM t WHERE BOOL[t.x]; DELETE FROM v RETURNING *
CREATE VIEW v AS SELECT * FROM t WHERE BOOL[t.x]; INSERT INTO v VALUES (7, 1)
CREATE VIEW v AS SELECT id, x, INT[t.x] AS c FROM t; UPDATE v SET x = c RETURNING * -- any-count
CREATE VIEW v AS SELECT id, x, INT[t.x] AS c FROM t; INSERT INTO v VALUES (7, 2) RETURNING *
CREATE VIEW v AS SELECT id, x AS z FROM t; UPDATE v SET z = INT[v.z] RETURNING INT[v.id] AS c
CREATE VIEW v AS SELECT * FROM t WHERE BOOL[t.x] WITH CHECK OPTION; INSERT INTO v VALUES (7, 1)
CREATE VIEW v AS SELECT * FROM t WHERE BOOL[t.x] WITH CHECK OPTION; INSERT INTO v VALUES (7, 3)
CREATE VIEW v AS SELECT * FROM t WHERE BOOL[t.x] WITH CHECK OPTION; UPDATE v SET x = 2 -- any-count

-- Policies
CREATE POLICY p ON t USING (BOOL[t.x]); ALTER TABLE t ENABLE ROW LEVEL SECURITY; SET ROLE app;
    SELECT * FROM u LEFT JOIN t USING (id) -- any-rows
CREATE POLICY p ON t USING (BOOL[t.x]); ALTER TABLE t ENABLE ROW LEVEL SECURITY; SET ROLE app;
    UPDATE t SET id = id + 10 RETURNING * -- any-count
CREATE POLICY p ON t USING (BOOL[t.x]); ALTER TABLE t ENABLE ROW LEVEL SECURITY; SET ROLE app;
    WITH w AS (DELETE FROM t RETURNING id) SELECT * FROM w -- any-count
CREATE POLICY p ON t USING (BOOL[t.x]); ALTER TABLE t ENABLE ROW LEVEL SECURITY; SET ROLE app;
    INSERT INTO t VALUES (5, 2) ON CONFLICT (id) DO UPDATE SET x = 2 -- any-count
CREATE POLICY p ON t USING (BOOL[t.x]); ALTER TABLE t ENABLE ROW LEVEL SECURITY; SET ROLE app;
    MERGE INTO t USING u ON t.id = u.id WHEN MATCHED THEN DELETE -- any-rows
CREATE POLICY p ON t WITH CHECK (BOOL[t.x]); ALTER TABLE t ENABLE ROW LEVEL SECURITY; SET ROLE app;
    INSERT INTO t VALUES (7, 1)
CREATE POLICY p ON t USING (true) WITH CHECK (BOOL[t.x]); ALTER TABLE t ENABLE ROW LEVEL SECURITY;
    SET ROLE app; UPDATE t SET x = 2

-- Rules
CREATE RULE r AS ON INSERT TO t WHERE BOOL[new.x] DO INSTEAD INSERT INTO u VALUES (new.id, new.x);
    INSERT INTO t VALUES (7, 1), (8, 2), (9, 3) -- any-count
CREATE RULE r AS ON DELETE TO t WHERE BOOL[old.x] DO INSTEAD NOTHING; DELETE FROM t -- any-count
CREATE RULE r AS ON UPDATE TO t DO ALSO INSERT INTO u VALUES (old.id + 10, INT[old.x + new.x]);
    UPDATE t SET x = 1
CREATE RULE r AS ON DELETE TO t DO INSTEAD UPDATE u SET y = 9 WHERE id = old.id AND BOOL[old.x];
    DELETE FROM t -- any-rows
CREATE RULE r AS ON INSERT TO t DO ALSO INSERT INTO u VALUES (new.id, new.x);
    INSERT INTO t VALUES (7, INT[2])

-- Routines. The writes above are also stored as procedures.
CREATE FUNCTION f(a int) RETURNS int RETURN INT[a]; SELECT id, f(x) FROM t -- no-reference
CREATE FUNCTION f(a int) RETURNS SETOF int BEGIN ATOMIC SELECT id FROM t WHERE BOOL[t.x + a];END;
    SELECT * FROM f(1)
CREATE FUNCTION f(a int) RETURNS int LANGUAGE plpgsql AS
    'BEGIN IF BOOL[a] THEN RETURN INT[a];END IF;RETURN 9;END'; SELECT id, f(x) FROM t

-- Table definitions
ALTER TABLE t ADD CHECK (INT[x] < 9); INSERT INTO t VALUES (7, 2)
ALTER TABLE t ALTER x SET DEFAULT INT[2]; INSERT INTO t (id) VALUES (7), (8)
ALTER TABLE t ALTER x TYPE bigint USING INT[x]
CREATE TRIGGER g BEFORE UPDATE ON t FOR EACH ROW WHEN (BOOL[old.x]) EXECUTE FUNCTION skip_row();
    UPDATE t SET x = 9
