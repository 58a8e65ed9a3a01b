//! What the transaction layer reports to monitoring: the availability of shards, and lock waits.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_kv::env::BoxFuture;
use futures_util::future::join_all;
use tracing::Span;

use crate::gateway::deadlock::all_wait_queues;
use crate::leaseholder::Leaseholder;
use crate::shards::Shard;
use crate::{CancelToken, Db, LockEntry};

/// Pause before a failed probe of a shard is repeated.
const PROBE_RETRY_DELAY: Duration = Duration::from_millis(50);

/// How long [`Db::awaited_lock`] waits for a leaseholder.
const WAIT_QUEUE_TIMEOUT: Duration = Duration::from_secs(1);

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

impl Db {
    pub fn lock_waits(&self) -> &LockWaitCounters {
        &self.lock_waits
    }

    /// Returns the lock that a session of this node waits for in any shard, and the sessions that
    /// block it.
    pub fn awaited_lock(&self, session: u64) -> BoxFuture<'_, Option<(LockEntry, Vec<u64>)>> {
        Box::pin(async move {
            let is_awaited = |lock: &LockEntry| {
                !lock.granted && (lock.requester.node, lock.requester.session) == (self.node, session)
            };
            all_wait_queues(self, WAIT_QUEUE_TIMEOUT).await.iter().find_map(|locks| {
                let position = locks.iter().position(is_awaited)?;
                let mut blockers: Vec<u64> =
                    LockEntry::blockers(locks, position).map(|lock| lock.requester.session).collect();
                blockers.dedup();
                Some((locks[position].clone(), blockers))
            })
        })
    }

    /// Returns whether the first shard, which holds the catalog, proves within `timeout` that it
    /// has a leaseholder with a quorum.
    pub fn is_first_shard_available(&self, timeout: Duration) -> BoxFuture<'_, bool> {
        Box::pin(self.probe(&self.first_shard, timeout))
    }

    /// Returns the number of shards that fail the test of [`Db::is_first_shard_available`].
    pub fn count_unavailable_shards(&self, timeout: Duration) -> BoxFuture<'_, usize> {
        Box::pin(async move {
            let shards = self.shards();
            let results = join_all(shards.iter().map(|shard| self.probe(shard, timeout))).await;
            results.into_iter().filter(|is_available| !is_available).count()
        })
    }

    /// Stops or resumes the collection of history under this node's leases. If an unavailable shard
    /// never returns, recovery needs the history of all others (invariant `recover-one-timestamp`).
    pub fn pause_gc(&self, is_paused: bool) {
        self.is_gc_paused.store(is_paused, Ordering::Relaxed);
    }

    pub(crate) fn is_gc_paused(&self) -> bool {
        self.is_gc_paused.load(Ordering::Relaxed)
    }

    async fn probe(&self, shard: &Shard, timeout: Duration) -> bool {
        let runtime = &self.store().env().runtime;
        let confirmed = async {
            while !self.has_valid_lease(shard).await {
                runtime.sleep(PROBE_RETRY_DELAY).await;
            }
        };
        tokio::select! {
            biased;
            () = confirmed => true,
            () = runtime.sleep(timeout) => false,
        }
    }

    async fn has_valid_lease(&self, shard: &Shard) -> bool {
        let cancel = CancelToken::default();
        match shard.leaseholder() {
            Some(_) if self.store().is_alone() => true,
            // The lease is confirmed for the clock's last reading, which is old on an idle node.
            Some(leaseholder) => self.now().await.is_ok() && leaseholder.confirm_lease(&cancel).await.is_ok(),
            None => shard.client.confirm_lease(true, &cancel).await.is_ok(),
        }
    }
}

/// Counts and traces one wait in a lock table, which lasts until this is dropped.
pub(crate) struct LockWaitTimer<'a> {
    leaseholder: &'a Leaseholder,
    started_nanos: u64,
    _span: Span,
}

impl<'a> LockWaitTimer<'a> {
    pub(crate) fn start(leaseholder: &'a Leaseholder) -> LockWaitTimer<'a> {
        if let Some(db) = leaseholder.db.upgrade() {
            db.lock_waits.started.fetch_add(1, Ordering::Relaxed);
            db.lock_waits.waiting.fetch_add(1, Ordering::Relaxed);
        }
        let started_nanos = leaseholder.store.env().clock.monotonic_nanos();
        LockWaitTimer { leaseholder, started_nanos, _span: cairn_raft::child_span!("lock.wait") }
    }
}

impl Drop for LockWaitTimer<'_> {
    fn drop(&mut self) {
        if let Some(db) = self.leaseholder.db.upgrade() {
            let nanos = db.store().env().clock.monotonic_nanos().saturating_sub(self.started_nanos);
            db.lock_waits.waiting.fetch_sub(1, Ordering::Relaxed);
            db.lock_waits.total_micros.fetch_add(nanos / 1000, Ordering::Relaxed);
        }
    }
}
