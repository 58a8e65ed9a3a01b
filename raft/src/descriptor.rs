//! Shard descriptors: which keys a shard owns, and how range and shard changes transform them.
//!
//! A shard owns a list of ranges, which need not be adjacent. A range is only a unit of size: it
//! has no log, lease or replicas of its own. All functions here are pure.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_kv::env::NodeId;
use cairn_kv::version::{in_span, is_at_or_after};
use prost::Message as _;

use crate::command::{
    AbsorbedShard, BoundaryChange, Range, RangeDescriptor, ReplicaRole, SHARD_FORMAT, ShardDescriptor,
};
use crate::{ProposeError, ShardId};

/// Maximum encoded size of a shard's ranges, about 25,000 with short keys (invariant
/// `command-size-limit`). The list travels in one command or request. It is about four times as
/// large in the form of [`RangeDescriptor`]s.
pub(crate) const MAX_RANGE_LIST_BYTES: usize = 1 << 20;

/// A change that adds more bytes than this may use only half of [`MAX_RANGE_LIST_BYTES`]. A few
/// long keys then cannot prevent the splits that tablespaces and distributed tables need.
const MAX_SMALL_GROWTH_BYTES: usize = 1 << 10;

impl ShardDescriptor {
    /// Returns the role of each store that has a replica.
    pub fn members(&self) -> BTreeMap<NodeId, ReplicaRole> {
        self.replicas.iter().map(|replica| (replica.store, replica.role())).collect()
    }

    /// Returns the shard's keys as ascending spans that are not adjacent. An empty end key means
    /// unbounded.
    pub fn spans(&self) -> Vec<(Bytes, Bytes)> {
        let runs = self.ranges.chunk_by(|left, right| left.end == right.start);
        runs.map(|run| (run[0].start.clone(), run[run.len() - 1].end.clone())).collect()
    }

    /// Returns the routing information of each range, in key order.
    pub fn range_descriptors(&self) -> impl Iterator<Item = RangeDescriptor> {
        self.ranges.iter().map(|range| RangeDescriptor {
            range: range.id,
            start: range.start.clone(),
            end: range.end.clone(),
            generation: self.generation,
            replicas: self.replicas.clone(),
            shard: self.shard,
            split_reason: range.split_reason,
            reassigned_at: self.reassigned_at,
        })
    }

    /// Returns the index of the range that contains `key`.
    pub fn position(&self, key: &[u8]) -> Option<usize> {
        let at = self.ranges.partition_point(|range| is_at_or_after(key, &range.start)).checked_sub(1)?;
        in_span(key, &self.ranges[at].start, &self.ranges[at].end).then_some(at)
    }

    /// Returns whether the two shards share any keys.
    pub(crate) fn overlaps(&self, other: &ShardDescriptor) -> bool {
        let starts_in = |a: &ShardDescriptor, b: &ShardDescriptor| {
            a.ranges.iter().any(|range| b.position(&range.start).is_some())
        };
        starts_in(self, other) || starts_in(other, self)
    }

    /// Returns whether `source` was merged into this shard, directly or by way of others.
    pub(crate) fn has_absorbed(&self, source: ShardId) -> bool {
        self.absorbed.iter().any(|merge| merge.source == source)
    }

    /// Returns whether a binary with one Raft group per range wrote this descriptor for a part of
    /// the key space.
    pub(crate) fn is_legacy_part(&self) -> bool {
        self.format < SHARD_FORMAT && !(self.start.is_empty() && self.legacy_end.is_empty())
    }

    /// Fills in the only range of a descriptor from a binary that did not list ranges.
    pub(crate) fn upgraded(mut self) -> ShardDescriptor {
        if self.ranges.is_empty() {
            let (start, end) = (self.start.clone(), self.legacy_end.clone());
            self.ranges.push(Range { id: self.shard, start, end, ..Range::default() });
        }
        self
    }

