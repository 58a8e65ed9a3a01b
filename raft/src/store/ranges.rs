//! An index of ranges by key, for the local replicas or for the range cache.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cairn_kv::version::{in_span, is_at_or_after};

use super::{RangeId, ShardId};
use crate::command::RangeDescriptor;

/// A set of range descriptors in key order.
#[derive(Debug, Default)]
pub struct Ranges {
    ranges: Vec<Arc<RangeDescriptor>>,
    start_keys: Vec<Bytes>,
    shard_ids: Vec<ShardId>,
    cover_all_keys: bool,
    /// The shard and position of each range, ascending.
    by_shard: Vec<(ShardId, usize)>,
    /// The id and position of each range, ascending. Built on first use.
    by_id: OnceLock<Vec<(RangeId, usize)>>,
}

impl Ranges {
    pub(crate) fn new<'a>(descriptors: impl Iterator<Item = &'a Arc<RangeDescriptor>>) -> Ranges {
        let mut ranges: Vec<_> = descriptors.cloned().collect();
        ranges.sort_by(|a, b| a.start.cmp(&b.start));
        let mut start_keys: Vec<Bytes> = ranges.iter().map(|range| range.start.clone()).collect();
        if let Some(first) = start_keys.first_mut() {
            *first = Bytes::new();
        }
        let mut by_shard: Vec<(ShardId, usize)> = ranges.iter().map(|range| range.shard).zip(0..).collect();
        by_shard.sort_unstable();
        let mut shard_ids: Vec<ShardId> = by_shard.iter().map(|(shard, _)| *shard).collect();
        shard_ids.dedup();
        let mut new = Ranges { ranges, start_keys, shard_ids, by_shard, ..Ranges::default() };
        new.cover_all_keys = new.covering(&[], &[]).is_some();
        new
    }

    /// Returns the range that contains `key`.
    pub fn find(&self, key: &[u8]) -> Option<&Arc<RangeDescriptor>> {
        let end_index = self.start_keys.partition_point(|first| is_at_or_after(key, first));
        self.ranges.get(end_index.checked_sub(1)?).filter(|range| in_span(key, &range.start, &range.end))
    }

    /// Returns the range with this id. The first range of a shard has the id of the shard.
    pub fn get(&self, range: RangeId) -> Option<&Arc<RangeDescriptor>> {
        let by_id = self.by_id.get_or_init(|| {
            let mut by_id: Vec<_> = self.ranges.iter().map(|range| range.range).zip(0..).collect();
            by_id.sort_unstable();
            by_id
        });
        let (id, position) = *by_id.get(by_id.partition_point(|(id, _)| *id < range))?;
        (id == range).then(|| &self.ranges[position])
    }

    /// Returns the ranges of a shard, in key order.
    pub fn of_shard(&self, shard: ShardId) -> impl Iterator<Item = &Arc<RangeDescriptor>> {
        let rest = &self.by_shard[self.by_shard.partition_point(|(id, _)| *id < shard)..];
        rest.iter().take_while(move |(id, _)| *id == shard).map(|(_, position)| &self.ranges[*position])
    }

    /// Returns whether any of the ranges belongs to the shard.
    pub fn has_shard(&self, shard: ShardId) -> bool {
        self.shard_ids.binary_search(&shard).is_ok()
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
        self.cover_all_keys
    }

    /// Returns the key spans that no range covers. An empty end is unbounded.
    pub fn gaps(&self) -> Vec<(Bytes, Bytes)> {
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
        !self.has_shard(shard) && (self.cover_all_keys || self.get(shard).is_some())
    }

    /// Returns a shard's keys as sorted, coalesced spans. An empty end key means unbounded.
    pub fn shard_spans(&self, shard: ShardId) -> Vec<(Bytes, Bytes)> {
        let mut spans: Vec<(Bytes, Bytes)> = Vec::new();
        for range in self.of_shard(shard) {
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
