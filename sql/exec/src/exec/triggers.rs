//! Triggers at work.
//!
//! What changes rows asks a table's triggers before each row. Rows for those that run after it are noted, and looked at when
//! the statement is through, behind what foreign keys have done. Tables without triggers have none of this.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::Context;
use super::noted::{Note, Notes};
use super::references::{Deferred, Events};
use super::spill::Buffer;
use super::writer::TableWriter;
use crate::ast::TriggerTiming;
use crate::batch::Batch;
use crate::bind::Changes;
use crate::catalog::family::Member;
use crate::catalog::{ColumnDesc, TableDesc, TriggerDesc};
use crate::expr::Program;
use crate::plan::variables::RowsTable;
use crate::plan::{OutputColumn, TableRules};
use crate::types::{Datum, Oid, TypeKind};
use crate::{Result, SqlError, SqlState};

/// The triggers of a table that a statement may run.
#[derive(Debug)]
pub struct Triggers {
    table: Arc<TableDesc>,
    /// With WHEN, over the columns of OLD and NEW.
    all: Vec<(TriggerDesc, Option<Program>)>,
    /// Positions of the columns that they see.
    shown: Vec<usize>,
}

/// A row that has been changed, for triggers that run after the statement.
#[derive(Clone, Debug)]
pub struct Changed {
    wakes: Wakes,
    old: Option<Datum>,
    new: Option<Datum>,
}

/// What a change of a row is to triggers.
#[derive(Clone, Debug)]
pub struct Wakes {
    triggers: Arc<Triggers>,
    event: Event,
    /// Which of them it is for.
    fires: Vec<usize>,
    /// The role that changed the row, which the triggers run as. Unused if `fires` is empty.
    role: Oid,
}

impl PartialEq for Wakes {
    fn eq(&self, other: &Wakes) -> bool {
        Arc::ptr_eq(&self.triggers, &other.triggers)
            && self.event == other.event
            && self.fires == other.fires
            && self.role == other.role
    }
}

impl Note for Changed {
    type Subject = Wakes;

    fn into_parts(self) -> (Wakes, [Option<Datum>; 2]) {
        (self.wakes, [self.old, self.new])
    }

    fn from_parts(wakes: Wakes, [old, new]: [Option<Datum>; 2]) -> Changed {
        Changed { wakes, old, new }
    }
}

/// The statement-level triggers of one statement, including its WITH queries and foreign key
/// actions. As in PostgreSQL, they fire once per table and event: BEFORE triggers precede the first
/// operation, and AFTER triggers follow the row triggers of the last.
#[derive(Debug, Default)]
pub struct StatementTriggers {
    /// Tables and events whose BEFORE triggers have fired.
    started: Vec<(Oid, Event)>,
    /// AFTER triggers in firing order, each with the number of row events that precede it and the
    /// role that it runs as, if that is not the statement's role.
    queued: Vec<(Arc<Triggers>, Event, u64, Option<Oid>)>,
}

/// The tables of REFERENCING with their rows.
pub type TransitionTables = Vec<(RowsTable, Arc<Buffer>)>;

/// The same for a trigger that waits for the end of the transaction.
#[derive(Clone, Debug)]
pub struct Waiting {
    /// Table.
    pub table: Oid,
    /// Trigger.
    pub trigger: Oid,
    /// The role that changed the row, which the trigger runs as.
    pub role: Oid,
    /// What happened.
    pub event: Event,
    /// The row before.
    pub old: Option<Datum>,
    /// The row after.
    pub new: Option<Datum>,
}

/// Whether a trigger is there for an event.
fn is_for(trigger: &TriggerDesc, event: Event) -> bool {
    match event {
        Event::Insert => trigger.on_insert,
        Event::Update => trigger.on_update,
        Event::Delete => trigger.on_delete,
        Event::Truncate => trigger.on_truncate,
    }
}

impl Triggers {
    /// Compiles those of a table; `None`: there are none.
    /// `assigned` holds the positions of the columns that updates assign, for `UPDATE OF`.
    pub fn new(rules: &TableRules, assigned: &[usize]) -> Result<Option<Arc<Triggers>>> {
        if rules.triggers.is_empty() {
            return Ok(None);
        }
        let changes =
            Changes { updates: assigned.to_vec(), ..Changes::default() }.with_generated(&rules.table);
        let compiled = rules.triggers.iter().map(|(trigger, condition)| {
            let mut trigger = trigger.clone();
            trigger.on_update &=
                trigger.columns.is_empty() || changes.touches(&rules.table, &trigger.columns);
            Ok((trigger, condition.as_ref().map(Program::compile).transpose()?))
        });
        let columns = rules.table.columns.iter().enumerate().filter(|(_, column)| !column.hidden);
        Ok(Some(Arc::new(Triggers {
            table: rules.table.clone(),
            all: compiled.collect::<Result<_>>()?,
            shown: columns.map(|(position, _)| position).collect(),
        })))
    }

