//! Enforces foreign keys, and unique and exclusion constraints that are checked after the rows are
//! written.
//!
//! While a statement runs, it only queues events: the keys that its new rows have or reference, and
//! the referenced keys that it deletes or changes. When the statement has finished and can see all
//! its writes, [`ForeignKeyChecks::run_checks`] processes the queue:
//!
//! 1. It runs the referential actions (CASCADE, SET NULL, SET DEFAULT, RESTRICT). These can remove
//!    further referenced keys, which are processed in turn.
//! 2. It checks that no row references a key that is still missing (NO ACTION).
//! 3. It checks that the keys referenced by new rows exist ([`Txn::check_references`]).
//! 4. It checks deferrable unique constraints and exclusion constraints ([`DeferredKey`]), and the
//!    new rows of foreign keys with PERIOD.
//!
//! All checks read the latest committed data, not the transaction's snapshot. Deferred checks are
//! stored in the transaction, which discards them on rollback to a savepoint and runs them at
//! commit.

mod exclusion;
mod prefetch;
mod temporal;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cairn_kv::env::BoxFuture;
use cairn_kv::tunable;
use cairn_kv::{Timestamp, boxed, encoding};
use cairn_sql_catalog::inheritance_tree::InheritanceTree;
use cairn_sql_catalog::rowenc::EXISTENCE_LOCK;
use cairn_sql_catalog::rowenc::bucket::index_of;
use cairn_sql_catalog::rowenc::key;
use cairn_sql_catalog::rowenc::large_value::decode_columns;
use cairn_sql_catalog::rowenc::layout::{IndexLayout, TableLayout};
use cairn_sql_catalog::{DeferredKey, ForeignKeyDesc, ReferentialAction, TableDesc};
use cairn_sql_expr::func::args::bytea;
use cairn_sql_expr::{EvalContext, Program};
use cairn_sql_parser::ast::RuleEvent;
use cairn_sql_planner::plan::access::AccessPlan;
use cairn_sql_planner::plan::physical::{Assignment, Node, Op, children};
use cairn_sql_planner::plan::{IncomingForeignKey, OutgoingForeignKey, TableConstraints, WriteConstraints};
use cairn_sql_types::{
    Datum, Oid, Result, SqlError, SqlState, TextContext, TypeKind, is_equal, text_for_message, text_of,
};
use cairn_txn::{Isolation, LockStrength, Locking, OnNewer, Read, Scan, Txn, View};

use self::exclusion::KeyIndex;
use self::prefetch::prefetch_children;
pub use self::temporal::check_period;
use super::event_queue::{EventQueue, QueuedEvent};
use super::expected_locks::ExpectedLocks;
use super::modify::{Assignments, apply_assignments, assigned_columns};
use super::omitted_columns::omitted_by_cascade;
use super::pipeline::{OldRow, RowLock, delete_row, update_row};
use super::triggers::{AfterTriggerEvent, DeferredTrigger, StatementTriggers, TriggerOp};
use super::writer::{TableWriter, WriteOperation, WriteState};
use crate::compile::compile_omitting;
use crate::operator::lock_rows::concurrent_update_error;
use crate::scan::prefetch::{IndexLookup, PrefetchProgress};
use crate::scan::read_row;
use crate::{Context, ExecState, Operator, PlanRef};

/// Number of keys to check in one batch.
const CHECK_BATCH_KEYS: usize = 1024;

/// Number of searches for referencing rows after which concurrent changes of them are a conflict.
const MAX_CHILD_SEARCHES: usize = 16;

/// Number of index entries to prefetch per key for a unique or exclusion check.
const CONFLICT_PREFETCH_ENTRIES: u32 = 16;

/// Number of queued references at which the statement checks them early, to drop those that are
/// already satisfied.
const EARLY_CHECK_THRESHOLD: usize = 8192;

/// Number of keys that are sorted and locked together. A common lock order keeps two transactions
/// with the same keys from deadlocking.
const SORTED_LOCK_KEYS: usize = 1 << 16;

/// The events that a statement has queued for constraint checks and AFTER triggers.
#[derive(Debug, Default)]
pub struct StatementEvents {
    references: Vec<ReferenceCheck>,
    /// How many of `references` come from WITH operations that ended before any key was removed.
    early_references: usize,
    parent_changes: EventQueue<ParentKeyChange>,
    key_checks: EventQueue<KeyConflictCheck>,
    /// Number of leading `references` that an early check has already found missing.
    missing: usize,
    /// Row events for AFTER triggers, which run after the constraint checks.
    pub trigger_events: EventQueue<AfterTriggerEvent>,
    /// State of the statement-level triggers.
    pub statements: StatementTriggers,
}

/// A pending check that the key referenced by a row exists.
#[derive(Clone, Debug)]
pub struct ReferenceCheck {
    /// The referencing table.
    pub table: Oid,
    /// The foreign key.
    constraint: Oid,
    /// The key of the referencing row.
    row: Bytes,
    /// The key in the referenced index. Empty if no such key can exist.
    key: Bytes,
}

/// A deletion or key update of a row in a referenced table.
#[derive(Clone, Debug)]
pub struct ParentKeyChange {
    parent: ParentKeyInfo,
    /// The old and new values of the referenced columns, as records. `new` is `None` for a
    /// deletion.
    old: Datum,
    new: Option<Datum>,
}

/// The part of a [`ParentKeyChange`] that is shared by the changes to one table.
#[derive(Clone, Debug, PartialEq)]
pub struct ParentKeyInfo {
    /// The referenced table.
    table: Oid,
    /// The only foreign key that must process the change, or `None` for all.
    constraint: Option<Oid>,
    /// Positions of the columns that foreign keys reference.
    columns: Arc<[usize]>,
}

impl QueuedEvent for ParentKeyChange {
    type Shared = ParentKeyInfo;

    fn into_parts(self) -> (ParentKeyInfo, [Option<Datum>; 2]) {
        (self.parent, [Some(self.old), self.new])
    }

    fn from_parts(parent: ParentKeyInfo, [old, new]: [Option<Datum>; 2]) -> ParentKeyChange {
        ParentKeyChange { parent, old: old.unwrap_or(Datum::Null), new }
    }
}

/// A pending unique, exclusion or PERIOD check for a row that was inserted or whose key changed.
#[derive(Clone, Debug)]
pub struct KeyConflictCheck {
    pub table: Oid,
    /// The OID of the constraint's index, or of the foreign key.
    constraint: Oid,
    /// The key of the row.
    row: Bytes,
    /// The common prefix of the index entries of all rows with this key.
    key: Bytes,
}

impl QueuedEvent for KeyConflictCheck {
    type Shared = (Oid, Oid);

    fn into_parts(self) -> ((Oid, Oid), [Option<Datum>; 2]) {
        let record = |bytes: Bytes| Datum::record(vec![(TypeKind::Bytea, Datum::Bytea((&*bytes).into()))]);
        ((self.table, self.constraint), [Some(record(self.row)), Some(record(self.key))])
    }

    fn from_parts((table, constraint): (Oid, Oid), parts: [Option<Datum>; 2]) -> KeyConflictCheck {
        let [row, key] = parts.map(|record| match record {
            Some(Datum::Record(record)) => match &record.fields[..] {
                [(_, Datum::Bytea(bytes))] => Bytes::copy_from_slice(bytes),
                _ => unreachable!("the record has a single bytea field"),
            },
            _ => unreachable!("both records are present"),
        });
        KeyConflictCheck { table, constraint, row, key }
    }
}

/// An event that is deferred until the transaction commits.
#[derive(Clone, Debug)]
pub enum DeferredEvent {
    Reference(ReferenceCheck),
    ParentChange(ParentKeyChange),
    /// A deferred constraint trigger.
    Trigger(DeferredTrigger),
    KeyConflict(KeyConflictCheck),
}

