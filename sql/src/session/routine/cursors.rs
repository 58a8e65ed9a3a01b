//! Cursor variables: they hold the name of one of the session's cursors.

use std::sync::Arc;

use super::frame::Frame;
use super::rows::{Output, Rows};
use crate::ast::{self, Ident, Statement};
use crate::catalog::system::CursorEntry;
use crate::plan::variables::RowsTable;
use crate::plan::{OutputColumn, Planned};
use crate::plpgsql::{Destination, Movement, Source};
use crate::session::{Session, Work};
use crate::types::{Datum, Field};
use crate::{Result, SqlError, SqlState};

/// The name of a cursor that is opened for a variable bound to its query.
pub(super) fn bound_name(frame: &Frame, slot: usize) -> String {
    match frame.get(slot) {
        Datum::Text(name) => name.to_string(),
        _ => frame.routine.code.slots[slot].name.to_string(),
    }
}

impl Session {
    /// OPEN.
    pub(super) async fn open_variable(
        &mut self,
        frame: &mut Frame,
        slot: usize,
        source: &Source,
        scroll: Option<bool>,
    ) -> Result<()> {
        let name = match frame.get(slot) {
            Datum::Text(name) => name.to_string(),
            // One that is bound is called like its variable.
            _ if matches!(source, Source::Bound(..)) => bound_name(frame, slot),
            _ => {
                let mut effects = self.effects.lock();
                let numbers = effects.change_numbers();
                numbers.cursors += 1;
                format!("<unnamed portal {}>", numbers.cursors)
            }
        };
        if self.cursors.contains(&name) {
            let message = format!("cursor \"{name}\" already in use");
            return Err(SqlError::new(SqlState::DUPLICATE_CURSOR, message));
        }
        let (mut rows, _) = self.open_source(frame, source, true).await?;
        let is_complete = rows.running.is_none() && !rows.columns.is_empty();
        if is_complete {
            rows = Box::pin(self.scan_result(frame, rows)).await?;
        }
        // A cursor cannot restart a plan that reads buffered rows, so it must keep what it has read.
        let scroll = scroll.or((is_complete || !frame.tables.is_empty()).then_some(true));
        let Some(running) = rows.running else {
            return Err(SqlError::new(SqlState(*b"42P11"), "cannot open query as cursor"));
        };
        let Planned::Query(plan) = &running.compiled.planned else { unreachable!("it has rows") };
        let entry = CursorEntry {
            name: name.clone(),
            statement: String::new(),
            is_holdable: false,
            is_binary: false,
            is_scrollable: false,
            created: self.now(),
        };
        let plan = plan.clone();
        self.add_cursor(entry, &plan, running, scroll);
        frame.put(slot, Datum::text(name));
        Ok(())
    }

    /// Opens a scan over the result of a statement that has run to completion, such as INSERT with
    /// RETURNING, SHOW or EXPLAIN. A cursor can only read from a plan.
    async fn scan_result(&mut self, frame: &mut Frame, rows: Rows) -> Result<Rows> {
        let kinds = rows.columns.iter().map(|column| column.ty.kind).collect();
        let mut output = Box::new(Output::new(kinds, self.memory()));
        for row in rows.ready {
            if output.push(&row)? {
                self.put_away(&mut output)?;
            }
        }
        let buffer = Arc::new(self.finish_output(output)?);
        let column = |field: &Field| OutputColumn { name: field.name.clone(), ty: field.ty, source: (0, 0) };
        let table = RowsTable {
            name: "result".into(),
            number: usize::MAX,
            schema: rows.columns.iter().map(column).collect(),
        };
        let ready = self.prepare_scan(&table)?;
        let transition_tables = std::mem::replace(&mut frame.tables, vec![(table, buffer)]);
        let opened = self.open_as(frame, 0, &ready, Arc::new([]), true).await;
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

    /// A routine moves or closes a cursor. One that is older than the outermost statement stays so.
    pub(super) fn change_cursor(&mut self, name: &str) {
        let (number, kept) = (self.cursors.number_of(name), self.routines.kept.as_ref());
        if number.zip(kept).is_none_or(|(number, kept)| number <= kept.last_portal) {
            self.do_for_good();
        }
    }

    /// FETCH and MOVE.
    pub(super) async fn fetch_variable(
        &mut self,
        frame: &mut Frame,
        slot: usize,
        movement: &Movement,
        into: Option<&Destination>,
    ) -> Result<()> {
        use ast::Movement as M;
        let count = match movement {
            Movement::Absolute(n)
            | Movement::Relative(n)
            | Movement::Forward(Some(n))
            | Movement::Backward(Some(n)) => {
                let value = self.plain_value(frame, *n).await?;
                let message = "relative or absolute cursor position is null";
                value.as_i64().ok_or_else(|| SqlError::new(SqlState::NULL_NOT_ALLOWED, message))?
            }
            _ => 1,
        };
        let movement = match movement {
            Movement::Next | Movement::Forward(_) => M::Forward(Some(count)),
            Movement::Prior | Movement::Backward(_) => M::Forward(Some(-count)),
            Movement::First => M::Absolute(1),
            Movement::Last => M::Absolute(-1),
            Movement::Absolute(_) => M::Absolute(count),
            Movement::Relative(_) => M::Relative(count),
            Movement::ForwardAll => M::Forward(None),
            Movement::BackwardAll => M::BackwardAll,
        };
        let cursor = Ident { name: self.cursor_name(frame, slot)?, position: 0 };
        self.change_cursor(&cursor.name);
        let fetch = ast::Fetch { cursor, movement, skip: into.is_none() };
        let work = Work {
            is_simple: false,
            statement: Arc::new(Statement::Fetch(fetch.clone())),
            text: "".into(),
            compiled: None,
            params: Arc::new([]),
            formats: Arc::new([]),
        };
        let mut sink = super::statement::Collected::default();
        let moved = self.fetch(&fetch, &work, true, &mut sink).await?;
        frame.row_count = moved;
        if let Some(into) = into {
            let columns = sink.columns.unwrap_or_else(|| Arc::new([]));
            let row = sink.rows.into_iter().next();
            self.assign_row(frame, into, &columns, row).await?;
        }
        frame.set_found(moved > 0);
        Ok(())
    }

    /// CLOSE.
    pub(super) fn close_variable(&mut self, frame: &Frame, slot: usize) -> Result<()> {
        let name = self.cursor_name(frame, slot)?;
        self.change_cursor(&name);
        self.cursors.close(Some(&name))
    }
}
