//! Bulk writes for statements that change many rows.
//!
//! Thousands of rows are encoded, sorted and written together as intents. The write itself
//! verifies, for the whole batch, that new keys do not exist ([`Txn::insert_new`]) and that changed
//! rows are still as the statement read them ([`Txn::update_unchanged`]). A row therefore needs
//! neither its own lock nor its own read.
//!
//! The intent blocks of a transaction cannot overlap, so a batch whose keys lie among those of an
//! earlier one needs an intent for each key, which costs several times as much. Scattered keys are
//! therefore held back and sorted together, in a temporary file if they exceed `work_mem`.
//!
//! Under READ COMMITTED, a row that has changed is left out, with its index entries and its log
//! record, and goes back to the operator for a [recheck](super::recheck).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use cairn_kv::effects::BulkLoad;
use cairn_kv::mvcc::block::Row;
use cairn_kv::{boxed, tunable};
use cairn_sql_catalog::IndexMethod;
use cairn_sql_catalog::activity::{RowChange, TableKey};
use cairn_sql_catalog::rowenc::entry_batch::{BatchEntry, EntryBatch, SortedEntries};
use cairn_sql_catalog::rowenc::key::PREFIX_LEN;
use cairn_sql_catalog::rowenc::large_value::{has_chunks, is_eligible};
use cairn_sql_catalog::rowenc::layout::{EntryKind, IndexLayout};
use cairn_sql_expr::EvalContext;
use cairn_sql_types::batch::{Batch, ColumnValues};
use cairn_sql_types::{Datum, Result, SqlError, TextContext};
use cairn_txn::{LockStrength, Txn, TxnError};

use super::expected_locks::ExpectedLocks;
use super::load::{BulkLoader, CHUNK_BYTES};
use super::pipeline::{RowModification, lock_and_write};
use super::writer::{TableWriter, WriteState};
use crate::context::MemoryAccount;
use crate::partitions::WriteTarget;
use crate::spill::entry_runs::unpack;
use crate::spill::optional_sort::{KeySorter, MAX_RUNS, OptionalRuns};
use crate::{Context, ExecEnv};

/// Limits on the entries and bytes in one batch. A batch takes one command per table and index, and
/// one log sync.
const MAX_ENTRIES: usize = 32_768;
const MAX_BYTES: usize = 2 << 20;

/// Size of the input batches kept for rechecks at which all pending changes are written.
const MAX_INPUT_BYTES: usize = 16 << 20;

/// Batch size for a bulk load. It is slightly below `CHUNK_BYTES`, so that the row that crosses the
/// limit still fits in the same command.
const MAX_LOAD_BYTES: usize = CHUNK_BYTES - CHUNK_BYTES / 16;