impl DeferredEvent {
    /// Returns the OID of the foreign key, the constraint's index, or the constraint trigger.
    pub fn constraint(&self) -> Oid {
        match self {
            DeferredEvent::Trigger(waiting) => waiting.trigger,
            DeferredEvent::Reference(reference_check) => reference_check.constraint,
            DeferredEvent::ParentChange(parent_change) => {
                parent_change.parent.constraint.expect("a deferred change names its foreign key")
            }
            DeferredEvent::KeyConflict(key_check) => key_check.constraint,
        }
    }

    /// Returns the table whose row changed.
    pub fn table(&self) -> Oid {
        match self {
            DeferredEvent::Trigger(waiting) => waiting.table,
            DeferredEvent::Reference(reference_check) => reference_check.table,
            DeferredEvent::ParentChange(parent_change) => parent_change.parent.table,
            DeferredEvent::KeyConflict(key_check) => key_check.table,
        }
    }
}

impl StatementEvents {
    /// Builds a queue from deferred events, which must not include triggers.
    pub fn from_deferred(events: impl IntoIterator<Item = DeferredEvent>) -> StatementEvents {
        let mut all = StatementEvents::default();
        for event in events {
            match event {
                DeferredEvent::Reference(reference_check) => all.references.push(reference_check),
                DeferredEvent::ParentChange(parent_change) => all.parent_changes.push(parent_change),
                DeferredEvent::KeyConflict(key_check) => all.key_checks.push(key_check),
                DeferredEvent::Trigger(_) => unreachable!("the session runs triggers"),
            }
        }
        all
    }

    /// Marks the end of one of several write operations in a statement.
    pub fn end_operation(&mut self) {
        if self.parent_changes.is_empty() {
            self.early_references = self.references.len();
        }
    }

    fn is_empty(&self) -> bool {
        self.references.is_empty() && self.parent_changes.is_empty() && self.key_checks.is_empty()
    }

    fn append(&mut self, other: &mut StatementEvents, cx: &Context<'_>) -> Result<()> {
        self.references.append(&mut other.references);
        self.key_checks.append(&mut other.key_checks, cx)?;
        self.parent_changes.append(&mut other.parent_changes, cx)?;
        self.trigger_events.append(&mut other.trigger_events, cx)
    }

    /// Moves the queues that can spill to their buffers, if they are large.
    pub fn spill_if_full(&mut self, cx: &Context<'_>) -> Result<()> {
        self.parent_changes.spill_if_full(cx)?;
        self.key_checks.spill_if_full(cx)?;
        self.trigger_events.spill_if_full(cx)
    }

    /// Returns whether an early check has left references in the queue.
    pub(crate) fn has_missing_references(&self) -> bool {
        self.missing > 0
    }

    /// Returns the estimated bytes of the events that cannot spill.
    pub fn memory(&self) -> usize {
        self.references.len() * 160
    }
}

/// The key constraints that a write to one table must queue events for: foreign keys in both
/// directions, deferrable unique constraints and exclusion constraints.
#[derive(Debug)]
pub struct TableKeyConstraints {
    references: Vec<OutboundForeignKey>,
    /// Columns that foreign keys reference.
    referenced: Arc<[usize]>,
    /// Positions of the indexes that foreign keys reference.
    referenced_indexes: Vec<usize>,
    /// The position of each index that is checked after the write, with its deferral settings.
    deferrable_keys: Vec<(usize, DeferredKey)>,
}

/// A foreign key as seen from the referencing table.
#[derive(Debug)]
struct OutboundForeignKey {
    key: ForeignKeyDesc,
    columns: Vec<usize>,
    parent: Arc<TableDesc>,
    layout: TableLayout,
    access: AccessPlan,
    /// Set if the referenced table is partitioned: its partitions and their layouts.
    partitions: Option<(Arc<InheritanceTree>, Vec<OnceLock<TableLayout>>)>,
}

/// The constraint checks for all tables that a statement changes, directly or through referential
/// actions.
pub struct ForeignKeyChecks {
    tables: BTreeMap<Oid, ConstrainedTable>,
}

struct ConstrainedTable {
    writer: TableWriter,
    inbound: Vec<InboundForeignKey>,
}

/// A foreign key as seen from the referenced table.
struct InboundForeignKey {
    key: ForeignKeyDesc,
    child: Arc<TableDesc>,
    /// The referenced columns, in the order of the foreign key.
    columns: Vec<usize>,
    /// The referenced index.
    index: usize,
    /// Finds the child rows that reference a key, which is passed as parameters.
    child_lookup: PlanRef,
    /// The index lookups in `child_lookup`.
    index_lookups: Vec<IndexLookup>,
    /// Whether child rows are found through an index. The span read then covers only rows with this
    /// key, so the read can be recorded at every isolation level without causing false conflicts. A
    /// full table scan is recorded only at SERIALIZABLE; the other levels rely on the existence
    /// lock.
    is_index_lookup: bool,
    /// Whether `child_lookup` scans `child` itself, and nothing else.
    is_one_scan: bool,
    on_update: Assignments,
    on_delete: Assignments,
    /// Writers for ON UPDATE and ON DELETE. Present only if `UPDATE OF` triggers must distinguish
    /// these actions from others; otherwise all actions share the child table's writer.
    writers: Option<Box<[TableWriter; 2]>>,
}

/// A removed parent key, paired with one foreign key that references it.
struct RemovedKey<'l> {
    foreign_key: &'l InboundForeignKey,
    change: ParentKeyChange,
    old: Vec<Datum>,
    new: Option<Vec<Datum>>,
    key: Bytes,
}

/// Removed keys whose existence locks the transaction holds.
struct LockedKeys {
    /// Ascending.
    keys: Vec<Bytes>,
    /// A timestamp at which all transactions that have referenced the keys are visible.
    now: Timestamp,
}

impl LockedKeys {
    fn contains(&self, removed: &RemovedKey<'_>) -> bool {
        self.keys.binary_search(&removed.key).is_ok()
    }
}

/// Returns the lock table key that protects the existence of `key`.
pub fn existence_lock(key: &[u8]) -> Bytes {
    [&[EXISTENCE_LOCK], key].concat().into()
}

fn positions(table: &TableDesc, columns: &[i16]) -> Vec<usize> {
    columns.iter().filter_map(|attnum| table.position_of(*attnum)).collect()
}

/// Tests whether two values are equal and also print alike. ON UPDATE actions run for changes
/// between equal keys, such as from 1.0 to 1.00 or in the case of a `citext`.
pub(super) fn is_identical(a: &Datum, b: &Datum, kind: TypeKind) -> bool {
    let text = |value| text_of(value, kind.into(), &TextContext::default());
    // The text of a nested value can be exponentially larger than the value.
    is_equal(a, b, kind)
        && match (a, b) {
            (Datum::Array(a), Datum::Array(b)) => {
                a.items.iter().zip(&b.items).all(|(x, y)| is_identical(x, y, a.element))
            }
            (Datum::Record(a), Datum::Record(b)) => {
                a.fields.iter().zip(&b.fields).all(|((kind, x), (_, y))| is_identical(x, y, *kind))
            }
            _ => key::is_exact(kind) || text(a) == text(b),
        }
}

/// Encodes a row's key in a unique index. Returns `None` if a key column is NULL.
fn unique_key(index: &IndexLayout, row: &[Datum]) -> Option<Bytes> {
    let mut out = Vec::with_capacity(24);
    index.start_key(&mut out);
    for c in &index.columns {
        let value = &row[c.position()];
        if value.is_null() {
            return None;
        }
        key::put_datum(&mut out, value, c.kind, c.descending, c.nulls_first);
    }
    index.set_bucket(&mut out);
    Some(out.into())
}

