//! Counters of the waits in a node's lock tables.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tracing::Span;

use crate::leaseholder::Leaseholder;

/// Counts the waits in this node's lock tables since it started.
#[derive(Default)]
pub struct LockWaitCounters {
    /// Requests that have had to wait.
    pub started: AtomicU64,
    /// The monotonic start time of each current wait, by the value of `started` before it.
    waiting: Mutex<BTreeMap<u64, u64>>,
    /// Total duration of the waits that have ended.
    pub total_micros: AtomicU64,
}

/// Counts and traces one wait in a lock table, which lasts until this is dropped.
pub(crate) struct LockWaitTimer<'a> {
    leaseholder: &'a Leaseholder,
    number: u64,
    started_nanos: u64,
    _span: Span,
}

impl LockWaitCounters {
    /// Returns the number of requests that are waiting now.
    pub fn waiting(&self) -> u64 {
        self.waiting.lock().len() as u64
    }

    /// Returns the monotonic start time of the oldest current wait.
    pub(crate) fn oldest_start_nanos(&self) -> Option<u64> {
        self.waiting.lock().values().next().copied()
    }
}

impl<'a> LockWaitTimer<'a> {
    pub(crate) fn start(leaseholder: &'a Leaseholder) -> LockWaitTimer<'a> {
        let counters = &leaseholder.node.lock_waits;
        let number = counters.started.fetch_add(1, Ordering::Relaxed);
        let started_nanos = leaseholder.store.env().clock.monotonic_nanos();
        counters.waiting.lock().insert(number, started_nanos);
        LockWaitTimer { leaseholder, number, started_nanos, _span: cairn_raft::child_span!("lock.wait") }
    }
}

impl Drop for LockWaitTimer<'_> {
    fn drop(&mut self) {
        let counters = &self.leaseholder.node.lock_waits;
        let nanos = self.leaseholder.store.env().clock.monotonic_nanos().saturating_sub(self.started_nanos);
        counters.waiting.lock().remove(&self.number);
        counters.total_micros.fetch_add(nanos / 1000, Ordering::Relaxed);
    }
}
