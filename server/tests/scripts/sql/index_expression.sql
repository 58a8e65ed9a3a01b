-- Expression indexes, covering indexes and other index options.
CREATE TABLE u (id int PRIMARY KEY, email varchar(50), first text, last text, a int, b int, at timestamp);
INSERT INTO u SELECT i, 'User' || i || '@X.org', 'f' || i % 7, 'l' || i % 11, i % 100, i % 13, timestamp '2020-01-01' + i * interval '1 hour' FROM generate_series(1, 1500) AS g(i);
CREATE UNIQUE INDEX u_email ON u (lower(email));
CREATE INDEX ON u ((first || ' ' || last), id);
CREATE INDEX ON u ((a + b));
CREATE INDEX ON u (date_trunc('day', at) DESC, (a * 2));
SELECT id FROM u WHERE lower(email) = 'user77@x.org';
SELECT id FROM u WHERE lower(email) = lower('USER78@X.ORG');
SELECT id FROM u WHERE lower(email) LIKE 'user148%' ORDER BY lower(email);
SELECT id FROM u WHERE first || ' ' || last = 'f3 l5' ORDER BY id LIMIT 5;
SELECT count(*) FROM u WHERE a + b = 50;
SELECT count(*) FROM u WHERE a + b BETWEEN 50 AND 52;
SELECT count(*) FROM u WHERE a + b IN (3, 5, NULL);
SELECT count(*) FROM u WHERE b + a = 50;
SELECT id, a + b FROM u ORDER BY a + b, id LIMIT 5;
SELECT min(a + b), max(a + b) FROM u;
SELECT count(*) FROM u WHERE date_trunc('day', at) = '2020-01-05' AND a * 2 = 8;
INSERT INTO u (id, email) VALUES (2000, 'USER5@x.org');
INSERT INTO u (id, email) VALUES (2000, 'USER5@x.org') ON CONFLICT (lower(email)) DO UPDATE SET first = excluded.email RETURNING id, first;
INSERT INTO u (id, email) VALUES (2000, NULL), (2001, NULL);
UPDATE u SET email = upper(email) WHERE id = 5;
SELECT id FROM u WHERE lower(email) = 'user5@x.org';
UPDATE u SET email = 'user6@x.org' WHERE id = 5;
UPDATE u SET a = a + 1000;
SELECT count(*) FROM u WHERE a + b = 1050;
SELECT count(*) FROM u WHERE a + b = 50;
DELETE FROM u WHERE id > 10;
SELECT count(*) FROM u WHERE a + b > 0;
COPY u (id, email) FROM STDIN;
11	USER7@X.ORG
\.
-- An error in the index expression fails the write.
CREATE TABLE d (a int, b int);
INSERT INTO d VALUES (6, 2), (1, 0);
CREATE INDEX ON d ((a / b));
DELETE FROM d WHERE b = 0;
CREATE INDEX ON d ((a / b));
INSERT INTO d VALUES (1, 0);
SELECT * FROM d WHERE a / b = 3;
-- INCLUDE, NULLS NOT DISTINCT, operator classes, collations, methods.
CREATE TABLE k (a int, b int, c text, d varchar(9), UNIQUE NULLS NOT DISTINCT (a, b), UNIQUE (b) INCLUDE (c));
INSERT INTO k VALUES (1, 1, 'x', 'y'), (1, NULL, 'x', 'y');
INSERT INTO k VALUES (1, NULL, 'z', 'z');
INSERT INTO k VALUES (2, NULL, 'z', 'z'), (NULL, NULL, 'n', 'n');
INSERT INTO k VALUES (NULL, NULL, 'z', 'z');
INSERT INTO k VALUES (3, 1, 'z', 'z');
INSERT INTO k VALUES (NULL, NULL, 'z', 'z') ON CONFLICT (a, b) DO UPDATE SET c = 'new' RETURNING *;
CREATE INDEX ON k (c) INCLUDE (a, d);
SELECT c, a, d FROM k WHERE c > 'm' ORDER BY c, a;
UPDATE k SET d = 'changed' WHERE a = 2;
SELECT c, a, d FROM k WHERE c > 'm' ORDER BY c, a;
CREATE INDEX ON k USING hash (c);
CREATE INDEX ON k USING brin (a, b) WITH (pages_per_range = 4);
CREATE INDEX ON k (c text_pattern_ops, d varchar_pattern_ops, c COLLATE "C" DESC, (c COLLATE "POSIX")) WITH (fillfactor = 70);
SELECT indexdef FROM pg_indexes WHERE tablename IN ('u', 'k') ORDER BY indexname COLLATE "C";
SELECT c.relname, a.attname, a.attnum, format_type(a.atttypid, a.atttypmod) FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid JOIN pg_index i ON i.indexrelid = c.oid
  WHERE i.indrelid IN ('u'::regclass, 'k'::regclass) ORDER BY c.relname COLLATE "C", a.attnum;
