//! Running a routine's steps.

use std::pin::Pin;
use std::sync::Arc;

use super::call::check_fields;
use super::cursors::bound_name;
use super::frame::{Block, Frame, Pause, Shape};
use super::rows::{Output, Rows};
use super::value::Typed;
use super::{INVALID_END, NO_DATA_FOUND, TOO_MANY_ROWS};
use crate::ast::Statement;
use crate::catalog::routine::CalledRoutine;
use crate::error::Fields;
use crate::expr::Called;
use crate::interrupt;
use crate::plan::{Planned, Utility, with_stack};
use crate::plpgsql::{
    Code, Destination, Diagnostic, Level, Loop, Raise, Source, Step, Target, call_targets, case_not_found,
    no_return, nothing_to_go_over, raised_again,
};
use crate::session::{Session, Severity};
use crate::types::{Array, Datum, Field, Repr, Type, TypeKind, text_of};
use crate::{Result, SqlError, SqlState};

impl Session {
    /// Runs a call to its end.
    pub(super) async fn run_frame(&mut self, frame: &mut Frame) -> Result<()> {
        loop {
            if frame.generation != self.settings.generation() {
                self.refresh(frame);
            }
            let stopped = match frame.run() {
                Ok(Pause::Done) => return Ok(()),
                Ok(Pause::Turn) => {
                    self.node.db().store().env().runtime.yield_now().await;
                    match self.cancel.is_canceled() {
                        true => Err(cairn_txn::TxnError::Canceled.into()),
                        false => Ok(false),
                    }
                }
                Ok(Pause::Wait) => with_room(Box::pin(self.take_step(frame))).await,
                Err(error) => Err(error),
            };
            match stopped {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(error) => Box::pin(self.handle(frame, error)).await?,
            }
        }
    }

    /// Goes on with the handler of an error, or fails with it.
    async fn handle(&mut self, frame: &mut Frame, error: SqlError) -> Result<()> {
        let error = frame.routine.code.placed(error, &frame.routine.shown, frame.at);
        // A conflict is for the whole statement around to begin again, and a session that must end does not go on.
        let may_go_on = !error.fields().retryable && error.state() != SqlState::ADMIN_SHUTDOWN;
        while let Some(block) = frame.blocks.pop().filter(|_| may_go_on) {
            let handlers = &frame.routine.code.handlers[block.handlers];
            let found =
                handlers.all.iter().find(|(conditions, _)| conditions.iter().any(|c| c.takes(error.state())));
            let Some((_, at)) = found else { continue };
            let (at, state, message) = (*at, handlers.state, handlers.message);
            self.drop_effects().await;
            self.go_back_to(block.savepoint).await?;
            self.forget_marks(block.savepoint);
            self.refresh(frame);
            if error.state() == SqlState::QUERY_CANCELED {
                interrupt::postpone_cancel();
            }
            frame.put(state, Datum::text(error.state().as_str()));
            frame.put(message, Datum::text(error.message()));
            frame.errors.push(error);
            frame.at = at;
            return Ok(());
        }
        Err(error)
    }

