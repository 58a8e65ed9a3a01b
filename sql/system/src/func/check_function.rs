//! `cairn_check_function`: reports the parts of a routine's body that fail or cannot be checked.

use cairn_sql_catalog::role::permission_denied;
use cairn_sql_expr::EvalContext;
use cairn_sql_expr::func::TableFunction;
use cairn_sql_expr::func::args::oid;
use cairn_sql_expr::func::table::Rows;
use cairn_sql_planner::bind::Binder;
use cairn_sql_planner::plan::PlanSettings;
use cairn_sql_planner::plpgsql::check_routine;
use cairn_sql_types::builtin::{Regprocedure, Text};
use cairn_sql_types::{Datum, Result, SqlError, SqlState};

use super::catalog::catalog_source;

pub(super) static SETS: &[TableFunction] = &[TableFunction::new(
    "cairn_check_function",
    &[Regprocedure],
    &[("level", Text), ("sqlstate", Text), ("message", Text), ("query", Text)],
    check,
)];

fn check(context: &EvalContext, args: &[Datum]) -> Result<Rows> {
    let (source, id) = (catalog_source(context)?, oid(&args[0]));
    let missing =
        || SqlError::new(SqlState::UNDEFINED_FUNCTION, format!("OID {id} is not a SQL or PL/pgSQL routine"));
    let view = source.reader().ok_or_else(missing)?;
    let desc =
        view.catalog.routine(id).filter(|desc| desc.definition.aggregate.is_none()).ok_or_else(missing)?;
    // Names are resolved with the privileges of the owner.
    if !source.is_superuser() && !source.has_privs_of_role(desc.owner) {
        return Err(permission_denied(format!("must be owner of function {}", desc.name)));
    }
    let settings = PlanSettings { text: context.text.clone(), role: desc.owner, ..PlanSettings::default() };
    let findings = check_routine(&Binder::new(&view, &settings, &[]), desc)?;
    Ok(Box::new(findings.into_iter().map(|finding| {
        Ok(vec![
            Datum::text(if finding.is_error { "error" } else { "unchecked" }),
            finding.state.map_or(Datum::Null, |state| Datum::text(state.as_str())),
            Datum::text(finding.message),
            finding.query.map_or(Datum::Null, Datum::text),
        ])
    })))
}
