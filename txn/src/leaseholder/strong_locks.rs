//! Keeps the leaseholders of other shards from granting weak locks that conflict with a strong lock
//! at the first shard ([`crate::gateway::catalog`]). This resembles PostgreSQL's fast-path locking.
//!
//! Each node has a list of the strong locks that may be held. The holder *announces* a lock to all
//! nodes with leases before it relies on it. A node removes a lock only after *refreshing* its list
//! from the first shard, which it does before any request waits for a listed lock or fails on one.
//!
//! No conflict is missed (invariant `strong-locks-announced`):
//!
//! - An announcement adds to the list and then looks for conflicting holders. A weak request
//!   becomes a holder and then looks at the list. At least one of them sees the other.
//! - The announcement reaches a valid leaseholder of every key. Any later leaseholder, also of a
//!   new shard, grants no weak lock until a refresh has begun and ended under its lease. The locks
//!   that it resumes or reserves have passed the list of a predecessor.
//! - A refresh keeps the locks that were announced after it began.
//!
//! A blocked request is in no queue, so a later strong lock can overtake it. It then waits as a
//! holder in its lock table, where all further strong locks queue behind it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_kv::env::BoxFuture;
use cairn_raft::ShardId;
use cairn_raft::store::FIRST_SHARD;
use parking_lot::RwLock;

use super::Leaseholder;
use super::commands::lock::WaitPolicy;
use super::concurrency::lock_table::{LockOwner, LockTable, Requester};
use crate::config::overlaps_span;
use crate::leaseholder::node::{NodeState, Routing};
use crate::rpc::convert::malformed;
use crate::rpc::{NodeId, RequestBody, ResponseBody};
use crate::state::key_hash::KeyHash;
use crate::strength::StrengthSet;
use crate::{CancelToken, LockEntry, LockStrength, SingleFlight, TxnError};

/// A blocked request refreshes the list at intervals that grow between these bounds.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(1);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a refresh waits for a committing holder to release its lock, plus 2 round trips.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(50);

/// A node's list of strong locks.
#[derive(Default)]
pub(crate) struct StrongLocks {
    /// Each lock with the tick at which it was announced, or at which its refresh began.
    listed: RwLock<Vec<(LockEntry, u64)>>,
    /// A logical clock that orders announcements, refreshes and the starts of leaseholders.
    ticks: AtomicU64,
    /// The tick at which the last successful refresh began.
    refreshed_at: AtomicU64,
    /// Lets concurrent requests share a refresh.
    refreshing: SingleFlight,
}

/// A leaseholder's access to its node's list.
pub(crate) struct WeakLockGate {
    strong: Arc<StrongLocks>,
    catalog_locks: (Bytes, Bytes),
    started_at: u64,
}

/// Removes a wait from the listings of a lock table when dropped.
struct ExternalWaitGuard<'a>(&'a LockTable, LockOwner);

impl StrongLocks {
    /// Records an announcement.
    pub(crate) fn add(&self, locks: &[LockEntry]) {
        for lock in locks {
            let mut listed = self.listed.write();
            listed.retain(|(other, _)| other != lock);
            listed.push((lock.clone(), self.tick()));
        }
    }

    /// Returns whether a lock that blocks readers may be held.
    pub(crate) fn blocks_reads(&self) -> bool {
        self.listed.read().iter().any(|(lock, _)| lock.strength == LockStrength::AccessExclusive)
    }

    /// Returns the nodes of the transactions that hold announced locks. After a failed refresh,
    /// they may have released them.
    pub(crate) async fn holder_nodes(&self, routing: &dyn Routing) -> Vec<NodeId> {
        let is_empty = self.listed.read().is_empty();
        if !is_empty && let Err(error) = self.refresh(routing, 0).await {
            tracing::debug!(%error, "failed to refresh the list of strong locks");
        }
        self.listed.read().iter().map(|(lock, _)| lock.requester.node).collect()
    }

    /// Returns the first shard's owner numbers of the locks on `key`. Announcements have none.
    fn owners_of(&self, key: &Bytes) -> Vec<LockOwner> {
        let listed = self.listed.read();
        let locks = listed.iter().filter(|(lock, _)| lock.key == *key);
        locks.map(|(lock, _)| lock.requester.owner).filter(|owner| *owner != 0).collect()
    }

