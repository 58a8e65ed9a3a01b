-- JSON_EXISTS, JSON_VALUE and JSON_QUERY.
SELECT JSON_EXISTS('{"a": 1}', '$.a'), JSON_EXISTS('{"a": 1}'::json, '$.b'), JSON_EXISTS(NULL, '$'), JSON_EXISTS('1'::text, NULL);
SELECT JSON_EXISTS('1', 'strict $.a'), JSON_EXISTS('1', 'strict $.a' TRUE ON ERROR), JSON_EXISTS('1', 'strict $.a' UNKNOWN ON ERROR);
SELECT JSON_EXISTS('1', 'strict $.a' ERROR ON ERROR);
SELECT JSON_EXISTS('1', '$' NULL ON ERROR);
SELECT JSON_EXISTS('1', '$x');
SELECT JSON_EXISTS(1, '$');
SELECT JSON_EXISTS('1', 1);
SELECT JSON_EXISTS('[1, 5]', '$[*] ? (@ > $x && @ < $"Y")' PASSING 2 AS X, 6.5 AS "Y"), JSON_EXISTS('1', '$' || '[0]');
SELECT JSON_EXISTS('"2025-03-01"', '$ ? (@.datetime() > $d)' PASSING date '2025-01-01' AS d), JSON_VALUE('1', '$t.type()' PASSING now() AS t);
SELECT JSON_QUERY('1', '$a' PASSING '[1]' AS a), JSON_QUERY('1', '$a' PASSING '[1]' FORMAT JSON AS a), JSON_QUERY('1', '$a' PASSING NULL AS a), JSON_QUERY('1', '$a' PASSING 1 AS a, 2 AS a);
SELECT v, JSON_VALUE(v, '$'), JSON_VALUE(v, '$' RETURNING int), JSON_VALUE(v, '$' RETURNING bool), JSON_VALUE(v, '$' RETURNING varchar(2)), JSON_VALUE(v, '$' RETURNING int[])
FROM jsonb_array_elements('[1, 1.5, "12", "abc", true, null, [1], {"a": 1}, "{1}"]') v;
SELECT v, JSON_QUERY(v, '$'), JSON_QUERY(v, '$' OMIT QUOTES), JSON_QUERY(v, '$' RETURNING text), JSON_QUERY(v, '$' RETURNING text OMIT QUOTES), JSON_QUERY(v, '$' RETURNING int), JSON_QUERY(v, '$' RETURNING int[]), JSON_QUERY(v, '$' RETURNING int[] OMIT QUOTES), JSON_QUERY(v, '$' RETURNING bytea), JSON_QUERY(v, '$' RETURNING json)
FROM jsonb_array_elements('[1, "12", "abc", true, null, [1], {"a": 1}, "{1}"]') v;
SELECT v, JSON_QUERY(v, '$[*]'), JSON_QUERY(v, '$[*]' WITH WRAPPER), JSON_QUERY(v, '$[*]' WITH CONDITIONAL ARRAY WRAPPER), JSON_QUERY(v, '$[*]' EMPTY ON EMPTY EMPTY OBJECT ON ERROR)
FROM jsonb_array_elements('[[], [1], [1, 2], [[1]]]') v;
SELECT JSON_VALUE('"2025-03-01 10:00:00"', '$.datetime()'), JSON_VALUE('1.239', '$' RETURNING numeric(4, 2)), JSON_VALUE('"a"', '$' RETURNING char(3));
SELECT JSON_VALUE('1', '$.a' DEFAULT 5 ON EMPTY), JSON_VALUE('"x"', '$' RETURNING int DEFAULT 1 ON EMPTY DEFAULT '2' ON ERROR), JSON_VALUE('1', '$.a' ERROR ON ERROR), JSON_VALUE(NULL, '$' DEFAULT 'x' ON EMPTY), JSON_VALUE('null', '$' DEFAULT 'x' ON EMPTY);
CREATE SEQUENCE misses;
SELECT JSON_VALUE(v, '$.a' RETURNING bigint DEFAULT nextval('misses') ON EMPTY) FROM jsonb_array_elements('[{}, {"a": 9}, {}]') v;
SELECT JSON_VALUE('1', '$.a' ERROR ON EMPTY);
SELECT JSON_VALUE('[1, 2]', '$[*]' ERROR ON ERROR);
SELECT JSON_VALUE('[1]', '$' ERROR ON ERROR);
SELECT JSON_VALUE('"x"', '$' RETURNING int ERROR ON ERROR);
SELECT JSON_VALUE('1', '$' EMPTY ON EMPTY);
SELECT JSON_VALUE('1', '$' RETURNING record);
SELECT JSON_VALUE('1', '$' RETURNING text FORMAT JSON);
SELECT JSON_VALUE('1', '$' DEFAULT abs(v) ON ERROR) FROM generate_series(1, 1) v;
SELECT JSON_VALUE('1', '$' RETURNING date DEFAULT 1 ON ERROR);
SELECT JSON_QUERY('[1, 2]', '$[*]' ERROR ON ERROR);
SELECT JSON_QUERY('1', '$' WITH WRAPPER OMIT QUOTES);
SELECT JSON_QUERY('1', '$' TRUE ON ERROR);
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE TYPE pair AS (a int, b text[]);
SELECT JSON_VALUE('1', '$' RETURNING positive), JSON_VALUE('-1', '$' RETURNING positive DEFAULT 7 ON ERROR), JSON_QUERY('{"a": 1, "b": ["x"]}', '$' RETURNING pair)::text;
SELECT JSON_VALUE('-1', '$' RETURNING positive ERROR ON ERROR);
SELECT JSON_VALUE('"abc"', '$' RETURNING json)::text, JSON_VALUE('"abc"', '$' RETURNING varchar(2))::text, JSON_VALUE('"pg_class"', '$' RETURNING regclass)::oid;
SELECT x::text FROM (SELECT JSON_VALUE(v, '$' RETURNING varchar(2)) AS x FROM jsonb_array_elements('["abc", "ab"]') v) s;
SELECT JSON_VALUE('"& &"', '$' RETURNING tsquery), JSON_VALUE('"missing"', '$' RETURNING regclass);
PREPARE lookup AS SELECT JSON_VALUE($1, $2 PASSING $3 AS x);
EXECUTE lookup('["a", "b"]', '$[*] ? (@ > $x)', 'a');

