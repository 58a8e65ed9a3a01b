-- Functions, windows and subqueries lock only the rows that their result needs.
CREATE TABLE jobs (id int PRIMARY KEY);
INSERT INTO jobs SELECT generate_series(1, 60);
CREATE VIEW free AS SELECT id FROM jobs ORDER BY id FOR UPDATE SKIP LOCKED;
CREATE VIEW locked AS SELECT 60 - count(*) AS jobs FROM free;
CREATE FUNCTION all_jobs() RETURNS SETOF int LANGUAGE sql AS 'TABLE free';
CREATE FUNCTION stable_jobs() RETURNS SETOF int STABLE LANGUAGE sql AS 'TABLE free';
CREATE FUNCTION job_rows(int) RETURNS SETOF jobs LANGUAGE sql AS 'SELECT 1; SELECT * FROM jobs WHERE id > $1 ORDER BY id FOR UPDATE';
CREATE FUNCTION take(int) RETURNS int LANGUAGE sql AS 'SELECT id FROM jobs WHERE id = $1 FOR UPDATE';
--! session worker
BEGIN;
SELECT all_jobs() LIMIT 2;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT * FROM all_jobs() LIMIT 2;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT g, all_jobs() FROM generate_series(1, 3) g LIMIT 2;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT (job_rows(5)).id LIMIT 2;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT job_rows(58), generate_series(1, 9) LIMIT 4;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
DECLARE c CURSOR FOR SELECT all_jobs();
FETCH 2 FROM c;
FETCH c;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT EXISTS (SELECT all_jobs());
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT * FROM (SELECT id, row_number() OVER () AS n FROM free) s WHERE n <= 2;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT * FROM (SELECT id, row_number() OVER (PARTITION BY id / 30) AS n FROM free) s WHERE n < 2;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT DISTINCT ON (id / 30) take(id) FROM jobs ORDER BY id / 30, id;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT DISTINCT ON (id / 30) take(id) FROM jobs ORDER BY id / 30, id LIMIT 1;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT 3 IN (TABLE free);
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT 3 < ANY (TABLE free);
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT g, g > ALL (TABLE free), g < ANY (TABLE free) FROM generate_series(2, 4) g;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT id FROM jobs WHERE id IN (TABLE free) LIMIT 1;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT g IN (SELECT id FROM jobs WHERE id >= g - 1 ORDER BY id FOR UPDATE) FROM generate_series(3, 4) g;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT * FROM (SELECT id, row_number() OVER () AS n FROM free) s WHERE 4 > n AND id > 1;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT id FROM jobs WHERE id < ANY (TABLE free) LIMIT 2;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT id FROM jobs WHERE nullif(id, 1) * 30 IN (TABLE free) LIMIT 2;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
DECLARE c CURSOR FOR SELECT all_jobs();
SAVEPOINT s;
FETCH c;
ROLLBACK TO s;
FETCH 2 c;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
DECLARE c CURSOR FOR SELECT job_rows(56);
FETCH c;
INSERT INTO jobs VALUES (61);
FETCH ALL c;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT id FROM jobs WHERE id IN (TABLE free) ORDER BY id LIMIT 2;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
BEGIN;
SELECT id FROM jobs WHERE id IN (TABLE free) ORDER BY id DESC LIMIT 2;
--! session other
TABLE locked;
--! session worker
ROLLBACK;
