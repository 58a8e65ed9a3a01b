//! Evaluation of one window function call for the rows of a batch.

use std::ops::Range;
use std::sync::Arc;

use cairn_sql_expr::func::aggregate::Accumulator;
use cairn_sql_expr::func::{Aggregate, WindowFunction, WindowKind};
use cairn_sql_parser::ast::{Frame, FrameBound};
use cairn_sql_planner::plan::physical::WindowCallee;
use cairn_sql_types::batch::{BATCH_BYTES, Batch, Column, ColumnValues};
use cairn_sql_types::{Datum, Result, SqlError, SqlState, Type, interrupt};

use super::frame::{FrameContext, FrameRows, FrameTracker, RowPositions};
use super::store::{WindowBuffer, WindowReader};
use super::user_aggregate::MovingUserAggregate;
use crate::Context;
use crate::aggregate::state::CompiledAggregate;

/// A compiled window function or aggregate.
pub enum WindowFunctionImpl {
    Aggregate(&'static Aggregate),
    /// A user-defined aggregate. The optional second implementation is the moving-aggregate one,
    /// used if the frame start moves.
    Defined(Arc<CompiledAggregate>, Option<Arc<CompiledAggregate>>),
    Window(&'static WindowFunction),
}

impl WindowFunctionImpl {
    pub fn new(function: &WindowCallee) -> Result<WindowFunctionImpl> {
        Ok(match function {
            WindowCallee::Aggregate(function) => WindowFunctionImpl::Aggregate(function),
            WindowCallee::Function(function) => WindowFunctionImpl::Window(function),
            WindowCallee::UserAggregate(function) => {
                let aggregate = |course| CompiledAggregate::new(function, course, &[]).map(Arc::new);
                WindowFunctionImpl::Defined(
                    aggregate(&function.steps)?,
                    function.moving.as_ref().map(aggregate).transpose()?,
                )
            }
        })
    }
}

/// A compiled window function call. Its arguments, filter and frame offsets are columns of the
/// stored rows.
pub struct CompiledWindowCall {
    pub function: WindowFunctionImpl,
    /// The column and type of each argument.
    pub args: Vec<(usize, Type)>,
    /// The second argument, if it is a constant.
    pub constant: Option<Datum>,
    /// The column that holds the FILTER result.
    pub filter: Option<usize>,
    /// The frame, with each offset given as a column.
    pub frame: Frame<usize>,
    /// Result type.
    pub ty: Type,
}

/// Number of rows to add to or remove from frames before yielding to other tasks.
const ROWS_PER_YIELD: u64 = 100_000;

/// The execution state of a call.
pub struct WindowCallState {
    frames: FrameTracker,
    state: WindowFunctionState,
    reader: WindowReader,
    /// The results for the current batch that have not been returned yet. `bytes` is their
    /// approximate size.
    values: Column,
    bytes: usize,
    /// Number of rows of the current batch that have been returned.
    returned: usize,
}

enum WindowFunctionState {
    /// A ranking function, which depends only on row positions.
    Ranking(WindowKind),
    /// `ntile`, with the bucket count taken from the partition's first row.
    Ntile(Option<i64>),
    /// `lead` if `ahead` is true, otherwise `lag`.
    LeadLag {
        is_lead: bool,
    },
    /// `first_value`, `last_value` or `nth_value`, with the row number and value of the previous
    /// result.
    FrameValue {
        kind: WindowKind,
        last: Option<(u64, Datum)>,
    },
    Aggregate(Box<MovingAggregate>),
    Defined(Box<MovingUserAggregate>),
}

/// A built-in aggregate over a moving frame.
struct MovingAggregate {
    function: &'static Aggregate,
    types: Vec<Type>,
    accumulator: Box<dyn Accumulator>,
    /// The rows of the previous frame, which the accumulator currently holds.
    rows: FrameRows,
    value: Option<Datum>,
}

/// The rows after a batch that must be read before the batch can be computed.
#[derive(Clone, Copy, Default)]
pub struct Lookahead {
    /// A fixed number of rows.
    pub rows: u64,
    /// All peers of the batch's last row.
    pub peers: bool,
    /// The rest of the partition.
    pub partition: bool,
}

impl CompiledWindowCall {
    /// Returns the lookahead that this call needs with the given frames.
    pub fn lookahead(&self, frames: &FrameTracker) -> Lookahead {
        let partition = Lookahead { partition: true, ..Lookahead::default() };
        let kind = match self.function {
            WindowFunctionImpl::Window(function) => Some(function.kind),
            WindowFunctionImpl::Aggregate(_) | WindowFunctionImpl::Defined(..) => None,
        };
        match kind {
            Some(WindowKind::RowNumber | WindowKind::Rank | WindowKind::DenseRank) => Lookahead::default(),
            Some(WindowKind::PercentRank | WindowKind::CumeDist | WindowKind::NTile) => partition,
            Some(WindowKind::Lag | WindowKind::Lead) => {
                match (self.constant_offset(), kind == Some(WindowKind::Lead)) {
                    (Some(rows), true) => Lookahead { rows, ..Lookahead::default() },
                    (Some(_), false) => Lookahead::default(),
                    (None, _) => partition,
                }
            }
            _ => match frames.max_following_rows() {
                Some(rows) => Lookahead { rows, peers: frames.needs_peers(), partition: false },
                None => partition,
            },
        }
    }

    /// Returns the offset of `lag` or `lead`, if it is a non-negative constant.
    fn constant_offset(&self) -> Option<u64> {
        match &self.constant {
            None if self.args.len() == 1 => Some(1),
            constant => constant.as_ref()?.as_i64()?.try_into().ok(),
        }
    }

    /// Creates the execution state. `frames` holds the offsets evaluated for the first row.
    pub fn start(&self, frames: FrameTracker) -> WindowCallState {
        use WindowKind as K;
        let state = match &self.function {
            WindowFunctionImpl::Defined(plain, moving) => {
                let moves = !matches!(self.frame.start, FrameBound::Unbounded);
                let aggregate = moving.as_ref().filter(|_| moves).unwrap_or(plain);
                WindowFunctionState::Defined(Box::new(MovingUserAggregate::new(aggregate.clone())))
            }
            WindowFunctionImpl::Aggregate(function) => WindowFunctionState::Aggregate(Box::new(
                MovingAggregate::new(function, self.args.iter().map(|(_, ty)| *ty).collect()),
            )),
            WindowFunctionImpl::Window(function) => match function.kind {
                K::NTile => WindowFunctionState::Ntile(None),
                K::Lag | K::Lead => WindowFunctionState::LeadLag { is_lead: function.kind == K::Lead },
                K::FirstValue | K::LastValue | K::NthValue => {
                    WindowFunctionState::FrameValue { kind: function.kind, last: None }
                }
                kind => WindowFunctionState::Ranking(kind),
            },
        };
        let values = Column::new(self.ty.kind, 0);
        WindowCallState { frames, state, reader: WindowReader::default(), values, bytes: 0, returned: 0 }
    }
}

fn non_positive_argument(state: &[u8; 5], function_name: &str) -> SqlError {
    SqlError::new(SqlState(*state), format!("argument of {function_name} must be greater than zero"))
}

impl WindowCallState {
    /// Returns true for a user-defined aggregate, which must be computed with
    /// [`WindowCallState::compute_user_defined`].
    pub fn is_user_defined(&self) -> bool {
        matches!(self.state, WindowFunctionState::Defined(_))
    }

    /// Like [`WindowCallState::compute`], for a user-defined aggregate. `key` is the ordering
    /// column for RANGE offsets.
    pub async fn compute_user_defined(
        &mut self,
        call: &CompiledWindowCall,
        positions: &RowPositions,
        store: &WindowBuffer,
        (batch, key): (&Batch, Option<usize>),
        cx: &mut Context<'_>,
    ) -> Result<bool> {
        let (mut work, ready) = (0, self.computed_rows());
        let WindowFunctionState::Defined(moving) = &mut self.state else {
            unreachable!("the caller has checked that the aggregate is user-defined")
        };
        for i in ready..batch.rows {
            if work > ROWS_PER_YIELD || self.bytes > BATCH_BYTES {
                return Ok(false);
            }
            let rows =
                self.frames.frame_of(i, positions, &FrameContext { store, batch, eval: &*cx.eval, key })?;
            let value =
                moving.evaluate_frame(rows, self.frames.has_exclusion(), call, store, &mut work, cx).await?;
            self.bytes += shallow_size(&value);
            self.values.push(&value);
        }
        Ok(true)
    }

    /// Returns the number of rows of the current batch whose results have been computed.
    pub fn computed_rows(&self) -> usize {
        self.returned + self.values.len()
    }

    /// Returns true if the buffered results are large enough that they should be returned before
    /// more are computed.
    pub fn is_full(&self) -> bool {
        self.bytes > BATCH_BYTES
    }

    /// Removes and returns the results up to position `end` of the current batch.
    pub fn take(&mut self, end: usize) -> Column {
        let (count, all) = (end - self.returned, self.values.len());
        let next = Column::new(self.values.kind(), all);
        let values = std::mem::replace(&mut self.values, next);
        self.returned = end;
        if count == all {
            self.bytes = 0;
            return values;
        }
        // Another call has computed fewer rows. Keep the remaining results and their share of the
        // bytes.
        self.bytes = self.bytes * (all - count) / all;
        let slice = |from: usize, to: usize| values.gather(&(from as u32..to as u32).collect::<Vec<_>>());
        self.values = slice(count, all);
        slice(0, count)
    }

    /// Resets the state for the next batch.
    pub fn next_batch(&mut self) {
        self.returned = 0;
    }

    /// Returns the approximate size of the aggregate state in bytes.
    pub fn memory(&self) -> usize {
        match &self.state {
            WindowFunctionState::Aggregate(moving) => moving.accumulator.memory(),
            WindowFunctionState::Defined(moving) => moving.memory(),
            WindowFunctionState::Ranking(_)
            | WindowFunctionState::Ntile(_)
            | WindowFunctionState::LeadLag { .. }
            | WindowFunctionState::FrameValue { .. } => 0,
        }
    }

    /// Computes the missing results for a batch. Returns false if it stopped early, to yield or to
    /// return large results.
    pub fn compute(
        &mut self,
        call: &CompiledWindowCall,
        positions: &RowPositions,
        frame_cx: FrameContext<'_>,
    ) -> Result<bool> {
        let mut work = 0;
        for i in self.computed_rows()..frame_cx.batch.rows {
            if work > ROWS_PER_YIELD || self.is_full() {
                return Ok(false);
            }
            interrupt::checkpoint();
            let value = self.value(call, i, positions, frame_cx, &mut work)?;
            self.bytes += shallow_size(&value);
            self.values.push(&value);
        }
        Ok(true)
    }

    fn value(
        &mut self,
        call: &CompiledWindowCall,
        i: usize,
        positions: &RowPositions,
        frame_cx: FrameContext<'_>,
        work: &mut u64,
    ) -> Result<Datum> {
        let (partition, row) = (&positions.partitions[i], positions.start + i as u64);
        let arg = |n: usize| frame_cx.batch.columns[call.args[n].0].get(i);
        let size = partition.end - partition.start;
        Ok(match &mut self.state {
            WindowFunctionState::Ranking(kind) => ranking(*kind, i, positions),
            WindowFunctionState::Ntile(buckets) => {
                if row == partition.start {
                    *buckets = None;
                }
                if buckets.is_none() {
                    *buckets = arg(0).as_i64();
                }
                match *buckets {
                    None => Datum::Null,
                    Some(buckets) if buckets <= 0 => return Err(non_positive_argument(b"22014", "ntile")),
                    Some(buckets) => Datum::Int4(ntile_bucket(row - partition.start, size, buckets as u64)),
                }
            }
            WindowFunctionState::LeadLag { is_lead } => {
                let distance = if call.args.len() > 1 { arg(1).as_i64() } else { Some(1) };
                let Some(distance) = distance else { return Ok(Datum::Null) };
                let at = i128::from(row) + i128::from(if *is_lead { distance } else { -distance });
                match u64::try_from(at).ok().filter(|at| partition.contains(at)) {
                    Some(at) => {
                        let (column, at) = self.reader.column(frame_cx.store, at, call.args[0].0)?;
                        column.get(at)
                    }
                    None if call.args.len() > 2 => arg(2),
                    None => Datum::Null,
                }
            }
            WindowFunctionState::FrameValue { kind, last } => {
                let rows = self.frames.frame_of(i, positions, &frame_cx)?;
                let target_row = match kind {
                    WindowKind::FirstValue => rows.first().map(|range| range.start),
                    WindowKind::LastValue => rows.last().map(|range| range.end - 1),
                    _ => match arg(1).as_i64() {
                        None => None,
                        Some(n) if n <= 0 => return Err(non_positive_argument(b"22016", "nth_value")),
                        Some(n) => nth(&rows, n as u64 - 1),
                    },
                };
                let Some(target_row) = target_row else { return Ok(Datum::Null) };
                match last {
                    Some((row, value)) if *row == target_row => value.clone(),
                    _ => {
                        let (column, at) = self.reader.column(frame_cx.store, target_row, call.args[0].0)?;
                        last.insert((target_row, column.get(at))).1.clone()
                    }
                }
            }
            WindowFunctionState::Aggregate(moving) => {
                let rows = self.frames.frame_of(i, positions, &frame_cx)?;
                moving.evaluate_frame(
                    rows,
                    self.frames.has_exclusion(),
                    call,
                    &mut self.reader,
                    frame_cx,
                    work,
                )?
            }
            WindowFunctionState::Defined(_) => {
                unreachable!("user-defined aggregates are computed separately")
            }
        })
    }

    /// Returns the first row that this call may read again. `end` is the end of the batch just
    /// completed.
    pub fn first_needed_row(&self, call: &CompiledWindowCall, positions: &RowPositions, end: u64) -> u64 {
        let partition = positions.partitions.last().map_or(end, |partition| partition.start);
        let current = match &self.state {
            WindowFunctionState::Ranking(_) | WindowFunctionState::Ntile(_) => end,
            WindowFunctionState::LeadLag { is_lead } => match call.constant_offset() {
                Some(_) if *is_lead => end,
                Some(distance) => end.saturating_sub(distance),
                None => partition,
            },
            // Once known, the partition's first value does not change.
            WindowFunctionState::FrameValue { kind: WindowKind::FirstValue, last: Some((row, _)) }
                if self.frames.only_grows() && *row == partition =>
            {
                end
            }
            WindowFunctionState::FrameValue {
                kind: WindowKind::FirstValue | WindowKind::LastValue,
                last,
            } if !self.frames.has_exclusion() => last.as_ref().map_or(partition, |(row, _)| *row),
            WindowFunctionState::FrameValue { .. } => partition,
            WindowFunctionState::Aggregate(moving) => self.first_aggregate_row(&moving.rows, partition),
            WindowFunctionState::Defined(moving) => self.first_aggregate_row(&moving.rows, partition),
        };
        current.min(self.frames.first_needed_row()).min(end)
    }

    /// Returns the first row that an aggregate may read again, given the rows of its previous
    /// frame.
    fn first_aggregate_row(&self, rows: &FrameRows, partition: u64) -> u64 {
        match rows.last() {
            Some(range) if self.frames.only_grows() => range.end,
            _ if self.frames.has_exclusion() => partition,
            Some(range) => range.start,
            None => partition,
        }
    }
}

/// Returns a cheap size estimate for values that can be large. Nested data is not counted.
fn shallow_size(value: &Datum) -> usize {
    match value {
        Datum::Array(array) => array.items.len() * size_of::<Datum>(),
        Datum::Text(text) => text.len(),
        Datum::Bytea(bytes) => bytes.len(),
        Datum::Jsonb(document) => document.as_bytes().len(),
        Datum::TsVector(document) => document.as_bytes().len(),
        _ => 0,
    }
}

/// Computes a ranking function, which reads no column values.
fn ranking(kind: WindowKind, i: usize, positions: &RowPositions) -> Datum {
    let (partition, peers) = (&positions.partitions[i], &positions.peers[i]);
    let before = peers.start - partition.start;
    let size = partition.end - partition.start;
    match kind {
        WindowKind::RowNumber => Datum::Int8((positions.start + i as u64 - partition.start) as i64 + 1),
        WindowKind::Rank => Datum::Int8(before as i64 + 1),
        WindowKind::DenseRank => Datum::Int8(positions.groups[i] as i64),
        WindowKind::PercentRank if size <= 1 => Datum::Float8(0.0),
        WindowKind::PercentRank => Datum::Float8(before as f64 / (size - 1) as f64),
        WindowKind::CumeDist => Datum::Float8((peers.end - partition.start) as f64 / size as f64),
        other => unreachable!("{other:?} is not a ranking function"),
    }
}

/// Returns the `ntile` bucket of a row. If the rows do not divide evenly, the first buckets get one
/// extra row.
fn ntile_bucket(row: u64, rows: u64, buckets: u64) -> i32 {
    let (bucket_size, larger_buckets) = (rows / buckets, rows % buckets);
    let rows_in_larger = larger_buckets * (bucket_size + 1);
    let tile = if row < rows_in_larger {
        row / (bucket_size + 1)
    } else {
        larger_buckets + (row - rows_in_larger) / bucket_size
    };
    tile as i32 + 1
}

fn nth(rows: &FrameRows, mut n: u64) -> Option<u64> {
    for range in rows {
        let length = range.end - range.start;
        if n < length {
            return Some(range.start + n);
        }
        n -= length;
    }
    None
}

impl MovingAggregate {
    fn new(function: &'static Aggregate, types: Vec<Type>) -> MovingAggregate {
        let accumulator = MovingAggregate::accumulator(function, &types);
        MovingAggregate { function, types, accumulator, rows: FrameRows::new(), value: None }
    }

    fn accumulator(function: &Aggregate, types: &[Type]) -> Box<dyn Accumulator> {
        let mut accumulator = function.accumulator(types, &[]);
        accumulator.resize(1);
        accumulator
    }

    /// Returns the aggregate's result for a frame.
    fn evaluate_frame(
        &mut self,
        rows: FrameRows,
        excludes: bool,
        call: &CompiledWindowCall,
        reader: &mut WindowReader,
        frame_cx: FrameContext<'_>,
        work: &mut u64,
    ) -> Result<Datum> {
        if let Some(value) = self.value.as_ref().filter(|_| rows == self.rows) {
            return Ok(value.clone());
        }
        let reusable_end = match (self.rows.as_slice(), rows.as_slice()) {
            ([current], [new])
                if !excludes
                    && (current.start..current.end).contains(&new.start)
                    && current.end <= new.end =>
            {
                let (leaving, end) = (current.start..new.start, current.end);
                let removed =
                    leaving.is_empty() || self.remove_rows(leaving, call, reader, frame_cx, work)?;
                removed.then_some(end)
            }
            _ => None,
        };
        match reusable_end {
            Some(end) => self.add_rows(end..rows[0].end, call, reader, frame_cx, work)?,
            None => {
                self.accumulator = MovingAggregate::accumulator(self.function, &self.types);
                for range in &rows {
                    self.add_rows(range.clone(), call, reader, frame_cx, work)?;
                }
            }
        }
        self.rows = rows;
        Ok(self.value.insert(self.accumulator.finish(0)?).clone())
    }

    fn add_rows(
        &mut self,
        rows: Range<u64>,
        call: &CompiledWindowCall,
        reader: &mut WindowReader,
        frame_cx: FrameContext<'_>,
        work: &mut u64,
    ) -> Result<()> {
        let accumulator = &mut self.accumulator;
        *work += rows.end - rows.start;
        for_each_row_range(rows, call, reader, frame_cx, &mut |args, run| {
            accumulator.add_rows(frame_cx.eval, args, run)?;
            Ok(true)
        })?;
        Ok(())
    }

    /// Removes rows from the aggregate. Returns false if that is not possible, in which case it
    /// must be recomputed.
    fn remove_rows(
        &mut self,
        rows: Range<u64>,
        call: &CompiledWindowCall,
        reader: &mut WindowReader,
        frame_cx: FrameContext<'_>,
        work: &mut u64,
    ) -> Result<bool> {
        let accumulator = &mut self.accumulator;
        *work += rows.end - rows.start;
        for_each_row_range(rows, call, reader, frame_cx, &mut |args, run| accumulator.remove_rows(args, run))
    }
}

/// A callback that receives a range of rows of the argument columns. It returns false to stop.
type RowRangeVisitor<'a> = dyn FnMut(&[&Column], Range<usize>) -> Result<bool> + 'a;

/// Calls `visit` for each contiguous range of rows that pass the FILTER clause. Returns false as
/// soon as `visit` does.
fn for_each_row_range(
    rows: Range<u64>,
    call: &CompiledWindowCall,
    reader: &mut WindowReader,
    frame_cx: FrameContext<'_>,
    visit: &mut RowRangeVisitor<'_>,
) -> Result<bool> {
    let mut next = rows.start;
    while next < rows.end {
        let (batch, from) = reader.batch_at(frame_cx.store, next)?;
        let to = batch.rows.min(from + (rows.end - next) as usize);
        let args: smallvec::SmallVec<[&Column; 2]> =
            call.args.iter().map(|(column, _)| &*batch.columns[*column]).collect();
        next += (to - from) as u64;
        let Some(filter) = call.filter else {
            if !visit(&args, from..to)? {
                return Ok(false);
            }
            continue;
        };
        let filter = &batch.columns[filter];
        let ColumnValues::Bool(passes) = filter.values() else {
            unreachable!("a FILTER condition is boolean")
        };
        let passes = |i: &usize| passes[*i] && !filter.is_null(*i);
        let mut at = from;
        while let Some(start) = (at..to).find(passes) {
            at = (start..to).find(|i| !passes(i)).unwrap_or(to);
            if !visit(&args, start..at)? {
                return Ok(false);
            }
        }
    }
    Ok(true)
}
