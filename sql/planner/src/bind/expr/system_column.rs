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
use cairn_sql_catalog::inheritance_tree::TABLE_OID_ATTNUM;
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{CURRENT_XID, KEY_TO_TID};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Datum, Type, TypeKind};

use super::coerce::NO_POSITION;
use crate::bind::scope::ScopeColumn;
use crate::plan::OutputColumn;
use crate::plan::logical::Plan;

/// Names of the system columns. A user column cannot have one of them.
pub const SYSTEM_COLUMNS: [&str; 6] = ["tableoid", "ctid", "xmin", "xmax", "cmin", "cmax"];

/// The column that holds the OID of a row's table.
pub const TABLE_OID: &str = "tableoid";

/// The column that identifies the transaction that wrote the row.
pub const XMIN: &str = "xmin";

/// PostgreSQL's attribute number for `xmin`. No other plan column has it as its source.
const XMIN_ATTNUM: i16 = -2;
const CTID_ATTNUM: i16 = -1;
const XMAX_ATTNUM: i16 = -4;

/// Returns the plan column for the `xmin` of existing rows.
pub fn xmin_output_column(table: &TableDesc) -> OutputColumn {
    OutputColumn { name: XMIN.into(), ty: TypeKind::Xid.into(), source: (table.id, XMIN_ATTNUM) }
}

/// Returns the scope column for an `xmin` at position `index` of the row.
pub fn xmin(table: &TableDesc, index: usize) -> ScopeColumn {
    system_scope_column(XMIN, (table.id, XMIN_ATTNUM), Scalar::Column { index, ty: TypeKind::Xid.into() })
}

/// Returns the scope column for the `xmin` of a row that the statement writes.
pub fn new_xmin(table: &TableDesc) -> ScopeColumn {
    system_scope_column(XMIN, (table.id, XMIN_ATTNUM), own_xid())
}

/// `xmax` in the RETURNING list of an INSERT: 0 for an inserted row, and the transaction's `xmin`
/// for a row that ON CONFLICT updated. Applications use `xmax = 0` to tell the two apart.
pub fn new_xmax(table: &TableDesc, has_on_conflict: bool) -> ScopeColumn {
    let value = match has_on_conflict {
        // The executor appends it to the row, after the table's OID.
        true => Scalar::Column { index: table.columns.len() + 1, ty: TypeKind::Xid.into() },
        false => Scalar::constant(Datum::Oid(0), TypeKind::Xid),
    };
    system_scope_column("xmax", (table.id, XMAX_ATTNUM), value)
}

fn own_xid() -> Scalar {
    Scalar::Call { function: &CURRENT_XID, args: Vec::new(), ty: TypeKind::Xid.into(), position: NO_POSITION }
}

/// Rewrites expressions over updated rows so that they return the new `xmin`. `input` is the plan
/// that supplies the table's rows.
pub fn renew_xmin(exprs: &mut [Scalar], table: &TableDesc, input: &Plan) {
    fn renew(expr: &mut Scalar, xmin: usize) {
        match expr {
            Scalar::Column { index, .. } if *index == xmin => *expr = own_xid(),
            other => other.children_mut().into_iter().for_each(|child| renew(child, xmin)),
        }
    }
    let source = xmin_output_column(table).source;
    if let Some(xmin) = input.schema.iter().position(|column| column.source == source) {
        exprs.iter_mut().for_each(|expr| renew(expr, xmin));
    }
}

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

fn system_scope_column(name: &str, source: (u32, i16), value: Scalar) -> ScopeColumn {
    ScopeColumn { name: name.to_owned(), value, source, hidden: true, is_system: true }
}

/// Returns `value`, or NULL for a row that an outer join NULL-extended. `never_null` is a column
/// that is NULL only in that case.
fn if_row_present(never_null: &Scalar, value: Scalar) -> Scalar {
    let is_present = Scalar::Not(Box::new(Scalar::IsNull(Box::new(never_null.clone()))));
    let ty = value.ty();
    Scalar::Case { whens: vec![(is_present, value)], otherwise: None, ty }
}

/// Returns the scope column for `tableoid`.
pub fn table_oid(never_null: &Scalar, oid: u32) -> ScopeColumn {
    system_scope_column(
        TABLE_OID,
        (oid, TABLE_OID_ATTNUM),
        if_row_present(never_null, Scalar::constant(Datum::Oid(oid), TypeKind::Oid)),
    )
}

/// Returns the scope column for the `ctid` of rows whose columns start at `offset`, or `None` if
/// the table has no `ctid`.
pub fn ctid_column(never_null: &Scalar, table: &TableDesc, offset: usize) -> Option<ScopeColumn> {
    let hidden = table.columns.iter().position(|column| column.hidden);
    let key_column = || match table.indexes.first()?.columns.as_slice() {
        [part] => part.column(),
        _ => None,
    };
    let index = hidden.or_else(key_column)?;
    let ty = table.columns[index].ty;
    let is_number = matches!(ty.kind, TypeKind::Int2 | TypeKind::Int4 | TypeKind::Int8);
    let args = vec![Scalar::Column { index: index + offset, ty }];
    let value =
        Scalar::Call { function: &KEY_TO_TID, args, ty: Type::new(TypeKind::Tid), position: NO_POSITION };
    is_number.then(|| system_scope_column("ctid", (table.id, CTID_ATTNUM), if_row_present(never_null, value)))
}
