//! Lookahead for a deep ON DELETE CASCADE within one table, on a node without the lease.
//!
//! Each level of a cascade costs round trips, because its keys come from the level before. After
//! several narrow levels, the statement therefore reads the rows that follow the current key, finds
//! the descendants among them in memory, and deletes those with one batch of locks. They then form
//! one wide level, for which the usual lookups find whatever the lookahead has missed.
//!
//! The read is only a prediction. A row is deleted after its parent, and only if it is unchanged
//! under its lock, so the cascade would have deleted it too. That changes the order of deletions,
//! which only routines, RESTRICT, SET NULL and SET DEFAULT could observe.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_sql_catalog::ReferentialAction::{Cascade, NoAction};
use cairn_sql_catalog::rowenc::bucket::with_first_byte;
use cairn_sql_catalog::rowenc::key::rows_end;
use cairn_sql_catalog::rowenc::large_value::has_references;
use cairn_sql_types::{Datum, Result};
use cairn_txn::{LockStrength, Locking, Purpose, Read, Scan, View};

use super::{ForeignKeyChecks, InboundForeignKey, RemovedKey, StatementEvents, positions, unique_key};
use crate::Context;
use crate::dml::expected_locks::ExpectedLocks;
use crate::dml::pipeline::{OldRow, RowLock, delete_row};
use crate::dml::writer::{TableWriter, WriteState};

/// Number of narrow levels per lookahead. Their round trips cost more than a useless read.
const LEVELS_PER_LOOKAHEAD: usize = 16;

/// A level with more keys already shares its round trips among enough rows.
const MAX_NARROW_KEYS: usize = 32;

const MAX_ROWS: u32 = 4096;
const MAX_BYTES: usize = 1 << 20;

/// A row's key, encoded value and columns.
type ScannedRow = (Bytes, Bytes, Vec<Datum>);

impl ForeignKeyChecks {
    /// Counts the level `removed` in `narrow_levels`, and deletes descendants of its keys if a
    /// lookahead is due.
    pub(super) async fn look_ahead(
        &self,
        cx: &mut Context<'_>,
        removed: &[RemovedKey<'_>],
        narrow_levels: &mut usize,
        events: &mut StatementEvents,
    ) -> Result<()> {
        *narrow_levels += usize::from(removed.len() <= MAX_NARROW_KEYS);
        if *narrow_levels < LEVELS_PER_LOOKAHEAD {
            return Ok(());
        }
        *narrow_levels = 0;
        let is_unordered = |key: &InboundForeignKey| matches!(key.key.on_delete, Cascade | NoAction);
        if cx.session.is_some()
            || !cx.txn.should_prefetch()
            || !self.tables.values().all(|table| table.inbound.iter().all(is_unordered))
        {
            return Ok(());
        }
        self.delete_descendants(cx, removed, events).await
    }

    #[boxed]
    async fn delete_descendants(
        &self,
        cx: &mut Context<'_>,
        removed: &[RemovedKey<'_>],
        events: &mut StatementEvents,
    ) -> Result<()> {
        let Some(first) = removed
            .iter()
            .filter(|removed| removed.cascades_in_own_table())
            .min_by_key(|removed| &removed.key)
        else {
            return Ok(());
        };
        let Some(writer) = self.action_writer(first).filter(|writer| writer.members.is_none()) else {
            return Ok(());
        };
        let mut children = read_following_rows(cx, writer, first).await?;
        let deleted = removed.iter().filter(|removed| removed.new.is_none());
        let mut parents: VecDeque<Bytes> = deleted.map(|removed| removed.key.clone()).collect();
        let (mut descendants, mut locks) = (Vec::new(), ExpectedLocks::default());
        while let Some(parent) = parents.pop_front() {
            for (key, value, row) in children.remove(&parent).unwrap_or_default() {
                locks.add_locked_modification(writer, (&key, &row), None, cx.eval);
                parents.push_back(key.clone());
                descendants.push((key, value, row));
            }
        }
        locks.declare(cx.txn);
        for (key, value, row) in &descendants {
            if cx.txn.get_locked(key, Locking::rechecked(LockStrength::Exclusive)).await?.value.as_ref()
                != Some(value)
            {
                break;
            }
            let mut state = WriteState::new(false);
            let old =
                OldRow { key, values: row, lock: RowLock::Locked { seen: Some(value), verb: "deleted" } };
            delete_row(cx, &mut state, writer, old).await?;
            events.append(&mut state.events, cx)?;
        }
        cx.txn.writes.advance_command();
        Ok(())
    }
}

impl RemovedKey<'_> {
    /// Returns whether this is a deleted primary key that cascades to columns of the same types in
    /// the same table.
    fn cascades_in_own_table(&self) -> bool {
        let InboundForeignKey { key, child, columns, index, .. } = self.foreign_key;
        let kind = |column: &usize| child.columns[*column].ty.kind;
        self.new.is_none()
            && key.on_delete == Cascade
            && (key.table, *index) == (child.id, 0)
            && positions(child, &key.columns).iter().map(kind).eq(columns.iter().map(kind))
    }
}

/// Reads one chunk of rows from the key of `removed` on, grouped by the key that they reference.
async fn read_following_rows(
    cx: &mut Context<'_>,
    writer: &TableWriter,
    removed: &RemovedKey<'_>,
) -> Result<BTreeMap<Bytes, Vec<ScannedRow>>> {
    let primary = writer.layout.primary();
    let scan = Scan {
        start: removed.key.clone(),
        end: with_first_byte(&rows_end(primary.id), removed.key[0]),
        reverse: false,
    };
    let now = cx.txn.latest_timestamp().await?;
    let read = Read { expected_rows: MAX_ROWS, purpose: Purpose::Prediction, ..Read::PLAIN };
    let (mut entries, mut bytes) = (Vec::new(), 0);
    let mut collect = |key: &[u8], value: &[u8]| {
        entries.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        bytes += key.len() + value.len();
        bytes < MAX_BYTES
    };
    let saved = cx.txn.enter(View::Latest(now));
    let scanned = cx.txn.read_span(&scan, read, &mut collect).await;
    cx.txn.leave(saved);
    scanned?;

    let referencing = positions(&writer.table, &removed.foreign_key.key.columns);
    let (mut children, mut parent) = (BTreeMap::<Bytes, Vec<ScannedRow>>::new(), removed.old.clone());
    // The usual lookups find and load the rows with out-of-line values.
    for (key, value) in entries.into_iter().filter(|(_, value)| !has_references(value)) {
        let row = writer.decode_root_row(&key, &value)?;
        for (from, to) in referencing.iter().zip(&removed.foreign_key.columns) {
            parent[*to] = row[*from].clone();
        }
        if let Some(parent_key) = unique_key(primary, &parent) {
            children.entry(parent_key).or_default().push((key, value, row));
        }
    }
    Ok(children)
}
