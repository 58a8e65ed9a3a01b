//! Builds the DETAIL of serialization failures and deadlocks that reach the client.
//!
//! For a conflict it names the key, the session that changed it and that session's statement. For a
//! deadlock it names what each session waits for. Key values and statement texts are shown only to
//! roles that may see them.

use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::descriptor::policy::RlsStatus;
use cairn_sql_catalog::key_text::format_key_column;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::role::Role;
use cairn_sql_catalog::rowenc::bucket::index_of;
use cairn_sql_catalog::rowenc::key::{PREFIX_LEN, take_datum};
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_catalog::rowenc::{
    ADVISORY_LOCK, EXISTENCE_LOCK, NAME_LOCK, NOTIFY_LOCK, OBJECT_LOCK, ids, object_lock,
};
use cairn_sql_catalog::{Catalog, IndexColumn, TableDesc};
use cairn_sql_parser::parse;
use cairn_sql_types::error::Conflict;
use cairn_sql_types::{Oid, TextContext, text_for_message};
use cairn_txn::{Isolation, LockStrength};
use parking_lot::Mutex;

use crate::session::advisory::format_advisory_key;
use crate::session::prepared::plan_cache::Compiled;
use crate::session::{Session, SqlNode};
use crate::{Result, SqlError, SqlState};

/// Number of statements remembered per session.
const MAX_RECENT_WRITES: usize = 8;

/// Maximum number of characters shown of a statement.
const MAX_STATEMENT_CHARS: usize = 1_000;

/// How often, and at which interval, [`Session::exclude_writers`] tries to lock a busy table.
const MAX_TABLE_LOCK_ATTEMPTS: usize = 50;
const TABLE_LOCK_INTERVAL: Duration = Duration::from_millis(2);

/// A session's most recent data-modifying statements, oldest first.
#[derive(Default)]
pub struct RecentWrites(Mutex<Vec<RecentWrite>>);

/// A data-modifying statement. The plan may be large, so only a weak reference is kept.
struct RecentWrite {
    plan: Weak<Compiled>,
    tables: Vec<Oid>,
    /// The statement text, truncated for display.
    text: String,
}

impl RecentWrites {
    /// Records that a statement has modified its tables.
    pub fn record(&self, text: &str, compiled: &Arc<Compiled>) {
        let mut writes = self.0.lock();
        let is_same = |change: &RecentWrite| std::ptr::eq(change.plan.as_ptr(), Arc::as_ptr(compiled));
        match writes.iter().position(is_same) {
            Some(pos) => writes[pos..].rotate_left(1),
            None => {
                if writes.len() == MAX_RECENT_WRITES {
                    writes.remove(0);
                }
                let tables = compiled.query.iter().flat_map(|query| query.tables.iter());
                writes.push(RecentWrite {
                    plan: Arc::downgrade(compiled),
                    tables: tables.map(|table| table.id).collect(),
                    text: parse::strip_type_suffix(text).trim().chars().take(MAX_STATEMENT_CHARS).collect(),
                });
            }
        }
    }

    /// Returns the text of the latest statement that may have modified `table`.
    pub fn find(&self, table: Oid) -> Option<String> {
        let writes = self.0.lock();
        writes.iter().rev().find(|change| change.tables.contains(&table)).map(|change| change.text.clone())
    }
}

impl Session {
    /// Returns whether the error is a conflict that must reach the client without a retry, because
    /// `cairn.retry_conflicts` is off. Under READ COMMITTED only deadlocks qualify. A stale plan or
    /// exhausted sequence values never do.
    pub(crate) fn must_report_conflict(&self, error: &SqlError) -> bool {
        if self.settings.flag("cairn.retry_conflicts") || error.fields().is_spurious {
            return false;
        }
        let keeps_snapshot =
            self.txn.as_ref().is_some_and(|txn| txn.options.isolation != Isolation::ReadCommitted);
        let is_lost = error.fields().retryable
            && !error.fields().stale
            && self.effects.lock().missing_sequences.is_empty();
        is_lost && keeps_snapshot || error.state() == SqlState::DEADLOCK
    }

