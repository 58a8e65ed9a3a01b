-- WITH RECURSIVE: counting, and traversing a tree and a cyclic graph.
WITH RECURSIVE t(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM t WHERE n < 5) SELECT n FROM t;
WITH RECURSIVE t(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM t WHERE n < 2000) SELECT count(*), sum(n) FROM t;
WITH RECURSIVE t(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM t) SELECT n FROM t LIMIT 4;
CREATE TABLE part (id int PRIMARY KEY, parent int, name text);
INSERT INTO part VALUES (1, NULL, 'car'), (2, 1, 'wheel'), (3, 1, 'door'), (4, 2, 'tyre'), (5, 2, 'bolt'), (6, 3, 'bolt'), (7, 99, 'lost');
WITH RECURSIVE tree AS (
    SELECT id, name, 0 AS depth, ARRAY[id] AS path FROM part WHERE parent IS NULL
  UNION ALL
    SELECT p.id, p.name, t.depth + 1, t.path || p.id FROM part p JOIN tree t ON p.parent = t.id
) SELECT depth, name, path FROM tree ORDER BY path;
WITH RECURSIVE up(id, parent) AS (
    SELECT id, parent FROM part WHERE id = 5
  UNION
    SELECT p.id, p.parent FROM up, part p WHERE p.id = up.parent
) SELECT u.id, v.id FROM up u JOIN up v ON v.id = u.parent ORDER BY 1;
CREATE TABLE edge (a int, b int);
INSERT INTO edge VALUES (1, 2), (2, 3), (3, 1), (3, 4), (5, 6);
WITH RECURSIVE reached(n) AS (SELECT 1 UNION SELECT b FROM edge, reached WHERE a = n) SELECT n FROM reached ORDER BY n;
WITH RECURSIVE r(x, s) AS (SELECT 1, 'a' UNION ALL SELECT x + 1, s || 'b' FROM r WHERE x < 3), q AS (SELECT max(x) AS m FROM r)
SELECT s, m FROM r, q ORDER BY s;
SELECT id, (WITH RECURSIVE c(n) AS (SELECT part.id UNION ALL SELECT n - 1 FROM c WHERE n > 1) SELECT sum(n) FROM c) FROM part WHERE id < 5 ORDER BY id;
-- RECURSIVE without recursion.
WITH RECURSIVE a AS (SELECT 1 AS x UNION ALL SELECT 2 ORDER BY x DESC LIMIT 1), b AS (SELECT x FROM a) SELECT * FROM b;
-- Errors.
WITH RECURSIVE t(n) AS (SELECT 1 UNION ALL SELECT n + 1.5 FROM t WHERE n < 3) SELECT n FROM t;
WITH RECURSIVE t(n) AS (SELECT 1 UNION ALL SELECT n, n FROM t) SELECT n FROM t;
