//! Fast path for row-at-a-time integer arithmetic and comparisons, which dominate PL/pgSQL loops.
//!
//! Intermediate results are plain `i64` values instead of datums. If an operand is NULL, or on
//! overflow or division by zero, the fast path returns `None`. It has no side effects, so the
//! caller then falls back to the builtin, which returns NULL or raises the error.

use cairn_sql_types::{Datum, TypeKind};

use crate::func::{Builtin, Comparison, Kernel};
use crate::program::{Call, Node};

/// A binary integer operation.
#[derive(Clone, Copy, Debug)]
pub(crate) enum IntegerOp {
    Add,
    Sub,
    Mul,
    Div,
    Rem,
    Compare(Comparison),
}

impl IntegerOp {
    /// Returns the operation that `function` performs, if the fast path supports it.
    pub fn from_builtin(function: &Builtin) -> Option<IntegerOp> {
        let is_integer = |kind: &TypeKind| matches!(*kind, TypeKind::Int2 | TypeKind::Int4 | TypeKind::Int8);
        if function.args.len() != 2 || !function.args.iter().all(is_integer) {
            return None;
        }
        match function.kernel {
            Kernel::Compare(comparison) => Some(IntegerOp::Compare(comparison)),
            Kernel::Add => Some(IntegerOp::Add),
            Kernel::Sub => Some(IntegerOp::Sub),
            Kernel::Mul => Some(IntegerOp::Mul),
            Kernel::Rem => Some(IntegerOp::Rem),
            Kernel::Div => Some(IntegerOp::Div),
            _ => None,
        }
    }
}

/// Returns whether a node can be an operand: it must be cheap to evaluate and free of side effects.
pub(crate) fn is_operand(node: &Node) -> bool {
    match node {
        Node::Const(..) | Node::Param(..) | Node::Column(..) => true,
        Node::Call(call) => call.integer_op.is_some(),
        _ => false,
    }
}

#[inline(always)]
fn operand(node: &Node, params: &[Datum], row: &[Datum]) -> Option<i64> {
    match node {
        Node::Const(value, _) => value.as_i64(),
        Node::Param(index, _) => params.get(*index)?.as_i64(),
        Node::Column(index, _) => row[*index].as_i64(),
        Node::Call(call) => compute(call, params, row),
        _ => None,
    }
}

/// Computes an operation. A comparison yields 1 or 0.
fn compute(call: &Call, params: &[Datum], row: &[Datum]) -> Option<i64> {
    let (Some(operation), [left, right]) = (call.integer_op, call.args.as_slice()) else { return None };
    let (left, right) = (operand(left, params, row)?, operand(right, params, row)?);
    let value = match operation {
        IntegerOp::Add => left.checked_add(right)?,
        IntegerOp::Sub => left.checked_sub(right)?,
        IntegerOp::Mul => left.checked_mul(right)?,
        IntegerOp::Div => left.checked_div(right)?,
        IntegerOp::Rem => left.checked_rem(right)?,
        IntegerOp::Compare(comparison) => return Some(comparison.holds(left.cmp(&right)).into()),
    };
    let fits = match call.kind {
        TypeKind::Int2 => i16::try_from(value).is_ok(),
        TypeKind::Int4 => i32::try_from(value).is_ok(),
        _ => true,
    };
    fits.then_some(value)
}

/// Wraps a value in a datum of type `kind`. The value must fit.
#[inline(always)]
fn to_datum(value: i64, kind: TypeKind) -> Datum {
    match kind {
        TypeKind::Bool => Datum::Bool(value != 0),
        TypeKind::Int2 => Datum::Int2(value as i16),
        TypeKind::Int4 => Datum::Int4(value as i32),
        _ => Datum::Int8(value),
    }
}

/// Evaluates a call. Returns `None` if the caller must fall back to the builtin.
#[inline(always)]
pub(crate) fn try_eval(call: &Call, params: &[Datum], row: &[Datum]) -> Option<Datum> {
    call.integer_op?;
    Some(to_datum(compute(call, params, row)?, call.kind))
}

/// Evaluates a comparison. Returns `None` if the caller must fall back to the builtin.
#[inline(always)]
pub(crate) fn try_is_true(call: &Call, params: &[Datum], row: &[Datum]) -> Option<bool> {
    call.integer_op?;
    Some(compute(call, params, row)? != 0)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::func::{lookup_operator, register};
    use crate::{EvalContext, Program, Scalar};
    use cairn_sql_types::Result;

    proptest! {
        /// The fast path must give the same results and errors as the builtins.
        #[test]
        fn answers_as_the_functions_do(
            symbol in prop::sample::select(vec!["+", "-", "*", "/", "%", "=", "<>", "<", "<=", ">", ">="]),
            choice in 0_usize..9,
            values in prop::array::uniform2(prop_oneof![Just(i64::MIN), Just(-1), Just(0), Just(i64::MAX), any::<i64>()]),
            null in 0_usize..12,
        ) {
            register(&[]);
            let mut found = lookup_operator(symbol).iter().filter(|function| IntegerOp::from_builtin(function).is_some());
            let count = found.clone().count();
            let function = *found.nth(choice % count).expect("the operator exists for integers");
            // Take the upper bits, so that each width gets its own minimum and maximum.
            let narrow = |value: i64, kind| match kind {
                TypeKind::Int2 => to_datum(value >> 48, kind),
                TypeKind::Int4 => to_datum(value >> 32, kind),
                _ => to_datum(value, kind),
            };
            let mut args: Vec<Datum> =
                values.iter().zip(function.args).map(|(value, kind)| narrow(*value, *kind)).collect();
            if let Some(arg) = args.get_mut(null) {
                *arg = Datum::Null;
            }
            let columns = function.args.iter().enumerate();
            let columns = columns.map(|(index, kind)| Scalar::Column { index, ty: (*kind).into() });
            let ty = function.result.into();
            let call = Scalar::Call { function, args: columns.collect(), ty, position: usize::MAX };
            let (context, program) = (EvalContext::constant(), Program::compile(&call).expect("compiles"));
            let describe = |value: Result<Datum>| value.map_or_else(|error| error.to_string(), |value| format!("{value:?}"));
            let types = [function.args[0].into(), function.args[1].into(), ty];
            prop_assert_eq!(describe(program.eval_row(&context, &args)), describe(function.call(&context, &types, &args)));
        }
    }
}
