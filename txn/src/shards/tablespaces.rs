//! The shards of tablespaces, and which shards are led in this node's region.
//!
//! A **tablespace** is the set of keys with one first byte in [`crate::DbConfig::tablespaces`].
//! Number 0 stands for all other keys. A shard belongs to the tablespace of its first key, and is
//! never merged with a shard of another. The allocator can therefore place whole shards.
//!
//! A manual range boundary at the first of those bytes tells every node that the cluster has had
//! tablespaces. Without it, no node does any work for them.

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_raft::command::ReplicaDescriptor;
use cairn_raft::{ShardId, SplitReason};

use super::buckets::bucket_start;
use crate::error::leaseholder_changed;
use crate::rpc::{NodeId, RequestBody, Span, Spans};
use crate::shards::router::{Router, Target};
use crate::{CancelToken, TxnError};

/// The region of this node. It affects only which leaseholder is asked where several would do.
#[derive(Default)]
pub(crate) struct LocalRegion {
    nodes: Vec<NodeId>,
    /// See [`Router::nearby_key`].
    key: Option<Bytes>,
}

impl Router {
    /// Gives a tablespace a shard of its own, unless it is number 0 or this is a single node.
    ///
    /// Idempotent, and safe if several nodes call it at once. Open transactions survive it.
    #[boxed]
    pub async fn isolate_tablespace(&self, number: u8, cancel: &CancelToken) -> Result<(), TxnError> {
        if self.config.tablespaces.is_empty() {
            return Ok(());
        }
        let [marker, start, end] =
            [0, number, number + 1].map(|offset| bucket_start(self.config.tablespaces.start + offset));
        if !self.has_tablespaces() {
            self.retry_transient(cancel, || self.split(&marker)).await?;
        }
        let is_done = || number == 0 || self.store().is_alone() || self.shard_starting_at(&start).is_some();
        let split = || async {
            if !is_done() {
                let (start, end) = (start.clone(), end.clone());
                let shard = self.shard(self.shard_id_of(&start));
                match shard.target() {
                    Target::Local(leaseholder) => {
                        leaseholder.split_off(&[(start, end)], SplitReason::Load).await?
                    }
                    Target::Remote(client) => {
                        let request = RequestBody::SplitOffSpans(Spans { spans: vec![Span { start, end }] });
                        client.send_idempotent(None, request, None, &CancelToken::default()).await?;
                    }
                }
            }
            if is_done() { Ok(()) } else { Err(leaseholder_changed()) }
        };
        self.retry_transient(cancel, split).await
    }

    /// Returns whether this node knows that [`Router::isolate_tablespace`] has ever been called.
    pub fn has_tablespaces(&self) -> bool {
        let (bytes, ranges) = (&self.config.tablespaces, self.store().cached_ranges());
        bytes.clone().any(|first| ranges.find(&[first]).is_some_and(|range| range.start[..] == [first]))
    }

    /// Returns the number of the tablespace that has `key`.
    pub fn tablespace_of(&self, key: &[u8]) -> u8 {
        let bytes = &self.config.tablespaces;
        key.first().filter(|first| bytes.contains(first)).map_or(0, |first| first - bytes.start)
    }

    /// Sets the nodes of this node's region, and chooses the [`Router::nearby_key`] again.
    pub fn set_local_region(&self, nodes: Vec<NodeId>) {
        let (store, ranges) = (self.store(), self.store().cached_ranges());
        let candidates = ranges.iter().filter(|range| range.starts_shard()).filter_map(|shard| {
            let leaseholder = store
                .leaseholder_hint(shard.shard)
                .filter(|node| nodes.contains(node) && self.is_live(*node))?;
            let replicas = || shard.replicas.iter().map(|replica| replica.store);
            // A shard without replicas elsewhere stays available if the region is cut off.
            self.has_live_quorum(&shard.replicas).then(|| {
                (replicas().any(|node| !nodes.contains(&node)), leaseholder != self.node, shard.start.clone())
            })
        });
        let key = candidates.min().map(|(.., start)| start);
        *self.local_region.get_or_init(Default::default).write() = LocalRegion { nodes, key };
    }

