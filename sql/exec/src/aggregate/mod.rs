//! Hash aggregation, and streaming aggregation of sorted input.
//!
//! When the groups in the hash table exceed `work_mem`, rows of new groups are partitioned by hash
//! into temporary files, and each partition is then aggregated separately. Every group therefore
//! sees its rows in input order, regardless of the memory limit. The states of the groups that are
//! already in memory can keep growing; the excess is charged to the statement's memory account.
//!
//! Arguments of DISTINCT aggregates spill in the same way. An aggregate with its own ORDER BY
//! buffers its arguments and processes them at the end, after sorting.

mod partial;
pub(crate) mod state;

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_kv::tunable;
use cairn_sql_expr::func::aggregate::SortDirection;
use cairn_sql_expr::{EvalContext, Program};
use cairn_sql_types::batch::{BATCH_ROWS, Batch, Column, ColumnValues};
use cairn_sql_types::{Datum, Result, Type, TypeKind, interrupt};

use self::state::{AggregateImpl, GroupStates};
use crate::context::MIN_UNSPILLABLE_BYTES;
use crate::operator::distinct::Distinct;
use crate::operator::limit::slice;
use crate::operator::sort::{SortColumn, sort_operator};
use crate::parallel::TASK_ROWS;
use crate::row_hash::{RowHashTable, hash_rows};
use crate::scan::runtime_filter::{KeyFilteredInput, RuntimeFilter};
use crate::spill::{BufferScan, MAX_SPILL_DEPTH, RowBuffer, RunScan, SpillPartitions, SpillRun};
use crate::{Context, ExecState, Operator, Plan, PlanRef};

/// A compiled aggregate call.
pub struct CompiledAggregate {
    pub function: AggregateImpl,
    /// The arguments, followed by any ORDER BY expressions that are not arguments.
    pub args: Vec<Program>,
    /// Number of leading elements of `args` that are arguments.
    pub arg_count: usize,
    pub distinct: bool,
    /// The aggregate's own ORDER BY, as positions in `args`.
    pub order: Arc<[SortColumn]>,
    /// The FILTER clause.
    pub filter: Option<Program>,
    /// Result type.
    pub ty: Type,
}

pub struct AggregatePlan {
    pub input: PlanRef,
    /// GROUP BY expressions.
    pub keys: Vec<Program>,
    pub calls: Vec<CompiledAggregate>,
    /// Groups that exist even if the input is empty (empty grouping sets). Each value is the last
    /// key of such a group; its other keys are NULL.
    pub totals: Vec<i32>,
    /// Whether the rows of each group are adjacent in the input, so that a group is complete when
    /// the next one starts.
    pub is_sorted: bool,
    /// Whether the keys and calls have no side effects and need no session, so that workers may
    /// evaluate them.
    pub is_pure: bool,
}

struct Aggregation {
    plan: Arc<AggregatePlan>,
    input: Box<dyn Operator>,
    /// Group keys, indexed by group number.
    groups: RowHashTable,
    states: Vec<AggregateCallState>,
    /// Input rows consumed so far. Memory usage is checked again when this reaches `measure_at`.
    rows: usize,
    measure_at: usize,
    /// Bytes in use when spilling started.
    bytes_at_spill: usize,
    /// Bytes charged to the statement's memory account.
    reserved_bytes: usize,
    done: bool,
    next_group: usize,
    /// For sorted input: the first rows of the group that follows those in `groups`.
    next_group_rows: Option<Batch>,
    /// Recursion depth: the number of times the input has been partitioned.
    level: u32,
    /// Spill files for the rows of groups that do not fit in memory.
    spill: Option<SpillPartitions>,
    pending_partitions: std::vec::IntoIter<Arc<SpillRun>>,
    current_partition: Option<Box<Aggregation>>,
}

/// The per-group states of one aggregate call.
struct AggregateCallState {
    groups: GroupStates,
    /// Set for a DISTINCT aggregate.
    distinct: Option<DistinctArgs>,
    /// Set for an aggregate with ORDER BY.
    ordered: Option<OrderedArgs>,
}

/// Buffered arguments of an aggregate with ORDER BY. Each row starts with its group number.
struct OrderedArgs {
    kinds: Arc<[TypeKind]>,
    rows: RowBuffer,
    /// Number of buffered rows per group.
    sizes: Vec<u64>,
    columns: Arc<[SortColumn]>,
    arg_count: usize,
}

/// Arguments that a DISTINCT aggregate has already seen. Each row starts with its group number.
struct DistinctArgs {
    kinds: Arc<[TypeKind]>,
    rows: RowHashTable,
    /// Spill files for arguments that are not in `rows`, once `rows` is full.
    spill: Option<SpillPartitions>,
}

