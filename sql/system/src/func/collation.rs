//! Information functions for collations.

use cairn_sql_catalog::CatalogReader;
use cairn_sql_catalog::descriptor::collation::{collation_name, display_collation};
use cairn_sql_expr::EvalContext;
use cairn_sql_expr::func::args::oid;
use cairn_sql_expr::func::{Body, Builtin};
use cairn_sql_types::builtin::{Any, Bool, Oid, Text};
use cairn_sql_types::collation::Locale;
use cairn_sql_types::{Datum, Result, SqlError, SqlState, Type};

use super::catalog::catalog_source;

pub(super) static LISTS: &[&[Builtin]] = &[&[
    Builtin::new("pg_collation_for", &[Any], Text, Body::Typed(collation_for)).non_strict().stable(),
    Builtin::new("pg_collation_is_visible", &[Oid], Bool, Body::Context(is_visible)).stable(),
    Builtin::new("pg_collation_actual_version", &[Oid], Text, Body::Context(collation_version)).volatile(),
    Builtin::new("pg_database_collation_actual_version", &[Oid], Text, Body::Context(database_version))
        .volatile(),
]];

/// The binder passes the collation's OID as a second argument, or NULL if it is indeterminate.
fn collation_for(c: &EvalContext, types: &[Type], args: &[Datum]) -> Result<Datum> {
    match (args.get(1), catalog_source(c)?.reader()) {
        (Some(Datum::Oid(0)), _) => {
            let message = format!("collations are not supported by type {}", c.text.type_name(types[0].kind));
            Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message))
        }
        (Some(Datum::Oid(collation)), Some(reader)) => {
            Ok(Datum::text(display_collation(&reader, *collation)))
        }
        _ => Ok(Datum::Null),
    }
}

fn is_visible(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let Some(reader) = catalog_source(c)?.reader() else { return Ok(Datum::Null) };
    Ok(match collation_name(Some(&reader.catalog), oid(&args[0])).1 {
        "" => Datum::Null,
        name => Datum::Bool(reader.collation(None, name) == Some(oid(&args[0]))),
    })
}

fn collation_version(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let (reader, id) = (catalog_source(c)?.reader(), oid(&args[0]));
    version(reader.as_ref().and_then(|reader| reader.catalog.locale(id)), "collation", id)
}

fn database_version(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let (all, id) = (catalog_source(c)?.databases(), oid(&args[0]));
    version(all.iter().find(|database| database.id == id).map(|database| &database.locale), "database", id)
}

fn version(locale: Option<&Locale>, kind: &str, id: u32) -> Result<Datum> {
    let missing =
        || SqlError::new(SqlState::UNDEFINED_OBJECT, format!("{kind} with OID {id} does not exist"));
    Ok(locale.ok_or_else(missing)?.version().map_or(Datum::Null, Datum::text))
}
