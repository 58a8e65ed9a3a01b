-- A DETACH CONCURRENTLY that times out while waiting leaves the detach pending.

SET default_transaction_isolation = 'read committed';

CREATE TABLE logs (month int PRIMARY KEY, size int) PARTITION BY RANGE (month);

CREATE TABLE spring PARTITION OF logs FOR VALUES FROM (3) TO (6) PARTITION BY RANGE (month);

CREATE TABLE march PARTITION OF spring FOR VALUES FROM (3) TO (6);

CREATE TABLE summer PARTITION OF logs FOR VALUES FROM (6) TO (9);

CREATE TABLE readers (month int REFERENCES logs);

INSERT INTO logs VALUES (3, 0), (6, 0);

INSERT INTO readers VALUES (6);

-- The detach does not start if a foreign key references rows of the partition.

ALTER TABLE logs DETACH PARTITION summer CONCURRENTLY;

SELECT count(*) FROM pg_inherits WHERE inhdetachpending;

--! session earlier
BEGIN ISOLATION LEVEL REPEATABLE READ;

SELECT month FROM logs ORDER BY 1;

--! session detaching
SET lock_timeout = '200ms';

ALTER TABLE logs DETACH PARTITION spring CONCURRENTLY;

ALTER TABLE logs DETACH PARTITION summer CONCURRENTLY;

--! session main
SELECT inhrelid::regclass FROM pg_inherits WHERE inhdetachpending;

SELECT month FROM logs ORDER BY 1;

UPDATE logs SET size = 1;

INSERT INTO logs VALUES (4, 0);

INSERT INTO readers VALUES (3);

INSERT INTO march VALUES (4, 0);

BEGIN ISOLATION LEVEL REPEATABLE READ;

SELECT month FROM logs ORDER BY 1;

COMMIT;

BEGIN ISOLATION LEVEL SERIALIZABLE;

--! differs: under SERIALIZABLE the partition stays visible until the detach completes
SELECT month FROM logs ORDER BY 1;

COMMIT;

--! session earlier
INSERT INTO logs VALUES (5, 0);

SELECT month FROM logs ORDER BY 1;

COMMIT;

--! session main
ALTER TABLE spring ALTER size SET DEFAULT 1;

BEGIN;

--! differs: SERIALIZABLE transactions would still see the partition's rows afterwards
TRUNCATE logs, readers;

ROLLBACK;

ALTER TABLE logs DETACH PARTITION summer FINALIZE;

ALTER TABLE logs DETACH PARTITION spring FINALIZE;

SELECT * FROM spring ORDER BY 1;

SELECT relispartition FROM pg_class WHERE relname = 'spring';

DELETE FROM readers;

--! session earlier
BEGIN;

SELECT * FROM readers;

--! session detaching
ALTER TABLE logs DETACH PARTITION summer CONCURRENTLY;

--! session earlier
COMMIT;

ALTER TABLE logs DETACH PARTITION summer FINALIZE;

SELECT count(*) FROM pg_inherits WHERE inhparent = 'logs'::regclass;
