//! Collects the status of one node or of the whole cluster, derives facts from it for draining and
//! decommissioning, and formats the table of `cairn node status`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_kv::env::Runtime;
use cairn_raft::command::ReplicaRole;
use cairn_raft::{ReplicaProgress, ShardId};
use futures_util::future::join_all;

use super::allocator::reconciler::leased_shards;
use super::message::{NodeStatus, Peer, ReplicaStatus};
use super::{NodeStage, NodeState, registry};
use crate::connection::registry::ShutdownPhase;
use crate::monitoring::disk::disk_problem;
use crate::monitoring::health::unready_reason;

/// A node that does not respond within this time is reported as not live.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// Display name of the voter role.
pub const VOTER: &str = "voter";

/// Display name of the learner role.
pub const LEARNER: &str = "learner";

/// A replica that votes only in the new configuration of a joint change.
pub const INCOMING: &str = "voter (incoming)";

/// A replica that votes only in the old configuration of a joint change.
pub const OUTGOING: &str = "voter (outgoing)";

/// Returns the status of this node.
pub async fn local_status(node_state: &NodeState) -> NodeStatus {
    let stage = node_state.stage();
    let identity = stage.identity();
    let store = node_state.storage().map(|storage| &storage.store);
    // A stalled store serves no lease, and would not respond to a request for its progress.
    let mut leased =
        store.filter(|store| !store.is_disk_stalled()).map(|store| leased_shards(store)).unwrap_or_default();
    let mut replicas = Vec::new();
    if let Some(store) = store {
        for shard_id in leased.clone() {
            let (runtime, request) = (&*store.env().runtime, store.progress(shard_id));
            let progress = unless_stalled(runtime, request, || store.is_disk_stalled()).await;
            let Some(progress) = progress else {
                leased.clear();
                replicas.clear();
                break;
            };
            replicas.append(&mut replicas_of(shard_id, &progress.unwrap_or_default()));
        }
    }
    // Keys without a known descriptor belong to some shard, whose nodes may all be down, so count
    // one more. Not on a node without leases, which may have just joined.
    let shard_count = store.map_or(0, |store| {
        let known = store.cached_ranges();
        let has_unknown_shard = !leased.is_empty() && known.iter().any(|range| range.generation == 0);
        known.shard_ids().len() as u64 + u64::from(has_unknown_shard)
    });
    let of_leased = |values: &BTreeMap<_, u64>| -> Vec<u64> {
        leased.iter().map(|shard_id| values.get(shard_id).copied().unwrap_or(0)).collect()
    };
    let loads = of_leased(&node_state.loads.lock());
    let lease_targets = of_leased(&node_state.lease_targets.lock());
    let mut weights = node_state.weights.lock().clone();
    weights.retain(|weight| leased.contains(&weight.shard_id));
    NodeStatus {
        peer: node_state.peer(),
        is_live: true,
        token: node_state.file.token().to_vec().into(),
        cluster: identity.map(|identity| identity.cluster.to_vec().into()).unwrap_or_default(),
        // Until the store is open, only the `NODE` file shows that the node belongs to a cluster.
        is_bootstrapping: stage == NodeStage::Bootstrapping
            || (identity.is_none() && node_state.file.identity().is_some()),
        is_serving: matches!(stage, NodeStage::Serving(_)),
        has_lease: !leased.is_empty(),
        is_damaged: node_state.repair.damage.is_set(),
        disk_problem: store.and_then(|store| disk_problem(store)).map(str::to_owned),
        is_refusing_writes: node_state.storage().is_some_and(|storage| storage.db.is_refusing_writes()),
        lock_wait_seconds: node_state.storage().map_or(0, |storage| storage.db.longest_lock_wait().as_secs()),
        replicas,
        uptime_seconds: node_state.uptime().as_secs(),
        version: crate::VERSION.to_owned(),
        is_draining: node_state.sessions.phase() != ShutdownPhase::Serving,
        sessions: node_state.sessions.count() as u64,
        leased_shards: leased,
        loads,
        lease_targets,
        shard_count,
        weights,
        unready_reason: unready_reason(node_state).map(str::to_owned),
    }
}

