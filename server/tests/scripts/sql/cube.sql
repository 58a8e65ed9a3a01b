-- cube and earthdistance. The OIDs of their types vary between databases, so results are cast to text.
CREATE EXTENSION earthdistance;
CREATE EXTENSION earthdistance CASCADE;
SELECT name, version, requires FROM pg_available_extension_versions WHERE installed AND name <> 'plpgsql' ORDER BY 1;
SELECT c::cube::text FROM unnest(ARRAY['1', '1,2', '(1),(1)', '[(1,2),(3,0)]', '()', '[(),()]', '(nan)', '(-inf,+infinity)', ' ( 1e2 , .5,-0, 1.,1e27 ) ']) c;
SELECT ''::cube;
SELECT '(1,2'::cube;
SELECT '[(1)]'::cube;
SELECT '1..2'::cube;
SELECT '1e'::cube;
SELECT '(1),(2,3)'::cube;
SELECT '1e999'::cube;
SELECT (repeat('1,', 100) || '1')::cube;
SELECT cube(1)::text, cube(1, 2)::text, cube(cube(1), 2)::text, cube(cube(1), 2, 3)::text, cube(ARRAY[1, 2])::text, cube(ARRAY[1, 2], ARRAY[0, 3])::text, cube('1,2'::text)::text, cube_send('(1),(2)'), cube_send('(1)');
SELECT cube(ARRAY[1], ARRAY[1, 2]);
SELECT cube('{NULL}'::float8[]);
SELECT cube(array_fill(1, '{101}'));
SELECT cube(cube(array_fill(1, '{100}')), 1);
CREATE TABLE shapes AS SELECT c::cube FROM unnest(ARRAY['()', '(0)', '(1)', '(1,0)', '(1,-1)', '(0,0,-1)', '(0,2)', '(-1,5),(3,0)', '(2,2),(0,1)', '(-2),(-1.5)']) c;
SELECT c::text, cube_dim(c), cube_size(c), cube_is_point(c), cube_ll_coord(c, 2), cube_ur_coord(c, 1), c ~> 2, c ~> -3, cube_enlarge(c, 1, 2)::text, cube_enlarge(c, -1, 3)::text FROM shapes ORDER BY shapes.c;
SELECT c::text, c @> b, c <@ b, c && b, c <-> b, c <#> b, c <=> b, cube_union(c, b)::text, cube_inter(c, b)::text, cube_cmp(c, b) FROM shapes, (VALUES ('(0.5,1),(2,2)'::cube)) v (b) ORDER BY shapes.c;
SELECT '(1,2),(3,4)'::cube -> 3, '(1,2)'::cube -> 4, cube_subset('(1,2),(3,4)', '{2,1,2}')::text, '(1),(2)'::cube = '(2),(1)', '(1)'::cube = '(1,0)', '(0)'::cube = '(-0)';
SELECT '(1,2)'::cube -> 5;
SELECT '(1,2)'::cube ~> 0;
SELECT cube_subset('(1,2)', '{3}');
-- Keys.
CREATE TABLE boxes (c cube PRIMARY KEY);
INSERT INTO boxes TABLE shapes;
INSERT INTO boxes VALUES ('(0,2),(2,1)');
SELECT c::text FROM boxes WHERE c >= '(0)' ORDER BY boxes.c;
SET enable_seqscan = off;
SELECT b, (SELECT array_agg(c ORDER BY c)::text FROM boxes WHERE c <@ b::cube) FROM unnest(ARRAY['(0,-5),(1,5)', '(-3),(0)', '(1,7),(2,8)', '()', '(-inf,-inf),(inf,inf)']) b;
RESET enable_seqscan;
CREATE TABLE plots (c cube, EXCLUDE USING gist (c WITH &&));
INSERT INTO plots VALUES ('(0,0),(1,1)'), ('(2,0),(3,1)');
INSERT INTO plots VALUES ('(2.5,0.5)');
-- earthdistance.
SELECT earth(), pg_typeof(ll_to_earth(0, 0))::text, ll_to_earth(0, 0)::text, pg_typeof(earth_box(ll_to_earth(0, 0), 1))::text, sec_to_gc(-1), gc_to_sec(1e9), sec_to_gc(1e9), gc_to_sec(1e6)::numeric(12, 4);
SELECT latitude(p)::numeric(9, 6), longitude(p)::numeric(9, 6), earth_distance(p, ll_to_earth(51.5, -0.12))::numeric(12, 3), earth_box(ll_to_earth(51.5, -0.12), 4e5) @> p FROM (VALUES (48.85, 2.35), (-33.9, 151.2), (90, 0)) v (a, b), ll_to_earth(a, b) p;
SELECT (point(-0.12, 51.5) <@> point(2.35, 48.85))::numeric(9, 4), geo_distance('(179,0)', '(-179,0)')::numeric(9, 4);
SELECT latitude('(1,2,3)'::cube);
SELECT cube(1, 2)::earth;
SELECT '(0,0,0,6378168)'::earth;
SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint WHERE contypid = 'earth'::regtype ORDER BY 1;
SELECT p, '((0,0),(4,0),(4,4),(2,1),(0,4))'::polygon @> p::point, p::point <@ '((1,1))'::polygon FROM unnest(ARRAY['(1,1)', '(2,2)', '(2,1)', '(4,2)', '(5,0)', '(-1,4)', '(3,0)', '(0.1,3)']) p;
-- A search for nearby places, through a function of the user's.
CREATE FUNCTION spot_of(lat float8, lon float8) RETURNS public.earth IMMUTABLE LANGUAGE sql
    AS 'SELECT public.ll_to_earth(lat, lon)::public.cube::public.earth';
