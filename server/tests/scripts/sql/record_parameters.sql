-- A record parameter has the fields of its argument, until another row is assigned to it.
CREATE FUNCTION second_of(item record) RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN item.f2; END';
SELECT second_of(ROW(1, 2.5)) AS a, second_of(ROW(true, 0.5, 3)) AS b;
SELECT second_of(s) FROM (SELECT 8.5 AS f2) s;
CREATE FUNCTION reshaped(item record) RETURNS text LANGUAGE plpgsql
  AS 'BEGIN item.f1 := item.f1 + 1; SELECT true AS ripe, item.f1 AS amount INTO item; RETURN item.amount; END';
SELECT reshaped(ROW(n)) FROM generate_series(1, 2) n;
-- If only the value has the fields, they may differ from call to call.
CREATE FUNCTION crate(is_full bool, OUT result record) LANGUAGE plpgsql
  AS 'BEGIN IF is_full THEN SELECT 3.5 AS f2, 1 AS id INTO result; ELSE SELECT true AS lid, 0.0 AS f2 INTO result; END IF; END';
SELECT second_of(crate(is_full)), to_jsonb(crate(is_full)) FROM unnest('{t,f,t}'::bool[]) is_full;
SELECT * FROM crate(true) a (weight numeric, id int), crate(false) b (lid bool, weight numeric);
--! differs: unnest takes no column definition list
SELECT * FROM unnest(ARRAY[crate(true)]) a (weight numeric, id int);
