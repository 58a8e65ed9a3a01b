//! MVCC garbage collection and VACUUM.
//!
//! Compactions drop old versions, tombstones and commit markers below replicated thresholds
//! ([`cairn_kv::thresholds`]) (invariants `tombstone-threshold`, `gc-threshold`). This module
//! raises the thresholds and triggers compactions. A leaseholder raises the thresholds of its shard
//! only if there is something to collect.
//!
//! Once a threshold has been proposed, nothing may commit at or below it. [`stop_commits_until`]
//! ensures this.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::effects::{ClearSpan, EFFECTS_FORMAT, Effects, ThresholdUpdate};
use cairn_kv::encoding::prefix_end;
use cairn_kv::engine::{Cf, Engine, INDEX_PREFIX_LEN};
use cairn_kv::thresholds::{self, Thresholds};
use cairn_kv::version::{self, physical_end};
use cairn_kv::{Timestamp, boxed, env};
use cairn_raft::SplitReason;

use crate::error::{leaseholder_changed, store_unavailable};
use crate::leaseholder::closed_timestamp::stop_commits_until;
use crate::leaseholder::lease::lifecycle::next_tick;
use crate::leaseholder::snapshot_registry::MAX_REPORT_DELAY;
use crate::leaseholder::{Leaseholder, OwnWrites};
use crate::{CancelToken, DbConfig, TxnError, UnavailableCause, unless_canceled};

/// Minimum number of reclaimable SST bytes that justifies a compaction. A compaction rewrites the
/// SST files at both ends of the span in full, up to 64 MiB each.
const MIN_COMPACTION_BYTES: u64 = 1 << 20;

/// The parts of a distributed table are compacted together if less than this lies between them,
/// because they then probably share an SST file.
const MAX_BUCKET_GAP_BYTES: u64 = 32 << 20;

/// Limit on such a compaction, which cannot be canceled and needs as much free space.
const MAX_BUCKET_GROUP_BYTES: u64 = 256 << 20;

/// VACUUM rewrites at most this many keys for each deleted one.
const KEYS_PER_DEAD_KEY: u64 = 20;

/// VACUUM examines this many keys of a span even if it has no history, which may have been
/// compacted before the tombstones.
const MIN_SEARCHED_KEYS: u64 = 4096;

/// How often the background task checks whether a threshold is due to rise.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Background task that keeps each threshold at its configured lag while there is garbage to
/// collect. Ends with the lease.
pub async fn raise_thresholds(leaseholder: Weak<Leaseholder>, config: DbConfig) {
    let mut raised = None;
    while let Some(leaseholder) = next_tick(CHECK_INTERVAL, &leaseholder).await {
        let current = *raised.get_or_insert_with(|| leaseholder.store.thresholds());
        match raise_due(&leaseholder, &config, current).await {
            Ok(now) => raised = Some(current.max(now)),
            // The lease is moving, and the next leaseholder will raise them.
            Err(TxnError::Retry { .. }) => {}
            Err(_) if leaseholder.has_lost_lease() => {}
            Err(error) => tracing::warn!(%error, "failed to raise the GC thresholds"),
        }
    }
}

/// Raises the thresholds that are due, and returns the new values.
///
/// A threshold moves in steps of at least a quarter of its lag. It stops once it has passed the
/// last commit, so an idle node writes nothing.
async fn raise_due(
    leaseholder: &Arc<Leaseholder>,
    config: &DbConfig,
    current: Thresholds,
) -> Result<Thresholds, TxnError> {
    let last_commit = leaseholder.last_commit();
    let at = |now: Timestamp| {
        let step = |current: Timestamp, lag: u64| {
            let target = now.sub_micros(lag);
            let due = current < last_commit && target >= current.add_micros((lag / 4).max(1_000_000));
            if due { target } else { Timestamp::ZERO }
        };
        Thresholds {
            // Even without retention, snapshots on other nodes need time to be announced.
            gc: step(current.gc, config.gc_ttl_micros.max(MAX_REPORT_DELAY.as_micros() as u64)),
            tombstone: step(current.tombstone, config.tombstone_lag_micros),
            marker: step(current.marker, config.marker_lag_micros),
        }
    };
    let wall = leaseholder.store.env().clock.wall_micros();
    if at(Timestamp::from_micros(wall)) == Thresholds::default() {
        return Ok(Thresholds::default());
    }
    // The clock must be ahead of every threshold, so that later writes get timestamps above it.
    let now = leaseholder.store.now().await.map_err(store_unavailable)?;
    raise(leaseholder, at(now)).await
}

