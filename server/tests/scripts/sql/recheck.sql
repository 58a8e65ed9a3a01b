-- READ COMMITTED statements that meet a row which another transaction has changed.
SET default_transaction_isolation = 'read committed';
CREATE TABLE bin (id int PRIMARY KEY, shelf int, qty int CHECK (qty < 1000), code text UNIQUE);
CREATE INDEX ON bin (qty);
CREATE TABLE shelf (id int PRIMARY KEY, extra int);
CREATE PROCEDURE refill() LANGUAGE sql AS $$ DELETE FROM bin; DELETE FROM shelf; INSERT INTO bin
    VALUES (1, 1, 10, 'a'), (2, 1, 20, 'b'), (3, 2, 30, 'c'); INSERT INTO shelf VALUES (1, 100), (2, 200) $$;

-- The condition and SET see the new version. Rows that match only now are not found.
CALL refill();
--! concurrent: UPDATE bin SET qty = 41 - qty; INSERT INTO bin VALUES (4, 1, 40)
UPDATE bin SET qty = qty * 2 WHERE qty >= 20;
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: UPDATE bin SET qty = 41 - qty
--! unordered
DELETE FROM bin WHERE qty >= 20 RETURNING *;
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: DELETE FROM bin WHERE id = 2
UPDATE bin SET qty = qty + 1;
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: UPDATE bin SET qty = 5, code = 'x' WHERE id = 2
--! unordered
UPDATE bin SET qty = qty + 1, code = code || '!' RETURNING old.qty, new.qty, old.code;
SELECT * FROM bin ORDER BY id;
INSERT INTO bin VALUES (8, 0, 0, 'x'), (9, 0, 0, 'b');

CALL refill();
--! concurrent: UPDATE bin SET qty = 999 WHERE id = 2
UPDATE bin SET qty = qty + 1;

CALL refill();
--! concurrent: INSERT INTO bin VALUES (4, 1, 40, 'b!')
UPDATE bin SET code = code || '!';

CALL refill();
--! concurrent: UPDATE bin SET qty = qty + 1 WHERE id = 2
UPDATE bin SET qty = 0 WHERE xmin = (SELECT xmin FROM bin WHERE id = 1);
SELECT * FROM bin ORDER BY id;

-- A row is followed to its new primary key.
CALL refill();
--! concurrent: UPDATE bin SET id = 7 WHERE id = 2; UPDATE bin SET id = 0 WHERE id = 7
UPDATE bin SET qty = qty + 1;
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: UPDATE bin SET id = 9 WHERE id = 1; UPDATE bin SET id = 1 WHERE id = 2; UPDATE bin SET id = 2 WHERE id = 9
UPDATE bin SET qty = qty + 1 WHERE code = 'a';
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: DELETE FROM bin WHERE id = 2; UPDATE bin SET id = 2 WHERE id = 1
UPDATE bin SET qty = qty + 1;
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: SAVEPOINT s; UPDATE bin SET id = 7 WHERE id = 2; ROLLBACK TO s; DELETE FROM bin WHERE id = 2; INSERT INTO bin VALUES (7, 1, 70)
UPDATE bin SET qty = qty + 1;
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: UPDATE bin SET id = 7 WHERE id = 2; DELETE FROM bin WHERE id = 3
SELECT * FROM bin ORDER BY id FOR KEY SHARE;

CALL refill();
--! concurrent: DELETE FROM bin WHERE id = 2; UPDATE bin SET id = 2 WHERE id = 1
SELECT * FROM bin ORDER BY id FOR UPDATE;

CALL refill();
--! concurrent: DELETE FROM bin WHERE id = 2; UPDATE bin SET id = 2 WHERE id = 1
SELECT * FROM bin ORDER BY id FOR KEY SHARE;

CALL refill();
--! concurrent: UPDATE bin SET id = 9 WHERE id = 1; INSERT INTO bin VALUES (1); UPDATE bin SET qty = 0 WHERE id = 3
SELECT * FROM bin ORDER BY id FOR KEY SHARE;

