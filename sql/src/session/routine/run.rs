//! The asynchronous interpreter for routine bodies, the counterpart of PostgreSQL's `pl_exec.c`. It
//! executes the steps that [`Frame::run`] cannot run synchronously, and handles exceptions.

use std::pin::Pin;
use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::descriptor::routine::CalledRoutine;
use cairn_sql_exec::ALL_ROWS;
use cairn_sql_expr::ResolvedRoutine;
use cairn_sql_parser::ast::Statement;
use cairn_sql_planner::plan::{PlannedStatement, Utility, with_stack};
use cairn_sql_planner::plpgsql::{
    AssignTarget, Diagnostic, LoopState, QuerySource, Raise, RaiseLevel, RoutineCode, RowTarget, Step,
    call_targets, case_not_found, foreach_null_error, no_return, reraise,
};
use cairn_sql_types::error::ErrorFields;
use cairn_sql_types::{Array, Datum, Field, Repr, StoredCode, Type, TypeKind, interrupt, text_of};

use super::call::check_fields;
use super::cursors::bound_name;
use super::frame::{ExceptionBlock, Frame, FrameExit, RuntimeType};
use super::prepare::PreparedFragment;
use super::rows::{NestedRows, ResultBuffer};
use super::value::TypedValue;
use super::value::field_values;
use super::{INVALID_TRANSACTION_TERMINATION, NO_DATA_FOUND, TOO_MANY_ROWS};
use crate::session::commands::current_of::CursorRow;
use crate::session::{Session, Severity};
use crate::{Result, SqlError, SqlState};

/// The numbers of rows that a FOR loop over a query locks at first and in each later step, as in
/// PostgreSQL.
const FIRST_LOOP_ROWS: usize = 10;
const LATER_LOOP_ROWS: usize = 50;

impl Session {
    /// Runs a frame until the routine returns.
    pub(super) async fn run_frame(&mut self, frame: &mut Frame) -> Result<()> {
        if self.is_unattended
            && let Some(routine) = &frame.routine.desc
        {
            self.derived().text.check_code(StoredCode::Definition(routine.id))?;
        }
        frame.check_arguments()?;
        loop {
            if frame.generation != self.settings.generation() {
                self.refresh_frame(frame);
            }
            let stopped = match frame.run() {
                Ok(FrameExit::Done) => Ok(true),
                Ok(FrameExit::Yield) => {
                    if !self.is_isolated() {
                        self.node.db().store().env().runtime.yield_now().await;
                    }
                    match self.cancel.is_canceled() {
                        true => Err(cairn_txn::TxnError::Canceled.into()),
                        // An isolated session never returns to the task that enforces timeouts.
                        false if self.is_isolated() => cairn_sql_types::interrupt::check().map(|()| false),
                        false => Ok(false),
                    }
                }
                Ok(FrameExit::Wait) => {
                    frame.close_abandoned_loops();
                    with_growing_stack(self.execute_step(frame)).await
                }
                Err(error) => Err(error),
            };
            match stopped {
                Ok(true) => break,
                Ok(false) => {}
                Err(error) => self.handle_exception(frame, error).await?,
            }
            self.follow_row_types(frame)?;
        }
        frame.convert_result()
    }

    /// Jumps to the innermost matching exception handler, after rolling back its block. Returns the
    /// error if there is none.
    #[boxed]
    async fn handle_exception(&mut self, frame: &mut Frame, error: SqlError) -> Result<()> {
        let error = frame.routine.code.add_error_context(error, &frame.routine.context_name, frame.pc);
        // Two errors cannot be caught: a conflict must retry the outermost statement, and a
        // terminated session must not continue.
        let is_terminated = match error.state() {
            SqlState::QUERY_CANCELED | SqlState::TRANSACTION_TIMEOUT => {
                interrupt::check_now().is_err_and(|cause| cause.state() == SqlState::TRANSACTION_TIMEOUT)
            }
            state => state == SqlState::ADMIN_SHUTDOWN,
        };
        let is_catchable = !error.fields().retryable && !is_terminated && self.may_catch(&error);
        while let Some(block) = frame.blocks.pop().filter(|_| is_catchable) {
            let handlers = &frame.routine.code.handlers[block.handlers];
            let found = handlers
                .clauses
                .iter()
                .find(|(conditions, _)| conditions.iter().any(|c| c.matches(error.state())));
            let Some((_, at)) = found else { continue };
            let (at, state, message) = (*at, handlers.state, handlers.message);
            self.shipping.has_caught = true;
            self.discard_effects().await;
            self.rollback_to_position(block.savepoint).await?;
            self.release_savepoints_from(block.savepoint);
            self.refresh_frame(frame);
            if error.state() == SqlState::QUERY_CANCELED {
                interrupt::postpone_cancel();
            }
            frame.put(state, Datum::text(error.state().as_str()));
            frame.put(message, Datum::text(error.message()));
            frame.errors.push(error);
            frame.pc = at;
            return Ok(());
        }
        Err(error)
    }