    /// Takes the step at hand, which may wait; true: the call is over.
    async fn take_step(&mut self, frame: &mut Frame) -> Result<bool> {
        let routine = frame.routine.clone();
        let code = &routine.code;
        match &code.steps[frame.at] {
            Step::Assign(target, value) => {
                let typed = self.value(frame, *value).await?;
                self.assign(frame, target, typed).await?;
            }
            Step::Initialize(slot, value) => match value {
                Some(value) => {
                    let typed = self.value(frame, *value).await?;
                    self.assign(frame, &Target::Slot(*slot), typed).await?;
                }
                None => {
                    if code.slots[*slot].is_record {
                        frame.shapes[*slot] = None;
                    }
                    frame.put(*slot, Datum::Null);
                }
            },
            Step::Unless(condition, otherwise) => {
                let value = self.plain_value(frame, *condition).await?;
                if !matches!(value, Datum::Bool(true)) {
                    frame.at = *otherwise;
                    return Ok(false);
                }
            }
            Step::Count { number, slot, from, to, by, reverse, end } => {
                let (from, to) = (self.plain_value(frame, *from).await?, self.plain_value(frame, *to).await?);
                let by = match by {
                    Some(by) => self.plain_value(frame, *by).await?,
                    None => Datum::Int4(1),
                };
                let (counting, first) = Loop::count([from, to, by], *reverse)?;
                frame.loops[*number] = counting;
                match first {
                    Some(first) => frame.put(*slot, Datum::Int4(first as i32)),
                    None => {
                        frame.at = *end;
                        return Ok(false);
                    }
                }
            }
            Step::Each { number, array, slice } => {
                let typed = self.value(frame, *array).await?;
                let items = match typed.value {
                    Datum::Array(array) => slices(&array, *slice)?,
                    Datum::Null => return Err(nothing_to_go_over()),
                    _ => {
                        let shown = self.derived().text.type_name(typed.shape.ty);
                        let message = format!("FOREACH expression must yield an array, not type {shown}");
                        return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message));
                    }
                };
                let whole = typed.shape.ty;
                let element = match whole.kind.element().filter(|_| *slice == 0) {
                    Some(element) => Type::new(element),
                    None => whole,
                };
                frame.loops[*number] = Loop::over(items, element);
            }
            Step::EachOn { number, into, end } => {
                let items = &mut frame.loops[*number].items;
                let next = items.as_mut().and_then(|(items, ty)| Some((items.next()?, *ty)));
                let Some((value, ty)) = next else {
                    frame.at = *end;
                    return Ok(false);
                };
                frame.loops[*number].has_run = true;
                self.assign_element(frame, into, value, ty).await?;
            }
            Step::Rows { number, source } => {
                let (mut rows, _) = self.open_source(frame, source, false).await?;
                if let Source::Bound(slot, _) = source {
                    let name = bound_name(frame, *slot);
                    frame.put(*slot, Datum::text(name.as_str()));
                    rows.cursor = Some(name);
                }
                frame.rows[*number] = Some(Box::new(rows));
                frame.loops[*number] = Loop::default();
            }
            Step::RowsOn { number, into, end } => {
                let mut rows = frame.rows[*number].take().expect("it was opened");
                let mut row = self.next_row(&mut rows).await;
                let columns = rows.columns.clone();
                if let (Some(name), Ok(row)) = (&rows.cursor, &mut row) {
                    let plan = rows.running.as_ref().and_then(|running| running.compiled.planned.query());
                    // Behind its columns a row of a cursor has where it stands.
                    let keys = row.as_mut().map(|row| row.split_off(columns.len().min(row.len())));
                    self.cursors.stand(name, plan.cloned().zip(keys));
                }
                frame.rows[*number] = Some(rows);
                let Some(row) = row? else {
                    if !frame.loops[*number].has_run {
                        self.assign_row(frame, into, &columns, None).await?;
                    }
                    frame.at = *end;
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
                let is_fine = code.is_sql
                    || routine.is_set
                    || !routine.outputs.is_empty()
                    || routine.result.kind == TypeKind::Void
                    || routine.desc.is_none();
                if !is_fine {
                    let what = if routine.is_trigger { "trigger procedure" } else { "function" };
                    return Err(no_return(what));
                }
                self.return_outputs(frame)?;
                return Ok(true);
            }
            Step::ReturnNext(value) => {
                let row = match value {
                    None => routine.outputs.iter().map(|slot| frame.get(*slot).clone()).collect(),
                    Some(value) => {
                        let typed = self.value(frame, *value).await?;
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
                let (mut rows, count) = self.run_fragment(frame, *statement).await?;
                match into {
                    Some((into, strict)) => self.take_row(frame, rows, into, *strict, true).await?,
                    None if rows.columns.is_empty() || code.is_sql => {
                        while self.next_row(&mut rows).await?.is_some() {}
                        frame.row_count = count;
                        if is_query(frame, *statement) {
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
                let (mut rows, _) = self.run_fragment(frame, *statement).await?;
                let mut count = 0;
                while self.next_row(&mut rows).await?.is_some() {
                    count += 1;
                }
                frame.row_count = count;
                frame.set_found(count > 0);
            }
            Step::Execute(command, using, into) => {
                let source = Source::Dynamic(*command, using.clone());
                let (mut rows, count) = self.open_source(frame, &source, false).await?;
                match into {
                    Some((into, strict)) => self.take_row(frame, rows, into, *strict, false).await?,
                    None => {
                        let mut read = 0;
                        while self.next_row(&mut rows).await?.is_some() {
                            read += 1;
                        }
                        frame.row_count = count.max(read);
                    }
                }
            }
            Step::Call(statement) => self.call_inside(frame, *statement).await?,
            Step::EndTransaction { commit, chain } => {
                if frame.is_atomic || !frame.blocks.is_empty() {
                    let message = match frame.blocks.is_empty() {
                        true => "invalid transaction termination",
                        false if *commit => "cannot commit while a subtransaction is active",
                        false => "cannot roll back while a subtransaction is active",
                    };
                    return Err(SqlError::new(INVALID_END, message));
                }
                self.hold_rows(frame).await?;
                self.end_inside(*commit, *chain).await?;
                self.refresh(frame);
            }
            Step::Raise(raise) => self.raise(frame, raise).await?,
            Step::Assert(..) if self.settings.is_off("plpgsql.check_asserts") => {}
            Step::Assert(condition, message) => {
                let value = self.plain_value(frame, *condition).await?;
                if !matches!(value, Datum::Bool(true)) {
                    let message = match message {
                        Some(message) => self.plain_value(frame, *message).await?,
                        None => Datum::Null,
                    };
                    let message = message.as_str().unwrap_or("assertion failed").to_owned();
                    return Err(SqlError::new(SqlState(*b"P0004"), message));
                }
            }
            Step::Enter(handlers) => {
                self.give_up_points(None);
                // The block takes back what it announces itself.
                let announced = std::mem::take(&mut self.effects.lock().announced);
                self.note_announced(announced)?;
                let savepoint = self.mark("");
                frame.blocks.push(Block { handlers: *handlers, savepoint });
            }
            Step::Leave { blocks, handled } => {
                for _ in 0..*blocks {
                    let block = frame.blocks.pop().expect("it was entered");
                    self.forget_marks(block.savepoint);
                }
                let left = frame.errors.len().saturating_sub(*handled);
                frame.errors.truncate(left);
            }
            Step::Handled => {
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
                self.result_of(frame, *statement).await?;
                return Ok(true);
            }
            Step::Jump(_) | Step::CountOn { .. } | Step::LoopEnd { .. } => {
                unreachable!("these do not wait")
            }
        }
        frame.at += 1;
        Ok(false)
    }

    async fn run_fragment(&mut self, frame: &mut Frame, fragment: usize) -> Result<(Rows, u64)> {
        let ready = self.prepare_fragment(frame, fragment).await?;
        let routine = frame.routine.clone();
        let Some(program) = &ready.program else {
            let params = frame.eval.params.clone();
            let scope = routine.code.fragments[fragment].scope;
            let opened = self.open_rows(frame, scope, &ready, params).await;
            if routine.code.is_sql {
                return opened;
            }
            let text = &routine.code.fragments[fragment].text;
            let (rows, count) = opened.map_err(|error| in_statement(error, text))?;
            return Ok((Rows { told: Some(text.clone()), ..rows }, count));
        };
        // A statement of a function in SQL whose value nobody wants, or everybody.
        let ty = program.ty();
        let value = self.plain_value(frame, fragment).await?;
        let columns = [Field::new(String::new(), ty)].into();
        Ok((Rows { columns, ready: [vec![value]].into(), ..Rows::none() }, 1))
    }

    /// Opens what rows come from.
    pub(super) async fn open_source(
        &mut self,
        frame: &mut Frame,
        source: &Source,
        is_cursor: bool,
    ) -> Result<(Rows, u64)> {
        match source {
            Source::Query(query) => self.open_query(frame, *query, is_cursor).await,
            Source::Bound(slot, args) => {
                for (param, value) in args {
                    let typed = self.value(frame, *value).await?;
                    self.assign(frame, &Target::Slot(*param), typed).await?;
                }
                let routine = frame.routine.clone();
                let bound = routine.code.cursors.iter().find(|(other, _)| other == slot);
                self.open_query(frame, bound.expect("it is bound").1.query, is_cursor).await
            }
            Source::Dynamic(command, using) => {
                let text = self.plain_value(frame, *command).await?;
                let Datum::Text(text) = text else {
                    let message = "query string argument of EXECUTE is null";
                    return Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, message));
                };
                let (mut params, mut types) = (Vec::new(), Vec::new());
                for value in using {
                    let typed = self.value(frame, *value).await?;
                    types.push(Some(typed.shape.ty));
                    params.push(typed.value);
                }
                let params: Arc<[Datum]> = params.into();
                let statements = with_stack(|| crate::parse::parse(&text));
                let mut statements = statements.map_err(|error| in_statement(error, &text))?;
                let last = statements.pop();
                for parsed in statements {
                    let ready = self.prepare_dynamic(parsed.statement, &types)?;
                    let opened = self.open_as(frame, 0, &ready, params.clone(), false).await;
                    let (mut rows, _) = opened.map_err(|error| in_statement(error, &text))?;
                    while self.next_row(&mut rows).await?.is_some() {}
                }
                let Some(mut last) = last else { return Ok((Rows::none(), 0)) };
                if let (true, Statement::Query(query)) = (is_cursor, &mut last.statement) {
                    query.is_cursor = true;
                }
                let ready = self.prepare_dynamic(last.statement, &types);
                let ready = ready.map_err(|error| in_statement(error, &text))?;
                let opened = self.open_as(frame, 0, &ready, params, is_cursor).await;
                opened.map_err(|error| in_statement(error, &text))
            }
        }
    }

    async fn open_query(&mut self, frame: &mut Frame, query: usize, is_cursor: bool) -> Result<(Rows, u64)> {
        let ready = self.prepare_fragment(frame, query).await?;
        if ready.program.is_some() {
            return self.run_fragment(frame, query).await;
        }
        let params = frame.eval.params.clone();
        let routine = frame.routine.clone();
        let fragment = &routine.code.fragments[query];
        let opened = self.open_as(frame, fragment.scope, &ready, params, is_cursor).await;
        opened.map_err(|error| in_statement(error, &fragment.text))
    }

    /// INTO.
    async fn take_row(
        &mut self,
        frame: &mut Frame,
        mut rows: Rows,
        into: &Destination,
        strict: bool,
        tells: bool,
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
        if tells {
            frame.set_found(found);
        }
        Ok(())
    }

    /// RETURN with a value.
    async fn return_value(&mut self, frame: &mut Frame, value: usize) -> Result<()> {
        let typed = self.value(frame, value).await?;
        if frame.routine.returns_row() {
            frame.returned_as = Some(typed.shape);
            frame.returned = typed.value;
            return Ok(());
        }
        let to = frame.routine.result;
        frame.returned = self.converted(typed.shape.ty, to, None, typed.value).await?;
        Ok(())
    }

    /// What the arguments that come out make.
    fn return_outputs(&mut self, frame: &mut Frame) -> Result<()> {
        let routine = frame.routine.clone();
        frame.returned = match routine.outputs.as_slice() {
            [] if routine.result.kind == TypeKind::Void && !routine.code.is_sql => Datum::text(""),
            [] => Datum::Null,
            [one] if !routine.returns_row() => frame.get(*one).clone(),
            outputs => {
                let field = |slot: &usize| (routine.code.slots[*slot].ty.kind, frame.get(*slot).clone());
                Datum::record(outputs.iter().map(field).collect()).checked_nesting()?
            }
        };
        Ok(())
    }

    /// The columns of a row that RETURN NEXT has as one value.
    async fn returned_row(&mut self, frame: &mut Frame, typed: Typed) -> Result<Vec<Datum>> {
        let columns = frame.routine.columns.clone();
        if !frame.routine.returns_row() {
            let value = self.converted(typed.shape.ty, columns[0].ty, None, typed.value).await?;
            return Ok(vec![value]);
        }
        let row: Vec<Datum> = match &typed.value {
            Datum::Record(record) => record.fields.iter().map(|(_, value)| value.clone()).collect(),
            _ => return Ok(vec![Datum::Null; columns.len()]),
        };
        let given = typed.shape.fields.unwrap_or_else(|| columns.clone());
        self.check_structure(&columns, &given, "wrong record type supplied in RETURN NEXT")?;
        self.convert_row(&columns, &given, row).await
    }

    pub(super) async fn convert_row(
        &mut self,
        to: &[Field],
        given: &[Field],
        mut row: Vec<Datum>,
    ) -> Result<Vec<Datum>> {
        for ((value, to), from) in row.iter_mut().zip(to).zip(given) {
            if to.ty != from.ty {
                *value = self.converted(from.ty, to.ty, None, std::mem::replace(value, Datum::Null)).await?;
            }
        }
        Ok(row)
    }

    /// Fails where rows have other columns than the result.
    pub(super) fn check_structure(
        &mut self,
        wanted: &[Field],
        given: &[Field],
        message: &'static str,
    ) -> Result<()> {
        let text = self.derived().text.clone();
        let refused =
            |detail: String| Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).detail(detail));
        if !wanted.is_empty() && wanted.len() != given.len() {
            let (given, wanted) = (given.len(), wanted.len());
            return refused(format!(
                "Number of returned columns ({given}) does not match expected column count ({wanted})."
            ));
        }
        for (n, (wanted, given)) in wanted.iter().zip(given).enumerate() {
            let same = wanted.ty.kind == given.ty.kind;
            let is_row = wanted.ty.kind.repr() == Repr::Record && given.ty.kind.repr() == Repr::Record;
            if !same && !is_row {
                return refused(format!(
                    "Returned type {} does not match expected type {} in column {}.",
                    text.type_name(given.ty),
                    text.type_name(wanted.ty),
                    n + 1
                ));
            }
        }
        Ok(())
    }