/// Waits for a request to the Raft loop, or returns `None` once `is_stalled` holds. The loop blocks
/// several seconds before its disk counts as stalled, so a check in advance is not enough.
async fn unless_stalled<T>(
    runtime: &dyn Runtime,
    request: impl Future<Output = T>,
    is_stalled: impl Fn() -> bool,
) -> Option<T> {
    let mut request = std::pin::pin!(request);
    while !is_stalled() {
        tokio::select! {
            biased;
            response = &mut request => return Some(response),
            () = runtime.sleep(STATUS_TIMEOUT) => {}
        }
    }
    None
}

/// Returns the status of all nodes, by querying the others.
pub async fn collect_statuses(node_state: &NodeState) -> Vec<NodeStatus> {
    let mut this = local_status(node_state).await;
    let mut peers: BTreeMap<u64, Peer> =
        node_state.peers().into_iter().map(|peer| (peer.node, peer)).collect();
    let round_trip = |node: &u64| node_state.storage().map(|storage| storage.store.round_trip(*node));
    let limit = STATUS_TIMEOUT + 5 * peers.keys().filter_map(round_trip).max().unwrap_or_default();
    // Prefer the registry, which is more recent, if its range is available.
    if let Some(storage) = node_state.storage()
        && let Some(Ok(members)) = node_state.env.timeout(limit, registry::members(&storage.db)).await
    {
        peers.extend(members.into_iter().map(|member| (member.peer.node, member.peer)));
    }
    // The transport has the most recent addresses.
    for (node, address, _) in node_state.transport().map(|transport| transport.peers()).unwrap_or_default() {
        peers.entry(node).or_insert_with(|| Peer { node, ..Peer::default() }).rpc_address = address;
    }
    if let Some(known) = peers.remove(&this.peer.node) {
        this.peer.is_leaving = known.is_leaving;
    }
    // Not an async closure: rustc 1.95 fails on one here during incremental compilation.
    let others = peers.into_values().map(|peer| async move {
        let response =
            node_state.env.timeout(limit, node_state.env.admin.node_status(&peer.rpc_address)).await;
        match response {
            Some(Ok(mut status)) if status.peer.node == peer.node => {
                status.peer.is_leaving = peer.is_leaving;
                status
            }
            _ => NodeStatus { peer, ..NodeStatus::default() },
        }
    });
    let mut nodes = join_all(others).await;
    nodes.push(this);
    nodes.sort_by_key(|node| node.peer.node);
    nodes
}

/// Returns the largest number of voters that any shard will have once pending changes complete.
/// Returns `None` if no leaseholder responded.
pub fn max_voter_count(nodes: &[NodeStatus]) -> Option<usize> {
    let by_shard = nodes.iter().flat_map(|node| node.replicas.chunk_by(|a, b| a.shard_id == b.shard_id));
    let will_vote = |replica: &&ReplicaStatus| [VOTER, INCOMING].contains(&&*replica.role);
    by_shard.map(|replicas| replicas.iter().filter(will_vote).count()).max()
}

/// If stopping `node` would leave a shard without a quorum, returns one of that shard's unavailable
/// voters. A drained or damaged node counts as unavailable, because it may stop at any time. So
/// does a node with an unhealthy disk.
pub fn find_drain_blocker(node: u64, nodes: &[NodeStatus]) -> Option<u64> {
    let is_available = |voter: u64| {
        nodes
            .iter()
            .filter(|entry| entry.disk_problem.is_none())
            .any(|entry| entry.peer.node == voter && entry.is_live && !entry.is_draining && !entry.is_damaged)
    };
    for replicas in nodes.iter().flat_map(|entry| entry.replicas.chunk_by(|a, b| a.shard_id == b.shard_id)) {
        // A joint configuration has two quorums.
        for changing in [INCOMING, OUTGOING] {
            let voting = replicas.iter().filter(|replica| replica.role == VOTER || replica.role == changing);
            let voters: Vec<u64> = voting.map(|replica| replica.node).collect();
            let unavailable: Vec<u64> =
                voters.iter().copied().filter(|voter| *voter != node && !is_available(*voter)).collect();
            if voters.contains(&node)
                && !unavailable.is_empty()
                && 2 * (unavailable.len() + 1) >= voters.len()
            {
                return Some(unavailable[0]);
            }
        }
    }
    None
}

