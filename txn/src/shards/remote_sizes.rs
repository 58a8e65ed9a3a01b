//! The sizes of tables and indexes on nodes that have no replica of them.
//!
//! A leaseholder divides its ranges into *segments* where an index begins, and measures those. Each
//! measurement goes to a node once, with range gossip ([`super::range_gossip`]). If that response
//! is lost, the node gets the next measurement.

use std::collections::BTreeMap;

use cairn_raft::ShardId;

use crate::proto::ShardSizes;
use crate::shards::router::Router;
/// The last reported sizes of the shards without a local replica.
pub(crate) type RemoteSizes = BTreeMap<ShardId, ShardSizes>;

impl Router {
    /// Returns the approximate size of the latest versions in `[start, end)` that have no local
    /// replica. A segment counts in full if it starts in the span, which must have an upper bound.
    pub fn remote_bytes(&self, start: &[u8], end: &[u8]) -> u64 {
        let (known, reported) = (self.store().cached_ranges(), self.remote_sizes.lock());
        let mut bytes = 0;
        for range in known.covering(start, end).unwrap_or_default() {
            if let Some(ShardSizes { segments }) = reported.get(&range.shard)
                && self.store().descriptor(range.shard).is_none()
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
}
