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
