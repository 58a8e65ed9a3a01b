//! Compiled expressions.
//!
//! [`Program::compile`] checks the depth once, folds constants and prepares lists for searching; the
//! result is immutable and shared by all executions of a plan. It evaluates one row
//! ([`Program::eval_row`], the direct path) or a batch ([`Program::eval`]); both call the same
//! builtins, and both evaluate only what SQL's CASE, COALESCE, AND and OR let them.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::context::EvalContext;
use super::integer::{self, Operation};
use super::routine::ComputedBody;
use super::{Called, Scalar, evaluate, vector};
use crate::batch::{Batch, Column};
use crate::func::{Builtin, Kernel, Volatility};
use crate::interrupt;
use crate::types::{Datum, Type, TypeKind, compare};
use crate::{Result, SqlError, SqlState};

/// Deepest nesting that is compiled: evaluation recurses, and stacks are finite.
pub const MAX_DEPTH: usize = 400;

/// A compiled expression.
#[derive(Debug)]
pub struct Program {
    root: Node,
    ty: Type,
    /// Calls of volatile functions in it.
    volatile_calls: usize,
    calls_routines: bool,
    sequences: Box<[super::SequenceRef]>,
}

/// A node of the compiled tree.
#[derive(Debug)]
pub(super) enum Node {
    Const(Datum, TypeKind),
    Column(usize, TypeKind),
    Param(usize, TypeKind),
    Outer(usize, TypeKind),
    Call(Box<Call>),
    And(Vec<Node>),
    Or(Vec<Node>),
    Not(Box<Node>),
    IsNull(Box<Node>),
    Case {
        whens: Vec<(Node, Node)>,
        otherwise: Option<Box<Node>>,
        kind: TypeKind,
    },
    Coalesce {
        args: Vec<Node>,
        kind: TypeKind,
    },
    Extreme {
        greatest: bool,
        args: Vec<Node>,
        kind: TypeKind,
    },
    /// IN over constants: sorted and without NULLs.
    InSet {
        left: Box<Node>,
        items: Vec<Datum>,
        has_null: bool,
        kind: TypeKind,
    },
    AnyArray(Box<AnyArray>),
    Array {
        items: Vec<Node>,
        element: TypeKind,
    },
    /// The body's row goes on with the values.
    Let {
        values: Vec<Node>,
        body: Box<Node>,
    },
    /// The value that stands so many places before the row's end.
    Local(usize, TypeKind),
    /// A volatile call in an expression with subqueries: it keeps its value when evaluation begins anew.
    Kept(Box<Call>),
    Subquery {
        index: usize,
        left: Option<Box<Node>>,
        kind: TypeKind,
    },
    Routine(Arc<Called>, Vec<Node>),
    Computed(Box<Computed>),
}

/// A call of a user's function for which evaluation does not wait.
#[derive(Debug)]
pub(super) struct Computed {
    pub args: Vec<Node>,
    pub body: Arc<dyn ComputedBody>,
    /// Its expressions.
    pub values: BTreeMap<usize, Node>,
    /// It is NULL where an argument is.
    pub strict: bool,
    pub kind: TypeKind,
}

#[derive(Debug)]
pub(super) struct Call {
    pub function: &'static Builtin,
    pub args: Vec<Node>,
    /// Types of the arguments and, behind them, of the result.
    pub types: Vec<Type>,
    /// Type of the result.
    pub kind: TypeKind,
    /// What it does, if that is an operation over integers whose operands are at hand, or such operations.
    pub integers: Option<Operation>,
}

#[derive(Debug)]
pub(super) struct AnyArray {
    pub left: Node,
    pub array: Node,
    pub operator: &'static Builtin,
    pub types: [Type; 2],
    pub all: bool,
}

impl Program {
    /// Compiles an expression.
    pub fn compile(scalar: &Scalar) -> Result<Program> {
        let waits = scalar.calls_routines() || scalar.any(&mut |s| matches!(s, Scalar::Subquery { .. }));
        let around = Around { context: &EvalContext::planning(), locals: 0, waits };
        let root = interrupt::catch(|| compile(scalar, 0, around))?;
        let calls_routines = scalar.calls_routines();
        let (volatile_calls, mut sequences) = (scalar.volatile_calls(), Vec::new());
        if volatile_calls > 0 {
            super::collect_sequences(scalar, &mut sequences);
        }
        Ok(Program { volatile_calls, calls_routines, sequences: sequences.into(), root, ty: scalar.ty() })
    }

