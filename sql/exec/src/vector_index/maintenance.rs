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

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::env::BoxFuture;
use cairn_kv::tunable;
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::rowenc::bucket::BucketSet;
use cairn_sql_catalog::rowenc::key::{IndexPrefix, PREFIX_LEN};
use cairn_sql_catalog::rowenc::object_lock;
use cairn_sql_catalog::rowenc::vector::{VectorKey, fingerprint};
use cairn_sql_planner::check::bind_expressions;
use cairn_sql_types::{Datum, Oid, Result, SqlError, SqlState};
use cairn_txn::{CancelToken, Isolation, LockStrength, Txn, TxnOptions, unless_canceled};

use super::build::{MAX_KEY_BYTES, SegmentBuilder};
use super::reader::{Entry, IndexReader};
use super::segment::Segment;
use crate::ExecEnv;
use crate::scan::LOOKUP_ROWS;

/// Fewer pending entries cost a search too little to be worth a merge.
pub(super) const MIN_PENDING: usize = 32;

/// A merge includes a segment that has up to this many times the rows collected so far.
const SIZE_RATIO: usize = 3;

/// A segment is rebuilt if more than 1 in this many of its sampled postings are stale.
const STALE_RATIO: usize = 5;
const SAMPLE_BLOCKS: usize = 16;
const SAMPLE_PER_BLOCK: usize = 8;

/// How long a merge waits for the table or for an entry before it gives up.
const LOCK_TIMEOUT: Duration = Duration::from_millis(200);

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
            let (reader, builder) = (IndexReader::new(table, position), SegmentBuilder::new(table, position));
            let mut merger = Merger { node, table: table.id, reader, builder, options, cancel, text };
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
    table: Oid,
    reader: IndexReader,
    builder: SegmentBuilder,
    options: MergeOptions,
    cancel: &'a CancelToken,
    text: &'a cairn_sql_types::TextContext,
}

impl Merger<'_> {
    async fn run(&mut self) -> Result<()> {
        let mut parts = self.reader.parts(BucketSet::ALL);
        if parts.len() > 1 {
            let mut txn = self.begin(Isolation::ReadCommitted).await?;
            let outcome = self.due_parts(&mut txn, &parts).await;
            parts = end(txn, outcome).await?;
        }
        // A busy bucket must not keep the others from being merged.
        let mut outcome = Ok(());
        for part in parts {
            match self.run_part(part).await {
                Err(error) if error.fields().retryable || error.state() == SqlState::LOCK_NOT_AVAILABLE => {
                    outcome = Err(error)
                }
                other => other?,
            }
        }
        outcome
    }

    /// Returns the parts in which a merge may find work.
    async fn due_parts(&self, txn: &mut Txn, parts: &[IndexPrefix]) -> Result<Vec<IndexPrefix>> {
        IndexReader::prefetch(txn, parts).await?;
        let mut due = Vec::new();
        for part in parts {
            if self.reader.pending(txn, *part, MIN_PENDING).await?.0.len() >= tunable!(MIN_PENDING)
                || self.options.checks_segments && !self.reader.headers(txn, *part).await?.is_empty()
            {
                due.push(*part);
            }
        }
        Ok(due)
    }

    async fn run_part(&mut self, part: IndexPrefix) -> Result<()> {
        loop {
            let mut txn = self.begin(Isolation::ReadCommitted).await?;
            let outcome = self.merge(&mut txn, part).await;
            let (stale, has_more) = end(txn, outcome).await?;
            for entries in stale.chunks(LOOKUP_ROWS) {
                let mut txn = self.begin(Isolation::RepeatableRead).await?;
                let outcome = self.delete_stale(&mut txn, part, entries).await;
                end(txn, outcome).await?;
            }
            if !has_more {
                return Ok(());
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

    /// Does one merge, if any is due. Returns the stale pending entries that it has found, and
    /// whether another merge may be due.
    async fn merge(&mut self, txn: &mut Txn, part: IndexPrefix) -> Result<(Vec<Entry>, bool)> {
        // This lock only avoids duplicate work. No entry has this key.
        let patience = (!self.options.waits).then_some(Duration::ZERO);
        let timeout = std::mem::replace(&mut txn.options.lock_timeout, patience);
        txn.lock_row(&part, LockStrength::Exclusive).await?;
        txn.options.lock_timeout = timeout;
        txn.begin_statement().await?;
        let (mut pending, is_complete) = self.reader.pending(txn, part, self.builder.max_rows()).await?;
        if pending.len() < tunable!(MIN_PENDING) {
            pending.clear();
        }
        let (segments, has_more) = self.choose_segments(txn, part, pending.len()).await?;
        if pending.is_empty() && segments.is_empty() {
            return Ok((Vec::new(), false));
        }
        pending.sort_unstable();
        let (mut entries, mut deleted) = (pending.clone(), Vec::new());
        for segment in &segments {
            let blocks: Vec<u32> = (0..segment.header.blocks).collect();
            entries.extend(self.postings(txn, segment, &blocks, usize::MAX).await?);
            deleted.extend(segment.keys());
        }
        entries.sort_unstable();
        entries.dedup();
        let (mut written, mut stale, env) = (Vec::new(), Vec::new(), self.node.db().store().env());
        for entries in entries.chunks(LOOKUP_ROWS) {
            for (entry, value) in entries.iter().zip(self.current_values(txn, entries).await?) {
                let is_pending = pending.binary_search(entry).is_ok();
                let Some(value) = value else {
                    stale.extend(is_pending.then(|| entry.clone()));
                    continue;
                };
                deleted.extend(is_pending.then(|| pending_key(part, entry)));
                self.builder.add(&entry.row_key[PREFIX_LEN..], &value);
                if self.builder.is_full() {
                    written.extend(unless_canceled(self.cancel, self.builder.finish(env)).await??);
                }
            }
            env.runtime.yield_now().await;
        }
        written.extend(unless_canceled(self.cancel, self.builder.finish(env)).await??);
        self.lock_table(txn).await?;
        for (key, value) in written {
            txn.put(key, value).await?;
        }
        deleted.sort_unstable();
        for key in deleted {
            txn.delete(key).await?;
        }
        Ok((stale, has_more || !is_complete))
    }

    /// Chooses the segments to merge with `rows` pending entries. Also returns whether it has left
    /// out a stale segment for lack of room.
    async fn choose_segments(
        &self,
        txn: &mut Txn,
        part: IndexPrefix,
        mut rows: usize,
    ) -> Result<(Vec<Segment>, bool)> {
        let mut headers = self.reader.headers(txn, part).await?;
        headers.sort_by_key(|(_, header)| header.rows);
        let (mut chosen, mut bytes) = (Vec::new(), 0);
        for (id, header) in headers {
            let size = header.rows as usize;
            let fits = rows == 0
                || (rows + size <= self.builder.max_rows() && bytes + header.bytes <= MAX_KEY_BYTES as u64);
            let is_small = fits && size <= SIZE_RATIO * rows;
            if !is_small && !self.options.checks_segments {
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
        txn.lock(&object_lock(self.table), LockStrength::AccessShare).await?;
        self.node.refresh_catalog_for(txn).await?;
        let catalog = self.node.catalog();
        match catalog.table(self.table) {
            Some(table) if table.indexes.iter().any(|index| index.id == self.reader.index) => Ok(()),
            _ => Err(SqlError::new(SqlState::LOCK_NOT_AVAILABLE, "the index was dropped concurrently")),
        }
    }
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
