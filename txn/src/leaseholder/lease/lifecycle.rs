//! The lease lifecycle: starting and stopping a [`Leaseholder`] as the store gains and loses a
//! shard's lease.
//!
//! A leaseholder's in-memory state is valid only under its lease. One task per shard tracks the
//! store's leases. When the store gains a lease and a quorum supports it, the task creates a
//! leaseholder, collects the gateways' open transactions ([`super::resume`]), recovers unfinished
//! ones, and routes the node's requests to it. When the lease is lost, all that state is void, and
//! the gateway routes to the next leaseholder. Waiting requests fail with 40001 or, if they came
//! from other nodes, are redirected.
//!
//! - Nothing is *read* under an expired lease. A result is returned only if, after the engine was
//!   read, the store still serves the read's timestamp ([`Leaseholder::confirm_read`]). The read
//!   then happened while no other node held the lease, and later commits elsewhere are above its
//!   timestamp.
//! - Nothing is *written* under an expired lease, because its commands do not apply (invariant
//!   `apply-at-most-once`).
//! - The next leaseholder's clock is above every commit under this lease, because a replica's clock
//!   passes what it applies. Its snapshots therefore include them all.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{FaultPoint, Lease, LeaseChanges, ProposeError, ShardId, SplitReason, injected};

use super::{recovery, resume};
use crate::closed_timestamp::run_closer;
use crate::db::Target;
use crate::gateway::snapshots::report_long_snapshots;
use crate::gc::raise_thresholds;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::commit::leaseholder_changed;
use crate::leaseholder::commit::propose::store_unavailable;
use crate::leaseholder::concurrency::admit::unless_canceled;
use crate::leaseholder::intents::holder::IntentHolder;
use crate::leaseholder::strong_locks::forget_released_locks;
use crate::shards::Shard;
use crate::shards::range_gossip::run_range_gossip;
use crate::shards::sizing::{min_split_key, run_split_merge};
use crate::{CancelToken, Db, TxnError, UnavailableCause};

/// How long a request waits for a lease that is not lost to regain liveness support, or for large
/// transactions to finish before a range moves.
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay between attempts to start a leaseholder, or to move a range.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Interval between checks for unresponsive gateways.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The interval while there are remote or prepared transactions.
const ACTIVE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The interval while a gateway with an unresponsive store has open transactions. Any request that
/// it blocks is stalled until the next check.
const SUSPECT_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// A gateway with open transactions is expired after this long without contact. Heartbeats are more
/// frequent.
pub const GATEWAY_TIMEOUT: Duration = Duration::from_secs(2);

/// How long an unresponsive gateway's snapshots stay protected. They block no other transaction,
/// and a brief stall should not fail a query that has run for hours.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a new leaseholder holds back garbage collection, because it may not know all gateways'
/// snapshots yet.
const GC_GRACE_PERIOD: Duration = Duration::from_secs(3);

impl Leaseholder {
    /// Returns the lease under which to evaluate a command, or an error if it has ended.
    pub fn lease(&self) -> Result<Lease, TxnError> {
        if !self.has_lost_lease() {
            return Ok(self.lease);
        }
        // A store that is shutting down cannot redirect to another leaseholder.
        Err(if self.store.is_closed() { self.lease_ended() } else { leaseholder_changed() })
    }

    /// Splits the range that contains `at`, as a manual split.
    pub async fn split(&self, at: &Bytes) -> Result<(), TxnError> {
        self.store.split(at).await.map_err(|error| match self.lease() {
            Ok(_) => store_unavailable(error),
            Err(over) => over,
        })
    }

    /// Moves the keys from `at` up to the next manual split to a new shard. This ends the
    /// current lease.
    pub async fn split_with_new_shard(&self, at: &Bytes) -> Result<(), TxnError> {
        if self.store.is_alone() {
            return Err(TxnError::Unsupported("creating a shard on a single-node cluster".into()));
        }
        self.move_keys_out(self.store.split_into_new_shard(at, SplitReason::Manual, self.lease)).await
    }

