//! SQL cursors: DECLARE, FETCH, MOVE and CLOSE.
//!
//! Rows are numbered from 1. A cursor's position is a row number, 0 before the first row, or the
//! row count plus 1 after the last.
//!
//! By default a cursor keeps only the last batch that it read. Moving back beyond that batch runs
//! the plan again from the start, with the same read view, and keeps all rows from then on. A
//! SCROLL cursor keeps all rows from the start. A WITH HOLD cursor is materialized when its
//! transaction commits.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use cairn_kv::boxed;
use cairn_sql_catalog::system::CursorEntry;
use cairn_sql_exec::copy::Format;
use cairn_sql_exec::spill::RowBuffer;
use cairn_sql_exec::{ALL_ROWS, ExecState};
use cairn_sql_parser::ast::{self, CursorDirection, Statement};
use cairn_sql_planner::plan::{OutputColumn, PlannedStatement, QueryPlan};
use cairn_sql_types::TypeKind;
use cairn_sql_types::batch::Batch;
use cairn_txn::View;
use parking_lot::Mutex;

use super::current_of::CursorRow;
use crate::session::prepared::plan_cache::Compiled;
use crate::session::prepared::portal::{PortalState, Prepared, RunningQuery};
use crate::session::run::FetchOptions;
use crate::session::{ResultSink, Session, StatementToRun};
use crate::{Result, SqlError, SqlState};

/// The cursors of a session.
#[derive(Default)]
pub struct Cursors {
    open: BTreeMap<String, Box<Cursor>>,
    /// The entries of `open`, shared with `pg_cursors`.
    entries: Arc<Mutex<Vec<CursorEntry>>>,
    /// The current row of each cursor FOR loop, by cursor name, or `None` once its transaction has
    /// ended. An entry counts only while the loop holds the name.
    loops: BTreeMap<String, (Weak<str>, Option<CursorRow>)>,
}

struct Cursor {
    entry: CursorEntry,
    /// Sequence number, unique among the session's cursors and portals.
    number: u64,
    plan: Arc<QueryPlan>,
    /// The running query. `None` once the cursor is materialized for the commit of its transaction.
    running: Option<Box<RunningQuery>>,
    /// Whether that commit succeeded, so that the cursor outlives the transaction.
    is_held: bool,
    /// Whether backward movement is allowed.
    is_scrollable: bool,
    rows: CursorRows,
    position: u64,
    /// The total number of rows, once known.
    end: Option<u64>,
    /// Whether a fetch has failed.
    is_failed: bool,
}

/// The rows that a cursor has read and still stores.
struct CursorRows {
    /// Number of rows that precede the stored ones.
    discarded: u64,
    storage: CursorStorage,
}

enum CursorStorage {
    /// Only the last batch.
    Last(Option<Batch>),
    /// Every row; may spill to disk.
    All(RowBuffer),
}

impl CursorRows {
    fn all(plan: &QueryPlan) -> CursorRows {
        let kinds: Vec<TypeKind> = plan.root.schema.iter().map(|column| column.ty.kind).collect();
        CursorRows { discarded: 0, storage: CursorStorage::All(RowBuffer::new(kinds.into())) }
    }

    /// Returns the batch that contains row number `row` and the index within it, if the row is
    /// stored.
    fn find(&self, row: u64) -> Result<Option<(Batch, usize)>> {
        let Some(offset) = row.checked_sub(self.discarded + 1) else { return Ok(None) };
        match &self.storage {
            CursorStorage::All(buffer) => buffer.find(offset),
            CursorStorage::Last(Some(batch)) if offset < batch.rows as u64 => {
                Ok(Some((batch.clone(), offset as usize)))
            }
            CursorStorage::Last(_) => Ok(None),
        }
    }

    /// Returns the number of rows read so far.
    fn count(&self) -> u64 {
        self.discarded
            + match &self.storage {
                CursorStorage::Last(batch) => batch.as_ref().map_or(0, |batch| batch.rows as u64),
                CursorStorage::All(buffer) => buffer.rows(),
            }
    }
}

impl Cursors {
    /// Returns the shared list behind `pg_cursors`.
    pub fn entries(&self) -> &Arc<Mutex<Vec<CursorEntry>>> {
        &self.entries
    }

    fn publish_entries(&self) {
        *self.entries.lock() = self.open.values().map(|cursor| cursor.entry.clone()).collect();
    }

    fn retain(&mut self, keep: impl Fn(&Cursor) -> bool) {
        if !self.open.is_empty() {
            self.open.retain(|_, cursor| keep(cursor));
            self.publish_entries();
        }
    }

