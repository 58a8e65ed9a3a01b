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
CREATE FUNCTION looked_up(n int) RETURNS bigint IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT count(*) FROM notes); END';
--! differs: index maintenance cannot read tables
CREATE INDEX ON parts (looked_up(n));
CREATE FUNCTION due(n int) RETURNS date IMMUTABLE LANGUAGE sql AS 'SELECT current_date + n';
--! differs: the result must not depend on the time, or lookups would miss entries
CREATE INDEX ON parts (due(n));
CREATE FUNCTION endless(n int) RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$
DECLARE
  result text := ''; --
BEGIN
  LOOP
    result := result || repeat('x', 1000); --
  END LOOP; --
END $$;
--! cairn: there may be no session that could cancel the function
CREATE INDEX ON parts (endless(n));
