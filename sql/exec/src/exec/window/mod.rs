//! Window functions.
//!
//! The input comes sorted by partition and order, and is passed on batch by batch with a column for each function.
//! Rows are kept ([`store`]) as long as a frame may still reach them, and a batch waits until what its frames reach
//! behind it has been read: for a running sum those are the rows equal to its last one. Bounds of frames only move forward
//! ([`frame`]), so what has entered a frame and what leaves it is told to the aggregate, which forgets the latter where it
//! can do so exactly, and else begins anew ([`call`]).

mod call;
mod distance;
mod fold;
mod frame;
mod store;

use std::ops::Range;
use std::sync::Arc;

use cairn_kv::seam::BoxFuture;

use self::call::{Ahead, Running};
pub use self::call::{Call, Function};
use self::frame::{Frames, Places, Surroundings};
use self::store::{NEW_PARTITION, NEW_PEERS, Store};
use super::limit::slice;
use super::sort::SortColumn;
use super::{Context, Meters, Operator, Plan, PlanRef};
use crate::Result;
use crate::batch::{Batch, Column, Values};
use crate::expr::Program;
use crate::interrupt;
use crate::types::{Datum, TypeKind};

/// Window functions over one partitioning and order.
pub struct WindowPlan {
    /// Input, sorted.
    pub input: PlanRef,
    /// What is computed for each row as it comes: columns behind the input's.
    pub computed: Vec<Program>,
    /// Columns that tell partitions apart.
    pub partition: Vec<usize>,
    /// The order within them.
    pub order: Vec<SortColumn>,
    /// Functions.
    pub calls: Vec<Call>,
}

struct Window {
    plan: Arc<WindowPlan>,
    input: Box<dyn Operator>,
    is_done: bool,
    store: Store,
    /// The last row read, for the marks of the next one.
    last: Option<(Batch, usize)>,
    /// The last rows that began a partition, and one of peers.
    last_marks: [u64; 2],
    calls: Vec<Running>,
    ahead: Ahead,
    /// The first row that has not been returned; with its batch, where that is at work.
    next: u64,
    front: Option<(Batch, Places)>,
    /// How many rows of that have been returned, since the functions' values take much.
    returned: usize,
    /// Where the row before it stood: partition, peers and their number.
    before: (u64, u64, u64),
}

impl Plan for Arc<WindowPlan> {
    fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        let computed = self.computed.iter().map(|program| program.ty().kind);
        let kinds = self.input.kinds().iter().copied().chain(computed).chain([TypeKind::Int2]).collect();
        Box::new(Window {
            plan: self.clone(),
            input: self.input.open(meters),
            is_done: false,
            store: Store::new(kinds),
            last: None,
            last_marks: [0, 0],
            calls: Vec::new(),
            ahead: Ahead::default(),
            next: 0,
            front: None,
            returned: 0,
            before: (0, 0, 0),
        })
    }
}

impl Window {
    /// Keeps the rows of a batch, marked.
    fn take(&mut self, batch: Batch, cx: &Context<'_>) -> Result<()> {
        let mut batch = batch.compact();
        if batch.rows == 0 {
            return Ok(());
        }
        let computed = Program::eval_all(&self.plan.computed, cx.eval, &batch)?;
        batch.columns.extend(computed);
        if self.calls.is_empty() {
            self.begin(&batch)?;
        }
        let plan = &self.plan;
        let mut marks = Column::new(TypeKind::Int2, batch.rows);
        for i in 0..batch.rows {
            let (other, j) = match (&self.last, i) {
                (None, 0) => {
                    marks.push_i16(NEW_PARTITION | NEW_PEERS);
                    continue;
                }
                (Some((last, j)), 0) => (last, *j),
                _ => (&batch, i - 1),
            };
            let differs =
                |column: usize| batch.columns[column].compare_rows(i, &other.columns[column], j).is_ne();
            let mark = if plan.partition.iter().any(|column| differs(*column)) {
                NEW_PARTITION | NEW_PEERS
            } else if plan.order.iter().any(|key| differs(key.index)) {
                NEW_PEERS
            } else {
                0
            };
            if mark != 0 {
                let row = self.store.end() + i as u64;
                self.last_marks[1] = row;
                if mark & NEW_PARTITION != 0 {
                    self.last_marks[0] = row;
                }
            }
            marks.push_i16(mark);
        }
        self.last = Some((batch.clone(), batch.rows - 1));
        batch.columns.push(Arc::new(marks));
        self.store.push(batch, cx)
    }

    /// The first rows are there: they have the distances of frames.
    fn begin(&mut self, batch: &Batch) -> Result<()> {
        let key = self.plan.order.first().map(|key| (*key, batch.columns[key.index].kind()));
        for call in &self.plan.calls {
            let frame =
                call.frame.try_map(|column| Ok::<Datum, crate::SqlError>(batch.columns[*column].get(0)))?;
            let frames = Frames::new(&frame, key)?;
            let Ahead { rows, peers, partition } = call.ahead(&frames);
            self.ahead.rows = self.ahead.rows.max(rows);
            self.ahead.peers |= peers;
            self.ahead.partition |= partition;
            self.calls.push(call.run(frames));
        }
        Ok(())
    }

