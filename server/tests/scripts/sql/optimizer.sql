-- Rewrites must not change side effects, raise new errors or reveal hidden rows.
CREATE TABLE k (id int PRIMARY KEY, g int, note text);
INSERT INTO k SELECT i, i % 100, CASE WHEN i % 100 = 99 THEN 'none' ELSE i::text END FROM generate_series(1, 500) i;
ANALYZE k;

-- The select list is evaluated only for the rows up to the limit.
CREATE SEQUENCE s;
SELECT (SELECT nextval('s') + id) FROM k ORDER BY id LIMIT 1;
SELECT id, (SELECT nextval('s') + count(*) FROM k i WHERE i.g = k.id) FROM k ORDER BY g DESC, id LIMIT 2;
SELECT id, (SELECT nextval('s') + count(*) FROM k i WHERE i.g = k.id) FROM k ORDER BY g DESC, id LIMIT 2 OFFSET 3;
SELECT currval('s');
SELECT * FROM (SELECT id, g, nextval('s') FROM k) q ORDER BY g, id LIMIT 1;
SELECT currval('s');
SELECT id, (SELECT count(*) FROM k i WHERE i.g = k.id) AS n FROM k ORDER BY n, id LIMIT 2;

-- A subquery is not evaluated for keys that no outer row has.
SELECT sum((SELECT sum(note::int) FROM k i WHERE i.g = k.id)) FROM k WHERE id < 90;
SELECT sum((SELECT count(*) FROM k i WHERE i.g = k.id AND note::int > 5)) FROM k WHERE id < 90;
SELECT sum(CASE WHEN id < 90 THEN (SELECT 10 / count(*) FROM k i WHERE i.g = k.id) END) FROM k;
SELECT sum((SELECT count(*) + 1 FROM k i WHERE i.g = k.id)), count((SELECT max(id) FROM k i WHERE i.g = k.id)) FROM k;

-- These keys do not make a join removable.
CREATE TABLE u (a int, b int UNIQUE DEFERRABLE INITIALLY DEFERRED, c bigint UNIQUE, d text UNIQUE, e int UNIQUE);
CREATE UNIQUE INDEX ON u (a) WHERE a > 1;
BEGIN;
INSERT INTO u VALUES (1, 1, 9007199254740992, '1', NULL), (1, 1, 9007199254740993, '1 ', NULL);
SELECT count(*) FROM k LEFT JOIN u ON u.a = k.id;
SELECT count(*) FROM k LEFT JOIN u ON u.b = k.id;
SELECT count(*) FROM k LEFT JOIN u ON u.c = k.id * 9007199254740992::float8;
SELECT count(*) FROM k LEFT JOIN u ON u.d::bpchar = k.note::bpchar;
SELECT count(DISTINCT d::bpchar) FROM u;
SELECT c FROM u ORDER BY d::bpchar, c DESC;
SELECT c FROM u ORDER BY e, c DESC;
SELECT count(*) FROM k WHERE id NOT IN (SELECT e FROM u);
ROLLBACK;

-- Groups of a sorted input can span batches.
CREATE TABLE runs (id int PRIMARY KEY, g int, v int);
CREATE INDEX ON runs (g, v);
INSERT INTO runs SELECT i, CASE WHEN i < 1500 THEN 1 WHEN i < 2900 THEN i / 2 END, i % 7 FROM generate_series(1, 3000) i;
ANALYZE runs;
SELECT g, count(*), array_agg(DISTINCT v), md5(string_agg(id::text, '' ORDER BY id)) FROM runs GROUP BY g ORDER BY g LIMIT 3;
SELECT g, count(*), percentile_disc(0.5) WITHIN GROUP (ORDER BY id) FROM runs GROUP BY g ORDER BY g DESC LIMIT 3;

-- Each condition below fails if it sees the hidden row.
CREATE TABLE secrets (id int PRIMARY KEY, amount bigint, note text);
INSERT INTO secrets SELECT i, i, i FROM generate_series(1, 1000) i;
UPDATE secrets SET amount = 1e12, note = 'hidden' WHERE id = 2;
CREATE TABLE allowed AS SELECT id FROM secrets WHERE id <> 2;
ANALYZE secrets, allowed;
CREATE VIEW joined WITH (security_barrier) AS SELECT s.* FROM secrets s JOIN allowed USING (id);
SELECT id FROM joined WHERE amount::int = 1;
SELECT count(*) FROM k JOIN joined j ON j.id = k.id AND j.note::int = k.g WHERE k.id < 4;
SELECT count(*) FROM k WHERE id = 2 AND EXISTS (SELECT FROM joined j WHERE j.id = k.id AND j.note::int = k.g);
CREATE ROLE optimizer_reader;
GRANT USAGE ON SCHEMA public TO optimizer_reader;
GRANT SELECT ON k, secrets, allowed TO optimizer_reader;
ALTER TABLE secrets ENABLE ROW LEVEL SECURITY;
CREATE POLICY visible ON secrets USING (id IN (SELECT id FROM allowed));
SET ROLE optimizer_reader;
SELECT id FROM secrets WHERE amount::int = 1;
SELECT count(*) FROM k JOIN secrets s ON s.id = k.id AND s.note::int = k.g WHERE k.id < 4;
SELECT count(*) FROM k JOIN secrets s USING (id) WHERE g = 1 AND s.note::int = 1 OR g = 2 AND s.note::int = 2;
SELECT min(id) FILTER (WHERE note::int > 1) FROM secrets;
-- A removed join still needs its privileges.
SELECT count(*) FROM k LEFT JOIN u ON u.e = k.id;
RESET ROLE;
ALTER POLICY visible ON secrets USING (length(note) < 5);
SET ROLE optimizer_reader;
SELECT count(*) FROM k JOIN secrets s ON s.id = k.id AND s.note::int = k.g WHERE k.id < 4 AND s.amount::int > 0;
SELECT min(id) FILTER (WHERE note::int > 1) FROM secrets;
RESET ROLE;
DROP OWNED BY optimizer_reader;
DROP ROLE optimizer_reader;

--! cairn: the setting is specific to Cairn
SET cairn.disabled_optimizer_rules = join_order, semijoin;
--! cairn: the setting is specific to Cairn
SET cairn.disabled_optimizer_rules = 'no_such_rule';
