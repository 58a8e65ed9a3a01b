//! Detects a stalled engine on a disk whose syncs still work.
//!
//! A hung compaction shows only through its effects: the engine first delays flushes, and then
//! stops writes. While only a background flush hangs, the store still serves. It reports itself as
//! impaired, and transfers its leases if another store is healthy. Once the Raft loop is blocked,
//! it cannot transfer them, so it stops requesting support and they expire.

use std::sync::atomic::{AtomicU64, Ordering};

use cairn_kv::Result;

use super::flush::flush_engine;
use crate::store::StoreInner;

/// Far above the limit for a sync, because a large batch or a snapshot can take seconds.
const LOOP_STALL_NANOS: u64 = 10_000_000_000;
const FLUSH_STALL_NANOS: u64 = 30_000_000_000;

/// The monotonic time at which a running operation counts as stalled, or zero if none is running.
/// The operations of one deadline must not overlap.
#[derive(Default)]
pub(super) struct StallDeadline(AtomicU64);

/// Clears a deadline when it is dropped.
#[must_use]
pub(crate) struct StallGuard<'a>(&'a AtomicU64);

impl StallDeadline {
    pub(super) fn has_passed(&self, nanos: u64) -> bool {
        (1..=nanos).contains(&self.0.load(Ordering::Relaxed))
    }

    fn set(&self, nanos: u64) -> StallGuard<'_> {
        self.0.store(nanos, Ordering::Relaxed);
        StallGuard(&self.0)
    }
}

impl Drop for StallGuard<'_> {
    fn drop(&mut self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

impl StoreInner {
    /// Records that the Raft loop waits for the engine until the result is dropped.
    pub(crate) fn watch_loop(&self) -> StallGuard<'_> {
        self.cluster.disk_signals.loop_deadline.set(self.env.clock.monotonic_nanos() + LOOP_STALL_NANOS)
    }

    /// Flushes the engine on behalf of the Raft loop.
    pub(crate) async fn flush_in_loop(&self) -> Result<()> {
        let _watch = self.watch_loop();
        flush_engine(&*self.env.runtime, &self.engine).await
    }

    /// Flushes the engine for the holder of the flush lock.
    pub(super) async fn flush_outside_loop(&self) -> Result<()> {
        let deadline = self.env.clock.monotonic_nanos() + FLUSH_STALL_NANOS;
        let _watch = self.cluster.disk_signals.flush_deadline.set(deadline);
        flush_engine(&*self.env.runtime, &self.engine).await
    }
}
