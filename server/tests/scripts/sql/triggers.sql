CREATE TABLE t (id int PRIMARY KEY, n int, s text, at text);
CREATE TABLE log (k serial, line text);
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  INSERT INTO log (line) VALUES (concat_ws(' ', TG_NAME, TG_WHEN, TG_LEVEL, TG_OP, TG_TABLE_NAME, TG_NARGS, TG_ARGV[0],
    CASE WHEN TG_OP <> 'INSERT' AND TG_LEVEL = 'ROW' THEN 'old ' || OLD.id || ':' || OLD.n END,
    CASE WHEN TG_OP <> 'DELETE' AND TG_LEVEL = 'ROW' THEN 'new ' || NEW.id || ':' || NEW.n END)); --
  RETURN NULL; --
END $$;
CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  NEW.at := 'stamped'; --
  IF NEW.n < 0 THEN RETURN NULL; END IF; --
  IF NEW.n > 1000 THEN RAISE EXCEPTION 'too much: %', NEW.n; END IF; --
  RETURN NEW; --
END $$;
CREATE TRIGGER b_stamp BEFORE INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION stamp();
CREATE TRIGGER a_row AFTER INSERT OR UPDATE OR DELETE ON t FOR EACH ROW EXECUTE FUNCTION note('x', 2);
CREATE TRIGGER a_st AFTER INSERT OR UPDATE OR DELETE ON t FOR EACH STATEMENT EXECUTE FUNCTION note();
CREATE TRIGGER b_st BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON t EXECUTE FUNCTION note();
CREATE TRIGGER a_when AFTER UPDATE OF n ON t FOR EACH ROW WHEN (OLD.n IS DISTINCT FROM NEW.n) EXECUTE FUNCTION note('when');
INSERT INTO t VALUES (1, 10, 'a'), (2, -5, 'b'), (3, 30, 'c');
SELECT * FROM t ORDER BY id;
UPDATE t SET n = n + 1 WHERE id = 1;
UPDATE t SET s = 'z' WHERE id = 3;
INSERT INTO t VALUES (4, 2000, 'd');
INSERT INTO t VALUES (1, 7, 'e') ON CONFLICT (id) DO UPDATE SET n = excluded.n RETURNING *;
DELETE FROM t WHERE id = 3;
COPY t FROM STDIN;
7	70	cc	\N
8	-1	dd	\N
\.
TRUNCATE t;
SELECT line FROM log ORDER BY k;
SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE NOT tgisinternal ORDER BY tgname;
SELECT trigger_name, event_manipulation, action_order, action_condition, action_statement, action_orientation, action_timing FROM information_schema.triggers ORDER BY 1, 2;
ALTER TABLE t DISABLE TRIGGER a_row;
ALTER TABLE t DISABLE TRIGGER nope;
TRUNCATE log;
INSERT INTO t VALUES (1, 1, 'a');
SELECT line FROM log ORDER BY k;
ALTER TABLE t DISABLE TRIGGER ALL;
INSERT INTO t VALUES (2, 5000, 'a');
SELECT * FROM t ORDER BY id;
DROP TRIGGER a_row ON t;
DROP TRIGGER a_row ON t;
DROP TRIGGER IF EXISTS a_row ON t;
CREATE TRIGGER a_st AFTER INSERT ON t EXECUTE FUNCTION note();
CREATE TRIGGER x AFTER INSERT ON t EXECUTE FUNCTION nope();
CREATE FUNCTION trans() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE r record; --
BEGIN
  SELECT count(*) AS c, sum(n) AS s INTO r FROM newer; --
  RAISE NOTICE '% % rows, sum %', TG_OP, r.c, r.s; --
  RETURN NULL; --
