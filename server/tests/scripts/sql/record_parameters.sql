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
-- Rows keep their field names in an array that is cast to record[].
CREATE TYPE parcel AS (id int, label text);
CREATE TABLE shelf AS SELECT '{"(1,tea)",NULL}'::parcel[] AS parcels;
SELECT to_json((parcels::record[])[1]), to_json(unnest(parcels::record[])) FROM shelf;
--! differs: the cast changes the type of the subarray
SELECT to_json(ARRAY[parcels]::record[]) FROM shelf;
-- A row variable holds no scalar. Only an assignment statement converts one, through its text.
DO 'DECLARE r record; BEGIN r := 7; END';
DO 'DECLARE r record := 7; BEGIN END';
DO 'DECLARE r record; BEGIN SELECT ROW(1) AS nested INTO r; r.nested := 7; END';
DO 'DECLARE r record; n int; BEGIN SELECT 1, 2 INTO n, r; END';
DO 'DECLARE r record; BEGIN GET DIAGNOSTICS r = ROW_COUNT; END';
DO 'DECLARE r record := ROW(1); BEGIN r := NULL::int; ASSERT r IS NULL; ASSERT pg_typeof(r) = pg_typeof(ROW()); END';
DO 'DECLARE r record; BEGIN FOREACH r IN ARRAY ARRAY[NULL::int] LOOP ASSERT r IS NULL; END LOOP; END';
DO 'DECLARE p parcel; BEGIN p := 7; END';
DO $$ DECLARE p parcel; BEGIN p := '(2,rice)'; CASE p.id WHEN 2 THEN RAISE INFO '%', p.label; END CASE; END $$;
