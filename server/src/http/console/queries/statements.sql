SELECT userid, dbid, queryid, rolname, datname, query, calls, rows,
       total_exec_time, mean_exec_time, max_exec_time
FROM pg_stat_statements
     LEFT JOIN pg_roles r ON r.oid = userid
     LEFT JOIN pg_database d ON d.oid = dbid
WHERE queryid IS NOT NULL
ORDER BY total_exec_time DESC
LIMIT 100
