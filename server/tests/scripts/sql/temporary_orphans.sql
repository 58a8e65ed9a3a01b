-- A temporary object is dropped with its dependencies, even if another session drops them.
CREATE TABLE notes (id int, body text);
CREATE TABLE lists (id int, title text);
CREATE TYPE mood AS ENUM ('calm');
CREATE SEQUENCE numbers;
CREATE TEMP TABLE drafts (saved bool) INHERITS (notes);
CREATE TEMP VIEW saved AS SELECT id FROM drafts WHERE saved;
CREATE TEMP VIEW titles AS SELECT title FROM lists;
CREATE TEMP VIEW ids AS SELECT id, tableoid AS whose FROM lists;
CREATE TEMP TABLE diary (day int DEFAULT nextval('numbers'), m mood, entry text);
CREATE INDEX ON diary (m);
INSERT INTO diary (m, entry) VALUES ('calm', 'kept');
--! session other
SET client_min_messages = warning;
DROP TABLE notes CASCADE;
ALTER TABLE lists DROP COLUMN title CASCADE;
DROP TYPE mood CASCADE;
DROP SEQUENCE numbers CASCADE;
--! session main
SELECT relname FROM pg_class WHERE relpersistence = 't' AND relkind IN ('r', 'v') ORDER BY 1;
SELECT count(*) FROM pg_inherits;
SELECT * FROM drafts;
SELECT * FROM titles;
SELECT * FROM ids;
INSERT INTO diary (entry) VALUES ('new');
BEGIN;
SAVEPOINT s;
ALTER TABLE diary ADD COLUMN weather text;
SELECT * FROM diary ORDER BY entry;
ROLLBACK TO s;
SELECT * FROM diary ORDER BY entry;
COMMIT;
CREATE TEMP TABLE drafts (again int);
SELECT * FROM drafts;
DISCARD TEMP;
SELECT count(*) FROM pg_class WHERE relpersistence = 't';
-- A function that takes a temporary table's row type is dropped with the table.
CREATE TEMP TABLE points (x int, y int);
INSERT INTO points VALUES (3, 4);
CREATE FUNCTION far(p points) RETURNS int LANGUAGE sql AS 'SELECT p.x + p.y';
CREATE OR REPLACE FUNCTION far(p points) RETURNS int LANGUAGE sql AS 'SELECT p.x * p.y';
SELECT far(p), public.far(p) FROM points p;
DROP FUNCTION far(points);
CREATE FUNCTION far(p points) RETURNS int LANGUAGE sql AS 'SELECT p.x';
SELECT pronamespace::regnamespace::text FROM pg_proc WHERE proname = 'far';
DISCARD TEMP;
SELECT count(*) FROM pg_proc WHERE proname = 'far';
