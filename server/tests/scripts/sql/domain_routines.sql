-- Domains in triggers, functions, operators, casts and aggregates.
CREATE DOMAIN pos AS int CHECK (VALUE > 0);
CREATE DOMAIN required AS int NOT NULL;
CREATE DOMAIN email AS text CHECK (VALUE LIKE '%@%');
CREATE DOMAIN code AS varchar(3);
CREATE TYPE item AS (p pos, n int);
CREATE DOMAIN ordered AS item CHECK ((VALUE).p < (VALUE).n);

-- A trigger cannot store a value that violates its domain.
CREATE TABLE t (how text, p pos, r required DEFAULT 1, i item, o ordered, ps pos[]);
CREATE FUNCTION spoil() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    CASE new.how
    WHEN 'field' THEN new.p := -1; --
    WHEN 'null' THEN new.r := NULL; --
    WHEN 'into' THEN SELECT -1 INTO new.p; --
    WHEN 'no row' THEN SELECT 1 INTO new.r WHERE false; --
    WHEN 'row' THEN new := ROW('', -1, 1, NULL, NULL, NULL); --
    WHEN 'into row' THEN SELECT '', -1, 1 INTO new; --
    WHEN 'short row' THEN SELECT '', 1 INTO new; --
    WHEN 'composite' THEN new.i := ROW(-1, 1); --
    WHEN 'subfield' THEN new.i.p := -1; --
    WHEN 'whole' THEN new.o := ROW(2, 1); --
    WHEN 'part' THEN new.o.n := 0; --
    WHEN 'element' THEN new.ps[1] := -1; --
    WHEN 'json' THEN new := json_populate_record(new, '{"p": -1}'); --
    ELSE new.p := new.p + 1; new.i := ROW(1, 1); new.o.n := 5; new.ps[1] := 1; EXECUTE 'SELECT $1' USING old.r; --
    END CASE; --
    RETURN new; --
END $$;
CREATE TRIGGER spoil BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION spoil();
INSERT INTO t (how) VALUES ('field');
INSERT INTO t (how) VALUES ('null');
INSERT INTO t (how) VALUES ('into');
INSERT INTO t (how) VALUES ('no row');
--! differs: a row is converted when it is assigned to NEW
INSERT INTO t (how) VALUES ('row');
--! differs: a row is converted when it is assigned to NEW
INSERT INTO t (how) VALUES ('into row');
--! differs: a row is converted when it is assigned to NEW
INSERT INTO t (how) VALUES ('short row');
INSERT INTO t (how) VALUES ('composite');
INSERT INTO t (how) VALUES ('subfield');
INSERT INTO t (how) VALUES ('whole');
INSERT INTO t (how, o) VALUES ('part', '(1,2)');
INSERT INTO t (how) VALUES ('element');
INSERT INTO t (how) VALUES ('json');
INSERT INTO t (how, p, o) VALUES ('valid', 1, '(1,2)');
SELECT p, r, i, o, ps::int[] FROM t;
SELECT json_populate_record(o, '{"n": 0}') FROM t;
DO $$ DECLARE r required; BEGIN END $$;
DO $$ DECLARE o ordered := ROW(2, 1); BEGIN END $$;
DO $$ DECLARE r record; BEGIN SELECT p INTO r FROM t; r.p := 0; END $$;

-- Overloads.
CREATE FUNCTION f(text) RETURNS text LANGUAGE sql AS $$ SELECT 'text' $$;
DROP FUNCTION f(email);
CREATE OR REPLACE FUNCTION f(email) RETURNS text LANGUAGE sql AS $$ SELECT 'email' $$;
SELECT f('a@b') a, f('a@b'::text) b, f('a@b'::email) c, f('a'::code) d;
CREATE VIEW calls AS SELECT f('a@b'::email) a, f('a@b'::email::text) b;
SELECT * FROM calls;
COMMENT ON FUNCTION f(email) IS 'domain';
SELECT oid::regprocedure, obj_description(oid, 'pg_proc') FROM pg_proc WHERE proname = 'f' ORDER BY oid;
DROP FUNCTION f(email);
DROP VIEW calls;
DROP FUNCTION f(email);
SELECT f('a@b'::email);
CREATE FUNCTION shown(c code) RETURNS text LANGUAGE sql AS 'SELECT pg_typeof(c) || c';
SELECT shown('abc');
SELECT shown('abcd'::text);
CREATE FUNCTION plain(p pos) RETURNS int LANGUAGE sql AS 'SELECT p';
SELECT pg_typeof(plain(p)) FROM t;
CREATE OR REPLACE FUNCTION plain(p pos) RETURNS pos LANGUAGE sql AS 'SELECT p';
CREATE FUNCTION many(VARIADIC ps pos[]) RETURNS regtype LANGUAGE sql AS 'SELECT pg_typeof(ps)';
SELECT many(1, 2);
SELECT many(1, 0);

