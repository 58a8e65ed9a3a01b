//! Bulk loading of indexes that no other transaction reads yet.
//!
//! [`IndexBuilder`] builds indexes from a stream of rows, for CREATE INDEX and table rewrites.
//! [`BulkLoader`] loads new rows into a table that the same transaction has created.
//!
//! Entries are encoded and sorted in *parts* on background tasks. The parts that fit in memory form
//! a *run*, which is merged and written in *chunks* of one command each. The entries of
//! inverted indexes are kept as posting lists until they are written. Runs that would overlap go
//! through a temporary file and are merged once more ([`EntryRuns`]).

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_kv::effects::BulkLoad;
use cairn_kv::tunable;
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::rowenc::bucket::index_of;
use cairn_sql_catalog::rowenc::entry_batch::{BatchEntry, EntryBatch, EntryMerge, SortedEntries};
use cairn_sql_catalog::rowenc::key::PREFIX_LEN;
use cairn_sql_catalog::rowenc::large_value::decode_inline;
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_catalog::rowenc::posting_lists::{PostingBatch, PostingMerge, SortedPostings};
use cairn_sql_exec::dml::load::{BulkLoader, CHUNK_BYTES, LoadReceiver, MAX_IN_FLIGHT, spawn_load};
use cairn_sql_exec::dml::writer::describe_key;
use cairn_sql_exec::node::IndexBuildGuard;
use cairn_sql_exec::scan::whole_table::FullTableReader;
use cairn_sql_exec::spill::TempFile;
use cairn_sql_exec::spill::entry_runs::{BLOCK_BYTES, EntryRuns, unpack};
use cairn_sql_exec::vector_index::SegmentBuilder;
use cairn_sql_exec::{ExecEnv, MemoryAccount};
use cairn_sql_expr::{EvalContext, SessionView};
use cairn_sql_types::batch::Batch;
use cairn_sql_types::{Datum, Oid, Result, SqlError, SqlState, TextContext, interrupt};
use cairn_txn::{Isolation, Txn, TxnError, UnavailableCause};
use tokio::sync::oneshot;

use super::begin_building;
use crate::SchemaChanges;

/// Row and byte limits of a part. A part is small enough to be sorted within the CPU cache.
const PART_ROWS: usize = 32_768;
const PART_BYTES: usize = 8 << 20;

/// Estimated ratio of the memory that a row's terms take before they are sorted to the size of the
/// row, if few of them repeat.
const INVERTED_EXPANSION: usize = 8;

/// Builds some indexes of a table. Background tasks encode and sort the entries in parts while more
/// rows are read. When the memory limit is reached, the parts are merged and written in chunks,
/// also in the background.
pub struct IndexBuilder<'a> {
    node: &'a Arc<ExecEnv>,
    table: &'a TableDesc,
    encoder: Arc<EntryEncoder>,
    /// Lets the sort tasks check for cancellation.
    session: Arc<dyn SessionView>,
    destination: Destination,
    /// The vector indexes by position. They are built from segments instead of sorted entries.
    vector_indexes: Vec<(usize, SegmentBuilder)>,
    /// Memory limit for a run, in bytes.
    memory: usize,
    account: &'a MemoryAccount,
    /// Runs that have not been loaded yet.
    spilled: Option<EntryRuns>,
    /// Whether any of the indexes is unique.
    unique: bool,
    /// Size of the input rows at which a part is started, in bytes.
    part_bytes: usize,
    /// The rows for the next part.
    next: Vec<Batch>,
    next_rows: usize,
    next_bytes: usize,
    /// Number of rows in the current run that have been handed to sort tasks. An entry's tag is its
    /// row's number in the run.
    run_rows: u64,
    /// Parts being sorted, oldest first.
    sorting: VecDeque<oneshot::Receiver<Result<(SortedEntries, SortedPostings)>>>,
    parts: Vec<SortedEntries>,
    postings: Vec<SortedPostings>,
    /// Memory used by `parts`, `postings` and `rows`.
    bytes: usize,
    /// The rows of the current run, for reporting duplicate keys. Kept only if an index is unique
    /// and the primary index, which would contain them, is not being built.
    rows: Option<Vec<Batch>>,
    /// Number of runs whose writing has started.
    runs: usize,
    /// Chunks being written, oldest first.
    in_flight: VecDeque<InFlightChunk>,
    /// For formatting error messages.
    text: Arc<TextContext>,
}