-- FOR KEY SHARE also notices a change of another unique key.
CALL refill();
--! concurrent: UPDATE bin SET code = 'x' WHERE id = 1; UPDATE bin SET code = 'a' WHERE id = 2
SELECT * FROM bin WHERE code < 'x' ORDER BY id FOR KEY SHARE;

-- A row that takes the key of a deleted one is not its new version.
CALL refill();
--! concurrent: DELETE FROM bin WHERE id = 2; INSERT INTO bin VALUES (2, 1, 70)
UPDATE bin SET qty = qty + 1;
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: DELETE FROM bin WHERE id = 2; INSERT INTO bin VALUES (2, 1, 70)
SELECT * FROM bin ORDER BY id FOR KEY SHARE;

CALL refill();
--! concurrent: DELETE FROM bin WHERE id = 2; INSERT INTO bin VALUES (2, 1, 70); UPDATE bin SET id = 7 WHERE id = 2
UPDATE bin SET qty = qty + 1;
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: DELETE FROM bin WHERE id = 2; UPDATE bin SET id = 2 WHERE id = 1
UPDATE bin SET qty = 0 WHERE id + 0 = 2;
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: SAVEPOINT s; DELETE FROM bin WHERE id = 2; INSERT INTO bin VALUES (2, 1, 70); ROLLBACK TO s; UPDATE bin SET qty = 5
UPDATE bin SET qty = qty + 1;
SELECT * FROM bin ORDER BY id;

CALL refill();
BEGIN;
DECLARE c CURSOR FOR SELECT * FROM bin WHERE qty < 50 ORDER BY id FOR UPDATE;
--! session other
DELETE FROM bin WHERE id = 2;
INSERT INTO bin VALUES (2, 1, 70);
BEGIN;
UPDATE bin SET id = 7 WHERE id = 3;
DELETE FROM bin WHERE id = 7;
COMMIT;
INSERT INTO bin VALUES (7, 1, 7);
UPDATE bin SET qty = 2 WHERE id = 2;
--! session main
FETCH ALL c;
ROLLBACK;

CALL refill();
BEGIN;
DECLARE c CURSOR FOR SELECT * FROM bin WHERE qty < 50 ORDER BY id FOR KEY SHARE SKIP LOCKED;
--! session other
DELETE FROM bin WHERE id = 2;
INSERT INTO bin VALUES (2, 1, 70);
UPDATE bin SET id = 7 WHERE id = 3;
--! session main
FETCH ALL c;
ROLLBACK;

-- SKIP LOCKED rechecks rows that are no longer locked.
CALL refill();
BEGIN;
DECLARE c CURSOR FOR SELECT * FROM bin WHERE qty < 50 ORDER BY id FOR UPDATE SKIP LOCKED;
--! session other
UPDATE bin SET qty = qty * 2;
UPDATE bin SET id = 7 WHERE id = 1;
--! session main
FETCH ALL c;
ROLLBACK;

-- A row is locked under its new key as it would be under the old one.
CALL refill();
BEGIN;
DECLARE c CURSOR FOR SELECT * FROM bin WHERE qty < 50 ORDER BY id FOR UPDATE SKIP LOCKED;
--! session other
UPDATE bin SET id = 7 WHERE id = 2;
BEGIN;
SELECT id FROM bin WHERE id = 7 FOR UPDATE;
--! session main
FETCH ALL c;
--! session other
COMMIT;
--! session main
ROLLBACK;

CALL refill();
BEGIN;
DECLARE c CURSOR FOR SELECT * FROM bin WHERE qty < 50 ORDER BY id FOR UPDATE NOWAIT;
--! session other
UPDATE bin SET id = 7 WHERE id = 2;
BEGIN;
SELECT id FROM bin WHERE id = 7 FOR UPDATE;
--! session main
FETCH ALL c;
--! session other
COMMIT;
--! session main
ROLLBACK;

CREATE TABLE lid (bin int REFERENCES bin);
CALL refill();
BEGIN;
DECLARE c CURSOR FOR SELECT * FROM bin WHERE qty < 50 ORDER BY id FOR UPDATE NOWAIT;
--! session other
UPDATE bin SET id = 7 WHERE id = 2;
BEGIN;
INSERT INTO lid VALUES (7);
--! session main
FETCH ALL c;
--! session other
ROLLBACK;
--! session main
ROLLBACK;
DROP TABLE lid;

