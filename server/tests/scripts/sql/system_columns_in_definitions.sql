-- Definitions cannot use system columns.
CREATE TABLE defined (n int, w bool GENERATED ALWAYS AS (xmin IS NULL) STORED);
CREATE TABLE defined (a int CHECK (ctid <> '(0,0)'));
CREATE TABLE defined (a int) PARTITION BY LIST ((ctid::text));
CREATE TABLE defined (a int);
CREATE INDEX ON defined ((ctid::text));
CREATE INDEX ON defined (a) WHERE tableoid > 0;
--! differs: tableoid is not available in a table's own expressions
CREATE TABLE generating (a int, b oid GENERATED ALWAYS AS (tableoid) STORED);
--! differs: tableoid is not available in a table's own expressions
CREATE TABLE checking (a int CHECK (tableoid <> 0));

-- Each BEFORE UPDATE trigger sees NULL in a generated column, whatever the previous one assigned.
CREATE TABLE doubled (a int, b int GENERATED ALWAYS AS (a * 2) STORED);
CREATE FUNCTION meddle() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE '%', NEW; NEW.b := 0; RETURN NEW; END $$;
CREATE TRIGGER first BEFORE INSERT OR UPDATE ON doubled FOR EACH ROW EXECUTE FUNCTION meddle();
CREATE TRIGGER second BEFORE INSERT OR UPDATE ON doubled FOR EACH ROW EXECUTE FUNCTION meddle();
INSERT INTO doubled VALUES (1);
UPDATE doubled SET a = 2;
SELECT * FROM doubled;
