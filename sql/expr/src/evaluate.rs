//! The row-at-a-time interpreter for compiled expressions. Constants, parameters and columns are
//! borrowed instead of copied.

use std::borrow::Cow;
use std::sync::Arc;

use cairn_sql_types::{
    Array, Datum, Result, SqlError, SqlState, Type, TypeKind, compare, compare_in_query, interrupt,
    is_equal_in_query,
};
use smallvec::SmallVec;

use crate::context::EvalContext;
use crate::func::{Builtin, Kernel};
use crate::memo::EvalRequest;
use crate::program::{AnyArray, Call, Node};
use crate::vector::check_value;
use crate::{ResolvedRoutine, integer};

const TRUE: Datum = Datum::Bool(true);
const FALSE: Datum = Datum::Bool(false);

fn owned<'a>(value: Datum) -> Result<Cow<'a, Datum>> {
    Ok(Cow::Owned(value))
}

fn boolean<'a>(value: bool) -> Result<Cow<'a, Datum>> {
    owned(if value { TRUE } else { FALSE })
}

/// Converts a boolean datum to three-valued logic, with NULL as `None`.
pub fn truth(value: &Datum) -> Option<bool> {
    match value {
        Datum::Bool(v) => Some(*v),
        Datum::Null => None,
        other => unreachable!("a condition is boolean, not {other:?}"),
    }
}

pub(crate) fn param(context: &EvalContext, index: usize) -> Result<&Datum> {
    context.params.get(index).ok_or_else(|| {
        SqlError::new(SqlState::UNDEFINED_PARAMETER, format!("there is no parameter ${}", index + 1))
    })
}

pub(crate) fn outer(context: &EvalContext, slot: usize) -> &Datum {
    context.outer.get(slot).expect("Apply sets the slots of its subplan")
}

/// Evaluates a node. This function recurses, so cases that need much stack space are in separate
/// functions.
pub(crate) fn eval<'a>(node: &'a Node, context: &'a EvalContext, row: &'a [Datum]) -> Result<Cow<'a, Datum>> {
    match node {
        Node::Const(value, _) => Ok(Cow::Borrowed(value)),
        Node::Column(index, _) => Ok(Cow::Borrowed(&row[*index])),
        Node::Local(back, _) => Ok(Cow::Borrowed(&row[row.len() - back])),
        Node::Param(index, _) => param(context, *index).map(Cow::Borrowed),
        Node::Outer(slot, _) => Ok(Cow::Borrowed(outer(context, *slot))),
        Node::Call(call) => call_row(call, context, row),
        Node::And(items) => and_or(items, false, context, row),
        Node::Or(items) => and_or(items, true, context, row),
        Node::Not(a) => owned(truth_datum(truth(&*eval(a, context, row)?).map(|v| !v))),
        Node::IsNull(a) => boolean(eval(a, context, row)?.is_null()),
        Node::Case { whens, otherwise, .. } => case(whens, otherwise.as_deref(), context, row),
        Node::Coalesce { args, .. } => coalesce(args, context, row),
        Node::MinMax { greatest, args, kind } => min_max(*greatest, args, *kind, context, row),
        Node::InSet { left, items, has_null, kind } => {
            owned(in_set(&*eval(left, context, row)?, items, *has_null, *kind))
        }
        Node::AnyArray(any) => quantified(any, context, row),
        Node::Array { items, element } => array(items, *element, context, row),
        Node::Let { values, body } => eval_let(values, body, context, row),
        Node::MemoizedCall(call) => memoized_call(call, context, row),
        Node::Subquery { index, left, .. } => subquery(*index, left.as_deref(), context, row),
        Node::Routine(called, args) => routine(called, args, context, row),
    }
}

/// Calls a routine that does not suspend the evaluation.
pub(crate) fn call_isolated(
    called: &ResolvedRoutine,
    args: Vec<Datum>,
    context: &EvalContext,
) -> Result<Datum> {
    let no_session = || SqlError::unsupported("calling a user-defined function in this context");
    context.text.names.as_ref().ok_or_else(no_session)?.call_isolated(
        called,
        args,
        context.transaction_time(),
    )
}

fn case<'a>(
    whens: &'a [(Node, Node)],
    otherwise: Option<&'a Node>,
    context: &'a EvalContext,
    row: &'a [Datum],
) -> Result<Cow<'a, Datum>> {
    for (condition, result) in whens {
        if truth(&*eval(condition, context, row)?) == Some(true) {
            return eval(result, context, row);
        }
    }
    match otherwise {
        Some(result) => eval(result, context, row),
        None => owned(Datum::Null),
    }
}

