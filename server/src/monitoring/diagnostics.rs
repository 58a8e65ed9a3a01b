//! Collects history, events and statement statistics from all nodes, for the web console.
//!
//! Each node responds from its memory through the Admin service, so neither a quorum nor a working
//! disk is needed. The caller checks the privileges of the viewer.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_kv::env::NodeId;
use futures_util::future::join_all;
use tokio::time::timeout;
use tonic::Status;

use crate::cluster::NodeState;
use crate::proto::admin_client::AdminClient;
use crate::proto::{
    DiagnosticsRequest, DiagnosticsResponse, Recipient, StatementId, StatementQuery, StatementTotals,
};
use crate::transport::{NodeConnector, dial};

/// A node that does not respond within this time is reported as missing.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

const MAX_STATEMENTS: usize = 100;

/// Returns the cluster's totals of up to [`MAX_STATEMENTS`] statements, most total time first, and
/// the nodes that did not respond. A statement is found only if it is among the top ones of some
/// node.
pub async fn collect_statements(
    state: &Arc<NodeState>,
    query: StatementQuery,
) -> (Vec<StatementTotals>, Vec<NodeId>) {
    let (has_ids, recent) = (!query.ids.is_empty(), query.recent);
    let (candidates, missing) = sum_statements(state, query).await;
    if has_ids || candidates.is_empty() {
        return (candidates, missing);
    }
    // A candidate may have further calls on nodes that did not select it.
    let ids = candidates.into_iter().map(|statement| statement.id).collect();
    sum_statements(state, StatementQuery { ids, recent, ..StatementQuery::default() }).await
}

/// Sends `request` to all nodes, including this one, and fills in each recipient. Returns the
/// responses, and the nodes that did not respond.
pub async fn collect(
    state: &Arc<NodeState>,
    request: DiagnosticsRequest,
) -> (BTreeMap<NodeId, DiagnosticsResponse>, Vec<NodeId>) {
    let own = own_identity(state);
    let mut nodes = state.transport().map(|transport| transport.peers()).unwrap_or_default();
    nodes.push((own.node, state.rpc_address.clone(), true));
    let (mut calls, mut responses, mut missing) = (Vec::new(), BTreeMap::new(), Vec::new());
    for (node, address, is_connected) in nodes {
        if !is_connected {
            missing.push(node);
            continue;
        }
        let recipient = Recipient { cluster: own.cluster.clone(), node };
        let call = send(state, address, DiagnosticsRequest { recipient, ..request.clone() });
        calls.push(async move { (node, timeout(RESPONSE_TIMEOUT, call).await) });
    }
    for (node, outcome) in join_all(calls).await {
        if let Ok(Ok(response)) = outcome {
            responses.insert(node, response);
        } else {
            missing.push(node);
        }
    }
    missing.sort_unstable();
    (responses, missing)
}

/// Responds for this node. Fails if the request is meant for another one.
pub async fn respond(
    state: &Arc<NodeState>,
    request: DiagnosticsRequest,
) -> Result<DiagnosticsResponse, Status> {
    let DiagnosticsRequest { recipient, history, events, statements } = request;
    if recipient != own_identity(state) {
        return Err(Status::failed_precondition("the request is meant for another node"));
    }
    let state = Arc::clone(state);
    // A search can read megabytes of text, and the RPC thread also carries heartbeats.
    let response = tokio::task::spawn_blocking(move || DiagnosticsResponse {
        series: history.map(|query| state.history.lock().series(&query)).unwrap_or_default(),
        events: events.map(|query| state.history.lock().events(&query)).unwrap_or_default(),
        statements: statements.map(|query| local_statements(&state, &query)).unwrap_or_default(),
    });
    response.await.map_err(|error| Status::internal(error.to_string()))
}

async fn send(
    state: &Arc<NodeState>,
    address: String,
    request: DiagnosticsRequest,
) -> Result<DiagnosticsResponse, Status> {
    if address == state.rpc_address {
        return respond(state, request).await;
    }
    let links = NodeConnector(state.keyring.get().cloned());
    let mut client = AdminClient::new(dial(&links, &address).await?);
    Ok(client.diagnostics(request).await?.into_inner())
}

fn own_identity(state: &NodeState) -> Recipient {
    let identity = state.stage().identity();
    identity.map(|own| Recipient { cluster: own.cluster.to_vec().into(), node: own.node }).unwrap_or_default()
}

async fn sum_statements(
    state: &Arc<NodeState>,
    query: StatementQuery,
) -> (Vec<StatementTotals>, Vec<NodeId>) {
    let request = DiagnosticsRequest { statements: Some(query), ..DiagnosticsRequest::default() };
    let (responses, missing) = collect(state, request).await;
    let mut totals: Vec<StatementTotals> = Vec::new();
    for part in responses.into_values().flat_map(|response| response.statements) {
        let Some(total) = totals.iter_mut().find(|total| total.id == part.id) else {
            totals.push(part);
            continue;
        };
        total.calls += part.calls;
        total.cross_shard_calls += part.cross_shard_calls;
        total.shipped_calls += part.shipped_calls;
        total.remote_requests += part.remote_requests;
        total.not_shipped = total.not_shipped.take().or(part.not_shipped);
        total.rows += part.rows;
        total.total_millis += part.total_millis;
        total.max_millis = total.max_millis.max(part.max_millis);
        total.nodes.extend(part.nodes);
    }
    totals.sort_by(|a, b| b.total_millis.total_cmp(&a.total_millis));
    totals.truncate(MAX_STATEMENTS);
    (totals, missing)
}

fn local_statements(state: &NodeState, query: &StatementQuery) -> Vec<StatementTotals> {
    let Some(sql) = state.job_node.get().and_then(Weak::upgrade) else { return Vec::new() };
    let search = query.search.to_lowercase();
    let mut recorded = sql.statement_stats.snapshot();
    if query.recent {
        let history = state.history.lock();
        recorded.retain_mut(|(entry, counters)| {
            history.statements.subtract_earlier_calls(&entry.key, counters);
            counters.calls > 0
        });
    }
    recorded.sort_by(|(_, a), (_, b)| b.total.total_cmp(&a.total));
    let selected = recorded.into_iter().filter_map(|(entry, counters)| {
        let id = StatementId { role: entry.key.role, database: entry.key.database, hash: entry.key.id };
        let is_selected = query.role.is_none_or(|role| role == id.role)
            && (query.ids.is_empty() || query.ids.contains(&id))
            && (!query.cross_shard || counters.cross_shard_calls > 0)
            && entry.text.to_lowercase().contains(&search);
        is_selected.then(|| StatementTotals {
            id,
            text: entry.text.to_string(),
            calls: counters.calls,
            cross_shard_calls: counters.cross_shard_calls,
            shipped_calls: counters.shipped_calls,
            remote_requests: counters.remote_requests,
            not_shipped: counters.not_shipped.map(str::to_owned),
            rows: counters.rows,
            total_millis: counters.total,
            max_millis: counters.max,
            nodes: vec![sql.db().node()],
        })
    });
    selected.take(MAX_STATEMENTS).collect()
}
