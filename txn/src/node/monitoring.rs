//! What the transaction layer reports to monitoring: the availability of shards, and lock waits.

use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_kv::Timestamp;
use cairn_kv::env::BoxFuture;
use cairn_raft::ShardId;
use futures_util::future::join_all;

use crate::gateway::deadlock::all_wait_queues;
use crate::leaseholder::lock_waits::LockWaitCounters;
use crate::shards::Shard;
use crate::{CancelToken, Db, LockEntry};

/// Pause before a failed probe of a shard is repeated.
const PROBE_RETRY_DELAY: Duration = Duration::from_millis(50);

/// How long [`Db::awaited_lock`] waits for a leaseholder.
const WAIT_QUEUE_TIMEOUT: Duration = Duration::from_secs(1);

impl Db {
    /// Returns the number of transactions, from any gateway, that were resumed when this node
    /// acquired a lease.
    pub fn resumed_txn_count(&self) -> u64 {
        self.resumed_txns.load(Ordering::Relaxed)
    }

    /// Returns the number of large transactions with intents under this node's leases, whether open
    /// or being resolved.
    pub fn intent_holder_count(&self) -> u64 {
        self.local_leaseholders().iter().map(|leaseholder| leaseholder.intent_holders.count() as u64).sum()
    }

    /// Returns whether a committed transaction may have intents in the span, under this node's
    /// leases.
    pub fn has_unresolved_commit(&self, start: &[u8], end: &[u8]) -> bool {
        self.local_leaseholders()
            .iter()
            .any(|leaseholder| !leaseholder.intent_holders.committed(start, end, Timestamp::MAX).is_empty())
    }

    /// Returns the number of follower reads that this node has served.
    pub fn follower_reads(&self) -> u64 {
        self.shards().iter().map(|shard| shard.client.follower_reads()).sum()
    }

    /// Returns the number of rows that large scans on this node have read in each shard. The load
    /// of a shard ([`crate::ShardLoad`]) omits most of this work.
    pub fn scanned_rows(&self) -> Vec<(ShardId, u64)> {
        self.shards().iter().map(|shard| (shard.id, shard.client.scanned_rows())).collect()
    }

    pub fn lock_waits(&self) -> &LockWaitCounters {
        &self.node_state.lock_waits
    }

    /// Returns the age of the oldest wait in this node's lock tables, or zero if there is none.
    pub fn longest_lock_wait(&self) -> Duration {
        let now = self.store().env().clock.monotonic_nanos();
        Duration::from_nanos(now.saturating_sub(self.lock_waits().oldest_start_nanos().unwrap_or(now)))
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
        self.node_state.is_gc_paused.store(is_paused, Ordering::Relaxed);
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
