//! `get_shard_id_for_distribution_column`. Most other functions of the `citus` extension are in
//! `sql/catalog/src/citus.rs`.

use cairn_sql_catalog::rowenc::layout::bucket_of_value;
use cairn_sql_expr::EvalContext;
use cairn_sql_expr::func::{Body, Builtin};
use cairn_sql_types::builtin::{Any, Int8, Regclass};
use cairn_sql_types::{Datum, Result, SqlError, SqlState, Type, parse_text, text_of};

use super::catalog::catalog_source;
use crate::pg_catalog::citus::REFERENCE_SHARD;

pub(crate) static LISTS: &[&[Builtin]] =
    &[&[Builtin::new("get_shard_id_for_distribution_column", &[Regclass, Any], Int8, Body::Typed(shard_id))
        .stable()]];

/// Returns the bucket in which a table keeps the rows with a value of its distribution column.
fn shard_id(context: &EvalContext, types: &[Type], args: &[Datum]) -> Result<Datum> {
    let table = catalog_source(context)?.relation(args[0].as_i64().unwrap_or(0) as u32);
    if table.as_ref().is_some_and(|table| table.is_reference_table()) {
        return Ok(Datum::Int8(REFERENCE_SHARD));
    }
    if let Some(bucket) = table.as_ref().and_then(|table| table.schema_bucket()) {
        return Ok(Datum::Int8(bucket.into()));
    }
    let Some((table, position)) = table.and_then(|table| Some((table.clone(), table.distribution_column()?)))
    else {
        return Err(SqlError::new(SqlState::INVALID_TABLE_DEFINITION, "relation is not distributed"));
    };
    let text = text_of(&args[1], types[1], &context.text).unwrap_or_default();
    let value = parse_text(&text, table.columns[position].ty.unmodified(), &context.text)?;
    Ok(Datum::Int8(bucket_of_value(&table, position, &value).into()))
}