    /// Returns a copy with the next generation.
    pub(crate) fn next_generation(&self) -> ShardDescriptor {
        ShardDescriptor { format: SHARD_FORMAT, generation: self.generation + 1, ..self.clone() }
    }

    /// Returns the descriptor after `change`. Returns `None` if the shard does not own the key, or
    /// if a boundary to remove does not lie between two of its ranges.
    pub(crate) fn with_boundary(&self, change: &BoundaryChange) -> Option<ShardDescriptor> {
        let (at, mut next) = (self.position(&change.key)?, self.next_generation());
        let ranges = &mut next.ranges;
        match change.split_reason {
            Some(reason) if ranges[at].start == change.key => ranges[at].split_reason = reason,
            Some(split_reason) => {
                let end = std::mem::replace(&mut ranges[at].end, change.key.clone());
                ranges
                    .insert(at + 1, Range { id: change.range, start: change.key.clone(), end, split_reason });
            }
            None if at > 0 && ranges[at - 1].end == change.key => ranges[at - 1].end = ranges.remove(at).end,
            None => return None,
        }
        Some(next)
    }

    /// Moves the ranges that start in the ascending `spans` to the new shard `shard`, and returns
    /// the descriptors of this shard and the new one. Returns `None` unless a range other than the
    /// first starts where the spans start.
    pub(crate) fn split(
        &self,
        spans: &[(Bytes, Bytes)],
        shard: ShardId,
    ) -> Option<(ShardDescriptor, ShardDescriptor)> {
        let (start, _) = spans.first()?;
        let moves = |range: &mut Range| spans.iter().any(|(start, end)| in_span(&range.start, start, end));
        let mut parent = self.next_generation();
        let mut ranges: Vec<Range> = parent.ranges.extract_if(1.., moves).collect();
        ranges.first_mut().filter(|first| first.start == *start)?.id = shard;
        let child = ShardDescriptor {
            shard,
            start: start.clone(),
            ranges,
            first_lease_after_merge: 0,
            absorbed: Vec::new(),
            ..parent.clone()
        };
        Some((parent, child))
    }

    /// Returns the descriptor after this shard has absorbed `source`, which must start after it.
    pub(crate) fn merge(&self, source: &ShardDescriptor) -> ShardDescriptor {
        assert!(self.start < source.start, "a shard keeps its start key");
        let mut merged = self.next_generation();
        merged.generation = merged.generation.max(source.generation + 1);
        merged.ranges.extend_from_slice(&source.ranges);
        merged.ranges.sort_by(|a, b| a.start.cmp(&b.start));
        merged.absorbed.extend_from_slice(&source.absorbed);
        merged.absorbed.push(AbsorbedShard { source: source.shard, target: self.shard });
        merged
    }

    /// Fails if this shard may not change to `next`, because its list of ranges would grow beyond
    /// [`MAX_RANGE_LIST_BYTES`]. A longer list that 0.1.0 has created may shrink.
    pub(crate) fn check_growth(&self, next: &ShardDescriptor) -> Result<(), ProposeError> {
        let size = |shard: &ShardDescriptor| shard.ranges.iter().map(Range::encoded_len).sum::<usize>();
        let (before, bytes) = (size(self), size(next));
        let is_small = bytes <= before + MAX_SMALL_GROWTH_BYTES;
        let limit = if is_small { MAX_RANGE_LIST_BYTES } else { MAX_RANGE_LIST_BYTES / 2 };
        if bytes > limit && bytes > before {
            return Err(ProposeError::TooLarge { what: "a shard's range list", bytes, limit });
        }
        Ok(())
    }
}

impl RangeDescriptor {
    /// Returns whether this is the first range of its shard.
    pub fn starts_shard(&self) -> bool {
        self.range == self.shard
    }

    /// Returns the role of each store that has a replica of the range's shard.
    pub fn members(&self) -> BTreeMap<NodeId, ReplicaRole> {
        self.replicas.iter().map(|replica| (replica.store, replica.role())).collect()
    }
}