    fn tick(&self) -> u64 {
        self.ticks.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// Returns once a refresh has succeeded that began after this call. `awaited` is the node of a
    /// holder that blocks the caller, or zero.
    async fn refresh(&self, routing: &dyn Routing, awaited: NodeId) -> Result<(), TxnError> {
        let called_at = self.tick();
        let is_done = || self.refreshed_at.load(Ordering::SeqCst) > called_at;
        let Some(_guard) = self.refreshing.lock_unless(is_done).await else { return Ok(()) };
        let (began_at, request) = (self.tick(), RequestBody::ListStrongLocks(awaited));
        let response = routing.send_to_shard(FIRST_SHARD, request).await?;
        let ResponseBody::Locks(held) = response else { return Err(malformed()) };
        let mut listed = self.listed.write();
        listed.retain(|(_, at)| *at > began_at);
        listed.extend(Vec::<LockEntry>::from(held).into_iter().map(|lock| (lock, began_at)));
        self.refreshed_at.store(began_at, Ordering::SeqCst);
        Ok(())
    }
}

impl WeakLockGate {
    /// Returns the gate for a new leaseholder, or `None` if it needs none.
    pub(super) fn new(node: &NodeState, shard_id: ShardId) -> Option<WeakLockGate> {
        let catalog_locks = node.config.catalog_locks.clone().filter(|_| shard_id != FIRST_SHARD)?;
        Some(WeakLockGate {
            strong: Arc::clone(&node.strong_locks),
            catalog_locks,
            started_at: node.strong_locks.tick(),
        })
    }

    /// Returns whether this is a weak lock on a catalog object.
    #[inline]
    pub(super) fn may_block(&self, key: &[u8], strength: LockStrength) -> bool {
        strength < LockStrength::Share && overlaps_span(Some(&self.catalog_locks), key, key)
    }
}

impl Leaseholder {
    /// Returns the strong locks that this leaseholder of the first shard has granted. First fences
    /// the gateway of the node `awaited` if it is unresponsive, as for a local waiter.
    #[boxed]
    pub(super) async fn list_strong_locks(
        self: &Arc<Leaseholder>,
        awaited: NodeId,
    ) -> Result<Vec<LockEntry>, TxnError> {
        if let Some(gateway) =
            self.unresponsive_gateways().into_iter().find(|gateway| gateway.node == awaited)
        {
            self.fence_gateway(gateway).await?;
        }
        let held = || {
            let mut locks = self.locks.list();
            locks.retain(|lock| lock.granted && self.node.config.is_strong_lock(&lock.key, lock.strength));
            locks
        };
        // A holder may have acknowledged its commit already, so NOWAIT must not fail on it.
        for lock in held() {
            if let Some(has_ended) = self.locks.wait_for_validated(&lock.key, LockStrength::RowExclusive) {
                let timeout = RELEASE_TIMEOUT + 2 * self.store.round_trip(lock.requester.node);
                tokio::select! {
                    biased;
                    _ = has_ended => {}
                    () = self.store.env().runtime.sleep(timeout) => break,
                }
            }
        }
        let locks = held();
        self.confirm_read(self.store.hlc().reading(), &CancelToken::default()).await?;
        Ok(locks)
    }

    /// Returns whether any lock in this shard conflicts with an announced one.
    pub(crate) fn has_conflicting_holder(&self, strong: &LockEntry) -> bool {
        // No transaction has the owner 0.
        self.locks.has_conflicting_holder(0, &strong.key, KeyHash::of(&strong.key), strong.strength)
    }

    /// Returns whether a weak lock that the lock table has just granted may be kept. `before` is
    /// what its transaction held already.
    pub(super) fn may_keep_weak_lock(&self, request: &LockEntry, before: StrengthSet) -> bool {
        let is_current =
            |gate: &WeakLockGate| gate.strong.refreshed_at.load(Ordering::SeqCst) > gate.started_at;
        self.weak_lock_gate.as_ref().is_none_or(is_current)
            && self.strong_blockers(request, before).is_empty()
    }

