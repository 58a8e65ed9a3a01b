//! Bulk writes for statements that change many rows.
//!
//! Thousands of rows are encoded, sorted and written together as intents. The write itself
//! verifies, for the whole batch, that new keys do not exist ([`Txn::insert_new`]) and that changed
//! rows are still as the statement read them ([`Txn::update_unchanged`]). A row therefore needs
//! neither its own lock nor its own read.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_sql_catalog::activity::{RowChange, TableKey};
use cairn_sql_catalog::rowenc::entry_batch::{BatchEntry, EntryBatch, SortedEntries};
use cairn_sql_catalog::rowenc::key::PREFIX_LEN;
use cairn_sql_catalog::rowenc::large_value::{has_chunks, is_eligible};
use cairn_sql_catalog::rowenc::layout::{EntryKind, IndexLayout};
use cairn_sql_expr::EvalContext;
use cairn_sql_types::batch::{Column, ColumnValues};
use cairn_sql_types::{Datum, Result, SqlError, TextContext};
use cairn_txn::{LockStrength, Txn, TxnError};

use super::expected_locks::ExpectedLocks;
use super::load::{BulkLoader, CHUNK_BYTES};
use super::pipeline::{RowModification, lock_and_write};
use super::writer::{TableWriter, WriteState};
use crate::Context;
use crate::partitions::WriteTarget;

/// Limits on the entries and bytes in one batch. A batch takes one command per table and index, and
/// one log sync.
const MAX_ENTRIES: usize = 32_768;
const MAX_BYTES: usize = 2 << 20;

/// Batch size for a bulk load. It is slightly below `CHUNK_BYTES`, so that the row that crosses the
/// limit still fits in the same command.
const MAX_LOAD_BYTES: usize = CHUNK_BYTES - CHUNK_BYTES / 16;

/// Buffered inserts into one table.
#[derive(Default)]
pub struct InsertBuffer {
    entries: EntryBatch,
    /// Number of rows in `entries`.
    rows: u64,
    /// The bulk loader. Set if the table is private to this transaction.
    loader: Option<BulkLoader>,
    /// See [`InsertBuffer::prefer_write_buffer`].
    prefers_write_buffer: bool,
}

impl InsertBuffer {
    /// Declares that the statement has too few rows for intents to pay off. They would add a log
    /// sync and their resolution to the commit, and make all later writes intents too.
    pub fn prefer_write_buffer(&mut self) {
        self.prefers_write_buffer = true;
    }

    /// Switches to bulk loading. The table must be private to this transaction.
    pub fn set_loader(&mut self, loader: BulkLoader) {
        self.loader = Some(loader);
    }

