SELECT a.pid, usename, datname, application_name, host(client_addr) AS client, state, query,
       extract(epoch FROM clock_timestamp() - state_change) AS state_seconds,
       extract(epoch FROM clock_timestamp() - xact_start) AS transaction_seconds,
       locktype, mode,
       CASE WHEN l.pid IS NOT NULL THEN array_to_string(pg_blocking_pids(a.pid), ',') END AS blockers
FROM pg_stat_activity a LEFT JOIN pg_locks l ON l.pid = a.pid AND NOT granted
WHERE a.pid <> pg_backend_pid()
ORDER BY xact_start, a.pid
LIMIT 1000
