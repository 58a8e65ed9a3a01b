-- The postgis extension. `make postgis` checks this recording against PostGIS.
SELECT count(*) FROM pg_type WHERE typname IN ('geometry', 'geography');
SELECT count(*) FROM pg_proc WHERE proname IN ('postgis_version', 'st_union', 'st_dump', 'geometry_in');
CREATE TABLE early (g geometry);
SELECT 'a'::text = 'a'::bytea;
SELECT ST_Union(1);
CREATE EXTENSION postgis;
SELECT postgis_version(), postgis_lib_version(), extversion FROM pg_extension WHERE extname = 'postgis';
SELECT srid, auth_name, left(srtext, 30) FROM spatial_ref_sys WHERE srid IN (3857, 4326) ORDER BY 1;
-- Formats.
CREATE TABLE shapes (id serial PRIMARY KEY, g geometry);
INSERT INTO shapes (g) VALUES ('point(1 2)'), ('SRID=3857;LINESTRING(0 0, 3 4, 3 0)'),
    ('POLYGON((0 0,4 0,4 4,0 4,0 0),(1 1,1 3,3 3,3 1,1 1))'), ('MULTIPOINT(1 2,(3 4))'),
    ('MULTILINESTRING((0 0,0 2),(2 0,2 2))'), ('MULTIPOLYGON(((0 0,3 0,0 3,0 0)))'),
    ('GEOMETRYCOLLECTION(POINT(0 0),MULTIPOINT(2 2))'), ('POINT EMPTY'), ('MULTIPOLYGON EMPTY'), (NULL);
SELECT ST_AsText(g), ST_AsEWKT(g), md5(g::text), md5(ST_AsBinary(g, 'XDR')) FROM shapes ORDER BY id;
SELECT ST_AsGeoJSON(g), ST_AsEWKT(ST_GeomFromGeoJSON(to_jsonb(g))) FROM shapes ORDER BY id;
SELECT bool_and(ST_GeomFromEWKB(ST_AsEWKB(g, 'XDR')) = g AND g::bytea::geometry = g AND ST_AsEWKT(g)::geometry = g) FROM shapes;
SELECT ST_AsGeoJSON(s), ST_AsGeoJSON(g, 1, 5), ARRAY[g, NULL]::text FROM shapes s WHERE id < 3 ORDER BY id;
SELECT ST_AsText(p), ST_AsText(p, 2), ST_AsGeoJSON(p) FROM unnest('{1e15,1e-8,2.675,0.125,-0.001,9.999}'::float8[]) x, ST_Point(x, x / 3) p;
SELECT ST_AsText('POINT(1 2)'), ST_AsEWKT(ST_Point(1, 2, srid => 4326)), ST_AsText(point(1, 2)::geometry), ST_GeoHash(ST_Point(13.4, 52.5), 7);
SELECT ST_Point(0, 0) = ST_Point('-0', 0), ST_Point(0, 0) = ST_Point(0, 0, 4326), ST_Point(0.1, 0) && ST_Point(0.100000001, 0);
SELECT pg_typeof(coalesce(p, p::geography)), p @@ ST_Expand(p, 1), ST_Expand(p, 1) ~~ p, ST_SRID(ST_SetSRID(p::geography, 4326)) FROM ST_Point(1, 2) p;
-- Type modifiers.
CREATE TABLE typed (a geometry(Point, 4326), b geometry(MULTIPOLYGON), c geography(Point), d geography, e geometry(Geometry, 3857));
SELECT format_type(atttypid, atttypmod), atttypmod FROM pg_attribute WHERE attrelid = 'typed'::regclass AND attnum > 0 ORDER BY attnum;
INSERT INTO typed VALUES ('POINT(1 2)', 'POLYGON((0 0,1 0,0 1,0 0))', ST_Point(1, 2)) RETURNING ST_AsEWKT(a), ST_AsEWKT(b), ST_AsEWKT(c);
UPDATE typed SET a = b;
UPDATE typed SET e = a;
UPDATE typed SET d = ST_Transform(a, 3857);
SELECT NULL::geometry(Circle);
SELECT AddGeometryColumn('typed', 'f', 3857, 'LINESTRING', 2);
SELECT Find_SRID('public', 'typed', 'f');
SELECT * FROM geometry_columns ORDER BY 3, 4;
SELECT * FROM geography_columns ORDER BY 3, 4;
-- Accessors, measures and collections.
SELECT GeometryType(g), ST_Dimension(g), ST_NPoints(g), ST_NumGeometries(g), ST_Area(g), ST_Length(g), ST_XMax(g), Box2D(g)::text,
    ST_AsText(ST_Centroid(g), 9), ST_AsText(ST_ConvexHull(g)), ST_AsText(ST_PointOnSurface(g)), ST_Distance(ST_SetSRID(g, 0), 'POINT(3 8)')::float4
    FROM shapes ORDER BY id;
