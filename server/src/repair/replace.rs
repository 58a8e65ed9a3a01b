//! Takes a damaged store out of service, if the other nodes can do without it.
//!
//! The node transfers its leases to intact voters. It gives up its store only if each of its shards
//! has a majority of live, intact voters elsewhere (invariant `repair-needs-majority`). A node
//! reports its own damage before it reads the status of the others, so two damaged nodes cannot
//! both count on each other. Until then it keeps voting, and serves what no other node can.

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::boxed;
use cairn_kv::env::{self, NodeId};
use cairn_txn::Db;

use super::quarantine::FORMER_NODE_FILE;
use crate::cluster::allocator::reconciler::leased_shards;
use crate::cluster::message::NodeStatus;
use crate::cluster::node_file::NodeFile;
use crate::cluster::{NodeState, registry, status};
use crate::connection::registry::ShutdownPhase;
use crate::error::{Error, Result};
use crate::node::env::NodeEnv;
use crate::node::layers::retry_until_available;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Grace period for open transactions before the restart.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a node whose damaged store has stopped waits for a majority before it exits. After a
/// restart the store runs without compactions, and so may be able to vote again.
const FAILED_STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// Waits for damage, and then works towards the restart that replaces the store.
#[boxed]
pub async fn run(state: Arc<NodeState>, join: Vec<String>) {
    state.repair.damage_found.notified().await;
    let volume = Arc::clone(&state.env.volume);
    let suspend = move || volume.suspend_compactions();
    if let Err(error) = env::blocking(&*state.env.runtime, "suspend compactions", suspend).await {
        tracing::warn!(%error, "could not suspend compactions");
    }
    let mut last_obstacle = String::new();
    while let Err(obstacle) = try_begin_quarantine(&state, &join).await {
        if obstacle != last_obstacle {
            tracing::warn!(reason = obstacle, "could not replace the damaged store yet");
            last_obstacle = obstacle;
        }
        state.env.sleep(RETRY_INTERVAL).await;
    }
    if state.sessions.phase() == ShutdownPhase::Serving {
        state.sessions.advance_phase(ShutdownPhase::Draining);
    }
    let drained = async {
        while state.sessions.count() > 0 {
            state.env.sleep(RETRY_INTERVAL).await;
        }
    };
    // The restart ends the remaining sessions.
    let _ = state.env.timeout(DRAIN_TIMEOUT, drained).await;
    state.repair.must_restart.send_replace(true);
}

/// Completes when the process must restart to replace its store.
pub async fn wait_for_restart(state: &NodeState) -> Error {
    // The sender lives as long as `state`.
    let _ = state.repair.must_restart.subscribe().wait_for(|must_restart| *must_restart).await;
    Error::restart(format!(
        "the store in {} is damaged, and a restart replaces it",
        state.env.volume.path().display()
    ))
}

/// Handles an `error` that has stopped the store or kept it from opening. Returns a request to
/// restart if the cause is damage that the cluster can repair, and otherwise `error`.
pub async fn handle_failure(state: &NodeState, error: Error) -> Error {
    if state.file.peers().is_empty() {
        return error;
    }
    if error.is_damage() {
        state.repair.damage.set(&error.to_string());
    }
    if !state.repair.damage.is_set() {
        return error;
    }
    state.env.timeout(FAILED_STORE_TIMEOUT, wait_for_restart(state)).await.unwrap_or(error)
}

/// Returns the RPC addresses of the quarantined store's peers, if there is such a store. A node
/// without an identity must join them, even if it was started without `--join`.
pub fn former_peers(env: &NodeEnv) -> Result<Vec<String>> {
    Ok(former_node_file(env)?.peers().into_iter().map(|peer| peer.rpc_address).collect())
}

/// Decommissions the node id of the quarantined store, if there is one, so that the leaseholders
/// replace its replicas without waiting for the dead node timeout.
pub async fn decommission_former_id(state: &NodeState, db: &Arc<Db>) -> Result<()> {
    let own = db.store().identity();
    let former = former_node_file(&state.env)?.identity();
    let Some(former) = former.filter(|former| former.cluster == own.cluster && former.node != own.store)
    else {
        return Ok(());
    };
    let nodes = [former.node];
    let outcome =
        retry_until_available(db, || registry::set_decommissioning(db, &nodes, true, allow_any)).await;
    let outcome = outcome.unwrap_or_else(|error| Err(error.message().to_owned()));
    outcome.map_err(|reason| Error::new(format!("cannot decommission node {}: {reason}", former.node)))
}