END $$;
CREATE TABLE u (id int PRIMARY KEY, n int);
CREATE TRIGGER tr AFTER INSERT ON u REFERENCING NEW TABLE AS newer FOR EACH STATEMENT EXECUTE FUNCTION trans();
INSERT INTO u SELECT i, i FROM generate_series(1, 2000) i;
CREATE FUNCTION later() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE 'later %', NEW.id; IF NEW.n = 13 THEN RAISE EXCEPTION 'thirteen'; END IF; RETURN NULL; END $$;
CREATE CONSTRAINT TRIGGER c AFTER UPDATE ON u DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION later();
BEGIN;
UPDATE u SET n = 14 WHERE id = 1;
SELECT 'before';
SET CONSTRAINTS c IMMEDIATE;
UPDATE u SET n = 15 WHERE id = 1;
COMMIT;
BEGIN;
UPDATE u SET n = 13 WHERE id = 2;
COMMIT;
--! simple
UPDATE u SET n = 13 WHERE id = 2;
CREATE TABLE v (id int PRIMARY KEY, u int REFERENCES u ON DELETE CASCADE);
CREATE FUNCTION gone() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE 'gone %', OLD; RETURN OLD; END $$;
CREATE TRIGGER g BEFORE DELETE ON v FOR EACH ROW EXECUTE FUNCTION gone();
INSERT INTO v VALUES (1, 5), (2, 6);
--! differs: foreign key actions are not run as statements
DELETE FROM u WHERE id = 5;
SELECT * FROM v;
CREATE FUNCTION selfmod() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN UPDATE v SET u = 7 WHERE id = NEW.id; RETURN NEW; END $$;
CREATE TRIGGER s BEFORE UPDATE ON v FOR EACH ROW WHEN (NEW.u = 8) EXECUTE FUNCTION selfmod();
UPDATE v SET u = 8 WHERE id = 2;
DROP FUNCTION gone();
DROP TABLE v, u, t, log;
DROP FUNCTION gone, selfmod, later, trans, stamp, note;
CREATE TABLE t (id int PRIMARY KEY, n int);
CREATE TABLE audit (k serial PRIMARY KEY, op text, was jsonb, is_now jsonb);
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO audit (op, was, is_now) VALUES (TG_OP, to_jsonb(OLD), to_jsonb(NEW.*)); RETURN NULL; END $$;
CREATE TRIGGER audit AFTER INSERT OR UPDATE OR DELETE ON t FOR EACH ROW EXECUTE FUNCTION audit();
INSERT INTO t VALUES (1, 2);
UPDATE t SET n = 3;
DELETE FROM t;
SELECT op, was, is_now FROM audit ORDER BY k;
DROP TABLE t, audit;
DROP FUNCTION audit;
-- Foreign keys check the row as modified by a trigger, whichever columns the statement sets.
CREATE TABLE p (id int PRIMARY KEY);
CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p, note text);
INSERT INTO p VALUES (1);
INSERT INTO c VALUES (1, 1);
CREATE FUNCTION astray() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.p := 2; RETURN NEW; END $$;
CREATE TRIGGER astray BEFORE UPDATE ON c FOR EACH ROW EXECUTE FUNCTION astray();
UPDATE c SET note = 'x';
DROP TABLE c, p;
DROP FUNCTION astray;
-- A function called by the statement changes the statement's current row.
CREATE TABLE t (id int PRIMARY KEY, a int, b int);
CREATE INDEX ON t (a);
INSERT INTO t VALUES (1, 1, 1);
CREATE FUNCTION bump(int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN UPDATE t SET a = a + 1 WHERE id = $1; RETURN 5; END $$;
UPDATE t SET b = bump(id);
DELETE FROM t WHERE bump(id) = 5;
SELECT * FROM t WHERE a = 1;
DROP TABLE t;
DROP FUNCTION bump;
-- UPDATE OF on a table that foreign key actions can also change.
CREATE TABLE tree (id int PRIMARY KEY, up int REFERENCES tree ON DELETE SET NULL);
CREATE FUNCTION moved() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE 'moved %', NEW.id; RETURN NULL; END $$;
CREATE TRIGGER moved AFTER UPDATE OF up ON tree FOR EACH ROW EXECUTE FUNCTION moved();
INSERT INTO tree VALUES (1), (2);
UPDATE tree SET id = 3 WHERE id = 2;
UPDATE tree SET up = 1 WHERE id = 3;
DROP TABLE tree;
DROP FUNCTION moved;
-- Renaming.
CREATE TABLE named (a int);
CREATE FUNCTION says() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE '%', TG_NAME; RETURN NEW; END $$;
CREATE TRIGGER one BEFORE INSERT ON named FOR EACH ROW EXECUTE FUNCTION says();
CREATE TRIGGER two BEFORE INSERT ON named FOR EACH ROW EXECUTE FUNCTION says();
ALTER TRIGGER one ON named RENAME TO two;
ALTER TRIGGER one ON named RENAME TO zero;
ALTER TRIGGER one ON named RENAME TO none;
INSERT INTO named VALUES (1);
DROP TABLE named;
DROP FUNCTION says;
-- Deparsing of WHEN conditions.
CREATE TABLE t (id int PRIMARY KEY, a int, b text, "Odd" bool);
CREATE FUNCTION noted() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NEW; END $$;
CREATE TRIGGER t1 BEFORE UPDATE ON t FOR EACH ROW WHEN (OLD.* IS DISTINCT FROM NEW.*) EXECUTE FUNCTION noted();
CREATE TRIGGER t2 BEFORE UPDATE OF a, "Odd" ON t FOR EACH ROW WHEN (new.a > 1 AND (old.b IS NULL OR lower(new.b) = 'x') AND new."Odd") EXECUTE FUNCTION noted();
CREATE TRIGGER t3 AFTER INSERT ON t FOR EACH ROW WHEN (new.b IN ('a', 'b') AND new.a BETWEEN 1 AND 5) EXECUTE FUNCTION noted('x');
CREATE TRIGGER t4 AFTER INSERT ON t FOR EACH ROW WHEN (a > 1) EXECUTE FUNCTION noted();
SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE tgrelid = 't'::regclass ORDER BY tgname;
SELECT pg_get_triggerdef(oid, true) FROM pg_trigger WHERE tgrelid = 't'::regclass ORDER BY tgname;
DROP TABLE t;
DROP FUNCTION noted;
