-- ON ERROR handles the errors of the path, but not those of a vector's input function.
CREATE EXTENSION vector;
SELECT JSON_QUERY('[1,2,3]', '$' RETURNING vector(3))::text AS v;
SELECT JSON_QUERY('[1,2]', '$' RETURNING vector(3))::text AS v;
SELECT JSON_VALUE('"[1,2]"', '$' RETURNING halfvec(3) NULL ON ERROR)::text AS v;
SELECT JSON_QUERY('["[1]"]', '$' RETURNING vector(3)[])::text AS v;
SELECT JSON_QUERY('null', '$' RETURNING vector(3))::text AS v;
SELECT JSON_QUERY('{}', '$' RETURNING vector(3)[])::text AS v;
SELECT JSON_QUERY('{}', 'strict $.a' RETURNING vector(3))::text AS v;
SELECT JSON_VALUE('[1,2]', '$' RETURNING vector(3))::text AS v;
DROP EXTENSION vector;
