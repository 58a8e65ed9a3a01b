//! The registry: a table of all nodes that there are, by number.
//!
//! Numbers are given by transactions that lock the row of the next one, so each is given once, and to one token. A
//! node that founds a cluster has its number by that, and enters itself; as does every node when it is started, for
//! it may have moved. That a node is to leave stands in its row, and stays there when it has left: its directory must
//! not come back unasked.

use std::sync::Arc;

use cairn_kv::seam::NodeId;
use cairn_sql::catalog::store::{scan_all, system_key};
use cairn_sql::storage::ids;
use cairn_sql::{Result, SqlError, SqlState};
use cairn_txn::{Db, Txn, TxnOptions};
use prost::Message as _;

use super::FIRST_NODE;
use super::message::{JoinRequest, Member, Peer};

/// The row that has the next number instead of a node.
const NEXT: u64 = 0;

/// How often a change is tried that meets others.
const ATTEMPTS: u32 = 20;

/// All nodes, by number.
pub async fn members(db: &Arc<Db>) -> Result<Vec<Member>> {
    let mut txn = db.begin(TxnOptions { read_only: true, ..TxnOptions::default() });
    let members = async {
        txn.begin_statement().await?;
        read(&mut txn).await
    };
    let members = members.await;
    txn.rollback().await;
    members
}

/// The number of the node that asks, whose directory is known by its token: the one that it has, or a new one.
pub async fn admit(db: &Arc<Db>, request: JoinRequest) -> Result<NodeId> {
    let JoinRequest { token, rpc_address, sql_address, locality } = request;
    let peer = Peer { node: NEXT, rpc_address, sql_address, is_leaving: false, locality };
    let asking = Member { peer, token };
    again(|| try_admit(db, &asking)).await
}

async fn try_admit(db: &Arc<Db>, asking: &Member) -> Result<NodeId> {
    let mut txn = db.begin(TxnOptions::default());
    txn.begin_statement().await?;
    let next = next_number(&mut txn).await?;
    let members = read(&mut txn).await?;
    let known = members.iter().find(|member| member.token == asking.token);
    let mut member = asking.clone();
    member.peer.node = known.map_or(next, |known| known.peer.node);
    member.peer.is_leaving = known.is_some_and(|known| known.peer.is_leaving);
    if known.is_none() {
        put(&mut txn, NEXT, (next + 1).to_le_bytes().to_vec()).await?;
    }
    if known != Some(&member) {
        put(&mut txn, member.peer.node, member.encode_to_vec()).await?;
    }
    txn.commit().await?;
    Ok(member.peer.node)
}

/// Enters the node itself, where it is now. Gives its row; `None`: its number is another directory's.
pub async fn announce(db: &Arc<Db>, me: &Member) -> Result<Option<Member>> {
    let known = members(db).await?.into_iter().find(|member| member.peer.node == me.peer.node);
    match known {
        Some(known) if known == staying_as(&known, me) => Ok(Some(known)),
        _ => again(|| try_announce(db, me)).await,
    }
}

/// The node's row where it has one: only others decide whether it leaves.
fn staying_as(known: &Member, me: &Member) -> Member {
    let mut member = me.clone();
    member.peer.is_leaving = known.peer.is_leaving;
    member
}

async fn try_announce(db: &Arc<Db>, me: &Member) -> Result<Option<Member>> {
    let mut txn = db.begin(TxnOptions::default());
    txn.begin_statement().await?;
    // Whoever asks for a number at the same time waits.
    next_number(&mut txn).await?;
    let known = read(&mut txn).await?.into_iter().find(|member| member.peer.node == me.peer.node);
    let member = match known {
        Some(known) if known.token != me.token => return Ok(None),
        Some(known) => staying_as(&known, me),
        None => me.clone(),
    };
    put(&mut txn, me.peer.node, member.encode_to_vec()).await?;
    txn.commit().await?;
    Ok(Some(member))
}

/// Has nodes leave, or stay after all; an inner error is why `check` refuses that, of the nodes that there are.
pub async fn set_leaving(
    db: &Arc<Db>,
    nodes: &[NodeId],
    is_leaving: bool,
    check: impl Fn(&[Peer]) -> Result<(), String>,
) -> Result<Result<(), String>> {
    again(|| try_set_leaving(db, nodes, is_leaving, &check)).await
}

async fn try_set_leaving(
    db: &Arc<Db>,
    nodes: &[NodeId],
    is_leaving: bool,
    check: &impl Fn(&[Peer]) -> Result<(), String>,
) -> Result<Result<(), String>> {
    let mut txn = db.begin(TxnOptions::default());
    txn.begin_statement().await?;
    // Two that would leave together too few wait for one another.
    next_number(&mut txn).await?;
    let members = read(&mut txn).await?;
    let peers: Vec<Peer> = members.iter().map(|member| member.peer.clone()).collect();
    let named = |peer: &Peer| nodes.contains(&peer.node);
    let is_settled = peers.iter().filter(|peer| named(peer)).all(|peer| peer.is_leaving == is_leaving);
    let checked = match nodes.iter().find(|node| !peers.iter().any(|peer| peer.node == **node)) {
        Some(stranger) => Err(format!("there is no node {stranger}")),
        None if is_settled => Ok(()),
        None => check(&peers),
    };
    if checked.is_err() || is_settled {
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

/// Does work again that met others.
async fn again<T, F: Future<Output = Result<T>>>(work: impl Fn() -> F) -> Result<T> {
    let mut attempt = 0;
    loop {
        match work().await {
            Err(error) if error.fields().retryable && attempt < ATTEMPTS => attempt += 1,
            done => return done,
        }
    }
}

/// The next number, under a lock.
async fn next_number(txn: &mut Txn) -> Result<NodeId> {
    let Some(value) = txn.get_for_update(&system_key(ids::NODES, NEXT)).await? else {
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

async fn read(txn: &mut Txn) -> Result<Vec<Member>> {
    let rows = scan_all(txn, ids::NODES).await?;
    let members = rows.into_iter().filter(|(node, _)| *node != NEXT);
    members.map(|(_, value)| Member::decode(value).map_err(|_| malformed())).collect()
}

fn malformed() -> SqlError {
    SqlError::new(SqlState::DATA_CORRUPTED, "a row of the registry of nodes is malformed")
}
