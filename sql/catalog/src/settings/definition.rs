//! The table of all settings, with their types, defaults and descriptions.

use std::sync::LazyLock;

use cairn_sql_parser::ast::Isolation;

use super::SettingInfo;

/// The type and valid values of a setting.
#[derive(Clone, Copy, Debug)]
pub enum SettingKind {
    Bool,
    /// An integer with a minimum, a maximum and a unit.
    Int(i64, i64, Unit),
    /// A real number from 0 to a maximum.
    Real(f64),
    /// One of a list of lower-case values.
    Enum(&'static [&'static str]),
    /// Like `Enum`, but the second field is a value that Cairn does not support.
    EnumExcept(&'static [&'static str], &'static str),
    Text,
    TimeZone,
    DateStyle,
    Encoding,
    /// A comma-separated list of names.
    List,
    /// A comma-separated list of optimizer rules.
    OptimizerRules,
    /// A role name. The session checks that it exists and may be assumed.
    Role,
    /// Only this value is accepted.
    Only(&'static str),
    /// Read-only.
    Fixed,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Unit {
    None,
    Seconds,
    Millis,
    /// Fractional milliseconds, stored as microseconds. A number without a unit is in milliseconds.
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
pub struct SettingDefinition {
    /// Spelled as in PostgreSQL's documentation.
    pub name: &'static str,
    pub default: &'static str,
    pub kind: SettingKind,
    /// Whether changes are reported to the client with ParameterStatus.
    pub reported: bool,
    /// A one-line description for `pg_settings`.
    pub description: &'static str,
}

/// The privilege needed to change a parameter, as in `pg_settings.context`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingContext {
    /// Every role.
    User,
    /// Superusers.
    Superuser,
    /// Superusers, with ALTER SYSTEM only.
    Cluster,
    /// The parameter is read-only.
    Internal,
}

impl SettingContext {
    /// Returns the value of `pg_settings.context`.
    pub fn name(self) -> &'static str {
        match self {
            SettingContext::User => "user",
            SettingContext::Superuser => "superuser",
            SettingContext::Cluster => "sighup",
            SettingContext::Internal => "internal",
        }
    }
}

impl SettingDefinition {
    pub fn context(&self) -> SettingContext {
        match self.kind {
            SettingKind::Fixed => SettingContext::Internal,
            _ if CLUSTER_ONLY.contains(&self.name) => SettingContext::Cluster,
            _ if SUPERUSER_ONLY.contains(&self.name) => SettingContext::Superuser,
            _ => SettingContext::User,
        }
    }

    /// Returns the metadata for `pg_settings`.
    pub fn describe(&self) -> SettingInfo {
        let (unit, kind, bounds, values) = match self.kind {
            SettingKind::Bool => (None, "bool", None, &[][..]),
            SettingKind::Int(_, _, unit @ Unit::Micros) => (unit.name(), "real", None, &[][..]),
            SettingKind::Int(min, max, unit) => (unit.name(), "integer", Some((min, max)), &[][..]),
            SettingKind::Real(_) => (None, "real", None, &[][..]),
            SettingKind::Enum(values) | SettingKind::EnumExcept(values, _) => (None, "enum", None, values),
            SettingKind::Only("on" | "off") => (None, "bool", None, &[][..]),
            _ => (None, "string", None, &[][..]),
        };
        let default = match super::parse(self, self.default, true) {
            Ok(value) if kind == "integer" => value.number.to_string(),
            _ => self.default.to_owned(),
        };
        SettingInfo {
            name: self.name,
            description: self.description,
            unit,
            kind,
            bounds,
            values,
            default,
            context: self.context(),
        }
    }
}

const fn setting(
    name: &'static str,
    default: &'static str,
    kind: SettingKind,
    description: &'static str,
) -> SettingDefinition {
    SettingDefinition { name, default, kind, reported: false, description }
}

const fn reported(
    name: &'static str,
    default: &'static str,
    kind: SettingKind,
    description: &'static str,
) -> SettingDefinition {
    SettingDefinition { name, default, kind, reported: true, description }
}

