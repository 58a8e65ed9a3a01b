//! Evaluation of a program over a batch.
//!
//! Every node yields one value for each row asked for (a dense vector); CASE, COALESCE, AND and OR
//! ask their parts only for the rows that need them.

use std::borrow::Cow;
use std::sync::Arc;

use smallvec::SmallVec;

use super::context::EvalContext;
use super::evaluate::{any_array, better, computed, datum, decides, in_set, outer, param, truth};
use super::program::{AnyArray, Call, Computed, Node};
use crate::batch::{Batch, Bitmap, Column, Decimals, Strings, Values};
use crate::func::{Comparison, Kernel};
use crate::interrupt;
use crate::types::datetime::MICROS_PER_DAY;
use crate::types::order::{compare_f64, trim_blank_bytes};
use crate::types::{Array, Datum, TypeKind, compare};
use crate::{Result, SqlError, SqlState};

mod decimal;

use decimal::Scaled;

/// The rows that are evaluated.
#[derive(Clone, Copy)]
enum Rows<'a> {
    /// The first so many, all of a batch.
    All(usize),
    /// Physical rows.
    Some(&'a [u32]),
}

impl Rows<'_> {
    fn len(self) -> usize {
        match self {
            Rows::All(n) => n,
            Rows::Some(rows) => rows.len(),
        }
    }

    /// Physical row of the `i`th one.
    fn at(self, i: usize) -> u32 {
        match self {
            Rows::All(_) => i as u32,
            Rows::Some(rows) => rows[i],
        }
    }
}

/// A node's values: one each, or the same for all rows.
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
                Values::Bool(v) => (!c.is_null(i)).then(|| v[i]),
                _ => truth(&c.get(i)),
            },
        }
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

pub(super) fn eval(node: &Node, context: &EvalContext, batch: &Batch) -> Result<Arc<Column>> {
    let rows = match &batch.selection {
        Some(rows) => Rows::Some(rows),
        None => Rows::All(batch.rows),
    };
    Ok(evaluate(node, context, batch, rows)?.into_column(kind_of(node), rows.len()))
}

pub(super) fn select(node: &Node, context: &EvalContext, batch: &Batch) -> Result<Vec<u32>> {
    let rows = match &batch.selection {
        Some(rows) => Cow::Borrowed(rows.as_slice()),
        None => Cow::Owned((0..batch.rows as u32).collect()),
    };
    let whole = batch.selection.is_none();
    if let Node::And(items) = node {
        let mut left: Option<Vec<u32>> = None;
        for item in items {
            let next = match &left {
                None if whole => select_one(item, context, batch, Rows::All(batch.rows))?,
                None => select_one(item, context, batch, Rows::Some(&rows))?,
                Some(rows) => select_one(item, context, batch, Rows::Some(rows))?,
            };
            if next.is_empty() {
                return Ok(next);
            }
            left = Some(next);
        }
        return Ok(left.unwrap_or_else(|| rows.into_owned()));
    }
    let rows = if whole { Rows::All(batch.rows) } else { Rows::Some(&rows) };
    select_one(node, context, batch, rows)
}

fn select_one(node: &Node, context: &EvalContext, batch: &Batch, rows: Rows<'_>) -> Result<Vec<u32>> {
    if let Node::And(items) = node {
        let mut left: Vec<u32> = (0..rows.len()).map(|i| rows.at(i)).collect();
        for item in items {
            left = select_one(item, context, batch, Rows::Some(&left))?;
        }
        return Ok(left);
    }
    let values = evaluate(node, context, batch, rows)?;
    let len = rows.len();
    Ok(match &values {
        Vector::Const(value) if truth(value) == Some(true) => (0..len).map(|i| rows.at(i)).collect(),
        Vector::Const(_) => Vec::new(),
        Vector::Column(c) => match (c.values(), c.nulls()) {
            (Values::Bool(v), None) => (0..len).filter(|i| v[*i]).map(|i| rows.at(i)).collect(),
            _ => (0..len).filter(|i| values.truth(*i) == Some(true)).map(|i| rows.at(i)).collect(),
        },
    })
}

