//! INSERT, UPDATE, DELETE and MERGE. Their output is what RETURNING asks for; without it, batches without
//! columns that count the rows.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::seam::BoxFuture;
use cairn_txn::LockStrength;

use super::apply::{Once, Subquery};
use super::bulk::{self, Bulks, Changes};
use super::conditional::evaluate;
use super::context::Context;
use super::references::Links;
use super::scan::read_row;
use super::triggers::{check_unmodified, modified};
use super::writer::{TableWriter, WriteState, Writes};
use super::{Meters, Operator, Plan, PlanRef};
use crate::batch::{Batch, Column};
use crate::exec::triggers::Event;
use crate::expr::{Program, SequenceRef};
use crate::plan::Moment;
use crate::storage::key::PREFIX_LEN;
use crate::storage::row::xid_of;
use crate::types::{Datum, TypeKind};
use crate::{Result, SqlError, SqlState};

/// Assignments to columns, by position.
pub type Assignments = Vec<(usize, Program)>;

/// An INSERT.
pub struct InsertPlan {
    /// Table.
    pub writer: TableWriter,
    /// Foreign keys.
    pub links: Option<Arc<Links>>,
    /// Source rows.
    pub input: PlanRef,
    /// Values of all the table's columns over the source row.
    pub values: Vec<Program>,
    /// ON CONFLICT.
    pub on_conflict: Option<ConflictPlan>,
    /// RETURNING.
    pub returning: Option<Vec<Program>>,
    /// Whether the source reads the table.
    pub reads_own_table: bool,
    /// `nextval` calls for each row.
    pub sequences: Vec<SequenceRef>,
}

/// ON CONFLICT.
pub struct ConflictPlan {
    /// Arbiters; `None`: all unique indexes.
    pub arbiters: Option<Box<[usize]>>,
    /// DO UPDATE, over existing ++ proposed row; empty: DO NOTHING.
    pub assignments: Assignments,
    /// WHERE of DO UPDATE.
    pub filter: Option<Program>,
    /// Subqueries of both.
    pub subqueries: Vec<Subquery>,
}

/// An UPDATE.
pub struct UpdatePlan {
    /// Table.
    pub writer: TableWriter,
    /// Foreign keys.
    pub links: Option<Arc<Links>>,
    /// Rows: all columns, encoded primary key, further columns.
    pub input: PlanRef,
    /// A row may come more than once: only the first time counts.
    pub may_repeat: bool,
    /// Behind the encoded primary key comes the OID of the row's table.
    pub tells_table: bool,
    /// New values over the input row.
    pub assignments: Assignments,
    /// RETURNING, over the new row ++ further columns.
    pub returning: Option<Vec<Program>>,
    /// `nextval` calls for each row.
    pub sequences: Vec<SequenceRef>,
}

/// A DELETE.
pub struct DeletePlan {
    /// Table.
    pub writer: TableWriter,
    /// Foreign keys.
    pub links: Option<Arc<Links>>,
    /// Rows, as for UPDATE.
    pub input: PlanRef,
    /// As for UPDATE.
    pub may_repeat: bool,
    /// RETURNING, over the old row ++ further columns.
    pub returning: Option<Vec<Program>>,
}

/// A MERGE.
pub struct MergePlan {
    /// Table.
    pub writer: TableWriter,
    /// Foreign keys.
    pub links: Option<Arc<Links>>,
    /// Rows: all columns, encoded primary key, columns of the source.
    pub input: PlanRef,
    /// WHEN, in order.
    pub clauses: Vec<MergeStep>,
    /// What triggers take the statement for.
    pub events: &'static [Event],
    /// `nextval` calls for each row.
    pub sequences: Vec<SequenceRef>,
}

/// A WHEN of MERGE.
pub struct MergeStep {
    /// MATCHED rather than NOT MATCHED.
    pub matched: bool,
    /// AND.
    pub condition: Option<Program>,
    /// THEN.
    pub action: MergeAction,
}

/// An action of MERGE, over the input row.
pub enum MergeAction {
    /// DO NOTHING
    Nothing,
    /// UPDATE
    Update(Assignments),
    /// DELETE
    Delete,
    /// INSERT
    Insert(Vec<Program>),
}

enum Which {
    Insert(Arc<InsertPlan>, Inserted),
    Update(Arc<UpdatePlan>, Changed),
    Delete(Arc<DeletePlan>, Changed),
    Merge(Arc<MergePlan>),
}