/// The type of PostgreSQL's planner cost constants.
const COST: SettingKind = SettingKind::Real(f64::MAX);
const MILLIS: SettingKind = SettingKind::Int(0, i32::MAX as i64, Unit::Millis);
/// Isolation levels by name. The numeric value of a level is its index.
pub const LEVELS: [(&str, Isolation); 4] = [
    ("serializable", Isolation::Serializable),
    ("repeatable read", Isolation::RepeatableRead),
    ("read committed", Isolation::ReadCommitted),
    ("read uncommitted", Isolation::ReadUncommitted),
];
const ISOLATION: SettingKind = SettingKind::Enum(&[LEVELS[0].0, LEVELS[1].0, LEVELS[2].0, LEVELS[3].0]);

/// All settings, sorted by name, ignoring case.
pub static DEFINITIONS: LazyLock<Vec<SettingDefinition>> = LazyLock::new(|| {
    let only = |(name, value)| {
        setting(name, value, SettingKind::Only(value), "Only the default value is supported.")
    };
    let ignored =
        |(name, value, kind)| setting(name, value, kind, "Accepted for compatibility; has no effect.");
    let fixed = |(name, value)| setting(name, value, SettingKind::Fixed, "Read-only server property.");
    let mut all: Vec<SettingDefinition> = IMPLEMENTED.to_vec();
    all.extend(SINGLE_VALUED.iter().copied().map(only));
    all.extend(IGNORED.iter().copied().map(ignored));
    all.extend(READ_ONLY.iter().copied().map(fixed));
    all.sort_by_key(|definition| definition.name.to_ascii_lowercase());
    all
});

