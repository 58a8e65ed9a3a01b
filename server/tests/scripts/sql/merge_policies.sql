-- MERGE meets the SELECT policies of its target only if it needs the SELECT privilege on it.
CREATE ROLE merge_policy_user;
GRANT USAGE ON SCHEMA public TO PUBLIC;
CREATE TABLE stock (id int PRIMARY KEY, amount int);
INSERT INTO stock VALUES (1, 10), (2, 20);
GRANT ALL ON stock TO merge_policy_user;
ALTER TABLE stock ENABLE ROW LEVEL SECURITY;
CREATE POLICY reading ON stock FOR SELECT USING (id = 1 AND amount < 50);
CREATE POLICY updating ON stock FOR UPDATE USING (true);
CREATE POLICY deleting ON stock FOR DELETE USING (id = 1);
CREATE VIEW stock_view WITH (security_invoker) AS SELECT * FROM stock;
GRANT ALL ON stock_view TO merge_policy_user;
SET ROLE merge_policy_user;
MERGE INTO stock USING (VALUES (30)) s (n) ON true WHEN MATCHED THEN UPDATE SET amount = n;
MERGE INTO stock USING (VALUES (31)) s (n) ON id > 0 WHEN MATCHED THEN UPDATE SET amount = n;
MERGE INTO stock USING (VALUES (32)) s (n) ON true WHEN MATCHED THEN UPDATE SET amount = n RETURNING id;
MERGE INTO stock USING (VALUES (33)) s (n) ON true WHEN MATCHED THEN UPDATE SET amount = n RETURNING n;
MERGE INTO stock USING (VALUES (34)) s (n) ON true WHEN MATCHED THEN UPDATE SET amount = n
  WHEN NOT MATCHED THEN DO NOTHING;
MERGE INTO stock_view USING (VALUES (35)) s (n) ON true WHEN MATCHED THEN UPDATE SET amount = n;
MERGE INTO stock USING (VALUES (60)) s (n) ON id > 0 WHEN MATCHED THEN UPDATE SET amount = n;
MERGE INTO stock USING (VALUES (60)) s (n) ON true WHEN MATCHED THEN UPDATE SET amount = n;
MERGE INTO stock USING (VALUES (1)) s (n) ON true WHEN MATCHED THEN DELETE;
RESET ROLE;
SELECT * FROM stock ORDER BY id;
DROP TABLE stock CASCADE;
DROP ROLE merge_policy_user;
WITH RECURSIVE s AS (SELECT 1) MERGE INTO stock USING s ON true WHEN MATCHED THEN DELETE;
