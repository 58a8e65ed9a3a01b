//! CREATE INDEX CONCURRENTLY and REINDEX CONCURRENTLY: index builds that do not block writes to the
//! table.
//!
//! - Step 1 adds the index as incomplete. Queries do not use it, but writers maintain its entries.
//!   The table is briefly locked exclusively for this, so every transaction that commits later
//!   knows the index.
//! - Step 2 backfills the existing rows in batches. Each batch is a separate SERIALIZABLE
//!   transaction, so its entries are consistent with concurrent changes to rows and entries. After
//!   a conflict, the batch is retried with fewer rows. The table's descriptor may change between
//!   batches.
//! - Step 3 marks the index as complete, and REINDEX swaps it in for the old one. A transaction
//!   with an older snapshot must refresh past this, as after any other index build.
//!
//! As in PostgreSQL, a failure between the steps leaves an invalid index. DROP INDEX removes it,
//! and REINDEX rebuilds it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_sql_catalog::rowenc::key::PREFIX_LEN;
use cairn_sql_catalog::rowenc::large_value::{decode_columns, decode_row};
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_catalog::rowenc::object_lock;
use cairn_sql_catalog::{IndexDesc, TableDesc};
use cairn_sql_exec::ExecEnv;
use cairn_sql_exec::dml::writer::describe_key;
use cairn_sql_exec::vector_index::maintenance::{MergeOptions, maintain};
use cairn_sql_expr::EvalContext;
use cairn_sql_planner::check::bind_expressions;
use cairn_sql_types::{Oid, Result, SqlError, SqlState, TextContext};
use cairn_txn::{CancelToken, LockStrength, Scan, Txn, TxnError, TxnOptions};

use crate::table::constraint::LatestRowScan;
use crate::{Ddl, PendingBackfill};

/// Maximum number of rows in a batch, and maximum size of its entries in bytes.
const BATCH_ROWS: usize = 2048;
const BATCH_BYTES: usize = 1 << 20;

/// How long a batch waits for the lock on an entry. It is short because the holder may keep the
/// lock for a long time, and may itself be waiting for the batch's other entries.
const LOCK_TIMEOUT: Duration = Duration::from_millis(20);

impl Ddl<'_> {
    /// Returns whether to build the indexes of a locked table concurrently. Temporary, partitioned
    /// and empty tables use a normal build.
    pub(crate) async fn builds_concurrently(
        &mut self,
        table: &TableDesc,
        concurrently: bool,
    ) -> Result<bool> {
        let is_possible = concurrently && !table.is_temporary() && !table.is_partitioned();
        Ok(is_possible && LatestRowScan::new(table, self.txn).await?.has_any(self.txn).await?)
    }

    /// Adds incomplete indexes to a locked table and schedules their backfill. Each is paired with
    /// the index that it will replace, if any.
    pub(crate) async fn add_incomplete_indexes(
        &mut self,
        table: &TableDesc,
        indexes: Vec<(IndexDesc, Option<Oid>)>,
    ) -> Result<()> {
        table.indexes.iter().try_for_each(|index| index.check_collation_version(table))?;
        let mut changed = table.clone();
        let added: Vec<_> = indexes.iter().map(|(index, replaces)| (index.id, *replaces)).collect();
        let incomplete = |(index, _)| IndexDesc { is_incomplete: true, ..index };
        changed.indexes.extend(indexes.into_iter().map(incomplete));
        self.bind(|binder| binder.bind_table_expressions(&changed))?;
        let table = self.put(changed).await?;
        let pending = |(index, replaces)| PendingBackfill { table: table.clone(), index, replaces };
        self.changes.pending_backfills.extend(added.into_iter().map(pending));
        Ok(())
    }

    /// Adds incomplete copies of the indexes at `positions`, which will replace them.
    pub(crate) async fn add_replacement_indexes(
        &mut self,
        table: &TableDesc,
        positions: &[usize],
    ) -> Result<()> {
        let mut replacements = Vec::with_capacity(positions.len());
        for old in positions.iter().map(|position| &table.indexes[*position]) {
            let named = table.renamed(&old.name);
            let replacement = IndexDesc {
                id: self.node.new_oid().await?,
                name: self.choose_relation_name(&named, &[], "ccnew"),
                primary_key: false,
                constraint: false,
                parent: None,
                ..old.clone()
            };
            replacements.push((replacement, Some(old.id)));
        }
        self.add_incomplete_indexes(table, replacements).await
    }

    /// Marks a backfilled index as complete, and swaps it in for the index that it replaces.
    #[boxed]
    pub async fn finish_backfill(&mut self, pending: &PendingBackfill) -> Result<()> {
        let mut table =
            (*self.lock(pending.table.id).await?.ok_or_else(|| pending.concurrently_dropped())?).clone();
        let mut position = pending.index_position(&table, pending.index)?;
        if let Some(old) = pending.replaces {
            table.indexes.remove(position);
            position = pending.index_position(&table, old)?;
            self.drop_index_data(table.storage_of(&table.indexes[position])).await?;
            table.renumber_index(position, pending.index);
        }
        table.indexes[position].is_incomplete = false;
        self.put(table).await?;
        Ok(())
    }
}

