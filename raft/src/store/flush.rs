//! Engine flushes and log truncation, the equivalent of a checkpoint in PostgreSQL.
//!
//! The engine has no write-ahead log, so unflushed writes are replayed from the Raft log after a
//! crash. A flush is triggered by the number of bytes or keys to replay, by memtable size, or when
//! scans have spent as much time skipping overwritten memtable entries as a flush would cost. It
//! runs concurrently with writes.
//!
//! | step | effect of a crash after this step |
//! |---|---|
//! | read the applied GC thresholds | none |
//! | flush all column families atomically | replay starts at the new applied index; the log has surplus entries |
//! | read the applied index from the flushed state | same |
//! | give the thresholds from step 1, now flushed, to the compaction filters | same; recovery sets the filters from the flushed state |
//! | sync a record with the truncation points and the ends of redo markers that finished before the flush | recovery ignores the truncated entries; their segments are not yet recycled |
//! | rewrite long-unapplied entries in a separate record | recovery replaces the old copies with the new ones |
//! | recycle segments, oldest first, syncing each rename | the next truncation recycles the rest |

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cairn_kv::encoding::prefix_end;
use cairn_kv::engine::{Cf, Engine, SharedEngine};
use cairn_kv::env::{self, Runtime};
use cairn_kv::thresholds::{FilterThresholds, Thresholds};
use cairn_kv::{Error, Result, boxed, local_keys};
use parking_lot::Mutex;

use super::driver::WorkItem;
use crate::ShardId;
use crate::command::{decode_descriptor, decode_shard_state};
use crate::store::fault_points::FaultPoint;
use crate::store::{StoreError, StoreInner};

/// Counters and state that decide when to flush.
#[derive(Default)]
pub(crate) struct FlushState {
    /// Log bytes that recovery would have to read and decode.
    pub(crate) log_bytes: AtomicU64,
    /// Keys that recovery would have to write.
    pub(crate) keys: AtomicU64,
    /// Bytes written to the engine. This exceeds the log bytes when intent resolution rewrites
    /// values that were logged only once.
    pub(crate) engine_bytes: AtomicU64,
    /// Value of `engine_bytes` at the last memtable size check.
    memory_checked_at: AtomicU64,
    /// `(shard, number)` of redo markers whose engine work is complete. The next flush ends them.
    pub(crate) completed_markers: Mutex<Vec<(ShardId, u64)>>,
    /// True while a background flush is running.
    running: AtomicBool,
    /// Serializes flushes.
    lock: tokio::sync::Mutex<()>,
}

/// Number of engine bytes between memtable size checks.
const MEMORY_CHECK_BYTES: u64 = 1 << 20;

/// Estimated cost of a flush and its compactions, measured in overwritten entries skipped by scans:
/// a fixed part and a part per key.
const FLUSH_COST_BASE: u64 = 1 << 20;
const FLUSH_COST_PER_KEY: u64 = 4;

/// Bulk writers wait for a flush once the memtables reach this multiple of the flush threshold.
const MEMTABLE_STALL_FACTOR: u64 = 3;

/// Each bulk command is delayed by each of these times for every level-0 file above its count. The
/// first lets compactions keep up. The second outlasts a long compaction, during which no file
/// leaves level 0, before the engine stalls all writers. Lease transfers wait for delayed commands.
const L0_THROTTLES: [(u64, Duration); 2] = [(20, Duration::from_millis(1)), (64, Duration::from_millis(2))];

impl StoreInner {
    /// Starts a flush if one is due. Called after every batch, so the check must be cheap.
    pub(crate) fn maybe_flush(self: &StoreInner) {
        let FlushState { log_bytes, keys, engine_bytes, memory_checked_at, .. } = &self.flush;
        let keys = keys.load(Ordering::Relaxed);
        let mut due = log_bytes.load(Ordering::Relaxed) >= self.config.flush_log_bytes
            || keys >= self.config.flush_keys
            || self.engine.overwritten_entries_skipped() >= FLUSH_COST_BASE + FLUSH_COST_PER_KEY * keys;
        let bytes = engine_bytes.load(Ordering::Relaxed);
        if !due && bytes >= memory_checked_at.load(Ordering::Relaxed) + MEMORY_CHECK_BYTES {
            memory_checked_at.store(bytes, Ordering::Relaxed);
            due = self.engine.stats().memtable_bytes >= self.config.flush_memtable_bytes;
        }
        if due {
            self.flush_in_background();
        }
        if let Some(span) = self.engine.take_fragmented_span() {
            let others = std::iter::from_fn(|| self.engine.take_fragmented_span());
            self.compact_in_background(std::iter::once(span).chain(others).collect());
        }
    }

