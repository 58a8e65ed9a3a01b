//! The window function operator (PostgreSQL's WindowAgg).
//!
//! The input is sorted by PARTITION BY and ORDER BY. Each input batch is returned with one extra
//! column per window function. Rows stay in the [`store`] for as long as a frame can still include
//! them. A batch is computed once all later rows that its frames need have been read; for a running
//! sum, these are the peers of its last row.
//!
//! Frame bounds only move forward ([`frame`]), so aggregates are updated incrementally with the
//! rows that enter and leave the frame. An aggregate that cannot remove rows exactly is recomputed
//! ([`call`]).

mod call;
mod frame;
mod range_offset;
mod run_condition;
mod store;
mod user_aggregate;

use std::ops::Range;
use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_expr::Program;
use cairn_sql_types::batch::{Batch, Column, ColumnValues};
use cairn_sql_types::{Datum, Result, TypeKind, interrupt};

use self::call::{Lookahead, WindowCallState};
use self::frame::{FrameContext, FrameTracker, RowPositions};
use self::store::{NEW_PARTITION, NEW_PEERS, WindowBuffer};
use crate::operator::limit::slice;
use crate::operator::sort::SortColumn;
use crate::{ALL_ROWS, Context, ExecState, Operator, Plan, PlanRef};

pub use self::call::{CompiledWindowCall, WindowFunctionImpl};
pub use self::run_condition::with_run_conditions;

/// Window functions that share one PARTITION BY and ORDER BY.
pub struct WindowPlan {
    /// Sorted by `partition` and `order`.
    pub input: PlanRef,
    /// Expressions that are evaluated for each input row and appended as extra columns.
    pub computed: Vec<Program>,
    /// The PARTITION BY columns.
    pub partition: Vec<usize>,
    /// The ORDER BY columns.
    pub order: Vec<SortColumn>,
    pub calls: Vec<CompiledWindowCall>,
}

struct WindowAgg {
    plan: Arc<WindowPlan>,
    input: Box<dyn Operator>,
    is_done: bool,
    store: WindowBuffer,
    /// The last row read. The next row is compared with it to detect boundaries.
    last_row: Option<(Batch, usize)>,
    /// The row numbers at which the latest partition and the latest peer group start.
    last_boundaries: [u64; 2],
    calls: Vec<WindowCallState>,
    lookahead: Lookahead,
    /// The number of the first row of the next batch to compute.
    next: u64,
    /// The batch being computed, if any.
    current: Option<(Batch, RowPositions)>,
    /// Number of rows of `front` that were returned early because the results are large.
    returned: usize,
    /// For the row before `next`: the start of its partition, the start of its peer group, and the
    /// number of that group.
    previous_position: (u64, u64, u64),
    demand: usize,
}

impl Plan for Arc<WindowPlan> {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        let computed = self.computed.iter().map(|program| program.ty().kind);
        let kinds = self.input.kinds().iter().copied().chain(computed).chain([TypeKind::Int2]).collect();
        Box::new(WindowAgg {
            plan: self.clone(),
            input: self.input.open(exec_state),
            is_done: false,
            store: WindowBuffer::new(kinds),
            last_row: None,
            last_boundaries: [0, 0],
            calls: Vec::new(),
            lookahead: Lookahead::default(),
            next: 0,
            current: None,
            returned: 0,
            previous_position: (0, 0, 0),
            demand: ALL_ROWS,
        })
    }
}

impl WindowAgg {
    /// Adds a batch to the store, with a flag column that marks partition and peer group
    /// boundaries.
    fn buffer_batch(&mut self, batch: Batch, cx: &Context<'_>) -> Result<()> {
        let mut batch = batch.compact();
        if batch.rows == 0 {
            return Ok(());
        }
        let computed = Program::eval_all(&self.plan.computed, cx.eval, &batch)?;
        batch.columns.extend(computed);
        if self.calls.is_empty() {
            self.init_calls(&batch)?;
        }
        let plan = &self.plan;
        let mut flags = Column::new(TypeKind::Int2, batch.rows);
        interrupt::catch(|| {
            for i in 0..batch.rows {
                let (other, j) = match (&self.last_row, i) {
                    (None, 0) => {
                        flags.push_i16(NEW_PARTITION | NEW_PEERS);
                        continue;
                    }
                    (Some((last, j)), 0) => (last, *j),
                    _ => (&batch, i - 1),
                };
                let differs =
                    |column: usize| batch.columns[column].compare_rows(i, &other.columns[column], j).is_ne();
                let flag = if plan.partition.iter().any(|column| differs(*column)) {
                    NEW_PARTITION | NEW_PEERS
                } else if plan.order.iter().any(|key| differs(key.index)) {
                    NEW_PEERS
                } else {
                    0
                };
                if flag != 0 {
                    let row = self.store.end() + i as u64;
                    self.last_boundaries[1] = row;
                    if flag & NEW_PARTITION != 0 {
                        self.last_boundaries[0] = row;
                    }
                }
                flags.push_i16(flag);
            }
            Ok(())
        })?;
        self.last_row = Some((batch.clone(), batch.rows - 1));
        batch.columns.push(Arc::new(flags));
        self.store.push(batch, cx)
    }

    /// Initializes the calls from the first batch, which supplies the frame offsets.
    fn init_calls(&mut self, batch: &Batch) -> Result<()> {
        let key = self.plan.order.first().map(|key| (*key, batch.columns[key.index].kind()));
        for call in &self.plan.calls {
            let frame = call
                .frame
                .try_map(|column| Ok::<Datum, cairn_sql_types::SqlError>(batch.columns[*column].get(0)))?;
            let frames = FrameTracker::new(&frame, key)?;
            let Lookahead { rows, peers, partition } = call.lookahead(&frames);
            self.lookahead.rows = self.lookahead.rows.max(rows);
            self.lookahead.peers |= peers;
            self.lookahead.partition |= partition;
            self.calls.push(call.start(frames));
        }
        Ok(())
    }