    /// Runs a `change` that moves keys out of the shard.
    ///
    /// Both resulting shards recover unfinished multi-shard commits like any left by a previous
    /// leaseholder. A running large transaction would
    /// be split between the shards, each seeing only a part, so there must be none, and none may
    /// start meanwhile.
    pub(crate) async fn move_keys_out(
        &self,
        change: impl Future<Output = Result<(), ProposeError>>,
    ) -> Result<(), TxnError> {
        // Serialize, so that a failed attempt does not re-enable intents while another is waiting.
        let _one_at_a_time = self.range_move_lock.lock().await;
        self.blocks_new_intents.store(true, Ordering::SeqCst);
        let mut timeout = self.store.env().runtime.sleep(WAIT_TIMEOUT);
        let outcome = loop {
            if self.intent_holders.are_all_refused() {
                self.store.fault_point(FaultPoint::SplitAllowed, self.shard_id).await;
                break change.await.map_err(store_unavailable);
            }
            tokio::select! {
                biased;
                () = &mut timeout => {
                    break Err(TxnError::Unavailable(UnavailableCause::LargeTransaction {
                        shard: self.shard_id,
                        timeout_ms: WAIT_TIMEOUT.as_millis() as u64,
                    }));
                }
                () = self.store.env().runtime.sleep(RETRY_INTERVAL) => {}
            }
        };
        self.blocks_new_intents.store(false, Ordering::SeqCst);
        outcome
    }

    /// Refuses a transaction's first intents while a split is pending. Later ones are allowed,
    /// because the split waits for that transaction to end.
    pub(crate) fn check_intents_allowed(&self, holder: &IntentHolder) -> Result<(), TxnError> {
        // Clear the flag first. A split that does not see this has already blocked new intents.
        holder.is_refused.store(false, Ordering::SeqCst);
        if self.blocks_new_intents.load(Ordering::SeqCst) && holder.written_bounds().is_none() {
            holder.is_refused.store(true, Ordering::SeqCst);
            return Err(leaseholder_changed());
        }
        Ok(())
    }

    /// Returns whether the store has lost the lease.
    pub fn has_lost_lease(&self) -> bool {
        self.store.lease(self.shard_id) != Some(self.lease)
    }

    /// Fails if the lease has ended, which voids all in-memory state.
    #[inline]
    pub fn check_lease(&self) -> Result<(), TxnError> {
        if self.store.is_alone() { Ok(()) } else { self.lease().map(|_| ()) }
    }

    /// Confirms that the lease covers a read at `ts`. Call this after reading the engine and before
    /// returning the result.
    #[inline]
    pub async fn confirm_read(&self, ts: Timestamp, cancel: &CancelToken) -> Result<(), TxnError> {
        if self.store.is_alone()
            || injected!(self.faults, serve_after_lease_loss)
            || self.store.can_serve(self.shard_id, self.lease, ts)
        {
            return Ok(());
        }
        Box::pin(unless_canceled(cancel, self.wait_for_support(ts))).await?
    }

    /// [`Leaseholder::confirm_read`] at the latest timestamp of this node's clock.
    pub async fn confirm_lease(&self, cancel: &CancelToken) -> Result<(), TxnError> {
        self.confirm_read(self.store.hlc().last(), cancel).await
    }

    async fn wait_for_support(&self, ts: Timestamp) -> Result<(), TxnError> {
        let mut timeout = self.store.env().runtime.sleep(WAIT_TIMEOUT);
        self.store.hlc().observe(ts);
        loop {
            let supported = tokio::select! {
                biased;
                supported = self.store.wait_for_support(self.shard_id, self.lease) => supported,
                () = &mut timeout => {
                    return Err(TxnError::Unavailable(UnavailableCause::NoQuorum {
                        node: self.store.identity().store,
                        shard: self.shard_id,
                        timeout_ms: WAIT_TIMEOUT.as_millis() as u64,
                    }));
                }
            };
            if !supported {
                return Err(self.lease().err().unwrap_or_else(leaseholder_changed));
            }
            if self.store.can_serve(self.shard_id, self.lease, ts) {
                return Ok(());
            }
        }
    }

    /// Awaits `future`, or fails if the request is canceled or the lease ends first.
    pub async fn while_leased<T>(
        &self,
        cancel: &CancelToken,
        future: impl Future<Output = T>,
    ) -> Result<T, TxnError> {
        tokio::select! {
            biased;
            () = self.ended.canceled() => Err(self.lease().err().unwrap_or_else(leaseholder_changed)),
            () = cancel.canceled() => Err(TxnError::Canceled),
            output = future => Ok(output),
        }
    }
}

