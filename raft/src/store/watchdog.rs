//! A watchdog for the threads that serve a store's leases.
//!
//! Liveness has its own thread, so its heartbeats say nothing about the others. A store whose Raft
//! task or worker threads hang would keep its leases forever. Both therefore report progress, and
//! the store requests no support while a report is overdue. No safety property depends on this.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::Store;

/// Time without progress after which a thread counts as hung. A busy thread must not reach it: the
/// load would follow the leases and stop the next node too.
const TIMEOUT_NANOS: u64 = 10_000_000_000;

/// The monotonic times at which the next reports are overdue. Each is zero before the first report.
#[derive(Default)]
pub(super) struct Watchdog {
    raft_deadline_nanos: AtomicU64,
    worker_deadline_nanos: AtomicU64,
}

impl Store {
    /// Records that the runtime's worker threads run tasks. After the first call, the store lets
    /// its leases expire whenever 10 s pass without another.
    pub fn record_worker_progress(&self) {
        let deadline = self.inner.env.clock.monotonic_nanos() + TIMEOUT_NANOS;
        self.inner.cluster.watchdog.worker_deadline_nanos.store(deadline, Ordering::Relaxed);
    }

    /// Returns whether the Raft task or the worker threads have made no progress for 10 s.
    pub fn has_stalled_threads(&self) -> bool {
        self.inner.cluster.watchdog.has_expired(self.inner.env.clock.monotonic_nanos())
    }
}

impl Watchdog {
    pub(super) fn record_raft_progress(&self, nanos: u64) {
        self.raft_deadline_nanos.store(nanos + TIMEOUT_NANOS, Ordering::Relaxed);
    }

    pub(super) fn has_expired(&self, nanos: u64) -> bool {
        [&self.raft_deadline_nanos, &self.worker_deadline_nanos]
            .iter()
            .any(|deadline| (1..=nanos).contains(&deadline.load(Ordering::Relaxed)))
    }
}
