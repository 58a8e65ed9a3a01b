-- WHERE CURRENT OF.
CREATE TABLE t (id int PRIMARY KEY, v text);
CREATE TABLE u (a int, b int);
INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, 'c'), (4, 'd');
INSERT INTO u VALUES (1, 1), (1, 1), (2, 2);
BEGIN;
DECLARE c CURSOR FOR SELECT v FROM t ORDER BY id;
FETCH 2 FROM c;
UPDATE t SET v = v || '!' WHERE CURRENT OF c;
UPDATE t SET v = v || '?' WHERE CURRENT OF c RETURNING *;
FETCH c;
DELETE FROM t WHERE CURRENT OF c RETURNING id;
DELETE FROM t WHERE CURRENT OF c;
FETCH ALL FROM c;
SAVEPOINT s;
UPDATE t SET v = 'x' WHERE CURRENT OF c;
ROLLBACK TO s;
UPDATE u SET b = 0 WHERE CURRENT OF c;
ROLLBACK TO s;
SELECT * FROM t ORDER BY id;
-- A table without a key.
DECLARE d CURSOR FOR SELECT a FROM u WHERE a = 1 FOR UPDATE;
SAVEPOINT s;
DELETE FROM u WHERE CURRENT OF d;
ROLLBACK TO s;
FETCH d;
UPDATE u SET b = 7 WHERE CURRENT OF d;
DELETE FROM t WHERE CURRENT OF d;
ROLLBACK TO s;
DELETE FROM t WHERE CURRENT OF nosuch;
ROLLBACK TO s;
SELECT * FROM u ORDER BY a, b;
DECLARE e CURSOR FOR SELECT DISTINCT a FROM u ORDER BY a;
FETCH e;
DELETE FROM u WHERE CURRENT OF e;
COMMIT;
-- In PL/pgSQL.
CREATE FUNCTION mark() RETURNS int LANGUAGE plpgsql AS $$
DECLARE
  c CURSOR FOR SELECT * FROM t ORDER BY id FOR UPDATE; --
  r refcursor; --
  n int := 0; --
  x int; --
BEGIN
  FOR one IN c LOOP
    n := n + 1; --
    UPDATE t SET v = one.v || n WHERE CURRENT OF c; --
  END LOOP; --
  OPEN r FOR SELECT id FROM t ORDER BY id DESC; --
  FETCH r INTO x; --
  DELETE FROM t WHERE CURRENT OF r; --
  CLOSE r; --
  RETURN n; --