-- REPEATABLE READ fails on a replaced row.
SET cairn.retry_conflicts = off;
CALL refill();
BEGIN ISOLATION LEVEL REPEATABLE READ;
DECLARE c CURSOR FOR SELECT * FROM bin WHERE qty < 50 ORDER BY id FOR KEY SHARE;
--! session other
DELETE FROM bin WHERE id = 2;
INSERT INTO bin VALUES (2, 1, 70);
--! session main
FETCH ALL c;
ROLLBACK;
RESET cairn.retry_conflicts;

-- Joined rows and subqueries stay at the snapshot.
CALL refill();
--! concurrent: UPDATE bin SET qty = qty + 1 WHERE id = 2; UPDATE shelf SET extra = 0
UPDATE bin b SET qty = qty + extra FROM shelf s WHERE s.id = b.shelf;
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: UPDATE bin SET shelf = 2 WHERE id = 2
UPDATE bin b SET qty = qty + extra FROM shelf s WHERE s.id = b.shelf;
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: UPDATE bin SET shelf = 2 WHERE id = 2
--! unordered
DELETE FROM bin b USING shelf s WHERE s.id = b.shelf RETURNING b.id, s.extra;
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: UPDATE bin SET qty = 50 WHERE id = 2
UPDATE bin b SET qty = v.cap FROM (VALUES (2, 25), (2, 60), (2, 26)) v (id, cap) WHERE v.id = b.id AND qty < cap;
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: UPDATE bin SET qty = qty + 1
UPDATE bin b SET qty = b.qty + o.qty FROM bin o WHERE o.id = b.id + 1;
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: UPDATE bin SET shelf = 2 WHERE id = 2; UPDATE shelf SET extra = 0
UPDATE bin b SET qty = (SELECT extra FROM shelf WHERE id = b.shelf);
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: UPDATE bin SET shelf = 2 WHERE id = 2
UPDATE bin b SET qty = CASE WHEN shelf = 2 THEN (SELECT max(extra) FROM shelf) ELSE 0 END;
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: UPDATE bin SET qty = qty + 1 WHERE id = 3
DELETE FROM bin WHERE qty = (SELECT max(qty) FROM bin);
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: UPDATE bin SET shelf = 5 WHERE id = 1; UPDATE bin SET qty = qty + 1 WHERE id = 2; DELETE FROM shelf
UPDATE bin SET qty = -qty WHERE shelf IN (SELECT id FROM shelf);
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: UPDATE bin SET shelf = 2 WHERE id = 2
--! differs: the subquery runs again, whereas PostgreSQL's anti join keeps its result
DELETE FROM bin b WHERE NOT EXISTS (SELECT FROM shelf s WHERE s.id = b.shelf AND extra > 150);

CALL refill();
--! concurrent: UPDATE bin SET qty = qty + 1 WHERE id = 2
UPDATE bin SET qty = qty * 2 WHERE id IN (SELECT id FROM bin ORDER BY id LIMIT 2 FOR UPDATE);
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: UPDATE bin SET shelf = 2 WHERE id = 2
--! unordered
WITH gone AS (DELETE FROM shelf RETURNING *)
UPDATE bin b SET qty = CASE WHEN shelf = 2 THEN (SELECT sum(extra) FROM gone) END WHERE id < 3;
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: UPDATE bin SET qty = qty + 1 WHERE id = 2
--! unordered
WITH moved AS (DELETE FROM bin WHERE shelf = 1 RETURNING *) INSERT INTO shelf SELECT id + 10, qty FROM moved;
SELECT * FROM shelf ORDER BY id;

-- Locking clauses
CALL refill();
--! concurrent: UPDATE bin SET qty = 99 WHERE id = 1
SELECT id, qty FROM bin ORDER BY qty FOR UPDATE;

CALL refill();
--! concurrent: UPDATE bin SET qty = 99 WHERE id = 1
SELECT * FROM (SELECT id, qty FROM bin ORDER BY qty FOR UPDATE) locked ORDER BY qty;

