-- Dumps of PostgreSQL 12 and earlier spell SIMILAR TO with similar_escape.
SELECT similar_escape('a%\_', NULL), similar_escape('a#%\', '#'), similar_escape('a\%', ''), similar_escape(NULL, '#');
SELECT similar_escape('a', '##');
CREATE TABLE codes (code text CHECK (code ~ similar_escape('[A-Z]{2}-%'::text, NULL::text)));
INSERT INTO codes VALUES ('AB-1');
INSERT INTO codes VALUES ('A-1');

-- An update is redundant only if the binary form of the row stays the same.
CREATE TABLE items (id int PRIMARY KEY, price numeric, doc json, note text);
INSERT INTO items VALUES (1, 1.0, '{}', NULL), (2, 2.0, '[]', repeat('x', 20000));
CREATE TRIGGER z_same BEFORE UPDATE ON items FOR EACH ROW EXECUTE FUNCTION pg_catalog.suppress_redundant_updates_trigger();
SELECT pg_get_triggerdef(oid), tgfoid::regproc FROM pg_trigger WHERE tgname = 'z_same';
UPDATE items SET price = price RETURNING id;
UPDATE items SET price = 1.0 RETURNING id;
UPDATE items SET price = 1.00 WHERE id = 1 RETURNING price;
UPDATE items SET doc = '{ }' WHERE id = 1 RETURNING doc;
UPDATE items SET note = '' WHERE id = 1 RETURNING id;
UPDATE items SET note = note || 'y' WHERE id = 2 RETURNING length(note);
INSERT INTO items VALUES (1, 1.00), (2, 3) ON CONFLICT (id) DO UPDATE SET price = excluded.price RETURNING id;

-- Generated columns, which are computed after the trigger, make no difference.
CREATE TABLE totals (a int, b int GENERATED ALWAYS AS (a + 1) VIRTUAL);
INSERT INTO totals VALUES (1);
CREATE TRIGGER z_same BEFORE UPDATE ON totals FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();
UPDATE totals SET a = 1;
ALTER TABLE totals ADD c int GENERATED ALWAYS AS (a + 2) STORED;
UPDATE totals SET a = 1;

-- Other uses of the function fail when the trigger fires.
CREATE TRIGGER wrong BEFORE INSERT ON codes FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();
INSERT INTO codes VALUES ('AB-2');
CREATE OR REPLACE TRIGGER wrong AFTER UPDATE ON codes FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();
UPDATE codes SET code = code;
CREATE OR REPLACE TRIGGER wrong BEFORE UPDATE ON codes EXECUTE FUNCTION suppress_redundant_updates_trigger();
UPDATE codes SET code = code;
