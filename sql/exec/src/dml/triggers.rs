//! Trigger execution.
//!
//! A data-modifying operator fires BEFORE ROW and INSTEAD OF triggers as it processes each row. For
//! AFTER triggers it queues an event, and the queue is processed at the end of the statement, after
//! the foreign key checks and actions. Tables without triggers skip all of this.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_sql_catalog::descriptor::routine::RoutineDesc;
use cairn_sql_catalog::inheritance_tree::TreeMember;
use cairn_sql_catalog::rowenc::row::xid_of;
use cairn_sql_catalog::tree::PolicyEvent;
use cairn_sql_catalog::{ColumnDesc, TableDesc, TriggerDesc};
use cairn_sql_expr::Program;
use cairn_sql_parser::ast::TriggerTiming;
use cairn_sql_planner::lower::TableChanges;
use cairn_sql_planner::plan::variables::TransitionTableRef;
use cairn_sql_planner::plan::{OutputColumn, TableConstraints};
use cairn_sql_types::batch::Batch;
use cairn_sql_types::{Datum, Oid, Result, SqlError, SqlState, TypeKind};
use cairn_txn::Locking;

use super::event_queue::{EventQueue, QueuedEvent};
use super::foreign_key::{DeferredEvent, StatementEvents};
use super::writer::TableWriter;
use crate::Context;
use crate::partitions::WriteTarget;
use crate::spill::RowBuffer;

/// The triggers of a table that a statement may fire.
#[derive(Debug)]
pub struct TableTriggers {
    table: Arc<TableDesc>,
    /// Each trigger with its WHEN condition, which is evaluated on the OLD columns followed by the
    /// NEW columns.
    all: Vec<(TriggerDesc, Option<Program>)>,
    /// For each trigger, see [`TriggerCall::function`].
    functions: Vec<Option<Arc<RoutineDesc>>>,
    /// Positions of the columns that trigger functions can see.
    visible_columns: Vec<usize>,
}

/// A changed row, queued for AFTER triggers and transition tables.
#[derive(Clone, Debug)]
pub struct AfterTriggerEvent {
    shared: AfterTriggerShared,
    old: Option<Datum>,
    new: Option<Datum>,
    old_xmin: u32,
}

/// The part of a [`AfterTriggerEvent`] that many rows have in common (PostgreSQL's
/// `AfterTriggerSharedData`).
#[derive(Clone, Debug)]
pub struct AfterTriggerShared {
    triggers: Arc<TableTriggers>,
    event: TriggerOp,
    /// Positions of the triggers to fire.
    fires: Vec<usize>,
    /// The role that changed the row, which the triggers run as. Unused if `fires` is empty.
    role: Oid,
}

impl PartialEq for AfterTriggerShared {
    fn eq(&self, other: &AfterTriggerShared) -> bool {
        Arc::ptr_eq(&self.triggers, &other.triggers)
            && self.event == other.event
            && self.fires == other.fires
            && self.role == other.role
    }
}

impl QueuedEvent for AfterTriggerEvent {
    type Shared = AfterTriggerShared;

    fn into_parts(self) -> (AfterTriggerShared, [Option<Datum>; 2]) {
        (self.shared, [self.old, self.new])
    }

    fn from_parts(shared: AfterTriggerShared, [old, new]: [Option<Datum>; 2]) -> AfterTriggerEvent {
        AfterTriggerEvent { shared, old, new, old_xmin: 0 }
    }

    fn old_xmin(&mut self) -> Option<&mut u32> {
        Some(&mut self.old_xmin)
    }
}

/// The statement-level triggers of one statement, including its WITH queries and foreign key
/// actions. As in PostgreSQL, they fire once per table and event: BEFORE triggers precede the first
/// operation, and AFTER triggers follow the row triggers of the last.
#[derive(Debug, Default)]
pub struct StatementTriggers {
    /// Tables and events whose BEFORE triggers have fired.
    started: Vec<(Oid, TriggerOp)>,
    /// AFTER triggers in firing order, each with the number of row events that precede it and the
    /// role that it runs as, if that is not the statement's role.
    queued: Vec<(Arc<TableTriggers>, TriggerOp, u64, Option<Oid>)>,
}

