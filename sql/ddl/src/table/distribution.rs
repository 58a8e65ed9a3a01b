//! Changes of a table's declared placement ([`cairn_sql_catalog::descriptor::distribution`]).
//!
//! All tables of a partition tree have the same distribution column. Besides keeping their rows
//! together, this keeps `ctid` unique in the tree, because distributed tables number their hidden
//! row ids differently.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::TableDesc;
use cairn_sql_types::{Result, SqlError, SqlState};

use super::rewrite::RewriteValues;
use crate::Ddl;

impl Ddl<'_> {
    /// Replaces the storage parameters of a locked table. If that changes its distribution, it and
    /// its partitions are rewritten.
    #[boxed]
    pub(crate) async fn set_table_options(&mut self, table: &TableDesc, options: Vec<String>) -> Result<()> {
        let new = TableDesc { options, ..table.clone() };
        if new.is_distributed_like(table) {
            return self.put(new).await.map(drop);
        }
        if table.is_partition() {
            return Err(differs_from_parent(table));
        }
        self.redistribute(table, new).await.map(drop)
    }

    /// Gives a locked table that is about to become a partition the distribution of `parent`.
    pub(crate) async fn adopt_distribution(
        &mut self,
        table: Arc<TableDesc>,
        parent: &TableDesc,
    ) -> Result<Arc<TableDesc>> {
        if table.is_distributed_like(parent) {
            return Ok(table);
        }
        self.check_owner(&table)?;
        let mut new = (*table).clone();
        new.distribute_like(parent);
        self.redistribute(&table, new).await
    }

    #[boxed]
    async fn redistribute(&mut self, old: &TableDesc, new: TableDesc) -> Result<Arc<TableDesc>> {
        new.check_distribution()?;
        self.check_not_in_use(old)?;
        self.prepare_buckets(&new).await?;
        let partitions = if old.is_partitioned() { self.lock_descendants(old.id).await? } else { Vec::new() };
        let new = self.rewrite(old, new, &RewriteValues::default()).await?;
        for partition in partitions {
            let partition = self.locked(partition);
            self.check_owner(&partition)?;
            self.check_not_in_use(&partition)?;
            let mut changed = (*partition).clone();
            changed.distribute_like(&new);
            self.rewrite(&partition, changed, &RewriteValues::default()).await?;
        }
        Ok(new)
    }

    /// Gives a new table the distribution of the table of which it is a partition, if any.
    pub(crate) async fn distribute_new_table(&mut self, table: &mut TableDesc) -> Result<()> {
        match table.partition_of().and_then(|parent| self.catalog().table(parent).cloned()) {
            Some(parent) if table.distribution_column().is_none() => table.distribute_like(&parent),
            Some(parent) if !table.is_distributed_like(&parent) => return Err(differs_from_parent(table)),
            _ => {}
        }
        table.check_distribution()?;
        self.prepare_buckets(table).await
    }

    /// Spreads the buckets over the nodes before a distributed table gets its rows, while they are
    /// cheap to move.
    async fn prepare_buckets(&mut self, table: &TableDesc) -> Result<()> {
        if table.distribution_column().is_some() {
            self.node.db().spread_buckets(&self.txn.cancel_token().clone()).await?;
        }
        Ok(())
    }

    /// Validates the placement of a table that is about to be stored, and adapts it to a renamed
    /// column.
    pub(crate) fn check_placement(&self, table: &mut TableDesc) -> Result<()> {
        let Some(old) = self.catalog().table(table.id).cloned() else { return table.check_distribution() };
        table.follow_distribution_column(&old);
        table.check_distribution()?;
        // Invariant `bucket-follows-key`: another rule would not find the stored entries.
        for index in table.indexes.iter().filter(|_| !table.is_partitioned()) {
            if let Some(before) = old.indexes.iter().find(|before| before.id == index.id) {
                assert_eq!(old.bucket_rule(before), table.bucket_rule(index), "an index keeps its buckets");
            }
        }
        Ok(())
    }
}

fn differs_from_parent(partition: &TableDesc) -> SqlError {
    let message = format!("partition \"{}\" must be distributed like its partitioned table", partition.name);
    SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message)
}
