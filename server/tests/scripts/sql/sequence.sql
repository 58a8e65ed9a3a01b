-- ALTER SEQUENCE and the effect of a rollback.
CREATE SEQUENCE q;
SELECT nextval('q'), nextval('q');
ALTER SEQUENCE q INCREMENT 10;
SELECT nextval('q'), nextval('q');
ALTER SEQUENCE q RESTART;
SELECT nextval('q');
ALTER SEQUENCE q RESTART WITH 30 INCREMENT BY 1;
SELECT nextval('q');
BEGIN;
ALTER SEQUENCE q RESTART WITH 500;
SELECT nextval('q'), currval('q');
SELECT setval('q', 700);
SELECT nextval('q');
ALTER SEQUENCE q RESTART 5;
SELECT nextval('q');
ROLLBACK;
SELECT nextval('q');
BEGIN;
CREATE SEQUENCE new START 3;
SELECT setval('new', 9), nextval('new');
SELECT nextval('new');
COMMIT;
SELECT nextval('new');
ALTER SEQUENCE new MINVALUE 100;
ALTER SEQUENCE new MAXVALUE 5;
ALTER SEQUENCE new START 1 MINVALUE 1 MAXVALUE 5;
ALTER SEQUENCE new MAXVALUE 14 CYCLE CACHE 7 START 2;
SELECT nextval('new'), nextval('new'), nextval('new');
--! single-node: only sessions on a node without the lease cache values
--! differs: values in a session's cache count as used
SELECT * FROM pg_sequences ORDER BY sequencename;
SELECT seqtypid::regtype, seqstart, seqincrement, seqmax, seqmin, seqcache, seqcycle FROM pg_sequence
WHERE seqrelid = 'new'::regclass;
ALTER SEQUENCE new AS smallint NO MAXVALUE NO CYCLE;
ALTER SEQUENCE new AS int;
SELECT data_type, max_value, cycle FROM pg_sequences WHERE sequencename = 'new';
ALTER SEQUENCE new RESTART 0;
ALTER SEQUENCE new MAXVALUE 3000000000;
ALTER SEQUENCE new AS text;
ALTER SEQUENCE new INCREMENT 0;
ALTER SEQUENCE new CACHE 0;
ALTER SEQUENCE new INCREMENT 1 INCREMENT 2;
ALTER SEQUENCE new;
ALTER SEQUENCE nosuch RESTART;
ALTER SEQUENCE IF EXISTS nosuch RESTART;
-- Tables and their sequences.
CREATE TABLE t (id serial PRIMARY KEY, v text);
INSERT INTO t (v) VALUES ('a'), ('b');
ALTER SEQUENCE t RESTART;
ALTER SEQUENCE t_id_seq RENAME TO "order";
INSERT INTO t (v) VALUES ('c') RETURNING id;
SELECT pg_get_serial_sequence('t', 'id');
ALTER SEQUENCE "order" RENAME TO t;
ALTER SEQUENCE "order" RENAME TO numbers;
ALTER SEQUENCE numbers OWNER TO postgres;
ALTER SEQUENCE numbers OWNER TO nobody;
BEGIN;
TRUNCATE t RESTART IDENTITY;
INSERT INTO t (v) VALUES ('d') RETURNING id;
ROLLBACK;
INSERT INTO t (v) VALUES ('e') RETURNING id;
TRUNCATE t RESTART IDENTITY;
INSERT INTO t (v) VALUES ('f'), ('g') RETURNING id;
TRUNCATE t;
INSERT INTO t (v) VALUES ('h') RETURNING id;
ALTER SEQUENCE new OWNED BY t.v;
ALTER SEQUENCE new OWNED BY t.nosuch;
ALTER SEQUENCE q OWNED BY NONE;
DROP TABLE t;
SELECT sequencename FROM pg_sequences;
SELECT nextval('numbers');
BEGIN READ ONLY;
SELECT nextval('q');
ROLLBACK;
BEGIN READ ONLY;
SELECT setval('q', 9);
ROLLBACK;
DROP SEQUENCE q;
-- A failed transaction does not block other sessions' use of a sequence.
CREATE SEQUENCE left_alone;
SELECT nextval('left_alone');
--! session another
BEGIN;
ALTER SEQUENCE left_alone RESTART WITH 100;
SELECT 1 / 0;
--! session main
SELECT nextval('left_alone');
--! session another
ROLLBACK;
--! session main
DROP SEQUENCE left_alone;
-- Reading a sequence as a table, as pg_dump does.
CREATE SEQUENCE seen START 5;
SELECT last_value, is_called FROM seen;
SELECT nextval('seen'), nextval('seen');
SELECT last_value, is_called FROM public.seen;
SELECT s.is_called, c.relname FROM seen s JOIN pg_class c ON c.relname = 'seen';
SELECT acldefault('r', 10), acldefault('n', 10), acldefault('c', 10), acldefault('f', 10);
SELECT typname[0], typname[0] = '_' AS is_array FROM pg_type WHERE typname IN ('int4', '_int4') ORDER BY typname;
