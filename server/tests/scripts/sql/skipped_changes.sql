-- A statement can still change a row after a BEFORE trigger has skipped one change of it.
CREATE TABLE t (k int PRIMARY KEY, v int);
INSERT INTO t VALUES (1, 0), (2, 0), (3, 0);
CREATE FUNCTION skip_negative() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN IF new.v < 0 THEN RETURN NULL; END IF; RETURN new; END$$;
CREATE TRIGGER skip_negative BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION skip_negative();
UPDATE t SET v = x FROM (VALUES (1, -1), (1, 5), (1, -2)) s (i, x) WHERE k = i;
MERGE INTO t USING (VALUES (2, -1), (2, -2)) s (i, x) ON k = i WHEN MATCHED THEN UPDATE SET v = x;
WITH u AS (UPDATE t SET v = -1 WHERE k = 3 RETURNING k) DELETE FROM t WHERE k = 3 AND (SELECT count(*) FROM u) = 0;
-- It cannot if the trigger has changed the row itself.
CREATE FUNCTION soft_delete() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN UPDATE t SET v = v + 1 WHERE k = old.k; RETURN NULL; END$$;
CREATE TRIGGER soft_delete BEFORE DELETE ON t FOR EACH ROW EXECUTE FUNCTION soft_delete();
DELETE FROM t USING (VALUES (1), (1)) s (i) WHERE k = i;
SELECT * FROM t ORDER BY k;
DROP TABLE t;
DROP FUNCTION skip_negative, soft_delete;
