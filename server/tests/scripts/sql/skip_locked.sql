-- NOWAIT and SKIP LOCKED.
CREATE TABLE jobs (id int PRIMARY KEY, state text NOT NULL, priority int NOT NULL);
CREATE INDEX ON jobs (state, priority);
INSERT INTO jobs SELECT g, 'new', g % 3 FROM generate_series(1, 9) g;
CREATE TABLE queues (name text PRIMARY KEY, first int);
INSERT INTO queues VALUES ('a', 1), ('b', 5);
--! session one
BEGIN;
SELECT id FROM jobs ORDER BY id LIMIT 2 FOR UPDATE SKIP LOCKED;
--! session two
BEGIN;
SELECT id FROM jobs ORDER BY id LIMIT 2 FOR UPDATE SKIP LOCKED;
SELECT id FROM jobs WHERE state = 'new' ORDER BY priority, id LIMIT 1 FOR UPDATE SKIP LOCKED;
SELECT * FROM jobs ORDER BY id LIMIT 1 FOR UPDATE NOWAIT;
ROLLBACK;
BEGIN;
UPDATE jobs SET state = 'two' WHERE id = (SELECT id FROM jobs ORDER BY priority DESC, id LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING *;
DELETE FROM jobs WHERE id IN (SELECT id FROM jobs WHERE priority = 0 ORDER BY id LIMIT 1 OFFSET 1 FOR NO KEY UPDATE SKIP LOCKED) RETURNING id;
SELECT q.name, j.id FROM queues q JOIN jobs j ON j.id = q.first ORDER BY q.name FOR UPDATE OF j SKIP LOCKED;
SELECT q.name, j.id FROM queues q JOIN jobs j ON j.id = q.first ORDER BY q.name FOR UPDATE OF q NOWAIT;
SELECT count(*) FROM (SELECT 1 FROM jobs FOR KEY SHARE SKIP LOCKED) s;
SELECT count(*) FROM (SELECT 1 FROM jobs FOR SHARE SKIP LOCKED) s;
--! session one
-- Rows that other sessions have locked or changed are skipped. This session's own locks are not.
SELECT id, state FROM jobs ORDER BY id FOR UPDATE SKIP LOCKED;
SELECT id FROM jobs WHERE id = 3 FOR UPDATE SKIP LOCKED;
SELECT id FROM jobs WHERE id = 6 FOR KEY SHARE NOWAIT;
ROLLBACK;
--! session two
COMMIT;
--! session one
SELECT * FROM jobs ORDER BY id FOR UPDATE SKIP LOCKED;
PREPARE take(int) AS SELECT id FROM jobs WHERE state = 'new' ORDER BY id LIMIT $1 FOR UPDATE SKIP LOCKED;
BEGIN;
EXECUTE take(2);
--! session two
PREPARE take(int) AS SELECT id FROM jobs WHERE state = 'new' ORDER BY id LIMIT $1 FOR UPDATE SKIP LOCKED;
EXECUTE take(2);
EXECUTE take(0);
EXECUTE take(-1);
SELECT id FROM jobs ORDER BY id FETCH FIRST 1 ROW WITH TIES FOR UPDATE SKIP LOCKED;
--! session one
COMMIT;
-- ROLLBACK TO releases the locks.
BEGIN;
SELECT id FROM jobs WHERE id = 1 FOR KEY SHARE;
SAVEPOINT s;
SELECT id FROM jobs WHERE id = 1 FOR UPDATE SKIP LOCKED;
--! session two
SELECT id FROM jobs WHERE id = 1 FOR NO KEY UPDATE SKIP LOCKED;
--! session one
ROLLBACK TO s;
--! session two
SELECT id FROM jobs WHERE id = 1 FOR NO KEY UPDATE SKIP LOCKED;
SELECT id FROM jobs WHERE id = 1 FOR UPDATE SKIP LOCKED;
--! session one
COMMIT;
--! session one
-- ON CONFLICT DO NOTHING does not lock the conflicting row.
BEGIN;
INSERT INTO queues VALUES ('a', 9), ('c', 9) ON CONFLICT DO NOTHING;
--! session two
SELECT * FROM queues WHERE name = 'a' FOR UPDATE NOWAIT;
UPDATE queues SET first = 2 WHERE name = 'a';
--! session one
INSERT INTO queues VALUES ('a', 9) ON CONFLICT (name) DO NOTHING;
COMMIT;
SELECT * FROM queues ORDER BY name;
