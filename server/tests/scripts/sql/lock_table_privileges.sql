-- A privilege that allows a lock mode also allows the weaker ones.
CREATE ROLE lock_inserter;
GRANT USAGE ON SCHEMA public TO PUBLIC;
CREATE TABLE locked (n int);
GRANT INSERT ON locked TO lock_inserter;
GRANT UPDATE (n) ON locked TO lock_inserter;
SELECT pg_get_acl('pg_class'::regclass, 'locked'::regclass, n) FROM generate_series(0, 2) n;
SET ROLE lock_inserter;
BEGIN;
LOCK locked IN ACCESS SHARE MODE;
LOCK locked IN ROW SHARE MODE;
LOCK locked IN SHARE MODE;
ROLLBACK;
RESET ROLE;
DROP TABLE locked;
DROP ROLE lock_inserter;
