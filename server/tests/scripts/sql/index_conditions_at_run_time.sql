-- Conditions that reach an index although their values or terms are known only at run time.
CREATE FUNCTION plan_of(query text) RETURNS text LANGUAGE plpgsql AS $$ DECLARE line text; plan text = ''; BEGIN FOR line IN EXECUTE 'EXPLAIN ' || query LOOP plan = plan || line; END LOOP; RETURN plan; END $$;
CREATE TABLE sales (id int PRIMARY KEY, buyer int, till int, at int, cents int);
INSERT INTO sales SELECT g, g % 500, g % 3, g / 10, g FROM generate_series(1, 2000) g;
CREATE INDEX by_buyer ON sales (buyer);
CREATE INDEX by_till ON sales (till, at, id);
ANALYZE sales;

-- Stable functions, in a query and in a policy.
CREATE FUNCTION me() RETURNS int STABLE LANGUAGE plpgsql AS $$ BEGIN RETURN current_setting('shop.buyer'); END $$;
CREATE FUNCTION twice(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN RETURN 2 * n; END $$;
CREATE FUNCTION fails() RETURNS int STABLE LANGUAGE plpgsql AS $$ BEGIN RAISE 'called'; END $$;
SET shop.buyer = 7;
SELECT c, plan_of('SELECT * FROM sales WHERE ' || c) ~ 'by_buyer' FROM unnest(ARRAY['buyer = me()', 'buyer = twice(me()) + 1', 'buyer IN (me(), 3)', 'buyer = me() OR buyer = 3', 'buyer BETWEEN me() AND twice(4)', 'twice(buyer) = me()']) c;
SELECT strpos(plan_of('SELECT * FROM sales WHERE buyer = me()'), 'me()') > 0;
SELECT id, me() FROM sales WHERE buyer = twice(me()) + 1 ORDER BY id;
SELECT cents FROM sales WHERE id = me();
SELECT count(*) FROM sales WHERE CASE WHEN id < 0 THEN buyer = fails() END;
SELECT g, (SELECT min(id) FROM sales WHERE buyer = twice(g)) FROM generate_series(1, 2) g;
UPDATE sales SET cents = 0 WHERE buyer = me();
CREATE ROLE shopper;
GRANT USAGE ON SCHEMA public TO shopper;
GRANT SELECT ON sales TO shopper;
ALTER TABLE sales ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON sales USING (buyer = me());
SET ROLE shopper;
SELECT plan_of('SELECT * FROM sales') ~ 'by_buyer';
PREPARE mine AS SELECT array_agg(id ORDER BY id), sum(cents) FROM sales WHERE 1 / (buyer - 9) < 5;
EXECUTE mine;
SET shop.buyer = 8;
EXECUTE mine;
RESET ROLE;
-- An array that a subquery computes, and operands that could leak but read no row.
ALTER POLICY own ON sales USING (buyer = ANY (ARRAY(SELECT me() + g FROM generate_series(0, 1) g)));
SET ROLE shopper;
--! cairn: PostgreSQL prefers a sequential scan of so small a table
SELECT plan_of('SELECT * FROM sales') ~ 'by_buyer';
SELECT array_agg(DISTINCT buyer) FROM sales;
RESET ROLE;
ALTER POLICY own ON sales USING (cents >= 0);
SET ROLE shopper;
SELECT c, plan_of('SELECT * FROM sales WHERE ' || c) ~ 'by_buyer' FROM unnest(ARRAY['buyer = length(now()::text) / 2', 'buyer = (SELECT me() + 3)', 'buyer / 2 = 3']) c;
RESET ROLE;
DROP OWNED BY shopper;
DROP ROLE shopper;

-- Keyset pagination reads the index in order, also if it repeats a fixed column.
SELECT c, plan_of('SELECT * FROM sales WHERE ' || c || ' LIMIT 3') ~ '^Limit[^>]*->  Index Scan [^>]*by_till[^>]*Index Cond: [^F]*150' FROM unnest(ARRAY['(till, at, id) > (1, 150, 1503) ORDER BY till, at, id', '(till, at, id) > (2, 150, 1503) ORDER BY till, at, id', 'till = 1 AND (at, id) < (150, 1503) ORDER BY at DESC, id DESC', 'till = 1 AND (till, at, id) > (1, 150, 1503) ORDER BY at, id']) c;
SELECT t, ARRAY(SELECT id FROM sales WHERE till = t AND (till, at, id) > (1, 150, 1503) ORDER BY at, id LIMIT 3) FROM generate_series(0, 2) t;

-- Rows beyond the histogram do not make their index look more selective than all others.
INSERT INTO sales SELECT g, g % 500, 0, g, g FROM generate_series(2001, 2150) g;
CREATE INDEX by_at ON sales (at);
--! cairn: PostgreSQL estimates one row here
SELECT plan_of('SELECT * FROM sales WHERE buyer = 7 AND at > 200') ~ 'by_buyer', plan_of('SELECT * FROM sales WHERE buyer = 7 AND at BETWEEN 201 AND 3000') ~ 'by_buyer';

-- JSON paths.
CREATE TABLE docs (id serial PRIMARY KEY, doc jsonb);
INSERT INTO docs (doc) VALUES ('{"a": 1}'), ('{"a": [1, 2], "c": true}'), ('[{"a": 1.00, "c": null}]'), ('{"a": {"b": "x"}}'), ('{"a": [{"b": "x"}]}'), ('1'), ('[1]'), ('{"a": -1}'), ('{"a": "1"}'), ('{"a": 2}'), (NULL);
CREATE INDEX by_doc ON docs USING gin (doc);
SET enable_seqscan = off;
SELECT plan_of($$SELECT * FROM docs WHERE doc @@ '$.a == 1'$$) ~ 'by_doc', plan_of($$SELECT * FROM docs WHERE doc @? '$.a ? (@ == 1)'$$) ~ 'by_doc';
CREATE TABLE paths (n serial, path jsonpath);
INSERT INTO paths (path) VALUES ('$.a == 1'), ('1.0 == $.a'), ('strict $.a == 1'), ('$.a[*] == 2'), ('$.a.b == "x"'), ('$.a == 1 || $.c == true'), ('$.a == 1 && $.c == null'), ('$.a == 1 || $.a > 1'), ('!($.a == 1)'), ('($.a == 1) is unknown'), ('$.* == 1'), ('$.**.b == "x"'), ('$.a.size() == 2'), ('$ == 1'), ('$.a == -1'), ('exists($.a ? (@.b == "x"))'), ('$.a ? (@ == 2)'), ('$ ? (@.a == 1).c'), ('$.a ? ($.c == true)'), ('$.keyvalue() ? (@.key == "c")'), ('$.a[0 to 1] ? (@.b == "x" || @ == 1)'), ('$.c');
SELECT path, ARRAY(SELECT id FROM docs WHERE doc @@ path ORDER BY id + 0), ARRAY(SELECT id FROM docs WHERE doc @? path ORDER BY id + 0) FROM paths ORDER BY n;
RESET enable_seqscan;

-- A catalog lookup builds only some rows, which must not be cached as the whole view.
CREATE TABLE looked_up (a int PRIMARY KEY);
SELECT relkind FROM pg_class WHERE relname = 'looked_up_pkey';
SELECT attname FROM pg_attribute WHERE attrelid = 'looked_up'::regclass AND attnum > 0;
SELECT typname FROM pg_type WHERE typname = '_looked_up';
SELECT count(*) FROM pg_class WHERE relname IN ('looked_up', 'docs');
SELECT count(*) FROM pg_attribute WHERE attname = 'cents';
