-- EXECUTE: arguments, their conversion, and results.
CREATE TABLE t (a int PRIMARY KEY, b text, c numeric(6, 2));
INSERT INTO t VALUES (1, 'one', 1.5), (2, 'two', 2.5), (3, NULL, NULL);
PREPARE get (int) AS SELECT a, b, c FROM t WHERE a = $1;
EXECUTE get (1);
EXECUTE get (1 + 1);
EXECUTE get ('3');
EXECUTE get (NULL);
EXECUTE get (2.4);
EXECUTE get (abs(-2)::int8);
EXECUTE get ('two');
EXECUTE get (text 'two');
EXECUTE get (now());
EXECUTE get;
EXECUTE get ();
EXECUTE get (1, 2);
EXECUTE get (a);
EXECUTE get ((SELECT 1));
EXECUTE get (count(*));
EXECUTE get (sum(1));
EXECUTE get ($1);
EXECUTE nosuch (1);
EXECUTE nosuch;
-- Parameter types that are inferred or unknown.
PREPARE put AS INSERT INTO t VALUES ($1, $2, $3);
EXECUTE put (4, 'four', 4.555);
EXECUTE put ('5', 5, 5);
EXECUTE put (5, 'five', 12345.6);
EXECUTE put (4, 'again', 0);
PREPARE mixed (unknown, text) AS UPDATE t SET b = b || $2 WHERE a >= $1 RETURNING a, b;
--! unordered
EXECUTE mixed (2, '!');
--! unordered
EXECUTE mixed (2, 3);
PREPARE gone AS DELETE FROM t WHERE a = ANY ($1);
EXECUTE gone ('{1,2}');
EXECUTE gone (ARRAY[3]);
SELECT * FROM t ORDER BY a;
PREPARE undetermined AS SELECT $2 + 1;
PREPARE wrong (nosuch) AS SELECT 1;
PREPARE wrong AS SELECT nosuch;
PREPARE wrong AS SET TimeZone = 'UTC';
PREPARE wrong AS EXECUTE get (1);
PREPARE get AS SELECT 1;
-- An error aborts the enclosing transaction.
BEGIN;
EXECUTE put (10, 'ten', NULL);
EXECUTE get (10);
EXECUTE get (10, 11);
EXECUTE get (10);
ROLLBACK;
EXECUTE get (10);
-- A sequence's values as arguments.
CREATE SEQUENCE s;
EXECUTE put (nextval('s') + 100, 'next', nextval('s'));
SELECT * FROM t WHERE a > 100;
-- A statement is replanned after a schema change, but its result type must not change.
PREPARE star AS SELECT * FROM t WHERE a = 4;
PREPARE named AS SELECT a, b FROM t WHERE a = 4;
EXECUTE star;
ALTER TABLE t ADD COLUMN d int DEFAULT 7;
EXECUTE star;
EXECUTE named;
ALTER TABLE t DROP COLUMN d;
EXECUTE star;
--! simple
EXECUTE named; EXECUTE get (4);
CREATE TABLE u (a int);
PREPARE from_u AS SELECT a FROM u;
DROP TABLE u;
EXECUTE from_u;
CREATE TABLE u (a int);
INSERT INTO u VALUES (7);
EXECUTE from_u;
DROP SEQUENCE s;
DEALLOCATE get;
EXECUTE get (4);
DEALLOCATE ALL;
-- Parameter types do not change when the columns do.
CREATE TABLE doc (a int PRIMARY KEY, b text);
PREPARE keep AS INSERT INTO doc VALUES ($1, $2);
PREPARE seek AS SELECT b FROM doc WHERE a = $1;
ALTER TABLE doc ALTER a TYPE bigint;
EXECUTE keep (1, '{}');
EXECUTE seek (1);
ALTER TABLE doc ALTER b TYPE jsonb USING b::jsonb;
EXECUTE keep (2, '[]');
SELECT a, b::text FROM doc;
DEALLOCATE ALL;
DROP TABLE doc;
-- Listing prepared statements.
DEALLOCATE ALL;
PREPARE one AS SELECT a, b FROM t WHERE a = $1;
PREPARE two (int, text) AS SELECT $1, $2;
SELECT name, statement, parameter_types, from_sql, prepare_time <= now() AS past FROM pg_prepared_statements WHERE from_sql ORDER BY name;
DEALLOCATE one;
SELECT name FROM pg_prepared_statements WHERE from_sql;
DEALLOCATE two;
