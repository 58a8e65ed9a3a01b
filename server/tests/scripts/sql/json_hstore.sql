-- ON ERROR handles the errors of hstore's input function.
CREATE EXTENSION hstore;
SELECT JSON_VALUE('"a=>1"', '$' RETURNING hstore)::text AS v;
SELECT JSON_VALUE('"a"', '$' RETURNING hstore)::text AS v;
SELECT JSON_VALUE('"a=1"', '$' RETURNING hstore DEFAULT 'b=>2' ON ERROR)::text AS v;
SELECT JSON_QUERY('["a"]', '$' RETURNING hstore[])::text AS v;
DROP EXTENSION hstore;
