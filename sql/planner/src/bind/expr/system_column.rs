//! System columns: `tableoid`, `ctid`, `xmin` and `cairn_commit_timestamp`. PostgreSQL's others are
//! rejected, except for `xmax` in the RETURNING list of an INSERT.
//!
//! `ctid` stands for the row's key ([`cairn_sql_catalog::ctid`]). Users delete duplicates by it,
//! and clients use it to split scans and to update rows. `xmin` changes with each transaction that
//! writes the row, and ORMs use it for optimistic locking. It has no order, so incremental reads
//! use `cairn_commit_timestamp`.
//!
//! Reading a system column requires SELECT on the whole table, because no column grant covers it.

use cairn_sql_catalog::tree::{COMMIT_TIMESTAMP_ATTNUM, CTID_ATTNUM, XMAX_ATTNUM, XMIN_ATTNUM};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Result, TypeKind};

use crate::bind::scope::{ScopeColumn, ScopeItem};

/// Names of PostgreSQL's system columns. A user column cannot have one of them.
pub const SYSTEM_COLUMNS: [&str; 6] = ["tableoid", "ctid", "xmin", "xmax", "cmin", "cmax"];

/// The hint for a statement that needs transaction IDs to be ordered.
pub(crate) const INCREMENTAL_READ_HINT: &str =
    "To find the rows that have changed, use the system column cairn_commit_timestamp.";

/// The functions that need an order or a status for transaction IDs.
const TRANSACTION_ORDER_FUNCTIONS: [&str; 7] = [
    "pg_current_snapshot",
    "pg_last_committed_xact",
    "pg_xact_commit_timestamp",
    "pg_xact_commit_timestamp_origin",
    "pg_xact_status",
    "txid_current_snapshot",
    "txid_status",
];

/// Fails if a new column has the name of a system column.
pub fn check_column_name(name: &str) -> Result<()> {
    if !SYSTEM_COLUMNS.contains(&name) {
        return Ok(());
    }
    let message = format!("column name \"{name}\" conflicts with a system column name");
    Err(SqlError::new(SqlState::DUPLICATE_COLUMN, message))
}

/// Returns the error for a system column that is not available, or `None` if `name` is not a system
/// column.
pub fn unavailable_error(name: &str) -> Option<SqlError> {
    SYSTEM_COLUMNS.contains(&name).then(|| SqlError::unsupported(format!("the system column \"{name}\"")))
}

/// Returns the error for a function of PostgreSQL that Cairn lacks.
pub(crate) fn unsupported_function(name: &str) -> SqlError {
    let error = SqlError::unsupported(format!("function {name}"));
    match TRANSACTION_ORDER_FUNCTIONS.contains(&name.strip_prefix("pg_catalog.").unwrap_or(name)) {
        true => error.hint(INCREMENTAL_READ_HINT),
        false => error,
    }
}

/// Returns the name and type of the system column with this number.
pub(crate) fn system_column(attnum: i16) -> (&'static str, TypeKind) {
    match attnum {
        CTID_ATTNUM => ("ctid", TypeKind::Tid),
        XMIN_ATTNUM => ("xmin", TypeKind::Xid),
        XMAX_ATTNUM => ("xmax", TypeKind::Xid),
        COMMIT_TIMESTAMP_ATTNUM => ("cairn_commit_timestamp", TypeKind::Int8),
        _ => ("tableoid", TypeKind::Oid),
    }
}

impl ScopeItem {
    /// Adds the system column with this number, unless a user column has its name.
    pub(crate) fn add_system_column(&mut self, attnum: i16) {
        let (name, kind) = system_column(attnum);
        if self.columns.iter().all(|column| column.name != name) {
            self.columns.push(ScopeColumn::new(name, self.id, attnum, kind.into()));
        }
    }
}