SELECT id, path, ST_AsText(geom) FROM shapes, ST_Dump(g) ORDER BY 1, 2;
SELECT id, string_agg(path::text, '' ORDER BY path) FROM shapes, ST_DumpPoints(g) GROUP BY 1 ORDER BY 1;
SELECT (ST_DumpRings(g)).path, ST_AsText((ST_DumpRings(g)).geom) FROM shapes WHERE id = 3;
SELECT ST_Extent(g)::text, ST_YMax(ST_Extent(g)), ST_AsText(ST_Collect(g ORDER BY id)), ST_AsText(ST_MakeLine(array_agg(g ORDER BY id))),
    ST_AsText(ST_Union(g)) FROM shapes WHERE id IN (1, 4, 10);
SELECT ST_Extent(g) IS NULL, ST_Union(g) IS NULL FROM shapes WHERE id < 0;
SELECT ST_AsText(ST_Collect(g, NULL)), ST_AsText(ST_Collect(g, g)), ST_AsText(ST_Multi(g)) FROM shapes WHERE id = 1;
-- Relationships and overlays.
SELECT a.id, b.id, ST_Relate(a.g, b.g), ST_Contains(a.g, b.g), ST_Covers(a.g, b.g), ST_Touches(a.g, b.g), ST_Crosses(a.g, b.g),
    GeometryType(ST_Intersection(a.g, b.g)), ST_Length(ST_Intersection(a.g, b.g)), ST_Area(ST_Union(a.g, b.g)), ST_Length(ST_Difference(b.g, a.g))
    FROM shapes a, shapes b WHERE a.id IN (3, 6) AND b.id IN (1, 3, 4, 5, 8) ORDER BY 1, 2;
