//! Use of a table whose descriptor is newer than the transaction's snapshot.
//!
//! The snapshot normally moves past the change (invariant `catalog-freshness`). If it cannot, the
//! transaction compares the descriptor with the one at its snapshot. ANALYZE, GRANT and COMMENT do
//! not affect how rows are read. Neither does CREATE INDEX, provided that no plan scans the new
//! index, which lacks the rows of older snapshots. A dump thus survives all of these.

use std::collections::BTreeMap;

use cairn_kv::{Timestamp, boxed};
use cairn_sql_catalog::{Catalog, Descriptor, TableDesc, codec};
use cairn_sql_types::Oid;
use cairn_txn::{LockStrength, TxnError};

use super::SqlNode;
use super::transaction::Transaction;
use crate::Result;

/// The results of [`added_indexes`], by the table's OID and version and by the snapshot.
pub(super) type NewerTables = BTreeMap<(Oid, u64, Timestamp), Vec<Oid>>;

impl Transaction {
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
        let conflict = match self.txn.refresh_to(table.layout_changed_at).await {
            Err(conflict @ TxnError::Retry { .. }) => conflict,
            outcome => return Ok(outcome.map(|()| true)?),
        };
        let Some(snapshot) = self.txn.current_snapshot() else { return Err(conflict.into()) };
        let key = (table.id, table.version, snapshot);
        let added = match self.newer_tables.get(&key) {
            Some(added) => Some(added.clone()),
            None => {
                let past = node.catalog_at(snapshot).await.ok();
                past.and_then(|past| added_indexes(table.id, &past, &self.changes.apply(&node.catalog())))
            }
        };
        // A write has to read the entries of all indexes.
        let added = added
            .filter(|added| added.is_empty() || strength == LockStrength::AccessShare)
            .ok_or(conflict)?;
        let is_usable = added.iter().all(|index| table.indexes_after_snapshot.contains(index));
        for index in &added {
            if !self.changes.indexes_after_snapshot.contains(index) {
                self.changes.indexes_after_snapshot.push(*index);
                self.changes.count += 1;
            }
        }
        self.newer_tables.insert(key, added);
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