/// The transition tables (REFERENCING) of a trigger, with their rows.
pub type TransitionTables = Vec<(TransitionTableRef, Arc<RowBuffer>)>;

/// An AFTER trigger event that is deferred until the transaction commits.
#[derive(Clone, Debug)]
pub struct DeferredTrigger {
    pub table: Oid,
    pub trigger: Oid,
    /// The role that changed the row, which the trigger runs as.
    pub role: Oid,
    pub event: TriggerOp,
    /// The OLD row.
    pub old: Option<Datum>,
    /// The NEW row.
    pub new: Option<Datum>,
    /// See [`TriggerCall::old_xmin`].
    pub old_xmin: u32,
}

fn fires_on(trigger: &TriggerDesc, event: TriggerOp) -> bool {
    match event {
        TriggerOp::Insert => trigger.on_insert,
        TriggerOp::Update => trigger.on_update,
        TriggerOp::Delete => trigger.on_delete,
        TriggerOp::Truncate => trigger.on_truncate,
    }
}

impl TableTriggers {
    /// Compiles the triggers of a table. Returns `None` if there are none. `assigned` holds the
    /// positions of the columns that updates assign, for `UPDATE OF`.
    pub fn new(
        rules: &TableConstraints,
        functions: &BTreeMap<Oid, Arc<RoutineDesc>>,
        assigned: &[usize],
    ) -> Result<Option<Arc<TableTriggers>>> {
        if rules.triggers.is_empty() {
            return Ok(None);
        }
        let changes = TableChanges { updates: assigned.to_vec(), ..TableChanges::default() }
            .with_generated(&rules.table);
        let compiled = rules.triggers.iter().map(|(trigger, condition)| {
            let mut trigger = trigger.clone();
            trigger.on_update &=
                trigger.columns.is_empty() || changes.touches(&rules.table, &trigger.columns);
            Ok((trigger, condition.as_ref().map(Program::compile).transpose()?))
        });
        let columns = rules.table.columns.iter().enumerate().filter(|(_, column)| !column.hidden);
        Ok(Some(Arc::new(TableTriggers {
            table: rules.table.clone(),
            all: compiled.collect::<Result<_>>()?,
            functions: rules.triggers.iter().map(|(own, _)| functions.get(&own.function).cloned()).collect(),
            visible_columns: columns.map(|(position, _)| position).collect(),
        })))
    }

    fn matching(
        &self,
        timing: TriggerTiming,
        each_row: bool,
        event: TriggerOp,
    ) -> impl Iterator<Item = usize> {
        let all = self.all.iter().enumerate();
        let is_match = move |trigger: &TriggerDesc| {
            trigger.timing == timing && trigger.for_each_row == each_row && fires_on(trigger, event)
        };
        all.filter(move |(_, (trigger, _))| is_match(trigger)).map(|(number, _)| number)
    }

    fn record(&self, row: &[Datum]) -> Datum {
        let field = |position: &usize| (self.table.columns[*position].ty.kind, row[*position].clone());
        Datum::record(self.visible_columns.iter().map(field).collect())
    }

    /// Evaluates the WHEN condition of a trigger.
    async fn check_when(
        &self,
        cx: &mut Context<'_>,
        number: usize,
        old: Option<&[Datum]>,
        new: Option<&[Datum]>,
    ) -> Result<bool> {
        let Some(condition) = &self.all[number].1 else { return Ok(true) };
        let width = self.table.columns.len();
        let mut old_and_new = Vec::with_capacity(2 * width);
        for row in [old, new] {
            match row {
                Some(row) => old_and_new.extend_from_slice(row),
                None => old_and_new.resize(old_and_new.len() + width, Datum::Null),
            }
        }
        Ok(matches!(cx.evaluate(condition, &old_and_new).await?, Datum::Bool(true)))
    }

