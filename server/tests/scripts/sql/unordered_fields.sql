-- Records and arrays cannot be compared if a field or element has no comparison function.
SELECT max(r) FROM (VALUES (ROW(1, '{}'::json)), (ROW(1, '[]'::json))) v (r);
SELECT min(r) FROM (VALUES (ROW(point(1, 2))), (ROW(point(2, 1)))) v (r);
SELECT max(r) FROM (VALUES (ROW('1'::xid)), (ROW('2'::xid))) v (r);
SELECT max(r) FROM (VALUES (ROW(1, ROW('<a/>'::xml))), (ROW(1, ROW('<b/>'::xml)))) v (r);
SELECT max(r) FROM (VALUES (ROW(ARRAY['{}'::json])), (ROW(ARRAY['[]'::json]))) v (r);
SELECT max(a) FROM (VALUES (ARRAY['{}'::json]), (ARRAY['[]'::json])) v (a);
SELECT array_sort(ARRAY[ROW(1, '{}'::json), ROW(1, '[]'::json)]);
CREATE TABLE documents (kind int, body json);
INSERT INTO documents VALUES (1, '{}'), (1, '[]'), (2, '3');
SELECT kind, max(d) FROM documents d GROUP BY kind ORDER BY kind;
SELECT min(d) OVER () FROM documents d;
SELECT array_sort(array_agg(d)) FROM documents d;

-- A comparison ends at the first field that differs, and a single value is not compared.
SELECT max(r) FROM (VALUES (ROW(1, '{}'::json)), (ROW(2, '[]'::json))) v (r);
SELECT max(r) FROM (VALUES (ROW(1, '{}'::json))) v (r);
SELECT array_sort(ARRAY[ROW(2, '{}'::json), ROW(1, '[]'::json)]);
SELECT array_sort(ARRAY[ROW('{}'::json)]);

-- The image operators compare any fields, by their binary form.
CREATE TYPE measure AS (amount numeric, detail json);
SELECT a, b, a *= b, a *<> b, (a *< b) = (b *> a), (a *<= b) OR (a *>= b)
  FROM (VALUES ('(1.0,{})'::measure)) one (a), (VALUES ('(1.0,{})'::measure), ('(1.00,{})'), ('(1.0,)')) others (b)
  ORDER BY b::text;

-- Percentiles have the shape of their fractions.
SELECT percentile_disc('{{0, 1}, {0.5, NULL}}'::float8[]) WITHIN GROUP (ORDER BY n) FROM generate_series(1, 9) n;