impl TableKeyConstraints {
    /// Compiles the key constraints of a table. Returns `None` if it has none.
    pub fn new(table: &TableDesc, rules: &WriteConstraints) -> Result<Option<TableKeyConstraints>> {
        let Some(rules) = rules.tables.get(&table.id) else { return Ok(None) };
        let deferrable_keys: Vec<_> = table.deferred_keys().collect();
        if rules.outgoing_keys.is_empty() && rules.incoming_keys.is_empty() && deferrable_keys.is_empty() {
            return Ok(None);
        }
        let mut referenced: Vec<usize> =
            rules.incoming_keys.iter().flat_map(|r| positions(table, &r.key.referenced)).collect();
        referenced.sort_unstable();
        referenced.dedup();
        let references =
            rules.outgoing_keys.iter().map(|reference| OutboundForeignKey::new(table, reference));
        let references = references.collect::<Result<_>>()?;
        let referenced_indexes = rules.incoming_keys.iter().map(|incoming| incoming.index).collect();
        Ok(Some(TableKeyConstraints {
            references,
            referenced: referenced.into(),
            referenced_indexes,
            deferrable_keys,
        }))
    }

    /// Returns whether a foreign key references the index at this position.
    pub(super) fn is_referenced(&self, index: usize) -> bool {
        self.referenced_indexes.contains(&index)
    }

    /// Queues unique and exclusion checks for a row that was inserted or that replaces `old`. Each
    /// row is passed with its key.
    pub fn queue_key_checks(
        &self,
        layout: &TableLayout,
        table: &TableDesc,
        events: &mut StatementEvents,
        (row_key, row): (&Bytes, &[Datum]),
        old: Option<(&[u8], &[Datum])>,
        text: &cairn_sql_types::TextContext,
    ) -> Result<()> {
        for (position, _) in &self.deferrable_keys {
            let index = &layout.indexes[*position];
            check_period(table, *position, row)?;
            let Some(key) = index.conflict_prefix(row, text)? else { continue };
            if let Some((old_key, old)) = old
                && old_key == &row_key[..]
                && index.is_unchanged(old, row, text)?
            {
                continue;
            }
            events.key_checks.push(KeyConflictCheck {
                table: table.id,
                constraint: index.id,
                row: row_key.clone(),
                key,
            });
        }
        Ok(())
    }

    /// Queues foreign key checks for a row that was inserted or that replaces `old`. Each row is
    /// passed with its key.
    pub fn queue_reference_checks(
        &self,
        table: &TableDesc,
        events: &mut StatementEvents,
        (row_key, row): (&Bytes, &[Datum]),
        old: Option<(&[u8], &[Datum])>,
        eval: &EvalContext,
    ) -> Result<()> {
        for reference in &self.references {
            let nulls = reference.columns.iter().filter(|column| row[**column].is_null()).count();
            if nulls > 0 {
                if reference.key.full && nulls < reference.columns.len() {
                    let detail = "MATCH FULL does not allow mixing of null and nonnull key values.";
                    return Err(reference.violation(table, &eval.text).detail(detail));
                }
                continue;
            }
            let key = reference.referenced_key(row, eval)?;
            // An unchanged reference needs no check, unless the row's key changed: a deferred check
            // may be queued under the old key, where it will find no row.
            if let Some((old_key, old)) = old
                && !(reference.key.deferrable && old_key != &row_key[..])
                && reference.columns.iter().all(|column| !old[*column].is_null())
                && reference.referenced_key(old, eval)? == key
            {
                continue;
            }
            // Queue the check even if the previous row references the same key, because that row
            // may be deleted before its check runs.
            let constraint = reference.key.id;
            if reference.key.is_temporal {
                events.key_checks.push(KeyConflictCheck {
                    table: table.id,
                    constraint,
                    row: row_key.clone(),
                    key,
                });
                continue;
            }
            events.references.push(ReferenceCheck { table: table.id, constraint, row: row_key.clone(), key });
        }
        Ok(())
    }

    /// Returns whether `txn` has written or checked all keys that a new row of `table` references.
    /// `value_of` returns the value of a column, if it is known.
    pub(crate) fn has_verified_references(
        &self,
        table: &TableDesc,
        value_of: impl Fn(usize) -> Option<Datum>,
        eval: &EvalContext,
        txn: &Txn,
    ) -> bool {
        let mut row = vec![Datum::Null; table.columns.len()];
        // The statement has not begun, so a plain read would miss the writes of the previous one.
        let read = Read { sees_all_writes: true, ..Read::PLAIN };
        self.references.iter().all(|reference| {
            for column in &reference.columns {
                match value_of(*column) {
                    Some(value) if !value.is_null() => row[*column] = value,
                    null_or_unknown => return null_or_unknown.is_some(),
                }
            }
            !reference.key.is_temporal
                && reference
                    .referenced_key(&row, eval)
                    .is_ok_and(|key| txn.verified_keys.covers(&key, &txn.writes, read))
        })
    }

    /// Queues a parent key change for a row that was deleted or replaced by `new`.
    pub fn queue_parent_change(
        &self,
        table: &TableDesc,
        events: &mut StatementEvents,
        old: &[Datum],
        new: Option<&[Datum]>,
    ) {
        let is_same = |new: &[Datum]| {
            let kind = |column: usize| table.columns[column].ty.kind;
            self.referenced.iter().all(|at| is_identical(&old[*at], &new[*at], kind(*at)))
        };
        if self.referenced.is_empty() || new.is_some_and(is_same) {
            return;
        }
        let field = |row: &[Datum], at: usize| (table.columns[at].ty.kind, row[at].clone());
        let pick = |row: &[Datum]| Datum::record(self.referenced.iter().map(|at| field(row, *at)).collect());
        let parent =
            ParentKeyInfo { table: table.id, constraint: None, columns: Arc::clone(&self.referenced) };
        events.parent_changes.push(ParentKeyChange { parent, old: pick(old), new: new.map(pick) });
    }

    /// Checks the queued references while the statement is still running, if there are many.
    /// Satisfied ones are dropped. The others stay queued, because the statement may still insert
    /// their parent rows.
    pub async fn check_references_early(&self, txn: &mut Txn, events: &mut StatementEvents) -> Result<()> {
        events.missing = events.missing.max(events.early_references);
        if events.references.len() < events.missing + tunable!(EARLY_CHECK_THRESHOLD) {
            return Ok(());
        }
        let unchecked = events.references.split_off(events.missing);
        let missing = self.find_missing(txn, unchecked).await?;
        events.references.extend(missing);
        events.missing = events.references.len();
        Ok(())
    }

    /// Fails if one of `rows` references a missing key. The caller must ensure that no other
    /// transaction changes either table meanwhile.
    pub async fn check_rows(
        &self,
        table: &TableDesc,
        txn: &mut Txn,
        rows: &[Vec<Datum>],
        eval: &EvalContext,
    ) -> Result<()> {
        let mut keys = Vec::with_capacity(rows.len());
        for (number, row) in rows.iter().enumerate() {
            let mut events = StatementEvents::default();
            self.queue_reference_checks(table, &mut events, (&Bytes::new(), row), None, eval)?;
            if !events.key_checks.is_empty() {
                self.references[0].validate_period(table, txn, row, eval).await?;
            }
            keys.extend(events.references.pop().map(|reference_check| (reference_check.key, number)));
        }
        keys.sort_unstable();
        keys.dedup_by(|unchecked, first| unchecked.0 == first.0);
        // An empty key cannot exist in the referenced index.
        let mut missing = keys.first().filter(|(key, _)| key.is_empty()).map(|(_, number)| *number);
        if missing.is_none() {
            let lookup: Vec<Bytes> = keys.iter().map(|(key, _)| key.clone()).collect();
            let mut visit = |position: usize, value: Option<&[u8]>| {
                missing = value.is_none().then(|| keys[position].1);
                missing.is_none()
            };
            txn.get_many(&lookup, Read::PLAIN, &mut visit).await?;
        }
        match missing {
            None => Ok(()),
            Some(number) => Err(self.references[0].missing_key_error(table, &rows[number], &eval.text)),
        }
    }

