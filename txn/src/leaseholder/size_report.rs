//! Measures a shard's tables and indexes for the nodes without a current replica
//! ([`crate::shards::remote_sizes`]).

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::encoding::prefix_end;
use cairn_kv::engine::{Cf, Engine, INDEX_PREFIX_LEN};
use cairn_raft::command::RangeDescriptor;

use crate::leaseholder::Leaseholder;
use crate::proto::{SegmentSize, ShardSizes};
use crate::rpc::NodeId;

/// A measurement is reused for this long, plus [`REUSE_PER_SEGMENT`] for each segment, which bounds
/// the cost in shards with many tables.
const MIN_REUSE: Duration = Duration::from_secs(2);
const REUSE_PER_SEGMENT: Duration = Duration::from_millis(20);

/// The engine does not estimate data that is still in memory. For a segment without any in files,
/// up to this many bytes are counted directly.
const MAX_SCANNED_BYTES: u64 = 64 << 10;

/// A leaseholder's last measurement.
#[derive(Default)]
pub(crate) struct SizeReport {
    sizes: ShardSizes,
    /// Monotonic time.
    expires_nanos: u64,
    sent_to: BTreeSet<NodeId>,
}

impl Leaseholder {
    /// Returns the shard's sizes, unless `node` has a current replica or has been sent them.
    pub(crate) fn sizes_for(&self, node: NodeId) -> Option<ShardSizes> {
        if self.store.descriptor(self.shard_id)?.replicas.iter().any(|replica| replica.store == node)
            && !self.store.disk_of(node).is_some_and(|disk| disk.is_exhausted())
        {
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