    pub fn contains(&self, name: &str) -> bool {
        self.open.contains_key(name)
    }

    /// Returns a cursor's columns and its declared result formats.
    pub fn columns(&self, name: &str) -> Option<(&[OutputColumn], &'static [Format])> {
        self.open.get(name).map(|cursor| (&cursor.plan.columns[..], cursor.formats()))
    }

    /// Marks the materialized cursors as held, after a successful commit.
    pub fn commit(&mut self) {
        self.open.values_mut().for_each(|cursor| cursor.is_held = cursor.running.is_none());
    }

    /// Closes all cursors except held ones, at transaction end.
    pub fn end_transaction(&mut self) {
        self.loops.retain(|_, (name, row)| {
            *row = None;
            name.strong_count() > 0
        });
        self.retain(|cursor| cursor.is_held);
    }

    /// Returns a cursor's portal sequence number.
    pub fn number_of(&self, name: &str) -> Option<u64> {
        self.open.get(name).map(|cursor| cursor.number)
    }

    /// Closes the cursors declared after portal `number`, on rollback to a savepoint.
    pub fn close_after(&mut self, number: u64) {
        self.retain(|cursor| cursor.is_held || cursor.number <= number);
    }

    /// Returns the queries of the cursors that are not materialized.
    pub fn queries(&self) -> impl Iterator<Item = &RunningQuery> {
        self.open.values().filter_map(|cursor| cursor.running.as_deref())
    }

    /// Returns the read points of the running cursors.
    pub fn read_points(&self) -> impl Iterator<Item = cairn_txn::Savepoint> {
        self.queries().filter_map(|running| running.view.as_ref().map(|view| view.point()))
    }

    /// Returns the current row of a cursor.
    pub fn current_row(&self, name: &str) -> Result<CursorRow> {
        let held = || {
            let message = format!("cursor \"{name}\" is held from a previous transaction");
            SqlError::new(SqlState::INVALID_CURSOR_STATE, message)
        };
        if let Some((_, row)) = self.loops.get(name).filter(|(name, _)| name.strong_count() > 0) {
            return row.clone().ok_or_else(held);
        }
        let cursor = self.open.get(name).ok_or_else(|| no_cursor(name))?;
        let running = cursor.running.as_ref().ok_or_else(held)?;
        let found = if cursor.position == 0 { None } else { cursor.rows.find(cursor.position)? };
        let keys = found.map_or_else(Vec::new, |(batch, index)| {
            batch.columns[cursor.plan.columns.len()..].iter().map(|column| column.get(index)).collect()
        });
        Ok(CursorRow::new(running, keys).expect("a cursor has a read view"))
    }

    /// Sets the current row of the cursor FOR loop that holds `name`.
    pub fn set_loop_row(&mut self, name: &Arc<str>, row: Option<CursorRow>) {
        self.loops.insert(name.to_string(), (Arc::downgrade(name), row));
    }

    /// Closes all cursors.
    pub fn clear(&mut self) {
        self.retain(|_| false);
    }

    /// Closes a cursor, or all cursors if `name` is `None`.
    pub fn close(&mut self, name: Option<&str>) -> Result<()> {
        match name {
            None => self.clear(),
            Some(name) => {
                self.open.remove(name).ok_or_else(|| no_cursor(name))?;
                self.publish_entries();
            }
        }
        Ok(())
    }
}

fn no_cursor(name: &str) -> SqlError {
    SqlError::new(SqlState::INVALID_CURSOR_NAME, format!("cursor \"{name}\" does not exist"))
}

/// Destination of the rows of a FETCH. MOVE has none.
struct FetchOutput<'a> {
    sink: &'a mut dyn ResultSink,
    formats: &'a [Format],
}

