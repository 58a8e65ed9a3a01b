//! Operations over integers, row by row, without a datum for each of their parts: what loops in PL/pgSQL consist of.
//!
//! Only numbers go from part to part, which stay in registers. Where an operand is NULL, or a result does not fit, there is
//! none: nothing has happened then, and the functions themselves say what is the matter.

use super::program::{Call, Node};
use crate::func::{Builtin, Comparison, Kernel};
use crate::types::{Datum, TypeKind};

/// What is done with two integers.
#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    Add,
    Sub,
    Mul,
    Div,
    Rem,
    Compare(Comparison),
}

impl Operation {
    /// What a builtin does, if that is all.
    pub fn of(function: &Builtin) -> Option<Operation> {
        let is_integer = |kind: &TypeKind| matches!(*kind, TypeKind::Int2 | TypeKind::Int4 | TypeKind::Int8);
        if function.args.len() != 2 || !function.args.iter().all(is_integer) {
            return None;
        }
        match function.kernel {
            Kernel::Compare(comparison) => Some(Operation::Compare(comparison)),
            Kernel::Add => Some(Operation::Add),
            Kernel::Sub => Some(Operation::Sub),
            Kernel::Mul => Some(Operation::Mul),
            Kernel::Rem => Some(Operation::Rem),
            _ if function.symbol == "/" => Some(Operation::Div),
            _ => None,
        }
    }
}

/// Whether a node can be an operand: getting its value does nothing else, and takes next to no time.
pub(super) fn is_operand(node: &Node) -> bool {
    match node {
        Node::Const(..) | Node::Param(..) | Node::Column(..) => true,
        Node::Call(call) => call.integers.is_some(),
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

/// What an operation comes to, a comparison to 1 or 0.
fn compute(call: &Call, params: &[Datum], row: &[Datum]) -> Option<i64> {
    let (Some(operation), [left, right]) = (call.integers, call.args.as_slice()) else { return None };
    let (left, right) = (operand(left, params, row)?, operand(right, params, row)?);
    let value = match operation {
        Operation::Add => left.checked_add(right)?,
        Operation::Sub => left.checked_sub(right)?,
        Operation::Mul => left.checked_mul(right)?,
        Operation::Div => left.checked_div(right)?,
        Operation::Rem => left.checked_rem(right)?,
        Operation::Compare(comparison) => return Some(comparison.holds(left.cmp(&right)).into()),
    };
    let fits = match call.kind {
        TypeKind::Int2 => i16::try_from(value).is_ok(),
        TypeKind::Int4 => i32::try_from(value).is_ok(),
        _ => true,
    };
    fits.then_some(value)
}

/// A number as a value of its type, in which it fits.
#[inline(always)]
fn datum(value: i64, kind: TypeKind) -> Datum {
    match kind {
        TypeKind::Bool => Datum::Bool(value != 0),
        TypeKind::Int2 => Datum::Int2(value as i16),
        TypeKind::Int4 => Datum::Int4(value as i32),
        _ => Datum::Int8(value),
    }
}

/// The value of a call; `None`: it is no operation over integers, or the function has to be asked.
#[inline(always)]
pub(super) fn value(call: &Call, params: &[Datum], row: &[Datum]) -> Option<Datum> {
    call.integers?;
    Some(datum(compute(call, params, row)?, call.kind))
}

/// Whether a condition is true; `None`: likewise.
#[inline(always)]
pub(super) fn holds(call: &Call, params: &[Datum], row: &[Datum]) -> Option<bool> {
    call.integers?;
    Some(compute(call, params, row)? != 0)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Result;
    use crate::expr::{EvalContext, Program, Scalar};
    use crate::func::lookup_operator;

    proptest! {
        /// Whatever the operation says itself, errors too.
        #[test]
        fn answers_as_the_functions_do(
            symbol in prop::sample::select(vec!["+", "-", "*", "/", "%", "=", "<>", "<", "<=", ">", ">="]),
            choice in 0_usize..9,
            values in prop::array::uniform2(prop_oneof![Just(i64::MIN), Just(-1), Just(0), Just(i64::MAX), any::<i64>()]),
            null in 0_usize..12,
        ) {
            let mut found = lookup_operator(symbol).iter().filter(|function| Operation::of(function).is_some());
            let count = found.clone().count();
            let function = *found.nth(choice % count).expect("integers have it");
            // The same bits at each width: its ends are met in all of them.
            let narrow = |value: i64, kind| match kind {
                TypeKind::Int2 => datum(value >> 48, kind),
                TypeKind::Int4 => datum(value >> 32, kind),
                _ => datum(value, kind),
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
            let shown = |value: Result<Datum>| value.map_or_else(|error| error.to_string(), |value| format!("{value:?}"));
            let types = [function.args[0].into(), function.args[1].into(), ty];
            prop_assert_eq!(shown(program.eval_row(&context, &args)), shown(function.call(&context, &types, &args)));
        }
    }
}
