//! The Apply operator, which evaluates a subquery in an expression (PostgreSQL's SubPlan).
//!
//! It runs the subplan for each input row and appends the result as a new column. An uncorrelated
//! subquery runs only once. Results of a correlated subquery can be memoized by parameter values.
//! An EXISTS that has run for many rows may go on with a [hash table](super::hashed_exists).

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_expr::func::{Builtin, Comparison};
use cairn_sql_expr::{Program, fold_truth, truth, truth_datum};
use cairn_sql_planner::plan::physical::{HashedKeys, Node};
use cairn_sql_types::batch::{Batch, Column};
use cairn_sql_types::{
    Array, Datum, Result, SqlError, SqlState, Type, TypeKind, hash, interrupt, is_equal, is_equal_in_query,
};
use hashbrown::HashTable;
use parking_lot::Mutex;

use super::hashed_exists::HashedExists;
use crate::join::nested_loop::set_slots;
use crate::row_hash::has_anonymous_records;
use crate::scan::prefetch::{IndexLookup, PrefetchProgress, prefetch_correlated};
use crate::scan::read_row;
use crate::scan::runtime_filter::{KeyFilteredInput, RuntimeFilter};
use crate::{ALL_ROWS, Context, ExecState, Operator, Plan, PlanRef};

/// How the rows of a subquery are reduced to a value.
pub enum SubplanKind {
    /// The value of the only row, or NULL if there is no row.
    Scalar,
    /// Whether there is a row.
    Exists,
    /// `left op ANY/ALL (subplan)`.
    Quantified {
        /// The comparison operator.
        operator: &'static Builtin,
        /// True for ALL, false for ANY.
        all: bool,
    },
    /// `ARRAY(subquery)`, with the element type.
    Array(TypeKind),
}

/// A compiled subquery in an expression.
pub struct Subquery {
    pub subplan: PlanRef,
    /// Correlation parameters: each slot number with the expression that computes its value from
    /// the input row.
    pub slots: Vec<(usize, Program)>,
    pub kind: SubplanKind,
    /// Whether reading from the subplan may lock rows.
    pub locks_rows: bool,
    /// The index lookups with which the subplan starts.
    pub(crate) lookups: Vec<IndexLookup>,
}

/// The cached result of an uncorrelated subquery, or `None` if it has not run yet.
pub type CachedSubqueryResult = Option<SubqueryResult>;

/// The values of the first column of a subquery.
#[derive(Default)]
pub struct SubqueryResult {
    values: Vec<Datum>,
    /// Hash index over `values`, which avoids a linear search for `= ANY` and `<> ALL`.
    hash_index: Option<ValueHashIndex>,
    /// The subplan, if it may have more values. The mutex is never contended; it only makes the
    /// result `Sync`.
    rest: Option<Mutex<Box<dyn Operator>>>,
}

struct ValueHashIndex {
    kind: TypeKind,
    table: HashTable<usize>,
    has_null: bool,
}

impl ValueHashIndex {
    /// Evaluates `left = ANY (values)`, or `left <> ALL (values)` if `all` is true.
    fn search(&self, values: &[Datum], left: &Datum, all: bool) -> Datum {
        let ValueHashIndex { kind, table, has_null } = self;
        if values.is_empty() {
            return Datum::Bool(all);
        }
        if left.is_null() {
            return Datum::Null;
        }
        match table.find(hash(left, *kind), |p| is_equal_in_query(&values[*p], left, *kind)) {
            Some(_) => Datum::Bool(!all),
            None if *has_null => Datum::Null,
            None => Datum::Bool(all),
        }
    }
}

