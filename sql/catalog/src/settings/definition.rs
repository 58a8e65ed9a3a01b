//! The settings that there are, and what values they take.

use std::sync::LazyLock;

use super::Described;
use crate::ast::Isolation;

/// What values a setting takes.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    Bool,
    /// Integers between two bounds, in a unit.
    Int(i64, i64, Unit),
    /// Numbers from zero to a bound.
    Real(f64),
    /// One of a list (lower case).
    Enum(&'static [&'static str]),
    /// One of a list, of which one is not supported.
    EnumBut(&'static [&'static str], &'static str),
    Text,
    TimeZone,
    DateStyle,
    Encoding,
    /// A list of names, shown with commas.
    List,
    /// A role: whether there is one of that name, and who may say so, is for the session to find out.
    Role,
    /// Only one value is possible.
    Only(&'static str),
    /// Never settable.
    Fixed,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Unit {
    None,
    Seconds,
    Millis,
    /// Milliseconds that may have fractions, which are counted; a bare number is of milliseconds.
    Micros,
    Kilobytes,
    /// Pages of 8 kB.
    Pages,
}

impl Unit {
    fn name(self) -> Option<&'static str> {
        match self {
            Unit::None => None,
            Unit::Millis | Unit::Micros => Some("ms"),
            Unit::Seconds => Some("s"),
            Unit::Kilobytes => Some("kB"),
            Unit::Pages => Some("8kB"),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Definition {
    /// As PostgreSQL's documentation writes it.
    pub name: &'static str,
    pub default: &'static str,
    pub kind: Kind,
    /// The client is told of changes.
    pub reported: bool,
    /// One line for `pg_settings`.
    pub about: &'static str,
}

/// Who can change a parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Context {
    /// Every role.
    User,
    /// Superusers.
    Superuser,
    /// Superusers, with ALTER SYSTEM only.
    Cluster,
    /// The parameter is read-only.
    Internal,
}

impl Context {
    /// Returns the value of `pg_settings.context`.
    pub fn name(self) -> &'static str {
        match self {
            Context::User => "user",
            Context::Superuser => "superuser",
            Context::Cluster => "sighup",
            Context::Internal => "internal",
        }
    }
}

impl Definition {
    /// Returns who can change the parameter.
    pub fn context(&self) -> Context {
        match self.kind {
            Kind::Fixed => Context::Internal,
            _ if CLUSTER_ONLY.contains(&self.name) => Context::Cluster,
            _ if SUPERUSER_ONLY.contains(&self.name) => Context::Superuser,
            _ => Context::User,
        }
    }

    /// What `pg_settings` tells of it.
    pub fn describe(&self) -> Described {
        let (unit, kind, bounds, values) = match self.kind {
            Kind::Bool => (None, "bool", None, &[][..]),
            Kind::Int(_, _, unit @ Unit::Micros) => (unit.name(), "real", None, &[][..]),
            Kind::Int(min, max, unit) => (unit.name(), "integer", Some((min, max)), &[][..]),
            Kind::Real(_) => (None, "real", None, &[][..]),
            Kind::Enum(values) | Kind::EnumBut(values, _) => (None, "enum", None, values),
            Kind::Only("on" | "off") => (None, "bool", None, &[][..]),
            _ => (None, "string", None, &[][..]),
        };
        let default = match super::parse(self, self.default, true) {
            Ok(value) if kind == "integer" => value.number.to_string(),
            _ => self.default.to_owned(),
        };
        Described {
            name: self.name,
            about: self.about,
            unit,
            kind,
            bounds,
            values,
            default,
            context: self.context(),
        }
    }
}

const fn setting(name: &'static str, default: &'static str, kind: Kind, about: &'static str) -> Definition {
    Definition { name, default, kind, reported: false, about }
}

const fn reported(name: &'static str, default: &'static str, kind: Kind, about: &'static str) -> Definition {
    Definition { name, default, kind, reported: true, about }
}

/// What PostgreSQL's planner reckons with.
const COST: Kind = Kind::Real(f64::MAX);
const MILLIS: Kind = Kind::Int(0, i32::MAX as i64, Unit::Millis);
/// Isolation levels by name; their numbers are the positions.
pub const LEVELS: [(&str, Isolation); 4] = [
    ("serializable", Isolation::Serializable),
    ("repeatable read", Isolation::RepeatableRead),
    ("read committed", Isolation::ReadCommitted),
    ("read uncommitted", Isolation::ReadUncommitted),
];
const ISOLATION: Kind = Kind::Enum(&[LEVELS[0].0, LEVELS[1].0, LEVELS[2].0, LEVELS[3].0]);

/// Every setting, sorted by name without regard to case.
pub static DEFINITIONS: LazyLock<Vec<Definition>> = LazyLock::new(|| {
    let only = |(name, value)| setting(name, value, Kind::Only(value), "Taken only with this value.");
    let free = |(name, value, kind)| setting(name, value, kind, "Accepted for compatibility; has no effect.");
    let fixed = |(name, value)| setting(name, value, Kind::Fixed, "How the node works.");
    let mut all: Vec<Definition> = OWN.to_vec();
    all.extend(ONLY.iter().copied().map(only));
    all.extend(FREE.iter().copied().map(free));
    all.extend(FIXED.iter().copied().map(fixed));
    all.sort_by_key(|definition| definition.name.to_ascii_lowercase());
    all
});

/// Settings that act, or of which there is something to say.
static OWN: &[Definition] = &[
    reported("application_name", "", Kind::Text, "Name of the application, shown in statistics."),
    setting("autovacuum", "on", Kind::Bool, "Whether tables are analyzed automatically."),
    setting(
        "autovacuum_analyze_scale_factor",
        "0.1",
        Kind::Real(100.0),
        "Fraction of a table's rows that is added to autovacuum_analyze_threshold.",
    ),
    setting(
        "autovacuum_analyze_threshold",
        "50",
        Kind::Int(0, i32::MAX as i64, Unit::None),
        "Number of changed rows above which a table is analyzed.",
    ),
    setting(
        "autovacuum_naptime",
        "5s",
        Kind::Int(1, 2147483, Unit::Seconds),
        "Interval at which nodes exchange table statistics and check for tables to analyze.",
    ),
    setting(
        "backslash_quote",
        "safe_encoding",
        Kind::Only("safe_encoding"),
        "Whether \\' is allowed in literals.",
    ),
    setting("block_size", "8192", Kind::Fixed, "Bytes of a page, in which `relpages` counts."),
    setting("bytea_output", "hex", Kind::Enum(&["escape", "hex"]), "Output format of bytea."),
    setting(
        "cairn.history_retention",
        "600s",
        Kind::Fixed,
        "How long old row versions stay readable with AS OF SYSTEM TIME.",
    ),
    setting(
        "cairn.retry_conflicts",
        "on",
        Kind::Bool,
        "Whether the server runs again what has lost a conflict; off: to try a client's own retries.",
    ),
    setting(
        "check_function_bodies",
        "on",
        Kind::Bool,
        "Whether the bodies of functions are looked at when they are created.",
    ),
    reported("client_encoding", "UTF8", Kind::Encoding, "The client's character set."),
    setting(
        "client_min_messages",
        "notice",
        Kind::Enum(&["debug5", "debug4", "debug3", "debug2", "debug1", "log", "notice", "warning", "error"]),
        "Lowest level of messages sent to the client.",
    ),
    reported(
        "DateStyle",
        "ISO, MDY",
        Kind::DateStyle,
        "Display format of dates and order of ambiguous ones.",
    ),
    setting(
        "default_statistics_target",
        "100",
        Kind::Int(1, 10000, Unit::None),
        "Most common values and histogram buckets that ANALYZE keeps per column.",
    ),
    setting("default_table_access_method", "heap", Kind::Only("heap"), "How tables are stored."),
    setting("default_tablespace", "", Kind::Only(""), "Tablespace of new tables: there are none."),
    setting(
        "default_text_search_config",
        "pg_catalog.english",
        Kind::Text,
        "Default text search configuration.",
    ),
    setting(
        "default_transaction_deferrable",
        "off",
        Kind::Bool,
        "Deferrable by default: a reading transaction first waits for those that may write.",
    ),
    setting(
        "default_transaction_isolation",
        "read committed",
        ISOLATION,
        "Isolation level of new transactions.",
    ),
    reported("default_transaction_read_only", "off", Kind::Bool, "Read-only status of new transactions."),
    setting("enable_hashjoin", "on", Kind::Bool, "Whether the planner uses hash joins."),
    setting("enable_indexscan", "on", Kind::Bool, "Whether the planner uses index scans."),
    setting("enable_nestloop", "on", Kind::Bool, "Whether the planner uses nested loops."),
    setting("enable_seqscan", "on", Kind::Bool, "Whether the planner uses full scans."),
    setting(
        "escape_string_warning",
        "on",
        Kind::Bool,
        "Warns of backslashes that escape, which they do only in E'…'.",
    ),
    setting("extra_float_digits", "1", Kind::Int(-15, 3, Unit::None), "Digits of floating-point output."),
    setting("idle_in_transaction_session_timeout", "0", MILLIS, "Longest idle time within a transaction."),
    setting("idle_session_timeout", "0", MILLIS, "Longest idle time outside a transaction."),
    reported("in_hot_standby", "off", Kind::Fixed, "Whether this is a standby."),
    reported("integer_datetimes", "on", Kind::Fixed, "Dates and times are integers."),
    reported(
        "IntervalStyle",
        "postgres",
        Kind::Enum(&["postgres", "postgres_verbose", "sql_standard", "iso_8601"]),
        "Display format of intervals.",
    ),
    reported("is_superuser", "on", Kind::Fixed, "Whether the user is a superuser."),
    setting("jit", "off", Kind::Only("off"), "Just-in-time compilation."),
    setting("lc_collate", "C", Kind::Fixed, "Collation."),
    setting(
        "lc_ctype",
        "C",
        Kind::Fixed,
        "Locale name reported to clients; case conversion follows Unicode.",
    ),
    setting("lc_messages", "C", Kind::Only("C"), "Language of messages."),
    setting("lc_monetary", "C", Kind::Only("C"), "Format of monetary amounts."),
    setting("lc_numeric", "C", Kind::Only("C"), "Format of numbers."),
    setting("lc_time", "C", Kind::Only("C"), "Format of dates."),
    setting("lock_timeout", "0", MILLIS, "Longest wait for a lock."),
    setting(
        "maintenance_work_mem",
        "64MB",
        Kind::Int(1024, 2147483647, Unit::Kilobytes),
        "Memory for sorting the entries of an index that is built.",
    ),
    setting("max_connections", "1000", Kind::Fixed, "Most connections to this node."),
    setting("max_identifier_length", "63", Kind::Fixed, "Longest name."),
    setting("max_index_keys", "32", Kind::Fixed, "Most columns of an index."),
    setting(
        "max_parallel_workers",
        "8",
        Kind::Int(0, 1024, Unit::None),
        "Upper bound on max_parallel_workers_per_gather.",
    ),
    setting(
        "max_parallel_workers_per_gather",
        "2",
        Kind::Int(0, 1024, Unit::None),
        "Tasks that help with a large scan.",
    ),
    setting(
        "plan_cache_mode",
        "auto",
        Kind::Enum(&["auto", "force_generic_plan", "force_custom_plan"]),
        "Whether prepared statements are planned for their parameter values.",
    ),
    setting("quote_all_identifiers", "off", Kind::Only("off"), "Quotes where SQL is shown."),
    setting("role", "none", Kind::Role, "The role whose rights count; none: the session's user."),
    setting("row_security", "on", Kind::Bool, "Whether policies hide rows or make statements fail."),
    setting("search_path", "\"$user\", public", Kind::List, "Schemas searched for unqualified names."),
    reported("server_encoding", "UTF8", Kind::Fixed, "The server's character set."),
    reported("server_version", "15.0", Kind::Fixed, "PostgreSQL version whose behaviour is followed."),
    setting("server_version_num", "150000", Kind::Fixed, "The same as a number."),
    reported("session_authorization", "postgres", Kind::Role, "The session's user."),
    setting(
        "session_replication_role",
        "origin",
        Kind::Enum(&["origin", "replica", "local"]),
        "Whether triggers, rules and foreign keys act; replica: they have had their part in what is written.",
    ),
    reported("standard_conforming_strings", "on", Kind::Only("on"), "Backslashes in '…' are ordinary."),
    setting("statement_timeout", "0", MILLIS, "Longest run of a statement."),
    setting("superuser_reserved_connections", "3", Kind::Fixed, "Connection slots reserved for superusers."),
    setting("synchronize_seqscans", "off", Kind::Only("off"), "Whether scans begin where others are."),
    setting(
        "synchronous_commit",
        "on",
        Kind::EnumBut(&["local", "remote_write", "remote_apply", "on", "off"], "off"),
        "Commits are always durable; off is refused.",
    ),
    setting(
        "temp_buffers",
        "8MB",
        Kind::Int(100, 1073741823, Unit::Pages),
        "Accepted for compatibility; temporary tables use the shared cache.",
    ),
    setting(
        "temp_file_limit",
        "-1",
        Kind::Int(-1, i32::MAX as i64, Unit::Kilobytes),
        "Most disk space of the session's temporary files; -1: no limit.",
    ),
    reported("TimeZone", "UTC", Kind::TimeZone, "Time zone for display and input."),
    setting(
        "transaction_deferrable",
        "off",
        Kind::Bool,
        "Whether this transaction is deferrable: a reading one first waits for those that may write.",
    ),
    setting("transaction_isolation", "read committed", ISOLATION, "Isolation level of this transaction."),
    setting("transaction_read_only", "off", Kind::Bool, "Read-only status of this transaction."),
    setting(
        "work_mem",
        "64MB",
        Kind::Int(64, 2147483647, Unit::Kilobytes),
        "Memory of each sort and hash before it goes to temporary files.",
    ),
    setting("xmloption", "content", Kind::Only("content"), "What XML without a mark is."),
];

/// Parameters that have one value for the whole cluster.
static CLUSTER_ONLY: &[&str] =
    &["autovacuum", "autovacuum_analyze_scale_factor", "autovacuum_analyze_threshold", "autovacuum_naptime"];

/// Parameters that only superusers can change, as in PostgreSQL 15.
static SUPERUSER_ONLY: &[&str] = &[
    "allow_in_place_tablespaces",
    "allow_system_table_mods",
    "backtrace_functions",
    "commit_delay",
    "compute_query_id",
    "deadlock_timeout",
    "debug_discard_caches",
    "dynamic_library_path",
    "ignore_checksum_failure",
    "jit_dump_bitcode",
    "lc_messages",
    "lo_compat_privileges",
    "log_duration",
    "log_error_verbosity",
    "log_executor_stats",
    "log_lock_waits",
    "log_min_duration_sample",
    "log_min_duration_statement",
    "log_min_error_statement",
    "log_min_messages",
    "log_parameter_max_length",
    "log_parser_stats",
    "log_planner_stats",
    "log_replication_commands",
    "log_statement",
    "log_statement_sample_rate",
    "log_statement_stats",
    "log_temp_files",
    "log_transaction_sample_rate",
    "max_stack_depth",
    "session_preload_libraries",
    "session_replication_role",
    "temp_file_limit",
    "track_activities",
    "track_counts",
    "track_functions",
    "track_io_timing",
    "track_wal_io_timing",
    "update_process_title",
    "wal_compression",
    "wal_consistency_checking",
    "wal_init_zero",
    "wal_recycle",
    "zero_damaged_pages",
];

/// Values that PostgreSQL takes and does not list: name, value, what SHOW prints.
pub const HIDDEN: [(&str, &str, &str); 2] =
    [("client_min_messages", "debug", "debug2"), ("client_min_messages", "info", "info")];

/// Settings that name the one way in which Cairn does a thing, or switch on what it does not have.
static ONLY: &[(&str, &str)] = &[
    ("allow_in_place_tablespaces", "off"),
    ("allow_system_table_mods", "off"),
    ("array_nulls", "on"),
    ("backtrace_functions", ""),
    ("commit_delay", "0"),
    ("compute_query_id", "auto"),
    ("debug_discard_caches", "0"),
    ("debug_pretty_print", "on"),
    ("debug_print_parse", "off"),
    ("debug_print_plan", "off"),
    ("debug_print_rewritten", "off"),
    ("default_with_oids", "off"),
    ("dynamic_library_path", "$libdir"),
    ("exit_on_error", "off"),
    ("ignore_checksum_failure", "off"),
    ("jit_dump_bitcode", "off"),
    ("lo_compat_privileges", "off"),
    ("local_preload_libraries", ""),
    ("log_duration", "off"),
    ("log_executor_stats", "off"),
    ("log_error_verbosity", "default"),
    ("log_lock_waits", "off"),
    ("log_min_duration_sample", "-1"),
    ("log_min_duration_statement", "-1"),
    ("log_min_error_statement", "panic"),
    ("log_min_messages", "warning"),
    ("log_parameter_max_length", "-1"),
    ("log_parameter_max_length_on_error", "0"),
    ("log_parser_stats", "off"),
    ("log_planner_stats", "off"),
    ("log_replication_commands", "off"),
    ("log_statement", "none"),
    ("log_statement_sample_rate", "1"),
    ("log_statement_stats", "off"),
    ("log_temp_files", "-1"),
    ("log_transaction_sample_rate", "0"),
    ("password_encryption", "scram-sha-256"),
    ("session_preload_libraries", ""),
    ("stats_fetch_consistency", "none"),
    // The values that the server sets on client sockets, in probes and seconds.
    ("tcp_keepalives_count", "3"),
    ("tcp_keepalives_idle", "30"),
    ("tcp_keepalives_interval", "30"),
    ("tcp_user_timeout", "0"),
    ("temp_tablespaces", ""),
    ("timezone_abbreviations", "Default"),
    ("trace_notify", "off"),
    ("trace_sort", "off"),
    ("track_activities", "on"),
    ("track_counts", "on"),
    ("track_functions", "none"),
    ("track_io_timing", "off"),
    ("track_wal_io_timing", "off"),
    // Of PostgreSQL 17, whose pg_restore sets it.
    ("transaction_timeout", "0"),
    ("transform_null_equals", "off"),
    ("update_process_title", "off"),
    ("wal_compression", "off"),
    ("wal_consistency_checking", ""),
    ("wal_init_zero", "on"),
    ("wal_recycle", "on"),
    ("xmlbinary", "base64"),
    ("zero_damaged_pages", "off"),
];

/// Settings of a whole server that clients read.
static FIXED: &[(&str, &str)] = &[
    ("archive_mode", "off"),
    ("autovacuum_max_workers", "1"),
    ("data_checksums", "on"),
    ("db_user_namespace", "off"),
    ("debug_assertions", "off"),
    ("fsync", "on"),
    ("full_page_writes", "on"),
    ("hot_standby", "off"),
    ("huge_pages", "off"),
    ("log_timezone", "UTC"),
    ("logging_collector", "off"),
    ("max_function_args", "100"),
    ("max_logical_replication_workers", "0"),
    ("max_prepared_transactions", "0"),
    ("max_replication_slots", "0"),
    ("max_wal_senders", "0"),
    ("max_worker_processes", "0"),
    ("recovery_target_timeline", "latest"),
    ("shared_preload_libraries", ""),
    ("synchronous_standby_names", ""),
    ("track_commit_timestamp", "off"),
    ("wal_level", "minimal"),
    ("wal_log_hints", "off"),
];

/// Settings that choose between treatments of what Cairn does not have, or limit it.
static FREE: &[(&str, &str, Kind)] = &[
    ("backend_flush_after", "0", Kind::Int(0, 256, Unit::Pages)),
    ("client_connection_check_interval", "0", MILLIS),
    ("commit_siblings", "5", Kind::Int(0, 1000, Unit::None)),
    ("constraint_exclusion", "partition", Kind::Enum(&["partition", "on", "off"])),
    ("cpu_index_tuple_cost", "0.005", COST),
    ("cpu_operator_cost", "0.0025", COST),
    ("cpu_tuple_cost", "0.01", COST),
    ("cursor_tuple_fraction", "0.1", Kind::Real(1.0)),
    ("deadlock_timeout", "1s", Kind::Int(1, i32::MAX as i64, Unit::Millis)),
    ("default_toast_compression", "pglz", Kind::Enum(&["pglz", "lz4"])),
    ("effective_cache_size", "4GB", Kind::Int(1, i32::MAX as i64, Unit::Pages)),
    ("effective_io_concurrency", "1", Kind::Int(0, 1000, Unit::None)),
    ("enable_async_append", "on", Kind::Bool),
    ("enable_bitmapscan", "on", Kind::Bool),
    ("enable_gathermerge", "on", Kind::Bool),
    ("enable_hashagg", "on", Kind::Bool),
    ("enable_incremental_sort", "on", Kind::Bool),
    ("enable_indexonlyscan", "on", Kind::Bool),
    ("enable_material", "on", Kind::Bool),
    ("enable_memoize", "on", Kind::Bool),
    ("enable_mergejoin", "on", Kind::Bool),
    ("enable_parallel_append", "on", Kind::Bool),
    ("enable_parallel_hash", "on", Kind::Bool),
    ("enable_partition_pruning", "on", Kind::Bool),
    ("enable_partitionwise_aggregate", "off", Kind::Bool),
    ("enable_partitionwise_join", "off", Kind::Bool),
    ("enable_sort", "on", Kind::Bool),
    ("enable_tidscan", "on", Kind::Bool),
    ("force_parallel_mode", "off", Kind::Enum(&["off", "on", "regress"])),
    ("from_collapse_limit", "8", Kind::Int(1, i32::MAX as i64, Unit::None)),
    ("geqo", "on", Kind::Bool),
    ("geqo_effort", "5", Kind::Int(1, 10, Unit::None)),
    ("geqo_generations", "0", Kind::Int(0, i32::MAX as i64, Unit::None)),
    ("geqo_pool_size", "0", Kind::Int(0, i32::MAX as i64, Unit::None)),
    ("geqo_seed", "0", Kind::Real(1.0)),
    ("geqo_selection_bias", "2", Kind::Real(2.0)),
    ("geqo_threshold", "12", Kind::Int(2, i32::MAX as i64, Unit::None)),
    ("gin_fuzzy_search_limit", "0", Kind::Int(0, i32::MAX as i64, Unit::None)),
    ("gin_pending_list_limit", "4MB", Kind::Int(64, i32::MAX as i64, Unit::Kilobytes)),
    ("hash_mem_multiplier", "2", Kind::Real(1000.0)),
    ("jit_above_cost", "100000", Kind::Int(-1, i64::MAX, Unit::None)),
    ("jit_expressions", "on", Kind::Bool),
    ("jit_inline_above_cost", "500000", Kind::Int(-1, i64::MAX, Unit::None)),
    ("jit_optimize_above_cost", "500000", Kind::Int(-1, i64::MAX, Unit::None)),
    ("jit_tuple_deforming", "on", Kind::Bool),
    ("join_collapse_limit", "8", Kind::Int(1, i32::MAX as i64, Unit::None)),
    ("logical_decoding_work_mem", "64MB", Kind::Int(64, i32::MAX as i64, Unit::Kilobytes)),
    ("maintenance_io_concurrency", "10", Kind::Int(0, 1000, Unit::None)),
    ("max_parallel_maintenance_workers", "2", Kind::Int(0, 1024, Unit::None)),
    ("max_stack_depth", "2MB", Kind::Int(100, i32::MAX as i64, Unit::Kilobytes)),
    ("min_parallel_index_scan_size", "512kB", Kind::Int(0, 715827882, Unit::Pages)),
    ("min_parallel_table_scan_size", "8MB", Kind::Int(0, 715827882, Unit::Pages)),
    ("parallel_leader_participation", "on", Kind::Bool),
    ("parallel_setup_cost", "1000", COST),
    ("parallel_tuple_cost", "0.1", COST),
    ("random_page_cost", "4", COST),
    ("recursive_worktable_factor", "10", Kind::Real(1_000_000.0)),
    ("seq_page_cost", "1", COST),
    ("vacuum_cost_delay", "0", Kind::Int(0, 100_000, Unit::Micros)),
    ("vacuum_cost_limit", "200", Kind::Int(1, 10000, Unit::None)),
    ("vacuum_cost_page_dirty", "20", Kind::Int(0, 10000, Unit::None)),
    ("vacuum_cost_page_hit", "1", Kind::Int(0, 10000, Unit::None)),
    ("vacuum_cost_page_miss", "2", Kind::Int(0, 10000, Unit::None)),
    ("vacuum_failsafe_age", "1600000000", Kind::Int(0, 2100000000, Unit::None)),
    ("vacuum_freeze_min_age", "50000000", Kind::Int(0, 1000000000, Unit::None)),
    ("vacuum_freeze_table_age", "150000000", Kind::Int(0, 2000000000, Unit::None)),
    ("vacuum_multixact_failsafe_age", "1600000000", Kind::Int(0, 2100000000, Unit::None)),
    ("vacuum_multixact_freeze_min_age", "5000000", Kind::Int(0, 1000000000, Unit::None)),
    ("vacuum_multixact_freeze_table_age", "150000000", Kind::Int(0, 2000000000, Unit::None)),
    ("wal_sender_timeout", "1min", MILLIS),
    ("wal_skip_threshold", "2MB", Kind::Int(0, i32::MAX as i64, Unit::Kilobytes)),
];