/// The new id takes the place of the old one, so enough nodes remain.
fn allow_any(_: &[crate::cluster::message::Peer]) -> Result<(), String> {
    Ok(())
}

fn former_node_file(env: &NodeEnv) -> Result<NodeFile> {
    NodeFile::load(Arc::clone(&env.volume), FORMER_NODE_FILE, &*env.rng)
}

async fn try_begin_quarantine(state: &NodeState, join: &[String]) -> Result<(), String> {
    let own = state.file.identity().ok_or("the node belongs to no cluster")?;
    let mut nodes = fetch_statuses(state, join).await;
    nodes.retain(|node| node.cluster[..] == own.cluster);
    let others = nodes.iter().filter(|node| node.peer.node != own.node);
    // A drained node may be stopped at any time, and a full one may lack recent commits.
    let intact: Vec<NodeId> = others
        .clone()
        .filter(|node| !node.is_damaged && !node.is_draining && node.disk_problem.is_none())
        .map(|node| node.peer.node)
        .collect();
    let leases = match state.storage() {
        Some(storage) => transfer_leases(&storage.db, &intact).await,
        None => 0,
    };
    check_majorities(own.node, &nodes, &intact)?;
    if leases > 0 {
        return Err("the node still holds leases".into());
    }

    let volume = &state.env.volume;
    if volume.has_quarantine() {
        // This also keeps a failing disk from causing one copy after another.
        return Err("the quarantine directory of an earlier store has not been removed".into());
    }
    let space = volume.space().map_err(|error| error.to_string())?;
    if space.available.saturating_sub(space.reserve)
        < volume.size_bytes().map_err(|error| error.to_string())?
    {
        return Err("the disk has no room for a second copy of the store".into());
    }
    state.file.set_peers(others.map(|node| node.peer.clone()).collect());
    volume.begin_quarantine().map_err(|error| error.to_string())
}

/// Returns the status of all nodes. If the store is not open, another node must collect it.
async fn fetch_statuses(state: &NodeState, join: &[String]) -> Vec<NodeStatus> {
    if state.storage().is_some() {
        return status::collect_statuses(state).await;
    }
    let mut addresses: Vec<String> = state.file.peers().into_iter().map(|peer| peer.rpc_address).collect();
    addresses.extend_from_slice(join);
    for address in &addresses {
        if let Some(Ok(nodes)) =
            state.env.timeout(STATUS_TIMEOUT, state.env.admin.cluster_status(address)).await
            && status::all_shards_reported(&nodes)
        {
            return nodes;
        }
    }
    Vec::new()
}

/// Starts to transfer each lease to one of `intact`. Returns the number of leases that were held.
async fn transfer_leases(db: &Db, intact: &[NodeId]) -> usize {
    let shards = leased_shards(db.store());
    for &shard in &shards {
        for &node in intact {
            // This fails unless the node has a voter that is up to date.
            if db.transfer_lease(shard, node).await.is_ok() {
                break;
            }
        }
    }
    shards.len()
}

/// Fails unless `intact` has a quorum of every shard with a replica on `own`.
fn check_majorities(own: NodeId, nodes: &[NodeStatus], intact: &[NodeId]) -> Result<(), String> {
    if !status::all_shards_reported(nodes) {
        return Err("some shard has no leaseholder".into());
    }
    let shards = nodes.iter().flat_map(|node| node.replicas.chunk_by(|a, b| a.shard_id == b.shard_id));
    for replicas in shards.filter(|replicas| replicas.iter().any(|replica| replica.node == own)) {
        // A joint configuration has two quorums.
        for changing in [status::INCOMING, status::OUTGOING] {
            let voters =
                replicas.iter().filter(|replica| replica.role == status::VOTER || replica.role == changing);
            let usable = voters.clone().filter(|voter| intact.contains(&voter.node) && !voter.needs_snapshot);
            if 2 * usable.count() <= voters.count() {
                return Err(format!("shard {} has no majority of intact replicas", replicas[0].shard_id));
            }
        }
    }
    Ok(())
}