impl Subquery {
    /// Evaluates the subquery for one input row. `left` is the left operand of IN, ANY or ALL.
    pub async fn evaluate(
        &self,
        cached: &mut CachedSubqueryResult,
        left: Option<Datum>,
        row: &[Datum],
        exec_state: &ExecState,
        cx: &mut Context<'_>,
    ) -> Result<Datum> {
        if let SubplanKind::Quantified { all, .. } = self.kind
            && self.locks_rows
            && (!self.slots.is_empty() || self.hashed_type().is_none())
        {
            set_slots(&self.slots, cx, row)?;
            cached.take_if(|_| !self.slots.is_empty());
            let open = || SubqueryResult {
                rest: Some(Mutex::new(self.subplan.open(exec_state))),
                ..Default::default()
            };
            return self.read_until_decided(cached.get_or_insert_with(open), left, all, cx).await;
        }
        if !self.slots.is_empty() {
            set_slots(&self.slots, cx, row)?;
            let result = SubqueryResult { values: self.run(exec_state, cx).await?, ..Default::default() };
            return self.combine(&result, left, cx);
        }
        if cached.is_none() {
            *cached = Some(self.index_result(self.run(exec_state, cx).await?)?);
        }
        self.combine(cached.as_ref().expect("the result was cached above"), left, cx)
    }

    /// Evaluates ANY or ALL, and reads no row after the one that decides the result.
    #[cairn_kv::boxed]
    async fn read_until_decided(
        &self,
        found: &mut SubqueryResult,
        left: Option<Datum>,
        all: bool,
        cx: &mut Context<'_>,
    ) -> Result<Datum> {
        let mut result = truth(&self.combine(found, left.clone(), cx)?);
        while result != Some(!all)
            && let Some(rest) = &mut found.rest
        {
            rest.get_mut().set_demand(1);
            let Some(batch) = rest.get_mut().next(cx).await? else {
                found.rest = None;
                break;
            };
            let values = (0..batch.len()).map(|i| batch.columns[0].get(batch.physical(i))).collect();
            let more = SubqueryResult { values, ..Default::default() };
            fold_truth(&mut result, truth(&self.combine(&more, left.clone(), cx)?), !all);
            found.values.extend(more.values);
        }
        Ok(truth_datum(result))
    }

    /// Runs the subplan and collects its first column. EXISTS stops after the first row.
    async fn run(&self, exec_state: &ExecState, cx: &mut Context<'_>) -> Result<Vec<Datum>> {
        let mut subplan = self.subplan.open(exec_state);
        if matches!(self.kind, SubplanKind::Exists) {
            subplan.set_demand(1);
        }
        let (mut values, mut bytes) = (Vec::new(), 0);
        while let Some(batch) = subplan.next(cx).await? {
            cx.check_cancel()?;
            for i in 0..batch.len() {
                let row_index = batch.physical(i);
                let value = batch.columns.first().map_or(Datum::Null, |c| c.get(row_index));
                bytes += VALUE_BYTES + value.heap_size();
                values.push(value);
            }
            cx.memory.check_unspillable(bytes)?;
            match self.kind {
                SubplanKind::Exists if !values.is_empty() => break,
                SubplanKind::Scalar if values.len() > 1 => {
                    return Err(SqlError::new(
                        SqlState::CARDINALITY_VIOLATION,
                        "more than one row returned by a subquery used as an expression",
                    ));
                }
                _ => {}
            }
        }
        Ok(values)
    }

    /// Returns the type as which values are hashed, if the operator allows a hash index.
    fn hashed_type(&self) -> Option<TypeKind> {
        let equality = |operator: &Builtin, all: bool| {
            let [left, right] = operator.args else { return None };
            let required = if all { Comparison::Ne } else { Comparison::Eq };
            let is_hashable = left == right || is_integer(*left) && is_integer(*right);
            (is_hashable && left.is_ordered() && operator.comparison() == Some(required))
                .then(|| operator.compared_type(self.subplan.kinds()[0]))
        };
        match &self.kind {
            SubplanKind::Quantified { operator, all } => equality(operator, *all),
            _ => None,
        }
    }

    /// Wraps the values for repeated use, and builds a hash index if the operator allows it.
    fn index_result(&self, values: Vec<Datum>) -> Result<SubqueryResult> {
        let kind = self.hashed_type();
        let build = |kind| {
            let hash_at = |position: &usize| hash(&values[*position], kind);
            let mut table = HashTable::with_capacity(values.len());
            for (position, value) in values.iter().enumerate().filter(|(_, v)| !v.is_null()) {
                let entry = table.entry(hash(value, kind), |p| is_equal(&values[*p], value, kind), hash_at);
                entry.or_insert(position);
            }
            ValueHashIndex { kind, table, has_null: values.iter().any(Datum::is_null) }
        };
        let hash_index = interrupt::catch(|| Ok(kind.map(build)))?;
        Ok(SubqueryResult { values, hash_index, rest: None })
    }

