-- The effects of VACUUM and CLUSTER.

CREATE TABLE visits (day int, who text);

INSERT INTO visits VALUES (3, 'c'), (NULL, 'n'), (1, 'a'), (2, 'b');

ANALYZE visits;

INSERT INTO visits VALUES (0, 'z'), (9, 'x');

VACUUM visits;

SELECT reltuples FROM pg_class WHERE oid = 'visits'::regclass;

DELETE FROM visits WHERE day = 9;

VACUUM;

SELECT reltuples FROM pg_class WHERE oid = 'visits'::regclass;

CREATE INDEX by_day ON visits (day);

CREATE UNIQUE INDEX by_name ON visits (who DESC) INCLUDE (day);

CLUSTER visits USING by_day;

SELECT * FROM visits;

BEGIN;

INSERT INTO visits VALUES (7, 'd');

CLUSTER visits USING by_name;

SELECT * FROM visits;

ROLLBACK;

INSERT INTO visits SELECT 10000 - g, 'g' || g FROM generate_series(1, 5000) g;

CLUSTER visits;

SELECT count(*), count(*) FILTER (WHERE day < before) FROM (SELECT day, lag(day) OVER () AS before, who || '' FROM visits) v;

SELECT day FROM visits WHERE who = 'g7';

CREATE TABLE halves (a int, b int) PARTITION BY LIST (a);

CREATE TABLE lower_half PARTITION OF halves FOR VALUES IN (0);

CREATE TABLE upper_half PARTITION OF halves FOR VALUES IN (1);

CREATE INDEX by_b ON halves (b);

INSERT INTO halves SELECT g % 2, -g FROM generate_series(1, 4) g;

CLUSTER halves USING by_b;

SELECT * FROM halves;

-- Rows are already in primary key order.

CREATE TABLE keyed (a int PRIMARY KEY);

CLUSTER keyed USING keyed_pkey;
