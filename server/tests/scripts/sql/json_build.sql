-- Building JSON from other values.
SELECT json_build_object('a', 1, 'b', NULL, 'c', true, 'd', 1.50, 'e', E'x"y\\\n', 'f', date '2020-02-03', 'g', ARRAY[1, 2]);
SELECT json_build_object('h', json_build_array(1), 'i', 1.5::float8, 'j', 'NaN'::float8, 't', timestamp '2020-01-01 10:00', 'z', timestamptz '2020-01-01 10:00Z');
SELECT json_build_object(), json_build_array(), json_build_array(1, 'a', NULL, ARRAY['x', NULL]);
SELECT json_build_object(1, 2), to_json('a'::text), to_json(7);
SELECT json_build_object('a');
SELECT json_build_object(NULL, 1);
-- Vector subscripts start at 0.
SELECT generate_subscripts('3 4'::int2vector, 1), ('3 4'::int2vector)[1], generate_subscripts(ARRAY[3, 4], 1);