    fn combine(&self, found: &SubqueryResult, left: Option<Datum>, cx: &Context<'_>) -> Result<Datum> {
        let values = &found.values;
        Ok(match &self.kind {
            SubplanKind::Scalar => values.first().cloned().unwrap_or(Datum::Null),
            SubplanKind::Exists => Datum::Bool(!values.is_empty()),
            SubplanKind::Array(kind) => Array::accumulate(*kind, values.to_vec())?,
            SubplanKind::Quantified { operator, all } => {
                let left = left.expect("IN, ANY and ALL have a left operand");
                if let Some(hash_index) = &found.hash_index {
                    return interrupt::catch(|| {
                        // Detect dissimilar records in the same way as `check_record_keys`.
                        if has_anonymous_records(self.subplan.kinds()[0])
                            && let Some(first) = values.first()
                        {
                            is_equal(&left, first, hash_index.kind);
                        }
                        Ok(hash_index.search(values, &left, *all))
                    });
                }
                let types =
                    [operator.compared_type(self.subplan.kinds()[0]), operator.args[1]].map(Type::new);
                let mut result = Some(*all);
                for value in values {
                    let value =
                        interrupt::catch(|| operator.call(cx.eval, &types, &[left.clone(), value.clone()]))?;
                    if fold_truth(&mut result, truth(&value), !*all) {
                        break;
                    }
                }
                truth_datum(result)
            }
        })
    }
}

/// Estimated bytes per value, including its hash table entry but not its heap data.
const VALUE_BYTES: usize = 40;

fn is_integer(kind: TypeKind) -> bool {
    matches!(kind, TypeKind::Int2 | TypeKind::Int4 | TypeKind::Int8)
}

pub struct ApplyPlan {
    pub input: PlanRef,
    /// The subquery whose value is appended.
    pub subquery: Subquery,
    /// Left operand of IN, ANY or ALL.
    pub left: Option<Program>,
    /// Whether the subquery has side effects.
    pub has_effects: bool,
    /// Whether to return one row per batch. This is needed if the subquery has side effects such as
    /// locking: a consumer that fetches one row must acquire only one lock.
    pub row_at_a_time: bool,
    /// Whether results can be memoized, because equal slot values always give the same result.
    pub memoize: bool,
    /// An error of the subquery counts only if all these scans have a row.
    pub consumers: Vec<Node>,
    pub hashed: Option<Arc<HashedKeys>>,
    /// Type of the appended column.
    pub ty: TypeKind,
}

struct Apply {
    plan: Arc<ApplyPlan>,
    exec_state: ExecState,
    input: InputReader,
    cached_result: CachedSubqueryResult,
    /// `None` if memoization is disabled or has turned out to be ineffective.
    memo: Option<SubqueryMemo>,
    hashed: Option<Box<HashedExists>>,
}

/// The outer rows of the first search of all buckets, and of the next ones. Later searches take
/// half as many rows as came before, which bounds the work that a limit makes useless.
const FIRST_SEARCHED_ROWS: usize = 32;
const NEXT_SEARCHED_ROWS: usize = 128;

/// Size limit of the memoization cache.
const MAX_MEMO_BYTES: usize = 1 << 18;

/// Subquery results for earlier rows, keyed by slot values.
#[derive(Default)]
struct SubqueryMemo {
    values: BTreeMap<Vec<SlotValue>, Datum>,
    bytes: usize,
    hits: usize,
}

/// A cache key element. Limited to types whose equal values are indistinguishable, unlike `numeric`
/// 1.0 and 1.00.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum SlotValue {
    Null,
    Integer(i64),
    Text(String),
}