    /// Prepares retry number `tries` of a READ COMMITTED statement that could not recheck a changed
    /// row. From the second on, it excludes the other writers of that table, so the third attempt
    /// is the last.
    ///
    /// Those writers may be waiting for this transaction. Unless it has just been restarted, it
    /// therefore does not queue for the lock, and goes on without it if the table stays busy.
    #[boxed]
    pub(crate) async fn exclude_writers(&mut self, error: &SqlError, tries: u32) -> Result<()> {
        let conflict =
            error.fields().conflict.as_ref().filter(|conflict| conflict.is_write_conflict && tries > 1);
        let Some(index) = conflict.and_then(|conflict| index_of(&conflict.key)) else { return Ok(()) };
        let catalog = self.derived().view.catalog.clone();
        let txn = self.txn.as_deref_mut().filter(|txn| txn.txn.options.rechecks_rows());
        let (Some(txn), Some((table, _))) = (txn, catalog.index_by_id(index)) else { return Ok(()) };
        let may_wait = txn.is_untouched() && txn.locked.is_empty();
        let runtime = self.node.db().store().env().runtime.clone();
        // A statement locks only the table that it names.
        for relation in catalog.ancestors(table).into_iter().chain([table.id]) {
            for _ in 0..MAX_TABLE_LOCK_ATTEMPTS {
                if may_wait
                    || txn.txn.try_lock(&object_lock(relation), LockStrength::ShareRowExclusive).await?
                {
                    txn.lock_relation(relation, LockStrength::ShareRowExclusive).await?;
                    break;
                }
                runtime.sleep(TABLE_LOCK_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Fails the transaction and returns the error for the client. Adds a DETAIL to conflicts and
    /// deadlocks.
    #[boxed]
    pub(crate) async fn fail_with(&mut self, mut error: SqlError) -> SqlError {
        self.record_failure(&error);
        if let Some(cycle) = error.fields_mut().cycle.take() {
            let describer = self.key_describer();
            error = error.detail(
                cycle.describe(|key| describer.describe_lock(key).unwrap_or_else(|| "an object".to_owned())),
            );
        }
        let conflict = error.fields_mut().conflict.take();
        let report = conflict.and_then(|conflict| self.describe_conflict(&conflict));
        // Fail before contacting other nodes, so that no other transaction waits for our locks
        // meanwhile.
        self.fail().await;
        match report {
            Some(report) => error.detail(report.with_winner(&self.node).await),
            None => error,
        }
    }

    pub(crate) fn key_describer(&mut self) -> KeyDescriber {
        let derived = self.derived();
        let (catalog, text) = (derived.view.catalog.clone(), derived.text.clone());
        KeyDescriber { catalog, text, current: derived.view.acting.current.clone() }
    }

    fn describe_conflict(&mut self, conflict: &Conflict) -> Option<ConflictReport> {
        let describer = self.key_describer();
        let (table, key) = describer.describe_row(&conflict.key)?;
        let subject = key.map_or_else(|| "A row".to_owned(), |key| format!("Key {key}"));
        let subject = format!("{subject} of table \"{}\" was changed", table.name);
        Some(ConflictReport { subject, table: table.id, winner: conflict.session, describer })
    }
}

/// Describes keys to a role, and hides the values that the role may not read.
pub(crate) struct KeyDescriber {
    catalog: Arc<Catalog>,
    text: Arc<TextContext>,
    current: Arc<Role>,
}

impl KeyDescriber {
    /// Returns the table that `key` belongs to, and the key's columns and values if the role may
    /// read them.
    fn describe_row(&self, key: &[u8]) -> Option<(Arc<TableDesc>, Option<String>)> {
        let KeyDescriber { catalog, text, current } = self;
        let (index, rest) = (index_of(key)?, &key[PREFIX_LEN..]);
        let (table, position) = catalog.index_by_id(index).map(|(table, at)| (table.clone(), at))?;
        // The key may have been read through a function or view whose owner has more privileges.
        let may_read = |part: Part| {
            !catalog.privileges(current.id, &table, part).intersection(Privileges::SELECT).is_empty()
        };
        let may_read_part = |part: &IndexColumn| {
            part.column().is_some_and(|pos| may_read(Part::Column(table.columns[pos].attnum)))
        };
        let is_shown = catalog.rls_status(current.id, &table) == RlsStatus::Bypassed
            && (may_read(Part::Whole) || table.indexes[position].columns.iter().all(may_read_part));
        let key = describe_key(&table, position, rest, text).filter(|_| is_shown);
        Some((table, key))
    }

    /// Describes a lock table key. Returns `None` if it matches no object in this database's
    /// catalog.
    pub(crate) fn describe_lock(&self, key: &[u8]) -> Option<String> {
        // See `Db::find_deadlock`.
        let Some((&space, rest)) = key.split_first() else { return Some("a transaction".to_owned()) };
        match space {
            EXISTENCE_LOCK => self.describe_lock(rest),
            OBJECT_LOCK => {
                let id = Oid::from_be_bytes(*rest.first_chunk::<4>()?);
                if id == ids::ROLES {
                    return Some("the roles".to_owned());
                }
                if let Some(role) = self.catalog.roles.get(id) {
                    return Some(format!("role \"{}\"", role.name));
                }
                let object = self.catalog.get(id)?;
                let kind = if object.kind.is_relation() { "relation" } else { object.kind.noun() };
                Some(format!("{kind} \"{}\"", object.name))
            }
            NAME_LOCK => Some("the name of a new object".to_owned()),
            ADVISORY_LOCK => Some(format!("advisory lock {}", format_advisory_key(key)?)),
            NOTIFY_LOCK => Some("the queue of notifications".to_owned()),
            _ => {
                let (table, key) = self.describe_row(key)?;
                let what = key.map_or_else(|| "a row".to_owned(), |key| format!("key {key}"));
                Some(format!("{what} of table \"{}\"", table.name))
            }
        }
    }
}

/// The part of a conflict report that the losing transaction knows locally.
struct ConflictReport {
    /// The start of the message, which names the changed key.
    subject: String,
    table: Oid,
    /// The session that changed the key.
    winner: Option<u64>,
    describer: KeyDescriber,
}

impl ConflictReport {
    /// Completes the message with the winning session and, if the role may see it, its statement.
    async fn with_winner(self, node: &SqlNode) -> String {
        let ConflictReport { subject, table, winner, describer: KeyDescriber { catalog, current, .. } } =
            self;
        let Some(session) = winner.and_then(|id| u32::try_from(id).ok()) else {
            return format!("{subject}.");
        };
        let change = node.find_last_write(session, table).await;
        let roles = &catalog.roles;
        let may_see = |user: &str| {
            current.is_superuser || roles.find(user).is_some_and(|role| roles.inherits(current.id, role.id))
        };
        match change.filter(|change| may_see(&change.user)) {
            None => format!("{subject} by session {session}."),
            Some(change) => {
                format!("{subject} by session {session}, whose statement was: {}", change.statement)
            }
        }
    }
}

/// Formats an encoded key as `(a, b)=(1, x)`. Returns `None` for an inverted index or a key with a
/// hidden column.
fn describe_key(table: &TableDesc, position: usize, mut key: &[u8], text: &TextContext) -> Option<String> {
    let (index, layout) = (&table.indexes[position], TableLayout::new(table));
    if index.is_inverted() {
        return None;
    }
    let (mut names, mut values) = (Vec::new(), Vec::new());
    for (part, column) in index.columns.iter().zip(&layout.indexes[position].columns) {
        if column.column.is_some_and(|pos| table.columns[pos].hidden) {
            return None;
        }
        let value = take_datum(&mut key, column.kind).ok()?;
        names.push(format_key_column(table, part, true));
        values.push(
            text_for_message(&value, part.ty(table), text).map_or("null".to_owned(), |text| text.to_string()),
        );
    }
    Some(format!("({})=({})", names.join(", "), values.join(", ")))
}