-- IS JSON.
SELECT v, v IS JSON, v IS NOT JSON VALUE, v IS JSON SCALAR, v IS JSON ARRAY, v IS JSON OBJECT WITHOUT UNIQUE, v IS JSON WITH UNIQUE KEYS
FROM unnest(ARRAY[NULL, '', ' 1', '[]', '{"a": {"a": 1}}', '[{"a": 1, "\u0061": 2}]', '{']) v;
SELECT '[]'::jsonb IS JSON ARRAY, '{}'::json IS JSON, '\x31'::bytea IS JSON, '1' IS JSON;
SELECT 1 IS JSON;

-- Constructors.
SELECT JSON_OBJECT(), JSON_OBJECT(RETURNING jsonb), JSON_ARRAY(), JSON_ARRAY(RETURNING text), json_object('{a, 1}'), json_object('{a}', '{1}');
SELECT JSON_OBJECT('a': 1, 2 VALUE NULL, 'c': '[1]' FORMAT JSON, 'd': '[1]'), JSON_OBJECT('a': NULL, 'b': true ABSENT ON NULL), JSON_OBJECT('b': '1'::jsonb, 'a': 2), JSON_OBJECT('a': 1 RETURNING bytea);
SELECT JSON_OBJECT('a': 1, 'a': NULL ABSENT ON NULL WITH UNIQUE KEYS);
SELECT JSON_OBJECT('a': 1, 'a': 2 WITH UNIQUE RETURNING jsonb);
SELECT JSON_OBJECT(NULL: 1);
SELECT JSON_OBJECT('a': 1 RETURNING varchar(2));
SELECT JSON_OBJECT('a': 1 RETURNING int);
SELECT JSON_ARRAY(1, NULL, 'a', ARRAY[2], JSON_ARRAY(3)), JSON_ARRAY(1, NULL NULL ON NULL RETURNING jsonb), JSON_ARRAY(JSON_ARRAY(1 RETURNING text)), JSON_ARRAY('\x31'::bytea FORMAT JSON ENCODING UTF8);
SELECT JSON_ARRAY(SELECT unnest(ARRAY[2, NULL, 1]) ORDER BY 1), JSON_ARRAY(VALUES (1), (2) RETURNING jsonb);
SELECT JSON_ARRAY(SELECT 1, 2);
SELECT JSON(' {"a":  1}'), JSON('1'::jsonb), JSON(NULL), JSON_SCALAR(1.50), JSON_SCALAR('a'), JSON_SCALAR(NULL), JSON_SCALAR(date '2025-01-02'), JSON_SERIALIZE('[1,2]'), JSON_SERIALIZE('1' RETURNING bytea);
SELECT JSON('{"a": 1, "a": 2}' WITH UNIQUE KEYS);
SELECT JSON_SERIALIZE('1' RETURNING jsonb);

