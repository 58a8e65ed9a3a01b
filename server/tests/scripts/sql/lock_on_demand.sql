-- A query locks only the rows that its consumer fetches.
CREATE TABLE jobs (id int PRIMARY KEY);
INSERT INTO jobs SELECT generate_series(1, 600);
CREATE VIEW free AS SELECT id FROM jobs ORDER BY id FOR UPDATE SKIP LOCKED;
CREATE VIEW locked AS SELECT 600 - count(*) AS jobs FROM free;
CREATE FUNCTION next_job() RETURNS int LANGUAGE sql AS 'SELECT id FROM jobs ORDER BY id FOR UPDATE SKIP LOCKED';
CREATE TABLE claims (job int REFERENCES jobs);
CREATE FUNCTION claim() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN SELECT id INTO new.job FROM free; RETURN new; END';
CREATE TRIGGER claim BEFORE INSERT ON claims FOR EACH ROW EXECUTE FUNCTION claim();
--! session worker
BEGIN;
DECLARE c CURSOR FOR SELECT id FROM jobs ORDER BY id FOR UPDATE SKIP LOCKED;
FETCH c;
MOVE 2 IN c;
FETCH RELATIVE 2 FROM c;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
DECLARE c CURSOR FOR SELECT id FROM jobs ORDER BY -id LIMIT 50 OFFSET 1 FOR SHARE;
FETCH 2 FROM c;
SAVEPOINT s;
FETCH c;
ROLLBACK TO s;
FETCH c;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
DECLARE c CURSOR FOR SELECT (SELECT id FROM jobs WHERE id = g FOR UPDATE) FROM generate_series(1, 9) g;
FETCH 2 FROM c;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
--! bind p
SELECT id FROM jobs ORDER BY id FOR UPDATE SKIP LOCKED;
--! fetch
p 2;
--! fetch
p 1;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT next_job();
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT EXISTS (TABLE free);
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
WITH j AS (SELECT id FROM jobs ORDER BY id FOR UPDATE SKIP LOCKED) SELECT * FROM j WHERE id % 2 = 0 LIMIT 2;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT 0 UNION ALL TABLE free LIMIT 3;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT id, g FROM free, generate_series(id, id + 1) g LIMIT 3;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT a.id FROM jobs a JOIN jobs b ON b.id = a.id + 300 ORDER BY 1 LIMIT 2 FOR UPDATE;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT id FROM jobs ORDER BY id / 3, id FETCH FIRST 2 ROWS WITH TIES FOR UPDATE;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
DO $$ DECLARE j int; BEGIN SELECT id INTO j FROM free; END $$;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
DO $$ DECLARE j int; BEGIN EXECUTE 'TABLE free' INTO j; END $$;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
DO $$ DECLARE j int; BEGIN PERFORM FROM free; END $$;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
DO $$ DECLARE j int; BEGIN FOR j IN SELECT id FROM free LOOP EXIT WHEN j = 11; END LOOP; END $$;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
DO $$ DECLARE j int; c CURSOR FOR SELECT id FROM jobs ORDER BY id FOR UPDATE SKIP LOCKED; BEGIN FOR r IN c LOOP EXIT WHEN r.id = 2; END LOOP; END $$;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
COPY claims FROM STDIN;
0
\.
--! session other
TABLE locked;
--! session worker
ROLLBACK;
-- A job that a foreign key check has locked is skipped, but not the jobs after it.
DROP TRIGGER claim ON claims;
BEGIN;
INSERT INTO claims VALUES (1);
--! session other
SELECT next_job();
--! session worker
ROLLBACK;
