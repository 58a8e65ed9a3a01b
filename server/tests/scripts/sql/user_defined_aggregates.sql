CREATE TABLE t (id int PRIMARY KEY, g text, n int, f float8);
INSERT INTO t VALUES (1, 'a', 5, 1.5), (2, 'a', NULL, 2), (3, 'b', 7, 2.5), (4, 'b', 7, NULL), (5, 'b', 1, 4), (6, 'c', NULL, NULL);
-- Built-in support functions, in both syntaxes. The initial states show in the results.
CREATE AGGREGATE damped (basetype = integer, stype = bigint[], initcond1 = '{2,10}', sfunc = int4_avg_accum, finalfunc = int8_avg);
CREATE AGGREGATE balance (integer) (stype1 = integer, initcond1 = '100', sfunc1 = int4mi);
CREATE AGGREGATE ticket (*) (parallel = safe, stype = bigint, initcond = '500', sfunc = int8inc);
CREATE AGGREGATE parity (basetype = 'Any', stype = integer, initcond = '-1', sfunc = int4um);
CREATE AGGREGATE ticket (holder "any") (stype = bigint, initcond = '-20', sfunc = int8inc_any);
SELECT damped(n), balance(n), ticket(*), parity(*), ticket(g), ticket(n) FROM t;
SELECT g, damped(n), balance(n), ticket(*) FROM t GROUP BY g ORDER BY g;
SELECT balance(DISTINCT n), balance(n) FILTER (WHERE g = 'b'), ticket(DISTINCT g) FROM t;
SELECT balance(n), ticket(*) FROM t WHERE false;
-- The first value becomes the initial state. A state that has become NULL stays NULL.
CREATE AGGREGATE least_of (int4) (sfunc = int4smaller, stype = int4, sortop = <);
SELECT least_of(n), least_of(n) FILTER (WHERE n > 5) FROM t;
-- User-defined transition functions in SQL and PL/pgSQL.
CREATE FUNCTION join_up(a text, b text) RETURNS text LANGUAGE sql AS $$ SELECT concat_ws('-', a, b) $$;
CREATE AGGREGATE joined (text) (sfunc = join_up, stype = text);
SELECT joined(g ORDER BY id DESC), joined(n::text ORDER BY n, id) FROM t;
SELECT g, joined(DISTINCT n::text ORDER BY n::text DESC) FROM t GROUP BY g ORDER BY g;
CREATE FUNCTION grow(s int[], x int, y int) RETURNS int[] LANGUAGE plpgsql AS $$ BEGIN RETURN s || (coalesce(x, 0) * y); END $$;
CREATE FUNCTION whole(s int[], factor int) RETURNS text LANGUAGE plpgsql AS $$ BEGIN RETURN 'x' || factor || s::text; END $$;
CREATE AGGREGATE grown (int, int) (sfunc = grow, stype = int[], initcond = '{}');
SELECT grown(n, id ORDER BY id) FROM t;
SELECT g, grown(n, id ORDER BY id), count(*) FROM t GROUP BY g HAVING cardinality(grown(n, id)) > 1 ORDER BY g;
-- Named arguments, VARIADIC and polymorphic aggregates.
CREATE FUNCTION first_of(anyelement, anyelement) RETURNS anyelement LANGUAGE sql IMMUTABLE STRICT AS 'SELECT $1';
CREATE AGGREGATE first (anyelement) (sfunc = first_of, stype = anyelement);
SELECT first(g ORDER BY id), first(n ORDER BY id DESC), pg_typeof(first(f)) FROM t;
CREATE FUNCTION add_gaps(so_far int, VARIADIC cells anyarray) RETURNS int LANGUAGE sql AS 'SELECT so_far + count(*)::int FROM unnest(cells) cell WHERE cell IS NULL';
CREATE AGGREGATE gaps (VARIADIC cells anyarray) (sfunc = add_gaps, stype = int, initcond = '0');
SELECT gaps(id, n, n) FROM t;
SELECT gaps(VARIADIC ARRAY[f, NULL]) FROM t;
-- WITHIN GROUP.
CREATE FUNCTION nth_of(int[], int) RETURNS int LANGUAGE sql AS 'SELECT $1[$2]';
CREATE AGGREGATE nth (int ORDER BY int) (sfunc = array_append, stype = int[], finalfunc = nth_of);
CREATE FUNCTION push(int[], int) RETURNS int[] LANGUAGE sql AS 'SELECT $1 || $2';
CREATE AGGREGATE nth (int ORDER BY int) (sfunc = push, stype = int[], finalfunc = nth_of);
SELECT nth(1) WITHIN GROUP (ORDER BY n), nth(2) WITHIN GROUP (ORDER BY n) FROM t WHERE id = 3;
SELECT nth(2) FROM t;
SELECT balance(n) WITHIN GROUP (ORDER BY n) FROM t;
-- As window functions.
SELECT id, balance(n) OVER (ORDER BY id), ticket(*) OVER (PARTITION BY g), joined(g) OVER (ORDER BY id ROWS 1 PRECEDING) FROM t ORDER BY id;
SELECT id, grown(n, 1) OVER (ORDER BY id ROWS BETWEEN 1 PRECEDING AND 1 FOLLOWING EXCLUDE CURRENT ROW) FROM t ORDER BY id;
CREATE FUNCTION log_in(text, anyelement) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT coalesce($1, '''') || ''+'' || coalesce($2::text, ''-'')';
CREATE FUNCTION log_out(text, anyelement) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT $1 || ''_'' || coalesce($2::text, ''-'')';
CREATE AGGREGATE logged (anyelement) (stype = text, sfunc = log_in, mstype = text, msfunc = log_in, minvfunc = log_out);
SELECT id, logged(n) OVER (ORDER BY id ROWS BETWEEN 1 PRECEDING AND CURRENT ROW), logged(n) OVER (ORDER BY id) FROM t ORDER BY id;
SELECT id, logged(n) FILTER (WHERE n > 1) OVER (ORDER BY id ROWS BETWEEN 2 PRECEDING AND CURRENT ROW) FROM t ORDER BY id;
SELECT nth(1) WITHIN GROUP (ORDER BY n) OVER () FROM t;
-- An aggregate called by its own transition function, and a function called by its own default.
CREATE FUNCTION sum_again(int, int) RETURNS int LANGUAGE sql AS 'SELECT $1 + $2';
CREATE AGGREGATE again (int) (sfunc = sum_again, stype = int, initcond = '0');
CREATE OR REPLACE FUNCTION sum_again(int, int) RETURNS int LANGUAGE sql AS 'SELECT again($2) + $1';
DO $$ BEGIN PERFORM again(1); EXCEPTION WHEN statement_too_complex THEN RAISE NOTICE 'without end'; END $$;
CREATE FUNCTION asks(a int DEFAULT 0) RETURNS int LANGUAGE sql AS 'SELECT $1';
CREATE OR REPLACE FUNCTION asks(a int DEFAULT asks()) RETURNS int LANGUAGE sql AS 'SELECT $1';
DO $$ BEGIN PERFORM asks(); EXCEPTION WHEN statement_too_complex THEN RAISE NOTICE 'without end'; END $$;
DROP AGGREGATE again (int);
DROP FUNCTION sum_again, asks;
-- Invalid definitions.
CREATE AGGREGATE bad (int) (sfunc = int4pl);
CREATE AGGREGATE bad (int) (stype = int4);
CREATE AGGREGATE bad (sfunc = int4pl, stype = int4);
CREATE AGGREGATE bad (int) (basetype = int4, sfunc = int4pl, stype = int4);
CREATE AGGREGATE bad (int) (sfunc = nosuch, stype = int4);
CREATE AGGREGATE bad (text) (sfunc = int4pl, stype = int4);
CREATE AGGREGATE bad (int) (sfunc = int8pl, stype = int4);
CREATE AGGREGATE bad (int) (sfunc = int4pl, stype = int4, msfunc = int4pl);
CREATE AGGREGATE bad (int) (sfunc = int4pl, stype = int4, mstype = int4, msfunc = int4pl);
CREATE AGGREGATE bad (int) (sfunc = int4pl, stype = int4, hypothetical);
CREATE AGGREGATE bad (int) (sfunc = int4pl, stype = int4, initcond = 'x');
CREATE AGGREGATE bad (int) (sfunc = int4pl, stype = anyelement);
CREATE AGGREGATE bad (int) (sfunc = int4_avg_accum, stype = int8[]);
CREATE AGGREGATE bad (int, int) (sfunc = grow, stype = int[], sortop = <);
CREATE AGGREGATE bad (int) (sfunc = int4pl, stype = int4, parallel = perhaps);
CREATE AGGREGATE odd (int) ("Sfunc1" = int4pl, sfunc = int4pl, stype = int4, what = 'is this');
CREATE AGGREGATE balance (int4) (sfunc = int4larger, stype = int4);
CREATE OR REPLACE AGGREGATE balance (int4) (sfunc = int4larger, stype = int4);
SELECT balance(n) FROM t;
CREATE OR REPLACE AGGREGATE balance (int4) (sfunc = int4_sum, stype = int8);
CREATE OR REPLACE FUNCTION balance (int4) RETURNS int4 LANGUAGE sql AS 'SELECT 1';
-- The catalog.
SELECT p.proname, p.prokind, a.aggkind, a.aggnumdirectargs, a.aggtransfn, a.aggfinalfn, a.aggtranstype::regtype, a.agginitval, a.aggmtransfn, a.aggminvtransfn, a.aggfinalmodify, a.aggsortop::regoperator, p.prosrc, p.provolatile, p.proparallel, pg_get_function_arguments(p.oid)
  FROM pg_aggregate a JOIN pg_proc p ON a.aggfnoid = p.oid WHERE p.pronamespace = 'public'::regnamespace ORDER BY p.proname, pg_get_function_arguments(p.oid);
SELECT pg_get_functiondef('damped'::regproc);
COMMENT ON AGGREGATE damped (int4) IS 'a mean';
COMMENT ON AGGREGATE ticket (*) IS 'a number';
COMMENT ON AGGREGATE nosuch (*) IS 'nothing';
SELECT obj_description('damped'::regproc, 'pg_proc'), obj_description('ticket()'::regprocedure, 'pg_proc');
-- ALTER and DROP.
CREATE SCHEMA s;
ALTER AGGREGATE damped (int4) RENAME TO mean;
ALTER AGGREGATE mean (int4) SET SCHEMA s;
SELECT mean(n) FROM t;
SELECT s.mean(n) FROM t;
ALTER FUNCTION balance (int4) STRICT;
DROP FUNCTION balance (int4);
DROP AGGREGATE nosuch (int4);
DROP AGGREGATE nosuch (*);
DROP AGGREGATE join_up (text, text);
DROP FUNCTION join_up (text, text);
CREATE VIEW v AS SELECT g, joined(g ORDER BY id) AS j, s.mean(n) FROM t GROUP BY g;
SELECT pg_get_viewdef('v', true);
SELECT * FROM v ORDER BY g;
DROP AGGREGATE joined (text);
DROP FUNCTION join_up (text, text) CASCADE;
DROP AGGREGATE s.mean (int4), ticket (*);
DROP SCHEMA s CASCADE;