/// The type of a node's values.
fn kind_of(node: &Node) -> TypeKind {
    match node {
        Node::Const(_, kind) | Node::Column(_, kind) | Node::Param(_, kind) | Node::Outer(_, kind) => *kind,
        Node::Local(_, kind) | Node::Subquery { kind, .. } => *kind,
        Node::Routine(called, _) => called.result.kind,
        Node::Computed(call) => call.kind,
        Node::Let { body, .. } => kind_of(body),
        Node::Call(call) | Node::Kept(call) => call.kind,
        Node::Case { kind, .. } | Node::Coalesce { kind, .. } | Node::Extreme { kind, .. } => *kind,
        Node::Array { element, .. } => element.array().unwrap_or(TypeKind::TextArray),
        Node::And(_)
        | Node::Or(_)
        | Node::Not(_)
        | Node::IsNull(_)
        | Node::InSet { .. }
        | Node::AnyArray(_) => TypeKind::Bool,
    }
}

/// Evaluates a node. What needs room on the stack stands in functions of its own: this one recurses.
fn evaluate(node: &Node, context: &EvalContext, batch: &Batch, rows: Rows<'_>) -> Result<Vector> {
    interrupt::checkpoint();
    let at = Place { context, batch, rows };
    match node {
        Node::Const(value, _) => Ok(Vector::Const(value.clone())),
        Node::Param(index, _) => param(context, *index).cloned().map(Vector::Const),
        Node::Outer(slot, _) => Ok(Vector::Const(outer(context, *slot).clone())),
        Node::Column(index, _) => Ok(column(&batch.columns[*index], rows)),
        Node::Local(back, _) => Ok(column(&batch.columns[batch.columns.len() - back], rows)),
        Node::Call(call) => call_rows(call, context, batch, rows),
        Node::And(items) => junction(items, false, context, batch, rows),
        Node::Or(items) => junction(items, true, context, batch, rows),
        Node::Not(a) => at.not(a),
        Node::IsNull(a) => at.is_null(a),
        Node::Case { whens, otherwise, kind } => at.case(whens, otherwise.as_deref(), *kind),
        Node::Coalesce { args, kind } => at.coalesce(args, *kind),
        Node::Extreme { greatest, args, kind } => at.extreme(*greatest, args, *kind),
        Node::InSet { left, items, has_null, kind } => at.in_set(left, items, *has_null, *kind),
        Node::AnyArray(any) => at.quantified(any),
        Node::Array { items, element } => at.array(items, *element),
        Node::Let { values, body } => at.bound(values, body),
        Node::Subquery { .. } => unreachable!("expressions with subqueries go row by row"),
        Node::Computed(call) => at.computed(call),
        // Where nobody waits it says so.
        Node::Kept(_) | Node::Routine(..) => Err(SqlError::unsupported("a call of a user's function here")),
    }
}

/// Where nodes are evaluated.
#[derive(Clone, Copy)]
struct Place<'a> {
    context: &'a EvalContext,
    batch: &'a Batch,
    rows: Rows<'a>,
}

