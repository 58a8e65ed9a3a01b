-- Expressions have domain types, and every conversion to a domain checks its constraints.
CREATE DOMAIN pos AS int CHECK (VALUE > 0);
CREATE DOMAIN small AS pos CHECK (VALUE < 10);
CREATE DOMAIN code AS varchar(3) NOT NULL;
CREATE DOMAIN pair AS int[] CHECK (cardinality(VALUE) = 2);
CREATE TABLE t (p pos, s small, c code, ps pos[], pr pair);
INSERT INTO t VALUES (1, 2, 'abc', '{1,2}', '{3,4}');
SELECT pg_typeof(p) p, pg_typeof(s) s, pg_typeof(c) c, pg_typeof(ps) ps, pg_typeof(pr) pr FROM t;
SELECT pg_typeof(p + 1) a, pg_typeof(p::int) b, pg_typeof(s::pos) c, pg_typeof(pos(3)) d, pg_typeof(c || c) e FROM t;
SELECT pg_typeof(ps[1]) a, pg_typeof(ps[1:1]) b, pg_typeof(pr[1]) c, pg_typeof(pr[1:1]) d, pg_typeof(ARRAY[p]) e,
    pg_typeof(ARRAY[p, 1]) f, pg_typeof(ARRAY(SELECT p)) g, pg_typeof((ROW(p)).f1) h FROM t;
SELECT pg_typeof(coalesce(p, p)) a, pg_typeof(coalesce(p, s)) b, pg_typeof(coalesce(p, '0')) c, pg_typeof(nullif(p, p)) d,
    pg_typeof(CASE WHEN p = 1 THEN p END) e, pg_typeof(CASE WHEN p = 1 THEN p ELSE p END) f, pg_typeof(greatest(c, c)) g FROM t;
SELECT pg_typeof(ps || p) a, pg_typeof(ps || 0) b, pg_typeof(pr || pr) c, pg_typeof(unnest(ps)) d,
    pg_typeof(lag(p) OVER ()) e, pg_typeof(array_append(ps, '3')) f FROM t;
SELECT array_append(ps, '0') FROM t;
SELECT pg_typeof(max(p)) a, pg_typeof(array_agg(p)) b, pg_typeof(array_agg(p::int)) c, pg_typeof(any_value(c)) d FROM t;
SELECT pg_typeof(p) a, pg_typeof(p::int) b, p + 1 c FROM t GROUP BY p;
SELECT (p + 1)::pos + 1 AS a FROM t GROUP BY (p + 1)::pos;
SELECT pg_typeof(a) a, pg_typeof(b) b FROM (SELECT p, p FROM t UNION SELECT p, 1 FROM t) u (a, b);
SELECT pg_typeof(a) a, pg_typeof(b) b FROM (SELECT p, p FROM t INTERSECT SELECT p, 1 FROM t) u (a, b);
SELECT pg_typeof(p) FROM t JOIN (SELECT 1 AS p) u USING (p);
WITH RECURSIVE r (n) AS (SELECT p FROM t UNION SELECT n - 1 FROM r WHERE n > 0) SELECT * FROM r;
SELECT pos(0);
SELECT p || true FROM t;
SELECT lower(p) FROM t;
SELECT p::date FROM t;
INSERT INTO t (p, c) VALUES (true, 'a');
SELECT '_pos'::regtype, 'pos[]'::regtype, format_type('code'::regtype, NULL);

-- A value that has the domain already is not checked again; a changed one is.
SELECT coalesce(a.c, b.c) FROM (SELECT 1) one LEFT JOIN t a ON false LEFT JOIN t b ON false;
INSERT INTO t (p, c) SELECT p - 1, c FROM t;
INSERT INTO t (s, c) SELECT (p + 10)::pos, c FROM t;
INSERT INTO t (c) SELECT CASE WHEN p = 0 THEN c END FROM t;
INSERT INTO t (pr, c) SELECT pr[1:1], c FROM t;
INSERT INTO t (pr, c) SELECT array_append(pr, 1), c FROM t;
UPDATE t SET pr[3] = 1;
UPDATE t SET ps[1] = 0;

-- CREATE TABLE AS and views.
CREATE FUNCTION same(anyelement) RETURNS anyelement LANGUAGE sql AS 'SELECT $1';
CREATE FUNCTION anything() RETURNS record LANGUAGE sql AS 'SELECT 1::pos';
CREATE TABLE copied AS SELECT same(t.c) a, u b, j.c, r.d, x.e, x.f, p::int g
    FROM t, unnest(ps) u, json_to_record('{"c": 1}') j (c pos), anything() r (d pos), ROWS FROM (same(p), same(s)) x (e, f);
SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 'copied'::regclass AND attnum > 0 ORDER BY attnum;
INSERT INTO copied (a) VALUES ('abcd'::text);
INSERT INTO copied (a, b) VALUES ('a', 0);
CREATE VIEW v AS SELECT p, p::int AS i, p + 1 AS n, same(s) AS s, array_append(ps, '3') AS ps FROM t WHERE c = 'abc';
SELECT pg_typeof(p) p, pg_typeof(i) i, pg_typeof(s) s, pg_typeof(ps) ps FROM v;
CREATE VIEW w AS SELECT t.p, t.p::int AS i, t.p + 1 AS n FROM t, v WHERE t.c = 'abc';
SELECT pg_get_viewdef('w');
CREATE OR REPLACE VIEW w AS SELECT p::int, p::int AS i, p + 1 AS n FROM t;
SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conname = 'small_check';

-- Parameters.
PREPARE q (pos, code, pos[]) AS SELECT pg_typeof($1), $1 + 1 AS n, $2 AS c;
EXECUTE q (1, 'a', '{1}');
EXECUTE q (0, 'a', '{1}');
--! differs: the error has a position
EXECUTE q (1, 'abcd', '{1}');
EXECUTE q (1, NULL, '{1}');
--! differs: the error has no position
EXECUTE q (1, 'a', '{0}');
PREPARE i AS INSERT INTO t (p, c) VALUES ($1, $2) RETURNING p;
SELECT name, parameter_types FROM pg_prepared_statements WHERE name IN ('q', 'i') ORDER BY name;
EXECUTE i (0, 'a');
EXECUTE i (5, 'a');

-- Constraints that call a function.
CREATE FUNCTION is_even(n int) RETURNS bool LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN n % 2 = 0; END';
CREATE DOMAIN even AS int CHECK (is_even(VALUE));
CREATE TABLE evens (e even);
PREPARE e AS INSERT INTO evens VALUES ($1) RETURNING e;
EXECUTE e (2);
EXECUTE e (3);
SELECT even(e + 1) FROM evens;
SELECT lag(e, 1, '4') OVER () FROM evens;
DO $$ DECLARE e even; BEGIN e := NULL; e := 2; e := 3; END $$;

-- Changing a column's type.
ALTER TABLE evens ALTER e TYPE small;
ALTER TABLE evens ALTER e TYPE int;
UPDATE evens SET e = 0;
ALTER TABLE evens ALTER e TYPE pos;
