//! Calls: of functions by expressions and plans, of triggers' functions, of procedures, and DO.

use std::sync::Arc;

use cairn_kv::seam::BoxFuture;
use cairn_txn::Txn;

use super::frame::{Frame, Shape};
use super::{Kept, MAX_DEPTH, Routine};
use crate::ast::{DoBlock, TriggerTiming};
use crate::batch::Batch;
use crate::catalog::privilege::Rights;
use crate::catalog::routine::CalledRoutine;
use crate::catalog::{RoutineDesc, TableDesc};
use crate::ddl::SchemaChanges;
use crate::exec::spill::Buffer;
use crate::exec::triggers::Firing;
use crate::expr::{Called, EvalContext, Program, Scalar};
use crate::func::{UPDATE_TRIGGER, updated};
use crate::plan::needs::Needs;
use crate::plan::{OutputColumn, Utility};
use crate::session::view::SettingChange;
use crate::session::{ResultSink, Session};
use crate::types::{Datum, Field, Record, TypeKind};
use crate::{Result, SqlError, SqlState};

/// Where a session was before it went inside of a statement.
struct Before {
    statements: u64,
    shared: bool,
    savepoints: usize,
    around: cairn_txn::Around,
}

impl Session {
    /// Takes the transaction from a plan that calls a routine, or gives it back.
    pub(crate) fn exchange(&mut self, txn: &mut Txn) {
        let own = self.txn.as_deref_mut().expect("a plan runs in a transaction");
        std::mem::swap(&mut own.txn, txn);
    }

    /// The same with what a schema change has changed so far.
    pub(crate) fn exchange_with(&mut self, txn: &mut Txn, changes: &mut SchemaChanges) {
        self.exchange(txn);
        let own = self.txn.as_deref_mut().expect("a schema change runs in a transaction");
        std::mem::swap(&mut own.changes, changes);
    }