/// Sleeps, then returns the leaseholder unless its lease has ended. Drives the background tasks,
/// which must not keep it alive while they sleep.
pub(crate) async fn next_tick(
    interval: Duration,
    leaseholder: &Weak<Leaseholder>,
) -> Option<Arc<Leaseholder>> {
    let runtime = Arc::clone(&leaseholder.upgrade()?.store.env().runtime);
    runtime.sleep(interval).await;
    leaseholder.upgrade().filter(|leaseholder| !leaseholder.has_lost_lease())
}

/// Starts a leaseholder for a shard. Requests are not routed to it until this returns.
pub(crate) async fn start_leaseholder(db: &Arc<Db>, shard: &Shard, lease: Lease) -> Result<(), TxnError> {
    let store = db.store();
    let leaseholder = Arc::new(Leaseholder::new(db, shard.id, lease));
    // Collect them before recovery, which must leave their intents in place.
    let mut reported =
        if store.is_alone() { Vec::new() } else { db.collect_open_txns(shard, &leaseholder).await };
    if store.descriptor(shard.id).is_some_and(|shard| shard.first_lease_after_merge == lease.sequence) {
        // The shard has gained keys that the reported locks did not cover, so the leaseholder
        // resumes no transaction ([`crate::shards::admin`]).
        reported.clear();
    }
    store.fault_point(FaultPoint::OpenTxnsCollected, shard.id).await;
    let unfinished = recovery::recover(&leaseholder, &resume::with_intents(&reported)).await?;
    store.fault_point(FaultPoint::TxnsRecovered, shard.id).await;
    let gc_threshold = store.thresholds().gc.max(Timestamp(1));
    db.add_resumed_txns(leaseholder.resume_txns(reported, unfinished)?);
    let grace_pin =
        if store.is_alone() { None } else { leaseholder.snapshots.pin_reported(None, gc_threshold) };
    let thresholds = raise_thresholds(Arc::downgrade(&leaseholder), db.config.clone());
    store.env().runtime.spawn("thresholds", Box::pin(thresholds));
    let closing = run_closer(Arc::downgrade(&leaseholder), db.config.closed_lag_micros);
    store.env().runtime.spawn("closed timestamps", Box::pin(closing));
    if let Some(sizing) = db.config.sizing {
        let sizer = run_split_merge(Arc::downgrade(&leaseholder), sizing, min_split_key(&db.config));
        store.env().runtime.spawn("range splits and merges", Box::pin(sizer));
    }
    if let Some(pin) = grace_pin {
        let weak = Arc::downgrade(&leaseholder);
        let unpin_later = async move {
            if let Some(leaseholder) = next_tick(GC_GRACE_PERIOD, &weak).await {
                leaseholder.snapshots.unpin(pin);
            }
        };
        store.env().runtime.spawn("GC grace period", Box::pin(unpin_later));
    }
    store.env().runtime.spawn("gateways", monitor_gateways(Arc::downgrade(&leaseholder)));
    if !leaseholder.owns_span(b"", b"") {
        // From now on, this node's transactions must route by key.
        db.is_multi_shard.store(true, Ordering::SeqCst);
    }
    if shard.id != FIRST_SHARD {
        db.other_leaseholders.write().insert(shard.id, Arc::clone(&leaseholder));
    }
    shard.set_target(Target::Local(leaseholder));
    Ok(())
}

/// Background task that ends the transactions of unresponsive gateways, to release their locks.
#[boxed]
async fn monitor_gateways(leaseholder: Weak<Leaseholder>) {
    // Start with the short interval: resumed transactions may come from an unresponsive node.
    let mut interval = SUSPECT_CHECK_INTERVAL;
    while let Some(leaseholder) = next_tick(interval, &leaseholder).await {
        if injected!(leaseholder.faults, keep_dead_gateways) {
            return;
        }
        let has_prepared = leaseholder.end_orphaned_prepared();
        leaseholder.fence_blocking_gateways().await;
        interval = if !leaseholder.unresponsive_gateways().is_empty() {
            SUSPECT_CHECK_INTERVAL
        } else if has_prepared || !leaseholder.gateways.with_txns().is_empty() {
            ACTIVE_CHECK_INTERVAL
        } else {
            IDLE_CHECK_INTERVAL
        };
        let now = leaseholder.store.env().clock.monotonic_nanos();
        let ago = |timeout: Duration| now.saturating_sub(timeout.as_nanos() as u64);
        for gateway in leaseholder.gateways.timed_out_with_txns(ago(GATEWAY_TIMEOUT)) {
            tracing::warn!(node = gateway.node, "ended the transactions of an unresponsive gateway");
            leaseholder.end_remote_txns(leaseholder.gateways.expire(gateway));
        }
        for gateway in leaseholder.gateways.timed_out_with_snapshot(ago(SNAPSHOT_TIMEOUT)) {
            leaseholder.remove_gateway(gateway);
        }
    }
}

