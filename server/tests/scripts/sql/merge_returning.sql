CREATE TABLE stock (id int PRIMARY KEY, n int DEFAULT 7, twice int GENERATED ALWAYS AS (n * 2) STORED);
CREATE TABLE delivery (id int, n int);
INSERT INTO stock VALUES (1, 10), (2, 20), (3, 30), (4, 40);
INSERT INTO delivery VALUES (1, 1), (2, 0), (5, 5);

-- RETURNING sees the source, the target and both versions of the row.
BEGIN;
--! unordered
MERGE INTO stock s USING delivery d ON s.id = d.id
WHEN MATCHED AND d.n = 0 THEN DELETE
WHEN MATCHED THEN UPDATE SET n = s.n + d.n
WHEN NOT MATCHED BY TARGET THEN INSERT VALUES (d.id)
WHEN NOT MATCHED BY SOURCE AND s.id = 3 THEN UPDATE SET n = -1
WHEN NOT MATCHED BY SOURCE THEN DELETE
RETURNING merge_action(), *, old.n, new.twice, old, new;
SELECT * FROM stock ORDER BY id;
ROLLBACK;
BEGIN;
--! unordered
MERGE INTO stock s USING delivery d ON s.id = d.id
WHEN MATCHED AND d.n = 0 THEN DO NOTHING
WHEN MATCHED THEN UPDATE SET n = d.n
WHEN NOT MATCHED THEN INSERT VALUES (d.id, d.n)
RETURNING WITH (OLD AS o, NEW AS w) s.id, o.n, w.n, (SELECT lower(merge_action()) || d.n), s.tableoid::regclass;
ROLLBACK;

-- A source row of NULLs is still a source row, and the join condition does not filter the target.
BEGIN;
--! unordered
MERGE INTO stock s USING (SELECT NULL::int AS id) d ON s.id = 1
WHEN MATCHED THEN UPDATE SET n = 0
WHEN NOT MATCHED BY SOURCE THEN UPDATE SET n = 1
RETURNING s.id, s.n;
--! unordered
MERGE INTO stock s USING (SELECT WHERE false) d ON true WHEN NOT MATCHED BY SOURCE AND s.id > 2 THEN DELETE RETURNING *;
--! unordered
MERGE INTO stock s USING delivery d ON s.id = d.id AND s.n > 0
WHEN NOT MATCHED BY SOURCE THEN DELETE
WHEN NOT MATCHED AND d.id = 5 THEN INSERT VALUES (d.id)
RETURNING merge_action(), d.id, s.id;
ROLLBACK;

-- Errors.
MERGE INTO stock s USING delivery d ON s.id = d.id WHEN NOT MATCHED BY SOURCE THEN UPDATE SET n = d.n;
MERGE INTO stock s USING delivery d ON s.id = d.id WHEN NOT MATCHED BY SOURCE AND d.n > 0 THEN DELETE;
MERGE INTO stock s USING delivery d ON s.id = d.id WHEN NOT MATCHED BY SOURCE THEN INSERT VALUES (1);
MERGE INTO stock s USING delivery d ON s.id = d.id WHEN NOT MATCHED BY TARGET THEN DELETE;
MERGE INTO stock s USING delivery d ON s.id = d.id WHEN NOT MATCHED BY SOURCE THEN DELETE WHEN NOT MATCHED BY SOURCE THEN DELETE;
MERGE INTO stock s USING delivery d ON s.id = d.id WHEN MATCHED THEN DELETE RETURNING n;
MERGE INTO stock s USING delivery d ON s.id = d.id WHEN MATCHED THEN DELETE RETURNING count(*);
MERGE INTO stock s USING delivery d ON s.id = d.id WHEN MATCHED AND merge_action() = '' THEN DELETE;
MERGE INTO stock s USING delivery d ON s.id = 1 WHEN MATCHED THEN DELETE RETURNING s.id;
UPDATE stock SET n = 0 RETURNING merge_action();

