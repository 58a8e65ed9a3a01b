//! CREATE INDEX, REINDEX and DROP INDEX, and index builds on non-empty tables.
//!
//! No other transaction reads a new index's id yet. Its entries are therefore bulk-loaded in sorted
//! order by separate commands, whatever the table's size. Several commands run concurrently with
//! the scan of the table, which stays locked exclusively ([`IndexBuilder`]). Sorting reveals
//! duplicates in a unique index. If the entries do not all fit in memory, each command also checks
//! in one pass that its keys are free.
//!
//! Before the build, a separate transaction adds the id to the garbage list. The transaction that
//! publishes the descriptor removes it again, so after a crash or rollback the collector deletes
//! the partial index. After the build, the transaction refreshes past it, so that it can use the
//! index itself.
//!
//! A REPEATABLE READ transaction cannot refresh, so it writes the entries as its own writes
//! instead. They describe the latest committed rows. If its snapshot shows other rows, its queries
//! do not use the new index, like those of PostgreSQL with an index marked `indcheckxmin`.

pub mod builder;
pub mod concurrent;
pub(crate) mod conflicts;
pub mod indexed_objects;

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::{ObjectRef, Part};
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_catalog::rowenc::object_lock;
use cairn_sql_catalog::{ColumnDesc, IndexDesc, TableDesc};
use cairn_sql_exec::ExecEnv;
use cairn_sql_exec::node::IndexBuildGuard;
use cairn_sql_exec::scan::whole_table::FullTableReader;
use cairn_sql_expr::progress::ProgressReporter;
use cairn_sql_expr::{EvalContext, Program};
use cairn_sql_parser::ast::{CreateIndex, Drop, ObjectName, Reindex, ReindexTarget};
use cairn_sql_types::batch::{Batch, Column, ColumnValues};
use cairn_sql_types::{Datum, Oid, Result, SqlError, SqlState};
use cairn_txn::{Isolation, LockStrength, RetryReason, Txn, TxnError, TxnOptions};

use self::builder::{Destination, IndexBuilder};
use crate::table::constraint::LatestRowScan;
use crate::table::rewrite::RewriteValues;
use crate::{Ddl, SchemaChanges, duplicate_relation, garbage, wrong_object_type};

