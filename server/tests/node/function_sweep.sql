-- Lists every built-in function, aggregate, operator and cast as a query template with one `?n`
-- per argument, and the argument types. Types without values in function_sweep.txt are skipped.
WITH calls(call, types) AS (
    SELECT quote_ident(proname) || '(' || CASE WHEN provariadic NOT IN (0, 2276) AND pronargs = 1 THEN 'VARIADIC ' ELSE '' END
           || coalesce((SELECT string_agg(CASE
                    WHEN n = 1 THEN ''
                    WHEN n = pronargs AND provariadic NOT IN (0, 2276) THEN ', VARIADIC '
                    WHEN n = pronargs AND proname LIKE 'percentile%' THEN ') WITHIN GROUP (ORDER BY '
                    ELSE ', ' END || '?' || n, '' ORDER BY n) FROM generate_series(1, pronargs) n), '')
           || CASE prokind WHEN 'w' THEN ') OVER ()' ELSE ')' END
           || CASE WHEN prokind IN ('a', 'w') THEN ' FROM generate_series(1, 3)' ELSE '' END,
           string_to_array(proargtypes::text, ' ')::oid[]
    FROM pg_proc
    UNION ALL
    SELECT '?1 ' || oprname || ' ?2', ARRAY[oprleft, oprright] FROM pg_operator WHERE oprleft <> 0
    UNION ALL
    SELECT oprname || ' ?1', ARRAY[oprright] FROM pg_operator WHERE oprleft = 0
    UNION ALL
    SELECT '?1::' || casttarget::regtype, ARRAY[castsource] FROM pg_cast
    UNION ALL
    SELECT '?1::' || oid::regtype, ARRAY['text'::regtype::oid] FROM pg_type WHERE typtype IN ('b', 'r', 'm')
)
SELECT 'SELECT count(x::text) FROM (SELECT ' || call || ' LIMIT 10) s(x)',
       ARRAY(SELECT format_type(t, NULL) FROM unnest(types) t)
FROM calls ORDER BY 1, 2
