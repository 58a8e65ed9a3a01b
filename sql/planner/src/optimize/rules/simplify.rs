//! Normalizes predicates so that they can be matched to indexes: pushes NOT inward, and removes IS
//! TRUE and IS FALSE wrappers.

use cairn_sql_expr::Scalar;
use cairn_sql_types::Datum;

use crate::optimize::access::conjuncts;

/// Normalizes predicates and splits them into conjuncts.
pub fn normalize_conjuncts(all: Vec<Scalar>) -> impl Iterator<Item = Scalar> {
    conjuncts(all.into_iter().map(normalize).collect()).into_iter()
}

/// Returns a predicate that is true for the same rows. For other rows it may be NULL where the
/// original was false.
fn normalize(scalar: Scalar) -> Scalar {
    match scalar {
        Scalar::And(items) => Scalar::And(items.into_iter().map(normalize).collect()),
        Scalar::Or(items) => Scalar::Or(items.into_iter().map(normalize).collect()),
        Scalar::Not(inner) => negate(*inner),
        Scalar::Coalesce { args, ty } => match <[Scalar; 2]>::try_from(args) {
            // IS TRUE, IS FALSE
            Ok([test, Scalar::Const { value: Datum::Bool(false), .. }]) => normalize(test),
            Ok(args) => Scalar::Coalesce { args: args.into(), ty },
            Err(args) => Scalar::Coalesce { args, ty },
        },
        other => other,
    }
}

/// Returns the negation of an expression under three-valued logic.
fn negate(scalar: Scalar) -> Scalar {
    match scalar {
        Scalar::And(items) => Scalar::Or(items.into_iter().map(negate).collect()),
        Scalar::Or(items) => Scalar::And(items.into_iter().map(negate).collect()),
        Scalar::Not(inner) => *inner,
        Scalar::Call { function, args, ty, position } => match function.negator() {
            Some(function) => Scalar::Call { function, args, ty, position },
            None => Scalar::Not(Box::new(Scalar::Call { function, args, ty, position })),
        },
        other => Scalar::Not(Box::new(other)),
    }
}
