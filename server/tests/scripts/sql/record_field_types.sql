-- Anonymous records are comparable only if their fields have the same types.
SELECT s = ROW(1, 2) AS equal FROM (SELECT 1 AS a, 2 AS b) s;
SELECT s = ROW(1, 2::bigint) FROM (SELECT 1 AS a, 2 AS b) s;
SELECT s < u FROM (SELECT 1 AS a) s, (SELECT 1.5 AS a) u;
SELECT s = u FROM (SELECT 1 AS a) s, (SELECT 1 AS a, 2 AS b) u;
SELECT s = u FROM (SELECT ROW(1) AS a) s, (SELECT ROW(1.5) AS a) u;

-- The order of the two types in the message depends on the algorithm, so compare only SQLSTATEs.
CREATE FUNCTION outcome(query text) RETURNS text LANGUAGE plpgsql AS $$ BEGIN EXECUTE query; RETURN 'ok'; EXCEPTION WHEN datatype_mismatch THEN RETURN SQLSTATE; END $$;
SELECT ARRAY[ROW(1)] = ARRAY[ROW(1::bigint)];
SELECT ARRAY[ROW(1)] < ARRAY[ROW(1, 2)];
SELECT outcome('SELECT ROW(1) = ANY (ARRAY[ROW(1.0)])');
SELECT outcome('SELECT array_position(ARRAY[ROW(1)], ROW(1.0))');
SELECT outcome('SELECT greatest(ROW(1), ROW(2.5))');
SELECT outcome('SELECT s IN (ROW(1.0), ROW(2.0)) FROM (SELECT 1 AS a) s');
SELECT outcome('SELECT s IN (SELECT ROW(2.5)) FROM (SELECT 1 AS a) s');
SELECT outcome('SELECT r IN (SELECT ROW(1)) FROM (VALUES (ROW(1)), (ROW(2.5))) v(r)');
SELECT outcome('SELECT r FROM (VALUES (ROW(1)), (ROW(2.5))) v(r) ORDER BY r');
SELECT outcome('SELECT DISTINCT r FROM (VALUES (ROW(1)), (ROW(2.5))) v(r)');
SELECT outcome('SELECT r, count(*) FROM (VALUES (ROW(1)), (ROW(2.5))) v(r) GROUP BY r');
SELECT outcome('SELECT count(DISTINCT r) FROM (VALUES (ROW(1)), (ROW(2.5))) v(r)');
SELECT outcome('SELECT * FROM (VALUES (ROW(1)), (ROW(2.5))) v(r) JOIN (VALUES (ROW(1)), (ROW(2))) u(r) USING (r)');
SELECT outcome('SELECT ROW(1) UNION SELECT ROW(2.5)');
SELECT outcome('SELECT ROW(1) INTERSECT SELECT ROW(1::bigint)');
SELECT outcome('SELECT ROW(1) EXCEPT SELECT ROW(1, 2)');
SELECT outcome('SELECT ROW(1, 1) UNION SELECT ROW(2, 1) UNION SELECT ROW(2, 1::bigint)');
SELECT outcome('SELECT ROW(1, 1) UNION SELECT ROW(2, 1) UNION SELECT ROW(2, 1.0)');
SELECT outcome('SELECT DISTINCT r FROM (VALUES (ROW(1, 1)), (ROW(2, 1)), (ROW(2, 1.0))) v(r)');
SELECT outcome('SELECT count(*) FROM (VALUES (ROW(1, ROW(1))), (ROW(2, ROW(1))), (ROW(2, ROW(1.0)))) v(r) GROUP BY r');
SELECT outcome('SELECT * FROM (VALUES (ROW(1, 1)), (ROW(2, 1))) v(r) JOIN (VALUES (ROW(2, 1.0)), (ROW(3, 1.0))) u(r) USING (r)');

-- Fields that no comparison reaches may differ.
SELECT ARRAY[ROW(1, 1)] < ARRAY[ROW(2, 1.5)] AS less;
SELECT ROW(1) UNION ALL SELECT ROW(2.5);
SELECT ROW(1, NULL) UNION SELECT ROW(2, 3) ORDER BY 1;