    /// Fires the BEFORE ROW or INSTEAD OF triggers, which may modify `new`. Returns false if a
    /// trigger returned NULL, which skips the row.
    async fn fire_row_triggers(
        &self,
        cx: &mut Context<'_>,
        timing: TriggerTiming,
        event: TriggerOp,
        (old, old_xmin): (Option<&[Datum]>, u32),
        mut new: Option<&mut Vec<Datum>>,
    ) -> Result<bool> {
        for number in self.matching(timing, true, event) {
            if !self.check_when(cx, number, old, new.as_deref().map(|row| &row[..])).await? {
                continue;
            }
            let firing = TriggerCall {
                table: &self.table,
                trigger: &self.all[number].0,
                function: self.functions[number].as_ref(),
                event,
                old: old.map(|row| self.record(row)),
                new: new.as_deref().map(|row| self.record(row)),
                old_xmin,
                tables: Vec::new(),
            };
            let Datum::Record(returned) = cx.fire(firing).await? else { return Ok(false) };
            if let Some(new) = &mut new {
                for (position, (_, value)) in self.visible_columns.iter().zip(&returned.fields) {
                    // The next trigger of an UPDATE sees NULL in all generated columns again.
                    let column = &self.table.columns[*position];
                    if column.generated.is_none() || !column.is_virtual() && old.is_none() {
                        new[*position] = value.clone();
                    }
                }
            }
        }
        Ok(true)
    }

    /// Fires the BEFORE or AFTER statement-level triggers.
    async fn fire_statement_triggers(
        &self,
        cx: &mut Context<'_>,
        timing: TriggerTiming,
        event: TriggerOp,
        changed: &EventQueue<AfterTriggerEvent>,
    ) -> Result<()> {
        for number in self.matching(timing, false, event) {
            if self.check_when(cx, number, None, None).await? {
                let trigger = &self.all[number].0;
                let tables = self.transition_tables(cx, trigger, event, changed)?;
                let (table, function) = (&self.table, None);
                cx.fire(TriggerCall {
                    table,
                    trigger,
                    function,
                    event,
                    old: None,
                    new: None,
                    old_xmin: 0,
                    tables,
                })
                .await?;
            }
        }
        Ok(())
    }

    /// Builds a trigger's transition tables from the rows that the statement has changed in this
    /// table.
    fn transition_tables(
        &self,
        cx: &Context<'_>,
        trigger: &TriggerDesc,
        event: TriggerOp,
        changed: &EventQueue<AfterTriggerEvent>,
    ) -> Result<TransitionTables> {
        let columns = || self.visible_columns.iter().map(|position| &self.table.columns[*position]);
        let kinds: Arc<[TypeKind]> = columns().map(|column| column.ty.kind).collect();
        let column =
            |column: &ColumnDesc| OutputColumn { name: column.name.clone(), ty: column.ty, source: (0, 0) };
        let mut tables = Vec::new();
        for (which, name) in [&trigger.old_table, &trigger.new_table].into_iter().enumerate() {
            let Some(name) = name else { continue };
            // Use numbers that cannot collide with those of CTEs.
            let (name, number) = (name.as_str().into(), usize::MAX - which);
            let table = TransitionTableRef { name, number, schema: columns().map(column).collect() };
            tables.push((which, table, RowBuffer::new(kinds.clone())));
        }
        let mut next = 0;
        while !tables.is_empty() {
            let queued_events = changed.read(next)?;
            if queued_events.is_empty() {
                break;
            }
            next += queued_events.len() as u64;
            let is_for_table = |shared: &AfterTriggerShared| {
                shared.triggers.table.id == self.table.id && shared.event == event
            };
            for (which, _, rows) in &mut tables {
                let table_rows = queued_events.iter().filter(|queued| is_for_table(&queued.shared));
                let values = |row: &Datum| match row {
                    Datum::Record(record) => record.fields.iter().map(|(_, value)| value.clone()).collect(),
                    _ => Vec::new(),
                };
                let table_rows = table_rows
                    .filter_map(|queued| if *which == 0 { queued.old.as_ref() } else { queued.new.as_ref() });
                let table_rows: Vec<Vec<Datum>> = table_rows.map(values).collect();
                if !table_rows.is_empty() {
                    rows.push(Batch::from_rows(&kinds, table_rows.iter().map(|row| &row[..])), cx)?;
                }
            }
        }
        Ok(tables.into_iter().map(|(_, table, rows)| (table, Arc::new(rows))).collect())
    }
}