SELECT indexrelid::regclass::text COLLATE "C", indnatts, indnkeyatts, indkey, indoption, indnullsnotdistinct, pg_get_expr(indexprs, indrelid) FROM pg_index WHERE indrelid IN ('u'::regclass, 'k'::regclass) ORDER BY 1;
SELECT pg_get_indexdef('u_email'::regclass), pg_get_indexdef('u_email'::regclass, 0, true), pg_get_indexdef('u_email'::regclass, 1, false), pg_get_indexdef('u_email'::regclass, 1, true);
SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'k'::regclass ORDER BY 1;
SELECT relname, reloptions, amname FROM pg_class JOIN pg_am ON pg_am.oid = relam WHERE relname LIKE 'k\_%' ORDER BY relname COLLATE "C";
-- Errors.
CREATE INDEX ON u (random());
CREATE INDEX ON u ((at::text));
CREATE INDEX ON u (sum(a));
CREATE INDEX ON u (generate_series(1, a));
CREATE INDEX ON u (lower(nosuch));
CREATE INDEX ON u (a) INCLUDE ((b + 1));
CREATE INDEX ON u (a) INCLUDE (b DESC);
CREATE INDEX ON u USING hash (a, b);
CREATE UNIQUE INDEX ON u USING hash (a);
CREATE INDEX ON u USING hash (a DESC);
CREATE INDEX ON u USING nosuch (a);
CREATE INDEX ON u (a) WITH (fillfactor = 5);
CREATE INDEX ON u (a) WITH (nosuch = 5);
CREATE INDEX ON u (a nosuch_ops);
CREATE INDEX ON u (ctid);
--! differs: the error points at the expression
INSERT INTO u VALUES (1) ON CONFLICT (lower(email) DESC) DO NOTHING;
INSERT INTO u VALUES (1) ON CONFLICT (upper(email)) DO NOTHING;
-- Indexes on user-defined functions: lookups find the stored values.
CREATE FUNCTION folded(text) RETURNS text LANGUAGE sql IMMUTABLE STRICT AS $$ SELECT lower(trim($1)) $$;
CREATE FUNCTION day_of(at timestamptz) RETURNS date LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN RETURN (at AT TIME ZONE 'UTC')::date; END $$;
CREATE FUNCTION varying(text) RETURNS text LANGUAGE sql AS $$ SELECT lower($1) $$;
CREATE TABLE words (id int PRIMARY KEY, w text, at timestamptz, short text GENERATED ALWAYS AS (left(folded(w), 2)) STORED);
INSERT INTO words SELECT i, ' Word' || i || ' ', '2024-01-01 00:30+00'::timestamptz + i * interval '1 hour' FROM generate_series(1, 300) i;
CREATE UNIQUE INDEX words_folded ON words (folded(w));
CREATE INDEX words_day ON words (day_of(at)) WHERE folded(w) <> 'word9';
CREATE INDEX ON words (varying(w));
CREATE INDEX ON words (public.varying(w));
CREATE FUNCTION told(text) RETURNS text LANGUAGE plpgsql STABLE AS $$ BEGIN RETURN lower($1); END $$;
CREATE INDEX ON words (told(w));
SELECT id, short FROM words WHERE folded(w) = 'word77';
SELECT count(*) FROM words WHERE day_of(at) = '2024-01-02' AND folded(w) <> 'word9';
INSERT INTO words VALUES (301, 'WORD5');
INSERT INTO words VALUES (301, NULL) ON CONFLICT (folded(w)) DO NOTHING;
INSERT INTO words VALUES (302, 'word6 ') ON CONFLICT (folded(w)) DO UPDATE SET w = 'other' RETURNING id, w;
UPDATE words SET w = 'Changed' WHERE folded(w) = 'word7';
DELETE FROM words WHERE folded(w) = 'word8';
SELECT id, w FROM words WHERE folded(w) IN ('changed', 'word7', 'word8', 'other') ORDER BY id;
SELECT pg_get_indexdef('words_day'::regclass);
DROP FUNCTION folded;
--! differs: PostgreSQL keeps the values computed by the old definition
CREATE OR REPLACE FUNCTION folded(text) RETURNS text LANGUAGE sql IMMUTABLE STRICT AS $$ SELECT upper($1) $$;
CREATE OR REPLACE FUNCTION folded(text) RETURNS text LANGUAGE sql IMMUTABLE STRICT AS $$ SELECT lower(trim($1)) $$;
--! differs: PostgreSQL keeps the values computed by the old definition
ALTER FUNCTION folded(text) CALLED ON NULL INPUT;
DROP TABLE words;
DROP FUNCTION folded, day_of, varying, told;

-- A qualified column name is treated as a plain column.
CREATE TABLE named (a int, b text);
CREATE INDEX ON named ((named.a) DESC, (b), (named.b || 'x'));
SELECT indexdef FROM pg_indexes WHERE tablename = 'named';

-- A predicate that is always true is dropped.
CREATE INDEX ON named (b) WHERE true;
SELECT indexdef FROM pg_indexes WHERE tablename = 'named' AND indexname = 'named_b_idx';