    fn of(&self, timing: TriggerTiming, each_row: bool, event: Event) -> impl Iterator<Item = usize> {
        let all = self.all.iter().enumerate();
        let fits = move |trigger: &TriggerDesc| {
            trigger.timing == timing && trigger.for_each_row == each_row && is_for(trigger, event)
        };
        all.filter(move |(_, (trigger, _))| fits(trigger)).map(|(number, _)| number)
    }

    fn record(&self, row: &[Datum]) -> Datum {
        let field = |position: &usize| (self.table.columns[*position].ty.kind, row[*position].clone());
        Datum::record(self.shown.iter().map(field).collect())
    }

    /// Whether WHEN lets a trigger run.
    async fn wants(
        &self,
        cx: &mut Context<'_>,
        number: usize,
        old: Option<&[Datum]>,
        new: Option<&[Datum]>,
    ) -> Result<bool> {
        let Some(condition) = &self.all[number].1 else { return Ok(true) };
        let width = self.table.columns.len();
        let mut both = Vec::with_capacity(2 * width);
        for row in [old, new] {
            match row {
                Some(row) => both.extend_from_slice(row),
                None => both.resize(both.len() + width, Datum::Null),
            }
        }
        Ok(matches!(cx.evaluate(condition, &both).await?, Datum::Bool(true)))
    }

    /// Runs what comes before a row, or instead of it, which may change `new`; false: the row is left alone.
    async fn for_row(
        &self,
        cx: &mut Context<'_>,
        timing: TriggerTiming,
        event: Event,
        old: Option<&[Datum]>,
        mut new: Option<&mut Vec<Datum>>,
    ) -> Result<bool> {
        for number in self.of(timing, true, event) {
            if !self.wants(cx, number, old, new.as_deref().map(|row| &row[..])).await? {
                continue;
            }
            let firing = Firing {
                table: &self.table,
                trigger: &self.all[number].0,
                event,
                old: old.map(|row| self.record(row)),
                new: new.as_deref().map(|row| self.record(row)),
                tables: Vec::new(),
            };
            let Datum::Record(returned) = cx.fire(firing).await? else { return Ok(false) };
            if let Some(new) = &mut new {
                for (position, (_, value)) in self.shown.iter().zip(&returned.fields) {
                    new[*position] = value.clone();
                }
            }
        }
        Ok(true)
    }

    /// Runs what comes before or after the whole statement.
    async fn around(
        &self,
        cx: &mut Context<'_>,
        timing: TriggerTiming,
        event: Event,
        changed: &Notes<Changed>,
    ) -> Result<()> {
        for number in self.of(timing, false, event) {
            if self.wants(cx, number, None, None).await? {
                let trigger = &self.all[number].0;
                let tables = self.transition_tables(cx, trigger, event, changed)?;
                cx.fire(Firing { table: &self.table, trigger, event, old: None, new: None, tables }).await?;
            }
        }
        Ok(())
    }

    /// The tables of REFERENCING, with the rows that the statement has changed here.
    fn transition_tables(
        &self,
        cx: &Context<'_>,
        trigger: &TriggerDesc,
        event: Event,
        changed: &Notes<Changed>,
    ) -> Result<TransitionTables> {
        let columns = || self.shown.iter().map(|position| &self.table.columns[*position]);
        let kinds: Arc<[TypeKind]> = columns().map(|column| column.ty.kind).collect();
        let column =
            |column: &ColumnDesc| OutputColumn { name: column.name.clone(), ty: column.ty, source: (0, 0) };
        let mut tables = Vec::new();
        for (which, name) in [&trigger.old_table, &trigger.new_table].into_iter().enumerate() {
            let Some(name) = name else { continue };
            // No table of WITH has such a number.
            let (name, number) = (name.as_str().into(), usize::MAX - which);
            let table = RowsTable { name, number, schema: columns().map(column).collect() };
            tables.push((which, table, Buffer::new(kinds.clone())));
        }
        let mut next = 0;
        while !tables.is_empty() {
            let notes = changed.read(next)?;
            if notes.is_empty() {
                break;
            }
            next += notes.len() as u64;
            let is_own = |wakes: &Wakes| wakes.triggers.table.id == self.table.id && wakes.event == event;
            for (which, _, rows) in &mut tables {
                let own = notes.iter().filter(|one| is_own(&one.wakes));
                let values = |row: &Datum| match row {
                    Datum::Record(record) => record.fields.iter().map(|(_, value)| value.clone()).collect(),
                    _ => Vec::new(),
                };
                let own = own.filter_map(|one| if *which == 0 { one.old.as_ref() } else { one.new.as_ref() });
                let own: Vec<Vec<Datum>> = own.map(values).collect();
                if !own.is_empty() {
                    rows.push(Batch::from_rows(&kinds, own.iter().map(|row| &row[..])), cx)?;
                }
            }
        }
        Ok(tables.into_iter().map(|(_, table, rows)| (table, Arc::new(rows))).collect())
    }
}