    /// Compiles several.
    pub fn compile_all<'a>(scalars: impl IntoIterator<Item = &'a Scalar>) -> Result<Vec<Program>> {
        scalars.into_iter().map(Program::compile).collect()
    }

    /// Type of the result.
    pub fn ty(&self) -> Type {
        self.ty
    }

    /// The value, where the expression is a constant.
    pub fn as_const(&self) -> Option<&Datum> {
        match &self.root {
            Node::Const(value, _) => Some(value),
            _ => None,
        }
    }

    /// The input column, where the expression is nothing else.
    pub fn as_column(&self) -> Option<usize> {
        match self.root {
            Node::Column(index, _) => Some(index),
            _ => None,
        }
    }

    /// Evaluates over one row.
    #[inline]
    pub fn eval_row(&self, context: &EvalContext, row: &[Datum]) -> Result<Datum> {
        interruptibly(|| evaluate::eval(&self.root, context, row).map(Cow::into_owned))
    }

    /// The value, where the expression only computes with integers and parameters, and meets neither NULL nor an error.
    #[inline(always)]
    pub fn of_integers(&self, params: &[Datum]) -> Option<Datum> {
        match &self.root {
            Node::Call(call) => integer::value(call, params, &[]),
            _ => None,
        }
    }

    /// Evaluates over one row without copying a value that is there already.
    #[inline]
    pub fn eval_row_ref<'a>(&'a self, context: &'a EvalContext, row: &'a [Datum]) -> Result<Cow<'a, Datum>> {
        interruptibly(|| evaluate::eval(&self.root, context, row))
    }

    /// Whether a predicate is true for a row (neither false nor NULL).
    #[inline]
    pub fn is_true(&self, context: &EvalContext, row: &[Datum]) -> Result<bool> {
        interruptibly(|| evaluate::is_true(&self.root, context, row))
    }

    /// Evaluates over the selected rows of a batch: one value for each, in order.
    pub fn eval(&self, context: &EvalContext, batch: &Batch) -> Result<Arc<Column>> {
        interruptibly(|| vector::eval(&self.root, context, batch))
    }

    /// Whether it may come to something else for the same row.
    pub fn is_volatile(&self) -> bool {
        self.volatile_calls > 0
    }

    /// Whether it calls users' routines, for which its evaluation stops ([`super::course`]).
    #[inline]
    pub fn calls_routines(&self) -> bool {
        self.calls_routines
    }

    /// Its `nextval` calls, for [`EvalContext::reserve_sequences`].
    #[inline]
    pub fn sequences(&self) -> &[super::SequenceRef] {
        &self.sequences
    }

    /// Evaluates several over the selected rows of a batch. The calls of volatile functions go row by
    /// row: `nextval` is told from `nextval` by which comes first.
    pub fn eval_all(programs: &[Program], context: &EvalContext, batch: &Batch) -> Result<Vec<Arc<Column>>> {
        if programs.iter().map(|p| p.volatile_calls).sum::<usize>() < 2 {
            return interrupt::catch(|| {
                let columns = programs.iter().map(|p| p.eval(context, batch)).collect::<Result<Vec<_>>>()?;
                // Many outputs may share one input column, which later operators copy for each.
                interrupt::reserve(columns.iter().map(|column| column.string_bytes()).sum());
                Ok(columns)
            });
        }
        let mut columns: Vec<Column> = programs.iter().map(|p| Column::new(p.ty.kind, batch.len())).collect();
        let mut bytes = 0;
        for i in 0..batch.len() {
            let row = batch.row(i);
            for (column, program) in columns.iter_mut().zip(programs) {
                let value = program.eval_row_ref(context, &row)?;
                bytes += value.heap_size();
                vector::check_size(bytes, i + 1)?;
                column.push(&value);
            }
        }
        Ok(columns.into_iter().map(Arc::new).collect())
    }

    /// The selected rows (physical numbers) for which a predicate is true.
    pub fn select(&self, context: &EvalContext, batch: &Batch) -> Result<Vec<u32>> {
        interruptibly(|| vector::select(&self.root, context, batch))
    }

    /// Narrows a batch's selection to the rows for which a predicate is true.
    pub fn filter(&self, context: &EvalContext, batch: &mut Batch) -> Result<()> {
        batch.selection = Some(self.select(context, batch)?);
        Ok(())
    }
}

/// Runs an evaluation. The checkpoint also covers the caller's loop over rows or expressions.
#[inline]
fn interruptibly<T>(evaluate: impl FnOnce() -> Result<T>) -> Result<T> {
    interrupt::catch(|| {
        interrupt::checkpoint();
        evaluate()
    })
}