    /// Refreshes the list until it has no lock that blocks `request`. The request may then be a
    /// holder in the lock table, also after an error.
    pub(super) fn wait_for_strong_locks<'a>(
        &'a self,
        request: &'a LockEntry,
        before: StrengthSet,
        wait_policy: WaitPolicy<'a>,
    ) -> BoxFuture<'a, Result<(), TxnError>> {
        Box::pin(async move {
            let (routing, strong) = (self.routing()?, &self.node.strong_locks);
            let (env, _guard) = (self.store.env(), ExternalWaitGuard(&self.locks, request.requester.owner));
            let (start, mut pause, mut awaited) = (env.clock.monotonic_nanos(), MIN_POLL_INTERVAL, 0);
            let mut first_owners = None;
            loop {
                self.while_leased(wait_policy.cancel, strong.refresh(&*routing, awaited)).await??;
                let mut entries = self.strong_blockers(request, before);
                let Some(blocker) = entries.first() else { return Ok(()) };
                awaited = blocker.requester.node;
                let waited = Duration::from_nanos(env.clock.monotonic_nanos() - start);
                let left =
                    wait_policy.timeout.map_or(Duration::MAX, |timeout| timeout.saturating_sub(waited));
                if left.is_zero() {
                    return Err(TxnError::LockTimeout);
                }
                let owners = strong.owners_of(&request.key);
                let first = first_owners.get_or_insert_with(|| owners.clone());
                if owners.iter().any(|owner| !first.contains(owner)) {
                    self.wait_as_holder(request, before, &entries);
                }
                entries.push(request.clone());
                self.locks.set_external_wait(request.requester.owner, entries);
                self.while_leased(wait_policy.cancel, env.runtime.sleep(pause.min(left))).await?;
                pause = MAX_POLL_INTERVAL.min(pause + pause / 4);
            }
        })
    }

    /// Makes a blocked request a holder, except while one of its `blockers` waits here for a
    /// stronger lock, which would be a deadlock.
    fn wait_as_holder(&self, request: &LockEntry, before: StrengthSet, blockers: &[LockEntry]) {
        let (key, hash) = (&request.key, KeyHash::of(&request.key));
        let is_upgrade = |lock: &LockEntry| {
            !lock.granted && lock.key == *key && blockers.iter().any(|blocker| same_session(lock, blocker))
        };
        if self.locks.wait_queues().iter().any(is_upgrade) {
            self.locks.downgrade(request.requester.owner, key, hash, before);
        } else {
            drop(self.locks.try_lock(request.requester, key, hash, request.strength));
        }
    }

    /// Returns the listed locks that a weak request must wait for.
    ///
    /// A holder that will wait for this transaction in the lock table does not count, because each
    /// would wait for the other. It does so if it conflicts with `before`, or is in the queue here.
    fn strong_blockers(&self, request: &LockEntry, before: StrengthSet) -> Vec<LockEntry> {
        let Some(gate) = &self.weak_lock_gate else { return Vec::new() };
        let conflicts = |lock: &LockEntry| {
            lock.key == request.key && lock.strength.conflicts().contains(request.strength)
        };
        let is_queued = |holder: &LockEntry| {
            self.locks.wait_queues().iter().any(|lock| {
                !lock.granted
                    && (&lock.key, lock.strength) == (&holder.key, holder.strength)
                    && same_session(lock, holder)
            })
        };
        let blocks = |lock: &&LockEntry| {
            conflicts(lock)
                && !before.conflicts_with(lock.strength)
                && !same_session(lock, request)
                && !is_queued(lock)
        };
        // The first shard's owner numbers mean nothing in this lock table.
        let foreign = |lock: &LockEntry| LockEntry {
            requester: Requester { owner: 0, ..lock.requester },
            ..lock.clone()
        };
        gate.strong.listed.read().iter().map(|(lock, _)| lock).filter(blocks).map(foreign).collect()
    }
}

impl Drop for ExternalWaitGuard<'_> {
    fn drop(&mut self) {
        self.0.set_external_wait(self.1, Vec::new());
    }
}

fn same_session(a: &LockEntry, b: &LockEntry) -> bool {
    a.requester.session != 0
        && (a.requester.session, a.requester.node) == (b.requester.session, b.requester.node)
}
