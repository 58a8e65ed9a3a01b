-- CREATE DATABASE with TEMPLATE, which test suites use to create a database per process.
CREATE ROLE reader;
CREATE DATABASE origin;
--! session maker@origin
CREATE SCHEMA shop;
GRANT USAGE ON SCHEMA shop TO reader;
ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO reader;
CREATE EXTENSION citext;
CREATE TYPE shop.state AS ENUM ('open', 'paid');
CREATE TYPE place AS (street text, number int, rent shop.state);
CREATE TYPE states AS RANGE (subtype = shop.state);
CREATE FUNCTION twice(n int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 2 * n';
CREATE DOMAIN amount AS int DEFAULT twice(1) CHECK (twice(VALUE) > 0);
CREATE DOMAIN piece AS int CHECK (VALUE > 0);
CREATE TABLE shop.buyers (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name citext UNIQUE, home place, tags text[]);
CREATE INDEX ON shop.buyers USING gin (tags);
CREATE TABLE shop.orders (id serial PRIMARY KEY, buyer int REFERENCES shop.buyers ON DELETE CASCADE,
  state shop.state DEFAULT 'open', before shop.state[], within states, total amount, parts piece[],
  gross int GENERATED ALWAYS AS (twice(total)) STORED, CONSTRAINT sound CHECK (state = 'open' OR buyer IS NOT NULL));
CREATE UNIQUE INDEX one_open ON shop.orders (buyer) WHERE state = 'open';
COMMENT ON INDEX shop.one_open IS 'one at a time';
CREATE TABLE log (state shop.state, said text) PARTITION BY LIST (state);
CREATE TABLE log_open PARTITION OF log FOR VALUES IN ('open');
CREATE TABLE log_rest PARTITION OF log DEFAULT;
CREATE INDEX ON log (said);
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO log VALUES (NEW.state, TG_OP); RETURN NEW; END $$;
CREATE TRIGGER note AFTER INSERT OR UPDATE ON shop.orders FOR EACH ROW WHEN (NEW.state <= 'paid') EXECUTE FUNCTION note();
CREATE FUNCTION rank_of(s shop.state) RETURNS int IMMUTABLE LANGUAGE sql AS $$ SELECT length(s::text) $$;
CREATE CAST (shop.state AS int) WITH FUNCTION rank_of(shop.state);
CREATE FUNCTION later(a shop.state, b shop.state) RETURNS shop.state STRICT LANGUAGE sql AS 'SELECT greatest(a, b)';
CREATE OPERATOR ## (LEFTARG = shop.state, RIGHTARG = shop.state, FUNCTION = later, COMMUTATOR = ##);
CREATE AGGREGATE latest(shop.state) (SFUNC = later, STYPE = shop.state);
CREATE VIEW summary AS SELECT name, latest(state ## 'open') AS state, 'shop.state'::regtype AS type
  FROM shop.orders JOIN shop.buyers ON buyer = buyers.id GROUP BY buyers.id;
ALTER TABLE shop.orders ENABLE ROW LEVEL SECURITY;
CREATE POLICY paid ON shop.orders TO reader USING (state = 'paid');
CREATE TABLE kept (id int);
CREATE RULE keep AS ON DELETE TO kept DO INSTEAD INSERT INTO log VALUES ('paid', 'kept');
INSERT INTO kept VALUES (1);
INSERT INTO shop.buyers (name, home, tags) VALUES ('Ann', '(Elm,1,paid)', '{new}'), ('Bob', NULL, '{old}');
INSERT INTO shop.orders (buyer, state, before, within, parts) VALUES (1, 'paid', '{open}', '[open,paid]', '{1}'), (2, 'open', NULL, NULL, NULL);
ALTER TABLE shop.buyers ADD COLUMN former place[] DEFAULT ARRAY['(Oak,2,open)'::place];
CREATE MATERIALIZED VIEW totals AS SELECT sum(total) FROM shop.orders;
CREATE TABLE many AS SELECT n, repeat(md5(n::text), 30) AS filler FROM generate_series(1, 3000) n;
SELECT lo_from_bytea(77, 'large');
CREATE FUNCTION announce() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE '%', TG_TAG; END $$;
CREATE EVENT TRIGGER announce ON ddl_command_end WHEN TAG IN ('CREATE TABLE') EXECUTE FUNCTION announce();
CREATE DATABASE twin TEMPLATE origin;
-- The copy is independent of the template.
DELETE FROM shop.buyers;
CREATE TABLE watched AS SELECT 'log'::regclass AS what;
--! differs: a row in the copy would refer to the template's table
CREATE DATABASE third TEMPLATE origin;
--! session user@twin
SELECT id, name::text, home, former FROM shop.buyers WHERE tags @> '{new}' AND name = 'ANN';
SELECT id, buyer, state, before, within, total, parts::text, gross FROM shop.orders ORDER BY id;
--! session main
DROP DATABASE origin WITH (FORCE);
--! session user@twin
SELECT name::text, state, type FROM summary ORDER BY 1;
SELECT count(*), count(DISTINCT filler), lo_get(77) FROM many;
INSERT INTO shop.buyers (name) VALUES ('Eve') RETURNING id;
INSERT INTO shop.orders (buyer) VALUES (3) RETURNING id, state, state::int AS rank, total, gross;
INSERT INTO shop.orders (buyer) VALUES (2);
INSERT INTO shop.orders (buyer) VALUES (9);
INSERT INTO shop.orders (state) VALUES ('paid');
INSERT INTO shop.orders (total) VALUES (0);
INSERT INTO shop.orders (parts) VALUES (ARRAY[0]);
DELETE FROM shop.buyers WHERE id = 2;
DELETE FROM kept;
SELECT tableoid::regclass, * FROM log ORDER BY state, said;
SELECT * FROM totals;
REFRESH MATERIALIZED VIEW totals;
SELECT obj_description('shop.one_open'::regclass, 'pg_class'), pg_get_indexdef('shop.one_open'::regclass);
CREATE TABLE fresh (id int);
SET ROLE reader;
SELECT id FROM shop.orders;
SELECT * FROM fresh;
RESET ROLE;
DROP FUNCTION later;
DROP FUNCTION note;
DROP TABLE log;
--! session main
DROP DATABASE twin WITH (FORCE);
SET client_min_messages = warning;
DROP DATABASE IF EXISTS third;
DROP ROLE reader;
