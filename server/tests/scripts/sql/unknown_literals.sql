-- A literal has no type until its context gives it one.
SELECT pg_typeof(NULL) AS a, pg_typeof('pear') AS b, pg_typeof(NULL::text) AS c, pg_typeof(coalesce(NULL, 'pear')) AS d;
SELECT pg_typeof(fruit) FROM (SELECT 'pear' AS fruit) basket;