/// How a [`IndexBuilder`] writes index entries.
pub enum Destination {
    /// As bulk loads outside the transaction, which the current snapshot need not see. The marks
    /// keep the garbage collector away from the indexes until all loads have ended.
    Load(Vec<Arc<IndexBuildGuard>>),
    /// As writes of the transaction. This is slower, but it sees them at its current snapshot.
    Transaction,
}

/// Encodes rows as entries of the indexes being built. Shared with the sort tasks.
struct EntryEncoder {
    layout: TableLayout,
    /// The positions of the ordered indexes, and those of the inverted ones.
    positions: Vec<usize>,
    inverted: Vec<usize>,
    /// The table position of each column in the input batches.
    columns: Vec<usize>,
    /// The transaction id to store in the rows.
    xid: u32,
    text: Arc<TextContext>,
}

/// Sorted index entries, with their source rows if those are kept.
struct SortedRun {
    parts: Vec<SortedEntries>,
    rows: Option<Vec<Batch>>,
}

/// A chunk being written.
struct InFlightChunk {
    run: Arc<SortedRun>,
    outcome: LoadReceiver,
}

/// Starts loading a table, and marks its indexes as being built.
#[boxed]
pub async fn begin_filling(
    node: &Arc<ExecEnv>,
    txn: &mut Txn,
    changes: &mut SchemaChanges,
    table: &TableDesc,
) -> Result<BulkLoader> {
    let ids: Vec<Oid> = table.indexes.iter().map(|index| index.id).collect();
    let is_marked = |id: &Oid| changes.building.iter().any(|mark| mark.index() == *id);
    // This transaction has already deleted the marked indexes from the garbage list. Listing them
    // again, in a separate transaction, would wait for this one.
    let unmarked: Vec<Oid> = ids.iter().copied().filter(|id| !is_marked(id)).collect();
    begin_building(node, txn, changes, &unmarked).await?;
    txn.participants.prepare_bulk_load();
    let building = changes.building.iter().filter(|mark| ids.contains(&mark.index())).cloned().collect();
    Ok(BulkLoader::new(node.clone(), building))
}

/// Writes entries packed by [`EntryMerge::pack`] in a transaction. With `may_exist`, fails with
/// [`TxnError::Exists`] if the transaction has already written one of the keys.
#[boxed]
async fn insert(txn: &mut Txn, entries: Bytes, may_exist: bool) -> std::result::Result<(), TxnError> {
    let mut writes = Vec::new();
    BulkLoad { ts: 0, entries }.for_each(|key, value| {
        writes.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        Ok(())
    })?;
    if may_exist || writes.len() as u64 >= txn.db.bulk_threshold_rows() {
        return txn.insert_new(writes).await;
    }
    for (key, value) in writes {
        txn.put(key, value).await?;
    }
    Ok(())
}

