-- A literal or parameter with a COLLATE clause takes its type from the context.
CREATE TABLE padded (id int, c char(3), t text);
INSERT INTO padded VALUES (1, 'a', 'a');
SELECT c = 'a ' COLLATE "C", c >= 'a ' COLLATE "en-x-icu", c < 'B' COLLATE "en-x-icu", c IS DISTINCT FROM 'a ' COLLATE "C" FROM padded;
SELECT id = '1' COLLATE "C", t < ANY ('{B}' COLLATE "en-x-icu") FROM padded;
-- It keeps the collation if it defaults to text.
SELECT least('a' COLLATE "en-x-icu", 'B'), coalesce('a' COLLATE "en-x-icu", 'z') < 'B';
PREPARE within AS SELECT $1 COLLATE "en-x-icu" BETWEEN t AND 'C' FROM padded;
EXECUTE within('b');
DEALLOCATE within;
-- A stored definition keeps the clause only for a collatable type.
CREATE VIEW compared AS SELECT c = 'a ' COLLATE "C" AS same, c < 'B' COLLATE "en-x-icu" AS less, id = '1' COLLATE "C" AS one FROM padded;
SELECT * FROM compared;
DROP VIEW compared;
DROP TABLE padded;
