//! The vectorized interpreter, which evaluates a compiled expression for a batch.
//!
//! Each node yields a dense vector with one value per requested row. `CASE`, `COALESCE`, `AND` and
//! `OR` evaluate an operand only for the rows that still need it. Comparisons, arithmetic, `LIKE`
//! and some casts have specialized loops. Other builtins are called row by row.

use std::borrow::Cow;
use std::sync::Arc;

use cairn_sql_types::batch::{Batch, Bitmap, Column, ColumnValues, Decimals, Strings};
use cairn_sql_types::datetime::MICROS_PER_DAY;
use cairn_sql_types::order::{compare_f64, trim_blank_bytes};
use cairn_sql_types::{Array, Datum, Repr, Result, SqlError, SqlState, TypeKind, interrupt};
use smallvec::SmallVec;

use self::decimal::DecimalOperand;
use crate::context::EvalContext;
use crate::evaluate::{any_array, call_isolated, in_set, is_better, outer, param, truth, truth_datum};
use crate::func::{Comparison, Kernel, Volatility};
use crate::program::{AnyArray, Call, Node};

mod decimal;
mod like;

/// Size of the largest `IN` list of strings that is searched linearly.
const MAX_LINEAR_SEARCH_ITEMS: usize = 8;

/// The rows of a batch for which a node is evaluated.
#[derive(Clone, Copy)]
enum RowSelection<'a> {
    /// All rows of a batch of this size.
    All(usize),
    /// The rows with these physical indexes.
    Selected(&'a [u32]),
}

impl RowSelection<'_> {
    fn len(self) -> usize {
        match self {
            RowSelection::All(n) => n,
            RowSelection::Selected(rows) => rows.len(),
        }
    }

    /// Returns the physical index of the `i`th selected row.
    fn at(self, i: usize) -> u32 {
        match self {
            RowSelection::All(_) => i as u32,
            RowSelection::Selected(rows) => rows[i],
        }
    }
}

/// The result of a node: one value per selected row, or a constant.
enum Vector {
    Column(Arc<Column>),
    Const(Datum),
}

impl Vector {
    fn get(&self, i: usize) -> Datum {
        match self {
            Vector::Column(c) => c.get(i),
            Vector::Const(value) => value.clone(),
        }
    }

    fn is_null(&self, i: usize) -> bool {
        match self {
            Vector::Column(c) => c.is_null(i),
            Vector::Const(value) => value.is_null(),
        }
    }

    fn truth(&self, i: usize) -> Option<bool> {
        match self {
            Vector::Const(value) => truth(value),
            Vector::Column(c) => match c.values() {
                ColumnValues::Bool(v) => (!c.is_null(i)).then(|| v[i]),
                _ => truth(&c.get(i)),
            },
        }
    }

    /// Returns the `len` values of a boolean vector, with `if_null` in place of NULL.
    fn truths(&self, len: usize, if_null: bool) -> Cow<'_, [bool]> {
        if let Vector::Column(column) = self
            && let (ColumnValues::Bool(values), None) = (column.values(), column.nulls())
        {
            return Cow::Borrowed(values);
        }
        Cow::Owned((0..len).map(|i| self.truth(i).unwrap_or(if_null)).collect())
    }

    fn has_nulls(&self) -> bool {
        self.nulls().is_some() || matches!(self, Vector::Const(Datum::Null))
    }

    fn nulls(&self) -> Option<&Bitmap> {
        match self {
            Vector::Column(c) => c.nulls(),
            Vector::Const(_) => None,
        }
    }

    fn into_column(self, kind: TypeKind, len: usize) -> Arc<Column> {
        match self {
            Vector::Column(c) => c,
            Vector::Const(value) => Arc::new(Column::repeat(kind, &value, len)),
        }
    }
}

pub(crate) fn eval(node: &Node, context: &EvalContext, batch: &Batch) -> Result<Arc<Column>> {
    let rows = match &batch.selection {
        Some(rows) => RowSelection::Selected(rows),
        None => RowSelection::All(batch.rows),
    };
    Ok(evaluate(node, context, batch, rows)?.into_column(kind_of(node), rows.len()))
}

pub(crate) fn select(node: &Node, context: &EvalContext, batch: &Batch) -> Result<Vec<u32>> {
    let rows = match &batch.selection {
        Some(rows) => Cow::Borrowed(rows.as_slice()),
        None => Cow::Owned((0..batch.rows as u32).collect()),
    };
    let is_unfiltered = batch.selection.is_none();
    if let Node::And(items) = node {
        let mut left: Option<Vec<u32>> = None;
        for item in items {
            let next = match &left {
                None if is_unfiltered => select_one(item, context, batch, RowSelection::All(batch.rows))?,
                None => select_one(item, context, batch, RowSelection::Selected(&rows))?,
                Some(rows) => select_one(item, context, batch, RowSelection::Selected(rows))?,
            };
            if next.is_empty() {
                return Ok(next);
            }
            left = Some(next);
        }
        return Ok(left.unwrap_or_else(|| rows.into_owned()));
    }
    let rows = if is_unfiltered { RowSelection::All(batch.rows) } else { RowSelection::Selected(&rows) };
    select_one(node, context, batch, rows)
}

