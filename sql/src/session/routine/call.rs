//! Entry points for running routines: function calls from expressions and plans, triggers, CALL and
//! DO. Each sets up a [`Frame`] and runs it nested in the calling statement.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::descriptor::routine::CalledRoutine;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::{RoutineDefinition, RoutineDesc};
use cairn_sql_ddl::SchemaChanges;
use cairn_sql_exec::context::RowsCall;
use cairn_sql_exec::dml::triggers::{TriggerCall, TriggerOp};
use cairn_sql_exec::spill::RowBuffer;
use cairn_sql_expr::func::{BuiltinTrigger, suppress_redundant_update, tsvector_update_trigger};
use cairn_sql_expr::{EvalContext, Program, ResolvedRoutine, Scalar};
use cairn_sql_parser::ast::{DoBlock, TriggerTiming};
use cairn_sql_planner::plan::privileges::RequiredPrivileges;
use cairn_sql_planner::plan::{OutputColumn, Utility};
use cairn_sql_types::batch::Batch;
use cairn_sql_types::{Datum, Field, Record, TypeKind};
use cairn_txn::shipping::DeclineReason;
use cairn_txn::{Txn, View};

use super::frame::{Frame, RuntimeType};
use super::{CompiledRoutine, MAX_DEPTH, StatementStartState};
use crate::session::commands::context::CommandContext;
use crate::session::commands::set::change_setting;
use crate::session::context::SettingChange;
use crate::session::{ResultSink, Session};
use crate::{Result, SqlError, SqlState};

/// The transaction state to restore when a nested call returns.
pub(super) struct OuterState {
    statements: u64,
    shared: bool,
    savepoints: usize,
    around: cairn_txn::OuterView,
}

impl Session {
    /// Swaps the session's transaction with `txn`. A plan that calls a routine uses this to lend
    /// the transaction and to take it back.
    pub(crate) fn swap_txn(&mut self, txn: &mut Txn) {
        let own = self.txn.as_deref_mut().expect("a plan runs in a transaction");
        std::mem::swap(&mut own.txn, txn);
    }

    /// Like [`Session::swap_txn`], and also swaps the schema changes of a running DDL statement.
    pub(crate) fn swap_txn_and_changes(&mut self, txn: &mut Txn, changes: &mut SchemaChanges) {
        self.swap_txn(txn);
        let own = self.txn.as_deref_mut().expect("a schema change runs in a transaction");
        std::mem::swap(&mut own.changes, changes);
    }

