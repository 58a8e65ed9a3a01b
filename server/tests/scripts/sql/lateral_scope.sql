-- LATERAL controls the visibility of its own FROM clause only.
SELECT (SELECT b FROM (VALUES (1)) t(a), LATERAL (SELECT * FROM (SELECT a b) x) y) FROM (VALUES (2)) o(a);
SELECT (SELECT b FROM (VALUES (1)) t(a), (SELECT * FROM LATERAL (SELECT a b) x) y) FROM (VALUES (2)) o(a);
SELECT (SELECT b FROM (VALUES (1)) t(a), (SELECT * FROM generate_series(a, a) b) y) FROM (VALUES (2)) o(a);
SELECT (SELECT b FROM (VALUES (1)) t(a), LATERAL (WITH w AS (SELECT * FROM (SELECT a b) x) TABLE w) y) FROM (VALUES (2)) o(a);
SELECT * FROM (VALUES (1), (2)) t(a) LEFT JOIN LATERAL (SELECT * FROM (VALUES (9)) u(a), (SELECT a b) x) y ON true ORDER BY 1;
SELECT * FROM (VALUES (1)) t(a), (SELECT * FROM generate_series(1, t.a)) y;
-- Nested joins share the namespace of their FROM clause.
SELECT * FROM (VALUES (1)) t(a), (VALUES (2)) u(b) CROSS JOIN LATERAL (SELECT a, b) x;
SELECT * FROM (VALUES (1)) t(a), (VALUES (2)) u(a) CROSS JOIN LATERAL (SELECT a) x;
-- relation.* may name a relation of an outer query.
SELECT (SELECT t.*) AS a FROM (VALUES (1)) t(a);
CREATE VIEW copied AS SELECT x.* FROM (VALUES (1, 2)) t(a, b), LATERAL (SELECT t.*) x;
SELECT * FROM copied;