impl PendingBackfill {
    /// Returns the position of an index in the table's current descriptor.
    fn index_position(&self, table: &TableDesc, index: Oid) -> Result<usize> {
        table
            .indexes
            .iter()
            .position(|candidate| candidate.id == index)
            .ok_or_else(|| self.concurrently_dropped())
    }

    fn concurrently_dropped(&self) -> SqlError {
        let message = format!(
            "an index of table \"{}\" was dropped or rebuilt during the concurrent build",
            self.table.name
        );
        SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message)
    }

    /// Writes the entries for up to `max_rows` rows. Returns the key at which the next batch
    /// starts, or `None` at the end, and the number of rows.
    async fn write_batch(
        &self,
        (node, database): (&Arc<ExecEnv>, Oid),
        txn: &mut Txn,
        (scan, max_rows): (&Scan, usize),
        text: &TextContext,
    ) -> Result<(Option<Bytes>, u64)> {
        txn.begin_statement().await?;
        // Take the same lock as any writer, so that the columns and indexes cannot change during
        // the batch.
        txn.lock(&object_lock(self.table.id), LockStrength::RowExclusive).await?;
        node.refresh_catalog_for(txn).await?;
        let catalog = node.catalog_of(database);
        let table: &TableDesc = catalog.table(self.table.id).ok_or_else(|| self.concurrently_dropped())?;
        let position = self.index_position(table, self.index)?;
        bind_expressions(table, &catalog)?;
        let layout = TableLayout::new(table);
        BackfillBatch { table, layout: &layout, position, text }.write(txn, scan, max_rows).await
    }
}

/// Writes the entries for all existing rows to an incomplete index of a table in `database`.
#[boxed]
pub async fn backfill(
    (node, database): (&Arc<ExecEnv>, Oid),
    pending: &PendingBackfill,
    cancel: &CancelToken,
    eval: &EvalContext,
) -> Result<()> {
    let command =
        if pending.replaces.is_some() { "REINDEX CONCURRENTLY" } else { "CREATE INDEX CONCURRENTLY" };
    let (mut reporter, text) = (super::report_scan(node, eval, command, &pending.table), &*eval.text);
    reporter.update(|progress| progress.index = pending.index);
    let (runtime, mut rest) = (&node.db().store().env().runtime, pending.table.row_storage().scan_rows());
    let mut rows = BATCH_ROWS;
    loop {
        let options =
            TxnOptions { cancel: cancel.clone(), lock_timeout: Some(LOCK_TIMEOUT), ..TxnOptions::default() };
        let mut txn = node.db().begin(options);
        let written = match pending.write_batch((node, database), &mut txn, (&rest, rows), text).await {
            Ok((next, count)) => txn.commit().await.map_err(SqlError::from).map(|_| {
                reporter.update(|progress| progress.rows += count);
                next
            }),
            Err(error) => {
                txn.rollback().await;
                Err(error)
            }
        };
        // A batch is idempotent, so it can also be retried if the outcome of its commit is unknown.
        let retry_states = [SqlState::LOCK_NOT_AVAILABLE, SqlState::COMPLETION_UNKNOWN];
        match written.map(|next| pending.table.row_storage().continue_scan(rest.clone(), next)) {
            // The backfill of a vector index has written only pending entries.
            Ok(None) => {
                return maintain(node, pending.table.id, MergeOptions::FOREGROUND, cancel).await.map(drop);
            }
            Ok(Some(next)) => {
                rest = next;
                rows = (2 * rows).min(BATCH_ROWS);
            }
            Err(error) if error.fields().retryable || retry_states.contains(&error.state()) => {
                rows = (rows / 4).max(1);
                tokio::select! {
                    biased;
                    () = cancel.canceled() => return Err(TxnError::Canceled.into()),
                    () = runtime.sleep(LOCK_TIMEOUT) => {}
                }
            }
            Err(error) => return Err(error),
        }
    }
}