    /// Checks and buffers a row. Its hidden row ID, if any, must already be set. `tag` identifies
    /// the row in errors.
    pub fn add(
        &mut self,
        txn: &mut Txn,
        writer: &TableWriter,
        state: &mut WriteState,
        row: &[Datum],
        eval: &EvalContext,
        tag: u64,
    ) -> Result<()> {
        writer.check_row(row, eval)?;

        writer.assert_storable(row);
        writer.queue_bulk_checks(state, row, eval)?;
        writer.log_change(txn, None, Some(row))?;
        self.rows += 1;
        self.entries.add(&writer.layout, 0..writer.layout.indexes.len(), row, (eval.xid(), &eval.text), tag)
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns true if the buffer should be flushed.
    pub fn is_full(&self) -> bool {
        match self.loader {
            Some(_) => self.entries.stored_bytes() >= MAX_LOAD_BYTES,
            None => self.entries.len() >= MAX_ENTRIES || self.entries.bytes() >= MAX_BYTES,
        }
    }

    /// Waits until all flushed rows are visible to the transaction.
    pub async fn wait_for_writes(&mut self) -> Result<()> {
        match &mut self.loader {
            Some(loader) => Ok(loader.flush().await?),
            None => Ok(()),
        }
    }

    /// Writes the buffered rows. An error caused by a specific row includes that row's tag.
    pub async fn flush(
        &mut self,
        txn: &mut Txn,
        writer: &TableWriter,
        text: &TextContext,
    ) -> std::result::Result<(), (Option<u64>, SqlError)> {
        RowChange::Insert.count(txn, TableKey::of(&writer.table), std::mem::take(&mut self.rows));
        // A bulk load bypasses the write buffer, which holds the log.
        txn.flush_log().await.map_err(|error| (None, error.into()))?;
        // A vector index may still have the same entry from a deleted row, which is no duplicate.
        for key in self.entries.take_vector_entries(&writer.layout) {
            Box::pin(txn.put(key, Bytes::new())).await.map_err(|error| (None, error.into()))?;
        }
        let should_buffer = match &self.loader {
            Some(loader) => loader.should_buffer(txn, self.entries.len()),
            None => {
                self.prefers_write_buffer
                    || txn.should_buffer(self.entries.len(), self.entries.stored_bytes())
            }
        };
        let sorted = self.entries.sort();
        let violation = |entry: &BatchEntry| {
            let row = sorted.row(&writer.layout, entry.tag);
            let error = match row.expect("every index entry has a row entry in the same batch") {
                Ok(values) => writer.unique_violation(entry.index(), &values, text),
                Err(error) => error,
            };
            (Some(entry.tag), error)
        };
        if let Some(entry) = sorted.find_duplicate() {
            return Err(violation(entry));
        }
        let written = match &mut self.loader {
            _ if should_buffer => insert_buffered(txn, writer, &sorted).await,
            Some(loader) => loader.write(txn, &sorted, writer.has_unique_keys()).await,
            None => txn.insert_new(sorted.writes()).await,
        };
        match written {
            Ok(()) => Ok(()),
            Err(TxnError::Exists { key }) => {
                Err(violation(sorted.find(&key).expect("the conflicting key is in the batch")))
            }
            Err(error) => Err((None, error.into())),
        }
    }
}

/// Like [`Txn::insert_new`], but locks the unique keys and leaves the entries in the transaction's
/// write buffer.
#[boxed]
async fn insert_buffered(
    txn: &mut Txn,
    writer: &TableWriter,
    sorted: &SortedEntries,
) -> std::result::Result<(), TxnError> {
    let is_unique = |entry: &BatchEntry| match entry.index() {
        0 => writer.row_id_column.is_none(),
        index => writer.layout.indexes[index].unique,
    };
    let writes = sorted.writes();
    if txn.should_prefetch() {
        let mut locks = ExpectedLocks::default();
        for (_, (key, _)) in sorted.entries().iter().zip(&writes).filter(|(entry, _)| is_unique(entry)) {
            locks.add_row(key.clone(), LockStrength::NO_KEY_UPDATE);
        }
        locks.declare(txn);
    }
    for (entry, (key, value)) in sorted.entries().iter().zip(writes) {
        if is_unique(entry) && txn.is_duplicate_key(&key).await? {
            return Err(TxnError::Exists { key });
        }
        match entry.index() {
            0 => txn.put(key, value).await?,
            index => writer.put_new_entry(txn, index, key, value).await?,
        }
    }
    txn.finish_expected_locks().await
}

/// Buffered inserts into a table and its partitions.
#[derive(Default)]
pub struct InsertBuffers {
    root: InsertBuffer,
    /// Keyed by the partition's position among the members of the inheritance tree.
    partitions: BTreeMap<usize, InsertBuffer>,
}

impl InsertBuffers {
    /// Switches the table itself to bulk loading. It must be private to this transaction.
    pub fn set_loader(&mut self, loader: BulkLoader) {
        self.root.set_loader(loader);
    }

    /// Returns true if rows of the table itself go through the bulk loader.
    pub fn is_loading(&self) -> bool {
        self.root.loader.is_some()
    }

    /// Buffers a row that has passed [`prepare_insert`](super::pipeline::prepare_insert). See
    /// [`InsertBuffer::add`].
    pub(crate) fn add(
        &mut self,
        target: WriteTarget<'_>,
        state: &mut WriteState,
        row: &[Datum],
        cx: &mut Context<'_>,
        tag: u64,
    ) -> Result<()> {
        let buffer = match target.position {
            None => &mut self.root,
            Some(member) => self.partitions.entry(member).or_default(),
        };
        buffer.add(cx.txn, target.writer, state, row, cx.eval, tag)
    }

    /// Buffers `rows` rows of the table itself, encoded by [`TableWriter::encode_insert`].
    pub(crate) fn add_encoded(&mut self, entries: &EntryBatch, rows: u64) -> Result<()> {
        self.root.rows += rows;
        self.root.entries.append(entries)
    }

