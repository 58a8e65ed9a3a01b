//! Functions that find and inspect the server's log file. A node logs to standard error, like a
//! PostgreSQL server without a logging collector, so there is no such file.

use cairn_sql_catalog::oids;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_expr::EvalContext;
use cairn_sql_expr::func::{Body, Builtin};
use cairn_sql_types::builtin::{Bool, Record, Text};
use cairn_sql_types::{Datum, Result, SqlError, SqlState};

use super::catalog::catalog_source;

pub(super) static LISTS: &[&[Builtin]] = &[FUNCTIONS];

static FUNCTIONS: &[Builtin] = &[
    Builtin::new("pg_current_logfile", &[], Text, Body::Context(current_logfile)).volatile().non_strict(),
    Builtin::new("pg_current_logfile", &[Text], Text, Body::Context(current_logfile)).volatile().non_strict(),
    // These are strict in PostgreSQL, but it checks the privilege even if an argument is NULL.
    Builtin::new("pg_stat_file", &[Text], Record, Body::Context(stat_file)).volatile().non_strict(),
    Builtin::new("pg_stat_file", &[Text, Bool], Record, Body::Context(stat_file)).volatile().non_strict(),
];

fn current_logfile(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let source = catalog_source(context)?;
    if !source.is_superuser() && !source.has_privs_of_role(oids::MONITOR) {
        return Err(permission_denied("permission denied for function pg_current_logfile"));
    }
    match args.first().and_then(Datum::as_str) {
        None | Some("stderr" | "csvlog" | "jsonlog") => Ok(Datum::Null),
        Some(format) => Err(SqlError::new(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("log format \"{format}\" is not supported"),
        )
        .hint("The supported log formats are \"stderr\", \"csvlog\", and \"jsonlog\".")),
    }
}

/// Returns NULL for the NULL that `pg_current_logfile` returns. SQL has no access to any file.
fn stat_file(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    if !catalog_source(context)?.is_superuser() {
        return Err(permission_denied("permission denied for function pg_stat_file"));
    }
    if args.iter().any(Datum::is_null) {
        return Ok(Datum::Null);
    }
    Err(SqlError::unsupported("access to the server's files with pg_stat_file"))
}