    pub(super) fn add_row(&mut self, frame: &mut Frame, row: &[Datum]) -> Result<()> {
        let memory = || self.memory();
        let output =
            frame.output.get_or_insert_with(|| Box::new(Output::new(frame.routine.kinds(), memory())));
        if output.push(row)? {
            let mut output = frame.output.take().expect("just used");
            self.put_away(&mut output)?;
            frame.output = Some(output);
        }
        Ok(())
    }

    /// The last statement of a function in SQL.
    async fn result_of(&mut self, frame: &mut Frame, statement: usize) -> Result<()> {
        let routine = frame.routine.clone();
        let (mut rows, _) = self.run_fragment(frame, statement).await?;
        let (given, wanted) = (rows.columns.clone(), routine.columns.clone());
        // A row that comes as one value is taken as it is.
        let is_whole = routine.returns_row() && given.len() == 1 && given[0].ty.kind.repr() == Repr::Record;
        if !is_whole && !wanted.is_empty() && given.len() != wanted.len() {
            // A table that it reads has other columns than when it was made.
            let result = self.derived().text.type_name(routine.result);
            let message = format!("return type mismatch in function declared to return {result}");
            let detail = match given.len() < wanted.len() {
                true => "Final statement returns too few columns.",
                false => "Final statement returns too many columns.",
            };
            return Err(SqlError::new(SqlState(*b"42P13"), message).detail(detail));
        }
        let mut first = true;
        while let Some(row) = self.next_row(&mut rows).await? {
            let whole = if is_whole { row[0].clone() } else { Datum::Null };
            let is_missing = is_whole && whole.is_null();
            let row = match (is_whole, &whole) {
                (true, Datum::Record(record)) => {
                    if !wanted.is_empty() {
                        check_fields(&wanted, record)?;
                    }
                    record.fields.iter().map(|(_, value)| value.clone()).collect()
                }
                (true, _) => vec![Datum::Null; wanted.len()],
                _ => self.convert_row(&wanted, &given, row).await?,
            };
            if routine.is_set {
                self.add_row(frame, &row)?;
                continue;
            }
            if first {
                frame.returned = match routine.returns_row() {
                    true if is_missing => Datum::Null,
                    // Nothing but the value itself says what it consists of.
                    true if is_whole && wanted.is_empty() => whole,
                    true => {
                        let kinds = if wanted.is_empty() { &given } else { &wanted };
                        Datum::record(kinds.iter().map(|field| field.ty.kind).zip(row).collect())
                            .checked_nesting()?
                    }
                    false => row.into_iter().next().unwrap_or(Datum::Null),
                };
            }
            first = false;
            if !routine.is_frozen {
                continue;
            }
            break;
        }
        Ok(())
    }

