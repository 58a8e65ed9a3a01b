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

--! session other
ALTER SEQUENCE tickets RESTART;
