//! What is known to mean the same by any catalog and for any role: constants, the clock, the session's own state.
//!
//! A statement that reads no table hears of no other node's changes, and so asks the leaseholder first. Only what is plain
//! need not, and so is answered also by a node that is cut off: health checks, and what pools say. It goes by the text, as a
//! plan does not show all that was looked up for it. What is not named here is not plain, which costs a request and no more.

use crate::ast::{Distinct, Expr, ExprKind, FunctionCall, Literal, QueryBody, SelectItem, Statement};
use crate::func::{lookup_function, reads_clock};
use crate::settings::Settings;
use crate::types::{TypeKind, type_by_name};

/// Whether a statement is a SELECT of plain expressions, from nothing.
pub(super) fn is_plain_query(statement: &Statement) -> bool {
    let Statement::Query(query) = statement else { return false };
    let QueryBody::Select(select) = &query.body else { return false };
    let clauses = [&select.filter, &select.having, &query.limit, &query.offset];
    select.from.is_empty()
        && select.group_by.is_empty()
        && select.windows.is_empty()
        && matches!(select.distinct, Distinct::All)
        && query.with.is_empty()
        && query.order_by.is_empty()
        && clauses.into_iter().flatten().all(is_plain)
        && select.items.iter().all(|item| matches!(item, SelectItem::Expr { expr, .. } if is_plain(expr)))
}

/// Whether an expression is plain, if the types of its parameters are.
pub fn is_plain(expr: &Expr) -> bool {
    match &expr.kind {
        ExprKind::Literal(_) | ExprKind::Param(_) => true,
        ExprKind::Array(items) => items.iter().all(is_plain),
        // What has a type already may be converted by a user's cast.
        ExprKind::Cast { operand, ty } => {
            matches!(operand.kind, ExprKind::Literal(Literal::String(_) | Literal::Null) | ExprKind::Param(_))
                && is_built_in(ty.schema.as_deref())
                && type_by_name(&ty.name).is_some_and(is_plain_type)
        }
        ExprKind::Function(call) => is_plain_function(call) && call.exprs().all(is_plain),
        _ => is_arithmetic(expr),
    }
}

/// Whether values of a type are read and shown without the catalog.
pub fn is_plain_type(kind: TypeKind) -> bool {
    let kind = kind.element().unwrap_or(kind);
    TypeKind::from_oid(kind.oid()).is_some() && !kind.names_objects() && kind != TypeKind::Aclitem
}

fn is_built_in(schema: Option<&str>) -> bool {
    schema.is_none_or(|schema| schema == "pg_catalog")
}

/// `1 + 1`: no user's operator fits better than the built-in one.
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

fn is_plain_function(call: &FunctionCall) -> bool {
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