/// Buffered inserts into one table.
#[derive(Default)]
pub struct InsertBuffer {
    entries: EntryBatch,
    /// Earlier entries. Each value ends with the tag and the position of the index.
    spilled: OptionalRuns,
    /// Number of rows in `entries` and `spilled`.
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
        writer.log_change(txn, None, Some(row), &eval.text)?;
        self.rows += 1;
        self.entries.add(&writer.layout, 0..writer.layout.indexes.len(), row, (eval.xid(), &eval.text), tag)
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.spilled.count() == 0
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
        if self.spilled.count() > 0 {
            self.spill().map_err(|error| (None, error))?;
            let unspilled = std::mem::take(&mut self.entries);
            while let Some(packed) = self.spilled.pop().map_err(|error| (None, error))? {
                add_spilled(&mut self.entries, &packed, None).map_err(|error| (None, error))?;
                self.write_entries(txn, writer, text).await?;
            }
            self.entries = unspilled;
        }
        self.spilled = OptionalRuns::default();
        self.write_entries(txn, writer, text).await
    }

    /// Moves `entries` to `spilled`, and returns whether that was possible.
    fn spill(&mut self) -> Result<bool> {
        let (sorted, mut value) = (std::mem::take(&mut self.entries).sort(), Vec::<u8>::new());
        let is_spilled = self.spilled.add(sorted.entries().len(), &mut |position, block| {
            let entry = &sorted.entries()[position];
            value.clear();
            value.extend_from_slice(sorted.value(entry));
            value.extend_from_slice(&entry.tag.to_le_bytes());
            value.extend_from_slice(&(entry.index() as u32).to_le_bytes());
            BulkLoad::pack(block, sorted.key(entry), &value);
        });
        if !is_spilled {
            for entry in sorted.entries() {
                self.entries.add_entry(sorted.key(entry), sorted.value(entry), entry.index(), entry.tag)?;
            }
        }
        Ok(is_spilled)
    }

    /// Writes `entries`, which are either whole rows or a part of `spilled`.
    #[boxed]
    async fn write_entries(
        &mut self,
        txn: &mut Txn,
        writer: &TableWriter,
        text: &TextContext,
    ) -> std::result::Result<(), (Option<u64>, SqlError)> {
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
        let (sorted, spilled) = (self.entries.sort(), &self.spilled);
        let violation = |entry: &BatchEntry| {
            let error = match find_row(writer, &sorted, spilled, entry.tag) {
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
            None => insert_in_batches(txn, writer, &sorted).await,
        };
        match written {
            // No other transaction has seen the rows of a private table.
            Ok(()) if self.loader.is_some() => Ok(()),
            Ok(()) => end_replaced_rows(txn, writer, &sorted).await.map_err(|error| (None, error.into())),
            Err(TxnError::Exists { key }) => {
                Err(violation(sorted.find(&key).expect("the conflicting key is in the batch")))
            }
            Err(error) => Err((None, error.into())),
        }
    }
}

/// Adds the entries that [`InsertBuffer::spill`] has packed, or only those with the tag `only`.
fn add_spilled(entries: &mut EntryBatch, packed: &[u8], only: Option<u64>) -> Result<()> {
    for (key, value) in unpack(packed) {
        let (value, index) = value.split_last_chunk::<4>().expect("a spilled entry has an index");
        let (value, tag) = value.split_last_chunk::<8>().expect("a spilled entry has a tag");
        let tag = u64::from_le_bytes(*tag);
        if only.is_none_or(|only| only == tag) {
            entries.add_entry(key, value, u32::from_le_bytes(*index) as usize, tag)?;
        }
    }
    Ok(())
}

/// Decodes the row with this tag for an error message. Reads all of `spilled`.
fn find_row(
    writer: &TableWriter,
    sorted: &SortedEntries,
    spilled: &OptionalRuns,
    tag: u64,
) -> Result<Vec<Datum>> {
    let mut entries = EntryBatch::default();
    spilled.for_each_block(&mut |block| add_spilled(&mut entries, block, Some(tag)))?;
    let row = entries.sort().row(&writer.layout, tag).or_else(|| sorted.row(&writer.layout, tag));
    row.expect("every index entry has a row entry")
}

/// Calls [`Txn::insert_new`] with a bounded number of entries at a time.
async fn insert_in_batches(
    txn: &mut Txn,
    writer: &TableWriter,
    sorted: &SortedEntries,
) -> std::result::Result<(), TxnError> {
    // Such an entry exists only together with its row. In a distributed table the two kinds
    // alternate in each bucket, and separating them would cost too many requests.
    let (indexes, is_distributed) = (&writer.layout.indexes, writer.layout.primary().bucket_key.is_some());
    let is_dependent = |entry: &BatchEntry| {
        let index = entry.index();
        index > 0 && !indexes[index].unique && !writer.table.indexes[index].is_incomplete && !is_distributed
    };
    let (mut rest, mut writes) = (sorted.entries(), sorted.writes().into_iter());
    while let Some(first) = rest.first() {
        let kind = is_dependent(first);
        let count = rest
            .iter()
            .take(2 * tunable!(MAX_ENTRIES))
            .take_while(|entry| is_dependent(entry) == kind)
            .count();
        let batch: Vec<(Bytes, Bytes)> = writes.by_ref().take(count).collect();
        if kind {
            txn.insert_dependent_keys(batch).await?;
        } else {
            txn.insert_new(batch).await?;
        }
        rest = &rest[count..];
    }
    Ok(())
}

