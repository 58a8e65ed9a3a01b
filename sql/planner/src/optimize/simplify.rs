//! Rule: conditions as indexes answer them, without negations and tests around what may as well stand by itself.

use super::access::conjuncts;
use crate::expr::Scalar;
use crate::types::Datum;

/// Conditions that all hold, each by itself.
pub fn conditions(all: Vec<Scalar>) -> impl Iterator<Item = Scalar> {
    conjuncts(all.into_iter().map(condition).collect()).into_iter()
}

/// A condition that is true for the same rows. For others it may be NULL where it was false.
fn condition(scalar: Scalar) -> Scalar {
    match scalar {
        Scalar::And(items) => Scalar::And(items.into_iter().map(condition).collect()),
        Scalar::Or(items) => Scalar::Or(items.into_iter().map(condition).collect()),
        Scalar::Not(inner) => negated(*inner),
        Scalar::Coalesce { args, ty } => match <[Scalar; 2]>::try_from(args) {
            // IS TRUE, IS FALSE
            Ok([test, Scalar::Const { value: Datum::Bool(false), .. }]) => condition(test),
            Ok(args) => Scalar::Coalesce { args: args.into(), ty },
            Err(args) => Scalar::Coalesce { args, ty },
        },
        other => other,
    }
}

/// The negation of an expression; NULL stays NULL.
fn negated(scalar: Scalar) -> Scalar {
    match scalar {
        Scalar::And(items) => Scalar::Or(items.into_iter().map(negated).collect()),
        Scalar::Or(items) => Scalar::And(items.into_iter().map(negated).collect()),
        Scalar::Not(inner) => *inner,
        Scalar::Call { function, args, ty, position } => match function.negator() {
            Some(function) => Scalar::Call { function, args, ty, position },
            None => Scalar::Not(Box::new(Scalar::Call { function, args, ty, position })),
        },
        other => Scalar::Not(Box::new(other)),
    }
}