    /// Executes the current step, which may wait. Returns true if the routine has returned.
    #[boxed]
    async fn execute_step(&mut self, frame: &mut Frame) -> Result<bool> {
        let routine = frame.routine.clone();
        let code = &routine.code;
        match &code.steps[frame.pc] {
            Step::Assign(target, value) => {
                let mut typed = self.eval_fragment(frame, *value).await?;
                // Unlike an initializer, an assignment statement converts a scalar to a row.
                if let AssignTarget::Slot(slot) = target
                    && code.slots[*slot].rejects(&typed.value)
                {
                    let ty = code.slots[*slot].ty.base();
                    let value = self.cast_value(typed.runtime_type.ty, ty, typed.value).await?;
                    typed = TypedValue { value, runtime_type: RuntimeType { ty, fields: None } };
                }
                self.assign(frame, target, typed).await?;
            }
            Step::Initialize(slot, value) => match value {
                Some(value) => {
                    let typed = self.eval_fragment(frame, *value).await?;
                    self.assign(frame, &AssignTarget::Slot(*slot), typed).await?;
                }
                None => {
                    if code.slots[*slot].is_record {
                        frame.runtime_types[*slot] = None;
                    }
                    let value = self.null_of(code.slots[*slot].ty).await?;
                    frame.put(*slot, value);
                }
            },
            Step::JumpUnless(condition, otherwise) => {
                let value = self.eval_fragment_datum(frame, *condition).await?;
                if !matches!(value, Datum::Bool(true)) {
                    frame.pc = *otherwise;
                    return Ok(false);
                }
            }
            Step::ForIntStart { number, slot, from, to, by, reverse, end } => {
                let (from, to) = (
                    self.eval_fragment_datum(frame, *from).await?,
                    self.eval_fragment_datum(frame, *to).await?,
                );
                let by = match by {
                    Some(by) => self.eval_fragment_datum(frame, *by).await?,
                    None => Datum::Int4(1),
                };
                let (counting, first) = LoopState::for_integers([from, to, by], *reverse)?;
                frame.loops[*number] = counting;
                match first {
                    Some(first) => frame.put(*slot, Datum::Int4(first as i32)),
                    None => {
                        frame.pc = *end;
                        return Ok(false);
                    }
                }
            }
            Step::ForeachStart { number, array, slice } => {
                let typed = self.eval_fragment(frame, *array).await?;
                let items = match typed.value {
                    Datum::Array(array) => slices(&array, *slice)?,
                    Datum::Null => return Err(foreach_null_error()),
                    _ => {
                        let shown = self.derived().text.type_name(typed.runtime_type.ty);
                        let message = format!("FOREACH expression must yield an array, not type {shown}");
                        return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message));
                    }
                };
                let whole = typed.runtime_type.ty;
                let element = whole.element().filter(|_| *slice == 0).map_or(whole.base(), Type::unmodified);
                frame.loops[*number] = LoopState::for_elements(items, element);
            }
            Step::ForeachNext { number, into, end } => {
                let items = &mut frame.loops[*number].items;
                let next = items.as_mut().and_then(|(items, ty)| Some((items.next()?, *ty)));
                let Some((value, ty)) = next else {
                    frame.pc = *end;
                    return Ok(false);
                };
                frame.loops[*number].has_run = true;
                self.assign_element(frame, into, value, ty).await?;
            }
            Step::ForRowsStart { number, source } => {
                let (mut rows, _) = self.open_source(frame, source, false).await?;
                if let QuerySource::Bound(slot, _) = source {
                    let name = bound_name(frame, *slot);
                    frame.put(*slot, Datum::text(name.as_str()));
                    rows.cursor = Some(name.into());
                }
                frame.rows[*number] = Some(Box::new(rows));
                frame.loops[*number] = LoopState::default();
            }
            Step::ForRowsNext { number, into, end } => {
                let mut rows = frame.rows[*number].take().expect("the loop's query is open");
                self.routines.register_loop(&mut rows, frame.pc..*end);
                rows.set_demand(match frame.loops[*number].has_run {
                    _ if rows.cursor.is_some() || !frame.is_atomic => 1,
                    false => FIRST_LOOP_ROWS,
                    true => LATER_LOOP_ROWS,
                });
                let mut row = self.next_row(&mut rows).await;
                let columns = rows.columns.clone();
                if let (Some(name), Ok(row)) = (&rows.cursor, &mut row) {
                    // A cursor row has its primary keys after the visible columns.
                    let keys = row.as_mut().map(|row| row.split_off(columns.len().min(row.len())));
                    let current = keys.and_then(|keys| CursorRow::new(rows.running.as_deref()?, keys));
                    self.cursors.set_loop_row(name, current);
                }
                frame.rows[*number] = Some(rows);
                let Some(row) = row? else {
                    if !frame.loops[*number].has_run {
                        self.assign_row(frame, into, &columns, None).await?;
                    }
                    frame.pc = *end;
                    return Ok(false);
                };
                frame.loops[*number].has_run = true;
                self.assign_row(frame, into, &columns, Some(row)).await?;
            }
            Step::Return(value) => {
                if let Some(value) = value {
                    self.return_value(frame, *value).await?;
                } else {
                    self.return_outputs(frame)?;
                }
                return Ok(true);
            }
            Step::End => {
                let may_omit_return = code.is_sql
                    || routine.is_set
                    || !routine.outputs.is_empty()
                    || routine.result.kind == TypeKind::Void
                    || routine.desc.is_none();
                if !may_omit_return {
                    let what = if routine.is_trigger { "trigger procedure" } else { "function" };
                    return Err(no_return(what));
                }
                self.return_outputs(frame)?;
                return Ok(true);
            }
            Step::ReturnNext(value) => {
                let row = match value {
                    None if routine.returns_row() && routine.has_single_output() => {
                        let value = frame.output_values()?.remove(0);
                        let runtime_type = RuntimeType::of(routine.result, &value, &frame.eval.text);
                        self.returned_row(frame, TypedValue { value, runtime_type }).await?
                    }
                    None => frame.output_values()?,
                    Some(value) => {
                        let typed = self.eval_fragment(frame, *value).await?;
                        self.returned_row(frame, typed).await?
                    }
                };
                self.add_row(frame, &row)?;
            }
            Step::ReturnQuery(source) => {
                let (mut rows, _) = self.open_source(frame, source, false).await?;
                let columns = rows.columns.clone();
                let message = "structure of query does not match function result type";
                self.check_structure(&routine.columns, &columns, message)?;
                let mut count = 0;
                while let Some(row) = self.next_row(&mut rows).await? {
                    let row = self.convert_row(&routine.columns, &columns, row).await?;
                    self.add_row(frame, &row)?;
                    count += 1;
                }
                frame.row_count = count;
                frame.set_found(count > 0);
            }
            Step::Sql(statement, into) => {
                let max_rows = into.as_ref().map_or(ALL_ROWS, |(_, strict)| 1 + usize::from(*strict));
                // The statement can invalidate its prepared form, by waiting for a schema change.
                let prepared = self.prepare_fragment(frame, *statement).await?;
                let (mut rows, count) = self.run_fragment(frame, *statement, max_rows).await?;
                match into {
                    Some((into, strict)) => {
                        // A data-modifying statement has no order that could choose among its rows.
                        let strict = *strict || count > 1 && modifies_rows(&prepared);
                        self.assign_into(frame, rows, into, strict, true).await?;
                    }
                    None if rows.columns.is_empty() || code.is_sql => {
                        while self.next_row(&mut rows).await?.is_some() {}
                        frame.row_count = count;
                        if is_query(&prepared) {
                            frame.set_found(count > 0);
                        }
                    }
                    None => {
                        let message = "query has no destination for result data";
                        let hint = "If you want to discard the results of a SELECT, use PERFORM instead.";
                        return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).hint(hint));
                    }
                }
            }
            Step::Perform(statement) => {
                let (mut rows, _) = self.run_fragment(frame, *statement, ALL_ROWS).await?;
                let mut count = 0;
                while self.next_row(&mut rows).await?.is_some() {
                    count += 1;
                }
                frame.row_count = count;
                frame.set_found(count > 0);
            }
            Step::Execute(command, using, into) => {
                let source = QuerySource::Dynamic(*command, using.clone());
                let (mut rows, count) = self.open_source(frame, &source, false).await?;
                match into {
                    Some((into, strict)) => self.assign_into(frame, rows, into, *strict, false).await?,
                    None => {
                        let mut read = 0;
                        while self.next_row(&mut rows).await?.is_some() {
                            read += 1;
                        }
                        frame.row_count = count.max(read);
                    }
                }
            }
            Step::Call(statement) => self.run_nested_call(frame, *statement).await?,
            Step::EndTransaction { commit, chain } => {
                if frame.is_atomic || !frame.blocks.is_empty() {
                    let message = match frame.blocks.is_empty() {
                        true => "invalid transaction termination",
                        false if *commit => "cannot commit while a subtransaction is active",
                        false => "cannot roll back while a subtransaction is active",
                    };
                    return Err(SqlError::new(INVALID_TRANSACTION_TERMINATION, message));
                }
                self.materialize_loops(frame).await?;
                self.end_procedure_transaction(*commit, *chain).await?;
                self.refresh_frame(frame);
            }
            Step::Raise(raise) => self.raise(frame, raise).await?,
            Step::Assert(..) if self.settings.is_off("plpgsql.check_asserts") => {}
            Step::Assert(condition, message) => {
                let value = self.eval_fragment_datum(frame, *condition).await?;
                if !matches!(value, Datum::Bool(true)) {
                    let message = match message {
                        Some(message) => self.eval_fragment_datum(frame, *message).await?,
                        None => Datum::Null,
                    };
                    let message = message.as_str().unwrap_or("assertion failed").to_owned();
                    return Err(SqlError::new(SqlState(*b"P0004"), message));
                }
            }
            Step::EnterBlock(handlers) => {
                self.prune_read_points(None);
                // Queue earlier notifications before the savepoint, so that a rollback of the block
                // discards only its own.
                let notifications = std::mem::take(&mut self.effects.lock().notifications);
                self.queue_notifications(notifications)?;
                let savepoint = self.push_savepoint("");
                frame.blocks.push(ExceptionBlock { handlers: *handlers, savepoint });
            }
            Step::LeaveBlocks { blocks, handled } => {
                for _ in 0..*blocks {
                    let block = frame.blocks.pop().expect("the block was entered");
                    self.release_savepoints_from(block.savepoint);
                }
                let left = frame.errors.len().saturating_sub(*handled);
                frame.errors.truncate(left);
            }
            Step::EndHandler => {
                frame.errors.pop();
            }
            Step::CaseNotFound => return Err(case_not_found()),
            Step::Open(slot, source, scroll) => self.open_variable(frame, *slot, source, *scroll).await?,
            Step::Fetch(slot, movement, into) => {
                self.fetch_variable(frame, *slot, movement, into.as_ref()).await?;
            }
            Step::Close(slot) => self.close_variable(frame, *slot)?,
            Step::Diagnostics(stacked, items) => {
                for (target, item) in items {
                    let typed = diagnostic(frame, *stacked, *item)?;
                    self.assign(frame, target, typed).await?;
                }
            }
            Step::Result(statement) => {
                self.run_result_statement(frame, *statement).await?;
                return Ok(true);
            }
            Step::Jump(_) | Step::ForIntNext { .. } | Step::LoopEnd { .. } => {
                unreachable!("handled by the synchronous fast path")
            }
        }
        frame.pc += 1;
        Ok(false)
    }

    async fn run_fragment(
        &mut self,
        frame: &mut Frame,
        fragment: usize,
        max_rows: usize,
    ) -> Result<(NestedRows, u64)> {
        let prepared = self.prepare_fragment(frame, fragment).await?;
        let routine = frame.routine.clone();
        let Some(program) = &prepared.program else {
            let params = frame.eval.params.clone();
            let scope = routine.code.fragments[fragment].scope;
            let opened = self.open_rows(frame, scope, &prepared, params, max_rows).await;
            if routine.code.is_sql {
                return opened;
            }
            let text = &routine.code.fragments[fragment].text;
            let (rows, count) = opened.map_err(|error| add_statement_context(error, text))?;
            return Ok((NestedRows { statement_text: Some(text.clone()), ..rows }, count));
        };
        // A statement of a SQL function that was compiled as a simple expression.
        let ty = program.ty();
        let value = self.eval_fragment_datum(frame, fragment).await?;
        let columns = [Field::new(String::new(), ty)].into();
        Ok((NestedRows { columns, ready: [vec![value]].into(), ..NestedRows::empty() }, 1))
    }

    /// Opens a row source: a query, a bound cursor or a dynamic statement. Also returns its row
    /// count, if known.
    pub(super) async fn open_source(
        &mut self,
        frame: &mut Frame,
        source: &QuerySource,
        is_cursor: bool,
    ) -> Result<(NestedRows, u64)> {
        match source {
            QuerySource::Query(query) => self.open_query(frame, *query, is_cursor).await,
            QuerySource::Bound(slot, args) => {
                for (param, value) in args {
                    let typed = self.eval_fragment(frame, *value).await?;
                    self.assign(frame, &AssignTarget::Slot(*param), typed).await?;
                }
                let routine = frame.routine.clone();
                let bound = routine.code.cursors.iter().find(|(other, _)| other == slot);
                self.open_query(frame, bound.expect("the cursor variable is bound").1.query, is_cursor).await
            }
            QuerySource::Dynamic(command, using) => {
                let text = self.eval_fragment_datum(frame, *command).await?;
                let Datum::Text(text) = text else {
                    let message = "query string argument of EXECUTE is null";
                    return Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, message));
                };
                let mut params: Arc<[Datum]> = vec![Datum::Null; using.len()].into();
                let (mut types, mut layout) = (Vec::new(), frame.catalog.clone());
                for value in using {
                    let typed = self.eval_fragment(frame, *value).await?;
                    frame.update_values(&mut layout, &mut params, &types)?;
                    Arc::make_mut(&mut params)[types.len()] = typed.value;
                    types.push(Some(typed.runtime_type.ty));
                }
                let statements = with_stack(|| cairn_sql_parser::parse::parse(&text));
                let mut statements = statements.map_err(|error| add_statement_context(error, &text))?;
                let last = statements.pop();
                for parsed in statements {
                    let prepared = self.prepare_dynamic(&text[parsed.text], parsed.statement, &types)?;
                    let opened = self.open_statement(frame, 0, &prepared, params.clone(), false).await;
                    let (mut rows, _) = opened.map_err(|error| add_statement_context(error, &text))?;
                    while self.next_row(&mut rows).await?.is_some() {}
                    self.follow_row_types(frame)?;
                    frame.update_values(&mut layout, &mut params, &types)?;
                }
                let Some(mut last) = last else { return Ok((NestedRows::empty(), 0)) };
                if let (true, Statement::Query(query)) = (is_cursor, &mut last.statement) {
                    query.is_cursor = true;
                }
                let prepared = self.prepare_dynamic(&text[last.text], last.statement, &types);
                let prepared = prepared.map_err(|error| add_statement_context(error, &text))?;
                let opened = self.open_statement(frame, 0, &prepared, params, is_cursor).await;
                opened.map_err(|error| add_statement_context(error, &text))
            }
        }
    }

    async fn open_query(
        &mut self,
        frame: &mut Frame,
        query: usize,
        is_cursor: bool,
    ) -> Result<(NestedRows, u64)> {
        let prepared = self.prepare_fragment(frame, query).await?;
        if prepared.program.is_some() {
            return self.run_fragment(frame, query, ALL_ROWS).await;
        }
        let params = frame.eval.params.clone();
        let routine = frame.routine.clone();
        let fragment = &routine.code.fragments[query];
        let opened = self.open_statement(frame, fragment.scope, &prepared, params, is_cursor).await;
        opened.map_err(|error| add_statement_context(error, &fragment.text))
    }

    /// Assigns the first row to the targets of INTO.
    async fn assign_into(
        &mut self,
        frame: &mut Frame,
        mut rows: NestedRows,
        into: &RowTarget,
        strict: bool,
        sets_found: bool,
    ) -> Result<()> {
        let row = self.next_row(&mut rows).await?;
        let found = row.is_some();
        if strict && !found {
            return Err(SqlError::new(NO_DATA_FOUND, "query returned no rows"));
        }
        if strict && self.next_row(&mut rows).await?.is_some() {
            return Err(SqlError::new(TOO_MANY_ROWS, "query returned more than one row")
                .hint("Make sure the query returns a single row, or use LIMIT 1."));
        }
        let columns = rows.columns.clone();
        self.assign_row(frame, into, &columns, row).await?;
        frame.row_count = u64::from(found);
        if sets_found {
            frame.set_found(found);
        } else {
            // Unlike SELECT INTO, EXECUTE runs its query to the end.
            while self.next_row(&mut rows).await?.is_some() {
                frame.row_count += 1;
            }
        }
        Ok(())
    }

    /// Executes RETURN with a value.
    async fn return_value(&mut self, frame: &mut Frame, value: usize) -> Result<()> {
        let typed = self.eval_fragment(frame, value).await?;
        if frame.routine.returns_row() {
            frame.returned_as = Some(typed.runtime_type);
            frame.returned = typed.value;
            return Ok(());
        }
        let to = frame.routine.result;
        frame.returned = self.cast_value(typed.runtime_type.ty, to, typed.value).await?;
        Ok(())
    }

    /// Builds the result from the output arguments.
    fn return_outputs(&mut self, frame: &mut Frame) -> Result<()> {
        let routine = frame.routine.clone();
        frame.returned = match routine.outputs.as_slice() {
            [] if routine.result.kind == TypeKind::Void && !routine.code.is_sql => Datum::text(""),
            [] => Datum::Null,
            _ if routine.is_set => Datum::Null,
            [one] if routine.has_single_output() => {
                frame.returned_as = frame.runtime_types[*one].clone().filter(|_| routine.returns_row());
                frame.get(*one).clone()
            }
            _ => Datum::row(routine.result.kind, &routine.columns, frame.output_values()?)?,
        };
        Ok(())
    }

    /// Splits the value of RETURN NEXT into result columns.
    async fn returned_row(&mut self, frame: &mut Frame, typed: TypedValue) -> Result<Vec<Datum>> {
        let columns = frame.routine.columns.clone();
        if !frame.routine.returns_row() {
            let value = self.cast_value(typed.runtime_type.ty, columns[0].ty, typed.value).await?;
            return Ok(vec![value]);
        }
        let row: Vec<Datum> = match &typed.value {
            Datum::Record(record) => record.fields.iter().map(|(_, value)| value.clone()).collect(),
            _ => return Ok(vec![Datum::Null; columns.len()]),
        };
        let actual = typed.runtime_type.fields.unwrap_or_else(|| columns.clone());
        self.check_structure(&columns, &actual, "wrong record type supplied in RETURN NEXT")?;
        self.convert_row(&columns, &actual, row).await
    }

    pub(super) async fn convert_row(
        &mut self,
        to: &[Field],
        actual: &[Field],
        mut row: Vec<Datum>,
    ) -> Result<Vec<Datum>> {
        for ((value, to), from) in row.iter_mut().zip(to).zip(actual) {
            if to.ty != from.ty {
                *value = self.cast_value(from.ty, to.ty, std::mem::replace(value, Datum::Null)).await?;
            }
        }
        Ok(row)
    }

    /// Fails if the columns in `actual` do not match those in `expected`.
    pub(super) fn check_structure(
        &mut self,
        expected: &[Field],
        actual: &[Field],
        message: &'static str,
    ) -> Result<()> {
        let text = self.derived().text.clone();
        let mismatch =
            |detail: String| Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).detail(detail));
        if !expected.is_empty() && expected.len() != actual.len() {
            let (actual, expected) = (actual.len(), expected.len());
            return mismatch(format!(
                "Number of returned columns ({actual}) does not match expected column count ({expected})."
            ));
        }
        for (n, (expected, actual)) in expected.iter().zip(actual).enumerate() {
            let same = expected.ty.kind == actual.ty.kind;
            let is_row = expected.ty.kind.repr() == Repr::Record && actual.ty.kind.repr() == Repr::Record;
            if !same && !is_row {
                return mismatch(format!(
                    "Returned type {} does not match expected type {} in column {}.",
                    text.type_name(actual.ty),
                    text.type_name(expected.ty),
                    n + 1
                ));
            }
        }
        Ok(())
    }

    pub(super) fn add_row(&mut self, frame: &mut Frame, row: &[Datum]) -> Result<()> {
        let (converted, memory) = (frame.row_for_caller(row)?, || self.memory());
        let output =
            frame.output.get_or_insert_with(|| Box::new(ResultBuffer::new(frame.routine.kinds(), memory())));
        if output.push(converted.as_deref().unwrap_or(row))? {
            let mut output = frame.output.take().expect("just used");
            self.flush_result_batch(&mut output)?;
            frame.output = Some(output);
        }
        Ok(())
    }

    /// Runs the last statement of a SQL function and stores its result.
    async fn run_result_statement(&mut self, frame: &mut Frame, statement: usize) -> Result<()> {
        let routine = frame.routine.clone();
        let mut rows = match frame.suspended_result.take() {
            Some(rows) => *rows,
            None => self.run_fragment(frame, statement, if routine.is_set { ALL_ROWS } else { 1 }).await?.0,
        };
        if routine.is_set {
            rows.set_demand(frame.demand);
        }
        let (actual, expected) = (rows.columns.clone(), routine.columns.clone());
        // A row returned as a single record value is used as it is.
        let is_record_value = match (&*actual, &*expected) {
            ([column], [field]) if column.ty.kind == field.ty.kind => false,
            ([column], _) => routine.returns_row() && column.ty.kind.repr() == Repr::Record,
            _ => false,
        };
        if !is_record_value && !expected.is_empty() && actual.len() != expected.len() {
            // The columns of a table that it reads have changed since the function was created.
            let result = self.derived().text.type_name(routine.result);
            let message = format!("return type mismatch in function declared to return {result}");
            let detail = match actual.len() < expected.len() {
                true => "Final statement returns too few columns.",
                false => "Final statement returns too many columns.",
            };
            return Err(SqlError::new(SqlState(*b"42P13"), message).detail(detail));
        }
        while let Some(row) = self.next_row(&mut rows).await? {
            let whole = if is_record_value { row[0].clone() } else { Datum::Null };
            let is_missing = is_record_value && whole.is_null();
            let mut fields = if expected.is_empty() { actual.clone() } else { expected.clone() };
            let row = match (is_record_value, &whole) {
                (true, Datum::Record(record)) => {
                    let actual = record.describe(actual[0].ty.kind, &frame.eval.text);
                    match expected.is_empty() {
                        true => fields = actual.clone(),
                        false => check_fields(&expected, record)?,
                    }
                    self.convert_row(&expected, &actual, field_values(record)).await?
                }
                (true, _) => vec![Datum::Null; expected.len()],
                _ => self.convert_row(&expected, &actual, row).await?,
            };
            let pack = |row: Vec<Datum>| match is_missing {
                true => Ok(Datum::Null),
                false => Datum::row(routine.result.kind, &fields, row),
            };
            if routine.is_set {
                let row = if expected.is_empty() { vec![pack(row)?] } else { row };
                self.add_row(frame, &row)?;
                if frame.demand != ALL_ROWS && rows.ready.is_empty() && rows.running.is_some() {
                    self.routines.register_loop(&mut rows, frame.pc..frame.pc + 1);
                    frame.suspended_result = Some(Box::new(rows));
                    return self.apply_effects().await;
                }
                continue;
            }
            frame.returned = match routine.returns_row() {
                true => pack(row)?,
                false => row.into_iter().next().unwrap_or(Datum::Null),
            };
            if !routine.uses_caller_snapshot {
                self.apply_effects().await?;
            }
            break;
        }
        Ok(())
    }

    /// Executes CALL inside a routine.
    async fn run_nested_call(&mut self, frame: &mut Frame, statement: usize) -> Result<()> {
        let prepared = self.prepare_fragment(frame, statement).await?;
        let (_, compiled) = prepared.statement.as_ref().expect("CALL is a statement");
        let compiled = compiled.lock().clone();
        let PlannedStatement::Utility(utility) = &compiled.planned else {
            unreachable!("CALL is a utility statement")
        };
        let Utility::Call { called, args, .. } = &**utility else { unreachable!("expected CALL") };
        let values = self.procedure_arguments(&mut frame.eval, args).await?;
        let called: Arc<ResolvedRoutine> = called.clone();
        let targets = out_targets(&frame.routine.code, statement, &called)?;
        // The callee must not commit work that an exception handler may have to roll back.
        let is_atomic = frame.is_atomic || !frame.blocks.is_empty();
        let ends = |step: &Step| matches!(step, Step::EndTransaction { .. } | Step::Call(_));
        if !is_atomic && self.compiled_routine(&called)?.code.steps.iter().any(ends) {
            self.materialize_loops(frame).await?;
        }
        let returned = self.call_procedure(called.clone(), values, is_atomic).await?;
        self.refresh_frame(frame);
        // Assign the output values to the variables passed for them.
        let Datum::Record(record) = returned else { return Ok(()) };
        let types: Vec<_> = record.fields.iter().map(|(kind, _)| Some(Type::new(*kind))).collect();
        let (mut values, mut layout) = (field_values(&record).into(), frame.catalog.clone());
        self.follow_row_types(frame)?;
        frame.update_values(&mut layout, &mut values, &types)?;
        for ((value, ty), target) in values.iter().zip(types.into_iter().flatten()).zip(&targets) {
            let runtime_type = RuntimeType { ty, fields: None };
            self.assign(frame, target, TypedValue { value: value.clone(), runtime_type }).await?;
        }
        Ok(())
    }

    /// Assigns an array element to the targets of FOREACH.
    async fn assign_element(
        &mut self,
        frame: &mut Frame,
        into: &RowTarget,
        value: Datum,
        ty: Type,
    ) -> Result<()> {
        match (into, RuntimeType::of(ty, &value, &frame.eval.text).fields, value) {
            (RowTarget::Row(slot), fields, value) => {
                let typed = TypedValue { value, runtime_type: RuntimeType { ty, fields } };
                self.assign(frame, &AssignTarget::Slot(*slot), typed).await
            }
            (RowTarget::List(targets), _, value) if targets.len() == 1 => {
                self.assign(
                    frame,
                    &targets[0],
                    TypedValue { value, runtime_type: RuntimeType { ty, fields: None } },
                )
                .await
            }
            (_, Some(columns), Datum::Record(record)) => {
                let row = record.fields.iter().map(|(_, value)| value.clone()).collect();
                self.assign_row(frame, into, &columns, Some(row)).await
            }
            (_, Some(columns), _) => self.assign_row(frame, into, &columns, None).await,
            (RowTarget::List(_), None, value) => {
                let columns: Arc<[Field]> = Arc::from([Field::new(String::new(), ty)]);
                self.assign_row(frame, into, &columns, Some(vec![value])).await
            }
        }
    }

    /// Executes RAISE.
    async fn raise(&mut self, frame: &mut Frame, raise: &Raise) -> Result<()> {
        if raise.is_reraise {
            return Err(reraise(&frame.errors));
        }
        let mut texts = Vec::new();
        for fragment in raise.fragments() {
            let TypedValue { value, runtime_type } = self.eval_fragment(frame, fragment).await?;
            texts.push(interrupt::catch(|| Ok(text_of(&value, runtime_type.ty, &frame.eval.text)))?);
        }
        let raised = raise.build_report(texts)?;
        if raise.level == RaiseLevel::Exception {
            return Err(raised);
        }
        let severity = match raise.level {
            RaiseLevel::Info => Severity::Info,
            RaiseLevel::Warning => Severity::Warning,
            RaiseLevel::Notice => Severity::Notice,
            // DEBUG and LOG messages are dropped: clients do not get them by default, and they do
            // not belong in the node's log.
            _ => return Ok(()),
        };
        if !self.wants_notice(severity) {
            return Ok(());
        }
        let (line, what) = frame.routine.code.lines[frame.pc];
        let raised = raised.context(format!("{} line {line} at {what}", frame.routine.context_name));
        // The notice stays queued until the outermost statement returns rows or ends.
        let fields = raised.fields();
        let texts = [&fields.detail, &fields.hint, &fields.context].into_iter().flatten();
        let bytes = size_of::<ErrorFields>() + fields.message.len() + texts.map(String::len).sum::<usize>();
        let queued_bytes = if self.routines.notices.is_empty() { 0 } else { self.routines.notice_bytes };
        if queued_bytes + bytes > MAX_NOTICE_BYTES {
            return Err(SqlError::new(SqlState::OUT_OF_MEMORY, "out of memory")
                .detail("The statement raised more notices than can be queued for the client."));
        }
        self.routines.notice_bytes = queued_bytes + bytes;
        self.routines.notices.push(severity, raised);
        Ok(())
    }
}

