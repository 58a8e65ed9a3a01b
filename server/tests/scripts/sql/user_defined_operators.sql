CREATE FUNCTION near(a int, b int) RETURNS bool LANGUAGE sql IMMUTABLE AS 'SELECT abs(a - b) <= 1';
CREATE FUNCTION far(a int, b int) RETURNS bool LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN abs(a - b) > 1; END';
CREATE OPERATOR <~> (leftarg = int, rightarg = int, function = near, commutator = <~>, negator = <!~>, restrict = eqsel, join = eqjoinsel, hashes, merges);
SELECT 1 <~> 2, 1 <~> 3, 1 OPERATOR(public.<~>) 2, 5 OPERATOR(pg_catalog.+) 1;
CREATE OPERATOR <!~> (leftarg = int, rightarg = int, procedure = far, negator = <~>);
SELECT 1 <!~> 2, 1 <!~> 3, '1' <!~> 3, 1 <!~> '3';
SELECT 1::smallint <~> 2, 1::bigint <~> 2;
CREATE TABLE t (a int, b int);
INSERT INTO t SELECT i, i * i FROM generate_series(1, 5) i;
SELECT * FROM t WHERE a <~> b ORDER BY a;
SELECT x.a, y.a FROM t x JOIN t y ON x.b <!~> y.b AND x.a < y.a ORDER BY 1, 2;
-- Prefix operators.
CREATE OPERATOR !+ (rightarg = int, function = int4abs);
CREATE OPERATOR !+ (rightarg = int8, function = int8abs);
SELECT !+ (-5)::int8, !+ (-5);
CREATE OPERATOR !+ (leftarg = int8, function = int8inc);
-- Operators on a user-defined type, and overloads of a built-in operator.
CREATE TYPE money_of AS (amount numeric, currency text);
CREATE FUNCTION add_up(a money_of, b money_of) RETURNS money_of LANGUAGE sql AS $$ SELECT CASE WHEN (a).currency = (b).currency THEN row((a).amount + (b).amount, (a).currency)::money_of END $$;
CREATE OPERATOR + (leftarg = money_of, rightarg = money_of, function = add_up, commutator = +);
SELECT row(1, 'EUR')::money_of + row(2.50, 'EUR')::money_of;
SELECT 1 + 2, 1.5 + 2, date '2024-01-01' + 1;
CREATE AGGREGATE sum (money_of) (sfunc = add_up, stype = money_of);
CREATE FUNCTION add_up_strict(a money_of, b money_of) RETURNS money_of LANGUAGE sql STRICT AS 'SELECT a + b';
CREATE OR REPLACE AGGREGATE sum (money_of) (sfunc = add_up_strict, stype = money_of);
SELECT sum(row(a, 'EUR')::money_of), sum(a) FROM t;
-- Invalid definitions.
CREATE OPERATOR <~> (leftarg = int, rightarg = int, function = near);
CREATE OPERATOR #%# (leftarg = int);
CREATE OPERATOR #%# (function = near);
CREATE OPERATOR #%# (leftarg = int, function = near);
CREATE OPERATOR #%# (leftarg = int, rightarg = text, function = near);
CREATE OPERATOR #%# (leftarg = setof int, rightarg = int, function = near);
CREATE OPERATOR #%# (rightarg = int8, function = int8inc, commutator = #%#);
CREATE OPERATOR #%# (leftarg = int, rightarg = int, function = int4pl, negator = ##);
CREATE OPERATOR #%# (leftarg = int, rightarg = int, function = int4pl, hashes);
CREATE OPERATOR #%# (leftarg = int, rightarg = int, function = near, negator = #%#);
CREATE OPERATOR #%# (leftarg = int, rightarg = int, function = near, restrict = nosuch);
CREATE OPERATOR #%# (leftarg = int, rightarg = int, function = near, "Leftarg" = int, invalid_att = int);
-- The catalog.
SELECT oprname, oprkind, oprleft::regtype, oprright::regtype, oprresult::regtype, oprcom::regoperator, oprnegate::regoperator, oprcode, oprrest, oprjoin, oprcanhash, oprcanmerge FROM pg_operator WHERE oprnamespace = 'public'::regnamespace ORDER BY oprname, oprleft::regtype::text;
SELECT '<~>(int,int)'::regoperator, '<~>'::regoper, 'public.<!~>(int4,int4)'::regoperator;
COMMENT ON OPERATOR <~> (int, int) IS 'nearly';
COMMENT ON OPERATOR <~> (int, text) IS 'nothing';
SELECT obj_description('<~>'::regoper, 'pg_operator');
-- Operators in stored definitions.
CREATE VIEW v AS SELECT a, b FROM t WHERE a <~> b AND NOT a <!~> b + 0;
SELECT pg_get_viewdef('v');
ALTER TABLE t ADD CONSTRAINT c CHECK (a <~> b OR b > 0);
SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conname = 'c';
INSERT INTO t VALUES (5, -5);
CREATE SCHEMA s;
ALTER OPERATOR <~> (int, int) SET SCHEMA s;
SELECT 1 <~> 2;
SELECT 1 OPERATOR(s.<~>) 2;
SELECT pg_get_viewdef('v');
SELECT * FROM v ORDER BY a;
-- ALTER and DROP.
ALTER OPERATOR s.<~> (int, int) SET (restrict = none, join = none);
SELECT oprrest, oprjoin FROM pg_operator WHERE oprname = '<~>' AND oprnamespace = 's'::regnamespace;
ALTER OPERATOR s.<~> (int, int) SET (restrict = contsel);
--! differs: changing the commutator is not supported
ALTER OPERATOR s.<~> (int, int) SET (commutator = <~>);
ALTER OPERATOR s.<~> (int, int) SET (nosuch = x);
DROP OPERATOR <~> (int, int);
DROP OPERATOR IF EXISTS <~> (int, int);
DROP OPERATOR + (int, int);
DROP OPERATOR !+ (NONE, int8);
DROP FUNCTION far (int, int);
DROP OPERATOR s.<~> (int, int);
DROP OPERATOR s.<~> (int, int) CASCADE;
SELECT a FROM t ORDER BY a;
DROP TYPE money_of CASCADE;
DROP SCHEMA s CASCADE;
