-- The members of the postgis extension that are not built in.

CREATE TABLE spatial_ref_sys (
    srid integer PRIMARY KEY CHECK (srid > 0 AND srid <= 998999),
    auth_name varchar(256), auth_srid integer, srtext varchar(2048), proj4text varchar(2048)
);

-- The definitions are those of the EPSG Geodetic Parameter Dataset.
INSERT INTO spatial_ref_sys VALUES
    (4326, 'EPSG', 4326, 'GEOGCS["WGS 84",DATUM["WGS_1984",SPHEROID["WGS 84",6378137,298.257223563,AUTHORITY["EPSG","7030"]],AUTHORITY["EPSG","6326"]],PRIMEM["Greenwich",0,AUTHORITY["EPSG","8901"]],UNIT["degree",0.0174532925199433,AUTHORITY["EPSG","9122"]],AUTHORITY["EPSG","4326"]]',
     '+proj=longlat +datum=WGS84 +no_defs'),
    (3857, 'EPSG', 3857, 'PROJCS["WGS 84 / Pseudo-Mercator",GEOGCS["WGS 84",DATUM["WGS_1984",SPHEROID["WGS 84",6378137,298.257223563,AUTHORITY["EPSG","7030"]],AUTHORITY["EPSG","6326"]],PRIMEM["Greenwich",0,AUTHORITY["EPSG","8901"]],UNIT["degree",0.0174532925199433,AUTHORITY["EPSG","9122"]],AUTHORITY["EPSG","4326"]],PROJECTION["Mercator_1SP"],PARAMETER["central_meridian",0],PARAMETER["scale_factor",1],PARAMETER["false_easting",0],PARAMETER["false_northing",0],UNIT["metre",1,AUTHORITY["EPSG","9001"]],AXIS["Easting",EAST],AXIS["Northing",NORTH],EXTENSION["PROJ4","+proj=merc +a=6378137 +b=6378137 +lat_ts=0 +lon_0=0 +x_0=0 +y_0=0 +k=1 +units=m +nadgrids=@null +wktext +no_defs"],AUTHORITY["EPSG","3857"]]',
     '+proj=merc +a=6378137 +b=6378137 +lat_ts=0 +lon_0=0 +x_0=0 +y_0=0 +k=1 +units=m +nadgrids=@null +wktext +no_defs');
SELECT pg_extension_config_dump('spatial_ref_sys', 'WHERE srid NOT IN (3857, 4326)');

CREATE VIEW geometry_columns AS
SELECT current_database()::varchar(256) AS f_table_catalog, n.nspname AS f_table_schema,
    c.relname AS f_table_name, a.attname AS f_geometry_column,
    2 AS coord_dimension, postgis_typmod_srid(a.atttypmod) AS srid,
    upper(postgis_typmod_type(a.atttypmod))::varchar(30) AS type
FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE a.atttypid = 'pg_catalog.geometry'::regtype::oid AND c.relkind IN ('r', 'p', 'v', 'm')
    AND NOT pg_is_other_temp_schema(n.oid) AND has_table_privilege(c.oid, 'SELECT');

CREATE VIEW geography_columns AS
SELECT current_database() AS f_table_catalog, n.nspname AS f_table_schema,
    c.relname AS f_table_name, a.attname AS f_geography_column,
    postgis_typmod_dims(a.atttypmod) AS coord_dimension, postgis_typmod_srid(a.atttypmod) AS srid,
    postgis_typmod_type(a.atttypmod) AS type
FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE a.atttypid = 'pg_catalog.geography'::regtype::oid AND c.relkind IN ('r', 'p', 'v', 'm')
    AND NOT pg_is_other_temp_schema(n.oid) AND has_table_privilege(c.oid, 'SELECT');

GRANT SELECT ON spatial_ref_sys, geometry_columns, geography_columns TO PUBLIC;

CREATE FUNCTION find_srid(varchar, varchar, varchar) RETURNS integer STABLE STRICT LANGUAGE plpgsql AS $$
DECLARE
    result integer;
BEGIN
    SELECT srid INTO STRICT result FROM @extschema@.geometry_columns
    WHERE $1::text IN ('', f_table_schema::text) AND f_table_name = $2 AND f_geometry_column = $3;
    RETURN result;
END $$;

CREATE FUNCTION addgeometrycolumn(schema_name varchar, table_name varchar, column_name varchar,
    new_srid integer, new_type varchar, new_dim integer, use_typmod boolean DEFAULT true)
RETURNS text STRICT LANGUAGE plpgsql AS $$
DECLARE
    target regclass := concat_ws('.', quote_ident(nullif(schema_name, '')), quote_ident(table_name));
BEGIN
    IF new_dim <> 2 OR NOT use_typmod THEN
        RAISE feature_not_supported USING MESSAGE = 'AddGeometryColumn supports only type modifiers in two dimensions';
    END IF;
    EXECUTE format('ALTER TABLE %s ADD %I pg_catalog.geometry(%L, %s)', target, column_name, new_type, new_srid);
    RETURN format('%s.%s.%s SRID:%s TYPE:%s DIMS:2 ',
        (SELECT relnamespace::regnamespace FROM pg_class WHERE oid = target), table_name, column_name, new_srid, new_type);
END $$;

CREATE FUNCTION addgeometrycolumn(table_name varchar, column_name varchar,
    new_srid integer, new_type varchar, new_dim integer, use_typmod boolean DEFAULT true)
RETURNS text STRICT LANGUAGE sql AS $$ SELECT @extschema@.addgeometrycolumn(''::varchar, $1, $2, $3, $4, $5, $6) $$;
