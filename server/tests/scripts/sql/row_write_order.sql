-- The steps of a row write run in the same order for every kind of statement.
CREATE TABLE item (k int PRIMARY KEY, note text) PARTITION BY RANGE (k);
CREATE TABLE item_low PARTITION OF item FOR VALUES FROM (0) TO (100);
CREATE TABLE item_high (note text, k int NOT NULL);
ALTER TABLE item ATTACH PARTITION item_high FOR VALUES FROM (100) TO (200);
CREATE TABLE part (id int PRIMARY KEY, k int REFERENCES item ON UPDATE CASCADE);
CREATE FUNCTION adjust() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN IF NEW.note = 'skip' THEN RETURN NULL; END IF; NEW.k := NEW.k + 1; NEW.note := upper(NEW.note); RETURN NEW; END $$;
CREATE TRIGGER adjust BEFORE INSERT ON item_high FOR EACH ROW EXECUTE FUNCTION adjust();
CREATE TABLE seen (k int, note text);
CREATE FUNCTION remember() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO seen SELECT k, note FROM new_rows; RETURN NULL; END $$;
CREATE TRIGGER remember AFTER UPDATE ON item REFERENCING NEW TABLE AS new_rows FOR EACH STATEMENT EXECUTE FUNCTION remember();
INSERT INTO item VALUES (1, 'one'), (2, 'skip'), (3, 'three'), (4, 'FOUR');
INSERT INTO part VALUES (1, 1);
-- Foreign keys and transition tables see a moved row as the new partition's trigger left it.
UPDATE item SET k = 110 WHERE k = 1 RETURNING *;
SELECT * FROM part;
SELECT * FROM seen;
DROP TRIGGER remember ON item;
-- If that trigger skips the row, it stays deleted.
UPDATE item SET k = 120 WHERE k = 2 RETURNING *;
SELECT * FROM item ORDER BY k;
-- Policies check a moved row after that trigger, too.
DROP TABLE part;
CREATE ROLE row_write_user;
GRANT USAGE ON SCHEMA public TO row_write_user;
GRANT ALL ON item TO row_write_user;
ALTER TABLE item ENABLE ROW LEVEL SECURITY;
CREATE POLICY even_keys ON item USING (true) WITH CHECK (k % 2 = 0);
SET ROLE row_write_user;
UPDATE item SET k = 130 WHERE k = 3;
UPDATE item SET k = 141 WHERE k = 4 RETURNING *;
RESET ROLE;
DROP TABLE item;
REVOKE USAGE ON SCHEMA public FROM row_write_user;
DROP ROLE row_write_user;
-- MERGE reports a row that a function has changed in the same words for a partitioned table.
CREATE TABLE counter (k int PRIMARY KEY, n int) PARTITION BY RANGE (k);
CREATE TABLE counter_all PARTITION OF counter DEFAULT;
INSERT INTO counter VALUES (1, 0);
CREATE FUNCTION bump() RETURNS int LANGUAGE plpgsql AS $$ BEGIN UPDATE counter SET n = n + 1; RETURN 5; END $$;
MERGE INTO counter USING (VALUES (1)) AS s(k) ON counter.k = s.k WHEN MATCHED THEN UPDATE SET n = bump();
-- An error in a generated column names the line of COPY.
CREATE TABLE ratio (a int, b int GENERATED ALWAYS AS (10 / a) STORED);
--! differs: the context does not repeat the line
COPY ratio FROM STDIN;
1
0
\.
-- A foreign key action that changes no key of the row does not conflict with FOR KEY SHARE.
CREATE TABLE parent (k int PRIMARY KEY);
CREATE TABLE child (id int PRIMARY KEY, k int REFERENCES parent ON DELETE SET NULL);
INSERT INTO parent VALUES (1);
INSERT INTO child VALUES (1, 1);
--! session other
BEGIN ISOLATION LEVEL READ COMMITTED;
SELECT id FROM child WHERE id = 1 FOR KEY SHARE;
--! session main
SET lock_timeout = '5s';
DELETE FROM parent;
--! session other
COMMIT;
--! session main
SELECT * FROM child;
-- NOT NULL is checked first, then the CHECK constraints by name, even if one calls a function.
CREATE FUNCTION is_positive(int) RETURNS bool LANGUAGE plpgsql AS $$ BEGIN RETURN coalesce($1 > 0, false); END $$;
CREATE TABLE stock (n int NOT NULL, CONSTRAINT a CHECK (n <> -1), CONSTRAINT b CHECK (is_positive(n)), CONSTRAINT c CHECK (n NOT IN (-2, 9)));
INSERT INTO stock VALUES (NULL);
INSERT INTO stock VALUES (-1);
INSERT INTO stock VALUES (-2);
INSERT INTO stock VALUES (9);
INSERT INTO stock VALUES (1);
UPDATE stock SET n = NULL;
