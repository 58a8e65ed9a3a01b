//! The consistency check. A node verifies the checksums of its own SST files, and compares the
//! replicas of each shard that it leads at one log index.
//!
//! The first part finds corruption in blocks that no query reads, or that the block cache hides.
//! The second finds wrong data with valid checksums, which faulty memory or a bug can produce. The
//! leaseholder's replica counts no more than the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::env::{self, NodeId};
use cairn_raft::command::ReplicaRole;
use cairn_raft::{ShardId, Store};
use futures_util::future::join_all;
use futures_util::stream::{self, BoxStream, StreamExt};
use tonic::Status;

use crate::cluster::NodeState;
use crate::cluster::admin::explain_transport_error;
use crate::cluster::allocator::reconciler::leased_shards;
use crate::proto::admin_client::AdminClient;
use crate::proto::{CheckRequest, ChecksumRequest, ChecksumResponse, MarkDamagedRequest, Recipient};
pub use crate::proto::{CheckResponse, ShardCheck};
use crate::transport::{NodeConnector, dial};

/// Limits the steps before a checksum is computed, which wait for a Raft loop or a quorum.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// Yields one checksum, once the replica has computed it.
pub type ChecksumStream = BoxStream<'static, Result<ChecksumResponse, Status>>;

/// Runs a check once per `interval`, unless that is zero.
pub async fn run_periodically(state: Arc<NodeState>, interval: Duration) {
    if interval.is_zero() {
        return;
    }
    // A random start spreads the nodes' checks, and gives often restarted nodes their share.
    state.env.sleep(interval.mul_f64(state.env.rng.next_u64() as f64 / u64::MAX as f64)).await;
    loop {
        if let Err(status) = check(&state, CheckRequest::default()).await {
            tracing::warn!(reason = status.message(), "skipped a consistency check");
        }
        state.env.sleep(interval).await;
    }
}

/// Has the node at `address` run a check, and waits for the result.
pub async fn request_check(links: &NodeConnector, address: &str) -> Result<CheckResponse, Status> {
    request_partial_check(links, address, CheckRequest::default()).await
}

/// Like [`request_check`], without the parts that `request` skips.
pub(crate) async fn request_partial_check(
    links: &NodeConnector,
    address: &str,
    request: CheckRequest,
) -> Result<CheckResponse, Status> {
    let response = AdminClient::new(dial(links, address).await?).check(request).await;
    Ok(response.map_err(|status| explain_transport_error(links, status))?.into_inner())
}

/// Checks this node's files and the shards that it leads. Marks the stores at fault as damaged.
pub(crate) async fn check(state: &NodeState, request: CheckRequest) -> Result<CheckResponse, Status> {
    let Some(storage) = state.storage() else {
        return Err(Status::unavailable("the node is starting up"));
    };
    let _guard = state.repair.check_lock.lock().await;
    let (store, volume) = (&*storage.store, Arc::clone(&state.env.volume));
    let file_error = match request.skips_files {
        true => None,
        false => {
            env::blocking(&*store.env().runtime, "verify files", move || volume.verify_files()).await.err()
        }
    };
    let (mut shards, skipped) = (Vec::new(), BTreeSet::from_iter(request.skipped_shards));
    let mut inconsistent = state.repair.inconsistent_shards.lock().clone();
    inconsistent.retain(|shard| skipped.contains(shard));
    for shard in leased_shards(store) {
        if skipped.contains(&shard) {
            continue;
        }
        let result = check_shard(state, store, shard, &mut inconsistent).await;
        for problem in &result.problems {
            if result.is_retryable {
                tracing::info!(shard, problem, "could not complete the consistency check of a shard");
            } else {
                tracing::warn!(shard, problem, "a consistency check did not pass");
            }
        }
        shards.push(result);
    }
    *state.repair.inconsistent_shards.lock() = inconsistent;
    let damage = state.repair.damage.reason().map(|reason| format!("the store is damaged: {reason}"));
    let store_problem = damage.or(file_error.map(|error| error.to_string()));
    tracing::info!(shards = shards.len(), store_problem, "finished a consistency check");
    Ok(CheckResponse { store_problem, shards })
}

/// Returns once the replica expects the checksum point, which the caller may then propose.
pub(crate) async fn start_checksum(
    state: &NodeState,
    request: ChecksumRequest,
) -> Result<ChecksumStream, Status> {
    let expected =
        addressed_store(state, &request.recipient)?.expect_checksum(request.shard_id, request.id).await;
    let checksum = expected.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(Box::pin(stream::once(async move {
        let checksum = checksum.await.map_err(|error| Status::aborted(error.to_string()))?;
        Ok(ChecksumResponse { entries: checksum.entries, crc: checksum.crc })
    })))
}

/// Marks this node's store as damaged, because one of its replicas was outvoted.
pub(crate) fn mark_damaged(state: &NodeState, request: &MarkDamagedRequest) -> Result<(), Status> {
    addressed_store(state, &request.recipient).map(|_| state.repair.damage.set(&request.reason))
}

