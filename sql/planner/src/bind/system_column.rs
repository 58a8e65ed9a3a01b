//! Columns that tables have without naming them: `tableoid`, `ctid` and `xmin`. Others that would tell of transactions are refused,
//! except for `xmax` in the RETURNING list of an INSERT.
//!
//! `ctid` tells a row from all others of its table, and of the partitioned table that this belongs to: people delete duplicates
//! by it, and clients split scans and change rows by it alone. It is a number of 48 bits, so it is made of the hidden row id, which no other row
//! has, or of a primary key that is one integer, and is there for tables with either. Unlike PostgreSQL's it outlives changes of the row.
//!
//! `xmin` is another one after each transaction that has written the row: object mappers change a row only if it is as they have read it.

use super::coerce::NOWHERE;
use super::scope::ScopeColumn;
use crate::catalog::TableDesc;
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::func::{OWN_XID, PLACE};
use crate::plan::OutputColumn;
use crate::plan::logical::Plan;
use crate::types::{Datum, Type, TypeKind};

/// Their names, which no other column has.
pub const SYSTEM_COLUMNS: [&str; 6] = ["tableoid", "ctid", "xmin", "xmax", "cmin", "cmax"];

/// Says in which table a row is.
pub const TABLE_OID: &str = "tableoid";

/// A number of the transaction that wrote the row.
pub const XMIN: &str = "xmin";

/// The number that PostgreSQL gives `xmin` among a table's columns. No other column of a plan says that it comes from there.
const XMIN_NUMBER: i16 = -2;

/// `xmin` of rows that were written before: the column of a plan that has it.
pub fn column_of_xmin(table: &TableDesc) -> OutputColumn {
    OutputColumn { name: XMIN.into(), ty: TypeKind::Xid.into(), source: (table.id, XMIN_NUMBER) }
}

/// The same for expressions, at a position of the plan.
pub fn xmin(index: usize) -> ScopeColumn {
    system(XMIN, Scalar::Column { index, ty: TypeKind::Xid.into() })
}

/// `xmin` of a row that the statement writes.
pub fn new_xmin() -> ScopeColumn {
    system(XMIN, own_xid())
}

/// `xmax` in the RETURNING list of an INSERT: 0 for an inserted row, and the transaction's `xmin`
/// for a row that ON CONFLICT updated. Applications use `xmax = 0` to tell the two apart.
pub fn new_xmax(table: &TableDesc, has_on_conflict: bool) -> ScopeColumn {
    let value = match has_on_conflict {
        // The executor appends it to the row, after the table's OID.
        true => Scalar::Column { index: table.columns.len() + 1, ty: TypeKind::Xid.into() },
        false => Scalar::constant(Datum::Oid(0), TypeKind::Xid),
    };
    system("xmax", value)
}

fn own_xid() -> Scalar {
    Scalar::Call { function: &OWN_XID, args: Vec::new(), ty: TypeKind::Xid.into(), position: NOWHERE }
}

/// Has expressions over rows that were changed tell their new `xmin`; `input` is where the table's rows come from.
pub fn renew_xmin(exprs: &mut [Scalar], table: &TableDesc, input: &Plan) {
    fn renew(expr: &mut Scalar, xmin: usize) {
        match expr {
            Scalar::Column { index, .. } if *index == xmin => *expr = own_xid(),
            other => other.children_mut().into_iter().for_each(|child| renew(child, xmin)),
        }
    }
    let source = column_of_xmin(table).source;
    if let Some(xmin) = input.schema.iter().position(|column| column.source == source) {
        exprs.iter_mut().for_each(|expr| renew(expr, xmin));
    }
}

/// Fails where a new column is called like them.
pub fn check_column_name(name: &str) -> Result<()> {
    if !SYSTEM_COLUMNS.contains(&name) {
        return Ok(());
    }
    let message = format!("column name \"{name}\" conflicts with a system column name");
    Err(SqlError::new(SqlState::DUPLICATE_COLUMN, message))
}

/// The error for a system column that is not there.
pub fn missing(name: &str) -> Option<SqlError> {
    let is_one = SYSTEM_COLUMNS.contains(&name);
    is_one.then(|| match name {
        "ctid" => SqlError::unsupported("ctid of a table whose primary key is not one integer"),
        _ => SqlError::unsupported(format!("the system column \"{name}\"")),
    })
}

fn system(name: &str, value: Scalar) -> ScopeColumn {
    ScopeColumn { name: name.to_owned(), value, source: (0, 0), hidden: true, is_system: true }
}

/// A value for rows that are there: an outer join may have found none, where `never_null` is.
fn of_row(never_null: &Scalar, value: Scalar) -> Scalar {
    let is_there = Scalar::Not(Box::new(Scalar::IsNull(Box::new(never_null.clone()))));
    let ty = value.ty();
    Scalar::Case { whens: vec![(is_there, value)], otherwise: None, ty }
}

/// `tableoid`
pub fn table_oid(never_null: &Scalar, oid: u32) -> ScopeColumn {
    system(TABLE_OID, of_row(never_null, Scalar::constant(Datum::Oid(oid), TypeKind::Oid)))
}

/// `ctid` of rows whose columns begin at `offset`; `None`: they have none.
pub fn place(never_null: &Scalar, table: &TableDesc, offset: usize) -> Option<ScopeColumn> {
    let hidden = table.columns.iter().position(|column| column.hidden);
    let of_key = || match table.indexes.first()?.columns.as_slice() {
        [part] => part.column(),
        _ => None,
    };
    let index = hidden.or_else(of_key)?;
    let ty = table.columns[index].ty;
    let is_number = matches!(ty.kind, TypeKind::Int2 | TypeKind::Int4 | TypeKind::Int8);
    let args = vec![Scalar::Column { index: index + offset, ty }];
    let value = Scalar::Call { function: &PLACE, args, ty: Type::new(TypeKind::Tid), position: NOWHERE };
    is_number.then(|| system("ctid", of_row(never_null, value)))
}
