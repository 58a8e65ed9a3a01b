//! What a client is told of a conflict that it has to see: which key, and who has changed it by which statement. Of a
//! deadlock: who waits for what.

use std::sync::{Arc, Weak};

use cairn_txn::Isolation;
use parking_lot::Mutex;

use super::advisory::numbers_of;
use super::plan_cache::Compiled;
use super::{Session, SqlNode};
use crate::catalog::dependency::Part;
use crate::catalog::key_text::part_of_key;
use crate::catalog::policy::Hold;
use crate::catalog::privilege::Rights;
use crate::catalog::{Catalog, IndexColumn, TableDesc};
use crate::error::Conflict;
use crate::parse;
use crate::role::Role;
use crate::storage::entry::TableLayout;
use crate::storage::key::{PREFIX_LEN, take_datum};
use crate::storage::{ADVISORY_LOCK, DATA, EXISTENCE_LOCK, NAME_LOCK, NOTIFY_LOCK, OBJECT_LOCK, ids};
use crate::types::{Oid, TextContext, text_for_message};
use crate::{SqlError, SqlState};

/// Statements that are remembered of a session.
const MOST: usize = 8;

/// Characters of a statement that are shown.
const SHOWN: usize = 1_000;

/// The last statements of a session that have changed tables, the newest at the end.
#[derive(Default)]
pub struct Changes(Mutex<Vec<Change>>);

/// A statement that has changed tables. Its plan may be large, and is not kept for this.
struct Change {
    plan: Weak<Compiled>,
    tables: Vec<Oid>,
    /// As much as is shown.
    text: String,
}

impl Changes {
    /// A statement has changed its tables.
    pub fn note(&self, text: &str, compiled: &Arc<Compiled>) {
        let mut known = self.0.lock();
        let is_same = |change: &Change| std::ptr::eq(change.plan.as_ptr(), Arc::as_ptr(compiled));
        match known.iter().position(is_same) {
            Some(at) => known[at..].rotate_left(1),
            None => {
                if known.len() == MOST {
                    known.remove(0);
                }
                let tables = compiled.query.iter().flat_map(|query| query.tables.iter());
                known.push(Change {
                    plan: Arc::downgrade(compiled),
                    tables: tables.map(|table| table.id).collect(),
                    text: parse::without_widths(text).trim().chars().take(SHOWN).collect(),
                });
            }
        }
    }

    /// The last one that may have changed a table.
    pub fn find(&self, table: Oid) -> Option<String> {
        let known = self.0.lock();
        known.iter().rev().find(|change| change.tables.contains(&table)).map(|change| change.text.clone())
    }
}

impl Session {
    /// Whether an error is of a conflict that the client has asked to see, rather than have it run again. READ COMMITTED has none
    /// but deadlocks. Nor is an old plan one, or the want of a sequence's values.
    pub(super) fn shows_conflict(&self, error: &SqlError) -> bool {
        if self.settings.flag("cairn.retry_conflicts") || error.fields().is_needless {
            return false;
        }
        let keeps_snapshot =
            self.txn.as_ref().is_some_and(|txn| txn.options.isolation != Isolation::ReadCommitted);
        let is_lost =
            error.fields().retryable && !error.fields().stale && self.effects.lock().wanted.is_empty();
        is_lost && keeps_snapshot || error.state() == SqlState::DEADLOCK
    }

    /// Fails the transaction. Returns the error as the client is to see it: of a conflict or a deadlock it says what that was about.
    pub(super) async fn fail_with(&mut self, mut error: SqlError) -> SqlError {
        if let Some(cycle) = error.fields_mut().cycle.take() {
            let reader = self.reader();
            error =
                error.detail(cycle.tell(|key| reader.lock(key).unwrap_or_else(|| "an object".to_owned())));
        }
        let conflict = error.fields_mut().conflict.take();
        let described = conflict.and_then(|conflict| self.describe_conflict(&conflict));
        // Before other nodes are asked: nobody is to wait for its locks meanwhile.
        self.fail().await;
        match described {
            Some(described) => error.detail(described.with_winner(&self.node).await),
            None => error,
        }
    }

    fn reader(&mut self) -> Reader {
        let derived = self.derived();
        let (catalog, text) = (derived.view.catalog.clone(), derived.text.clone());
        Reader { catalog, text, current: derived.view.acting.current.clone() }
    }

    fn describe_conflict(&mut self, conflict: &Conflict) -> Option<Described> {
        let reader = self.reader();
        let (table, key) = reader.row(&conflict.key)?;
        let what = key.map_or_else(|| "A row".to_owned(), |key| format!("Key {key}"));
        let what = format!("{what} of table \"{}\" was changed", table.name);
        Some(Described { what, table: table.id, winner: conflict.session, reader })
    }
}

