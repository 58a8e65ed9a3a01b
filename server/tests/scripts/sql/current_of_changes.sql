-- WHERE CURRENT OF follows a concurrent key change, also under row-level security.
SET default_transaction_isolation = 'read committed';
CREATE TABLE tasks (id int PRIMARY KEY, state text);
INSERT INTO tasks VALUES (1, 'new'), (2, 'new');
ALTER TABLE tasks ENABLE ROW LEVEL SECURITY;
CREATE POLICY low ON tasks USING (id < 100);
DO $$ BEGIN EXECUTE format('GRANT USAGE ON SCHEMA %I TO PUBLIC', current_schema); END $$;
GRANT ALL ON tasks TO PUBLIC;
BEGIN;
SET LOCAL ROLE pg_monitor;
DECLARE c CURSOR FOR SELECT id FROM tasks;
FETCH c;
--! concurrent: UPDATE tasks SET id = 10 WHERE id = 1
UPDATE tasks SET state = 'done' WHERE CURRENT OF c RETURNING *;
FETCH c;
--! concurrent: UPDATE tasks SET id = 200 WHERE id = 2
DELETE FROM tasks WHERE CURRENT OF c;
COMMIT;
-- The cursor of a loop is held after COMMIT, and closed after EXIT.
DO $$ DECLARE c CURSOR FOR SELECT * FROM tasks; BEGIN c := 'c'; FOR r IN c LOOP COMMIT; DELETE FROM tasks WHERE CURRENT OF c; END LOOP; END $$;
DO $$ DECLARE c CURSOR FOR SELECT * FROM tasks; BEGIN c := 'c'; FOR r IN c LOOP EXIT; END LOOP; DELETE FROM tasks WHERE CURRENT OF c; END $$;
SELECT * FROM tasks ORDER BY id;
