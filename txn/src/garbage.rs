//! Garbage collection: how the thresholds rise (R3, R4, [`cairn_kv::thresholds`]), and VACUUM.
//!
//! A leaseholder raises those of its ranges together, but only where there is something to collect. Nothing may commit at or below a
//! threshold once it has been proposed: [`stop_commits_until`].

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::effects::{ClearSpan, EFFECTS_FORMAT, Effects, ThresholdUpdate};
use cairn_kv::encoding::prefix_end;
use cairn_kv::engine::{Cf, Engine};
use cairn_kv::seam;
use cairn_kv::thresholds::{self, Thresholds};
use cairn_kv::version::{self, physical_end};
use cairn_raft::Boundary;
use cairn_raft::command::RangeDescriptor;
use futures_util::future::join_all;

use crate::closed::stop_commits_until;
use crate::gateway::snapshots::UNANNOUNCED;
use crate::leaseholder::admit::unless_canceled;
use crate::leaseholder::last_write::PART_LEN;
use crate::leaseholder::propose::no_timestamp;
use crate::leaseholder::tenure::after;
use crate::leaseholder::{Leaseholder, Own};
use crate::{CancelToken, DbConfig, TxnError};

/// Bytes of tables for which a compaction is worth it: it writes those at the span's ends anew, with what
/// else is in them, up to 64 MiB each.
const WORTH_COMPACTING: u64 = 1 << 20;

/// How often the background looks whether a threshold is due.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The background task: keeps each threshold its lag behind now while there is something to collect.
/// It ends with the tenure.
pub async fn raise_thresholds(leaseholder: Weak<Leaseholder>, config: DbConfig) {
    let mut raised = None;
    while let Some(leaseholder) = after(LOOK_EVERY, &leaseholder).await {
        let present = *raised.get_or_insert_with(|| leaseholder.store.thresholds());
        match raise_due(&leaseholder, &config, present).await {
            Ok(now) => raised = Some(present.max(now)),
            Err(error) => tracing::warn!(%error, "thresholds of garbage collection could not be raised"),
        }
    }
}

/// Raises what is due above the `present` thresholds, and returns to what. One moves in steps of a quarter of its lag, and not at all
/// once it has passed the last commit: an idle node writes nothing.
async fn raise_due(
    leaseholder: &Arc<Leaseholder>,
    config: &DbConfig,
    present: Thresholds,
) -> Result<Thresholds, TxnError> {
    let last_commit = leaseholder.last_commit();
    let at = |now: Timestamp| {
        let step = |present: Timestamp, lag: u64| {
            let wanted = now.sub_micros(lag);
            let due = present < last_commit && wanted >= present.add_micros((lag / 4).max(1_000_000));
            if due { wanted } else { Timestamp::ZERO }
        };
        Thresholds {
            // Even without retention, snapshots on other nodes need time to be announced.
            gc: step(present.gc, config.gc_ttl_micros.max(UNANNOUNCED.as_micros() as u64)),
            tombstone: step(present.tombstone, config.tombstone_lag_micros),
            marker: step(present.marker, config.marker_lag_micros),
        }
    };
    let wall = leaseholder.store.env().clock.wall_micros();
    if at(Timestamp::from_micros(wall)) == Thresholds::default() {
        return Ok(Thresholds::default());
    }
    // The clock must be ahead of every threshold: whoever writes later gets a timestamp above it.
    let now = leaseholder.store.now().await.map_err(no_timestamp)?;
    raise(leaseholder, at(now), &[(Bytes::new(), Bytes::new())]).await
}

/// Raises the thresholds of the ranges in which some spans lie, where that is of use; that of garbage collection no further than live
/// transactions allow. Returns to what.
async fn raise(
    leaseholder: &Arc<Leaseholder>,
    wanted: Thresholds,
    spans: &[(Bytes, Bytes)],
) -> Result<Thresholds, TxnError> {
    let gc =
        if wanted.gc.is_zero() { Timestamp::ZERO } else { leaseholder.live.raise_gc_threshold(wanted.gc) };
    leaseholder.raise_gc_threshold(gc);
    stop_commits_until(leaseholder, gc.max(wanted.tombstone)).await?;
    let (lease, wanted) = (leaseholder.lease()?, Thresholds { gc, ..wanted });
    let mut ranges =
        leaseholder.store.collectable(leaseholder.captain, lease, wanted).await.map_err(no_timestamp)?;
    ranges.retain(|range| has_some_of(range, spans));
    raise_ranges(leaseholder, wanted, &ranges).await?;
    Ok(wanted)
}

