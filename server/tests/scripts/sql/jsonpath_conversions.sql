CREATE FUNCTION try(j jsonb, p jsonpath) RETURNS text LANGUAGE plpgsql AS $$BEGIN RETURN jsonb_path_query_array(j, p); EXCEPTION WHEN OTHERS THEN RETURN SQLSTATE || ' ' || SQLERRM; END$$;
SELECT j, p, try(j, p::jsonpath) FROM unnest('{1.5,0,1e20,"\"12\"","\"1.5\"","\"yes\"","\"nan\"",true,"null","[1,2]"}'::jsonb[]) WITH ORDINALITY a (j, n),
    unnest('{$.integer(),$.bigint(),$.number(),$.double(),$.boolean(),$.string(),"$.decimal(2,1)"}'::text[]) WITH ORDINALITY b (p, m) ORDER BY m, n;
SELECT p, try('123', p::jsonpath) FROM unnest('{$.decimal(0),"$.decimal(2,1001)","$.decimal(2,-1)",$.decimal(),0x1F+0b1_1+1_000.1_1}'::text[]) p;
SELECT '$.decimal(+4,-2).time(3).timestamp_tz()'::jsonpath;
SELECT '$.decimal(1,2,3)'::jsonpath;
CREATE VIEW cases AS SELECT to_jsonb(j) AS j, p, n, m
FROM unnest('{2023-08-15,12:34:56.789,12:34:56+05,2023-08-15 01:34:56.789,2023-08-15 01:00:00+05,x}'::text[]) WITH ORDINALITY a (j, n),
    unnest('{$.date(),$.time(1),$.time_tz(),$.timestamp(1).string(),$.timestamp_tz()}'::text[]) WITH ORDINALITY b (p, m);
SELECT j, p, try(j, p::jsonpath) FROM cases ORDER BY m, n;
SET TimeZone = 'Asia/Tokyo';
SELECT j, p, jsonb_path_query_array_tz(j, p::jsonpath, silent => true) FROM cases ORDER BY m, n;
-- Only a method makes a path depend on the session, not a key or a string that resembles one.
CREATE TABLE indexed_paths (j jsonb);
CREATE INDEX ON indexed_paths (json_value(j, '$."a.time"'));
CREATE INDEX ON indexed_paths (json_value(j, '$.a ? (@ == "x.date")'));
CREATE INDEX ON indexed_paths (json_value(j, '$.a . TIMESTAMP_TZ () ? (@ > "2020-01-01".date ())'));
DROP TABLE indexed_paths;
