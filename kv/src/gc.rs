//! MVCC garbage collection by compaction filter (invariants `tombstone-threshold`, `gc-threshold`).
//!
//! During compaction, a filter drops entries that no permitted read can need. It uses thresholds
//! that are replicated through Raft and must be flushed before the filter may use them. The filter
//! drops:
//!
//! - Versions in `history` that were superseded at or below the GC threshold. Reads below that
//!   threshold are rejected.
//! - Tombstones in `data` at or below the tombstone threshold. A read at or above the threshold
//!   sees the key as absent either way. A read below it also consults `history`, where
//!   `superseded_at` records when the value was deleted.
//! - Commit markers of transactions that both started and committed at or below the marker
//!   threshold. A resent commit of such a transaction is rejected.
//!
//! No read can observe whether an entry has been dropped, so replicas may compact independently.

use crate::engine::{Cf, Engine};
use crate::thresholds::FilterThresholds;
use crate::version::{self, in_span, physical_end};
use crate::{Result, local_keys};

/// Returns whether an entry may be dropped. A corrupt entry is kept so that a later read reports
/// it.
pub fn is_garbage(cf: Cf, key: &[u8], value: &[u8], thresholds: &FilterThresholds) -> bool {
    match cf {
        Cf::Data => version::header(key, value)
            .is_ok_and(|header| header.tombstone && header.ts <= thresholds.for_key(key).tombstone),
        Cf::History => version::parse_history_key(key).is_ok_and(|(user_key, _)| {
            version::header(key, value).is_ok_and(|header| header.ts <= thresholds.for_key(user_key).gc)
        }),
        Cf::Local => {
            local_keys::is_commit_marker(key)
                && local_keys::parse_commit_marker(key).is_ok_and(|(anchor, start_ts, _)| {
                    let committed = local_keys::parse_commit_marker_value(value);
                    committed.is_ok_and(|ts| ts.max(start_ts) <= thresholds.for_key(&anchor).marker)
                })
        }
        Cf::Lock => false,
    }
}

/// Key and value bytes in a span, classified as live data, history or garbage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpanUsage {
    /// Size of the newest versions.
    pub live_bytes: u64,
    pub live_rows: u64,
    /// Size of old versions that are still readable, and of tombstones above the tombstone
    /// threshold.
    pub history_bytes: u64,
    /// Size of the entries that the next compaction drops.
    pub garbage_bytes: u64,
}

/// Scans a span of user keys and measures its live data, history and garbage under `thresholds`.
pub fn usage(
    engine: &dyn Engine,
    start: &[u8],
    end: &[u8],
    thresholds: &FilterThresholds,
) -> Result<SpanUsage> {
    let mut usage = SpanUsage::default();
    let mut data = engine.iter(Cf::Data, start, end)?;
    data.seek_to_first();
    while data.valid() {
        let (key, value) = (data.key(), data.value());
        let bytes = (key.len() + value.len()) as u64;
        if is_garbage(Cf::Data, key, value, thresholds) {
            usage.garbage_bytes += bytes;
        } else if version::header(key, value)?.tombstone {
            usage.history_bytes += bytes;
        } else {
            usage.live_bytes += bytes;
            usage.live_rows += 1;
        }
        data.next();
    }
    data.status()?;
    let mut history = engine.iter(Cf::History, start, &physical_end(end))?;
    history.seek_to_first();
    while history.valid() {
        let (key, value) = (history.key(), history.value());
        if in_span(version::parse_history_key(key)?.0, start, end) {
            let bytes = (key.len() + value.len()) as u64;
            if is_garbage(Cf::History, key, value, thresholds) {
                usage.garbage_bytes += bytes;
            } else {
                usage.history_bytes += bytes;
            }
        }
        history.next();
    }
    history.status()?;
    Ok(usage)
}

/// Compacts a span to drop its garbage under the engine's current filter thresholds. May block for
/// a long time.
///
/// This is the last step of VACUUM. The caller first raises the replicated thresholds and flushes
/// the store, which lets the filters use them. `local` is small and is compacted entirely.
pub fn collect(engine: &dyn Engine, start: &[u8], end: &[u8]) -> Result<()> {
    // Compact `data` first: a read that finds no entry there falls back to `history`.
    engine.compact(Cf::Data, start, end)?;
    engine.compact(Cf::History, start, &physical_end(end))?;
    engine.compact(Cf::Lock, start, &physical_end(end))?;
    engine.compact(Cf::Local, &[], &[])
}