impl<'a> IndexBuilder<'a> {
    /// Creates a builder for the indexes at `positions` in `table`, with a limit of `memory` bytes.
    /// Input batches contain the table columns listed in `columns`.
    pub fn new(
        node: &'a Arc<ExecEnv>,
        table: &'a TableDesc,
        (positions, columns): (&[usize], &[usize]),
        destination: Destination,
        memory: usize,
        account: &'a MemoryAccount,
        eval: &EvalContext,
    ) -> IndexBuilder<'a> {
        let (vectors, positions): (Vec<usize>, Vec<usize>) =
            positions.iter().partition(|position| table.indexes[**position].method.is_vector());
        let vector_index = |position: usize| (position, SegmentBuilder::new(table, position));
        let unique = positions.iter().any(|position| table.indexes[*position].unique);
        let (inverted, positions): (Vec<usize>, Vec<usize>) =
            positions.iter().partition(|position| table.indexes[**position].is_inverted());
        let part_bytes =
            PART_BYTES.min(memory / 4) / if inverted.is_empty() { 1 } else { INVERTED_EXPANSION };
        let rows = (unique && !positions.contains(&0)).then(Vec::new);
        let (layout, columns) = (TableLayout::new(table), columns.to_vec());
        IndexBuilder {
            node,
            table,
            encoder: Arc::new(EntryEncoder {
                layout,
                positions,
                inverted,
                columns,
                xid: eval.xid(),
                text: eval.text.clone(),
            }),
            destination,
            memory,
            account,
            spilled: None,
            unique,
            part_bytes,
            vector_indexes: vectors.into_iter().map(vector_index).collect(),
            next: Vec::new(),
            next_rows: 0,
            next_bytes: 0,
            run_rows: 0,
            sorting: VecDeque::new(),
            parts: Vec::new(),
            postings: Vec::new(),
            bytes: 0,
            rows,
            runs: 0,
            in_flight: VecDeque::new(),
            text: eval.text.clone(),
            session: eval.session.clone(),
        }
    }

    /// Adds a batch of rows.
    pub async fn add(&mut self, txn: &mut Txn, batch: Batch) -> Result<()> {
        self.add_vectors(&batch)?;
        if self.encoder.positions.is_empty() && self.encoder.inverted.is_empty() {
            return Ok(());
        }
        let bytes = batch.memory();
        if let Some(rows) = &mut self.rows {
            self.bytes += bytes;
            rows.push(batch.clone());
        }
        self.next_rows += batch.rows;
        self.next_bytes += bytes;
        self.next.push(batch);
        if self.next_rows >= tunable!(PART_ROWS) || self.next_bytes >= self.part_bytes {
            self.spawn_sort();
            if self.sorting.len() > MAX_IN_FLIGHT {
                self.take_part().await?;
            }
            if self.bytes >= self.memory {
                while !self.sorting.is_empty() {
                    self.take_part().await?;
                }
                // Only the first run of a unique index decides, because a merge is not checked
                // against the runs that were loaded before.
                if self.spilled.is_none() && (self.runs == 0 || !self.unique) && !self.has_sorted_input() {
                    self.spilled = Some(EntryRuns::in_file(TempFile::create_for(self.node, self.account)?));
                }
                self.write_run(txn).await?;
                // Only a single merge finds all duplicates.
                if !self.unique && self.spilled.as_ref().is_some_and(|runs| runs.memory() >= self.memory / 4)
                {
                    self.write_spilled(txn).await?;
                }
            }
        }
        Ok(())
    }

    /// Writes the remaining entries and waits for all writes.
    #[boxed]
    pub async fn finish(mut self, txn: &mut Txn) -> Result<()> {
        for index in 0..self.vector_indexes.len() {
            self.write_segments(txn, index).await?;
        }
        self.write_run(txn).await?;
        self.write_spilled(txn).await?;
        if matches!(self.destination, Destination::Transaction) {
            // The rest of the statement may read the entries.
            txn.writes.advance_command();
        }
        self.wait_for_all().await
    }

    /// Returns whether the collected parts are rows in the order of their new keys, and nothing
    /// else. The runs then probably do not overlap.
    fn has_sorted_input(&self) -> bool {
        self.encoder.positions == [0]
            && self.encoder.inverted.is_empty()
            && self.parts.iter().flat_map(|part| part.entries()).map(|entry| entry.tag).is_sorted()
            && self.parts.windows(2).all(|pair| pair[0].keys().next_back() < pair[1].keys().next())
    }

    /// Starts encoding and sorting the buffered rows as one part. This runs on a blocking thread,
    /// because extracting terms from long texts is slow.
    fn spawn_sort(&mut self) {
        let (batches, first) = (std::mem::take(&mut self.next), self.run_rows);
        self.run_rows += self.next_rows as u64;
        (self.next_rows, self.next_bytes) = (0, 0);
        let (sender, outcome) = oneshot::channel();
        let (encoder, session) = (self.encoder.clone(), self.session.clone());
        let sort = move || {
            let source = Box::new(move || session.check_cancel());
            // The builder may have been dropped.
            let _ = sender.send(interrupt::catch_on_worker(source, || encoder.sort(&batches, first)));
        };
        let runtime = self.node.db().store().env().runtime.clone();
        let blocking_runtime = runtime.clone();
        let sort = async move { blocking_runtime.blocking("index sort", Box::new(sort)).await };
        runtime.spawn("index sort", Box::pin(sort));
        self.sorting.push_back(outcome);
    }

    /// Waits for the oldest part that is being sorted.
    async fn take_part(&mut self) -> Result<()> {
        let Some(outcome) = self.sorting.pop_front() else { return Ok(()) };
        let (part, postings) = outcome.await.map_err(|_| node_stopping_error())??;
        self.bytes += part.bytes() + postings.bytes();
        self.parts.push(part);
        self.postings.push(postings);
        Ok(())
    }

    /// Merges the collected parts into a run, and spills it or starts writing it.
    async fn write_run(&mut self, txn: &mut Txn) -> Result<()> {
        if !self.next.is_empty() {
            self.spawn_sort();
        }
        while !self.sorting.is_empty() {
            self.take_part().await?;
        }
        let run = SortedRun {
            parts: std::mem::take(&mut self.parts),
            rows: self.rows.as_mut().map(std::mem::take),
        };
        (self.bytes, self.run_rows) = (0, 0);
        // For uniqueness, this run's keys are checked against the earlier runs, which must be fully
        // written first.
        let may_exist = self.unique && self.runs > 0;
        if may_exist {
            self.wait_for_all().await?;
        }
        self.runs += 1;
        let run = Arc::new(run);
        let mut merge = EntryMerge::new(&run.parts);
        if let Some(mut spilled) = self.spilled.take() {
            let mut next_block = || {
                self.session.check_cancel()?;
                merge.pack(BLOCK_BYTES).map_err(|entry| self.duplicate_key_error(entry, &run))
            };
            spilled.add(std::iter::from_fn(|| next_block().transpose()))?;
            self.spilled = Some(spilled);
        }
        while let Some(entries) =
            merge.pack(CHUNK_BYTES).map_err(|entry| self.duplicate_key_error(entry, &run))?
        {
            self.write_chunk(txn, entries, may_exist, &run).await?;
        }
        // These come second, so that a duplicate primary key has been reported.
        let postings = std::mem::take(&mut self.postings);
        let mut merge = PostingMerge::new(&postings);
        if let Some(spilled) = &mut self.spilled {
            let blocks = std::iter::from_fn(|| merge.pack(BLOCK_BYTES));
            spilled.add(blocks.map(|block| self.session.check_cancel().map(|()| block)))?;
        }
        while let Some(entries) = merge.pack(CHUNK_BYTES) {
            self.write_chunk(txn, entries, false, &run).await?;
        }
        Ok(())
    }

    /// Merges the spilled runs and starts writing them.
    async fn write_spilled(&mut self, txn: &mut Txn) -> Result<()> {
        let Some(mut spilled) = self.spilled.take() else { return Ok(()) };
        let run = Arc::new(SortedRun { parts: Vec::new(), rows: None });
        let mut last_key = Vec::new();
        while let Some(entries) = spilled.pack(CHUNK_BYTES)? {
            if self.unique && has_duplicate(&entries, &mut last_key) {
                return Err(match self.rows {
                    Some(_) => self.find_duplicate(txn, &last_key).await?,
                    None => self.find_spilled_duplicate(&spilled, &entries, &last_key)?,
                });
            }
            self.session.check_cancel()?;
            self.write_chunk(txn, entries, false, &run).await?;
        }
        Ok(())
    }

    /// Returns the error for a duplicate `key` among the packed `entries` of a rewrite. The new rows
    /// exist only in the temporary file.
    fn find_spilled_duplicate(&self, spilled: &EntryRuns, entries: &[u8], key: &[u8]) -> Result<SqlError> {
        let layout = &self.encoder.layout;
        let value = unpack(entries).find(|entry| entry.0 == key).expect("the key is among the entries").1;
        let (position, row_key) =
            match layout.indexes.iter().position(|index| Some(index.id) == index_of(key)) {
                None | Some(0) => (0, Bytes::copy_from_slice(key)),
                Some(position) => {
                    let primary_key = layout.indexes[position].primary_key(&key[PREFIX_LEN..], value)?;
                    // An entry without a value includes the primary key, so that is the duplicate.
                    (if value.is_empty() { 0 } else { position }, layout.key_of_row(primary_key))
                }
            };
        let mut row = None;
        spilled.for_each_block(&mut |block| {
            if let Some((key, value)) = unpack(block).find(|entry| entry.0 == &row_key[..]) {
                let mut values = Vec::new();
                row = decode_inline(&layout.row, key, value, &mut values).is_ok().then_some(values);
            }
            self.session.check_cancel()
        })?;
        Ok(self.duplicate_row_error(position, row))
    }

    /// Reads the table again to return the error for a key that two spilled runs have.
    #[boxed]
    async fn find_duplicate(&mut self, txn: &mut Txn, key: &[u8]) -> Result<SqlError> {
        let mut reader = FullTableReader::open(txn, self.node, self.table, &self.encoder.columns).await?;
        while let Some(batch) = reader.next(txn).await? {
            self.session.check_cancel()?;
            let rows = vec![batch];
            let entries = interrupt::catch(|| self.encoder.sort(&rows, 0))?.0;
            let run = SortedRun { parts: vec![entries], rows: Some(rows) };
            if let Some(entry) = run.parts[0].find(key) {
                return Ok(self.duplicate_key_error(entry, &run));
            }
        }
        // A function that is wrongly declared immutable need not return the key again.
        let message = format!("could not create a unique index on table \"{}\"", self.table.name);
        Ok(SqlError::new(SqlState::UNIQUE_VIOLATION, message))
    }

    async fn write_chunk(
        &mut self,
        txn: &mut Txn,
        entries: Bytes,
        may_exist: bool,
        run: &Arc<SortedRun>,
    ) -> Result<()> {
        while self.in_flight.len() >= MAX_IN_FLIGHT {
            self.wait_for_oldest().await?;
        }
        match &self.destination {
            Destination::Load(building) => {
                // A large read set merges its spans, and can then cover the new index. Entries
                // above the snapshot would conflict with it in every attempt.
                let is_serializable = txn.options.isolation == Isolation::Serializable;
                let at = txn.snapshot.current().filter(|_| is_serializable && !may_exist);
                let outcome = spawn_load(self.node, building.clone(), entries, may_exist, at);
                self.in_flight.push_back(InFlightChunk { run: run.clone(), outcome });
            }
            Destination::Transaction => {
                let written = insert(txn, entries, may_exist).await;
                written.map_err(|error| self.write_error(error, run))?;
            }
        }
        Ok(())
    }

    fn add_vectors(&mut self, batch: &Batch) -> Result<()> {
        let layout = &self.encoder.layout;
        for (position, segments) in &mut self.vector_indexes {
            let (mut row, mut primary_key) = (vec![Datum::Null; self.table.columns.len()], Vec::new());
            for number in 0..batch.rows {
                self.encoder.read(batch, number, &mut row);
                let Some(value) = layout.indexes[*position].indexed_vector(&row, &self.text)? else {
                    continue;
                };
                primary_key.clear();
                layout.row.encode_key(&row, &mut primary_key)?;
                segments.add(self.node, self.account, &primary_key, &value)?;
            }
        }
        Ok(())
    }

    /// Builds the segments of `vector_indexes[index]`, and starts writing them.
    async fn write_segments(&mut self, txn: &mut Txn, index: usize) -> Result<()> {
        let (run, cancel) =
            (Arc::new(SortedRun { parts: Vec::new(), rows: None }), txn.options.cancel.clone());
        loop {
            let step = self.vector_indexes[index].1.step(self.node, self.account);
            let Some(entries) = cairn_txn::unless_canceled(&cancel, step).await?? else { return Ok(()) };
            let (mut entries, mut chunk) = (entries.into_iter().peekable(), Vec::new());
            while let Some((key, value)) = entries.next() {
                BulkLoad::pack(&mut chunk, &key, &value);
                if entries.peek().is_none_or(|(_, next)| chunk.len() + next.len() > CHUNK_BYTES) {
                    self.write_chunk(txn, std::mem::take(&mut chunk).into(), false, &run).await?;
                }
            }
        }
    }

    async fn wait_for_all(&mut self) -> Result<()> {
        while !self.in_flight.is_empty() {
            self.wait_for_oldest().await?;
        }
        Ok(())
    }

    /// Waits for the oldest chunk in flight.
    async fn wait_for_oldest(&mut self) -> Result<()> {
        let Some(InFlightChunk { run, outcome }) = self.in_flight.pop_front() else { return Ok(()) };
        outcome.await.map_err(|_| node_stopping_error())?.map_err(|error| self.write_error(error, &run))
    }

    /// Converts an error from writing entries of `run`.
    fn write_error(&self, error: TxnError, run: &SortedRun) -> SqlError {
        let TxnError::Exists { key } = &error else { return error.into() };
        let entry =
            run.parts.iter().find_map(|part| part.find(key)).expect("the duplicate key belongs to this run");
        self.duplicate_key_error(entry, run)
    }

    /// Returns the row from which an entry was built.
    fn row(&self, entry: &BatchEntry, run: &SortedRun) -> Option<Vec<Datum>> {
        if let Some(rows) = &run.rows {
            let mut number = entry.tag as usize;
            for batch in rows {
                if number < batch.rows {
                    let mut row = vec![Datum::Null; self.table.columns.len()];
                    self.encoder.read(batch, number, &mut row);
                    return Some(row);
                }
                number -= batch.rows;
            }
            return None;
        }
        run.parts.iter().find_map(|part| part.row(&self.encoder.layout, entry.tag))?.ok()
    }

    fn duplicate_key_error(&self, entry: &BatchEntry, run: &SortedRun) -> SqlError {
        self.duplicate_row_error(entry.index(), self.row(entry, run))
    }

    fn duplicate_row_error(&self, position: usize, row: Option<Vec<Datum>>) -> SqlError {
        let position = self.table.enforcing_index(position);
        let index = &self.table.indexes[position];
        let excludes = index.deferred_key.is_some_and(|deferred_key| deferred_key.exclusion);
        let mut error = match excludes {
            true => SqlError::new(
                SqlState::EXCLUSION_VIOLATION,
                format!("could not create exclusion constraint \"{}\"", index.name),
            ),
            false => SqlError::new(
                SqlState::UNIQUE_VIOLATION,
                format!("could not create unique index \"{}\"", index.name),
            ),
        };
        if let Some(row) = row {
            let key = describe_key(self.table, &self.encoder.layout, position, &row, &self.text);
            let problem =
                if excludes { format!("conflicts with key {key}") } else { "is duplicated".to_owned() };
            error = error.detail(format!("Key {key} {problem}."));
        }
        let fields = error.fields_mut();
        fields.schema = self.text.schema_name(self.table.schema);
        fields.table = Some(self.table.name.clone());
        fields.constraint = Some(index.name.clone());
        error
    }
}

