-- MERGE.
CREATE TABLE stock (item text PRIMARY KEY, n int DEFAULT 7, note text);
CREATE TABLE moves (item text, by int);
INSERT INTO stock VALUES ('a', 10, 'x'), ('b', 20, 'y'), ('c', 30, 'z');
INSERT INTO moves VALUES ('a', 5), ('b', -20), ('d', 4), ('e', 0);
MERGE INTO stock s USING moves m ON s.item = m.item WHEN MATCHED AND s.n + m.by = 0 THEN DELETE WHEN MATCHED THEN UPDATE SET n = s.n + m.by WHEN NOT MATCHED AND m.by > 0 THEN INSERT VALUES (m.item, m.by, 'new') WHEN NOT MATCHED THEN DO NOTHING;
SELECT * FROM stock ORDER BY item;
MERGE INTO stock USING (VALUES ('f'), ('c')) v (item) ON stock.item = v.item WHEN NOT MATCHED THEN INSERT (item) VALUES (v.item) WHEN MATCHED THEN UPDATE SET (n, note) = (SELECT count(*), DEFAULT FROM moves);
MERGE INTO stock USING (VALUES ('f'), ('c')) v (item) ON stock.item = v.item WHEN NOT MATCHED THEN INSERT (item) VALUES (v.item) WHEN MATCHED THEN UPDATE SET (n, note) = (SELECT count(*), max(m.item) FROM moves m WHERE m.item < v.item);
MERGE INTO stock USING (SELECT 'g' AS item) v ON stock.item = v.item WHEN NOT MATCHED THEN INSERT (note, item) VALUES (DEFAULT, upper(v.item)) WHEN MATCHED THEN DELETE;
SELECT * FROM stock ORDER BY item;
MERGE INTO stock USING moves ON stock.item = moves.item WHEN MATCHED THEN DO NOTHING;
WITH w AS (SELECT item FROM moves WHERE by > 4) MERGE INTO stock USING w ON stock.item = w.item WHEN MATCHED THEN DELETE;
MERGE INTO ONLY stock AS s USING moves AS m ON s.item = m.item AND m.by > 0 WHEN NOT MATCHED THEN INSERT DEFAULT VALUES;
SELECT * FROM stock ORDER BY item;
MERGE INTO stock s USING moves m ON s.item = (SELECT min(x.item) FROM moves x WHERE x.by < m.by) WHEN MATCHED THEN UPDATE SET note = m.item;
SELECT * FROM stock ORDER BY item;
-- Two source rows match the same target row.
INSERT INTO moves VALUES ('c', 1), ('c', 2);
MERGE INTO stock s USING moves m ON s.item = m.item WHEN MATCHED THEN UPDATE SET n = m.by;
MERGE INTO stock s USING moves m ON s.item = m.item WHEN MATCHED AND m.by = 1 THEN UPDATE SET n = m.by;
MERGE INTO stock s USING (VALUES ('q'), ('q')) m (item) ON s.item = m.item WHEN NOT MATCHED THEN INSERT (item) VALUES (m.item);
-- Constraints.
CREATE TABLE parent (id int PRIMARY KEY);
CREATE TABLE child (id int PRIMARY KEY, parent int REFERENCES parent, n int CHECK (n > 0));
INSERT INTO parent VALUES (1);
MERGE INTO child USING generate_series(1, 2) g ON id = g WHEN NOT MATCHED THEN INSERT VALUES (g, 1, g);
MERGE INTO child USING generate_series(1, 2) g ON id = g WHEN NOT MATCHED THEN INSERT VALUES (g, g, g);
MERGE INTO child USING generate_series(1, 3) g ON id = g WHEN MATCHED THEN UPDATE SET n = n - g;
MERGE INTO parent USING parent p ON parent.id = p.id WHEN MATCHED THEN DELETE;
SELECT * FROM child ORDER BY id;
-- In a transaction, prepared.
BEGIN;
PREPARE m (int, int) AS MERGE INTO child c USING (VALUES ($1, $2)) v (id, n) ON c.id = v.id WHEN MATCHED THEN UPDATE SET n = v.n WHEN NOT MATCHED THEN INSERT VALUES (v.id, 1, v.n);
EXECUTE m (1, 50);
EXECUTE m (9, 90);
SELECT * FROM child ORDER BY id;
ROLLBACK;
-- Errors.
MERGE INTO stock USING stock ON true WHEN MATCHED THEN DELETE;
MERGE INTO stock s USING moves m ON s.item = m.item WHEN NOT MATCHED THEN INSERT VALUES (s.item);
MERGE INTO stock s USING moves m ON s.item = m.item WHEN NOT MATCHED THEN INSERT (item) VALUES (m.item, 1);
MERGE INTO stock s USING moves m ON s.item = m.item WHEN NOT MATCHED THEN INSERT (item, n) VALUES (m.item);
MERGE INTO stock s USING moves m ON s.item = m.item WHEN MATCHED THEN DELETE WHEN MATCHED THEN DO NOTHING;
MERGE INTO stock s USING moves m ON s.item = m.item WHEN MATCHED AND count(*) > 1 THEN DELETE;
MERGE INTO stock s USING moves m ON s.item = m.item WHEN MATCHED THEN UPDATE SET nothing = 1;
MERGE INTO stock s USING moves m ON s.item = m.item WHEN NOT MATCHED THEN DELETE;
MERGE INTO missing USING moves m ON true WHEN MATCHED THEN DELETE;
