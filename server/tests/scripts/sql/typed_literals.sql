-- N'…' and CHAR '…' have type character, with no length limit.
SELECT N'a ', pg_typeof(n'a'), length(N'a '), N'a ' = 'a', N'it''s ' || '|';
SELECT CHAR 'abc', NCHAR 'abc', NATIONAL CHARACTER 'abc', CHAR(2) 'abc';
CREATE TABLE t (a text);
INSERT INTO t VALUES ('x ');
INSERT INTO t VALUES (N'x ');
SELECT length(a) FROM t ORDER BY 1;
SELECT length(a) FROM t WHERE a = N'x ';
CREATE VIEW v AS SELECT N'ab ';
SELECT *, pg_get_viewdef('v') FROM v;
-- A regproc must name exactly one function.
SELECT 'abs'::regproc;
SELECT to_regproc('abs'), to_regproc('public.now'), to_regproc('pg_catalog.now');