/// What an UPDATE or DELETE has done; many rows go in bulk, as those of an INSERT. The first ones wait until it is known whether
/// they are many: a lock on a single row would wait for others where a change in bulk need not.
#[derive(Default)]
struct Changed {
    waiting: Vec<Waiting>,
    /// Of the values of those that wait.
    bytes: usize,
    is_bulk: bool,
    bulk: Changes,
}

/// Old values, key and new values of a row; none: it is deleted.
type Waiting = (Vec<Datum>, Vec<u8>, Option<Vec<Datum>>);

/// A row to be changed.
#[derive(Clone, Copy)]
struct Change<'a> {
    old: &'a [Datum],
    key: &'a [u8],
    /// None: it is deleted.
    new: Option<&'a [Datum]>,
}

/// Bytes of values at which few rows count as many.
const MUCH: usize = 1 << 20;

impl Changed {
    /// Takes a row of which nobody else has to know before the statement is through.
    async fn take(
        &mut self,
        cx: &mut Context<'_>,
        writer: &TableWriter,
        state: &mut WriteState,
        change: Change<'_>,
    ) -> Result<()> {
        if self.is_bulk {
            return self.add(cx, writer, state, change).await;
        }
        let Change { old, key, new } = change;
        let values = old.iter().chain(new.into_iter().flatten());
        self.bytes += values.map(|value| size_of::<Datum>() + value.heap_size()).sum::<usize>();
        self.waiting.push((old.to_vec(), key.to_vec(), new.map(<[Datum]>::to_vec)));
        if self.waiting.len() as u64 >= bulk::FEW || self.bytes >= MUCH {
            self.is_bulk = true;
            for (old, key, new) in std::mem::take(&mut self.waiting) {
                let change = Change { old: &old, key: &key, new: new.as_deref() };
                self.add(cx, writer, state, change).await?;
            }
        }
        Ok(())
    }

    async fn add(
        &mut self,
        cx: &mut Context<'_>,
        writer: &TableWriter,
        state: &mut WriteState,
        change: Change<'_>,
    ) -> Result<()> {
        let Change { old, key, new } = change;
        let is_added = match new {
            Some(new) => self.bulk.update(writer, (old, key), new, cx.eval)?,
            None => self.bulk.delete(writer, old, key)?,
        };
        if is_added { self.settle(cx).await } else { change_one(cx, writer, state, change).await }
    }

    /// Writes what is collected, if it is much.
    async fn settle(&mut self, cx: &mut Context<'_>) -> Result<()> {
        if self.bulk.is_full() { self.bulk.write(cx.txn).await } else { Ok(()) }
    }

    /// Changes the rows that wait.
    async fn finish(
        &mut self,
        cx: &mut Context<'_>,
        writer: &TableWriter,
        state: &mut WriteState,
    ) -> Result<()> {
        for (old, key, new) in std::mem::take(&mut self.waiting) {
            change_one(cx, writer, state, Change { old: &old, key: &key, new: new.as_deref() }).await?;
        }
        self.bulk.write(cx.txn).await
    }
}

/// Changes a row by itself. A newer version than the one read makes this fail, and the statement runs again.
async fn change_one(
    cx: &mut Context<'_>,
    writer: &TableWriter,
    state: &mut WriteState,
    Change { old, key, new }: Change<'_>,
) -> Result<()> {
    let (event, verb) = if new.is_some() { (Event::Update, "updated") } else { (Event::Delete, "deleted") };
    let seen = cx.txn.get_locked(key, writer.change_strength(old, new)).await?;
    check_unmodified(cx, key, seen.as_ref(), verb).await?;
    match new {
        Some(new) => writer.update(cx.txn, state, old, key, new, cx.eval).await?,
        None => writer.delete(cx.txn, state, old, key).await?,
    }
    writer.after_row(cx, &mut state.events, event, Some(old), new).await
}

impl Which {
    fn writer(&self) -> &TableWriter {
        match self {
            Which::Insert(plan, _) => &plan.writer,
            Which::Update(plan, _) => &plan.writer,
            Which::Delete(plan, _) => &plan.writer,
            Which::Merge(plan) => &plan.writer,
        }
    }

