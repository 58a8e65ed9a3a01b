-- Behavior on which dbt, Ibis, PgQueuer, PostGraphile and schema comparison tools depend.

-- A value of a domain loses the modifier of the base type when it is used as that type.
CREATE DOMAIN price AS numeric(8, 2);
CREATE DOMAIN code AS char(3);
CREATE DOMAIN moment AS timestamp(2);
CREATE TABLE items (id int PRIMARY KEY, price price, cost numeric(8, 2), code code, added moment,
    total numeric GENERATED ALWAYS AS (price * id) STORED,
    CONSTRAINT sane CHECK (price > 1 AND code <> 'x' AND added > '2020-01-01'));
SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = 'items'::regclass;
SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conname = 'sane';
CREATE TABLE mixed AS
SELECT coalesce(price, cost) AS a, greatest(cost, price) AS b, nullif(price, 1) AS c, coalesce(price, price) AS d,
    CASE WHEN id = 1 THEN price ELSE cost END AS e, price::numeric(8, 2) AS f
FROM items;
CREATE TABLE united AS SELECT price FROM items UNION ALL SELECT cost FROM items;
SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute
WHERE attrelid IN ('mixed'::regclass, 'united'::regclass) AND attnum > 0 ORDER BY 1;
INSERT INTO united VALUES (1234567.125) RETURNING price;
CREATE UNIQUE INDEX doubled ON items ((price * 2));
CREATE INDEX by_price ON items (price) INCLUDE (cost);
INSERT INTO items VALUES (1, 2.555, 1, 'a', '2021-01-01'), (2, 3, 1, 'b', '2021-01-01');
INSERT INTO items VALUES (3, 3, 1, 'c', '2021-01-01') ON CONFLICT ((price * 2)) DO UPDATE SET cost = excluded.price;
SELECT id, price, cost, total FROM items WHERE price IN (2.56, 3) AND price <> 2.999 ORDER BY price;

-- The dependencies of generated columns, included columns and indexes without a plain column.
SELECT refobjsubid, deptype FROM pg_depend
WHERE classid = 'pg_attrdef'::regclass AND refobjid = 'items'::regclass ORDER BY 1;
SELECT objid::regclass::text, refobjsubid, deptype FROM pg_depend
WHERE classid = 'pg_class'::regclass AND refobjid = 'items'::regclass AND deptype = 'a' ORDER BY 1, 2;

-- An hstore becomes a JSON object, also inside other values.
CREATE EXTENSION hstore;
CREATE DOMAIN options AS hstore;
CREATE TABLE users (id int PRIMARY KEY, settings options, history hstore[]);
INSERT INTO users VALUES (1, 'a=>1, "b\"c"=>NULL', ARRAY['a=>t', '']::hstore[]), (2, '', NULL);
SELECT to_json(settings), to_jsonb(settings), row_to_json(u), to_jsonb(u), json_build_object('k', settings),
    jsonb_build_array(history), JSON_OBJECT('k': settings), JSON_SCALAR(settings)
FROM users u ORDER BY id;
SELECT json_agg(settings ORDER BY id), jsonb_object_agg(id, settings) FROM users;
SELECT json_build_object(settings, 1) FROM users;

-- Dates before year 1 in JSON.
SELECT to_json(date '0044-03-15 BC'), to_jsonb(timestamp '0044-03-15 12:00 BC'), to_json(timestamptz '0044-03-15 12:00+00 BC');

-- PostgreSQL's to_json would apply this cast.
CREATE TYPE size AS ENUM ('small');
CREATE FUNCTION size_json(size) RETURNS json LANGUAGE sql RETURN json '{"size": 1}';
--! differs: to_json cannot apply a user-defined cast
CREATE CAST (size AS json) WITH FUNCTION size_json(size);