    /// Returns a shard that is led on this node or in its region, and can stand in for the first.
    pub fn nearby_shard(&self) -> Option<ShardId> {
        let (has_first, shards) = (self.has_lease(), self.other_shards.read());
        let mut local = shards.values().take_while(|_| !has_first).filter_map(|shard| shard.leaseholder());
        // A leader in a region that is cut off keeps its lease for some time, but cannot use it.
        let is_cut_off = |shard_id: ShardId| {
            self.local_region.get().is_some()
                && self
                    .store()
                    .descriptor(shard_id)
                    .is_some_and(|shard| !self.has_live_quorum(&shard.replicas))
        };
        let local = local.find(|local| !local.has_lost_lease() && !is_cut_off(local.shard_id));
        local.map(|local| local.shard_id).or_else(|| self.regional_shard())
    }

    /// Returns the shard of [`Router::nearby_key`].
    pub fn regional_shard(&self) -> Option<ShardId> {
        Some(self.shard_id_of(&self.nearby_key()?))
    }

    fn is_live(&self, node: NodeId) -> bool {
        node == self.node || !self.store().is_unresponsive(node)
    }

    fn has_live_quorum(&self, replicas: &[ReplicaDescriptor]) -> bool {
        2 * replicas.iter().filter(|replica| self.is_live(replica.store)).count() > replicas.len()
    }

    /// Returns a key of a shard that is led in this node's region, if there are tablespaces.
    #[inline]
    pub fn nearby_key(&self) -> Option<Bytes> {
        self.local_region.get()?.read().key.clone()
    }

    /// Returns whether there are tablespaces, and the leaseholder of `key` is in another region.
    #[inline]
    pub fn is_distant(&self, key: &[u8]) -> bool {
        self.local_region.get().is_some_and(|region| {
            let leaseholder = self.store().leaseholder_hint(self.shard_id_of(key));
            leaseholder.is_some_and(|node| !region.read().nodes.contains(&node))
        })
    }

    /// Returns the ascending numbers of the tablespaces, other than 0, that have a shard of which
    /// this node can reach no majority.
    pub fn unreachable_tablespaces(&self) -> Vec<u8> {
        let (store, ranges) = (self.store(), self.store().cached_ranges());
        let is_lost = |node: NodeId| node != self.node && store.is_unreachable(node);
        let lost = ranges.iter().filter(|range| range.starts_shard()).filter(|shard| {
            2 * shard.replicas.iter().filter(|replica| is_lost(replica.store)).count() >= shard.replicas.len()
        });
        let mut numbers: Vec<u8> =
            lost.map(|shard| self.tablespace_of(&shard.start)).filter(|number| *number != 0).collect();
        numbers.dedup();
        numbers
    }

    /// Returns whether two shards are known to belong to different tablespaces.
    pub(super) fn differ_in_tablespace(&self, shards: [ShardId; 2]) -> bool {
        let ranges = self.store().cached_ranges();
        let [a, b] =
            shards.map(|shard_id| ranges.get(shard_id).map(|first| self.tablespace_of(&first.start)));
        a.zip(b).is_some_and(|(a, b)| a != b)
    }

    /// Returns the end of the undistributed tables in the tablespace of `key`. Empty means no end.
    pub(super) fn tables_end(&self, key: &[u8]) -> Bytes {
        match self.tablespace_of(key) {
            1.. => bucket_start(key[0] + 1),
            0 if self.has_tablespaces() => bucket_start(self.config.tablespaces.start),
            0 if self.config.buckets.is_empty() => Bytes::new(),
            0 => bucket_start(self.config.buckets.start),
        }
    }
}
