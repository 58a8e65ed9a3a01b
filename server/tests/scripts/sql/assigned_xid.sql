-- A transaction has an ID once it has written, locked a row or asked for the ID.
CREATE TABLE t (id int PRIMARY KEY, v int);
INSERT INTO t VALUES (1, 0);
CREATE VIEW assigned AS SELECT pg_current_xact_id_if_assigned() IS NOT NULL AS xact,
    txid_current_if_assigned() IS NOT NULL AS txid;
SELECT pg_current_xact_id_if_assigned(), txid_current_if_assigned();

BEGIN;
TABLE t;
SELECT pg_advisory_xact_lock(1);
TABLE assigned;
UPDATE t SET v = 1 WHERE id = 9;
DELETE FROM t WHERE id = 1 AND v = 7;
SELECT id FROM t WHERE id = 9 FOR UPDATE;
TABLE assigned;
UPDATE t SET v = 1 WHERE id = 1;
TABLE assigned;
SELECT pg_current_xact_id_if_assigned()::xid = xmin, txid_current_if_assigned() = txid_current() FROM t;
COMMIT AND CHAIN;
TABLE assigned;
SELECT count(pg_current_xact_id()) FROM t;
TABLE assigned;
ROLLBACK AND CHAIN;
TABLE assigned;
SELECT id FROM t FOR SHARE;
TABLE assigned;
ROLLBACK AND CHAIN;
INSERT INTO t VALUES (1, 0) ON CONFLICT DO NOTHING;
UPDATE t SET v = 1 WHERE id = 9;
TABLE assigned;
INSERT INTO t VALUES (1, 0) ON CONFLICT (id) DO UPDATE SET v = 2 WHERE false;
TABLE assigned;
ROLLBACK AND CHAIN;
SELECT id FROM t WHERE id = 1 FOR UPDATE;
TABLE assigned;
ROLLBACK AND CHAIN;
SELECT id FROM t FOR KEY SHARE SKIP LOCKED;
TABLE assigned;
ROLLBACK AND CHAIN;
SAVEPOINT s;
INSERT INTO t VALUES (1, 0);
ROLLBACK TO s;
TABLE assigned;
ROLLBACK AND CHAIN;
CREATE TABLE u ();
TABLE assigned;
ROLLBACK AND CHAIN;
SAVEPOINT s;
ROLLBACK TO s;
TABLE assigned;
INSERT INTO t VALUES (2, 0);
ROLLBACK TO s;
TABLE assigned;
COMMIT;

-- Some table locks and changes of sequences count too.
CREATE SEQUENCE s;
CREATE UNLOGGED SEQUENCE unlogged;
CREATE TEMPORARY SEQUENCE temporary;
BEGIN;
LOCK t IN EXCLUSIVE MODE;
SELECT nextval('unlogged'), setval('unlogged', 5), nextval('temporary'), setval('temporary', 5);
TABLE assigned;
LOCK t;
TABLE assigned;
ROLLBACK AND CHAIN;
SELECT nextval('s');
TABLE assigned;
ROLLBACK AND CHAIN;
SELECT currval('s');
TABLE assigned;
SELECT setval('s', 5, false);
TABLE assigned;
ROLLBACK;

-- A routine on another node passes the request on to its session.
CREATE FUNCTION ask() RETURNS bool LANGUAGE plpgsql AS 'BEGIN PERFORM FROM t; RETURN txid_current() > 0; END';
BEGIN;
SELECT ask() FROM t WHERE id = 1;
TABLE assigned;
COMMIT;
DO $$BEGIN
    DELETE FROM t;
    RAISE NOTICE '%', txid_current_if_assigned() IS NOT NULL;
    COMMIT;
    RAISE NOTICE '%', txid_current_if_assigned() IS NOT NULL;
END$$;

-- A value is computed before its row is written, and a trigger or RETURNING after it.
CREATE TABLE audit (op text, xact xid8);
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN INSERT INTO audit VALUES (TG_OP, pg_current_xact_id_if_assigned()); RETURN NEW; END';
INSERT INTO audit VALUES ('alone', pg_current_xact_id_if_assigned());
INSERT INTO t VALUES (3, 0) RETURNING txid_current_if_assigned() IS NOT NULL;
CREATE TRIGGER inserted AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION audit();
CREATE TRIGGER updated BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION audit();
INSERT INTO t VALUES (4, 0);
UPDATE t SET v = 1 WHERE id = 4;
SELECT op, xact::xid = xmin FROM audit ORDER BY lower(op);