    /// Compacts spans that have many small SST files, one after another.
    fn compact_in_background(&self, spans: Vec<(Cf, Vec<u8>, Vec<u8>)>) {
        let (runtime, engine) = (self.env.runtime.clone(), self.engine.clone());
        let compaction = async move {
            let work = move || spans.iter().try_for_each(|(cf, start, end)| engine.compact(*cf, start, end));
            if let Err(error) = env::blocking(&*runtime, "bulk load compaction", work).await {
                tracing::warn!(%error, "failed to compact bulk-loaded files");
            }
        };
        self.env.runtime.spawn("bulk load compaction", Box::pin(compaction));
    }

    /// Starts a flush unless one is running. Flushes again afterwards if redo markers completed in
    /// the meantime.
    pub(crate) fn flush_in_background(&self) {
        if !self.flush.running.swap(true, Ordering::AcqRel) {
            let inner = self.shared();
            let flush = async move {
                // On failure, the store has already been stopped.
                let is_flushed = inner.flush_and_truncate().await.is_ok();
                inner.flush.running.store(false, Ordering::Release);
                if is_flushed && !inner.flush.completed_markers.lock().is_empty() {
                    inner.flush_in_background();
                }
            };
            self.env.runtime.spawn("flush", Box::pin(flush));
        }
    }

    /// Schedules a flush that covers all writes so far, after any flush that is already running.
    pub(crate) fn force_flush_in_background(&self) {
        let inner = self.shared();
        // On failure, the store has already been stopped.
        self.env.runtime.spawn("flush", Box::pin(async move { drop(inner.flush_and_truncate().await) }));
    }

    /// Delays a bulk writer if flushes or compactions are falling behind.
    pub(crate) async fn throttle_bulk_write(self: &Arc<Self>) -> Result<(), StoreError> {
        let (stats, limit) = (self.engine.stats(), MEMTABLE_STALL_FACTOR * self.config.flush_memtable_bytes);
        let delays = L0_THROTTLES.map(|(files, each)| each * stats.l0_files.saturating_sub(files) as u32);
        if !delays[0].is_zero() {
            self.env.runtime.sleep(delays.into_iter().sum()).await;
        }
        if stats.memtable_bytes < limit {
            return Ok(());
        }
        let _guard = self.flush.lock.lock().await;
        // The flush that held the lock may have freed enough memory.
        if self.engine.stats().memtable_bytes < limit {
            return Ok(());
        }
        self.flush_or_fail().await
    }

    /// Flushes the engine and truncates the log up to the flushed index.
    pub(crate) async fn flush_and_truncate(self: &Arc<Self>) -> Result<(), StoreError> {
        let _guard = self.flush.lock.lock().await;
        self.flush_or_fail().await
    }

    async fn flush_or_fail(self: &Arc<Self>) -> Result<(), StoreError> {
        let result = self.flush_locked().await;
        // An engine that cannot be flushed or read must not receive further writes. If the store
        // has already failed, the first reason is kept.
        if let Err(error) = &result {
            self.fail(&format!("flush of the engine: {error}"));
        }
        result
    }