    pub fn is_empty(&self) -> bool {
        self.root.is_empty() && self.partitions.values().all(InsertBuffer::is_empty)
    }

    /// Returns true if the buffers should be flushed.
    pub fn is_full(&self) -> bool {
        let parts = || self.partitions.values().map(|part| &part.entries);
        self.root.is_full()
            || parts().map(EntryBatch::len).sum::<usize>() >= MAX_ENTRIES
            || parts().map(EntryBatch::bytes).sum::<usize>() >= MAX_BYTES
    }

    /// Waits until all flushed rows are visible to the transaction.
    pub async fn wait_for_writes(&mut self) -> Result<()> {
        self.root.wait_for_writes().await
    }

    /// Flushes the buffers of the table and of all partitions. See [`InsertBuffer::flush`].
    pub async fn flush(
        &mut self,
        txn: &mut Txn,
        root_writer: &TableWriter,
        text: &TextContext,
    ) -> std::result::Result<(), (Option<u64>, SqlError)> {
        if !self.root.is_empty() {
            self.root.flush(txn, root_writer, text).await?;
        }
        for (member, mut part) in std::mem::take(&mut self.partitions) {
            let writer = WriteTarget::new(root_writer, Some(member)).map_err(|error| (None, error))?.writer;
            part.flush(txn, writer, text).await?;
        }
        Ok(())
    }
}

/// The pending changes of an UPDATE or DELETE. The first rows are queued until it is clear whether
/// there are enough for a bulk write, because a single-row lock would wait for other transactions
/// in cases where a bulk write does not. After that, the queue has the changes that a bulk write
/// cannot make.
#[derive(Default)]
pub(crate) struct PendingChanges {
    queued: Vec<QueuedChange>,
    /// Size of the values in `queued`.
    bytes: usize,
    is_bulk: bool,
    /// Whether the table has out-of-line values. That rules out bulk writes, which do not read the
    /// stored row and so cannot keep or delete its chunks.
    has_chunks: bool,
    bulk: ChangeBuffer,
}

/// The owned form of a [`RowModification`].
struct QueuedChange {
    old: Vec<Datum>,
    key: Vec<u8>,
    new: Option<Vec<Datum>>,
    retained: Vec<usize>,
}

impl QueuedChange {
    fn as_change(&self) -> RowModification<'_> {
        RowModification { old: &self.old, key: &self.key, new: self.new.as_deref(), retained: &self.retained }
    }
}

/// Size of the queued values at which the statement switches to bulk writes, even with few rows.
pub(crate) const BULK_THRESHOLD_BYTES: usize = 1 << 20;

impl PendingChanges {
    /// Accepts a change that nothing needs to observe before the statement ends.
    pub(super) async fn push(
        &mut self,
        cx: &mut Context<'_>,
        writer: &TableWriter,
        state: &mut WriteState,
        change: RowModification<'_>,
    ) -> Result<()> {
        if self.is_bulk {
            self.add_to_bulk(cx, writer, change).await?;
        } else {
            self.enqueue(change);
        }
        if (self.queued.len() as u64) < cx.txn.bulk_threshold_rows() && self.bytes < BULK_THRESHOLD_BYTES {
            return Ok(());
        }
        if !self.is_bulk && !self.has_chunks {
            let table = &writer.table;
            self.has_chunks = (!table.dropped.is_empty()
                || table.columns.iter().any(|c| is_eligible(c.ty.kind)))
                && has_chunks(cx.txn, writer.layout.primary().storage()).await?;
        }
        if !self.has_chunks && !std::mem::replace(&mut self.is_bulk, true) {
            for queued in std::mem::take(&mut self.queued) {
                self.add_to_bulk(cx, writer, queued.as_change()).await?;
            }
        }
        Box::pin(self.write_queued(cx, writer, state)).await
    }

    fn enqueue(&mut self, RowModification { old, key, new, retained }: RowModification<'_>) {
        let values = old.iter().chain(new.into_iter().flatten());
        self.bytes += values.map(|value| size_of::<Datum>() + value.heap_size()).sum::<usize>();
        let (old, key, new) = (old.to_vec(), key.to_vec(), new.map(<[Datum]>::to_vec));
        self.queued.push(QueuedChange { old, key, new, retained: retained.to_vec() });
    }

