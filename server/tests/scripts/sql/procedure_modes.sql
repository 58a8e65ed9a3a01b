-- A procedure can set the modes of a transaction that it has started, until the first query.
CREATE TABLE levels (step int, level text);
CREATE PROCEDURE note_levels() LANGUAGE plpgsql AS $$BEGIN
  COMMIT; SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; INSERT INTO levels
    VALUES (1, current_setting('transaction_isolation')); COMMIT; ROLLBACK; SET
    TRANSACTION READ ONLY; SET TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ WRITE; INSERT INTO levels
    VALUES (2, current_setting('transaction_isolation')); END$$;
CALL note_levels();
SELECT * FROM levels ORDER BY step;
DO $$BEGIN COMMIT; DELETE FROM levels; SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; END$$;
DO $$BEGIN SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; END$$;
SELECT count(*) FROM levels;
