//! Internal functions that check a value against the constraints of a domain (PostgreSQL's
//! `CoerceToDomain`).

use cairn_sql_types::builtin::{Any, AnyElement, Oid};
use cairn_sql_types::text::split_name;
use cairn_sql_types::{Datum, Result, SqlError, SqlState, TextContext};

use super::args::{oid, text};
use super::{Body, Builtin};
use crate::EvalContext;

/// Returns its first argument if it satisfies the constraints of a domain.
///
/// The arguments are the value, the domain's OID, and a pair for each constraint: the result of
/// evaluating it, and its name (NULL for `NOT NULL`). The binder inserts this call for casts and
/// for assignments to columns.
pub static DOMAIN_CHECK: Builtin =
    Builtin::new("belongs", &[AnyElement, Oid, Any], AnyElement, Body::Context(check))
        .non_strict()
        .variadic();

fn check(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    for constraint in args[2..].chunks_exact(2) {
        if matches!(constraint[0], Datum::Bool(false)) {
            return Err(violation(&c.text, oid(&args[1]), &constraint[1]));
        }
    }
    Ok(args[0].clone())
}

#[cold]
fn violation(context: &TextContext, domain: u32, constraint: &Datum) -> SqlError {
    let name = context.names.as_ref().and_then(|names| names.type_name(domain)).unwrap_or_default();
    let mut error = if constraint.is_null() {
        SqlError::new(SqlState::NOT_NULL_VIOLATION, format!("domain {name} does not allow null values"))
    } else {
        let constraint = text(constraint);
        let message = format!("value for domain {name} violates check constraint \"{constraint}\"");
        let mut error = SqlError::new(SqlState(*b"23514"), message);
        error.fields_mut().constraint = Some(constraint.to_owned());
        error
    };
    error.fields_mut().schema = context.names.as_ref().and_then(|names| names.type_schema(domain));
    error.fields_mut().datatype = split_name(&name).and_then(|mut parts| parts.pop());
    error
}
