//! The helper functions in `information_schema`. PostgreSQL defines its views with them, and schema
//! inspection tools call them directly.

use cairn_sql_catalog::IndexKey;
use cairn_sql_catalog::system::descriptor;
use cairn_sql_expr::EvalContext;
use cairn_sql_expr::func::args::{int2, int4, oid};
use cairn_sql_expr::func::{Body, Builtin};
use cairn_sql_types::builtin::{Int2, Int4, Oid, Text};
use cairn_sql_types::{Datum, Result, Type, TypeKind};

use super::catalog::catalog_source;
use crate::{Relation, find_relation, type_property};

const PG_ATTRIBUTE: TypeKind = TypeKind::row_type(1249);
const PG_TYPE: TypeKind = TypeKind::row_type(1247);

/// Defines a function of a type OID and modifier that computes a column of `columns`.
macro_rules! property {
    ($name:literal, $column:literal, $result:ident) => {
        Builtin::new($name, &[Oid, Int4], $result, Body::Plain(|a| Ok(property(a, $column))))
    };
}

pub(super) static LISTS: &[&[Builtin]] = &[FUNCTIONS];

static FUNCTIONS: &[Builtin] = &[
    Builtin::new(
        "_pg_truetypid",
        &[PG_ATTRIBUTE, PG_TYPE],
        Oid,
        Body::Plain(|a| Ok(underlying(a, "atttypid", "typbasetype"))),
    ),
    Builtin::new(
        "_pg_truetypmod",
        &[PG_ATTRIBUTE, PG_TYPE],
        Int4,
        Body::Plain(|a| Ok(underlying(a, "atttypmod", "typtypmod"))),
    ),
    Builtin::new("_pg_index_position", &[Oid, Int2], Int4, Body::Context(index_position)).stable(),
    property!("_pg_char_max_length", "character_maximum_length", Int4),
    property!("_pg_char_octet_length", "character_octet_length", Int4),
    property!("_pg_numeric_precision", "numeric_precision", Int4),
    property!("_pg_numeric_precision_radix", "numeric_precision_radix", Int4),
    property!("_pg_numeric_scale", "numeric_scale", Int4),
    property!("_pg_datetime_precision", "datetime_precision", Int4),
    property!("_pg_interval_type", "interval_type", Text),
];

fn property(args: &[Datum], column: &str) -> Datum {
    let ty = TypeKind::from_oid(oid(&args[0])).map(|kind| Type::with_modifier(kind, int4(&args[1])));
    ty.map_or(Datum::Null, |ty| type_property(ty, column))
}

/// Takes rows of `pg_attribute` and `pg_type`. Returns the type's field if the type is a domain,
/// and the attribute's field otherwise.
fn underlying(args: &[Datum], attribute_field: &str, domain_field: &str) -> Datum {
    let value = match field(&args[1], PG_TYPE, "typtype") {
        Some(Datum::Char(b'd')) => field(&args[1], PG_TYPE, domain_field),
        _ => field(&args[0], PG_ATTRIBUTE, attribute_field),
    };
    value.unwrap_or(Datum::Null)
}

fn field(row: &Datum, catalog: TypeKind, name: &str) -> Option<Datum> {
    let Datum::Record(row) = row else { return None };
    let position = descriptor(catalog.oid())?.columns.iter().position(|column| column.name == name)?;
    row.fields.get(position).map(|(_, value)| value.clone())
}

/// Returns the position, from 1, of an attribute number in an index's `indkey`.
fn index_position(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let Some(Relation::Index(table, index)) = find_relation(&*catalog_source(context)?, oid(&args[0])) else {
        return Ok(Datum::Null);
    };
    let index = &table.indexes[index];
    let keys = index.columns.iter().map(|part| match &part.key {
        IndexKey::Column(column) => table.columns[*column].attnum,
        _ => 0,
    });
    let included = index.included.iter().map(|column| table.columns[*column].attnum);
    let position = keys.chain(included).position(|attnum| attnum == int2(&args[1]));
    Ok(position.map_or(Datum::Null, |position| Datum::Int4(position as i32 + 1)))
}