fn select_one(node: &Node, context: &EvalContext, batch: &Batch, rows: RowSelection<'_>) -> Result<Vec<u32>> {
    if let Node::And(items) = node {
        let mut left: Vec<u32> = (0..rows.len()).map(|i| rows.at(i)).collect();
        for item in items {
            left = select_one(item, context, batch, RowSelection::Selected(&left))?;
        }
        return Ok(left);
    }
    let values = evaluate(node, context, batch, rows)?;
    let len = rows.len();
    Ok(match &values {
        Vector::Const(value) if truth(value) == Some(true) => (0..len).map(|i| rows.at(i)).collect(),
        Vector::Const(_) => Vec::new(),
        Vector::Column(c) => match (c.values(), c.nulls()) {
            (ColumnValues::Bool(v), None) => {
                // This loop has no branch that depends on the data, so it has none to mispredict.
                let (mut selected, mut count) = (vec![0; len], 0);
                for (i, is_true) in v.iter().enumerate() {
                    selected[count] = rows.at(i);
                    count += usize::from(*is_true);
                }
                selected.truncate(count);
                selected
            }
            _ => (0..len).filter(|i| values.truth(*i) == Some(true)).map(|i| rows.at(i)).collect(),
        },
    })
}

/// Returns the result type of a node.
fn kind_of(node: &Node) -> TypeKind {
    match node {
        Node::Const(_, kind) | Node::Column(_, kind) | Node::Param(_, kind) | Node::Outer(_, kind) => *kind,
        Node::Local(_, kind) | Node::Subquery { kind, .. } => *kind,
        Node::Routine(called, _) => called.result.kind,

        Node::Let { body, .. } => kind_of(body),
        Node::Call(call) | Node::MemoizedCall(call) => call.kind,
        Node::Case { kind, .. } | Node::Coalesce { kind, .. } | Node::MinMax { kind, .. } => *kind,
        Node::Array { element, .. } => element.array().unwrap_or(TypeKind::TextArray),
        Node::And(_)
        | Node::Or(_)
        | Node::Not(_)
        | Node::IsNull(_)
        | Node::InSet { .. }
        | Node::AnyArray(_) => TypeKind::Bool,
    }
}

/// Evaluates a node. This function recurses, so cases that need much stack space are in separate
/// functions.
fn evaluate(node: &Node, context: &EvalContext, batch: &Batch, rows: RowSelection<'_>) -> Result<Vector> {
    interrupt::checkpoint();
    let evaluator = BatchEvaluator { context, batch, rows };
    match node {
        Node::Const(value, _) => Ok(Vector::Const(value.clone())),
        Node::Param(index, _) => param(context, *index).cloned().map(Vector::Const),
        Node::Outer(slot, _) => Ok(Vector::Const(outer(context, *slot).clone())),
        Node::Column(index, _) => Ok(column(&batch.columns[*index], rows)),
        Node::Local(back, _) => Ok(column(&batch.columns[batch.columns.len() - back], rows)),
        Node::Call(call) => call_rows(call, context, batch, rows),
        Node::And(items) => evaluator.and_or(items, false),
        Node::Or(items) => evaluator.and_or(items, true),
        Node::Not(a) => evaluator.not(a),
        Node::IsNull(a) => evaluator.is_null(a),
        Node::Case { whens, otherwise, kind } => evaluator.case(whens, otherwise.as_deref(), *kind),
        Node::Coalesce { args, kind } => evaluator.coalesce(args, *kind),
        Node::MinMax { greatest, args, kind } => evaluator.min_max(*greatest, args, *kind),
        Node::InSet { left, items, has_null, kind } => {
            Ok(evaluator.in_set(&evaluator.eval(left)?, items, *has_null, *kind))
        }
        Node::AnyArray(any) => evaluator.quantified(any),
        Node::Array { items, element } => evaluator.array(items, *element),
        Node::Let { values, body } => evaluator.eval_let(values, body),
        Node::Subquery { .. } => unreachable!("expressions with subqueries are evaluated row by row"),
        Node::Routine(called, args) if !called.suspends() => evaluator.isolated_call(called, args),
        // Batch evaluation cannot be suspended.
        Node::MemoizedCall(_) | Node::Routine(..) => {
            Err(SqlError::unsupported("calling a user-defined function in this context"))
        }
    }
}

/// The context, batch and rows for which nodes are evaluated.
#[derive(Clone, Copy)]
struct BatchEvaluator<'a> {
    context: &'a EvalContext,
    batch: &'a Batch,
    rows: RowSelection<'a>,
}