/// Calls [`Txn::forward_row`] for the new rows that may have taken the key of a deleted one.
#[boxed]
async fn end_replaced_rows(
    txn: &mut Txn,
    writer: &TableWriter,
    sorted: &SortedEntries,
) -> std::result::Result<(), TxnError> {
    for entry in sorted.entries() {
        if entry.index() == 0 && txn.writes.may_have_deleted_row(writer.table.id, sorted.key(entry)) {
            txn.forward_row(sorted.key(entry), &[]).await?;
        }
    }
    Ok(())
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
        0 => writer.checks_row_keys(),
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

/// The entries of a row with ordinary indexes. It relates the threshold of bulk writes in rows to
/// one in entries.
const TYPICAL_ENTRIES_PER_ROW: u64 = 4;

/// The entries in GIN indexes of the rows that an INSERT has written individually.
///
/// A row can have dozens, so a few rows may be worth a bulk write. The rows and their unique keys
/// are not held back, and so conflict and fail in the order of the input, as in PostgreSQL.
#[derive(Debug, Default)]
pub(super) struct HeldTerms {
    keys: Vec<Bytes>,
    bytes: usize,
}

impl HeldTerms {
    /// Returns whether an INSERT that nothing observes should hold its entries back.
    pub fn may_pay_off(txn: &Txn, writer: &TableWriter) -> bool {
        // Intents would slow down later statements, and keep a SERIALIZABLE transaction from
        // committing at its snapshot. Each bucket or partition would need blocks of its own.
        writer.table.indexes.iter().any(|index| index.method == IndexMethod::Gin)
            && txn.options.has_one_statement
            && txn.options.attempt.is_none()
            && !txn.options.tracks_reads()
            && writer.members.is_none()
            && writer.layout.primary().bucket_key.is_none()
    }

    pub fn add(&mut self, keys: Vec<Bytes>) {
        self.bytes += keys.iter().map(Bytes::len).sum::<usize>();
        self.keys.extend(keys);
    }

    pub fn is_full(&self) -> bool {
        self.keys.len() >= 2 * tunable!(MAX_ENTRIES) || self.bytes >= 2 * MAX_BYTES
    }

    /// Writes the entries. They go to the write buffer unless `is_final`, because later intent
    /// blocks could not overlap theirs.
    #[boxed]
    pub async fn write(mut self, txn: &mut Txn, is_final: bool) -> Result<()> {
        if is_final && self.keys.len() as u64 >= txn.db.bulk_threshold_rows() * TYPICAL_ENTRIES_PER_ROW {
            self.keys.sort_unstable();
            txn.insert_dependent_keys(self.keys.into_iter().map(|key| (key, Bytes::new())).collect()).await?;
        } else {
            for key in self.keys {
                txn.put_new(key, Bytes::new()).await?;
            }
        }
        Ok(())
    }
}

/// Buffered inserts into a table and its partitions.
#[derive(Default)]
pub struct InsertBuffers {
    root: InsertBuffer,
    /// Keyed by the partition's position among the members of the inheritance tree.
    partitions: BTreeMap<usize, InsertBuffer>,
    /// While scattered entries are held back, the limit on their memory in bytes.
    held_limit: Option<usize>,
    /// Whether entries have been held back. Any later ones overlap those, sorted or not.
    has_held: bool,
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
    pub fn is_full(&mut self, memory: &MemoryAccount) -> bool {
        if self.is_loading() && self.partitions.is_empty() {
            return self.root.is_full();
        }
        let mut batches = self.partitions.values().chain([&self.root]).map(|part| &part.entries);
        let (entries, bytes) =
            batches.clone().fold((0, 0), |sum, batch| (sum.0 + batch.len(), sum.1 + batch.bytes()));
        if entries < tunable!(MAX_ENTRIES) && bytes < MAX_BYTES {
            return false;
        }
        if !self.has_held && !self.is_loading() && batches.any(EntryBatch::is_scattered) {
            (self.has_held, self.held_limit) = (true, Some(memory.optional_sort_limit()));
        }
        self.held_limit.is_none_or(|limit| bytes + entries * size_of::<Row>() >= limit)
    }

    /// Empties full buffers into temporary files. Returns false if they must be flushed instead.
    #[boxed]
    pub(crate) async fn try_spill(
        &mut self,
        txn: &mut Txn,
        node: &ExecEnv,
        memory: &MemoryAccount,
        has_missing_references: bool,
    ) -> Result<bool> {
        let runs: usize = self.partitions.values().map(|part| part.spilled.count() + 1).sum();
        // References to rows that are held back would pile up in memory.
        if !self.is_holding() || has_missing_references || runs > MAX_RUNS {
            return Ok(false);
        }
        txn.flush_log().await?;
        for part in self.partitions.values_mut().chain([&mut self.root]) {
            let is_empty = part.entries.is_empty() || part.spilled.reserve(node, memory) && part.spill()?;
            if !is_empty {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether the buffers have grown beyond a batch, in order to sort more entries.
    pub(crate) fn is_holding(&self) -> bool {
        self.held_limit.is_some()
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
        self.held_limit = None;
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
    /// In an inheritance tree, the member that stores the rows. It has the root's layout.
    pub member: Option<usize>,
    queued: VecDeque<(QueuedChange, InputRow)>,
    /// Size of the values in `queued`.
    bytes: usize,
    is_bulk: bool,
    /// Whether the table has out-of-line values. That rules out bulk writes, which do not read the
    /// stored row and so cannot keep or delete its chunks.
    has_chunks: bool,
    bulk: ChangeBuffer,
    /// The changes to non-unique index entries of rows that have been written, each with whether
    /// the entry is added. The rows' intents keep other writers away from them.
    held: KeySorter,
    /// Whether a stale row has interrupted the writing of `queued`.
    is_writing_queue: bool,
    /// Rows that a bulk write has left out.
    stale: VecDeque<InputRow>,
    /// Size of the batches that the pending rows refer to, or more.
    input_bytes: usize,
    /// Number of rows written since [`PendingChanges::take_written`].
    written: usize,
}

/// The input row from which a pending change was computed.
pub(crate) struct InputRow {
    /// Has no selection.
    pub batch: Arc<Batch>,
    pub index: usize,
}

/// The owned form of a [`RowModification`].
struct QueuedChange {
    old: Vec<Datum>,
    key: Vec<u8>,
    new: Option<Vec<Datum>>,
    retained: Vec<usize>,
}

impl QueuedChange {
    fn new(RowModification { old, key, new, retained }: RowModification<'_>) -> QueuedChange {
        let (old, key, new) = (old.to_vec(), key.to_vec(), new.map(<[Datum]>::to_vec));
        QueuedChange { old, key, new, retained: retained.to_vec() }
    }

    /// Queues the constraint checks for a change that a bulk write has made.
    fn queue_checks(&self, writer: &TableWriter, state: &mut WriteState, eval: &EvalContext) -> Result<()> {
        let Some(constraints) = &writer.key_constraints else { return Ok(()) };
        if let Some(new) = &self.new {
            let key = Bytes::copy_from_slice(&self.key);
            let (old, new) = (Some((&key[..], &self.old[..])), (&key, &new[..]));
            constraints.queue_reference_checks(&writer.table, &mut state.events, new, old, eval)?;
            constraints.queue_key_checks(
                &writer.layout,
                &writer.table,
                &mut state.events,
                new,
                old,
                &eval.text,
            )?;
        }
        constraints.queue_parent_change(&writer.table, &mut state.events, &self.old, self.new.as_deref());
        Ok(())
    }

    fn as_change(&self) -> RowModification<'_> {
        RowModification { old: &self.old, key: &self.key, new: self.new.as_deref(), retained: &self.retained }
    }
}

/// Size of the queued values at which the statement switches to bulk writes, even with few rows.
pub(crate) const BULK_THRESHOLD_BYTES: usize = 1 << 20;

impl PendingChanges {
    pub(super) fn for_member(member: Option<usize>) -> PendingChanges {
        PendingChanges { member, ..PendingChanges::default() }
    }

    /// Accepts a change that nothing needs to observe before the statement ends.
    pub(super) fn push(
        &mut self,
        writer: &TableWriter,
        change: RowModification<'_>,
        input: InputRow,
        eval: &EvalContext,
    ) -> Result<()> {
        let RowModification { old, key, new, .. } = change;
        let is_added = self.is_bulk
            && match new {
                Some(new) => self.bulk.update(writer, (old, key), new, eval)?,
                None => self.bulk.delete(writer, old, key, &eval.text)?,
            };
        if is_added {
            self.bulk.end_row(input, needs_values(writer).then(|| Box::new(QueuedChange::new(change))));
        } else {
            let values = old.iter().chain(new.into_iter().flatten());
            self.bytes += values.map(|value| size_of::<Datum>() + value.heap_size()).sum::<usize>();
            self.queued.push_back((QueuedChange::new(change), input));
        }
        Ok(())
    }

    /// Buffers the deletion of a batch of rows by key alone. Returns false if the statement has not
    /// switched to bulk writes or the keys are not enough.
    pub(super) fn delete_by_keys(&mut self, writer: &TableWriter, batch: &Arc<Batch>) -> bool {
        self.is_bulk && self.bulk.delete_rows(writer, batch)
    }

    /// Counts a batch whose rows were pushed. Returns true if all changes must be written now, so
    /// that the batches can be freed.
    pub(super) fn end_batch(&mut self, batch: &Batch) -> bool {
        self.input_bytes += batch.memory();
        self.input_bytes >= MAX_INPUT_BYTES && std::mem::take(&mut self.input_bytes) > 0
    }

    /// Returns whether to call [`PendingChanges::write`].
    pub(super) fn is_full(&self, txn: &Txn) -> bool {
        self.bulk.is_full() || self.is_queue_full(txn)
    }

    pub(super) fn take_written(&mut self) -> usize {
        std::mem::take(&mut self.written)
    }

    /// Writes the full buffers, or all changes if `is_final`. Stops at a row that has changed since
    /// the snapshot, which it locks and returns. The caller must handle that row and call again.
    #[boxed]
    pub(super) async fn write(
        &mut self,
        cx: &mut Context<'_>,
        writer: &TableWriter,
        state: &mut WriteState,
        is_final: bool,
    ) -> Result<Option<InputRow>> {
        loop {
            if let Some(input) = self.stale.pop_front() {
                return Ok(Some(input));
            }
            while self.is_writing_queue
                && let Some((queued, input)) = self.queued.pop_front()
            {
                if !lock_and_write(cx, state, writer, queued.as_change()).await? {
                    return Ok(Some(input));
                }
                self.written += 1;
            }
            self.is_writing_queue = false;
            if self.is_queue_full(cx.txn) {
                self.try_switch_to_bulk(cx, writer).await?;
                self.begin_writing_queue(cx, writer);
            } else if is_final && !self.queued.is_empty() {
                self.decline_bulk_change(cx.txn, writer)?;
                self.begin_writing_queue(cx, writer);
            } else if self.bulk.is_full() || is_final && !self.bulk.rows.is_empty() {
                self.written += std::mem::take(&mut self.bulk)
                    .write(cx.txn, writer, state, &mut self.stale, &mut self.held, cx.eval)
                    .await?;
                if !self.held.make_room(cx) {
                    self.write_entries(cx.txn).await?;
                }
            } else {
                return Ok(None);
            }
        }
    }

    /// Writes the index entries that [`PendingChanges::write`] has held back. The statement must
    /// call this before it ends.
    pub(super) async fn write_entries(&mut self, txn: &mut Txn) -> Result<()> {
        while !self.held.is_empty() {
            let writes = self.held.pop(MAX_BYTES)?;
            Box::pin(txn.write_dependent_keys(&writes)).await?;
        }
        Ok(())
    }

    fn is_queue_full(&self, txn: &Txn) -> bool {
        self.queued.len() as u64 >= threshold_rows(txn).max(1) || self.bytes >= BULK_THRESHOLD_BYTES
    }

    /// Declines a shipped change of many rows if the gateway's intent blocks are much cheaper. A row
    /// lock waits for the resolution of a committed intent, and each replica looks up the index
    /// entries that an ordinary commit deletes.
    fn decline_bulk_change(&self, txn: &Txn, writer: &TableWriter) -> Result<()> {
        if let Some(attempt) = &txn.options.attempt
            && self.queued.len() as u64 >= txn.db.bulk_threshold_rows()
        {
            let (start, end) = writer.layout.primary().storage().bounds();
            let deletes_entries = attempt.is_batchable.load(std::sync::atomic::Ordering::Relaxed)
                && writer.layout.indexes.len() > 1;
            if deletes_entries || txn.db.has_unresolved_commit(&start, &end) {
                return Err(attempt.decline(cairn_txn::shipping::DeclineReason::LargePlan).into());
            }
        }
        Ok(())
    }

    async fn try_switch_to_bulk(&mut self, cx: &mut Context<'_>, writer: &TableWriter) -> Result<()> {
        if !self.is_bulk && !self.has_chunks {
            let table = &writer.table;
            self.has_chunks = (!table.dropped.is_empty()
                || table.columns.iter().any(|c| is_eligible(c.ty.kind)))
                && has_chunks(cx.txn, writer.layout.primary().storage()).await?;
        }
        if !self.has_chunks && !std::mem::replace(&mut self.is_bulk, true) {
            for (queued, input) in std::mem::take(&mut self.queued) {
                self.push(writer, queued.as_change(), input, cx.eval)?;
            }
        }
        Ok(())
    }

    /// Prepares to lock and write the queued rows one by one.
    fn begin_writing_queue(&mut self, cx: &mut Context<'_>, writer: &TableWriter) {
        if self.queued.len() > 1 && cx.txn.should_prefetch() {
            let mut locks = ExpectedLocks::default();
            for (queued, _) in &self.queued {
                locks.add_change(writer, queued.as_change(), cx.eval);
            }
            locks.declare(cx.txn);
        }
        (self.bytes, self.is_writing_queue) = (0, true);
    }
}

/// Buffered updates, or buffered deletions, of existing rows of one table.
#[derive(Default)]
struct ChangeBuffer {
    /// The keys of the rows with their new values. `None` deletes the key.
    rows: Vec<Row>,
    /// One for each of `rows`.
    details: Vec<RowDetails>,
    /// The writes to secondary indexes, in the order of `rows`, each with whether it may be held
    /// back. A unique key may not, because an upsert locks it before it waits for the row.
    entries: Vec<(Row, bool)>,
    bytes: usize,
    /// Buffers for encoding, which would otherwise grow again for each row.
    scratch: [Vec<u8>; 2],
    /// Separate, because a transaction may keep a key long after it has written the value.
    keys: Arena,
    values: Arena,
}

/// Copies keys and values into shared allocations, which are freed together after the batch.
#[derive(Default)]
struct Arena(BytesMut);

impl Arena {
    const CHUNK_BYTES: usize = 32 << 10;

    fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if bytes.len() > Arena::CHUNK_BYTES / 8 {
            return Bytes::copy_from_slice(bytes);
        }
        if self.0.capacity() < bytes.len() {
            self.0 = BytesMut::with_capacity(Arena::CHUNK_BYTES);
        }
        self.0.extend_from_slice(bytes);
        self.0.split().freeze()
    }
}

struct RowDetails {
    input: InputRow,
    /// The position in [`ChangeBuffer::entries`] after the row's last entry.
    entries_end: usize,
    /// Set if the change must be logged or checked once it is written.
    change: Option<Box<QueuedChange>>,
}

impl ChangeBuffer {
    /// Buffers an update of a row that the statement has read. Returns false and buffers nothing if
    /// the update adds or removes a unique key, because the statement's other changes must be able
    /// to see that, or if the new row is large.
    fn update(
        &mut self,
        writer: &TableWriter,
        (old, old_key): (&[Datum], &[u8]),
        new: &[Datum],
        eval: &EvalContext,
    ) -> Result<bool> {
        writer.check_row(new, eval)?;

        let first_new = self.entries.len();
        let [before, after] = &mut self.scratch;
        after.clear();
        writer.layout.row_key(new, after)?;
        // The entries of a deferrable unique constraint are not unique themselves.
        let mut keeps_keys = after == old_key
            && (writer.key_constraints.is_none()
                || writer.change_lock_strength(old, Some(new)) != LockStrength::Exclusive);
        for index in writer.layout.indexes.iter().skip(1) {
            if !keeps_keys {
                break;
            }
            let primary_key = &old_key[PREFIX_LEN..];
            if let Some([removed_keys, added_keys]) =
                index.inverted_change((old, primary_key), (new, primary_key), &eval.text)?
            {
                self.entries.extend(removed_keys.into_iter().map(|key| ((key, None), true)));
                self.entries.extend(added_keys.into_iter().map(|key| ((key, Some(Bytes::new())), true)));
                continue;
            }
            before.clear();
            after.clear();
            let old_kind = index.encode_entry(old, primary_key, &eval.text, before)?;
            let kind = index.encode_entry(new, primary_key, &eval.text, after)?;
            if before != after {
                keeps_keys = old_kind != EntryKind::Unique && kind != EntryKind::Unique;
                if old_kind != EntryKind::Absent {
                    self.entries.push(((self.keys.copy(before), None), !index.unique));
                }
                if kind != EntryKind::Absent {
                    let value = IndexLayout::entry_value(kind, &old_key[PREFIX_LEN..]);
                    self.entries.push(((self.keys.copy(after), Some(value)), !index.unique));
                }
            }
        }
        after.clear();
        if !keeps_keys || !writer.layout.small_row_value(new, eval.xid(), after)? {
            self.entries.truncate(first_new);
            return Ok(false);
        }
        self.rows.push((self.keys.copy(old_key), Some(self.values.copy(after))));
        Ok(true)
    }

    /// Buffers the deletion of a row that the statement has read. Returns false and buffers nothing
    /// if a unique index is still being backfilled, because the index key might then belong to
    /// another row.
    fn delete(
        &mut self,
        writer: &TableWriter,
        old: &[Datum],
        old_key: &[u8],
        text: &TextContext,
    ) -> Result<bool> {
        if writer.table.indexes.iter().any(|index| index.unique && index.is_incomplete) {
            return Ok(false);
        }
        for index in writer.layout.indexes.iter().skip(1) {
            if index.is_vector {
                continue;
            }
            if let Some(keys) = index.inverted_keys(old, &old_key[PREFIX_LEN..], text)? {
                self.entries.extend(keys.into_iter().map(|key| ((key, None), true)));
                continue;
            }
            let [entry, _] = &mut self.scratch;
            entry.clear();
            if index.encode_entry(old, &old_key[PREFIX_LEN..], text, entry)? != EntryKind::Absent {
                self.entries.push(((self.keys.copy(entry), None), !index.unique));
            }
        }
        self.rows.push((self.keys.copy(old_key), None));
        Ok(true)
    }

    /// Buffers the deletion of a batch of input rows. Returns false and buffers nothing if their
    /// keys are not enough, for example because the table has secondary indexes.
    fn delete_rows(&mut self, writer: &TableWriter, batch: &Arc<Batch>) -> bool {
        let row_keys = &batch.columns[writer.table.columns.len()];
        let (ColumnValues::Bytea(row_keys), None) = (row_keys.values(), row_keys.nulls()) else {
            return false;
        };
        if writer.layout.indexes.len() > 1 || needs_values(writer) {
            return false;
        }
        // Store all keys in one allocation.
        let (mut keys, mut ends) = (Vec::new(), Vec::with_capacity(batch.rows));
        for row in 0..batch.rows {
            keys.extend_from_slice(row_keys.get(row));
            ends.push(keys.len());
        }
        let (keys, mut start) = (Bytes::from(keys), 0);
        for (index, end) in ends.into_iter().enumerate() {
            self.rows.push((keys.slice(start..end), None));
            self.end_row(InputRow { batch: batch.clone(), index }, None);
            start = end;
        }
        true
    }

    /// Completes the last of `rows`.
    fn end_row(&mut self, input: InputRow, change: Option<Box<QueuedChange>>) {
        let entries = &self.entries[self.details.last().map_or(0, |last| last.entries_end)..];
        let bytes = |(key, value): &Row| key.len() + value.as_ref().map_or(0, Bytes::len);
        self.bytes +=
            entries.iter().map(|(entry, _)| entry).chain(self.rows.last()).map(bytes).sum::<usize>();
        self.details.push(RowDetails { input, entries_end: self.entries.len(), change });
    }

    fn is_full(&self) -> bool {
        self.rows.len() + self.entries.len() >= tunable!(MAX_ENTRIES) || self.bytes >= MAX_BYTES
    }

    /// Writes the changes, of which there is at least one, except for the rows that it adds to
    /// `stale` and the entries that it adds to `held`. Returns the number of written rows.
    async fn write(
        self,
        txn: &mut Txn,
        writer: &TableWriter,
        state: &mut WriteState,
        stale: &mut VecDeque<InputRow>,
        held: &mut KeySorter,
        eval: &EvalContext,
    ) -> Result<usize> {
        let ChangeBuffer { rows, details, entries, .. } = self;
        let kind = if rows[0].1.is_some() { RowChange::Update } else { RowChange::Delete };
        if rows[0].1.is_none() {
            rows.iter().for_each(|(key, _)| txn.writes.note_deleted_row(writer.table.id, key));
        }
        let changed = if !txn.options.rechecks_rows() {
            txn.update_unchanged(sorted(rows)).await?;
            Vec::new()
        } else {
            txn.update_except_changed(&sorted(rows)).await?
        };
        let (written, key_column) = (details.len() - changed.len(), writer.table.columns.len());
        let (mut entries, mut start, mut kept) = (entries.into_iter(), 0, Vec::new());
        for RowDetails { input, entries_end, change } in details {
            let own = entries.by_ref().take(entries_end - std::mem::replace(&mut start, entries_end));
            let ColumnValues::Bytea(keys) = input.batch.columns[key_column].values() else {
                unreachable!("encoded keys are bytea")
            };
            if changed.binary_search_by(|key| key[..].cmp(keys.get(input.index))).is_ok() {
                own.for_each(drop);
                stale.push_back(input);
                continue;
            }
            for ((key, value), may_wait) in own {
                if may_wait {
                    assert!(value.as_ref().is_none_or(Bytes::is_empty), "only a unique entry has a value");
                    held.push(&key, value.is_some());
                } else {
                    kept.push((key, value));
                }
            }
            if let Some(change) = change {
                change.queue_checks(writer, state, eval)?;
                writer.log_change(txn, Some(&change.old), change.new.as_deref(), &eval.text)?;
            }
        }
        txn.write_dependent_keys(&sorted(kept)).await?;
        txn.flush_log().await?;
        kind.count(txn, TableKey::of(&writer.table), written as u64);
        Ok(written)
    }
}

/// Returns whether the old and new values of a row are still needed after its bulk write.
fn needs_values(writer: &TableWriter) -> bool {
    writer.log_topic.is_some() || writer.key_constraints.is_some()
}

fn sorted(mut writes: Vec<Row>) -> Vec<Row> {
    writes.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    writes
}

/// Returns the number of rows from which a statement writes in bulk. A shipped statement never
/// does, because it cannot write intents.
pub(super) fn threshold_rows(txn: &Txn) -> u64 {
    if txn.options.attempt.is_some() { u64::MAX } else { txn.db.bulk_threshold_rows() }
}