END $$;
SELECT mark();
SELECT * FROM t ORDER BY id;
CREATE VIEW w AS SELECT * FROM t;
BEGIN;
DECLARE c CURSOR FOR SELECT v FROM t ORDER BY id;
FETCH c;
UPDATE w SET v = '' WHERE CURRENT OF c;
ROLLBACK;
-- An inheritance parent.
CREATE TABLE below () INHERITS (u);
INSERT INTO below VALUES (1, 70), (5, 80);
BEGIN;
DECLARE f CURSOR FOR SELECT a FROM u ORDER BY b DESC FOR UPDATE;
FETCH f;
UPDATE u SET b = b + 1 WHERE CURRENT OF f RETURNING tableoid::regclass, *;
FETCH f;
DELETE FROM u WHERE CURRENT OF f RETURNING *;
SELECT tableoid::regclass, * FROM u ORDER BY b;
ROLLBACK;
-- A partitioned table.
CREATE TABLE parts (a int, b text) PARTITION BY LIST (a);
CREATE TABLE parts_1 PARTITION OF parts FOR VALUES IN (1);
CREATE TABLE parts_2 PARTITION OF parts FOR VALUES IN (2);
INSERT INTO parts VALUES (1, 'x'), (2, 'y'), (2, 'z');
BEGIN;
DECLARE p CURSOR FOR SELECT b FROM parts ORDER BY b FOR UPDATE;
MOVE p;
FETCH p;
UPDATE parts SET b = b || '!' WHERE CURRENT OF p RETURNING *;
FETCH p;
DELETE FROM parts WHERE CURRENT OF p RETURNING *;
COMMIT;
SELECT * FROM parts ORDER BY a, b;
-- A cursor follows its row through changes of the key, and ignores a row that takes the old key.
SET default_transaction_isolation = 'read committed';
CREATE TABLE seat (id int PRIMARY KEY, guest text);
CREATE TABLE split_seat (guest text, id int PRIMARY KEY) PARTITION BY RANGE (id);
CREATE TABLE front_seat (id int PRIMARY KEY, guest text);
ALTER TABLE split_seat ATTACH PARTITION front_seat FOR VALUES FROM (0) TO (100);
CREATE TABLE back_seat PARTITION OF split_seat DEFAULT;
CREATE TABLE base_seat (id int PRIMARY KEY, guest text);
CREATE TABLE extra_seat () INHERITS (base_seat);
INSERT INTO seat (id, guest) VALUES (1, 'ann'), (2, 'bob'), (3, 'cy');
BEGIN;
DECLARE c CURSOR FOR SELECT guest FROM seat;
FETCH c;
UPDATE seat SET id = 11 WHERE CURRENT OF c;
UPDATE seat SET id = 1 WHERE id = 2;
SAVEPOINT s;
UPDATE seat SET id = 12 WHERE CURRENT OF c RETURNING *;
ROLLBACK TO s;
UPDATE seat SET id = id + 100 WHERE CURRENT OF c RETURNING *;
DELETE FROM seat WHERE CURRENT OF c RETURNING *;
FETCH c;
DELETE FROM seat WHERE CURRENT OF c RETURNING *;
INSERT INTO seat (id, guest) VALUES (1, 'dee');
DELETE FROM seat WHERE CURRENT OF c RETURNING *;
FETCH c;
--! concurrent: UPDATE seat SET id = 30 WHERE id = 3; INSERT INTO seat (id, guest) VALUES (3, 'eve')
UPDATE seat SET guest = upper(guest) WHERE CURRENT OF c RETURNING *;
UPDATE seat SET id = id + 1 WHERE CURRENT OF c RETURNING *;
COMMIT;
INSERT INTO split_seat (id, guest) VALUES (1, 'ann'), (2, 'bob'), (3, 'cy');
BEGIN;
DECLARE c CURSOR FOR SELECT guest FROM split_seat;
FETCH c;
UPDATE split_seat SET id = 11 WHERE CURRENT OF c;
UPDATE split_seat SET id = 1 WHERE id = 2;
SAVEPOINT s;
UPDATE split_seat SET id = 12 WHERE CURRENT OF c RETURNING *;
ROLLBACK TO s;
UPDATE split_seat SET id = id + 100 WHERE CURRENT OF c RETURNING *;
DELETE FROM split_seat WHERE CURRENT OF c RETURNING *;
FETCH c;
DELETE FROM split_seat WHERE CURRENT OF c RETURNING *;
INSERT INTO split_seat (id, guest) VALUES (1, 'dee');
DELETE FROM split_seat WHERE CURRENT OF c RETURNING *;
FETCH c;
--! concurrent: UPDATE split_seat SET id = 30 WHERE id = 3; INSERT INTO split_seat (id, guest) VALUES (3, 'eve')
UPDATE split_seat SET guest = upper(guest) WHERE CURRENT OF c RETURNING *;
UPDATE split_seat SET id = id + 1 WHERE CURRENT OF c RETURNING *;
COMMIT;
INSERT INTO base_seat (id, guest) VALUES (1, 'ann'), (2, 'bob'), (3, 'cy');
BEGIN;
DECLARE c CURSOR FOR SELECT guest FROM base_seat;
FETCH c;
UPDATE base_seat SET id = 11 WHERE CURRENT OF c;
UPDATE base_seat SET id = 1 WHERE id = 2;
SAVEPOINT s;
UPDATE base_seat SET id = 12 WHERE CURRENT OF c RETURNING *;
ROLLBACK TO s;
UPDATE base_seat SET id = id + 100 WHERE CURRENT OF c RETURNING *;
DELETE FROM base_seat WHERE CURRENT OF c RETURNING *;
FETCH c;
DELETE FROM base_seat WHERE CURRENT OF c RETURNING *;
INSERT INTO base_seat (id, guest) VALUES (1, 'dee');
DELETE FROM base_seat WHERE CURRENT OF c RETURNING *;
FETCH c;
--! concurrent: UPDATE base_seat SET id = 30 WHERE id = 3; INSERT INTO base_seat (id, guest) VALUES (3, 'eve')
UPDATE base_seat SET guest = upper(guest) WHERE CURRENT OF c RETURNING *;
UPDATE base_seat SET id = id + 1 WHERE CURRENT OF c RETURNING *;
COMMIT;
DO $$ DECLARE c CURSOR FOR SELECT * FROM seat FOR UPDATE; BEGIN FOR r IN c LOOP --
    UPDATE seat SET id = -id WHERE CURRENT OF c; UPDATE seat SET guest = guest || '!' WHERE CURRENT OF c; END LOOP; END $$;
SELECT * FROM seat ORDER BY id;
DO $$ DECLARE c CURSOR FOR SELECT * FROM seat WHERE id = -3; BEGIN FOR r IN c LOOP --
    DELETE FROM seat WHERE CURRENT OF c; END LOOP; END $$;
SELECT * FROM seat ORDER BY id;