/// Executes DECLARE. `version` is the catalog version that `plan` was made for.
pub(crate) async fn declare(
    session: &mut Session,
    declare: &ast::Declare,
    plan: &Arc<QueryPlan>,
    version: u64,
    work: &StatementToRun,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    let name = &declare.name.name;
    if !declare.hold && !session.in_block() {
        let message = "DECLARE CURSOR can only be used in transaction blocks";
        return Err(SqlError::new(SqlState::NO_ACTIVE_TRANSACTION, message));
    }
    check_row_locking(declare, plan)?;
    if session.cursors.contains(name) || session.portals.contains_key(name.as_str()) {
        let message = format!("cursor \"{name}\" already exists");
        return Err(SqlError::new(SqlState::DUPLICATE_CURSOR, message));
    }
    let compiled = Arc::new(Compiled::new(PlannedStatement::Query(plan.clone()), version)?);
    let prepared = Prepared {
        statement: Some(Arc::new(Statement::Query(declare.query.clone()))),
        text: work.text.clone(),
        original_text: None,
        declared_types: plan.parameter_types.iter().copied().map(Some).collect(),
        types: plan.parameter_types.clone(),
        inferred: Default::default(),
        // DECLARE reports no columns to the client, so a new plan may have different ones.
        columns: None,
        compiled: Default::default(),
        origin: None,
    };
    let fetch = FetchOptions { open_only: true, describe: false, ..FetchOptions::ALL };
    let (_, state) = session.run_query(&compiled, &prepared, work.params.clone(), fetch, sink).await?;
    let PortalState::Running(running) = state else {
        return Err(SqlError::new(SqlState::INTERNAL, "cursor query is not running after open"));
    };
    // The query was planned again if a table changed before it was locked.
    let plan = running.compiled.planned.query().expect("a query").clone();
    check_row_locking(declare, &plan)?;
    let entry = CursorEntry {
        name: name.clone(),
        statement: work.text.to_string(),
        is_holdable: declare.hold,
        is_binary: declare.binary,
        is_scrollable: false,
        created: session.now(),
    };
    add_cursor(session, entry, &plan, running, declare.scroll);
    Ok("DECLARE CURSOR".into())
}

/// Fails if the query of a holdable or scrollable cursor locks rows.
fn check_row_locking(declare: &ast::Declare, plan: &QueryPlan) -> Result<()> {
    if plan.locks_rows && (declare.hold || declare.scroll == Some(true)) {
        let (what, which) = match declare.hold {
            true => ("DECLARE CURSOR WITH HOLD", "Holdable"),
            false => ("DECLARE SCROLL CURSOR", "Scrollable"),
        };
        let message = format!("{what} ... FOR UPDATE is not supported");
        return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
            .detail(format!("{which} cursors must be READ ONLY.")));
    }
    Ok(())
}

/// Registers a cursor over an opened query.
pub(crate) fn add_cursor(
    session: &mut Session,
    mut entry: CursorEntry,
    plan: &Arc<QueryPlan>,
    running: Box<RunningQuery>,
    scroll: Option<bool>,
) {
    session.last_portal += 1;
    let is_scrollable = scroll.unwrap_or(!plan.has_effects);
    entry.is_scrollable = is_scrollable;
    let name = entry.name.clone();
    let cursor = Cursor {
        entry,
        number: session.last_portal,
        plan: plan.clone(),
        running: Some(running),
        is_held: false,
        is_scrollable,
        rows: match scroll {
            Some(true) => CursorRows::all(plan),
            _ => CursorRows { discarded: 0, storage: CursorStorage::Last(None) },
        },
        position: 0,
        end: None,
        is_failed: false,
    };
    session.cursors.open.insert(name, Box::new(cursor));
    session.cursors.publish_entries();
}

/// Executes FETCH or MOVE.
pub(super) async fn fetch(
    session: &mut Session,
    fetch: &ast::Fetch,
    work: &StatementToRun,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    let rows = fetch_rows(session, fetch, &work.formats, work.is_simple, sink).await?;
    session.apply_effects().await?;
    Ok(format!("{} {rows}", if fetch.is_move { "MOVE" } else { "FETCH" }))
}

/// Executes CLOSE, or CLOSE ALL if `name` is `None`.
pub(super) fn close(cursors: &mut Cursors, name: Option<&ast::Ident>) -> Result<String> {
    cursors.close(name.map(|name| name.name.as_str()))?;
    Ok(if name.is_none() { "CLOSE CURSOR ALL".into() } else { "CLOSE CURSOR".into() })
}

/// Moves a cursor and returns the row count. FETCH also sends the rows: in `formats`, or if
/// `described` is set, in the cursor's own formats after a RowDescription.
pub(crate) async fn fetch_rows(
    session: &mut Session,
    fetch: &ast::Fetch,
    formats: &[Format],
    described: bool,
    sink: &mut dyn ResultSink,
) -> Result<u64> {
    let name = &fetch.cursor.name;
    if !session.cursors.contains(name) && session.portals.contains_key(name.as_str()) {
        return session.move_portal(fetch, sink).await;
    }
    let mut cursor = session.cursors.open.remove(name).ok_or_else(|| no_cursor(name))?;
    if cursor.is_failed {
        session.cursors.open.insert(name.clone(), cursor);
        let message = format!("portal \"{name}\" cannot be run");
        return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message));
    }
    session.ensure_transaction();
    let formats = if described { cursor.formats() } else { formats };
    let output = if fetch.is_move {
        None
    } else {
        if described {
            sink.row_description(&cursor.plan.columns, formats);
        }
        sink.set_text_context(&session.derived().text);
        Some(FetchOutput { sink, formats })
    };
    let moved = move_cursor(session, &mut cursor, fetch.direction, output).await;
    cursor.is_failed = moved.is_err();
    session.cursors.open.insert(name.clone(), cursor);
    moved
}