impl Ddl<'_> {
    /// Executes CREATE INDEX.
    #[boxed]
    pub async fn create_index(&mut self, new: &CreateIndex) -> Result<()> {
        if let Some(view) = self.find(&new.table).filter(|found| found.is_view()) {
            let message = format!("cannot create index on relation \"{}\"", view.name);
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message)
                .detail("This operation is not supported for views."));
        }
        let table = self.lock_relation(&new.table, TableDesc::has_rows).await?;
        self.check_owner(&table)?;
        self.check_index_tablespace(&table, new.tablespace.as_deref())?;
        let mut index = self.bind(|binder| binder.bind_create_index(&table, new))?;
        if new.name.is_none() {
            index.name = self.choose_relation_name(&table, &index.column_names(&table), "idx");
        }
        let name = &index.name;
        let taken = table.indexes.iter().any(|i| i.name == *name) || table.name == *name;
        if taken || !self.lock_name(table.schema, name).await? {
            if new.if_not_exists {
                let message = format!("relation \"{name}\" already exists, skipping");
                self.notice(SqlState::DUPLICATE_TABLE, message);
                return Ok(());
            }
            return Err(duplicate_relation(name));
        }
        if new.concurrently && table.is_partitioned() {
            let message = format!("cannot create index on partitioned table \"{}\" concurrently", table.name);
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        self.check_partitioned_unique(&table, &index)?;
        let (id, only) = (self.node.new_oid().await?, new.table.only && table.is_partitioned());
        index.id = id;
        if self.builds_concurrently(&table, new.concurrently).await? {
            return self.add_incomplete_indexes(&table, vec![(index, None)]).await;
        }
        index.is_incomplete = only && self.catalog().children(table.id).next().is_some();
        self.add_index(&table, index).await?;
        if only { Ok(()) } else { self.clone_to_partitions(table.id, id).await }
    }

    /// Adds an index to a locked table and builds it.
    pub(crate) async fn add_index(&mut self, table: &TableDesc, index: IndexDesc) -> Result<()> {
        let mut changed = table.clone();
        changed.indexes.push(index);
        let position = changed.indexes.len() - 1;
        self.build_indexes(table, &changed, &[position], &RewriteValues::default()).await?;
        self.put(changed).await?;
        Ok(())
    }

    /// Builds the indexes at `positions` in `new` from the rows of `old`, the same table before the
    /// change. Also checks the NOT NULL constraints of the columns that it reads.
    ///
    /// Columns are matched by attribute number, except those that `values` computes. Such values
    /// require all indexes to be rebuilt. Rows get new hidden row ids if `old` has none, or if a
    /// table is rewritten that is or was distributed.
    #[boxed]
    pub(crate) async fn build_indexes(
        &mut self,
        old: &TableDesc,
        new: &TableDesc,
        positions: &[usize],
        values: &RewriteValues,
    ) -> Result<()> {
        self.bind(|binder| binder.bind_table_expressions(new))?;
        new.check_distribution()?;
        crate::table::generated::check_virtual_columns(new)?;
        if new.is_partitioned() {
            return Ok(());
        }
        // New entries contain the primary key, as this binary encodes it.
        new.indexes[0].check_collation_version(new)?;
        let ids: Vec<Oid> = positions.iter().map(|position| new.indexes[*position].id).collect();
        if new.is_temporary() {
            self.add_temporary(new.id, Some(new))?;
        }
        let has_fixed_snapshot = self.txn.snapshot.is_kept(&self.txn.options);
        // Under SERIALIZABLE, reading a changed table at the snapshot would make the commit fail.
        let assumes_changes = self.isolation == Isolation::Serializable && !positions.contains(&0);
        // A rewrite with new values makes the latest rows visible, as it does in PostgreSQL. Any
        // other build must not change the rows that the transaction sees.
        if has_fixed_snapshot
            && !ids.is_empty()
            && values.is_empty()
            && (assumes_changes || LatestRowScan::changed_since_snapshot(old, self.txn).await?)
        {
            if positions.contains(&0) {
                let reason = RetryReason::ConcurrentUpdate;
                let error = SqlError::from(TxnError::Retry { reason, key: None, other_session: None });
                return Err(error
                    .detail(format!(
                        "Table \"{}\" must be rewritten, but has changed since the snapshot.",
                        old.name
                    ))
                    .hint("Lock the table before the transaction's first query, or use READ COMMITTED."));
            }
            self.changes.indexes_after_snapshot.extend(&ids);
        }
        // An empty table stays empty until the commit, because it is locked. Most indexes of a new
        // schema therefore cost only a descriptor write.
        if !LatestRowScan::new(old, self.txn).await?.has_any(self.txn).await? {
            return Ok(());
        }
        let destination = match has_fixed_snapshot || new.is_temporary() {
            true => Destination::Transaction,
            false => Destination::Load(begin_building(self.node, self.txn, self.changes, &ids).await?),
        };
        let from: Vec<Option<usize>> =
            new.columns.iter().map(|c| old.columns.iter().position(|o| o.attnum == c.attnum)).collect();
        let hidden = new.columns.iter().position(|c| c.hidden);
        let changes_buckets =
            positions.contains(&0) && old.distribution_column().or(new.distribution_column()).is_some();
        let hidden = hidden.filter(|c| from[*c].is_none() || values.order.is_some() || changes_buckets);
        let layout = TableLayout::new(new);
        let needed = needed_columns(old, new, positions);
        let read: Vec<usize> = needed.iter().filter_map(|c| from[*c]).collect();
        let targets = (positions, &needed[..]);
        let mut builder =
            IndexBuilder::new(self.node, new, targets, destination, self.memory, self.account, self.eval);
        let mut reporter = report_scan(self.node, self.eval, self.command, old);
        let mut rows = match values.order {
            Some(index) => FullTableReader::open_in_index_order(self.txn, old, &read, index).await?,
            None => FullTableReader::open(self.txn, self.node, old, &read).await?,
        };
        while let Some(batch) = rows.next(self.txn).await? {
            let row_id = match hidden {
                Some(_) => self.node.new_row_ids(batch.rows as u64).await? as i64,
                None => 0,
            };
            let column = |column: &usize| {
                let kind = new.columns[*column].ty.kind;
                if hidden == Some(*column) {
                    let ids = ColumnValues::I64((row_id..row_id + batch.rows as i64).collect());
                    return Arc::new(Column::from_values(kind, ids, None));
                }
                match from[*column].and_then(|from| read.iter().position(|column| *column == from)) {
                    Some(index_pos) => batch.columns[index_pos].clone(),
                    None => {
                        let missing = new.columns[*column].missing.as_ref().unwrap_or(&Datum::Null);
                        Arc::new(Column::repeat(kind, missing, batch.rows))
                    }
                }
            };
            let mut new_batch = Batch::new(needed.iter().map(column).collect(), batch.rows);
            if !values.is_empty() {
                new_batch = values.apply(self, (old, &read, &batch), (new, &needed, &new_batch)).await?;
            }
            if let Some(hidden) = hidden.filter(|_| new.distribution_column().is_some()) {
                let at =
                    |column: usize| needed.iter().position(|c| *c == column).expect("rows need all columns");
                let id = |row: usize| {
                    layout.new_row_id(row_id as u64 + row as u64, |column| {
                        new_batch.columns[at(column)].get(row)
                    })
                };
                let ids = ColumnValues::I64((0..batch.rows).map(id).collect());
                new_batch.columns[at(hidden)] =
                    Arc::new(Column::from_values(new.columns[hidden].ty.kind, ids, None));
            }
            check_nulls(new, &needed, &new_batch, self.eval)?;
            reporter.update(|progress| progress.rows += batch.rows as u64);
            builder.add(self.txn, new_batch).await?;
        }
        reporter.update(|progress| progress.phase = "building index: loading tuples in tree".into());
        builder.finish(self.txn).await?;
        let is_deferred = |position: &usize| {
            new.indexes[*position].deferred_key.is_some() && !new.indexes[*position].unique
        };
        let deferred = positions.iter().copied().filter(is_deferred);
        let overlaps = |position: &usize| new.indexes[*position].has_non_equal_exclusion();
        let (overlapping, deferred): (Vec<usize>, Vec<usize>) = deferred.partition(overlaps);
        if !deferred.is_empty() {
            self.check_deferred_keys(new, &deferred).await?;
        }
        for position in overlapping {
            self.check_overlaps(new, position).await?;
        }
        // Under READ COMMITTED, the next statement's snapshot is later than the load.
        if self.isolation == Isolation::Serializable && !has_fixed_snapshot && !new.is_temporary() {
            let now = self.node.db().now().await?;
            self.txn.refresh_to(now).await?;
        }
        Ok(())
    }

    /// Checks the indexes of deferrable keys for duplicates, by building temporary unique copies of
    /// them and dropping those again.
    async fn check_deferred_keys(&mut self, table: &TableDesc, positions: &[usize]) -> Result<()> {
        let mut unique_copy = table.clone();
        for position in positions {
            let index = &mut unique_copy.indexes[*position];
            (index.unique, index.id) = (true, self.node.new_oid().await?);
        }
        self.build_indexes(table, &unique_copy, positions, &RewriteValues::default()).await?;
        for position in positions {
            self.drop_index_data(unique_copy.storage_of(&unique_copy.indexes[*position])).await?;
        }
        Ok(())
    }

    /// Checks that no two rows violate an exclusion constraint.
    async fn check_overlaps(&mut self, table: &TableDesc, position: usize) -> Result<()> {
        let mut detector = conflicts::ConflictDetector::new(table, position)?;
        let mut rows = LatestRowScan::new(table, self.txn).await?;
        while let Some(chunk) = rows.next(self.txn).await? {
            chunk.into_iter().try_for_each(|row| detector.add(row, self.eval))?;
        }
        Ok(())
    }

    /// Executes REINDEX. The primary index holds the rows themselves, so it is rebuilt only if its
    /// collation version is stale.
    #[boxed]
    pub async fn reindex(&mut self, reindex: &Reindex) -> Result<()> {
        let (name, only) = (&reindex.name, reindex.target == ReindexTarget::Index);
        let found = if only { self.lock_index(name).await? } else { None };
        let table = match found {
            Some((table, _)) => table,
            None if only && self.find(name).is_some() => return Err(wrong_object_type("index", &name.name)),
            None if only => return Err(self.undefined_relation(name)),
            None if self.find(name).is_none() && self.find_index(name).is_some() => {
                return Err(wrong_object_type("table or materialized view", &name.name));
            }
            None => self.lock_relation(name, TableDesc::has_rows).await?.id,
        };
        let old = self.locked(table);
        match only {
            true => self.check_index_owner(&old, &name.name)?,
            false => self.check_owner(&old)?,
        }
        let is_target = |index_pos: &usize| found.is_none_or(|(_, id)| old.indexes[*index_pos].id == id);
        let positions: Vec<usize> = (1..old.indexes.len()).filter(is_target).collect();
        if old.is_partitioned() && only {
            return Err(SqlError::unsupported("REINDEX INDEX of a partitioned table"));
        }
        if old.is_partitioned() {
            for partition in self.lock_descendants(table).await?.into_iter().chain([table]) {
                let partition = self.locked(partition);
                if !partition.is_partitioned() {
                    let all: Vec<usize> = (1..partition.indexes.len()).collect();
                    self.rebuild_indexes(&partition, &all, reindex.concurrently).await?;
                } else if partition.indexes.iter().any(IndexDesc::has_stale_collation) {
                    let mut refreshed = (*partition).clone();
                    refreshed.indexes.iter_mut().for_each(IndexDesc::refresh_collation_version);
                    self.put(refreshed).await?;
                }
            }
            return Ok(());
        }
        self.rebuild_indexes(&old, &positions, reindex.concurrently).await
    }

    /// Rebuilds the indexes at `positions`.
    async fn rebuild_indexes(
        &mut self,
        old: &TableDesc,
        positions: &[usize],
        concurrently: bool,
    ) -> Result<()> {
        if old.indexes[0].has_stale_collation() && !concurrently {
            return self.rewrite(old, old.clone(), &RewriteValues::default()).await.map(drop);
        }
        if positions.is_empty() {
            return Ok(());
        }
        if self.builds_concurrently(old, concurrently).await? {
            return self.add_replacement_indexes(old, positions).await;
        }
        let mut new = old.clone();
        for position in positions {
            self.assign_new_index_id(&mut new, *position).await?;
        }
        self.build_indexes(old, &new, positions, &RewriteValues::default()).await?;
        for position in positions {
            self.drop_index_data(old.storage_of(&old.indexes[*position])).await?;
        }
        self.put(new).await?;
        Ok(())
    }

    /// Executes DROP INDEX.
    #[boxed]
    pub async fn drop_indexes(&mut self, drop: &Drop) -> Result<()> {
        let mut roots = Vec::new();
        for name in &drop.names {
            self.check_schema_usage(name.schema.as_deref())?;
            let Some((table, position)) = self.lock_index_to_drop(name, drop.concurrently).await? else {
                if self.find(name).is_some() {
                    return Err(wrong_object_type("index", &name.name));
                }
                if drop.if_exists {
                    self.notice(
                        SqlState::SUCCESS,
                        format!("index \"{}\" does not exist, skipping", name.name),
                    );
                    continue;
                }
                return Err(SqlError::new(
                    SqlState::UNDEFINED_OBJECT,
                    format!("index \"{name}\" does not exist"),
                ));
            };
            let index = &table.indexes[position];
            self.check_index_owner(&table, &index.name)?;
            if let Some(parent_index) = index.parent {
                let parent = table.partition_of().map(|parent| self.locked(parent));
                let parent_index =
                    parent.and_then(|parent| parent.indexes.iter().find(|i| i.id == parent_index).cloned());
                let (name, parent_index) =
                    (&index.name, parent_index.map_or_else(String::new, |parent_index| parent_index.name));
                let message = format!("cannot drop index {name} because index {parent_index} requires it");
                return Err(SqlError::new(SqlState::DEPENDENT_OBJECTS, message)
                    .hint(format!("You can drop index {parent_index} instead.")));
            }
            if index.constraint || position == 0 {
                return Err(SqlError::new(
                    SqlState::DEPENDENT_OBJECTS,
                    format!(
                        "cannot drop index {0} because constraint {0} on table {1} requires it",
                        index.name, table.name
                    ),
                )
                .hint(format!("You can drop constraint {} on table {} instead.", index.name, table.name)));
            }
            roots.push(ObjectRef { object: table.id, part: Part::Index(index.id) });
        }
        self.drop_objects(&roots, drop.cascade).await
    }

    /// Finds an index and locks its table. Returns the table and the position of the index.
    async fn lock_index_to_drop(
        &mut self,
        name: &ObjectName,
        concurrently: bool,
    ) -> Result<Option<(Arc<TableDesc>, usize)>> {
        while let Some((found, position)) = self.find_index(name) {
            let index = &found.indexes[position];
            self.check_index_owner(&found, &index.name)?;
            if concurrently && found.is_partitioned() {
                let message = format!("cannot drop partitioned index \"{}\" concurrently", name.name);
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
            }
            // During the lock wait, the index may have been dropped, renamed or replaced.
            if let Some(table) = self.lock(found.id).await?
                && table.indexes.get(position).is_some_and(|now| now.id == index.id && now.name == index.name)
            {
                return Ok(Some((table, position)));
            }
        }
        Ok(None)
    }
}