fn has_some_of(range: &RangeDescriptor, spans: &[(Bytes, Bytes)]) -> bool {
    spans.iter().any(|(start, end)| {
        let span = RangeDescriptor { start: start.clone(), end: end.clone(), ..RangeDescriptor::default() };
        range.overlaps(&span)
    })
}

async fn raise_ranges(
    leaseholder: &Arc<Leaseholder>,
    to: Thresholds,
    ranges: &[Arc<RangeDescriptor>],
) -> Result<(), TxnError> {
    let (lease, never) = (leaseholder.lease()?, CancelToken::default());
    let raised = ranges.iter().map(|range| {
        let (gc, tombstone, marker) = (to.gc.0, to.tombstone.0, to.marker.0);
        let thresholds = Some(ThresholdUpdate { gc, tombstone, marker, start: range.start.clone() });
        let effects = Effects { format: EFFECTS_FORMAT, thresholds, ..Effects::default() };
        leaseholder.propose(lease, effects, None, &never)
    });
    // Together they take few records of the log.
    join_all(raised).await.into_iter().collect()
}

/// Vacuums `spans`, keeping the history of the last `retention_micros`. Cancellation skips the
/// spans that have not been started.
pub async fn collect(
    leaseholder: &Arc<Leaseholder>,
    spans: &[(Bytes, Bytes)],
    retention_micros: u64,
    cancel: &CancelToken,
) -> Result<(), TxnError> {
    let store = &leaseholder.store;
    let now = store.now().await.map_err(no_timestamp)?;
    let is_apart = !leaseholder.has_span(b"", b"");
    let upto = if is_apart { now.sub_micros(UNANNOUNCED.as_micros() as u64) } else { now };
    let upto = upto.min(now.sub_micros(retention_micros));
    // Commit markers keep their lag: resends do not know of VACUUM.
    let wanted = Thresholds { gc: upto, tombstone: now, marker: Timestamp::ZERO };
    let raised = unless_canceled(cancel, raise(leaseholder, wanted, spans)).await??;
    // A table is read to its end to find out. Nobody has changed these since that was done.
    let is_dirty = |(start, _): &&(Bytes, Bytes)| !leaseholder.sweeps.lock().is_clean(leaseholder, start);
    let spans: Vec<(Bytes, Bytes)> = spans.iter().filter(is_dirty).cloned().collect();
    let looked_at = spans.clone();
    let look = move |engine: &dyn Engine| {
        let found = looked_at.into_iter().map(|(start, end)| {
            let has_history = has_history(engine, &start, &end)?;
            Ok(Litter { has_dead: has_dead_data(engine, &start, &end)?, has_history, start, end })
        });
        found.collect::<cairn_kv::Result<Vec<_>>>()
    };
    let mut found = unless_canceled(cancel, with_engine(leaseholder, "look for garbage", look)).await??;
    found.retain(|span| span.has_dead || span.has_history);
    if !found.is_empty() {
        unless_canceled(cancel, flush(leaseholder)).await??;
    }
    for Litter { start, end, has_dead, has_history } in found {
        let work = move |engine: &dyn Engine| {
            // What is superseded takes room since the flush.
            if has_dead || has_dead_data(engine, &start, &end)? {
                engine.compact(Cf::Data, &start, &end)?;
            }
            if has_history { engine.compact(Cf::History, &start, &end) } else { Ok(()) }
        };
        unless_canceled(cancel, with_engine(leaseholder, "vacuum", work)).await??;
    }
    // Where a transaction still reads the past, its garbage is for the next time.
    if raised.gc >= upto {
        leaseholder.sweeps.lock().cleaned(&spans, upto);
    }
    Ok(())
}

/// What VACUUM has found in a span.
struct Litter {
    start: Bytes,
    end: Bytes,
    has_dead: bool,
    has_history: bool,
}

/// Whether superseded versions lie in the span.
fn has_history(engine: &dyn Engine, start: &[u8], end: &[u8]) -> cairn_kv::Result<bool> {
    let mut iter = engine.iter(Cf::History, start, &physical_end(end))?;
    iter.seek_to_first();
    iter.status()?;
    Ok(iter.valid())
}

/// Whether enough of the span is dead for a compaction, which writes all of it anew: one key in
/// twenty is deleted, or the tables take clearly more than what is alive, which they compress.
fn has_dead_data(engine: &dyn Engine, start: &[u8], end: &[u8]) -> cairn_kv::Result<bool> {
    let mut iter = engine.iter(Cf::Data, start, end)?;
    let (mut keys, mut dead, mut live_bytes) = (0_u64, 0_u64, 0_u64);
    iter.seek_to_first();
    while let Some((key, value)) = iter.entry() {
        keys += 1;
        if version::header(key, value)?.tombstone {
            dead += 1;
        } else {
            live_bytes += (key.len() + value.len()) as u64;
        }
        iter.next();
    }
    iter.status()?;
    let table_bytes = engine.approximate_size(Cf::Data, start, end)?;
    Ok(dead > 0 && dead * 20 >= keys || table_bytes > live_bytes + WORTH_COMPACTING)
}

