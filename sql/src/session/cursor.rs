//! Cursors of SQL: DECLARE, FETCH, MOVE, CLOSE.
//!
//! Rows are numbered from one. A cursor has a position, which is a row's number, zero before the first one, or one more
//! than there are behind the last. What is read going forward is not kept, save the last batch. Who goes back further
//! has the plan run once more from its beginning, where it reads what it read before, and has the rows kept from then on;
//! with SCROLL they are kept from the beginning. WITH HOLD keeps all when the transaction commits.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::current_row::Standing;
use super::portal::{PortalState, Prepared, Running};
use super::run::Fetch;
use super::{ResultSink, Session, Work};
use crate::ast::{self, Movement, Statement};
use crate::batch::Batch;
use crate::catalog::system::CursorEntry;
use crate::copy::Format;
use crate::exec::Meters;
use crate::exec::spill::Buffer;
use crate::plan::{OutputColumn, Planned, QueryPlan};
use crate::session::plan_cache::Compiled;
use crate::types::{Datum, TypeKind};
use crate::{Result, SqlError, SqlState};

/// The cursors of a session.
#[derive(Default)]
pub struct Cursors {
    open: BTreeMap<String, Box<Cursor>>,
    /// The same for `pg_cursors`.
    shown: Arc<Mutex<Vec<CursorEntry>>>,
    /// Where loops over cursors stand, by the cursors' names.
    loops: BTreeMap<String, Standing>,
}

struct Cursor {
    entry: CursorEntry,
    /// Tells it from other cursors and portals of the session.
    number: u64,
    plan: Arc<QueryPlan>,
    /// Its execution; absent once the transaction that declared it commits.
    running: Option<Box<Running>>,
    /// That commit has succeeded.
    is_held: bool,
    /// It may go back.
    scrolls: bool,
    rows: Rows,
    position: u64,
    /// How many rows there are, once that is known.
    end: Option<u64>,
    /// It has failed.
    is_broken: bool,
}

/// The rows that have been read, as far as they are at hand.
struct Rows {
    /// How many there were before these.
    before: u64,
    kept: Kept,
}

enum Kept {
    /// The last batch.
    Last(Option<Batch>),
    /// All.
    All(Buffer),
}

impl Rows {
    fn all(plan: &QueryPlan) -> Rows {
        let kinds: Vec<TypeKind> = plan.root.schema.iter().map(|column| column.ty.kind).collect();
        Rows { before: 0, kept: Kept::All(Buffer::new(kinds.into())) }
    }

    /// The batch that has a row, and its place there.
    fn find(&self, row: u64) -> Result<Option<(Batch, usize)>> {
        let Some(place) = row.checked_sub(self.before + 1) else { return Ok(None) };
        match &self.kept {
            Kept::All(buffer) => buffer.find(place),
            Kept::Last(Some(batch)) if place < batch.rows as u64 => Ok(Some((batch.clone(), place as usize))),
            Kept::Last(_) => Ok(None),
        }
    }

    /// How many rows have been read.
    fn count(&self) -> u64 {
        self.before
            + match &self.kept {
                Kept::Last(batch) => batch.as_ref().map_or(0, |batch| batch.rows as u64),
                Kept::All(buffer) => buffer.rows(),
            }
    }
}

impl Cursors {
    /// What `pg_cursors` shows.
    pub fn shown(&self) -> &Arc<Mutex<Vec<CursorEntry>>> {
        &self.shown
    }

    fn show(&self) {
        *self.shown.lock() = self.open.values().map(|cursor| cursor.entry.clone()).collect();
    }

    fn retain(&mut self, keep: impl Fn(&Cursor) -> bool) {
        if !self.open.is_empty() {
            self.open.retain(|_, cursor| keep(cursor));
            self.show();
        }
    }

    /// Whether there is one of this name.
    pub fn contains(&self, name: &str) -> bool {
        self.open.contains_key(name)
    }

