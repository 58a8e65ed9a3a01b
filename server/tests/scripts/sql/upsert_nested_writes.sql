-- DO UPDATE refuses a row that a function of the same statement has written.
CREATE TABLE t (k int PRIMARY KEY, v int);
INSERT INTO t VALUES (1, 0), (2, 0);
CREATE FUNCTION bump(int) RETURNS int LANGUAGE sql AS 'UPDATE t SET v = v + 1 WHERE k = $1 RETURNING k';
CREATE FUNCTION put(int) RETURNS int LANGUAGE sql AS 'INSERT INTO t VALUES ($1, 0) RETURNING k';
INSERT INTO t SELECT bump(n), 0 FROM generate_series(1, 2) n ON CONFLICT (k) DO UPDATE SET v = t.v + 10;
INSERT INTO t VALUES (bump(1), 0) ON CONFLICT (k) DO UPDATE SET v = 10 WHERE false;
INSERT INTO t VALUES (put(3), 0) ON CONFLICT (k) DO UPDATE SET v = 10;
-- DO NOTHING, writes of other rows, and writes of earlier statements are allowed.
INSERT INTO t VALUES (put(4), 0) ON CONFLICT (k) DO NOTHING;
BEGIN;
SELECT bump(1);
INSERT INTO t VALUES (1, bump(2)) ON CONFLICT (k) DO UPDATE SET v = t.v + 10;
DO $$BEGIN FOR n IN 1..2 LOOP INSERT INTO t VALUES (5, bump(2)) ON CONFLICT (k) DO UPDATE SET v = t.v + 10; END LOOP; END$$;
COMMIT;
SELECT * FROM t ORDER BY k;
DROP FUNCTION bump, put;
DROP TABLE t;
-- DO UPDATE also refuses a row that a CTE has inserted, or moved to the conflicting key.
CREATE TABLE t (k int PRIMARY KEY, v int);
INSERT INTO t VALUES (1, 0);
WITH w AS (INSERT INTO t VALUES (2, 0) RETURNING k) INSERT INTO t SELECT k, 0 FROM w ON CONFLICT (k) DO UPDATE SET v = 10;
WITH w AS (UPDATE t SET k = 3 WHERE k = 1 RETURNING k) INSERT INTO t SELECT k, 0 FROM w ON CONFLICT (k) DO UPDATE SET v = 10;
SELECT * FROM t ORDER BY k;
DROP TABLE t;