/// Fires the AFTER ROW triggers of the events in `range`. `made` caches transition tables by
/// trigger; a trigger that has them is defined for a single event.
async fn run_after(
    cx: &mut Context<'_>,
    changed: &Notes<Changed>,
    range: Range<u64>,
    made: &mut BTreeMap<Oid, TransitionTables>,
) -> Result<()> {
    let mut next = range.start;
    loop {
        let mut notes = changed.read(next)?;
        notes.truncate((range.end - next) as usize);
        if notes.is_empty() {
            return Ok(());
        }
        next += notes.len() as u64;
        for Changed { wakes: Wakes { triggers, event, fires, role }, old, new } in notes {
            for number in fires {
                let trigger = &triggers.all[number].0;
                let (old, new) = (old.clone(), new.clone());
                if trigger.deferrable && cx.eval.session.defers(trigger.id, trigger.deferred)? {
                    let (table, trigger) = (triggers.table.id, trigger.id);
                    cx.txn.note(Arc::new(Deferred::Trigger(Waiting {
                        table,
                        trigger,
                        role,
                        event,
                        old,
                        new,
                    })));
                    continue;
                }
                let tables = match made.get(&trigger.id) {
                    Some(tables) => tables.clone(),
                    None => {
                        let tables = triggers.transition_tables(cx, trigger, event, changed)?;
                        made.entry(trigger.id).or_insert(tables).clone()
                    }
                };
                let caller = cx.act_as(role);
                let fired =
                    cx.fire(Firing { table: &triggers.table, trigger, event, old, new, tables }).await;
                cx.act_again(caller);
                fired?;
            }
        }
    }
}

/// Fires and removes all queued AFTER triggers. Foreign key actions must have finished.
pub async fn after_statement(cx: &mut Context<'_>, events: &mut Events) -> Result<()> {
    let changed = std::mem::take(&mut events.changed);
    let (mut tables, mut next) = (BTreeMap::new(), 0);
    for (triggers, event, rows, role) in std::mem::take(&mut events.statements).queued {
        run_after(cx, &changed, next..rows, &mut tables).await?;
        next = rows;
        let caller = role.map(|role| cx.act_as(role)).unwrap_or_default();
        let fired = triggers.around(cx, TriggerTiming::After, event, &changed).await;
        cx.act_again(caller);
        fired?;
    }
    run_after(cx, &changed, next..changed.len(), &mut tables).await
}

/// The error for a row that a statement is about to change, and that what it has run has changed already.
pub fn modified(verb: &str) -> SqlError {
    let message =
        format!("tuple to be {verb} was already modified by an operation triggered by the current command");
    let hint =
        "Consider using an AFTER trigger instead of a BEFORE trigger to propagate changes to other rows.";
    SqlError::new(SqlState(*b"27000"), message).hint(hint)
}

/// Fails where functions or triggers that a statement runs have changed a row that it has `seen` and is about to change:
/// the row's index entries are not those any more that it would remove.
pub async fn check_unmodified(
    cx: &mut Context<'_>,
    key: &[u8],
    seen: Option<&Bytes>,
    verb: &str,
) -> Result<()> {
    match cx.session.is_some() && cx.txn.has_hidden_write(key, seen).await? {
        true => Err(modified(verb)),
        false => Ok(()),
    }
}

impl TableWriter {
    /// Fires the BEFORE STATEMENT triggers for `kinds`, unless this statement already has.
    pub async fn before_statement(
        &self,
        cx: &mut Context<'_>,
        events: &mut Events,
        kinds: &[Event],
    ) -> Result<()> {
        let Some(triggers) = &self.triggers else { return Ok(()) };
        for event in kinds {
            let key = (self.table.id, *event);
            if !events.statements.started.contains(&key) {
                events.statements.started.push(key);
                triggers.around(cx, TriggerTiming::Before, *event, &Notes::default()).await?;
            }
        }
        Ok(())
    }

    /// Queues the AFTER STATEMENT triggers for `kinds`, replacing earlier entries for this table.
    /// They run as `role`, or as the statement's role if it is `None`.
    pub fn queue_after_statement(&self, events: &mut Events, kinds: &[Event], role: Option<Oid>) {
        let Some(triggers) = &self.triggers else { return };
        let (queued, rows) = (&mut events.statements.queued, events.changed.len());
        queued.retain(|(other, event, ..)| other.table.id != self.table.id || !kinds.contains(event));
        queued.extend(kinds.iter().rev().map(|event| (triggers.clone(), *event, rows, role)));
    }

