//! Compiled expressions.
//!
//! [`Program::compile`] checks the nesting depth, folds constants and sorts constant `IN` lists.
//! The result is immutable and shared by all executions of a plan.
//!
//! A program is evaluated for one row ([`Program::eval_row`]) or for a batch ([`Program::eval`]).
//! Both call the same builtins, and both short-circuit `CASE`, `COALESCE`, `AND` and `OR`.

use std::borrow::Cow;
use std::sync::Arc;

use cairn_sql_types::batch::{Batch, Column};
use cairn_sql_types::{Datum, Result, SqlError, SqlState, Type, TypeKind, compare, interrupt};

use crate::context::EvalContext;
use crate::func::{Builtin, Kernel, Volatility};
use crate::integer::{self, IntegerOp};

use crate::{ResolvedRoutine, Scalar, evaluate, vector};

/// Maximum nesting depth of an expression. It bounds the stack use of evaluation, which recurses.
pub const MAX_DEPTH: usize = 400;

/// A compiled expression.
#[derive(Debug)]
pub struct Program {
    root: Node,
    ty: Type,
    /// Number of calls of volatile functions.
    volatile_calls: usize,
    calls_routines: bool,
    sequences: Box<[crate::SequenceRef]>,
}

/// A node of the compiled tree.
#[derive(Debug)]
pub(crate) enum Node {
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
    MinMax {
        greatest: bool,
        args: Vec<Node>,
        kind: TypeKind,
    },
    /// `IN` over constants. `items` is sorted and contains no NULLs.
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
    /// The body is evaluated over the input row extended with `values`.
    Let {
        values: Vec<Node>,
        body: Box<Node>,
    },
    /// A `Let` value, identified by its distance from the end of the extended row.
    Local(usize, TypeKind),
    /// A volatile call in an expression that may be restarted. Its result is saved in the memo.
    MemoizedCall(Box<Call>),
    Subquery {
        index: usize,
        left: Option<Box<Node>>,
        kind: TypeKind,
    },
    Routine(Arc<ResolvedRoutine>, Vec<Node>),
}

#[derive(Debug)]
pub(crate) struct Call {
    pub function: &'static Builtin,
    pub args: Vec<Node>,
    /// The argument types, followed by the result type.
    pub types: Vec<Type>,
    pub kind: TypeKind,
    /// Set if the call qualifies for the integer fast path, which also requires suitable operands.
    pub integer_op: Option<IntegerOp>,
}

#[derive(Debug)]
pub(crate) struct AnyArray {
    pub left: Node,
    pub array: Node,
    pub operator: &'static Builtin,
    pub types: [Type; 2],
    pub all: bool,
}

impl Program {
    /// Compiles an expression.
    pub fn compile(scalar: &Scalar) -> Result<Program> {
        let may_suspend =
            scalar.calls_routines() || scalar.any(&mut |s| matches!(s, Scalar::Subquery { .. }));
        let scope = CompileScope { context: &EvalContext::planning(), locals: 0, may_suspend };
        let root = interrupt::catch(|| compile(scalar, 0, scope))?;
        let calls_routines = scalar.calls_routines();
        let (volatile_calls, mut sequences) = (scalar.volatile_calls(), Vec::new());
        if volatile_calls > 0 {
            crate::collect_sequences(scalar, &mut sequences);
        }
        Ok(Program { volatile_calls, calls_routines, sequences: sequences.into(), root, ty: scalar.ty() })
    }

    pub fn compile_all<'a>(scalars: impl IntoIterator<Item = &'a Scalar>) -> Result<Vec<Program>> {
        scalars.into_iter().map(Program::compile).collect()
    }

    /// Returns the result type.
    pub fn ty(&self) -> Type {
        self.ty
    }

    /// Returns the value if the expression is a constant.
    pub fn as_const(&self) -> Option<&Datum> {
        match &self.root {
            Node::Const(value, _) => Some(value),
            _ => None,
        }
    }

    /// Returns the column index if the expression is a plain column reference.
    pub fn as_column(&self) -> Option<usize> {
        match self.root {
            Node::Column(index, _) => Some(index),
            _ => None,
        }
    }

    /// Evaluates the expression for one row.
    #[inline]
    pub fn eval_row(&self, context: &EvalContext, row: &[Datum]) -> Result<Datum> {
        interruptibly(|| evaluate::eval(&self.root, context, row).map(Cow::into_owned))
    }

    /// Evaluates an expression over integer constants and parameters on the fast path. Returns
    /// `None` if it does not qualify, or meets a NULL or an error.
    #[inline(always)]
    pub fn try_eval_integer(&self, params: &[Datum]) -> Option<Datum> {
        match &self.root {
            Node::Call(call) => integer::try_eval(call, params, &[]),
            _ => None,
        }
    }

    /// Like `eval_row`, but borrows the result if it is a constant, a parameter or a column.
    #[inline]
    pub fn eval_row_ref<'a>(&'a self, context: &'a EvalContext, row: &'a [Datum]) -> Result<Cow<'a, Datum>> {
        interruptibly(|| evaluate::eval(&self.root, context, row))
    }

    /// Returns whether a predicate is true for a row, as opposed to false or NULL.
    #[inline]
    pub fn is_true(&self, context: &EvalContext, row: &[Datum]) -> Result<bool> {
        interruptibly(|| evaluate::is_true(&self.root, context, row))
    }

    /// Evaluates the expression for the selected rows of a batch. The result has one value per
    /// selected row, in order.
    pub fn eval(&self, context: &EvalContext, batch: &Batch) -> Result<Arc<Column>> {
        interruptibly(|| vector::eval(&self.root, context, batch))
    }

    /// Returns whether repeated evaluation for the same row may give different results.
    pub fn is_volatile(&self) -> bool {
        self.volatile_calls > 0
    }

    /// Returns whether the expression calls user-defined routines that suspend its evaluation (see
    /// [`crate::memo`]).
    #[inline]
    pub fn calls_routines(&self) -> bool {
        self.calls_routines
    }

    /// Returns the expression's `nextval` calls, for [`EvalContext::reserve_sequences`].
    #[inline]
    pub fn sequences(&self) -> &[crate::SequenceRef] {
        &self.sequences
    }

    /// Evaluates several programs for the selected rows of a batch. If there are two or more
    /// volatile calls, evaluation goes row by row, because their order is observable (for example
    /// with two `nextval` calls).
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

    /// Returns the physical indexes of the selected rows for which a predicate is true.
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

