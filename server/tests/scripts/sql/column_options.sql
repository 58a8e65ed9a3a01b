-- A dump of PostgreSQL 15.20 by another release sets pg_attver on every column.
CREATE TABLE t (a int, b int);
--! cairn: PostgreSQL 18 rejects the option
ALTER TABLE ONLY t ALTER COLUMN a SET (pg_attver=1), ALTER COLUMN b SET (pg_attver=2, n_distinct=5);
--! cairn: PostgreSQL 18 rejects the option
SELECT attname, attoptions FROM pg_attribute WHERE attrelid = 't'::regclass AND attnum > 0 ORDER BY 1;
ALTER TABLE t SET (pg_attver=1);