impl Apply {
    /// Evaluates the subquery for a row, reusing a cached result for the same slot values. Disables
    /// the cache if a slot value cannot be used as a key, or if the cache fills up without a hit.
    async fn evaluate_memoized(&mut self, row: &[Datum], cx: &mut Context<'_>) -> Result<Datum> {
        let subquery = &self.plan.subquery;
        set_slots(&subquery.slots, cx, row)?;
        let mut bytes = VALUE_BYTES;
        let key = subquery.slots.iter().map(|(slot, _)| {
            let value = &cx.eval.outer[*slot];
            bytes += VALUE_BYTES + value.heap_size();
            match value {
                Datum::Null => Some(SlotValue::Null),
                Datum::Int2(_) | Datum::Int4(_) | Datum::Int8(_) => value.as_i64().map(SlotValue::Integer),
                Datum::Text(text) => Some(SlotValue::Text(text.to_string())),
                _ => None,
            }
        });
        let key: Option<Vec<SlotValue>> = key.collect();
        if let (Some(memo), Some(key)) = (&mut self.memo, &key)
            && let Some(value) = memo.values.get(key)
        {
            memo.hits += 1;
            return Ok(value.clone());
        }
        let result =
            SubqueryResult { values: subquery.run(&self.exec_state, cx).await?, ..Default::default() };
        let value = subquery.combine(&result, None, cx)?;
        bytes += value.heap_size();
        match (&mut self.memo, key) {
            (Some(memo), Some(key)) if memo.bytes + bytes <= MAX_MEMO_BYTES => {
                memo.bytes += bytes;
                memo.values.insert(key, value.clone());
            }
            (Some(memo), Some(_)) if memo.hits > 0 => {}
            _ => self.memo = None,
        }
        Ok(value)
    }
}

/// Reads an input either in its own batches or one row at a time.
pub struct InputReader {
    input: Box<dyn Operator>,
    row_at_a_time: bool,
    /// Otherwise, the limit on the rows of the next batch. It grows with `returned`.
    max_rows: usize,
    returned: usize,
    /// Whether small batches are combined, because each costs requests and all rows are wanted.
    combines: bool,
    is_exhausted: bool,
    /// A batch that is returned in parts, and the index of its next row.
    pending: Option<(Batch, usize)>,
}

impl Plan for Arc<ApplyPlan> {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        Box::new(Apply {
            plan: self.clone(),
            exec_state: exec_state.clone(),
            input: InputReader::new(
                Box::new(KeyFilteredInput::new(self.input.open(exec_state))),
                self.row_at_a_time,
            )
            .for_subqueries(std::slice::from_ref(&self.subquery)),
            cached_result: None,
            memo: self.memoize.then(SubqueryMemo::default),
            hashed: self.hashed.clone().map(|plan| Box::new(HashedExists::new(plan))),
        })
    }
}

impl InputReader {
    pub fn new(input: Box<dyn Operator>, row_at_a_time: bool) -> InputReader {
        InputReader {
            input,
            row_at_a_time,
            max_rows: usize::MAX,
            returned: 0,
            combines: false,
            is_exhausted: false,
            pending: None,
        }
    }

    /// Starts with a small batch if a subquery searches all buckets, since the parent may stop early.
    #[must_use]
    pub fn for_subqueries(self, subqueries: &[Subquery]) -> InputReader {
        let is_costly =
            |own: &Subquery| !own.slots.is_empty() && own.lookups.iter().any(|lookup| lookup.spans_buckets);
        self.growing_if(subqueries.iter().any(is_costly))
    }

    /// Starts with a small batch if each row `is_costly`.
    #[must_use]
    pub fn growing_if(self, is_costly: bool) -> InputReader {
        if is_costly { InputReader { max_rows: FIRST_SEARCHED_ROWS, combines: true, ..self } } else { self }
    }

    /// See [`Operator::set_demand`]. `has_effects` tells whether the reader has side effects for
    /// each row.
    pub fn set_demand(&mut self, rows: usize, has_effects: bool) {
        self.row_at_a_time |= rows != ALL_ROWS && has_effects;
        self.combines &= rows == ALL_ROWS;
        self.input.set_demand(rows);
    }

    /// See [`Operator::push_runtime_filter`].
    pub fn push_runtime_filter(&mut self, filter: &RuntimeFilter) {
        self.input.push_runtime_filter(filter);
    }

