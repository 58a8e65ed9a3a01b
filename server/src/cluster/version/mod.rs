//! Agreement on the cluster version ([`cairn_txn::cluster_version`]).
//!
//! One row, the [`VersionRecord`], holds the active version, the target version and what each node
//! has reported. Finalization has three steps, and needs no coordinator after the first:
//!
//! 1. [`begin_finalization`] raises the target, if the binary of every node supports it.
//! 2. Each node sees the target in [`synchronize`] and accepts it durably. From then on it refuses
//!    older binaries, both on its store and as peers. Only then does it report its acceptance.
//! 3. The node that finds all reports complete makes the target active (invariant
//!    `accept-before-activate`).
//!
//! Joins and changes of a node's binary lock the same row. An older binary therefore either
//! prevents step 1 or is refused. This file uses only transactions; [`node`] connects it to the
//! files and the transport of a node.

pub mod node;

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::env::NodeId;
use cairn_sql::{Result, SqlError, SqlState};
use cairn_sql_catalog::codec::DUMP_AND_RESTORE;
use cairn_sql_catalog::rowenc::ids;
use cairn_sql_catalog::store::system_key;
use cairn_txn::cluster_version::{ClusterVersion, FIRST_VERSION, VersionRange};
use cairn_txn::{Db, Txn, TxnOptions};
use prost::Message as _;
use serde::{Deserialize, Serialize};

use super::registry::{read_members, with_retries};
pub use crate::proto::{NodeVersions, VersionRecord};

/// What a node stores about the cluster version. Neither number ever decreases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredVersions {
    pub active: ClusterVersion,
    /// At least `active`. Other nodes may already be using this version.
    pub accepted: ClusterVersion,
}

/// A node's part in the protocol.
pub trait VersionedNode: Sync {
    /// Returns the versions that its binary supports.
    fn supported(&self) -> VersionRange;
    /// Raises its stored versions durably, and refuses peers that lack the accepted one.
    fn store(&self, versions: StoredVersions) -> Result<()>;
}

impl Default for StoredVersions {
    fn default() -> StoredVersions {
        StoredVersions { active: FIRST_VERSION, accepted: FIRST_VERSION }
    }
}

impl StoredVersions {
    /// Returns the versions of a store from a build that recorded none.
    pub(crate) fn unrecorded() -> StoredVersions {
        StoredVersions { active: 0, accepted: 0 }
    }

    /// Fails with 55000 unless a binary with the `supported` versions may run.
    pub fn check(self, supported: VersionRange) -> Result<()> {
        if self.active < FIRST_VERSION {
            return Err(refusal(format!("it is older than Cairn 0.1.0: {DUMP_AND_RESTORE}")));
        }
        let (version, remedy) = if self.accepted > supported.max {
            (self.accepted, "use a newer cairn")
        } else if self.active < supported.min {
            (self.active, "first finalize the upgrade with the previous release")
        } else {
            return Ok(());
        };
        Err(refusal(format!(
            "the cluster version is {version}, and this cairn supports {supported}: {remedy}"
        )))
    }
}

impl VersionRecord {
    /// Returns what a node stores when it accepts the target.
    fn versions(&self) -> StoredVersions {
        StoredVersions { active: self.active, accepted: self.target }
    }

    /// Returns a node's report, with versions of 0 if it has made none.
    fn report_of(&self, node: NodeId) -> NodeVersions {
        let found = self.nodes.iter().find(|report| report.node == node);
        found.copied().unwrap_or(NodeVersions { node, supported: 0, accepted: 0 })
    }

    fn set_report(&mut self, report: NodeVersions) {
        match self.nodes.binary_search_by_key(&report.node, |report| report.node) {
            Ok(position) => self.nodes[position] = report,
            Err(position) => self.nodes.insert(position, report),
        }
    }
}

/// Returns the record, with a report for exactly the nodes that finalization waits for.
pub async fn status(db: &Arc<Db>) -> Result<VersionRecord> {
    let record = read(db).await?;
    let members = super::registry::members(db).await?.into_iter().filter(|member| !member.peer.is_leaving);
    Ok(VersionRecord { nodes: members.map(|member| record.report_of(member.peer.node)).collect(), ..record })
}

