//! Recognizes statements that mean the same under any catalog and for any role: those that use only
//! constants, the clock and session state.
//!
//! A statement that reads no table would not notice catalog changes made on other nodes, so it
//! normally contacts the leaseholder first. A catalog-independent statement skips that step and
//! therefore also works on a partitioned-off node. This matters for health checks and for the
//! statements that connection pools send.
//!
//! The test uses the syntax tree, because a plan does not show everything that was looked up for
//! it. It is conservative: anything not listed here counts as dependent, which only costs one
//! request.

use cairn_sql_catalog::settings::Settings;
use cairn_sql_expr::func::{lookup_function, reads_clock};
use cairn_sql_parser::ast::{
    Distinct, Expr, ExprKind, FunctionCall, Literal, QueryBody, SelectItem, Statement,
};
use cairn_sql_types::{TypeKind, type_by_name};

/// Returns true for a SELECT without FROM whose expressions are all catalog-independent.
pub(super) fn is_independent_query(statement: &Statement) -> bool {
    let Statement::Query(query) = statement else { return false };
    let QueryBody::Select(select) = &query.body else { return false };
    let clauses = [&select.filter, &select.having, &query.limit, &query.offset];
    select.from.is_empty()
        && select.group_by.is_empty()
        && select.windows.is_empty()
        && matches!(select.distinct, Distinct::All)
        && query.with.is_empty()
        && query.order_by.is_empty()
        && clauses.into_iter().flatten().all(is_independent_expr)
        && select
            .items
            .iter()
            .all(|item| matches!(item, SelectItem::Expr { expr, .. } if is_independent_expr(expr)))
}

/// Returns true if an expression is catalog-independent, provided that its parameter types are.
pub fn is_independent_expr(expr: &Expr) -> bool {
    match &expr.kind {
        ExprKind::Literal(_) | ExprKind::Param(_) => true,
        ExprKind::Array(items) => items.iter().all(is_independent_expr),
        // A value that already has a type could be converted by a user-defined cast.
        ExprKind::Cast { operand, ty } => {
            matches!(operand.kind, ExprKind::Literal(Literal::String(_) | Literal::Null) | ExprKind::Param(_))
                && is_built_in(ty.schema.as_deref())
                && type_by_name(&ty.name)
                    .is_some_and(|kind| is_independent_type(kind) && !kind.is_extension())
        }
        ExprKind::Function(call) => is_independent_function(call) && call.exprs().all(is_independent_expr),
        _ => is_arithmetic(expr),
    }
}

/// Returns true if values of a type can be parsed and formatted without the catalog.
pub fn is_independent_type(kind: TypeKind) -> bool {
    let kind = kind.element().unwrap_or(kind);
    TypeKind::from_oid(kind.oid()).is_some() && !names_objects(kind)
}

/// Returns true if the text of a value, or of its elements, has the names of objects or roles.
pub fn names_objects(kind: TypeKind) -> bool {
    let kind = kind.element().unwrap_or(kind);
    kind.is_oid_alias() || kind == TypeKind::Aclitem
}

fn is_built_in(schema: Option<&str>) -> bool {
    schema.is_none_or(|schema| schema == "pg_catalog")
}

/// Returns true for `int4` arithmetic such as `1 + 1`, where no user-defined operator can be a
/// better match than the built-in one.
fn is_arithmetic(expr: &Expr) -> bool {
    match &expr.kind {
        ExprKind::Literal(Literal::Integer(digits)) => digits.parse::<i32>().is_ok(),
        ExprKind::Chain { first, rest } => {
            is_arithmetic(first)
                && rest.iter().all(|link| {
                    is_built_in(link.operator.schema.as_deref())
                        && matches!(link.operator.symbol.as_str(), "+" | "-" | "*" | "/")
                        && is_arithmetic(&link.operand)
                })
        }
        _ => false,
    }
}

fn is_independent_function(call: &FunctionCall) -> bool {
    if !is_built_in(call.name.schema.as_deref()) {
        return false;
    }
    match call.name.name.as_str() {
        "current_database"
        | "current_setting"
        | "pg_backend_pid"
        | "pg_is_in_recovery"
        | "pg_notify"
        | "pg_postmaster_start_time"
        | "pg_sleep"
        | "version" => true,
        "set_config" => match call.args.first().map(|name| &name.kind) {
            Some(ExprKind::Literal(Literal::String(name))) => Settings::is_ordinary(name),
            _ => false,
        },
        name => {
            name.starts_with("pg_advisory_")
                || name.starts_with("pg_try_advisory_")
                || lookup_function(name).iter().copied().any(reads_clock)
        }
    }
}