    /// What triggers take the statement for.
    fn events(&self) -> &'static [Event] {
        match self {
            Which::Insert(plan, _)
                if plan.on_conflict.as_ref().is_some_and(|c| !c.assignments.is_empty()) =>
            {
                &[Event::Insert, Event::Update]
            }
            Which::Insert(..) => &[Event::Insert],
            Which::Update(..) => &[Event::Update],
            Which::Delete(..) => &[Event::Delete],
            Which::Merge(plan) => plan.events,
        }
    }

    fn links(&self) -> Option<&Arc<Links>> {
        match self {
            Which::Insert(plan, _) => plan.links.as_ref(),
            Which::Update(plan, _) => plan.links.as_ref(),
            Which::Delete(plan, _) => plan.links.as_ref(),
            Which::Merge(plan) => plan.links.as_ref(),
        }
    }
}

/// What an INSERT has done. Many rows go in bulk, where nobody wants them back: a plan that returns
/// none runs to its end.
#[derive(Default)]
struct Inserted {
    rows: u64,
    bulk: Bulks,
    /// For the subqueries of ON CONFLICT.
    meters: Meters,
    once: Vec<Once>,
}

struct Modify {
    which: Which,
    input: Box<dyn Operator>,
    writes: Writes,
    /// Nobody else has `writes`.
    is_alone: bool,
    has_begun: bool,
}

impl Modify {
    /// `remembers`: see [`WriteState::new`].
    fn open(which: Which, input: &PlanRef, remembers: bool, meters: &Meters) -> Box<dyn Operator> {
        let input = input.open(meters);
        let (writes, is_alone) = match &meters.writes {
            Some(writes) => (writes.clone(), false),
            None => (Writes::new(WriteState::new(remembers)), true),
        };
        Box::new(Modify { which, input, writes, is_alone, has_begun: false })
    }
}

impl Plan for Arc<InsertPlan> {
    fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        // DO UPDATE changes rows that the statement may have inserted itself: it must not see them.
        let remembers = self.reads_own_table || self.on_conflict.is_some();
        let subqueries = self.on_conflict.iter().flat_map(|conflict| &conflict.subqueries);
        let inserted = Inserted {
            meters: meters.clone(),
            once: subqueries.map(|_| None).collect(),
            ..Inserted::default()
        };
        Modify::open(Which::Insert(self.clone(), inserted), &self.input, remembers, meters)
    }
}

impl Plan for Arc<UpdatePlan> {
    fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        Modify::open(Which::Update(self.clone(), Changed::default()), &self.input, true, meters)
    }
}

impl Plan for Arc<DeletePlan> {
    fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        Modify::open(Which::Delete(self.clone(), Changed::default()), &self.input, true, meters)
    }
}

impl Plan for Arc<MergePlan> {
    fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        Modify::open(Which::Merge(self.clone()), &self.input, true, meters)
    }
}

impl Operator for Modify {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            if !std::mem::replace(&mut self.has_begun, true) && self.which.writer().triggers.is_some() {
                let mut state = self.writes.take();
                self.which.writer().before_statement(cx, &mut state.events, self.which.events()).await?;
                self.writes.put(state);
            }
            let Some(batch) = self.input.next(cx).await? else {
                match &mut self.which {
                    Which::Insert(plan, inserted) => inserted.write(plan, cx).await?,
                    Which::Update(..) | Which::Delete(..) | Which::Merge(_) => {}
                }
                let mut state = self.writes.take();
                match &mut self.which {
                    Which::Update(plan, changed) => changed.finish(cx, &plan.writer, &mut state).await?,
                    Which::Delete(plan, changed) => changed.finish(cx, &plan.writer, &mut state).await?,
                    Which::Insert(..) | Which::Merge(_) => {}
                }
                state.part_is_through(self.which.writer(), self.which.events());
                if self.is_alone {
                    state.finish(cx, self.which.links()).await?;
                }
                self.writes.put(state);
                return Ok(None);
            };
            cx.check_cancel()?;
            let batch = batch.compact();
            let mut state = self.writes.take();
            let out = match &mut self.which {
                Which::Insert(plan, inserted) => insert(plan, &mut state, inserted, cx, &batch).await?,
                Which::Update(plan, changed) => update(plan, &mut state, changed, cx, &batch).await?,
                Which::Delete(plan, changed) => delete(plan, &mut state, changed, cx, &batch).await?,
                Which::Merge(plan) => merge(plan, &mut state, cx, &batch).await?,
            };
            state.events.keep(cx)?;
            let memory = state.memory();
            cx.memory.give(state.accounted.saturating_sub(memory));
            cx.memory.take(memory.saturating_sub(state.accounted))?;
            state.accounted = memory;
            self.writes.put(state);
            Ok(Some(out))
        })
    }
}

