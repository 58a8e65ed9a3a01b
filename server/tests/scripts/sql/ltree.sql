-- ltree. The OIDs of its types vary between databases, so results are cast to text.
SELECT nlevel('a.b');
CREATE EXTENSION ltree;
SELECT pg_input_is_valid(repeat('a', 1001), 'ltree');
SELECT ''::ltree::text, 'Top.a-b.1_2'::ltree::text, '{a.b,"",NULL}'::ltree[]::text, ltree_send('a.b'), lquery_send('a.*'), ltxtq_send('a&b');
SELECT 'a..b'::ltree;
SELECT 'a.b c'::ltree;
SELECT 'a.'::ltree;
SELECT nlevel(repeat('x', 1000)::ltree), nlevel((repeat('a.', 65534) || 'a')::ltree);
SELECT ('a.' || repeat('x', 1001))::ltree;
SELECT (repeat('a.', 65535) || 'a')::ltree;
SELECT (repeat('a.', 40000) || 'a')::ltree || (repeat('a.', 40000) || 'a')::ltree;
-- Functions.
SELECT nlevel(''), nlevel('a.b.c'), ltree2text('a.b'), text2ltree('a.b')::text, ('a'::ltree || 'b.c')::text, ('a'::text || ''::ltree)::text, (''::ltree || 'b'::text)::text;
SELECT 'a'::ltree || 'b c'::text;
SELECT s, l, subpath('a.b.c', s, l)::text, subpath('a.b.c', s)::text FROM (VALUES (0, 2), (0, -1), (1, 0), (1, 100), (1, -2), (-1, 1), (-2, -1), (-5, 1)) v (s, l);
SELECT subltree('a.b.c', 1, 2)::text, subltree('a.b.c', 1, 9)::text, subpath('a', 0, -1)::text;
SELECT subpath('a.b.c', 3);
SELECT subltree('a.b.c', 2, 1);
SELECT index('a.b.a.b', 'a.b'), index('a.b.a.b', 'a.b', 1), index('a.b.a.b', 'b', -1), index('a.b', 'a', -9), index('a.b', 'a.b.c'), index('a', ''), index('a', 'a', 5);
SELECT lca('a.b.c', 'a.b.d.e')::text, lca('a.b', 'a.b')::text, lca('a', 'b')::text, lca('', 'a')::text, lca('a.b.c', 'a.b.c', 'a.x')::text, lca('{a.b.c}')::text, lca('{}')::text;
SELECT lca('{a,NULL}');
SELECT sign(ltree_cmp('a.b', 'a-b')), sign(ltree_cmp('a.b', 'a')), ltree_cmp('a', 'a'), hash_ltree('a.b'), hash_ltree(''), hash_ltree_extended('a.b', 7), hash_ltree_extended('', 7);
-- lquery.
SELECT q::lquery::text FROM unnest(ARRAY['a', '*', '!a|b*@%.c{1}', '*{1}.a{0,}.*{,}.c{,3}.*{2,}.*{1,2}', 'a{0,65535}']) q;
SELECT ''::lquery;
SELECT 'a.!'::lquery;
SELECT 'a|.b'::lquery;
SELECT 'a*b'::lquery;
SELECT '*a'::lquery;
SELECT 'a{}'::lquery;
SELECT 'a{1'::lquery;
SELECT 'a{2,1}'::lquery;
SELECT '*{65536}'::lquery;
SELECT '*{1,65536}'::lquery;
CREATE TABLE paths AS SELECT p::ltree FROM unnest(ARRAY['', 'a', 'a.a', 'a.b', 'a-b', 'a-b.c', 'a.a.b', 'a.b.c', 'a.b.c.d', 'a.B_c', 'ab', 'b.a.a.a.b', 'c_bb.a']) p;
SELECT q, (SELECT array_agg(p ORDER BY p)::text FROM paths WHERE p ~ q::lquery) FROM unnest(ARRAY['*', 'a.*', '*.b', '*.b.*', 'a*', '*{2}', '*{,1}', 'a.*{1,2}', '!a.*', '*.!a|b', '!a{,}', 'a{1,}.b', '*.a{2,3}.b', 'a{0}.ab', 'a{,1}.a{,1}.b', '*.b_c@', '*.c%.*', '*.c_b%*.*', '*.C_B%@*.*', 'a|b.a.*', '*.!b{2}.*.b']) q;
SELECT 'a.b'::ltree ? '{x,a.*}', '{x}'::lquery[] ? 'a'::ltree, 'a'::ltree ? '{}', 'a.*'::lquery ~ 'a'::ltree;
SELECT 'a'::ltree ? '{{a}}'::lquery[];
--! cairn: PostgreSQL takes exponential time
SELECT (repeat('a.', 300) || 'a')::ltree ~ (repeat('*.a.', 100) || 'b')::lquery;
-- ltxtquery.
SELECT q::ltxtquery::text FROM unnest(ARRAY[' a ', '!!a', 'a|b&c|d', '(a|b)&c', 'a&(b&c)', 'a|(b|c)', '!(a|b)&!c', 'a*@% & !b']) q;
SELECT ''::ltxtquery;
SELECT 'a b'::ltxtquery;
SELECT '(a'::ltxtquery;
SELECT 'a)'::ltxtquery;
SELECT 'a@b'::ltxtquery;
SELECT q, (SELECT array_agg(p ORDER BY p)::text FROM paths WHERE p @ q::ltxtquery) FROM unnest(ARRAY['c', 'a & b & !c', '!a', 'd | ab & !a', 'c%', 'b@*', '!(a | b*)']) q;
--! cairn: PostgreSQL limits the depth
SELECT 'a'::ltree @ (repeat('!(', 100000) || 'a' || repeat(')', 100000))::ltxtquery;
-- Arrays.
SELECT l @> 'a.b.c'::ltree, l <@ 'a'::ltree, 'x'::ltree <@ l, 'c'::ltree @> l, l ~ '*.d', l ? '{x,c.*}', l @ 'b & d', (l ?@> 'c.d.e')::text, (l ?<@ 'x')::text, (l ?~ '*{2}')::text, (l ?@ 'd')::text FROM (VALUES ('{a.b,c.d}'::ltree[]), ('{}')) v (l);
SELECT '{a,NULL}'::ltree[] @> 'a'::ltree;
-- Paths sort by label, although a hyphen sorts before a dot.
SELECT p::text, p < 'a-b', p <@ 'a', p @> 'a.b.c' FROM paths ORDER BY paths.p;
CREATE TABLE keyed (p ltree PRIMARY KEY);
INSERT INTO keyed TABLE paths;
INSERT INTO keyed VALUES ('a.b');
SELECT p::text FROM keyed WHERE p > 'a.b' AND p <= 'ab' ORDER BY keyed.p DESC;
SELECT count(*), count(DISTINCT p) FROM paths JOIN keyed USING (p);
CREATE TABLE hashed (p ltree) PARTITION BY HASH (p);
CREATE TABLE hashed_0 PARTITION OF hashed FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE hashed_1 PARTITION OF hashed FOR VALUES WITH (MODULUS 2, REMAINDER 1);
CREATE TABLE ranged (p ltree) PARTITION BY RANGE (p);
CREATE TABLE ranged_0 PARTITION OF ranged FOR VALUES FROM (MINVALUE) TO ('a.b.c');
CREATE TABLE ranged_1 PARTITION OF ranged DEFAULT;
INSERT INTO hashed TABLE paths;
INSERT INTO ranged TABLE paths;
SELECT tableoid::regclass::text, array_agg(p ORDER BY p)::text FROM hashed WHERE p <@ 'a' OR p @> 'c_bb.a' GROUP BY 1 ORDER BY 1;
SELECT tableoid::regclass::text, array_agg(p ORDER BY p)::text FROM ranged WHERE p <@ 'a.b' GROUP BY 1 ORDER BY 1;
SELECT count(*) FROM hashed WHERE p @> 'a.b.c';
-- Indexes.
CREATE TABLE comment (id int PRIMARY KEY, path ltree NOT NULL DEFAULT '0', tags ltree[]);
INSERT INTO comment SELECT g, concat_ws('.', 0, g / 100, nullif(g / 10 % 10, 0), nullif(g % 10, 0))::ltree, ARRAY['t' || g % 100 || '.' || g % 3]::ltree[] FROM generate_series(0, 2999) g;
INSERT INTO comment VALUES (-1, ''), (-2, '0.1-x'), (-3, '0'), (-4, (repeat('d.', 299) || 'd')::ltree), (-5, (repeat('d.', 279) || 'e')::ltree);
CREATE INDEX by_path ON comment USING gist (path gist_ltree_ops (siglen = 100));
CREATE INDEX by_tags ON comment USING gist (tags);
CREATE INDEX ON comment USING gist (path gist_ltree_ops (depth = 1));
CREATE INDEX ON comment USING gin (path);
ANALYZE comment;
SELECT indexdef FROM pg_indexes WHERE indexname LIKE 'by%' ORDER BY 1;
CREATE VIEW searches AS SELECT
    (SELECT count(*) FROM comment WHERE path <@ '0.1') AS below,
    (SELECT array_agg(id ORDER BY id) FROM comment WHERE '0.12.3.4.5' <@ path) AS above,
    (SELECT count(*) FROM comment WHERE path @> (repeat('d.', 400) || 'd')::ltree) AS far_above,
    (SELECT count(*) FROM comment WHERE path ~ '0.2.*.7') AS matching,
    (SELECT count(*) FROM comment WHERE path ? '{0.2.3.*,"0.2.*{1}",0.4}') AS matching_any,
    (SELECT count(*) FROM comment WHERE path <@ '' AND path ~ '*.29') AS anywhere,
    (SELECT count(*) FROM comment WHERE tags @> 't7.1.x'::ltree) AS tagged_above,
    (SELECT count(*) FROM comment WHERE tags <@ 't7'::ltree) AS tagged_below;
