//! The node registry: a system table of all nodes, keyed by node id.
//!
//! Ids are assigned by transactions that lock the row holding the next id, so each id is assigned
//! once and to one token. The bootstrapping node takes the first id and inserts its own row. Every
//! node updates its row at startup, because its addresses may have changed. The decommissioning
//! flag stays in the row after the node has left, so that its directory cannot rejoin unless it is
//! recommissioned.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_kv::env::NodeId;
use cairn_sql::{Result, SqlError, SqlState};
use cairn_sql_catalog::rowenc::ids;
use cairn_sql_catalog::store::{scan_all, system_key};
use cairn_txn::cluster_version::VersionRange;
use cairn_txn::{Db, Txn, TxnOptions};
use prost::Message as _;

use super::FIRST_NODE;
use super::message::{JoinRequest, Member, Peer};
use super::version::{self, StoredVersions};

/// Key of the row that holds the next node id.
const NEXT_ID_KEY: u64 = 0;

/// Maximum number of retries after a transaction conflict.
const MAX_RETRIES: u32 = 20;

/// Returns all nodes, ordered by id.
pub async fn members(db: &Arc<Db>) -> Result<Vec<Member>> {
    let mut txn = db.begin(TxnOptions { read_only: true, ..TxnOptions::default() });
    let members = async {
        txn.begin_statement().await?;
        read_members(&mut txn).await
    };
    let members = members.await;
    txn.rollback().await;
    members
}

/// Returns the node id for the request's token, assigning a new one if the token is unknown, and
/// the versions that the node must store. Fails with 55000 if its binary does not support them.
pub async fn admit(db: &Arc<Db>, request: JoinRequest) -> Result<(NodeId, StoredVersions)> {
    let JoinRequest { token, rpc_address, sql_address, locality, min_version: min, max_version: max } =
        request;
    let peer = Peer { node: NEXT_ID_KEY, rpc_address, sql_address, is_leaving: false, locality };
    let applicant = Member { peer, token };
    with_retries(|| try_admit(db, &applicant, VersionRange { min, max })).await
}

async fn try_admit(
    db: &Arc<Db>,
    applicant: &Member,
    supported: VersionRange,
) -> Result<(NodeId, StoredVersions)> {
    let mut txn = db.begin(TxnOptions::default());
    txn.begin_statement().await?;
    let next = lock_next_id(&mut txn).await?;
    let members = read_members(&mut txn).await?;
    let existing = members.iter().find(|member| member.token == applicant.token);
    let mut member = applicant.clone();
    member.peer.node = existing.map_or(next, |existing| existing.peer.node);
    member.peer.is_leaving = existing.is_some_and(|existing| existing.peer.is_leaving);
    let versions = version::admit(db, &mut txn, member.peer.node, supported).await?;
    if existing.is_none() {
        put(&mut txn, NEXT_ID_KEY, (next + 1).to_le_bytes().to_vec()).await?;
    }
    if existing != Some(&member) {
        put(&mut txn, member.peer.node, member.encode_to_vec()).await?;
    }
    txn.commit().await?;
    Ok((member.peer.node, versions))
}

/// Inserts or updates this node's row and returns it. Returns `None` if the node's id is registered
/// to a different directory.
pub async fn register_self(db: &Arc<Db>, own_row: &Member) -> Result<Option<Member>> {
    let existing = members(db).await?.into_iter().find(|member| member.peer.node == own_row.peer.node);
    match existing {
        Some(existing) if existing == with_stored_flag(&existing, own_row) => Ok(Some(existing)),
        _ => with_retries(|| try_register_self(db, own_row)).await,
    }
}

/// Returns `own_row` with the stored decommissioning flag, which a node does not decide for itself.
fn with_stored_flag(existing: &Member, own_row: &Member) -> Member {
    let mut member = own_row.clone();
    member.peer.is_leaving = existing.peer.is_leaving;
    member
}