/// Rows collected for RETURNING, or counted.
struct Output {
    columns: Vec<Column>,
    rows: usize,
}

impl Output {
    fn new(kinds: Option<Vec<TypeKind>>) -> Output {
        let columns = kinds.unwrap_or_default().into_iter().map(|kind| Column::new(kind, 16)).collect();
        Output { columns, rows: 0 }
    }

    fn push<'d>(&mut self, row: impl IntoIterator<Item = &'d Datum>) {
        self.rows += 1;
        for (column, value) in self.columns.iter_mut().zip(row) {
            column.push(value);
        }
    }

    async fn finish(self, returning: Option<&[Program]>, cx: &mut Context<'_>) -> Result<Batch> {
        let batch = Batch::new(self.columns.into_iter().map(Arc::new).collect(), self.rows);
        match returning {
            Some(programs) => Ok(Batch::new(cx.evaluate_all(programs, &batch).await?, batch.rows)),
            None => Ok(batch),
        }
    }
}

fn table_kinds(writer: &TableWriter) -> Vec<TypeKind> {
    writer.table.columns.iter().map(|c| c.ty.kind).collect()
}

impl Inserted {
    /// Writes the rows that wait.
    async fn write(&mut self, plan: &InsertPlan, cx: &mut Context<'_>) -> Result<()> {
        if self.bulk.is_empty() {
            return Ok(());
        }
        let text = cx.eval.text.clone();
        self.bulk.write(cx.txn, &plan.writer, &text).await.map_err(|(_, error)| error)
    }
}

async fn insert(
    plan: &InsertPlan,
    state: &mut WriteState,
    inserted: &mut Inserted,
    cx: &mut Context<'_>,
    batch: &Batch,
) -> Result<Batch> {
    cx.eval.reserve_sequences(&plan.sequences, batch.rows as u64).await?;
    // Functions see the preceding rows, and triggers see the `currval` of their own row.
    let calls =
        plan.values.iter().any(Program::calls_routines) || cx.session.is_some() && !plan.sequences.is_empty();
    let columns = if calls { Vec::new() } else { cx.evaluate_all(&plan.values, batch).await? };
    let mut row_ids = match plan.writer.takes_ids() {
        true => cx.node.new_row_ids(batch.rows as u64).await?,
        false => 0,
    };
    let xmax = (plan.on_conflict.is_some() && !plan.writer.table.is_view()).then_some(TypeKind::Xid);
    let kinds = || table_kinds(&plan.writer).into_iter().chain([TypeKind::Oid]).chain(xmax).collect();
    let mut output = Output::new(plan.returning.as_ref().map(|_| kinds()));
    let (mut row, mut source): (Vec<Datum>, Vec<Datum>) = (Vec::new(), Vec::new());
    for i in 0..batch.rows {
        row.clear();
        row.extend(columns.iter().map(|c| c.get(i)));
        if calls {
            read_row(batch, i, &mut source);
            for value in &plan.values {
                row.push(cx.evaluate(value, &source).await?);
            }
        }
        if let Some(hidden) = plan.writer.hidden {
            row[hidden] = Datum::Int8(row_ids as i64);
        }
        if plan.writer.table.is_view() {
            if plan.writer.instead(cx, Event::Insert, None, Some(&mut row)).await? {
                output.push(row.iter().chain([&Datum::Oid(plan.writer.table.id)]));
            }
            continue;
        }
        let place = plan.writer.place(&row, cx.eval)?;
        let (writer, member) = (plan.writer.at(place)?, plan.writer.member(place));
        let oid = Datum::Oid(writer.table.id);
        if let Some(member) = member {
            row = writer.as_own(member, std::mem::take(&mut row), row_ids);
        }
        row_ids += 1;
        inserted.rows += 1;
        if !writer.before_insert(cx, &mut row).await? {
            continue;
        }
        plan.writer.check_place(place, &row, cx.eval)?;
        writer.generate(&mut row, cx.eval)?;
        plan.writer.check_policies(cx, Moment::Insert, member, &row).await?;
        writer.check_calls(cx, &row).await?;
        let one_by_one = plan.returning.is_some()
            || plan.writer.triggers.is_some()
            || writer.triggers.is_some()
            || state.is_shared
            || cx.session.is_some();
        match &plan.on_conflict {
            None if inserted.rows >= bulk::FEW && !one_by_one => {
                let number = inserted.rows;
                inserted.bulk.of(place).add(writer, state, &row, cx.eval, number)?;
                output.push(&row);
                if inserted.bulk.is_full() {
                    inserted.write(plan, cx).await?;
                }
            }
            None => {
                writer.insert(cx.txn, state, &row, cx.eval).await?;
                writer.after_row(cx, &mut state.events, Event::Insert, None, Some(&row)).await?;
                if let Some(member) = member {
                    plan.writer.after_member(&mut state.events, Event::Insert, member, None, Some(&row));
                }
                match member {
                    Some(member) => output.push(member.seen_row(&row).iter().chain([&oid])),
                    None => output.push(row.iter().chain([&oid])),
                }
            }
            Some(conflict) => {
                writer.check_row(&row, cx.eval)?;
                let written = insert_or(&plan.writer, place, conflict, state, inserted, cx, &row).await?;
                let Some((written, event)) = written else { continue };
                let xmax = Datum::Oid(if matches!(event, Event::Update) { cx.eval.xid() } else { 0 });
                match member {
                    Some(member) => output.push(member.seen_row(&written).iter().chain([&oid, &xmax])),
                    None => output.push(written.iter().chain([&oid, &xmax])),
                }
            }
        }
    }
    plan.writer.settle_some(cx.txn, state).await?;
    output.finish(plan.returning.as_deref(), cx).await
}

