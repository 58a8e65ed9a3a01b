-- What a session does between opening a cursor and fetching from it.
CREATE TABLE items (id int PRIMARY KEY, note text) PARTITION BY RANGE (id);
CREATE TABLE low PARTITION OF items FOR VALUES FROM (0) TO (3);
CREATE TABLE high PARTITION OF items DEFAULT;
INSERT INTO items SELECT generate_series(1, 7);
-- A locking cursor omits the rows that its transaction has changed.
BEGIN;
UPDATE items SET note = 'before' WHERE id IN (3, 4);
DECLARE c CURSOR FOR SELECT * FROM items ORDER BY id FOR UPDATE;
FETCH c;
DELETE FROM items WHERE id = 2;
UPDATE items SET note = note WHERE id = 3;
SAVEPOINT s;
DELETE FROM items WHERE id = 5;
ROLLBACK TO s;
FETCH ALL c;
ROLLBACK;
BEGIN;
UPDATE items SET note = 'before' WHERE id IN (3, 4);
DECLARE c CURSOR FOR SELECT * FROM items ORDER BY id FOR KEY SHARE SKIP LOCKED;
FETCH c;
DELETE FROM items WHERE id = 2;
UPDATE items SET note = note WHERE id = 3;
SAVEPOINT s;
DELETE FROM items WHERE id = 5;
ROLLBACK TO s;
FETCH ALL c;
ROLLBACK;
BEGIN;
UPDATE items SET note = 'before' WHERE id IN (3, 4);
DECLARE c CURSOR FOR SELECT * FROM items ORDER BY id + 0 LIMIT 3 FOR SHARE;
FETCH c;
DELETE FROM items WHERE id = 2;
UPDATE items SET note = note WHERE id = 3;
SAVEPOINT s;
DELETE FROM items WHERE id = 5;
ROLLBACK TO s;
FETCH ALL c;
ROLLBACK;
-- The same holds once the changes have left the write buffer.
CREATE TABLE filler (body text);
BEGIN;
UPDATE items SET note = 'before' WHERE id = 4;
DECLARE c CURSOR FOR SELECT * FROM items ORDER BY id FOR UPDATE;
DELETE FROM items WHERE id = 2;
UPDATE items SET note = 'after' WHERE id = 3;
INSERT INTO filler SELECT repeat('x', 1900) FROM generate_series(1, 2500);
FETCH ALL c;
ROLLBACK;
WITH previous AS (SELECT note FROM items WHERE id = 1 FOR UPDATE),
    changed AS (UPDATE items SET note = 'new' WHERE id = 1 RETURNING note)
