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
        // A cast from `date` or `timestamp` can fail with an out-of-range error.
        _ => comparison_column(scalar)
            .is_some_and(|column| !matches!(column.ty().kind, TypeKind::Date | TypeKind::Timestamp)),
    }
}
