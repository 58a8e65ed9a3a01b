//! Starts and stops the leaseholders of this node, and its background tasks.
//!
//! One task per shard tracks the store's leases. When the store gains a lease and a quorum supports
//! it, the task creates a leaseholder, collects the open transactions
//! ([`crate::leaseholder::lease::handover`], [`crate::leaseholder::lease::resume`]), recovers
//! unfinished ones, and routes the node's requests to it. When the lease is lost, the task routes
//! them to the next leaseholder.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_kv::env::BoxFuture;
use cairn_kv::mvcc::TxnId;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{FaultPoint, Lease, LeaseChanges, ShardId, injected};

use crate::gateway::snapshots::report_long_snapshots;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::closed_timestamp::run_closer;
use crate::leaseholder::gc::raise_thresholds;
use crate::leaseholder::lease::handover::RETENTION;
use crate::leaseholder::lease::lifecycle::{monitor_gateways, next_tick};
use crate::leaseholder::lease::recovery;
use crate::leaseholder::lease::resume::ReportedTxn;
use crate::rpc::HandedTxn;
use crate::shards::Shard;
use crate::shards::range_gossip::run_range_gossip;
use crate::shards::router::Target;
use crate::shards::sizing::{min_split_key, run_split_merge};
use crate::{Db, TxnError};

/// Delay between attempts to start a leaseholder.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// How long a new leaseholder holds back garbage collection, because it may not know all gateways'
/// snapshots yet.
const GC_GRACE_PERIOD: Duration = Duration::from_secs(3);

/// How often a list of strong locks that is not empty is refreshed even if no request waits.
const STRONG_LOCK_REFRESH_INTERVAL: Duration = Duration::from_millis(500);

/// Spawns the background tasks of each shard as it appears, until the store or `db` is gone. Each
/// lease of this store has its own task, so that none delays another.
#[boxed]
pub(super) async fn track_shards(db: Weak<Db>, mut changes: LeaseChanges) {
    let (mut is_gossiping, mut is_reporting) = (false, false);
    let mut known_shards: Vec<ShardId> = Vec::new();
    loop {
        let Some(strong_db) = db.upgrade() else { return };
        let store = strong_db.store();
        if !is_gossiping && (!store.ranges().cover_all_keys() || store.is_disk_exhausted()) {
            is_gossiping = true;
            store.env().runtime.spawn("range gossip", run_range_gossip(Arc::downgrade(&strong_db.router)));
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

/// Starts a leaseholder for a shard. Requests are not routed to it until this returns.
pub(super) async fn start_leaseholder(db: &Arc<Db>, shard: &Shard, lease: Lease) -> Result<(), TxnError> {
    let store = db.store();
    let (router, gateway) = (Arc::downgrade(&db.router), Arc::downgrade(db));
    let leaseholder =
        Arc::new(Leaseholder::new(Arc::clone(store), &db.node_state, router, gateway, shard.id, lease));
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
    leaseholder.reserve(handed_over, &mut unfinished)?;
    db.resumed_txns.fetch_add(leaseholder.resume_txns(reported, unfinished)?, Ordering::Relaxed);
    let grace_pin =
        if store.is_alone() { None } else { leaseholder.snapshots.pin_reported(None, gc_threshold) };
    let thresholds = raise_thresholds(Arc::downgrade(&leaseholder), db.config.clone());
    store.env().runtime.spawn("thresholds", Box::pin(thresholds));
    let closing = run_closer(Arc::downgrade(&leaseholder), db.config.closed_lag_micros);
    store.env().runtime.spawn("closed timestamps", Box::pin(closing));
    if let Some(sizing) = db.config.sizing {
        let sizer = run_split_merge(
            Arc::downgrade(&db.router),
            Arc::downgrade(&leaseholder),
            sizing,
            min_split_key(&db.config),
        );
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
    db.node_state.recent_leaseholders.lock().push(Arc::downgrade(&leaseholder));
    leaseholder.report_start();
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
    let ask = |node, page| -> BoxFuture<'static, _> {
        let client = Arc::clone(&shard.client);
        Box::pin(async move { client.request_open_txns(node, sequence, page).await })
    };
    let nodes = shard.client.peers().into_iter().chain([db.node]).collect();
    let (mut reported, mut handed_over) = leaseholder.collect_open_txns(nodes, ask).await;
    handed_over.extend(db.node_state.handover_of(shard.id, sequence - 1).unwrap_or_default());
    let descriptor = db.store().descriptor(shard.id).unwrap_or_default();
    if let Some(other) = descriptor.predecessor.filter(|other| other.successor == sequence) {
        handed_over.extend(db.node_state.handover_of(other.shard, other.lease).unwrap_or_default());
    }
    if shard.attempted_lease.fetch_max(sequence, Ordering::SeqCst) >= sequence
        || injected!(db.faults(), lose_handovers)
        || cairn_kv::probe::should_fail("handover")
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
    (reported, leaseholder.own_part_of(handed_over))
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
            db.node_state.recent_leaseholders();
        }
    };
    runtime.spawn("handover retention", Box::pin(forget));
}

/// Background task of a node in a multi-shard cluster. Ends when the [`Db`] is dropped.
#[boxed]
async fn forget_released_locks(db: Weak<Db>) {
    while let Some(db) = db.upgrade() {
        db.node_state.strong_locks.holder_nodes(&*db.router).await;
        let pause = db.store().env().runtime.sleep(STRONG_LOCK_REFRESH_INTERVAL);
        drop(db);
        pause.await;
    }
}