-- In WITH, COPY, functions and prepared statements.
BEGIN;
WITH changed AS (
    MERGE INTO stock s USING delivery d ON s.id = d.id
    WHEN MATCHED THEN UPDATE SET n = d.n WHEN NOT MATCHED THEN INSERT VALUES (d.id, d.n)
    RETURNING merge_action() AS action, s.id
) SELECT action, id, stock.n FROM changed LEFT JOIN stock USING (id) ORDER BY id;
WITH unread AS (MERGE INTO stock s USING delivery d ON s.id = d.id WHEN NOT MATCHED BY SOURCE THEN DELETE) SELECT 1;
SELECT * FROM stock ORDER BY id;
ROLLBACK;
COPY (MERGE INTO stock s USING (SELECT 1 AS id) d ON s.id = d.id WHEN MATCHED THEN UPDATE SET n = 11 RETURNING merge_action(), s.*) TO STDOUT;
COPY (MERGE INTO stock s USING delivery d ON false WHEN MATCHED THEN DELETE) TO STDOUT;
WITH m AS (MERGE INTO stock s USING delivery d ON false WHEN MATCHED THEN DELETE) SELECT * FROM m;
CREATE FUNCTION put(key int, amount int) RETURNS text BEGIN ATOMIC
    MERGE INTO stock s USING (SELECT key AS id) d ON s.id = d.id
    WHEN MATCHED THEN UPDATE SET n = amount WHEN NOT MATCHED THEN INSERT VALUES (d.id, amount)
    WHEN NOT MATCHED BY SOURCE AND s.n < 0 THEN DO NOTHING
    RETURNING merge_action(); END;
SELECT put(6, 1), put(6, 2);
DO $$DECLARE action text; BEGIN
    MERGE INTO stock s USING (SELECT 6 AS id) d ON s.id = d.id WHEN MATCHED THEN DELETE
    RETURNING merge_action() INTO action; RAISE NOTICE '% %', action, FOUND; END$$;
DO $$DECLARE r record; BEGIN
    FOR r IN MERGE INTO stock s USING (SELECT 1 AS id) d ON s.id = d.id WHEN MATCHED THEN UPDATE SET n = 10
    RETURNING old.n AS was, new.n LOOP RAISE NOTICE '%', r; END LOOP; END$$;
PREPARE bump(int) AS MERGE INTO stock s USING (SELECT $1 AS id) d ON s.id = d.id WHEN MATCHED THEN UPDATE SET n = n + 1 RETURNING n;
EXECUTE bump(4);

-- A row that a trigger skips is not returned. A row that moves to another partition is updated.
CREATE FUNCTION skip_two() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN IF NEW.id = 2 THEN RETURN NULL; END IF; NEW.n := 99; RETURN NEW; END$$;
CREATE TABLE parts (id int, n int) PARTITION BY LIST (id);
CREATE TABLE low PARTITION OF parts FOR VALUES IN (1, 2, 3);
CREATE TABLE rest (n int, id int);
ALTER TABLE parts ATTACH PARTITION rest DEFAULT;
CREATE TRIGGER skip_two BEFORE UPDATE ON parts FOR EACH ROW EXECUTE FUNCTION skip_two();
INSERT INTO parts VALUES (1, 1), (2, 2), (3, 3), (8, 8);
--! unordered
MERGE INTO parts p USING delivery d ON p.id = d.id
WHEN MATCHED THEN UPDATE SET n = 0
WHEN NOT MATCHED THEN INSERT VALUES (d.id, d.n)
WHEN NOT MATCHED BY SOURCE AND p.id = 3 THEN UPDATE SET id = 30
WHEN NOT MATCHED BY SOURCE THEN DELETE
RETURNING merge_action(), old.*, new.*, p.tableoid::regclass;

-- An automatically updatable view limits the target, and checks new rows.
CREATE VIEW small AS SELECT n AS amount, id, n + 1 AS next FROM stock WHERE n < 25 WITH CHECK OPTION;
ALTER VIEW small ALTER amount SET DEFAULT 3;
BEGIN;
--! unordered
MERGE INTO small s USING (VALUES (1), (9)) d (id) ON s.id = d.id
WHEN MATCHED THEN UPDATE SET amount = next
WHEN NOT MATCHED THEN INSERT (id) VALUES (d.id)
WHEN NOT MATCHED BY SOURCE THEN DELETE
RETURNING merge_action(), s.*, old.next;
SELECT * FROM stock ORDER BY id;
ROLLBACK;
MERGE INTO small s USING (VALUES (1)) d (id) ON s.id = d.id WHEN MATCHED THEN UPDATE SET amount = 50;
MERGE INTO small s USING (VALUES (9)) d (id) ON s.id = d.id WHEN NOT MATCHED THEN INSERT VALUES (50, 9);
MERGE INTO small s USING (VALUES (3)) d (id) ON s.id = d.id WHEN NOT MATCHED THEN INSERT VALUES (1, 3);
MERGE INTO small s USING (VALUES (1)) d (id) ON s.id = d.id WHEN MATCHED THEN UPDATE SET next = 1;