fn coalesce<'a>(args: &'a [Node], context: &'a EvalContext, row: &'a [Datum]) -> Result<Cow<'a, Datum>> {
    for arg in args {
        let value = eval(arg, context, row)?;
        if !value.is_null() {
            return Ok(value);
        }
    }
    owned(Datum::Null)
}

fn min_max<'a>(
    greatest: bool,
    args: &'a [Node],
    kind: TypeKind,
    context: &'a EvalContext,
    row: &'a [Datum],
) -> Result<Cow<'a, Datum>> {
    let mut best = Cow::Owned(Datum::Null);
    for arg in args {
        let value = eval(arg, context, row)?;
        if is_better(&value, &best, greatest, kind) {
            best = value;
        }
    }
    Ok(best)
}

fn quantified<'a>(any: &'a AnyArray, context: &'a EvalContext, row: &'a [Datum]) -> Result<Cow<'a, Datum>> {
    let left = eval(&any.left, context, row)?;
    let array = eval(&any.array, context, row)?;
    owned(any_array(any, context, &left, &array)?)
}

fn array<'a>(
    items: &'a [Node],
    element: TypeKind,
    context: &'a EvalContext,
    row: &'a [Datum],
) -> Result<Cow<'a, Datum>> {
    let items = items.iter().map(|i| eval(i, context, row).map(Cow::into_owned));
    owned(Array::construct(element, items.collect::<Result<Vec<_>>>()?)?)
}

/// Evaluates the body of a `Let` over the row extended with its values.
fn eval_let<'a>(
    values: &'a [Node],
    body: &'a Node,
    context: &'a EvalContext,
    row: &'a [Datum],
) -> Result<Cow<'a, Datum>> {
    let mut extended = Vec::with_capacity(row.len() + values.len());
    extended.extend_from_slice(row);
    for value in values {
        extended.push(eval(value, context, row)?.into_owned());
    }
    owned(eval(body, context, &extended)?.into_owned())
}

/// Evaluates a volatile call in an expression that may be restarted. The memo ensures that it runs
/// only once.
fn memoized_call<'a>(call: &'a Call, context: &'a EvalContext, row: &'a [Datum]) -> Result<Cow<'a, Datum>> {
    let args = arguments(call, context, row)?;
    let memo = context.memo()?;
    if let Some(value) = memo.next_saved() {
        return owned(value);
    }
    let value = call.function.call(context, &call.types, &args)?;
    memo.save(value.clone());
    owned(value)
}

fn subquery<'a>(
    index: usize,
    left: Option<&'a Node>,
    context: &'a EvalContext,
    row: &'a [Datum],
) -> Result<Cow<'a, Datum>> {
    let left = left.map(|l| eval(l, context, row).map(Cow::into_owned)).transpose()?;
    saved_or_suspend(EvalRequest::Subquery { number: index, left }, context)
}

fn routine<'a>(
    called: &'a Arc<ResolvedRoutine>,
    args: &'a [Node],
    context: &'a EvalContext,
    row: &'a [Datum],
) -> Result<Cow<'a, Datum>> {
    let args =
        args.iter().map(|arg| eval(arg, context, row).map(Cow::into_owned)).collect::<Result<Vec<_>>>()?;
    if !called.suspends() {
        return owned(call_isolated(called, args, context)?);
    }
    if called.desc.is_strict() && args.iter().any(Datum::is_null) {
        return owned(Datum::Null);
    }
    saved_or_suspend(EvalRequest::Routine(called.clone(), args), context)
}

/// Returns the saved result of a subquery or routine. If there is none yet, records the request and
/// suspends the evaluation by returning an error, which the caller discards.
fn saved_or_suspend<'a>(request: EvalRequest, context: &'a EvalContext) -> Result<Cow<'a, Datum>> {
    let memo = context.memo()?;
    if let Some(value) = memo.next_saved() {
        return owned(value);
    }
    memo.set_request(request);
    Err(SqlError::new(SqlState::INTERNAL, "evaluation was suspended for a subquery or routine"))
}

/// Folds one operand into the result of `AND`, `OR`, `IN`, `ANY` or `ALL`, and returns whether the
/// result is final.
///
/// An operand equal to `stop` (false for `AND` and `ALL`) decides the result. A NULL operand makes
/// it NULL unless a later one decides it.
#[inline]
pub fn fold_truth(result: &mut Option<bool>, value: Option<bool>, stop: bool) -> bool {
    match value {
        Some(value) if value == stop => *result = Some(value),
        Some(_) => {}
        None => *result = None,
    }
    value == Some(stop)
}

/// Converts a three-valued boolean to a datum.
pub fn truth_datum(truth: Option<bool>) -> Datum {
    truth.map_or(Datum::Null, Datum::Bool)
}

