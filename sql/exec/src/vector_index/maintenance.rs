//! Merges pending entries and small segments into larger segments, and drops stale entries.
//!
//! A merge is one READ COMMITTED transaction that locks no row. It keeps every row covered
//! (invariant `vector-index-coverage`) whatever commits concurrently:
//!
//! - It deletes a pending entry only together with writing an equal posting.
//! - It drops a posting only if that is stale at its snapshot. A statement that later gives the row
//!   the same value again writes a new pending entry.
//!
//! That new entry has the key of any stale pending entry for the same value. Those are therefore
//! deleted separately, under REPEATABLE READ, which fails if the key is written concurrently.
//!
//! Large segments are merged into runs by a second kind of merge, which takes no pending entries.
//! It can last minutes, so it renews its snapshot for each segment, keeps its output in a temporary
//! file until the end, and merges pending entries between its steps.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::env::BoxFuture;
use cairn_kv::{boxed, tunable};
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::rowenc::bucket::BucketSet;
use cairn_sql_catalog::rowenc::key::{IndexPrefix, PREFIX_LEN};
use cairn_sql_catalog::rowenc::object_lock;
use cairn_sql_catalog::rowenc::vector::{VectorKey, fingerprint};
use cairn_sql_planner::check::bind_expressions;
use cairn_sql_types::{Datum, Oid, Result, SqlError, SqlState};
use cairn_txn::{CancelToken, Isolation, LockStrength, Txn, TxnOptions, unless_canceled};

use super::build::{MAX_KEY_BYTES, Run, SegmentBuilder, max_segment_rows};
use super::reader::{Entry, IndexReader};
use super::segment::{Segment, keys_of, share_run};
use crate::proto::SegmentHeader;
use crate::scan::LOOKUP_ROWS;
use crate::spill::TempFile;
use crate::{ExecEnv, MemoryAccount};

/// Fewer pending entries cost a search too little to be worth a merge.
pub(super) const MIN_PENDING: usize = 32;

/// A merge includes a segment or run that has up to this many times the rows collected so far.
const SIZE_RATIO: usize = 3;

/// A segment is rebuilt if more than 1 in this many of its sampled postings are stale.
const STALE_RATIO: usize = 5;
const SAMPLE_BLOCKS: usize = 16;
const SAMPLE_PER_BLOCK: usize = 8;

/// How long a merge waits for the table or for an entry before it gives up.
const LOCK_TIMEOUT: Duration = Duration::from_millis(200);

/// The ID and header of a segment.
type Listed = (u64, SegmentHeader);

#[derive(Clone, Copy, Debug)]
pub struct MergeOptions {
    /// Whether to look for segments with many stale postings.
    pub checks_segments: bool,
    /// Whether to wait for another transaction that is merging the same index.
    pub waits: bool,
}

impl MergeOptions {
    /// The options of VACUUM and of a concurrent index build.
    pub const FOREGROUND: MergeOptions = MergeOptions { checks_segments: true, waits: true };
}

/// Merges the vector indexes of a table, in transactions of its own. Ignores a temporary or dropped
/// table. Returns false if a lock, a conflict or a full disk has left work for a later call.
pub fn maintain<'a>(
    node: &'a Arc<ExecEnv>,
    table: Oid,
    options: MergeOptions,
    cancel: &'a CancelToken,
) -> BoxFuture<'a, Result<bool>> {
    Box::pin(async move {
        let catalog = node.catalog();
        let Some(table) = catalog.table(table).filter(|table| has_vector_index(table)) else {
            return Ok(true);
        };
        bind_expressions(table, &node.catalog_of(catalog.database_of(table)))?;
        let (mut is_done, text) = (true, &*node.maintenance_context(table, cancel)?);
        for (position, index) in table.indexes.iter().enumerate() {
            if !index.method.is_vector() {
                continue;
            }
            let reader = IndexReader::new(table, position);
            let max_rows = max_segment_rows(reader.space);
            let account = MemoryAccount::new(0).with_temp_files(Arc::default(), u64::MAX);
            let merger = Merger { node, table, position, reader, max_rows, account, options, cancel, text };
            // VACUUM must go on when the disk is full, because it frees space.
            let transient = [SqlState::DISK_FULL, SqlState::LOCK_NOT_AVAILABLE, SqlState::COMPLETION_UNKNOWN];
            match merger.run().await {
                Err(error) if error.fields().retryable || transient.contains(&error.state()) => {
                    is_done = false
                }
                outcome => outcome?,
            }
        }
        Ok(is_done)
    })
}

