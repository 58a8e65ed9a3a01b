//! Composite values: made by ROW, taken apart by `(value).field`. The binder calls both for their syntax.

use std::sync::Arc;

use super::args::{array, int4};
use super::{Body, Builtin};
use crate::types::builtin::{Any, AnyElement, Bool, Int4, Record, Text, TextArray};
use crate::types::{self, Datum, is_equal};

/// `ROW(…)`
pub static ROW: Builtin = Builtin::new(
    "row",
    &[Any],
    Record,
    Body::Typed(|_, types, a| {
        Datum::record(types.iter().zip(a).map(|(ty, value)| (ty.kind, value.clone())).collect())
            .checked_nesting()
    }),
)
.stable()
.sees_null()
.variadic();

/// A whole row of a query: the names of its columns, and their values.
pub static NAMED_ROW: Builtin = Builtin::new(
    "row",
    &[TextArray, Any],
    Record,
    Body::Typed(|_, types, a| {
        let fields = types.iter().zip(a).skip(1).map(|(ty, value)| (ty.kind, value.clone())).collect();
        let record = types::Record::new(fields, Some(array(&a[0]).clone()));
        Datum::Record(Arc::new(record)).within_budget().checked_nesting()
    }),
)
.stable()
.sees_null()
.variadic();

/// Whether two rows are equal, of which the fields have the same types. Unlike records, of which NULL is a value like any
/// other, they may be neither equal nor different: `(a, b) IN (SELECT …)`.
pub static ROWS_EQUAL: Builtin = Builtin::new(
    "row_equal",
    &[Record, Record],
    Bool,
    Body::Plain(|a| {
        let (Datum::Record(left), Datum::Record(right)) = (&a[0], &a[1]) else { return Ok(Datum::Null) };
        let mut result = Datum::Bool(true);
        for ((kind, left), (_, right)) in left.fields.iter().zip(&right.fields) {
            if left.is_null() || right.is_null() {
                result = Datum::Null;
            } else if !is_equal(left, right, *kind) {
                return Ok(Datum::Bool(false));
            }
        }
        Ok(result)
    }),
);

/// `value IS NULL`: of a row, all of its fields are.
pub static ROW_IS_NULL: Builtin =
    Builtin::new("row_is_null", &[Record], Bool, Body::Plain(|a| Ok(Datum::Bool(have_all(&a[0], true)))))
        .sees_null();

/// `value IS NOT NULL`: of a row, none of its fields is NULL. A row may so be neither the one nor the other.
pub static ROW_IS_NOT_NULL: Builtin = Builtin::new(
    "row_is_not_null",
    &[Record],
    Bool,
    Body::Plain(|a| Ok(Datum::Bool(!a[0].is_null() && have_all(&a[0], false)))),
)
.sees_null();

fn have_all(row: &Datum, null: bool) -> bool {
    match row {
        Datum::Record(row) => row.fields.iter().all(|(_, value)| value.is_null() == null),
        _ => true,
    }
}

/// `(value).field`: the value, the field's number from 0, and its name.
pub static FIELD: Builtin = Builtin::new(
    "field",
    &[Record, Int4, Text],
    AnyElement,
    Body::Plain(|a| {
        Ok(match &a[0] {
            Datum::Record(record) => {
                record.fields.get(int4(&a[1]) as usize).map_or(Datum::Null, |(_, value)| value.clone())
            }
            _ => Datum::Null,
        })
    }),
);