SELECT * FROM previous LEFT JOIN changed ON true;
-- Tables that are being read cannot be changed.
CREATE MATERIALIZED VIEW ids AS SELECT id FROM items;
CREATE UNIQUE INDEX ON ids (id);
BEGIN;
DECLARE c CURSOR FOR SELECT id FROM items UNION ALL TABLE ids;
SAVEPOINT s;
REFRESH MATERIALIZED VIEW CONCURRENTLY ids;
ROLLBACK TO s;
REFRESH MATERIALIZED VIEW ids;
ROLLBACK TO s;
DROP TABLE high;
ROLLBACK TO s;
TRUNCATE low;
ROLLBACK TO s;
CREATE INDEX ON high (note);
ROLLBACK TO s;
ALTER TABLE low ADD CHECK (id > 0);
ROLLBACK TO s;
ALTER TABLE low RENAME TO lower;
ALTER TABLE filler ADD item int REFERENCES items;
CLOSE c;
REFRESH MATERIALIZED VIEW CONCURRENTLY ids;
--! bind p
SELECT id FROM ids ORDER BY id;
--! fetch
p 1;
REFRESH MATERIALIZED VIEW CONCURRENTLY ids;
ROLLBACK;
BEGIN;
DECLARE c CURSOR FOR TABLE low;
ALTER TABLE items DETACH PARTITION high;
ALTER TABLE items ATTACH PARTITION high DEFAULT;
ROLLBACK;
DECLARE held CURSOR WITH HOLD FOR TABLE ids;
REFRESH MATERIALIZED VIEW CONCURRENTLY ids;
CLOSE held;
DO $$ DECLARE i int; BEGIN FOR i IN TABLE ids LOOP REFRESH MATERIALIZED VIEW CONCURRENTLY ids; END LOOP; END $$;
DO $$ DECLARE i int; BEGIN <<b>> BEGIN FOR i IN TABLE ids LOOP EXIT b; END LOOP; END; REFRESH MATERIALIZED VIEW ids; END $$;
DO $$ DECLARE i int; BEGIN FOR i IN TABLE ids LOOP i := i / 0; END LOOP; EXCEPTION WHEN others THEN REFRESH MATERIALIZED VIEW ids; END $$;
DO $$ DECLARE i int; BEGIN FOR i IN TABLE ids LOOP COMMIT; REFRESH MATERIALIZED VIEW ids; EXIT; END LOOP; END $$;
DO $$ DECLARE i int; BEGIN FOR i IN TABLE ids LOOP BEGIN i := i / 0; EXCEPTION WHEN others THEN PERFORM FROM ids; END; END LOOP; END $$;
-- Expressions see the role and the settings of the FETCH.
BEGIN;
CREATE ROLE cursor_owner;
CREATE ROLE cursor_reader;
DO $$ BEGIN EXECUTE format('GRANT USAGE ON SCHEMA %I TO PUBLIC', current_schema); END $$;
CREATE TABLE mail (recipient text);
INSERT INTO mail VALUES ('cursor_owner'), ('cursor_reader');
CREATE SEQUENCE stamps;
GRANT ALL ON mail, stamps TO cursor_owner;
ALTER TABLE mail ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON mail TO cursor_owner USING (recipient = current_user);
CREATE FUNCTION open_cursor(c refcursor, query text) RETURNS refcursor SECURITY DEFINER SET app.mode = 'inside'
    LANGUAGE plpgsql AS 'BEGIN OPEN c FOR EXECUTE query; RETURN c; END';
ALTER FUNCTION open_cursor OWNER TO cursor_owner;
SET LOCAL app.mode = 'outside';
SET LOCAL ROLE cursor_reader;
SELECT open_cursor('a', $$SELECT *, current_user, current_setting('app.mode') FROM mail$$);
FETCH ALL a;
RESET ROLE;
INSERT INTO mail SELECT * FROM mail;
CREATE FUNCTION who() RETURNS name STABLE LANGUAGE plpgsql AS 'BEGIN RETURN current_user; END';
CREATE FUNCTION skip_first(c refcursor, query text) RETURNS refcursor SECURITY DEFINER
    LANGUAGE plpgsql AS 'BEGIN OPEN c FOR EXECUTE query; MOVE c; RETURN c; END';
ALTER FUNCTION skip_first OWNER TO cursor_owner;
SET LOCAL ROLE cursor_reader;
SELECT skip_first('policy', 'TABLE mail');
FETCH ALL policy;
SELECT skip_first('list', $$SELECT g, current_user, has_table_privilege('mail', 'SELECT') FROM generate_series(1, 3) g$$);
FETCH ALL list;
SELECT skip_first('routine', 'SELECT who() FROM generate_series(1, 3)');
FETCH ALL routine;
SELECT skip_first('subquery', 'SELECT (SELECT recipient FROM mail LIMIT 1 OFFSET g % 2) FROM generate_series(1, 3) g');
FETCH ALL subquery;
SELECT open_cursor('b', $$SELECT nextval('stamps')$$);
FETCH b;
ROLLBACK;
-- The role of the FETCH can be newer than the cursor.
BEGIN;
DECLARE c CURSOR FOR SELECT current_user, pg_has_role('pg_monitor', 'member');
CREATE ROLE cursor_latecomer IN ROLE pg_monitor;
SET LOCAL ROLE cursor_latecomer;
FETCH c;
ROLLBACK;
-- A cursor on a partition prevents only the changes that reach the partition.
BEGIN;
DECLARE c CURSOR FOR TABLE low;
ALTER TABLE items OWNER TO CURRENT_USER, ENABLE ROW LEVEL SECURITY, DISABLE TRIGGER USER;
ALTER TABLE items OWNER TO CURRENT_USER, ADD extra int;
ROLLBACK;
CREATE TABLE r (i int PRIMARY KEY);
CREATE FUNCTION under_cursor(partitioned bool, action text) RETURNS text LANGUAGE plpgsql AS $$ DECLARE c refcursor; BEGIN --
    EXECUTE 'CREATE TABLE p (a int NOT NULL, b int, d text, CONSTRAINT u UNIQUE (b, a))' || CASE WHEN partitioned
        THEN 'PARTITION BY LIST (a); CREATE TABLE c PARTITION OF p DEFAULT' ELSE '; CREATE TABLE c () INHERITS (p)' END; --
    ALTER TABLE p ADD CONSTRAINT k CHECK (a > 0) NOT VALID, ADD CONSTRAINT f FOREIGN KEY (a) REFERENCES r NOT VALID; --
    OPEN c FOR EXECUTE 'TABLE c'; EXECUTE 'ALTER TABLE p ' || action; RAISE 'done'; --