    /// Returns the next batch and its row positions, if all rows that it needs have been read.
    fn next_ready_batch(&self) -> Result<Option<(Batch, RowPositions)>> {
        if self.next == self.store.end() {
            return Ok(None);
        }
        let (batch, start) = self.store.batch(self.next)?;
        let end = start + batch.rows as u64;
        let [partition, peers] = self.last_boundaries.map(|row| row >= end);
        let Lookahead { rows, peers: needs_peers, partition: needs_partition } = self.lookahead;
        let is_ready = self.is_done
            || partition
            || !needs_partition && (peers || !needs_peers) && self.store.end() >= end.saturating_add(rows);
        if !is_ready {
            return Ok(None);
        }
        let positions = self.row_positions(&batch, start);
        Ok(Some((batch, positions)))
    }

    fn row_positions(&self, batch: &Batch, start: u64) -> RowPositions {
        let ColumnValues::I16(flags) = batch.columns[batch.columns.len() - 1].values() else {
            unreachable!("the last column holds the boundary flags")
        };
        let (mut partition, mut peers, mut group) = self.previous_position;
        let mut positions = RowPositions { start, ..RowPositions::default() };
        for (flag, row) in flags.iter().zip(start..) {
            if flag & NEW_PARTITION != 0 {
                (partition, group) = (row, 0);
            }
            if flag & NEW_PEERS != 0 {
                peers = row;
                group += 1;
            }
            positions.partitions.push(partition..partition);
            positions.peers.push(peers..peers);
            positions.groups.push(group);
        }
        let end = start + batch.rows as u64;
        let next = |flag: i16| self.store.next_boundary(end, flag).unwrap_or(self.store.end());
        let set_ends = |ranges: &mut [Range<u64>], flag: i16| {
            let mut until = next(flag);
            for (i, range) in ranges.iter_mut().enumerate().rev() {
                range.end = until;
                if flags[i] & flag != 0 {
                    until = start + i as u64;
                }
            }
        };
        set_ends(&mut positions.partitions, NEW_PARTITION);
        set_ends(&mut positions.peers, NEW_PEERS);
        positions
    }

    /// Returns the rows of the current batch up to position `end`, with the function results
    /// appended.
    fn take_rows(&mut self, batch: &Batch, end: usize) -> Batch {
        let columns = batch.columns[..self.plan.input.kinds().len()].to_vec();
        let from = std::mem::replace(&mut self.returned, end);
        let mut rows = slice(Batch::new(columns, batch.rows), from, end).compact();
        rows.columns.extend(self.calls.iter_mut().map(|call_state| Arc::new(call_state.take(end))));
        rows
    }

    /// Completes the current batch, discards stored rows that are no longer needed, and returns the
    /// batch's remaining rows.
    fn finish_batch(&mut self, batch: &Batch, positions: &RowPositions) -> Batch {
        let end = positions.start + batch.rows as u64;
        let first_needed = self.calls.iter().zip(&self.plan.calls);
        let first_needed =
            first_needed.map(|(call_state, call)| call_state.first_needed_row(call, positions, end)).min();
        self.store.discard_before(first_needed.unwrap_or(end).min(end));
        self.next = end;
        let last = batch.rows - 1;
        self.previous_position =
            (positions.partitions[last].start, positions.peers[last].start, positions.groups[last]);
        let rows = self.take_rows(batch, batch.rows);
        self.returned = 0;
        self.calls.iter_mut().for_each(WindowCallState::next_batch);
        rows
    }
}

impl Operator for WindowAgg {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            loop {
                if let Some((batch, positions)) = self.current.take() {
                    let mut is_complete = true;
                    let key = self.plan.order.first().map(|key| key.index);
                    let store = &self.store;
                    for (call_state, call) in self.calls.iter_mut().zip(&self.plan.calls) {
                        is_complete &= match call_state.is_user_defined() {
                            true => {
                                call_state
                                    .compute_user_defined(call, &positions, store, (&batch, key), cx)
                                    .await?
                            }
                            false => {
                                let frame_cx = FrameContext { store, batch: &batch, eval: &*cx.eval, key };
                                interrupt::catch(|| call_state.compute(call, &positions, frame_cx))?
                            }
                        };
                    }
                    cx.memory.check_unspillable(self.calls.iter().map(WindowCallState::memory).sum())?;
                    if is_complete {
                        return Ok(Some(self.finish_batch(&batch, &positions)));
                    }
                    let ready = self.calls.iter().map(WindowCallState::computed_rows).min().unwrap_or(0);
                    let is_full = self.calls.iter().any(WindowCallState::is_full) && ready > self.returned;
                    let rows = is_full.then(|| self.take_rows(&batch, ready));
                    self.current = Some((batch, positions));
                    if rows.is_some() {
                        return Ok(rows);
                    }
                    cx.yield_now().await?;
                    continue;
                }
                self.current = self.next_ready_batch()?;
                if self.current.is_some() {
                    continue;
                }
                if self.is_done {
                    return Ok(None);
                }
                cx.check_cancel()?;
                let reads_groups = self.lookahead.partition || self.lookahead.peers;
                self.input.set_demand(if reads_groups { ALL_ROWS } else { crate::join_demand(self.demand) });
                match self.input.next(cx).await? {
                    Some(batch) => self.buffer_batch(batch, cx)?,
                    None => self.is_done = true,
                }
            }
        })
    }

    fn set_demand(&mut self, rows: usize) {
        self.demand = rows;
    }
}