/// Marks new indexes as being built until the transaction ends. They are garbage unless it commits.
#[boxed]
pub async fn begin_building(
    node: &Arc<ExecEnv>,
    txn: &mut Txn,
    changes: &mut SchemaChanges,
    ids: &[Oid],
) -> Result<Vec<Arc<IndexBuildGuard>>> {
    let mut building = Vec::with_capacity(ids.len());
    for id in ids {
        // The mark is local to this node. The lock keeps the collectors of other nodes away.
        txn.lock(&object_lock(*id), LockStrength::SchemaChange).await?;
        let mark = Arc::new(node.begin_index_build(*id));
        changes.building.push(mark.clone());
        building.push(mark);
    }
    if !ids.is_empty() {
        let mut listing = node.db().begin(TxnOptions::default());
        listing.begin_statement().await?;
        for id in ids {
            garbage::list(&mut listing, *id, garbage::GarbageReason::Building).await?;
        }
        listing.commit().await?;
    }
    for id in ids {
        garbage::unlist(txn, *id).await?;
    }
    Ok(building)
}

/// Returns the columns that must be read to build the indexes at `positions`.
fn needed_columns(old: &TableDesc, new: &TableDesc, positions: &[usize]) -> Vec<usize> {
    let same = |(a, b): (&ColumnDesc, &ColumnDesc)| (a.attnum, a.not_null) == (b.attnum, b.not_null);
    let is_index = !positions.is_empty()
        && !positions.contains(&0)
        && old.columns.len() == new.columns.len()
        && old.columns.iter().zip(&new.columns).all(same);
    let in_keys = |column: &usize| {
        let mut indexes = positions.iter().chain(&[0]).map(|position| &new.indexes[*position]);
        indexes.any(|index| index.uses(new, *column))
    };
    (0..new.columns.len()).filter(|column| !is_index || in_keys(column)).collect()
}

