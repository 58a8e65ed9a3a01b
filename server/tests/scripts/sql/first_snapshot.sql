-- Most statements take the snapshot of a REPEATABLE READ transaction, even if they read no table.
--! session a
CREATE TABLE ticks ();
CREATE FUNCTION idle() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END';
BEGIN ISOLATION LEVEL REPEATABLE READ;
SELECT 1;
--! session b
INSERT INTO ticks DEFAULT VALUES;
--! session a
SELECT count(*) FROM ticks;
COMMIT;
BEGIN ISOLATION LEVEL REPEATABLE READ;
SELECT idle();
--! session b
INSERT INTO ticks DEFAULT VALUES;
--! session a
SELECT count(*) FROM ticks;
COMMIT;
BEGIN ISOLATION LEVEL REPEATABLE READ;
DO 'BEGIN END';
--! session b
INSERT INTO ticks DEFAULT VALUES;
--! session a
SELECT count(*) FROM ticks;
COMMIT;
BEGIN ISOLATION LEVEL REPEATABLE READ;
CREATE TEMP TABLE scratch ();
--! session b
INSERT INTO ticks DEFAULT VALUES;
--! session a
SELECT count(*) FROM ticks;
COMMIT;
BEGIN ISOLATION LEVEL REPEATABLE READ;
DROP TABLE scratch;
--! session b
INSERT INTO ticks DEFAULT VALUES;
--! session a
SELECT count(*) FROM ticks;
COMMIT;
BEGIN ISOLATION LEVEL REPEATABLE READ;
SET LOCAL work_mem = '1MB';
--! session b
INSERT INTO ticks DEFAULT VALUES;
--! session a
SELECT count(*) FROM ticks;
COMMIT;