impl Place<'_> {
    fn one(self, node: &Node) -> Result<Vector> {
        evaluate(node, self.context, self.batch, self.rows)
    }

    fn all(self, nodes: &[Node]) -> Result<Vec<Vector>> {
        let mut vectors = Vec::with_capacity(nodes.len());
        for node in nodes {
            vectors.push(self.one(node)?);
        }
        Ok(vectors)
    }

    fn not(self, a: &Node) -> Result<Vector> {
        Ok(match self.one(a)? {
            Vector::Const(value) => Vector::Const(datum(truth(&value).map(|v| !v))),
            vector => booleans(self.rows.len(), |i| vector.truth(i).map(|v| !v)),
        })
    }

    fn is_null(self, a: &Node) -> Result<Vector> {
        let vector = self.one(a)?;
        Ok(booleans(self.rows.len(), |i| Some(vector.is_null(i))))
    }

    fn case(self, whens: &[(Node, Node)], otherwise: Option<&Node>, kind: TypeKind) -> Result<Vector> {
        let Place { context, batch, rows } = self;
        let mut parts = Parts::new(rows.len(), rows);
        for (condition, result) in whens {
            if parts.open.is_empty() {
                break;
            }
            let condition = evaluate(condition, context, batch, Rows::Some(&parts.open_rows()))?;
            let matched = parts.take(|i| condition.truth(i) == Some(true));
            parts.fill(matched, |rows| evaluate(result, context, batch, rows))?;
        }
        if let Some(result) = otherwise {
            let rest = parts.take(|_| true);
            parts.fill(rest, |rows| evaluate(result, context, batch, rows))?;
        }
        Ok(parts.assemble(kind))
    }

    fn coalesce(self, args: &[Node], kind: TypeKind) -> Result<Vector> {
        let mut parts = Parts::new(self.rows.len(), self.rows);
        for arg in args {
            if parts.open.is_empty() {
                break;
            }
            let vector = evaluate(arg, self.context, self.batch, Rows::Some(&parts.open_rows()))?;
            parts.fill_from(vector, |v, i| !v.is_null(i));
        }
        Ok(parts.assemble(kind))
    }

    fn extreme(self, greatest: bool, args: &[Node], kind: TypeKind) -> Result<Vector> {
        let vectors = self.all(args)?;
        let mut column = Column::new(kind, self.rows.len());
        for i in 0..self.rows.len() {
            let mut best = Datum::Null;
            for vector in &vectors {
                let value = vector.get(i);
                if better(&value, &best, greatest, kind) {
                    best = value;
                }
            }
            column.push(&best);
        }
        Ok(Vector::Column(Arc::new(column)))
    }

    fn in_set(self, left: &Node, items: &[Datum], has_null: bool, kind: TypeKind) -> Result<Vector> {
        let left = self.one(left)?;
        Ok(booleans(self.rows.len(), |i| truth(&in_set(&left.get(i), items, has_null, kind))))
    }

    fn quantified(self, any: &AnyArray) -> Result<Vector> {
        let left = self.one(&any.left)?;
        let array = self.one(&any.array)?;
        let mut column = Column::new(TypeKind::Bool, self.rows.len());
        for i in 0..self.rows.len() {
            column.push(&any_array(any, self.context, &left.get(i), &array.get(i))?);
        }
        Ok(Vector::Column(Arc::new(column)))
    }

    fn array(self, items: &[Node], element: TypeKind) -> Result<Vector> {
        let vectors = self.all(items)?;
        let data = (0..self.rows.len())
            .map(|i| Array::of_items(element, vectors.iter().map(|v| v.get(i)).collect()))
            .collect::<Result<_>>()?;
        let kind = element.array().unwrap_or(TypeKind::TextArray);
        Ok(Vector::Column(Arc::new(Column::from_values(kind, Values::Any(data), None))))
    }

    fn computed(self, call: &Computed) -> Result<Vector> {
        let args = self.all(&call.args)?;
        let mut column = Column::new(call.kind, self.rows.len());
        for i in 0..self.rows.len() {
            let args = args.iter().map(|arg| arg.get(i)).collect();
            column.push(&computed(call, args, self.context)?);
        }
        Ok(Vector::Column(Arc::new(column)))
    }

    /// The body of a `Let`, over the batch with the values as further columns.
    fn bound(self, values: &[Node], body: &Node) -> Result<Vector> {
        let Place { context, batch, rows } = self;
        if rows.len() == 0 {
            return Ok(Vector::Column(Arc::new(Column::new(kind_of(body), 0))));
        }
        // Some columns may be missing that are not asked for.
        let mut longer = Batch { columns: batch.columns.clone(), rows: batch.rows, selection: None };
        for value in values {
            let computed = self.one(value)?.into_column(kind_of(value), rows.len());
            longer.columns.push(match rows {
                Rows::All(_) => computed,
                Rows::Some(rows) => Arc::new(computed.gather(&places(rows, batch.rows))),
            });
        }
        evaluate(body, context, &longer, rows)
    }
}

fn column(column: &Arc<Column>, rows: Rows<'_>) -> Vector {
    Vector::Column(match rows {
        Rows::All(_) => column.clone(),
        Rows::Some(rows) => Arc::new(column.gather(rows)),
    })
}

/// Where each physical row is among some of them; those that are not have any place.
fn places(rows: &[u32], count: usize) -> Vec<u32> {
    let mut places = vec![0; count];
    for (place, row) in rows.iter().enumerate() {
        places[*row as usize] = place as u32;
    }
    places
}