/// Evaluates `AND` (`stop` is false) or `OR` (`stop` is true).
fn and_or<'a>(
    items: &'a [Node],
    stop: bool,
    context: &'a EvalContext,
    row: &'a [Datum],
) -> Result<Cow<'a, Datum>> {
    let mut result = Some(!stop);
    for item in items {
        if fold_truth(&mut result, truth(&*eval(item, context, row)?), stop) {
            break;
        }
    }
    owned(truth_datum(result))
}

/// Returns whether a predicate is true. A conjunction stops at the first operand that is false or
/// NULL.
pub(crate) fn is_true(node: &Node, context: &EvalContext, row: &[Datum]) -> Result<bool> {
    match node {
        Node::And(items) => {
            for item in items {
                if !is_true(item, context, row)? {
                    return Ok(false);
                }
            }
            Ok(true)
        }
        Node::Call(call) => match integer::try_is_true(call, &context.params, row) {
            Some(holds) => Ok(holds),
            None => Ok(truth(&*call_row(call, context, row)?) == Some(true)),
        },
        _ => Ok(truth(&*eval(node, context, row)?) == Some(true)),
    }
}

/// Returns whether `value` replaces `best` as the result of `GREATEST` or `LEAST`.
pub(crate) fn is_better(value: &Datum, best: &Datum, greatest: bool, kind: TypeKind) -> bool {
    if value.is_null() || best.is_null() {
        return !value.is_null();
    }
    let order = compare_in_query(value, best, kind);
    if greatest { order.is_gt() } else { order.is_lt() }
}

pub(crate) fn in_set(value: &Datum, items: &[Datum], has_null: bool, kind: TypeKind) -> Datum {
    if value.is_null() {
        // NULL IN () would be false, but SQL has no empty list.
        return Datum::Null;
    }
    let found = items.binary_search_by(|item| compare(item, value, kind));
    if let (Datum::Record(_) | Datum::Array(_), Ok(position) | Err(position)) = (value, found) {
        // If any item is equal up to a field that cannot be compared, so is one of these two.
        for item in items.iter().skip(position.saturating_sub(1)).take(2) {
            is_equal_in_query(item, value, kind);
        }
    }
    match found {
        Ok(_) => TRUE,
        Err(_) if has_null => Datum::Null,
        Err(_) => FALSE,
    }
}

/// Evaluates `left operator ANY (array)` or `ALL`.
pub(crate) fn any_array(any: &AnyArray, context: &EvalContext, left: &Datum, array: &Datum) -> Result<Datum> {
    let array = match array {
        Datum::Null => return Ok(Datum::Null),
        Datum::Array(array) => array,
        other => unreachable!("ANY takes an array, not {other:?}"),
    };
    let mut result = Some(any.all);
    for item in &array.items {
        interrupt::checkpoint();
        let value = truth(&binary(any.operator, context, &any.types, left, item)?);
        if fold_truth(&mut result, value, !any.all) {
            break;
        }
    }
    Ok(truth_datum(result))
}

/// Applies a binary operator.
#[inline]
pub(crate) fn binary(
    function: &Builtin,
    context: &EvalContext,
    types: &[Type],
    left: &Datum,
    right: &Datum,
) -> Result<Datum> {
    match function.kernel {
        Kernel::Compare(_) if left.is_null() || right.is_null() => Ok(Datum::Null),
        // The call checks that the fields of records can be compared.
        Kernel::Compare(comparison) if !matches!(left, Datum::Record(_)) => {
            Ok(Datum::Bool(comparison.test(left, right, function.compared_type(types[0].kind))))
        }
        _ => function.call(context, types, &[left.clone(), right.clone()]),
    }
}

fn call_row<'a>(call: &'a Call, context: &'a EvalContext, row: &'a [Datum]) -> Result<Cow<'a, Datum>> {
    let function = call.function;
    if let Some(value) = integer::try_eval(call, &context.params, row) {
        return owned(value);
    }
    if let (Kernel::Compare(_), [left, right]) = (function.kernel, call.args.as_slice()) {
        let left = eval(left, context, row)?;
        let right = eval(right, context, row)?;
        return owned(binary(function, context, &call.types, &left, &right)?);
    }
    let value = function.call(context, &call.types, &arguments(call, context, row)?)?;
    check_value(&value)?;
    owned(value)
}

#[inline]
fn arguments(call: &Call, context: &EvalContext, row: &[Datum]) -> Result<SmallVec<[Datum; 3]>> {
    let mut args = SmallVec::with_capacity(call.args.len());
    for arg in &call.args {
        args.push(eval(arg, context, row)?.into_owned());
    }
    Ok(args)
}
