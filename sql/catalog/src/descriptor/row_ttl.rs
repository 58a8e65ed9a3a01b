//! Row time to live (TTL): storage parameters with which a job deletes a table's expired rows.

use cairn_sql_types::{Datum, Result, SqlError, SqlState, TextContext, Type, TypeKind, parse_text};

use crate::settings::parse_bool;
use crate::{ColumnDesc, DescriptorKind, TableDesc};

/// The default of `ttl_job_interval`: one hour.
const DEFAULT_JOB_INTERVAL_MICROS: u64 = 3_600_000_000;

/// The longest accepted duration, about 1,000 years. It keeps time arithmetic far from overflow.
const MAX_DURATION_MICROS: u64 = 365_000 * 86_400_000_000;

/// The TTL parameters of a table.
pub struct RowTtl<'a> {
    /// `ttl_column`, of a date or timestamp type. A row in which it is NULL never expires.
    pub column: &'a ColumnDesc,
    /// `ttl_expire_after`: a valid interval, as written. A row expires this long after the time in
    /// `column`.
    pub expire_after: &'a str,
    /// `ttl_job_interval`: the time between two jobs.
    pub job_interval_micros: u64,
    /// `ttl_paused`: no job deletes rows.
    pub is_paused: bool,
}

impl TableDesc {
    /// Returns the table's TTL parameters, or `None` if it has none. Fails if they do not fit the
    /// table, which DDL checks before it stores a descriptor.
    pub fn row_ttl(&self) -> Result<Option<RowTtl<'_>>> {
        if !self.options.iter().any(|option| option.starts_with("ttl_")) {
            return Ok(None);
        }
        if self.kind != DescriptorKind::Table || self.is_temporary() {
            return Err(SqlError::unsupported("row TTL on a temporary table or a materialized view"));
        }
        let Some(name) = self.option("ttl_column") else {
            let message = "row TTL parameters require \"ttl_column\"";
            return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
        };
        let Some(column) = self.columns.iter().find(|column| column.name == name) else {
            let message = format!("row TTL of table \"{}\" requires a column \"{name}\"", self.name);
            return Err(SqlError::new(SqlState::UNDEFINED_COLUMN, message));
        };
        if ![TypeKind::TimestampTz, TypeKind::Timestamp, TypeKind::Date].contains(&column.ty.kind) {
            let message = format!("row TTL column \"{name}\" must have a date or timestamp type");
            return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message));
        }
        let duration = |name| self.option(name).map(|text| parse_duration(name, text)).transpose();
        duration("ttl_expire_after")?;
        Ok(Some(RowTtl {
            column,
            expire_after: self.option("ttl_expire_after").unwrap_or("0"),
            job_interval_micros: duration("ttl_job_interval")?.unwrap_or(DEFAULT_JOB_INTERVAL_MICROS),
            is_paused: self.option("ttl_paused").and_then(parse_bool).unwrap_or(false),
        }))
    }

    /// Returns whether the table has a valid TTL without `ttl_paused`.
    pub fn has_active_row_ttl(&self) -> bool {
        matches!(self.row_ttl(), Ok(Some(ttl)) if !ttl.is_paused)
    }

    /// Sets `ttl_paused` if the table has a TTL. Returns whether it has one.
    pub fn pause_row_ttl(&mut self) -> bool {
        let has_ttl = self.option("ttl_column").is_some();
        if has_ttl {
            self.set_option("ttl_paused", "true");
        }
        has_ttl
    }

    /// Updates `ttl_column` if that column has been renamed since the version `old`.
    pub fn follow_ttl_column(&mut self, old: &TableDesc) {
        if let Ok(Some(ttl)) = old.row_ttl()
            && self.option("ttl_column") == Some(ttl.column.name.as_str())
            && let Some(position) = self.position_of(ttl.column.attnum)
            && self.columns[position].name != ttl.column.name
        {
            let name = self.columns[position].name.clone();
            self.set_option("ttl_column", &name);
        }
    }
}

/// Parses the interval `text` of the parameter `name` into microseconds. A month counts as 30 days.
/// Fails with 22023 unless it is between 1 second and 1,000 years.
pub fn parse_duration(name: &str, text: &str) -> Result<u64> {
    let micros = match parse_text(text, Type::new(TypeKind::Interval), &TextContext::default()) {
        Ok(Datum::Interval(interval)) => u64::try_from(interval.span()).ok(),
        _ => None,
    };
    micros.filter(|micros| (1_000_000..=MAX_DURATION_MICROS).contains(micros)).ok_or_else(|| {
        SqlError::new(SqlState::INVALID_PARAMETER_VALUE, format!("invalid value for \"{name}\": {text}"))
            .detail("Valid values are intervals between 1 second and 1000 years.")
    })
}
