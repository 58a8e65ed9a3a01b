//! System views that are always empty, mostly because Cairn lacks the feature. They exist because
//! client queries join them.

use crate::Rows;
use crate::cell::*;

empty! { PG_STATISTIC_EXT_DATA PG_CATALOG "pg_statistic_ext_data" 3429 { "stxoid" Oid, "stxdinherit" Bool, "stxdndistinct" Bytea, "stxddependencies" Bytea, "stxdmcv" Bytea, "stxdexpr" Text } }
empty! { PG_FOREIGN_TABLE PG_CATALOG "pg_foreign_table" 3118 { "ftrelid" Oid, "ftserver" Oid, "ftoptions" TextArray } }
empty! { PG_FOREIGN_SERVER PG_CATALOG "pg_foreign_server" 1417 { "oid" Oid, "srvname" Name, "srvowner" Oid, "srvfdw" Oid, "srvtype" Text, "srvversion" Text, "srvacl" AclitemArray, "srvoptions" TextArray } }
empty! { PG_FOREIGN_DATA_WRAPPER PG_CATALOG "pg_foreign_data_wrapper" 2328 { "oid" Oid, "fdwname" Name, "fdwowner" Oid, "fdwhandler" Oid, "fdwvalidator" Oid, "fdwacl" AclitemArray, "fdwoptions" TextArray } }
empty! { PG_USER_MAPPING PG_CATALOG "pg_user_mapping" 1418 { "oid" Oid, "umuser" Oid, "umserver" Oid, "umoptions" TextArray } }
empty! { PG_SHSECLABEL PG_CATALOG "pg_shseclabel" 3592 { "objoid" Oid, "classoid" Oid, "provider" Text, "label" Text } }
empty! { PG_CONVERSION PG_CATALOG "pg_conversion" 2607 { "oid" Oid, "conname" Name, "connamespace" Oid, "conowner" Oid, "conforencoding" Int4, "contoencoding" Int4, "conproc" Regproc, "condefault" Bool } }
empty! { PG_PREPARED_XACTS PG_CATALOG "pg_prepared_xacts" 12090 { "transaction" Xid, "gid" Text, "prepared" TimestampTz, "owner" Name, "database" Name } }
empty! { PG_TRANSFORM PG_CATALOG "pg_transform" 3576 { "oid" Oid, "trftype" Oid, "trflang" Oid, "trffromsql" Regproc, "trftosql" Regproc } }
empty! { PG_AMOP PG_CATALOG "pg_amop" 2602 { "oid" Oid, "amopfamily" Oid, "amoplefttype" Oid, "amoprighttype" Oid, "amopstrategy" Int2, "amoppurpose" InternalChar, "amopopr" Oid, "amopmethod" Oid, "amopsortfamily" Oid } }
empty! { PG_AMPROC PG_CATALOG "pg_amproc" 2603 { "oid" Oid, "amprocfamily" Oid, "amproclefttype" Oid, "amprocrighttype" Oid, "amprocnum" Int2, "amproc" Regproc } }
empty! { PG_PARAMETER_ACL PG_CATALOG "pg_parameter_acl" 6243 { "oid" Oid, "parname" Text, "paracl" AclitemArray } }
empty! { PG_REPLICATION_ORIGIN PG_CATALOG "pg_replication_origin" 6000 { "roident" Oid, "roname" Text } }
empty! { PG_REPLICATION_ORIGIN_STATUS PG_CATALOG "pg_replication_origin_status" 12332 { "local_id" Oid, "external_id" Text, "remote_lsn" PgLsn, "local_lsn" PgLsn } }
empty! { PG_STAT_REPLICATION_SLOTS PG_CATALOG "pg_stat_replication_slots" 12262 { "slot_name" Text, "spill_txns" Int8, "spill_count" Int8, "spill_bytes" Int8, "stream_txns" Int8, "stream_count" Int8, "stream_bytes" Int8, "total_txns" Int8, "total_bytes" Int8, "stats_reset" TimestampTz } }
empty! { PG_STAT_WAL_RECEIVER PG_CATALOG "pg_stat_wal_receiver" 12236 { "pid" Int4, "status" Text, "receive_start_lsn" PgLsn, "receive_start_tli" Int4, "written_lsn" PgLsn, "flushed_lsn" PgLsn, "received_tli" Int4, "last_msg_send_time" TimestampTz, "last_msg_receipt_time" TimestampTz, "latest_end_lsn" PgLsn, "latest_end_time" TimestampTz, "slot_name" Text, "sender_host" Text, "sender_port" Int4, "conninfo" Text } }
empty! { PG_STAT_PROGRESS_BASEBACKUP PG_CATALOG "pg_stat_progress_basebackup" 12317 { "pid" Int4, "phase" Text, "backup_total" Int8, "backup_streamed" Int8, "tablespaces_total" Int8, "tablespaces_streamed" Int8 } }
empty! { PG_STAT_USER_FUNCTIONS PG_CATALOG "pg_stat_user_functions" 12275 { "funcid" Oid, "schemaname" Name, "funcname" Name, "calls" Int8, "total_time" Float8, "self_time" Float8 } }
empty! { PG_STAT_XACT_USER_FUNCTIONS PG_CATALOG "pg_stat_xact_user_functions" 12280 { "funcid" Oid, "schemaname" Name, "funcname" Name, "calls" Int8, "total_time" Float8, "self_time" Float8 } }
empty! { PG_USER_MAPPINGS PG_CATALOG "pg_user_mappings" 12327 { "umid" Oid, "srvid" Oid, "srvname" Name, "umuser" Oid, "usename" Name, "umoptions" TextArray } }
empty! { PG_IDENT_FILE_MAPPINGS PG_CATALOG "pg_ident_file_mappings" 12118 { "map_number" Int4, "file_name" Text, "line_number" Int4, "map_name" Text, "sys_name" Text, "pg_username" Text, "error" Text } }
empty! { PG_STATIO_SYS_INDEXES PG_CATALOG "pg_statio_sys_indexes" 12201 { "relid" Oid, "indexrelid" Oid, "schemaname" Name, "relname" Name, "indexrelname" Name, "idx_blks_read" Int8, "idx_blks_hit" Int8 } }
empty! { PG_STATIO_SYS_SEQUENCES PG_CATALOG "pg_statio_sys_sequences" 12214 { "relid" Oid, "schemaname" Name, "relname" Name, "blks_read" Int8, "blks_hit" Int8 } }
empty! { PG_STATIO_SYS_TABLES PG_CATALOG "pg_statio_sys_tables" 12175 { "relid" Oid, "schemaname" Name, "relname" Name, "heap_blks_read" Int8, "heap_blks_hit" Int8, "idx_blks_read" Int8, "idx_blks_hit" Int8, "toast_blks_read" Int8, "toast_blks_hit" Int8, "tidx_blks_read" Int8, "tidx_blks_hit" Int8 } }
empty! { PG_STAT_IO PG_CATALOG "pg_stat_io" 12403 { "backend_type" Text, "object" Text, "context" Text, "reads" Int8, "read_bytes" Numeric, "read_time" Float8, "writes" Int8, "write_bytes" Numeric, "write_time" Float8, "writebacks" Int8, "writeback_time" Float8, "extends" Int8, "extend_bytes" Numeric, "extend_time" Float8, "hits" Int8, "evictions" Int8, "reuses" Int8, "fsyncs" Int8, "fsync_time" Float8, "stats_reset" TimestampTz } }
empty! { PG_AIOS PG_CATALOG "pg_aios" 12404 { "pid" Int4, "io_id" Int4, "io_generation" Int8, "state" Text, "operation" Text, "off" Int8, "length" Int8, "target" Text, "handle_data_len" Int2, "raw_result" Int4, "result" Text, "target_desc" Text, "f_sync" Bool, "f_localmem" Bool, "f_buffered" Bool } }
empty! { PG_STAT_GSSAPI PG_CATALOG "pg_stat_gssapi" 12253 { "pid" Int4, "gss_authenticated" Bool, "principal" Text, "encrypted" Bool, "credentials_delegated" Bool } }
empty! { PG_STAT_SYS_INDEXES PG_CATALOG "pg_stat_sys_indexes" 12188 { "relid" Oid, "indexrelid" Oid, "schemaname" Name, "relname" Name, "indexrelname" Name, "idx_scan" Int8, "last_idx_scan" TimestampTz, "idx_tup_read" Int8, "idx_tup_fetch" Int8 } }
empty! { PG_STAT_SYS_TABLES PG_CATALOG "pg_stat_sys_tables" 12152 { "relid" Oid, "schemaname" Name, "relname" Name, "seq_scan" Int8, "last_seq_scan" TimestampTz, "seq_tup_read" Int8, "idx_scan" Int8, "last_idx_scan" TimestampTz, "idx_tup_fetch" Int8, "n_tup_ins" Int8, "n_tup_upd" Int8, "n_tup_del" Int8, "n_tup_hot_upd" Int8, "n_tup_newpage_upd" Int8, "n_live_tup" Int8, "n_dead_tup" Int8, "n_mod_since_analyze" Int8, "n_ins_since_vacuum" Int8, "last_vacuum" TimestampTz, "last_autovacuum" TimestampTz, "last_analyze" TimestampTz, "last_autoanalyze" TimestampTz, "vacuum_count" Int8, "autovacuum_count" Int8, "analyze_count" Int8, "autoanalyze_count" Int8, "total_vacuum_time" Float8, "total_autovacuum_time" Float8, "total_analyze_time" Float8, "total_autoanalyze_time" Float8 } }
empty! { PG_STAT_XACT_ALL_TABLES PG_CATALOG "pg_stat_xact_all_tables" 12147 { "relid" Oid, "schemaname" Name, "relname" Name, "seq_scan" Int8, "seq_tup_read" Int8, "idx_scan" Int8, "idx_tup_fetch" Int8, "n_tup_ins" Int8, "n_tup_upd" Int8, "n_tup_del" Int8, "n_tup_hot_upd" Int8, "n_tup_newpage_upd" Int8 } }
empty! { PG_STAT_XACT_SYS_TABLES PG_CATALOG "pg_stat_xact_sys_tables" 12157 { "relid" Oid, "schemaname" Name, "relname" Name, "seq_scan" Int8, "seq_tup_read" Int8, "idx_scan" Int8, "idx_tup_fetch" Int8, "n_tup_ins" Int8, "n_tup_upd" Int8, "n_tup_del" Int8, "n_tup_hot_upd" Int8, "n_tup_newpage_upd" Int8 } }
empty! { PG_STAT_XACT_USER_TABLES PG_CATALOG "pg_stat_xact_user_tables" 12166 { "relid" Oid, "schemaname" Name, "relname" Name, "seq_scan" Int8, "seq_tup_read" Int8, "idx_scan" Int8, "idx_tup_fetch" Int8, "n_tup_ins" Int8, "n_tup_upd" Int8, "n_tup_del" Int8, "n_tup_hot_upd" Int8, "n_tup_newpage_upd" Int8 } }
empty! { INFORMATION_COLUMN_OPTIONS INFORMATION_SCHEMA "column_options" 13503 { "table_catalog" Name, "table_schema" Name, "table_name" Name, "column_name" Name, "option_name" Name, "option_value" Varchar } }
empty! { INFORMATION_FOREIGN_DATA_WRAPPER_OPTIONS INFORMATION_SCHEMA "foreign_data_wrapper_options" 13511 { "foreign_data_wrapper_catalog" Name, "foreign_data_wrapper_name" Name, "option_name" Name, "option_value" Varchar } }
empty! { INFORMATION_FOREIGN_DATA_WRAPPERS INFORMATION_SCHEMA "foreign_data_wrappers" 13515 { "foreign_data_wrapper_catalog" Name, "foreign_data_wrapper_name" Name, "authorization_identifier" Name, "library_name" Varchar, "foreign_data_wrapper_language" Varchar } }
empty! { INFORMATION_FOREIGN_SERVER_OPTIONS INFORMATION_SCHEMA "foreign_server_options" 13524 { "foreign_server_catalog" Name, "foreign_server_name" Name, "option_name" Name, "option_value" Varchar } }
empty! { INFORMATION_FOREIGN_SERVERS INFORMATION_SCHEMA "foreign_servers" 13528 { "foreign_server_catalog" Name, "foreign_server_name" Name, "foreign_data_wrapper_catalog" Name, "foreign_data_wrapper_name" Name, "foreign_server_type" Varchar, "foreign_server_version" Varchar, "authorization_identifier" Name } }
empty! { INFORMATION_FOREIGN_TABLE_OPTIONS INFORMATION_SCHEMA "foreign_table_options" 13537 { "foreign_table_catalog" Name, "foreign_table_schema" Name, "foreign_table_name" Name, "option_name" Name, "option_value" Varchar } }
empty! { INFORMATION_FOREIGN_TABLES INFORMATION_SCHEMA "foreign_tables" 13541 { "foreign_table_catalog" Name, "foreign_table_schema" Name, "foreign_table_name" Name, "foreign_server_catalog" Name, "foreign_server_name" Name } }
empty! { INFORMATION_ROUTINE_COLUMN_USAGE INFORMATION_SCHEMA "routine_column_usage" 13348 { "specific_catalog" Name, "specific_schema" Name, "specific_name" Name, "routine_catalog" Name, "routine_schema" Name, "routine_name" Name, "table_catalog" Name, "table_schema" Name, "table_name" Name, "column_name" Name } }
empty! { INFORMATION_ROUTINE_ROUTINE_USAGE INFORMATION_SCHEMA "routine_routine_usage" 13362 { "specific_catalog" Name, "specific_schema" Name, "specific_name" Name, "routine_catalog" Name, "routine_schema" Name, "routine_name" Name } }
empty! { INFORMATION_ROUTINE_SEQUENCE_USAGE INFORMATION_SCHEMA "routine_sequence_usage" 13367 { "specific_catalog" Name, "specific_schema" Name, "specific_name" Name, "routine_catalog" Name, "routine_schema" Name, "routine_name" Name, "sequence_catalog" Name, "sequence_schema" Name, "sequence_name" Name } }
empty! { INFORMATION_ROUTINE_TABLE_USAGE INFORMATION_SCHEMA "routine_table_usage" 13372 { "specific_catalog" Name, "specific_schema" Name, "specific_name" Name, "routine_catalog" Name, "routine_schema" Name, "routine_name" Name, "table_catalog" Name, "table_schema" Name, "table_name" Name } }
empty! { INFORMATION_TRANSFORMS INFORMATION_SCHEMA "transforms" 13430 { "udt_catalog" Name, "udt_schema" Name, "udt_name" Name, "specific_catalog" Name, "specific_schema" Name, "specific_name" Name, "group_name" Name, "transform_type" Varchar } }
empty! { INFORMATION_USER_MAPPING_OPTIONS INFORMATION_SCHEMA "user_mapping_options" 13550 { "authorization_identifier" Name, "foreign_server_catalog" Name, "foreign_server_name" Name, "option_name" Name, "option_value" Varchar } }
empty! { INFORMATION_USER_MAPPINGS INFORMATION_SCHEMA "user_mappings" 13555 { "authorization_identifier" Name, "foreign_server_catalog" Name, "foreign_server_name" Name } }