CALL refill();
--! concurrent: UPDATE bin SET qty = 99 WHERE id = 1
SELECT id FROM bin WHERE qty < 50 ORDER BY id LIMIT 1 FOR SHARE;

CALL refill();
--! concurrent: UPDATE bin SET qty = 99 WHERE id = 1
SELECT id FROM (SELECT * FROM bin FOR UPDATE) locked WHERE qty < 50 ORDER BY id;

CALL refill();
--! concurrent: UPDATE bin SET qty = qty + 1 WHERE id = 2; UPDATE shelf SET extra = 0
SELECT b.id, qty, extra FROM bin b JOIN shelf s ON s.id = b.shelf ORDER BY 1 FOR UPDATE OF b;

CALL refill();
--! concurrent: UPDATE bin SET qty = qty + 1; UPDATE shelf SET extra = extra + 10
SELECT b.id, qty, extra FROM bin b JOIN shelf s ON extra = qty * 10 ORDER BY 1 FOR UPDATE;

CALL refill();
--! concurrent: UPDATE bin SET qty = qty + 1 WHERE id = 2
SELECT b.id, qty, extra FROM bin b, shelf s ORDER BY 1, 3 FOR NO KEY UPDATE;

CALL refill();
--! concurrent: UPDATE bin SET shelf = 2 WHERE id = 2
SELECT b.id, b.shelf, s FROM bin b LEFT JOIN shelf s ON s.id = b.shelf ORDER BY 1 FOR UPDATE OF b;

CALL refill();
--! concurrent: UPDATE bin SET shelf = 2 WHERE id = 2
SELECT id, (SELECT extra FROM shelf WHERE id = b.shelf) FROM bin b ORDER BY 1 FOR UPDATE;

CALL refill();
--! concurrent: UPDATE bin SET qty = qty + 1 WHERE id = 2
SELECT id, twice, n FROM bin b, LATERAL (SELECT qty * 2 AS twice) l, generate_series(qty, qty) n ORDER BY 1 FOR UPDATE OF b;

CALL refill();
BEGIN;
DECLARE c CURSOR FOR SELECT * FROM bin ORDER BY id FOR UPDATE;
--! concurrent: DELETE FROM bin WHERE id = 1; UPDATE bin SET qty = qty + 1 WHERE id = 2
FETCH c;
UPDATE bin SET qty = qty * 2 WHERE CURRENT OF c RETURNING *;
COMMIT;

-- MERGE chooses the clause again.
CALL refill();
--! concurrent: UPDATE bin SET qty = qty + 1 WHERE id = 2
MERGE INTO bin b USING (VALUES (1, 'a'), (2, 'b')) v (n, code) ON b.code = v.code
WHEN MATCHED AND qty > 20 THEN DELETE
WHEN MATCHED THEN UPDATE SET qty = qty + n;
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: UPDATE bin SET shelf = 2 WHERE id = 2
MERGE INTO bin b USING (VALUES (1, 'a'), (2, 'b')) v (n, code) ON b.code = v.code
WHEN MATCHED AND (SELECT extra FROM shelf WHERE id = b.shelf) > 150 THEN DELETE
WHEN MATCHED THEN UPDATE SET qty = qty + n;
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: DELETE FROM bin WHERE id = 2
MERGE INTO bin b USING (VALUES (1, 'a'), (2, 'b')) v (n, code) ON b.code = v.code
WHEN MATCHED THEN UPDATE SET qty = qty + n
WHEN NOT MATCHED THEN INSERT VALUES (n + 10, 0, 0);
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: UPDATE bin SET code = 'x' WHERE id = 2
MERGE INTO bin b USING (VALUES (1, 'a'), (2, 'b')) v (n, code) ON b.code = v.code
WHEN MATCHED THEN UPDATE SET qty = qty + n;
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: UPDATE bin SET code = 'x' WHERE id = 2
MERGE INTO bin b USING (VALUES (1, 'a'), (2, 'b')) v (n, code) ON b.code = v.code
WHEN MATCHED THEN UPDATE SET qty = qty + n
WHEN NOT MATCHED THEN INSERT VALUES (n + 10, 0, 0);
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: UPDATE bin SET code = 'x' WHERE id = 2
MERGE INTO bin b USING (VALUES (1, 'a'), (2, 'b')) v (n, code) ON b.code = v.code
WHEN MATCHED THEN UPDATE SET qty = qty + n
WHEN NOT MATCHED BY SOURCE THEN UPDATE SET qty = -qty;
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: UPDATE bin SET code = 'x' WHERE id = 2; UPDATE bin SET qty = 33 WHERE id = 3
--! unordered
MERGE INTO bin b USING (VALUES (1, 'a'), (2, 'b')) v (n, code) ON b.code = v.code
WHEN MATCHED THEN UPDATE SET qty = qty + n
WHEN NOT MATCHED THEN INSERT VALUES (n + 10, 0, 0)
WHEN NOT MATCHED BY SOURCE THEN UPDATE SET qty = -qty
RETURNING merge_action(), old.qty, new.qty;
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: DELETE FROM bin WHERE id > 1
--! differs: a deleted row that had no source row causes no INSERT
MERGE INTO bin b USING (VALUES (1, 'a'), (2, 'b')) v (n, code) ON b.code = v.code
WHEN MATCHED THEN UPDATE SET qty = qty + n
WHEN NOT MATCHED THEN INSERT VALUES (n + 10, 0, 0)
WHEN NOT MATCHED BY SOURCE THEN UPDATE SET qty = -qty;