/// Settings that have an effect or need their own description.
static IMPLEMENTED: &[SettingDefinition] = &[
    reported("application_name", "", SettingKind::Text, "Name of the application, shown in statistics."),
    setting("autovacuum", "on", SettingKind::Bool, "Whether tables are analyzed automatically."),
    setting(
        "autovacuum_analyze_scale_factor",
        "0.1",
        SettingKind::Real(100.0),
        "Fraction of a table's rows that is added to autovacuum_analyze_threshold.",
    ),
    setting(
        "autovacuum_analyze_threshold",
        "50",
        SettingKind::Int(0, i32::MAX as i64, Unit::None),
        "Number of changed rows above which a table is analyzed.",
    ),
    setting(
        "autovacuum_naptime",
        "5s",
        SettingKind::Int(1, 2147483, Unit::Seconds),
        "Interval at which nodes exchange table statistics and check for tables to analyze.",
    ),
    setting(
        "backslash_quote",
        "safe_encoding",
        SettingKind::Only("safe_encoding"),
        "Whether \\' is allowed in literals.",
    ),
    setting("block_size", "8192", SettingKind::Fixed, "Page size in bytes, the unit of `relpages`."),
    setting("bytea_output", "hex", SettingKind::Enum(&["escape", "hex"]), "Output format of bytea."),
    setting(
        "cairn.disabled_optimizer_rules",
        "",
        SettingKind::OptimizerRules,
        "Optimizer rules that the planner does not apply, separated by commas.",
    ),
    setting(
        "cairn.history_retention",
        "600s",
        SettingKind::Fixed,
        "How long old row versions stay readable with AS OF SYSTEM TIME.",
    ),
    setting(
        "cairn.follower_reads",
        "off",
        SettingKind::Bool,
        "Whether read-only transactions read about 5 seconds in the past, where any replica can serve them.",
    ),
    setting(
        "cairn.retry_conflicts",
        "on",
        SettingKind::Bool,
        "Whether the server retries after conflicts. Turn off to test client retry logic.",
    ),
    setting(
        "cairn.statement_shipping",
        "auto",
        SettingKind::Enum(&["auto", "off", "force", "random"]),
        "Which statements run at the node that holds the lease for their rows.",
    ),
    setting(
        "cairn.trace_sample_rate",
        "0.01",
        SettingKind::Real(1.0),
        "Fraction of statements that are traced, if the node exports traces.",
    ),
    setting(
        "check_function_bodies",
        "on",
        SettingKind::Bool,
        "Whether function bodies are validated at creation.",
    ),
    reported("client_encoding", "UTF8", SettingKind::Encoding, "The client's character set."),
    setting(
        "client_min_messages",
        "notice",
        SettingKind::Enum(&[
            "debug5", "debug4", "debug3", "debug2", "debug1", "log", "notice", "warning", "error",
        ]),
        "Lowest level of messages sent to the client.",
    ),
    setting(
        "data_directory",
        "",
        SettingKind::Fixed,
        "Directory of the store; empty for roles without pg_read_all_settings.",
    ),
    reported(
        "DateStyle",
        "ISO, MDY",
        SettingKind::DateStyle,
        "Display format of dates and field order of ambiguous input.",
    ),
    setting(
        "deadlock_timeout",
        "1s",
        SettingKind::Int(1, i32::MAX as i64, Unit::Millis),
        "Wait after which log_lock_waits logs. Deadlock detection does not depend on it.",
    ),
    setting(
        "default_statistics_target",
        "100",
        SettingKind::Int(1, 10000, Unit::None),
        "Most common values and histogram buckets that ANALYZE keeps per column.",
    ),
    setting("default_table_access_method", "heap", SettingKind::Only("heap"), "How tables are stored."),
    setting(
        "default_tablespace",
        "",
        SettingKind::Text,
        "Tablespace of new tables, instead of that of the database.",
    ),
    setting(
        "default_text_search_config",
        "pg_catalog.english",
        SettingKind::Text,
        "Default text search configuration.",
    ),
    setting(
        "default_transaction_deferrable",
        "off",
        SettingKind::Bool,
        "Deferrable status of new transactions.",
    ),
    setting(
        "default_transaction_isolation",
        "read committed",
        ISOLATION,
        "Isolation level of new transactions.",
    ),
    reported(
        "default_transaction_read_only",
        "off",
        SettingKind::Bool,
        "Read-only status of new transactions.",
    ),
    setting("enable_hashjoin", "on", SettingKind::Bool, "Whether the planner uses hash joins."),
    setting("enable_indexscan", "on", SettingKind::Bool, "Whether the planner uses index scans."),
    setting("enable_nestloop", "on", SettingKind::Bool, "Whether the planner uses nested loops."),
    setting("enable_seqscan", "on", SettingKind::Bool, "Whether the planner uses full scans."),
    setting(
        "escape_string_warning",
        "on",
        SettingKind::Bool,
        "Has no effect: backslash escapes apply only in E'…' strings.",
    ),
    setting(
        "extra_float_digits",
        "1",
        SettingKind::Int(-15, 3, Unit::None),
        "Digits of floating-point output.",
    ),
    setting(
        "hnsw.ef_search",
        "40",
        SettingKind::Int(1, 1000, Unit::None),
        "Search effort in an hnsw index. Higher values improve recall.",
    ),
    setting(
        "ivfflat.probes",
        "1",
        SettingKind::Int(1, 32768, Unit::None),
        "Search effort in an ivfflat index. Higher values improve recall.",
    ),
    setting("idle_in_transaction_session_timeout", "0", MILLIS, "Maximum idle time within a transaction."),
    setting("idle_session_timeout", "0", MILLIS, "Maximum idle time outside a transaction."),
    reported("in_hot_standby", "off", SettingKind::Fixed, "Whether this is a standby."),
    reported("integer_datetimes", "on", SettingKind::Fixed, "Dates and times are integers."),
    reported(
        "IntervalStyle",
        "postgres",
        SettingKind::Enum(&["postgres", "postgres_verbose", "sql_standard", "iso_8601"]),
        "Display format of intervals.",
    ),
    reported("is_superuser", "on", SettingKind::Fixed, "Whether the user is a superuser."),
    setting("jit", "off", SettingKind::Only("off"), "Just-in-time compilation."),
    setting("lc_messages", "C", SettingKind::Only("C"), "Language of messages."),
    setting("lc_monetary", "C", SettingKind::Only("C"), "Format of monetary amounts."),
    setting("lc_numeric", "C", SettingKind::Only("C"), "Format of numbers."),
    setting("lc_time", "C", SettingKind::Only("C"), "Format of dates."),
    setting("lock_timeout", "0", MILLIS, "Maximum time to wait for a lock."),
    setting("log_connections", "off", SettingKind::Bool, "Whether successful logins are logged."),
    setting("log_disconnections", "off", SettingKind::Bool, "Whether the end of each session is logged."),
    setting("log_duration", "off", SettingKind::Bool, "Whether the duration of each statement is logged."),
    setting(
        "log_error_verbosity",
        "default",
        SettingKind::EnumExcept(&["terse", "default", "verbose"], "verbose"),
        "With terse, logged errors have no detail, hint or context.",
    ),
    setting(
        "log_lock_waits",
        "off",
        SettingKind::Bool,
        "Whether lock waits longer than deadlock_timeout are logged.",
    ),
    setting(
        "log_min_duration_statement",
        "-1",
        SettingKind::Int(-1, i32::MAX as i64, Unit::Millis),
        "Duration from which a statement is logged as slow; -1 means never.",
    ),
    setting(
        "log_min_error_statement",
        "error",
        SettingKind::Enum(&[
            "debug5", "debug4", "debug3", "debug2", "debug1", "info", "notice", "warning", "error", "log",
            "fatal", "panic",
        ]),
        "Lowest severity of errors that are logged with their statement.",
    ),
    setting(
        "log_statement",
        "none",
        SettingKind::Enum(&["none", "ddl", "mod", "all"]),
        "Statements that are logged before they run: none, ddl, mod or all.",
    ),
    setting(
        "logical_decoding_work_mem",
        "64MB",
        SettingKind::Int(64, i32::MAX as i64, Unit::Kilobytes),
        "Memory for sorting the changes of a replication stream before it uses temporary files.",
    ),
    setting(
        "maintenance_work_mem",
        "64MB",
        SettingKind::Int(1024, 2147483647, Unit::Kilobytes),
        "Memory for sorting during an index build or a point-in-time restore.",
    ),
    setting(
        "max_backup_rate",
        "0",
        SettingKind::Int(0, i32::MAX as i64, Unit::Kilobytes),
        "Uncompressed data per second that each backup or restore processes; 0 means no limit.",
    ),
    setting("max_connections", "1000", SettingKind::Fixed, "Maximum number of connections to this node."),
    setting(
        "max_history_pin_age",
        "1d",
        SettingKind::Int(-1, i32::MAX as i64, Unit::Seconds),
        "A backup or replication slot fails if it needs older history than this; -1 means no limit.",
    ),
    setting(
        "max_history_pin_size",
        "100GB",
        SettingKind::Int(-1, i32::MAX as i64, Unit::Kilobytes),
        "A backup or replication slot fails if it keeps more history than this on a node; -1 means no limit.",
    ),
    setting("max_identifier_length", "63", SettingKind::Fixed, "Maximum identifier length."),
    setting("max_index_keys", "32", SettingKind::Fixed, "Maximum number of index columns."),
    setting(
        "max_parallel_workers",
        "8",
        SettingKind::Int(0, 1024, Unit::None),
        "Upper bound on max_parallel_workers_per_gather.",
    ),
    setting(
        "max_parallel_workers_per_gather",
        "8",
        SettingKind::Int(0, 1024, Unit::None),
        "Maximum number of parallel workers per operator; at most one per CPU is used.",
    ),
    setting(
        "plan_cache_mode",
        "auto",
        SettingKind::Enum(&["auto", "force_generic_plan", "force_custom_plan"]),
        "Whether prepared statements are planned for their parameter values.",
    ),
    setting(
        "quote_all_identifiers",
        "off",
        SettingKind::Only("off"),
        "Quote all identifiers in generated SQL.",
    ),
    setting("role", "none", SettingKind::Role, "The current role; none means the session user."),
    setting("row_security", "on", SettingKind::Bool, "Whether policies hide rows or make statements fail."),
    reported(
        "scram_iterations",
        "4096",
        SettingKind::Only("4096"),
        "Iteration count of new SCRAM verifiers.",
    ),
    reported(
        "search_path",
        "\"$user\", public",
        SettingKind::List,
        "Schemas searched for unqualified names.",
    ),
    reported("server_encoding", "UTF8", SettingKind::Fixed, "The server's character set."),
    reported("server_version", "18.0", SettingKind::Fixed, "PostgreSQL version whose behaviour is followed."),
    setting("server_version_num", "180000", SettingKind::Fixed, "The server version as an integer."),
    reported("session_authorization", "postgres", SettingKind::Role, "The session's user."),
    setting(
        "session_replication_role",
        "origin",
        SettingKind::Enum(&["origin", "replica", "local"]),
        "Controls which triggers, rules and foreign keys fire.",
    ),
    reported(
        "standard_conforming_strings",
        "on",
        SettingKind::Only("on"),
        "Backslashes in '…' are ordinary.",
    ),
    setting("statement_timeout", "0", MILLIS, "Maximum duration of a statement."),
    setting(
        "superuser_reserved_connections",
        "3",
        SettingKind::Fixed,
        "Connection slots reserved for superusers.",
    ),
    setting("synchronize_seqscans", "off", SettingKind::Only("off"), "Synchronized sequential scans."),
    setting(
        "synchronous_commit",
        "on",
        SettingKind::Enum(&["local", "remote_write", "remote_apply", "on", "off"]),
        "Has no effect: a commit is durable on a quorum before it returns, also with off.",
    ),
    setting(
        "tcp_keepalives_count",
        "3",
        SettingKind::Int(0, i32::MAX as i64, Unit::None),
        "Unanswered keepalive probes after which the connection is closed; 0 means the default.",
    ),
    setting(
        "tcp_keepalives_idle",
        "30",
        SettingKind::Int(0, i32::MAX as i64, Unit::Seconds),
        "Idle time before the first keepalive probe; 0 means the default.",
    ),
    setting(
        "tcp_keepalives_interval",
        "30",
        SettingKind::Int(0, i32::MAX as i64, Unit::Seconds),
        "Time between keepalive probes; 0 means the default.",
    ),
    setting(
        "tcp_user_timeout",
        "0",
        MILLIS,
        "How long sent data may stay unacknowledged; 0 leaves that to the operating system.",
    ),
    setting(
        "temp_buffers",
        "8MB",
        SettingKind::Int(100, 1073741823, Unit::Pages),
        "Memory for a session's temporary tables.",
    ),
    setting(
        "temp_file_limit",
        "-1",
        SettingKind::Int(-1, i32::MAX as i64, Unit::Kilobytes),
        "Maximum size of a session's temporary files; -1 means no limit.",
    ),
    reported("TimeZone", "UTC", SettingKind::TimeZone, "Time zone for display and input."),
    setting(
        "transaction_deferrable",
        "off",
        SettingKind::Bool,
        "Whether a read-only serializable transaction first waits for open writers.",
    ),
    setting("transaction_isolation", "read committed", ISOLATION, "Isolation level of this transaction."),
    setting("transaction_read_only", "off", SettingKind::Bool, "Read-only status of this transaction."),
    setting("transaction_timeout", "0", MILLIS, "Maximum duration of a transaction."),
    setting(
        "wal_sender_timeout",
        "1min",
        MILLIS,
        "A replication stream ends if its consumer is silent for this long; 0 means no limit.",
    ),
    setting(
        "work_mem",
        "64MB",
        SettingKind::Int(64, 2147483647, Unit::Kilobytes),
        "Memory for each sort or hash table before it spills to disk.",
    ),
    setting(
        "xmloption",
        "content",
        SettingKind::Enum(&["content", "document"]),
        "Default for implicit XML parsing.",
    ),
];