    /// Returns the references whose key does not exist.
    async fn find_missing(
        &self,
        txn: &mut Txn,
        references: Vec<ReferenceCheck>,
    ) -> Result<Vec<ReferenceCheck>> {
        let mut keys: Vec<Bytes> =
            references.iter().filter(|r| !r.key.is_empty()).map(|r| r.key.clone()).collect();
        keys.sort_unstable();
        keys.dedup();
        let (mut absent, mut newer) = (Vec::new(), Vec::new());
        for keys in keys.chunks(tunable!(CHECK_BATCH_KEYS)) {
            let locks = keys.iter().map(|key| existence_lock(key)).collect();
            let found = txn.check_references(keys, locks).await?;
            if txn.options.has_strict_snapshot() {
                newer.extend(keys_after_snapshot(txn, keys, &found).await?);
            }
            absent.extend(keys.iter().zip(found).filter(|(_, exists)| !exists).map(|(key, _)| key.clone()));
        }
        // PostgreSQL treats a key committed after the snapshot as missing, unless the referenced
        // table is partitioned.
        let is_too_new = |r: &ReferenceCheck| {
            let is_plain =
                |plan: &OutboundForeignKey| plan.key.id == r.constraint && plan.partitions.is_none();
            newer.binary_search(&r.key).is_ok() && self.references.iter().any(is_plain)
        };
        // With a partitioned parent, a SERIALIZABLE transaction has now both found the key and read
        // it as absent. Commit would not detect this if the referencing row is later rolled back,
        // so fail now.
        let is_inconsistent = |r: &ReferenceCheck| newer.binary_search(&r.key).is_ok() && !is_too_new(r);
        if !newer.is_empty() && txn.options.tracks_reads() && references.iter().any(is_inconsistent) {
            return Err(concurrent_update_error());
        }
        let is_missing =
            |r: &ReferenceCheck| r.key.is_empty() || absent.binary_search(&r.key).is_ok() || is_too_new(r);
        Ok(references.into_iter().filter(is_missing).collect())
    }
}

/// Returns the keys that exist now (`found`) but not in the snapshot. Fails with a retry error if a
/// key exists in the snapshot but has since been deleted.
#[boxed]
async fn keys_after_snapshot(txn: &mut Txn, keys: &[Bytes], found: &[bool]) -> Result<Vec<Bytes>> {
    let (mut newer, mut was_deleted) = (Vec::new(), false);
    let mut visit = |position: usize, value: Option<&[u8]>| {
        if value.is_none() && found[position] {
            newer.push(keys[position].clone());
        }
        was_deleted = value.is_some() && !found[position];
        !was_deleted
    };
    txn.get_many(keys, Read::PLAIN, &mut visit).await?;
    if was_deleted { Err(concurrent_update_error()) } else { Ok(newer) }
}

impl OutboundForeignKey {
    fn new(table: &TableDesc, reference: &OutgoingForeignKey) -> Result<OutboundForeignKey> {
        Ok(OutboundForeignKey {
            key: reference.key.clone(),
            columns: positions(table, &reference.key.columns),
            layout: TableLayout::new(&reference.parent),
            parent: reference.parent.clone(),
            access: AccessPlan::new(&reference.access)?,
            partitions: reference.tree.clone().map(|tree| {
                let layouts = tree.members.iter().map(|_| OnceLock::new()).collect();
                (tree, layouts)
            }),
        })
    }

    /// Returns the key that a row references, or an empty key if no such key can exist. The
    /// referencing columns must not be NULL.
    fn referenced_key(&self, row: &[Datum], eval: &EvalContext) -> Result<Bytes> {
        if self.partitions.is_some() || self.key.is_temporal {
            let key = self.locate(row, eval)?.and_then(|(parent, row)| unique_key(parent.entries(), &row));
            return Ok(key.unwrap_or_default());
        }
        let mut key = Vec::with_capacity(24);
        let exists = self.access.encode_point_key(&self.layout, eval, row, &mut key)?;
        Ok(if exists { key.into() } else { Bytes::new() })
    }

    /// Returns the index that would have the key that a row references, and that key as a row of
    /// the index's table. The key includes all partition key columns, so it determines the
    /// partition.
    fn locate(&self, row: &[Datum], eval: &EvalContext) -> Result<Option<(KeyIndex<'_>, Vec<Datum>)>> {
        let index = &self.layout.indexes[self.access.index];
        let Some(values) = self.access.key_values(&index.columns, eval, row)? else { return Ok(None) };
        let mut lookup = vec![Datum::Null; self.parent.columns.len()];
        for (column, value) in index.columns.iter().zip(values) {
            lookup[column.position()] = value;
        }
        let Some((tree, layouts)) = &self.partitions else {
            return Ok(Some((
                KeyIndex { table: &self.parent, layout: &self.layout, position: self.access.index },
                lookup,
            )));
        };
        let Ok(member_index) = tree.route_row(&lookup, eval, &|part| part.detach_pending) else {
            return Ok(None);
        };
        let member = &tree.members[member_index];
        let numbers = self.key.referenced.iter();
        let numbers: Vec<i16> =
            numbers.filter_map(|attnum| member.table.matching_attnum(&self.parent, *attnum)).collect();
        let Some(position) = member.table.find_key_index(&numbers, self.key.is_temporal) else {
            return Ok(None);
        };
        let layout = layouts[member_index].get_or_init(|| TableLayout::new(&member.table));
        Ok(Some((KeyIndex { table: &member.table, layout, position }, member.to_member_row(lookup))))
    }

    /// Returns true if `key` belongs to an index of the referenced table as this plan knows it.
    fn is_current_key(&self, key: &[u8]) -> bool {
        match &self.partitions {
            None => index_of(key) == Some(self.layout.indexes[self.access.index].id),
            Some((tree, _)) => {
                let mut indexes = tree.members.iter().flat_map(|member| &member.table.indexes);
                indexes.any(|index| index_of(key) == Some(index.id))
            }
        }
    }

    fn missing_key_error(&self, table: &TableDesc, row: &[Datum], text: &TextContext) -> SqlError {
        let described = format_key_detail(table, &self.columns, row, text);
        let detail = format!("Key{described} is not present in table \"{}\".", self.parent.name);
        self.violation(table, text).detail(detail)
    }

    fn violation(&self, table: &TableDesc, text: &TextContext) -> SqlError {
        violation(
            SqlState::FOREIGN_KEY_VIOLATION,
            format!(
                "insert or update on table \"{}\" violates foreign key constraint \"{}\"",
                table.name, self.key.name
            ),
            table,
            &self.key,
            text,
        )
    }
}

fn violation(
    state: SqlState,
    message: String,
    table: &TableDesc,
    key: &ForeignKeyDesc,
    text: &TextContext,
) -> SqlError {
    let mut error = SqlError::new(state, message);
    let fields = error.fields_mut();
    fields.schema = text.schema_name(table.schema);
    fields.table = Some(table.name.clone());
    fields.constraint = Some(key.name.clone());
    error
}

/// Formats ` (a, b)=(1, x)` for an error detail. Returns an empty string if the current role may
/// not read the columns.
fn format_key_detail(table: &TableDesc, columns: &[usize], row: &[Datum], text: &TextContext) -> String {
    if !columns.iter().all(|column| text.can_read_column(table.id, table.columns[*column].attnum)) {
        return String::new();
    }
    let names: Vec<&str> = columns.iter().map(|column| table.columns[*column].name.as_str()).collect();
    let value = |column: &usize| {
        let shown = text_for_message(&row[*column], table.columns[*column].ty, text);
        shown.map_or("null".to_owned(), |shown| shown.to_string())
    };
    let values: Vec<String> = columns.iter().map(value).collect();
    format!(" ({})=({})", names.join(", "), values.join(", "))
}