    /// CALL within a procedure.
    async fn call_inside(&mut self, frame: &mut Frame, statement: usize) -> Result<()> {
        let ready = self.prepare_fragment(frame, statement).await?;
        let (_, compiled) = ready.statement.as_ref().expect("it is a statement");
        let compiled = compiled.lock().clone();
        let Planned::Utility(utility) = &compiled.planned else { unreachable!("CALL is one") };
        let Utility::Call { called, args, .. } = &**utility else { unreachable!("CALL is one") };
        let values = self.procedure_arguments(&mut frame.eval, args).await?;
        let called: Arc<Called> = called.clone();
        let targets = out_targets(&frame.routine.code, statement, &called)?;
        // What a handler may have to take back must not be committed.
        let is_atomic = frame.is_atomic || !frame.blocks.is_empty();
        let ends = |step: &Step| matches!(step, Step::EndTransaction { .. } | Step::Call(_));
        if !is_atomic && self.routine(&called)?.code.steps.iter().any(ends) {
            self.hold_rows(frame).await?;
        }
        let returned = self.call_procedure(called.clone(), values, is_atomic).await?;
        self.refresh(frame);
        // What comes out goes to the variables that stand in its place.
        let Datum::Record(record) = returned else { return Ok(()) };
        for ((kind, value), target) in record.fields.iter().zip(&targets) {
            let shape = Shape { ty: Type::new(*kind), fields: None };
            self.assign(frame, target, Typed { value: value.clone(), shape }).await?;
        }
        Ok(())
    }