/// Fires the AFTER ROW triggers of the events in `range`. `table_cache` caches transition tables by
/// trigger; a trigger that has them is defined for a single event.
async fn fire_after_row_triggers(
    cx: &mut Context<'_>,
    changed: &EventQueue<AfterTriggerEvent>,
    range: Range<u64>,
    table_cache: &mut BTreeMap<Oid, TransitionTables>,
) -> Result<()> {
    let mut next = range.start;
    loop {
        let mut queued_events = changed.read(next)?;
        queued_events.truncate((range.end - next) as usize);
        if queued_events.is_empty() {
            return Ok(());
        }
        next += queued_events.len() as u64;
        for AfterTriggerEvent {
            shared: AfterTriggerShared { triggers, event, fires, role },
            old,
            new,
            old_xmin,
        } in queued_events
        {
            for number in fires {
                let trigger = &triggers.all[number].0;
                let (old, new) = (old.clone(), new.clone());
                if trigger.deferrable && cx.eval.session.is_deferred(trigger.id, trigger.deferred)? {
                    let (table, trigger) = (triggers.table.id, trigger.id);
                    cx.txn.writes.defer(Arc::new(DeferredEvent::Trigger(DeferredTrigger {
                        table,
                        trigger,
                        role,
                        event,
                        old,
                        new,
                        old_xmin,
                    })));
                    continue;
                }
                let tables = match table_cache.get(&trigger.id) {
                    Some(tables) => tables.clone(),
                    None => {
                        let tables = triggers.transition_tables(cx, trigger, event, changed)?;
                        table_cache.entry(trigger.id).or_insert(tables).clone()
                    }
                };
                let caller = cx.switch_role(role);
                let (table, function) = (&triggers.table, triggers.functions[number].as_ref());
                let fired = cx
                    .fire(TriggerCall { table, trigger, function, event, old, new, old_xmin, tables })
                    .await;
                cx.restore_role(caller);
                fired?;
            }
        }
    }
}

/// Fires and removes all queued AFTER triggers. Foreign key actions must have finished.
pub async fn after_statement(cx: &mut Context<'_>, events: &mut StatementEvents) -> Result<()> {
    let changed = std::mem::take(&mut events.trigger_events);
    let (mut tables, mut next) = (BTreeMap::new(), 0);
    for (triggers, event, rows, role) in std::mem::take(&mut events.statements).queued {
        fire_after_row_triggers(cx, &changed, next..rows, &mut tables).await?;
        next = rows;
        let caller = role.map(|role| cx.switch_role(role)).unwrap_or_default();
        let fired = triggers.fire_statement_triggers(cx, TriggerTiming::After, event, &changed).await;
        cx.restore_role(caller);
        fired?;
    }
    fire_after_row_triggers(cx, &changed, next..changed.len(), &mut tables).await
}

/// Returns the error for a row that a trigger or function of the same statement has already
/// modified.
pub fn already_modified_error(verb: &str) -> SqlError {
    let message =
        format!("tuple to be {verb} was already modified by an operation triggered by the current command");
    let hint =
        "Consider using an AFTER trigger instead of a BEFORE trigger to propagate changes to other rows.";
    SqlError::new(SqlState(*b"27000"), message).hint(hint)
}

/// Fails if a function or trigger run by the statement has changed the row since the statement read
/// it as `seen`. The statement would otherwise remove the wrong index entries.
pub async fn check_unmodified(
    cx: &mut Context<'_>,
    key: &[u8],
    seen: Option<&Bytes>,
    verb: &str,
) -> Result<()> {
    match cx.session.is_some() && cx.txn.has_hidden_write(key, seen).await? {
        true => Err(already_modified_error(verb)),
        false => Ok(()),
    }
}

