-- Foreign key actions fire the statement triggers of the referencing table.
CREATE TABLE log (n serial, line text);
CREATE FUNCTION record_call() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO log (line) VALUES (concat_ws(' ', TG_TABLE_NAME, TG_NAME, TG_OP, OLD)); RETURN NULL; END $$;
CREATE FUNCTION record_rows() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO log (line) SELECT concat_ws(' ', TG_TABLE_NAME, TG_NAME, TG_OP, string_agg(r::text, ' ' ORDER BY id)) FROM affected r; RETURN NULL; END $$;
CREATE FUNCTION drain() RETURNS SETOF text LANGUAGE sql AS $$ WITH d AS (DELETE FROM log RETURNING *) SELECT line FROM d ORDER BY n $$;
CREATE PROCEDURE audit(t text) LANGUAGE plpgsql AS $$ BEGIN EXECUTE format('CREATE TRIGGER before BEFORE INSERT OR UPDATE OR DELETE ON %1$I EXECUTE FUNCTION record_call(); CREATE TRIGGER each_row AFTER UPDATE OR DELETE ON %1$I FOR EACH ROW EXECUTE FUNCTION record_call(); CREATE TRIGGER old_rows AFTER DELETE ON %1$I REFERENCING OLD TABLE affected EXECUTE FUNCTION record_rows(); CREATE TRIGGER new_rows AFTER UPDATE ON %1$I REFERENCING NEW TABLE affected EXECUTE FUNCTION record_rows()', t); END $$;
CREATE TABLE parent (id int PRIMARY KEY, note text);
CREATE TABLE child (id int PRIMARY KEY, parent int REFERENCES parent ON DELETE CASCADE ON UPDATE CASCADE);
INSERT INTO parent SELECT generate_series(1, 9);
INSERT INTO child SELECT 10 * n, n FROM generate_series(1, 8) n;
CALL audit('child');
DELETE FROM parent WHERE id <= 2;
SELECT drain();
UPDATE parent SET id = 33 WHERE id = 3;
SELECT drain();
-- They fire even if no row references the key, but not if no key changes.
DELETE FROM parent WHERE id = 9;
SELECT drain();
DELETE FROM parent WHERE id = 99;
UPDATE parent SET id = id, note = 'x';
SELECT drain();
-- The AFTER triggers of each level precede those of the next.
CREATE TABLE grandchild (id int PRIMARY KEY, child int REFERENCES child ON DELETE SET NULL);
INSERT INTO grandchild VALUES (400, 40), (500, 50);
CALL audit('grandchild');
CALL audit('parent');
DELETE FROM parent WHERE id IN (4, 5);
SELECT line FROM drain() line WHERE line NOT LIKE '%before%';
-- A trigger fires once per statement, however many parts of it change the table.
WITH a AS (UPDATE grandchild SET child = 60 WHERE id = 400) UPDATE grandchild SET child = 70 WHERE id = 500;
SELECT drain();
CREATE TABLE tree (id int PRIMARY KEY, up int REFERENCES tree ON DELETE CASCADE);
INSERT INTO tree VALUES (1, NULL), (2, 1), (3, 2), (4, NULL);
CALL audit('tree');
DROP TRIGGER each_row ON tree;
DELETE FROM tree WHERE id = 1;
SELECT drain();
-- UPDATE OF considers only the columns of the foreign key that acts.
CREATE TABLE a (id int PRIMARY KEY);
CREATE TABLE b (id int PRIMARY KEY);
CREATE TABLE pair (a int REFERENCES a ON DELETE SET NULL, b int REFERENCES b ON DELETE SET NULL);
INSERT INTO a VALUES (1), (2), (3);
INSERT INTO b VALUES (1);
INSERT INTO pair VALUES (1, 1);
CREATE TRIGGER of_a AFTER UPDATE OF a ON pair EXECUTE FUNCTION record_call();
CREATE TRIGGER of_b AFTER UPDATE OF b ON pair EXECUTE FUNCTION record_call();
CREATE TRIGGER row_of_a AFTER UPDATE OF a ON pair FOR EACH ROW EXECUTE FUNCTION record_call();
CREATE TRIGGER row_of_b AFTER UPDATE OF b ON pair FOR EACH ROW EXECUTE FUNCTION record_call();
DELETE FROM a WHERE id = 1;
SELECT drain();
WITH other AS (UPDATE pair SET a = NULL WHERE false) UPDATE pair SET b = NULL;
SELECT line FROM drain() line WHERE line LIKE '%row_of%';
DROP TABLE pair;
-- A partitioned table sees the rows of all its partitions.
CREATE TABLE parts (id int, a int REFERENCES a ON DELETE CASCADE) PARTITION BY LIST (id);
CREATE TABLE part1 PARTITION OF parts FOR VALUES IN (1);
CREATE TABLE part2 PARTITION OF parts FOR VALUES IN (2);
INSERT INTO parts VALUES (1, 2), (2, 2);
CALL audit('parts');
DELETE FROM a WHERE id = 2;
SELECT drain();
-- The action sees what a BEFORE trigger wrote.
CREATE TABLE rescued (b int REFERENCES b ON DELETE CASCADE);
INSERT INTO rescued VALUES (1);
CREATE FUNCTION rescue() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN UPDATE rescued SET b = NULL; RETURN NULL; END $$;
CREATE TRIGGER rescue BEFORE DELETE ON rescued EXECUTE FUNCTION rescue();
--! differs: PostgreSQL fails because the trigger changed the row
DELETE FROM b;
SELECT count(*) FROM rescued;
-- Actions also run when a key changes to an equal value that prints differently.
CREATE TABLE price (amount numeric PRIMARY KEY);
CREATE TABLE follows (amount numeric REFERENCES price ON UPDATE CASCADE);
CREATE TABLE stays (amount numeric REFERENCES price);
INSERT INTO price VALUES (1.0);
INSERT INTO follows TABLE price;
INSERT INTO stays TABLE price;
UPDATE price SET amount = 1.00;
SELECT * FROM price, follows, stays;
