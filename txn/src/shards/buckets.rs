//! Bucket shards, which spread hash-distributed tables over the nodes.
//!
//! A **bucket** is the set of keys with one first byte in [`crate::DbConfig::buckets`]. A **bucket
//! shard** starts in that region and owns an interval of buckets, and so that part of every
//! distributed table and index, present or future.
//!
//! The **layout** divides the buckets into one even interval per node. It depends only on the
//! number of nodes, so any node can establish it without coordination:
//!
//! - A shard is split at each boundary of the layout, and such a boundary is never merged away.
//! - Any other boundary is *surplus* if its shard is small, and so cheap to copy. It is left from a
//!   layout for another number of nodes, or from a split by size or load. The shard is merged into
//!   its predecessor ([`super::sizing::shard_policy`]).

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_raft::{Ranges, ShardId, SplitReason};

use crate::error::leaseholder_changed;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::gc::has_versions;
use crate::rpc::{RequestBody, SplitAt};
use crate::shards::router::{Router, Target};
use crate::{CancelToken, TxnError};

impl Router {
    /// Divides [`crate::DbConfig::buckets`] into one shard per node, of even width. Returns once
    /// they serve requests; the allocator then moves them to their nodes.
    ///
    /// Idempotent, and safe if several nodes call it at once. Does nothing on a single node. Open
    /// transactions survive it, including the caller's. After an error some shards may exist.
    #[boxed]
    pub async fn spread_buckets(&self, cancel: &CancelToken) -> Result<(), TxnError> {
        self.refresh_range_cache().await;
        // In descending order, each new shard is final, and only the parent's lease ends again.
        for at in self.bucket_layout().into_iter().rev() {
            if self.shard_starting_at(&at).is_some() {
                continue;
            }
            let parent = self.shard_id_of(&at);
            let split = || async {
                if self.shard_starting_at(&at).is_none() {
                    self.request_bucket_split(&at).await?;
                }
                cairn_kv::safeguard!(
                    s42_spread_buckets,
                    self.check_serving(self.shard_starting_at(&at).ok_or_else(leaseholder_changed)?).await
                )?;
                let exists = self.store().cached_ranges().has_shard(parent);
                if exists { self.check_serving(parent).await } else { Ok(()) }
            };
            self.retry_transient(cancel, split).await?;
        }
        Ok(())
    }

    /// Returns the number of buckets of each bucket shard, as a percentage of the mean per node.
    pub fn bucket_shares(&self) -> BTreeMap<ShardId, u64> {
        let (ranges, buckets) = (self.store().cached_ranges(), &self.config.buckets);
        let mut shares: BTreeMap<ShardId, u64> = BTreeMap::new();
        let nodes = self.node_count().min(buckets.len()) as u64;
        for range in buckets.clone().filter_map(|bucket| ranges.find(&[bucket])) {
            if ranges.get(range.shard).is_some_and(|first| self.is_bucket_key(&first.start)) {
                *shares.entry(range.shard).or_default() += 100 * nodes;
            }
        }
        shares.values_mut().for_each(|share| *share /= buckets.len() as u64);
        shares
    }

    pub(super) fn is_bucket_key(&self, key: &[u8]) -> bool {
        key.first().is_some_and(|first| self.config.buckets.contains(first))
    }

    /// Returns the end key of the last bucket.
    pub(super) fn buckets_end(&self) -> Bytes {
        bucket_start(self.config.buckets.end)
    }

    /// Returns the ascending keys at which shards should start.
    fn bucket_layout(&self) -> Vec<Bytes> {
        let nodes = if self.store().is_alone() { 1 } else { self.node_count() };
        layout(&self.config.buckets, nodes).into_iter().map(bucket_start).collect()
    }

