//! Decides whether a predicate is leakproof (PostgreSQL's LEAKPROOF): it reveals nothing about a
//! row except through its result.
//!
//! Other predicates could disclose values through an error or a message. They may therefore be
//! evaluated only on rows that have passed row security policies and security barrier views.

use cairn_sql_catalog::ctid::CtidExpr;
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{CastMethod, cast};
use cairn_sql_types::{Repr, TypeKind};

use super::access::index_conditions::comparison_column;
use super::columns::IdPlan;
use crate::plan::logical::{Op, Plan};

/// Returns true if a predicate may be pushed into `input`, the plan below an [`Op::Barrier`].
///
/// An operand that reads no column can still leak: `secret > 5 AND x = 1 / $1` fails only if some
/// row passes the first test. Such an operand may enter only a plain scan, which evaluates it
/// either before it reads any row or after the barrier's own predicates. That does not hold inside
/// an OR, because an index union evaluates the branches first.
pub fn may_cross_barrier(predicate: &Scalar, input: &IdPlan) -> bool {
    is_leakproof(predicate) && (cannot_fail(predicate) || evaluates_operands_first(predicate, input))
}

/// Returns true if a predicate that is pushed into `input` has its row-independent operands
/// evaluated without regard to hidden rows.
pub fn evaluates_operands_first<C>(predicate: &Scalar, input: &Plan<C>) -> bool {
    !predicate.any(&mut |part| matches!(part, Scalar::And(_) | Scalar::Or(_))) && is_filtered_scan(input)
}

fn is_filtered_scan<C>(mut plan: &Plan<C>) -> bool {
    while let Op::Project { input, .. } = &plan.op {
        plan = input;
    }
    while let Op::Filter { input, .. } = &plan.op {
        plan = input;
    }
    matches!(plan.op, Op::Scan { .. } | Op::TreeScan { .. })
}

/// Returns true if an expression is known to raise no error for any column or parameter values.
pub fn cannot_fail(scalar: &Scalar) -> bool {
    let scalar = scalar.uncollated();
    let is_safe_operator = match scalar {
        Scalar::Call { function, .. } => {
            function.comparison().is_some() || function.is_infallible || is_widening_cast(scalar)
        }
        Scalar::AnyArray { operator, .. } => operator.comparison().is_some(),
        // Nested arrays must have matching dimensions.
        Scalar::Array { items, .. } => items.iter().all(|item| item.ty().kind.element().is_none()),
        Scalar::Routine { .. } | Scalar::Subquery { .. } => false,
        _ => true,
    };
    // Comparing records fails for fields that have no ordering or differ in type.
    let kind = scalar.ty().kind;
    is_safe_operator
        && kind.element().unwrap_or(kind).repr() != Repr::Record
        && scalar.children().into_iter().all(cannot_fail)
}

fn is_widening_cast(scalar: &Scalar) -> bool {
    let Scalar::Call { function, args, ty, .. } = scalar else { return false };
    let [operand] = args.as_slice() else { return false };
    let from = operand.ty().kind;
    let Some(CastMethod::Call(method)) = cast(from, ty.kind).map(|cast| cast.method) else { return false };
    let widens = match from {
        TypeKind::Int2 if ty.kind == TypeKind::Int4 => true,
        TypeKind::Int2 | TypeKind::Int4 | TypeKind::Int8 => {
            matches!(ty.kind, TypeKind::Int8 | TypeKind::Float8 | TypeKind::Numeric)
        }
        TypeKind::Float4 => ty.kind == TypeKind::Float8,
        TypeKind::Bpchar | TypeKind::Name => ty.kind == TypeKind::Text,
        _ => false,
    };
    widens && std::ptr::eq(method, *function)
}

/// Returns true if a predicate is not volatile and passes column values only to leakproof
/// functions. Its operands that read no column may still fail.
pub fn is_leakproof(predicate: &Scalar) -> bool {
    !predicate.is_volatile() && cannot_leak(predicate)
}

fn cannot_leak(scalar: &Scalar) -> bool {
    let scalar = scalar.uncollated();
    if scalar.is_row_independent() {
        return true;
    }
    let all = |items: &[Scalar]| items.iter().all(cannot_leak);
    match scalar {
        Scalar::Column { .. } => true,
        Scalar::And(items) | Scalar::Or(items) => all(items),
        Scalar::Not(inner) | Scalar::IsNull(inner) => cannot_leak(inner),
        Scalar::InList { left, items, .. } => cannot_leak(left) && all(items),
        Scalar::AnyArray { left, operator, array, .. } => {
            operator.comparison().is_some() && cannot_leak(left) && cannot_leak(array)
        }
        Scalar::Call { function, args, .. } if function.comparison().is_some() => all(args),
        Scalar::Call { args, .. } if CtidExpr::of(scalar).is_some() => all(args),
        _ => comparison_column(scalar).is_some_and(|column| {
            // These casts can fail with an out-of-range error.
            !matches!(
                (column.ty().kind, scalar.ty().kind),
                (TypeKind::Date | TypeKind::Timestamp, _)
                    | (_, TypeKind::Int2)
                    | (TypeKind::Int8, TypeKind::Int4)
            )
        }),
    }
}

/// Returns true if an expression may be evaluated on rows that the query as written would not
/// evaluate it on: it has no side effects, and fails at most for values at the limits of a type.
/// This is not sufficient to cross a security barrier.
pub fn is_safe_to_speculate(scalar: &Scalar) -> bool {
    let scalar = scalar.uncollated();
    let is_safe_operator = match scalar {
        Scalar::Call { function, args, ty, .. } => match (function.symbol, args.as_slice()) {
            ("+" | "-" | "*", _) => ty.kind == TypeKind::Numeric,
            ("~~" | "~~*" | "!~~" | "!~~*", [_, pattern]) => pattern.is_row_independent(),
            (_, [operand]) if operand.ty().kind == TypeKind::Date => comparison_column(scalar).is_some(),
            _ => function.comparison().is_some() || function.is_infallible,
        },
        Scalar::AnyArray { .. } | Scalar::Array { .. } | Scalar::Routine { .. } | Scalar::Subquery { .. } => {
            false
        }
        Scalar::Let { .. } => return scalar.inline_let().is_some_and(|body| is_safe_to_speculate(&body)),
        _ => true,
    };
    match is_safe_operator {
        true => scalar.children().into_iter().all(is_safe_to_speculate),
        false => is_leakproof(scalar),
    }
}
