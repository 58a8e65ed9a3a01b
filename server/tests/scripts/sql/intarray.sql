-- intarray. Until it is installed, its operators and functions hide no others.
CREATE FUNCTION idx(anyarray, anyelement) RETURNS int LANGUAGE sql AS 'SELECT -1';
CREATE VIEW core AS SELECT '{1,NULL}'::int[] @> '{1}' AS found;
PREPARE overlap AS SELECT '{1,NULL}'::int[] && '{1}';
EXECUTE overlap;
SELECT idx(ARRAY[5], 5), '{1}'::int2[] @> '{1}'::int2[];
SELECT sort(ARRAY[2, 1]);
SELECT ARRAY[1] + 2;
CREATE EXTENSION intarray;
SELECT idx(ARRAY[5], 5), found FROM core;
SELECT '{1,NULL}'::int[] @> '{1}';
SELECT '{1,NULL}'::int[] OPERATOR(pg_catalog.@>) '{1}', '{1}'::int8[] @> '{1}';
SELECT '{1}'::int2[] @> '{1}'::int2[];
SELECT a, b, a @> b, a <@ b, a && b, a + b, a - b, a | b, a & b, _int_same(a, b) FROM (VALUES ('{3,1,3,2}'::int[], '{2,3}'::int[]), ('{1}', '{}'), ('{}', '{}'), ('{2,1}', '{1,2}'), ('{1}', '{-1}')) v (a, b);
SELECT a, #a, a # 1, a + 1, a - 1, a | 2, sort(a), sort(a, 'DESC'), sort_desc(a), uniq(a) FROM (VALUES ('{3,1,1,2,1}'::int[]), ('{}'), ('{1}'), ('[3:5]={2,2,1}'), ('{{4,4},{3,1}}')) v (a);
SELECT intset(4), icount('{1,NULL}'), uniq(sort_asc('{2,1,2}'));
SELECT sort('{2,1}', 'up');
SELECT uniq('{1,NULL}');
SELECT s, subarray(a, s), subarray(a, s, -1), subarray(a, s, 0), subarray(a, s, 2) FROM unnest('{-9,-5,-2,0,1,3,5}'::int[]) s, (VALUES ('{1,2,3,4}'::int[])) v (a);
-- query_int.
SELECT q::query_int::text FROM unnest(ARRAY['1', '!!1', '1|2&3|4', '(1|2)&3', '1|(2|3)', '!(1&2)', ' -1 & !2', '010']) q;
SELECT ''::query_int;
SELECT '1 2'::query_int;
SELECT '(1'::query_int;
SELECT '2147483648'::query_int;
-- Indexes.
CREATE TABLE repos (id int PRIMARY KEY, members int[]);
INSERT INTO repos SELECT g, ARRAY[g % 100, 100 + g % 7, 200 + g % 50] FROM generate_series(1, 2000) g;
INSERT INTO repos VALUES (-1, '{}'), (-2, NULL), (-3, '{5}');
CREATE INDEX by_members ON repos USING gin (members gin__int_ops);
ANALYZE repos;
CREATE VIEW searches AS SELECT
    (SELECT count(*) FROM repos WHERE members @> '{5,105}') AS contains,
    (SELECT count(*) FROM repos WHERE intset(5) <@ members) AS commuted,
    (SELECT count(*) FROM repos WHERE members <@ '{5,105,205}') AS contained,
    (SELECT count(*) FROM repos WHERE members && '{5,6}') AS overlap,
    (SELECT count(*) FROM repos WHERE members @@ '5 & !105') AS conjunction,
    (SELECT count(*) FROM repos WHERE members @@ '5 & 105 | (6 | 7) & !100') AS disjunction,
    (SELECT count(*) FROM repos WHERE '5 | !205'::query_int ~~ members) AS negation;
TABLE searches;
--! cairn: the plan
EXPLAIN (COSTS OFF) SELECT id FROM repos WHERE members && '{5,6}';
--! cairn: the plan
EXPLAIN (COSTS OFF) SELECT id FROM repos WHERE members @@ '5 & !105';
DROP INDEX by_members;
CREATE INDEX by_members ON repos USING gist (members);
CREATE INDEX by_signature ON repos USING gist (members gist__intbig_ops (siglen = 32));
UPDATE repos SET members = members - 5 | 6 WHERE members @> '{5,100}';
TABLE searches;
CREATE INDEX ON repos USING gin (id gin__int_ops);
-- Outside the search path, the extension's names need its schema.
CREATE SCHEMA sets;
ALTER EXTENSION intarray SET SCHEMA sets;
CREATE VIEW combined AS SELECT sets.sort(members OPERATOR(sets.+) 1), members @> '{1}' AS found FROM repos;
SELECT pg_get_viewdef('combined'), 'sets._int_union'::regproc::text;
SELECT indexdef FROM pg_indexes WHERE indexname LIKE 'by%' ORDER BY 1;
SELECT idx(ARRAY[5], 5), sets.idx(ARRAY[5], 5), '{1,NULL}'::int[] @> '{1}';
DROP VIEW searches;
--! differs: the detail names the extension instead of its member
DROP EXTENSION intarray;
SET client_min_messages = warning;
DROP EXTENSION intarray CASCADE;
SELECT to_regclass('combined')::text, to_regclass('by_members')::text, to_regclass('core')::text;
DROP SCHEMA sets;
