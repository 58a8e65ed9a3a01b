//! What the allocator, which is in the layer above, reports to this one, and the wait until it has
//! balanced the bucket shards ([`super::buckets`]).
//!
//! Each node decides only about the shards that it leads. If it has nothing left to move, it
//! reports a digest of the placement for which it found that. The cluster is balanced once all
//! leaseholders report the digest of the waiting node's own view, which is therefore current.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use cairn_kv::boxed;
use cairn_raft::SplitReason;
use futures_util::future::join_all;

use crate::rpc::NodeId;
use crate::shards::router::Router;
use crate::{CancelToken, TxnError, UnavailableCause, unless_canceled};

/// [`Router::wait_for_balance`] fails if no replica has been copied for this long.
const BALANCE_TIMEOUT: Duration = Duration::from_secs(300);

/// It fails after this long if a node is down, because that node cannot take its share.
const DOWN_NODE_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The allocator's latest report. Each part is absent until it has first been set.
#[derive(Clone, Copy, Default)]
pub(crate) struct AllocatorReport {
    pub(super) has_spare_nodes: Option<bool>,
    /// The number of nodes, and the monotonic time since which it has been that.
    pub(super) nodes: Option<(usize, u64)>,
    /// The operations per second of this node's leases, and the mean of all nodes.
    pub(super) node_loads: Option<(u64, u64)>,
    pub(super) settled_placement: Option<u64>,
}

impl Router {
    /// Sets whether the cluster has more usable nodes than a shard has replicas. Shards are split
    /// by size and load only then.
    pub fn set_has_spare_nodes(&self, has_spare_nodes: bool) {
        self.allocator_report.lock().has_spare_nodes = Some(has_spare_nodes);
    }

    /// Sets the number of nodes over which buckets are spread. All nodes must come to set the same
    /// number, so it should include nodes that are down.
    pub fn set_node_count(&self, count: usize) {
        let mut report = self.allocator_report.lock();
        if report.nodes.is_none_or(|(before, _)| before != count) {
            report.nodes = Some((count, self.store().env().clock.monotonic_nanos()));
        }
    }

    /// Sets the operations per second of the leases that will stay on this node, and the mean of
    /// all nodes. A busy shard is split only if moving whole leases cannot even out the load.
    pub fn set_node_loads(&self, own: u64, mean: u64) {
        self.allocator_report.lock().node_loads = Some((own, mean));
    }

    /// Returns a digest of this node's view of the bucket shards: their keys, replicas and
    /// leaseholders.
    pub fn bucket_placement(&self) -> u64 {
        let (ranges, mut hasher) = (self.store().cached_ranges(), DefaultHasher::new());
        self.node_count().hash(&mut hasher);
        for first in ranges.iter().filter(|range| range.starts_shard() && self.is_bucket_key(&range.start)) {
            let leaseholder = self.store().leaseholder_hint(first.shard);
            (first.shard, &first.start, first.members(), leaseholder).hash(&mut hasher);
        }
        hasher.finish()
    }

    /// Sets the [`Router::bucket_placement`] in which this node has nothing to move, if there is
    /// one.
    pub fn set_settled_placement(&self, placement: Option<u64>) {
        self.allocator_report.lock().settled_placement = placement;
    }

    /// Calls [`Router::spread_buckets`], and waits until the replicas and leases of the bucket
    /// shards have settled. This node's range cache and leaseholder hints then show that placement.
    /// Returns at once on a single node.
    ///
    /// Fails with [`TxnError::Unsupported`] if lease rebalancing is off, and with
    /// [`TxnError::Unavailable`] if a node stays down for 10 s, or after 5 minutes in which no
    /// replica was copied. Leases do not leave a node while one of its transactions holds a strong
    /// table lock, so the caller should hold none.
    #[boxed]
    pub async fn wait_for_balance(&self, cancel: &CancelToken) -> Result<(), TxnError> {
        if self.store().is_alone() {
            return Ok(());
        }
        if self.config.sizing.is_some_and(|policy| !policy.split_busy_shards) {
            return Err(TxnError::Unsupported("rebalancing shards with --lease-rebalancing=off".into()));
        }
        let env = self.store().env();
        let (mut copied, mut progress_at) = (0, env.clock.monotonic_nanos());
        let mut all_live_at = progress_at;
        loop {
            let peers = self.first_shard.client.peers();
            let down =
                peers.into_iter().find(|node| *node != self.node && self.store().is_unresponsive(*node));
            match down {
                None => all_live_at = env.clock.monotonic_nanos(),
                Some(node)
                    if env.clock.monotonic_nanos() - all_live_at > DOWN_NODE_TIMEOUT.as_nanos() as u64 =>
                {
                    return Err(TxnError::Unavailable(UnavailableCause::Store(format!(
                        "the shards cannot be balanced while node {node} is down: start or decommission it"
                    ))));
                }
                Some(_) => {}
            }
            self.spread_buckets(cancel).await?;
            if down.is_none() && self.is_balanced().await {
                return Ok(());
            }
            let (sent, now) = (self.snapshot_bytes_sent().await, env.clock.monotonic_nanos());
            if sent > copied {
                (copied, progress_at) = (sent, now);
            }
            if cairn_kv::safeguard!(s41_wait_for_balance, self.store().is_closed()) {
                return Err(TxnError::Unavailable(UnavailableCause::NodeStopping));
            }
            if now - progress_at > BALANCE_TIMEOUT.as_nanos() as u64 {
                return Err(TxnError::Unavailable(UnavailableCause::Store(format!(
                    "the shards are not balanced, and none has moved for {} s: a node may be down, or a \
                     schema change may be running",
                    BALANCE_TIMEOUT.as_secs()
                ))));
            }
            unless_canceled(cancel, env.runtime.sleep(POLL_INTERVAL)).await?;
        }
    }

    async fn is_balanced(&self) -> bool {
        let (placement, ranges) = (self.bucket_placement(), self.store().cached_ranges());
        // A shard that was split by load stays for as long as the load does.
        let will_merge = |shard_id| {
            self.surplus_boundary(&ranges, shard_id).is_some_and(|(_, reason)| reason != SplitReason::Load)
        };
        if self.bucket_shares().into_keys().any(will_merge) {
            return false;
        }
        let hints = ranges.shard_ids().iter().map(|shard_id| self.store().leaseholder_hint(*shard_id));
        let Some(leaseholders) = hints.collect::<Option<BTreeSet<NodeId>>>() else { return false };
        let requests: Vec<_> = leaseholders.into_iter().map(|node| self.fetch_gossip(node)).collect();
        let mut reports = join_all(requests).await.into_iter();
        reports.all(|report| report.is_some_and(|report| report.settled_placement == Some(placement)))
            && self.bucket_placement() == placement
    }

    /// Returns the number of nodes. Until the allocator has set it, counts the known peers.
    pub(super) fn node_count(&self) -> usize {
        let reported = self.allocator_report.lock().nodes.map(|(count, _)| count);
        reported.unwrap_or_else(|| {
            1 + self.first_shard.client.peers().into_iter().filter(|node| *node != self.node).count()
        })
    }
}
