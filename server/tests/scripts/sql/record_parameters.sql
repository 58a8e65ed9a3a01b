-- A record parameter has the fields of its argument, until another row is assigned to it.
CREATE FUNCTION second_of(item record) RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN item.f2; END';
SELECT second_of(ROW(1, 2.5)) AS a, second_of(ROW(true, 0.5, 3)) AS b;
SELECT second_of(s) FROM (SELECT 8.5 AS f2) s;
CREATE FUNCTION reshaped(item record) RETURNS text LANGUAGE plpgsql
  AS 'BEGIN item.f1 := item.f1 + 1; SELECT true AS ripe, item.f1 AS amount INTO item; RETURN item.amount; END';
SELECT reshaped(ROW(n)) FROM generate_series(1, 2) n;