async fn move_cursor(
    session: &mut Session,
    cursor: &mut Cursor,
    movement: CursorDirection,
    output: Option<FetchOutput<'_>>,
) -> Result<u64> {
    let position = cursor.position;
    let target = match movement {
        CursorDirection::Forward(None) => return fetch_forward(session, cursor, u64::MAX, output).await,
        CursorDirection::Forward(Some(count)) if count > 0 => {
            return fetch_forward(session, cursor, count as u64, output).await;
        }
        CursorDirection::Forward(Some(count)) if count < 0 => {
            return fetch_backward(session, cursor, count.unsigned_abs(), output).await;
        }
        CursorDirection::BackwardAll => return fetch_backward(session, cursor, u64::MAX, output).await,
        // Fetch the current row again.
        CursorDirection::Forward(_) | CursorDirection::Relative(0) => {
            if position == 0 || cursor.end.is_some_and(|end| position > end) {
                return Ok(0);
            }
            if output.is_none() {
                return Ok(1);
            }
            cursor.check_scrollable()?;
            position
        }
        CursorDirection::Absolute(row) if row < 0 => {
            cursor.check_scrollable()?;
            fetch_forward(session, cursor, u64::MAX, None).await?;
            (cursor.position).saturating_sub(row.unsigned_abs())
        }
        CursorDirection::Absolute(row) => row as u64,
        CursorDirection::Relative(rows) => position.saturating_add_signed(rows),
    };
    if target <= position && position > 0 && movement != CursorDirection::Absolute(0) || target < position {
        cursor.check_scrollable()?;
    }
    cursor.position = target.saturating_sub(1);
    match target {
        0 => Ok(0),
        _ => fetch_forward(session, cursor, 1, output).await,
    }
}

/// Moves forward by up to `count` rows and returns the number of rows passed.
async fn fetch_forward(
    session: &mut Session,
    cursor: &mut Cursor,
    count: u64,
    mut output: Option<FetchOutput<'_>>,
) -> Result<u64> {
    let (mut remaining, last) = (count, cursor.position.saturating_add(count));
    while remaining > 0 {
        let Some((batch, index)) = seek_row(session, cursor, cursor.position + 1, last).await? else {
            cursor.position = cursor.end.expect("the cursor reached its end") + 1;
            break;
        };
        let to = batch.rows.min(index.saturating_add(usize::try_from(remaining).unwrap_or(usize::MAX)));
        if let Some(output) = &mut output {
            (index..to).for_each(|i| output.row(&batch, i, &cursor.plan));
            if output.sink.is_full() {
                output.sink.flush().await?;
            }
        }
        cursor.position += (to - index) as u64;
        remaining -= (to - index) as u64;
    }
    Ok(count - remaining)
}

/// Moves backward by up to `count` rows, outputting the nearest first. Returns the number of
/// rows passed.
async fn fetch_backward(
    session: &mut Session,
    cursor: &mut Cursor,
    count: u64,
    mut output: Option<FetchOutput<'_>>,
) -> Result<u64> {
    cursor.check_scrollable()?;
    let mut remaining = count;
    while remaining > 0 && cursor.position > 0 {
        cursor.position -= 1;
        if cursor.position == 0 {
            break;
        }
        if let Some(output) = &mut output {
            let found = seek_row(session, cursor, cursor.position, cursor.position).await?;
            let (batch, index) = found.expect("the row was read before");
            output.row(&batch, index, &cursor.plan);
            if output.sink.is_full() {
                output.sink.flush().await?;
            }
        }
        remaining -= 1;
    }
    Ok(count - remaining)
}

/// Returns the batch that contains row number `row` and the index within it, reading more if
/// needed. Locks no row after number `last`. Returns `None` past the end.
async fn seek_row(
    session: &mut Session,
    cursor: &mut Cursor,
    row: u64,
    last: u64,
) -> Result<Option<(Batch, usize)>> {
    if row <= cursor.rows.discarded {
        cursor.rewind();
    }
    loop {
        if let Some(found) = cursor.rows.find(row)? {
            return Ok(Some(found));
        }
        if let Some(running) = &mut cursor.running {
            running.set_demand(if last == u64::MAX {
                ALL_ROWS
            } else {
                (last - cursor.rows.count()) as usize
            });
        }
        if cursor.end.is_some_and(|end| row > end) || !read_cursor_batch(session, cursor).await? {
            return Ok(None);
        }
    }
}

