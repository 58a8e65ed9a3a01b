//! Decides whether a node is ready for clients, and samples the state of the cluster for metrics.
//!
//! Background tasks do the probing. A request for `/ready` or `/metrics` only reads their results,
//! so it responds at once and an unauthenticated client causes no traffic between nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cairn_kv::env::NodeId;
use cairn_sql::session::SqlNode;
use cairn_txn::CancelToken;
use parking_lot::Mutex;

use super::disk::DiskSpace;
use crate::cluster::{NodeStage, NodeState, status};
use crate::connection::registry::ShutdownPhase;

/// A shard that does not confirm its lease within this time is unavailable. A failover is much
/// shorter. Together with [`PROBE_INTERVAL`] and the expiry of the lease, this stays below 5 s.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// After this time without an answer from the catalog's shard, the probe also asks as a login
/// would. A region that is cut off can still accept logins, and must keep its clients.
const NEARBY_PROBE_DELAY: Duration = Duration::from_secs(1);

/// Pause between two probes of the catalog's shard.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// Pause between two samples of all shards.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// Pause between two checks for catalog changes, which include those of ALTER SYSTEM.
const CATALOG_INTERVAL: Duration = Duration::from_secs(1);

/// Pause between two reports to the store's watchdog.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A node is reported after this many consecutive checks, [`PROBE_INTERVAL`] apart, have found it
/// unresponsive. Other nodes cannot tell a shutdown from a crash, so this allows for a restart.
const UNRESPONSIVE_CHECKS: u64 = 20;

/// The latest results of the node's background probes.
#[derive(Default)]
pub struct Health {
    is_catalog_unavailable: AtomicBool,
    pub(super) unavailable_shards: AtomicU64,
    /// Log entries that each node lacks, over the shards that this node leads.
    pub(super) replica_lag: Mutex<BTreeMap<NodeId, u64>>,
    pub(super) disk: Mutex<DiskSpace>,
}

impl Health {
    /// Returns whether the latest probe found no leaseholder that can confirm the catalog.
    pub fn is_catalog_unavailable(&self) -> bool {
        self.is_catalog_unavailable.load(Ordering::Relaxed)
    }
}

/// Returns why the node cannot serve clients, or `None` if it is ready.
///
/// An unavailable shard counts only if it prevents logins. Otherwise it is unavailable through all
/// nodes alike, and the remaining data must stay reachable.
pub fn unready_reason(state: &NodeState) -> Option<&'static str> {
    Some(match state.stage() {
        _ if has_failed(state) => "failed",
        NodeStage::Decommissioned(_) => "decommissioned",
        _ if state.sessions.phase() != ShutdownPhase::Serving => "draining",
        _ if state.storage().is_some_and(|opened| opened.store.is_disk_stalled()) => "disk stalled",
        _ if state.storage().is_some_and(|opened| opened.store.has_stalled_threads()) => "threads stalled",
        NodeStage::Waiting if state.file.identity().is_none() => "waiting for a cluster",
        NodeStage::Serving(_) if state.health.is_catalog_unavailable() => "no quorum for the catalog",
        NodeStage::Serving(_) => return None,
        _ => "starting",
    })
}

/// Returns whether the store has failed, after which only a restart helps.
pub fn has_failed(state: &NodeState) -> bool {
    state.storage().is_some_and(|opened| opened.store.failure().is_some())
}

/// Keeps `state.health` and the node's cluster settings current. Never returns.
pub async fn run(state: Arc<NodeState>, sql: Arc<SqlNode>) {
    tokio::join!(
        probe_catalog(&state, &sql),
        sample_shards(&state, &sql),
        watch_peers(&state, &sql),
        follow_catalog(&state, &sql),
        report_progress(&state, &sql)
    );
}

/// Shows the store's watchdog that the worker threads still run tasks.
async fn report_progress(state: &NodeState, sql: &SqlNode) {
    loop {
        sql.db().store().record_worker_progress();
        state.env.sleep(PROGRESS_INTERVAL).await;
    }
}

async fn probe_catalog(state: &NodeState, sql: &SqlNode) {
    loop {
        let is_unavailable = tokio::select! {
            biased;
            is_available = sql.db().is_first_shard_available(PROBE_TIMEOUT) => !is_available,
            () = wait_for_nearby_catalog(state, sql) => false,
        };
        match (state.health.is_catalog_unavailable.swap(is_unavailable, Ordering::Relaxed), is_unavailable) {
            (false, true) => tracing::warn!("became unready: no quorum for the catalog"),
            (true, false) => tracing::info!("regained a quorum for the catalog"),
            _ => {}
        }
        state.env.sleep(PROBE_INTERVAL).await;
    }
}

/// Returns once the catalog has been confirmed as for a login. It asks again after each interval,
/// because the nearby shard that it has chosen may have lost its quorum too.
async fn wait_for_nearby_catalog(state: &NodeState, sql: &SqlNode) {
    let cancel = CancelToken::default();
    state.env.sleep(NEARBY_PROBE_DELAY).await;
    loop {
        tokio::select! {
            biased;
            Ok(()) = sql.refresh_catalog_nearby(&cancel) => return,
            () = state.env.sleep(PROBE_INTERVAL) => {}
        }
    }
}

async fn sample_shards(state: &NodeState, sql: &SqlNode) {
    loop {
        let unavailable = sql.db().count_unavailable_shards(PROBE_TIMEOUT).await;
        sql.db().pause_gc(unavailable > 0);
        state.health.unavailable_shards.store(unavailable as u64, Ordering::Relaxed);
        let mut lag: BTreeMap<NodeId, u64> = BTreeMap::new();
        for replica in status::local_status(state).await.replicas {
            *lag.entry(replica.node).or_default() += replica.lag;
        }
        *state.health.replica_lag.lock() = lag;
        state.env.sleep(SAMPLE_INTERVAL).await;
    }
}

/// Logs one warning for each lasting outage of another node, and an entry when it ends.
async fn watch_peers(state: &NodeState, sql: &SqlNode) {
    let mut failed_checks: BTreeMap<NodeId, u64> = BTreeMap::new();
    loop {
        state.env.sleep(PROBE_INTERVAL).await;
        for peer in state.peers() {
            let node = peer.node;
            if peer.is_leaving || node == sql.db().node() {
                continue;
            }
            if sql.db().store().is_unresponsive(node) {
                let checks = failed_checks.entry(node).or_default();
                *checks += 1;
                if *checks == UNRESPONSIVE_CHECKS {
                    tracing::warn!(node, address = %peer.rpc_address, "a node stopped responding");
                }
            } else if failed_checks.remove(&node).is_some_and(|checks| checks >= UNRESPONSIVE_CHECKS) {
                tracing::info!(node, "a node responded again");
            }
        }
    }
}

/// A statement notices a new catalog only while it runs, which is too late for settings such as
/// `log_statement`.
async fn follow_catalog(state: &NodeState, sql: &SqlNode) {
    loop {
        state.env.sleep(CATALOG_INTERVAL).await;
        if !sql.db().store().is_alone()
            && let Err(error) = sql.refresh_catalog(&CancelToken::default()).await
        {
            tracing::debug!(%error, "could not refresh the catalog; will retry");
        }
    }
}