    /// The columns of a cursor, and the formats that it has them in by itself.
    pub fn columns(&self, name: &str) -> Option<(&[OutputColumn], &'static [Format])> {
        self.open.get(name).map(|cursor| (&cursor.plan.columns[..], cursor.formats()))
    }

    /// The transaction has committed: those are held that have kept their rows for it.
    pub fn commit(&mut self) {
        self.open.values_mut().for_each(|cursor| cursor.is_held = cursor.running.is_none());
    }

    /// The transaction has ended: what it declared goes, save what is held.
    pub fn end(&mut self) {
        self.loops.clear();
        self.retain(|cursor| cursor.is_held);
    }

    /// A cursor's number among the portals.
    pub fn number_of(&self, name: &str) -> Option<u64> {
        self.open.get(name).map(|cursor| cursor.number)
    }

    /// What was declared after portal `number` goes with the savepoint.
    pub fn end_after(&mut self, number: u64) {
        self.retain(|cursor| cursor.is_held || cursor.number <= number);
    }

    /// Whether one declared before portal `number` has locked rows that it has yet to return.
    pub fn lock_ahead(&self, number: u64) -> bool {
        let locks = |cursor: &Cursor| cursor.number <= number && cursor.plan.locks_rows;
        self.open.values().any(|cursor| cursor.running.is_some() && locks(cursor))
    }

    /// Where the cursors read.
    pub fn views(&self) -> impl Iterator<Item = cairn_txn::Savepoint> {
        let running = self.open.values().filter_map(|cursor| cursor.running.as_ref());
        running.filter_map(|running| running.view.map(|view| view.point()))
    }

    /// A cursor's query, and the primary keys of the row on which it stands, if it does.
    pub fn standing(&self, name: &str) -> Result<(Arc<QueryPlan>, Option<Vec<Datum>>)> {
        if let Some((plan, keys)) = self.loops.get(name) {
            return Ok((plan.clone(), Some(keys.clone())));
        }
        let cursor = self.open.get(name).ok_or_else(|| no_cursor(name))?;
        if cursor.running.is_none() {
            let message = format!("cursor \"{name}\" is held from a previous transaction");
            return Err(SqlError::new(SqlState::INVALID_CURSOR_STATE, message));
        }
        let found = if cursor.position == 0 { None } else { cursor.rows.find(cursor.position)? };
        let keys = found.map(|(batch, at)| {
            batch.columns[cursor.plan.columns.len()..].iter().map(|column| column.get(at)).collect()
        });
        Ok((cursor.plan.clone(), keys))
    }

    /// A loop over a cursor stands on a row with these primary keys; `None`: it is over.
    pub fn stand(&mut self, name: &str, row: Option<Standing>) {
        match row {
            Some(row) => self.loops.insert(name.to_owned(), row),
            None => self.loops.remove(name),
        };
    }

    /// Closes all.
    pub fn clear(&mut self) {
        self.retain(|_| false);
    }

    /// CLOSE; `None`: ALL.
    pub fn close(&mut self, name: Option<&str>) -> Result<()> {
        match name {
            None => self.clear(),
            Some(name) => {
                self.open.remove(name).ok_or_else(|| no_cursor(name))?;
                self.show();
            }
        }
        Ok(())
    }
}

fn no_cursor(name: &str) -> SqlError {
    SqlError::new(SqlState::INVALID_CURSOR_NAME, format!("cursor \"{name}\" does not exist"))
}

/// Where the rows of a FETCH go; MOVE has none.
struct Shown<'a> {
    sink: &'a mut dyn ResultSink,
    formats: &'a [Format],
}