/// AND (`stop` false) and OR (`stop` true): a part is evaluated for the rows that no earlier part
/// has decided.
fn junction(
    items: &[Node],
    stop: bool,
    context: &EvalContext,
    batch: &Batch,
    rows: Rows<'_>,
) -> Result<Vector> {
    let len = rows.len();
    let mut state = vec![Some(!stop); len];
    let mut open: Option<Vec<u32>> = None;
    for item in items {
        let physical: Option<Vec<u32>> =
            open.as_ref().map(|open| open.iter().map(|i| rows.at(*i as usize)).collect());
        let asked = physical.as_deref().map_or(rows, Rows::Some);
        if asked.len() == 0 {
            break;
        }
        let vector = evaluate(item, context, batch, asked)?;
        let mut still = Vec::with_capacity(asked.len());
        for k in 0..asked.len() {
            let at = open.as_ref().map_or(k, |open| open[k] as usize);
            if !decides(&mut state[at], vector.truth(k), stop) {
                still.push(at as u32);
            }
        }
        open = Some(still);
    }
    Ok(booleans(len, |i| state[i]))
}

/// Values of rows that come from several parts.
struct Parts<'a> {
    rows: Rows<'a>,
    /// Positions that have no value yet.
    open: Vec<u32>,
    /// For each position the part and the index in it; `u32::MAX`: NULL.
    origin: Vec<(u32, u32)>,
    parts: Vec<Vector>,
}

