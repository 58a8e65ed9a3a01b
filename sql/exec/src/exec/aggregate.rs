//! Grouping and aggregation by hash.
//!
//! Once the groups fill the memory, rows of others are split by hash into temporary files, and each part is aggregated
//! by itself. So every group has its rows in their order, whatever the memory. The states of groups may grow further;
//! what passes the memory is accounted for. Arguments of DISTINCT aggregates that do not fit are split in the same way.
//! An aggregate with an ORDER BY of its own takes its rows in the end, when they are sorted.

use std::sync::Arc;

use cairn_kv::seam::BoxFuture;

use super::context::SMALL;
use super::distinct::Distinct;
use super::fold::{Folding, States};
use super::row_hash::{RowTable, hash_rows};
use super::sort::{SortColumn, sorted};
use super::spill::{Buffer, BufferScan, MAX_LEVEL, Partitions, Run, RunScan};
use super::{Context, Meters, Operator, Plan, PlanRef};
use crate::Result;
use crate::batch::{BATCH_ROWS, Batch, Column, Values};
use crate::expr::Program;
use crate::func::aggregate::Direction;
use crate::types::{Datum, Type, TypeKind};

/// A compiled aggregate call.
pub struct Call {
    /// Which.
    pub function: Folding,
    /// Arguments, and behind them what else it is ordered by.
    pub args: Vec<Program>,
    /// How many of `args` are arguments.
    pub width: usize,
    /// Over distinct arguments.
    pub distinct: bool,
    /// Its own order, by positions in `args`.
    pub order: Arc<[SortColumn]>,
    /// FILTER.
    pub filter: Option<Program>,
    /// Result type.
    pub ty: Type,
}

/// Grouping and aggregation.
pub struct AggregatePlan {
    /// Input.
    pub input: PlanRef,
    /// Group keys.
    pub keys: Vec<Program>,
    /// Aggregates.
    pub calls: Vec<Call>,
    /// Groups that are there without rows, too: their last key, where the others are NULL.
    pub totals: Vec<i32>,
    /// All rows of a group come together: it is whole as soon as there is another one.
    pub is_sorted: bool,
}

struct Aggregation {
    plan: Arc<AggregatePlan>,
    input: Box<dyn Operator>,
    /// Group keys by group number.
    groups: RowTable,
    states: Vec<State>,
    /// Rows taken, and how many there will be when the memory is measured next.
    rows: usize,
    measure_at: usize,
    /// Bytes held when others were first put aside, and those beyond that, which are accounted for.
    filled: usize,
    accounted: usize,
    done: bool,
    next: usize,
    /// How often the rows have been split to come here.
    level: u32,
    /// Rows of groups that there is no room for.
    split: Option<Partitions>,
    parts: std::vec::IntoIter<Arc<Run>>,
    part: Option<Box<Aggregation>>,
}

/// States of one call.
struct State {
    groups: States,
    /// For DISTINCT: what has been seen.
    distinct: Option<Seen>,
    /// For ORDER BY: what is to be sorted.
    ordered: Option<Ordered>,
}

/// The arguments of an aggregate with an order of its own, each after its group's number.
struct Ordered {
    kinds: Arc<[TypeKind]>,
    rows: Buffer,
    /// How many there are of each group.
    sizes: Vec<u64>,
    columns: Arc<[SortColumn]>,
    width: usize,
}

/// The arguments of a DISTINCT aggregate, each after its group's number.
struct Seen {
    kinds: Arc<[TypeKind]>,
    rows: RowTable,
    /// Those that are not among them, for which there is no room.
    split: Option<Partitions>,
}

impl Plan for Arc<AggregatePlan> {
    fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        Box::new(Aggregation::new(self, self.input.open(meters), 0))
    }
}

/// How a state grows that takes such arguments.
#[derive(Default)]
struct Growth {
    /// Rows taken, and how many there will be when the memory is measured next.
    rows: usize,
    measure_at: usize,
    /// Bytes that are accounted for.
    accounted: usize,
}

/// Groups, and the arguments and number of rows of a call. No groups: all rows are of the first one.
pub type Update = (Vec<u32>, Vec<Arc<Column>>, usize);