/// Reads the cursor's next batch. Returns false at the end.
async fn read_cursor_batch(session: &mut Session, cursor: &mut Cursor) -> Result<bool> {
    let (Some(txn), Some(running)) = (session.txn.as_deref_mut(), &mut cursor.running) else {
        return Err(SqlError::new(
            SqlState::INTERNAL,
            "cannot read from a cursor whose transaction has ended",
        ));
    };
    let remaining = txn.txn.enter(View::Cursor(running.view.as_ref().expect("a cursor has a read view")));
    session.refresh_query_context(running);
    let batch = session.next_checked_batch(running).await;
    let txn = session.txn.as_deref_mut().expect("a fetch does not end the transaction");
    txn.txn.leave(remaining);
    let Some(batch) = batch? else {
        cursor.end = Some(cursor.rows.count());
        return Ok(false);
    };
    let batch = batch.compact();
    let read = cursor.rows.count();
    match &mut cursor.rows.storage {
        CursorStorage::Last(last) => (*last, cursor.rows.discarded) = (Some(batch), read),
        CursorStorage::All(buffer) => {
            let RunningQuery { eval, memory, .. } = &mut **running;
            buffer.push(batch, &txn.context(&session.node, eval, memory, &session.cancel))?;
        }
    }
    Ok(true)
}

/// Materializes WITH HOLD cursors before a commit.
pub(crate) async fn hold_cursors(session: &mut Session) -> Result<()> {
    // Failed cursors are closed with the transaction.
    let held = |cursor: &Cursor| cursor.entry.is_holdable && cursor.running.is_some() && !cursor.is_failed;
    let names = session.cursors.open.iter().filter(|(_, cursor)| held(cursor));
    let names: Vec<String> = names.map(|(name, _)| name.clone()).collect();
    for name in names {
        let mut cursor = session.cursors.open.remove(&name).expect("just seen");
        let result = materialize_cursor(session, &mut cursor).await;
        session.cursors.open.insert(name, cursor);
        result?;
    }
    Ok(())
}

/// Reads a cursor to its end and stores every row that can still be fetched.
#[boxed]
async fn materialize_cursor(session: &mut Session, cursor: &mut Cursor) -> Result<()> {
    if let CursorStorage::Last(last) = &mut cursor.rows.storage {
        if cursor.is_scrollable {
            cursor.rewind();
        } else {
            let last = last.take();
            let discarded = cursor.rows.discarded;
            cursor.rows = CursorRows { discarded, ..CursorRows::all(&cursor.plan) };
            if let (Some(last), Some(txn), Some(running)) =
                (last, session.txn.as_deref_mut(), &mut cursor.running)
                && let CursorStorage::All(buffer) = &mut cursor.rows.storage
            {
                let RunningQuery { eval, memory, .. } = &mut **running;
                buffer.push(last, &txn.context(&session.node, eval, memory, &session.cancel))?;
            }
        }
    }
    cursor.running.iter_mut().for_each(|running| running.set_demand(ALL_ROWS));
    while cursor.end.is_none() && read_cursor_batch(session, cursor).await? {}
    cursor.running = None;
    session.apply_effects().await
}

impl Cursor {
    fn formats(&self) -> &'static [Format] {
        if self.entry.is_binary { &[Format::Binary] } else { &[] }
    }

    /// Fails if the cursor cannot move backward.
    fn check_scrollable(&self) -> Result<()> {
        if self.is_scrollable {
            return Ok(());
        }
        Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, "cursor can only scan forward")
            .hint("Declare it with SCROLL option to enable backward scan."))
    }

    /// Restarts the plan from the beginning and stores all rows from now on.
    fn rewind(&mut self) {
        let running = self.running.as_mut().expect("a held cursor is materialized and never rewinds");
        let root = &running.compiled.query.as_ref().expect("a query").root;
        running.operator = root.open(&ExecState::default());
        self.rows = CursorRows::all(&self.plan);
        self.end = None;
    }
}

impl FetchOutput<'_> {
    fn row(&mut self, batch: &Batch, i: usize, plan: &QueryPlan) {
        let output = &batch.columns[..plan.columns.len()];
        let row: Vec<_> = output.iter().map(|column| column.get(i)).collect();
        self.sink.row(&row, &plan.columns, self.formats);
    }
}