impl<'a> Parts<'a> {
    fn new(len: usize, rows: Rows<'a>) -> Parts<'a> {
        Parts { rows, open: (0..len as u32).collect(), origin: vec![(u32::MAX, 0); len], parts: Vec::new() }
    }

    /// Physical rows of the open positions.
    fn open_rows(&self) -> Vec<u32> {
        self.open.iter().map(|i| self.rows.at(*i as usize)).collect()
    }

    /// Takes the open positions that satisfy a predicate over their index among them.
    fn take(&mut self, mut predicate: impl FnMut(usize) -> bool) -> Vec<u32> {
        let mut index = 0;
        let mut taken = Vec::new();
        self.open.retain(|i| {
            let take = predicate(index);
            index += 1;
            if take {
                taken.push(*i);
            }
            !take
        });
        taken
    }

    /// Evaluates a part for positions that were taken.
    fn fill(&mut self, positions: Vec<u32>, part: impl FnOnce(Rows<'_>) -> Result<Vector>) -> Result<()> {
        if positions.is_empty() {
            return Ok(());
        }
        let physical: Vec<u32> = positions.iter().map(|i| self.rows.at(*i as usize)).collect();
        let vector = part(Rows::Some(&physical))?;
        for (k, i) in positions.iter().enumerate() {
            self.origin[*i as usize] = (self.parts.len() as u32, k as u32);
        }
        self.parts.push(vector);
        Ok(())
    }

    /// Takes from a vector over the open positions those that satisfy a predicate.
    fn fill_from(&mut self, vector: Vector, predicate: impl Fn(&Vector, usize) -> bool) {
        let part = self.parts.len() as u32;
        let mut index = 0;
        let origin = &mut self.origin;
        self.open.retain(|i| {
            let take = predicate(&vector, index);
            if take {
                origin[*i as usize] = (part, index as u32);
            }
            index += 1;
            !take
        });
        self.parts.push(vector);
    }

    fn assemble(self, kind: TypeKind) -> Vector {
        let mut column = Column::new(kind, self.origin.len());
        for (part, index) in self.origin {
            match self.parts.get(part as usize) {
                None => column.push_null(),
                Some(Vector::Column(c)) => column.push_from(c, index as usize),
                Some(Vector::Const(value)) => column.push(value),
            }
        }
        Vector::Column(Arc::new(column))
    }
}

fn booleans(len: usize, mut value: impl FnMut(usize) -> Option<bool>) -> Vector {
    let mut column = Column::new(TypeKind::Bool, len);
    for i in 0..len {
        match value(i) {
            Some(v) => column.push_bool(v),
            None => column.push_null(),
        }
    }
    Vector::Column(Arc::new(column))
}

/// What a function may return for all rows of a batch together: as much as PostgreSQL allows one value.
const MOST_BYTES: usize = 1 << 30;

/// Fails where the values of so many rows are too large together.
pub(super) fn check_size(bytes: usize, rows: usize) -> Result<()> {
    if bytes <= MOST_BYTES {
        return Ok(());
    }
    Err(SqlError::new(SqlState::OUT_OF_MEMORY, "out of memory")
        .detail(format!("The values of {rows} rows together are larger than 1 GiB.")))
}

/// Fails where a value that a function has made is as large: what doubles in a loop must not take all memory.
#[inline]
pub(super) fn check_value(value: &Datum) -> Result<()> {
    let bytes = match value {
        Datum::Text(text) => text.len(),
        Datum::Bytea(bytes) => bytes.len(),
        Datum::Jsonb(document) => document.as_bytes().len(),
        Datum::Bits(bits) => bits.bytes.len(),
        // What the items have may be shared.
        Datum::Array(list) => list.items.len() * size_of::<Datum>(),
        _ => return Ok(()),
    };
    check_size(bytes, 1)
}

fn call_rows(call: &Call, context: &EvalContext, batch: &Batch, rows: Rows<'_>) -> Result<Vector> {
    let len = rows.len();
    let args = Place { context, batch, rows }.all(&call.args)?;
    apply(call, &args, context, len)
}

/// A function over its arguments.
fn apply(call: &Call, args: &[Vector], context: &EvalContext, len: usize) -> Result<Vector> {
    if call.function.strict && args.iter().any(|a| matches!(a, Vector::Const(Datum::Null))) {
        return Ok(Vector::Const(Datum::Null));
    }
    let fast = match (call.function.kernel, args) {
        (Kernel::Compare(comparison), [left, right]) => {
            Some(compare_rows(comparison, left, right, call.function.args[0], len))
        }
        (Kernel::Add | Kernel::Sub | Kernel::Mul | Kernel::Rem, [left, right]) => {
            arithmetic(call, left, right, len).transpose()?
        }
        (Kernel::Widen, [a]) => widen(call.kind, a),
        _ => None,
    };
    if let Some(column) = fast {
        return Ok(Vector::Column(Arc::new(column)));
    }
    let mut column = Column::new(call.kind, len);
    let varies = column.varies();
    let mut bytes = 0;
    for i in 0..len {
        if call.function.strict && args.iter().any(|a| a.is_null(i)) {
            column.push_null();
            continue;
        }
        let values: SmallVec<[Datum; 3]> = args.iter().map(|a| a.get(i)).collect();
        let value = call.function.call(context, &call.types, &values)?;
        if varies {
            bytes += value.heap_size();
            check_size(bytes, i + 1)?;
        }
        column.push(&value);
    }
    Ok(Vector::Column(Arc::new(column)))
}

/// One side of a loop: values for each row, or one for all.
#[derive(Clone, Copy)]
enum Side<'a, T> {
    Each(&'a [T]),
    Same(T),
}

fn zip<A: Copy, B: Copy, R>(
    len: usize,
    a: Side<'_, A>,
    b: Side<'_, B>,
    mut f: impl FnMut(A, B) -> R,
) -> Vec<R> {
    match (a, b) {
        (Side::Each(x), Side::Each(y)) => x.iter().zip(y).map(|(p, q)| f(*p, *q)).collect(),
        (Side::Each(x), Side::Same(q)) => x.iter().map(|p| f(*p, q)).collect(),
        (Side::Same(p), Side::Each(y)) => y.iter().map(|q| f(p, *q)).collect(),
        (Side::Same(p), Side::Same(q)) => (0..len).map(|_| f(p, q)).collect(),
    }
}

/// Sides by representation.
enum Typed<'a> {
    I32(Side<'a, i32>),
    I64(Side<'a, i64>),
    F64(Side<'a, f64>),
    Decimal(Scaled<'a>),
    Text(TextSide<'a>),
    Other,
}

#[derive(Clone, Copy)]
enum TextSide<'a> {
    Each(&'a Strings),
    Same(&'a [u8]),
}

impl<'a> TextSide<'a> {
    fn get(self, i: usize) -> &'a [u8] {
        match self {
            TextSide::Each(s) => s.get(i),
            TextSide::Same(s) => s,
        }
    }
}

fn typed(vector: &Vector) -> Typed<'_> {
    match vector {
        Vector::Column(c) => match c.values() {
            Values::I32(v) => Typed::I32(Side::Each(v)),
            Values::I64(v) => Typed::I64(Side::Each(v)),
            Values::F64(v) => Typed::F64(Side::Each(v)),
            Values::Decimal(v) => Typed::Decimal(Scaled { digits: Side::Each(v.digits()), scale: v.scale() }),
            Values::Text(v) => Typed::Text(TextSide::Each(v)),
            _ => Typed::Other,
        },
        Vector::Const(value) => match value {
            Datum::Int4(v) | Datum::Date(v) => Typed::I32(Side::Same(*v)),
            Datum::Int8(v) | Datum::Time(v) | Datum::Timestamp(v) | Datum::Enum(v) => {
                Typed::I64(Side::Same(*v))
            }
            Datum::Float8(v) => Typed::F64(Side::Same(*v)),
            Datum::Numeric(v) => v.to_scaled().map_or(Typed::Other, |(digits, scale)| {
                Typed::Decimal(Scaled { digits: Side::Same(digits), scale })
            }),
            Datum::Text(v) => Typed::Text(TextSide::Same(v.as_bytes())),
            _ => Typed::Other,
        },
    }
}

/// One loop for each comparison, so that the compiler can vectorize it.
fn compare_ints<A: Copy, B: Copy>(
    comparison: Comparison,
    len: usize,
    a: Side<'_, A>,
    b: Side<'_, B>,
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
    let result = match (typed(left), typed(right)) {
        (Typed::I32(a), Typed::I32(b)) => compare_ints(comparison, len, a, b),
        (Typed::I64(a), Typed::I64(b)) => compare_ints(comparison, len, a, b),
        (Typed::I32(a), Typed::I64(b)) => compare_ints(comparison, len, a, b),
        (Typed::I64(a), Typed::I32(b)) => compare_ints(comparison, len, a, b),
        (Typed::F64(a), Typed::F64(b)) => zip(len, a, b, |x, y| comparison.holds(compare_f64(x, y))),
        (Typed::Decimal(a), Typed::Decimal(b)) => decimal::compare(comparison, a, b, len),
        (Typed::Text(a), Typed::Text(b)) if kind == TypeKind::Bpchar => (0..len)
            .map(|i| comparison.holds(trim_blank_bytes(a.get(i)).cmp(trim_blank_bytes(b.get(i)))))
            .collect(),
        (Typed::Text(a), Typed::Text(b)) if kind != TypeKind::Citext => {
            (0..len).map(|i| comparison.holds(a.get(i).cmp(b.get(i)))).collect()
        }
        _ => (0..len)
            .map(|i| {
                let (a, b) = (left.get(i), right.get(i));
                !a.is_null() && !b.is_null() && comparison.holds(compare(&a, &b, kind))
            })
            .collect(),
    };
    Column::from_values(TypeKind::Bool, Values::Bool(result), Bitmap::union(left.nulls(), right.nulls()))
}

/// Addition, subtraction, multiplication, remainder; `None`: no loop for these types.
fn arithmetic(call: &Call, left: &Vector, right: &Vector, len: usize) -> Option<Result<Column>> {
    let kernel = call.function.kernel;
    let nulls = Bitmap::union(left.nulls(), right.nulls());
    // An overflow counts only where neither side is NULL: the body raises the error.
    let check = |failed: Vec<bool>| -> Result<(), SqlError> {
        let null = |i: usize| nulls.as_ref().is_some_and(|n| n.get(i));
        match (0..len).find(|i| failed[*i] && !null(*i)) {
            None => Ok(()),
            Some(i) => {
                let args = [left.get(i), right.get(i)];
                call.function.call(&EvalContext::constant(), &call.types, &args).map(|_| ())
            }
        }
    };
    macro_rules! integers {
        ($a:ident, $b:ident, $ty:ty, $values:ident) => {{
            let pairs = match kernel {
                Kernel::Add => zip(len, $a, $b, |x, y| <$ty>::from(x).overflowing_add(<$ty>::from(y))),
                Kernel::Sub => zip(len, $a, $b, |x, y| <$ty>::from(x).overflowing_sub(<$ty>::from(y))),
                Kernel::Rem => zip(len, $a, $b, |x, y| match <$ty>::from(y) {
                    0 => (0, true),
                    y => (<$ty>::from(x).wrapping_rem(y), false),
                }),
                _ => zip(len, $a, $b, |x, y| <$ty>::from(x).overflowing_mul(<$ty>::from(y))),
            };
            if pairs.iter().any(|p| p.1)
                && let Err(error) = check(pairs.iter().map(|p| p.1).collect())
            {
                return Some(Err(error));
            }
            Values::$values(pairs.into_iter().map(|p| p.0).collect())
        }};
    }
    let values = match (typed(left), typed(right), call.kind) {
        (Typed::I32(a), Typed::I32(b), TypeKind::Int4) => integers!(a, b, i32, I32),
        (Typed::I64(a), Typed::I64(b), TypeKind::Int8) => integers!(a, b, i64, I64),
        (Typed::I32(a), Typed::I64(b), TypeKind::Int8) => integers!(a, b, i64, I64),
        (Typed::I64(a), Typed::I32(b), TypeKind::Int8) => integers!(a, b, i64, I64),
        (Typed::F64(a), Typed::F64(b), TypeKind::Float8) => {
            let v = match kernel {
                Kernel::Add => zip(len, a, b, |x, y| x + y),
                Kernel::Sub => zip(len, a, b, |x, y| x - y),
                _ => zip(len, a, b, |x, y| x * y),
            };
            // Infinity and zero may be errors: the body decides.
            let suspicious = |v: &f64| v.is_infinite() || (kernel == Kernel::Mul && *v == 0.0);
            if v.iter().any(suspicious) {
                for (i, value) in v.iter().enumerate() {
                    if suspicious(value)
                        && let Err(error) = check((0..len).map(|k| k == i).collect())
                    {
                        return Some(Err(error));
                    }
                }
            }
            Values::F64(v)
        }
        (Typed::Decimal(a), Typed::Decimal(b), TypeKind::Numeric) => {
            Values::Decimal(decimal::arithmetic(kernel, a, b, len)?)
        }
        _ => return None,
    };
    Some(Ok(Column::from_values(call.kind, values, nulls)))
}

fn widen(kind: TypeKind, a: &Vector) -> Option<Column> {
    fn whole<T: Copy + Into<i64>>(v: &[T]) -> Values {
        Values::Decimal(Decimals::new(v.iter().map(|x| (*x).into()).collect(), 0))
    }
    let Vector::Column(c) = a else { return None };
    let values = match (c.values(), kind) {
        (Values::I16(v), TypeKind::Int4) => Values::I32(v.iter().map(|x| (*x).into()).collect()),
        (Values::I16(v), TypeKind::Int8) => Values::I64(v.iter().map(|x| (*x).into()).collect()),
        (Values::I32(v), TypeKind::Int8) => Values::I64(v.iter().map(|x| (*x).into()).collect()),
        (Values::I16(v), TypeKind::Float8) => Values::F64(v.iter().map(|x| (*x).into()).collect()),
        (Values::I32(v), TypeKind::Float8) => Values::F64(v.iter().map(|x| (*x).into()).collect()),
        (Values::I64(v), TypeKind::Float8) => Values::F64(v.iter().map(|x| *x as f64).collect()),
        (Values::I16(v), TypeKind::Numeric) => whole(v),
        (Values::I32(v), TypeKind::Numeric) => whole(v),
        (Values::I64(v), TypeKind::Numeric) => whole(v),
        // Infinities, and what is out of range, go the long way.
        (Values::I32(v), TypeKind::Timestamp) if v.iter().all(|days| days.unsigned_abs() < 1_000_000) => {
            Values::I64(v.iter().map(|days| i64::from(*days) * MICROS_PER_DAY).collect())
        }
        _ => return None,
    };
    Some(Column::from_values(kind, values, c.nulls().cloned()))
}
