-- Locks on objects other than rows. A short lock timeout turns each wait into an error.

CREATE SEQUENCE tickets;

CREATE TABLE queue (id serial PRIMARY KEY, what text);

--! session other
SET lock_timeout = '50ms';

-- A sequence cannot be altered while another transaction has used it.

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

-- A lock that blocks schema changes on one partition does not cover the other partitions.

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

-- PREPARE locks the tables of its statement.

BEGIN;

PREPARE add (text) AS INSERT INTO queue (what) VALUES ($1);

--! session other
ALTER TABLE queue DROP COLUMN what;

--! session main
EXECUTE add ('second');

COMMIT;