/// Evaluates an expression that references no columns, such as a `LIMIT`, a `SQL_VALUE_FUNCTIONS`
/// item or an index bound.
pub fn evaluate_constant(scalar: &Scalar, context: &EvalContext) -> Result<Datum> {
    match scalar {
        Scalar::Const { value, .. } => Ok(value.clone()),
        Scalar::Param { index, .. } => evaluate::param(context, *index).cloned(),
        _ => Program::compile(scalar)?.eval_row(context, &[]),
    }
}

/// The context in which a subexpression is compiled.
#[derive(Clone, Copy)]
struct CompileScope<'a> {
    /// Used for constant folding.
    context: &'a EvalContext,
    /// Number of values of the innermost `Let`.
    locals: usize,
    /// The whole expression contains a subquery or routine call, so its evaluation may be
    /// restarted.
    may_suspend: bool,
}

/// Compiles a subexpression. This function recurses, so cases that need much stack space are in
/// separate functions.
fn compile(scalar: &Scalar, depth: usize, scope: CompileScope<'_>) -> Result<Node> {
    if depth > MAX_DEPTH {
        return Err(too_deep());
    }
    match scalar {
        Scalar::Const { value, ty } => Ok(Node::Const(value.clone(), ty.kind)),
        Scalar::Column { index, ty } => Ok(Node::Column(*index, ty.kind)),
        Scalar::Param { index, ty } => Ok(Node::Param(*index, ty.kind)),
        Scalar::Outer { slot, ty } => Ok(Node::Outer(*slot, ty.kind)),
        Scalar::Local { index, ty } => Ok(Node::Local(scope.locals - index, ty.kind)),
        Scalar::Call { function, args, ty, .. } => compile_call(function, args, *ty, depth, scope),
        Scalar::Routine { called, args, .. } => {
            Ok(Node::Routine(called.clone(), compile_list(args, depth, scope)?))
        }
        Scalar::And(items) => Ok(Node::And(compile_list(items, depth, scope)?)),
        Scalar::Or(items) => Ok(Node::Or(compile_list(items, depth, scope)?)),
        Scalar::Not(a) => Ok(Node::Not(compile_boxed(a, depth, scope)?)),
        Scalar::IsNull(a) => Ok(Node::IsNull(compile_boxed(a, depth, scope)?)),
        other => compile_construct(other, depth, scope),
    }
}

#[cold]
fn too_deep() -> SqlError {
    SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, "stack depth limit exceeded")
        .hint(format!("Expressions nested deeper than {MAX_DEPTH} levels are not evaluated."))
}

fn compile_list(items: &[Scalar], depth: usize, scope: CompileScope<'_>) -> Result<Vec<Node>> {
    let mut nodes = Vec::with_capacity(items.len());
    for item in items {
        nodes.push(compile(item, depth + 1, scope)?);
    }
    Ok(nodes)
}

fn compile_boxed(scalar: &Scalar, depth: usize, scope: CompileScope<'_>) -> Result<Box<Node>> {
    compile(scalar, depth + 1, scope).map(Box::new)
}

fn compile_call(
    function: &'static Builtin,
    args: &[Scalar],
    ty: Type,
    depth: usize,
    scope: CompileScope<'_>,
) -> Result<Node> {
    let types = args.iter().map(Scalar::ty).chain([ty]).collect();
    let args = compile_list(args, depth, scope)?;
    let integer_op = IntegerOp::from_builtin(function).filter(|_| args.iter().all(integer::is_operand));
    let call = Call { function, args, types, kind: ty.kind, integer_op };
    if scope.may_suspend && function.volatility == Volatility::Volatile {
        return Ok(Node::MemoizedCall(Box::new(call)));
    }
    Ok(fold_call(call, scope.context))
}