EXCEPTION WHEN raise_exception THEN RETURN 'ok'; WHEN others THEN RETURN SQLSTATE; END $$;
SELECT action, under_cursor(false, action), under_cursor(true, action) FROM unnest(ARRAY[
    'ADD UNIQUE (a)', 'ADD PRIMARY KEY (a)', 'ADD PRIMARY KEY (a, b)',
    'ADD FOREIGN KEY (b) REFERENCES r', 'ADD CHECK (b > 0)', 'ADD CHECK (b > 0) NO INHERIT',
    'ADD c int', 'DROP d', 'ALTER b SET DEFAULT 1',
    'ALTER b SET NOT NULL', 'ALTER a SET NOT NULL', 'ALTER a DROP NOT NULL',
    'ALTER b TYPE bigint', 'ALTER b SET STATISTICS 5', 'ALTER b SET (n_distinct = 5)',
    'ALTER d SET COMPRESSION pglz', 'ALTER d SET STORAGE MAIN', 'DROP CONSTRAINT u',
    'DROP CONSTRAINT k', 'DROP CONSTRAINT f', 'VALIDATE CONSTRAINT k',
    'VALIDATE CONSTRAINT f', 'ALTER CONSTRAINT f DEFERRABLE', 'ALTER a ADD GENERATED ALWAYS AS IDENTITY',
    'DISABLE TRIGGER ALL']) action;
-- Stable calls, calls above a sort and filters on catalogs use the role of each FETCH.
BEGIN;
CREATE ROLE cursor_ann;
CREATE ROLE cursor_bob;
CREATE FUNCTION reader() RETURNS name STABLE LANGUAGE plpgsql AS 'BEGIN RETURN current_user; END';
CREATE TABLE letter AS SELECT n, ('{cursor_ann,cursor_bob}'::name[])[1 + n % 2] AS recipient FROM generate_series(1, 8) n;
DECLARE filtered CURSOR FOR SELECT * FROM letter WHERE recipient = reader() AND n < 7;
DECLARE sorted CURSOR FOR SELECT n, reader() FROM letter ORDER BY n DESC;
DECLARE sorted_filter CURSOR FOR SELECT * FROM letter WHERE recipient = current_user ORDER BY n DESC;
DECLARE listed CURSOR FOR SELECT 1 FROM pg_am WHERE amname || current_user LIKE '%ann';
CREATE TABLE letter_shared ();
CREATE TABLE letter_private ();
GRANT SELECT ON letter, letter_shared TO PUBLIC;
GRANT SELECT ON letter_private TO cursor_ann;
DECLARE visible CURSOR FOR SELECT 1 FROM information_schema.tables WHERE table_name LIKE 'letter%';
SET LOCAL ROLE cursor_ann;
FETCH visible;
FETCH filtered;
FETCH sorted;
FETCH sorted_filter;
FETCH listed;
SET LOCAL ROLE cursor_bob;
FETCH ALL visible;
FETCH ALL filtered;
FETCH sorted;
FETCH sorted_filter;
FETCH listed;
ROLLBACK;
