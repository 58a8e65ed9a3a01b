-- An operator fails when it reaches a field that it cannot compare.
CREATE TABLE parcels (weight int, label json);
INSERT INTO parcels VALUES (1, '{}'), (2, '[]');
SELECT '(1,{})'::parcels = '(1,[])'::parcels;
SELECT p < '(1,[])'::parcels FROM parcels p WHERE weight = 1;
SELECT p <> '(1,[])'::parcels FROM parcels p WHERE weight = 1;
SELECT p < '(3,[])'::parcels AS is_less, p = '(3,[])'::parcels AS is_equal FROM parcels p;
-- A sort or grouping needs all fields.
SELECT weight FROM parcels p ORDER BY p;
SELECT count(*) FROM parcels p GROUP BY p;
-- xid has equality but no order.
CREATE TYPE stamp AS (writer xid);
SELECT '(7)'::stamp = '(7)'::stamp AS is_equal;
SELECT '(7)'::stamp < '(8)'::stamp;
-- So do all other comparisons that a query asks for.
SELECT p IS DISTINCT FROM '(1,[])'::parcels FROM parcels p;
SELECT p IS DISTINCT FROM '(3,[])'::parcels AS differs FROM parcels p;
SELECT greatest(p, '(1,[])'::parcels) FROM parcels p;
SELECT count(*) FROM parcels p WHERE p IN ('(1,[])'::parcels, '(4,[])'::parcels);
SELECT '(1,[])'::parcels IN (SELECT p FROM parcels p);
SELECT count(*) FROM parcels p JOIN parcels q ON p = q;
SELECT p FROM parcels p UNION SELECT p FROM parcels p;
SELECT ROW(1, label) FROM parcels ORDER BY 1;
SELECT ROW(weight, label) FROM parcels ORDER BY 1;
SELECT count(*) FROM (SELECT DISTINCT ROW(1, label) FROM parcels) s;
SELECT ARRAY[ROW(1, label)] @> ARRAY[ROW(1, label)] FROM parcels;
SELECT ARRAY[ROW(1, label)] = ARRAY[ROW(1, label)] FROM parcels;
-- A column that depends on the grouping key is not compared.
CREATE TABLE loads (id int PRIMARY KEY, parcel parcels);
INSERT INTO loads VALUES (1, '(1,{})'), (2, '(1,[])');
ANALYZE loads;
SELECT parcel, count(*) FROM loads, parcels GROUP BY id ORDER BY id;
