-- In a PL/pgSQL function with a polymorphic result, $0 is a variable of the result's type.
CREATE FUNCTION halve(anyelement) RETURNS anyelement LANGUAGE plpgsql AS 'DECLARE half ALIAS FOR $0; BEGIN half := $1 / 2.0; RETURN half; END';
SELECT halve(5), halve(5.0::float8), halve(NULL::bigint);
CREATE FUNCTION twice(anyelement) RETURNS anyarray LANGUAGE plpgsql AS 'BEGIN $0 := array_append($0, $1); RETURN $0 || $0; END';
SELECT twice(true), twice('a'::text);
CREATE FUNCTION first_of(anyarray) RETURNS anyelement LANGUAGE plpgsql AS 'DECLARE item $0%TYPE := $1[1]; BEGIN RETURN item; END';
SELECT first_of(ARRAY[3, 4]);
SELECT $0;