/// Maximum total size of the queued notices.
const MAX_NOTICE_BYTES: usize = 128 << 20;

/// Stack space guaranteed to each step. It is enough for anything except calling further routines.
const STACK_RED_ZONE: usize = cairn_sql_planner::plan::PLANNER_STACK_BYTES;
/// Size of a new stack segment.
const STACK_GROWTH: usize = 2 * STACK_RED_ZONE;

/// Polls a future that may run nested statements, and grows the stack if needed.
pub(super) async fn with_growing_stack<F: Future + ?Sized>(mut future: Pin<Box<F>>) -> F::Output {
    std::future::poll_fn(move |cx| {
        stacker::maybe_grow(STACK_RED_ZONE, STACK_GROWTH, || future.as_mut().poll(cx))
    })
    .await
}

/// Returns whether a fragment is a query or modifies rows, and so sets FOUND.
fn is_query(prepared: &PreparedFragment) -> bool {
    prepared
        .statement
        .as_ref()
        .is_some_and(|(_, compiled)| matches!(compiled.lock().planned, PlannedStatement::Query(_)))
}

/// Attaches a statement's text to an error: as the internal query if the error has a position,
/// otherwise as context.
pub(super) fn add_statement_context(mut error: SqlError, text: &str) -> SqlError {
    let text = crate::redact::quoted_statement(text, &mut error);
    if let Some(position) = error.fields_mut().position.take() {
        error.fields_mut().internal_query = Some((position, text.into_owned()));
        return error;
    }
    if error.fields().retryable {
        return error;
    }
    let own = format!("SQL statement \"{text}\"");
    let context = match &error.fields().context {
        Some(inner) => format!("{inner}\n{own}"),
        None => own,
    };
    error.context(context)
}

