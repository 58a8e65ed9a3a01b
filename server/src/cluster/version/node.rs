//! The cluster version on a node: its `NODE` file, its transport and the Admin service.

use std::sync::Arc;
use std::time::Duration;

use cairn_sql::{Result, SqlError, SqlState};
use cairn_txn::Db;
use cairn_txn::cluster_version::VersionRange;
use tonic::Status;

use super::{StoredVersions, VersionRecord, VersionedNode};
use crate::cluster::{NodeState, admin, status};
use crate::proto::ClusterVersionRequest;
use crate::proto::admin_client::AdminClient;
use crate::transport::{NodeConnector, dial};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl VersionedNode for NodeState {
    fn supported(&self) -> VersionRange {
        self.supported_versions
    }

    fn store(&self, versions: StoredVersions) -> Result<()> {
        self.file
            .set_versions(versions)
            .map_err(|error| SqlError::new(SqlState::INTERNAL, error.to_string()))?;
        if let Some(transport) = self.transport() {
            transport.set_versions(self.handshake_versions());
        }
        Ok(())
    }
}

impl NodeState {
    /// Stores the version of a cluster that this node is about to create.
    pub(crate) fn store_bootstrap_version(&self) -> crate::error::Result<()> {
        let newest = self.supported_versions.max;
        self.file.set_versions(StoredVersions { active: newest, accepted: newest })
    }

    /// Returns the versions of which a peer must support one.
    pub(crate) fn handshake_versions(&self) -> VersionRange {
        VersionRange { min: self.file.versions().accepted, max: self.supported_versions.max }
    }
}

/// Follows the cluster version until the binary's newest is active. It cannot rise further while
/// this process is a member.
pub(crate) async fn follow(state: Arc<NodeState>, db: Arc<Db>) {
    let mut has_warned = false;
    while db.cluster_version() < state.supported_versions.max {
        state.env.sleep(POLL_INTERVAL).await;
        let before = db.cluster_version();
        let outcome = super::synchronize(&db, &*state).await;
        match &outcome {
            Ok(()) if db.cluster_version() > before => {
                tracing::info!(version = db.cluster_version(), "activated a new cluster version");
            }
            Err(error) if !has_warned => tracing::warn!(%error, "failed to check the cluster version"),
            _ => {}
        }
        has_warned = outcome.is_err();
    }
}

/// Fetches the state of the upgrade from the node at `address`. With `finalize`, that node first
/// starts the finalization.
pub async fn request(links: &NodeConnector, address: &str, finalize: bool) -> Result<VersionRecord, Status> {
    let mut client = AdminClient::new(dial(links, address).await?);
    let response = client.cluster_version(ClusterVersionRequest { finalize }).await;
    Ok(response.map_err(|status| admin::explain_transport_error(links, status))?.into_inner())
}

/// Serves [`request`].
pub(crate) async fn respond(state: &NodeState, finalize: bool) -> Result<VersionRecord, Status> {
    let db = &state.storage().ok_or_else(|| Status::unavailable("the node is starting up"))?.db;
    let record = super::status(db).await.map_err(to_status)?;
    let newest = record.nodes.iter().map(|node| node.supported).max().unwrap_or(0);
    if !finalize || newest <= record.target {
        return Ok(record);
    }
    check_nodes_are_settled(state).await?;
    super::begin_finalization(db, newest).await.map_err(to_status)?;
    tracing::info!(version = newest, "started to finalize an upgrade");
    super::status(db).await.map_err(to_status)
}

/// Refuses to give up the way back if the finalization would stall, or would cut off a node that
/// still has replicas. Safety does not depend on this check.
async fn check_nodes_are_settled(state: &NodeState) -> Result<(), Status> {
    let nodes = status::collect_statuses(state).await;
    for node in &nodes {
        let has_left =
            status::all_shards_reported(&nodes) && status::replicas_on(node.peer.node, &nodes).is_empty();
        let problem = match node.peer.is_leaving {
            true if node.is_live || !has_left => "is being decommissioned: wait until it has left",
            false if !node.is_serving => "is not serving: start or decommission it first",
            _ => continue,
        };
        return Err(Status::failed_precondition(format!("node {} {problem}", node.peer.node)));
    }
    Ok(())
}

/// Distinguishes a refusal from an error that a retry may overcome.
pub(crate) fn to_status(error: SqlError) -> Status {
    match error.state() {
        SqlState::OBJECT_NOT_IN_STATE => Status::failed_precondition(error.message()),
        _ => Status::unavailable(error.message()),
    }
}