impl InboundForeignKey {
    fn new(
        table: &TableDesc,
        inbound: &IncomingForeignKey,
        rules: &Arc<WriteConstraints>,
    ) -> Result<InboundForeignKey> {
        let compiled = |assignments: &[Assignment]| {
            assignments.iter().map(|a| Ok((a.column, Program::compile(&a.value)?))).collect::<Result<_>>()
        };
        let writer = |assignments: &[Assignment]| {
            TableWriter::with_members(inbound.child.clone(), rules, WriteOperation::new(&(0..0), assignments))
        };
        let updates = !inbound.on_update.is_empty() || !inbound.on_delete.is_empty();
        let mut triggers = rules.tables.values().flat_map(|rules| &rules.triggers);
        let writers = match updates && triggers.any(|(trigger, _)| !trigger.columns.is_empty()) {
            true => Some(Box::new([writer(&inbound.on_update)?, writer(&inbound.on_delete)?])),
            false => None,
        };
        let omitted = if updates || inbound.key.is_temporal {
            Vec::new()
        } else {
            omitted_by_cascade(&inbound.child, rules)
        };
        Ok(InboundForeignKey {
            writers,
            key: inbound.key.clone(),
            child: inbound.child.clone(),
            columns: positions(table, &inbound.key.referenced),
            index: inbound.index,
            child_lookup: compile_omitting(&inbound.rows, &omitted)?,
            index_lookups: IndexLookup::find_in(&inbound.rows, true)?,
            is_index_lookup: is_index_lookup(&inbound.rows),
            is_one_scan: is_one_scan(&inbound.rows, inbound.child.id),
            on_update: compiled(&inbound.on_update)?,
            on_delete: compiled(&inbound.on_delete)?,
        })
    }
}

fn is_one_scan(node: &Node, id: Oid) -> bool {
    match &node.op {
        Op::TableScan { table, .. } => table.id == id,
        _ => matches!(children(node)[..], [input] if is_one_scan(input, id)),
    }
}

/// Returns true if the plan reads its table through key conditions and not with a full scan.
fn is_index_lookup(node: &Node) -> bool {
    match &node.op {
        Op::TableScan { access, .. } => access.is_keyed(),
        _ => children(node).into_iter().all(is_index_lookup),
    }
}

impl ForeignKeyChecks {
    /// Compiles the checks for the tables in `rules`. Returns `None` if there are no key
    /// constraints to check.
    pub fn new(rules: &Arc<WriteConstraints>) -> Result<Option<Arc<ForeignKeyChecks>>> {
        let has_checks = |rules: &TableConstraints| {
            let has_late = rules.table.deferred_keys().next().is_some();
            !rules.outgoing_keys.is_empty() || !rules.incoming_keys.is_empty() || has_late
        };
        if !rules.tables.values().any(has_checks) {
            return Ok(None);
        }
        let mut tables = BTreeMap::new();
        for (id, rules_of_table) in &rules.tables {
            let table = &rules_of_table.table;
            let inbound =
                rules_of_table.incoming_keys.iter().map(|r| InboundForeignKey::new(table, r, rules));
            let inbound = inbound.collect::<Result<_>>()?;
            let writer = TableWriter::with_members(table.clone(), rules, WriteOperation::default())?;
            tables.insert(*id, ConstrainedTable { writer, inbound });
        }
        Ok(Some(Arc::new(ForeignKeyChecks { tables })))
    }