/// Who is told.
struct Reader {
    catalog: Arc<Catalog>,
    text: Arc<TextContext>,
    current: Arc<Role>,
}

impl Reader {
    /// The table that a key is of, and its columns, if the role may read them.
    fn row(&self, key: &[u8]) -> Option<(Arc<TableDesc>, Option<String>)> {
        let Reader { catalog, text, current } = self;
        let (prefix, rest) = key.split_first_chunk::<PREFIX_LEN>()?;
        let [DATA, id @ ..] = *prefix else { return None };
        let index = Oid::from_be_bytes(id);
        let place = |table: &Arc<TableDesc>| {
            table.indexes.iter().position(|own| own.id == index).map(|position| (table.clone(), position))
        };
        let (table, position) = catalog.tables().find_map(place)?;
        // A function or a view may have read it, whose owner may read more.
        let may_read =
            |part: Part| !catalog.rights(current.id, &table, part).within(Rights::SELECT).is_none();
        let may_read_part = |part: &IndexColumn| {
            part.column().is_some_and(|at| may_read(Part::Column(table.columns[at].attnum)))
        };
        let is_shown = catalog.hold_of_policies(current.id, &table) == Hold::Free
            && (may_read(Part::Whole) || table.indexes[position].columns.iter().all(may_read_part));
        let key = describe_key(&table, position, rest, text).filter(|_| is_shown);
        Some((table, key))
    }

    /// What a key of the lock table stands for; `None`: nothing that this database's catalog has.
    fn lock(&self, key: &[u8]) -> Option<String> {
        let (&space, rest) = key.split_first()?;
        match space {
            EXISTENCE_LOCK => self.lock(rest),
            OBJECT_LOCK => {
                let id = Oid::from_be_bytes(*rest.first_chunk::<4>()?);
                if id == ids::ROLES {
                    return Some("the roles".to_owned());
                }
                if let Some(role) = self.catalog.roles.get(id) {
                    return Some(format!("role \"{}\"", role.name));
                }
                let object = self.catalog.get(id)?;
                let kind = if object.kind.is_relation() { "relation" } else { object.kind.word() };
                Some(format!("{kind} \"{}\"", object.name))
            }
            NAME_LOCK => Some("the name of a new object".to_owned()),
            ADVISORY_LOCK => Some(format!("advisory lock {}", numbers_of(key)?)),
            NOTIFY_LOCK => Some("the queue of notifications".to_owned()),
            _ => {
                let (table, key) = self.row(key)?;
                let what = key.map_or_else(|| "a row".to_owned(), |key| format!("key {key}"));
                Some(format!("{what} of table \"{}\"", table.name))
            }
        }
    }
}

/// A conflict, as far as the transaction that has lost it knows.
struct Described {
    /// Which key was changed.
    what: String,
    table: Oid,
    /// The session that has done so.
    winner: Option<u64>,
    reader: Reader,
}

impl Described {
    async fn with_winner(self, node: &SqlNode) -> String {
        let Described { what, table, winner, reader: Reader { catalog, current, .. } } = self;
        let Some(session) = winner.and_then(|id| u32::try_from(id).ok()) else { return format!("{what}.") };
        let change = node.last_change(session, table).await;
        let roles = &catalog.roles;
        let may_see = |user: &str| {
            current.is_superuser || roles.find(user).is_some_and(|role| roles.is_member(current.id, role.id))
        };
        match change.filter(|change| may_see(&change.user)) {
            None => format!("{what} by session {session}."),
            Some(change) => format!("{what} by session {session}, whose statement was: {}", change.statement),
        }
    }
}

/// `(a, b)=(1, x)`: an encoded key; `None`: it has no columns that people know.
fn describe_key(table: &TableDesc, position: usize, mut key: &[u8], text: &TextContext) -> Option<String> {
    let (index, layout) = (&table.indexes[position], TableLayout::new(table));
    if index.is_inverted() {
        return None;
    }
    let (mut names, mut values) = (Vec::new(), Vec::new());
    for (part, column) in index.columns.iter().zip(&layout.indexes[position].columns) {
        if column.column.is_some_and(|at| table.columns[at].hidden) {
            return None;
        }
        let value = take_datum(&mut key, column.kind).ok()?;
        names.push(part_of_key(table, part, true));
        values.push(
            text_for_message(&value, part.ty(table), text).map_or("null".to_owned(), |text| text.to_string()),
        );
    }
    Some(format!("({})=({})", names.join(", "), values.join(", ")))
}