/// The context for writing the index entries of one batch of rows.
struct BackfillBatch<'a> {
    table: &'a TableDesc,
    layout: &'a TableLayout,
    /// Position of the index in the table.
    position: usize,
    text: &'a TextContext,
}

impl BackfillBatch<'_> {
    /// Writes the entries for up to `max_rows` rows. Returns the key at which the next batch
    /// starts, or `None` at the end, and the number of rows.
    async fn write(&self, txn: &mut Txn, scan: &Scan, max_rows: usize) -> Result<(Option<Bytes>, u64)> {
        let index = &self.layout.indexes[self.position];
        let (mut rows, mut bytes) = (Vec::new(), 0);
        let mut collect = |key: &[u8], value: &[u8]| {
            rows.push((Bytes::copy_from_slice(key), value.to_vec()));
            bytes += key.len() + value.len();
            rows.len() < max_rows && bytes < BATCH_BYTES
        };
        let mut next = txn.scan(scan, &mut collect).await?;
        let is_indexed = |column: usize| self.table.indexes[self.position].uses(self.table, column);
        let (mut entries, mut bytes, mut row) = (BTreeMap::new(), 0, Vec::new());
        let mut count = 0;
        for (key, value) in rows {
            if bytes >= BATCH_BYTES {
                next = Some(key);
                break;
            }
            count += 1;
            decode_columns(txn, &self.layout.row, (&key[..], &value[..]), &mut row, is_indexed).await?;
            for (entry, value) in index.entries(&row, &key[PREFIX_LEN..], self.text)? {
                bytes += entry.len() + value.len();
                if entries.insert(entry, value).is_some() {
                    return Err(self.duplicate(txn, &key[PREFIX_LEN..]).await?);
                }
            }
        }
        for (key, value) in entries {
            match txn.get(&key).await? {
                None => txn.put(key, value).await?,
                // A concurrent writer of this row has already written the entry.
                Some(existing) if existing == value => {}
                Some(_) => return Err(self.duplicate(txn, &value).await?),
            }
        }
        // Refresh, to detect rows that have changed since the scan. The entries cannot show this
        // reliably: deleting an entry that did not exist yet leaves no lasting trace.
        txn.latest_timestamp(None).await?;
        Ok((next, count))
    }

    /// Returns the unique violation error for the row with this primary key.
    async fn duplicate(&self, txn: &mut Txn, primary_key: &[u8]) -> Result<SqlError> {
        let index = &self.table.indexes[self.position];
        let message = format!("could not create unique index \"{}\"", index.name);
        let mut error = SqlError::new(SqlState::UNIQUE_VIOLATION, message);
        let key = self.layout.key_of_row(primary_key);
        let mut row = Vec::new();
        if let Some(value) = txn.get(&key).await? {
            decode_row(txn, &self.layout.row, &key, &value, &mut row).await?;
            let key = describe_key(self.table, self.layout, self.position, &row, self.text);
            error = error.detail(format!("Key {key} is duplicated."));
        }
        let fields = error.fields_mut();
        fields.schema = self.text.schema_name(self.table.schema);
        fields.table = Some(self.table.name.clone());
        fields.constraint = Some(index.name.clone());
        Ok(error)
    }
}