    fn go_inside(&mut self, is_frozen: bool) -> Result<Before> {
        if self.routines.depth >= MAX_DEPTH {
            let hint =
                "Functions may call others, or have statements that run triggers, so many levels deep only.";
            return Err(
                SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, "stack depth limit exceeded").hint(hint)
            );
        }
        self.keep_beginning();
        let txn = self.txn.as_deref_mut().expect("routines run in transactions");
        self.routines.depth += 1;
        let before = Before {
            statements: txn.statements,
            shared: txn.shared,
            savepoints: txn.savepoint_count(),
            around: txn.txn.enter_statement(is_frozen),
        };
        (txn.statements, txn.shared) = (txn.statements.max(1), true);
        Ok(before)
    }

    /// What functions did before this statement is not for it to undo, if it is an outermost one.
    pub(in crate::session) async fn begin_outermost(&mut self) {
        if self.routines.is_inside() {
            return;
        }
        self.routines.forget_kept();
        let uses_advisory = {
            let mut effects = self.effects.lock();
            effects.begin_statement();
            effects.uses_advisory
        };
        if uses_advisory {
            // By rows of a cursor or a COPY.
            Box::pin(self.settle_advisory()).await;
        }
    }

    /// Remembers what the outermost statement has found, unless that is known: it is about to change more than rows.
    pub(in crate::session) fn keep_beginning(&mut self) {
        if self.routines.is_inside() || self.routines.kept.is_some() {
            return;
        }
        let txn = self.txn.as_deref().expect("statements run in transactions");
        self.routines.kept = Some(Box::new(Kept {
            changes: txn.changes.clone(),
            settings: self.settings.save(),
            modes: txn.modes,
            timing: self.effects.lock().timing.clone(),
            last_portal: self.last_portal,
            is_final: false,
        }));
    }

    /// A routine does what cannot be undone: neither its statement nor its transaction may run again.
    pub(super) fn do_for_good(&mut self) {
        if let Some(kept) = &mut self.routines.kept {
            kept.is_final = true;
        }
        self.effects.lock().drawn.settle();
    }

    /// The outermost statement begins anew: what routines did to schema, settings and cursors goes, as their writes do.
    pub(in crate::session) fn undo_routines(&mut self) {
        let Some(kept) = self.routines.kept.take() else { return };
        let Kept { changes, settings, modes, timing, last_portal, .. } = *kept;
        if let Some(txn) = self.txn.as_deref_mut() {
            txn.changes.go_back(changes);
        }
        self.settings.restore(&settings);
        self.heed_settings();
        self.enter_modes(modes);
        self.effects.lock().timing = timing;
        self.cursors.end_after(last_portal);
    }

    fn go_outside(&mut self, before: Before) {
        self.routines.depth -= 1;
        self.forget_marks(before.savepoints);
        let txn = self.txn.as_deref_mut().expect("routines run in transactions");
        txn.txn.leave_statement(before.around);
        (txn.statements, txn.shared) = (before.statements, before.shared);
    }

    /// The frame of a call with its arguments.
    pub(super) fn frame(&mut self, routine: Arc<Routine>, args: Vec<Datum>, is_atomic: bool) -> Frame {
        let mut slots = routine.code.blank();
        let inputs = routine.desc.as_ref().and_then(|desc| desc.routine.as_ref());
        let inputs = inputs.into_iter().flat_map(|described| &described.args);
        let inputs = inputs.filter(|arg| arg.mode.goes_in() || !routine.code.is_sql).enumerate();
        let inputs = inputs.filter(|(_, arg)| arg.mode.goes_in()).map(|(slot, _)| slot);
        for (slot, value) in inputs.zip(args) {
            slots[slot] = value;
        }
        if !routine.code.is_sql {
            slots[routine.code.found] = Datum::Bool(false);
        }
        let eval = self.eval_context(slots.into(), 0);
        let derived = self.derived();
        let environment = (derived.environment.clone(), derived.generation);
        Frame::new(routine, eval, is_atomic, environment)
    }

    /// Runs a call inside of the running statement, with the settings that the routine asks for.
    pub(super) async fn run_inside(&mut self, frame: &mut Frame) -> Result<()> {
        let before = self.go_inside(frame.routine.is_frozen)?;
        let has_context = |routine: &RoutineDesc| routine.is_definer || !routine.settings.is_empty();
        let desc = frame.routine.desc.as_ref().filter(|desc| desc.routine.as_ref().is_some_and(has_context));
        let outcome = match desc.cloned() {
            Some(desc) => Box::pin(self.run_in_own_context(frame, &desc)).await,
            None => self.run_frame(frame).await,
        };
        self.go_outside(before);
        outcome
    }

    /// Runs a routine that has SECURITY DEFINER or a SET clause.
    ///
    /// `set_config` only queues its change, so the queue is applied on entry and on exit. Otherwise
    /// a change by the caller would take effect inside the routine and override its SET clause.
    async fn run_in_own_context(&mut self, frame: &mut Frame, desc: &TableDesc) -> Result<()> {
        let routine = desc.routine.as_ref().expect("the descriptor is a routine's");
        let mut applied = self.apply_queued_settings().await?;
        let saved = self.settings.save();
        let caller = routine.is_definer.then(|| self.act_as(desc.owner));
        let outcome = self.run_with_settings(frame, &routine.settings).await;
        if let Some(caller) = caller {
            self.act_again(caller);
        }
        if !routine.settings.is_empty() {
            routine.settings.iter().for_each(|(name, _)| self.settings.end_override(name, &saved));
            self.heed_settings();
        }
        // The calling statement reads settings from its own snapshot and from the queue. Queue the
        // changes that still hold again; applying them twice is harmless.
        applied.extend(outcome?);
        applied.retain(|change| self.settings.show(&change.name).is_ok_and(|now| now == change.shown));
        self.effects.lock().settings = applied;
        Ok(())
    }

    /// Runs a frame under a SET clause. Returns the `set_config` calls applied at its end.
    async fn run_with_settings(
        &mut self,
        frame: &mut Frame,
        settings: &[(String, String)],
    ) -> Result<Vec<SettingChange>> {
        for (name, value) in settings {
            Box::pin(self.set(name, Some(value.as_str()), true)).await?;
        }
        self.refresh(frame);
        if let Err(error) = self.run_frame(frame).await {
            self.effects.lock().settings.clear();
            return Err(error);
        }
        self.apply_queued_settings().await
    }

    /// Applies the queued `set_config` calls and returns them, keeping one per setting and scope.
    async fn apply_queued_settings(&mut self) -> Result<Vec<SettingChange>> {
        let queued = std::mem::take(&mut self.effects.lock().settings);
        let mut applied: Vec<SettingChange> = Vec::new();
        for change in queued {
            Box::pin(self.set(&change.name, change.value.as_deref(), change.local)).await?;
            applied.retain(|earlier| earlier.name != change.name || earlier.local != change.local);
            applied.push(change);
        }
        Ok(applied)
    }

    /// The value of a function.
    pub(crate) fn call_function(
        &mut self,
        called: Arc<Called>,
        args: Vec<Datum>,
    ) -> BoxFuture<'_, Result<Datum>> {
        Box::pin(async move {
            let routine = self.routine(&called)?;
            let mut frame = self.frame(routine, args, true);
            self.run_inside(&mut frame).await?;
            let Frame { returned, returned_as, routine, .. } = frame;
            match (returned, returned_as) {
                // Its fields as the function declares them.
                (Datum::Record(record), Some(Shape { fields: Some(given), .. }))
                    if !called.columns.is_empty() =>
                {
                    let message = "returned record type does not match expected record type";
                    self.check_structure(&called.columns, &given, message).map_err(|error| {
                        let shown = &routine.shown;
                        error.context(format!("{shown} while casting return value to function's return type"))
                    })?;
                    let row = record.fields.iter().map(|(_, value)| value.clone()).collect();
                    self.row_as(&called.columns, &given, row).await
                }
                (returned, _) => {
                    check_row(&called, &returned)?;
                    Ok(returned)
                }
            }
        })
    }

    /// The rows of a function; where it returns one value that is a row, that row.
    pub(crate) fn call_for_rows(
        &mut self,
        called: Arc<Called>,
        args: Vec<Datum>,
        expands: bool,
    ) -> BoxFuture<'_, Result<Buffer>> {
        Box::pin(async move {
            let kinds: Arc<[TypeKind]> = called.columns.iter().map(|field| field.ty.kind).collect();
            let is_row = called.returns_row();
            if called.routine().strict && args.iter().any(Datum::is_null) {
                let mut buffer = Buffer::new(kinds.clone());
                if !called.routine().result.is_set {
                    buffer.hold(one_row(&kinds, vec![Datum::Null; kinds.len()]));
                }
                return Ok(buffer);
            }
            if !called.routine().result.is_set {
                let value = self.call_function(called.clone(), args).await?;
                let row = match value {
                    Datum::Record(record) if is_row && expands => {
                        record.fields.iter().map(|(_, value)| value.clone()).collect()
                    }
                    Datum::Null if is_row && expands => vec![Datum::Null; kinds.len()],
                    value => vec![value],
                };
                let mut buffer = Buffer::new(kinds.clone());
                crate::memory::check_row_copy(&row)?;
                buffer.hold(one_row(&kinds, row));
                return Ok(buffer);
            }
            if called.columns.is_empty() {
                let message = "function returning record called in context that cannot accept type record";
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
            }
            let routine = self.routine(&called)?;
            let mut frame = self.frame(routine, args, true);
            self.run_inside(&mut frame).await?;
            let buffer = match frame.output.take() {
                Some(output) => self.finish_output(output)?,
                None => Buffer::new(kinds),
            };
            if !is_row || expands {
                return Ok(buffer);
            }
            // Each row as one value.
            let mut whole = Buffer::new([TypeKind::Record].into());
            for n in 0..buffer.batches() {
                let Some(batch) = buffer.read(n)? else { break };
                let kinds: Vec<TypeKind> = called.columns.iter().map(|field| field.ty.kind).collect();
                let record = |i| Datum::record(kinds.iter().copied().zip(batch.row(i)).collect());
                let rows =
                    (0..batch.len()).map(|i| record(i).checked_nesting()).collect::<Result<Vec<_>>>()?;
                let column = crate::batch::Column::from_datums(called.result.kind, &rows);
                whole.hold(Batch::new(vec![Arc::new(column)], rows.len()));
            }
            Ok(whole)
        })
    }

    /// Runs a trigger; what comes back is the row that it returns, NULL where it returns none.
    pub(crate) fn fire<'a>(&'a mut self, firing: Firing<'a>) -> BoxFuture<'a, Result<Datum>> {
        Box::pin(async move {
            let Firing { table, trigger, event, old, new, tables } = firing;
            if trigger.function == UPDATE_TRIGGER.1 {
                let visible = table.columns.iter().filter(|column| !column.hidden);
                let columns: Vec<&str> = visible.map(|column| column.name.as_str()).collect();
                return updated(&columns, &trigger.arguments, &new.unwrap_or(Datum::Null));
            }
            let routine = self.trigger_routine(trigger, table)?;
            let mut frame = self.frame(routine.clone(), Vec::new(), true);
            let timing = match trigger.timing {
                TriggerTiming::Before => "BEFORE",
                TriggerTiming::After => "AFTER",
                TriggerTiming::InsteadOf => "INSTEAD OF",
            };
            let argv: Vec<Datum> = trigger.arguments.iter().map(|arg| Datum::text(arg.as_str())).collect();
            let text = |value: &str| Datum::text(value);
            let schema = text(self.derived().view.catalog.schema_name(table.schema));
            let values = [
                new.unwrap_or(Datum::Null),
                old.unwrap_or(Datum::Null),
                text(&trigger.name),
                text(timing),
                text(if trigger.for_each_row { "ROW" } else { "STATEMENT" }),
                text(event.name()),
                Datum::Oid(table.id),
                text(&table.name),
                text(&table.name),
                schema,
                Datum::Int4(argv.len() as i32),
                Datum::array(TypeKind::Text, argv),
            ];
            for (slot, value) in values.into_iter().enumerate() {
                frame.put(slot, value);
            }
            frame.tables = tables;
            self.effects.lock().trigger_depth += 1;
            let done = self.run_inside(&mut frame).await;
            self.effects.lock().trigger_depth -= 1;
            done?;
            match (frame.returned, frame.returned_as) {
                (Datum::Record(record), Some(Shape { fields: Some(given), .. })) => {
                    let wanted = table.row_fields();
                    let refused = |detail: String| {
                        let message =
                            "returned row structure does not match the structure of the triggering table";
                        Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).detail(detail))
                    };
                    if given.len() != wanted.len() {
                        let (given, wanted) = (given.len(), wanted.len());
                        return refused(format!(
                            "Number of returned columns ({given}) does not match expected column count ({wanted})."
                        ));
                    }
                    let row = record.fields.iter().map(|(_, value)| value.clone()).collect();
                    self.row_as(wanted, &given, row).await
                }
                (returned, _) => Ok(returned),
            }
        })
    }

    /// A procedure called by another, or by a DO block.
    pub(super) fn call_procedure(
        &mut self,
        called: Arc<Called>,
        args: Vec<Datum>,
        is_atomic: bool,
    ) -> BoxFuture<'_, Result<Datum>> {
        Box::pin(async move {
            let mut needs = Needs::default();
            needs.add(0, called.desc.id(), Rights::EXECUTE);
            self.check_rights(&needs)?;
            let routine = self.routine(&called)?;
            // What is set for it ends with it, not with a transaction.
            let is_atomic = is_atomic || called.routine().is_definer || !called.routine().settings.is_empty();
            let mut frame = self.frame(routine, args, is_atomic);
            if is_atomic {
                self.run_inside(&mut frame).await?;
                return Ok(frame.returned);
            }
            if self.routines.depth >= MAX_DEPTH {
                let message = "stack depth limit exceeded";
                return Err(SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, message));
            }
            self.routines.depth += 1;
            let outcome = self.run_frame(&mut frame).await;
            self.routines.depth -= 1;
            outcome.map(|()| frame.returned)
        })
    }

    /// DO and CALL: returns what a procedure gives. `is_among`: it is one of several statements of a query string.
    pub(in crate::session) async fn run_procedure(
        &mut self,
        utility: &Utility,
        params: &Arc<[Datum]>,
        is_among: bool,
        sink: &mut dyn ResultSink,
    ) -> Result<Option<(Vec<OutputColumn>, Vec<Datum>)>> {
        // A pipeline is no block: a procedure's COMMIT ends what came before it, too.
        let is_explicit = self.txn.as_ref().is_some_and(|txn| txn.explicit);
        let is_atomic = self.routines.is_inside() || is_explicit || is_among;
        self.begin_outermost().await;
        let mut tries = 0;
        loop {
            self.ensure_transaction();
            let first = self.txn.as_ref().is_some_and(|txn| txn.is_untouched());
            let ended = self.routines.ended;
            let outcome = self.try_procedure(utility, params, is_atomic).await;
            let error = match outcome {
                Ok(returned) => {
                    Box::pin(self.apply_effects()).await?;
                    self.tell_notices(sink);
                    if let Some(txn) = self.txn.as_deref_mut() {
                        txn.statements += 1;
                    }
                    return Ok(returned);
                }
                Err(error) => error,
            };
            // What it has committed must not be done again.
            let may_retry = self.routines.ended == ended && self.may_begin_anew(&error, tries);
            if !may_retry || self.shows_conflict(&error) {
                Box::pin(self.drop_effects()).await;
                return Err(error);
            }
            tries += 1;
            Box::pin(self.undo_statement(&error, tries)).await?;
            if first {
                Box::pin(self.restart_transaction()).await;
            } else if Box::pin(self.txn.as_deref_mut().expect("it ran in one").txn.restart_statement())
                .await
                .is_err()
            {
                return Err(error);
            }
            Box::pin(self.pause(tries)).await;
        }
    }

    async fn try_procedure(
        &mut self,
        utility: &Utility,
        params: &Arc<[Datum]>,
        is_atomic: bool,
    ) -> Result<Option<(Vec<OutputColumn>, Vec<Datum>)>> {
        let txn = self.txn.as_deref_mut().expect("the caller opened one");
        txn.txn.begin_statement().await?;
        // What ends transactions cannot be inside of a statement that goes on.
        let before = self.go_inside(false)?;
        // One that EXECUTE has called runs inside of another.
        let outer = self.routines.around.replace(before.around);
        let (statements, shared, savepoints) = (before.statements, before.shared, before.savepoints);
        let outcome = self.run_utility_routine(utility, params, is_atomic).await;
        self.routines.depth -= 1;
        if let Some(around) = self.routines.around.take() {
            self.forget_marks(savepoints);
            let txn =
                self.txn.as_deref_mut().expect("it is there unless the routine has failed to begin one");
            txn.txn.leave_statement(around);
            (txn.statements, txn.shared) = (statements, shared);
        }
        self.routines.around = outer;
        outcome
    }

    async fn run_utility_routine(
        &mut self,
        utility: &Utility,
        params: &Arc<[Datum]>,
        is_atomic: bool,
    ) -> Result<Option<(Vec<OutputColumn>, Vec<Datum>)>> {
        match utility {
            Utility::Do(block) => {
                let routine = self.inline(block)?;
                let mut frame = self.frame(routine, Vec::new(), is_atomic);
                self.run_frame(&mut frame).await?;
                Ok(None)
            }
            Utility::Call { called, args, columns, .. } => {
                let mut eval = self.eval_context(params.clone(), 0);
                let values = self.procedure_arguments(&mut eval, args).await?;
                let returned = self.call_procedure(called.clone(), values, is_atomic).await?;
                let row = match returned {
                    Datum::Record(record) if !columns.is_empty() => {
                        record.fields.iter().map(|(_, value)| value.clone()).collect()
                    }
                    value if columns.len() == 1 => vec![value],
                    _ => return Ok(None),
                };
                Ok(Some((columns.clone(), row)))
            }
            _ => unreachable!("only these run routines by themselves"),
        }
    }

    /// The values of a CALL's arguments, with the rights of whoever calls.
    pub(super) async fn procedure_arguments(
        &mut self,
        eval: &mut EvalContext,
        args: &[Scalar],
    ) -> Result<Vec<Datum>> {
        let mut needs = Needs::default();
        args.iter().for_each(|arg| needs.add_functions(0, arg));
        self.check_rights(&needs)?;
        let mut values = Vec::with_capacity(args.len());
        for arg in args {
            values.push(self.run_program(eval, &Program::compile(arg)?, &[]).await?);
        }
        Ok(values)
    }

    fn inline(&mut self, block: &DoBlock) -> Result<Arc<Routine>> {
        if let Some(language) = block.language.as_ref().filter(|language| language.name != "plpgsql") {
            let message = match language.name.as_str() {
                "sql" | "c" | "internal" => {
                    format!("language \"{}\" does not support inline code execution", language.name)
                }
                name => format!("language \"{name}\" does not exist"),
            };
            let state = if message.ends_with("exist") {
                SqlState::UNDEFINED_OBJECT
            } else {
                SqlState::FEATURE_NOT_SUPPORTED
            };
            return Err(SqlError::new(state, message));
        }
        self.inline_routine(&block.source).map_err(|mut error| {
            let position = &mut error.fields_mut().position;
            *position = position.zip(block.source_position).map(|(at, start)| at + start);
            error
        })
    }

    /// COMMIT or ROLLBACK of a procedure, which goes on in a new transaction.
    pub(super) async fn end_inside(&mut self, commit: bool, chain: bool) -> Result<()> {
        self.routines.around = None;
        self.routines.ended += 1;
        let modes = self.txn.as_ref().map(|txn| crate::ast::TransactionModes::from(txn.modes));
        if commit {
            Box::pin(self.commit()).await?;
        } else {
            Box::pin(self.rollback()).await;
        }
        self.ensure_transaction();
        // What has ended must not be done once more with what follows.
        self.journal.give_up();
        if let Some(modes) = modes.filter(|_| chain) {
            Box::pin(self.set_modes(&modes)).await?;
        }
        let txn = self.txn.as_deref_mut().expect("just opened");
        txn.txn.begin_statement().await?;
        self.routines.around = Some(txn.txn.enter_statement(false));
        (txn.statements, txn.shared) = (1, true);
        Ok(())
    }

    /// Passes the queued notices to `sink`, unless it belongs to a nested statement.
    pub(in crate::session) fn tell_notices(&mut self, sink: &mut dyn ResultSink) {
        if self.routines.is_inside() {
            return;
        }
        for (severity, notice) in self.routines.notices.take() {
            sink.notice(severity, &notice);
        }
    }
}