/// Raises the thresholds if the shard has something to collect. The GC
/// threshold does not pass the oldest open snapshot. Returns the thresholds reached.
async fn raise(leaseholder: &Arc<Leaseholder>, target: Thresholds) -> Result<Thresholds, TxnError> {
    let gc = if target.gc.is_zero() || leaseholder.node.is_gc_paused.load(Ordering::Relaxed) {
        Timestamp::ZERO
    } else {
        let gateway = leaseholder.local_gateway.upgrade().ok_or_else(|| leaseholder.lease_ended())?;
        let allowed = gateway.max_gc_threshold().await?;
        leaseholder.snapshots.raise_gc_threshold(target.gc.min(allowed))
    };
    leaseholder.raise_gc_threshold(gc);
    stop_commits_until(leaseholder, gc.max(target.tombstone)).await?;
    let target = Thresholds { gc, ..target };
    leaseholder.lease()?;
    if leaseholder.store.has_garbage(leaseholder.shard_id, target).await.map_err(store_unavailable)? {
        replicate_thresholds(leaseholder, target).await?;
    }
    Ok(target)
}

/// Raises the shard's stored thresholds to `to`, unless they have reached it.
async fn replicate_thresholds(leaseholder: &Arc<Leaseholder>, to: Thresholds) -> Result<(), TxnError> {
    let lease = leaseholder.lease()?;
    let start =
        leaseholder.store.descriptor(leaseholder.shard_id).ok_or_else(leaseholder_changed)?.start.clone();
    let current = thresholds::read_for_shard(leaseholder.engine(), &start)?;
    if current.max(to) == current {
        return Ok(());
    }
    let (gc, tombstone, marker) = (to.gc.0, to.tombstone.0, to.marker.0);
    let thresholds = Some(ThresholdUpdate { gc, tombstone, marker, start });
    let effects = Effects { format: EFFECTS_FORMAT, thresholds, ..Effects::default() };
    leaseholder.propose(lease, effects, None, &CancelToken::default()).await
}

/// Vacuums `spans`, keeping the history of the last `retention_micros`. Cancellation skips the
/// spans that have not been started. See [`crate::Db::vacuum`] for `is_full`.
#[boxed]
pub async fn collect(
    leaseholder: &Arc<Leaseholder>,
    spans: &[(Bytes, Bytes)],
    retention_micros: u64,
    is_full: bool,
    cancel: &CancelToken,
) -> Result<(), TxnError> {
    let store = &leaseholder.store;
    let now = store.now().await.map_err(store_unavailable)?;
    let is_multi_shard = !leaseholder.owns_span(b"", b"");
    let upto = if is_multi_shard { now.sub_micros(MAX_REPORT_DELAY.as_micros() as u64) } else { now };
    let upto = upto.min(now.sub_micros(retention_micros));
    // Commit markers keep their lag: resends do not know of VACUUM.
    let target = Thresholds { gc: upto, tombstone: now, marker: Timestamp::ZERO };
    let raised = unless_canceled(cancel, raise(leaseholder, target)).await??;
    let is_dirty = |(start, _): &&(Bytes, Bytes)| {
        is_full || !leaseholder.compactions.lock().is_clean(leaseholder, start)
    };
    let spans: Vec<(Bytes, Bytes)> = spans.iter().filter(is_dirty).cloned().collect();
    let scanned = spans.clone();
    let scan = move |engine: &dyn Engine| {
        let found = scanned.into_iter().map(|(start, end)| {
            let history = measure_history(engine, &start, &end, raised.gc, u64::MAX)?;
            let dead_end = find_dead_data(engine, &start, &end, (!is_full).then_some(history))?;
            Ok(GarbageStats { dead_end, history, start, end })
        });
        found.collect::<cairn_kv::Result<Vec<_>>>()
    };
    let mut found = unless_canceled(cancel, with_engine(leaseholder, "garbage scan", scan)).await??;
    found.retain(|span| span.dead_end.is_some() || span.history.versions > 0);
    if !found.is_empty() {
        unless_canceled(cancel, flush(leaseholder)).await??;
    }
    let buckets = leaseholder.node.config.buckets.clone();
    let plan = move |engine: &dyn Engine| {
        let (mut data, mut expired) = (Vec::new(), Vec::new());
        for GarbageStats { start, end, mut dead_end, history } in found {
            // Check again: overwritten values count towards the SST size only after the flush.
            if dead_end.is_none() {
                dead_end = find_dead_data(engine, &start, &end, (!is_full).then_some(history))?;
            }
            data.extend(dead_end.map(|dead_end| (start.clone(), dead_end)));
            expired.extend(history.has_expired.then_some((start, end)));
        }
        let mut compactions = Vec::new();
        for (cf, spans) in [(Cf::Data, data), (Cf::History, expired)] {
            let size = |start: &[u8], end: &[u8]| engine.approximate_size(cf, start, end);
            compactions.extend(
                group_bucket_parts(spans, &buckets, is_full, size)?.into_iter().map(|span| (cf, span)),
            );
        }
        Ok(compactions)
    };
    for (cf, (start, end)) in
        unless_canceled(cancel, with_engine(leaseholder, "garbage scan", plan)).await??
    {
        let work = move |engine: &dyn Engine| engine.compact(cf, &start, &end);
        unless_canceled(cancel, with_engine(leaseholder, "vacuum", work)).await??;
    }
    // If an open snapshot held the threshold back, the spans are not clean yet.
    if raised.gc >= upto {
        leaseholder.compactions.lock().mark_clean(&spans, upto);
    }
    Ok(())
}

