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
-- Windows, nested loops and volatile functions follow the demand too.
CREATE FUNCTION take(int) RETURNS int LANGUAGE sql AS 'SELECT id FROM jobs WHERE id = $1 FOR UPDATE';
BEGIN;
SELECT id, row_number() OVER (), lead(id, 2) OVER () FROM free LIMIT 2;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT id, count(*) OVER () FROM free LIMIT 1;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT * FROM generate_series(3, 4) g LEFT JOIN free ON id > g LIMIT 2;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
WITH j AS (TABLE free) SELECT * FROM generate_series(3, 4) g LEFT JOIN j ON true LIMIT 2;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT * FROM generate_series(598, 600) g LEFT JOIN free ON id > g;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT take(601 - id) FROM jobs ORDER BY -id LIMIT 1 FOR UPDATE;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
DECLARE c CURSOR FOR SELECT take(id) FROM jobs ORDER BY -id;
FETCH 2 FROM c;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
DECLARE c CURSOR FOR
    SELECT CASE WHEN g > 1 THEN (SELECT id FROM jobs WHERE id = g FOR UPDATE) END FROM generate_series(1, 9) g;
FETCH 2 FROM c;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
CREATE SEQUENCE tickets;
WITH t AS (SELECT nextval('tickets') FROM jobs) TABLE t LIMIT 1;
BEGIN;
DECLARE c CURSOR FOR SELECT nextval('tickets') FROM jobs;
FETCH 2 FROM c;
SELECT nextval('tickets');
ROLLBACK;
-- A job that is skipped for a foreign key check is free after that check.
BEGIN;
INSERT INTO claims VALUES (1);
--! session other
BEGIN;
SELECT next_job();
--! session worker
ROLLBACK;
SELECT next_job();
--! session other
ROLLBACK;
-- The next row of a sort replaces one that another transaction has deleted.
BEGIN ISOLATION LEVEL READ COMMITTED;
DECLARE c CURSOR FOR SELECT id FROM jobs ORDER BY -id LIMIT 2 FOR UPDATE;
--! session worker
DELETE FROM jobs WHERE id = 600;
--! session other
FETCH ALL c;
ROLLBACK;
