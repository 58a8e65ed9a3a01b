//! Storage parameters (`WITH (fillfactor = 70)`): they cannot change an answer, so they are checked, kept and shown.

use crate::{Result, SqlError, SqlState};

/// What takes parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Storage {
    /// A table.
    Table,
    /// An index by its method's name.
    Index(&'static str),
    /// A column.
    Column,
}

enum Values {
    Bool,
    Integer(i64, i64),
    Real(f64, f64),
    /// One of these words, or a truth value.
    Auto,
}

const ANY: i64 = i32::MAX as i64;
const FACTOR: Values = Values::Real(0.0, 100.0);
/// Of columns.
const DISTINCT: Values = Values::Real(-1.0, f64::MAX);

/// PostgreSQL's parameters of tables.
const OF_TABLES: &[(&str, Values)] = &[
    ("autovacuum_analyze_scale_factor", FACTOR),
    ("autovacuum_analyze_threshold", Values::Integer(0, ANY)),
    ("autovacuum_enabled", Values::Bool),
    ("autovacuum_freeze_max_age", Values::Integer(100_000, 2_000_000_000)),
    ("autovacuum_freeze_min_age", Values::Integer(0, 1_000_000_000)),
    ("autovacuum_freeze_table_age", Values::Integer(0, 2_000_000_000)),
    ("autovacuum_multixact_freeze_max_age", Values::Integer(10_000, 2_000_000_000)),
    ("autovacuum_multixact_freeze_min_age", Values::Integer(0, 1_000_000_000)),
    ("autovacuum_multixact_freeze_table_age", Values::Integer(0, 2_000_000_000)),
    ("autovacuum_vacuum_cost_delay", Values::Real(0.0, 100.0)),
    ("autovacuum_vacuum_cost_limit", Values::Integer(1, 10_000)),
    ("autovacuum_vacuum_insert_scale_factor", FACTOR),
    ("autovacuum_vacuum_insert_threshold", Values::Integer(-1, ANY)),
    ("autovacuum_vacuum_scale_factor", FACTOR),
    ("autovacuum_vacuum_threshold", Values::Integer(0, ANY)),
    ("fillfactor", Values::Integer(10, 100)),
    ("log_autovacuum_min_duration", Values::Integer(-1, ANY)),
    ("parallel_workers", Values::Integer(0, 1024)),
    ("toast_tuple_target", Values::Integer(128, 8160)),
    ("user_catalog_table", Values::Bool),
    ("vacuum_index_cleanup", Values::Auto),
    ("vacuum_truncate", Values::Bool),
];

/// The same of indexes, with their methods.
const OF_INDEXES: &[(&str, &str, Values)] = &[
    ("btree", "fillfactor", Values::Integer(10, 100)),
    ("btree", "deduplicate_items", Values::Bool),
    ("hash", "fillfactor", Values::Integer(10, 100)),
    ("brin", "pages_per_range", Values::Integer(1, 131_072)),
    ("brin", "autosummarize", Values::Bool),
    ("gist", "fillfactor", Values::Integer(10, 100)),
    ("gist", "buffering", Values::Auto),
    ("spgist", "fillfactor", Values::Integer(10, 100)),
    ("gin", "fastupdate", Values::Bool),
    ("gin", "gin_pending_list_limit", Values::Integer(64, ANY)),
];

fn values_of(storage: Storage, name: &str) -> Option<&'static Values> {
    match storage {
        Storage::Table => {
            // What holds large values there is vacuumed by itself.
            let own = name.strip_prefix("toast.");
            let is_there = |own: &str| own.starts_with("autovacuum_") || own.starts_with("vacuum_");
            let name = match own {
                Some(own) => {
                    Some(own).filter(|own| is_there(own) || *own == "log_autovacuum_min_duration")?
                }
                None => name,
            };
            OF_TABLES.iter().find(|(other, _)| *other == name).map(|(_, values)| values)
        }
        Storage::Index(method) => {
            let found = OF_INDEXES.iter().find(|(of, other, _)| (*of, *other) == (method, name));
            found.map(|(_, _, values)| values)
        }
        Storage::Column => matches!(name, "n_distinct" | "n_distinct_inherited").then_some(&DISTINCT),
    }
}

/// Parameters as they are kept: `fillfactor=70`, each once.
pub fn checked(storage: Storage, options: &[(String, String)]) -> Result<Vec<String>> {
    let refused = |message: String| SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message);
    let mut kept = Vec::with_capacity(options.len());
    for (n, (name, value)) in options.iter().enumerate() {
        if options[..n].iter().any(|(other, _)| other == name) {
            return Err(refused(format!("parameter \"{name}\" specified more than once")));
        }
        let Some(values) = values_of(storage, name) else {
            return Err(refused(format!("unrecognized parameter \"{name}\"")));
        };
        let invalid = |kind: &str| refused(format!("invalid value for {kind} option \"{name}\": {value}"));
        let outside = |least: String, most: String| {
            refused(format!("value {value} out of bounds for option \"{name}\""))
                .detail(format!("Valid values are between \"{least}\" and \"{most}\"."))
        };
        let is_bool = matches!(value.as_str(), "on" | "off" | "true" | "false" | "yes" | "no" | "1" | "0");
        match values {
            Values::Bool if !is_bool => return Err(invalid("boolean")),
            Values::Auto if !is_bool && value != "auto" => {
                return Err(refused(format!("invalid value for enum option \"{name}\": {value}"))
                    .detail("Valid values are \"on\", \"off\", and \"auto\"."));
            }
            Values::Bool | Values::Auto => {}
            Values::Integer(least, most) => {
                let number: i64 = value.parse().map_err(|_| invalid("integer"))?;
                if !(*least..=*most).contains(&number) {
                    return Err(outside(least.to_string(), most.to_string()));
                }
            }
            Values::Real(least, most) => {
                let number: f64 = value.parse().map_err(|_| invalid("floating point"))?;
                if !(*least..=*most).contains(&number) {
                    return Err(outside(format!("{least:.6}"), format!("{most:.6}")));
                }
            }
        }
        kept.push(format!("{name}={value}"));
    }
    Ok(kept)
}

/// Parameters after SET, on top of those that are kept.
pub fn changed(storage: Storage, kept: &[String], options: &[(String, String)]) -> Result<Vec<String>> {
    let new = checked(storage, options)?;
    let names: Vec<String> = options.iter().map(|(name, _)| name.clone()).collect();
    let mut all = without(kept, &names);
    all.extend(new);
    Ok(all)
}

/// Parameters after RESET.
pub fn without(kept: &[String], names: &[String]) -> Vec<String> {
    let is_named =
        |option: &str| option.split_once('=').is_some_and(|(name, _)| names.iter().any(|n| n == name));
    kept.iter().filter(|option| !is_named(option)).cloned().collect()
}
