//! Internal functions on composite values. The binder calls them for `ROW(...)`, whole-row
//! references, `(value).field`, row comparisons and row NULL tests.

use std::sync::Arc;

use cairn_sql_types::builtin::{Any, AnyElement, Bool, Int4, Record, Text, TextArray};
use cairn_sql_types::record::FieldNames;
use cairn_sql_types::{Datum, is_equal_in_query};

use super::args::{array, int4};
use super::{Body, Builtin};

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
.non_strict()
.variadic();

/// Builds a whole-row value with named fields. The arguments are an array of column names, followed
/// by the values.
pub static NAMED_ROW: Builtin = Builtin::new(
    "row",
    &[TextArray, Any],
    Record,
    Body::Typed(|_, types, a| {
        let fields = types.iter().zip(a).skip(1).map(|(ty, value)| (ty.kind, value.clone())).collect();
        let record = cairn_sql_types::Record::new(fields, Some(FieldNames::Array(array(&a[0]).clone())));
        Datum::Record(Arc::new(record)).within_budget().checked_nesting()
    }),
)
.stable()
.non_strict()
.variadic();

/// Row-constructor equality, as in `(a, b) IN (SELECT ...)`. Corresponding fields must have the
/// same type.
///
/// The result is NULL if a field is NULL and no other pair of fields differs. In contrast, record
/// comparison treats NULL as an ordinary value.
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
            } else if !is_equal_in_query(left, right, *kind) {
                return Ok(Datum::Bool(false));
            }
        }
        Ok(result)
    }),
);

/// `row IS NULL`: true if the row is NULL or all its fields are.
pub static ROW_IS_NULL: Builtin = Builtin::new(
    "row_is_null",
    &[Record],
    Bool,
    Body::Plain(|a| Ok(Datum::Bool(all_fields_null_is(&a[0], true)))),
)
.non_strict();

/// `row IS NOT NULL`: true if no field is NULL. A row with some NULL fields fails both tests.
pub static ROW_IS_NOT_NULL: Builtin = Builtin::new(
    "row_is_not_null",
    &[Record],
    Bool,
    Body::Plain(|a| Ok(Datum::Bool(!a[0].is_null() && all_fields_null_is(&a[0], false)))),
)
.non_strict();

fn all_fields_null_is(row: &Datum, null: bool) -> bool {
    match row {
        Datum::Record(row) => row.fields.iter().all(|(_, value)| value.is_null() == null),
        _ => true,
    }
}

/// `(value).field`. The arguments are the value, the 0-based field number and the field name.
pub static FIELD_SELECT: Builtin = Builtin::new(
    "field",
    &[Record, Int4, Text],
    AnyElement,
    Body::Typed(|context, types, a| match &a[0] {
        Datum::Record(record) => record.field(int4(&a[1]) as usize, types[a.len()].kind, &context.text),
        _ => Ok(Datum::Null),
    }),
);