/// Makes `version` the target, which cannot be undone. Fails with 55000 if a node lacks support for
/// it. Nodes that are being decommissioned are ignored, so they should have no replicas left.
pub async fn begin_finalization(db: &Arc<Db>, version: ClusterVersion) -> Result<()> {
    let raise = |record: &mut VersionRecord, nodes: &[NodeId]| {
        if let Some(node) = nodes.iter().find(|node| record.report_of(**node).supported < version) {
            return Err(refusal(format!(
                "node {node} does not support cluster version {version}: upgrade it first"
            )));
        }
        record.target = record.target.max(version);
        Ok(())
    };
    with_retries(|| try_update(db, &raise)).await.map(drop)
}

/// Accepts the target version, reports that, and applies the active version to `db`. Fails with
/// 55000 if the node's binary must not run. A node calls this before it serves clients, and then
/// periodically until its newest version is active.
pub async fn synchronize(db: &Arc<Db>, node: &impl VersionedNode) -> Result<()> {
    let (mut record, supported) = (read(db).await?, node.supported());
    record.versions().check(supported)?;
    node.store(record.versions())?;
    let report = NodeVersions { node: db.node(), supported: supported.max, accepted: record.target };
    if record.report_of(report.node) != report || record.active < record.target {
        let add_report = |record: &mut VersionRecord, nodes: &[NodeId]| {
            record.versions().check(supported)?;
            record.set_report(report);
            if nodes.iter().all(|node| record.report_of(*node).accepted >= record.target) {
                record.active = record.target;
            }
            Ok(())
        };
        record = with_retries(|| try_update(db, &add_report)).await?;
        node.store(record.versions())?;
    }
    db.activate_cluster_version(record.active);
    Ok(())
}

/// Records the binary of a joining node in the transaction that registers it, and returns the
/// versions that the node must store. Fails with 55000 if the binary must not run.
pub(super) async fn admit(
    db: &Db,
    txn: &mut Txn,
    node: NodeId,
    supported: VersionRange,
) -> Result<StoredVersions> {
    let mut record = decode(db, txn.get_for_update(&key()).await?)?;
    record.versions().check(supported)?;
    record.set_report(NodeVersions { supported: supported.max, ..record.report_of(node) });
    txn.put(key(), record.encode_to_vec().into()).await?;
    Ok(record.versions())
}

async fn read(db: &Arc<Db>) -> Result<VersionRecord> {
    let mut txn = db.begin(TxnOptions { read_only: true, ..TxnOptions::default() });
    txn.begin_statement().await?;
    let value = txn.get(&key()).await;
    txn.rollback().await;
    decode(db, value?)
}

/// Changes the record under its lock. `change` also receives the nodes that are not leaving.
async fn try_update(
    db: &Arc<Db>,
    change: &impl Fn(&mut VersionRecord, &[NodeId]) -> Result<()>,
) -> Result<VersionRecord> {
    let mut txn = db.begin(TxnOptions::default());
    txn.begin_statement().await?;
    let before = decode(db, txn.get_for_update(&key()).await?)?;
    let members = read_members(&mut txn).await?;
    let nodes: Vec<NodeId> =
        members.iter().filter(|member| !member.peer.is_leaving).map(|member| member.peer.node).collect();
    let mut record = before.clone();
    change(&mut record, &nodes)?;
    if record != before {
        txn.put(key(), record.encode_to_vec().into()).await?;
    }
    txn.commit().await?;
    Ok(record)
}

/// Decodes the row. Until it exists, every node has the version at which the cluster was created.
fn decode(db: &Db, value: Option<Bytes>) -> Result<VersionRecord> {
    let Some(value) = value else {
        return Ok(VersionRecord {
            active: db.cluster_version(),
            target: db.cluster_version(),
            nodes: Vec::new(),
        });
    };
    VersionRecord::decode(value)
        .map_err(|_| SqlError::new(SqlState::DATA_CORRUPTED, "malformed cluster version"))
}

fn key() -> Bytes {
    system_key(ids::CLUSTER_VERSION, 0)
}

fn refusal(message: String) -> SqlError {
    SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message)
}