/// Fails where a function that is declared to return a row has returned something else.
fn check_row(called: &Called, returned: &Datum) -> Result<()> {
    match returned {
        _ if !called.returns_row() || called.columns.is_empty() => Ok(()),
        Datum::Null => Ok(()),
        Datum::Record(record) => check_fields(&called.columns, record),
        _ => {
            let message = "cannot return non-composite value from function returning composite type";
            Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message))
        }
    }
}

/// Fails where a row that a function returns as one value has other fields than it declares.
pub(super) fn check_fields(columns: &[Field], record: &Record) -> Result<()> {
    let is_like = |((kind, value), column): (&(TypeKind, Datum), &Field)| {
        let kind = if *kind == TypeKind::Unknown { TypeKind::Text } else { *kind };
        value.is_null() || kind.repr() == column.ty.kind.repr()
    };
    if record.fields.len() == columns.len() && record.fields.iter().zip(columns).all(is_like) {
        return Ok(());
    }
    let message = "function return row and query-specified return row do not match";
    Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message))
}

fn one_row(kinds: &[TypeKind], row: Vec<Datum>) -> Batch {
    let column = |(kind, value): (&TypeKind, Datum)| {
        Arc::new(crate::batch::Column::from_datums(*kind, std::iter::once(&value)))
    };
    // A row as one value has another type than its columns.
    let whole = [TypeKind::Record];
    let kinds = if row.len() == kinds.len() { kinds } else { &whole };
    Batch::new(kinds.iter().zip(row).map(column).collect(), 1)
}