TABLE searches;
--! cairn: the plan
EXPLAIN (COSTS OFF) SELECT id FROM comment WHERE '0.1.2' @> path;
--! cairn: the plan
EXPLAIN (COSTS OFF) SELECT id FROM comment WHERE tags @> 't7.1.x'::ltree;
--! cairn: the plan
EXPLAIN (COSTS OFF) SELECT c.id, d.id FROM comment c LEFT JOIN comment d ON d.path <@ c.path WHERE c.id = 120;
SELECT c.id, count(d.id) FROM comment c LEFT JOIN comment d ON d.path <@ c.path AND d.path <> c.path WHERE c.id IN (100, 120, 123) GROUP BY 1 ORDER BY 1;
PREPARE move (ltree, ltree) AS UPDATE comment SET path = $2 || subpath(path, nlevel($1) - 1) WHERE path <@ $1;
EXECUTE move ('0.1.2', '0.2');
EXECUTE move (NULL, '0.2');
TABLE searches;
DROP INDEX by_path;
CREATE INDEX by_path ON comment (path DESC, id);
TABLE searches;
-- The extension's objects are in its schema.
CREATE SCHEMA trees;
ALTER EXTENSION ltree SET SCHEMA trees;
CREATE INDEX by_parent ON comment USING gist (trees.subpath(path, 0, -1)) WHERE path OPERATOR(trees.<@) '0.1';
SELECT pg_get_indexdef('by_parent'::regclass);
SELECT typcollation, typcategory, typnamespace::regnamespace::text FROM pg_type WHERE typname IN ('ltree', 'lquery');
DROP TABLE paths, keyed, hashed, ranged, comment CASCADE;
CREATE VIEW depth AS SELECT trees.nlevel('a');
--! differs: the detail names the extension instead of its member
DROP EXTENSION ltree;
DROP EXTENSION ltree CASCADE;
DROP SCHEMA trees;
