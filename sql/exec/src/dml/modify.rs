//! The operator for INSERT, UPDATE, DELETE and MERGE (PostgreSQL's ModifyTable).
//!
//! It returns the RETURNING rows. Without RETURNING it returns batches that have no columns and
//! only carry the row count. Each row goes through the [`pipeline`](super::pipeline). A statement
//! that changes many rows switches to bulk writes if nothing can observe the individual changes.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::rowenc::bucket::index_of;
use cairn_sql_catalog::rowenc::row::xid_of;
use cairn_sql_expr::{Program, SequenceRef};
use cairn_sql_planner::plan::PolicyEvent;
use cairn_sql_types::batch::{Batch, Column, ColumnValues};
use cairn_sql_types::{Datum, Result, SqlError, SqlState, TypeKind};
use cairn_txn::{LockStrength, Locking};

use super::bulk::{HeldTerms, InputRow, InsertBuffers, PendingChanges};
use super::expected_locks::{expect_changes, expect_inserts, expect_merges};
use super::foreign_key::ForeignKeyChecks;
use super::pipeline::{
    OldRow, RowLock, delete_row, finish_insert, insert_row, prepare_insert, row_lock_strength, update_row,
};
use super::recheck::{RecheckPlan, Rechecker};
use super::triggers::{TriggerOp, already_modified_error};
use super::writer::{SharedWriteState, TableWriter, WriteState};
use crate::context::Context;
use crate::operator::apply::{CachedSubqueryResult, Subquery};
use crate::operator::conditional::evaluate;
use crate::partitions::WriteTarget;
use crate::scan::read_row;
use crate::{ExecState, Operator, Plan, PlanRef};

/// Pairs of column position and new value.
pub type Assignments = Vec<(usize, Program)>;

pub struct InsertPlan {
    pub writer: TableWriter,
    pub foreign_keys: Option<Arc<ForeignKeyChecks>>,
    /// The source rows.
    pub input: PlanRef,
    /// One expression per table column, evaluated on the source row.
    pub values: Vec<Program>,
    pub on_conflict: Option<OnConflictPlan>,
    pub returning: Option<Vec<Program>>,
    /// Whether RETURNING reads the previous version of a row that ON CONFLICT updates.
    pub returns_old_row: bool,
    /// Whether the statement may read the target table.
    pub reads_own_table: bool,
    /// The `nextval` calls made for each row.
    pub sequences: Vec<SequenceRef>,
}

/// A compiled ON CONFLICT clause.
pub struct OnConflictPlan {
    /// The arbiter indexes. `None` means all unique indexes.
    pub arbiters: Option<Box<[usize]>>,
    /// The SET list of DO UPDATE, evaluated on the existing row followed by the proposed row. Empty
    /// for DO NOTHING.
    pub assignments: Assignments,
    /// The WHERE clause of DO UPDATE.
    pub filter: Option<Program>,
    /// The subqueries in `assignments` and `filter`.
    pub subqueries: Vec<Subquery>,
}

impl OnConflictPlan {
    /// Returns the positions of the arbiter indexes in the table that stores a row.
    pub(super) fn arbiters_in(&self, target: WriteTarget<'_>) -> Option<Vec<usize>> {
        let member_index =
            |index: &usize| target.member().map_or(Some(*index), |member| member.indexes[*index]);
        self.arbiters.as_ref().map(|arbiters| arbiters.iter().filter_map(member_index).collect())
    }

    /// Returns the strength with which DO UPDATE locks a conflicting row of `target`.
    pub(super) fn lock_strength(&self, target: WriteTarget<'_>) -> LockStrength {
        target.writer.update_lock_strength(|column| {
            let root_column = target.member().map_or(Some(column), |member| member.root_position(column));
            root_column.is_some_and(assigned_columns(&self.assignments))
        })
    }
}

/// An UPDATE or DELETE.
pub struct ChangePlan {
    pub writer: TableWriter,
    pub foreign_keys: Option<Arc<ForeignKeyChecks>>,
    /// Each input row has all table columns, then the encoded primary key, then any extra columns.
    pub input: PlanRef,
    /// Whether a table row can occur more than once in the input. It is changed at most once.
    pub may_repeat: bool,
    /// Whether the column after the encoded primary key is `tableoid`.
    pub has_tableoid: bool,
    /// The SET list, evaluated on the input row. `None` for DELETE.
    pub assignments: Option<Assignments>,
    pub recheck: Arc<RecheckPlan>,
    /// Evaluated on the new row, or the deleted one, followed by the extra columns.
    pub returning: Option<Vec<Program>>,
    /// The `nextval` calls made for each row.
    pub sequences: Vec<SequenceRef>,
}

pub struct MergePlan {
    pub writer: TableWriter,
    pub foreign_keys: Option<Arc<ForeignKeyChecks>>,
    /// Each input row has all target columns, then the encoded primary key, then the source
    /// columns.
    pub input: PlanRef,
    pub recheck: Arc<RecheckPlan>,
    /// The WHEN clauses, in order.
    pub clauses: Vec<MergeWhenPlan>,
    /// The input columns that follow the new row, its table's OID and the command in the output.
    pub returning: Option<Vec<Program>>,
    /// The types of the output columns.
    pub kinds: Vec<TypeKind>,
    /// The trigger events that the statement can fire.
    pub events: &'static [TriggerOp],
    /// The `nextval` calls made for each row.
    pub sequences: Vec<SequenceRef>,
}