CALL refill();
--! concurrent: UPDATE bin SET qty = qty + 8
--! differs: a row that has ceased to match has no source values
MERGE INTO bin b USING (VALUES (20)) v (n) ON qty = n
WHEN MATCHED THEN DELETE WHEN NOT MATCHED BY SOURCE AND id = 2 THEN DELETE RETURNING id, n;

CALL refill();
--! concurrent: UPDATE bin SET qty = qty + 8
MERGE INTO bin b USING (VALUES (1, 'a'), (2, 'b')) v (n, code) ON b.code = v.code AND qty < (SELECT 15 * v.n + b.shelf)
WHEN MATCHED THEN UPDATE SET qty = qty + n
WHEN NOT MATCHED THEN INSERT VALUES (n + 10, 0, 0);
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: UPDATE bin SET qty = qty + 8
MERGE INTO bin b USING (VALUES (1, 'a'), (2, 'b')) v (n, code) ON b.code = v.code AND qty < (SELECT 15 * v.n + b.shelf)
WHEN MATCHED THEN UPDATE SET qty = qty + n
WHEN NOT MATCHED BY SOURCE THEN UPDATE SET qty = -qty;
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: INSERT INTO bin VALUES (4, 0, 0)
MERGE INTO bin USING (VALUES (4)) v (n) ON id = n WHEN MATCHED THEN UPDATE SET qty = qty + n WHEN NOT MATCHED THEN INSERT VALUES (n);

CALL refill();
--! concurrent: UPDATE bin SET qty = qty + 1 WHERE id = 2
MERGE INTO bin USING (VALUES (2), (2)) v (n) ON id = n WHEN MATCHED THEN UPDATE SET qty = qty + n;

CALL refill();
--! concurrent: UPDATE bin SET qty = qty + 8; DELETE FROM bin WHERE id = 3; INSERT INTO bin VALUES (4, 0, 4)
MERGE INTO bin b USING (VALUES (1, 'a'), (2, 'b'), (0, 'b'), (3, 'c')) v (n, code)
ON b.code = v.code AND qty < (SELECT 15 * v.n + b.shelf)
WHEN MATCHED THEN UPDATE SET qty = qty + n
WHEN NOT MATCHED THEN INSERT VALUES (n + 10, 0, 0)
WHEN NOT MATCHED BY SOURCE THEN UPDATE SET qty = -qty;
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: UPDATE bin SET id = 7 WHERE id = 1; UPDATE bin SET code = 'x' WHERE id = 2
--! unordered
MERGE INTO bin b USING (VALUES (1, 'a'), (2, 'b'), (0, 'b'), (3, 'c')) v (n, code)
ON b.code = v.code AND qty < (SELECT 15 * v.n + b.shelf)
WHEN MATCHED THEN UPDATE SET qty = qty + n
WHEN NOT MATCHED THEN INSERT VALUES (n + 10, 0, 0)
WHEN NOT MATCHED BY SOURCE THEN UPDATE SET qty = -qty
RETURNING merge_action(), id, qty;