    pub(super) fn enter_nested(&mut self, uses_caller_snapshot: bool) -> Result<OuterState> {
        if self.routines.depth >= MAX_DEPTH {
            let hint = "Function calls and triggers are nested too deeply. Check for unbounded recursion.";
            return Err(
                SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, "stack depth limit exceeded").hint(hint)
            );
        }
        self.save_statement_start();
        let txn = self.txn.as_deref_mut().expect("routines run in transactions");
        self.routines.depth += 1;
        let before = OuterState {
            statements: txn.statements,
            shared: txn.shared,
            savepoints: txn.savepoint_count(),
            around: txn.txn.enter(if uses_caller_snapshot { View::Frozen } else { View::Nested }),
        };
        (txn.statements, txn.shared) = (txn.statements.max(1), true);
        txn.is_new_in_procedure = false;
        Ok(before)
    }

    /// Marks the start of an outermost statement, so that a retry of it does not undo the side
    /// effects of earlier statements. Does nothing in a nested statement.
    pub(in crate::session) async fn begin_outermost(&mut self) {
        if self.routines.is_nested() {
            return;
        }
        self.routines.clear_statement_start();
        self.sync_temp_buffers();
        let uses_advisory = {
            let mut effects = self.effects.lock();
            effects.begin_statement();
            effects.uses_advisory
        };
        if uses_advisory {
            // Advisory locks were taken while fetching from a cursor or during COPY.
            self.finish_advisory().await;
        }
    }

    /// Saves the session state at the start of the outermost statement, unless it is already saved.
    /// Call it before changing anything other than rows.
    pub(in crate::session) fn save_statement_start(&mut self) {
        if self.routines.is_nested() || self.routines.statement_start.is_some() {
            return;
        }
        let txn = self.txn.as_deref().expect("statements run in transactions");
        self.routines.statement_start = Some(Box::new(StatementStartState {
            changes: txn.changes.clone(),
            settings: self.settings.save(),
            modes: txn.modes,
            timing: self.effects.lock().timing.clone(),
            last_portal: self.last_portal,
            is_unrepeatable: false,
        }));
    }

    /// Records that a routine is about to do something that cannot be undone. This disables both
    /// statement and transaction retries.
    pub(super) fn mark_unrepeatable(&mut self) -> Result<()> {
        self.forgo_restart()?;
        if let Some(start_state) = &mut self.routines.statement_start {
            start_state.is_unrepeatable = true;
        }
        self.effects.lock().volatile_log.mark_unrepeatable();
        Ok(())
    }

    /// Undoes the changes that routines made to the schema, settings and cursors, for a retry of
    /// the outermost statement.
    pub(in crate::session) fn undo_routines(&mut self) {
        let Some(start_state) = self.routines.statement_start.take() else { return };
        let StatementStartState { changes, settings, modes, timing, last_portal, .. } = *start_state;
        if let Some(txn) = self.txn.as_deref_mut() {
            txn.changes.roll_back_to(changes);
        }
        self.settings.restore(&settings);
        self.sync_txn_settings();
        self.apply_modes(modes);
        self.effects.lock().timing = timing;
        self.cursors.close_after(last_portal);
    }

    pub(super) fn leave_nested(&mut self, before: OuterState) {
        self.routines.depth -= 1;
        self.release_savepoints_from(before.savepoints);
        let txn = self.txn.as_deref_mut().expect("routines run in transactions");
        txn.txn.leave(before.around);
        (txn.statements, txn.shared) = (before.statements, before.shared);
    }

    /// Creates the frame for a call and stores its arguments.
    pub(super) fn new_frame(
        &mut self,
        routine: Arc<CompiledRoutine>,
        args: Vec<Datum>,
        is_atomic: bool,
    ) -> Frame {
        let mut slots = routine.code.initial_values();
        let inputs = routine.desc.iter().flat_map(|desc| &desc.definition.args);
        let inputs = inputs.filter(|arg| arg.mode.is_input() || !routine.code.is_sql).enumerate();
        let inputs = inputs.filter(|(_, arg)| arg.mode.is_input()).map(|(slot, _)| slot);
        for (slot, value) in inputs.zip(args) {
            slots[slot] = value;
        }
        if !routine.code.is_sql {
            slots[routine.code.found] = Datum::Bool(false);
        }
        let eval = self.eval_context(slots.into(), 0);
        let derived = self.derived();
        let environment = (derived.environment.clone(), derived.generation);
        let mut frame = Frame::new(routine, eval, is_atomic, derived.view.catalog.clone(), environment);
        // If the call does not determine the fields of a `record` argument, its value does.
        for (runtime_type, value) in frame.runtime_types.iter_mut().zip(frame.eval.params.iter()) {
            if runtime_type.is_none() && !value.is_null() {
                *runtime_type = Some(RuntimeType::of(TypeKind::Record.into(), value, &frame.eval.text));
            }
        }
        frame
    }

    /// Runs a frame nested in the current statement, with the routine's own role and settings.
    pub(super) async fn run_nested(&mut self, frame: &mut Frame) -> Result<()> {
        let before = self.enter_nested(frame.routine.uses_caller_snapshot)?;
        let has_context = |routine: &RoutineDefinition| routine.is_definer || !routine.settings.is_empty();
        let desc = frame.routine.desc.as_ref().filter(|desc| has_context(&desc.definition));
        let outcome = match desc.cloned() {
            Some(desc) => self.run_in_own_context(frame, &desc).await,
            None => self.run_frame(frame).await,
        };
        self.leave_nested(before);
        outcome
    }

    /// Runs a routine that has SECURITY DEFINER or a SET clause.
    ///
    /// `set_config` only queues its change, so the queue is applied on entry and on exit. Otherwise
    /// a change by the caller would take effect inside the routine and override its SET clause.
    #[boxed]
    async fn run_in_own_context(&mut self, frame: &mut Frame, desc: &RoutineDesc) -> Result<()> {
        let routine = &desc.definition;
        let mut applied = self.apply_queued_settings().await?;
        let saved = self.settings.save();
        let caller = routine.is_definer.then(|| self.switch_role(desc.owner));
        let outcome = self.run_with_settings(frame, &routine.settings).await;
        if let Some(caller) = caller {
            self.restore_role(caller);
        }
        if !routine.settings.is_empty() {
            routine.settings.iter().for_each(|(name, _)| self.settings.end_override(name, &saved));
            self.sync_txn_settings();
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
            let cx = &mut CommandContext::new(self);
            change_setting(cx, name, Some(value.as_str()), true).await?;
        }
        self.refresh_frame(frame);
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
            let cx = &mut CommandContext::new(self);
            change_setting(cx, &change.name, change.value.as_deref(), change.local).await?;
            applied.retain(|earlier| earlier.name != change.name || earlier.local != change.local);
            applied.push(change);
        }
        Ok(applied)
    }

    /// Calls a function and returns its value.
    pub(crate) fn call_function(
        &mut self,
        called: Arc<ResolvedRoutine>,
        args: Vec<Datum>,
    ) -> BoxFuture<'_, Result<Datum>> {
        Box::pin(async move {
            let routine = self.compiled_routine(&called)?;
            let mut frame = self.new_frame(routine, args, true);
            self.run_nested(&mut frame).await?;
            let Frame { returned, returned_as, routine, .. } = frame;
            let result = called.result;
            let from = returned_as.as_ref().map_or(result.base(), |actual| actual.ty.with_kind(result.kind));
            let in_cast = |error: SqlError| {
                let shown = &routine.context_name;
                error.context(format!("{shown} while casting return value to function's return type"))
            };
            let value = match (returned, returned_as) {
                // Convert the fields to the types that the function declares.
                (Datum::Record(record), Some(RuntimeType { fields: Some(actual), .. }))
                    if !called.columns.is_empty() =>
                {
                    let message = "returned record type does not match expected record type";
                    self.check_structure(&called.columns, &actual, message).map_err(in_cast)?;
                    let row = record.fields.iter().map(|(_, value)| value.clone()).collect();
                    self.cast_row(result.kind, &called.columns, &actual, row).await?
                }
                (returned @ Datum::Record(_), Some(actual)) if result.kind == TypeKind::Record => {
                    self.cast_value(actual.ty, result, returned).await?
                }
                (returned, _) => {
                    check_row(&called, &returned)?;
                    returned
                }
            };
            // A row is converted field by field, which leaves a domain over its type unchecked.
            if routine.returns_row() && result.domain().is_some() {
                self.cast_value(from, result, value).await.map_err(in_cast)
            } else {
                Ok(value)
            }
        })
    }

    /// Starts or resumes a function in FROM or a set-returning function, and returns its next rows.
    pub(crate) fn call_for_rows<'a>(
        &'a mut self,
        call: &'a mut RowsCall,
    ) -> BoxFuture<'a, Result<RowBuffer>> {
        Box::pin(async move {
            let (called, args, expands) = (call.called.clone(), std::mem::take(&mut call.args), call.expands);
            let kinds: Arc<[TypeKind]> = called.columns.iter().map(|field| field.ty.kind).collect();
            let is_row = called.returns_row();
            if called.routine().strict && args.iter().any(Datum::is_null) {
                let mut buffer = RowBuffer::new(kinds.clone());
                if !called.routine().result.is_set {
                    buffer.push_in_memory(one_row(&kinds, vec![Datum::Null; kinds.len()]));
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
                let mut buffer = RowBuffer::new(kinds.clone());
                cairn_sql_types::memory::check_row_copy(&row)?;
                buffer.push_in_memory(one_row(&kinds, row));
                return Ok(buffer);
            }
            let mut frame = match call.suspended.take() {
                Some(frame) => *frame.downcast::<Frame>().expect("a suspended call has a frame"),
                None => {
                    let routine = self.compiled_routine(&called)?;
                    self.new_frame(routine, args, true)
                }
            };
            if called.columns.is_empty() && (expands || !frame.routine.code.is_sql) {
                let message = "function returning record called in context that cannot accept type record";
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
            }
            // As in PostgreSQL, a function in FROM runs to completion.
            if !expands {
                frame.demand = call.demand;
            }
            self.run_nested(&mut frame).await?;
            let buffer = match frame.output.take() {
                Some(output) => self.finish_output(output)?,
                None => RowBuffer::new(kinds),
            };
            if frame.suspended_result.is_some() {
                call.suspended = Some(Box::new(frame));
            }
            let has_domain = is_row && called.result.domain().is_some();
            if !is_row || called.columns.is_empty() || expands && !has_domain {
                return Ok(buffer);
            }
            // Pack each row into one record value, which is also what a domain constrains.
            let mut records = RowBuffer::new([TypeKind::Record].into());
            for n in 0..buffer.batches() {
                let Some(batch) = buffer.read(n)? else { break };
                let record = |i| Datum::row(called.result.kind, &called.columns, batch.row(i));
                let rows = (0..batch.len()).map(record).collect::<Result<Vec<_>>>()?;
                for row in rows.iter().filter(|_| has_domain) {
                    self.cast_value(called.result.base(), called.result, row.clone()).await?;
                }
                if expands {
                    continue;
                }
                let column = cairn_sql_types::batch::Column::from_datums(called.result.kind, &rows);
                records.push_in_memory(Batch::new(vec![Arc::new(column)], rows.len()));
            }
            Ok(if expands { buffer } else { records })
        })
    }

    /// Fires a trigger. Returns the row that the trigger function returned, or NULL.
    pub(crate) fn fire_trigger<'a>(&'a mut self, firing: TriggerCall<'a>) -> BoxFuture<'a, Result<Datum>> {
        Box::pin(async move {
            let TriggerCall { table, trigger, function, event, old, new, old_xmin, tables } = firing;
            if let Some(builtin) = BuiltinTrigger::from_oid(trigger.function) {
                let eval = self.eval_context(Vec::new().into(), 0);
                let visible = table.columns.iter().filter(|column| !column.hidden);
                return match builtin {
                    BuiltinTrigger::SuppressRedundantUpdates => suppress_redundant_update(
                        &eval.text,
                        event == TriggerOp::Update,
                        trigger.timing == TriggerTiming::Before,
                        old.zip(new),
                        &visible.map(|column| column.generated.is_some()).collect::<Vec<_>>(),
                    ),
                    BuiltinTrigger::TsvectorUpdate => {
                        let columns: Vec<&str> = visible.map(|column| column.name.as_str()).collect();
                        tsvector_update_trigger(
                            &eval,
                            &columns,
                            &trigger.arguments,
                            &new.unwrap_or(Datum::Null),
                        )
                    }
                };
            }
            let routine = self.trigger_routine(trigger, function, table)?;
            let mut frame = self.new_frame(routine.clone(), Vec::new(), true);
            let timing = match trigger.timing {
                TriggerTiming::Before => "BEFORE",
                TriggerTiming::After => "AFTER",
                TriggerTiming::InsteadOf => "INSTEAD OF",
            };
            let argv: Vec<Datum> = trigger.arguments.iter().map(|arg| Datum::text(arg.as_str())).collect();
            let text = |value: &str| Datum::text(value);
            let schema = text(self.derived().view.catalog.schema_name(table.schema));
            let new_xmin = if new.is_some() { Datum::Oid(frame.eval.xid()) } else { Datum::Null };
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
                new_xmin,
                if old_xmin == 0 { Datum::Null } else { Datum::Oid(old_xmin) },
            ];
            for (slot, value) in values.into_iter().enumerate() {
                frame.put(slot, value);
            }
            frame.tables = tables;
            self.effects.lock().trigger_depth += 1;
            let done = self.run_nested(&mut frame).await;
            self.effects.lock().trigger_depth -= 1;
            done?;
            match (frame.returned, frame.returned_as) {
                (Datum::Record(record), Some(RuntimeType { fields: Some(actual), .. })) => {
                    let expected = &routine.columns;
                    let mismatch = |detail: String| {
                        let message =
                            "returned row structure does not match the structure of the triggering table";
                        Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).detail(detail))
                    };
                    if actual.len() != expected.len() {
                        let (actual, expected) = (actual.len(), expected.len());
                        return mismatch(format!(
                            "Number of returned columns ({actual}) does not match expected column count ({expected})."
                        ));
                    }
                    let row = record.fields.iter().map(|(_, value)| value.clone()).collect();
                    self.cast_row(routine.result.kind, expected, &actual, row).await
                }
                (returned, _) => Ok(returned),
            }
        })
    }

    /// Calls a procedure. Unless `is_atomic` is set, it may commit or roll back.
    pub(super) fn call_procedure(
        &mut self,
        called: Arc<ResolvedRoutine>,
        args: Vec<Datum>,
        is_atomic: bool,
    ) -> BoxFuture<'_, Result<Datum>> {
        Box::pin(async move {
            let mut required = RequiredPrivileges::default();
            required.add(0, called.desc.id(), Privileges::EXECUTE);
            self.check_privileges(&required)?;
            let routine = self.compiled_routine(&called)?;
            // As in PostgreSQL, a procedure with its own role or settings cannot end transactions:
            // they must last for exactly the call.
            let is_atomic = is_atomic || called.routine().is_definer || !called.routine().settings.is_empty();
            let mut frame = self.new_frame(routine, args, is_atomic);
            if is_atomic {
                self.run_nested(&mut frame).await?;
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

    /// Executes DO or CALL, and returns the output row of a procedure, if any. `is_multi_statement`
    /// is set inside a multi-statement query string.
    pub(in crate::session) async fn run_procedure(
        &mut self,
        utility: &Utility,
        params: &Arc<[Datum]>,
        is_multi_statement: bool,
        sink: &mut dyn ResultSink,
    ) -> Result<Option<(Vec<OutputColumn>, Vec<Datum>)>> {
        // A pipeline does not count as a transaction block: a procedure's COMMIT also commits the
        // statements before it.
        let is_explicit = self.txn.as_ref().is_some_and(|txn| txn.explicit);
        let is_atomic = self.routines.is_nested() || is_explicit || is_multi_statement;
        self.begin_outermost().await;
        let mut tries = 0;
        loop {
            self.ensure_transaction();
            let first = self.txn.as_ref().is_some_and(|txn| txn.is_untouched());
            let ended = self.routines.ended_transactions;
            let outcome = self.try_procedure(utility, params, is_atomic, tries).await;
            let error = match outcome {
                Ok(returned) => {
                    self.apply_effects().await?;
                    self.flush_notices(sink);
                    if let Some(txn) = self.txn.as_deref_mut() {
                        txn.statements += 1;
                    }
                    return Ok(returned);
                }
                Err(error) => error,
            };
            // Work that the procedure has committed must not be repeated.
            let may_retry =
                self.routines.ended_transactions == ended && self.can_retry_statement(&error, tries);
            if !may_retry || self.must_report_conflict(&error) {
                self.discard_effects().await;
                return Err(error);
            }
            tries += 1;
            let values = self.effects.lock().volatile_log.consumed();
            self.undo_statement(&error, tries).await?;
            if self.is_worker() && self.txn.as_deref_mut().is_some_and(|txn| txn.txn.snapshot.end_statement())
            {
                // A snapshot that was too narrow must leave no gap in a sequence.
                self.effects.lock().volatile_log.repeat(values);
            }
            if first {
                self.restart_transaction().await;
            } else if self
                .txn
                .as_deref_mut()
                .expect("the statement ran in a transaction")
                .txn
                .restart_statement()
                .await
                .is_err()
            {
                return Err(error);
            }
            self.exclude_writers(&error, tries).await?;
            Box::pin(self.backoff(tries)).await;
        }
    }

    async fn try_procedure(
        &mut self,
        utility: &Utility,
        params: &Arc<[Datum]>,
        is_atomic: bool,
        tries: u32,
    ) -> Result<Option<(Vec<OutputColumn>, Vec<Datum>)>> {
        // A worker cannot commit in a procedure, so it can always restart one.
        let is_restartable = self.is_worker() && tries == 0 && !self.routines.is_nested();
        let txn = self.txn.as_deref_mut().expect("the caller opened one");
        txn.txn.begin_statement().await?;
        if is_restartable && txn.txn.db.is_multi_shard() {
            txn.txn.snapshot.expect_one_shard(&txn.txn.options);
        }
        // The procedure may end the transaction, so keep the enclosing statement in the session,
        // where COMMIT can replace it.
        let before = self.enter_nested(false)?;
        // A procedure called through EXECUTE is nested in another one.
        let outer = self.routines.enclosing_statement.replace(before.around);
        let (statements, shared, savepoints) = (before.statements, before.shared, before.savepoints);
        let outcome = self.run_utility_routine(utility, params, is_atomic).await;
        self.routines.depth -= 1;
        if let Some(around) = self.routines.enclosing_statement.take() {
            self.release_savepoints_from(savepoints);
            let txn = self.txn.as_deref_mut().expect("a transaction is open while its statement is");
            txn.txn.leave(around);
            (txn.statements, txn.shared) = (statements, shared);
        }
        self.routines.enclosing_statement = outer;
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
                let routine = self.compile_do_block(block)?;
                let mut frame = self.new_frame(routine, Vec::new(), is_atomic);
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
            _ => unreachable!("expected DO or CALL"),
        }
    }

    /// Evaluates the arguments of a CALL with the caller's privileges.
    pub(super) async fn procedure_arguments(
        &mut self,
        eval: &mut EvalContext,
        args: &[Scalar],
    ) -> Result<Vec<Datum>> {
        let mut required = RequiredPrivileges::default();
        args.iter().for_each(|arg| required.add_functions(0, arg));
        self.check_privileges(&required)?;
        let mut values = Vec::with_capacity(args.len());
        for arg in args {
            values.push(self.run_program(eval, &Program::compile(arg)?, &[]).await?);
        }
        Ok(values)
    }

    fn compile_do_block(&mut self, block: &DoBlock) -> Result<Arc<CompiledRoutine>> {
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

    /// Executes COMMIT or ROLLBACK inside a procedure, and starts a new transaction.
    pub(super) async fn end_procedure_transaction(&mut self, commit: bool, chain: bool) -> Result<()> {
        self.require_gateway(DeclineReason::Utility)?;
        self.routines.enclosing_statement = None;
        self.routines.ended_transactions += 1;
        let modes = self.txn.as_ref().map(|txn| cairn_sql_parser::ast::TransactionModes::from(txn.modes));
        if commit {
            Box::pin(self.commit()).await?;
        } else {
            Box::pin(self.rollback()).await;
        }
        self.ensure_transaction();
        // A retry of the new transaction must not repeat the one that just ended.
        self.journal.disable();
        self.effects.lock().effect_log.clear();
        if let Some(modes) = modes.filter(|_| chain) {
            Box::pin(self.set_modes(&modes)).await?;
        }
        let txn = self.txn.as_deref_mut().expect("just opened");
        txn.txn.begin_statement().await?;
        self.routines.enclosing_statement = Some(txn.txn.enter(View::Nested));
        (txn.statements, txn.shared, txn.is_new_in_procedure) = (1, true, true);
        Ok(())
    }

    /// Passes the queued notices to `sink`, unless it belongs to a nested statement.
    pub(in crate::session) fn flush_notices(&mut self, sink: &mut dyn ResultSink) {
        if self.routines.is_nested() {
            return;
        }
        for (severity, notice) in self.routines.notices.take() {
            sink.notice(severity, &notice);
        }
    }
}

/// Fails if a function that is declared to return a row returned something else.
fn check_row(called: &ResolvedRoutine, returned: &Datum) -> Result<()> {
    match returned {
        _ if !called.returns_row() => Ok(()),
        Datum::Null => Ok(()),
        Datum::Record(_) if called.columns.is_empty() => Ok(()),
        Datum::Record(record) => check_fields(&called.columns, record),
        _ => {
            let message = "cannot return non-composite value from function returning composite type";
            Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message))
        }
    }
}

/// Fails if a returned record does not have the declared fields.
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
        Arc::new(cairn_sql_types::batch::Column::from_datums(*kind, std::iter::once(&value)))
    };
    // A row passed as a single value has type `record`, not the column types.
    let records = [TypeKind::Record];
    let kinds = if row.len() == kinds.len() { kinds } else { &records };
    Batch::new(kinds.iter().zip(row).map(column).collect(), 1)
}
