//! A watchdog for the threads and the engine that serve a store's leases.
//!
//! Liveness has its own thread, so its heartbeats say nothing about the others. A store whose Raft
//! loop or worker threads hang would keep its leases forever. Both therefore report progress, and
//! the store requests no support while a report is overdue. No safety property depends on this.
//!
//! A hung compaction shows only through its effects: the engine first delays flushes, and then
//! blocks the Raft loop. While only a flush hangs, the store still serves. It reports itself as
//! impaired, and transfers its leases if another store is healthy. The same holds if it hangs while
//! staging a snapshot, because the allocator would otherwise keep it as the target of moves.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::Store;
use crate::store::StoreInner;

/// Time without progress after which a thread counts as hung. A busy thread must not reach it: the
/// load would follow the leases and stop the next node too.
const THREAD_TIMEOUT_NANOS: u64 = 10_000_000_000;
const FLUSH_TIMEOUT_NANOS: u64 = 30_000_000_000;

#[derive(Default)]
pub(super) struct Watchdog {
    pub(super) raft_loop: Deadline<THREAD_TIMEOUT_NANOS>,
    pub(super) workers: Deadline<THREAD_TIMEOUT_NANOS>,
    pub(super) flush: Deadline<FLUSH_TIMEOUT_NANOS>,
    pub(super) staging: Deadline<FLUSH_TIMEOUT_NANOS>,
}

/// A monotonic time, or zero if there is no deadline.
#[derive(Default)]
pub(super) struct Deadline<const TIMEOUT_NANOS: u64>(AtomicU64);

impl<const TIMEOUT_NANOS: u64> Deadline<TIMEOUT_NANOS> {
    pub(super) fn restart(&self, nanos: u64) {
        self.0.store(nanos + TIMEOUT_NANOS, Ordering::Relaxed);
    }

    pub(super) fn has_passed(&self, nanos: u64) -> bool {
        (1..=nanos).contains(&self.0.load(Ordering::Relaxed))
    }
}

/// Ends a deadline when it is dropped.
pub(crate) struct DeadlineGuard<'a>(&'a AtomicU64);

impl Drop for DeadlineGuard<'_> {
    fn drop(&mut self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

impl Watchdog {
    /// Records the start of a flush by the holder of the flush lock.
    pub(super) fn watch_flush(&self, nanos: u64) -> DeadlineGuard<'_> {
        self.flush.restart(nanos);
        DeadlineGuard(&self.flush.0)
    }
}

impl StoreInner {
    /// Records that the snapshot task starts to stage one frame of an incoming snapshot.
    pub(crate) fn watch_staging(&self, nanos: u64) -> DeadlineGuard<'_> {
        let staging = &self.cluster.watchdog.staging;
        staging.restart(nanos);
        DeadlineGuard(&staging.0)
    }
}

impl Store {
    /// Records that the runtime's worker threads run tasks. After the first call, the store lets
    /// its leases expire whenever 10 s pass without another.
    pub fn record_worker_progress(&self) {
        self.inner.cluster.watchdog.workers.restart(self.inner.env.clock.monotonic_nanos());
    }

    /// Returns whether the worker threads have made no progress for 10 s.
    pub fn has_stalled_threads(&self) -> bool {
        self.inner.cluster.watchdog.workers.has_passed(self.inner.env.clock.monotonic_nanos())
    }
}