    /// Buffers the deletion of a batch of rows by key alone, and returns their number. Returns
    /// `None` if the statement has not switched to bulk writes or the keys are not enough.
    pub(super) async fn delete_by_keys(
        &mut self,
        cx: &mut Context<'_>,
        writer: &TableWriter,
        row_keys: &Column,
    ) -> Result<Option<usize>> {
        if !self.is_bulk {
            return Ok(None);
        }
        let Some(deleted) = self.bulk.delete_rows(writer, row_keys) else { return Ok(None) };
        self.flush_if_full(cx).await?;
        Ok(Some(deleted))
    }

    async fn add_to_bulk(
        &mut self,
        cx: &mut Context<'_>,
        writer: &TableWriter,
        change: RowModification<'_>,
    ) -> Result<()> {
        let RowModification { old, key, new, .. } = change;
        let is_added = match new {
            Some(new) => self.bulk.update(writer, (old, key), new, cx.eval)?,
            None => self.bulk.delete(writer, old, key, &cx.eval.text)?,
        };
        if is_added {
            writer.log_change(cx.txn, Some(old), new)?;
        } else {
            self.enqueue(change);
        }
        self.flush_if_full(cx).await
    }

    async fn flush_if_full(&mut self, cx: &mut Context<'_>) -> Result<()> {
        // Box the future, so that it does not enlarge that of every row write.
        if self.bulk.is_full() { Box::pin(self.bulk.flush(cx.txn)).await } else { Ok(()) }
    }

    /// Writes all queued and buffered changes.
    pub(super) async fn finish(
        &mut self,
        cx: &mut Context<'_>,
        writer: &TableWriter,
        state: &mut WriteState,
    ) -> Result<()> {
        self.write_queued(cx, writer, state).await?;
        self.bulk.flush(cx.txn).await
    }

    /// Locks and writes the queued rows one by one.
    async fn write_queued(
        &mut self,
        cx: &mut Context<'_>,
        writer: &TableWriter,
        state: &mut WriteState,
    ) -> Result<()> {
        if self.queued.len() > 1 && cx.txn.should_prefetch() {
            let mut locks = ExpectedLocks::default();
            for queued in &self.queued {
                locks.add_change(writer, queued.as_change(), cx.eval);
            }
            locks.declare(cx.txn);
        }
        self.bytes = 0;
        for queued in std::mem::take(&mut self.queued) {
            lock_and_write(cx, state, writer, queued.as_change()).await?;
        }
        Ok(())
    }
}

/// Buffered updates and deletions of existing rows.
#[derive(Default)]
pub struct ChangeBuffer {
    /// Keys with their new values. `None` deletes the key.
    writes: Vec<(Bytes, Option<Bytes>)>,
    bytes: usize,
    /// Number of rows in `writes`, per table and kind of change.
    rows: BTreeMap<(TableKey, RowChange), u64>,
}

impl ChangeBuffer {
    /// Buffers an update of a row that the statement has read. Returns false and buffers nothing if
    /// the update adds or removes a unique key, because the statement's other changes must be able
    /// to see that, or if the new row is large.
    pub fn update(
        &mut self,
        writer: &TableWriter,
        (old, old_key): (&[Datum], &[u8]),
        new: &[Datum],
        eval: &EvalContext,
    ) -> Result<bool> {
        writer.check_row(new, eval)?;

        let first_new = self.writes.len();
        let mut key = Vec::with_capacity(old_key.len());
        writer.layout.row_key(new, &mut key)?;
        let mut keeps_keys = key == old_key;
        for index in writer.layout.indexes.iter().skip(1) {
            if !keeps_keys {
                break;
            }
            let primary_key = &old_key[PREFIX_LEN..];
            if let Some([removed_keys, added_keys]) =
                index.inverted_change((old, primary_key), (new, primary_key), &eval.text)?
            {
                self.writes.extend(removed_keys.into_iter().map(|key| (key, None)));
                self.writes.extend(added_keys.into_iter().map(|key| (key, Some(Bytes::new()))));
                continue;
            }
            let (mut before, mut after) = (Vec::new(), Vec::new());
            let old_kind = index.encode_entry(old, &old_key[PREFIX_LEN..], &eval.text, &mut before)?;
            let kind = index.encode_entry(new, &old_key[PREFIX_LEN..], &eval.text, &mut after)?;
            if before != after {
                keeps_keys = old_kind != EntryKind::Unique && kind != EntryKind::Unique;
                if old_kind != EntryKind::Absent {
                    self.writes.push((before.into(), None));
                }
                if kind != EntryKind::Absent {
                    let value = IndexLayout::entry_value(kind, &old_key[PREFIX_LEN..]);
                    self.writes.push((after.into(), Some(value)));
                }
            }
        }
        let mut value = Vec::with_capacity(64);
        if !keeps_keys || !writer.layout.small_row_value(new, eval.xid(), &mut value)? {
            self.writes.truncate(first_new);
            return Ok(false);
        }
        self.writes.push((key.into(), Some(value.into())));
        self.count_rows(writer, RowChange::Update, 1);
        self.count_bytes_from(first_new);
        Ok(true)
    }