-- A view with INSTEAD OF triggers needs one for every action.
CREATE VIEW totals AS SELECT id, sum(n) AS n FROM stock GROUP BY id;
MERGE INTO totals t USING delivery d ON t.id = d.id WHEN MATCHED THEN DELETE;
CREATE TABLE log (n serial, event text);
CREATE FUNCTION report() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN INSERT INTO log VALUES (DEFAULT, concat_ws(' ', TG_WHEN, TG_OP, OLD, NEW)); RETURN coalesce(NEW, OLD); END$$;
CREATE TRIGGER report INSTEAD OF INSERT OR UPDATE ON totals FOR EACH ROW EXECUTE FUNCTION report();
CREATE TRIGGER after AFTER INSERT OR UPDATE OR DELETE ON totals EXECUTE FUNCTION report();
MERGE INTO totals t USING delivery d ON t.id = d.id WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (1);
MERGE INTO totals t USING (VALUES (1)) d (id) ON t.id = d.id WHEN MATCHED THEN UPDATE SET n = 0 RETURNING merge_action(), old.n, t.*;
MERGE INTO totals t USING (VALUES (9)) d (id) ON t.id = d.id WHEN NOT MATCHED THEN INSERT VALUES (9, 9) RETURNING merge_action(), t.*;
SELECT event FROM log ORDER BY n;
CREATE TRIGGER report INSTEAD OF INSERT ON small FOR EACH ROW EXECUTE FUNCTION report();
MERGE INTO small t USING delivery d ON t.id = d.id WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (1);
CREATE MATERIALIZED VIEW frozen AS SELECT 1 AS id;
MERGE INTO frozen USING delivery ON true WHEN MATCHED THEN DELETE;

-- RETURNING needs the SELECT privilege, and returns only rows that the policies show.
CREATE ROLE merger;
GRANT USAGE ON SCHEMA public TO merger;
GRANT SELECT (id), INSERT, UPDATE, DELETE ON stock TO merger;
SET ROLE merger;
MERGE INTO stock s USING (VALUES (1)) d (id) ON s.id = d.id WHEN MATCHED THEN UPDATE SET n = 1 RETURNING s.n;
MERGE INTO stock s USING (VALUES (1)) d (id) ON s.id = d.id WHEN MATCHED THEN UPDATE SET n = 1 RETURNING old.n;
MERGE INTO stock s USING (VALUES (1)) d (id) ON s.id = d.id WHEN NOT MATCHED BY SOURCE AND s.n = 0 THEN DELETE;
MERGE INTO small s USING (VALUES (1)) d (id) ON false WHEN NOT MATCHED BY SOURCE THEN DELETE;
RESET ROLE;
ALTER TABLE stock ENABLE ROW LEVEL SECURITY;
CREATE POLICY reads ON stock FOR SELECT USING (id < 3);
CREATE POLICY inserts ON stock FOR INSERT WITH CHECK (true);
CREATE POLICY deletes ON stock FOR DELETE USING (id > 1);
SET ROLE merger;
MERGE INTO stock s USING (VALUES (9)) d (id) ON false WHEN NOT MATCHED THEN INSERT VALUES (d.id) RETURNING s.id;
MERGE INTO stock s USING (VALUES (9)) d (id) ON false WHEN NOT MATCHED BY SOURCE THEN DELETE;
MERGE INTO stock s USING (VALUES (1)) d (id) ON s.id = d.id WHEN NOT MATCHED BY SOURCE THEN DELETE RETURNING s.id;
RESET ROLE;
SELECT * FROM stock ORDER BY id;
DROP OWNED BY merger;
DROP ROLE merger;