fn diagnostic(frame: &Frame, stacked: bool, item: Diagnostic) -> Result<TypedValue> {
    let text = |value: &str| TypedValue {
        value: Datum::text(value),
        runtime_type: RuntimeType { ty: Type::new(TypeKind::Text), fields: None },
    };
    if item == Diagnostic::RowCount {
        let runtime_type = RuntimeType { ty: Type::new(TypeKind::Int8), fields: None };
        return Ok(TypedValue { value: Datum::Int8(frame.row_count as i64), runtime_type });
    }
    if item == Diagnostic::RoutineOid {
        let runtime_type = RuntimeType { ty: Type::new(TypeKind::Oid), fields: None };
        let oid = frame.routine.desc.as_ref().map_or(0, |desc| desc.header.id);
        return Ok(TypedValue { value: Datum::Oid(oid), runtime_type });
    }
    if !stacked {
        let (line, what) = frame.routine.code.lines[frame.pc];
        return Ok(text(&format!("{} line {line} at {what}", frame.routine.context_name)));
    }
    let Some(error) = frame.errors.last() else {
        let message = "GET STACKED DIAGNOSTICS cannot be used outside an exception handler";
        return Err(SqlError::new(SqlState(*b"0Z002"), message));
    };
    let fields = error.fields();
    let value = match item {
        Diagnostic::State => return Ok(text(error.state().as_str())),
        Diagnostic::Message => return Ok(text(error.message())),
        Diagnostic::Context => &fields.context,
        Diagnostic::Column => &fields.column,
        Diagnostic::Constraint => &fields.constraint,
        Diagnostic::DataType => &fields.datatype,
        Diagnostic::Table => &fields.table,
        Diagnostic::Schema => &fields.schema,
        Diagnostic::Detail => &fields.detail,
        Diagnostic::Hint => &fields.hint,
        Diagnostic::RowCount | Diagnostic::RoutineOid => unreachable!("handled above"),
    };
    Ok(text(value.as_deref().unwrap_or("")))
}