impl BatchEvaluator<'_> {
    fn eval(self, node: &Node) -> Result<Vector> {
        evaluate(node, self.context, self.batch, self.rows)
    }

    fn eval_all(self, nodes: &[Node]) -> Result<Vec<Vector>> {
        let mut vectors = Vec::with_capacity(nodes.len());
        for node in nodes {
            vectors.push(self.eval(node)?);
        }
        Ok(vectors)
    }

    /// Evaluates a node for the selected rows at these ascending positions.
    fn eval_at(self, node: &Node, positions: &[u32]) -> Result<Vector> {
        let physical: Vec<u32>;
        let rows = match self.rows {
            rows if positions.len() == rows.len() => rows,
            RowSelection::All(_) => RowSelection::Selected(positions),
            RowSelection::Selected(rows) => {
                physical = positions.iter().map(|position| rows[*position as usize]).collect();
                RowSelection::Selected(&physical)
            }
        };
        evaluate(node, self.context, self.batch, rows)
    }

    fn all_positions(self) -> Vec<u32> {
        (0..self.rows.len() as u32).collect()
    }

    /// Evaluates `AND` (`stop` is false) or `OR` (`stop` is true). Each operand is evaluated only
    /// for the rows that earlier operands have not decided.
    fn and_or(self, items: &[Node], stop: bool) -> Result<Vector> {
        let len = self.rows.len();
        let (mut pending, mut met_null) = (self.all_positions(), Vec::new());
        for item in items {
            if pending.is_empty() {
                break;
            }
            let vector = self.eval_at(item, &pending)?;
            if vector.has_nulls() {
                met_null.resize(len, false);
                for (i, position) in pending.iter().enumerate() {
                    met_null[*position as usize] |= vector.is_null(i);
                }
            }
            pending = positions_where(&pending, &vector.truths(pending.len(), !stop), !stop);
        }
        let mut values = vec![stop; len];
        pending.iter().for_each(|position| values[*position as usize] = !stop);
        if met_null.is_empty() {
            return Ok(Vector::Column(Arc::new(boolean_column(values, None))));
        }
        Ok(booleans(len, |i| (values[i] == stop || !met_null[i]).then_some(values[i])))
    }

    fn not(self, a: &Node) -> Result<Vector> {
        Ok(match self.eval(a)? {
            Vector::Const(value) => Vector::Const(truth_datum(truth(&value).map(|v| !v))),
            vector => booleans(self.rows.len(), |i| vector.truth(i).map(|v| !v)),
        })
    }

    fn is_null(self, a: &Node) -> Result<Vector> {
        let vector = self.eval(a)?;
        Ok(booleans(self.rows.len(), |i| Some(vector.is_null(i))))
    }

    fn case(self, whens: &[(Node, Node)], otherwise: Option<&Node>, kind: TypeKind) -> Result<Vector> {
        let (mut results, mut pending) = (BranchResults::new(kind, self.rows.len()), self.all_positions());
        for (condition, result) in whens {
            if pending.is_empty() {
                break;
            }
            let condition = self.eval_at(condition, &pending)?;
            let truths = condition.truths(pending.len(), false);
            let matched = positions_where(&pending, &truths, true);
            if !matched.is_empty() {
                results.set(&matched, &self.eval_at(result, &matched)?);
                pending = positions_where(&pending, &truths, false);
            }
        }
        if !pending.is_empty() {
            let rest = match otherwise {
                Some(result) => self.eval_at(result, &pending)?,
                None => Vector::Const(Datum::Null),
            };
            results.set(&pending, &rest);
        }
        Ok(results.assemble())
    }

    fn coalesce(self, args: &[Node], kind: TypeKind) -> Result<Vector> {
        let (mut results, mut pending) = (BranchResults::new(kind, self.rows.len()), self.all_positions());
        for arg in args {
            if pending.is_empty() {
                break;
            }
            let vector = self.eval_at(arg, &pending)?;
            results.set(&pending, &vector);
            if !vector.has_nulls() {
                break;
            }
            let is_null: Vec<bool> = (0..pending.len()).map(|i| vector.is_null(i)).collect();
            pending = positions_where(&pending, &is_null, true);
        }
        Ok(results.assemble())
    }

    fn min_max(self, greatest: bool, args: &[Node], kind: TypeKind) -> Result<Vector> {
        let vectors = self.eval_all(args)?;
        let mut column = Column::new(kind, self.rows.len());
        for i in 0..self.rows.len() {
            let mut best = Datum::Null;
            for vector in &vectors {
                let value = vector.get(i);
                if is_better(&value, &best, greatest, kind) {
                    best = value;
                }
            }
            column.push(&best);
        }
        Ok(Vector::Column(Arc::new(column)))
    }

    fn in_set<'a>(self, left: &Vector, items: &'a [Datum], has_null: bool, kind: TypeKind) -> Vector {
        // A datum for each row would cost more than the search.
        let result = |i: usize, found: bool| (!left.is_null(i) && (found || !has_null)).then_some(found);
        let integers = || items.iter().map(Datum::as_i64).collect::<Option<Vec<i64>>>();
        match (to_typed(left), kind.repr()) {
            (TypedOperand::Text(strings), Repr::Text) => {
                return booleans(self.rows.len(), |i| {
                    let text = strings.get(i);
                    let bytes = |item: &'a Datum| item.as_str().map(str::as_bytes);
                    // Unlike order, equality is mostly decided by the lengths.
                    let found = match items.len() <= MAX_LINEAR_SEARCH_ITEMS {
                        true => items.iter().any(|item| bytes(item) == Some(text)),
                        false => items.binary_search_by(|item| bytes(item).cmp(&Some(text))).is_ok(),
                    };
                    result(i, found)
                });
            }
            (TypedOperand::I32(KernelOperand::Column(values)), Repr::Int4)
                if items.len() <= values.len()
                    && let Some(items) = integers() =>
            {
                return booleans(values.len(), |i| result(i, items.binary_search(&values[i].into()).is_ok()));
            }
            (TypedOperand::I64(KernelOperand::Column(values)), Repr::Int8)
                if items.len() <= values.len()
                    && let Some(items) = integers() =>
            {
                return booleans(values.len(), |i| result(i, items.binary_search(&values[i]).is_ok()));
            }
            _ => {}
        }
        booleans(self.rows.len(), |i| truth(&in_set(&left.get(i), items, has_null, kind)))
    }

    fn quantified(self, any: &AnyArray) -> Result<Vector> {
        let left = self.eval(&any.left)?;
        let array = self.eval(&any.array)?;
        let membership = Kernel::Compare(if any.all { Comparison::Ne } else { Comparison::Eq });
        // Sorting the items costs about as much as a linear search for log2(items) rows.
        if let Vector::Const(Datum::Array(array)) = &array
            && any.operator.kernel == membership
            && array.items.len().checked_ilog2().is_some_and(|log| self.rows.len() > log as usize + 1)
        {
            let kind = any.operator.compared_type(any.types[0].kind);
            let (items, has_null) = crate::program::sorted_set(array.items.to_vec(), kind);
            let found = self.in_set(&left, &items, has_null, kind);
            return Ok(if any.all {
                booleans(self.rows.len(), |i| found.truth(i).map(|is| !is))
            } else {
                found
            });
        }
        let mut column = Column::new(TypeKind::Bool, self.rows.len());
        for i in 0..self.rows.len() {
            column.push(&any_array(any, self.context, &left.get(i), &array.get(i))?);
        }
        Ok(Vector::Column(Arc::new(column)))
    }

    fn array(self, items: &[Node], element: TypeKind) -> Result<Vector> {
        let vectors = self.eval_all(items)?;
        if self.rows.len() > 0 && vectors.iter().all(|vector| matches!(vector, Vector::Const(_))) {
            return Array::construct(element, vectors.iter().map(|v| v.get(0)).collect()).map(Vector::Const);
        }
        let data = (0..self.rows.len())
            .map(|i| Array::construct(element, vectors.iter().map(|v| v.get(i)).collect()))
            .collect::<Result<_>>()?;
        let kind = element.array().unwrap_or(TypeKind::TextArray);
        Ok(Vector::Column(Arc::new(Column::from_values(kind, ColumnValues::Any(data), None))))
    }

    fn isolated_call(self, called: &crate::ResolvedRoutine, args: &[Node]) -> Result<Vector> {
        let args = self.eval_all(args)?;
        let mut column = Column::new(called.result.kind, self.rows.len());
        for i in 0..self.rows.len() {
            let args = args.iter().map(|arg| arg.get(i)).collect();
            column.push(&call_isolated(called, args, self.context)?);
        }
        Ok(Vector::Column(Arc::new(column)))
    }

    /// Evaluates the body of a `Let` over the batch extended with one column per value.
    fn eval_let(self, values: &[Node], body: &Node) -> Result<Vector> {
        let BatchEvaluator { context, batch, rows } = self;
        if rows.len() == 0 {
            return Ok(Vector::Column(Arc::new(Column::new(kind_of(body), 0))));
        }
        // Copy the row count explicitly, because columns that are not referenced may be absent.
        let mut extended = Batch { columns: batch.columns.clone(), rows: batch.rows, selection: None };
        for value in values {
            let computed = self.eval(value)?.into_column(kind_of(value), rows.len());
            extended.columns.push(match rows {
                RowSelection::All(_) => computed,
                RowSelection::Selected(rows) => {
                    Arc::new(computed.gather(&invert_selection(rows, batch.rows)))
                }
            });
        }
        evaluate(body, context, &extended, rows)
    }
}