/// Removes everything in some spans for good: see [`ClearSpan`]. They were `given_up` at or below this timestamp, which the threshold of
/// garbage collection has passed where that is known.
pub async fn clear(
    leaseholder: &Arc<Leaseholder>,
    spans: &[(Bytes, Bytes)],
    given_up: Timestamp,
) -> Result<(), TxnError> {
    // Another crew's may have passed it while somebody reads here.
    let kept = leaseholder.live.raise_gc_threshold(given_up);
    if kept < given_up {
        return Err(TxnError::Unavailable("somebody still reads what is to be removed".into()));
    }
    leaseholder.raise_gc_threshold(kept);
    drop_boundaries(leaseholder, spans).await?;
    // Commits that are still moving what they wrote there to where it will be cleared end first.
    let now = leaseholder.store.now().await.map_err(no_timestamp)?;
    let (never, engine, mut clears) = (CancelToken::default(), leaseholder.engine(), Vec::new());
    for (start, end) in spans {
        while let Err(obstacle) = leaseholder.admit_span(start, end, (now, Timestamp::ZERO), Own::default()) {
            leaseholder.wait_for(obstacle, now, &never).await?;
        }
        // Most tables of a test suite have never had a row, and each span that is cleared is looked at by reads around it.
        if has_anything(engine, start, end)? {
            clears.push((start.clone(), end.clone()));
        }
    }
    if clears.is_empty() {
        return Ok(());
    }
    // That nobody reads what was there may be known here alone, and replicas elsewhere go by what its ranges say.
    let (gc, mut ranges) = (leaseholder.gc_threshold(), Vec::new());
    stop_commits_until(leaseholder, gc).await?;
    for range in leaseholder.store.ranges().iter().filter(|range| has_some_of(range, &clears)) {
        if thresholds::of_range(engine, &range.start)?.gc < gc {
            ranges.push(Arc::clone(range));
        }
    }
    raise_ranges(leaseholder, Thresholds { gc, ..Thresholds::default() }, &ranges).await?;
    let spans = clears.iter().map(|(start, end)| ClearSpan { start: start.clone(), end: end.clone() });
    let effects = Effects { format: EFFECTS_FORMAT, clears: spans.collect(), ..Effects::default() };
    let lease = leaseholder.lease()?;
    leaseholder.propose(lease, effects, None, &never).await?;
    leaseholder.slots.wrote_span();
    for (start, end) in &clears {
        let size = |cf| engine.approximate_size(cf, start, end);
        // Of what is small the next compaction there gets rid.
        if size(Cf::Data)? + size(Cf::History)? >= WORTH_COMPACTING {
            compact(leaseholder, start, end).await?;
        }
    }
    Ok(())
}

/// Nobody wants ranges to begin in some spans any more: those that were asked for may be merged, and their crews may end ([`crate::sizing`]).
async fn drop_boundaries(leaseholder: &Leaseholder, spans: &[(Bytes, Bytes)]) -> Result<(), TxnError> {
    let ranges = leaseholder.store.ranges();
    for range in ranges.iter() {
        let is_within = spans.iter().any(|(start, end)| version::in_span(&range.start, start, end));
        if is_within && range.boundary() == Boundary::Asked {
            drop_boundary(leaseholder, &range.start).await?;
        }
    }
    Ok(())
}

/// The same for the range that begins with the key `at`, if one does.
pub async fn drop_boundary(leaseholder: &Leaseholder, at: &Bytes) -> Result<(), TxnError> {
    leaseholder.store.mark(at, Boundary::Dropped).await.map(|_| ()).map_err(no_timestamp)
}

/// Whether a span has versions, past or present.
pub(crate) fn has_anything(engine: &dyn Engine, start: &[u8], end: &[u8]) -> cairn_kv::Result<bool> {
    let mut rows = engine.iter(Cf::Data, start, end)?;
    rows.seek_to_first();
    rows.status()?;
    Ok(rows.valid() || has_history(engine, start, end)?)
}

/// Dead entries that one chunk of a scan may pass before their span is compacted.
const MAX_SKIPPED: u64 = 10_000;