    /// Runs what comes before a row is inserted, and may change it; false: it is not.
    pub async fn before_insert(&self, cx: &mut Context<'_>, row: &mut Vec<Datum>) -> Result<bool> {
        match &self.triggers {
            Some(triggers) => {
                triggers.for_row(cx, TriggerTiming::Before, Event::Insert, None, Some(row)).await
            }
            None => Ok(true),
        }
    }

    /// Runs what is done instead of a change to a row of a view; false: that has done nothing.
    pub async fn instead(
        &self,
        cx: &mut Context<'_>,
        event: Event,
        old: Option<&[Datum]>,
        new: Option<&mut Vec<Datum>>,
    ) -> Result<bool> {
        match &self.triggers {
            Some(triggers) => triggers.for_row(cx, TriggerTiming::InsteadOf, event, old, new).await,
            None => Ok(false),
        }
    }

    /// The same for a row that is there; `new`: none where it is deleted.
    pub async fn before_change(
        &self,
        cx: &mut Context<'_>,
        old: &[Datum],
        key: &[u8],
        new: Option<&mut Vec<Datum>>,
    ) -> Result<bool> {
        let Some(triggers) = &self.triggers else { return Ok(true) };
        let (event, verb) =
            if new.is_some() { (Event::Update, "updated") } else { (Event::Delete, "deleted") };
        if triggers.of(TriggerTiming::Before, true, event).next().is_none() {
            return Ok(true);
        }
        // Nobody else changes it while they run.
        let strength = self.change_strength(old, new.as_deref().map(|new| &new[..]));
        let seen = cx.txn.get_locked(key, strength).await?;
        if !triggers.for_row(cx, TriggerTiming::Before, event, Some(old), new).await? {
            return Ok(false);
        }
        if cx.txn.get_newest(key).await? != seen {
            return Err(modified(verb));
        }
        Ok(true)
    }

    /// Notes a row of one of several tables for the triggers of the one that the statement names, which see all of them.
    pub fn after_member(
        &self,
        events: &mut Events,
        event: Event,
        member: &Member,
        old: Option<&[Datum]>,
        new: Option<&[Datum]>,
    ) {
        let Some(triggers) = &self.triggers else { return };
        let is_seen = |trigger: &TriggerDesc| trigger.has_tables() && is_for(trigger, event);
        if member.table.id == self.table.id || !triggers.all.iter().any(|(trigger, _)| is_seen(trigger)) {
            return;
        }
        let record = |row: &[Datum]| triggers.record(&member.seen_row(row));
        let (old, new) = (old.map(record), new.map(record));
        let wakes = Wakes { triggers: triggers.clone(), event, fires: Vec::new(), role: self.table.owner };
        events.changed.push(Changed { wakes, old, new });
    }

    /// Notes a row for the triggers that run after the statement.
    pub async fn after_row(
        &self,
        cx: &mut Context<'_>,
        events: &mut Events,
        event: Event,
        old: Option<&[Datum]>,
        new: Option<&[Datum]>,
    ) -> Result<()> {
        let Some(triggers) = &self.triggers else { return Ok(()) };
        let mut fires = Vec::new();
        for number in triggers.of(TriggerTiming::After, true, event) {
            if triggers.wants(cx, number, old, new).await? {
                fires.push(number);
            }
        }
        if !fires.is_empty()
            || triggers.all.iter().any(|(trigger, _)| trigger.has_tables() && is_for(trigger, event))
        {
            let role = cx.current_role().unwrap_or(self.table.owner);
            events.changed.push(Changed {
                wakes: Wakes { triggers: triggers.clone(), event, fires, role },
                old: old.map(|row| triggers.record(row)),
                new: new.map(|row| triggers.record(row)),
            });
        }
        Ok(())
    }
}

/// What a trigger runs for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Event {
    Insert,
    Update,
    Delete,
    Truncate,
}

impl Event {
    /// As TG_OP has it.
    pub fn name(self) -> &'static str {
        match self {
            Event::Insert => "INSERT",
            Event::Update => "UPDATE",
            Event::Delete => "DELETE",
            Event::Truncate => "TRUNCATE",
        }
    }
}

/// A trigger that is to run.
pub struct Firing<'a> {
    /// The table.
    pub table: &'a Arc<TableDesc>,
    /// The trigger.
    pub trigger: &'a TriggerDesc,
    /// Why.
    pub event: Event,
    /// The row before; of statements, none.
    pub old: Option<Datum>,
    /// The row after, likewise.
    pub new: Option<Datum>,
    /// Transition tables with their rows.
    pub tables: TransitionTables,
}