fn column(column: &Arc<Column>, rows: RowSelection<'_>) -> Vector {
    Vector::Column(match rows {
        RowSelection::All(_) => column.clone(),
        RowSelection::Selected(rows) => Arc::new(column.gather(rows)),
    })
}

/// Inverts a selection: maps each of `count` physical rows to its index in `rows`. Unselected rows
/// map to 0.
fn invert_selection(rows: &[u32], count: usize) -> Vec<u32> {
    let mut indexes = vec![0; count];
    for (index, row) in rows.iter().enumerate() {
        indexes[*row as usize] = index as u32;
    }
    indexes
}

/// Returns the positions whose flag equals `wanted`.
fn positions_where(positions: &[u32], flags: &[bool], wanted: bool) -> Vec<u32> {
    // This loop has no branch that depends on the data, so it has none to mispredict.
    let (mut found, mut count) = (vec![0; positions.len()], 0);
    for (position, flag) in positions.iter().zip(flags) {
        found[count] = *position;
        count += usize::from(*flag == wanted);
    }
    found.truncate(count);
    found
}

/// Assembles the result of `CASE` or `COALESCE`, in which each row takes its value from one of
/// several branches.
struct BranchResults {
    /// The values of all branches, concatenated.
    values: Column,
    /// For each position, its row in `values`.
    origin: Vec<u32>,
}

impl BranchResults {
    fn new(kind: TypeKind, len: usize) -> BranchResults {
        BranchResults { values: Column::new(kind, 0), origin: vec![0; len] }
    }

