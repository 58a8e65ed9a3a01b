//! Functions on tablespaces and regions.

use cairn_sql_catalog::descriptor::tablespace::PG_GLOBAL;
use cairn_sql_expr::EvalContext;
use cairn_sql_expr::func::{Body, Builtin};
use cairn_sql_types::builtin::Text;
use cairn_sql_types::{Datum, Result};

use super::catalog::catalog_source;

pub(super) static REGION: &[Builtin] = &[Builtin::new(
    "cairn_region",
    &[],
    Text,
    Body::Context(|c, _| Ok(c.session.region()?.map_or(Datum::Null, Datum::text))),
)
.stable()];

/// Resolves an argument that is the OID or the name of a tablespace.
pub(super) fn resolve_tablespace(c: &EvalContext, object: &Datum) -> Result<u32> {
    match (object, object.as_str().unwrap_or_default()) {
        (Datum::Oid(id), _) => Ok(*id),
        (_, "pg_global") => Ok(PG_GLOBAL),
        (_, name) => Ok(catalog_source(c)?.objects().tablespace_named(name)?.id),
    }
}

/// `pg_tablespace_size`. Returns NULL if no tablespace has this OID.
pub(super) fn tablespace_size(c: &EvalContext, object: &Datum) -> Result<Datum> {
    let (id, source) = (resolve_tablespace(c, object)?, catalog_source(c)?);
    let Some(tablespace) = source.objects().tablespaces().find(|found| found.id == id) else {
        return Ok(if id == PG_GLOBAL { Datum::Int8(0) } else { Datum::Null });
    };
    let tables: Vec<_> =
        source.databases().iter().flat_map(|database| source.relations_in(database.id)).collect();
    let indexes = tables
        .iter()
        .filter(|table| table.tablespace == tablespace.number)
        .flat_map(|table| table.index_storage());
    Ok(Datum::Int8(indexes.map(|index| source.index_size(index).unwrap_or(0) as i64).sum()))
}
