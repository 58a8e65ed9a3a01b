-- The planner does not keep assuming that a table is empty because it was when last analyzed.
CREATE TABLE jobs (id int PRIMARY KEY, kind int);
CREATE TABLE runs (id int PRIMARY KEY, kind int);
INSERT INTO jobs SELECT n, n FROM generate_series(1, 100) n;
INSERT INTO runs SELECT * FROM jobs;
ANALYZE jobs, runs;
DELETE FROM jobs;
DELETE FROM runs;
VACUUM jobs, runs;
SELECT reltuples FROM pg_class WHERE relname = 'jobs';
INSERT INTO jobs SELECT n, n FROM generate_series(1, 1000) n;
INSERT INTO runs SELECT * FROM jobs;
--! cairn: plans are specific to Cairn
EXPLAIN SELECT * FROM jobs JOIN runs USING (kind);