/// Parameters that affect the choice or the speed of a plan.
pub static AFFECTS_PLANS: &[&str] = &[
    "cairn.disabled_optimizer_rules",
    "enable_hashjoin",
    "enable_indexscan",
    "enable_nestloop",
    "enable_seqscan",
    "hnsw.ef_search",
    "ivfflat.probes",
    "max_parallel_workers",
    "max_parallel_workers_per_gather",
    "plan_cache_mode",
    "search_path",
    "work_mem",
];

/// Parameters that have one value for the whole cluster.
static CLUSTER_ONLY: &[&str] = &[
    "autovacuum",
    "autovacuum_analyze_scale_factor",
    "autovacuum_analyze_threshold",
    "autovacuum_naptime",
    "log_connections",
    "log_disconnections",
    "max_backup_rate",
    "max_history_pin_age",
    "max_history_pin_size",
];

/// Parameters that only superusers can change.
static SUPERUSER_ONLY: &[&str] = &[
    "allow_in_place_tablespaces",
    "allow_system_table_mods",
    "backtrace_functions",
    "cairn.trace_sample_rate",
    "commit_delay",
    "compute_query_id",
    "deadlock_timeout",
    "debug_discard_caches",
    "dynamic_library_path",
    "event_triggers",
    "extension_control_path",
    "ignore_checksum_failure",
    "jit_dump_bitcode",
    "lc_messages",
    "lo_compat_privileges",
    "log_duration",
    "log_error_verbosity",
    "log_executor_stats",
    "log_lock_failures",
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
    "track_cost_delay_timing",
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

/// Values that PostgreSQL accepts but does not list: setting name, value, and what SHOW prints.
pub const HIDDEN_VALUES: [(&str, &str, &str); 2] =
    [("client_min_messages", "debug", "debug2"), ("client_min_messages", "info", "info")];

/// Settings that accept only one value, because Cairn has only that behavior or lacks the feature.
static SINGLE_VALUED: &[(&str, &str)] = &[
    ("allow_in_place_tablespaces", "off"),
    ("allow_system_table_mods", "off"),
    ("array_nulls", "on"),
    ("backtrace_functions", ""),
    ("commit_delay", "0"),
    ("compute_query_id", "auto"),
    ("createrole_self_grant", ""),
    ("debug_discard_caches", "0"),
    ("debug_logical_replication_streaming", "buffered"),
    ("debug_pretty_print", "on"),
    ("debug_print_parse", "off"),
    ("debug_print_plan", "off"),
    ("debug_print_rewritten", "off"),
    ("default_with_oids", "off"),
    ("dynamic_library_path", "$libdir"),
    ("event_triggers", "on"),
    ("exit_on_error", "off"),
    ("extension_control_path", "$system"),
    ("file_copy_method", "copy"),
    ("ignore_checksum_failure", "off"),
    ("jit_dump_bitcode", "off"),
    ("lo_compat_privileges", "off"),
    ("local_preload_libraries", ""),
    ("log_executor_stats", "off"),
    ("log_lock_failures", "off"),
    ("log_min_duration_sample", "-1"),
    ("log_min_messages", "warning"),
    ("log_parameter_max_length", "0"),
    ("log_parameter_max_length_on_error", "0"),
    ("log_parser_stats", "off"),
    ("log_planner_stats", "off"),
    ("log_replication_commands", "off"),
    ("log_statement_sample_rate", "1"),
    ("log_statement_stats", "off"),
    ("log_temp_files", "-1"),
    ("log_transaction_sample_rate", "0"),
    ("password_encryption", "scram-sha-256"),
    ("session_preload_libraries", ""),
    ("stats_fetch_consistency", "none"),
    ("temp_tablespaces", ""),
    ("timezone_abbreviations", "Default"),
    ("trace_notify", "off"),
    ("trace_sort", "off"),
    ("track_activities", "on"),
    ("track_cost_delay_timing", "off"),
    ("track_counts", "on"),
    ("track_functions", "none"),
    ("track_io_timing", "off"),
    ("track_wal_io_timing", "off"),
    ("transform_null_equals", "off"),
    ("update_process_title", "off"),
    ("wal_compression", "off"),
    ("wal_consistency_checking", ""),
    ("wal_init_zero", "on"),
    ("wal_recycle", "on"),
    ("xmlbinary", "base64"),
    ("zero_damaged_pages", "off"),
];

/// Read-only server settings that clients query.
static READ_ONLY: &[(&str, &str)] = &[
    ("allow_alter_system", "on"),
    ("archive_mode", "off"),
    ("autovacuum_freeze_max_age", "200000000"),
    ("autovacuum_max_workers", "1"),
    ("autovacuum_multixact_freeze_max_age", "400000000"),
    ("data_checksums", "on"),
    ("data_directory_mode", "0700"),
    ("debug_assertions", "off"),
    ("fsync", "on"),
    ("full_page_writes", "on"),
    ("hot_standby", "off"),
    ("huge_pages", "off"),
    ("huge_pages_status", "off"),
    ("log_destination", "stderr"),
    ("log_timezone", "UTC"),
    ("logging_collector", "off"),
    ("max_function_args", "100"),
    ("max_logical_replication_workers", "0"),
    ("max_prepared_transactions", "0"),
    ("max_replication_slots", "1000"),
    ("max_wal_senders", "1000"),
    ("max_worker_processes", "0"),
    ("recovery_target_timeline", "latest"),
    ("reserved_connections", "0"),
    ("shared_preload_libraries", ""),
    ("summarize_wal", "off"),
    ("sync_replication_slots", "off"),
    ("synchronized_standby_slots", ""),
    ("synchronous_standby_names", ""),
    ("track_commit_timestamp", "off"),
    ("wal_level", "logical"),
    ("wal_log_hints", "off"),
];

/// Settings that are accepted but have no effect, because they tune features that Cairn lacks.
static IGNORED: &[(&str, &str, SettingKind)] = &[
    ("backend_flush_after", "0", SettingKind::Int(0, 256, Unit::Pages)),
    ("client_connection_check_interval", "0", MILLIS),
    ("commit_siblings", "5", SettingKind::Int(0, 1000, Unit::None)),
    ("constraint_exclusion", "partition", SettingKind::Enum(&["partition", "on", "off"])),
    ("cpu_index_tuple_cost", "0.005", COST),
    ("cpu_operator_cost", "0.0025", COST),
    ("cpu_tuple_cost", "0.01", COST),
    ("cursor_tuple_fraction", "0.1", SettingKind::Real(1.0)),
    ("debug_parallel_query", "off", SettingKind::Enum(&["off", "on", "regress"])),
    ("default_toast_compression", "pglz", SettingKind::Enum(&["pglz", "lz4"])),
    ("effective_cache_size", "4GB", SettingKind::Int(1, i32::MAX as i64, Unit::Pages)),
    ("effective_io_concurrency", "16", SettingKind::Int(0, 1000, Unit::None)),
    ("enable_async_append", "on", SettingKind::Bool),
    ("enable_bitmapscan", "on", SettingKind::Bool),
    ("enable_distinct_reordering", "on", SettingKind::Bool),
    ("enable_gathermerge", "on", SettingKind::Bool),
    ("enable_group_by_reordering", "on", SettingKind::Bool),
    ("enable_hashagg", "on", SettingKind::Bool),
    ("enable_incremental_sort", "on", SettingKind::Bool),
    ("enable_indexonlyscan", "on", SettingKind::Bool),
    ("enable_material", "on", SettingKind::Bool),
    ("enable_memoize", "on", SettingKind::Bool),
    ("enable_mergejoin", "on", SettingKind::Bool),
    ("enable_parallel_append", "on", SettingKind::Bool),
    ("enable_parallel_hash", "on", SettingKind::Bool),
    ("enable_partition_pruning", "on", SettingKind::Bool),
    ("enable_partitionwise_aggregate", "off", SettingKind::Bool),
    ("enable_partitionwise_join", "off", SettingKind::Bool),
    ("enable_presorted_aggregate", "on", SettingKind::Bool),
    ("enable_self_join_elimination", "on", SettingKind::Bool),
    ("enable_sort", "on", SettingKind::Bool),
    ("enable_tidscan", "on", SettingKind::Bool),
    ("from_collapse_limit", "8", SettingKind::Int(1, i32::MAX as i64, Unit::None)),
    ("geqo", "on", SettingKind::Bool),
    ("geqo_effort", "5", SettingKind::Int(1, 10, Unit::None)),
    ("geqo_generations", "0", SettingKind::Int(0, i32::MAX as i64, Unit::None)),
    ("geqo_pool_size", "0", SettingKind::Int(0, i32::MAX as i64, Unit::None)),
    ("geqo_seed", "0", SettingKind::Real(1.0)),
    ("geqo_selection_bias", "2", SettingKind::Real(2.0)),
    ("geqo_threshold", "12", SettingKind::Int(2, i32::MAX as i64, Unit::None)),
    ("gin_fuzzy_search_limit", "0", SettingKind::Int(0, i32::MAX as i64, Unit::None)),
    ("gin_pending_list_limit", "4MB", SettingKind::Int(64, i32::MAX as i64, Unit::Kilobytes)),
    ("hash_mem_multiplier", "2", SettingKind::Real(1000.0)),
    ("hnsw.iterative_scan", "off", SettingKind::Enum(&["off", "relaxed_order", "strict_order"])),
    ("hnsw.max_scan_tuples", "20000", SettingKind::Int(1, i32::MAX as i64, Unit::None)),
    ("hnsw.scan_mem_multiplier", "1", SettingKind::Real(1000.0)),
    ("io_combine_limit", "128kB", SettingKind::Int(1, 128, Unit::Pages)),
    ("ivfflat.iterative_scan", "off", SettingKind::Enum(&["off", "relaxed_order"])),
    ("ivfflat.max_probes", "32768", SettingKind::Int(1, 32768, Unit::None)),
    ("jit_above_cost", "100000", SettingKind::Int(-1, i64::MAX, Unit::None)),
    ("jit_expressions", "on", SettingKind::Bool),
    ("jit_inline_above_cost", "500000", SettingKind::Int(-1, i64::MAX, Unit::None)),
    ("jit_optimize_above_cost", "500000", SettingKind::Int(-1, i64::MAX, Unit::None)),
    ("jit_tuple_deforming", "on", SettingKind::Bool),
    ("join_collapse_limit", "8", SettingKind::Int(1, i32::MAX as i64, Unit::None)),
    ("maintenance_io_concurrency", "16", SettingKind::Int(0, 1000, Unit::None)),
    ("max_parallel_maintenance_workers", "2", SettingKind::Int(0, 1024, Unit::None)),
    ("max_stack_depth", "2MB", SettingKind::Int(100, i32::MAX as i64, Unit::Kilobytes)),
    ("md5_password_warnings", "on", SettingKind::Bool),
    ("min_parallel_index_scan_size", "512kB", SettingKind::Int(0, 715827882, Unit::Pages)),
    ("min_parallel_table_scan_size", "8MB", SettingKind::Int(0, 715827882, Unit::Pages)),
    ("parallel_leader_participation", "on", SettingKind::Bool),
    ("parallel_setup_cost", "1000", COST),
    ("parallel_tuple_cost", "0.1", COST),
    ("random_page_cost", "4", COST),
    ("recursive_worktable_factor", "10", SettingKind::Real(1_000_000.0)),
    ("seq_page_cost", "1", COST),
    ("vacuum_buffer_usage_limit", "2MB", SettingKind::Int(0, 16_777_216, Unit::Kilobytes)),
    ("vacuum_cost_delay", "0", SettingKind::Int(0, 100_000, Unit::Micros)),
    ("vacuum_cost_limit", "200", SettingKind::Int(1, 10000, Unit::None)),
    ("vacuum_cost_page_dirty", "20", SettingKind::Int(0, 10000, Unit::None)),
    ("vacuum_cost_page_hit", "1", SettingKind::Int(0, 10000, Unit::None)),
    ("vacuum_cost_page_miss", "2", SettingKind::Int(0, 10000, Unit::None)),
    ("vacuum_failsafe_age", "1600000000", SettingKind::Int(0, 2100000000, Unit::None)),
    ("vacuum_freeze_min_age", "50000000", SettingKind::Int(0, 1000000000, Unit::None)),
    ("vacuum_freeze_table_age", "150000000", SettingKind::Int(0, 2000000000, Unit::None)),
    ("vacuum_max_eager_freeze_failure_rate", "0.03", SettingKind::Real(1.0)),
    ("vacuum_multixact_failsafe_age", "1600000000", SettingKind::Int(0, 2100000000, Unit::None)),
    ("vacuum_multixact_freeze_min_age", "5000000", SettingKind::Int(0, 1000000000, Unit::None)),
    ("vacuum_multixact_freeze_table_age", "150000000", SettingKind::Int(0, 2000000000, Unit::None)),
    ("vacuum_truncate", "on", SettingKind::Bool),
    ("wal_skip_threshold", "2MB", SettingKind::Int(0, i32::MAX as i64, Unit::Kilobytes)),
];