impl TableWriter {
    /// Fires the BEFORE STATEMENT triggers for `kinds`, unless this statement already has.
    pub async fn before_statement(
        &self,
        cx: &mut Context<'_>,
        events: &mut StatementEvents,
        kinds: &[TriggerOp],
    ) -> Result<()> {
        let Some(triggers) = &self.triggers else { return Ok(()) };
        for event in kinds {
            let key = (self.table.id, *event);
            if !events.statements.started.contains(&key) {
                events.statements.started.push(key);
                triggers
                    .fire_statement_triggers(cx, TriggerTiming::Before, *event, &EventQueue::default())
                    .await?;
            }
        }
        Ok(())
    }

    /// Queues the AFTER STATEMENT triggers for `kinds`, replacing earlier entries for this table.
    /// They run as `role`, or as the statement's role if it is `None`.
    pub fn queue_after_statement(
        &self,
        events: &mut StatementEvents,
        kinds: &[TriggerOp],
        role: Option<Oid>,
    ) {
        let Some(triggers) = &self.triggers else { return };
        let (queued, rows) = (&mut events.statements.queued, events.trigger_events.len());
        queued.retain(|(other, event, ..)| other.table.id != self.table.id || !kinds.contains(event));
        queued.extend(kinds.iter().rev().map(|event| (triggers.clone(), *event, rows, role)));
    }

    /// Fires the BEFORE INSERT row triggers, which may modify the row. Returns false if the row
    /// must be skipped.
    #[boxed]
    pub(super) async fn before_insert(&self, cx: &mut Context<'_>, row: &mut Vec<Datum>) -> Result<bool> {
        match &self.triggers {
            Some(triggers) => {
                triggers
                    .fire_row_triggers(cx, TriggerTiming::Before, TriggerOp::Insert, (None, 0), Some(row))
                    .await
            }
            None => Ok(true),
        }
    }

    /// Fires the INSTEAD OF triggers of a view. Returns false if there are none or one returned
    /// NULL. The row that they return must meet the check options of the views above this one.
    pub async fn fire_instead_of(
        &self,
        cx: &mut Context<'_>,
        event: TriggerOp,
        old: Option<&[Datum]>,
        mut new: Option<&mut Vec<Datum>>,
    ) -> Result<bool> {
        let Some(triggers) = &self.triggers else { return Ok(false) };
        let timing = TriggerTiming::InsteadOf;
        let is_done = triggers.fire_row_triggers(cx, timing, event, (old, 0), new.as_deref_mut()).await?;
        if let Some(new) = new.filter(|_| is_done) {
            WriteTarget::table(self).check_policies(cx, PolicyEvent::ViewCheck, new).await?;
        }
        Ok(is_done)
    }

    /// Fires the BEFORE UPDATE row triggers, or the BEFORE DELETE ones if `new` is `None`. Returns
    /// false if the row must be skipped.
    pub(super) async fn before_change(
        &self,
        cx: &mut Context<'_>,
        old: &[Datum],
        key: &[u8],
        mut new: Option<&mut Vec<Datum>>,
    ) -> Result<bool> {
        let Some(triggers) = &self.triggers else { return Ok(true) };
        let (event, verb) =
            if new.is_some() { (TriggerOp::Update, "updated") } else { (TriggerOp::Delete, "deleted") };
        if triggers.matching(TriggerTiming::Before, true, event).next().is_none() {
            return Ok(true);
        }
        // Lock the row, so that no other transaction changes it while the triggers run.
        let strength = self.change_lock_strength(old, new.as_deref().map(|new| &new[..]));
        let seen = cx.txn.get_locked(key, Locking::rechecked(strength)).await?.value;
        cx.txn.locks.has_locked_row = true;
        // PostgreSQL says "updated" here even for a deletion.
        check_unmodified(cx, key, seen.as_ref(), "updated").await?;
        // The triggers see NULL in generated columns. The old values are then put back, because
        // only those whose inputs may have changed are computed again.
        let generated = || (0..old.len()).filter(|at| self.table.columns[*at].generated.is_some());
        if let Some(new) = &mut new {
            generated().for_each(|at| new[at] = Datum::Null);
        }
        let version = (Some(old), stored_xmin(seen.as_ref()));
        if !triggers.fire_row_triggers(cx, TriggerTiming::Before, event, version, new.as_deref_mut()).await? {
            return Ok(false);
        }
        if let Some(new) = new {
            generated().for_each(|at| new[at] = old[at].clone());
        }
        if cx.txn.get_locked(key, Locking::RECHECKED_UPSERT).await?.value != seen {
            return Err(already_modified_error(verb));
        }
        Ok(true)
    }