/// Returns the spans to compact for the disjoint `spans`. `size` returns the SST bytes of a span.
///
/// A compaction rewrites whole files, and a distributed table has a part in every bucket. Nearby
/// parts are therefore joined. Unless `is_full` is set, a table that is scattered thinly over many
/// files is left to the regular compactions.
fn group_bucket_parts(
    mut spans: Vec<(Bytes, Bytes)>,
    buckets: &std::ops::Range<u8>,
    is_full: bool,
    size: impl Fn(&[u8], &[u8]) -> cairn_kv::Result<u64>,
) -> cairn_kv::Result<Vec<(Bytes, Bytes)>> {
    let is_part = |key: &Bytes| key.len() >= INDEX_PREFIX_LEN && buckets.contains(&key[0]);
    let mut parts: Vec<_> = spans.extract_if(.., |(start, end)| is_part(start) && is_part(end)).collect();
    parts.sort_unstable();
    // The bounds of each group, and the bytes of its parts.
    let mut groups: Vec<(Bytes, Bytes, u64)> = Vec::new();
    for (start, end) in parts {
        let bytes = size(&start, &end)?;
        if let Some(last) = groups.last_mut()
            && (last.1 >= start || size(&last.1, &start)? <= MAX_BUCKET_GAP_BYTES)
            && size(&last.0, &end)? <= MAX_BUCKET_GROUP_BYTES
        {
            (last.1, last.2) = (end, last.2 + bytes);
        } else {
            groups.push((start, end, bytes));
        }
    }
    if !is_full && groups.len() > 1 {
        groups.retain(|(_, _, bytes)| *bytes >= MIN_COMPACTION_BYTES);
    }
    spans.extend(groups.into_iter().map(|(start, end, _)| (start, end)));
    Ok(spans)
}

/// The kinds of garbage that VACUUM found in a span.
struct GarbageStats {
    start: Bytes,
    end: Bytes,
    /// See [`find_dead_data`].
    dead_end: Option<Bytes>,
    history: HistoryStats,
}

/// The superseded versions in a span.
#[derive(Clone, Copy, Default)]
struct HistoryStats {
    versions: u64,
    bytes: u64,
    /// Whether a compaction would drop any.
    has_expired: bool,
}

/// Measures the first `max_versions` superseded versions in the span.
fn measure_history(
    engine: &dyn Engine,
    start: &[u8],
    end: &[u8],
    threshold: Timestamp,
    max_versions: u64,
) -> cairn_kv::Result<HistoryStats> {
    let (mut iter, mut stats) =
        (engine.iter(Cf::History, start, &physical_end(end))?, HistoryStats::default());
    iter.seek_to_first();
    while let Some((key, value)) = iter.entry().filter(|_| stats.versions < max_versions) {
        stats.versions += 1;
        stats.bytes += (key.len() + value.len()) as u64;
        stats.has_expired |= version::header(key, value)?.ts <= threshold;
        iter.next();
    }
    iter.status().map(|()| stats)
}

/// Returns whether the span contains superseded versions.
fn has_history(engine: &dyn Engine, start: &[u8], end: &[u8]) -> cairn_kv::Result<bool> {
    let mut iter = engine.iter(Cf::History, start, &physical_end(end))?;
    iter.seek_to_first();
    iter.status()?;
    Ok(iter.valid())
}

