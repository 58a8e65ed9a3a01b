//! Requests that one leaseholder executes for all on its node ([`crate::gateway::all_nodes`]).

use std::sync::Arc;

use cairn_raft::store::FIRST_SHARD;

use crate::leaseholder::Leaseholder;
use crate::rpc::{NodeId, NodeRequest, NodeResponse};
use crate::{CancelToken, LockEntry, TxnError};

impl Leaseholder {
    /// Executes a request of `gateway` on behalf of all leaseholders on this node.
    pub(crate) async fn serve_for_node(
        &self,
        gateway: NodeId,
        request: &NodeRequest,
        cancel: &CancelToken,
    ) -> Result<NodeResponse, TxnError> {
        let routing = self.routing()?;
        let strong_locks: Vec<LockEntry> = request.strong_locks.clone().into();
        self.node.strong_locks.add(&strong_locks);
        // List them first: a lease that starts later may follow commits above the timestamp.
        let (all, mut conflicting_shards) = (routing.leaseholders(), Vec::new());
        // The first shard counts a catalog commit when it prepares it, and holds the strong locks.
        for other in all.iter().filter(|other| other.shard_id != FIRST_SHARD) {
            if request.increments_version {
                other.catalog_commits.count_notification(gateway);
            }
            if strong_locks.iter().any(|lock| other.has_conflicting_holder(lock)) {
                conflicting_shards.push(other.shard_id);
            }
        }
        let ts = self.get_timestamp().await?;
        self.confirm_read(ts, cancel).await?;
        let is_valid = |other: &&Arc<Leaseholder>| self.store.can_serve(other.shard_id, other.lease, ts);
        let coverage = all.iter().filter(is_valid).map(|other| other.coverage).fold(0, u64::wrapping_add);
        Ok(NodeResponse { node: self.store.identity().store, ts: ts.0, coverage, conflicting_shards })
    }
}