    /// Assigns or replaces the results of `positions`. `vector` has one value for each.
    fn set(&mut self, positions: &[u32], vector: &Vector) {
        let first = self.values.len() as u32;
        let step = match vector {
            Vector::Const(value) => {
                self.values.push(value);
                0
            }
            Vector::Column(column) => {
                interrupt::reserve(column.string_bytes());
                self.values.extend(column);
                1
            }
        };
        for (i, position) in positions.iter().enumerate() {
            self.origin[*position as usize] = first + i as u32 * step;
        }
    }

    /// Returns the results. Every position must have been set.
    fn assemble(self) -> Vector {
        Vector::Column(Arc::new(self.values.gather(&self.origin)))
    }
}

fn booleans(len: usize, mut value: impl FnMut(usize) -> Option<bool>) -> Vector {
    let (mut values, mut nulls) = (vec![false; len], Bitmap::zeroes(len));
    for (i, slot) in values.iter_mut().enumerate() {
        match value(i) {
            Some(value) => *slot = value,
            None => nulls.set(i),
        }
    }
    Vector::Column(Arc::new(boolean_column(values, Some(nulls))))
}

fn boolean_column(values: Vec<bool>, nulls: Option<Bitmap>) -> Column {
    Column::from_values(TypeKind::Bool, ColumnValues::Bool(values), nulls)
}

/// Maximum total size of a function's results for one batch: 1 GiB, PostgreSQL's limit for a single
/// value.
const MAX_RESULT_BYTES: usize = 1 << 30;

/// Fails if `bytes`, the total size of the values of `rows` rows, exceeds the limit.
pub(crate) fn check_size(bytes: usize, rows: usize) -> Result<()> {
    if bytes <= MAX_RESULT_BYTES {
        return Ok(());
    }
    Err(SqlError::new(SqlState::OUT_OF_MEMORY, "out of memory")
        .detail(format!("The values of {rows} rows together are larger than 1 GiB.")))
}

/// Applies the same limit to a single result, so that a loop that doubles a value cannot exhaust
/// memory.
#[inline]
pub(crate) fn check_value(value: &Datum) -> Result<()> {
    let bytes = match value {
        Datum::Text(text) => text.len(),
        Datum::Bytea(bytes) => bytes.len(),
        Datum::Jsonb(document) => document.as_bytes().len(),
        Datum::TsVector(document) => document.as_bytes().len(),
        Datum::Bits(bits) => bits.bytes.len(),
        // The elements' own allocations may be shared, so they are not counted.
        Datum::Array(list) => list.items.len() * size_of::<Datum>(),
        _ => return Ok(()),
    };
    check_size(bytes, 1)
}

fn call_rows(call: &Call, context: &EvalContext, batch: &Batch, rows: RowSelection<'_>) -> Result<Vector> {
    let len = rows.len();
    let args = BatchEvaluator { context, batch, rows }.eval_all(&call.args)?;
    apply(call, &args, context, len)
}

/// Applies a function to its evaluated arguments, with a kernel if there is one.
fn apply(call: &Call, args: &[Vector], context: &EvalContext, len: usize) -> Result<Vector> {
    if call.function.strict && args.iter().any(|a| matches!(a, Vector::Const(Datum::Null))) {
        return Ok(Vector::Const(Datum::Null));
    }
    let fast = match (call.function.kernel, args) {
        // The call checks that the fields of records can be compared.
        (Kernel::Compare(comparison), [left, right]) if call.types[0].kind.repr() != Repr::Record => {
            Some(compare_rows(comparison, left, right, call.function.compared_type(call.types[0].kind), len))
        }
        (Kernel::Add | Kernel::Sub | Kernel::Mul | Kernel::Div | Kernel::Rem, [left, right]) => {
            arithmetic(call, left, right, len).transpose()?
        }
        (Kernel::Widen, [a]) => widen(call.kind, a),
        (Kernel::ToFloat, [Vector::Column(a)]) if let ColumnValues::Decimal(values) = a.values() => {
            decimal::to_floats(values)
                .map(|floats| Column::from_values(call.kind, ColumnValues::F64(floats), a.nulls().cloned()))
        }
        (Kernel::Like { is_negated }, [Vector::Column(a), Vector::Const(Datum::Text(pattern))])
            if let ColumnValues::Text(strings) = a.values() =>
        {
            like::match_all(strings, pattern.as_bytes(), is_negated)
                .map(|matches| boolean_column(matches, a.nulls().cloned()))
        }
        (Kernel::Substring, [Vector::Column(a), bounds @ ..]) => substrings(call.kind, a, bounds),
        (Kernel::Relabel, [Vector::Const(value)]) => {
            return call.function.call(context, &call.types, std::slice::from_ref(value)).map(Vector::Const);
        }
        (Kernel::Relabel, [Vector::Column(column)]) if !call.kind.is_array() => {
            Some(Column::from_values(call.kind, column.values().clone(), column.nulls().cloned()))
        }
        _ => None,
    };
    if let Some(column) = fast {
        return Ok(Vector::Column(Arc::new(column)));
    }
    let mut column = Column::new(call.kind, len);
    let varies = column.is_variable_width();
    let mut bytes = 0;
    // Clone the constants only once, because parallel workers share their reference counts.
    let constant = |arg: &Vector| if let Vector::Const(value) = arg { value.clone() } else { Datum::Null };
    let mut values: SmallVec<[Datum; 3]> = args.iter().map(constant).collect();
    // A function of parameters or of an outer row cannot be folded when the plan is compiled.
    if len > 1
        && call.function.volatility == Volatility::Immutable
        && args.iter().all(|arg| matches!(arg, Vector::Const(_)))
    {
        let value = call.function.call(context, &call.types, &values)?;
        check_size(if varies { value.heap_size() * len } else { 0 }, len)?;
        return Ok(Vector::Const(value));
    }
    for i in 0..len {
        if call.function.strict && args.iter().any(|a| a.is_null(i)) {
            column.push_null();
            continue;
        }
        for (value, arg) in values.iter_mut().zip(args) {
            if let Vector::Column(arg) = arg {
                *value = arg.get(i);
            }
        }
        let value = call.function.call(context, &call.types, &values)?;
        if varies {
            bytes += value.heap_size();
            check_size(bytes, i + 1)?;
        }
        column.push(&value);
    }
    Ok(Vector::Column(Arc::new(column)))
}

