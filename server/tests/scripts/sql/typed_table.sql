-- A column keeps the domain, modifier and collation of the field or column that it is copied from.
CREATE DOMAIN positive AS int DEFAULT 7 CHECK (VALUE > 0);
CREATE DOMAIN code AS varchar(3) COLLATE "POSIX" NOT NULL;
CREATE TYPE item AS (a positive, b positive[], c code, d numeric(4, 1));
CREATE TABLE typed OF item (c WITH OPTIONS DEFAULT 'x');
INSERT INTO typed (a) VALUES (-1);
INSERT INTO typed (b) VALUES (ARRAY[1, -1]);
INSERT INTO typed (c) VALUES (NULL);
INSERT INTO typed (d) VALUES (1.26) RETURNING a, c, d;
UPDATE typed SET a = 0;
CREATE TABLE plain (a positive, b positive[], c code, d numeric(4, 1));
CREATE TABLE copy_like (LIKE plain) PARTITION BY LIST (d);
CREATE TABLE copy_partition PARTITION OF copy_like (a DEFAULT 1, c DEFAULT 'y', d DEFAULT 1) DEFAULT;
CREATE TABLE copy_child () INHERITS (plain);
CREATE TABLE copy_query AS TABLE plain;
CREATE VIEW copy_view AS TABLE plain;
CREATE MATERIALIZED VIEW copy_materialized AS TABLE plain;
CREATE TABLE copy_like_view (LIKE copy_view);
SELECT relname, string_agg(format_type(atttypid, atttypmod) || ' ' || attcollation, ', ' ORDER BY attnum) FROM pg_attribute JOIN pg_class c ON c.oid = attrelid WHERE attnum > 0 AND (relname LIKE 'copy\_%' OR relname IN ('item', 'typed')) GROUP BY 1 ORDER BY 1;