/// Compares a shard's replicas. Adds it to `inconsistent` if they differ without a majority.
async fn check_shard(
    state: &NodeState,
    store: &Store,
    shard_id: ShardId,
    inconsistent: &mut BTreeSet<ShardId>,
) -> ShardCheck {
    let current_members =
        || store.descriptor(shard_id).map(|descriptor| descriptor.members()).unwrap_or_default();
    let members = current_members();
    if members.len() == 1 {
        return ShardCheck { shard_id, replicas: 1, problems: Vec::new(), is_retryable: false };
    }
    let (id, nodes): (u64, Vec<NodeId>) = (state.env.rng.next_u64(), members.keys().copied().collect());
    let request =
        |node| request_checksum(state, ChecksumRequest { recipient: recipient(store, node), shard_id, id });
    let streams = join_all(nodes.clone().into_iter().map(request)).await;
    if !matches!(state.env.timeout(STEP_TIMEOUT, store.propose_checksum(shard_id, id)).await, Some(Ok(()))) {
        let problems = vec!["not checked: the lease has moved, or the shard has no quorum".into()];
        return ShardCheck { shard_id, replicas: 0, problems, is_retryable: true };
    }
    let (mut checksums, mut problems) = (BTreeMap::new(), Vec::new());
    // The other nodes compute theirs meanwhile.
    for (node, stream) in nodes.into_iter().zip(streams) {
        match receive_checksum(stream).await {
            Ok(checksum) => checksums.extend([(node, checksum)]),
            Err(status) => problems.push(format!("no checksum from node {node}: {}", status.message())),
        }
    }
    let Some(outvoted) = find_outvoted(&members, &checksums) else {
        tracing::error!(shard = shard_id, ?checksums, "found replicas that differ, without a majority");
        inconsistent.insert(shard_id);
        problems.push("the replicas differ, and no majority agrees".into());
        return ShardCheck { shard_id, replicas: checksums.len() as u32, problems, is_retryable: false };
    };
    // A replica that is being added or removed may have no data.
    let members_after = current_members();
    let is_moving =
        |node: &NodeId| [members.get(node), members_after.get(node)] != [Some(&ReplicaRole::Voter); 2];
    let is_retryable = !problems.is_empty()
        && outvoted.is_empty()
        && members.keys().all(|node| checksums.contains_key(node) || is_moving(node));
    for node in outvoted {
        problems.push(format!("the replica on node {node} differs from the majority"));
        let reason = format!("its replica of shard {shard_id} differs from the majority");
        let request = MarkDamagedRequest { recipient: recipient(store, node), reason };
        if let Err(status) = send_verdict(state, request).await {
            problems.push(format!("could not notify node {node}: {}", status.message()));
        }
    }
    ShardCheck { shard_id, replicas: checksums.len() as u32, problems, is_retryable }
}

/// Returns the nodes whose checksum differs from that of most voters, and at least two. Returns
/// `None` if the checksums differ and there is no such majority.
fn find_outvoted(
    members: &BTreeMap<NodeId, ReplicaRole>,
    checksums: &BTreeMap<NodeId, ChecksumResponse>,
) -> Option<Vec<NodeId>> {
    if checksums.values().all(|checksum| Some(checksum) == checksums.values().next()) {
        return Some(Vec::new());
    }
    let voters = members.iter().filter(|(_, role)| **role != ReplicaRole::Learner);
    let needed = (voters.clone().count() / 2 + 1).max(2);
    let majority = checksums.values().find(|checksum| {
        voters.clone().filter(|(node, _)| checksums.get(node) == Some(checksum)).count() >= needed
    })?;
    Some(checksums.iter().filter(|(_, checksum)| *checksum != majority).map(|(node, _)| *node).collect())
}

async fn request_checksum(state: &NodeState, request: ChecksumRequest) -> Result<ChecksumStream, Status> {
    let Some(address) = address_of(state, request.recipient.node)? else {
        return start_checksum(state, request).await;
    };
    let response = state.env.timeout(STEP_TIMEOUT, state.env.admin.checksum(&address, request)).await;
    response.ok_or_else(|| Status::deadline_exceeded("no response"))?
}

async fn receive_checksum(stream: Result<ChecksumStream, Status>) -> Result<ChecksumResponse, Status> {
    stream?.next().await.ok_or_else(|| Status::internal("the response has no checksum"))?
}

async fn send_verdict(state: &NodeState, request: MarkDamagedRequest) -> Result<(), Status> {
    match address_of(state, request.recipient.node)? {
        Some(address) => state.env.admin.mark_damaged(&address, request).await,
        None => mark_damaged(state, &request),
    }
}

/// Returns the RPC address of `node`, or `None` if that is this node.
fn address_of(state: &NodeState, node: NodeId) -> Result<Option<String>, Status> {
    if node == state.peer().node {
        return Ok(None);
    }
    let peers = state.transport().map(|transport| transport.peers()).unwrap_or_default();
    let peer = peers.into_iter().find(|(peer, ..)| *peer == node);
    let (_, address, _) = peer.ok_or_else(|| Status::unavailable("its address is unknown"))?;
    Ok(Some(address))
}

fn recipient(store: &Store, node: NodeId) -> Recipient {
    Recipient { cluster: store.identity().cluster.to_vec().into(), node }
}

fn addressed_store<'a>(state: &'a NodeState, to: &Recipient) -> Result<&'a Store, Status> {
    let store = &*state.storage().ok_or_else(|| Status::unavailable("the node is starting up"))?.store;
    if *to != recipient(store, store.identity().store) {
        return Err(Status::unavailable("another node has its address"));
    }
    Ok(store)
}
