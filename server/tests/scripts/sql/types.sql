-- Result types of expressions.
CREATE TABLE measured (r real, i int, n numeric(6,2), s smallint, d date, t time);
INSERT INTO measured VALUES (0.1, 3, 2.50, 7, '2024-02-28', '22:30'), (16777216, 1, 1, 1, '2024-01-31', '00:00');
SELECT r * i, r + n, r - s, i / r, r * r, r < 0.1, r = 0.1, r + 1 = 16777217 FROM measured ORDER BY r;
SELECT interval '3 hours' + t, t + interval '3 hours', t - interval '-2 days 1 hour', d + t, d + interval '1 month' FROM measured ORDER BY d;
SELECT starts_with('alphabet', 'alph'), 'alphabet' ^@ 'bet';
SELECT 'now()'::timestamp = now()::timestamp, '(2024-02-29)'::date, 'today!'::date = current_date, '2024-02-29 (10:00)'::timestamp;
SELECT '()'::date;
SELECT array_agg(ARRAY[i]) FROM measured;
SELECT ARRAY[ARRAY[1], ARRAY[2]];

-- Defaults are stored as text and keep their meaning when parsed again.
CREATE TABLE filled (id int PRIMARY KEY, y numeric DEFAULT extract(year FROM date '2024-02-29'), h int DEFAULT extract(century FROM current_date), t time DEFAULT LOCALTIME,
  p text DEFAULT position('b' IN current_user::text) || 'x', c text DEFAULT CASE length(current_user::text) WHEN 0 THEN 'none' ELSE 'some' END,
  b bool DEFAULT (now() BETWEEN '2000-01-01' AND '2999-01-01'), v varchar(3) DEFAULT left(md5('x'), 3), l int DEFAULT length('ab '::char(5)), k int DEFAULT (ARRAY[4, 5])[2]);
INSERT INTO filled (id) VALUES (1), (2);
INSERT INTO filled (id, y) SELECT 3, 1;
SELECT id, y, h, t IS NOT NULL, p, c, b, v, l, k FROM filled ORDER BY id;
SELECT 'int'::text::regtype::oid, 10 = 'postgres'::text::regrole AS own, 'pg_catalog'::text::regnamespace::oid::int;