/// INSERT … ON CONFLICT of one row; returns the row written, and whether it was inserted or updated.
async fn insert_or(
    named: &TableWriter,
    place: Option<usize>,
    conflict: &ConflictPlan,
    state: &mut WriteState,
    inserted: &mut Inserted,
    cx: &mut Context<'_>,
    row: &[Datum],
) -> Result<Option<(Vec<Datum>, Event)>> {
    let (writer, member) = (named.at(place)?, named.member(place));
    let own = |index: &usize| member.map_or(Some(*index), |member| member.indexes[*index]);
    let arbiters: Option<Vec<usize>> =
        conflict.arbiters.as_ref().map(|arbiters| arbiters.iter().filter_map(own).collect());
    let changes = !conflict.assignments.is_empty();
    let found = writer.find_conflict(cx.txn, state, row, arbiters.as_deref(), changes).await?;
    let Some((_, primary_key)) = found else {
        writer.insert(cx.txn, state, row, cx.eval).await?;
        writer.after_row(cx, &mut state.events, Event::Insert, None, Some(row)).await?;
        if let Some(member) = member {
            named.after_member(&mut state.events, Event::Insert, member, None, Some(row));
        }
        let mut key = Vec::new();
        writer.layout.row_key(row, &mut key)?;
        state.first_change(&key);
        return Ok(Some((row.to_vec(), Event::Insert)));
    };
    if !changes {
        return Ok(None);
    }
    let key: Bytes = [&writer.layout.primary().prefix, &primary_key[..]].concat().into();
    if state.has_changed(&key) {
        return Err(SqlError::new(
            SqlState::CARDINALITY_VIOLATION,
            "ON CONFLICT DO UPDATE command cannot affect row a second time",
        )
        .hint("Ensure that no rows proposed for insertion within the same command have duplicate constrained values."));
    }
    let is_assigned = |own: usize| match member {
        None => assigned(&conflict.assignments)(own),
        Some(member) => member.seen_at(own).is_some_and(assigned(&conflict.assignments)),
    };
    if writer.strength(is_assigned) == LockStrength::Exclusive {
        cx.txn.lock_row(&key, LockStrength::Exclusive).await?;
    }
    let Some(value) = cx.txn.get_newest(&key).await? else {
        return Err(super::scan::dangling(&key));
    };
    let mut existing = Vec::new();
    writer.layout.row.decode(&key[PREFIX_LEN..], &value, &mut existing)?;
    // Subqueries may read what other parts of the statement write, whose turn it is then.
    let writes = inserted.meters.writes.clone().filter(|_| !conflict.subqueries.is_empty());
    if let Some(writes) = &writes {
        writes.put(Box::new(std::mem::take(state)));
    }
    let xmin = Datum::Oid(xid_of(&value));
    let new = match member {
        None => instead(named, conflict, inserted, cx, [&existing, row, &[xmin]]).await?,
        Some(member) => {
            let (seen, proposed) = (member.seen_row(&existing), member.seen_row(row));
            let new = instead(named, conflict, inserted, cx, [&seen, &proposed, &[xmin]]).await?;
            new.map(|new| member.changed_row(&existing, new))
        }
    };
    if let Some(writes) = &writes {
        *state = *writes.take();
    }
    let Some(mut new) = new else { return Ok(None) };
    if state.has_changed(&key) {
        // By another part of the statement, which a subquery has read: a row is changed once.
        return Ok(None);
    }
    let may_have_changed = writes.is_some() || cx.session.is_some();
    if may_have_changed && cx.txn.get_newest(&key).await?.as_ref() != Some(&value) {
        return Err(modified("updated"));
    }
    if !writer.before_change(cx, &existing, &key, Some(&mut new)).await? {
        return Ok(None);
    }
    if named.moves(place, &new, cx.eval)?.is_some() {
        let message = "invalid ON UPDATE specification";
        return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
            .detail("The result tuple would appear in a different partition than the original tuple."));
    }
    writer.generate(&mut new, cx.eval)?;
    named.check_policies(cx, Moment::Update, member, &new).await?;
    writer.check_calls(cx, &new).await?;
    writer.update(cx.txn, state, &existing, &key, &new, cx.eval).await?;
    writer.after_row(cx, &mut state.events, Event::Update, Some(&existing), Some(&new)).await?;
    if let Some(member) = member {
        named.after_member(&mut state.events, Event::Update, member, Some(&existing), Some(&new));
    }
    state.first_change(&key);
    let mut new_key = Vec::new();
    writer.layout.row_key(&new, &mut new_key)?;
    state.first_change(&new_key);
    Ok(Some((new, Event::Update)))
}

