//! The sizes of tables and indexes on nodes that have no replica of them, or a paused one.
//!
//! A leaseholder divides its ranges into *segments* where an index begins, and measures those. Each
//! measurement goes to a node once, with range gossip ([`super::range_gossip`]). If that response
//! is lost, the node gets the next measurement.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_raft::ShardId;

use crate::proto::ShardSizes;
use crate::shards::router::Router;
/// The last reported sizes of the shards without a current local replica.
pub(crate) type RemoteSizes = BTreeMap<ShardId, ShardSizes>;

impl Router {
    /// Returns the approximate size of the latest versions in `[start, end)` that have no current
    /// local replica. A segment counts in full if it starts in the span, which must be bounded.
    pub fn remote_bytes(&self, start: &[u8], end: &[u8]) -> u64 {
        let (known, reported) = (self.store().cached_ranges(), self.remote_sizes.lock());
        let mut bytes = 0;
        for range in known.covering(start, end).unwrap_or_default() {
            if let Some(ShardSizes { segments }) = reported.get(&range.shard)
                && !self.has_current_replica(range.shard)
            {
                // The report may include keys that have since moved to another shard.
                let from = start.max(&range.start[..]);
                let to = if range.end.is_empty() { end } else { end.min(&range.end[..]) };
                let first = segments.partition_point(|segment| &segment.start[..] < from);
                let within = segments[first..].iter().take_while(|segment| &segment.start[..] < to);
                bytes += within.map(|segment| segment.bytes).sum::<u64>();
            }
        }
        bytes
    }

    /// Returns the parts of `[start, end)` to measure in the local engine, in key order. They omit
    /// the paused replicas that [`Router::remote_bytes`] accounts for.
    pub fn locally_sized_parts(&self, start: &[u8], end: &[u8]) -> Vec<(Bytes, Bytes)> {
        let (start, end) = (Bytes::copy_from_slice(start), Bytes::copy_from_slice(end));
        if !self.store().is_disk_exhausted() || end.is_empty() {
            return vec![(start, end)];
        }
        let (known, reported) = (self.store().cached_ranges(), self.remote_sizes.lock());
        let mut parts = Vec::new();
        for range in known.covering(&start, &end).unwrap_or_default() {
            if self.has_current_replica(range.shard) || !reported.contains_key(&range.shard) {
                let to = if range.end.is_empty() { &end } else { (&end).min(&range.end) };
                parts.push(((&start).max(&range.start).clone(), to.clone()));
            }
        }
        parts
    }

    fn has_current_replica(&self, shard: ShardId) -> bool {
        let store = self.store();
        store.descriptor(shard).is_some() && (!store.is_disk_exhausted() || store.lease(shard).is_some())
    }
}
