-- A sequence shows its position also while is_called is false: pg_dump reads it.
CREATE SEQUENCE s;
SELECT setval('s', 50, false);
SELECT last_value, is_called FROM s;
SELECT last_value FROM pg_sequences WHERE sequencename = 's';
ALTER SEQUENCE s RESTART 70;
SELECT last_value, is_called FROM s;
SELECT nextval('s');
SELECT last_value, is_called FROM s;
-- A DROP that is rolled back skips no values.
BEGIN;
DROP SEQUENCE s;
ROLLBACK;
SELECT nextval('s');
-- A batch can wrap around many times, in either direction.
CREATE SEQUENCE up MINVALUE 1 MAXVALUE 10 START 5 INCREMENT 3 CYCLE;
CREATE SEQUENCE down MINVALUE -4 MAXVALUE 3 START 0 INCREMENT -2 CYCLE;
SELECT nextval('up'), nextval('down') FROM generate_series(1, 8);
SELECT sum(nextval('up')), sum(nextval('down')) FROM generate_series(1, 2001);
SELECT nextval('up'), nextval('down');
-- Only a call that is evaluated fails at the limit.
CREATE SEQUENCE short START 9223372036854775806;
SELECT count(nextval('short')) FROM generate_series(1, 3);
SELECT last_value FROM short;
SELECT coalesce(g, nextval('short')) FROM generate_series(1, 2) g;
SELECT setval('short', 1), nextval('short');
-- A cursor can name its sequence by an expression.
CREATE TABLE t (id serial);
BEGIN;
DECLARE c CURSOR FOR SELECT nextval(pg_get_serial_sequence('t', 'id')) FROM generate_series(1, 2);
FETCH ALL FROM c;
COMMIT;
