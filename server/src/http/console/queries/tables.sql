WITH tables AS MATERIALIZED (
    SELECT schemaname, relname, n_live_tup, seq_scan, idx_scan,
           n_tup_ins + n_tup_upd + n_tup_del AS rows_written,
           pg_table_size(relid) AS table_bytes, pg_indexes_size(relid) AS index_bytes
    FROM pg_stat_user_tables
)
SELECT * FROM tables ORDER BY table_bytes + index_bytes DESC NULLS LAST, relname LIMIT 100