pub(crate) static VIEWS: &[&SystemView] = &[
    &PG_STATISTIC_EXT_DATA,
    &PG_FOREIGN_TABLE,
    &PG_FOREIGN_SERVER,
    &PG_FOREIGN_DATA_WRAPPER,
    &PG_USER_MAPPING,
    &PG_SHSECLABEL,
    &PG_CONVERSION,
    &PG_PREPARED_XACTS,
    &PG_TRANSFORM,
    &PG_AMOP,
    &PG_AMPROC,
    &PG_PARAMETER_ACL,
    &PG_REPLICATION_ORIGIN,
    &PG_REPLICATION_ORIGIN_STATUS,
    &PG_STAT_REPLICATION_SLOTS,
    &PG_STAT_WAL_RECEIVER,
    &PG_STAT_PROGRESS_BASEBACKUP,
    &PG_STAT_USER_FUNCTIONS,
    &PG_STAT_XACT_USER_FUNCTIONS,
    &PG_USER_MAPPINGS,
    &PG_IDENT_FILE_MAPPINGS,
    &PG_STATIO_SYS_INDEXES,
    &PG_STATIO_SYS_SEQUENCES,
    &PG_STATIO_SYS_TABLES,
    &PG_STAT_IO,
    &PG_AIOS,
    &PG_STAT_GSSAPI,
    &PG_STAT_SYS_INDEXES,
    &PG_STAT_SYS_TABLES,
    &PG_STAT_XACT_ALL_TABLES,
    &PG_STAT_XACT_SYS_TABLES,
    &PG_STAT_XACT_USER_TABLES,
    &INFORMATION_COLUMN_OPTIONS,
    &INFORMATION_FOREIGN_DATA_WRAPPER_OPTIONS,
    &INFORMATION_FOREIGN_DATA_WRAPPERS,
    &INFORMATION_FOREIGN_SERVER_OPTIONS,
    &INFORMATION_FOREIGN_SERVERS,
    &INFORMATION_FOREIGN_TABLE_OPTIONS,
    &INFORMATION_FOREIGN_TABLES,
    &INFORMATION_ROUTINE_COLUMN_USAGE,
    &INFORMATION_ROUTINE_ROUTINE_USAGE,
    &INFORMATION_ROUTINE_SEQUENCE_USAGE,
    &INFORMATION_ROUTINE_TABLE_USAGE,
    &INFORMATION_TRANSFORMS,
    &INFORMATION_USER_MAPPING_OPTIONS,
    &INFORMATION_USER_MAPPINGS,
];
