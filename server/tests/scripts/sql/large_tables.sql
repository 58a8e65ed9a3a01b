-- Parallel scans and bulk changes on large tables.
CREATE TABLE big (id int PRIMARY KEY, v int NOT NULL, u int UNIQUE, t text);
CREATE INDEX big_v ON big (v);
INSERT INTO big SELECT g * 3 - 20000, g % 1000, nullif(g, 7), 'row ' || g FROM generate_series(1, 20000) g;
SELECT count(*), sum(id), min(t), max(t) FROM big;
SELECT count(*) FROM big WHERE t LIKE '%77%';
SELECT id FROM big WHERE t LIKE 'row 1_777';
SELECT sum(v) FILTER (WHERE id < 0), count(u) FROM big;

-- Sparse keys, clustered keys and text keys.
CREATE TABLE strewn (k bigint PRIMARY KEY, n int);
INSERT INTO strewn SELECT CASE WHEN g <= 12000 THEN g ELSE g::bigint * g * 1000003 END, g FROM generate_series(1, 20000) g;
SELECT count(*), sum(n), max(k) FROM strewn;
CREATE TABLE words (w text PRIMARY KEY, n int);
INSERT INTO words SELECT 'word ' || g, g FROM generate_series(1, 20000) g;
SELECT count(*), sum(n) FROM words;
SELECT w FROM words WHERE n % 5000 = 0 ORDER BY n;
DROP TABLE strewn, words;

-- Top-N sorts.
SELECT * FROM big ORDER BY v DESC, id LIMIT 3;
SELECT t, v + 1 FROM big WHERE id > 0 ORDER BY length(t), v, id LIMIT 2 OFFSET 1;
SELECT t FROM big WHERE v = 5 ORDER BY t DESC LIMIT 2;

-- min and max from an index.
SELECT min(v), max(v) FROM big;
SELECT max(u), min(u) FROM big WHERE u < 500;
SELECT max(u) FROM big WHERE id IS NULL;
SELECT max(v) FILTER (WHERE v < 10), min(id) FROM big;
SELECT max(v) + min(v), count(*) FROM big WHERE v < 3;
SELECT (SELECT max(b.id) FROM big b WHERE b.id < a.id) FROM big a WHERE a.id IN (-19997, -19994, 30) ORDER BY a.id;

-- Bulk updates: of all rows, within a transaction, rolled back, and of key columns.
UPDATE big SET v = v + 1 WHERE id < 30000;
SELECT count(*), sum(v) FROM big;
SELECT count(*) FROM big WHERE v = 1000;
BEGIN;
UPDATE big SET v = -v, t = NULL WHERE v > 500;
SELECT count(*), count(t), sum(v) FROM big;
SAVEPOINT s;
DELETE FROM big WHERE v > 0;
SELECT count(*), sum(v) FROM big;
INSERT INTO big VALUES (-19997, 1, 1, 'again');
SELECT count(*) FROM big WHERE v > 0;
ROLLBACK TO s;
SELECT count(*), sum(v) FROM big;
ROLLBACK;
SELECT count(*), count(t), sum(v) FROM big;
UPDATE big SET u = NULL WHERE u > 10000;
UPDATE big SET u = 2 WHERE id > 0 AND u IS NOT NULL;
UPDATE big SET id = id + 1000000;
SELECT count(*), min(id), max(id), count(u), sum(v) FROM big;
UPDATE big SET v = CASE WHEN id <> 1010000 THEN v END;
DELETE FROM big WHERE v % 2 = 0;
SELECT count(*), sum(v), sum(u) FROM big;
SELECT count(*) FROM big WHERE v = 502;
INSERT INTO big SELECT g, 1, g, 'new' FROM generate_series(1, 3) g;
DELETE FROM big;
SELECT count(*), max(v), max(u) FROM big;
DROP TABLE big;
