//! The sizes of tables and indexes on nodes that have no replica of them.
//!
//! A leaseholder divides its ranges into *segments* where an index begins, and measures those. Each
//! measurement goes to a node once, with range gossip ([`super::range_gossip`]). If that response
//! is lost, the node gets the next measurement.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::encoding::prefix_end;
use cairn_kv::engine::{Cf, Engine};
use cairn_raft::ShardId;
use cairn_raft::command::RangeDescriptor;

use crate::leaseholder::Leaseholder;
use crate::leaseholder::concurrency::last_write::INDEX_PREFIX_LEN;
use crate::proto::{SegmentSize, ShardSizes};
use crate::rpc::NodeId;
use crate::shards::router::Router;

/// A measurement is reused for this long, plus [`REUSE_PER_SEGMENT`] for each segment, which bounds
/// the cost in shards with many tables.
const MIN_REUSE: Duration = Duration::from_secs(2);
const REUSE_PER_SEGMENT: Duration = Duration::from_millis(20);

/// The engine does not estimate data that is still in memory. For a segment without any in files,
/// up to this many bytes are counted directly.
const MAX_SCANNED_BYTES: u64 = 64 << 10;

/// The last reported sizes of the shards without a local replica.
pub(crate) type RemoteSizes = BTreeMap<ShardId, ShardSizes>;

/// A leaseholder's last measurement.
#[derive(Default)]
pub(crate) struct SizeReport {
    sizes: ShardSizes,
    /// Monotonic time.
    expires_nanos: u64,
    sent_to: BTreeSet<NodeId>,
}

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

impl Leaseholder {
    /// Returns the shard's sizes, unless `node` has a replica or has been sent them already.
    pub(super) fn sizes_for(&self, node: NodeId) -> Option<ShardSizes> {
        if self.store.descriptor(self.shard_id)?.replicas.iter().any(|replica| replica.store == node) {
            return None;
        }
        // Gossip also serves routing, so it does not wait for another request's measurement.
        let mut report = self.size_report.try_lock()?;
        let now = self.store.env().clock.monotonic_nanos();
        if now >= report.expires_nanos {
            let mut segments = Vec::new();
            for range in self.store.ranges().of_shard(self.shard_id) {
                segments.extend(measure_segments(self.engine(), range).ok()?);
            }
            let expires_nanos =
                now + (MIN_REUSE + REUSE_PER_SEGMENT * segments.len() as u32).as_nanos() as u64;
            *report = SizeReport { sizes: ShardSizes { segments }, expires_nanos, sent_to: BTreeSet::new() };
        }
        report.sent_to.insert(node).then(|| report.sizes.clone())
    }
}

/// Returns the segments of a range that are not empty, in key order.
fn measure_segments(engine: &dyn Engine, range: &RangeDescriptor) -> cairn_kv::Result<Vec<SegmentSize>> {
    let (mut rows, mut segments) = (engine.iter(Cf::Data, &range.start, &range.end)?, Vec::new());
    rows.seek_to_first();
    while let Some((key, _)) = rows.entry() {
        let prefix = Bytes::copy_from_slice(&key[..key.len().min(INDEX_PREFIX_LEN)]);
        let (start, next) = (prefix.clone().max(range.start.clone()), prefix_end(&prefix));
        let is_last = next.is_empty() || !range.end.is_empty() && range.end[..] <= next[..];
        let mut bytes =
            engine.approximate_size(Cf::Data, &start, if is_last { &range.end[..] } else { &next[..] })?;
        let limit = if bytes == 0 { MAX_SCANNED_BYTES } else { 0 };
        while bytes < limit
            && let Some((key, value)) = rows.entry().filter(|(key, _)| key.starts_with(&prefix))
        {
            bytes += (key.len() + value.len()) as u64;
            rows.next();
        }
        segments.push(SegmentSize { start, bytes });
        if is_last {
            break;
        }
        rows.seek(&next);
    }
    rows.status().map(|()| segments)
}