/// Evaluates a constant expression (no columns): LIMIT, VALUES, index bounds.
pub fn evaluate_constant(scalar: &Scalar, context: &EvalContext) -> Result<Datum> {
    match scalar {
        Scalar::Const { value, .. } => Ok(value.clone()),
        Scalar::Param { index, .. } => evaluate::param(context, *index).cloned(),
        _ => Program::compile(scalar)?.eval_row(context, &[]),
    }
}

/// What stands around an expression that is compiled.
#[derive(Clone, Copy)]
struct Around<'a> {
    /// For constants.
    context: &'a EvalContext,
    /// Values of the innermost `Let`.
    locals: usize,
    /// There are subqueries, or calls of users' routines, in the whole expression.
    waits: bool,
}

/// Compiles an expression. What needs room on the stack stands in functions of its own: this one recurses.
fn compile(scalar: &Scalar, depth: usize, around: Around<'_>) -> Result<Node> {
    if depth > MAX_DEPTH {
        return Err(too_deep());
    }
    match scalar {
        Scalar::Const { value, ty } => Ok(Node::Const(value.clone(), ty.kind)),
        Scalar::Column { index, ty } => Ok(Node::Column(*index, ty.kind)),
        Scalar::Param { index, ty } => Ok(Node::Param(*index, ty.kind)),
        Scalar::Outer { slot, ty } => Ok(Node::Outer(*slot, ty.kind)),
        Scalar::Local { index, ty } => Ok(Node::Local(around.locals - index, ty.kind)),
        Scalar::Call { function, args, ty, .. } => call(function, args, *ty, depth, around),
        Scalar::Routine { called, args, .. } => routine(called, args, depth, around),
        Scalar::And(items) => Ok(Node::And(list(items, depth, around)?)),
        Scalar::Or(items) => Ok(Node::Or(list(items, depth, around)?)),
        Scalar::Not(a) => Ok(Node::Not(boxed(a, depth, around)?)),
        Scalar::IsNull(a) => Ok(Node::IsNull(boxed(a, depth, around)?)),
        other => construct(other, depth, around),
    }
}

fn routine(called: &Arc<Called>, args: &[Scalar], depth: usize, around: Around<'_>) -> Result<Node> {
    let args = list(args, depth, around)?;
    let Some(body) = &called.body else { return Ok(Node::Routine(called.clone(), args)) };
    let mut values = BTreeMap::new();
    for (fragment, value) in body.expressions() {
        values.insert(*fragment, compile(value, depth + 1, Around { locals: 0, waits: false, ..around })?);
    }
    let (strict, kind) = (called.desc.is_strict(), called.result.kind);
    Ok(Node::Computed(Box::new(Computed { args, body: body.clone(), values, strict, kind })))
}

#[cold]
fn too_deep() -> SqlError {
    SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, "stack depth limit exceeded")
        .hint(format!("Expressions nested deeper than {MAX_DEPTH} levels are not evaluated."))
}

fn list(items: &[Scalar], depth: usize, around: Around<'_>) -> Result<Vec<Node>> {
    let mut nodes = Vec::with_capacity(items.len());
    for item in items {
        nodes.push(compile(item, depth + 1, around)?);
    }
    Ok(nodes)
}

fn boxed(scalar: &Scalar, depth: usize, around: Around<'_>) -> Result<Box<Node>> {
    compile(scalar, depth + 1, around).map(Box::new)
}

fn call(
    function: &'static Builtin,
    args: &[Scalar],
    ty: Type,
    depth: usize,
    around: Around<'_>,
) -> Result<Node> {
    let types = args.iter().map(Scalar::ty).chain([ty]).collect();
    let args = list(args, depth, around)?;
    let integers = Operation::of(function).filter(|_| args.iter().all(integer::is_operand));
    let call = Call { function, args, types, kind: ty.kind, integers };
    if around.waits && function.volatility == Volatility::Volatile {
        return Ok(Node::Kept(Box::new(call)));
    }
    Ok(fold_call(call, around.context))
}

