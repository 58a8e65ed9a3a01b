-- Functions called in an expression see the effects of all earlier statements, even if STABLE.
CREATE TABLE acc (id int PRIMARY KEY, n int);
INSERT INTO acc VALUES (1, 10), (2, 20);
CREATE FUNCTION held(i int) RETURNS int LANGUAGE sql STABLE AS $$ SELECT n FROM acc WHERE id = i $$;
CREATE FUNCTION take(i int, m int) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
  UPDATE acc SET n = n - m WHERE id = i; --
  IF held(i) < 0 THEN RAISE EXCEPTION 'too little'; END IF; --
  RETURN 'left ' || held(i); --
END $$;
SELECT take(1, 4);
SELECT take(1, 7);
SELECT * FROM acc ORDER BY id;
-- Names are resolved with the search path of each execution, not that of the first.
CREATE SCHEMA s1;
CREATE SCHEMA s2;
CREATE TABLE s1.items (v text);
CREATE TABLE s2.items (v text);
CREATE FUNCTION put(tenant text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE seen text; --
BEGIN
  PERFORM set_config('search_path', tenant, true); --
  seen := current_setting('search_path'); --
  INSERT INTO items VALUES (tenant); --
  RETURN seen || ': ' || (SELECT string_agg(v, ',') FROM items); --
END $$;
SELECT put('s1');
SELECT put('s2');
DROP TABLE s1.items, s2.items;
DROP SCHEMA s1, s2;
-- A function changes a row that the calling statement also changes.
CREATE FUNCTION bump(i int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN UPDATE acc SET n = n + 100 WHERE id = i; RETURN 1; END $$;
UPDATE acc SET n = bump(id) WHERE id = 2;
UPDATE acc SET n = bump(1) WHERE id = 2;
SELECT * FROM acc ORDER BY id;
-- ON CONFLICT reads what another part of the statement changes.
WITH x AS (INSERT INTO acc VALUES (3, 30) RETURNING n) INSERT INTO acc VALUES (1, 0) ON CONFLICT (id) DO UPDATE SET n = (SELECT n FROM x) RETURNING *;
SELECT * FROM acc ORDER BY id;
-- A default that reads the previously inserted rows.
CREATE TABLE numbered (id int PRIMARY KEY, s text);
CREATE FUNCTION next_id() RETURNS int LANGUAGE sql AS $$ SELECT coalesce(max(id), 0) + 1 FROM numbered $$;
ALTER TABLE numbered ALTER COLUMN id SET DEFAULT next_id();
INSERT INTO numbered (s) VALUES ('a'), ('b'), ('c');
SELECT * FROM numbered ORDER BY id;
-- Procedures cannot commit inside an exception block. Enclosing loops continue after a commit.
CREATE PROCEDURE ends(i int) LANGUAGE plpgsql AS $$ BEGIN UPDATE acc SET n = 0 WHERE id = i; COMMIT; END $$;
DO $$ BEGIN BEGIN CALL ends(1); EXCEPTION WHEN invalid_transaction_termination THEN RAISE NOTICE '%', SQLERRM; END; END $$;
DO $$ DECLARE r record; BEGIN FOR r IN SELECT id FROM acc WHERE id < 3 ORDER BY id LOOP CALL ends(r.id); END LOOP; END $$;
SELECT * FROM acc ORDER BY id;
-- One function shared by two triggers, only one of which has a transition table.
CREATE FUNCTION count_new() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE '% new', (SELECT count(*) FROM newer); RETURN NULL; EXCEPTION WHEN undefined_table THEN RAISE NOTICE 'none'; RETURN NULL; END $$;
CREATE TRIGGER a AFTER INSERT ON numbered REFERENCING NEW TABLE AS newer FOR EACH STATEMENT EXECUTE FUNCTION count_new();
CREATE TRIGGER b AFTER INSERT ON numbered FOR EACH STATEMENT EXECUTE FUNCTION count_new();
INSERT INTO numbered VALUES (10, 'x'), (11, 'y');
-- A table cannot be truncated or altered while a statement is modifying it.
CREATE FUNCTION wipe() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN TRUNCATE numbered; RETURN NEW; END $$;
CREATE TRIGGER w BEFORE INSERT ON numbered FOR EACH ROW EXECUTE FUNCTION wipe();
INSERT INTO numbered VALUES (20, 'z');
