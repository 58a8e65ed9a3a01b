-- Constructs that look like function calls can be items of FROM.
SELECT * FROM CAST(1 + 2 AS text);
SELECT * FROM CAST('7' AS int) AS seven, COALESCE(NULL, seven + 1), NULLIF(1, 1) n (x);
SELECT * FROM GREATEST(1, 2) WITH ORDINALITY, LEAST('a', 'b') l;
SELECT * FROM ROWS FROM (CAST(1 AS bigint), generate_series(1, 2), COALESCE(5));
CREATE TYPE pair AS (a int, b text);
SELECT * FROM CAST(ROW(1, 'x') AS pair), COALESCE(NULL::pair, '(2,y)') c;
SELECT * FROM CAST(1 + generate_series(1, 2) AS text);
SELECT * FROM COALESCE(count(*), 1);
CREATE VIEW constructs AS
  SELECT * FROM COALESCE(1, 2) c, CAST(c + 2 AS bigint) i, CAST(1 + 2 AS int) j, CAST('5' AS varchar(3)) v;
SELECT * FROM constructs;
SELECT pg_get_viewdef('constructs');

-- Each call in ROWS FROM can have its own column definitions.
CREATE FUNCTION pairs(n int) RETURNS SETOF record LANGUAGE sql AS 'SELECT i, i::text FROM generate_series(1, n) i';
CREATE VIEW zipped AS SELECT * FROM ROWS FROM (pairs(1) AS (a int, b text), generate_series(7, 8), pairs(3) AS (c int, d text));
CREATE VIEW numbered AS SELECT * FROM ROWS FROM (pairs(2) AS (a int, b text)) WITH ORDINALITY;
SELECT * FROM zipped;
SELECT * FROM numbered;
SELECT pg_get_viewdef('zipped'), pg_get_viewdef('numbered');
SELECT * FROM ROWS FROM (pairs(1) AS (a int, b text), pairs(1));

-- A call on a row that is named like a string type selects the field.
CREATE TABLE people (name text, age int);
INSERT INTO people VALUES ('Ann', 30);
SELECT name(p), p::text FROM people p;
SELECT text(p) FROM people p;