    /// Runs the queued checks and referential actions at the end of a statement. Rows that the
    /// actions change are added to the AFTER trigger events.
    pub fn run_checks<'a>(
        &'a self,
        cx: &'a mut Context<'_>,
        events: &'a mut StatementEvents,
    ) -> BoxFuture<'a, Result<()>> {
        if events.is_empty() {
            return Box::pin(std::future::ready(Ok(())));
        }
        self.run_all_checks(cx, events)
    }

    #[boxed]
    async fn run_all_checks(&self, cx: &mut Context<'_>, events: &mut StatementEvents) -> Result<()> {
        // Make the statement's writes visible.
        cx.txn.writes.advance_command();
        if events.early_references > 0 && !events.parent_changes.is_empty() {
            // PostgreSQL handles events in order: a new row whose parent a later operation deletes
            // violates the constraint, instead of being removed by the cascade.
            let earlier = events.references.drain(..std::mem::take(&mut events.early_references)).collect();
            Box::pin(self.check_references(cx, earlier)).await?;
        }
        let needs_final_check = |removed: &RemovedKey<'_>| {
            matches!(removed.action(), ReferentialAction::NoAction | ReferentialAction::SetDefault)
        };
        let (mut next, mut has_final_checks, mut locked) = (0, false, None);
        while next < events.parent_changes.len() {
            let removed = self.next_removed_keys(events, &mut next)?;
            has_final_checks |= removed.iter().any(needs_final_check);
            locked = self.run_actions(cx, removed, events).await?;
        }
        next = 0;
        while has_final_checks && next < events.parent_changes.len() {
            let mut removed = self.next_removed_keys(events, &mut next)?;
            removed.retain(needs_final_check);
            // SET DEFAULT is checked too, because the default may be the removed key.
            removed.sort_by_key(|removed| removed.action() == ReferentialAction::SetDefault);
            for removed in removed.chunks(tunable!(CHECK_BATCH_KEYS)) {
                self.check_no_action(cx, removed, locked.as_ref()).await?;
            }
        }
        events.parent_changes = EventQueue::default();
        self.check_references(cx, std::mem::take(&mut events.references)).await?;
        let (key_check, mut next) = (std::mem::take(&mut events.key_checks), 0);
        while next < key_check.len() {
            let mut key_batch = Vec::new();
            while key_batch.len() < SORTED_LOCK_KEYS && next < key_check.len() {
                let read = key_check.read(next)?;
                next += read.len() as u64;
                key_batch.extend(read);
            }
            self.check_key_conflicts(cx, key_batch).await?;
        }
        Ok(cx.txn.finish_expected_locks().await?)
    }

    /// Reads a batch of parent key changes starting at `next`, advances `next`, and pairs each
    /// change with its foreign keys.
    fn next_removed_keys(&self, events: &StatementEvents, next: &mut u64) -> Result<Vec<RemovedKey<'_>>> {
        let parent_changes = events.parent_changes.read(*next)?;
        *next += parent_changes.len() as u64;
        let mut removed = Vec::new();
        parent_changes
            .into_iter()
            .for_each(|parent_change| self.collect_removed_keys(parent_change, &mut removed));
        Ok(removed)
    }

    /// Appends one entry to `out` for each foreign key whose referenced key the change removes.
    fn collect_removed_keys<'l>(&'l self, change: ParentKeyChange, out: &mut Vec<RemovedKey<'l>>) {
        let Some(constrained) = self.tables.get(&change.parent.table) else { return };
        let to_full_row = |values: &Datum| {
            let mut row = vec![Datum::Null; constrained.writer.table.columns.len()];
            if let Datum::Record(values) = values {
                for (column, (_, value)) in change.parent.columns.iter().zip(&values.fields) {
                    row[*column] = value.clone();
                }
            }
            row
        };
        let (old, new) = (to_full_row(&change.old), change.new.as_ref().map(to_full_row));
        for foreign_key in &constrained.inbound {
            if change.parent.constraint.is_some_and(|constraint| constraint != foreign_key.key.id) {
                continue;
            }
            let index = &constrained.writer.layout.indexes[foreign_key.index];
            let Some(key) = unique_key(index, &old) else { continue };
            let is_unchanged = |new: &Vec<Datum>| {
                let is_same = if foreign_key.key.on_update == ReferentialAction::NoAction {
                    is_equal
                } else {
                    is_identical
                };
                foreign_key
                    .columns
                    .iter()
                    .all(|at| is_same(&old[*at], &new[*at], constrained.writer.column_kind(*at)))
            };
            if new.as_ref().is_some_and(is_unchanged) {
                continue;
            }
            let (change, old, new) = (change.clone(), old.clone(), new.clone());
            out.push(RemovedKey { foreign_key, change, old, new, key });
        }
    }

    /// Runs the referential actions for removed keys, and returns the keys that it has locked.
    async fn run_actions(
        &self,
        cx: &mut Context<'_>,
        removed: Vec<RemovedKey<'_>>,
        events: &mut StatementEvents,
    ) -> Result<Option<LockedKeys>> {
        let (checked_later, removed): (Vec<_>, Vec<_>) =
            removed.into_iter().partition(|removed| removed.action() == ReferentialAction::NoAction);
        if removed.is_empty() {
            return Ok(None);
        }
        let mut keys: Vec<Bytes> = removed.iter().map(|removed| removed.key.clone()).collect();
        let spans = child_spans(cx, removed.iter().chain(&checked_later));
        let now = lock_key_existence(cx, &keys, spans.as_deref()).await?;
        keys.sort_unstable();
        let locked = LockedKeys { keys, now };
        if !checked_later.is_empty() && checked_later.iter().all(|removed| locked.contains(removed)) {
            // The NO ACTION checks will read at the same timestamp, so one request serves both.
            let all: Vec<&RemovedKey<'_>> = removed.iter().chain(&checked_later).collect();
            prefetch_children(cx, &all, now).await?;
        }
        for removed in removed.chunk_by(|a, b| a.foreign_key.child.owner == b.foreign_key.child.owner) {
            // Run as the owner of the referencing table. Otherwise its triggers, defaults and
            // checks would run with the privileges of the role that changes the parent.
            let caller = cx.switch_role(removed[0].foreign_key.child.owner);
            let result = self.run_actions_on_rows(cx, removed, now, events).await;
            cx.restore_role(caller);
            result?;
        }
        Ok(Some(locked))
    }

    /// Returns the writer for the action on a removed key's referencing rows, or `None` if there
    /// must be no such rows.
    fn action_writer<'a>(&'a self, removed: &RemovedKey<'a>) -> Option<&'a TableWriter> {
        match removed.foreign_key.writers.as_deref() {
            _ if removed.is_restrict() => None,
            Some([on_update, on_delete]) => Some(if removed.new.is_some() { on_update } else { on_delete }),
            None => self.tables.get(&removed.foreign_key.child.id).map(|child| &child.writer),
        }
    }

    async fn run_actions_on_rows(
        &self,
        cx: &mut Context<'_>,
        removed_keys: &[RemovedKey<'_>],
        now: Timestamp,
        events: &mut StatementEvents,
    ) -> Result<()> {
        let mut prefetched = PrefetchProgress::default();
        for (position, removed) in removed_keys.iter().enumerate() {
            if prefetched.is_due(position, cx.txn) {
                prefetched.end = position + self.prefetch_actions(cx, &removed_keys[position..], now).await?;
            }
            let writer = self.action_writer(removed);
            let triggered = writer.filter(|writer| writer.triggers.is_some());
            if let Some(writer) = triggered {
                Box::pin(writer.before_statement(cx, events, &[removed.event()])).await?;
                // The search must see any referencing rows that the triggers wrote.
                cx.txn.writes.advance_command();
            }
            let command = cx.txn.writes.seq();
            let changed = self.act_on_children(cx, removed, now, None, events).await?;
            if !changed.is_empty() {
                // These rows are locked now, so a second search sees their final versions.
                cx.txn.participants.forget_latest_reads(now, command);
                let later = cx.txn.latest_timestamp(None).await?;
                if !self.act_on_children(cx, removed, later, Some(&changed), events).await?.is_empty() {
                    return Err(concurrent_update_error());
                }
            }
            if let Some(writer) = triggered {
                writer.queue_after_statement(
                    events,
                    &[removed.event()],
                    Some(removed.foreign_key.child.owner),
                );
            }
            cx.txn.writes.advance_command();
        }
        Ok(())
    }

    /// Applies the action to the rows that reference a key at `now`, or only to those with the keys
    /// `only`. Under READ COMMITTED, rows that have changed since are just locked. Returns their
    /// old and new keys.
    #[boxed]
    async fn act_on_children(
        &self,
        cx: &mut Context<'_>,
        removed: &RemovedKey<'_>,
        now: Timestamp,
        only: Option<&BTreeSet<Bytes>>,
        events: &mut StatementEvents,
    ) -> Result<BTreeSet<Bytes>> {
        let mut changed = BTreeSet::new();
        let Some(writer) = self.action_writer(removed) else {
            return self.check_unreferenced(cx, removed, now, &|_| Ok(true)).await.map(|()| changed);
        };
        let mut rows = ChildRowScan::open(cx.eval, removed);
        while let Some(batch) = rows.next(cx, now).await? {
            removed.expect_locks(cx, writer, &batch);
            for row in batch {
                if only.is_some_and(|keys| !keys.contains(split_child_row(writer, &row).0)) {
                    continue;
                }
                removed.check_rules()?;
                let mut state = WriteState::new(false);
                apply_action(cx, writer, removed, (&row, now), &mut state, &mut changed).await?;
                events.append(&mut state.events, cx)?;
            }
        }
        Ok(changed)
    }

    /// Checks that no row references a removed key, unless the key exists again. Deferred
    /// constraints are queued in the transaction instead.
    async fn check_no_action(
        &self,
        cx: &mut Context<'_>,
        removed: &[RemovedKey<'_>],
        locked: Option<&LockedKeys>,
    ) -> Result<()> {
        if cx.txn.should_prefetch() {
            let mut locks = ExpectedLocks::default();
            removed
                .iter()
                .filter(|removed| !removed.foreign_key.key.is_temporal)
                .for_each(|removed| locks.add_row(removed.key.clone(), LockStrength::Exclusive));
            locks.declare(cx.txn);
        }
        let mut left = Vec::with_capacity(removed.len());
        for removed in removed {
            let key = &removed.foreign_key.key;
            let is_deferrable = key.deferrable && removed.action() == ReferentialAction::NoAction;
            if is_deferrable && cx.eval.session.is_deferred(key.id, key.deferred)? {
                let mut parent_change = removed.change.clone();
                parent_change.parent.constraint = Some(key.id);
                cx.txn.writes.defer(Arc::new(DeferredEvent::ParentChange(parent_change)));
            } else if key.is_temporal {
                self.check_removed_period(cx, removed).await?;
            } else if cx
                .txn
                .get_locked(&removed.key, Locking::rechecked(LockStrength::Exclusive))
                .await?
                .value
                .is_none()
            {
                left.push(removed);
            }
        }
        if left.is_empty() {
            return Ok(());
        }
        let keys: Vec<Bytes> = left.iter().map(|removed| removed.key.clone()).collect();
        // A trigger may have seen commits after the earlier timestamp, so do not reuse it then.
        let is_locked = |locked: &&LockedKeys| {
            cx.session.is_none() && left.iter().all(|removed| locked.contains(removed))
        };
        let now = match locked.filter(is_locked) {
            Some(locked) => locked.now,
            None => {
                let spans = child_spans(cx, left.iter().copied());
                lock_key_existence(cx, &keys, spans.as_deref()).await?
            }
        };
        let mut prefetched = PrefetchProgress::default();
        for (position, removed) in left.iter().enumerate() {
            if prefetched.is_due(position, cx.txn) {
                prefetched.end = position + prefetch_children(cx, &left[position..], now).await?.0;
            }
            self.check_unreferenced(cx, removed, now, &|_| Ok(true)).await?;
        }
        Ok(())
    }

    /// Fails if a row that `is_violation` accepts references a removed key at `now` and is not
    /// being deleted. Like PostgreSQL, it finds that out by locking the row FOR KEY SHARE.
    async fn check_unreferenced(
        &self,
        cx: &mut Context<'_>,
        removed: &RemovedKey<'_>,
        mut now: Timestamp,
        is_violation: &(dyn Fn(&[Datum]) -> Result<bool> + Sync),
    ) -> Result<()> {
        for _ in 0..MAX_CHILD_SEARCHES {
            // The sequence number tells this search from those for other keys.
            cx.txn.writes.advance_command();
            let (command, mut has_changed) = (cx.txn.writes.seq(), false);
            let mut rows = ChildRowScan::open(cx.eval, removed);
            while let Some(batch) = rows.next(cx, now).await? {
                for row in batch {
                    if is_violation(&row)? {
                        let key = bytea(&row[removed.foreign_key.child.columns.len()]);
                        if lock_child(cx.txn, key, now).await? {
                            return Err(self.still_referenced_error(removed, &cx.eval.text));
                        }
                        has_changed = true;
                    }
                }
            }
            if !has_changed {
                return Ok(());
            }
            // A row may only have moved to another key.
            cx.txn.participants.forget_latest_reads(now, command);
            now = cx.txn.latest_timestamp(None).await?;
        }
        Err(concurrent_update_error())
    }

    fn still_referenced_error(&self, removed: &RemovedKey<'_>, text: &TextContext) -> SqlError {
        let InboundForeignKey { key, child, columns, .. } = removed.foreign_key;
        let table = &self.tables[&removed.change.parent.table].writer.table;
        let (state, setting, still) = match removed.is_restrict() {
            true => (SqlState::RESTRICT_VIOLATION, "RESTRICT setting of ", ""),
            false => (SqlState::FOREIGN_KEY_VIOLATION, "", "still "),
        };
        let message = format!(
            "update or delete on table \"{}\" violates {setting}foreign key constraint \"{}\" on table \"{}\"",
            table.name, key.name, child.name
        );
        let described = format_key_detail(table, columns, &removed.old, text);
        let detail = format!("Key{described} is {still}referenced from table \"{}\".", child.name);
        violation(state, message, child, key, text).detail(detail)
    }

    async fn check_references(&self, cx: &mut Context<'_>, references: Vec<ReferenceCheck>) -> Result<()> {
        let mut by_table: BTreeMap<Oid, Vec<ReferenceCheck>> = BTreeMap::new();
        for reference_check in references {
            let Some(writer) = self.tables.get(&reference_check.table).map(|constrained| &constrained.writer)
            else {
                continue;
            };
            let Some(reference) = writer.foreign_key(reference_check.constraint) else { continue };
            let key = &reference.key;
            if key.deferrable && cx.eval.session.is_deferred(key.id, key.deferred)? {
                cx.txn.writes.defer(Arc::new(DeferredEvent::Reference(reference_check)));
            } else if let Some(reference_check) =
                writer.refresh_reference(cx.txn, reference_check, cx.eval).await?
            {
                by_table.entry(reference_check.table).or_default().push(reference_check);
            }
        }
        for (table, references) in by_table {
            let writer = &self.tables[&table].writer;
            let relations =
                writer.key_constraints.as_ref().expect("a table with queued references has foreign keys");
            for reference_check in relations.find_missing(cx.txn, references).await? {
                writer.report_missing_key(cx, &reference_check).await?;
            }
        }
        Ok(())
    }
}

impl ForeignKeyChecks {
    /// Checks that no other row conflicts with the key of each new or updated row.
    async fn check_key_conflicts(
        &self,
        cx: &mut Context<'_>,
        key_check: Vec<KeyConflictCheck>,
    ) -> Result<()> {
        let mut due = Vec::with_capacity(key_check.len());
        for key_check in key_check {
            let Some(writer) = self.tables.get(&key_check.table).map(|constrained| &constrained.writer)
            else {
                continue;
            };
            if let Some(reference) = writer.foreign_key(key_check.constraint) {
                reference.check_new_period(cx, writer, key_check).await?;
                continue;
            }
            let mut deferrable = writer.table.deferred_keys();
            let found =
                deferrable.find(|(position, _)| writer.table.indexes[*position].id == key_check.constraint);
            let Some((position, deferrable)) = found else { continue };
            if deferrable.deferrable
                && cx.eval.session.is_deferred(key_check.constraint, deferrable.deferred)?
            {
                cx.txn.writes.defer(Arc::new(DeferredEvent::KeyConflict(key_check)));
            } else {
                due.push((key_check, position, writer));
            }
        }
        // Lock in key order, so that two transactions with the same keys do not deadlock.
        due.sort_by(|(a, ..), (b, ..)| a.key.cmp(&b.key));
        for due in due.chunks(tunable!(CHECK_BATCH_KEYS)) {
            // Another transaction that writes the same key waits for this lock, and then sees this
            // row.
            let keys: Vec<Bytes> = due.iter().map(|(key_check, ..)| key_check.key.clone()).collect();
            let now = lock_key_existence(cx, &keys, None).await?;
            if keys.len() > 1 && cx.txn.should_prefetch() {
                let scans: Vec<_> =
                    keys.iter().map(|key| (prefix_scan(key), CONFLICT_PREFETCH_ENTRIES)).collect();
                let saved = cx.txn.enter(View::Latest(now));
                let prefetched = cx.txn.prefetch_spans(&scans, u32::MAX, Read::PLAIN).await;
                cx.txn.leave(saved);
                prefetched?;
            }
            for (key_check, position, writer) in due {
                writer.check_key_conflict(cx, key_check, *position, now).await?;
            }
        }
        Ok(())
    }
}

impl RemovedKey<'_> {
    fn action(&self) -> ReferentialAction {
        if self.new.is_some() { self.foreign_key.key.on_update } else { self.foreign_key.key.on_delete }
    }

    /// Returns the trigger event that the action causes on the referencing table.
    fn event(&self) -> TriggerOp {
        match (&self.new, self.action()) {
            (None, ReferentialAction::Cascade) => TriggerOp::Delete,
            _ => TriggerOp::Update,
        }
    }

    /// Returns what the action assigns to a referencing row, or `None` if it deletes the row.
    fn assignments(&self) -> Option<&Assignments> {
        match &self.new {
            Some(_) => Some(&self.foreign_key.on_update),
            None if self.action() == ReferentialAction::Cascade => None,
            None => Some(&self.foreign_key.on_delete),
        }
    }

    /// Returns the context in which the child lookup finds the referencing rows.
    fn lookup_context(&self, eval: &EvalContext) -> EvalContext {
        let params = self.foreign_key.columns.iter().map(|column| self.old[*column].clone()).collect();
        EvalContext { params, outer: Vec::new(), memo: None, ..eval.clone() }
    }

    fn is_restrict(&self) -> bool {
        self.action() == ReferentialAction::Restrict
    }

    /// Fails if the action would update a referencing row and so bypass an ON UPDATE rule of its
    /// table.
    fn check_rules(&self) -> Result<()> {
        let child = &self.foreign_key.child;
        if self.event() == TriggerOp::Update && child.rules.iter().any(|rule| rule.event == RuleEvent::Update)
        {
            let what = format!("a foreign key's update of \"{}\", which has UPDATE rules,", child.name);
            return Err(SqlError::unsupported(what));
        }
        Ok(())
    }
}

