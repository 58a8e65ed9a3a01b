//! The status of all nodes. It comes from the Admin service, which responds even while the cluster
//! has no quorum.

use std::sync::{Arc, Weak};

use axum::Json;
use axum::extract::State;
use cairn_sql_catalog::descriptor::tablespace::region_of;
use serde_json::{Value, json};

use super::Console;
use super::error::ApiResult;
use super::login::{SignedIn, Superuser};
use crate::cluster::message::{NodeStatus, ReplicaStatus};
use crate::cluster::status;
use crate::monitoring::diagnostics;
use crate::proto::DiagnosticsRequest;

pub(super) async fn get_cluster(State(console): State<Arc<Console>>, _: Superuser) -> ApiResult<Json<Value>> {
    let statuses = status::collect_statuses(&console.state).await;
    let nodes: Vec<Value> = statuses.iter().map(|node| describe_node(node, &statuses)).collect();
    let placed = console.state.job_node.get().and_then(Weak::upgrade).map(|sql| sql.placed_shards());
    let problems = placed
        .into_iter()
        .flatten()
        .filter_map(|shard| Some(format!("tablespace {}: {}", shard.tablespace, shard.problem?)));
    Ok(Json(json!({
        "nodes": nodes,
        "placement_problems": problems.collect::<Vec<_>>(),
        "shards": statuses.iter().flat_map(describe_shards).collect::<Vec<_>>(),
        "shard_count": statuses.iter().map(|node| node.shard_count).max(),
    })))
}

/// Returns the ascending ids of the nodes whose sessions `pg_stat_activity` omits.
pub(super) async fn get_unreachable(
    State(console): State<Arc<Console>>,
    _: SignedIn,
) -> ApiResult<Json<Vec<u64>>> {
    let (responses, mut missing) = diagnostics::collect(&console.state, DiagnosticsRequest::default()).await;
    // A node with a stalled disk responds here, but is not asked for its sessions.
    if let Some(storage) = console.state.storage() {
        missing.extend(responses.into_keys().filter(|node| storage.store.is_unresponsive(*node)));
    }
    missing.sort_unstable();
    Ok(Json(missing))
}

fn describe_node(node: &NodeStatus, all: &[NodeStatus]) -> Value {
    json!({
        "id": node.peer.node,
        "sql_address": node.peer.sql_address,
        "locality": node.peer.locality,
        "region": region_of(&node.peer.locality),
        "is_live": node.is_live,
        "is_serving": node.is_serving,
        "membership": status::membership(node, all),
        "is_refusing_writes": node.is_refusing_writes,
        "lock_wait_seconds": node.lock_wait_seconds,
        "sessions": node.sessions,
        "uptime_seconds": node.uptime_seconds,
        "version": node.version,
    })
}

/// Describes the shards whose leases `node` holds.
fn describe_shards(node: &NodeStatus) -> Vec<Value> {
    let describe_replica = |replica: &ReplicaStatus| {
        json!({
            "node": replica.node,
            "role": replica.role,
            "lag": replica.lag,
            "needs_snapshot": replica.needs_snapshot,
        })
    };
    let describe = |replicas: &[ReplicaStatus]| {
        let shard_id = replicas[0].shard_id;
        let load = node.leased_shards.iter().zip(&node.loads).find(|(id, _)| **id == shard_id);
        let weight = node.weights.iter().find(|weight| weight.shard_id == shard_id);
        json!({
            // A JavaScript number cannot hold every id.
            "id": shard_id.to_string(),
            "load": load.map(|(_, load)| *load),
            "bytes": weight.map(|weight| weight.bytes),
            "leaseholder": node.peer.node,
            "replicas": replicas.iter().map(describe_replica).collect::<Vec<_>>(),
        })
    };
    node.replicas.chunk_by(|a, b| a.shard_id == b.shard_id).map(describe).collect()
}
