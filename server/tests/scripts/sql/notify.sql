-- Notifications are delivered when their transaction commits, before ReadyForQuery.
LISTEN here;
SELECT * FROM pg_listening_channels();
NOTIFY here;
NOTIFY here, 'with a payload';
NOTIFY elsewhere, 'nobody listens';
SELECT pg_notify('here', 'by a function');
SELECT pg_notify('here', NULL);
SELECT pg_notification_queue_usage();
-- Duplicate notifications are merged. Distinct ones keep their order.
BEGIN;
NOTIFY here, 'b';
NOTIFY here, 'a';
NOTIFY here, 'b';
NOTIFY here, 'c';
SELECT 1;
COMMIT;
-- Notifications that are rolled back are not delivered.
BEGIN;
NOTIFY here, 'kept';
SAVEPOINT s;
NOTIFY here, 'taken back';
NOTIFY here, 'kept';
ROLLBACK TO s;
NOTIFY here, 'again';
COMMIT;
BEGIN;
NOTIFY here, 'never';
ROLLBACK;
BEGIN;
NOTIFY here, 'failed';
SELECT 1 / 0;
COMMIT;
-- LISTEN and UNLISTEN are transactional, too.
BEGIN;
LISTEN later;
SELECT * FROM pg_listening_channels();
ROLLBACK;
SELECT * FROM pg_listening_channels();
BEGIN;
LISTEN later;
NOTIFY later, 'by the transaction that begins to listen';
COMMIT;
BEGIN;
UNLISTEN later;
NOTIFY later, 'not any more';
NOTIFY here, 'still';
COMMIT;
LISTEN "Quoted name";
LISTEN here;
SELECT * FROM pg_listening_channels();
SELECT pg_notify('Quoted name', 'x');
-- Read-only transactions may send notifications.
BEGIN READ ONLY;
NOTIFY here, 'from a reader';
COMMIT;
-- Notifications from functions, exception handlers and row triggers.
CREATE TABLE t (a int);
CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_notify('here', TG_OP || ' ' || NEW.a); BEGIN PERFORM pg_notify('here', 'lost'); RAISE EXCEPTION 'no'; EXCEPTION WHEN OTHERS THEN NOTIFY here, 'handled'; END; RETURN NEW; END $$;
CREATE TRIGGER tell AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION tell();
INSERT INTO t VALUES (1), (2), (1);
-- Another session receives notifications between its transactions.
--! session other
LISTEN here;
BEGIN;
SELECT 1;
--! session main
NOTIFY here, 'to both';
SELECT pg_sleep(0.3);
--! session other
SELECT 2;
COMMIT;
NOTIFY here, 'from the other';
SELECT pg_sleep(0.3);
--! session main
SELECT 3;
UNLISTEN *;
SELECT * FROM pg_listening_channels();
NOTIFY here, 'only the other hears';
SELECT pg_sleep(0.3);
--! session other
SELECT 4;
DISCARD ALL;
SELECT count(*) FROM pg_listening_channels();
--! session main
-- Errors.
SELECT pg_notify('', 'x');
SELECT pg_notify(NULL, 'x');
SELECT pg_notify(repeat('x', 64), 'x');
SELECT pg_notify('x', repeat('x', 8000));
SELECT pg_notify('x', repeat('x', 7999));
NOTIFY;
NOTIFY here 'no comma';
LISTEN *;
LISTEN here, there;
DROP TABLE t;
DROP FUNCTION tell;
