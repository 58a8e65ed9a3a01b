//! Counters of the waits in a node's lock tables.

use std::sync::atomic::{AtomicU64, Ordering};

use tracing::Span;

use crate::leaseholder::Leaseholder;

/// Counts the waits in this node's lock tables since it started.
#[derive(Default)]
pub struct LockWaitCounters {
    /// Requests that have had to wait.
    pub started: AtomicU64,
    /// Requests that are waiting now.
    pub waiting: AtomicU64,
    /// Total duration of the waits that have ended.
    pub total_micros: AtomicU64,
}

/// Counts and traces one wait in a lock table, which lasts until this is dropped.
pub(crate) struct LockWaitTimer<'a> {
    leaseholder: &'a Leaseholder,
    started_nanos: u64,
    _span: Span,
}

impl<'a> LockWaitTimer<'a> {
    pub(crate) fn start(leaseholder: &'a Leaseholder) -> LockWaitTimer<'a> {
        let counters = &leaseholder.node.lock_waits;
        counters.started.fetch_add(1, Ordering::Relaxed);
        counters.waiting.fetch_add(1, Ordering::Relaxed);
        let started_nanos = leaseholder.store.env().clock.monotonic_nanos();
        LockWaitTimer { leaseholder, started_nanos, _span: cairn_raft::child_span!("lock.wait") }
    }
}

impl Drop for LockWaitTimer<'_> {
    fn drop(&mut self) {
        let counters = &self.leaseholder.node.lock_waits;
        let nanos = self.leaseholder.store.env().clock.monotonic_nanos().saturating_sub(self.started_nanos);
        counters.waiting.fetch_sub(1, Ordering::Relaxed);
        counters.total_micros.fetch_add(nanos / 1000, Ordering::Relaxed);
    }
}
