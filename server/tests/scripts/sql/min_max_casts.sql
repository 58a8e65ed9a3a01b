-- An index on local times does not order their instants around a daylight saving gap.
CREATE TABLE t (at timestamp PRIMARY KEY);
INSERT INTO t SELECT timestamp '2020-01-01' + g * interval '1 hour' FROM generate_series(1, 500) g;
INSERT INTO t VALUES ('2024-03-10 02:30'), ('2024-03-10 03:00');
SET timezone = 'America/New_York';
SELECT max(at::timestamptz) FROM t;
SELECT min(at::timestamptz) FROM t WHERE at > '2024-01-01';
RESET timezone;
DROP TABLE t;