/// Returns the end of the leading part of the span that has enough garbage to justify a compaction,
/// which rewrites all of it. That is the case if 1 key in [`KEYS_PER_DEAD_KEY`] is deleted, or if
/// the (compressed) SST files are clearly larger than the live data.
///
/// Most deleted or overwritten values have left a version in `history`. If that is given, the
/// search ends where those could no longer account for enough garbage, so its cost follows the
/// garbage.
fn find_dead_data(
    engine: &dyn Engine,
    start: &[u8],
    end: &Bytes,
    history: Option<HistoryStats>,
) -> cairn_kv::Result<Option<Bytes>> {
    let mut iter = engine.iter(Cf::Data, start, end)?;
    let (mut keys, mut dead, mut live_bytes, mut dead_end) = (0_u64, 0_u64, 0_u64, Vec::new());
    let is_dense = |dead, keys| dead > 0 && dead * KEYS_PER_DEAD_KEY >= keys;
    iter.seek_to_first();
    while let Some((key, value)) = iter.entry() {
        keys += 1;
        if version::header(key, value)?.tombstone {
            dead += 1;
            if is_dense(dead, keys) {
                key.clone_into(&mut dead_end);
                dead_end.push(0);
            }
        } else {
            live_bytes += (key.len() + value.len()) as u64;
        }
        if let Some(history) = history
            && keys > MIN_SEARCHED_KEYS + KEYS_PER_DEAD_KEY * dead.max(history.versions)
            && live_bytes > KEYS_PER_DEAD_KEY * history.bytes
        {
            return Ok((dead >= MIN_SEARCHED_KEYS && !dead_end.is_empty()).then(|| dead_end.into()));
        }
        iter.next();
    }
    iter.status()?;
    let table_bytes = engine.approximate_size(Cf::Data, start, end)?;
    Ok((is_dense(dead, keys) || table_bytes > live_bytes + MIN_COMPACTION_BYTES).then(|| end.clone()))
}

/// Irreversibly removes everything in `spans` (see [`ClearSpan`]). Their objects were dropped at or
/// below `dropped_at`, which the GC threshold known to the caller has passed.
#[boxed]
pub async fn clear(
    leaseholder: &Arc<Leaseholder>,
    spans: &[(Bytes, Bytes)],
    dropped_at: Timestamp,
) -> Result<(), TxnError> {
    // The caller may have seen another shard's threshold, while a snapshot here is still older.
    let threshold = leaseholder.snapshots.raise_gc_threshold(dropped_at);
    if cairn_kv::safeguard!(s29_clear, threshold < dropped_at) {
        return Err(TxnError::Unavailable(UnavailableCause::SnapshotInUse {
            shard: leaseholder.shard_id,
            dropped_at,
            threshold,
        }));
    }
    leaseholder.raise_gc_threshold(threshold);
    drop_boundaries(leaseholder, spans).await?;
    // Wait for commits that are still applying or resolving their writes in these spans.
    let now = leaseholder.store.now().await.map_err(store_unavailable)?;
    let (no_cancel, engine, mut clears) = (CancelToken::default(), leaseholder.engine(), Vec::new());
    for (start, end) in spans {
        while let Err(obstacle) =
            leaseholder.admit_span(start, end, (now, Timestamp::ZERO), OwnWrites::default())
        {
            leaseholder.wait_for(obstacle, now, &no_cancel).await?;
        }
        // Skip empty spans. Each cleared span slows down nearby reads, and most tables dropped by a
        // test suite never had a row.
        if has_versions(engine, start, end)? {
            clears.push((start.clone(), end.clone()));
        }
    }
    if clears.is_empty() {
        return Ok(());
    }
    // Replicate the threshold first. So far only this leaseholder may know that the old data is
    // unreadable, and followers rely on the stored thresholds.
    let gc = leaseholder.gc_threshold();
    stop_commits_until(leaseholder, gc).await?;
    replicate_thresholds(leaseholder, Thresholds { gc, ..Thresholds::default() }).await?;
    let spans = clears.iter().map(|(start, end)| ClearSpan { start: start.clone(), end: end.clone() });
    let effects = Effects { format: EFFECTS_FORMAT, clears: spans.collect(), ..Effects::default() };
    let lease = leaseholder.lease()?;
    leaseholder.propose(lease, effects, None, &no_cancel).await?;
    leaseholder.slots.record_span_write();
    let size = |start: &[u8], end: &[u8]| -> cairn_kv::Result<u64> {
        Ok(engine.approximate_size(Cf::Data, start, end)?
            + engine.approximate_size(Cf::History, start, end)?)
    };
    let mut large = Vec::new();
    for (start, end) in clears {
        // Leave small spans to the next regular compaction.
        if size(&start, &end)? >= MIN_COMPACTION_BYTES {
            large.push((start, end));
        }
    }
    for (start, end) in group_bucket_parts(large, &leaseholder.node.config.buckets, true, size)? {
        compact(leaseholder, &[Cf::Data, Cf::History], &start, &end).await?;
    }
    Ok(())
}