/// Whether a column is given a value.
pub fn assigned(assignments: &Assignments) -> impl Fn(usize) -> bool {
    move |column| assignments.iter().any(|(assigned, _)| *assigned == column)
}

/// What DO UPDATE makes of an existing row; `None`: its WHERE leaves that alone. `seen` is what it sees: that row, the
/// proposed one, and `xmin` of the first.
async fn instead(
    named: &TableWriter,
    conflict: &ConflictPlan,
    inserted: &mut Inserted,
    cx: &mut Context<'_>,
    seen: [&[Datum]; 3],
) -> Result<Option<Vec<Datum>>> {
    let (existing, seen) = (seen[0], seen.concat());
    let (subqueries, Inserted { meters, once, .. }) = (&conflict.subqueries, inserted);
    if let Some(filter) = &conflict.filter
        && evaluate(filter, subqueries, once, &seen, meters, cx).await?.as_bool() != Some(true)
    {
        return Ok(None);
    }
    named.check_policies(cx, Moment::Conflict, None, existing).await?;
    let mut new = existing.to_vec();
    for (column, program) in &conflict.assignments {
        new[*column] = evaluate(program, subqueries, once, &seen, meters, cx).await?;
    }
    Ok(Some(new))
}

/// The row with assigned columns replaced.
pub async fn assign(
    assignments: &Assignments,
    old: &[Datum],
    input: &[Datum],
    cx: &mut Context<'_>,
) -> Result<Vec<Datum>> {
    let mut new = old.to_vec();
    for (column, program) in assignments {
        new[*column] = cx.evaluate(program, input).await?;
    }
    Ok(new)
}

/// The key of the input row's table row.
fn row_key(writer: &TableWriter, input: &[Datum]) -> Option<Arc<[u8]>> {
    match &input[writer.table.columns.len()] {
        Datum::Bytea(key) => Some(key.clone()),
        // An outer join without a row of the table.
        _ => None,
    }
}

fn returning_kinds(writer: &TableWriter, input: &PlanRef) -> Vec<TypeKind> {
    let mut kinds = table_kinds(writer);
    kinds.extend(&input.kinds()[writer.table.columns.len() + 1..]);
    kinds
}

