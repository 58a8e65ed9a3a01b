//! Use of a table whose descriptor is newer than the transaction's snapshot.
//!
//! The snapshot normally moves past the change (invariant `catalog-freshness`). If it cannot, the
//! transaction compares the descriptor with the one at its snapshot. ANALYZE, GRANT and COMMENT do
//! not affect how rows are read. Neither does CREATE INDEX, provided that no plan scans the new
//! index, which lacks the rows of older snapshots. A dump thus survives all of these.
//!
//! A REPEATABLE READ transaction also maintains such an index. It can change only rows that are
//! unchanged since its snapshot, so the index has exactly the entries that it expects for them.
//! Uniqueness is checked against the latest entries, as in PostgreSQL.
//!
//! No retry can replace an imported snapshot. It is therefore used with any descriptor that can
//! still describe the old rows, and a table that was created later appears empty.

use std::collections::BTreeMap;

use cairn_kv::{Timestamp, boxed, safeguard};
use cairn_sql_catalog::rowenc::bucket::{has_any_key, index_of};
use cairn_sql_catalog::{Catalog, ColumnDesc, Descriptor, TableDesc, codec};
use cairn_sql_types::Oid;
use cairn_txn::{Isolation, LockStrength, Txn, TxnError};

use super::SqlNode;
use super::transaction::Transaction;
use crate::Result;

/// The results of [`added_indexes`], by the table's OID and version and by the snapshot.
pub(super) type NewerTables = BTreeMap<(Oid, u64, Timestamp), Vec<Oid>>;

impl Transaction {
    /// Returns the timestamp that the snapshot must reach for a plan that locks `table` with
    /// `strength`.
    ///
    /// A writer also depends on triggers and constraints. If they leave it without writes, a
    /// SERIALIZABLE transaction takes effect at its snapshot, where they must exist already.
    pub(super) fn required_snapshot(&self, table: &TableDesc, strength: LockStrength) -> Timestamp {
        if self.options.isolation == Isolation::Serializable
            && strength == LockStrength::RowExclusive
            && safeguard!(writer_follows_triggers, table.changed_at > table.layout_changed_at)
        {
            table.changed_at
        } else {
            table.layout_changed_at
        }
    }

    /// Prepares to run a plan on `table`, which it locks with `strength`, and whose layout may have
    /// changed after the snapshot. Returns false if the statement must be planned again. Fails with
    /// 40001 if the snapshot must move and cannot.
    #[boxed]
    pub(super) async fn use_newer_table(
        &mut self,
        node: &SqlNode,
        table: &TableDesc,
        strength: LockStrength,
    ) -> Result<bool> {
        if let Some(attempt) = &self.txn.options.attempt {
            return Err(attempt.decline(cairn_txn::shipping::DeclineReason::Failed).into());
        }
        let required = self.required_snapshot(table, strength);
        let conflict = match self.txn.refresh_to(required).await {
            Err(conflict @ TxnError::Retry { .. }) => conflict,
            outcome => return Ok(outcome.map(|()| true)?),
        };
        let Some(snapshot) = self.txn.snapshot.current() else { return Err(conflict.into()) };
        let key = (table.id, table.version, snapshot);
        // At the other levels, a writer is retried with a new snapshot.
        let may_write = self.options.isolation == Isolation::RepeatableRead;
        let (is_imported, may_differ) =
            (self.txn.snapshot.is_imported(), may_write || strength == LockStrength::AccessShare);
        let added = match self.newer_tables.get(&key).filter(|_| may_differ || !is_imported) {
            Some(added) => Some(added.clone()),
            None => {
                let past = node.catalog_at(snapshot).await.ok();
                // Only with an imported snapshot can the transaction have altered the table itself.
                let present = match is_imported {
                    true => node.catalog(),
                    false => self.changes.apply(&node.catalog()),
                };
                match past {
                    Some(past) if is_imported && may_differ => {
                        indexes_without_old_rows(&mut self.txn, table.id, &past, &present).await?
                    }
                    past => past.and_then(|past| added_indexes(table.id, &past, &present)),
                }
            }
        };
        let added = added.filter(|added| added.is_empty() || may_differ).ok_or(conflict)?;
        let is_usable = added.iter().all(|index| table.indexes_after_snapshot.contains(index));
        for index in &added {
            if !self.changes.indexes_after_snapshot.contains(index) {
                self.changes.indexes_after_snapshot.push(*index);
                self.changes.count += 1;
            }
        }
        self.newer_tables.insert(key, added);
        let all: Vec<Oid> = self
            .newer_tables
            .iter()
            .filter(|(key, _)| key.2 == snapshot)
            .flat_map(|(_, added)| added)
            .copied()
            .collect();
        if may_write && !all.is_empty() {
            self.txn
                .snapshot
                .exempt_from_snapshot(move |key| index_of(key).is_some_and(|index| all.contains(&index)));
        }
        Ok(is_usable)
    }
}

/// Returns the indexes that a table and its descendants have gained since the catalog `past`.
/// Returns `None` if they have changed in any other way that may affect how rows are read.
fn added_indexes(table: Oid, past: &Catalog, present: &Catalog) -> Option<Vec<Oid>> {
    let descendants = Some(present.descendants(table)).filter(|now| *now == past.descendants(table))?;
    let mut added = Vec::new();
    for id in descendants.into_iter().chain([table]) {
        let (old, mut new) = (past.table(id)?, TableDesc::clone(present.table(id)?));
        added.extend(new.indexes.get(old.indexes.len()..)?.iter().map(|index| index.id));
        new.indexes.truncate(old.indexes.len());
        new.header.version = old.version;
        new.header.grants.clone_from(&old.grants);
        new.header.comments.clone_from(&old.comments);
        new.stats.clone_from(&old.stats);
        new.options.clone_from(&old.options);
        if codec::encode(&Descriptor::from(new)).ok()? != codec::encode(&Descriptor::from(old)).ok()? {
            return None;
        }
    }
    Some(added)
}

/// Like [`added_indexes`], but returns `None` only if the rows at the snapshot of `txn` are in
/// other storage, or may violate a NOT NULL constraint, on which plans rely.
#[boxed]
async fn indexes_without_old_rows(
    txn: &mut Txn,
    table: Oid,
    past: &Catalog,
    present: &Catalog,
) -> Result<Option<Vec<Oid>>> {
    let mut added = Vec::new();
    for id in present.descendants(table).into_iter().chain([table]) {
        let Some(new) = present.table(id).filter(|new| new.has_rows() && !new.is_partitioned()) else {
            continue;
        };
        let old = past.table(id);
        let is_old = |id: Oid| {
            old.is_some_and(|old| old.indexes.iter().any(|index| index.id == id && !index.is_incomplete))
        };
        let is_readable = match old {
            Some(old) => {
                let had_values = |column: &ColumnDesc| match old.position_of(column.attnum) {
                    Some(position) => old.columns[position].not_null,
                    None => column.missing.is_some(),
                };
                is_old(new.indexes[0].id)
                    && new.columns.iter().filter(|column| column.not_null).all(had_values)
            }
            // The rows of a bulk load are older than the commit that creates their table.
            None => !has_any_key(txn, new.row_storage().row_spans().collect()).await?,
        };
        if !is_readable {
            return Ok(None);
        }
        added.extend(new.indexes[1..].iter().map(|index| index.id).filter(|id| !is_old(*id)));
    }
    Ok(Some(added))
}
