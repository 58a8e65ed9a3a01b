-- Rules, triggers, typed tables and NULLS NOT DISTINCT in the views that describe tables.
CREATE TYPE pair AS (a int, b int);
CREATE TABLE typed OF pair;
CREATE TABLE keyed (a int UNIQUE, b int UNIQUE NULLS NOT DISTINCT, c int PRIMARY KEY);
CREATE TABLE referencing (a int REFERENCES keyed);
CREATE TABLE ruled (a int);
CREATE RULE ignore_inserts AS ON INSERT TO ruled DO INSTEAD NOTHING;
CREATE TABLE triggered (a int);
CREATE FUNCTION keep_row() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
CREATE TRIGGER keep_row BEFORE INSERT ON triggered FOR EACH ROW EXECUTE FUNCTION keep_row();
SELECT tablename, hasrules, hastriggers FROM pg_tables WHERE schemaname = 'public' ORDER BY 1;
SELECT table_name, is_typed::text, user_defined_type_catalog, user_defined_type_schema, user_defined_type_name FROM information_schema.tables WHERE table_schema = 'public' ORDER BY 1;
SELECT constraint_name, nulls_distinct::text FROM information_schema.table_constraints WHERE table_name = 'keyed' AND constraint_type <> 'CHECK' ORDER BY 1;