/// A compiled WHEN clause of MERGE.
pub struct MergeWhenPlan {
    /// Whether it applies to the rows that have a target row, or to the others.
    pub has_target: bool,
    /// The AND condition.
    pub condition: Option<Program>,
    pub action: MergeActionPlan,
}

/// The action of a WHEN clause. Its expressions are evaluated on the input row.
pub enum MergeActionPlan {
    Nothing,
    Update(Assignments),
    Delete,
    Insert(Vec<Program>),
}

#[expect(clippy::large_enum_variant, reason = "a box would add an allocation to every INSERT")]
enum ModifyKind {
    Insert(Arc<InsertPlan>, InsertState),
    Change(Arc<ChangePlan>, Box<ChangeState>),
    Merge(Arc<MergePlan>, Rechecker),
}

impl ModifyKind {
    fn writer(&self) -> &TableWriter {
        match self {
            ModifyKind::Insert(plan, _) => &plan.writer,
            ModifyKind::Change(plan, _) => &plan.writer,
            ModifyKind::Merge(plan, _) => &plan.writer,
        }
    }

    /// Returns the trigger events that the statement can fire.
    fn events(&self) -> &'static [TriggerOp] {
        match self {
            ModifyKind::Insert(plan, _)
                if plan.on_conflict.as_ref().is_some_and(|c| !c.assignments.is_empty()) =>
            {
                &[TriggerOp::Insert, TriggerOp::Update]
            }
            ModifyKind::Insert(..) => &[TriggerOp::Insert],
            ModifyKind::Change(plan, _) if plan.assignments.is_some() => &[TriggerOp::Update],
            ModifyKind::Change(..) => &[TriggerOp::Delete],
            ModifyKind::Merge(plan, _) => plan.events,
        }
    }

    fn foreign_keys(&self) -> Option<&Arc<ForeignKeyChecks>> {
        match self {
            ModifyKind::Insert(plan, _) => plan.foreign_keys.as_ref(),
            ModifyKind::Change(plan, _) => plan.foreign_keys.as_ref(),
            ModifyKind::Merge(plan, _) => plan.foreign_keys.as_ref(),
        }
    }
}

/// The state of an INSERT. It uses bulk writes only if there is no RETURNING, because only then is
/// the plan certain to run to completion and flush them.
#[derive(Default)]
struct InsertState {
    rows: u64,
    bulk: InsertBuffers,
    /// Used to run the subqueries of ON CONFLICT.
    exec_state: ExecState,
    cached_results: Vec<CachedSubqueryResult>,
    /// The row that ON CONFLICT has just updated, followed by its `xmin`. `None` unless RETURNING
    /// reads it.
    old_row: Option<Vec<Datum>>,
}

/// The state of an UPDATE or DELETE.
struct ChangeState {
    pending: PendingChanges,
    rechecker: Rechecker,
    /// Further input rows for targets whose change may still be pending. One of them applies if a
    /// recheck rejects the first.
    repeats: Vec<InputRow>,
    /// The number of input rows so far.
    rows: u64,
}

struct ModifyTable {
    kind: ModifyKind,
    input: Box<dyn Operator>,
    writes: SharedWriteState,
    /// Whether this is the statement's only data-modifying node, so that `writes` is not shared.
    is_sole_writer: bool,
    started: bool,
    is_done: bool,
}

impl ModifyTable {
    /// If `reads_own_table` is true, the statement's reads do not see the rows that it inserts.
    fn open(
        kind: ModifyKind,
        input: &PlanRef,
        reads_own_table: bool,
        exec_state: &ExecState,
    ) -> Box<dyn Operator> {
        let input = input.open(exec_state);
        let (writes, is_sole_writer) = match &exec_state.writes {
            Some(writes) => (writes.clone(), false),
            None => (SharedWriteState::new(WriteState::new(reads_own_table)), true),
        };
        Box::new(ModifyTable { kind, input, writes, is_sole_writer, started: false, is_done: false })
    }
}

impl Plan for Arc<InsertPlan> {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        // The subqueries of ON CONFLICT may also read the table.
        let reads_own_table = self.reads_own_table || self.on_conflict.is_some();
        let subqueries = self.on_conflict.iter().flat_map(|conflict| &conflict.subqueries);
        let insert_state = InsertState {
            exec_state: exec_state.clone(),
            cached_results: subqueries.map(|_| None).collect(),
            old_row: self.returns_old_row.then(Vec::new),
            ..InsertState::default()
        };
        ModifyTable::open(
            ModifyKind::Insert(self.clone(), insert_state),
            &self.input,
            reads_own_table,
            exec_state,
        )
    }
}

impl Plan for Arc<ChangePlan> {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        let (pending, rechecker) = (PendingChanges::default(), self.recheck.open(exec_state));
        let changes = Box::new(ChangeState { pending, rechecker, repeats: Vec::new(), rows: 0 });
        ModifyTable::open(ModifyKind::Change(self.clone(), changes), &self.input, true, exec_state)
    }
}

impl Plan for Arc<MergePlan> {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        ModifyTable::open(
            ModifyKind::Merge(self.clone(), self.recheck.open(exec_state)),
            &self.input,
            true,
            exec_state,
        )
    }
}

