CREATE TABLE stock (id int PRIMARY KEY, n int, secret text, twice int GENERATED ALWAYS AS (n * 2) STORED);
INSERT INTO stock VALUES (1, 10, 'a'), (2, 20, 'b') RETURNING old.*, new.*, old::text, new::text, old.tableoid;
UPDATE stock SET n = n + 1 WHERE id = 1 RETURNING old.n, new.n, n, old.twice, new.twice, old.xmin = new.xmin;
UPDATE stock SET id = 3 WHERE id = 2 RETURNING WITH (OLD AS o, NEW AS x) o::text, to_json(x), (SELECT o.id + x.id), *;
UPDATE stock s SET n = v.n FROM (VALUES (1, 5), (1, 5)) v (id, n) WHERE s.id = v.id RETURNING old.n, v.n, new.n, old.id;
INSERT INTO stock VALUES (1, 7), (4, 40) ON CONFLICT (id) DO UPDATE SET n = excluded.n RETURNING old.*, new.n, old IS NULL, (SELECT old.n), old.tableoid::regclass;
INSERT INTO stock VALUES (1, 7), (5, 50) ON CONFLICT DO NOTHING RETURNING old.n, new.n;
DELETE FROM stock WHERE id = 5 RETURNING old.n, new.n, new::text, n;
WITH changed AS (UPDATE stock SET n = n * 2 RETURNING new.n - old.n AS delta) SELECT sum(delta) FROM changed;

-- Other relations and variables keep the names.
UPDATE stock old SET n = 1 WHERE id = 1 RETURNING old.n, new.n;
UPDATE stock SET n = 2 WHERE id = 1 RETURNING WITH (OLD AS new) new.n;
UPDATE stock SET n = 1 RETURNING WITH (OLD AS stock) n;
UPDATE stock SET n = 1 RETURNING WITH (OLD AS a, OLD AS b) n;
UPDATE stock SET n = 1 RETURNING WITH (OLD AS a, NEW AS a) n;
UPDATE stock SET n = old.n;
CREATE TABLE log (n int);
CREATE FUNCTION log_change() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN INSERT INTO log VALUES (0) RETURNING new.id + 100 INTO new.n; RETURN new; END$$;
CREATE TRIGGER log_change BEFORE UPDATE ON stock FOR EACH ROW EXECUTE FUNCTION log_change();
UPDATE stock SET n = 3 WHERE id = 1 RETURNING old.n, new.n;
DROP TRIGGER log_change ON stock;
UPDATE log SET n = 1 RETURNING old.*, new.*;

-- Views and partitions.
CREATE VIEW shown AS SELECT n, id, coalesce(n, 0) + 1 AS next, 'c' AS constant FROM stock;
INSERT INTO shown VALUES (1, 1), (6, 6) ON CONFLICT (id) DO UPDATE SET n = 8 RETURNING old.*, old::text, new.next;
UPDATE shown SET n = 9 WHERE id = 6 RETURNING old.*, new.*;
DELETE FROM shown WHERE id = 6 RETURNING old.next, new.*, new::text;
CREATE FUNCTION accept() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN new.next := -1; RETURN new; END$$;
CREATE TRIGGER accept INSTEAD OF INSERT OR UPDATE ON shown FOR EACH ROW EXECUTE FUNCTION accept();
UPDATE shown SET n = 0 WHERE id = 1 RETURNING old.*, new.*;
INSERT INTO shown VALUES (1, 1) RETURNING old.n, new.next;
CREATE TABLE parts (id int PRIMARY KEY, v text) PARTITION BY RANGE (id);
CREATE TABLE low PARTITION OF parts FOR VALUES FROM (0) TO (10);
CREATE TABLE high (v text, id int NOT NULL);
ALTER TABLE parts ATTACH PARTITION high DEFAULT;
INSERT INTO parts VALUES (1, 'a');
UPDATE parts SET id = 11 RETURNING old.*, old.tableoid::regclass, new.*, new.tableoid::regclass;
INSERT INTO parts VALUES (11, 'b'), (2, 'c') ON CONFLICT (id) DO UPDATE SET v = excluded.v RETURNING old.*, old.tableoid::regclass, new.v;

-- Values that are stored out of line.
CREATE TABLE files (id int PRIMARY KEY, n int, body text);
INSERT INTO files SELECT 1, 0, string_agg(md5(g::text), '') FROM generate_series(1, 5000) g;
UPDATE files SET n = 1 WHERE id = 1 RETURNING md5(old.body);
UPDATE files SET n = 2 RETURNING md5(new.body);
INSERT INTO files VALUES (1) ON CONFLICT (id) DO UPDATE SET n = 3 RETURNING md5(old.body);
UPDATE files SET body = repeat('x', 200000) RETURNING md5(old.body);
DELETE FROM files RETURNING md5(old.body);

-- Stored statements.
CREATE FUNCTION bump() RETURNS TABLE (a int, b text, c text) BEGIN ATOMIC UPDATE parts SET v = v || '+' WHERE id = 2 RETURNING WITH (NEW AS x) old.*, x.v; END;
CREATE FUNCTION remove() RETURNS TABLE (a int, b text, c text) BEGIN ATOMIC DELETE FROM parts WHERE id = 2 RETURNING new.*, old.v; END;
ALTER TABLE parts RENAME v TO w;
SELECT * FROM bump();
SELECT * FROM remove();
SELECT pg_get_function_sqlbody('bump'::regproc), pg_get_function_sqlbody('remove'::regproc);

-- Both rows need the SELECT privilege, and must pass the SELECT policies.
CREATE ROLE clerk;
GRANT USAGE ON SCHEMA public TO clerk;
GRANT INSERT, UPDATE, DELETE, SELECT (id, n) ON stock TO clerk;
ALTER TABLE stock ENABLE ROW LEVEL SECURITY;
CREATE POLICY reads ON stock FOR SELECT USING (n < 10);
CREATE POLICY updates ON stock FOR UPDATE USING (true);
CREATE POLICY inserts ON stock FOR INSERT WITH CHECK (true);
CREATE POLICY deletes ON stock FOR DELETE USING (true);
SET ROLE clerk;
UPDATE stock SET secret = '' RETURNING old.secret;
UPDATE stock SET secret = '' RETURNING old.*;
UPDATE stock SET secret = '' RETURNING (SELECT old::text);
DELETE FROM stock RETURNING old.secret;
INSERT INTO stock VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET n = 1 RETURNING old.secret;
INSERT INTO stock VALUES (3, 1) ON CONFLICT (id) DO UPDATE SET n = 1 RETURNING old.n;
UPDATE stock SET n = 0 RETURNING old.id, old.n;
UPDATE stock SET n = 99 RETURNING old.n;
DELETE FROM stock RETURNING old.id;
RESET ROLE;
DROP OWNED BY clerk;
DROP ROLE clerk;