pub(super) fn has_vector_index(table: &TableDesc) -> bool {
    !table.is_partitioned()
        && !table.is_temporary()
        && table.indexes.iter().any(|index| index.method.is_vector())
}

struct Merger<'a> {
    node: &'a Arc<ExecEnv>,
    table: &'a TableDesc,
    /// The position of the index in the table.
    position: usize,
    reader: IndexReader,
    /// The number of rows that fit in a segment.
    max_rows: usize,
    account: MemoryAccount,
    options: MergeOptions,
    cancel: &'a CancelToken,
    text: &'a cairn_sql_types::TextContext,
}

/// What a merge of pending entries leaves to do.
#[derive(Default)]
struct RemainingWork {
    stale: Vec<Entry>,
    has_more: bool,
    may_merge_runs: bool,
}

impl Merger<'_> {
    async fn run(&self) -> Result<()> {
        // A busy bucket must not keep the others from being merged.
        let mut outcome = Ok(());
        for part in self.due_parts(self.options).await? {
            match self.run_part(part).await {
                Err(error) if is_conflict(&error) => outcome = Err(error),
                other => other?,
            }
        }
        outcome
    }

    /// Returns the parts in which a merge may find work.
    #[boxed]
    async fn due_parts(&self, options: MergeOptions) -> Result<Vec<IndexPrefix>> {
        let parts = self.reader.parts(BucketSet::ALL);
        if parts.len() == 1 {
            return Ok(parts);
        }
        let mut txn = self.begin(Isolation::ReadCommitted).await?;
        let outcome = self.filter_due(&mut txn, &parts, options).await;
        end(txn, outcome).await
    }

    async fn filter_due(
        &self,
        txn: &mut Txn,
        parts: &[IndexPrefix],
        options: MergeOptions,
    ) -> Result<Vec<IndexPrefix>> {
        IndexReader::prefetch(txn, parts).await?;
        let mut due = Vec::new();
        for part in parts {
            if self.reader.pending(txn, *part, MIN_PENDING).await?.0.len() >= tunable!(MIN_PENDING)
                || options.checks_segments && !self.reader.headers(txn, *part).await?.is_empty()
            {
                due.push(*part);
            }
        }
        Ok(due)
    }

    async fn run_part(&self, part: IndexPrefix) -> Result<()> {
        if !self.merge_all_pending(part, self.options).await? {
            return Ok(());
        }
        let mut txn = self.begin(Isolation::ReadCommitted).await?;
        let outcome = self.merge_runs(&mut txn, part).await;
        end(txn, outcome).await
    }

    /// Returns whether [`Merger::merge_runs`] may have work afterwards.
    #[boxed]
    async fn merge_all_pending(&self, part: IndexPrefix, options: MergeOptions) -> Result<bool> {
        loop {
            let mut txn = self.begin(Isolation::ReadCommitted).await?;
            let outcome = self.merge_pending(&mut txn, part, options).await;
            let remaining = end(txn, outcome).await?;
            for entries in remaining.stale.chunks(LOOKUP_ROWS) {
                let mut txn = self.begin(Isolation::RepeatableRead).await?;
                let outcome = self.delete_stale(&mut txn, part, entries).await;
                end(txn, outcome).await?;
            }
            if !remaining.has_more {
                return Ok(remaining.may_merge_runs);
            }
        }
    }

    async fn begin(&self, isolation: Isolation) -> Result<Txn> {
        let (cancel, lock_timeout) = (self.cancel.clone(), Some(LOCK_TIMEOUT));
        let mut txn =
            self.node.db().begin(TxnOptions { isolation, cancel, lock_timeout, ..TxnOptions::default() });
        txn.begin_statement().await?;
        Ok(txn)
    }

    /// Does one merge of pending entries and segments outside runs, if any is due.
    async fn merge_pending(
        &self,
        txn: &mut Txn,
        part: IndexPrefix,
        options: MergeOptions,
    ) -> Result<RemainingWork> {
        exclude_other_merges(txn, &part, options).await?;
        let (mut pending, is_complete) = self.reader.pending(txn, part, self.max_rows).await?;
        if is_complete && pending.len() < tunable!(MIN_PENDING) {
            pending.clear();
        }
        let headers = self.reader.headers(txn, part).await?;
        let may_merge_runs = options.checks_segments && headers.iter().any(|(_, header)| header.run != 0)
            || !self.choose_runs(&headers).is_empty()
            || !pending.is_empty() && headers.iter().any(|(_, header)| self.is_large(*header));
        let (segments, has_more) = self.choose_segments(txn, part, headers, pending.len(), options).await?;
        if pending.is_empty() && segments.is_empty() {
            return Ok(RemainingWork { may_merge_runs, ..RemainingWork::default() });
        }
        pending.sort_unstable();
        let (mut entries, mut deleted) = (pending.clone(), Vec::new());
        for segment in &segments {
            entries.extend(self.all_postings(txn, segment).await?);
            deleted.extend(keys_of(part, segment.id, segment.header));
        }
        let (mut builder, mut written) = (SegmentBuilder::new(self.table, self.position), Vec::new());
        let mut stale = self.add_rows(txn, entries, &mut builder).await?;
        stale.retain(|entry| pending.binary_search(entry).is_ok());
        pending.retain(|entry| stale.binary_search(entry).is_err());
        deleted.extend(pending.iter().map(|entry| pending_key(part, entry)));
        while let Some(entries) =
            unless_canceled(self.cancel, builder.step(self.node, &self.account)).await??
        {
            written.extend(entries);
        }
        self.lock_table(txn).await?;
        for (key, value) in written {
            txn.put(key, value).await?;
        }
        delete_keys(txn, deleted).await?;
        Ok(RemainingWork { stale, has_more: has_more || !is_complete, may_merge_runs })
    }

    /// Merges runs of similar size into one, and rebuilds the stale segments of the others.
    #[boxed]
    async fn merge_runs(&self, txn: &mut Txn, part: IndexPrefix) -> Result<()> {
        // No segment has this many blocks.
        let lock = VectorKey::Block { segment: 0, number: u32::MAX }.encode(part);
        exclude_other_merges(txn, &lock, self.options).await?;
        let headers = self.reader.headers(txn, part).await?;
        let merged = self.choose_runs(&headers);
        let mut groups: Vec<(Vec<Listed>, Option<Run>)> = Vec::new();
        for &(id, header) in &headers {
            if self.options.checks_segments && header.run != 0 && !merged.contains(&(id, header)) {
                let segment = Segment::open(txn, &self.reader, part, id, header).await?;
                if self.has_many_stale_postings(txn, &segment).await? {
                    groups.push((vec![(id, header)], Some(run_of(header, &headers))));
                }
            }
        }
        if !merged.is_empty() {
            groups.push((merged, None));
        }
        if groups.is_empty() {
            return Ok(());
        }
        let file = TempFile::create_for(self.node, &self.account)?;
        let (mut written, mut deleted) = (Vec::new(), Vec::new());
        for (segments, run) in groups {
            let mut builder = SegmentBuilder::new(self.table, self.position);
            builder.run = run;
            for (id, header) in segments {
                txn.begin_statement().await?;
                // A merge of pending entries may have taken the segment. If it does so later, both
                // merges write its postings.
                if txn.get(&VectorKey::Header { segment: id }.encode(part)).await?.is_some() {
                    let segment = Segment::open(txn, &self.reader, part, id, header).await?;
                    let entries = self.all_postings(txn, &segment).await?;
                    self.add_rows(txn, entries, &mut builder).await?;
                    builder.release_memory()?;
                    deleted.extend(keys_of(part, id, header));
                }
                self.keep_up_with_writers().await?;
            }
            while let Some(entries) =
                unless_canceled(self.cancel, builder.step(self.node, &self.account)).await??
            {
                for (key, value) in entries {
                    written.push((key, file.append(&value)?, value.len()));
                }
                txn.begin_statement().await?;
                self.keep_up_with_writers().await?;
            }
        }
        self.lock_table(txn).await?;
        written.sort_unstable();
        for (key, offset, len) in written {
            let mut value = vec![0_u8; len];
            file.read(offset, &mut value)?;
            txn.put(key, Bytes::from(value)).await?;
        }
        delete_keys(txn, deleted).await
    }

    /// Merges the pending entries that have accumulated during a step of a long merge.
    #[boxed]
    async fn keep_up_with_writers(&self) -> Result<()> {
        let options = MergeOptions { checks_segments: false, waits: false };
        for part in self.due_parts(options).await? {
            match self.merge_all_pending(part, options).await {
                Err(error) if !is_conflict(&error) => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Adds the rows of `entries` to a builder. Returns the stale entries in ascending order.
    #[boxed]
    async fn add_rows(
        &self,
        txn: &mut Txn,
        mut entries: Vec<Entry>,
        builder: &mut SegmentBuilder,
    ) -> Result<Vec<Entry>> {
        entries.sort_unstable();
        entries.dedup();
        let mut stale = Vec::new();
        for entries in entries.chunks(LOOKUP_ROWS) {
            for (entry, value) in entries.iter().zip(self.current_values(txn, entries).await?) {
                match value {
                    Some(value) => {
                        builder.add(self.node, &self.account, &entry.row_key[PREFIX_LEN..], &value)?
                    }
                    None => stale.push(entry.clone()),
                }
            }
            self.node.db().store().env().runtime.yield_now().await;
        }
        Ok(stale)
    }

    /// Returns whether a merge of pending entries may lack the room for a segment.
    fn is_large(&self, header: SegmentHeader) -> bool {
        header.run != 0
            || header.rows as usize > self.max_rows / 4
            || header.bytes as usize > MAX_KEY_BYTES / 4
    }

    /// Returns the segments of the runs to merge, if any. A large segment counts as a run.
    fn choose_runs(&self, headers: &[Listed]) -> Vec<Listed> {
        let mut large = headers.to_vec();
        large.retain(|(_, header)| self.is_large(*header));
        large.sort_by_key(|(_, header)| header.run);
        let mut runs: Vec<&[Listed]> = large.chunk_by(|a, b| share_run(a.1, b.1)).collect();
        let size = |run: &[Listed]| run.iter().map(|(_, header)| header.rows as usize).sum::<usize>();
        runs.sort_by_key(|run| size(run));
        let (mut count, mut smaller) = (0, 0);
        for (position, run) in runs.iter().enumerate() {
            if size(run) <= SIZE_RATIO * smaller {
                count = position + 1;
            }
            smaller += size(run);
        }
        runs[..count].concat()
    }

    /// Chooses the segments to merge with `rows` pending entries. Also returns whether it has left
    /// out a stale segment for lack of room.
    async fn choose_segments(
        &self,
        txn: &mut Txn,
        part: IndexPrefix,
        mut headers: Vec<Listed>,
        mut rows: usize,
        options: MergeOptions,
    ) -> Result<(Vec<Segment>, bool)> {
        headers.retain(|(_, header)| header.run == 0);
        headers.sort_by_key(|(_, header)| header.rows);
        let (mut chosen, mut bytes) = (Vec::new(), 0);
        for (id, header) in headers {
            let size = header.rows as usize;
            let fits =
                rows == 0 || (rows + size <= self.max_rows && bytes + header.bytes <= MAX_KEY_BYTES as u64);
            let is_small = fits && size <= SIZE_RATIO * rows;
            if !is_small && !options.checks_segments {
                break;
            }
            let segment = Segment::open(txn, &self.reader, part, id, header).await?;
            if is_small || self.has_many_stale_postings(txn, &segment).await? {
                if !fits {
                    return Ok((chosen, true));
                }
                (rows, bytes) = (rows + size, bytes + header.bytes);
                chosen.push(segment);
            }
        }
        Ok((chosen, false))
    }

    async fn all_postings(&self, txn: &mut Txn, segment: &Segment) -> Result<Vec<Entry>> {
        let blocks: Vec<u32> = (0..segment.header.blocks).collect();
        self.postings(txn, segment, &blocks, usize::MAX).await
    }

    async fn has_many_stale_postings(&self, txn: &mut Txn, segment: &Segment) -> Result<bool> {
        let rng = &self.node.db().store().env().rng;
        let blocks: Vec<u32> =
            (0..SAMPLE_BLOCKS).map(|_| rng.next_u64() as u32 % segment.header.blocks).collect();
        let sample = self.postings(txn, segment, &blocks, SAMPLE_PER_BLOCK).await?;
        let values = self.current_values(txn, &sample).await?;
        Ok(values.iter().filter(|value| value.is_none()).count() * STALE_RATIO > values.len())
    }

    /// Returns up to `max` postings of each of the blocks.
    async fn postings(
        &self,
        txn: &mut Txn,
        segment: &Segment,
        blocks: &[u32],
        max: usize,
    ) -> Result<Vec<Entry>> {
        segment.load(txn, blocks).await?;
        let mut entries = Vec::new();
        for block in blocks.iter().map(|block| segment.block(*block)) {
            for (posting, fingerprint) in block.fingerprints.iter().copied().enumerate().take(max) {
                entries.push(Entry { row_key: self.reader.row_key(block.primary_key(posting)), fingerprint });
            }
        }
        Ok(entries)
    }

    /// Returns the indexed value of each entry, or `None` if the entry is stale.
    async fn current_values(&self, txn: &mut Txn, entries: &[Entry]) -> Result<Vec<Option<Datum>>> {
        let keys: Vec<Bytes> = entries.iter().map(|entry| entry.row_key.clone()).collect();
        let values = self.reader.values(txn, &keys, self.text).await?.into_iter().zip(entries);
        Ok(values
            .map(|(value, entry)| value.filter(|value| fingerprint(value) == entry.fingerprint))
            .collect())
    }

    async fn delete_stale(&self, txn: &mut Txn, part: IndexPrefix, entries: &[Entry]) -> Result<()> {
        self.lock_table(txn).await?;
        for (entry, value) in entries.iter().zip(self.current_values(txn, entries).await?) {
            if value.is_none() {
                txn.delete(pending_key(part, entry)).await?;
            }
        }
        Ok(())
    }

    /// Keeps the index from being dropped, because a cleared span must not be written again. A
    /// merge does this last, so that schema changes do not wait for its computation.
    async fn lock_table(&self, txn: &mut Txn) -> Result<()> {
        txn.lock(&object_lock(self.table.id), LockStrength::AccessShare).await?;
        self.node.refresh_catalog_for(txn).await?;
        let catalog = self.node.catalog();
        match catalog.table(self.table.id) {
            Some(table) if table.indexes.iter().any(|index| index.id == self.reader.index) => Ok(()),
            _ => Err(SqlError::new(SqlState::LOCK_NOT_AVAILABLE, "the index was dropped concurrently")),
        }
    }
}

fn is_conflict(error: &SqlError) -> bool {
    error.fields().retryable || error.state() == SqlState::LOCK_NOT_AVAILABLE
}

/// Returns the run of a segment that belongs to one.
fn run_of(member: SegmentHeader, headers: &[Listed]) -> Run {
    let members = headers.iter().filter(|(_, header)| header.run == member.run);
    Run { id: member.run, rows: members.map(|(_, header)| header.rows as usize).sum() }
}

/// Locks a key that no entry has, and takes a new snapshot. This only avoids duplicate work.
#[boxed]
async fn exclude_other_merges(txn: &mut Txn, key: &[u8], options: MergeOptions) -> Result<()> {
    let patience = (!options.waits).then_some(Duration::ZERO);
    let timeout = std::mem::replace(&mut txn.options.lock_timeout, patience);
    txn.lock_row(key, LockStrength::Exclusive).await?;
    txn.options.lock_timeout = timeout;
    txn.begin_statement().await?;
    Ok(())
}

#[boxed]
async fn delete_keys(txn: &mut Txn, mut keys: Vec<Bytes>) -> Result<()> {
    keys.sort_unstable();
    for key in keys {
        txn.delete(key).await?;
    }
    Ok(())
}

fn pending_key(part: IndexPrefix, Entry { row_key, fingerprint }: &Entry) -> Bytes {
    VectorKey::Pending { fingerprint: *fingerprint, primary_key: &row_key[PREFIX_LEN..] }.encode(part)
}

async fn end<T>(mut txn: Txn, outcome: Result<T>) -> Result<T> {
    if outcome.is_ok() && txn.has_writes() {
        txn.commit().await?;
    } else {
        txn.rollback().await;
    }
    outcome
}