-- Aggregates.
CREATE TABLE items (k text, v int);
INSERT INTO items VALUES ('a', 1), ('b', NULL), ('a', 3);
SELECT JSON_ARRAYAGG(v ORDER BY v DESC NULL ON NULL RETURNING jsonb) FROM items;
SELECT JSON_ARRAYAGG(v), JSON_ARRAYAGG(v) FILTER (WHERE k = 'b'), JSON_ARRAYAGG(v) FILTER (WHERE false), JSON_ARRAYAGG(to_jsonb(v)), JSON_ARRAYAGG(v::text FORMAT JSON RETURNING text), JSON_ARRAYAGG('x') FROM items;
SELECT JSON_OBJECTAGG(k: v), JSON_OBJECTAGG(k VALUE v ABSENT ON NULL RETURNING jsonb), JSON_OBJECTAGG(k: v ABSENT ON NULL) FILTER (WHERE k = 'b'), json_agg_strict(v), jsonb_object_agg_strict(k, v), any_value(v) FILTER (WHERE v > 1) FROM items;
SELECT JSON_OBJECTAGG(k: v WITH UNIQUE KEYS) FROM items;
SELECT jsonb_object_agg_unique_strict('k', v) FROM items WHERE v IS DISTINCT FROM 3;
SELECT JSON_ARRAYAGG(v) OVER (ORDER BY v), JSON_OBJECTAGG(k: to_jsonb(v)) OVER (ORDER BY v) FROM items;
SELECT JSON_OBJECT('k': k, 'v': JSON_ARRAYAGG(v)) FROM items GROUP BY k ORDER BY k;

-- JSON_TABLE.
CREATE TABLE docs (id int PRIMARY KEY, doc jsonb CHECK (doc IS JSON ARRAY), first int GENERATED ALWAYS AS (JSON_VALUE(doc, '$[0].a' RETURNING int DEFAULT 0 ON EMPTY)) STORED);
INSERT INTO docs VALUES (1, '[{"a": 1, "b": [1, 2], "c": [{"d": ["x", "y"]}, {}]}, {"a": "z"}]'), (2, '[]'), (3, NULL);
--! differs: for a NULL document, PostgreSQL 18 repeats the previous row's ON EMPTY behavior
SELECT id, first FROM docs ORDER BY id;
SELECT id, t.* FROM docs LEFT JOIN JSON_TABLE(doc, '$[*]' COLUMNS (n FOR ORDINALITY, NESTED '$.b[*]' COLUMNS (b int PATH '$'), a int DEFAULT -1 ON ERROR,
  NESTED PATH '$.c[*]' AS c COLUMNS (m FOR ORDINALITY, NESTED '$.d[*]' COLUMNS (d text PATH '$')))) t ON true ORDER BY id, n, b, m, d;
