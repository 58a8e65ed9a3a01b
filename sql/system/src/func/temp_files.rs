//! `pg_ls_tmpdir`: the temporary files of this node. Their modification time is NULL.

use cairn_sql_catalog::oids;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_expr::EvalContext;
use cairn_sql_expr::func::TableFunction;
use cairn_sql_expr::func::args::oid;
use cairn_sql_expr::func::table::Rows;
use cairn_sql_types::{Datum, Oid, Result, SqlError, SqlState, TypeKind};

use super::catalog::catalog_source;
use crate::cell::DEFAULT_TABLESPACE;

/// OID of `pg_global`.
const GLOBAL_TABLESPACE: Oid = 1664;

const COLUMNS: &[(&str, TypeKind)] =
    &[("name", TypeKind::Text), ("size", TypeKind::Int8), ("modification", TypeKind::TimestampTz)];

pub(super) static SETS: &[TableFunction] = &[
    TableFunction::new("pg_ls_tmpdir", &[], COLUMNS, |c, _| list(c, DEFAULT_TABLESPACE)),
    TableFunction::new("pg_ls_tmpdir", &[TypeKind::Oid], COLUMNS, |c, a| list(c, oid(&a[0]))),
];

fn list(context: &EvalContext, tablespace: Oid) -> Result<Rows> {
    let source = catalog_source(context)?;
    if !source.is_superuser() && !source.has_privs_of_role(oids::MONITOR) {
        return Err(permission_denied("permission denied for function pg_ls_tmpdir"));
    }
    if ![DEFAULT_TABLESPACE, GLOBAL_TABLESPACE].contains(&tablespace) {
        let message = format!("tablespace with OID {tablespace} does not exist");
        return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message));
    }
    let files = source.temp_files()?.into_iter();
    Ok(Box::new(files.map(|(name, size)| Ok(vec![Datum::text(name), Datum::Int8(size as i64), Datum::Null]))))
}
