-- The roles, functions and other objects that all scenarios use and none changes.

-- alice has all privileges on the tables of a scenario, and bob only those that it grants.
CREATE ROLE alice;
CREATE ROLE bob;

CREATE SCHEMA fixed;
GRANT USAGE ON SCHEMA fixed TO PUBLIC;

CREATE FUNCTION fixed.inlined(a bigint) RETURNS int LANGUAGE sql IMMUTABLE
    AS 'SELECT (a % 3)::int';
CREATE FUNCTION fixed.looked_up(a bigint) RETURNS int LANGUAGE sql STABLE
    AS 'SELECT max(g) FROM generate_series(0, 4) g WHERE g < a';
CREATE FUNCTION fixed.initial(a text) RETURNS text LANGUAGE plpgsql IMMUTABLE STRICT
    AS 'BEGIN RETURN left(a, 1); END';
CREATE FUNCTION fixed.sql_coalesce(a anycompatible, b anycompatible) RETURNS anycompatible
    LANGUAGE sql IMMUTABLE AS 'SELECT coalesce(a, b)';
CREATE FUNCTION fixed.plpgsql_coalesce(a anycompatible, b anycompatible) RETURNS anycompatible
    LANGUAGE plpgsql IMMUTABLE AS 'BEGIN IF a IS NULL THEN RETURN b; END IF; RETURN a; END';
CREATE FUNCTION fixed.distance(a bigint, b bigint) RETURNS int LANGUAGE plpgsql IMMUTABLE
    AS 'BEGIN RETURN abs(a - b); END';
CREATE OPERATOR fixed.<-> (LEFTARG = bigint, RIGHTARG = bigint, FUNCTION = fixed.distance);

-- The check holds for every value, because a failure would depend on the order of evaluation.
CREATE DOMAIN fixed.whole AS int CHECK (fixed.distance(VALUE, 0) >= 0);