/// Releases the manual split points within `spans`, so that their ranges and shards can be merged
/// ([`crate::shards::sizing`]).
async fn drop_boundaries(leaseholder: &Leaseholder, spans: &[(Bytes, Bytes)]) -> Result<(), TxnError> {
    let ranges = leaseholder.store.ranges();
    for range in ranges.iter() {
        let is_within = spans.iter().any(|(start, end)| version::in_span(&range.start, start, end));
        if is_within && range.split_reason() == SplitReason::Manual {
            drop_boundary(leaseholder, &range.start).await?;
        }
    }
    Ok(())
}

/// Releases the split point at `at`, if there is one.
pub async fn drop_boundary(leaseholder: &Leaseholder, at: &Bytes) -> Result<(), TxnError> {
    leaseholder.store.set_split_reason(at, SplitReason::Dropped).await.map(|_| ()).map_err(store_unavailable)
}

/// Returns whether the span contains any version, current or superseded.
pub(crate) fn has_versions(engine: &dyn Engine, start: &[u8], end: &[u8]) -> cairn_kv::Result<bool> {
    let mut rows = engine.iter(Cf::Data, start, end)?;
    rows.seek_to_first();
    rows.status()?;
    Ok(rows.valid() || has_history(engine, start, end)?)
}

/// Number of dead entries that one scan chunk may skip before it triggers a compaction.
const MAX_SKIPPED: u64 = 10_000;

/// Maximum number of spans for which the last scan-triggered compaction is remembered.
const MAX_COMPACTED_SPANS: usize = 256;

/// Maximum number of spans (one per index) for which the last VACUUM is remembered.
const MAX_CLEAN_SPANS: usize = 4096;

/// Remembers recent compactions and vacuums, to avoid repeating them.
#[derive(Default)]
pub struct CompactionTracker {
    /// Whether a scan-triggered compaction is running. Further requests are dropped; a later scan
    /// repeats them.
    is_compacting: bool,
    /// The threshold at the last scan-triggered compaction, by start key. Another compaction is
    /// useless until the threshold rises.
    compacted: BTreeMap<Bytes, Timestamp>,
    /// Spans that VACUUM left free of garbage: the end key and the time, by start key.
    cleaned: BTreeMap<Bytes, (Bytes, Timestamp)>,
}

impl CompactionTracker {
    fn mark_clean(&mut self, spans: &[(Bytes, Bytes)], now: Timestamp) {
        if self.cleaned.len() >= MAX_CLEAN_SPANS {
            self.cleaned.clear();
        }
        self.cleaned.extend(spans.iter().map(|(start, end)| (start.clone(), (end.clone(), now))));
    }

    /// Notes that new entries starting at `first` are about to be loaded at `ts`. If the table or
    /// index contains nothing else, it counts as clean and VACUUM skips it.
    pub fn note_load(
        &mut self,
        leaseholder: &Leaseholder,
        first: &[u8],
        ts: Timestamp,
    ) -> Result<(), TxnError> {
        let Some(start) = first.get(..INDEX_PREFIX_LEN) else { return Ok(()) };
        let end = Bytes::from(prefix_end(start));
        let (is_clean, when) = match self.cleaned.get(start) {
            Some((_, when)) => (leaseholder.last_writes.is_unwritten(start, &end, *when), *when),
            None => {
                let mut rows = leaseholder.engine().iter(Cf::Data, start, &end)?;
                rows.seek_to_first();
                rows.status()?;
                (!rows.valid() && !has_history(leaseholder.engine(), start, &end)?, ts)
            }
        };
        if is_clean {
            self.mark_clean(&[(Bytes::copy_from_slice(start), end)], when.max(ts));
        }
        Ok(())
    }

    /// Returns whether the span that starts at `start` has not been written since it was last
    /// vacuumed.
    fn is_clean(&self, leaseholder: &Leaseholder, start: &Bytes) -> bool {
        let cleaned = self.cleaned.get(start);
        cleaned.is_some_and(|(end, when)| leaseholder.last_writes.is_unwritten(start, end, *when))
    }
}