    /// Returns the descending boundaries of the layout that lie within the shard of `leaseholder`.
    /// Returns none until the buckets are in use.
    pub(super) fn missing_bucket_boundaries(
        &self,
        leaseholder: &Leaseholder,
    ) -> Result<Vec<Bytes>, TxnError> {
        let mut missing = self.bucket_layout();
        missing.retain(|at| leaseholder.owns_key(at) && self.shard_starting_at(at).is_none());
        missing.reverse();
        let is_unused = || {
            let start = bucket_start(self.config.buckets.start);
            has_versions(leaseholder.engine(), &start, &self.buckets_end()).map(|has_data| !has_data)
        };
        if !missing.is_empty() && self.bucket_shares().is_empty() && is_unused()? {
            missing.clear();
        }
        Ok(missing)
    }

    /// If a bucket shard starts at a surplus boundary, returns its predecessor and the reason for
    /// the boundary.
    ///
    /// Each range counts as full, so all nodes agree, and the merged shard needs no split by size.
    pub(super) fn surplus_boundary(
        &self,
        ranges: &Ranges,
        shard_id: ShardId,
    ) -> Option<(ShardId, SplitReason)> {
        let (policy, first) = (self.config.sizing?, ranges.get(shard_id)?);
        let before = ranges.ending_at(&first.start).filter(|before| self.is_bucket_key(&before.start))?.shard;
        let max_bytes = |shard_id| policy.max_bytes.saturating_mul(ranges.of_shard(shard_id).count() as u64);
        let is_surplus = first.split_reason() != SplitReason::Manual
            && max_bytes(shard_id) <= policy.shard_bytes / 8
            && max_bytes(shard_id).saturating_add(max_bytes(before)) <= policy.shard_bytes
            && !self.bucket_layout().contains(&first.start);
        is_surplus.then_some((before, first.split_reason()))
    }

    /// Calls [`Leaseholder::split_off_buckets`] at the leaseholder of `at`.
    async fn request_bucket_split(&self, at: &Bytes) -> Result<(), TxnError> {
        match self.shard(self.shard_id_of(at)).target() {
            Target::Local(leaseholder) => leaseholder.split_off_buckets(self, at).await,
            Target::Remote(client) => {
                let body = RequestBody::SplitOffBuckets(SplitAt { key: at.clone() });
                client.send_idempotent(None, body, None, &CancelToken::default()).await.map(|_| ())
            }
        }
    }
}

impl Leaseholder {
    /// Moves this shard's buckets from `at` on to a new shard. This ends the lease.
    pub(crate) async fn split_off_buckets(&self, router: &Router, at: &Bytes) -> Result<(), TxnError> {
        cairn_kv::safeguard!(s43_split_off_buckets, self.check_key(at))?;
        let end = router.buckets_end();
        self.split_off(&[(at.clone(), end)], SplitReason::Size).await
    }
}

/// Returns the first key of a bucket.
pub(super) fn bucket_start(bucket: u8) -> Bytes {
    Bytes::copy_from_slice(&[bucket])
}

/// Returns the first bucket of each node's interval. The widths differ by at most one bucket.
fn layout(buckets: &Range<u8>, nodes: usize) -> Vec<u8> {
    let shards = if nodes > 1 { nodes.min(buckets.len()) } else { 0 };
    (0..shards).map(|shard| buckets.start + (shard * buckets.len() / shards) as u8).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layout_is_even_and_keeps_its_boundaries_when_the_nodes_multiply() {
        let buckets = 0x40..0xc0;
        assert_eq!(layout(&buckets, 1), []);
        assert_eq!(layout(&(0..0), 9), []);
        assert_eq!(layout(&buckets, 200).len(), 128);
        for nodes in 2..=128 {
            let starts = layout(&buckets, nodes);
            let ends = starts.iter().skip(1).chain([&buckets.end]);
            let widest = starts.iter().zip(ends).map(|(start, end)| usize::from(end - start)).max();
            assert_eq!((starts[0], widest), (buckets.start, Some(128_usize.div_ceil(nodes))));
            assert!(starts.iter().all(|start| layout(&buckets, 3 * nodes).contains(start)));
        }
    }
}
