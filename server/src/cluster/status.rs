//! How nodes are, for `cairn node status`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_raft::command::ReplicaRole;
use cairn_raft::{RangeId, ReplicaProgress};
use futures_util::future::join_all;
use tokio::time::timeout;

use super::message::{NodeStatus, Peer, ReplicaStatus};
use super::replication::led;
use super::{Place, Stage, admin, registry};
use crate::connection::registry::Phase;

/// A node that does not answer within this time is not live.
const PATIENCE: Duration = Duration::from_millis(500);

/// The part of a replica that votes, for people.
pub const VOTER: &str = "voter";

/// The part of one that does not.
pub const LEARNER: &str = "learner";

/// The part of one that votes already, and will when the change of voters under way is done.
const INCOMING: &str = "voter (incoming)";

/// The part of one that votes until then.
const OUTGOING: &str = "voter (outgoing)";

/// How this node is.
pub async fn of_this(place: &Place) -> NodeStatus {
    let stage = place.stage();
    let me = stage.me();
    let store = place.opened().map(|opened| &opened.store);
    let captains = store.map(|store| led(store)).unwrap_or_default();
    let mut replicas = Vec::new();
    if let Some(store) = store {
        for &captain in &captains {
            // For a moment others may lead some of the crew.
            let progress = match store.progress_of_crew(captain).await {
                Some(progress) => Some(progress),
                None => store.progress(captain).await,
            };
            replicas.append(&mut replicas_of(captain, &progress.unwrap_or_default()));
        }
    }
    // Keys of which nothing was heard are some crew's, whose nodes may all be down. Who has no lease may just have come.
    let crews = store.map_or(0, |store| {
        let known = store.known();
        let misses_one = !captains.is_empty() && known.iter().any(|range| range.generation == 0);
        known.captains().len() as u64 + u64::from(misses_one)
    });
    let loads = {
        let loads = place.loads.lock();
        captains.iter().map(|captain| loads.get(captain).copied().unwrap_or(0)).collect()
    };
    let mut weights = place.weights.lock().clone();
    weights.retain(|weight| captains.contains(&weight.captain));
    NodeStatus {
        peer: place.peer(),
        is_live: true,
        token: place.file.token().to_vec().into(),
        cluster: me.map(|me| me.cluster.to_vec().into()).unwrap_or_default(),
        // Until its store is open only its file says that it has a cluster.
        is_founding: stage == Stage::Founding || (me.is_none() && place.file.me().is_some()),
        is_serving: matches!(stage, Stage::Serving(_)),
        has_lease: !captains.is_empty(),
        replicas,
        uptime_seconds: place.started.elapsed().as_secs(),
        version: crate::VERSION.to_owned(),
        is_draining: place.clients.phase() != Phase::Serving,
        sessions: place.clients.count() as u64,
        captains,
        loads,
        crews,
        weights,
    }
}