    async fn flush_locked(self: &Arc<Self>) -> Result<(), StoreError> {
        let faults = self.config.faults;
        // Writes from here on count towards the next flush.
        self.flush.log_bytes.store(0, Ordering::Relaxed);
        self.flush.keys.store(0, Ordering::Relaxed);
        self.flush.engine_bytes.store(0, Ordering::Relaxed);
        self.flush.memory_checked_at.store(0, Ordering::Relaxed);

        if self.change_buffer.summary.should_compact() {
            let (store, runtime) = (Arc::clone(self), self.env.runtime.clone());
            let work = move || store.change_buffer.summary.compact();
            let task = async move { runtime.blocking("change summary", Box::new(work)).await };
            self.env.runtime.spawn("change summary", Box::pin(task));
        }
        let mut filter = filter_thresholds(&*self.engine)?;
        if injected!(faults, truncate_before_flush) {
            self.truncate(read_applied(&*self.engine, false)?, Vec::new()).await?;
        }
        let ended = std::mem::take(&mut *self.flush.completed_markers.lock());
        let watch = self.cluster.watchdog.watch_flush(self.env.clock.monotonic_nanos());
        flush_engine(&*self.env.runtime, &self.engine).await?;
        drop(watch);
        let flushed = read_applied(&*self.engine, true)?;
        if injected!(faults, filter_ahead_of_threshold) {
            let ahead = self.hlc.last();
            filter = Thresholds { gc: ahead, tombstone: ahead, marker: ahead }.into();
        }
        self.engine.set_filter_thresholds(filter);
        self.fault_point(FaultPoint::EngineFlushed, super::FIRST_SHARD).await;
        self.truncate(flushed, ended).await?;
        self.stats.flushes.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    #[boxed]
    async fn truncate(
        self: &Arc<Self>,
        points: Vec<(ShardId, u64)>,
        ended: Vec<(ShardId, u64)>,
    ) -> Result<(), StoreError> {
        let result = self.submit(|reply| WorkItem::Truncate { points, ended, reply }).await;
        result.map(|_| ()).map_err(|e| StoreError::Kv(Error::Io(e.to_string())))
    }
}

/// Reads the bounds and thresholds of all shards with one iterator. They must be consistent, or
/// keys that a shard has split off could be collected under thresholds that it raised afterwards.
pub(crate) fn filter_thresholds(engine: &dyn Engine) -> Result<FilterThresholds> {
    let (descriptors, thresholds) = (local_keys::shard_descriptor_prefix(), local_keys::thresholds_prefix());
    let mut iter = engine.iter(Cf::Local, &descriptors, &prefix_end(&thresholds))?;
    let mut shards = Vec::new();
    iter.seek(&descriptors);
    while let Some((_, value)) = iter.entry().filter(|(key, _)| key.starts_with(&descriptors)) {
        let descriptor = decode_descriptor(value)?;
        shards.push((descriptor.start.clone(), descriptor.spans(), Thresholds::default()));
        iter.next();
    }
    iter.seek(&thresholds);
    while let Some((key, value)) = iter.entry() {
        let first = local_keys::parse_thresholds(key)?;
        if let Ok(at) = shards.binary_search_by(|(start, ..)| start.cmp(&first)) {
            shards[at].2 = local_keys::parse_thresholds_value(value)?;
        }
        iter.next();
    }
    iter.status()?;
    let spans = shards
        .into_iter()
        .flat_map(|(_, spans, of)| spans.into_iter().map(move |(start, end)| (start, end, of)));
    let mut spans: Vec<_> = spans.collect();
    spans.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(FilterThresholds::new(spans))
}

/// Flushes the engine on a blocking thread.
pub(crate) async fn flush_engine(runtime: &dyn Runtime, engine: &SharedEngine) -> Result<()> {
    let engine = Arc::clone(engine);
    env::blocking(runtime, "flush", move || engine.flush()).await
}

/// Returns the applied index of every shard, from either the current or the flushed state.
pub(crate) fn read_applied(engine: &dyn Engine, flushed: bool) -> Result<Vec<(ShardId, u64)>> {
    let mut applied = Vec::new();
    let prefix = local_keys::shard_state_prefix();
    let mut iter = engine.iter(Cf::Local, &prefix, &prefix_end(&prefix))?;
    iter.seek_to_first();
    let mut value = Vec::new();
    while iter.valid() {
        let shard = local_keys::parse_shard_state(iter.key())?;
        let found = if flushed {
            engine.get_flushed(Cf::Local, iter.key(), &mut value)?
        } else {
            engine.get(Cf::Local, iter.key(), &mut value)?
        };
        if found {
            applied.push((shard, decode_shard_state(shard, &value)?.index));
        }
        iter.next();
    }
    iter.status()?;
    Ok(applied)
}