/// An operand of a kernel: one value per row, or a constant.
#[derive(Clone, Copy)]
enum KernelOperand<'a, T> {
    Column(&'a [T]),
    Const(T),
}

fn zip<A: Copy, B: Copy, R>(
    len: usize,
    a: KernelOperand<'_, A>,
    b: KernelOperand<'_, B>,
    mut f: impl FnMut(A, B) -> R,
) -> Vec<R> {
    match (a, b) {
        (KernelOperand::Column(x), KernelOperand::Column(y)) => {
            x.iter().zip(y).map(|(p, q)| f(*p, *q)).collect()
        }
        (KernelOperand::Column(x), KernelOperand::Const(q)) => x.iter().map(|p| f(*p, q)).collect(),
        (KernelOperand::Const(p), KernelOperand::Column(y)) => y.iter().map(|q| f(p, *q)).collect(),
        (KernelOperand::Const(p), KernelOperand::Const(q)) => (0..len).map(|_| f(p, q)).collect(),
    }
}

/// An operand, by physical representation.
enum TypedOperand<'a> {
    I16(KernelOperand<'a, i16>),
    I32(KernelOperand<'a, i32>),
    I64(KernelOperand<'a, i64>),
    F64(KernelOperand<'a, f64>),
    Decimal(DecimalOperand<'a>),
    Text(TextOperand<'a>),
    Other,
}

#[derive(Clone, Copy)]
enum TextOperand<'a> {
    Column(&'a Strings),
    Const(&'a [u8]),
}

impl<'a> TextOperand<'a> {
    fn get(self, i: usize) -> &'a [u8] {
        match self {
            TextOperand::Column(s) => s.get(i),
            TextOperand::Const(s) => s,
        }
    }
}

fn to_typed(vector: &Vector) -> TypedOperand<'_> {
    match vector {
        Vector::Column(c) => match c.values() {
            ColumnValues::I16(v) => TypedOperand::I16(KernelOperand::Column(v)),
            ColumnValues::I32(v) => TypedOperand::I32(KernelOperand::Column(v)),
            ColumnValues::I64(v) => TypedOperand::I64(KernelOperand::Column(v)),
            ColumnValues::F64(v) => TypedOperand::F64(KernelOperand::Column(v)),
            ColumnValues::Decimal(v) => TypedOperand::Decimal(DecimalOperand {
                digits: KernelOperand::Column(v.digits()),
                scale: v.scale(),
                display_scales: v.display_scales(),
            }),
            ColumnValues::Text(v) => TypedOperand::Text(TextOperand::Column(v)),
            _ => TypedOperand::Other,
        },
        Vector::Const(value) => match value {
            Datum::Int2(v) => TypedOperand::I16(KernelOperand::Const(*v)),
            Datum::Int4(v) | Datum::Date(v) => TypedOperand::I32(KernelOperand::Const(*v)),
            Datum::Int8(v) | Datum::Time(v) | Datum::Timestamp(v) | Datum::Enum(v) => {
                TypedOperand::I64(KernelOperand::Const(*v))
            }
            Datum::Float8(v) => TypedOperand::F64(KernelOperand::Const(*v)),
            Datum::Numeric(v) => v.to_scaled().map_or(TypedOperand::Other, |(digits, scale)| {
                let digits = KernelOperand::Const(digits);
                TypedOperand::Decimal(DecimalOperand { digits, scale, display_scales: None })
            }),
            Datum::Text(v) => TypedOperand::Text(TextOperand::Const(v.as_bytes())),
            _ => TypedOperand::Other,
        },
    }
}

/// Compares integers. Each comparison has its own loop, so that the compiler can vectorize it.
fn compare_ints<A: Copy, B: Copy>(
    comparison: Comparison,
    len: usize,
    a: KernelOperand<'_, A>,
    b: KernelOperand<'_, B>,
) -> Vec<bool>
where
    i64: From<A> + From<B>,
{
    match comparison {
        Comparison::Eq => zip(len, a, b, |x, y| i64::from(x) == i64::from(y)),
        Comparison::Ne => zip(len, a, b, |x, y| i64::from(x) != i64::from(y)),
        Comparison::Lt => zip(len, a, b, |x, y| i64::from(x) < i64::from(y)),
        Comparison::Le => zip(len, a, b, |x, y| i64::from(x) <= i64::from(y)),
        Comparison::Gt => zip(len, a, b, |x, y| i64::from(x) > i64::from(y)),
        Comparison::Ge => zip(len, a, b, |x, y| i64::from(x) >= i64::from(y)),
    }
}

fn compare_rows(comparison: Comparison, left: &Vector, right: &Vector, kind: TypeKind, len: usize) -> Column {
    let result = match (to_typed(left), to_typed(right)) {
        (TypedOperand::I32(a), TypedOperand::I32(b)) => compare_ints(comparison, len, a, b),
        (TypedOperand::I64(a), TypedOperand::I64(b)) => compare_ints(comparison, len, a, b),
        (TypedOperand::I32(a), TypedOperand::I64(b)) => compare_ints(comparison, len, a, b),
        (TypedOperand::I64(a), TypedOperand::I32(b)) => compare_ints(comparison, len, a, b),
        (TypedOperand::I16(a), TypedOperand::I16(b)) => compare_ints(comparison, len, a, b),
        (TypedOperand::I16(a), TypedOperand::I32(b)) => compare_ints(comparison, len, a, b),
        (TypedOperand::I32(a), TypedOperand::I16(b)) => compare_ints(comparison, len, a, b),
        (TypedOperand::I16(a), TypedOperand::I64(b)) => compare_ints(comparison, len, a, b),
        (TypedOperand::I64(a), TypedOperand::I16(b)) => compare_ints(comparison, len, a, b),
        (TypedOperand::F64(a), TypedOperand::F64(b)) => {
            zip(len, a, b, |x, y| comparison.holds(compare_f64(x, y)))
        }
        (TypedOperand::Decimal(a), TypedOperand::Decimal(b)) => decimal::compare(comparison, a, b, len),
        (TypedOperand::Text(a), TypedOperand::Text(b)) if kind == TypeKind::Bpchar => (0..len)
            .map(|i| comparison.holds(trim_blank_bytes(a.get(i)).cmp(trim_blank_bytes(b.get(i)))))
            .collect(),
        (TypedOperand::Text(a), TypedOperand::Text(b)) if kind.is_collated() => {
            let collator = kind.collator().expect("the type is collated");
            (0..len).map(|i| comparison.holds(collator.compare(a.get(i), b.get(i)))).collect()
        }
        (TypedOperand::Text(a), TypedOperand::Text(b)) if kind.repr() != Repr::FoldedText => match comparison
        {
            Comparison::Eq => (0..len).map(|i| a.get(i) == b.get(i)).collect(),
            Comparison::Ne => (0..len).map(|i| a.get(i) != b.get(i)).collect(),
            _ => (0..len).map(|i| comparison.holds(a.get(i).cmp(b.get(i)))).collect(),
        },
        _ => (0..len)
            .map(|i| {
                let (a, b) = (left.get(i), right.get(i));
                !a.is_null() && !b.is_null() && comparison.test(&a, &b, kind)
            })
            .collect(),
    };
    boolean_column(result, Bitmap::union(left.nulls(), right.nulls()))
}

/// Runs the kernel for an arithmetic operator. Returns `None` if the caller must call the builtin
/// row by row instead.
fn arithmetic(call: &Call, left: &Vector, right: &Vector, len: usize) -> Option<Result<Column>> {
    let kernel = call.function.kernel;
    let nulls = Bitmap::union(left.nulls(), right.nulls());
    // An overflow matters only if neither operand is NULL. Call the builtin for that row to raise
    // the error.
    let check = |may_fail: &dyn Fn(usize) -> bool| -> Result<(), SqlError> {
        let context = EvalContext::constant();
        let null = |i: usize| nulls.as_ref().is_some_and(|n| n.get(i));
        (0..len).filter(|i| may_fail(*i) && !null(*i)).try_for_each(|i| {
            call.function.call(&context, &call.types, &[left.get(i), right.get(i)]).map(|_| ())
        })
    };
    macro_rules! integers {
        ($a:ident, $b:ident, $ty:ty, $values:ident) => {{
            let pairs = match kernel {
                Kernel::Add => zip(len, $a, $b, |x, y| <$ty>::from(x).overflowing_add(<$ty>::from(y))),
                Kernel::Sub => zip(len, $a, $b, |x, y| <$ty>::from(x).overflowing_sub(<$ty>::from(y))),
                Kernel::Div => zip(len, $a, $b, |x, y| match <$ty>::from(y) {
                    0 => (0, true),
                    y => <$ty>::from(x).overflowing_div(y),
                }),
                Kernel::Rem => zip(len, $a, $b, |x, y| match <$ty>::from(y) {
                    0 => (0, true),
                    y => (<$ty>::from(x).wrapping_rem(y), false),
                }),
                _ => zip(len, $a, $b, |x, y| <$ty>::from(x).overflowing_mul(<$ty>::from(y))),
            };
            if pairs.iter().any(|p| p.1)
                && let Err(error) = check(&|i: usize| pairs[i].1)
            {
                return Some(Err(error));
            }
            ColumnValues::$values(pairs.into_iter().map(|p| p.0).collect())
        }};
    }
    let values = match (to_typed(left), to_typed(right), call.kind) {
        (TypedOperand::I32(a), TypedOperand::I32(b), TypeKind::Int4) => integers!(a, b, i32, I32),
        (TypedOperand::I64(a), TypedOperand::I64(b), TypeKind::Int8) => integers!(a, b, i64, I64),
        (TypedOperand::I32(a), TypedOperand::I64(b), TypeKind::Int8) => integers!(a, b, i64, I64),
        (TypedOperand::I64(a), TypedOperand::I32(b), TypeKind::Int8) => integers!(a, b, i64, I64),
        (TypedOperand::I16(a), TypedOperand::I16(b), TypeKind::Int2) => integers!(a, b, i16, I16),
        (TypedOperand::I16(a), TypedOperand::I32(b), TypeKind::Int4) => integers!(a, b, i32, I32),
        (TypedOperand::I32(a), TypedOperand::I16(b), TypeKind::Int4) => integers!(a, b, i32, I32),
        (TypedOperand::I16(a), TypedOperand::I64(b), TypeKind::Int8) => integers!(a, b, i64, I64),
        (TypedOperand::I64(a), TypedOperand::I16(b), TypeKind::Int8) => integers!(a, b, i64, I64),
        (TypedOperand::F64(a), TypedOperand::F64(b), TypeKind::Float8) => {
            let v = match kernel {
                Kernel::Add => zip(len, a, b, |x, y| x + y),
                Kernel::Sub => zip(len, a, b, |x, y| x - y),
                Kernel::Div => zip(len, a, b, |x, y| x / y),
                _ => zip(len, a, b, |x, y| x * y),
            };
            // Such a result may mean overflow, underflow or division by zero. The builtin decides
            // whether it is an error.
            let may_underflow = matches!(kernel, Kernel::Mul | Kernel::Div);
            let suspicious = |v: &f64| !v.is_finite() || (may_underflow && *v == 0.0);
            if v.iter().any(suspicious)
                && let Err(error) = check(&|i: usize| suspicious(&v[i]))
            {
                return Some(Err(error));
            }
            ColumnValues::F64(v)
        }
        (TypedOperand::Decimal(a), TypedOperand::Decimal(b), TypeKind::Numeric) => {
            ColumnValues::Decimal(decimal::arithmetic(kernel, a, b, len)?)
        }
        _ => return None,
    };
    Some(Ok(Column::from_values(call.kind, values, nulls)))
}

/// Returns `None` unless the position and the count are constants, and valid.
fn substrings(kind: TypeKind, column: &Column, bounds: &[Vector]) -> Option<Column> {
    let ColumnValues::Text(strings) = column.values() else { return None };
    let (start, count) = match bounds {
        [Vector::Const(Datum::Int4(start))] => (*start, None),
        [Vector::Const(Datum::Int4(start)), Vector::Const(Datum::Int4(count))] => (*start, Some(*count)),
        _ => return None,
    };
    let mut parts = Strings::default();
    for row in 0..strings.len() {
        interrupt::checkpoint();
        let text = std::str::from_utf8(strings.get(row)).ok()?;
        parts.push(crate::func::string::substring(text, start, count).ok()?.as_bytes());
    }
    Some(Column::from_values(kind, ColumnValues::Text(parts), column.nulls().cloned()))
}

fn widen(kind: TypeKind, a: &Vector) -> Option<Column> {
    fn int_to_decimal<T: Copy + Into<i64>>(v: &[T]) -> ColumnValues {
        ColumnValues::Decimal(Decimals::new(v.iter().map(|x| (*x).into()).collect(), 0))
    }
    let Vector::Column(c) = a else { return None };
    let values = match (c.values(), kind) {
        (ColumnValues::I16(v), TypeKind::Int4) => ColumnValues::I32(v.iter().map(|x| (*x).into()).collect()),
        (ColumnValues::I16(v), TypeKind::Int8) => ColumnValues::I64(v.iter().map(|x| (*x).into()).collect()),
        (ColumnValues::I32(v), TypeKind::Int8) => ColumnValues::I64(v.iter().map(|x| (*x).into()).collect()),
        (ColumnValues::I16(v), TypeKind::Float8) => {
            ColumnValues::F64(v.iter().map(|x| (*x).into()).collect())
        }
        (ColumnValues::I32(v), TypeKind::Float8) => {
            ColumnValues::F64(v.iter().map(|x| (*x).into()).collect())
        }
        (ColumnValues::I64(v), TypeKind::Float8) => ColumnValues::F64(v.iter().map(|x| *x as f64).collect()),
        (ColumnValues::I16(v), TypeKind::Numeric) => int_to_decimal(v),
        (ColumnValues::I32(v), TypeKind::Numeric) => int_to_decimal(v),
        (ColumnValues::I64(v), TypeKind::Numeric) => int_to_decimal(v),
        // Infinite dates and those that may be out of range are left to the builtin.
        (ColumnValues::I32(v), TypeKind::Timestamp)
            if v.iter().all(|days| days.unsigned_abs() < 1_000_000) =>
        {
            ColumnValues::I64(v.iter().map(|days| i64::from(*days) * MICROS_PER_DAY).collect())
        }
        _ => return None,
    };
    Some(Column::from_values(kind, values, c.nulls().cloned()))
}
