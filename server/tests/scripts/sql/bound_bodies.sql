-- RETURN bodies, BEGIN ATOMIC bodies and rules are bound at creation.
CREATE TYPE mood AS ENUM ('calm', 'wild');
CREATE TABLE t (id int PRIMARY KEY, note text, a int[], b bigint, m mood);
CREATE TABLE log (id int, note text);
CREATE VIEW small AS SELECT id, note FROM t WHERE id < 100;
CREATE UNIQUE INDEX ON t (lower(note)) WHERE b > 100;
CREATE SEQUENCE counter;
CREATE FUNCTION loud(s text) RETURNS text IMMUTABLE RETURN upper(s);
CREATE FUNCTION work(x int, y text) RETURNS bigint BEGIN ATOMIC DELETE FROM log; INSERT INTO t VALUES (x, loud(y), NULL, nextval('counter'), 'calm') ON CONFLICT (id) DO UPDATE SET note = excluded.note || y WHERE t.id > 0 RETURNING id, note; INSERT INTO log VALUES (1, 'a'), (2, DEFAULT); INSERT INTO t AS z (id, a[1]) SELECT id + 10, 2 FROM log ON CONFLICT ON CONSTRAINT t_pkey DO NOTHING; WITH d AS (DELETE FROM log WHERE id = x RETURNING *) UPDATE t q SET (note, b) = (SELECT d.note, 7), a[2] = 3 FROM d WHERE d.id + 10 = q.id; MERGE INTO t USING log ON t.id = log.id WHEN MATCHED AND log.note = 'x' THEN UPDATE SET note = log.note WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (log.id); INSERT INTO log DEFAULT VALUES; SELECT count(*) FROM t WHERE id >= x; END;
CREATE PROCEDURE more(x int) BEGIN /* comment */ ATOMIC INSERT INTO small VALUES (x, 'v') ON CONFLICT (id) DO UPDATE SET note = small.note || excluded.note; INSERT INTO t (id, note, b) VALUES (x + 1, 'w', 200) ON CONFLICT (lower(note)) WHERE b > 100 DO NOTHING; DELETE FROM small USING log WHERE log.id = small.id; END;
CREATE FUNCTION highest(x int) RETURNS int RETURN x + (SELECT max(id) FROM t WHERE id > highest.x) + CASE WHEN $1 > 0 THEN 1 END;
CREATE FUNCTION whole() RETURNS json RETURN (SELECT to_json(log) FROM log WHERE id = 2);
SELECT work(1, 'one');
CALL more(50);
SELECT highest(1), whole();
SELECT * FROM t ORDER BY 1;
SELECT pg_get_functiondef('work'::regproc);
-- Dependencies.
SELECT refobjid::regclass::text, refobjsubid FROM pg_depend WHERE objid = 'highest'::regproc AND refclassid = 'pg_class'::regclass AND refobjsubid > 0;
DROP TABLE log;
DROP FUNCTION loud;
DROP SEQUENCE counter;
ALTER TABLE t DROP a;
ALTER TABLE t DROP CONSTRAINT t_pkey;
ALTER TABLE t ALTER a TYPE bigint[];
-- Renames and new columns do not change a body.
ALTER TABLE t RENAME TO u;
ALTER TABLE u RENAME note TO remark;
ALTER TABLE u RENAME id TO note;
ALTER TABLE u ADD x int;
ALTER TABLE log ADD x int;
ALTER VIEW small RENAME note TO comment;
ALTER TYPE mood RENAME VALUE 'calm' TO 'quiet';
ALTER SEQUENCE counter RENAME TO ticker;
ALTER FUNCTION loud RENAME TO shout;
ALTER FUNCTION highest RENAME TO top;
SET search_path = '';
SELECT public.work(1, 'two');
CALL public.more(50);
SELECT public.top(1), public.whole();
SELECT pg_get_function_sqlbody(oid) FROM pg_proc WHERE proname IN ('work', 'more', 'top') ORDER BY proname;
RESET search_path;
SELECT * FROM u ORDER BY 1;
BEGIN;
ALTER TABLE u RENAME CONSTRAINT t_pkey TO u_pkey;
ROLLBACK;
DROP TABLE log CASCADE;
-- Arguments.
CREATE TABLE pair (l int, r text);
CREATE FUNCTION spread(p pair, a int[]) RETURNS TABLE (l int, r text, first int) BEGIN ATOMIC SELECT p.*, a[1] + p.l; END;
SELECT * FROM spread(ROW(1, 'a'), '{5}');
ALTER TABLE pair DROP r;
BEGIN;
ALTER TABLE pair RENAME l TO k;
ROLLBACK;
CREATE FUNCTION out_first(OUT result int, x int) BEGIN ATOMIC RETURN $1 + 2; END;
CREATE FUNCTION parsed(j json) RETURNS int RETURN (SELECT l FROM json_populate_record(NULL::pair, j));
SELECT out_first(2), parsed('{"l": 3}');
-- Errors are reported at creation, whatever check_function_bodies says.
SET check_function_bodies = off;
CREATE FUNCTION bad() RETURNS int RETURN (SELECT 1 FROM missing);
CREATE FUNCTION bad() RETURNS int BEGIN ATOMIC SELECT 1; SELECT bad(); END;
CREATE FUNCTION bad() RETURNS int RETURN $1;
CREATE FUNCTION bad(anyelement) RETURNS int RETURN 1;
CREATE FUNCTION bad() RETURNS void BEGIN ATOMIC CREATE TABLE x (); END;
-- An arbiter index may be created later.
CREATE PROCEDURE upsert() BEGIN ATOMIC INSERT INTO pair VALUES (1) ON CONFLICT (l) DO NOTHING; END;
RESET check_function_bodies;
CREATE FUNCTION bad() RETURNS int RETURN now();
-- Recursion needs an existing definition.
CREATE FUNCTION fact(n int) RETURNS int RETURN 1;
CREATE OR REPLACE FUNCTION fact(n int) RETURNS int RETURN CASE WHEN n < 2 THEN 1 ELSE n * fact(n - 1) END;
SELECT fact(5);
DROP FUNCTION fact;
-- A function is dropped with the temporary table that it reads.
CREATE TEMP TABLE scratch AS SELECT 1 AS n;
CREATE FUNCTION scratched() RETURNS int RETURN (SELECT n FROM scratch);
SELECT scratched();
DISCARD TEMP;
SELECT scratched();
-- Constants within a row constructor are bound too.
CREATE TYPE tagged AS (m mood, r regclass);
CREATE FUNCTION tag() RETURNS tagged RETURN ROW('wild', 'pair')::tagged;
CREATE VIEW tags AS SELECT ROW('wild', 'pair')::tagged AS tag;
ALTER TYPE mood RENAME VALUE 'wild' TO 'loud';
ALTER TABLE pair RENAME TO couple;
SELECT tag()::text, tag::text FROM tags;
-- Rules.
CREATE TABLE history (l int, r text);
CREATE TABLE item (l int, r text);
CREATE RULE added AS ON INSERT TO item WHERE l > 5 DO INSTEAD INSERT INTO history SELECT new.*;
CREATE RULE changed AS ON UPDATE TO item WHERE new.l > old.l DO ALSO (INSERT INTO history VALUES (new.l, shout(old.r)); UPDATE history SET r = history.r || '!' WHERE history.l = new.l);
ALTER TABLE item RENAME l TO k;
ALTER TABLE item ADD l int;
ALTER TABLE history RENAME r TO s;
ALTER TABLE history RENAME TO archive;
INSERT INTO item VALUES (1, 'a'), (9, 'b');
UPDATE item SET k = 2;
SELECT * FROM archive ORDER BY 1;
SELECT pg_get_ruledef(oid), pg_get_ruledef(oid, true) FROM pg_rewrite WHERE ev_class = 'item'::regclass ORDER BY rulename;