/// Returns the variables that receive a procedure's output arguments.
fn out_targets(code: &RoutineCode, statement: usize, called: &ResolvedRoutine) -> Result<Vec<AssignTarget>> {
    let fragment = &code.fragments[statement];
    let mut targets = Vec::new();
    for (n, path) in call_targets(&fragment.text, called.routine())? {
        let Some(target) = path.and_then(|path| code.target(fragment.scope, &path)) else {
            let name = match called.routine().args[n].name.as_str() {
                "" => (n + 1).to_string(),
                name => format!("\"{name}\""),
            };
            let message = format!(
                "procedure parameter {name} is an output parameter but corresponding argument is not writable"
            );
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
        };
        if let AssignTarget::Slot(slot) = &target
            && code.slots[*slot].is_constant
        {
            let message = format!("variable \"{}\" is declared CONSTANT", code.slots[*slot].name);
            return Err(SqlError::new(SqlState(*b"22005"), message));
        }
        targets.push(target);
    }
    Ok(targets)
}

/// Returns the items that FOREACH iterates over: the elements, or with SLICE the subarrays of the
/// last `slice` dimensions.
fn slices(array: &Array, slice: usize) -> Result<Vec<Datum>> {
    if slice == 0 {
        return Ok(array.items.clone());
    }
    let shape = array.dimensions();
    let Some(outer) = shape.len().checked_sub(slice) else {
        let message = format!("slice dimension ({slice}) is out of the valid range 0..{}", shape.len());
        return Err(SqlError::new(SqlState::ARRAY_SUBSCRIPT, message));
    };
    let inner = &shape[outer..];
    let size: usize = inner.iter().map(|dimension| dimension.length as usize).product();
    let part = |items: &[Datum]| Datum::Array(Array::with_shape(array.element, items.to_vec(), inner).into());
    Ok(array.items.chunks(size).map(part).collect())
}

/// Returns whether a fragment that has run is an INSERT, UPDATE, DELETE or MERGE.
fn modifies_rows(prepared: &PreparedFragment) -> bool {
    use cairn_sql_parser::ast::Statement::{Delete, Insert, Merge, Update};
    matches!(prepared.statement, Some((Insert(_) | Update(_) | Delete(_) | Merge(_), _)))
}
