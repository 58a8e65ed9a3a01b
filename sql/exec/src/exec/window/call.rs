//! What window functions tell of the rows of a batch.

use std::ops::Range;
use std::sync::Arc;

use super::fold::MovingFold;
use super::frame::{Frames, Places, Rows, Surroundings};
use super::store::{Reader, Store};
use crate::ast::{Frame, FrameBound};
use crate::batch::{BATCH_BYTES, Batch, Column, Values};
use crate::exec::Context;
use crate::exec::fold::Fold;
use crate::func::aggregate::Accumulator;
use crate::func::{Aggregate, WindowFunction, WindowKind};
use crate::interrupt;
use crate::plan::physical::OverWindow;
use crate::types::{Datum, Type};
use crate::{Result, SqlError, SqlState};

/// Which function is called, compiled.
pub enum Function {
    Aggregate(&'static Aggregate),
    /// The second one is for frames whose beginning moves.
    Defined(Arc<Fold>, Option<Arc<Fold>>),
    Window(&'static WindowFunction),
}

impl Function {
    pub fn new(function: &OverWindow) -> Result<Function> {
        Ok(match function {
            OverWindow::Aggregate(function) => Function::Aggregate(function),
            OverWindow::Function(function) => Function::Window(function),
            OverWindow::Defined(function) => {
                let fold = |course| Fold::new(function, course, &[]).map(Arc::new);
                Function::Defined(fold(&function.course)?, function.moving.as_ref().map(fold).transpose()?)
            }
        })
    }
}

/// A compiled call; its arguments and the like are columns of the stored rows.
pub struct Call {
    /// Which.
    pub function: Function,
    /// Arguments, and their types.
    pub args: Vec<(usize, Type)>,
    /// The second argument, where it is a constant.
    pub constant: Option<Datum>,
    /// FILTER.
    pub filter: Option<usize>,
    /// The frame, with distances in columns.
    pub frame: Frame<usize>,
    /// Result type.
    pub ty: Type,
}

/// Rows that may enter a frame before others get their turn.
const WORK: u64 = 100_000;

/// A call at work.
pub struct Running {
    frames: Frames,
    state: State,
    reader: Reader,
    /// The values for the next rows of the batch at work, and their bytes, roughly.
    values: Column,
    bytes: usize,
    /// How many rows of that batch have been returned.
    returned: usize,
}

enum State {
    /// What places alone tell.
    Ranking(WindowKind),
    /// The parts of a partition, once its first row has said how many.
    Tiles(Option<i64>),
    /// A value of a row so far before the current one; negative: behind it.
    Shifted {
        ahead: bool,
    },
    /// A value of the frame, with the row that it is of.
    Picked {
        kind: WindowKind,
        last: Option<(u64, Datum)>,
    },
    Aggregate(Box<Moving>),
    Defined(Box<MovingFold>),
}

/// An aggregate whose frame moves.
struct Moving {
    function: &'static Aggregate,
    types: Vec<Type>,
    accumulator: Box<dyn Accumulator>,
    /// The rows that it has taken and not given back; where some are left out it has just those of the last frame.
    rows: Rows,
    value: Option<Datum>,
}

/// How far rows are needed behind a batch before it can be computed.
#[derive(Clone, Copy, Default)]
pub struct Ahead {
    /// So many rows.
    pub rows: u64,
    /// All that are equal to the last one.
    pub peers: bool,
    /// The whole partition.
    pub partition: bool,
}

impl Call {
    /// What it needs, if it sees these frames.
    pub fn ahead(&self, frames: &Frames) -> Ahead {
        let partition = Ahead { partition: true, ..Ahead::default() };
        let kind = match self.function {
            Function::Window(function) => Some(function.kind),
            Function::Aggregate(_) | Function::Defined(..) => None,
        };
        match kind {
            Some(WindowKind::RowNumber | WindowKind::Rank | WindowKind::DenseRank) => Ahead::default(),
            Some(WindowKind::PercentRank | WindowKind::CumeDist | WindowKind::NTile) => partition,
            Some(WindowKind::Lag | WindowKind::Lead) => {
                match (self.shift(), kind == Some(WindowKind::Lead)) {
                    (Some(rows), true) => Ahead { rows, ..Ahead::default() },
                    (Some(_), false) => Ahead::default(),
                    (None, _) => partition,
                }
            }
            _ => match frames.rows_behind() {
                Some(rows) => Ahead { rows, peers: frames.needs_peers(), partition: false },
                None => partition,
            },
        }
    }

    /// By how many rows LAG and LEAD go, where that is known and not against their names.
    fn shift(&self) -> Option<u64> {
        match &self.constant {
            None if self.args.len() == 1 => Some(1),
            constant => constant.as_ref()?.as_i64()?.try_into().ok(),
        }
    }

    /// Begins; `frames` have the distances of the first row.
    pub fn run(&self, frames: Frames) -> Running {
        use WindowKind as K;
        let state = match &self.function {
            Function::Defined(plain, moving) => {
                let moves = !matches!(self.frame.start, FrameBound::Unbounded);
                let fold = moving.as_ref().filter(|_| moves).unwrap_or(plain);
                State::Defined(Box::new(MovingFold::new(fold.clone())))
            }
            Function::Aggregate(function) => State::Aggregate(Box::new(Moving::new(
                function,
                self.args.iter().map(|(_, ty)| *ty).collect(),
            ))),
            Function::Window(function) => match function.kind {
                K::NTile => State::Tiles(None),
                K::Lag | K::Lead => State::Shifted { ahead: function.kind == K::Lead },
                K::FirstValue | K::LastValue | K::NthValue => {
                    State::Picked { kind: function.kind, last: None }
                }
                kind => State::Ranking(kind),
            },
        };
        let values = Column::new(self.ty.kind, 0);
        Running { frames, state, reader: Reader::default(), values, bytes: 0, returned: 0 }
    }
}

fn invalid(state: &[u8; 5], what: &str) -> SqlError {
    SqlError::new(SqlState(*state), format!("argument of {what} must be greater than zero"))
}

impl Running {
    /// Whether it calls what users have made, which only [`Running::fold`] can.
    pub fn is_users(&self) -> bool {
        matches!(self.state, State::Defined(_))
    }

    /// The same as [`Running::compute`], for a batch and the column that RANGE measures.
    pub async fn fold(
        &mut self,
        call: &Call,
        places: &Places,
        store: &Store,
        (batch, key): (&Batch, Option<usize>),
        cx: &mut Context<'_>,
    ) -> Result<bool> {
        let (mut work, ready) = (0, self.ready());
        let State::Defined(moving) = &mut self.state else { unreachable!("the caller has asked") };
        for i in ready..batch.rows {
            if work > WORK || self.bytes > BATCH_BYTES {
                return Ok(false);
            }
            let rows = self.frames.of(i, places, &Surroundings { store, batch, eval: &*cx.eval, key })?;
            let value = moving.see(rows, self.frames.excludes(), call, store, &mut work, cx).await?;
            self.bytes += bytes_of(&value);
            self.values.push(&value);
        }
        Ok(true)
    }

    /// How many rows of the batch at work have their values.
    pub fn ready(&self) -> usize {
        self.returned + self.values.len()
    }

    /// Whether the values at hand take so much that they are to be returned before there are more.
    pub fn is_full(&self) -> bool {
        self.bytes > BATCH_BYTES
    }

    /// Takes the values up to a row of the batch at work.
    pub fn take(&mut self, end: usize) -> Column {
        let (count, all) = (end - self.returned, self.values.len());
        let next = Column::new(self.values.kind(), all);
        let values = std::mem::replace(&mut self.values, next);
        self.returned = end;
        if count == all {
            self.bytes = 0;
            return values;
        }
        // Another function is slower: what is left of these still counts.
        self.bytes = self.bytes * (all - count) / all;
        let part = |from: usize, to: usize| values.gather(&(from as u32..to as u32).collect::<Vec<_>>());
        self.values = part(count, all);
        part(0, count)
    }

    /// The batch at work is through.
    pub fn next_batch(&mut self) {
        self.returned = 0;
    }

    /// Bytes of what it has taken, roughly.
    pub fn memory(&self) -> usize {
        match &self.state {
            State::Aggregate(moving) => moving.accumulator.memory(),
            State::Defined(moving) => moving.memory(),
            State::Ranking(_) | State::Tiles(_) | State::Shifted { .. } | State::Picked { .. } => 0,
        }
    }

    /// Computes the values of a batch's rows that are missing; false: it has worked for a while, and is not through.
    pub fn compute(&mut self, call: &Call, places: &Places, around: Surroundings<'_>) -> Result<bool> {
        let mut work = 0;
        for i in self.ready()..around.batch.rows {
            if work > WORK || self.is_full() {
                return Ok(false);
            }
            interrupt::checkpoint();
            let value = self.value(call, i, places, around, &mut work)?;
            self.bytes += bytes_of(&value);
            self.values.push(&value);
        }
        Ok(true)
    }

    fn value(
        &mut self,
        call: &Call,
        i: usize,
        places: &Places,
        around: Surroundings<'_>,
        work: &mut u64,
    ) -> Result<Datum> {
        let (partition, row) = (&places.partitions[i], places.start + i as u64);
        let arg = |n: usize| around.batch.columns[call.args[n].0].get(i);
        let size = partition.end - partition.start;
        Ok(match &mut self.state {
            State::Ranking(kind) => ranking(*kind, i, places),
            State::Tiles(tiles) => {
                if row == partition.start {
                    *tiles = None;
                }
                if tiles.is_none() {
                    *tiles = arg(0).as_i64();
                }
                match *tiles {
                    None => Datum::Null,
                    Some(tiles) if tiles <= 0 => return Err(invalid(b"22014", "ntile")),
                    Some(tiles) => Datum::Int4(tile(row - partition.start, size, tiles as u64)),
                }
            }
            State::Shifted { ahead } => {
                let distance = if call.args.len() > 1 { arg(1).as_i64() } else { Some(1) };
                let Some(distance) = distance else { return Ok(Datum::Null) };
                let at = i128::from(row) + i128::from(if *ahead { distance } else { -distance });
                match u64::try_from(at).ok().filter(|at| partition.contains(at)) {
                    Some(at) => {
                        let (column, at) = self.reader.column(around.store, at, call.args[0].0)?;
                        column.get(at)
                    }
                    None if call.args.len() > 2 => arg(2),
                    None => Datum::Null,
                }
            }
            State::Picked { kind, last } => {
                let rows = self.frames.of(i, places, &around)?;
                let wanted = match kind {
                    WindowKind::FirstValue => rows.first().map(|range| range.start),
                    WindowKind::LastValue => rows.last().map(|range| range.end - 1),
                    _ => match arg(1).as_i64() {
                        None => None,
                        Some(n) if n <= 0 => return Err(invalid(b"22016", "nth_value")),
                        Some(n) => nth(&rows, n as u64 - 1),
                    },
                };
                let Some(wanted) = wanted else { return Ok(Datum::Null) };
                match last {
                    Some((row, value)) if *row == wanted => value.clone(),
                    _ => {
                        let (column, at) = self.reader.column(around.store, wanted, call.args[0].0)?;
                        last.insert((wanted, column.get(at))).1.clone()
                    }
                }
            }
            State::Aggregate(moving) => {
                let rows = self.frames.of(i, places, &around)?;
                moving.see(rows, self.frames.excludes(), call, &mut self.reader, around, work)?
            }
            State::Defined(_) => unreachable!("users' functions are called elsewhere"),
        })
    }

    /// Rows before this one are not read again; `end`: that of the batch at work, which is through.
    pub fn keeps(&self, call: &Call, places: &Places, end: u64) -> u64 {
        let partition = places.partitions.last().map_or(end, |partition| partition.start);
        let own = match &self.state {
            State::Ranking(_) | State::Tiles(_) => end,
            State::Shifted { ahead } => match call.shift() {
                Some(_) if *ahead => end,
                Some(distance) => end.saturating_sub(distance),
                None => partition,
            },
            // Once it is known, the partition's first value stays the same.
            State::Picked { kind: WindowKind::FirstValue, last: Some((row, _)) }
                if self.frames.only_grows() && *row == partition =>
            {
                end
            }
            State::Picked { kind: WindowKind::FirstValue | WindowKind::LastValue, last }
                if !self.frames.excludes() =>
            {
                last.as_ref().map_or(partition, |(row, _)| *row)
            }
            State::Picked { .. } => partition,
            State::Aggregate(moving) => self.first_read(&moving.rows, partition),
            State::Defined(moving) => self.first_read(&moving.rows, partition),
        };
        own.min(self.frames.keeps()).min(end)
    }

    /// The first row that an aggregate may read again whose last frame had some rows.
    fn first_read(&self, rows: &Rows, partition: u64) -> u64 {
        match rows.last() {
            Some(range) if self.frames.only_grows() => range.end,
            _ if self.frames.excludes() => partition,
            Some(range) => range.start,
            None => partition,
        }
    }
}

/// Bytes of a value as far as it may be large, without a look at all that is in it.
fn bytes_of(value: &Datum) -> usize {
    match value {
        Datum::Array(array) => array.items.len() * size_of::<Datum>(),
        Datum::Text(text) => text.len(),
        Datum::Bytea(bytes) => bytes.len(),
        Datum::Jsonb(document) => document.as_bytes().len(),
        _ => 0,
    }
}

/// Functions that ask for no values.
fn ranking(kind: WindowKind, i: usize, places: &Places) -> Datum {
    let (partition, peers) = (&places.partitions[i], &places.peers[i]);
    let before = peers.start - partition.start;
    let size = partition.end - partition.start;
    match kind {
        WindowKind::RowNumber => Datum::Int8((places.start + i as u64 - partition.start) as i64 + 1),
        WindowKind::Rank => Datum::Int8(before as i64 + 1),
        WindowKind::DenseRank => Datum::Int8(places.groups[i] as i64),
        WindowKind::PercentRank if size <= 1 => Datum::Float8(0.0),
        WindowKind::PercentRank => Datum::Float8(before as f64 / (size - 1) as f64),
        WindowKind::CumeDist => Datum::Float8((peers.end - partition.start) as f64 / size as f64),
        other => unreachable!("{other:?} asks for values"),
    }
}

/// Which of some parts a row is in, of which the first ones have a row more than the others.
fn tile(row: u64, rows: u64, tiles: u64) -> i32 {
    let (each, longer) = (rows / tiles, rows % tiles);
    let in_longer = longer * (each + 1);
    let tile = if row < in_longer { row / (each + 1) } else { longer + (row - in_longer) / each };
    tile as i32 + 1
}

fn nth(rows: &Rows, mut n: u64) -> Option<u64> {
    for range in rows {
        let length = range.end - range.start;
        if n < length {
            return Some(range.start + n);
        }
        n -= length;
    }
    None
}

impl Moving {
    fn new(function: &'static Aggregate, types: Vec<Type>) -> Moving {
        let accumulator = Moving::accumulator(function, &types);
        Moving { function, types, accumulator, rows: Rows::new(), value: None }
    }

    fn accumulator(function: &Aggregate, types: &[Type]) -> Box<dyn Accumulator> {
        let mut accumulator = function.accumulator(types, &[]);
        accumulator.resize(1);
        accumulator
    }

    /// The value for a frame.
    fn see(
        &mut self,
        rows: Rows,
        excludes: bool,
        call: &Call,
        reader: &mut Reader,
        around: Surroundings<'_>,
        work: &mut u64,
    ) -> Result<Datum> {
        if let Some(value) = self.value.as_ref().filter(|_| rows == self.rows) {
            return Ok(value.clone());
        }
        let known = match (self.rows.as_slice(), rows.as_slice()) {
            ([own], [new])
                if !excludes && (own.start..own.end).contains(&new.start) && own.end <= new.end =>
            {
                let (goes, end) = (own.start..new.start, own.end);
                let gone = goes.is_empty() || self.shrink(goes, call, reader, around, work)?;
                gone.then_some(end)
            }
            _ => None,
        };
        match known {
            Some(end) => self.grow(end..rows[0].end, call, reader, around, work)?,
            None => {
                self.accumulator = Moving::accumulator(self.function, &self.types);
                for range in &rows {
                    self.grow(range.clone(), call, reader, around, work)?;
                }
            }
        }
        self.rows = rows;
        Ok(self.value.insert(self.accumulator.finish(0)?).clone())
    }

    fn grow(
        &mut self,
        rows: Range<u64>,
        call: &Call,
        reader: &mut Reader,
        around: Surroundings<'_>,
        work: &mut u64,
    ) -> Result<()> {
        let accumulator = &mut self.accumulator;
        *work += rows.end - rows.start;
        each_run(rows, call, reader, around, &mut |args, run| {
            accumulator.enter(around.eval, args, run)?;
            Ok(true)
        })?;
        Ok(())
    }

    /// False: that cannot be told, and everything has to be taken anew.
    fn shrink(
        &mut self,
        rows: Range<u64>,
        call: &Call,
        reader: &mut Reader,
        around: Surroundings<'_>,
        work: &mut u64,
    ) -> Result<bool> {
        let accumulator = &mut self.accumulator;
        *work += rows.end - rows.start;
        each_run(rows, call, reader, around, &mut |args, run| accumulator.leave(args, run))
    }
}

/// Takes some rows of arguments; false: there shall be no more.
type Visit<'a> = dyn FnMut(&[&Column], Range<usize>) -> Result<bool> + 'a;

/// Calls `visit` with the arguments of rows that the filter lets through, as long as it returns true.
fn each_run(
    rows: Range<u64>,
    call: &Call,
    reader: &mut Reader,
    around: Surroundings<'_>,
    visit: &mut Visit<'_>,
) -> Result<bool> {
    let mut next = rows.start;
    while next < rows.end {
        let (batch, from) = reader.at(around.store, next)?;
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
        let Values::Bool(passes) = filter.values() else { unreachable!("a condition is boolean") };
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