-- Results.
CREATE FUNCTION out_sql(n int, OUT a pos, OUT b int) LANGUAGE sql AS 'SELECT n, n';
SELECT pg_typeof(a), * FROM out_sql(1);
SELECT * FROM out_sql(0);
CREATE FUNCTION out_one(n int, OUT a pos) LANGUAGE sql STRICT AS 'SELECT n';
--! differs: the function is not inlined, so the error has a context
SELECT out_one(0);
CREATE FUNCTION out_table(n int) RETURNS TABLE (a pos) LANGUAGE sql AS 'SELECT generate_series(n, 1)';
SELECT * FROM out_table(0);
CREATE FUNCTION out_row(n int) RETURNS item LANGUAGE sql AS 'SELECT ROW(n, n)::item';
--! differs: the function is not inlined, so the error has a context
SELECT out_row(0);
CREATE FUNCTION out_whole(n int) RETURNS ordered LANGUAGE plpgsql AS 'BEGIN RETURN ROW(1::pos, n); END';
SELECT out_whole(2);
SELECT out_whole(1);
CREATE FUNCTION out_set(n int) RETURNS SETOF ordered LANGUAGE plpgsql AS 'BEGIN RETURN NEXT ROW(1::pos, n)::item; END';
SELECT * FROM out_set(2);
--! differs: PostgreSQL does not check the rows of RETURN NEXT
SELECT * FROM out_set(1);
CREATE FUNCTION less_sql(anyelement) RETURNS anyelement LANGUAGE sql AS 'SELECT $1 - 1';
CREATE FUNCTION less_pl(x anyelement) RETURNS anyelement LANGUAGE plpgsql AS 'BEGIN RETURN x - 1; END';
CREATE FUNCTION less_out(x anyelement, OUT y anyelement, OUT z anyarray) LANGUAGE plpgsql AS 'BEGIN y := x - 1; z := ARRAY[x - 2]; END';
SELECT less_sql(1), less_pl(1), less_out(1), pg_typeof(less_sql(2::pos)) a, pg_typeof(less_pl(2::pos)) b;
SELECT less_sql(1::pos);
--! differs: RETURN casts its value, which changes the context
SELECT less_pl(1::pos);
SELECT less_out(1::pos);
SELECT less_out(2::pos);
SELECT pg_typeof(y) y, pg_typeof(z) z FROM less_out(3::pos);
CREATE PROCEDURE decrement(INOUT p pos) LANGUAGE sql AS 'SELECT p - 1';
CALL decrement(2);
CALL decrement(1);

-- Operators.
CREATE FUNCTION same_email(email, email) RETURNS bool LANGUAGE sql AS 'SELECT lower($1) = lower($2)';
CREATE OPERATOR = (LEFTARG = email, RIGHTARG = email, FUNCTION = same_email);
SELECT 'A@b'::email = 'a@b'::email a, 'A@b'::email = 'a@b' b, 'A@b'::email = 'a@b'::text c;
SELECT 'A@b'::email = 'ab';
SELECT oid::regoperator, oprleft::regtype FROM pg_operator WHERE oprcode = 'same_email'::regproc;
DROP DOMAIN email;
DROP OPERATOR = (email, email);
SELECT 'A@b'::email = 'a@b'::email;

-- Casts.
CREATE FUNCTION to_date(pos) RETURNS date LANGUAGE sql AS 'SELECT current_date';
CREATE CAST (pos AS date) WITH FUNCTION to_date(pos);
CREATE CAST (date AS pos) WITH INOUT;
--! differs: no warning precedes the error
CREATE CAST (pos AS oid) WITHOUT FUNCTION;
SELECT 1::pos::date;
SELECT 1::date;
SELECT castsource::regtype, casttarget::regtype FROM pg_cast WHERE castsource = 'pos'::regtype;
DROP CAST (int AS date);
DROP CAST (pos AS date);

-- Aggregates.
CREATE FUNCTION subtract(pos, int) RETURNS pos LANGUAGE sql AS 'SELECT $1 - $2';
CREATE AGGREGATE rest(int) (SFUNC = subtract, STYPE = pos, INITCOND = '0');
CREATE AGGREGATE rest(int) (SFUNC = int4mi, STYPE = pos, INITCOND = '5');
CREATE AGGREGATE rest(int) (SFUNC = subtract, STYPE = pos, INITCOND = '5');
CREATE AGGREGATE rest(pos) (SFUNC = int4mi, STYPE = int, INITCOND = '0');
SELECT rest(n) a, pg_typeof(rest(n)) b, rest(n::pos) c FROM generate_series(1, 2) n;
--! differs: the function is inlined, so the error has no context
SELECT rest(n) FROM generate_series(1, 3) n;
SELECT aggtranstype::regtype FROM pg_aggregate JOIN pg_proc p ON p.oid = aggfnoid WHERE proname = 'rest' ORDER BY p.oid;
DROP AGGREGATE rest(pos);
SELECT rest(1::pos);
