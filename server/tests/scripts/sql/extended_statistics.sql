-- CREATE STATISTICS: estimates for correlated columns, and the life cycle of the objects.
CREATE FUNCTION plan_of(query text) RETURNS text LANGUAGE plpgsql AS $$ DECLARE line text; plan text = ''; BEGIN FOR line IN EXECUTE 'EXPLAIN ' || query LOOP plan = plan || line; END LOOP; RETURN plan; END $$;
CREATE FUNCTION estimate(condition text) RETURNS int LANGUAGE sql AS $$ SELECT substring(plan_of('SELECT * FROM places WHERE ' || condition) FROM 'rows=(\d+)')::int $$;
CREATE TABLE places (city int, zip int, name text, doc json);
INSERT INTO places SELECT g % 10, g % 20, 'n' || g % 10 FROM generate_series(1, 1000) g;
ANALYZE places;
SELECT estimate('city = 1 AND zip = 11');
CREATE STATISTICS dep (dependencies) ON zip, city FROM places;
ANALYZE places;
SELECT estimate('city = 1 AND zip = 11');
DROP STATISTICS dep;
SELECT estimate('city = 1 AND zip = 11');
CREATE STATISTICS every ON city, zip, name FROM places;
ANALYZE places;
SELECT estimate($$city = 1 AND zip = 11 AND name = 'n1'$$), estimate($$city = 1 AND name = 'n1'$$), estimate('city = 1 AND zip = 2');

CREATE STATISTICS every ON city, zip FROM places;
CREATE STATISTICS IF NOT EXISTS every ON city, zip FROM places;
CREATE STATISTICS bad ON city FROM places;
CREATE STATISTICS bad ON city, city FROM places;
CREATE STATISTICS bad ON city, missing FROM places;
CREATE STATISTICS bad ON city, doc FROM places;
CREATE STATISTICS bad (other) ON city, zip FROM places;
CREATE STATISTICS bad ON city, zip FROM missing;
--! cairn: statistics on expressions are not supported
CREATE STATISTICS bad ON city, lower(name) FROM places;
DROP STATISTICS bad;
DROP STATISTICS IF EXISTS bad;

CREATE SCHEMA stats_home;
CREATE STATISTICS stats_home.pair (mcv, ndistinct) ON zip, city FROM places;
ALTER STATISTICS stats_home.pair SET STATISTICS 7;
ALTER STATISTICS every SET STATISTICS -2;
ALTER STATISTICS every RENAME TO pair;
ALTER STATISTICS pair SET SCHEMA stats_home;
ALTER STATISTICS pair OWNER TO postgres;
COMMENT ON STATISTICS pair IS 'three columns';
ALTER TABLE places RENAME zip TO code;
CREATE TABLE copied (first int, LIKE places INCLUDING ALL);
SELECT pg_get_statisticsobjdef(oid), stxkeys, stxkind, stxstattarget, pg_statistics_obj_is_visible(oid), obj_description(oid, 'pg_statistic_ext') FROM pg_statistic_ext ORDER BY 1;
DROP TABLE copied;

CREATE ROLE stats_guest;
GRANT USAGE, CREATE ON SCHEMA public TO stats_guest;
SET ROLE stats_guest;
CREATE STATISTICS mine ON city, code FROM places;
ALTER STATISTICS pair SET STATISTICS 0;
COMMENT ON STATISTICS pair IS NULL;
DROP STATISTICS pair;
RESET ROLE;
DROP OWNED BY stats_guest;
DROP ROLE stats_guest;

ALTER TABLE places ALTER city TYPE text;
ANALYZE places;
SELECT estimate($$city = '1' AND code = 11$$) > 25;
ALTER TABLE places DROP name;
DROP SCHEMA stats_home;
DROP SCHEMA stats_home CASCADE;
SELECT count(*) FROM pg_statistic_ext;