impl Session {
    /// DECLARE.
    pub(super) async fn declare(
        &mut self,
        declare: &ast::Declare,
        plan: &Arc<QueryPlan>,
        work: &Work,
        sink: &mut dyn ResultSink,
    ) -> Result<()> {
        let name = &declare.name.name;
        if !declare.hold && !self.in_block() {
            let message = "DECLARE CURSOR can only be used in transaction blocks";
            return Err(SqlError::new(SqlState::NO_ACTIVE_TRANSACTION, message));
        }
        if plan.locks_rows && (declare.hold || declare.scroll == Some(true)) {
            let (what, which) = match declare.hold {
                true => ("DECLARE CURSOR WITH HOLD", "Holdable"),
                false => ("DECLARE SCROLL CURSOR", "Scrollable"),
            };
            let message = format!("{what} ... FOR UPDATE is not supported");
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
                .detail(format!("{which} cursors must be READ ONLY.")));
        }
        if self.cursors.contains(name) || self.portals.contains_key(name.as_str()) {
            let message = format!("cursor \"{name}\" already exists");
            return Err(SqlError::new(SqlState::DUPLICATE_CURSOR, message));
        }
        let version = work.compiled.as_ref().map_or(0, |compiled| compiled.version);
        let compiled = Arc::new(Compiled::new(Planned::Query(plan.clone()), version)?);
        let prepared = Prepared {
            statement: Some(Arc::new(Statement::Query(declare.query.clone()))),
            text: work.text.clone(),
            written: None,
            given: plan.parameter_types.iter().copied().map(Some).collect(),
            types: plan.parameter_types.clone(),
            inferred: Default::default(),
            columns: Some(plan.columns.clone()),
            compiled: Default::default(),
            origin: None,
        };
        let fetch = Fetch { opens: true, described: false, ..Fetch::ALL };
        let (_, state) = self.run_query(&compiled, &prepared, work.params.clone(), fetch, sink).await?;
        let PortalState::Running(running) = state else {
            return Err(SqlError::new(SqlState::INTERNAL, "a cursor that does not run"));
        };
        let entry = CursorEntry {
            name: name.clone(),
            statement: work.text.to_string(),
            is_holdable: declare.hold,
            is_binary: declare.binary,
            is_scrollable: false,
            created: self.now(),
        };
        self.add_cursor(entry, plan, running, declare.scroll);
        Ok(())
    }

    /// Adds a cursor over a query that has been opened.
    pub(super) fn add_cursor(
        &mut self,
        mut entry: CursorEntry,
        plan: &Arc<QueryPlan>,
        running: Box<Running>,
        scroll: Option<bool>,
    ) {
        self.last_portal += 1;
        let scrolls = scroll.unwrap_or(!plan.has_effects);
        entry.is_scrollable = scrolls;
        let name = entry.name.clone();
        let cursor = Cursor {
            entry,
            number: self.last_portal,
            plan: plan.clone(),
            running: Some(running),
            is_held: false,
            scrolls,
            rows: match scroll {
                Some(true) => Rows::all(plan),
                _ => Rows { before: 0, kept: Kept::Last(None) },
            },
            position: 0,
            end: None,
            is_broken: false,
        };
        self.cursors.open.insert(name, Box::new(cursor));
        self.cursors.show();
    }

    /// FETCH and MOVE; returns how many rows there were.
    pub(super) async fn fetch(
        &mut self,
        fetch: &ast::Fetch,
        work: &Work,
        described: bool,
        sink: &mut dyn ResultSink,
    ) -> Result<u64> {
        let name = &fetch.cursor.name;
        if !self.cursors.contains(name) && self.portals.contains_key(name.as_str()) {
            return Box::pin(self.move_portal(fetch, sink)).await;
        }
        let mut cursor = self.cursors.open.remove(name).ok_or_else(|| no_cursor(name))?;
        if cursor.is_broken {
            self.cursors.open.insert(name.clone(), cursor);
            let message = format!("portal \"{name}\" cannot be run");
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message));
        }
        self.ensure_transaction();
        let formats = if described { cursor.formats() } else { &work.formats[..] };
        let shown = if fetch.skip {
            None
        } else {
            if described {
                sink.row_description(&cursor.plan.columns, formats);
            }
            sink.text_context(&self.derived().text);
            Some(Shown { sink, formats })
        };
        let moved = self.move_cursor(&mut cursor, fetch.movement, shown).await;
        cursor.is_broken = moved.is_err();
        self.cursors.open.insert(name.clone(), cursor);
        moved
    }

    async fn move_cursor(
        &mut self,
        cursor: &mut Cursor,
        movement: Movement,
        shown: Option<Shown<'_>>,
    ) -> Result<u64> {
        let here = cursor.position;
        let target = match movement {
            Movement::Forward(None) => return self.forward(cursor, u64::MAX, shown).await,
            Movement::Forward(Some(count)) if count > 0 => {
                return self.forward(cursor, count as u64, shown).await;
            }
            Movement::Forward(Some(count)) if count < 0 => {
                return self.backward(cursor, count.unsigned_abs(), shown).await;
            }
            Movement::BackwardAll => return self.backward(cursor, u64::MAX, shown).await,
            // The present row once more.
            Movement::Forward(_) | Movement::Relative(0) => {
                if here == 0 || cursor.end.is_some_and(|end| here > end) {
                    return Ok(0);
                }
                if shown.is_none() {
                    return Ok(1);
                }
                cursor.go_back()?;
                here
            }
            Movement::Absolute(row) if row < 0 => {
                cursor.go_back()?;
                self.forward(cursor, u64::MAX, None).await?;
                (cursor.position).saturating_sub(row.unsigned_abs())
            }
            Movement::Absolute(row) => row as u64,
            Movement::Relative(rows) => here.saturating_add_signed(rows),
        };
        if target <= here && here > 0 && movement != Movement::Absolute(0) || target < here {
            cursor.go_back()?;
        }
        cursor.position = target.saturating_sub(1);
        match target {
            0 => Ok(0),
            _ => self.forward(cursor, 1, shown).await,
        }
    }

    /// Up to `count` rows from the position on.
    async fn forward(
        &mut self,
        cursor: &mut Cursor,
        count: u64,
        mut shown: Option<Shown<'_>>,
    ) -> Result<u64> {
        let mut left = count;
        while left > 0 {
            let Some((batch, at)) = self.row_of(cursor, cursor.position + 1).await? else {
                cursor.position = cursor.end.expect("it has come to the end") + 1;
                break;
            };
            let to = batch.rows.min(at.saturating_add(usize::try_from(left).unwrap_or(usize::MAX)));
            if let Some(shown) = &mut shown {
                (at..to).for_each(|i| shown.row(&batch, i, &cursor.plan));
                if shown.sink.is_full() {
                    shown.sink.flush().await?;
                }
            }
            cursor.position += (to - at) as u64;
            left -= (to - at) as u64;
        }
        Ok(count - left)
    }

    /// Up to `count` rows before the position, the nearest first.
    async fn backward(
        &mut self,
        cursor: &mut Cursor,
        count: u64,
        mut shown: Option<Shown<'_>>,
    ) -> Result<u64> {
        cursor.go_back()?;
        let mut left = count;
        while left > 0 && cursor.position > 0 {
            cursor.position -= 1;
            if cursor.position == 0 {
                break;
            }
            if let Some(shown) = &mut shown {
                let found = self.row_of(cursor, cursor.position).await?;
                let (batch, at) = found.expect("it has been there before");
                shown.row(&batch, at, &cursor.plan);
                if shown.sink.is_full() {
                    shown.sink.flush().await?;
                }
            }
            left -= 1;
        }
        Ok(count - left)
    }

    /// The batch that has a row, and its place there; `None`: there are fewer rows.
    async fn row_of(&mut self, cursor: &mut Cursor, row: u64) -> Result<Option<(Batch, usize)>> {
        if row <= cursor.rows.before {
            cursor.start_over();
        }
        loop {
            if let Some(found) = cursor.rows.find(row)? {
                return Ok(Some(found));
            }
            if cursor.end.is_some_and(|end| row > end) || !self.read_on(cursor).await? {
                return Ok(None);
            }
        }
    }

    /// Reads the next batch; false: there is none.
    async fn read_on(&mut self, cursor: &mut Cursor) -> Result<bool> {
        let (Some(txn), Some(running)) = (self.txn.as_deref_mut(), &mut cursor.running) else {
            return Err(SqlError::new(SqlState::INTERNAL, "a cursor whose transaction is over"));
        };
        let left = txn.txn.enter(running.view.expect("it was opened with one"));
        let batch = self.step(running).await;
        let txn = self.txn.as_deref_mut().expect("fetching does not end it");
        txn.txn.leave(left);
        let Some(batch) = batch? else {
            cursor.end = Some(cursor.rows.count());
            return Ok(false);
        };
        let batch = batch.compact();
        let read = cursor.rows.count();
        match &mut cursor.rows.kept {
            Kept::Last(last) => (*last, cursor.rows.before) = (Some(batch), read),
            Kept::All(buffer) => {
                let Running { eval, memory, .. } = &mut **running;
                buffer.push(batch, &txn.context(&self.node, eval, memory, &self.cancel))?;
            }
        }
        Ok(true)
    }

    /// Before a commit: cursors WITH HOLD keep what they have yet to return.
    pub(super) async fn hold_cursors(&mut self) -> Result<()> {
        // Those that have failed go with the transaction.
        let held =
            |cursor: &Cursor| cursor.entry.is_holdable && cursor.running.is_some() && !cursor.is_broken;
        let names = self.cursors.open.iter().filter(|(_, cursor)| held(cursor));
        let names: Vec<String> = names.map(|(name, _)| name.clone()).collect();
        for name in names {
            let mut cursor = self.cursors.open.remove(&name).expect("just seen");
            let kept = Box::pin(self.keep_rows(&mut cursor)).await;
            self.cursors.open.insert(name, cursor);
            kept?;
        }
        Ok(())
    }

    /// Reads a cursor to its end, and keeps what it may still be asked for.
    async fn keep_rows(&mut self, cursor: &mut Cursor) -> Result<()> {
        if let Kept::Last(last) = &mut cursor.rows.kept {
            if cursor.scrolls {
                cursor.start_over();
            } else {
                let last = last.take();
                let before = cursor.rows.before;
                cursor.rows = Rows { before, ..Rows::all(&cursor.plan) };
                if let (Some(last), Some(txn), Some(running)) =
                    (last, self.txn.as_deref_mut(), &mut cursor.running)
                    && let Kept::All(buffer) = &mut cursor.rows.kept
                {
                    let Running { eval, memory, .. } = &mut **running;
                    buffer.push(last, &txn.context(&self.node, eval, memory, &self.cancel))?;
                }
            }
        }
        while cursor.end.is_none() && self.read_on(cursor).await? {}
        cursor.running = None;
        self.apply_effects().await
    }
}

impl Cursor {
    fn formats(&self) -> &'static [Format] {
        if self.entry.is_binary { &[Format::Binary] } else { &[] }
    }

    /// Fails where it must not go back.
    fn go_back(&self) -> Result<()> {
        if self.scrolls {
            return Ok(());
        }
        Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, "cursor can only scan forward")
            .hint("Declare it with SCROLL option to enable backward scan."))
    }

    /// Runs the plan once more from its beginning, and keeps all rows from now on.
    fn start_over(&mut self) {
        let running = self.running.as_mut().expect("what is held is kept as a whole");
        let root = &running.compiled.query.as_ref().expect("a query").root;
        running.operator = root.open(&Meters::default());
        self.rows = Rows::all(&self.plan);
        self.end = None;
    }
}

impl Shown<'_> {
    fn row(&mut self, batch: &Batch, i: usize, plan: &QueryPlan) {
        let shown = &batch.columns[..plan.columns.len()];
        let row: Vec<_> = shown.iter().map(|column| column.get(i)).collect();
        self.sink.row(&row, &plan.columns, self.formats);
    }
}
