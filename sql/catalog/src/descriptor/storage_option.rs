//! Storage parameters, such as `WITH (fillfactor = 70)`. PostgreSQL's cannot affect query results,
//! so Cairn validates them, stores them and shows them in the system catalogs. [`super::row_ttl`]
//! and [`super::distribution`] interpret Cairn's own.

use cairn_sql_types::{Result, SqlError, SqlState};

use crate::TableDesc;

/// The kind of object on which parameters are set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OptionTarget {
    Table,
    /// An index or one of its columns, with the name of the access method or operator class.
    Index(&'static str),
    Column,
}

enum OptionType {
    Bool,
    Integer(i64, i64),
    Real(f64, f64),
    /// `auto` or a Boolean.
    Auto,
    /// Checked together with the table, when its descriptor is stored.
    Text,
}

const INT_MAX: i64 = i32::MAX as i64;
const SIGNATURE_BYTES: OptionType = OptionType::Integer(1, 2024);
const FACTOR: OptionType = OptionType::Real(0.0, 100.0);
/// The type of the `n_distinct` column options.
const DISTINCT: OptionType = OptionType::Real(-1.0, f64::MAX);

/// The storage parameters for tables: PostgreSQL's, and those of placement and row TTL.
const TABLE_OPTIONS: &[(&str, OptionType)] = &[
    ("autovacuum_analyze_scale_factor", FACTOR),
    ("autovacuum_analyze_threshold", OptionType::Integer(0, INT_MAX)),
    ("autovacuum_enabled", OptionType::Bool),
    ("autovacuum_freeze_max_age", OptionType::Integer(100_000, 2_000_000_000)),
    ("autovacuum_freeze_min_age", OptionType::Integer(0, 1_000_000_000)),
    ("autovacuum_freeze_table_age", OptionType::Integer(0, 2_000_000_000)),
    ("autovacuum_multixact_freeze_max_age", OptionType::Integer(10_000, 2_000_000_000)),
    ("autovacuum_multixact_freeze_min_age", OptionType::Integer(0, 1_000_000_000)),
    ("autovacuum_multixact_freeze_table_age", OptionType::Integer(0, 2_000_000_000)),
    ("autovacuum_vacuum_cost_delay", OptionType::Real(0.0, 100.0)),
    ("autovacuum_vacuum_cost_limit", OptionType::Integer(1, 10_000)),
    ("autovacuum_vacuum_insert_scale_factor", FACTOR),
    ("autovacuum_vacuum_insert_threshold", OptionType::Integer(-1, INT_MAX)),
    ("autovacuum_vacuum_scale_factor", FACTOR),
    ("autovacuum_vacuum_threshold", OptionType::Integer(0, INT_MAX)),
    ("distribution_column", OptionType::Text),
    ("fillfactor", OptionType::Integer(10, 100)),
    ("log_autovacuum_min_duration", OptionType::Integer(-1, INT_MAX)),
    ("parallel_workers", OptionType::Integer(0, 1024)),
    ("reference_table", OptionType::Bool),
    ("schema_bucket", OptionType::Integer(0, crate::rowenc::bucket::BUCKETS as i64 - 1)),
    ("toast_tuple_target", OptionType::Integer(128, 8160)),
    ("ttl_column", OptionType::Text),
    ("ttl_expire_after", OptionType::Text),
    ("ttl_job_interval", OptionType::Text),
    ("ttl_paused", OptionType::Bool),
    ("cron_paused", OptionType::Bool),
    ("user_catalog_table", OptionType::Bool),
    ("vacuum_index_cleanup", OptionType::Auto),
    ("vacuum_truncate", OptionType::Bool),
];

/// PostgreSQL's storage parameters for indexes, by access method or operator class.
const INDEX_OPTIONS: &[(&str, &str, OptionType)] = &[
    ("btree", "fillfactor", OptionType::Integer(10, 100)),
    ("btree", "deduplicate_items", OptionType::Bool),
    ("hash", "fillfactor", OptionType::Integer(10, 100)),
    ("brin", "pages_per_range", OptionType::Integer(1, 131_072)),
    ("brin", "autosummarize", OptionType::Bool),
    ("gist", "fillfactor", OptionType::Integer(10, 100)),
    ("gist", "buffering", OptionType::Auto),
    ("gist__int_ops", "numranges", OptionType::Integer(1, 252)),
    ("gist__intbig_ops", "siglen", SIGNATURE_BYTES),
    ("gist__ltree_ops", "siglen", SIGNATURE_BYTES),
    ("gist_hstore_ops", "siglen", SIGNATURE_BYTES),
    ("gist_ltree_ops", "siglen", OptionType::Integer(4, 2024)),
    ("gist_trgm_ops", "siglen", SIGNATURE_BYTES),
    ("tsvector_ops", "siglen", SIGNATURE_BYTES),
    ("spgist", "fillfactor", OptionType::Integer(10, 100)),
    ("gin", "fastupdate", OptionType::Bool),
    ("gin", "gin_pending_list_limit", OptionType::Integer(64, INT_MAX)),
    ("hnsw", "m", OptionType::Integer(2, 100)),
    ("hnsw", "ef_construction", OptionType::Integer(4, 1000)),
    ("ivfflat", "lists", OptionType::Integer(1, 32_768)),
];

