-- Subqueries in FROM without an alias.
SELECT * FROM (SELECT 1 AS a), (VALUES (2)), LATERAL (SELECT a + 2 AS c);
SELECT * FROM (SELECT 1 AS a) JOIN (SELECT 1 AS a, 2 AS b) USING (a);
SELECT (SELECT unnamed_subquery.a FROM (SELECT 1 AS a)) FROM (SELECT 2 AS a) unnamed_subquery;
CREATE VIEW unnamed AS SELECT * FROM (SELECT 1 AS a), (SELECT 2 AS b);
SELECT * FROM unnamed;
SELECT pg_get_viewdef('unnamed');
DROP VIEW unnamed;