/// Spawns the background tasks of each shard as it appears, until the store or `db` is gone. Each
/// lease of this store has its own task, so that none delays another.
#[boxed]
pub(crate) async fn track_shards(db: Weak<Db>, mut changes: LeaseChanges) {
    let (mut is_gossiping, mut is_reporting) = (false, false);
    let mut known_shards: Vec<ShardId> = Vec::new();
    loop {
        let Some(strong_db) = db.upgrade() else { return };
        let store = strong_db.store();
        if !is_gossiping && !store.ranges().cover_all_keys() {
            is_gossiping = true;
            store.env().runtime.spawn("range gossip", run_range_gossip(Weak::clone(&db)));
        }
        let cached = store.cached_ranges();
        if cached.shard_ids() != known_shards {
            for shard_id in cached.shard_ids().iter().filter(|id| known_shards.binary_search(id).is_err()) {
                strong_db.shard(*shard_id).client.start_heartbeats();
            }
            known_shards = cached.shard_ids().to_vec();
        }
        if !is_reporting && known_shards.len() > 1 {
            is_reporting = true;
            store.env().runtime.spawn("strong locks", forget_released_locks(Weak::clone(&db)));
            store.env().runtime.spawn("long snapshot reports", report_long_snapshots(Weak::clone(&db)));
        }
        for shard in store.leased_shards().into_iter().map(|shard_id| strong_db.shard(shard_id)) {
            if shard.lease_task.try_claim() {
                let task = track_lease(Weak::clone(&db), shard.id, store.lease_changes());
                store.env().runtime.spawn("lease_lifecycle", Box::pin(task));
            }
        }
        drop(strong_db);
        if !changes.changed().await {
            return;
        }
    }
}

/// Tracks the lease of one shard, until the store no longer holds it.
async fn track_lease(db: Weak<Db>, shard_id: ShardId, mut changes: LeaseChanges) {
    loop {
        let Some(strong_db) = db.upgrade() else { return };
        let shard = strong_db.shard(shard_id);
        if let Err(error) = reconcile_leaseholder(&strong_db, &shard).await {
            tracing::warn!(%error, "failed to start a leaseholder; will retry");
            strong_db.store().env().runtime.sleep(RETRY_INTERVAL).await;
            continue;
        }
        if shard.leaseholder().is_none()
            && shard.lease_task.release_if_ended(|| strong_db.store().lease(shard_id).is_none())
        {
            return;
        }
        drop((shard, strong_db));
        if !changes.changed().await {
            return;
        }
    }
}

/// Stops the shard's leaseholder if its lease has ended, and starts one if the store holds a new
/// lease.
async fn reconcile_leaseholder(db: &Arc<Db>, shard: &Shard) -> Result<(), TxnError> {
    if db.store().is_closed() {
        // The store is shutting down; keep the leaseholder so that requests report that.
        return Ok(());
    }
    let held = db.store().lease(shard.id);
    if let Target::Local(leaseholder) = shard.target() {
        if held == Some(leaseholder.lease) {
            return Ok(());
        }
        shard.retire_leaseholder(&leaseholder);
        db.other_leaseholders.write().remove(&shard.id);
    }
    let Some(lease) = held else { return Ok(()) };
    if !db.store().wait_for_support(shard.id, lease).await {
        return Ok(());
    }
    match start_leaseholder(db, shard, lease).await {
        Err(error) if db.store().lease(shard.id) == Some(lease) => Err(error),
        // If the lease has changed meanwhile, the next iteration handles it.
        _ => Ok(()),
    }
}