SELECT ST_Area(ST_Buffer(g, 0.5))::float4, ST_Area(ST_Buffer(g, -0.25))::float4, ST_Area(ST_Buffer(g, 0.5, 'endcap=square join=mitre'))::float4 FROM shapes ORDER BY id;
SELECT ST_AsText(ST_Simplify('LINESTRING(0 0,1 0.1,2 0,2 5)', 0.5)), ST_Area(ST_MakeValid('POLYGON((0 0,2 2,2 0,0 2,0 0))'));
SELECT ST_AsText(p, 6), ST_AsText(ST_Transform(p, 4326), 9), ST_AsText(ST_TileEnvelope(2, 1, 1), 6) FROM ST_Transform(ST_Point(13.4, 52.5, 4326), 3857) p;
-- Rounding moves a vertex of this result across an edge.
SELECT ST_IsValid(ST_MakeValid('MULTIPOLYGON(((-0.2 -0.2,0.3 -0.1,0.1 0,-0.2 -0.2),(-0.3 -0.3,0.3 -0.1,0.4 -0.1,0.2 -0.4,0.1 0.1,-0.3 -0.3)),
    ((-0.3 -0.2,-0.4 -0.2,0.2 -0.1,0.3 0.1,-0.3 -0.2)),((-0.2 0,0.3 -0.2,0.4 -0.1,0 0.3,-0.2 0)))'));
SELECT sum(n) FILTER (WHERE ST_Contains(ST_Buffer('POINT(0 0)', 3.5), p)), sum(n) FILTER (WHERE ST_Intersects(p, ST_Buffer('POINT(9 0)', 3.5)))
    FROM generate_series(1, 9) n, ST_Point(n, 0) p;
-- Geography: the date line, a pole, and an edge that bulges north.
SELECT ST_Covers(a, b), a && b, round(ST_Distance(a, b)), round(a <-> b), ST_DWithin(a, b, 3e5), ST_Area(a)::float4, round(ST_Perimeter(a)) FROM (VALUES
    ('POINT(179 0)'::geography, 'POINT(-179 0)'::geography), ('POLYGON((170 -5,-170 -5,-170 5,170 5,170 -5))', 'POINT(180 1)'),
    ('POLYGON((0 80,120 80,-120 80,0 80))', 'POINT(10 89)'), ('POLYGON((0 50,0 60,40 60,40 50,0 50))', 'POINT(20 61)'),
    ('POLYGON((0 50,0 60,40 60,40 50,0 50))', 'POINT(20 51)')) v(a, b);
SELECT round(ST_DistanceSphere(a, b)), round(ST_DistanceSpheroid(a, b, 'SPHEROID["WGS 84",6378137,298.257223563]')) FROM ST_Point(0, 0) a, ST_Point(3, 40) b;
-- Indexes, with points, lines of many sizes, duplicates, empty shapes and NULL on both sides of the date line.
CREATE TABLE places (id int PRIMARY KEY, g geometry(Geometry, 4326));
CREATE INDEX ON places USING gist (g);
INSERT INTO places SELECT n, CASE WHEN n = 1 THEN NULL WHEN n = 2 THEN 'POINT EMPTY' WHEN n > 450 THEN ST_Point(179, 1)
    WHEN n % 5 = 0 THEN ST_MakeLine(p, ST_Translate(p, 0, 40.0 / 2 ^ (n % 11))) ELSE p END
    FROM generate_series(1, 600) n, ST_Point((180 - n * n % 997 / 100.0) * (n % 2 * 2 - 1), n * 37 % 991 / 100.0 - 5) p;
CREATE INDEX places_on_earth ON places USING gist ((g::geography));
SELECT pg_get_indexdef('places_g_idx'::regclass);
SET enable_seqscan = off;
CREATE VIEW searches AS SELECT x,
    (SELECT sum(id) FROM places WHERE g && ST_Expand(p, 1.505)) AS box,
    (SELECT sum(id) FROM places WHERE ST_DWithin(p, g, 2.001)) AS radius,
    (SELECT sum(id) FROM places WHERE ST_DWithin(g::geography, p, 150000)) AS meters,
    ARRAY(SELECT id FROM places ORDER BY g <-> p, id LIMIT 4) AS nearest,
    ARRAY(SELECT id FROM places WHERE id % 3 = 0 ORDER BY g::geography <-> p, id LIMIT 4) AS nearest_on_earth
    FROM unnest('{-179.9,-175,3,179,180}'::float8[]) x, ST_Point(x, 1.003, 4326) p ORDER BY x;
TABLE searches;
UPDATE places SET g = ST_Translate(g, 0, 1) WHERE g && ST_MakeEnvelope(-180, 0.005, -174.005, 2.005);
DELETE FROM places WHERE ST_Within(g, ST_MakeEnvelope(179.5, 0, 180, 2, 4326));
TABLE searches;
SELECT count(*), count(DISTINCT id), count(d) FROM (SELECT id, g <-> ST_Point(179, 0, 4326) AS d FROM places ORDER BY 2 LIMIT 1000) s;
SELECT id FROM places WHERE g ~= 'POINT EMPTY';
SELECT id FROM places WHERE ST_DWithin(g, ST_Point(175, 0, 4326), 0.9) ORDER BY id;
--! cairn: the plan shows the use of the index
EXPLAIN (COSTS OFF) SELECT count(*) FROM shapes s JOIN places p ON ST_DWithin(p.g, s.g, 1) WHERE s.id = 1;
--! cairn: the plan shows the use of the index
EXPLAIN (COSTS OFF) SELECT id FROM places ORDER BY g::geography <-> 'POINT(0 0)' LIMIT 3;
-- Errors. PostGIS reports invalid input as XX000, and has the other features.
CREATE FUNCTION failure(expression text) RETURNS text LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'SELECT ' || expression; RETURN NULL; EXCEPTION WHEN others THEN RETURN sqlstate || ' ' || sqlerrm; END $$;
--! cairn: the SQLSTATEs differ
SELECT failure(quote_literal(t) || '::geometry') FROM unnest(ARRAY['', 'POINT(1)', 'POINT(1 2) é', 'LINESTRING(0 0)', 'POLYGON((0 0,1 0,1 1,0 1))',
    '0102000000FFFFFFFF', '010400000001000000010200000000000000', '{"type":"Point"}', 'POINT(1 inf)', repeat('GEOMETRYCOLLECTION(', 9999),
    'POINT(1 2 3)', 'POINT M (1 2 3)', 'CIRCULARSTRING(0 0,1 1,2 0)']) t;
--! cairn: the SQLSTATEs differ
SELECT failure(e) FROM unnest(ARRAY['ST_Distance(a, b) FROM typed', 'ST_X(b) FROM typed', 'ST_Transform(a, 2154) FROM typed', 'ST_AsKML(a) FROM typed',
    'a &&& a FROM typed', 'NULL::geometry(PointZ)', 'NULL::geography(Point, 4269)']) e;