impl State {
    fn new(call: &Call) -> State {
        let types: Vec<Type> = call.args.iter().map(Program::ty).collect();
        let kinds = || -> Arc<[TypeKind]> {
            std::iter::once(TypeKind::Int8).chain(types.iter().map(|t| t.kind)).collect()
        };
        let distinct = call.distinct.then(|| {
            let kinds = kinds();
            Seen { rows: RowTable::new(&kinds), kinds, split: None }
        });
        let ordered = (!call.order.is_empty()).then(|| {
            let behind = call.order.iter().map(|key| SortColumn { index: key.index + 1, ..*key });
            let (kinds, columns) = (kinds(), behind.collect());
            Ordered { rows: Buffer::new(kinds.clone()), kinds, sizes: Vec::new(), columns, width: call.width }
        });
        let direction =
            |key: &SortColumn| Direction { descending: key.descending, nulls_first: key.nulls_first };
        let order: Vec<Direction> = call.order.iter().map(direction).collect();
        State { groups: call.function.states(&types[..call.width], &order), distinct, ordered }
    }

    async fn update(&mut self, update: &Update, cx: &mut Context<'_>) -> Result<()> {
        if let Some(ordered) = &mut self.ordered {
            let (owners, args, rows) = update;
            ordered.count(owners, *rows);
            let columns = std::iter::once(Arc::new(numbers(owners, *rows))).chain(args.iter().cloned());
            return ordered.rows.push(Batch::new(columns.collect(), *rows), cx);
        }
        self.groups.take(update, cx).await
    }

    fn measure(&self, growth: &mut Growth, rows: usize, cx: &Context<'_>) -> Result<()> {
        growth.rows += rows;
        if growth.rows < growth.measure_at {
            return Ok(());
        }
        growth.measure_at = growth.rows + growth.rows / 8;
        let beyond = self.groups.memory().saturating_sub(cx.memory.limit().max(SMALL));
        cx.memory.take(beyond.saturating_sub(growth.accounted))?;
        growth.accounted = growth.accounted.max(beyond);
        Ok(())
    }

    /// Takes the arguments that were put aside; returns how many bytes are accounted for.
    async fn finish(&mut self, cx: &mut Context<'_>) -> Result<usize> {
        let mut growth = Growth::default();
        if let Some(Seen { kinds, split: Some(split), .. }) = self.distinct.take() {
            for run in split.finish()? {
                let mut new = Distinct::new(Box::new(RunScan::new(run)), kinds.clone(), 1);
                while let Some(batch) = new.next(cx).await? {
                    let update = numbered(batch);
                    self.update(&update, cx).await?;
                    self.measure(&mut growth, update.2, cx)?;
                }
            }
        }
        if let Some(Ordered { kinds, rows, sizes, columns, width }) = self.ordered.take() {
            self.groups.expect(&sizes);
            let mut rows = sorted(Box::new(BufferScan::new(rows)), kinds, columns);
            while let Some(batch) = rows.next(cx).await? {
                let mut update = numbered(batch);
                update.1.truncate(width);
                self.groups.take(&update, cx).await?;
                self.measure(&mut growth, update.2, cx)?;
            }
        }
        Ok(growth.accounted)
    }
}

impl Ordered {
    fn count(&mut self, owners: &[u32], rows: usize) {
        let most = owners.iter().max().map_or(0, |group| *group as usize);
        self.sizes.resize(self.sizes.len().max(most + 1), 0);
        match owners {
            [] => self.sizes[0] += rows as u64,
            owners => owners.iter().for_each(|group| self.sizes[*group as usize] += 1),
        }
    }
}

/// The numbers of the groups that rows belong to, as a column; none given: they are all of the first one.
fn numbers(owners: &[u32], rows: usize) -> Column {
    let mut column = Column::new(TypeKind::Int8, rows);
    (0..rows).for_each(|i| column.push_i64(owners.get(i).copied().unwrap_or(0) as i64));
    column
}

/// Rows that begin with their group's number.
fn numbered(batch: Batch) -> Update {
    let mut batch = batch.compact();
    let owners = batch.columns.remove(0);
    let Values::I64(owners) = owners.values() else { unreachable!("groups have numbers") };
    (owners.iter().map(|group| *group as u32).collect(), batch.columns, batch.rows)
}

impl Seen {
    /// The new ones among the arguments, as far as that can be told.
    fn sift(&mut self, (owners, args, rows): Update, cx: &Context<'_>) -> Result<Update> {
        let owner = numbers(&owners, rows);
        let columns: Vec<&Column> = std::iter::once(&owner).chain(args.iter().map(Arc::as_ref)).collect();
        let hashes = hash_rows(&columns, rows);
        let all = 0..rows as u32;
        let new: Vec<u32> = match &mut self.split {
            None => {
                let new = all.filter(|i| self.rows.find_or_add(&columns, *i as usize, hashes[*i as usize]).1);
                new.collect()
            }
            Some(split) => {
                let unknown = |i: &u32| self.rows.find(&columns, *i as usize, hashes[*i as usize]).is_none();
                split.add(&columns, &hashes, all.filter(unknown))?;
                Vec::new()
            }
        };
        if self.split.is_none() && self.rows.memory() > cx.memory.limit() {
            self.split = Some(Partitions::new(&self.kinds, 0, cx)?);
        }
        let args = args.iter().map(|c| Arc::new(c.gather(&new))).collect();
        let owners =
            if owners.is_empty() { owners } else { new.iter().map(|i| owners[*i as usize]).collect() };
        Ok((owners, args, new.len()))
    }
}

