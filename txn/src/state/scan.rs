//! The bounds and direction of a scan, and the division of spans among shards.

use bytes::Bytes;
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{Ranges, ShardId};

/// A scan of `[start, end)`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Scan {
    /// Inclusive.
    pub start: Bytes,
    /// Exclusive; empty means no upper bound.
    pub end: Bytes,
    pub reverse: bool,
}

impl Scan {
    pub(crate) fn is_empty(&self) -> bool {
        !self.end.is_empty() && self.start >= self.end
    }

    /// Returns the part that has been read if the scan continues at `resume`.
    pub(crate) fn part_before<'a>(&'a self, resume: Option<&'a Bytes>) -> (&'a Bytes, &'a Bytes) {
        match resume {
            Some(at) if self.reverse => (at, &self.end),
            Some(at) => (&self.start, at),
            None => (&self.start, &self.end),
        }
    }
}

/// Splits `[start, end)` at shard boundaries, in key order. Returns `None` if `ranges` does not
/// cover the whole span.
pub(crate) fn split_by_shard(
    ranges: &Ranges,
    start: &Bytes,
    end: &Bytes,
) -> Option<Vec<(ShardId, Bytes, Bytes)>> {
    let over = ranges.covering(start, end)?;
    let mut parts: Vec<(ShardId, Bytes, Bytes)> = Vec::new();
    for range in over {
        match parts.last_mut() {
            Some((shard_id, _, part_end)) if *shard_id == range.shard => *part_end = range.end.clone(),
            _ => parts.push((range.shard, range.start.clone(), range.end.clone())),
        }
    }
    parts.first_mut()?.1 = start.clone();
    parts.last_mut()?.2 = end.clone();
    Some(parts)
}

/// Returns the shard in which `scan` starts, and the leading part of the scan within that shard.
pub(crate) fn first_scan_part(ranges: &Ranges, scan: &Scan) -> (ShardId, Scan) {
    let Some(mut parts) = split_by_shard(ranges, &scan.start, &scan.end) else {
        return (FIRST_SHARD, scan.clone());
    };
    let (shard_id, start, end) =
        if scan.reverse { parts.pop().expect("a span has at least one part") } else { parts.swap_remove(0) };
    (shard_id, Scan { start, end, reverse: scan.reverse })
}
