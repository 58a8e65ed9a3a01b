//! An index of ranges by key, for the local replicas or for the range cache.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::version::in_span;

use super::{RangeId, ShardId};
use crate::command::RangeDescriptor;

/// A set of range descriptors in key order.
#[derive(Debug, Default)]
pub struct Ranges {
    ranges: Vec<Arc<RangeDescriptor>>,
    start_keys: Vec<Bytes>,
    shard_ids: Vec<ShardId>,
    last_reassigned_at: Timestamp,
}

impl Ranges {
    pub(crate) fn new<'a>(descriptors: impl Iterator<Item = &'a Arc<RangeDescriptor>>) -> Ranges {
        let mut ranges: Vec<_> = descriptors.cloned().collect();
        ranges.sort_by(|a, b| a.start.cmp(&b.start));
        let mut start_keys: Vec<Bytes> = ranges.iter().map(|range| range.start.clone()).collect();
        if let Some(first) = start_keys.first_mut() {
            *first = Bytes::new();
        }
        let mut shard_ids: Vec<ShardId> = ranges.iter().map(|range| range.shard).collect();
        shard_ids.sort_unstable();
        shard_ids.dedup();
        let last_reassigned_at = Timestamp(ranges.iter().map(|range| range.reassigned_at).max().unwrap_or(0));
        Ranges { ranges, start_keys, shard_ids, last_reassigned_at }
    }

    /// Returns the range that contains `key`.
    pub fn find(&self, key: &[u8]) -> Option<&Arc<RangeDescriptor>> {
        let end_index = self.start_keys.partition_point(|first| first <= key);
        self.ranges.get(end_index.checked_sub(1)?).filter(|range| in_span(key, &range.start, &range.end))
    }

    /// Returns the range with this id. The first range of a shard has the id of the shard.
    pub fn get(&self, range: RangeId) -> Option<&Arc<RangeDescriptor>> {
        self.ranges.iter().find(|found| found.range == range)
    }

    /// Returns the range whose end key is `at`.
    pub fn ending_at(&self, at: &[u8]) -> Option<&Arc<RangeDescriptor>> {
        let end_index = self.start_keys.partition_point(|first| first < at);
        self.ranges.get(end_index.checked_sub(1)?).filter(|range| range.end == at)
    }

    /// Returns the ranges that cover `[start, end)`, or `None` if they leave a gap. An empty `end`
    /// means unbounded.
    pub fn covering(&self, start: &[u8], end: &[u8]) -> Option<&[Arc<RangeDescriptor>]> {
        let first = self.start_keys.partition_point(|first| first <= start).checked_sub(1)?;
        let end_index = match end {
            [] => self.ranges.len(),
            end => self.start_keys.partition_point(|first| first < end).max(first + 1),
        };
        let covering = &self.ranges[first..end_index];
        let last = &covering.last()?.end;
        let reaches = last.is_empty() || !end.is_empty() && &last[..] >= end;
        (reaches && in_span(start, &covering[0].start, &covering[0].end) && is_contiguous(covering))
            .then_some(covering)
    }

    /// Returns whether the ranges cover the whole key space.
    pub fn cover_all_keys(&self) -> bool {
        self.covering(&[], &[]).is_some()
    }

    /// Returns the key spans that no range covers.
    pub(crate) fn gaps(&self) -> Vec<(Bytes, Bytes)> {
        let (mut gaps, mut next) = (Vec::new(), Some(Bytes::new()));
        for range in &self.ranges {
            if let Some(first) = next.filter(|first| *first < range.start) {
                gaps.push((first, range.start.clone()));
            }
            next = (!range.end.is_empty()).then(|| range.end.clone());
        }
        gaps.extend(next.map(|first| (first, Bytes::new())));
        gaps
    }

    /// Returns the start keys, with the first replaced by the empty key so that every key maps to
    /// an index.
    pub fn start_keys(&self) -> &[Bytes] {
        &self.start_keys
    }

    /// Returns the ids of all shards that these ranges belong to, in ascending id order.
    pub fn shard_ids(&self) -> &[ShardId] {
        &self.shard_ids
    }

    /// Returns whether the shard is known to have been merged away.
    pub fn is_shard_dissolved(&self, shard: ShardId) -> bool {
        !self.shard_ids.contains(&shard)
            && (self.cover_all_keys() || self.iter().any(|range| range.range == shard))
    }

    /// Returns the latest time at which any of the ranges changed shards, or zero if none has.
    pub fn last_reassigned_at(&self) -> Timestamp {
        self.last_reassigned_at
    }

    /// Returns a shard's keys as sorted, coalesced spans. An empty end key means unbounded.
    pub fn shard_spans(&self, shard: ShardId) -> Vec<(Bytes, Bytes)> {
        let mut spans: Vec<(Bytes, Bytes)> = Vec::new();
        for range in self.ranges.iter().filter(|range| range.shard == shard) {
            match spans.last_mut() {
                Some((_, end)) if *end == range.start => *end = range.end.clone(),
                _ => spans.push((range.start.clone(), range.end.clone())),
            }
        }
        spans
    }

    pub fn iter(&self) -> std::slice::Iter<'_, Arc<RangeDescriptor>> {
        self.ranges.iter()
    }
}

fn is_contiguous(ranges: &[Arc<RangeDescriptor>]) -> bool {
    ranges.windows(2).all(|pair| pair[0].end == pair[1].start)
}

impl std::ops::Index<usize> for Ranges {
    type Output = RangeDescriptor;

    fn index(&self, at: usize) -> &RangeDescriptor {
        &self.ranges[at]
    }
}