impl Plan for Arc<AggregatePlan> {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        Box::new(Aggregation::new(self, Box::new(KeyFilteredInput::new(self.input.open(exec_state))), 0))
    }
}

/// Tracks the memory usage of an aggregate state while it consumes spilled or sorted arguments.
#[derive(Default)]
struct StateMemoryTracker {
    /// Rows consumed so far. Memory usage is checked again when this reaches `measure_at`.
    rows: usize,
    measure_at: usize,
    /// Bytes charged to the statement's memory account.
    reserved_bytes: usize,
}

/// Input for one aggregate call: the group number of each row, the argument columns, and the row
/// count. If there are no group numbers, all rows belong to group 0.
pub type AggregateInput = (Vec<u32>, Vec<Arc<Column>>, usize);

impl CompiledAggregate {
    /// Evaluates the arguments for a dense batch. `group_of` is empty if there is only one group.
    fn evaluate_input(&self, batch: &Batch, group_of: &[u32], eval: &EvalContext) -> Result<AggregateInput> {
        let (filtered, group_ids) = match &self.filter {
            None => (None, group_of.to_vec()),
            Some(filter) => {
                let selected = filter.select(eval, batch)?;
                let group_ids = selected.iter().filter_map(|i| group_of.get(*i as usize)).copied().collect();
                // With a selection vector, only the columns that the arguments read are copied.
                (Some(Batch { selection: Some(selected), ..batch.clone() }), group_ids)
            }
        };
        let input = filtered.as_ref().unwrap_or(batch);
        let args = self.args.iter().map(|p| p.eval(eval, input)).collect::<Result<Vec<_>>>()?;
        Ok((group_ids, args, input.len()))
    }
}

impl AggregateCallState {
    fn new(call: &CompiledAggregate) -> AggregateCallState {
        let types: Vec<Type> = call.args.iter().map(Program::ty).collect();
        let kinds = || -> Arc<[TypeKind]> {
            std::iter::once(TypeKind::Int8).chain(types.iter().map(|t| t.kind)).collect()
        };
        let distinct = call.distinct.then(|| {
            let kinds = kinds();
            DistinctArgs { rows: RowHashTable::new(&kinds), kinds, spill: None }
        });
        let ordered = (!call.order.is_empty()).then(|| {
            let shifted = call.order.iter().map(|key| SortColumn { index: key.index + 1, ..*key });
            let (kinds, columns) = (kinds(), shifted.collect());
            OrderedArgs {
                rows: RowBuffer::new(kinds.clone()),
                kinds,
                sizes: Vec::new(),
                columns,
                arg_count: call.arg_count,
            }
        });
        let direction =
            |key: &SortColumn| SortDirection { descending: key.descending, nulls_first: key.nulls_first };
        let order: Vec<SortDirection> = call.order.iter().map(direction).collect();
        AggregateCallState {
            groups: call.function.new_states(&types[..call.arg_count], &order),
            distinct,
            ordered,
        }
    }

    async fn consume(&mut self, mut input: AggregateInput, cx: &mut Context<'_>) -> Result<()> {
        if let Some(seen) = &mut self.distinct {
            input = seen.deduplicate(input, cx)?;
        }
        if input.2 > 0 {
            self.update(&input, cx).await?;
        }
        Ok(())
    }

    async fn update(&mut self, update: &AggregateInput, cx: &mut Context<'_>) -> Result<()> {
        if let Some(ordered) = &mut self.ordered {
            let (group_ids, args, rows) = update;
            ordered.count(group_ids, *rows);
            let columns =
                std::iter::once(Arc::new(group_number_column(group_ids, *rows))).chain(args.iter().cloned());
            return ordered.rows.push(Batch::new(columns.collect(), *rows), cx);
        }
        self.groups.advance(update, cx).await
    }

    fn check_memory(&self, tracker: &mut StateMemoryTracker, rows: usize, cx: &Context<'_>) -> Result<()> {
        tracker.rows += rows;
        if tracker.rows < tracker.measure_at {
            return Ok(());
        }
        tracker.measure_at = tracker.rows + tracker.rows / 8;
        let excess = self.groups.memory().saturating_sub(cx.memory.limit().max(MIN_UNSPILLABLE_BYTES));
        cx.memory.reserve(excess.saturating_sub(tracker.reserved_bytes))?;
        tracker.reserved_bytes = tracker.reserved_bytes.max(excess);
        Ok(())
    }