CREATE TABLE places (id int PRIMARY KEY, latitude float8, longitude float8, spot earth GENERATED ALWAYS AS (ll_to_earth(latitude, longitude)) STORED);
INSERT INTO places SELECT g, g / 60 * 3 - 75, g % 60 * 6 - 180 FROM generate_series(0, 2999) g;
INSERT INTO places VALUES (-1);
CREATE INDEX by_function ON places USING gist (spot_of(latitude, longitude)) WITH (fillfactor = 100);
CREATE INDEX by_builtin ON places USING gist (ll_to_earth(latitude, longitude));
CREATE INDEX by_column ON places USING gist (spot gist_cube_ops);
ANALYZE places;
SELECT indexdef FROM pg_indexes WHERE indexname LIKE 'by%' ORDER BY 1;
SELECT id FROM places WHERE earth_box(spot_of(48, 11), 400000) @> spot_of(latitude, longitude) ORDER BY earth_distance(spot_of(48.1, 11), spot_of(latitude, longitude)) LIMIT 3;
SELECT count(*) FROM places WHERE ll_to_earth(latitude, longitude) <@ earth_box(ll_to_earth(0, 90), 700000);
SELECT id FROM places WHERE earth_box(ll_to_earth(-30, -60), 1000) @> spot;
--! cairn: the plan
EXPLAIN (COSTS OFF) SELECT id FROM places WHERE earth_box(spot_of(0, 0), 0) @> spot_of(latitude, longitude);
--! cairn: the plan
EXPLAIN (COSTS OFF) SELECT id FROM places WHERE earth_box(ll_to_earth(0, 0), 0) @> ll_to_earth(latitude, longitude);
--! cairn: the plan
EXPLAIN (COSTS OFF) SELECT id FROM places WHERE earth_box(ll_to_earth(0, 0), 0) @> spot;
DROP TABLE places, plots, boxes, shapes;
DROP FUNCTION spot_of;
-- The domain belongs to the extension, which depends on cube.
SELECT classid::regclass::text, deptype FROM pg_depend WHERE (objid, refobjid) IN (SELECT 'earth'::regtype, e.oid FROM pg_extension e UNION SELECT e.oid, c.oid FROM pg_extension e, pg_extension c) ORDER BY 1;
DROP DOMAIN earth;
DROP EXTENSION cube;
CREATE SCHEMA geo;
ALTER EXTENSION earthdistance SET SCHEMA geo;
CREATE TABLE homes (id int, spot geo.earth DEFAULT geo.ll_to_earth(0, 0));
INSERT INTO homes VALUES (1) RETURNING pg_typeof(spot)::text, geo.latitude(spot);
DROP EXTENSION earthdistance;
DROP EXTENSION cube CASCADE;
SELECT to_regtype('geo.earth')::text, * FROM homes;
DROP SCHEMA geo;
SELECT polygon '((0,0),(0.001,0),(0.001,0.001),(0,0.001))' @> point(x, 0.0005) FROM unnest(ARRAY[0.0005, 0.002]) x;
