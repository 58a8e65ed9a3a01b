//! The lease lifecycle: starting and stopping a [`Leaseholder`] as the store gains and loses a
//! shard's lease.
//!
//! A leaseholder's in-memory state is valid only under its lease. One task per shard tracks the
//! store's leases. When the store gains a lease and a quorum supports it, the task creates a
//! leaseholder, collects the open transactions ([`super::handover`], [`super::resume`]), recovers
//! unfinished ones, and routes the node's requests to it. When the lease is lost, all that state is
//! void, and the gateway routes to the next leaseholder. Waiting requests fail or are redirected,
//! and their gateways repeat them.
//!
//! - Nothing is *read* under an expired lease. A result is returned only if, after the engine was
//!   read, the store still serves the read's timestamp ([`Leaseholder::confirm_read`]). The read
//!   then happened while no other node held the lease, and later commits elsewhere are above its
//!   timestamp.
//! - Nothing is *written* under an expired lease, because its commands do not apply (invariant
//!   `apply-at-most-once`).
//! - The next leaseholder's clock is above every commit under this lease, because a replica's clock
//!   passes what it applies. Its snapshots therefore include them all.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::mvcc::TxnId;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{FaultPoint, Lease, LeaseChanges, ProposeError, ShardId, SplitReason, injected};

use super::gate::Move;
use super::handover::RETENTION;
use super::recovery;
use super::resume::ReportedTxn;
use crate::db::Target;
use crate::error::{leaseholder_changed, store_unavailable};
use crate::gateway::snapshots::report_long_snapshots;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::closed_timestamp::run_closer;
use crate::leaseholder::gc::raise_thresholds;
use crate::leaseholder::strong_locks::forget_released_locks;
use crate::rpc::HandedTxn;
use crate::shards::Shard;
use crate::shards::range_gossip::run_range_gossip;
use crate::shards::sizing::{min_split_key, run_split_merge};
use crate::{CancelToken, Db, TxnError, UnavailableCause, unless_canceled};

/// How long a request waits for a lease that is not lost to regain liveness support.
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay between attempts to start a leaseholder.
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
    /// leaseholder.
    pub(crate) async fn move_keys_out(
        &self,
        change: impl Future<Output = Result<(), ProposeError>>,
    ) -> Result<(), TxnError> {
        let _one_at_a_time = self.range_move_lock.lock().await;
        let _gates = self.prepare_move(Move::Keys).await?;
        self.store.fault_point(FaultPoint::SplitAllowed, self.shard_id).await;
        change.await.map_err(store_unavailable)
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
    // An earlier lease of this store may have ended before its read leases.
    let promised = store.promised_until(shard.id);
    if !promised.is_zero() {
        leaseholder.wait_for_expiry(promised).await;
        leaseholder.record_span(b"", b"", promised);
    }
    // Collect them before recovery, which must leave their intents in place.
    let (reported, handed_over) =
        if store.is_alone() { Default::default() } else { collect_txns(db, shard, &leaseholder).await };
    store.fault_point(FaultPoint::OpenTxnsCollected, shard.id).await;
    let identities = reported.iter().map(|(_, open)| &open.intent_identity);
    let identities = identities.chain(handed_over.iter().map(|entry| &entry.intent_identity)).flatten();
    let to_keep = identities.filter_map(|identity| TxnId::try_from(&identity.txn_id[..]).ok()).collect();
    let mut unfinished = recovery::recover(&leaseholder, &to_keep).await?;
    store.fault_point(FaultPoint::TxnsRecovered, shard.id).await;
    let gc_threshold = store.thresholds().gc.max(Timestamp(1));
    leaseholder.reserve(db, handed_over, &mut unfinished)?;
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
    db.recent_leaseholders.lock().push(Arc::downgrade(&leaseholder));
    shard.set_target(Target::Local(leaseholder));
    Ok(())
}

/// Returns the transactions that a new leaseholder resumes from their gateways' reports, and those
/// that it takes over from its predecessors.
async fn collect_txns(
    db: &Db,
    shard: &Shard,
    leaseholder: &Leaseholder,
) -> (Vec<ReportedTxn>, Vec<HandedTxn>) {
    let sequence = leaseholder.lease.sequence;
    let (mut reported, mut handed_over) = db.collect_open_txns(shard, leaseholder).await;
    handed_over.extend(db.handover_of(shard.id, sequence - 1).unwrap_or_default());
    let descriptor = db.store().descriptor(shard.id).unwrap_or_default();
    if let Some(other) = descriptor.predecessor.filter(|other| other.successor == sequence) {
        handed_over.extend(db.handover_of(other.shard, other.lease).unwrap_or_default());
    }
    if shard.attempted_lease.fetch_max(sequence, Ordering::SeqCst) >= sequence
        || injected!(db.faults(), lose_handovers)
    {
        // The earlier attempt may have missed the handover, and aborted its intents.
        handed_over.clear();
    }
    // After a merge, a commit that was rejected because its keys had moved must stay rejected
    // ([`crate::shards::admin`]).
    reported
        .retain(|(_, open)| descriptor.first_lease_after_merge != sequence && leaseholder.can_resume(open));
    let resumed: BTreeSet<_> = reported
        .iter()
        .map(|(gateway, open)| (open.txn.key(gateway.node), shard.id, open.txn.number))
        .collect();
    handed_over.retain(|entry| !resumed.contains(&(entry.txn, entry.origin.shard, entry.origin.number)));
    (reported, leaseholder.own_part_of(db, handed_over))
}

/// Keeps a leaseholder whose lease has ended for its successors, and protects the snapshots that
/// are pinned at it.
fn retain_for_handover(db: &Arc<Db>, leaseholder: Arc<Leaseholder>) {
    let (runtime, weak_db) = (&db.store().env().runtime, Arc::downgrade(db));
    db.retired_leaseholders.lock().push(leaseholder);
    if db.snapshot_reporter.try_claim() {
        runtime.spawn("long snapshot reports", report_long_snapshots(Weak::clone(&weak_db)));
    }
    let retention = runtime.sleep(RETENTION);
    let forget = async move {
        retention.await;
        if let Some(db) = weak_db.upgrade() {
            drop(db.retired_leaseholders.lock().remove(0));
            db.recent_leaseholders();
        }
    };
    runtime.spawn("handover retention", Box::pin(forget));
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
            if strong_db.snapshot_reporter.try_claim() {
                store.env().runtime.spawn("long snapshot reports", report_long_snapshots(Weak::clone(&db)));
            }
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
        retain_for_handover(db, leaseholder);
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
