-- Deferrable unique and exclusion constraints, checked at the end of the statement or transaction.
CREATE TABLE t (a int UNIQUE DEFERRABLE, b int, CONSTRAINT t_b UNIQUE (b) DEFERRABLE INITIALLY DEFERRED);
INSERT INTO t VALUES (1, 1), (2, 2), (3, 3);
UPDATE t SET a = a + 1;
SELECT * FROM t ORDER BY a;
INSERT INTO t VALUES (2, 9);
UPDATE t SET a = 2 WHERE b = 2;
INSERT INTO t VALUES (NULL, NULL), (NULL, NULL);
BEGIN;
INSERT INTO t VALUES (9, 1);
SELECT count(*) FROM t WHERE b = 1;
COMMIT;
BEGIN;
INSERT INTO t VALUES (9, 1);
DELETE FROM t WHERE a = 9;
COMMIT;
BEGIN;
INSERT INTO t VALUES (9, 1);
SET CONSTRAINTS t_b IMMEDIATE;
ROLLBACK;
BEGIN;
SET CONSTRAINTS ALL DEFERRED;
INSERT INTO t VALUES (2, 10);
UPDATE t SET a = 20 WHERE b = 10;
COMMIT;
BEGIN;
SET CONSTRAINTS t_a_key DEFERRED;
SAVEPOINT s;
INSERT INTO t VALUES (2, 11);
ROLLBACK TO s;
INSERT INTO t VALUES (21, 11);
COMMIT;
BEGIN;
SET CONSTRAINTS t_a_key DEFERRED;
INSERT INTO t VALUES (2, 12);
COMMIT;
INSERT INTO t SELECT i, i FROM generate_series(100, 1500) AS g(i);
INSERT INTO t SELECT i, i FROM generate_series(1500, 2600) AS g(i);
UPDATE t SET a = a + 1, b = b - 1 WHERE a >= 100;
--! simple
COPY t FROM STDIN;
5000	5000
5001	5000
\.
INSERT INTO t VALUES (2, 12) ON CONFLICT DO NOTHING;
INSERT INTO t VALUES (2, 12) ON CONFLICT (a) DO NOTHING;
INSERT INTO t VALUES (2, 12) ON CONFLICT ON CONSTRAINT t_a_key DO NOTHING;
CREATE TABLE r (a int REFERENCES t (a));
-- Primary keys.
CREATE TABLE p (id int PRIMARY KEY DEFERRABLE INITIALLY DEFERRED, v int);
CREATE TABLE r (a int REFERENCES p);
INSERT INTO p VALUES (1, 1), (2, 2);
--! simple
INSERT INTO p VALUES (1, 3);
INSERT INTO p VALUES (NULL, 3);
UPDATE p SET id = id + 1;
SELECT v FROM p WHERE id = 3;
SELECT conname, contype, condeferrable, condeferred, pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid IN ('t'::regclass, 'p'::regclass) ORDER BY 1;
SELECT indexrelid::regclass, indisunique, indisprimary, indisexclusion, indimmediate FROM pg_index WHERE indrelid IN ('t'::regclass, 'p'::regclass) ORDER BY indexrelid::regclass::text;
SELECT indexdef FROM pg_indexes WHERE tablename IN ('t', 'p') ORDER BY indexname;
SELECT constraint_name, constraint_type, is_deferrable::text, initially_deferred::text FROM information_schema.table_constraints WHERE table_name IN ('t', 'p') AND constraint_type <> 'CHECK' ORDER BY 1;
ALTER TABLE p DROP CONSTRAINT p_pkey;
INSERT INTO p VALUES (3, 4);
ALTER TABLE p ADD PRIMARY KEY (id) DEFERRABLE;
DELETE FROM p WHERE v = 4;
ALTER TABLE p ADD PRIMARY KEY (id) DEFERRABLE;
INSERT INTO p VALUES (3, 4);
ALTER TABLE p ALTER id DROP NOT NULL;
ALTER TABLE p ADD PRIMARY KEY (v);
CREATE UNIQUE INDEX p_v ON p (v);
ALTER TABLE p ADD CONSTRAINT p_v UNIQUE USING INDEX p_v DEFERRABLE;
UPDATE p SET v = v + 1;
SELECT * FROM p ORDER BY id;
ALTER TABLE p REPLICA IDENTITY USING INDEX p_v;
-- Exclusion constraints.
CREATE TABLE x (a int, b int, EXCLUDE (a WITH =));
INSERT INTO x VALUES (1, 1), (2, 2);
INSERT INTO x VALUES (1, 3);
INSERT INTO x VALUES (NULL, 3), (NULL, 4);
INSERT INTO x VALUES (1, 3) ON CONFLICT (a) DO NOTHING;
INSERT INTO x VALUES (1, 3) ON CONFLICT DO NOTHING;
INSERT INTO x VALUES (1, 3) ON CONFLICT ON CONSTRAINT x_a_excl DO UPDATE SET b = 1;
CREATE TABLE y (a int, b int, EXCLUDE (a WITH =, (b + 1) WITH =) WHERE (a > 0) DEFERRABLE INITIALLY DEFERRED);
--! simple
INSERT INTO y VALUES (1, 1), (1, 1);
INSERT INTO y VALUES (0, 1), (0, 1);
BEGIN;
INSERT INTO y VALUES (1, 1), (1, 1);
UPDATE y SET a = -1 WHERE a = 1;
COMMIT;
SELECT conname, contype, condeferrable, condeferred, pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid IN ('x'::regclass, 'y'::regclass) ORDER BY 1;
SELECT indexrelid::regclass, indisunique, indisprimary, indisexclusion, indimmediate FROM pg_index WHERE indrelid IN ('x'::regclass, 'y'::regclass) ORDER BY indexrelid::regclass::text;
SELECT indexdef FROM pg_indexes WHERE tablename IN ('x', 'y') ORDER BY indexname;
INSERT INTO x VALUES (50, 3);
ALTER TABLE x ADD EXCLUDE (b WITH =);
DELETE FROM x WHERE a = 50;
ALTER TABLE x ADD EXCLUDE (b WITH =);
INSERT INTO x VALUES (51, 2);
ALTER TABLE x DROP CONSTRAINT x_b_excl;
INSERT INTO x VALUES (51, 2);
DROP INDEX x_a_excl;
--! differs: the error is different
CREATE TABLE z (a int, EXCLUDE (a WITH <>));
CREATE TABLE z (a int EXCLUDE (a WITH =));
-- Overlapping values.
CREATE TABLE b (id int PRIMARY KEY, during int4range, EXCLUDE USING gist (during WITH &&));
INSERT INTO b VALUES (1, '[1,5)'), (2, '[5,7)'), (3, NULL), (4, NULL);
INSERT INTO b VALUES (5, '[4,6)');
INSERT INTO b VALUES (5, '[7,9)');
UPDATE b SET during = '[6,8)' WHERE id = 1;
UPDATE b SET during = '[0,2)' WHERE id = 1;
SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'b'::regclass AND contype = 'x';
ALTER TABLE b DROP CONSTRAINT b_during_excl;
INSERT INTO b VALUES (6, '[8,10)');
--! differs: the message is different
ALTER TABLE b ADD EXCLUDE USING gist (during WITH &&);
DELETE FROM b WHERE id = 6;
ALTER TABLE b ADD EXCLUDE USING gist (during WITH &&);
INSERT INTO b VALUES (6, '[8,10)');
--! differs: the error reports the missing operator
CREATE TABLE z (a int, EXCLUDE USING gist (a WITH &&));
--! cairn: PostgreSQL needs an extension for it
CREATE TABLE room (name text, during tsrange, EXCLUDE USING gist (name WITH =, during WITH &&) WHERE (name <> 'hall'));
--! cairn: PostgreSQL needs an extension for it
INSERT INTO room VALUES ('a', '[2024-01-01, 2024-01-03)'), ('b', '[2024-01-01, 2024-01-03)'), ('hall', '[2024-01-01, 2024-01-03)'), ('hall', '[2024-01-01, 2024-01-03)');
--! cairn: PostgreSQL needs an extension for it
INSERT INTO room VALUES ('a', '[2024-01-02, 2024-01-04)');
--! cairn: PostgreSQL needs an extension for it
INSERT INTO room VALUES ('a', '[2024-01-03, 2024-01-04)');
-- Two sessions insert the same key.
--! session one
BEGIN;
INSERT INTO t VALUES (9000, 9000);
--! session two
BEGIN;
INSERT INTO t VALUES (9001, 9000);
--! session one
COMMIT;
--! session two
COMMIT;
SELECT * FROM t WHERE b = 9000;
--! session one
-- A column may be named "exclude".
CREATE TABLE named (id int, exclude int DEFAULT 3);
CREATE TABLE z (a int[], EXCLUDE USING gin (a WITH =));
--! differs: the error gives a different reason
CREATE TABLE z (a tsvector, EXCLUDE USING gist (a WITH =));