    /// Buffers the deletion of a row that the statement has read. Returns false and buffers nothing
    /// if a unique index is still being backfilled, because the index key might then belong to
    /// another row.
    pub fn delete(
        &mut self,
        writer: &TableWriter,
        old: &[Datum],
        old_key: &[u8],
        text: &TextContext,
    ) -> Result<bool> {
        if writer.table.indexes.iter().any(|index| index.unique && index.is_incomplete) {
            return Ok(false);
        }
        let first_new = self.writes.len();
        for index in writer.layout.indexes.iter().skip(1) {
            if index.is_vector {
                continue;
            }
            if let Some(keys) = index.inverted_keys(old, &old_key[PREFIX_LEN..], text)? {
                self.writes.extend(keys.into_iter().map(|key| (key, None)));
                continue;
            }
            let mut entry = Vec::with_capacity(old_key.len() + 16);
            if index.encode_entry(old, &old_key[PREFIX_LEN..], text, &mut entry)? != EntryKind::Absent {
                self.writes.push((entry.into(), None));
            }
        }
        self.writes.push((Bytes::copy_from_slice(old_key), None));
        self.count_rows(writer, RowChange::Delete, 1);
        self.count_bytes_from(first_new);
        Ok(true)
    }

    /// Buffers the deletion of the rows with the given keys and returns their number. Returns
    /// `None` and buffers nothing if the keys are not enough, for example because the table has
    /// secondary indexes.
    pub fn delete_rows(&mut self, writer: &TableWriter, row_keys: &Column) -> Option<usize> {
        let (ColumnValues::Bytea(row_keys), None) = (row_keys.values(), row_keys.nulls()) else {
            return None;
        };
        if writer.layout.indexes.len() > 1 || writer.log_topic.is_some() {
            return None;
        }
        let rows = row_keys.len();
        // Store all keys in one allocation.
        let (mut keys, mut ends) = (Vec::new(), Vec::with_capacity(rows));
        for row in 0..rows {
            keys.extend_from_slice(row_keys.get(row));
            ends.push(keys.len());
        }
        let (keys, mut start) = (Bytes::from(keys), 0);
        self.bytes += keys.len();
        for end in ends {
            self.writes.push((keys.slice(start..end), None));
            start = end;
        }
        self.count_rows(writer, RowChange::Delete, rows as u64);
        Some(rows)
    }

    fn count_rows(&mut self, writer: &TableWriter, change: RowChange, rows: u64) {
        *self.rows.entry((TableKey::of(&writer.table), change)).or_default() += rows;
    }

    fn count_bytes_from(&mut self, first_new: usize) {
        let bytes = |(key, value): &(Bytes, Option<Bytes>)| key.len() + value.as_ref().map_or(0, Bytes::len);
        self.bytes += self.writes[first_new..].iter().map(bytes).sum::<usize>();
    }

    /// Returns true if the buffer should be flushed.
    pub fn is_full(&self) -> bool {
        self.writes.len() >= MAX_ENTRIES || self.bytes >= MAX_BYTES
    }

    /// Writes the buffered changes.
    pub async fn flush(&mut self, txn: &mut Txn) -> Result<()> {
        let mut writes = std::mem::take(&mut self.writes);
        self.bytes = 0;
        for ((table, change), rows) in std::mem::take(&mut self.rows) {
            change.count(txn, table, rows);
        }
        writes.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        Ok(txn.update_unchanged(writes).await?)
    }
}