    /// Gives an element of an array to the variables of FOREACH.
    async fn assign_element(
        &mut self,
        frame: &mut Frame,
        into: &Destination,
        value: Datum,
        ty: Type,
    ) -> Result<()> {
        let fields: Option<Arc<[Field]>> = self.derived().text.fields(ty.kind).map(Arc::from);
        match (into, fields, value) {
            (Destination::List(targets), _, value) if targets.len() == 1 => {
                self.assign(frame, &targets[0], Typed { value, shape: Shape { ty, fields: None } }).await
            }
            (_, Some(columns), Datum::Record(record)) => {
                let row = record.fields.iter().map(|(_, value)| value.clone()).collect();
                self.assign_row(frame, into, &columns, Some(row)).await
            }
            (_, Some(columns), _) => self.assign_row(frame, into, &columns, None).await,
            (Destination::Row(_), None, _) => {
                let message = "cannot assign non-composite value to a record variable";
                Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message))
            }
            (Destination::List(_), None, value) => {
                let columns: Arc<[Field]> = Arc::from([Field::new(String::new(), ty)]);
                self.assign_row(frame, into, &columns, Some(vec![value])).await
            }
        }
    }

    /// RAISE.
    async fn raise(&mut self, frame: &mut Frame, raise: &Raise) -> Result<()> {
        if raise.is_again {
            return Err(raised_again(&frame.errors));
        }
        let mut texts = Vec::new();
        for fragment in raise.fragments() {
            let Typed { value, shape } = self.value(frame, fragment).await?;
            texts.push(interrupt::catch(|| Ok(text_of(&value, shape.ty, &frame.eval.text)))?);
        }
        let raised = raise.raised(texts)?;
        if raise.level == Level::Exception {
            return Err(raised);
        }
        let severity = match raise.level {
            Level::Info => Severity::Info,
            Level::Warning => Severity::Warning,
            Level::Notice => Severity::Notice,
            // Clients are not told of them by default, and the node's log is no place for them.
            _ => return Ok(()),
        };
        if !self.wants(severity) {
            return Ok(());
        }
        let (line, what) = frame.routine.code.lines[frame.at];
        let raised = raised.context(format!("{} line {line} at {what}", frame.routine.shown));
        // The notice stays queued until the outermost statement returns rows or ends.
        let fields = raised.fields();
        let texts = [&fields.detail, &fields.hint, &fields.context].into_iter().flatten();
        let bytes = size_of::<Fields>() + fields.message.len() + texts.map(String::len).sum::<usize>();
        let waiting = if self.routines.notices.is_empty() { 0 } else { self.routines.bytes_of_notices };
        if waiting + bytes > MOST_BYTES_OF_NOTICES {
            return Err(SqlError::new(SqlState::OUT_OF_MEMORY, "out of memory")
                .detail("The statement has raised more notices than are kept until it is through."));
        }
        self.routines.bytes_of_notices = waiting + bytes;
        self.routines.notices.push(severity, raised);
        Ok(())
    }
}

