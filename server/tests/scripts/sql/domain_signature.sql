-- The signature of a function names the domain of an argument, not its base type.
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE FUNCTION scaled(int, positive) RETURNS int LANGUAGE sql AS 'SELECT $1 * $2';
SELECT 'scaled(int, positive)'::regprocedure::text AS name, has_function_privilege('scaled(int,positive)', 'EXECUTE') AS may;
SELECT to_regprocedure('scaled(int, int)') IS NULL AS missing;