/// Returns true if the leaseholder of every shard has reported its replicas.
pub fn all_shards_reported(nodes: &[NodeStatus]) -> bool {
    let reported = count_reported_shards(nodes);
    reported > 0 && nodes.iter().all(|node| node.shard_count <= reported as u64)
}

fn count_reported_shards(nodes: &[NodeStatus]) -> usize {
    let replicas = nodes.iter().flat_map(|node| &node.replicas);
    replicas.map(|replica| replica.shard_id).collect::<BTreeSet<_>>().len()
}

/// Returns a node's replicas, one per shard, as reported by their leaseholders.
pub fn replicas_on(node: u64, nodes: &[NodeStatus]) -> Vec<&ReplicaStatus> {
    nodes.iter().flat_map(|status| &status.replicas).filter(|replica| replica.node == node).collect()
}

/// Returns the value of the `membership` column.
pub fn membership<'a>(node: &'a NodeStatus, nodes: &[NodeStatus]) -> &'a str {
    let has_left = all_shards_reported(nodes) && replicas_on(node.peer.node, nodes).is_empty();
    match (node.peer.is_leaving, node.is_draining) {
        (true, _) if has_left => "decommissioned",
        (true, _) => "decommissioning",
        (false, _) if node.is_damaged => "damaged",
        (false, true) => "draining",
        (false, false) if node.peer.node == 0 => "-",
        (false, false) => node.disk_problem.as_deref().unwrap_or("active"),
    }
}

fn replicas_of(shard_id: ShardId, progress: &[ReplicaProgress]) -> Vec<ReplicaStatus> {
    let last = progress.iter().map(|replica| replica.matched).max().unwrap_or(0);
    let status = |replica: &ReplicaProgress| ReplicaStatus {
        node: replica.store,
        role: match replica.role {
            ReplicaRole::Voter => VOTER,
            ReplicaRole::Learner => LEARNER,
            ReplicaRole::VoterIncoming => INCOMING,
            ReplicaRole::VoterOutgoing | ReplicaRole::LearnerNext => OUTGOING,
        }
        .to_owned(),
        matched: replica.matched,
        lag: last - replica.matched,
        needs_snapshot: replica.needs_snapshot,
        shard_id,
    };
    progress.iter().map(status).collect()
}

/// Returns the role and the total lag of a node's replicas. `shards` is the number of shards in the
/// cluster.
fn summarize_replicas(replicas: &[&ReplicaStatus], shards: usize) -> [String; 2] {
    let Some(highest_role) = replicas.iter().max_by_key(|replica| replica.role != LEARNER) else {
        return ["-".to_owned(), "-".to_owned()];
    };
    let role = match replicas.iter().filter(|replica| replica.role == highest_role.role).count() {
        count if count < shards => format!("{} in {count} of {shards}", highest_role.role),
        _ => highest_role.role.clone(),
    };
    if replicas.iter().any(|replica| replica.needs_snapshot) {
        return [role, "snapshot".to_owned()];
    }
    [role, replicas.iter().map(|replica| replica.lag).sum::<u64>().to_string()]
}