    /// Returns the next rows as a dense batch.
    pub async fn next(&mut self, cx: &mut Context<'_>) -> Result<Option<Batch>> {
        let (mut batch, next) = match self.pending.take() {
            Some(pending) => pending,
            None if self.is_exhausted => return Ok(None),
            None => match self.input.next(cx).await? {
                Some(batch) => (batch.compact(), 0),
                None => return Ok(None),
            },
        };
        // A selective scan can return one row for each batch.
        while self.combines && !self.row_at_a_time && next == 0 && batch.rows < FIRST_SEARCHED_ROWS {
            let Some(more) = self.input.next(cx).await?.map(Batch::compact) else {
                self.is_exhausted = true;
                break;
            };
            for (column, more) in batch.columns.iter_mut().zip(&more.columns) {
                Arc::make_mut(column).extend(more);
            }
            batch.rows += more.rows;
        }
        let end = next + (batch.rows - next).min(if self.row_at_a_time { 1 } else { self.max_rows });
        self.returned += end - next;
        self.max_rows = self.max_rows.max(NEXT_SEARCHED_ROWS).max(self.returned / 2);
        if end < batch.rows {
            self.pending = Some((batch.clone(), end));
        }
        Ok(Some(super::limit::slice(batch, next, end).compact()))
    }
}

impl Operator for Apply {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let Some(mut batch) = self.input.next(cx).await? else { return Ok(None) };
            let plan = self.plan.clone();
            if let Some(hashed) = &mut self.hashed
                && let Some(found) = hashed.search(&plan.subquery.slots[0].1, &batch, cx).await?
            {
                batch.columns.push(Arc::new(found));
                return Ok(Some(batch));
            }
            let mut column = Column::new(plan.ty, batch.rows);
            let mut row = Vec::new();
            let mut prefetched = PrefetchProgress::default();
            for i in 0..batch.rows {
                // Locally, predicting a row's lookups costs more than finding its memoized result.
                let is_mostly_memoized = self.memo.as_ref().is_some_and(|memo| memo.hits > memo.values.len());
                if prefetched.is_due(i, cx.txn) && (!is_mostly_memoized || cx.txn.should_prefetch()) {
                    let Subquery { lookups, slots, .. } = &plan.subquery;
                    prefetched.end = prefetch_correlated(cx, (lookups, slots), &batch, i).await?;
                }
                read_row(&batch, i, &mut row);
                if self.memo.is_some() && batch.rows > 1 {
                    column.push(&self.evaluate_memoized(&row, cx).await?);
                    cx.check_cancel()?;
                    continue;
                }
                let left = plan.left.as_ref().map(|left| left.eval_row(cx.eval, &row)).transpose()?;
                let value =
                    plan.subquery.evaluate(&mut self.cached_result, left, &row, &self.exec_state, cx).await;
                match value {
                    Ok(value) => column.push(&value),
                    Err(error) => return raise_if_needed(error, &plan.consumers, cx).await.map(|()| None),
                }
                cx.check_cancel()?;
            }
            batch.columns.push(Arc::new(column));
            Ok(Some(batch))
        })
    }

    fn push_runtime_filter(&mut self, filter: &RuntimeFilter) {
        let width = self.plan.input.kinds().len();
        if !self.plan.has_effects
            && !self.plan.row_at_a_time
            && !self.plan.left.as_ref().is_some_and(Program::is_volatile)
            && filter.columns.iter().all(|column| *column < width)
        {
            self.input.push_runtime_filter(filter);
        }
    }

    fn set_demand(&mut self, rows: usize) {
        let subquery = &self.plan.subquery;
        // Each evaluation of the subquery may lock rows.
        self.input.set_demand(
            rows,
            self.plan.has_effects && !subquery.slots.is_empty()
                || subquery.locks_rows && self.plan.left.is_some(),
        );
    }
}

/// Fails with the `error` of a subquery, unless its data caused it and one of `consumers` is empty.
#[cairn_kv::boxed]
async fn raise_if_needed(error: SqlError, consumers: &[Node], cx: &mut Context<'_>) -> Result<()> {
    if !matches!(error.state().0, [b'2', b'1' | b'2', ..]) {
        return Err(error);
    }
    'consumers: for consumer in consumers {
        let mut scan = crate::compile::compile_omitting(consumer, &[])?.open(&ExecState::default());
        while let Some(batch) = scan.next(cx).await? {
            if !batch.is_empty() {
                continue 'consumers;
            }
        }
        return Ok(());
    }
    Err(error)
}