/// Bytes of notices that wait for the client at most.
const MOST_BYTES_OF_NOTICES: usize = 128 << 20;

/// Stack that there is at least where a step is taken, for all that does not call further routines.
const ROOM: usize = crate::plan::STACK;
/// How much is added where less is left.
const MORE: usize = 2 * ROOM;

/// Waits for what may have statements inside of others, each level of which takes some of the stack.
async fn with_room<F: Future>(mut future: Pin<Box<F>>) -> F::Output {
    std::future::poll_fn(move |cx| stacker::maybe_grow(ROOM, MORE, || future.as_mut().poll(cx))).await
}

/// Whether a fragment changes rows or returns some, so that FOUND tells of it.
fn is_query(frame: &Frame, fragment: usize) -> bool {
    let ready = frame.ready(fragment).and_then(|ready| ready.statement.as_ref());
    ready.is_some_and(|(_, compiled)| matches!(compiled.lock().planned, Planned::Query(_)))
}

/// An error of a statement says so, unless it points into its text.
pub(super) fn in_statement(mut error: SqlError, text: &str) -> SqlError {
    if let Some(position) = error.fields_mut().position.take() {
        error.fields_mut().inner = Some((position, text.to_owned()));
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

fn diagnostic(frame: &Frame, stacked: bool, item: Diagnostic) -> Result<Typed> {
    let text = |value: &str| Typed {
        value: Datum::text(value),
        shape: Shape { ty: Type::new(TypeKind::Text), fields: None },
    };
    if item == Diagnostic::RowCount {
        let shape = Shape { ty: Type::new(TypeKind::Int8), fields: None };
        return Ok(Typed { value: Datum::Int8(frame.row_count as i64), shape });
    }
    if !stacked {
        let (line, what) = frame.routine.code.lines[frame.at];
        return Ok(text(&format!("{} line {line} at {what}", frame.routine.shown)));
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
        Diagnostic::RowCount => unreachable!("told above"),
    };
    Ok(text(value.as_deref().unwrap_or("")))
}

/// The variables that take what comes out of a procedure.
fn out_targets(code: &Code, statement: usize, called: &Called) -> Result<Vec<Target>> {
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
        if let Target::Slot(slot) = &target
            && code.slots[*slot].is_constant
        {
            let message = format!("variable \"{}\" is declared CONSTANT", code.slots[*slot].name);
            return Err(SqlError::new(SqlState(*b"22005"), message));
        }
        targets.push(target);
    }
    Ok(targets)
}

/// What FOREACH goes over: elements, or arrays of so many of the last dimensions.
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
    let part = |items: &[Datum]| Datum::Array(Array::shaped(array.element, items.to_vec(), inner).into());
    Ok(array.items.chunks(size).map(part).collect())
}
