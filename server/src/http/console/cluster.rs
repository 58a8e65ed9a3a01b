//! The status and SQL metrics of all nodes. They come from the Admin service, which responds even
//! while the cluster has no quorum.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::Console;
use super::error::ApiResult;
use super::login::SignedIn;
use crate::cluster::message::{NodeStatus, ReplicaStatus};
use crate::cluster::{NodeState, admin, status};

/// Fails unless the role may read `cairn_internal`, which is where SQL shows nodes and replicas.
const PRIVILEGE_CHECK: &str = "SELECT count(*) FROM cairn_internal.tables";

const METRICS_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) async fn get_cluster(
    State(console): State<Arc<Console>>,
    SignedIn(session): SignedIn,
) -> ApiResult<Json<Value>> {
    session.query(PRIVILEGE_CHECK).await?;
    let statuses = status::collect_statuses(&console.state).await;
    let nodes = join_all(statuses.iter().map(|node| describe_node(&console.state, node, &statuses))).await;
    Ok(Json(json!({
        "nodes": nodes,
        "shards": statuses.iter().flat_map(describe_shards).collect::<Vec<_>>(),
        "shard_count": statuses.iter().map(|node| node.shard_count).max(),
    })))
}

async fn describe_node(state: &NodeState, node: &NodeStatus, all: &[NodeStatus]) -> Value {
    let request = timeout(METRICS_TIMEOUT, admin::sql_metrics(&state.links, &node.peer.rpc_address));
    let metrics = if node.is_live { request.await.ok().and_then(Result::ok) } else { None };
    json!({
        "id": node.peer.node,
        "sql_address": node.peer.sql_address,
        "locality": node.peer.locality,
        "is_live": node.is_live,
        "is_serving": node.is_serving,
        "membership": status::membership(node, all),
        "is_refusing_writes": node.is_refusing_writes,
        "sessions": node.sessions,
        "uptime_seconds": node.uptime_seconds,
        "version": node.version,
        "metrics": metrics,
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
        json!({
            // A JavaScript number cannot hold every id.
            "id": replicas[0].shard_id.to_string(),
            "leaseholder": node.peer.node,
            "replicas": replicas.iter().map(describe_replica).collect::<Vec<_>>(),
        })
    };
    node.replicas.chunk_by(|a, b| a.shard_id == b.shard_id).map(describe).collect()
}
