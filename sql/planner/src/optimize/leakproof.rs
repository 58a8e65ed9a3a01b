//! Decides whether a predicate is leakproof (PostgreSQL's LEAKPROOF): it reveals nothing about a
//! row except through its result.
//!
//! Other predicates could disclose values through an error or a message. They may therefore be
//! evaluated only on rows that have passed row security policies and security barrier views.

use cairn_sql_expr::Scalar;
use cairn_sql_types::TypeKind;

use super::access::index_conditions::comparison_column;

/// Returns true if a predicate may be pushed below a [`crate::plan::logical::Op::Barrier`].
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
            _ => function.comparison().is_some() || matches!(function.name, "lower" | "upper"),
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