-- An upsert finds the newest row, but its source stays at the snapshot.
CALL refill();
--! concurrent: UPDATE bin SET qty = qty + 1 WHERE id = 2; DELETE FROM bin WHERE id = 3; INSERT INTO bin VALUES (4, 0, 40)
INSERT INTO bin SELECT id + 1, 0, qty FROM bin ON CONFLICT (id) DO UPDATE SET qty = bin.qty + excluded.qty;
SELECT * FROM bin ORDER BY id;

CALL refill();
--! concurrent: INSERT INTO bin VALUES (4, 0, 40, 'bb')
INSERT INTO bin SELECT id + 10, 0, 0, code || code FROM bin ON CONFLICT DO NOTHING;
SELECT * FROM bin ORDER BY id;

-- Policies apply to the new version before any other condition sees it.
CREATE ROLE recheck_clerk;
GRANT USAGE ON SCHEMA public TO recheck_clerk;
GRANT ALL ON bin TO recheck_clerk;
ALTER TABLE bin ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON bin USING (shelf = 1);

CALL refill();
SET ROLE recheck_clerk;
--! concurrent: UPDATE bin SET shelf = 2, qty = 0 WHERE id = 2
--! unordered
UPDATE bin SET shelf = 1 WHERE 100 / qty > 0 RETURNING *;
RESET ROLE;

CALL refill();
SET ROLE recheck_clerk;
--! concurrent: UPDATE bin SET shelf = 2, qty = 0 WHERE id = 2
SELECT * FROM bin WHERE 100 / qty > 0 FOR UPDATE;
RESET ROLE;
DROP OWNED BY recheck_clerk;
DROP ROLE recheck_clerk;

-- Triggers fire once, for the new version, and not for a row that no longer qualifies.
CALL refill();
CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    RAISE NOTICE '% %: % to %', TG_WHEN, TG_OP, OLD, NEW; RETURN coalesce(NEW, OLD); END $$;
CREATE FUNCTION total() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    RAISE NOTICE 'old total %', (SELECT sum(qty) FROM earlier); RETURN NULL; END $$;
CREATE TRIGGER a BEFORE UPDATE OR DELETE ON bin FOR EACH ROW EXECUTE FUNCTION tell();
CREATE TRIGGER b AFTER UPDATE OR DELETE ON bin FOR EACH ROW EXECUTE FUNCTION tell();
CREATE TRIGGER c AFTER UPDATE ON bin REFERENCING OLD TABLE AS earlier EXECUTE FUNCTION total();

--! concurrent: UPDATE bin SET qty = 41 - qty
UPDATE bin SET qty = qty * 2 WHERE qty >= 20;

--! concurrent: UPDATE bin SET qty = qty + 1 WHERE id = 2
MERGE INTO bin USING (VALUES (2)) v (n) ON id = n WHEN MATCHED THEN UPDATE SET qty = qty + n;

--! concurrent: UPDATE bin SET shelf = 3 - shelf WHERE id <> 2; UPDATE bin SET qty = qty + 1 WHERE id = 2
DELETE FROM bin WHERE shelf = 1;
SELECT * FROM bin ORDER BY id;

-- Referential actions
CREATE TABLE label (id int PRIMARY KEY, shelf int REFERENCES shelf ON UPDATE CASCADE ON DELETE CASCADE, n int);
CREATE INDEX ON label (shelf, n);
INSERT INTO label SELECT g, 1, 0 FROM generate_series(1, 5) g;

--! concurrent: UPDATE label SET n = 1 WHERE id = 1; UPDATE label SET shelf = 2 WHERE id = 2; UPDATE label SET id = 9 WHERE id = 3
UPDATE shelf SET id = 5 WHERE id = 1;
SELECT * FROM label ORDER BY id;

--! concurrent: DELETE FROM label WHERE id = 1; UPDATE label SET shelf = NULL WHERE id = 4; UPDATE label SET n = 2 WHERE id = 5
DELETE FROM shelf WHERE id = 5;
SELECT * FROM label ORDER BY id;

