//! Requests that one leaseholder executes for all on its node ([`crate::gateway::all_nodes`]).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_kv::Timestamp;
use cairn_kv::version::in_span;
use cairn_raft::store::FIRST_SHARD;

use crate::leaseholder::Leaseholder;
use crate::leaseholder::lease::keys::coverage_of;
use crate::proto::{ListedLock, LockList};
use crate::rpc::{NodeId, NodeRequest, NodeResponse};
use crate::{CancelToken, LockEntry, LockStrength, TxnError};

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
        if !request.spans.is_empty() {
            self.advance_clock(Timestamp(request.partial_change_at), Some(gateway)).await?;
            for other in &all {
                other.admit_partial_change(request, cancel).await?;
            }
        }
        // The first shard counts a catalog commit when it prepares it, and holds the strong locks.
        for other in all.iter().filter(|other| other.shard_id != FIRST_SHARD) {
            if request.increments_version {
                other.catalog_commits.count_notification(gateway);
            }
            if strong_locks.iter().any(|lock| other.has_conflicting_holder(lock)) {
                conflicting_shards.push(other.shard_id);
            }
        }
        let (mut locks, mut lease_checksum) = (None, 0);
        if let Some(span) = &request.listed_locks {
            let is_listed = |lock: &LockEntry| {
                lock.granted
                    && lock.strength >= LockStrength::RowExclusive
                    && in_span(&lock.key, &span.start, &span.end)
            };
            let listed = all.iter().flat_map(|other| other.locks.list()).filter(is_listed);
            locks = Some(LockList { locks: listed.map(ListedLock::from).collect() });
            lease_checksum = all.iter().map(|other| other.lease.start.0).fold(0, u64::wrapping_add);
        }
        let ts = self.get_timestamp().await?;
        self.confirm_read(ts, cancel).await?;
        let is_valid = |other: &&Arc<Leaseholder>| self.store.can_serve(other.shard_id, other.lease, ts);
        let coverage_at = |other: &Arc<Leaseholder>| match &request.spans[..] {
            [] => other.coverage,
            spans => coverage_of(&other.owned_parts(spans)),
        };
        let coverage = all.iter().filter(is_valid).map(coverage_at).fold(0, u64::wrapping_add);
        let node = self.store.identity().store;
        Ok(NodeResponse { node, ts: ts.0, coverage, conflicting_shards, locks, lease_checksum })
    }

    /// Raises the mark if this shard has keys that a partial change guards, and recalls the read
    /// leases on them ([`crate::gateway::partial_changes`]).
    async fn admit_partial_change(
        &self,
        request: &NodeRequest,
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        let parts = self.owned_parts(&request.spans);
        if !parts.is_empty() {
            self.partial_change_at.fetch_max(request.partial_change_at, Ordering::SeqCst);
        }
        let is_guarded = |start: &[u8], end: &[u8]| parts.iter().any(|(from, to)| from < end && to > start);
        while let Some(start) = self.read_leases.find(is_guarded) {
            self.recall_read_lease(start, cancel).await?;
        }
        Ok(())
    }
}