impl Aggregation {
    fn new(plan: &Arc<AggregatePlan>, input: Box<dyn Operator>, level: u32) -> Aggregation {
        let kinds: Vec<TypeKind> = plan.keys.iter().map(|p| p.ty().kind).collect();
        let mut groups = RowTable::new(&kinds);
        // Where rows are split again, these have been there.
        for total in plan.totals.iter().filter(|_| level == 0) {
            let last = kinds.len() - 1;
            let key = |i: usize| if i == last { Datum::Int4(*total) } else { Datum::Null };
            let row: Vec<Column> =
                kinds.iter().enumerate().map(|(i, kind)| Column::repeat(*kind, &key(i), 1)).collect();
            let row: Vec<&Column> = row.iter().collect();
            groups.find_or_add(&row, 0, hash_rows(&row, 1)[0]);
        }
        Aggregation {
            input,
            groups,
            states: plan.calls.iter().map(State::new).collect(),
            plan: plan.clone(),
            rows: 0,
            measure_at: 0,
            filled: 0,
            accounted: 0,
            done: false,
            next: 0,
            level,
            split: None,
            parts: Vec::new().into_iter(),
            part: None,
        }
    }

    /// The groups of a dense batch's rows, and the batch without those rows that were put aside.
    fn group(&mut self, batch: Batch, cx: &Context<'_>) -> Result<(Batch, Vec<u32>)> {
        let keys = self.plan.keys.iter().map(|p| p.eval(cx.eval, &batch)).collect::<Result<Vec<_>>>()?;
        let keys: Vec<&Column> = keys.iter().map(Arc::as_ref).collect();
        let hashes = hash_rows(&keys, batch.rows);
        let Some(split) = &mut self.split else {
            let groups = (0..batch.rows).map(|i| self.groups.find_or_add(&keys, i, hashes[i]).0 as u32);
            let groups = groups.collect();
            return Ok((batch, groups));
        };
        let (mut groups, mut known, mut others) = (Vec::new(), Vec::new(), Vec::new());
        for (i, hash) in hashes.iter().enumerate() {
            match self.groups.find(&keys, i, *hash) {
                Some(group) => {
                    groups.push(group as u32);
                    known.push(i as u32);
                }
                None => others.push(i as u32),
            }
        }
        let columns: Vec<&Column> = batch.columns.iter().map(Arc::as_ref).collect();
        split.add(&columns, &hashes, others.into_iter())?;
        let mut batch = batch;
        batch.selection = Some(known);
        Ok((batch.compact(), groups))
    }

    async fn take(&mut self, batch: Batch, cx: &mut Context<'_>) -> Result<()> {
        let plan = self.plan.clone();
        self.rows += batch.rows;
        let (batch, group_of) = match plan.keys.is_empty() {
            true => (batch, Vec::new()),
            false => self.group(batch, cx)?,
        };
        let groups = if plan.keys.is_empty() { 1 } else { self.groups.len() };
        for (call, state) in plan.calls.iter().zip(&mut self.states) {
            state.groups.resize(groups);
            // Rows that FILTER lets through, where it does not let all.
            let narrowed = match &call.filter {
                None => None,
                Some(filter) => {
                    let selected = filter.select(cx.eval, &batch)?;
                    let mut part = batch.clone();
                    part.selection = Some(selected.clone());
                    Some((part.compact(), selected))
                }
            };
            let (input, owners) = match &narrowed {
                None => (&batch, group_of.clone()),
                Some((part, _)) if plan.keys.is_empty() => (part, Vec::new()),
                Some((part, selected)) => (part, selected.iter().map(|i| group_of[*i as usize]).collect()),
            };
            let args = call.args.iter().map(|p| p.eval(cx.eval, input)).collect::<Result<Vec<_>>>()?;
            let mut update = (owners, args, input.rows);
            if let Some(seen) = &mut state.distinct {
                update = seen.sift(update, cx)?;
            }
            if update.2 > 0 {
                state.update(&update, cx).await?;
            }
        }
        if self.rows >= self.measure_at {
            self.measure_at = self.rows + self.rows / 8;
            self.measure(cx)?;
        }
        Ok(())
    }

