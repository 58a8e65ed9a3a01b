//! PL/pgSQL cursor variables: OPEN, FETCH, MOVE and CLOSE. A cursor variable holds the name of one
//! of the session's cursors.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::system::CursorEntry;
use cairn_sql_parser::ast::{self, Ident};
use cairn_sql_planner::plan::variables::TransitionTableRef;
use cairn_sql_planner::plan::{OutputColumn, PlannedStatement};
use cairn_sql_planner::plpgsql::{FetchDirection, QuerySource, RowTarget};
use cairn_sql_types::{Datum, Field};

use super::frame::Frame;
use super::rows::{NestedRows, ResultBuffer};
use crate::session::Session;
use crate::session::commands::cursor::{add_cursor, fetch_rows};
use crate::{Result, SqlError, SqlState};

/// Returns the cursor name for a bound cursor variable: its value, or else the variable's own name.
pub(super) fn bound_name(frame: &Frame, slot: usize) -> String {
    match frame.get(slot) {
        Datum::Text(name) => name.to_string(),
        _ => frame.routine.code.slots[slot].name.to_string(),
    }
}

impl Session {
    /// Executes OPEN.
    pub(super) async fn open_variable(
        &mut self,
        frame: &mut Frame,
        slot: usize,
        source: &QuerySource,
        scroll: Option<bool>,
    ) -> Result<()> {
        let name = match frame.get(slot) {
            Datum::Text(name) => name.to_string(),
            // A bound cursor is named after its variable.
            _ if matches!(source, QuerySource::Bound(..)) => bound_name(frame, slot),
            _ => {
                let mut effects = self.effects.lock();
                let counters = effects.counters_mut();
                counters.cursors += 1;
                format!("<unnamed portal {}>", counters.cursors)
            }
        };
        if self.cursors.contains(&name) {
            let message = format!("cursor \"{name}\" already in use");
            return Err(SqlError::new(SqlState::DUPLICATE_CURSOR, message));
        }
        let (mut rows, _) = self.open_source(frame, source, true).await?;
        let is_complete = rows.running.is_none() && !rows.columns.is_empty();
        if is_complete {
            rows = self.scan_result(frame, rows).await?;
        }
        // A cursor cannot restart a plan that reads buffered rows, so it must keep what it has
        // read.
        let scroll = scroll.or((is_complete || !frame.tables.is_empty()).then_some(true));
        let Some(running) = rows.running else {
            return Err(SqlError::new(SqlState(*b"42P11"), "cannot open query as cursor"));
        };
        let PlannedStatement::Query(plan) = &running.compiled.planned else {
            unreachable!("a running statement is a query")
        };
        let entry = CursorEntry {
            name: name.clone(),
            statement: String::new(),
            is_holdable: false,
            is_binary: false,
            is_scrollable: false,
            created: self.now(),
        };
        let plan = plan.clone();
        add_cursor(self, entry, &plan, running, scroll);
        frame.put(slot, Datum::text(name));
        Ok(())
    }

    /// Opens a scan over the result of a statement that has run to completion, such as INSERT with
    /// RETURNING, SHOW or EXPLAIN. A cursor can only read from a plan.
    #[boxed]
    async fn scan_result(&mut self, frame: &mut Frame, rows: NestedRows) -> Result<NestedRows> {
        let kinds = rows.columns.iter().map(|column| column.ty.kind).collect();
        let mut output = Box::new(ResultBuffer::new(kinds, self.memory()));
        for row in rows.ready {
            if output.push(&row)? {
                self.flush_result_batch(&mut output)?;
            }
        }
        let buffer = Arc::new(self.finish_output(output)?);
        let column = |field: &Field| OutputColumn { name: field.name.clone(), ty: field.ty, source: (0, 0) };
        let table = TransitionTableRef {
            name: "result".into(),
            number: usize::MAX,
            schema: rows.columns.iter().map(column).collect(),
        };
        let ready = self.prepare_scan(&table)?;
        let transition_tables = std::mem::replace(&mut frame.tables, vec![(table, buffer)]);
        let opened = self.open_statement(frame, 0, &ready, Arc::new([]), true).await;
        frame.tables = transition_tables;
        Ok(opened?.0)
    }

    fn cursor_name(&self, frame: &Frame, slot: usize) -> Result<String> {
        match frame.get(slot) {
            Datum::Text(name) => Ok(name.to_string()),
            _ => {
                let message = format!("cursor variable \"{}\" is null", frame.routine.code.slots[slot].name);
                Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, message))
            }
        }
    }

    /// Records that a routine moves or closes a cursor. If the cursor is older than the outermost
    /// statement, this cannot be undone and disables retries.
    pub(super) fn record_cursor_change(&mut self, name: &str) -> Result<()> {
        let (number, start_state) = (self.cursors.number_of(name), self.routines.statement_start.as_ref());
        if number.zip(start_state).is_none_or(|(number, start_state)| number <= start_state.last_portal) {
            self.mark_unrepeatable()?;
        }
        Ok(())
    }

    /// Executes FETCH or MOVE.
    pub(super) async fn fetch_variable(
        &mut self,
        frame: &mut Frame,
        slot: usize,
        direction: &FetchDirection,
        into: Option<&RowTarget>,
    ) -> Result<()> {
        use ast::CursorDirection as M;
        let count = match direction {
            FetchDirection::Absolute(n)
            | FetchDirection::Relative(n)
            | FetchDirection::Forward(Some(n))
            | FetchDirection::Backward(Some(n)) => {
                let value = self.eval_fragment_datum(frame, *n).await?;
                let message = "relative or absolute cursor position is null";
                value.as_i64().ok_or_else(|| SqlError::new(SqlState::NULL_NOT_ALLOWED, message))?
            }
            _ => 1,
        };
        let direction = match direction {
            FetchDirection::Next | FetchDirection::Forward(_) => M::Forward(Some(count)),
            FetchDirection::Prior | FetchDirection::Backward(_) => M::Forward(Some(-count)),
            FetchDirection::First => M::Absolute(1),
            FetchDirection::Last => M::Absolute(-1),
            FetchDirection::Absolute(_) => M::Absolute(count),
            FetchDirection::Relative(_) => M::Relative(count),
            FetchDirection::ForwardAll => M::Forward(None),
            FetchDirection::BackwardAll => M::BackwardAll,
        };
        let cursor = Ident { name: self.cursor_name(frame, slot)?, position: 0 };
        self.record_cursor_change(&cursor.name)?;
        let fetch = ast::Fetch { cursor, direction, is_move: into.is_none() };
        let mut sink = super::statement::CollectingSink::default();
        let moved = fetch_rows(self, &fetch, &[], true, &mut sink).await?;
        frame.row_count = moved;
        if let Some(into) = into {
            let columns = sink.columns.unwrap_or_else(|| Arc::new([]));
            let row = sink.rows.into_iter().next();
            self.assign_row(frame, into, &columns, row).await?;
        }
        frame.set_found(moved > 0);
        Ok(())
    }

    /// Executes CLOSE.
    pub(super) fn close_variable(&mut self, frame: &Frame, slot: usize) -> Result<()> {
        let name = self.cursor_name(frame, slot)?;
        self.record_cursor_change(&name)?;
        self.cursors.close(Some(&name))
    }
}