/// Spans of which it is remembered when they were compacted for a scan.
const MAX_SWEPT: usize = 256;

/// Those of VACUUM, likewise: one for each index.
const MAX_CLEANED: usize = 4096;

/// What scans have had compacted.
#[derive(Default)]
pub struct Sweeps {
    /// One at a time: who comes meanwhile asks again with its next scan.
    is_busy: bool,
    /// Thresholds of the last compaction, by the span's start: before they rise another one is idle.
    swept: BTreeMap<Bytes, Timestamp>,
    /// When VACUUM has left nothing in a span, by its start.
    cleaned: BTreeMap<Bytes, (Bytes, Timestamp)>,
}

impl Sweeps {
    fn cleaned(&mut self, spans: &[(Bytes, Bytes)], now: Timestamp) {
        if self.cleaned.len() >= MAX_CLEANED {
            self.cleaned.clear();
        }
        self.cleaned.extend(spans.iter().map(|(start, end)| (start.clone(), (end.clone(), now))));
    }

    /// New entries are about to be loaded at `ts`, from `first` on: in a table or index that has nothing else VACUUM has nothing
    /// to look for.
    pub fn will_load(
        &mut self,
        leaseholder: &Leaseholder,
        first: &[u8],
        ts: Timestamp,
    ) -> Result<(), TxnError> {
        let Some(start) = first.get(..PART_LEN) else { return Ok(()) };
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
            self.cleaned(&[(Bytes::copy_from_slice(start), end)], when.max(ts));
        }
        Ok(())
    }

    /// Whether nothing was written since VACUUM was last in the span that begins there.
    fn is_clean(&self, leaseholder: &Leaseholder, start: &Bytes) -> bool {
        let cleaned = self.cleaned.get(start);
        cleaned.is_some_and(|(end, when)| leaseholder.last_writes.is_unwritten(start, end, *when))
    }
}

/// A scan has passed `skipped` dead entries in `[start, end)`. If these are many, the span is flushed
/// and compacted in the background: engines compact as they see fit, and rarely where nothing is
/// written any more.
pub fn passed_dead_entries(leaseholder: &Arc<Leaseholder>, start: &[u8], end: &[u8], skipped: u64) {
    if skipped <= MAX_SKIPPED {
        return;
    }
    let thresholds = leaseholder.store.thresholds();
    let threshold = thresholds.gc.max(thresholds.tombstone);
    let (start, end) = (Bytes::copy_from_slice(start), Bytes::copy_from_slice(end));
    {
        let mut sweeps = leaseholder.sweeps.lock();
        if sweeps.is_busy || sweeps.swept.get(&start).is_some_and(|swept| *swept >= threshold) {
            return;
        }
        if sweeps.swept.len() >= MAX_SWEPT {
            sweeps.swept.clear();
        }
        sweeps.is_busy = true;
        sweeps.swept.insert(start.clone(), threshold);
    }
    let sweeper = Arc::clone(leaseholder);
    let task = async move {
        if let Err(error) = compact(&sweeper, &start, &end).await {
            tracing::warn!(%error, "a span with many dead entries could not be compacted");
        }
        sweeper.sweeps.lock().is_busy = false;
    };
    leaseholder.store.env().runtime.spawn("compaction for a scan", Box::pin(task));
}

/// Flushes, then compacts `[start, end)`: what is gone leaves the disk.
async fn compact(leaseholder: &Arc<Leaseholder>, start: &[u8], end: &[u8]) -> Result<(), TxnError> {
    flush(leaseholder).await?;
    for cf in [Cf::Data, Cf::History] {
        let (start, end) = (Bytes::copy_from_slice(start), Bytes::copy_from_slice(end));
        let work = move |engine: &dyn Engine| engine.compact(cf, &start, &end);
        with_engine(leaseholder, "compaction", work).await?;
    }
    Ok(())
}

/// Compaction filters may act only on what is flushed.
async fn flush(leaseholder: &Arc<Leaseholder>) -> Result<(), TxnError> {
    leaseholder.store.flush().await.map_err(|error| TxnError::Unavailable(error.to_string()))
}

/// Work on the engine that takes long, away from the workers. Dropping the future does not stop it.
async fn with_engine<T: Send + 'static>(
    leaseholder: &Arc<Leaseholder>,
    name: &'static str,
    work: impl FnOnce(&dyn Engine) -> cairn_kv::Result<T> + Send + 'static,
) -> Result<T, TxnError> {
    let engine = Arc::clone(leaseholder.store.engine());
    let runtime = &*leaseholder.store.env().runtime;
    Ok(seam::blocking(runtime, name, move || work(&*engine)).await?)
}