    /// Looks whether the groups fill the memory.
    fn measure(&mut self, cx: &Context<'_>) -> Result<()> {
        let states = self.states.iter().map(|s| s.groups.memory()).sum::<usize>();
        let (bytes, limit) = (self.groups.memory() + states, cx.memory.limit());
        let splits = !self.plan.keys.is_empty() && !self.plan.is_sorted && self.level < MAX_LEVEL;
        if bytes > limit && splits && self.split.is_none() {
            self.split = Some(Partitions::new(self.plan.input.kinds(), self.level, cx)?);
            self.filled = bytes;
        }
        let beyond = bytes.saturating_sub(self.filled.max(limit));
        cx.memory.take(beyond.saturating_sub(self.accounted))?;
        self.accounted = self.accounted.max(beyond);
        Ok(())
    }

    /// The next groups where they are sorted.
    async fn groups_in_order(&mut self, cx: &mut Context<'_>) -> Result<Option<Batch>> {
        while !self.done {
            let Some(batch) = self.input.next(cx).await? else {
                self.done = true;
                break;
            };
            cx.check_cancel()?;
            self.take(batch.compact(), cx).await?;
            let last = self.groups.len().saturating_sub(1);
            if last <= self.next {
                continue;
            }
            let whole = self.groups(last, cx).await?;
            if self.next == last {
                self.forget_returned()?;
            }
            return Ok(whole);
        }
        self.groups(self.groups.len(), cx).await
    }

    /// Keeps the last group alone.
    fn forget_returned(&mut self) -> Result<()> {
        let last = self.next;
        let key: Vec<Column> = self.groups.columns.iter().map(|c| c.gather(&[last as u32])).collect();
        let key: Vec<&Column> = key.iter().collect();
        let mut groups = RowTable::new(&key.iter().map(|column| column.kind()).collect::<Vec<_>>());
        groups.find_or_add(&key, 0, hash_rows(&key, 1)[0]);
        for (call, state) in self.plan.calls.iter().zip(&mut self.states) {
            let mut next = State::new(call);
            next.groups.resize(1);
            next.groups.go_on(&state.groups, last)?;
            *state = next;
        }
        (self.groups, self.next) = (groups, 0);
        Ok(())
    }

    /// The next ones of the first so many groups.
    async fn groups(&mut self, groups: usize, cx: &mut Context<'_>) -> Result<Option<Batch>> {
        if self.next >= groups {
            return Ok(None);
        }
        let end = groups.min(self.next + BATCH_ROWS);
        let rows: Vec<u32> = (self.next as u32..end as u32).collect();
        let mut columns: Vec<Arc<Column>> =
            self.groups.columns.iter().map(|c| Arc::new(c.gather(&rows))).collect();
        for (call, state) in self.plan.calls.iter().zip(&mut self.states) {
            // Without rows there may be none yet.
            state.groups.resize(end);
            let mut column = Column::new(call.ty.kind, rows.len());
            for group in self.next..end {
                column.push(&state.groups.value(group, cx).await?);
            }
            columns.push(Arc::new(column));
        }
        self.next = end;
        Ok(Some(Batch::new(columns, rows.len())))
    }
}

impl Operator for Aggregation {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            if self.plan.is_sorted {
                return self.groups_in_order(cx).await;
            }
            if !self.done {
                while let Some(batch) = self.input.next(cx).await? {
                    cx.check_cancel()?;
                    self.take(batch.compact(), cx).await?;
                }
                for state in &mut self.states {
                    self.accounted += state.finish(cx).await?;
                }
                if let Some(split) = self.split.take() {
                    self.parts = split.finish()?.into_iter();
                }
                self.done = true;
            }
            let groups = if self.plan.keys.is_empty() { 1 } else { self.groups.len() };
            if let Some(batch) = self.groups(groups, cx).await? {
                return Ok(Some(batch));
            }
            // Their memory is the next part's.
            cx.memory.give(std::mem::take(&mut self.accounted));
            self.states.clear();
            self.groups = RowTable::new(&[]);
            self.next = usize::MAX;
            loop {
                if let Some(part) = &mut self.part
                    && let Some(batch) = part.next(cx).await?
                {
                    return Ok(Some(batch));
                }
                let Some(run) = self.parts.next() else { return Ok(None) };
                let part = Aggregation::new(&self.plan, Box::new(RunScan::new(run)), self.level + 1);
                self.part = Some(Box::new(part));
            }
        })
    }
}