impl TableDesc {
    pub(crate) fn option(&self, name: &str) -> Option<&str> {
        self.options.iter().find_map(|option| option.strip_prefix(name)?.strip_prefix('='))
    }

    pub(crate) fn set_option(&mut self, name: &str, value: &str) {
        self.reset_option(name);
        self.options.push(format!("{name}={value}"));
    }

    pub(crate) fn reset_option(&mut self, name: &str) {
        self.options = apply_reset(&self.options, &[name.to_owned()]);
    }
}

fn option_type(target: OptionTarget, name: &str) -> Option<&'static OptionType> {
    match target {
        OptionTarget::Table => {
            // PostgreSQL vacuums the TOAST table separately, so the vacuum parameters also have a
            // `toast.` form.
            let toast_name = name.strip_prefix("toast.");
            let is_vacuum_option =
                |toast_name: &str| toast_name.starts_with("autovacuum_") || toast_name.starts_with("vacuum_");
            let name = match toast_name {
                Some(toast_name) => Some(toast_name).filter(|toast_name| {
                    is_vacuum_option(toast_name) || *toast_name == "log_autovacuum_min_duration"
                })?,
                None => name,
            };
            TABLE_OPTIONS.iter().find(|(other, _)| *other == name).map(|(_, values)| values)
        }
        OptionTarget::Index(method) => {
            let found = INDEX_OPTIONS
                .iter()
                .find(|(option_method, other, _)| (*option_method, *other) == (method, name));
            found.map(|(_, _, values)| values)
        }
        OptionTarget::Column => matches!(name, "n_distinct" | "n_distinct_inherited").then_some(&DISTINCT),
    }
}

/// Validates parameters, rejecting duplicates, and returns them in stored form: `fillfactor=70`.
pub fn validate(target: OptionTarget, options: &[(String, String)]) -> Result<Vec<String>> {
    let invalid_parameter = |message: String| SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message);
    let mut stored = Vec::with_capacity(options.len());
    for (n, (name, value)) in options.iter().enumerate() {
        if options[..n].iter().any(|(other, _)| other == name) {
            return Err(invalid_parameter(format!("parameter \"{name}\" specified more than once")));
        }
        // PostgreSQL 15.20 keeps its own bookkeeping here, which the pg_dump of other releases
        // writes out like any option.
        if matches!(target, OptionTarget::Column) && name == "pg_attver" {
            continue;
        }
        let Some(values) = option_type(target, name) else {
            return Err(invalid_parameter(format!("unrecognized parameter \"{name}\"")));
        };
        let invalid =
            |kind: &str| invalid_parameter(format!("invalid value for {kind} option \"{name}\": {value}"));
        let out_of_bounds = |min: String, max: String| {
            invalid_parameter(format!("value {value} out of bounds for option \"{name}\""))
                .detail(format!("Valid values are between \"{min}\" and \"{max}\"."))
        };
        let is_bool = matches!(value.as_str(), "on" | "off" | "true" | "false" | "yes" | "no" | "1" | "0");
        match values {
            OptionType::Bool if !is_bool => return Err(invalid("boolean")),
            OptionType::Auto if !is_bool && value != "auto" => {
                return Err(invalid_parameter(format!("invalid value for enum option \"{name}\": {value}"))
                    .detail("Valid values are \"on\", \"off\", and \"auto\"."));
            }
            OptionType::Bool | OptionType::Auto | OptionType::Text => {}
            OptionType::Integer(min, max) => {
                let number: i64 = value.parse().map_err(|_| invalid("integer"))?;
                if !(*min..=*max).contains(&number) {
                    return Err(out_of_bounds(min.to_string(), max.to_string()));
                }
            }
            OptionType::Real(min, max) => {
                let number: f64 = value.parse().map_err(|_| invalid("floating point"))?;
                if !(*min..=*max).contains(&number) {
                    return Err(out_of_bounds(format!("{min:.6}"), format!("{max:.6}")));
                }
            }
        }
        stored.push(format!("{name}={value}"));
    }
    Ok(stored)
}

/// Returns the stored parameters after applying SET.
pub fn apply_set(
    target: OptionTarget,
    stored: &[String],
    options: &[(String, String)],
) -> Result<Vec<String>> {
    let new = validate(target, options)?;
    let names: Vec<String> = options.iter().map(|(name, _)| name.clone()).collect();
    let mut all = apply_reset(stored, &names);
    all.extend(new);
    Ok(all)
}

/// Returns the stored parameters after applying RESET.
pub fn apply_reset(stored: &[String], names: &[String]) -> Vec<String> {
    let is_named =
        |option: &str| option.split_once('=').is_some_and(|(name, _)| names.iter().any(|n| n == name));
    stored.iter().filter(|option| !is_named(option)).cloned().collect()
}