/// How all nodes are: this one, and what the others answer.
pub async fn of_all(place: &Place) -> Vec<NodeStatus> {
    let mut this = of_this(place).await;
    let mut peers: BTreeMap<u64, Peer> = place.peers().into_iter().map(|peer| (peer.node, peer)).collect();
    // The newest there is, where the range can be read.
    if let Some(opened) = place.opened()
        && let Ok(Ok(members)) = timeout(PATIENCE, registry::members(&opened.db)).await
    {
        peers.extend(members.into_iter().map(|member| (member.peer.node, member.peer)));
    }
    // Where they are now is best known to the streams.
    for (node, address, _) in place.transport().map(|transport| transport.peers()).unwrap_or_default() {
        peers.entry(node).or_insert_with(|| Peer { node, ..Peer::default() }).rpc_address = address;
    }
    if let Some(known) = peers.remove(&this.peer.node) {
        this.peer.is_leaving = known.is_leaving;
    }
    // No async closure: of one here, rustc 1.95 fails when it compiles incrementally.
    let others = peers.into_values().map(|peer| async move {
        match timeout(PATIENCE, admin::status_of(&place.links, &peer.rpc_address)).await {
            Ok(Ok(mut status)) if status.peer.node == peer.node => {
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

/// How many voters a range has at most when no change of them is under way any more, where a leaseholder has answered.
pub fn voters(nodes: &[NodeStatus]) -> Option<usize> {
    let of_crews = nodes.iter().flat_map(|node| node.replicas.chunk_by(|a, b| a.captain == b.captain));
    let will_vote = |replica: &&ReplicaStatus| [VOTER, INCOMING].contains(&&*replica.role);
    of_crews.map(|replicas| replicas.iter().filter(will_vote).count()).max()
}

/// A voter for want of which some crew would have no quorum if `node` were stopped. One that is drained may be stopped at any time.
pub fn missed_without(node: u64, nodes: &[NodeStatus]) -> Option<u64> {
    let stays = |voter: u64| nodes.iter().any(|of| of.peer.node == voter && of.is_live && !of.is_draining);
    for replicas in nodes.iter().flat_map(|of| of.replicas.chunk_by(|a, b| a.captain == b.captain)) {
        // While voters change there are two quorums.
        for changing in [INCOMING, OUTGOING] {
            let voting = replicas.iter().filter(|replica| replica.role == VOTER || replica.role == changing);
            let voters: Vec<u64> = voting.map(|replica| replica.node).collect();
            let missed: Vec<u64> =
                voters.iter().copied().filter(|voter| *voter != node && !stays(*voter)).collect();
            if voters.contains(&node) && !missed.is_empty() && 2 * (missed.len() + 1) >= voters.len() {
                return Some(missed[0]);
            }
        }
    }
    None
}

/// Whether all leaseholders have said where their replicas are.
pub fn are_all_told(nodes: &[NodeStatus]) -> bool {
    let told = crews_told(nodes);
    told > 0 && nodes.iter().all(|node| node.crews <= told as u64)
}

/// Of how many crews that is said.
fn crews_told(nodes: &[NodeStatus]) -> usize {
    let replicas = nodes.iter().flat_map(|node| &node.replicas);
    replicas.map(|replica| replica.captain).collect::<BTreeSet<_>>().len()
}

/// The replicas that a node has, one for each crew, as their leaseholders say.
pub fn replicas_on(node: u64, nodes: &[NodeStatus]) -> Vec<&ReplicaStatus> {
    nodes.iter().flat_map(|status| &status.replicas).filter(|replica| replica.node == node).collect()
}

/// What becomes of a node, in a word.
fn membership(node: &NodeStatus, nodes: &[NodeStatus]) -> &'static str {
    let has_left = are_all_told(nodes) && replicas_on(node.peer.node, nodes).is_empty();
    match (node.peer.is_leaving, node.is_draining) {
        (true, _) if has_left => "decommissioned",
        (true, _) => "decommissioning",
        (false, true) => "draining",
        (false, false) if node.peer.node == 0 => "-",
        (false, false) => "active",
    }
}

fn replicas_of(captain: RangeId, progress: &[ReplicaProgress]) -> Vec<ReplicaStatus> {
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
        behind: last - replica.matched,
        needs_snapshot: replica.needs_snapshot,
        captain,
    };
    progress.iter().map(status).collect()
}

/// The part of a node's replicas and how far they are behind together, of so many `crews`.
fn summary(replicas: &[&ReplicaStatus], crews: usize) -> [String; 2] {
    let Some(foremost) = replicas.iter().max_by_key(|replica| replica.role != LEARNER) else {
        return ["-".to_owned(), "-".to_owned()];
    };
    let role = match replicas.iter().filter(|replica| replica.role == foremost.role).count() {
        alike if alike < crews => format!("{} in {alike} of {crews}", foremost.role),
        _ => foremost.role.clone(),
    };
    if replicas.iter().any(|replica| replica.needs_snapshot) {
        return [role, "snapshot".to_owned()];
    }
    [role, replicas.iter().map(|replica| replica.behind).sum::<u64>().to_string()]
}

/// A table for people.
pub fn table(nodes: &[NodeStatus]) -> String {
    let yes = |is: bool| if is { "yes" } else { "no" }.to_owned();
    // Where ranges are led apart there are several.
    let are_many = nodes.iter().any(|node| node.crews > 1);
    let heads = [
        "node",
        "address",
        "sql address",
        "live",
        "membership",
        "lease",
        "replica",
        "behind",
        "uptime",
        "version",
        "locality",
    ];
    // The last one only where somebody has any.
    let columns = heads.len() - usize::from(nodes.iter().all(|node| node.peer.locality.is_empty()));
    let mut rows = vec![heads.map(str::to_owned)];
    for node in nodes {
        let [role, behind] = summary(&replicas_on(node.peer.node, nodes), crews_told(nodes));
        let state = match (node.is_live, node.is_serving) {
            (true, false) if node.peer.node == 0 => "waiting".to_owned(),
            (true, false) => "starting".to_owned(),
            (live, _) => yes(live),
        };
        rows.push([
            if node.peer.node == 0 { "-".to_owned() } else { node.peer.node.to_string() },
            node.peer.rpc_address.clone(),
            node.peer.sql_address.clone(),
            state,
            membership(node, nodes).to_owned(),
            if are_many { node.captains.len().to_string() } else { yes(node.has_lease) },
            role,
            // Of a dead one, 0 would look like health, and `snapshot` like one under way.
            if node.is_live { behind } else { "-".to_owned() },
            if node.is_live { uptime(node.uptime_seconds) } else { "-".to_owned() },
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

fn uptime(seconds: u64) -> String {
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
    use std::sync::Arc;

    use super::*;
    use crate::cluster::node_file::NodeFile;
    use crate::connection::registry::Registry;
    use crate::node::NodeConfig;
    use crate::seams::SystemRng;
    use crate::transport::{Links, Me};

    #[tokio::test]
    async fn a_member_that_is_started_again_does_not_pass_for_a_node_that_waits() {
        let root = tempfile::tempdir().unwrap();
        let started = || {
            let file = NodeFile::open(root.path()).unwrap();
            let clients = Registry::new(1, Arc::new(SystemRng));
            let config = NodeConfig { join: vec!["b:1".into()], ..NodeConfig::default() };
            Place::new(file, "a:1".into(), "a:2".into(), Links::default(), clients, &config).0
        };
        let waits = |status: NodeStatus| status.cluster.is_empty() && !status.is_founding;
        let place = started();
        assert!(waits(of_this(&place).await));
        place.file.found(Me { cluster: [7; 16], node: 1 }).unwrap();
        let place = started();
        assert!(!waits(of_this(&place).await), "another node would found a second cluster");
    }

    #[tokio::test]
    async fn a_new_node_that_joins_nobody_does_not_pass_for_one_that_waits() {
        let root = tempfile::tempdir().unwrap();
        let file = NodeFile::open(root.path()).unwrap();
        let (clients, config) = (Registry::new(1, Arc::new(SystemRng)), NodeConfig::default());
        let (place, _) = Place::new(file, "a:1".into(), "a:2".into(), Links::default(), clients, &config);
        assert!(of_this(&place).await.is_founding, "another node would found a second cluster");
    }

    #[test]
    fn the_table_shows_who_is_there() {
        let peer = |node, port| Peer {
            node,
            rpc_address: format!("a:{port}"),
            sql_address: format!("a:{}", port + 1),
            is_leaving: node > 2,
            locality: String::new(),
        };
        let replica = |node: u64, role: &str, behind| ReplicaStatus {
            node,
            role: role.to_owned(),
            behind,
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
node  address  sql address  live  membership      lease  replica  behind  uptime  version
1     a:10     a:11         yes   active          yes    voter    0       1h1m    1.2
2     a:20     a:21         no    active          no     learner  -       -       -
3     a:30     a:31         no    decommissioned  no     -        -       -       -
";
        assert_eq!(table(&[leader, dead, left]), expected);
    }

    #[test]
    fn the_table_sums_up_what_several_leaseholders_say() {
        let replica = |captain, node, role: &str, behind| ReplicaStatus {
            captain,
            node,
            role: role.to_owned(),
            behind,
            ..ReplicaStatus::default()
        };
        let node = |node, captains, replicas| NodeStatus {
            peer: Peer { node, is_leaving: node == 3, ..Peer::default() },
            is_live: true,
            is_serving: true,
            crews: 2,
            captains,
            replicas,
            ..NodeStatus::default()
        };
        let first = node(1, vec![1], vec![replica(1, 1, VOTER, 0), replica(1, 2, LEARNER, 3)]);
        let of_second = vec![replica(5, 1, VOTER, 0), replica(5, 2, VOTER, 4), replica(5, 3, LEARNER, 0)];
        let (second, third) = (node(2, vec![5], of_second), node(3, vec![], vec![]));
        let expected = "\
node  address  sql address  live  membership       lease  replica            behind  uptime  version
1                           yes   active           1      voter              0       0s
2                           yes   active           1      voter in 1 of 2    7       0s
3                           yes   decommissioning  0      learner in 1 of 2  0       0s
";
        assert_eq!(table(&[first.clone(), second, third.clone()]), expected);
        assert!(table(&[first, third]).contains("decommissioning"), "not all leaseholders have answered");
    }

    #[test]
    fn voters_are_counted_as_they_will_be() {
        let replica = |role: &str| ReplicaStatus { role: role.to_owned(), ..ReplicaStatus::default() };
        let roles = ["voter", "voter", "voter (incoming)", "voter (outgoing)", "learner"];
        let replicas = roles.map(replica).into();
        let leader = NodeStatus { has_lease: true, replicas, ..NodeStatus::default() };
        assert_eq!(voters(&[NodeStatus::default(), leader]), Some(3));
        assert_eq!(voters(&[NodeStatus::default()]), None);
    }
}
