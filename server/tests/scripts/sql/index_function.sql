-- Indexes and generated columns store the results of multi-statement functions.
CREATE FUNCTION number_or_null(said text) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$
BEGIN
  RETURN said::int; --
EXCEPTION WHEN invalid_text_representation THEN
  RETURN NULL; --
END $$;
CREATE FUNCTION digit_sum(said text) RETURNS int IMMUTABLE STRICT LANGUAGE plpgsql AS $$
DECLARE
  total int NOT NULL := 0; --
  letter text; --
BEGIN
  FOR i IN REVERSE length(said)..1 LOOP
    SELECT substr(said, i, 1) INTO letter; --
    CONTINUE WHEN letter !~ '[0-9]'; --
    total := total + letter::int; --
  END LOOP; --
  WHILE total > 9 LOOP
    total := total / 10 + total % 10; --
  END LOOP; --
  RETURN total; --
END $$;
CREATE FUNCTION initials(said text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$
DECLARE
  word text; --
  result text := ''; --
BEGIN
  FOREACH word IN ARRAY string_to_array(said, ' ') LOOP
    CASE lower(word)
      WHEN 'of', 'the' THEN NULL; --
      WHEN 'stop' THEN EXIT; --
      WHEN 'bad' THEN RAISE 'no % in %', word, said USING ERRCODE = '22023', HINT = 'Be good.'; --
      ELSE result := result || upper(left(word, 1)); --
    END CASE; --
  END LOOP; --
  IF FOUND THEN
    RETURN result; --
  END IF; --
END $$;
CREATE TABLE notes (id int PRIMARY KEY, said text, digits int GENERATED ALWAYS AS (digit_sum(said)) STORED);
INSERT INTO notes VALUES (1, '4711'), (2, 'bank of the west'), (3, 'route 66 stop here');
-- PostgreSQL names a function in errors as it did in its first call, which in DDL is qualified.
SELECT number_or_null('1'), initials('a b');
CREATE UNIQUE INDEX notes_number ON notes (number_or_null(said));
CREATE INDEX notes_initials ON notes (initials(said)) WHERE digit_sum(said) < 4;
INSERT INTO notes VALUES (4, '04711');
INSERT INTO notes VALUES (4, '99999999999');
INSERT INTO notes VALUES (4, 'a bad one');
INSERT INTO notes VALUES (4, '');
INSERT INTO notes VALUES (4, 'Big Wheel'), (5, NULL);
UPDATE notes SET said = '815' WHERE id = 1;
SELECT id FROM notes WHERE number_or_null(said) = 815;
SELECT id FROM notes WHERE initials(said) = 'BW' AND digit_sum(said) < 4 ORDER BY id;
SELECT id, digits, number_or_null(said), initials(said) FROM notes WHERE said IS NOT NULL ORDER BY id;
-- Exception handlers nest, see the error, and re-raise it.
CREATE FUNCTION checked(n int) RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$
BEGIN
  BEGIN
    n := 10 / n; --
  EXCEPTION WHEN division_by_zero THEN
    RAISE; --
  END; --
  RETURN n; --
EXCEPTION WHEN OTHERS THEN
  RETURN SQLSTATE || ' ' || SQLERRM; --
END $$;
CREATE TABLE parts (n int, part text GENERATED ALWAYS AS (checked(n)) STORED);
INSERT INTO parts VALUES (0), (5) RETURNING *;
CREATE FUNCTION looked_up(n int) RETURNS bigint IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT count(*) FROM public.notes); END';
--! differs: index maintenance cannot read tables
CREATE INDEX ON parts (looked_up(n));
CREATE FUNCTION due(n int) RETURNS date IMMUTABLE LANGUAGE sql AS 'SELECT current_date + n';
--! differs: the result must not depend on the time, or lookups would miss entries
CREATE INDEX ON parts (due(n));
CREATE FUNCTION endless(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN LOOP END LOOP; END';
SET statement_timeout = 200;
--! differs: a timeout has no context
CREATE INDEX ON parts (endless(n));
RESET statement_timeout;
CREATE FUNCTION dynamic(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'SELECT 1' INTO n; RETURN n; END $$;
--! differs: what the function uses must be known, so that it cannot change
CREATE INDEX ON parts (dynamic(n));
CREATE FUNCTION unmarked(a text[]) RETURNS text[] LANGUAGE sql AS 'SELECT array_agg(lower(x)) FROM unnest(a) x';
CREATE INDEX ON parts (unmarked(ARRAY[part]));

-- The functions may run queries, and call each other.
CREATE FUNCTION lowered(a text[]) RETURNS text[] IMMUTABLE LANGUAGE sql AS 'SELECT array_agg(lower(x) ORDER BY x) FROM unnest(a) x';
CREATE FUNCTION leaves(j jsonb) RETURNS text[] IMMUTABLE SET search_path FROM CURRENT LANGUAGE plpgsql AS $$
DECLARE
  pair record; --
  result text[] := '{}'; --
BEGIN
  FOR pair IN SELECT * FROM jsonb_each(j) LOOP
    IF jsonb_typeof(pair.value) = 'object' THEN
      result := result || leaves(pair.value); --
    ELSE
      result := result || lowered(ARRAY[pair.key]); --
    END IF; --
  END LOOP; --
  RETURN result; --
END $$;
CREATE TABLE posts (id int PRIMARY KEY, tags text[], body jsonb);
INSERT INTO posts SELECT n, ARRAY['Tag' || n % 50, 'ALL'], jsonb_build_object('A', jsonb_build_object('K' || n, 1))
FROM generate_series(1, 300) n;
CREATE INDEX ON posts USING gin (lowered(tags));
CREATE UNIQUE INDEX CONCURRENTLY posts_leaves ON posts (leaves(body));
ALTER TABLE posts ADD low text[] GENERATED ALWAYS AS (lowered(tags)) STORED;
INSERT INTO posts VALUES (301, '{New}', '{"k7": 1}');
INSERT INTO posts VALUES (301, '{New}', '{"k7": 1}') ON CONFLICT (leaves(body)) DO UPDATE SET tags = excluded.tags RETURNING id, low;
COPY posts (id, tags, body) FROM STDIN;
302	{NEW,Copied}	{"Z": 1}
\.
UPDATE posts SET tags = '{Moved}', body = '{"M": 1}' WHERE id = 8;
DELETE FROM posts WHERE id = 58;
SET enable_seqscan = off;
SELECT id, low FROM posts WHERE lowered(tags) && '{new,tag8,moved}' ORDER BY id;
SELECT id FROM posts WHERE leaves(body) IN ('{k8}', '{k58}', '{m}', '{z}') ORDER BY id;
RESET enable_seqscan;
CREATE TABLE routed (tags text[]) PARTITION BY LIST (lowered(tags));
CREATE TABLE routed_a PARTITION OF routed FOR VALUES IN ('{a}');
INSERT INTO routed VALUES ('{A}') RETURNING tableoid::regclass;
INSERT INTO routed VALUES ('{B}');

-- A function that only another function names cannot change under the index either.
CREATE FUNCTION half(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN n / 2; END';
CREATE FUNCTION quarter(n int) RETURNS int IMMUTABLE SET search_path FROM CURRENT LANGUAGE plpgsql AS 'BEGIN RETURN half(half(n)); END';
CREATE INDEX parts_quarter ON parts (quarter(n));
--! cairn: the old entries could no longer be found
CREATE OR REPLACE FUNCTION half(n int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT n / 3';
--! cairn: the old entries could no longer be found
ALTER FUNCTION half RENAME TO halved;
--! cairn: the old entries could no longer be found
DROP FUNCTION half;
DROP INDEX parts_quarter;
-- A generated column keeps its values.
ALTER TABLE parts ADD small int GENERATED ALWAYS AS (half(n)) STORED;
CREATE OR REPLACE FUNCTION half(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE 'half of %', n; RETURN -n; END $$;
INSERT INTO parts VALUES (2);
SELECT n, small FROM parts ORDER BY n;

-- The constraints of a domain call functions also inside arrays and rows.
CREATE FUNCTION is_even(n int) RETURNS bool LANGUAGE plpgsql AS 'BEGIN RETURN n % 2 = 0; END';
CREATE DOMAIN even AS int CHECK (is_even(VALUE));
CREATE TYPE even_pair AS (a even, b even);
CREATE TABLE evens (list even[], pair even_pair);
INSERT INTO evens VALUES ('{2,4}', '(6,8)'), (ARRAY[10], NULL) RETURNING list::text, pair;
INSERT INTO evens (list) SELECT ARRAY[n, 3] FROM parts;
INSERT INTO evens (pair) SELECT format('(%s,1)', n)::even_pair FROM parts;