    /// Queues a changed row of a partition or child table for the transition tables of the root
    /// table's triggers.
    pub(super) fn queue_member_transition(
        &self,
        events: &mut StatementEvents,
        event: TriggerOp,
        member: &TreeMember,
        old: Option<&[Datum]>,
        new: Option<&[Datum]>,
    ) {
        let Some(triggers) = &self.triggers else { return };
        let captures_rows =
            |trigger: &TriggerDesc| trigger.has_transition_tables() && fires_on(trigger, event);
        if member.table.id == self.table.id || !triggers.all.iter().any(|(trigger, _)| captures_rows(trigger))
        {
            return;
        }
        let record = |row: &[Datum]| triggers.record(&member.to_root_row(row));
        let (old, new) = (old.map(record), new.map(record));
        let shared = AfterTriggerShared {
            triggers: triggers.clone(),
            event,
            fires: Vec::new(),
            role: self.table.owner,
        };
        events.trigger_events.push(AfterTriggerEvent { shared, old, new, old_xmin: 0 });
    }

    /// Queues a changed row for AFTER ROW triggers and transition tables. `stored` is the encoded
    /// old row.
    pub(super) async fn queue_after_row(
        &self,
        cx: &mut Context<'_>,
        events: &mut StatementEvents,
        event: TriggerOp,
        (old, stored): (Option<&[Datum]>, Option<&Bytes>),
        new: Option<&[Datum]>,
    ) -> Result<()> {
        let Some(triggers) = &self.triggers else { return Ok(()) };
        let mut fires = Vec::new();
        for number in triggers.matching(TriggerTiming::After, true, event) {
            if triggers.check_when(cx, number, old, new).await? {
                fires.push(number);
            }
        }
        if !fires.is_empty()
            || triggers
                .all
                .iter()
                .any(|(trigger, _)| trigger.has_transition_tables() && fires_on(trigger, event))
        {
            let role = cx.current_role().unwrap_or(self.table.owner);
            events.trigger_events.push(AfterTriggerEvent {
                shared: AfterTriggerShared { triggers: triggers.clone(), event, fires, role },
                old: old.map(|row| triggers.record(row)),
                new: new.map(|row| triggers.record(row)),
                old_xmin: stored_xmin(stored),
            });
        }
        Ok(())
    }
}

fn stored_xmin(stored: Option<&Bytes>) -> u32 {
    stored.map_or(0, |value| xid_of(value))
}

/// The operation that fires a trigger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum TriggerOp {
    Insert,
    Update,
    Delete,
    Truncate,
}

impl TriggerOp {
    /// Returns the value of `TG_OP`.
    pub fn name(self) -> &'static str {
        match self {
            TriggerOp::Insert => "INSERT",
            TriggerOp::Update => "UPDATE",
            TriggerOp::Delete => "DELETE",
            TriggerOp::Truncate => "TRUNCATE",
        }
    }
}

/// One invocation of a trigger.
pub struct TriggerCall<'a> {
    pub table: &'a Arc<TableDesc>,
    pub trigger: &'a TriggerDesc,
    /// The definition that the statement was planned for. `None` selects the current one.
    pub function: Option<&'a Arc<RoutineDesc>>,
    pub event: TriggerOp,
    /// The OLD row; `None` for a statement-level trigger.
    pub old: Option<Datum>,
    /// The NEW row; `None` for a statement-level trigger.
    pub new: Option<Datum>,
    /// The `xmin` of the OLD row, or 0 if no stored row is changed.
    pub old_xmin: u32,
    /// Transition tables with their rows.
    pub tables: TransitionTables,
}