async fn update(
    plan: &UpdatePlan,
    state: &mut WriteState,
    changed: &mut Changed,
    cx: &mut Context<'_>,
    batch: &Batch,
) -> Result<Batch> {
    cx.eval.reserve_sequences(&plan.sequences, batch.rows as u64).await?;
    let width = plan.writer.table.columns.len();
    let mut output = Output::new(plan.returning.as_ref().map(|_| returning_kinds(&plan.writer, &plan.input)));
    let mut input = Vec::new();
    for i in 0..batch.rows {
        read_row(batch, i, &mut input);
        if plan.writer.table.is_view() {
            let mut new = assign(&plan.assignments, &input[..width], &input, cx).await?;
            if plan.writer.instead(cx, Event::Update, Some(&input[..width]), Some(&mut new)).await? {
                output.push(new.iter().chain(&input[width + 1..]));
            }
            continue;
        }
        let Some(key) = row_key(&plan.writer, &input) else { continue };
        if (plan.may_repeat || state.is_shared) && !state.first_change(&key) {
            continue;
        }
        let mut new = assign(&plan.assignments, &input[..width], &input, cx).await?;
        if plan.writer.members.is_some() {
            let seen = (&input[..width], new);
            if let Some((new, table)) = plan.writer.update_member(cx, state, &key, seen).await? {
                if plan.tells_table {
                    input[width + 1] = Datum::Oid(table);
                }
                output.push(new.iter().chain(&input[width + 1..]));
            }
            continue;
        }
        if !plan.writer.before_change(cx, &input[..width], &key, Some(&mut new)).await? {
            continue;
        }
        plan.writer.generate(&mut new, cx.eval)?;
        plan.writer.check_policies(cx, Moment::Update, None, &new).await?;
        plan.writer.check_calls(cx, &new).await?;
        // What the statement calls may look at the rows, and change them.
        let one_by_one = plan.returning.is_some()
            || plan.links.is_some()
            || plan.writer.triggers.is_some()
            || state.is_shared
            || cx.session.is_some();
        output.push(new.iter().chain(&input[width + 1..]));
        let change = Change { old: &input[..width], key: &key, new: Some(&new) };
        if one_by_one {
            change_one(cx, &plan.writer, state, change).await?;
        } else {
            changed.take(cx, &plan.writer, state, change).await?;
        }
    }
    plan.writer.settle_some(cx.txn, state).await?;
    output.finish(plan.returning.as_deref(), cx).await
}

async fn delete(
    plan: &DeletePlan,
    state: &mut WriteState,
    changed: &mut Changed,
    cx: &mut Context<'_>,
    batch: &Batch,
) -> Result<Batch> {
    let width = plan.writer.table.columns.len();
    let mut output = Output::new(plan.returning.as_ref().map(|_| returning_kinds(&plan.writer, &plan.input)));
    if changed.is_bulk
        && !plan.may_repeat
        && let Some(deleted) = changed.bulk.delete_rows(&plan.writer, &batch.columns[width])
    {
        changed.settle(cx).await?;
        output.rows = deleted;
        return output.finish(None, cx).await;
    }
    let mut input = Vec::new();
    for i in 0..batch.rows {
        read_row(batch, i, &mut input);
        if plan.writer.table.is_view() {
            if plan.writer.instead(cx, Event::Delete, Some(&input[..width]), None).await? {
                output.push(input[..width].iter().chain(&input[width + 1..]));
            }
            continue;
        }
        let Some(key) = row_key(&plan.writer, &input) else { continue };
        if (plan.may_repeat || state.is_shared) && !state.first_change(&key) {
            continue;
        }
        if plan.writer.members.is_some() {
            if plan.writer.delete_member(cx, state, &key).await? {
                output.push(input[..width].iter().chain(&input[width + 1..]));
            }
            continue;
        }
        if !plan.writer.before_change(cx, &input[..width], &key, None).await? {
            continue;
        }
        // What the statement calls may look at the rows, and change them.
        let one_by_one = plan.returning.is_some()
            || plan.links.is_some()
            || plan.writer.triggers.is_some()
            || state.is_shared
            || cx.session.is_some();
        output.push(input[..width].iter().chain(&input[width + 1..]));
        let change = Change { old: &input[..width], key: &key, new: None };
        if one_by_one {
            change_one(cx, &plan.writer, state, change).await?;
        } else {
            changed.take(cx, &plan.writer, state, change).await?;
        }
    }
    output.finish(plan.returning.as_deref(), cx).await
}

