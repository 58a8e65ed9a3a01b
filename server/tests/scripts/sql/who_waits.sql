-- Who waits for whom, where no row is concerned. Whoever would have to gives up at once.

CREATE SEQUENCE tickets;

CREATE TABLE queue (id serial PRIMARY KEY, what text);

--! session other
SET lock_timeout = '50ms';

-- A sequence stays as it is for who has drawn from it.

--! session main
BEGIN;

SELECT nextval('tickets');

INSERT INTO queue (what) VALUES ('first');

--! session other
ALTER SEQUENCE tickets RESTART;

ALTER SEQUENCE queue_id_seq INCREMENT 5;

DROP SEQUENCE tickets;

SELECT nextval('tickets');

--! session main
COMMIT;

ALTER SEQUENCE tickets RESTART;

-- Who holds a partition against schema changes does not hold the others.

CREATE TABLE years (year int) PARTITION BY LIST (year);

CREATE TABLE first_year PARTITION OF years FOR VALUES IN (1);

--! session main
BEGIN;

LOCK first_year IN SHARE UPDATE EXCLUSIVE MODE;

--! session other
CREATE TABLE second_year PARTITION OF years FOR VALUES IN (2);

INSERT INTO years VALUES (1);

ALTER TABLE years ADD COLUMN days int;

TRUNCATE years;

--! session main
LOCK first_year IN SHARE MODE;

--! session other
INSERT INTO years VALUES (1);

--! session main
COMMIT;

-- PREPARE holds the tables of its statement.

BEGIN;

PREPARE add (text) AS INSERT INTO queue (what) VALUES ($1);

--! session other
ALTER TABLE queue DROP COLUMN what;

--! session main
EXECUTE add ('second');

COMMIT;