/// Constructs of several parts.
fn construct(scalar: &Scalar, depth: usize, around: Around<'_>) -> Result<Node> {
    let list = |items: &[Scalar]| list(items, depth, around);
    let one = |s: &Scalar| compile(s, depth + 1, around);
    let optional = |s: &Option<Box<Scalar>>| s.as_deref().map(|s| boxed(s, depth, around)).transpose();
    Ok(match scalar {
        Scalar::Case { whens, otherwise, ty } => Node::Case {
            whens: whens.iter().map(|(c, r)| Ok((one(c)?, one(r)?))).collect::<Result<_>>()?,
            otherwise: optional(otherwise)?,
            kind: ty.kind,
        },
        Scalar::Coalesce { args, ty } => Node::Coalesce { args: list(args)?, kind: ty.kind },
        Scalar::Extreme { greatest, args, ty } => {
            Node::Extreme { greatest: *greatest, args: list(args)?, kind: ty.kind }
        }
        Scalar::InList { left, items, equals } => match constants(items, equals, depth, around)? {
            Some(values) => in_set(one(left)?, values, equals.args[0]),
            None => compile(&alternatives(left, items, equals), depth, around)?,
        },
        Scalar::AnyArray { left, operator, array, all } => {
            let element = array.ty().kind.element().unwrap_or(left.ty().kind);
            Node::AnyArray(Box::new(AnyArray {
                left: one(left)?,
                array: one(array)?,
                operator,
                types: [left.ty(), Type::new(element)],
                all: *all,
            }))
        }
        Scalar::Array { items, ty } => Node::Array {
            items: list(items)?,
            element: ty.kind.element().ok_or_else(|| {
                SqlError::new(SqlState::INTERNAL, "an array constructor's type is not an array")
            })?,
        },
        Scalar::Let { values, body } => Node::Let {
            values: list(values)?,
            body: boxed(body, depth, Around { locals: values.len(), ..around })?,
        },
        Scalar::Subquery { index, left, ty } => {
            Node::Subquery { index: *index, left: optional(left)?, kind: ty.kind }
        }
        _ => unreachable!("compiled where it is met"),
    })
}

fn fold_call(call: Call, context: &EvalContext) -> Node {
    if call.function.volatility == Volatility::Immutable {
        let values: Option<Vec<Datum>> = call
            .args
            .iter()
            .map(|a| match a {
                Node::Const(value, _) => Some(value.clone()),
                _ => None,
            })
            .collect();
        if let Some(values) = values
            && let Ok(value) = call.function.call(context, &call.types, &values)
            && vector::check_value(&value).is_ok()
        {
            return Node::Const(value, call.kind);
        }
    }
    Node::Call(Box::new(call))
}

/// The items of an IN list, where they are constants that can be searched.
fn constants(
    items: &[Scalar],
    equals: &Builtin,
    depth: usize,
    around: Around<'_>,
) -> Result<Option<Vec<Datum>>> {
    // What cannot be one is not compiled twice: nested lists would double that with each level.
    let varies = |s: &Scalar| match s {
        Scalar::Call { function, .. } => function.volatility != Volatility::Immutable,
        Scalar::Column { .. }
        | Scalar::Param { .. }
        | Scalar::Outer { .. }
        | Scalar::Local { .. }
        | Scalar::Subquery { .. }
        | Scalar::Routine { .. }
        | Scalar::InList { .. } => true,
        _ => false,
    };
    if !matches!(equals.kernel, Kernel::Compare(_)) || items.iter().any(|item| item.any(&mut |s| varies(s))) {
        return Ok(None);
    }
    let mut values = Vec::with_capacity(items.len());
    for item in items {
        match compile(item, depth + 1, around)? {
            Node::Const(value, _) => values.push(value),
            _ => return Ok(None),
        }
    }
    Ok(Some(values))
}

fn in_set(left: Node, mut items: Vec<Datum>, kind: TypeKind) -> Node {
    let total = items.len();
    items.retain(|value| !value.is_null());
    let has_null = items.len() < total;
    items.sort_by(|a, b| compare(a, b, kind));
    items.dedup_by(|a, b| compare(a, b, kind).is_eq());
    Node::InSet { left: Box::new(left), items, has_null, kind }
}

/// IN as what it means: `left = item OR …`.
fn alternatives(left: &Scalar, items: &[Scalar], equals: &'static Builtin) -> Scalar {
    let plain = matches!(left, Scalar::Column { .. } | Scalar::Param { .. } | Scalar::Outer { .. });
    let left_again = if plain { left.clone() } else { Scalar::Local { index: 0, ty: left.ty() } };
    let equal = |item: &Scalar| Scalar::Call {
        function: equals,
        args: vec![left_again.clone(), item.clone()],
        ty: TypeKind::Bool.into(),
        position: usize::MAX,
    };
    let any = Scalar::Or(items.iter().map(equal).collect());
    if plain { any } else { Scalar::Let { values: vec![left.clone()], body: Box::new(any) } }
}