async fn try_register_self(db: &Arc<Db>, own_row: &Member) -> Result<Option<Member>> {
    let mut txn = db.begin(TxnOptions::default());
    txn.begin_statement().await?;
    // Take the lock to serialize with concurrent id assignments.
    lock_next_id(&mut txn).await?;
    let existing =
        read_members(&mut txn).await?.into_iter().find(|member| member.peer.node == own_row.peer.node);
    let member = match existing {
        Some(existing) if existing.token != own_row.token => return Ok(None),
        Some(existing) => with_stored_flag(&existing, own_row),
        None => own_row.clone(),
    };
    put(&mut txn, own_row.peer.node, member.encode_to_vec()).await?;
    txn.commit().await?;
    Ok(Some(member))
}

/// Sets or clears the decommissioning flag of `nodes`. `check` receives all registered nodes and
/// may veto the change. The inner error is its message, or reports an unknown node.
pub async fn set_decommissioning(
    db: &Arc<Db>,
    nodes: &[NodeId],
    is_leaving: bool,
    check: impl Fn(&[Peer]) -> Result<(), String>,
) -> Result<Result<(), String>> {
    with_retries(|| try_set_decommissioning(db, nodes, is_leaving, &check)).await
}

async fn try_set_decommissioning(
    db: &Arc<Db>,
    nodes: &[NodeId],
    is_leaving: bool,
    check: &impl Fn(&[Peer]) -> Result<(), String>,
) -> Result<Result<(), String>> {
    let mut txn = db.begin(TxnOptions::default());
    txn.begin_statement().await?;
    // The lock serializes concurrent requests, which together might leave too few nodes.
    lock_next_id(&mut txn).await?;
    let members = read_members(&mut txn).await?;
    let peers: Vec<Peer> = members.iter().map(|member| member.peer.clone()).collect();
    let named = |peer: &Peer| nodes.contains(&peer.node);
    let is_unchanged = peers.iter().filter(|peer| named(peer)).all(|peer| peer.is_leaving == is_leaving);
    let checked = match nodes.iter().find(|node| !peers.iter().any(|peer| peer.node == **node)) {
        Some(unknown_node) => Err(format!("there is no node {unknown_node}")),
        None if is_unchanged => Ok(()),
        None => check(&peers),
    };
    if checked.is_err() || is_unchanged {
        txn.rollback().await;
        return Ok(checked);
    }
    for mut member in members.into_iter().filter(|member| named(&member.peer)) {
        member.peer.is_leaving = is_leaving;
        put(&mut txn, member.peer.node, member.encode_to_vec()).await?;
    }
    txn.commit().await?;
    Ok(Ok(()))
}

/// Runs `work`, retrying it after retryable errors.
pub(super) async fn with_retries<T, F: Future<Output = Result<T>>>(work: impl Fn() -> F) -> Result<T> {
    let mut attempt = 0;
    loop {
        match work().await {
            Err(error) if error.fields().retryable && attempt < MAX_RETRIES => attempt += 1,
            done => return done,
        }
    }
}

/// Locks and returns the next node id.
async fn lock_next_id(txn: &mut Txn) -> Result<NodeId> {
    let Some(value) = txn.get_for_update(&system_key(ids::NODES, NEXT_ID_KEY)).await? else {
        return Ok(FIRST_NODE + 1);
    };
    let bytes = value[..].try_into().map_err(|_| malformed())?;
    Ok(NodeId::from_le_bytes(bytes))
}

async fn put(txn: &mut Txn, node: NodeId, value: Vec<u8>) -> Result<()> {
    let key = system_key(ids::NODES, node);
    txn.get_for_update(&key).await?;
    txn.put(key, value.into()).await?;
    Ok(())
}

#[boxed]
pub(super) async fn read_members(txn: &mut Txn) -> Result<Vec<Member>> {
    let rows = scan_all(txn, ids::NODES).await?;
    let members = rows.into_iter().filter(|(node, _)| *node != NEXT_ID_KEY);
    members.map(|(_, value)| Member::decode(value).map_err(|_| malformed())).collect()
}

fn malformed() -> SqlError {
    SqlError::new(SqlState::DATA_CORRUPTED, "malformed row in the node registry")
}