/// Takes the existence locks of `keys`, so that a transaction that wants to reference them must
/// wait for this one. Returns a timestamp at which all earlier referencing transactions are
/// visible, in `spans` if given.
async fn lock_key_existence(
    cx: &mut Context<'_>,
    keys: &[Bytes],
    spans: Option<&[(Bytes, Bytes)]>,
) -> Result<Timestamp> {
    if keys.len() > 1 && cx.txn.should_prefetch() {
        let mut locks = ExpectedLocks::default();
        keys.iter().for_each(|key| locks.add_existence(key));
        locks.declare(cx.txn);
    }
    for key in keys {
        cx.txn.lock(&existence_lock(key), LockStrength::Exclusive).await?;
    }
    Ok(cx.txn.latest_timestamp(spans).await?)
}

/// Waits for a deletion of the referencing row that had `key` at `now`. Returns false if it has
/// changed since. Above READ COMMITTED, a deletion is a serialization failure.
#[boxed]
async fn lock_child(txn: &mut Txn, key: &[u8], now: Timestamp) -> Result<bool> {
    // The row may follow a fixed snapshot, and still counts.
    let on_newer = if txn.snapshot.is_kept(&txn.options) { OnNewer::Return } else { OnNewer::Recheck };
    let found =
        txn.get_locked(key, Locking { on_newer, ..Locking::rechecked(LockStrength::KEY_SHARE) }).await?;
    match found.value {
        None if txn.options.isolation != Isolation::ReadCommitted => Err(concurrent_update_error()),
        value => Ok(value.is_some() && found.changed_at.is_none_or(|ts| ts <= now)),
    }
}