impl EntryEncoder {
    /// Copies row `number` of a batch into the corresponding columns of `row`.
    fn read(&self, batch: &Batch, number: usize, row: &mut [Datum]) {
        for (column, values) in self.columns.iter().zip(&batch.columns) {
            row[*column] = values.get(number);
        }
    }

    /// Encodes and sorts the entries for some rows, which are tagged with numbers starting at
    /// `first`.
    fn sort(&self, batches: &[Batch], first: u64) -> Result<(SortedEntries, SortedPostings)> {
        let rows: usize = batches.iter().map(|batch| batch.rows).sum();
        let (count, bytes) = (rows * self.positions.len(), batches.iter().map(Batch::memory).sum::<usize>());
        // Allow 32 extra bytes per entry for the key prefix and the columns that make the key
        // unique.
        let mut entries = EntryBatch::with_capacity(count, if count > 0 { bytes + count * 32 } else { 0 });
        let mut postings = PostingBatch::default();
        let mut row = vec![Datum::Null; self.layout.row.width()];
        let mut tag = first;
        for batch in batches {
            for number in 0..batch.rows {
                self.read(batch, number, &mut row);
                entries.add(
                    &self.layout,
                    self.positions.iter().copied(),
                    &row,
                    (self.xid, &self.text),
                    tag,
                )?;
                if !self.inverted.is_empty() {
                    postings.add(&self.layout, &self.inverted, &row, &self.text)?;
                }
                tag += 1;
            }
        }
        Ok((entries.sort(), postings.sort()))
    }
}

/// Advances `last_key` through sorted packed entries. Returns true at the first key that repeats.
fn has_duplicate(entries: &[u8], last_key: &mut Vec<u8>) -> bool {
    for (key, _) in unpack(entries) {
        if key == last_key.as_slice() {
            return true;
        }
        key.clone_into(last_key);
    }
    false
}

fn node_stopping_error() -> SqlError {
    TxnError::Unavailable(UnavailableCause::NodeStopping).into()
}
