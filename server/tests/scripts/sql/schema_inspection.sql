-- Catalog queries of schema inspection tools.
CREATE DOMAIN code AS varchar(7);
CREATE TABLE t (a int DEFAULT 1, b code, c numeric(8, 2), d timestamp(3), e interval day to second(2), f bit(4), g text, h int DEFAULT 1);
CREATE INDEX t_index ON t (c, lower(g), a) INCLUDE (d);
CREATE FUNCTION f(int, text, code) RETURNS int LANGUAGE sql AS 'SELECT 1';

-- System relations have row types.
SELECT relname, reltype::regtype, typtype, typrelid = c.oid, typarray::regtype
FROM pg_class c JOIN pg_type y ON y.oid = reltype WHERE relname IN ('pg_class', 'pg_roles', 'schemata') ORDER BY 1;
SELECT count(*) FROM pg_class WHERE relkind IN ('r', 'v') AND reltype NOT IN (SELECT oid FROM pg_type);
SELECT oid FROM pg_type GROUP BY oid HAVING count(*) > 1;

SELECT attname, id::regtype, m, information_schema._pg_char_max_length(id, m), information_schema._pg_char_octet_length(id, m),
  information_schema._pg_numeric_precision(id, m), information_schema._pg_numeric_precision_radix(id, m),
  information_schema._pg_numeric_scale(id, m), information_schema._pg_datetime_precision(id, m),
  information_schema._pg_interval_type(id, m), information_schema._pg_index_position('t_index'::regclass, attnum)
FROM (SELECT attname, attnum, information_schema._pg_truetypid(a.*, y.*) AS id, information_schema._pg_truetypmod(a, y) AS m
  FROM pg_attribute a JOIN pg_type y ON y.oid = atttypid WHERE attrelid = 't'::regclass AND attnum > 0) s ORDER BY attnum;

-- pg_node_tree is compared, grouped and sorted as text.
SELECT pg_get_expr(indexprs, indrelid), count(*) FROM pg_index WHERE indrelid = 't'::regclass GROUP BY indexprs, indpred, indrelid ORDER BY indexprs;
SELECT count(*) FROM (SELECT DISTINCT adnum, adbin FROM pg_attrdef UNION SELECT adnum, adbin FROM pg_attrdef) s;
SELECT count(*) FROM pg_attrdef a JOIN pg_attrdef b USING (adnum, adbin) WHERE a.adbin IN (SELECT adbin FROM pg_attrdef);

-- A vector cast to an array keeps its lower bound of 0.
SELECT proargtypes::regtype[], (proargtypes::regtype[])[0], array_to_string(proargtypes::regtype[], ','),
  proargtypes::oid[]::regtype[]::text[], to_json(proargtypes::regtype[]), oidvectortypes(proargtypes)
FROM pg_proc WHERE proname = 'f';
SELECT indkey::int2[], indkey::int[], (indkey::int2[])[0], (indkey::int2[])[0:1], indkey[0:1], array_position(indkey, 1::int2),
  array_position(indkey::int2[], 1::int2), 3 = ANY (indkey), indkey::int2[] @> '{3}' AS contains
FROM pg_index WHERE indrelid = 't'::regclass;
SELECT ''::oidvector::regtype[], array_to_string('{int4}'::regtype[]::oid[], ',');

CREATE VIEW plpgsql_comment AS SELECT obj_description(oid, 'pg_extension') FROM pg_extension WHERE extname = 'plpgsql';
COMMENT ON EXTENSION plpgsql IS 'changed';
BEGIN;
COMMENT ON EXTENSION plpgsql IS NULL;
TABLE plpgsql_comment;
ROLLBACK;
TABLE plpgsql_comment;
SET ROLE pg_monitor;
COMMENT ON EXTENSION plpgsql IS 'denied';
RESET ROLE;

-- The domains of information_schema.
SELECT 'a'::information_schema.sql_identifier, 'b'::information_schema.character_data, 1::information_schema.cardinal_number,
  'YES'::information_schema.yes_or_no::text, 'information_schema.time_stamp'::regtype;
SELECT (-1)::information_schema.cardinal_number;
SELECT 'X'::information_schema.yes_or_no;
CREATE TABLE standard (n information_schema.cardinal_number, at information_schema.time_stamp);
INSERT INTO standard VALUES (1) RETURNING at IS NOT NULL;
SELECT format_type(atttypid, atttypmod), typtype FROM pg_attribute JOIN pg_type ON oid = atttypid
WHERE attrelid = 'standard'::regclass AND attnum > 0 ORDER BY attnum;
CREATE VIEW stored AS SELECT n::information_schema.character_data, information_schema._pg_char_max_length(1043::oid, n + 4) AS length FROM standard;
TABLE stored;
SELECT pg_get_viewdef('stored') ~ 'information_schema.character_data.*information_schema._pg_char_max_length';

-- Joins by OID inside correlated subqueries.
SELECT typname,
  (SELECT array_agg(attname ORDER BY attnum) FROM pg_attribute JOIN pg_class c ON attrelid = c.oid WHERE attnum > 0 AND reltype = y.oid),
  (SELECT count(*) || '/' || count(adnum) FROM pg_class c LEFT JOIN pg_attrdef ON adrelid = c.oid WHERE reltype = y.oid)
FROM pg_type y WHERE typname IN ('t', 'pg_enum', 'int4') ORDER BY 1;

-- Calls with catalog rows as arguments can be stored.
CREATE VIEW true_types AS SELECT information_schema._pg_truetypid(a, y), information_schema._pg_truetypmod(a, y::pg_type)
FROM pg_attribute a JOIN pg_type y ON y.oid = atttypid WHERE attrelid = 't'::regclass AND attname = 'b';
TABLE true_types;
COMMENT ON EXTENSION plpgsql IS 'PL/pgSQL procedural language';
