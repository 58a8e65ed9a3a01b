-- DO ALSO and DO INSTEAD rules.
CREATE TABLE t (a int, b int);
CREATE TABLE log (a int, what text);
CREATE RULE changed AS ON UPDATE TO t DO ALSO INSERT INTO log VALUES (old.a, 'changed');
CREATE RULE hidden AS ON DELETE TO t DO INSTEAD UPDATE t SET b = -1 WHERE a = old.a;
CREATE RULE refused AS ON INSERT TO t WHERE new.a < 0 DO INSTEAD NOTHING;
INSERT INTO t VALUES (1, 1), (2, 2), (-1, 0);
UPDATE t SET b = b + 1;
DELETE FROM t WHERE a = 1;
SELECT * FROM t ORDER BY a;
SELECT * FROM log ORDER BY a;
-- Each command sees the effects of the previous ones.
CREATE TABLE n (n int);
INSERT INTO n VALUES (0);
CREATE TABLE s (x int);
CREATE RULE many AS ON INSERT TO s DO ALSO (UPDATE n SET n = n + 1; UPDATE n SET n = n + 1; INSERT INTO log SELECT n, 'n' FROM n);
INSERT INTO s VALUES (7);
SELECT * FROM n;
SELECT * FROM log WHERE what = 'n';
-- Contexts in which a statement cannot be rewritten into several.
WITH i AS (INSERT INTO s VALUES (1) RETURNING x) SELECT * FROM i;
MERGE INTO s USING (VALUES (1)) v(k) ON x = k WHEN MATCHED THEN DELETE;
SELECT * FROM s;