/// Reports that a scan skipped `skipped` dead entries in `[start, end)`. If there were many,
/// flushes and compacts the span in the background. The engine itself rarely compacts spans that
/// are no longer written.
pub fn report_dead_entries(leaseholder: &Arc<Leaseholder>, start: &[u8], end: &[u8], skipped: u64) {
    if skipped <= MAX_SKIPPED {
        return;
    }
    let thresholds = leaseholder.store.thresholds();
    let threshold = thresholds.gc.max(thresholds.tombstone);
    let (start, end) = (Bytes::copy_from_slice(start), Bytes::copy_from_slice(end));
    {
        let mut tracker = leaseholder.compactions.lock();
        if tracker.is_compacting || tracker.compacted.get(&start).is_some_and(|swept| *swept >= threshold) {
            return;
        }
        if tracker.compacted.len() >= MAX_COMPACTED_SPANS {
            tracker.compacted.clear();
        }
        tracker.is_compacting = true;
        tracker.compacted.insert(start.clone(), threshold);
    }
    let sweeper = Arc::clone(leaseholder);
    let task = async move {
        if let Err(error) = compact_scanned(&sweeper, start, end).await {
            tracing::warn!(%error, "failed to compact a span with many dead entries");
        }
        sweeper.compactions.lock().is_compacting = false;
    };
    leaseholder.store.env().runtime.spawn("compaction for a scan", Box::pin(task));
}

/// Compacts a span in which a scan has skipped dead entries.
///
/// Old versions expire much later than tombstones. Until then, a compaction of `history` would only
/// copy them. Only the first versions are examined, so as not to fill the block cache.
async fn compact_scanned(leaseholder: &Arc<Leaseholder>, start: Bytes, end: Bytes) -> Result<(), TxnError> {
    let (threshold, from, to) = (leaseholder.store.thresholds().gc, start.clone(), end.clone());
    let sample = move |engine: &dyn Engine| measure_history(engine, &from, &to, threshold, MIN_SEARCHED_KEYS);
    let history = with_engine(leaseholder, "garbage scan", sample).await?;
    let families: &[Cf] = if history.has_expired { &[Cf::Data, Cf::History] } else { &[Cf::Data] };
    compact(leaseholder, families, &start, &end).await
}

/// Flushes the engine, and compacts `[start, end)` in `families` to reclaim disk space.
async fn compact(
    leaseholder: &Arc<Leaseholder>,
    families: &[Cf],
    start: &[u8],
    end: &[u8],
) -> Result<(), TxnError> {
    flush(leaseholder).await?;
    for &cf in families {
        let (start, end) = (Bytes::copy_from_slice(start), Bytes::copy_from_slice(end));
        let work = move |engine: &dyn Engine| engine.compact(cf, &start, &end);
        with_engine(leaseholder, "compaction", work).await?;
    }
    Ok(())
}

/// Flushes the engine. Compaction filters may only use thresholds that have been flushed.
async fn flush(leaseholder: &Arc<Leaseholder>) -> Result<(), TxnError> {
    leaseholder.store.flush().await.map_err(store_unavailable)
}

/// Runs a long engine operation on a blocking thread. Dropping the future does not stop it.
async fn with_engine<T: Send + 'static>(
    leaseholder: &Arc<Leaseholder>,
    name: &'static str,
    work: impl FnOnce(&dyn Engine) -> cairn_kv::Result<T> + Send + 'static,
) -> Result<T, TxnError> {
    let engine = Arc::clone(leaseholder.store.engine());
    let runtime = &*leaseholder.store.env().runtime;
    Ok(env::blocking(runtime, name, move || work(&*engine)).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compactions_of_a_small_distributed_table_do_not_grow_with_its_buckets() {
        let compactions = |bucket_bytes: u64, is_full: bool| {
            let part =
                |first: u8| (Bytes::from(vec![first, 0, 0, 0, 1]), Bytes::from(vec![first, 0, 0, 0, 2]));
            let size = |start: &[u8], end: &[u8]| Ok(1_000 + u64::from(end[0] - start[0]) * bucket_bytes);
            group_bucket_parts((0x40..0xc0).map(part).collect(), &(0x40..0xc0), is_full, size).unwrap().len()
        };
        assert_eq!(compactions(20_000, false), 1);
        assert_eq!(compactions(1 << 30, false), 0);
        assert_eq!(compactions(1 << 30, true), 128);
    }
}
