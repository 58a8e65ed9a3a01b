-- Sequence calls and volatile functions are evaluated one row at a time.
CREATE TABLE t (a bigint);
CREATE FUNCTION rows_so_far() RETURNS bigint LANGUAGE plpgsql AS $$ BEGIN RETURN (SELECT count(*) FROM t); END $$;
INSERT INTO t VALUES (rows_so_far()), (rows_so_far()), (rows_so_far()) RETURNING a;
INSERT INTO t VALUES (7), (8) RETURNING rows_so_far();
DELETE FROM t WHERE a > 6 RETURNING rows_so_far();
CREATE SEQUENCE s;
SELECT nextval('s') FROM t WHERE nextval('s') > 0;
SELECT currval('s') FROM generate_series(1, 4) WHERE nextval('s') % 2 = 0;
SELECT a FROM t WHERE nextval('s') > 0 LIMIT 1;
SELECT nextval('s');
UPDATE t SET a = nextval('s') WHERE nextval('s') > 0 RETURNING a, currval('s');
CREATE TABLE u (id bigint DEFAULT nextval('s'), other bigint);
INSERT INTO u (other) VALUES (nextval('s')), (nextval('s')) RETURNING *;
INSERT INTO u (other) VALUES (0), (0) RETURNING id, lastval();
CREATE FUNCTION copy_id() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.other := currval('s'); RETURN NEW; END $$;
CREATE TRIGGER copy_id BEFORE INSERT ON u FOR EACH ROW EXECUTE FUNCTION copy_id();
INSERT INTO u (other) VALUES (0), (0) RETURNING *;