/// Compiles the variants that `compile` does not handle itself.
fn compile_construct(scalar: &Scalar, depth: usize, scope: CompileScope<'_>) -> Result<Node> {
    let list = |items: &[Scalar]| compile_list(items, depth, scope);
    let child = |s: &Scalar| compile(s, depth + 1, scope);
    let optional = |s: &Option<Box<Scalar>>| s.as_deref().map(|s| compile_boxed(s, depth, scope)).transpose();
    Ok(match scalar {
        Scalar::Case { whens, otherwise, ty } => Node::Case {
            whens: whens.iter().map(|(c, r)| Ok((child(c)?, child(r)?))).collect::<Result<_>>()?,
            otherwise: optional(otherwise)?,
            kind: ty.kind,
        },
        Scalar::Coalesce { args, ty } => Node::Coalesce { args: list(args)?, kind: ty.kind },
        Scalar::MinMax { greatest, args, ty } => {
            Node::MinMax { greatest: *greatest, args: list(args)?, kind: ty.kind }
        }
        Scalar::InList { left, items, equals } => match constant_items(items, equals, depth, scope)? {
            Some(values) => in_set(child(left)?, values, equals.compared_type(left.ty().kind)),
            None if is_parameter_list(items, equals) => {
                let element = items[0].ty().kind;
                Node::AnyArray(Box::new(AnyArray {
                    left: child(left)?,
                    array: Node::Array { items: list(items)?, element },
                    operator: equals,
                    types: [left.ty(), Type::new(element)],
                    all: false,
                }))
            }
            None => compile(&in_list_to_or(left, items, equals), depth, scope)?,
        },
        Scalar::AnyArray { left, operator, array, all } => {
            let element = array.ty().kind.element().unwrap_or(left.ty().kind);
            Node::AnyArray(Box::new(AnyArray {
                left: child(left)?,
                array: child(array)?,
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
            body: compile_boxed(body, depth, CompileScope { locals: values.len(), ..scope })?,
        },
        Scalar::Subquery { index, left, ty } => {
            Node::Subquery { index: *index, left: optional(left)?, kind: ty.kind }
        }
        _ => unreachable!("handled by `compile`"),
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

/// Returns the values of an `IN` list if all fold to constants and the operator allows a binary
/// search.
fn constant_items(
    items: &[Scalar],
    equals: &Builtin,
    depth: usize,
    scope: CompileScope<'_>,
) -> Result<Option<Vec<Datum>>> {
    // Reject non-constant items before compiling them. The fallback compiles them again, which
    // would take exponential time for nested lists.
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
        match compile(item, depth + 1, scope)? {
            Node::Const(value, _) => values.push(value),
            _ => return Ok(None),
        }
    }
    Ok(Some(values))
}

fn in_set(left: Node, items: Vec<Datum>, kind: TypeKind) -> Node {
    let (items, has_null) = sorted_set(items, kind);
    Node::InSet { left: Box::new(left), items, has_null, kind }
}

/// Returns whether the items of an `IN` list can form one array for all rows.
fn is_parameter_list(items: &[Scalar], equals: &Builtin) -> bool {
    let Some(kind) = items.first().map(|item| item.ty().kind) else { return false };
    let is_value = |item: &Scalar| matches!(item, Scalar::Param { .. } | Scalar::Const { .. });
    matches!(equals.kernel, Kernel::Compare(_))
        && kind.element().is_none()
        && items.iter().all(|item| is_value(item) && item.ty().kind == kind)
}

/// Returns the distinct non-NULL items in order, and whether any item is NULL.
pub(crate) fn sorted_set(mut items: Vec<Datum>, kind: TypeKind) -> (Vec<Datum>, bool) {
    let total = items.len();
    items.retain(|value| !value.is_null());
    let has_null = items.len() < total;
    items.sort_by(|a, b| compare(a, b, kind));
    items.dedup_by(|a, b| compare(a, b, kind).is_eq());
    (items, has_null)
}

/// Rewrites `IN` as `left = item1 OR left = item2 ...`, evaluating `left` only once.
fn in_list_to_or(left: &Scalar, items: &[Scalar], equals: &'static Builtin) -> Scalar {
    let plain = matches!(left, Scalar::Column { .. } | Scalar::Param { .. } | Scalar::Outer { .. });
    let left_ref = if plain { left.clone() } else { Scalar::Local { index: 0, ty: left.ty() } };
    let equal = |item: &Scalar| Scalar::Call {
        function: equals,
        args: vec![left_ref.clone(), item.clone()],
        ty: TypeKind::Bool.into(),
        position: usize::MAX,
    };
    let any = Scalar::Or(items.iter().map(equal).collect());
    if plain { any } else { Scalar::Let { values: vec![left.clone()], body: Box::new(any) } }
}