SELECT * FROM JSON_TABLE('{"a": [1, 2], "S\"": "x"}', '$' PASSING 1 AS i COLUMNS (a int[], j jsonb PATH '$.a', t text PATH '$.a', f text FORMAT JSON PATH '$.a', w text PATH '$.a[$i]' WITH WRAPPER, "S""" text, e bool EXISTS PATH '$.a', ei int EXISTS, et text EXISTS, ee int EXISTS PATH 'strict $.x')) AS t (renamed);
SELECT json_table.a FROM JSON_TABLE((SELECT doc FROM docs WHERE id = 1), '$[*]' COLUMNS (a int) ERROR ON ERROR);
SELECT * FROM JSON_TABLE('1', 'strict $.a' COLUMNS (a int));
SELECT * FROM JSON_TABLE('1', 'strict $.a' COLUMNS (a int) ERROR ON ERROR);
SELECT * FROM JSON_TABLE('1', '$' COLUMNS (a int ERROR ON EMPTY));
SELECT * FROM JSON_TABLE('{"a": []}', '$' COLUMNS (a int ERROR ON ERROR));
SELECT * FROM JSON_TABLE('1', '$' AS a COLUMNS (a int));
SELECT * FROM JSON_TABLE('1', '$' || '' COLUMNS (a int));
SELECT * FROM JSON_TABLE('1', '$' COLUMNS (a int) NULL ON ERROR);
SELECT * FROM JSON_TABLE('1', '$' COLUMNS (a int TRUE ON ERROR));

-- Stored definitions.
CREATE INDEX by_a ON docs (JSON_VALUE(doc, '$[0].a' RETURNING int));
SELECT pg_get_indexdef('by_a'::regclass), pg_get_constraintdef(oid) FROM pg_constraint WHERE conname = 'docs_doc_check';
SELECT id FROM docs WHERE JSON_VALUE(doc, '$[0].a' RETURNING int) = 1;
CREATE INDEX ON docs (JSON_EXISTS(doc, '$ ? (@.datetime() < @.datetime("HH:MI TZH"))'));
CREATE INDEX ON docs (JSON_VALUE(doc, '$.t' RETURNING timestamptz));
CREATE VIEW flat AS SELECT d.id, t.*, JSON_QUERY(d.doc, '$[$i].b' PASSING d.id - 1 AS i EMPTY ON EMPTY) AS q, JSON_EXISTS(d.doc, '$.a' ERROR ON ERROR) AS e,
  JSON_OBJECT('a': t.a, 'b': '1' FORMAT JSON ABSENT ON NULL WITH UNIQUE KEYS) AS o, JSON_ARRAY(d.id, NULL NULL ON NULL) AS r, d.doc IS NOT JSON SCALAR AS s, JSON_SERIALIZE(JSON_SCALAR(d.id)) AS z, JSON(d.id::text WITH UNIQUE KEYS) AS p
FROM docs d, JSON_TABLE(d.doc, '$[*]' AS top PASSING 0 AS low COLUMNS (a positive DEFAULT 9::positive ON ERROR, c text FORMAT JSON, x bool EXISTS, NESTED '$.b[*] ? (@ > $low)' AS bs COLUMNS (n FOR ORDINALITY)) ERROR ON ERROR) t;
ALTER TABLE docs RENAME doc TO body;
ALTER DOMAIN positive RENAME TO counted;
SELECT * FROM flat ORDER BY a, n;
SELECT pg_get_viewdef('flat');
DROP DOMAIN counted;
CREATE VIEW grouped AS SELECT JSON_ARRAYAGG(i.v ORDER BY i.v DESC) FILTER (WHERE i.v > 0) AS a, JSON_OBJECTAGG(coalesce(i.v, 0): i.v ABSENT ON NULL RETURNING jsonb) AS o FROM items i, docs d WHERE d.id = 1;
SELECT *, pg_get_viewdef('grouped') FROM grouped;
CREATE FUNCTION total(j jsonb) RETURNS json RETURN JSON_ARRAY(SELECT sum(n) FROM JSON_TABLE(j, '$[*]' COLUMNS (n int PATH '$')));
SELECT total('[1, 2]');