/// Formats the output of `cairn node status`.
pub fn format_table(nodes: &[NodeStatus]) -> String {
    let yes_no = |value: bool| if value { "yes" } else { "no" }.to_owned();
    // With several shards, the lease column shows a count instead of yes or no.
    let is_multi_shard = nodes.iter().any(|node| node.shard_count > 1);
    let headers = [
        "node",
        "address",
        "sql address",
        "live",
        "membership",
        "lease",
        "replica",
        "lag",
        "uptime",
        "version",
        "locality",
    ];
    // Show the locality column only if some node has a locality.
    let columns = headers.len() - usize::from(nodes.iter().all(|node| node.peer.locality.is_empty()));
    let mut rows = vec![headers.map(str::to_owned)];
    for node in nodes {
        let [role, lag] =
            summarize_replicas(&replicas_on(node.peer.node, nodes), count_reported_shards(nodes));
        let state = match (node.is_live, node.is_serving) {
            (true, false) if node.peer.node == 0 => "waiting".to_owned(),
            (true, false) => "starting".to_owned(),
            (live, _) => yes_no(live),
        };
        rows.push([
            if node.peer.node == 0 { "-".to_owned() } else { node.peer.node.to_string() },
            node.peer.rpc_address.clone(),
            node.peer.sql_address.clone(),
            state,
            membership(node, nodes).to_owned(),
            if is_multi_shard { node.leased_shards.len().to_string() } else { yes_no(node.has_lease) },
            role,
            // For a dead node, 0 would suggest that it is healthy, and `snapshot` that one is being
            // sent.
            if node.is_live { lag } else { "-".to_owned() },
            if node.is_live { format_uptime(node.uptime_seconds) } else { "-".to_owned() },
            if node.is_live { node.version.clone() } else { "-".to_owned() },
            node.peer.locality.clone(),
        ]);
    }
    let widths: Vec<usize> =
        (0..columns).map(|column| rows.iter().map(|row| row[column].len()).max().unwrap_or(0)).collect();
    let mut text = String::new();
    for row in rows {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}"));
        text += cells.collect::<Vec<_>>().join("  ").trim_end();
        text.push('\n');
    }
    text
}

/// Formats the output of `cairn node status --format json`: an array with one object per node.
pub fn format_json(nodes: &[NodeStatus]) -> String {
    let replica = |replica: &ReplicaStatus| {
        serde_json::json!({
            "shard_id": replica.shard_id,
            "role": replica.role,
            "lag": replica.lag,
            "needs_snapshot": replica.needs_snapshot,
        })
    };
    let node = |node: &NodeStatus| {
        let reason = if node.is_live { node.unready_reason.as_deref() } else { Some("unreachable") };
        let replicas: Vec<_> = replicas_on(node.peer.node, nodes).into_iter().map(replica).collect();
        serde_json::json!({
            "node": (node.peer.node != 0).then_some(node.peer.node),
            "address": node.peer.rpc_address,
            "sql_address": node.peer.sql_address,
            "locality": node.peer.locality,
            "live": node.is_live,
            "ready": reason.is_none(),
            "unready_reason": reason,
            "membership": (node.peer.node != 0).then(|| membership(node, nodes)),
            "leases": node.leased_shards,
            "replicas": replicas,
            "sessions": node.is_live.then_some(node.sessions),
            "uptime_seconds": node.is_live.then_some(node.uptime_seconds),
            "version": node.is_live.then_some(&node.version),
        })
    };
    format!("{:#}\n", nodes.iter().map(node).collect::<serde_json::Value>())
}

