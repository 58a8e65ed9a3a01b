-- UNLOGGED shows in the catalog and restricts foreign keys.
CREATE VIEW persistence AS SELECT relname, relpersistence FROM pg_class WHERE relnamespace = 'public'::regnamespace ORDER BY 1;
CREATE UNLOGGED TABLE parent (id serial PRIMARY KEY);
CREATE UNLOGGED TABLE child (id int REFERENCES parent);
CREATE UNLOGGED TABLE copied AS SELECT 1 AS a;
CREATE UNLOGGED SEQUENCE s;
CREATE TABLE alike (LIKE parent);
TABLE persistence;
CREATE TABLE refused (id int REFERENCES parent);
ALTER TABLE child SET LOGGED;
ALTER TABLE parent SET LOGGED;
ALTER TABLE child SET LOGGED;
ALTER TABLE parent SET UNLOGGED;
ALTER TABLE alike SET UNLOGGED;
ALTER SEQUENCE s SET LOGGED;
TABLE persistence;
CREATE TEMP TABLE scratch (id int PRIMARY KEY);
ALTER TABLE scratch SET UNLOGGED;
CREATE UNLOGGED TABLE refused (id int REFERENCES scratch);