async fn merge(
    plan: &MergePlan,
    state: &mut WriteState,
    cx: &mut Context<'_>,
    batch: &Batch,
) -> Result<Batch> {
    cx.eval.reserve_sequences(&plan.sequences, batch.rows as u64).await?;
    let writer = &plan.writer;
    let width = writer.table.columns.len();
    let mut row_ids = match writer.takes_ids() && plan.events.contains(&Event::Insert) {
        true => cx.node.new_row_ids(batch.rows as u64).await?,
        false => 0,
    };
    let mut output = Output::new(None);
    let mut input = Vec::new();
    for i in 0..batch.rows {
        read_row(batch, i, &mut input);
        let key = row_key(writer, &input);
        let mut action = &MergeAction::Nothing;
        for clause in plan.clauses.iter().filter(|clause| clause.matched == key.is_some()) {
            let applies = match &clause.condition {
                None => true,
                Some(condition) => cx.evaluate(condition, &input).await?.as_bool() == Some(true),
            };
            if applies {
                action = &clause.action;
                break;
            }
        }
        if let MergeAction::Nothing = action {
            continue;
        }
        let mut seen = None;
        if let Some(key) = &key {
            if !state.first_change(key) {
                let message = "MERGE command cannot affect row a second time";
                return Err(SqlError::new(SqlState::CARDINALITY_VIOLATION, message)
                    .hint("Ensure that not more than one source row matches any one target row."));
            }
            // A newer version than the one read makes this fail, and the statement runs again.
            let strength = match action {
                MergeAction::Update(assignments) => writer.strength(assigned(assignments)),
                _ => LockStrength::Exclusive,
            };
            seen = cx.txn.get_locked(key, strength).await?;
        }
        let old = &input[..width];
        match (action, key) {
            (MergeAction::Update(assignments), Some(key)) => {
                writer.check_policies(cx, Moment::MergeUpdate, None, old).await?;
                let mut new = assign(assignments, old, &input, cx).await?;
                if writer.members.is_some() {
                    if writer.update_member(cx, state, &key, (old, new)).await?.is_some() {
                        output.push([]);
                    }
                    continue;
                }
                if !writer.before_change(cx, old, &key, Some(&mut new)).await? {
                    continue;
                }
                writer.generate(&mut new, cx.eval)?;
                writer.check_policies(cx, Moment::Update, None, &new).await?;
                writer.check_calls(cx, &new).await?;
                check_unmodified(cx, &key, seen.as_ref(), "updated or deleted").await?;
                writer.update(cx.txn, state, old, &key, &new, cx.eval).await?;
                writer.after_row(cx, &mut state.events, Event::Update, Some(old), Some(&new)).await?;
            }
            (MergeAction::Delete, Some(key)) => {
                writer.check_policies(cx, Moment::MergeDelete, None, old).await?;
                if writer.members.is_some() {
                    if writer.delete_member(cx, state, &key).await? {
                        output.push([]);
                    }
                    continue;
                }
                if !writer.before_change(cx, old, &key, None).await? {
                    continue;
                }
                check_unmodified(cx, &key, seen.as_ref(), "updated or deleted").await?;
                writer.delete(cx.txn, state, old, &key).await?;
                writer.after_row(cx, &mut state.events, Event::Delete, Some(old), None).await?;
            }
            (MergeAction::Insert(values), _) => {
                let mut row = Vec::with_capacity(width);
                for value in values {
                    row.push(cx.evaluate(value, &input).await?);
                }
                if let Some(hidden) = writer.hidden {
                    row[hidden] = Datum::Int8(row_ids as i64);
                }
                let place = writer.place(&row, cx.eval)?;
                let (named, writer) = (writer, writer.at(place)?);
                if let Some(member) = named.member(place) {
                    row = writer.as_own(member, row, row_ids);
                }
                row_ids += 1;
                if !writer.before_insert(cx, &mut row).await? {
                    continue;
                }
                named.check_place(place, &row, cx.eval)?;
                writer.generate(&mut row, cx.eval)?;
                named.check_policies(cx, Moment::Insert, named.member(place), &row).await?;
                writer.check_calls(cx, &row).await?;
                writer.insert(cx.txn, state, &row, cx.eval).await?;
                writer.after_row(cx, &mut state.events, Event::Insert, None, Some(&row)).await?;
                if let Some(member) = named.member(place) {
                    named.after_member(&mut state.events, Event::Insert, member, None, Some(&row));
                }
            }
            _ => unreachable!("only rows that match are changed"),
        }
        output.push([]);
    }
    writer.settle_some(cx.txn, state).await?;
    output.finish(None, cx).await
}
