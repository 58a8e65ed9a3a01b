-- After setseed, random() returns the same numbers as in PostgreSQL.
CREATE TABLE samples (id serial, value float8);
SELECT setseed(0.42);
SELECT random(), gen_random_uuid() IS NOT NULL AS apart, random();
-- This also holds if the statement is retried, for example to fetch sequence values.
INSERT INTO samples (value) SELECT random() FROM generate_series(1, 100);
SELECT min(value), max(value), random() FROM samples;
SELECT setseed(-1);
SELECT random();
SELECT setseed(1.5);
SELECT setseed('NaN');
-- SET does the same.
SET seed = 0.25;
SELECT random();
SET seed TO -0.5;
RESET seed;
SELECT random();
SET seed = 2;
SET seed = 'some';