fn format_uptime(seconds: u64) -> String {
    let (days, hours, minutes) = (seconds / 86_400, seconds / 3_600 % 24, seconds / 60 % 60);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds}s"),
        (0, 0, minutes) => format!("{minutes}m{}s", seconds % 60),
        (0, hours, minutes) => format!("{hours}h{minutes}m"),
        (days, hours, _) => format!("{days}d{hours}h"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::NodeIdentity;

    #[tokio::test]
    async fn request_is_abandoned_only_if_the_disk_stalls() {
        let runtime = crate::env::TokioRuntime::current();
        let is_stalled = std::cell::Cell::new(false);
        let slow = tokio::time::sleep(STATUS_TIMEOUT * 3 / 2);
        assert_eq!(unless_stalled(&*runtime, slow, || is_stalled.get()).await, Some(()));
        let blocked = async {
            is_stalled.set(true);
            std::future::pending::<()>().await;
        };
        assert_eq!(unless_stalled(&*runtime, blocked, || is_stalled.get()).await, None);
    }

    #[tokio::test]
    async fn restarted_member_is_not_reported_as_waiting() {
        let root = tempfile::tempdir().unwrap();
        let started = || NodeState::for_tests(root.path(), vec!["b:1".into()]);
        let is_waiting = |status: NodeStatus| status.cluster.is_empty() && !status.is_bootstrapping;
        let node_state = started();
        assert!(is_waiting(local_status(&node_state).await));
        node_state.file.mark_store_created(NodeIdentity { cluster: [7; 16], node: 1 }).unwrap();
        let node_state = started();
        assert!(
            !is_waiting(local_status(&node_state).await),
            "another node would bootstrap a second cluster"
        );
    }

    #[tokio::test]
    async fn new_node_without_join_is_not_reported_as_waiting() {
        let root = tempfile::tempdir().unwrap();
        let node_state = NodeState::for_tests(root.path(), Vec::new());
        assert!(
            local_status(&node_state).await.is_bootstrapping,
            "another node would bootstrap a second cluster"
        );
    }

    #[test]
    fn table_shows_liveness_and_membership() {
        let peer = |node, port| Peer {
            node,
            rpc_address: format!("a:{port}"),
            sql_address: format!("a:{}", port + 1),
            is_leaving: node > 2,
            locality: String::new(),
        };
        let replica = |node: u64, role: &str, lag| ReplicaStatus {
            node,
            role: role.to_owned(),
            lag,
            ..ReplicaStatus::default()
        };
        let leader = NodeStatus {
            peer: peer(1, 10),
            is_live: true,
            is_serving: true,
            has_lease: true,
            replicas: vec![replica(1, "voter", 0), replica(2, "learner", 17)],
            uptime_seconds: 3_700,
            version: "1.2".to_owned(),
            ..NodeStatus::default()
        };
        let dead = NodeStatus { peer: peer(2, 20), ..NodeStatus::default() };
        let left = NodeStatus { peer: peer(3, 30), ..NodeStatus::default() };
        let expected = "\
node  address  sql address  live  membership      lease  replica  lag  uptime  version
1     a:10     a:11         yes   active          yes    voter    0    1h1m    1.2
2     a:20     a:21         no    active          no     learner  -    -       -
3     a:30     a:31         no    decommissioned  no     -        -    -       -
";
        assert_eq!(format_table(&[leader, dead, left]), expected);
    }

    #[test]
    fn table_aggregates_reports_of_several_leaseholders() {
        let replica = |shard_id, node, role: &str, lag| ReplicaStatus {
            shard_id,
            node,
            role: role.to_owned(),
            lag,
            ..ReplicaStatus::default()
        };
        let node = |node, leased_shards, replicas| NodeStatus {
            peer: Peer { node, is_leaving: node == 3, ..Peer::default() },
            is_live: true,
            is_serving: true,
            shard_count: 2,
            leased_shards,
            replicas,
            ..NodeStatus::default()
        };
        let first = node(1, vec![1], vec![replica(1, 1, VOTER, 0), replica(1, 2, LEARNER, 3)]);
        let of_second = vec![replica(5, 1, VOTER, 0), replica(5, 2, VOTER, 4), replica(5, 3, LEARNER, 0)];
        let (second, third) = (node(2, vec![5], of_second), node(3, vec![], vec![]));
        let expected = "\
node  address  sql address  live  membership       lease  replica            lag  uptime  version
1                           yes   active           1      voter              0    0s
2                           yes   active           1      voter in 1 of 2    7    0s
3                           yes   decommissioning  0      learner in 1 of 2  0    0s
";
        assert_eq!(format_table(&[first.clone(), second, third.clone()]), expected);
        assert!(
            format_table(&[first, third]).contains("decommissioning"),
            "not all leaseholders have answered"
        );
    }

    #[test]
    fn voter_count_uses_the_new_configuration() {
        let replica = |role: &str| ReplicaStatus { role: role.to_owned(), ..ReplicaStatus::default() };
        let roles = ["voter", "voter", "voter (incoming)", "voter (outgoing)", "learner"];
        let replicas = roles.map(replica).into();
        let leader = NodeStatus { has_lease: true, replicas, ..NodeStatus::default() };
        assert_eq!(max_voter_count(&[NodeStatus::default(), leader]), Some(3));
        assert_eq!(max_voter_count(&[NodeStatus::default()]), None);
    }
}