/// Returns the spans that are searched for the rows that reference `removed`, if they are few and
/// there are several shards.
fn child_spans<'a, 'l: 'a>(
    cx: &Context<'_>,
    removed: impl Iterator<Item = &'a RemovedKey<'l>>,
) -> Option<Vec<(Bytes, Bytes)>> {
    const MAX_SPANS: usize = 64;
    let mut spans = cx.txn.db.is_multi_shard().then(Vec::new)?;
    for removed in removed {
        let InboundForeignKey { child, index_lookups, is_one_scan, .. } = removed.foreign_key;
        let lookup = index_lookups.first().filter(|_| *is_one_scan && spans.len() < MAX_SPANS)?;
        lookup.add_spans(child, &removed.lookup_context(cx.eval), &mut spans)?;
    }
    Some(spans)
}

fn prefix_scan(prefix: &Bytes) -> Scan {
    Scan { start: prefix.clone(), end: encoding::prefix_end(prefix).into(), reverse: false }
}

/// A scan of the child rows that reference a removed key.
struct ChildRowScan {
    operator: Box<dyn Operator>,
    eval: EvalContext,
    /// See [`InboundForeignKey::is_index_lookup`].
    is_index_lookup: bool,
}

impl ChildRowScan {
    fn open(eval: &EvalContext, removed: &RemovedKey<'_>) -> ChildRowScan {
        let eval = removed.lookup_context(eval);
        let InboundForeignKey { child_lookup, is_index_lookup, .. } = removed.foreign_key;
        ChildRowScan {
            operator: child_lookup.open(&ExecState::default()),
            eval,
            is_index_lookup: *is_index_lookup,
        }
    }

    /// Returns the next rows, reading at timestamp `now`.
    async fn next(&mut self, cx: &mut Context<'_>, now: Timestamp) -> Result<Option<Vec<Vec<Datum>>>> {
        let left = cx.txn.enter(if self.is_index_lookup { View::Checked(now) } else { View::Latest(now) });
        let mut inner = Context {
            txn: &mut *cx.txn,
            node: cx.node,
            eval: &mut self.eval,
            memory: cx.memory,
            isolation: cx.isolation,
            cancel: cx.cancel,
            read: Read::PLAIN,
            session: None,
        };
        let batch = self.operator.next(&mut inner).await;
        cx.txn.leave(left);
        let Some(batch) = batch? else { return Ok(None) };
        let batch = batch.compact();
        let rows = (0..batch.rows).map(|i| {
            let mut row = Vec::new();
            read_row(&batch, i, &mut row);
            row
        });
        Ok(Some(rows.collect()))
    }
}

/// Splits a result of the child lookup into the row's key and its columns.
fn split_child_row<'r>(writer: &TableWriter, row: &'r [Datum]) -> (&'r [u8], &'r [Datum]) {
    let (row, rest) = row.split_at(writer.table.columns.len());
    let Datum::Bytea(key) = &rest[0] else {
        unreachable!("the child lookup returns the row key after the columns")
    };
    (key, row)
}

/// Applies the referential action to a child row that was read at `now`, or adds its keys to
/// `changed`.
async fn apply_action(
    cx: &mut Context<'_>,
    writer: &TableWriter,
    removed: &RemovedKey<'_>,
    (row, now): (&[Datum], Timestamp),
    state: &mut WriteState,
    changed: &mut BTreeSet<Bytes>,
) -> Result<()> {
    let (key, row) = split_child_row(writer, row);
    let assignments = removed.assignments();
    let (strength, verb) = match assignments {
        Some(assignments) => (writer.update_lock_strength(assigned_columns(assignments)), "updated"),
        None => (LockStrength::Exclusive, "deleted"),
    };
    let found = cx.txn.get_locked(key, Locking::rechecked(strength)).await?;
    if found.changed_at.is_some_and(|ts| ts > now) {
        let key = Bytes::copy_from_slice(key);
        changed.extend(
            cx.txn
                .follow_row(key.clone(), now, Locking::rechecked(strength), &|_| true)
                .await?
                .map(|row| row.key),
        );
        changed.insert(key);
        return Ok(());
    }
    let Some(seen) = found.value else { return Ok(()) };
    let old = OldRow { key, values: row, lock: RowLock::Locked { seen: Some(&seen), verb } };
    let Some(assignments) = assignments else { return delete_row(cx, state, writer, old).await.map(|_| ()) };
    let mut new = apply_assignments(assignments, row, removed.new.as_deref().unwrap_or_default(), cx).await?;
    update_row(cx, state, writer, old, &mut new, &[]).await.map(|_| ())
}

impl TableWriter {
    /// Reads a row, with the out-of-line values of the columns that `is_needed` accepts.
    async fn get_row(
        &self,
        txn: &mut Txn,
        key: &[u8],
        is_needed: impl Fn(usize) -> bool,
    ) -> Result<Option<Vec<Datum>>> {
        let Some(value) = txn.get(key).await? else { return Ok(None) };
        let mut row = Vec::new();
        decode_columns(txn, &self.layout.row, (key, &value[..]), &mut row, is_needed).await?;
        Ok(Some(row))
    }

    fn foreign_key(&self, constraint: Oid) -> Option<&OutboundForeignKey> {
        let references = &self.key_constraints.as_ref()?.references;
        references.iter().find(|reference| reference.key.id == constraint)
    }

    /// Recomputes a queued check if necessary. Since it was queued, this transaction may have
    /// rewritten the referenced table, with new index IDs and column types. Returns `None` if the
    /// row no longer references anything.
    async fn refresh_reference(
        &self,
        txn: &mut Txn,
        reference_check: ReferenceCheck,
        eval: &EvalContext,
    ) -> Result<Option<ReferenceCheck>> {
        let reference =
            self.foreign_key(reference_check.constraint).expect("the caller has found this foreign key");
        if reference.is_current_key(&reference_check.key) {
            return Ok(Some(reference_check));
        }
        let is_needed = |column: usize| reference.columns.contains(&column);
        let Some(row) = self.get_row(txn, &reference_check.row, is_needed).await? else { return Ok(None) };
        if reference.columns.iter().any(|column| row[*column].is_null()) {
            return Ok(None);
        }
        let key = reference.referenced_key(&row, eval)?;
        Ok(Some(ReferenceCheck { key, ..reference_check }))
    }

    /// Handles a missing referenced key. Fails if the referencing row still exists and still
    /// references it.
    async fn report_missing_key(&self, cx: &mut Context<'_>, reference_check: &ReferenceCheck) -> Result<()> {
        let reference =
            self.foreign_key(reference_check.constraint).expect("the caller has found this foreign key");
        let is_needed = |column: usize| reference.columns.contains(&column);
        let Some(row) = self.get_row(cx.txn, &reference_check.row, is_needed).await? else { return Ok(()) };
        let has_null = reference.columns.iter().any(|column| row[*column].is_null());
        if has_null || reference.referenced_key(&row, cx.eval)? != reference_check.key {
            return Ok(());
        }
        // A client that catches the error learns that the key is missing, so SERIALIZABLE must
        // record that as an ordinary read.
        let must_record_read = cx.isolation == Isolation::Serializable && !reference_check.key.is_empty();
        if must_record_read && cx.txn.get(&reference_check.key).await?.is_some() {
            return Err(concurrent_update_error());
        }
        Err(reference.missing_key_error(&self.table, &row, &cx.eval.text))
    }
}
