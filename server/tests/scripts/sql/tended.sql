-- What VACUUM and CLUSTER leave behind.

CREATE TABLE visits (day int, who text);

INSERT INTO visits VALUES (3, 'c'), (NULL, 'n'), (1, 'a'), (2, 'b');

ANALYZE visits;

INSERT INTO visits VALUES (0, 'z'), (9, 'x');

VACUUM visits;

SELECT reltuples FROM pg_class WHERE oid = 'visits'::regclass;

DELETE FROM visits WHERE day = 9;

VACUUM;

SELECT reltuples FROM pg_class WHERE oid = 'visits'::regclass;