    /// Feeds the spilled DISTINCT arguments and the buffered ORDER BY arguments to the aggregate.
    /// Returns the number of bytes charged to the memory account.
    async fn finish(&mut self, cx: &mut Context<'_>) -> Result<usize> {
        let mut tracker = StateMemoryTracker::default();
        if let Some(DistinctArgs { kinds, spill: Some(split), .. }) = self.distinct.take() {
            for run in split.finish()? {
                let mut new = Distinct::new(Box::new(RunScan::new(run)), kinds.clone(), 1);
                while let Some(batch) = new.next(cx).await? {
                    let update = split_group_numbers(batch);
                    self.update(&update, cx).await?;
                    self.check_memory(&mut tracker, update.2, cx)?;
                }
            }
        }
        if let Some(OrderedArgs { kinds, rows, sizes, columns, arg_count }) = self.ordered.take() {
            self.groups.set_group_sizes(&sizes);
            let mut rows = sort_operator(Box::new(BufferScan::new(rows)), kinds, columns);
            while let Some(batch) = rows.next(cx).await? {
                let mut update = split_group_numbers(batch);
                update.1.truncate(arg_count);
                self.groups.advance(&update, cx).await?;
                self.check_memory(&mut tracker, update.2, cx)?;
            }
        }
        Ok(tracker.reserved_bytes)
    }
}

impl OrderedArgs {
    fn count(&mut self, group_ids: &[u32], rows: usize) {
        let max_group = group_ids.iter().max().map_or(0, |group| *group as usize);
        self.sizes.resize(self.sizes.len().max(max_group + 1), 0);
        match group_ids {
            [] => self.sizes[0] += rows as u64,
            group_ids => group_ids.iter().for_each(|group| self.sizes[*group as usize] += 1),
        }
    }
}

/// Builds a column of group numbers. If `group_ids` is empty, all rows belong to group 0.
fn group_number_column(group_ids: &[u32], rows: usize) -> Column {
    let mut column = Column::new(TypeKind::Int8, rows);
    (0..rows).for_each(|i| column.push_i64(group_ids.get(i).copied().unwrap_or(0) as i64));
    column
}

/// Splits a batch whose first column is the group number into group numbers and arguments.
fn split_group_numbers(batch: Batch) -> AggregateInput {
    let mut batch = batch.compact();
    let group_ids = batch.columns.remove(0);
    let ColumnValues::I64(group_ids) = group_ids.values() else {
        unreachable!("the first column holds int8 group numbers")
    };
    (group_ids.iter().map(|group| *group as u32).collect(), batch.columns, batch.rows)
}

impl DistinctArgs {
    /// Returns the arguments that have not been seen before. Once spilling has started, it writes
    /// unseen arguments to the spill files instead and returns no rows.
    fn deduplicate(
        &mut self,
        (group_ids, args, rows): AggregateInput,
        cx: &Context<'_>,
    ) -> Result<AggregateInput> {
        let group_column = group_number_column(&group_ids, rows);
        let columns: Vec<&Column> =
            std::iter::once(&group_column).chain(args.iter().map(Arc::as_ref)).collect();
        let hashes = hash_rows(&columns, rows)?;
        let new: Vec<u32> = match &mut self.spill {
            None => self.rows.add_rows(&columns, &hashes)?,
            Some(split) => {
                let found = self.rows.find_rows(&columns, &hashes)?;
                split.add(&columns, &hashes, (0..rows as u32).filter(|i| found[*i as usize].is_none()))?;
                Vec::new()
            }
        };
        if self.spill.is_none() && cx.memory.should_spill(self.rows.memory()) {
            self.spill = Some(SpillPartitions::new(&self.kinds, 0, cx)?);
        }
        let args = args.iter().map(|c| Arc::new(c.gather(&new))).collect();
        let group_ids = if group_ids.is_empty() {
            group_ids
        } else {
            new.iter().map(|i| group_ids[*i as usize]).collect()
        };
        Ok((group_ids, args, new.len()))
    }
}