/// Fails where a NOT NULL column holds a NULL.
fn check_nulls(table: &TableDesc, columns: &[usize], rows: &Batch, eval: &EvalContext) -> Result<()> {
    let first_null = |(position, values): (&usize, &Arc<Column>)| {
        let row = (0..rows.rows).find(|row| values.is_null(*row))?;
        Some((row, *position))
            .filter(|_| table.columns[*position].not_null && !table.columns[*position].is_virtual())
    };
    let with_nulls = columns.iter().zip(&rows.columns).filter(|(_, values)| values.nulls().is_some());
    let mut nulls: Vec<(usize, usize)> = with_nulls.filter_map(first_null).collect();
    // A build that reads only some columns changes no values.
    for (position, column) in
        table.columns.iter().enumerate().filter(|_| columns.len() == table.columns.len())
    {
        let generated = column.generated.as_ref().filter(|generated| generated.is_virtual && column.not_null);
        let Some(value) = generated.and_then(|generated| generated.to_scalar(table)) else { continue };
        let value = Program::compile(&value)?;
        for row in 0..rows.rows {
            if value.eval_row(eval, &rows.row(row))?.is_null() {
                nulls.push((row, position));
                break;
            }
        }
    }
    let Some((_, position)) = nulls.into_iter().min() else { return Ok(()) };
    let column = &table.columns[position];
    let mut error = SqlError::new(
        SqlState::NOT_NULL_VIOLATION,
        format!("column \"{}\" of relation \"{}\" contains null values", column.name, table.name),
    );
    let fields = error.fields_mut();
    fields.schema = eval.text.schema_name(table.schema);
    fields.table = Some(table.name.clone());
    fields.column = Some(column.name.clone());
    Err(error)
}

/// Starts reporting the progress of a command that reads a table to build indexes.
fn report_scan(
    node: &ExecEnv,
    eval: &EvalContext,
    command: &'static str,
    table: &TableDesc,
) -> ProgressReporter {
    let phase = "building index: scanning table";
    let mut reporter = ProgressReporter::start(eval.session.clone(), command, table.id, phase);
    reporter.update(|progress| progress.total_rows = node.statistics.activity(table).live.max(0) as u64);
    reporter
}