    /// The next batch to return, if all is there that it needs, and where its rows stand.
    fn front(&self) -> Result<Option<(Batch, Places)>> {
        if self.next == self.store.end() {
            return Ok(None);
        }
        let (batch, start) = self.store.batch(self.next)?;
        let end = start + batch.rows as u64;
        let [partition, peers] = self.last_marks.map(|row| row >= end);
        let Ahead { rows, peers: wants_peers, partition: wants_partition } = self.ahead;
        let is_ready = self.is_done
            || partition
            || !wants_partition && (peers || !wants_peers) && self.store.end() >= end.saturating_add(rows);
        if !is_ready {
            return Ok(None);
        }
        let places = self.places(&batch, start);
        Ok(Some((batch, places)))
    }

    fn places(&self, batch: &Batch, start: u64) -> Places {
        let Values::I16(marks) = batch.columns[batch.columns.len() - 1].values() else {
            unreachable!("the last column has the marks")
        };
        let (mut partition, mut peers, mut group) = self.before;
        let mut places = Places { start, ..Places::default() };
        for (mark, row) in marks.iter().zip(start..) {
            if mark & NEW_PARTITION != 0 {
                (partition, group) = (row, 0);
            }
            if mark & NEW_PEERS != 0 {
                peers = row;
                group += 1;
            }
            places.partitions.push(partition..partition);
            places.peers.push(peers..peers);
            places.groups.push(group);
        }
        let end = start + batch.rows as u64;
        let next = |mark: i16| self.store.next_mark(end, mark).unwrap_or(self.store.end());
        let set_ends = |ranges: &mut [Range<u64>], mark: i16| {
            let mut until = next(mark);
            for (i, range) in ranges.iter_mut().enumerate().rev() {
                range.end = until;
                if marks[i] & mark != 0 {
                    until = start + i as u64;
                }
            }
        };
        set_ends(&mut places.partitions, NEW_PARTITION);
        set_ends(&mut places.peers, NEW_PEERS);
        places
    }

    /// The next rows of the batch at work, up to one, with the columns of the functions.
    fn take_rows(&mut self, batch: &Batch, end: usize) -> Batch {
        let columns = batch.columns[..self.plan.input.kinds().len()].to_vec();
        let from = std::mem::replace(&mut self.returned, end);
        let mut rows = slice(Batch::new(columns, batch.rows), from, end).compact();
        rows.columns.extend(self.calls.iter_mut().map(|running| Arc::new(running.take(end))));
        rows
    }

    /// The batch at work is through: what is left of it.
    fn finish(&mut self, batch: &Batch, places: &Places) -> Batch {
        let end = places.start + batch.rows as u64;
        let keeps = self.calls.iter().zip(&self.plan.calls);
        let keeps = keeps.map(|(running, call)| running.keeps(call, places, end)).min();
        self.store.let_go(keeps.unwrap_or(end).min(end));
        self.next = end;
        let last = batch.rows - 1;
        self.before = (places.partitions[last].start, places.peers[last].start, places.groups[last]);
        let rows = self.take_rows(batch, batch.rows);
        self.returned = 0;
        self.calls.iter_mut().for_each(Running::next_batch);
        rows
    }
}

impl Operator for Window {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            loop {
                if let Some((batch, places)) = self.front.take() {
                    let mut is_through = true;
                    let key = self.plan.order.first().map(|key| key.index);
                    let store = &self.store;
                    for (running, call) in self.calls.iter_mut().zip(&self.plan.calls) {
                        is_through &= match running.is_users() {
                            true => running.fold(call, &places, store, (&batch, key), cx).await?,
                            false => {
                                let around = Surroundings { store, batch: &batch, eval: &*cx.eval, key };
                                interrupt::catch(|| running.compute(call, &places, around))?
                            }
                        };
                    }
                    cx.memory.bound(self.calls.iter().map(Running::memory).sum())?;
                    if is_through {
                        return Ok(Some(self.finish(&batch, &places)));
                    }
                    let ready = self.calls.iter().map(Running::ready).min().unwrap_or(0);
                    let is_full = self.calls.iter().any(Running::is_full) && ready > self.returned;
                    let rows = is_full.then(|| self.take_rows(&batch, ready));
                    self.front = Some((batch, places));
                    if rows.is_some() {
                        return Ok(rows);
                    }
                    cx.breathe().await?;
                    continue;
                }
                self.front = self.front()?;
                if self.front.is_some() {
                    continue;
                }
                if self.is_done {
                    return Ok(None);
                }
                cx.check_cancel()?;
                match self.input.next(cx).await? {
                    Some(batch) => self.take(batch, cx)?,
                    None => self.is_done = true,
                }
            }
        })
    }
}