impl Aggregation {
    fn new(plan: &Arc<AggregatePlan>, input: Box<dyn Operator>, level: u32) -> Aggregation {
        let kinds: Vec<TypeKind> = plan.keys.iter().map(|p| p.ty().kind).collect();
        let mut groups = RowHashTable::new(&kinds);
        // Add the empty grouping sets only at the top level, not again for each spilled partition.
        for total in plan.totals.iter().filter(|_| level == 0) {
            let last = kinds.len() - 1;
            let key = |i: usize| if i == last { Datum::Int4(*total) } else { Datum::Null };
            let row: Vec<Column> =
                kinds.iter().enumerate().map(|(i, kind)| Column::repeat(*kind, &key(i), 1)).collect();
            let row: Vec<&Column> = row.iter().collect();
            let mut hash = [0];
            row.iter().for_each(|column| column.hash_rows(&mut hash));
            groups.find_or_add(&row, 0, hash[0]);
        }
        Aggregation {
            input,
            groups,
            states: plan.calls.iter().map(AggregateCallState::new).collect(),
            plan: plan.clone(),
            rows: 0,
            measure_at: 0,
            bytes_at_spill: 0,
            reserved_bytes: 0,
            done: false,
            next_group: 0,
            next_group_rows: None,
            level,
            spill: None,
            pending_partitions: Vec::new().into_iter(),
            current_partition: None,
        }
    }

    /// Assigns a group number to each row of a dense batch. Returns the batch without the rows that
    /// were spilled, and the group numbers.
    fn assign_groups(&mut self, batch: Batch, cx: &Context<'_>) -> Result<(Batch, Vec<u32>)> {
        let keys = self.plan.keys.iter().map(|p| p.eval(cx.eval, &batch)).collect::<Result<Vec<_>>>()?;
        let keys: Vec<&Column> = keys.iter().map(Arc::as_ref).collect();
        let hashes = hash_rows(&keys, batch.rows)?;
        let Some(split) = &mut self.spill else {
            return Ok((batch, self.groups.number_rows(&keys, &hashes)?));
        };
        let (mut groups, mut in_memory, mut spilled) = (Vec::new(), Vec::new(), Vec::new());
        for (i, found) in self.groups.find_rows(&keys, &hashes)?.into_iter().enumerate() {
            match found {
                Some(group) => {
                    groups.push(group as u32);
                    in_memory.push(i as u32);
                }
                None => spilled.push(i as u32),
            }
        }
        let columns: Vec<&Column> = batch.columns.iter().map(Arc::as_ref).collect();
        split.add(&columns, &hashes, spilled.into_iter())?;
        let mut batch = batch;
        batch.selection = Some(in_memory);
        Ok((batch.compact(), groups))
    }

    async fn consume(&mut self, batch: Batch, cx: &mut Context<'_>) -> Result<()> {
        let plan = self.plan.clone();
        self.rows += batch.rows;
        let (batch, group_of) = match plan.keys.is_empty() {
            true => (batch, Vec::new()),
            false => self.assign_groups(batch, cx)?,
        };
        let groups = if plan.keys.is_empty() { 1 } else { self.groups.len() };
        for (call, state) in plan.calls.iter().zip(&mut self.states) {
            state.groups.resize(groups);
            let input = call.evaluate_input(&batch, &group_of, cx.eval)?;
            state.consume(input, cx).await?;
        }
        self.check_memory(cx)
    }

    /// Starts spilling if the groups exceed `work_mem`, and charges further growth to the memory
    /// account.
    fn check_memory(&mut self, cx: &Context<'_>) -> Result<()> {
        if self.rows < self.measure_at {
            return Ok(());
        }
        self.measure_at = self.rows + self.rows / 8;
        let states = self.states.iter().map(|s| s.groups.memory()).sum::<usize>();
        let (bytes, limit) = (self.groups.memory() + states, cx.memory.limit());
        let can_spill = !self.plan.keys.is_empty() && !self.plan.is_sorted && self.level < MAX_SPILL_DEPTH;
        if cx.memory.should_spill(bytes) && can_spill && self.spill.is_none() {
            self.spill = Some(SpillPartitions::new(self.plan.input.kinds(), self.level, cx)?);
            self.bytes_at_spill = bytes;
        }
        let excess = bytes.saturating_sub(self.bytes_at_spill.max(limit));
        cx.memory.reserve(excess.saturating_sub(self.reserved_bytes))?;
        self.reserved_bytes = self.reserved_bytes.max(excess);
        Ok(())
    }

    /// Returns the next complete groups of a sorted input.
    async fn next_sorted_groups(&mut self, cx: &mut Context<'_>) -> Result<Option<Batch>> {
        if self.next_group == self.groups.len() && !self.done {
            cx.memory.release(std::mem::take(&mut self.reserved_bytes));
            self.groups = RowHashTable::new(&self.plan.keys.iter().map(|p| p.ty().kind).collect::<Vec<_>>());
            self.states = self.plan.calls.iter().map(AggregateCallState::new).collect();
            (self.next_group, self.rows, self.measure_at) = (0, 0, 0);
            self.consume_complete_groups(cx).await?;
            for state in &mut self.states {
                self.reserved_bytes += state.finish(cx).await?;
            }
        }
        self.emit_groups(self.groups.len(), cx).await
    }

