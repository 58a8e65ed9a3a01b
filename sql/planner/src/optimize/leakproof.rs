//! Which conditions tell nothing of the rows that they are asked about, but whether these are wanted.
//!
//! Others may be asked only of rows that somebody may see: by an error or a message they would tell of what is in the others
//! (PostgreSQL's LEAKPROOF).

use super::conditions::compared;
use crate::expr::Scalar;
use crate::types::TypeKind;

/// Whether a condition may be looked at below a [`crate::plan::logical::Op::Barrier`].
pub fn is_leakproof(predicate: &Scalar) -> bool {
    !predicate.is_volatile() && tells_nothing(predicate)
}

fn tells_nothing(scalar: &Scalar) -> bool {
    if scalar.is_row_independent() {
        return true;
    }
    let all = |items: &[Scalar]| items.iter().all(tells_nothing);
    match scalar {
        Scalar::Column { .. } => true,
        Scalar::And(items) | Scalar::Or(items) => all(items),
        Scalar::Not(inner) | Scalar::IsNull(inner) => tells_nothing(inner),
        Scalar::InList { left, items, .. } => tells_nothing(left) && all(items),
        Scalar::AnyArray { left, operator, array, .. } => {
            operator.comparison().is_some() && tells_nothing(left) && tells_nothing(array)
        }
        Scalar::Call { function, args, .. } if function.comparison().is_some() => all(args),
        // A moment may be too far away for the other type.
        _ => compared(scalar)
            .is_some_and(|column| !matches!(column.ty().kind, TypeKind::Date | TypeKind::Timestamp)),
    }
}