-- Partitions and large values
CREATE TABLE page (id int PRIMARY KEY, n int, body text) PARTITION BY RANGE (id);
CREATE TABLE page_low (body text, n int, id int NOT NULL);
ALTER TABLE page ATTACH PARTITION page_low FOR VALUES FROM (0) TO (10);
CREATE TABLE page_high PARTITION OF page DEFAULT;
INSERT INTO page VALUES (1, 0, repeat('a', 200000)), (2, 0, 'short'), (11, 0, NULL);

--! concurrent: UPDATE page SET body = repeat('b', 210000)
--! unordered
UPDATE page SET n = n + 1 RETURNING tableoid::regclass, id;
SELECT id, n, length(body), md5(body) FROM page ORDER BY id;

--! concurrent: UPDATE page SET body = repeat('c', 220000)
UPDATE page_low SET n = octet_length(body);
SELECT id, n, length(body), md5(body) FROM page ORDER BY id;

--! concurrent: UPDATE page SET body = repeat('d', 230000)
SELECT id, octet_length(body) FROM page_low ORDER BY id FOR UPDATE;

--! concurrent: UPDATE page SET body = repeat('e', 240000)
INSERT INTO page SELECT id FROM page ON CONFLICT (id) DO UPDATE SET body = page.body || '.';
SELECT id, n, length(body), md5(body) FROM page ORDER BY id;

--! concurrent: UPDATE page SET body = repeat('f', 250000)
UPDATE page SET id = id + 20 WHERE id < 2;
SELECT id, n, length(body), md5(body) FROM page ORDER BY id;

--! concurrent: UPDATE page SET id = 12 WHERE id = 2
--! differs: a row is also followed to another partition
--! unordered
UPDATE page SET n = 7 RETURNING id;

-- A statement reads an index after the action of its rule has deleted a changed row.
CREATE TABLE tag (id int PRIMARY KEY, n int, note text);
CREATE INDEX ON tag (n);
INSERT INTO tag VALUES (1, 1), (2, 2);
CREATE RULE untag AS ON DELETE TO label DO ALSO DELETE FROM tag WHERE id < 2;
SET enable_seqscan = off;
--! concurrent: UPDATE tag SET n = 9 WHERE id = 1
DELETE FROM label WHERE id IN (SELECT n FROM tag WHERE n < 3 AND note IS NULL) RETURNING id;
RESET enable_seqscan;

-- Bulk writes
CREATE TABLE wide (id int PRIMARY KEY, n int);
INSERT INTO wide SELECT g, 0 FROM generate_series(1, 3000) g;

--! concurrent: UPDATE wide SET n = 5 WHERE id % 700 = 0; DELETE FROM wide WHERE id = 2501
DELETE FROM wide WHERE n = 0 AND id > 1500;
SELECT n, count(*), sum(id) FROM wide GROUP BY n ORDER BY n;
CREATE INDEX ON wide (n);

--! concurrent: UPDATE wide SET n = n + 10 WHERE id % 400 = 0; UPDATE wide SET id = -id WHERE id = 900
UPDATE wide SET n = n + 1 WHERE n < 15;
SELECT n, count(*), sum(id) FROM wide GROUP BY n ORDER BY n;

--! concurrent: UPDATE wide SET n = n + 100
UPDATE wide SET n = n * 2;
SELECT n, count(*), sum(id) FROM wide GROUP BY n ORDER BY n;

--! concurrent: UPDATE wide SET n = 0 WHERE id = 1200
UPDATE wide SET n = n + 1 WHERE id IN (SELECT id FROM wide FOR UPDATE);
SELECT n, count(*), sum(id) FROM wide GROUP BY n ORDER BY n;

--! concurrent: DELETE FROM wide WHERE id > 100; INSERT INTO wide SELECT g, 0 FROM generate_series(101, 1600) g
UPDATE wide SET n = n + 1 WHERE id % 50 = 0;

--! concurrent: DELETE FROM wide
UPDATE wide SET n = n + 1;
SELECT n, count(*), sum(id) FROM wide GROUP BY n ORDER BY n;