    /// Consumes sorted input until at least one group is complete, and stops between two groups.
    async fn consume_complete_groups(&mut self, cx: &mut Context<'_>) -> Result<()> {
        if let Some(batch) = self.next_group_rows.take() {
            self.consume(batch, cx).await?;
        }
        while let Some(batch) = self.input.next(cx).await? {
            cx.check_cancel()?;
            let batch = batch.compact();
            let Some(last) = batch.rows.checked_sub(1) else { continue };
            let keys = Program::eval_all(&self.plan.keys, cx.eval, &batch)?;
            let keys: Vec<&Column> = keys.iter().map(Arc::as_ref).collect();
            let differs = |row: &usize| keys.iter().any(|key| key.compare_rows(*row, key, last).is_ne());
            let last_start = interrupt::catch(|| Ok((0..last).rfind(differs)))?.map_or(0, |row| row + 1);
            if last_start == 0
                && (self.rows == 0
                    || self.groups.find_rows(&keys, &hash_rows(&keys, batch.rows)?[..1])?[0].is_some())
            {
                self.consume(batch, cx).await?;
                continue;
            }
            self.next_group_rows = Some(slice(batch.clone(), last_start, last + 1).compact());
            if last_start > 0 {
                // These groups are returned at once. Like a hash aggregation before it spills, they
                // may exceed `work_mem` by the states of one batch.
                self.measure_at = usize::MAX;
                self.consume(slice(batch, 0, last_start).compact(), cx).await?;
            }
            return Ok(());
        }
        self.done = true;
        Ok(())
    }

    /// Returns the next batch of results from the first `groups` groups.
    async fn emit_groups(&mut self, groups: usize, cx: &mut Context<'_>) -> Result<Option<Batch>> {
        if self.next_group >= groups {
            return Ok(None);
        }
        let end = groups.min(self.next_group + BATCH_ROWS);
        let rows: Vec<u32> = (self.next_group as u32..end as u32).collect();
        let mut columns: Vec<Arc<Column>> =
            self.groups.columns.iter().map(|c| Arc::new(c.gather(&rows))).collect();
        for (call, state) in self.plan.calls.iter().zip(&mut self.states) {
            // With empty input, the states have not been allocated yet.
            state.groups.resize(end);
            let mut column = Column::new(call.ty.kind, rows.len());
            state.groups.finalize_into(self.next_group..end, &mut column, cx).await?;
            columns.push(Arc::new(column));
        }
        self.next_group = end;
        Ok(Some(Batch::new(columns, rows.len())))
    }
}

impl Operator for Aggregation {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            if self.plan.is_sorted {
                return self.next_sorted_groups(cx).await;
            }
            if !self.done {
                while let Some(batch) = self.input.next(cx).await? {
                    cx.check_cancel()?;
                    let was_small = self.rows < tunable!(TASK_ROWS);
                    self.consume(batch.compact(), cx).await?;
                    if was_small && self.rows >= tunable!(TASK_ROWS) && self.consume_in_parallel(cx).await? {
                        break;
                    }
                }
                for state in &mut self.states {
                    self.reserved_bytes += state.finish(cx).await?;
                }
                if let Some(split) = self.spill.take() {
                    self.pending_partitions = split.finish()?.into_iter();
                }
                self.done = true;
            }
            let groups = if self.plan.keys.is_empty() { 1 } else { self.groups.len() };
            if let Some(batch) = self.emit_groups(groups, cx).await? {
                return Ok(Some(batch));
            }
            // Release the memory for the next partition.
            cx.memory.release(std::mem::take(&mut self.reserved_bytes));
            self.states.clear();
            self.groups = RowHashTable::new(&[]);
            self.next_group = usize::MAX;
            loop {
                if let Some(part) = &mut self.current_partition
                    && let Some(batch) = part.next(cx).await?
                {
                    return Ok(Some(batch));
                }
                let Some(run) = self.pending_partitions.next() else { return Ok(None) };
                let part = Aggregation::new(&self.plan, Box::new(RunScan::new(run)), self.level + 1);
                self.current_partition = Some(Box::new(part));
            }
        })
    }

    /// Passes on a filter of grouping columns. It must drop whole groups, because an expression
    /// between this operator and the join could fail on the aggregates of an incomplete one.
    fn push_runtime_filter(&mut self, filter: &RuntimeFilter) {
        if self.plan.is_pure
            && self.plan.totals.is_empty()
            && let Some(filter) = filter.remap(|column| self.plan.keys.get(column)?.as_column())
        {
            self.input.push_runtime_filter(&filter);
        }
    }
}
