//! System columns: `tableoid`, `ctid` and `xmin`. The other transaction-related ones are rejected,
//! except for `xmax` in the RETURNING list of an INSERT.
//!
//! `ctid` identifies a row within its table and within the partitioned table that contains it.
//! Users delete duplicates by it, and clients use it to split scans and to update rows. It has 48
//! bits, so it is derived from the hidden row id, which is globally unique, or from a primary key
//! that is a single integer. Other tables have no `ctid`. Unlike in PostgreSQL, it does not change
//! when the row is updated.
//!
//! `xmin` changes with each transaction that writes the row. ORMs use it for optimistic locking.
//!
//! Reading a system column requires SELECT on the whole table, because no column grant covers it.

use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::tree::{CTID_ATTNUM, XMAX_ATTNUM, XMIN_ATTNUM};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Result, TypeKind};

use crate::bind::scope::{ScopeColumn, ScopeItem};

/// Names of the system columns. A user column cannot have one of them.
pub const SYSTEM_COLUMNS: [&str; 6] = ["tableoid", "ctid", "xmin", "xmax", "cmin", "cmax"];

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
    let is_system = SYSTEM_COLUMNS.contains(&name);
    is_system.then(|| match name {
        "ctid" => SqlError::unsupported("ctid of a table whose primary key is not one integer"),
        _ => SqlError::unsupported(format!("the system column \"{name}\"")),
    })
}

/// Returns the position of the column from which a table's `ctid` is derived, if it has one.
pub(crate) fn ctid_source(table: &TableDesc) -> Option<usize> {
    let key_column = || match table.indexes.first()?.columns.as_slice() {
        [part] => part.column(),
        _ => None,
    };
    let position = table.columns.iter().position(|column| column.hidden).or_else(key_column)?;
    matches!(table.columns[position].ty.kind, TypeKind::Int2 | TypeKind::Int4 | TypeKind::Int8)
        .then_some(position)
}

/// Returns the name and type of the system column with this number.
pub(crate) fn system_column(attnum: i16) -> (&'static str, TypeKind) {
    match attnum {
        CTID_ATTNUM => ("ctid", TypeKind::Tid),
        XMIN_ATTNUM => ("xmin", TypeKind::Xid),
        XMAX_ATTNUM => ("xmax", TypeKind::Xid),
        _ => ("tableoid", TypeKind::Oid),
    }
}

impl ScopeItem {
    /// Adds the system column with this number.
    pub(crate) fn add_system_column(&mut self, attnum: i16) {
        let (name, kind) = system_column(attnum);
        self.columns.push(ScopeColumn::new(name, self.id, attnum, kind.into()));
    }
}