impl Operator for ModifyTable {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            if self.is_done {
                return Ok(None);
            }
            if !self.started
                && let ModifyKind::Change(plan, _) = &self.kind
                && self.is_sole_writer
                && cx.session.is_none()
                && plan.accepts_any_order()
            {
                self.input.prefer_key_order();
            }
            if !std::mem::replace(&mut self.started, true) && self.kind.writer().triggers.is_some() {
                let mut state = self.writes.take();
                self.kind.writer().before_statement(cx, &mut state.events, self.kind.events()).await?;
                self.writes.put(state);
            }
            let Some(batch) = self.input.next(cx).await? else {
                let (mut state, mut output) = (self.writes.take(), ReturningBuffer::new(None));
                match &mut self.kind {
                    ModifyKind::Insert(plan, insert_state) => {
                        if let Some(held) = state.held_terms.take() {
                            held.write(cx.txn, true).await?;
                        }
                        insert_state.flush(plan, cx).await?
                    }
                    ModifyKind::Change(plan, changes) => {
                        changes.write_pending(plan, &mut state, cx, true, &mut output).await?;
                        changes.pending.write_entries(cx.txn).await?
                    }
                    ModifyKind::Merge(..) => {}
                }
                state.end_operation(self.kind.writer(), self.kind.events());
                if self.is_sole_writer {
                    state.finish(cx, self.kind.foreign_keys()).await?;
                } else {
                    cx.txn.finish_expected_locks().await?;
                }
                self.writes.put(state);
                self.is_done = true;
                // Buffered rows count only once they are written.
                return Ok((output.rows > 0).then(|| Batch::new(Vec::new(), output.rows)));
            };
            cx.check_cancel()?;
            let batch = batch.compact();
            let mut state = self.writes.take();
            let out = match &mut self.kind {
                ModifyKind::Insert(plan, insert_state) => {
                    insert(plan, &mut state, insert_state, cx, &batch).await?
                }
                ModifyKind::Change(plan, changes) => {
                    changes.change_batch(plan, &mut state, cx, Arc::new(batch)).await?
                }
                ModifyKind::Merge(plan, rechecker) => merge(plan, &mut state, rechecker, cx, &batch).await?,
            };
            state.events.spill_if_full(cx)?;
            let memory = state.memory();
            cx.memory.release(state.reserved_bytes.saturating_sub(memory));
            cx.memory.reserve(memory.saturating_sub(state.reserved_bytes))?;
            state.reserved_bytes = memory;
            self.writes.put(state);
            Ok(Some(out))
        })
    }
}

/// Collects rows for RETURNING, or only counts them.
struct ReturningBuffer {
    columns: Vec<Column>,
    rows: usize,
}

