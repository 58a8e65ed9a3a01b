//! Changes of a table's declared placement ([`cairn_sql_catalog::descriptor::distribution`]).
//!
//! All tables of a partition tree have the same distribution column. Besides keeping their rows
//! together, this keeps `ctid` unique in the tree, because distributed tables number their hidden
//! row ids differently.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::{IndexColumn, IndexDesc, IndexMethod, TableDesc};
use cairn_sql_exec::ExecEnv;
use cairn_sql_types::{Result, SqlError, SqlState};
use cairn_txn::cluster_version::BUCKET_LAYOUTS;

use super::rewrite::RewriteValues;
use crate::Ddl;

impl Ddl<'_> {
    /// Replaces the storage parameters of a locked table. If that changes its distribution, it and
    /// its partitions are rewritten.
    #[boxed]
    pub(crate) async fn set_table_options(&mut self, table: &TableDesc, options: Vec<String>) -> Result<()> {
        let new = TableDesc { options, ..table.clone() };
        if new.schema_bucket() != table.schema_bucket() {
            let message = "parameter \"schema_bucket\" cannot be changed";
            return Err(SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message)
                .hint("Distribute the schema, or move the table to another schema."));
        }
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
        self.check_can_move(old)?;
        self.prepare_buckets(&new).await?;
        let partitions = if old.is_partitioned() { self.lock_descendants(old.id).await? } else { Vec::new() };
        let new = self.rewrite(old, new, &RewriteValues::default()).await?;
        for partition in partitions {
            let partition = self.locked(partition);
            self.check_owner(&partition)?;
            self.check_can_move(&partition)?;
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
        self.place_in_schema(table).await?;
        self.choose_row_key(table).await?;
        self.prepare_buckets(table).await
    }

    /// Adapts the primary index to the distribution column and the primary key. The table must be
    /// new or about to be rewritten.
    #[boxed]
    pub(crate) async fn choose_row_key(&mut self, table: &mut TableDesc) -> Result<()> {
        table.check_distribution()?;
        let was_prefixed = table.has_prefixed_key();
        if was_prefixed {
            let rows = match table.enforcing_index(0) {
                0 => self.hidden_index(table).await?,
                position => table.indexes.remove(position),
            };
            table.indexes[0] = rows;
        }
        if !table.indexes[0].primary_key {
            table.indexes[0].included.clear();
        }
        let Some(column) = table.distribution_column() else {
            table.buckets_inverted_indexes = false;
            return Ok(());
        };
        let mut part = IndexColumn::new(column);
        self.bind(|binder| binder.set_key_collator(&mut part, table.columns[column].ty, IndexMethod::BTree))?;
        if table.bucket_rule(&table.indexes[0]).is_none() {
            require_bucket_layouts(self.node, "a primary key without the distribution column")?;
            if !was_prefixed && !table.is_partition() {
                self.notices.push(global_key_notice(table, column));
            }
            let columns = [&[part.clone()][..], &table.indexes[0].columns].concat();
            let mut rows =
                IndexDesc { id: self.node.new_oid().await?, unique: true, columns, ..IndexDesc::default() };
            rows.record_collation_version(table);
            table.indexes.insert(0, rows);
        }
        table.buckets_inverted_indexes = self.node.db().cluster_version() >= BUCKET_LAYOUTS;
        // A row id records no collation version, so its bucket must not depend on a sort key.
        let has_row_id = table.columns.iter().any(|column| column.hidden);
        if table.buckets_inverted_indexes && has_row_id && part.collator.is_bytewise() {
            table.indexes[0].included.push(column);
        }
        Ok(())
    }

    /// Fails with 55006 if the table must not be rewritten now, even if the statement is one that
    /// open queries usually allow.
    pub(crate) fn check_can_move(&mut self, table: &TableDesc) -> Result<()> {
        self.tables_in_use.extend(self.queried_tables.iter().filter(|id| **id == table.id));
        self.check_not_in_use(table)
    }

    /// Spreads the buckets over the nodes before a distributed table gets its rows, while they are
    /// cheap to move.
    async fn prepare_buckets(&mut self, table: &TableDesc) -> Result<()> {
        if table.distribution_column().is_some() {
            self.node.db().spread_buckets(&self.txn.options.cancel.clone()).await?;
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

/// Fails with 0A000, naming `feature`, unless all nodes know the current bucket layouts.
pub(crate) fn require_bucket_layouts(node: &ExecEnv, feature: &str) -> Result<()> {
    crate::version_gate::require_version(node, BUCKET_LAYOUTS, feature)
}

fn global_key_notice(table: &TableDesc, column: usize) -> SqlError {
    let (key, column) = (&table.indexes[0].name, &table.columns[column].name);
    let message = format!("primary key \"{key}\" lacks the distribution column, and becomes a global index");
    SqlError::new(SqlState::SUCCESS, message)
        .detail("Each INSERT and DELETE, and each write that references the key, involves a second shard and needs a two-phase commit.")
        .hint(format!("To keep them in one shard, add column \"{column}\" to the key."))
}

fn differs_from_parent(partition: &TableDesc) -> SqlError {
    let message = format!("partition \"{}\" must be distributed like its partitioned table", partition.name);
    SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message)
}