impl ReturningBuffer {
    fn new(kinds: Option<Vec<TypeKind>>) -> ReturningBuffer {
        let columns = kinds.unwrap_or_default().into_iter().map(|kind| Column::new(kind, 16)).collect();
        ReturningBuffer { columns, rows: 0 }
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

/// Returns true if triggers, routines or other data-modifying nodes can read or change the rows
/// while the statement runs, which rules out buffering. A statement with triggers on any partition
/// has a session.
fn has_observers(writer: &TableWriter, state: &WriteState, cx: &Context<'_>) -> bool {
    writer.has_view_checks() || writer.triggers.is_some() || state.is_shared || cx.session.is_some()
}

/// Returns true if it is worth predicting the locks for writing `rows` rows.
fn should_expect_locks(writer: &TableWriter, rows: usize, cx: &Context<'_>) -> bool {
    rows > 1 && !writer.table.is_view() && cx.txn.should_prefetch()
}

impl InsertState {
    /// Writes the buffered rows.
    async fn flush(&mut self, plan: &InsertPlan, cx: &mut Context<'_>) -> Result<()> {
        if self.bulk.is_empty() {
            return Ok(());
        }
        let text = cx.eval.text.clone();
        self.bulk.flush(cx.txn, &plan.writer, &text).await.map_err(|(_, error)| error)
    }
}

async fn insert(
    plan: &InsertPlan,
    state: &mut WriteState,
    insert_state: &mut InsertState,
    cx: &mut Context<'_>,
    batch: &Batch,
) -> Result<Batch> {
    cx.eval.reserve_sequences(&plan.sequences, batch.rows as u64).await?;
    // Functions see the preceding rows, and triggers see the `currval` of their own row.
    let eval_per_row =
        plan.values.iter().any(Program::calls_routines) || cx.session.is_some() && !plan.sequences.is_empty();
    let columns = if eval_per_row { Vec::new() } else { cx.evaluate_all(&plan.values, batch).await? };
    let mut row_ids = match plan.writer.needs_row_ids() {
        true => cx.new_row_ids(batch.rows as u64).await?,
        false => 0,
    };
    let xmax = (plan.on_conflict.is_some() && !plan.writer.table.is_view()).then_some(TypeKind::Xid);
    let old_kinds =
        plan.returns_old_row.then(|| table_kinds(&plan.writer).into_iter().chain([TypeKind::Xid]));
    let kinds = || {
        table_kinds(&plan.writer)
            .into_iter()
            .chain([TypeKind::Oid])
            .chain(xmax)
            .chain(old_kinds.into_iter().flatten())
            .collect()
    };
    let mut output = ReturningBuffer::new(plan.returning.as_ref().map(|_| kinds()));
    let may_buffer = plan.returning.is_none() && !has_observers(&plan.writer, state, cx);
    if insert_state.rows == 0
        && batch.rows > 1
        && may_buffer
        && plan.on_conflict.is_none()
        && HeldTerms::may_pay_off(cx.txn, &plan.writer)
    {
        state.held_terms = Some(HeldTerms::default());
    }
    let locked_rows = if may_buffer && plan.on_conflict.is_none() {
        batch.rows.min(super::bulk::threshold_rows(cx.txn).saturating_sub(insert_state.rows + 1) as usize)
    } else {
        batch.rows
    };
    if should_expect_locks(&plan.writer, locked_rows, cx) {
        expect_inserts(cx, plan, (batch, &columns), locked_rows).await?;
    }
    let (mut row, mut source): (Vec<Datum>, Vec<Datum>) = (Vec::new(), Vec::new());
    for i in 0..batch.rows {
        row.clear();
        row.extend(columns.iter().map(|c| c.get(i)));
        if eval_per_row {
            read_row(batch, i, &mut source);
            for value in &plan.values {
                row.push(cx.evaluate(value, &source).await?);
            }
        }
        if plan.writer.table.is_view() {
            if plan.writer.fire_instead_of(cx, TriggerOp::Insert, None, Some(&mut row)).await? {
                output.push(row.iter().chain([&Datum::Oid(plan.writer.table.id)]));
            }
            continue;
        }
        let row_id = row_ids;
        row_ids += 1;
        insert_state.rows += 1;
        let is_bulk = may_buffer && insert_state.rows >= super::bulk::threshold_rows(cx.txn);
        if let Some(held) = state.held_terms.take_if(|held| is_bulk || held.is_full()) {
            held.write(cx.txn, false).await?;
        }
        if let Some(conflict) = &plan.on_conflict {
            let Some(target) = prepare_insert(cx, &plan.writer, &mut row, row_id).await? else { continue };
            let written = insert_on_conflict(target, conflict, state, insert_state, cx, &mut row).await?;
            let Some(event) = written else { continue };
            let xmax = Datum::Oid(if event == TriggerOp::Update { cx.eval.xid() } else { 0 });
            let old = insert_state.old_row.iter().filter(|_| event == TriggerOp::Update).flatten();
            let old = old.chain(std::iter::repeat(&Datum::Null));
            output.push(
                target.root_row(&row).iter().chain([&Datum::Oid(target.writer.table.id), &xmax]).chain(old),
            );
        } else if is_bulk {
            let Some(target) = prepare_insert(cx, &plan.writer, &mut row, row_id).await? else { continue };
            insert_state.bulk.add(target, state, &row, cx, insert_state.rows)?;
            output.push([]);
            if insert_state.bulk.is_full(cx.memory) {
                let has_missing = state.events.has_missing_references();
                if !insert_state.bulk.try_spill(cx.txn, cx.node, cx.memory, has_missing).await? {
                    insert_state.flush(plan, cx).await?;
                }
            }
        } else if let Some(target) = insert_row(cx, state, &plan.writer, &mut row, row_id).await? {
            output.push(target.root_row(&row).iter().chain([&Datum::Oid(target.writer.table.id)]));
        }
    }
    cx.txn.finish_expected_locks().await?;
    plan.writer.check_references_early(cx.txn, state).await?;
    output.finish(plan.returning.as_deref(), cx).await
}

/// Executes INSERT ... ON CONFLICT for a row that has passed [`prepare_insert`]. Returns whether a
/// row was inserted or updated and leaves its values in `row`, or returns `None` if nothing was
/// written.
async fn insert_on_conflict(
    target: WriteTarget<'_>,
    conflict: &OnConflictPlan,
    state: &mut WriteState,
    insert_state: &mut InsertState,
    cx: &mut Context<'_>,
    row: &mut Vec<Datum>,
) -> Result<Option<TriggerOp>> {
    let (root_writer, writer, member) = (target.root, target.writer, target.member());
    // The proposed row must satisfy the constraints even if it is not inserted.
    writer.check_row(row, cx.eval)?;
    let arbiters = conflict.arbiters_in(target);
    let is_do_update = !conflict.assignments.is_empty();
    let update_lock = is_do_update.then(|| conflict.lock_strength(target));
    let conflicting =
        writer.find_conflict(cx.txn, state, row, arbiters.as_deref(), update_lock, &cx.eval.text).await?;
    let Some((_, primary_key)) = conflicting else {
        let has_exclusions = writer.table.deferred_keys().any(|(_, key)| key.exclusion);
        if has_exclusions && writer.is_excluded(cx, row, arbiters.as_deref()).await? {
            return Ok(None);
        }
        finish_insert(cx, state, target, row).await?;
        let mut key = Vec::new();
        writer.layout.row_key(row, &mut key)?;
        state.mark_changed(&key);
        return Ok(Some(TriggerOp::Insert));
    };
    if !is_do_update {
        return Ok(None);
    }
    let key = writer.layout.key_of_row(&primary_key);
    if state.has_changed(&key) {
        return Err(affected_twice_error());
    }
    if update_lock == Some(LockStrength::Exclusive) {
        cx.txn.lock_row(&key, LockStrength::Exclusive).await?;
    }
    let Some(value) = cx.txn.get_locked(&key, Locking::RECHECKED_UPSERT).await?.value else {
        return Err(crate::scan::dangling_entry_error(&key));
    };
    cx.txn.locks.has_locked_row = true;
    // The statement sees another version if one of its functions, triggers or data-modifying CTEs
    // has written the row.
    if (cx.session.is_some() || state.is_shared)
        && cx.txn.get_locked(&key, Locking::rechecked(LockStrength::NO_KEY_UPDATE)).await?.value.as_ref()
            != Some(&value)
    {
        return Err(affected_twice_error());
    }
    let mut existing = Vec::new();
    target.decode_old_row(cx, (&key[..], &value[..]), &mut existing).await?;
    // A subquery may read a data-modifying CTE and so cause it to run. Hand the shared write state
    // back for that time.
    let writes = insert_state.exec_state.writes.clone().filter(|_| !conflict.subqueries.is_empty());
    if let Some(writes) = &writes {
        writes.put(Box::new(std::mem::take(state)));
    }
    let xmin = Datum::Oid(xid_of(&value));
    if let Some(old_row) = &mut insert_state.old_row {
        *old_row = target.root_row(&existing).iter().chain([&xmin]).cloned().collect();
    }
    let new = match member {
        None => {
            eval_do_update(root_writer, conflict, insert_state, cx, [&existing, &row[..], &[xmin]]).await?
        }
        Some(member) => {
            let (seen, proposed) = (member.to_root_row(&existing), member.to_root_row(row));
            let new =
                eval_do_update(root_writer, conflict, insert_state, cx, [&seen, &proposed, &[xmin]]).await?;
            new.map(|(new, retained)| (member.merge_root_row(&existing, new), retained))
        }
    };
    if let Some(writes) = &writes {
        *state = *writes.take();
    }
    let Some((mut new, retained)) = new else { return Ok(None) };
    if state.has_changed(&key) {
        // A data-modifying CTE that a subquery ran has changed the row. A statement changes each
        // row at most once.
        return Ok(None);
    }
    let may_have_changed = writes.is_some() || cx.session.is_some();
    if may_have_changed
        && cx.txn.get_locked(&key, Locking::RECHECKED_UPSERT).await?.value.as_ref() != Some(&value)
    {
        return Err(already_modified_error("updated"));
    }
    let lock = RowLock::Newest { member: target.position, stored: &value };
    let old = OldRow { key: &key, values: &existing, lock };
    if update_row(cx, state, root_writer, old, &mut new, &retained).await?.is_none() {
        return Ok(None);
    }
    state.mark_changed(&key);
    let mut new_key = Vec::new();
    writer.layout.row_key(&new, &mut new_key)?;
    state.mark_changed(&new_key);
    *row = new;
    Ok(Some(TriggerOp::Update))
}

fn affected_twice_error() -> SqlError {
    let message = "ON CONFLICT DO UPDATE command cannot affect row a second time";
    let hint = "Ensure that no rows proposed for insertion within the same command have duplicate \
                constrained values.";
    SqlError::new(SqlState::CARDINALITY_VIOLATION, message).hint(hint)
}

/// Returns a predicate that is true for the assigned columns.
pub fn assigned_columns(assignments: &Assignments) -> impl Fn(usize) -> bool {
    move |column| assignments.iter().any(|(assigned, _)| *assigned == column)
}

/// Computes the new row for DO UPDATE and its [`TableWriter::retained_columns`], or returns `None`
/// if its WHERE clause rejects the row. `seen` holds the existing row, the proposed row and the
/// existing row's `xmin`.
async fn eval_do_update(
    root_writer: &TableWriter,
    conflict: &OnConflictPlan,
    insert_state: &mut InsertState,
    cx: &mut Context<'_>,
    seen: [&[Datum]; 3],
) -> Result<Option<(Vec<Datum>, Vec<usize>)>> {
    let (existing, seen) = (seen[0], seen.concat());
    let (subqueries, InsertState { exec_state, cached_results, .. }) = (&conflict.subqueries, insert_state);
    if let Some(filter) = &conflict.filter
        && evaluate(filter, subqueries, cached_results, &seen, exec_state, cx).await?.as_bool() != Some(true)
    {
        return Ok(None);
    }
    WriteTarget::table(root_writer).check_policies(cx, PolicyEvent::Conflict, existing).await?;
    let mut new = existing.to_vec();
    for (column, program) in &conflict.assignments {
        new[*column] = evaluate(program, subqueries, cached_results, &seen, exec_state, cx).await?;
    }
    Ok(Some((new, root_writer.retained_columns(&seen, cx.eval)?)))
}

/// Returns a copy of `old` with the assignments applied. They are evaluated on `input`.
pub async fn apply_assignments(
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

/// Returns the key of the target row in an input row.
pub(super) fn row_key(writer: &TableWriter, input: &[Datum]) -> Option<Arc<[u8]>> {
    match &input[writer.table.columns.len()] {
        Datum::Bytea(key) => Some(key.clone()),
        // An outer join produced no target row.
        _ => None,
    }
}

fn returning_kinds(writer: &TableWriter, input: &PlanRef) -> Vec<TypeKind> {
    let mut kinds = table_kinds(writer);
    kinds.extend(&input.kinds()[writer.table.columns.len() + 1..]);
    kinds
}

impl ChangeState {
    async fn change_batch(
        &mut self,
        plan: &ChangePlan,
        state: &mut WriteState,
        cx: &mut Context<'_>,
        batch: Arc<Batch>,
    ) -> Result<Batch> {
        cx.eval.reserve_sequences(&plan.sequences, batch.rows as u64).await?;
        let (writer, mut input) = (&plan.writer, Vec::new());
        let mut output =
            ReturningBuffer::new(plan.returning.as_ref().map(|_| returning_kinds(writer, &plan.input)));
        self.rows += batch.rows as u64;
        // Until then, it is better to request the locks of all tables together.
        let is_large = self.rows >= super::bulk::threshold_rows(cx.txn);
        let mut may_buffer = plan.returning.is_none()
            && (is_large || plan.foreign_keys.is_none() && writer.members.is_none())
            && !writer.table.is_view()
            && !has_observers(writer, state, cx);
        if may_buffer && writer.members.is_some() {
            let member = plan.bufferable_member(&batch)?;
            if member != self.pending.member {
                self.write_pending(plan, state, cx, true, &mut output).await?;
                self.pending.write_entries(cx.txn).await?;
                self.pending = PendingChanges::for_member(member);
            }
            may_buffer = member.is_some();
        }
        if may_buffer {
            self.buffer_batch(plan, state, cx, &batch, &mut output).await?;
        } else {
            if should_expect_locks(writer, batch.rows, cx) {
                expect_changes(cx, writer, plan.assignments.as_ref(), &batch);
            }
            for i in 0..batch.rows {
                read_row(&batch, i, &mut input);
                self.change_row(plan, state, cx, &mut input, &mut output).await?;
            }
        }
        if plan.assignments.is_some() {
            writer.check_references_early(cx.txn, state).await?;
        }
        output.finish(plan.returning.as_deref(), cx).await
    }

    /// Adds the changes for a batch to the pending ones, which take their own locks.
    #[boxed]
    async fn buffer_batch(
        &mut self,
        plan: &ChangePlan,
        state: &mut WriteState,
        cx: &mut Context<'_>,
        batch: &Arc<Batch>,
        output: &mut ReturningBuffer,
    ) -> Result<()> {
        let target = WriteTarget::new(&plan.writer, self.pending.member)?;
        if plan.assignments.is_some() || plan.may_repeat || !self.pending.delete_by_keys(target.writer, batch)
        {
            let mut input = Vec::new();
            for index in 0..batch.rows {
                read_row(batch, index, &mut input);
                let Some(key) = row_key(&plan.writer, &input) else { continue };
                let row = InputRow { batch: batch.clone(), index };
                if plan.may_repeat && !state.mark_changed(&key) {
                    self.repeats.push(row);
                    continue;
                }
                let mut new = plan.new_row(cx, &input).await?;
                if let Some(values) = &new
                    && target.new_partition(values, cx.eval)?.is_some()
                {
                    self.lock_and_change(plan, state, cx, (&key, &mut input), new, output).await?;
                    continue;
                }
                plan.write_row(
                    state,
                    cx,
                    (&key, &input),
                    &mut new,
                    RowLock::Buffered(&mut self.pending, row),
                )
                .await?;
                if self.pending.is_full(cx.txn) {
                    self.write_pending(plan, state, cx, false, output).await?;
                }
            }
        }
        let is_final = self.pending.end_batch(batch);
        if is_final || self.pending.is_full(cx.txn) {
            self.write_pending(plan, state, cx, is_final, output).await?;
        }
        Ok(())
    }

    /// Runs [`PendingChanges::write`] with the rechecks that it needs, and counts the rows.
    #[boxed]
    async fn write_pending(
        &mut self,
        plan: &ChangePlan,
        state: &mut WriteState,
        cx: &mut Context<'_>,
        is_final: bool,
        output: &mut ReturningBuffer,
    ) -> Result<()> {
        let writer = WriteTarget::new(&plan.writer, self.pending.member)?.writer;
        while let Some(InputRow { batch, index }) = self.pending.write(cx, writer, state, is_final).await? {
            self.recheck_row(plan, state, cx, &batch.row(index), output).await?;
        }
        output.rows += self.pending.take_written();
        if is_final {
            for InputRow { batch, index } in std::mem::take(&mut self.repeats) {
                if cx.may_have_seen_newer() {
                    self.change_row(plan, state, cx, &mut batch.row(index), output).await?;
                }
            }
        }
        Ok(())
    }

    /// Locks and changes the target of an input row.
    async fn change_row(
        &mut self,
        plan: &ChangePlan,
        state: &mut WriteState,
        cx: &mut Context<'_>,
        input: &mut [Datum],
        output: &mut ReturningBuffer,
    ) -> Result<()> {
        let (writer, width) = (&plan.writer, plan.writer.table.columns.len());
        if writer.table.is_view() {
            let mut new = plan.new_row(cx, input).await?;
            let event = if new.is_some() { TriggerOp::Update } else { TriggerOp::Delete };
            if writer.fire_instead_of(cx, event, Some(&input[..width]), new.as_mut()).await? {
                output.push(new.as_deref().unwrap_or(&input[..width]).iter().chain(&input[width + 1..]));
            }
            return Ok(());
        }
        let Some(key) = row_key(writer, input) else { return Ok(()) };
        if (plan.may_repeat || state.is_shared) && !state.mark_changed(&key) {
            return Ok(());
        }
        let new = plan.new_row(cx, input).await?;
        self.lock_and_change(plan, state, cx, (&key, input), new, output).await
    }

    /// Continues [`ChangeState::change_row`] once the `new` row is known.
    async fn lock_and_change(
        &mut self,
        plan: &ChangePlan,
        state: &mut WriteState,
        cx: &mut Context<'_>,
        (key, input): (&[u8], &mut [Datum]),
        new: Option<Vec<Datum>>,
        output: &mut ReturningBuffer,
    ) -> Result<()> {
        let old = &input[..plan.writer.table.columns.len()];
        let strength = row_lock_strength(&plan.writer, key, old, new.as_deref())?;
        let found = cx.txn.get_locked(key, Locking::rechecked(strength)).await?;
        match found.changed_at {
            Some(_) => self.recheck_row(plan, state, cx, input, output).await,
            None => plan.write_locked_row(state, cx, (key, input), new, found.value, output).await,
        }
    }

    /// Changes the newest version of a target that has changed since the snapshot, if it qualifies.
    #[boxed]
    async fn recheck_row(
        &mut self,
        plan: &ChangePlan,
        state: &mut WriteState,
        cx: &mut Context<'_>,
        stale: &[Datum],
        output: &mut ReturningBuffer,
    ) -> Result<()> {
        let (writer, width) = (&plan.writer, plan.writer.table.columns.len());
        let key = row_key(writer, stale).expect("a locked row has a key");
        cx.txn.locks.has_locked_row = true;
        let Some(mut input) = self.rechecker.recheck_target(cx, state, &key, stale).await?.pop() else {
            state.unmark_changed(&key);
            return Ok(());
        };
        let key = row_key(writer, &input).expect("only MERGE has rows without a target");
        let new = plan.new_row(cx, &input).await?;
        let found = cx
            .txn
            .get_locked(
                &key,
                Locking::rechecked(row_lock_strength(writer, &key, &input[..width], new.as_deref())?),
            )
            .await?;
        plan.write_locked_row(state, cx, (&key, &mut input), new, found.value, output).await
    }
}

impl ChangePlan {
    /// Returns whether the order of the input affects neither the output, nor the new values, nor
    /// whether a unique key is free in time.
    fn accepts_any_order(&self) -> bool {
        self.returning.is_none()
            && self.sequences.is_empty()
            && self.writer.triggers.is_none()
            && self.assignments.as_ref().is_none_or(|assignments| {
                let mut unique = self.writer.table.indexes.iter().filter(|index| index.unique);
                unique.all(|index| index.is_plain() && !index.positions().any(assigned_columns(assignments)))
            })
    }

    /// Returns the member of the inheritance tree that stores all rows of `batch`, provided that
    /// the input has its rows exactly as it stores them.
    fn bufferable_member(&self, batch: &Batch) -> Result<Option<usize>> {
        let keys = &batch.columns[self.writer.table.columns.len()];
        let (Some(members), ColumnValues::Bytea(keys), None) =
            (&self.writer.members, keys.values(), keys.nulls())
        else {
            return Ok(None);
        };
        if batch.rows == 0 || (1..batch.rows).any(|row| index_of(keys.get(row)) != index_of(keys.get(0))) {
            return Ok(None);
        }
        let member = members.member_for_key(keys.get(0))?;
        let is_complete =
            members.tree.members[member].has_root_layout() && members.writer(member)?.row_id_column.is_none();
        Ok(is_complete.then_some(member))
    }

    /// Computes the new row for an input row. Returns `None` for DELETE.
    async fn new_row(&self, cx: &mut Context<'_>, input: &[Datum]) -> Result<Option<Vec<Datum>>> {
        let Some(assignments) = &self.assignments else { return Ok(None) };
        apply_assignments(assignments, &input[..self.writer.table.columns.len()], input, cx).await.map(Some)
    }

    /// Writes a row whose stored value is `seen`, and adds it to `output` unless it is skipped.
    async fn write_locked_row(
        &self,
        state: &mut WriteState,
        cx: &mut Context<'_>,
        (key, input): (&[u8], &mut [Datum]),
        mut new: Option<Vec<Datum>>,
        seen: Option<Bytes>,
        output: &mut ReturningBuffer,
    ) -> Result<()> {
        let width = self.writer.table.columns.len();
        let lock =
            RowLock::Locked { seen: seen.as_ref(), verb: if new.is_some() { "updated" } else { "deleted" } };
        let Some(target) = self.write_row(state, cx, (key, input), &mut new, lock).await? else {
            return Ok(());
        };
        if self.has_tableoid && target.position.is_some() {
            input[width + 1] = Datum::Oid(target.writer.table.id);
        }
        output.push(
            target.root_row(new.as_deref().unwrap_or(&input[..width])).iter().chain(&input[width + 1..]),
        );
        Ok(())
    }

    /// Runs [`update_row`], or [`delete_row`] if there is no `new` row.
    async fn write_row(
        &self,
        state: &mut WriteState,
        cx: &mut Context<'_>,
        (key, input): (&[u8], &[Datum]),
        new: &mut Option<Vec<Datum>>,
        lock: RowLock<'_>,
    ) -> Result<Option<WriteTarget<'_>>> {
        let writer = &self.writer;
        let old = OldRow { key, values: &input[..writer.table.columns.len()], lock };
        let Some(new) = new else {
            return Ok(delete_row(cx, state, writer, old).await?.then(|| WriteTarget::table(writer)));
        };
        let retained = writer.retained_columns(input, cx.eval)?;
        update_row(cx, state, writer, old, new, &retained).await
    }
}

async fn merge(
    plan: &MergePlan,
    state: &mut WriteState,
    rechecker: &mut Rechecker,
    cx: &mut Context<'_>,
    batch: &Batch,
) -> Result<Batch> {
    cx.eval.reserve_sequences(&plan.sequences, batch.rows as u64).await?;
    let writer = &plan.writer;
    let width = writer.table.columns.len();
    let mut row_ids = match writer.needs_row_ids() && plan.events.contains(&TriggerOp::Insert) {
        true => cx.new_row_ids(batch.rows as u64).await?,
        false => 0,
    };
    if should_expect_locks(writer, batch.rows, cx) {
        expect_merges(cx, plan, batch);
    }
    let mut output = ReturningBuffer::new(Some(plan.kinds.clone()));
    let (mut input, mut positions) = (Vec::new(), 0..batch.rows);
    // The rows that replace the current one, each with the key that its target had in the snapshot.
    let mut rechecked: Vec<(Vec<Datum>, Arc<[u8]>)> = Vec::new();
    loop {
        let scanned_key = if let Some((row, key)) = rechecked.pop() {
            input = row;
            Some(key)
        } else {
            let Some(i) = positions.next() else { break };
            read_row(batch, i, &mut input);
            None
        };
        let key = row_key(writer, &input);
        let mut action = &MergeActionPlan::Nothing;
        for clause in plan.clauses.iter().filter(|clause| clause.has_target == key.is_some()) {
            let applies = match &clause.condition {
                None => true,
                Some(condition) => cx.evaluate(condition, &input).await?.as_bool() == Some(true),
            };
            if applies {
                action = &clause.action;
                break;
            }
        }
        let command = match action {
            MergeActionPlan::Nothing => continue,
            MergeActionPlan::Insert(_) => TriggerOp::Insert,
            MergeActionPlan::Update(_) => TriggerOp::Update,
            MergeActionPlan::Delete => TriggerOp::Delete,
        };
        let (values, mut seen) = (&input[..width], None);
        if let Some(key) = key.as_ref().filter(|_| !writer.table.is_view()) {
            if !state.mark_changed(scanned_key.as_ref().unwrap_or(key)) {
                let message = "MERGE command cannot affect row a second time";
                return Err(SqlError::new(SqlState::CARDINALITY_VIOLATION, message)
                    .hint("Ensure that not more than one source row matches any one target row."));
            }
            let (strength, event) = match action {
                MergeActionPlan::Update(assignments) => {
                    (writer.update_lock_strength(assigned_columns(assignments)), PolicyEvent::MergeUpdate)
                }
                _ => (LockStrength::Exclusive, PolicyEvent::MergeDelete),
            };
            let found = cx.txn.get_locked(key, Locking::rechecked(strength)).await?;
            if found.changed_at.is_some() && scanned_key.is_none() {
                state.unmark_changed(key);
                let rows = rechecker.recheck_target(cx, state, key, &input).await?;
                rechecked.extend(rows.into_iter().rev().map(|row| (row, key.clone())));
                continue;
            }
            seen = found.value;
            WriteTarget::table(writer).check_policies(cx, event, values).await?;
        }
        let mut new = Vec::new();
        match action {
            MergeActionPlan::Update(assignments) => {
                new = apply_assignments(assignments, values, &input, cx).await?
            }
            MergeActionPlan::Insert(programs) => {
                for program in programs {
                    new.push(cx.evaluate(program, &input).await?);
                }
            }
            MergeActionPlan::Nothing | MergeActionPlan::Delete => {}
        }
        let (lock, is_delete) = (
            RowLock::Locked { seen: seen.as_ref(), verb: "updated or deleted" },
            command == TriggerOp::Delete,
        );
        let written = match &key {
            _ if writer.table.is_view() => {
                let (old, new) = (key.is_some().then_some(values), (!is_delete).then_some(&mut new));
                writer.fire_instead_of(cx, command, old, new).await?.then(|| WriteTarget::table(writer))
            }
            Some(key) if is_delete => delete_row(cx, state, writer, OldRow { key, values, lock })
                .await?
                .then(|| WriteTarget::table(writer)),
            Some(key) => update_row(cx, state, writer, OldRow { key, values, lock }, &mut new, &[]).await?,
            None => {
                row_ids += 1;
                insert_row(cx, state, writer, &mut new, row_ids - 1).await?
            }
        };
        let Some(target) = written else { continue };
        let Some(returning) = &plan.returning else {
            output.push([]);
            continue;
        };
        let mut row = target.root_row(&new).into_owned();
        row.extend((!is_delete).then(|| Datum::Oid(target.writer.table.id)));
        row.resize(width + 1, Datum::Null);
        row.push(Datum::text(command.name()));
        for program in returning {
            row.push(program.eval_row(cx.eval, &input)?);
        }
        output.push(&row);
    }
    writer.check_references_early(cx.txn, state).await?;
    output.finish(None, cx).await
}
