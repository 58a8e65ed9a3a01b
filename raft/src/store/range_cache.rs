//! The range cache: the newest known descriptors and leaseholders of all ranges, including those
//! without a local replica.
//!
//! There are no meta ranges (invariant `descriptors-are-hints`). Any descriptor that some replica
//! has applied was correct at one time, and a key's generation increases with each shard that owns
//! it. The cache therefore keeps, for each key, the descriptor with the highest generation,
//! regardless of arrival order. It is only a hint and may be stale; the store that serves a key has
//! the authoritative descriptor. The cache is not persisted.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::env::NodeId;

use crate::command::RangeDescriptor;
use crate::store::{FIRST_SHARD, Ranges, ShardId};

pub(crate) struct RangeCache {
    /// Covers the whole key space. A partly superseded descriptor is clipped to its remaining keys.
    /// Unknown keys are attributed to the first range, with generation zero.
    pub(crate) ranges: Arc<Ranges>,
    /// The lease sequence number and leaseholder of each shard.
    pub(crate) leases: BTreeMap<ShardId, (u64, NodeId)>,
}

impl Default for RangeCache {
    fn default() -> RangeCache {
        let all = Arc::new(RangeDescriptor {
            range: FIRST_SHARD,
            shard: FIRST_SHARD,
            ..RangeDescriptor::default()
        });
        RangeCache { ranges: Arc::new(Ranges::new([all].iter())), leases: BTreeMap::new() }
    }
}

impl RangeCache {
    /// Merges descriptors into the cache. Returns whether the set of shards changed.
    pub(crate) fn update(&mut self, descriptors: impl IntoIterator<Item = Arc<RangeDescriptor>>) -> bool {
        // Most gossip is not news, and must not cost a copy of the cache.
        let is_news = |new: &Arc<RangeDescriptor>| {
            let known = self.ranges.covering(&new.start, &new.end).unwrap_or_default();
            known.iter().any(|old| old.generation < new.generation)
        };
        let descriptors: Vec<_> = descriptors.into_iter().filter(is_news).collect();
        if descriptors.is_empty() {
            return false;
        }
        let mut ranges: Vec<Arc<RangeDescriptor>> = self.ranges.iter().cloned().collect();
        let mut changed = false;
        for new in descriptors {
            changed |= overlay(&mut ranges, &new);
        }
        if !changed {
            return false;
        }
        let before = std::mem::replace(&mut self.ranges, Arc::new(Ranges::new(ranges.iter())));
        debug_assert!(self.ranges.cover_all_keys(), "the range cache covers the whole key space");
        let shards_changed = before.shard_ids() != self.ranges.shard_ids();
        if shards_changed {
            self.leases.retain(|shard, _| self.ranges.has_shard(*shard));
        }
        shards_changed
    }
}

/// Overlays `new` on the parts of `ranges` that have an older generation. `ranges` must cover all
/// keys. Returns whether anything changed.
fn overlay(ranges: &mut Vec<Arc<RangeDescriptor>>, new: &Arc<RangeDescriptor>) -> bool {
    let is_before_end = |key: &Bytes| new.end.is_empty() || *key < new.end;
    if !is_before_end(&new.start) {
        return false;
    }
    let first = ranges.partition_point(|old| old.start <= new.start) - 1;
    let end_index = ranges.partition_point(|old| is_before_end(&old.start));
    if ranges[first..end_index].iter().all(|old| old.generation >= new.generation) {
        return false;
    }
    let mut merged: Vec<Arc<RangeDescriptor>> = Vec::new();
    for old in &ranges[first..end_index] {
        if old.generation >= new.generation {
            merged.push(Arc::clone(old));
            continue;
        }
        if old.start < new.start {
            merged.push(clip(old, &old.start, &new.start));
        }
        let previous = merged.pop_if(|last| (last.range, last.generation) == (new.range, new.generation));
        let start = previous.as_ref().map_or((&old.start).max(&new.start), |previous| &previous.start);
        if !new.end.is_empty() && (old.end.is_empty() || old.end > new.end) {
            merged.extend([clip(new, start, &new.end), clip(old, &new.end, &old.end)]);
        } else {
            merged.push(clip(new, start, &old.end));
        }
    }
    ranges.splice(first..end_index, merged);
    true
}

/// Returns the descriptor with its bounds set to `[start, end)`.
fn clip(range: &Arc<RangeDescriptor>, start: &Bytes, end: &Bytes) -> Arc<RangeDescriptor> {
    if (&range.start, &range.end) == (start, end) {
        return Arc::clone(range);
    }
    Arc::new(RangeDescriptor { start: start.clone(), end: end.clone(), ..(**range).clone() })
}

#[cfg(test)]
mod tests {
    use cairn_kv::sim::SimRng;

    use super::*;

    #[test]
    fn newest_descriptor_wins_in_any_order() {
        for seed in 0..200 {
            let rng = SimRng::stream(seed, "known");
            let first = RangeDescriptor { range: FIRST_SHARD, generation: 1, ..RangeDescriptor::default() };
            let (mut now, mut history) = (vec![first.clone()], vec![first]);
            for range in 2..30 {
                let key = Bytes::from(vec![rng.below(12) as u8]);
                let at = now.partition_point(|range| range.start <= key) - 1;
                if now[at].start == key {
                    let (right, left) = (now.remove(at), &mut now[at - 1]);
                    (left.end, left.generation) = (right.end, left.generation.max(right.generation) + 1);
                } else {
                    now[at].generation += 1;
                    let right = RangeDescriptor { range, start: key.clone(), ..now[at].clone() };
                    now[at].end = key;
                    now.insert(at + 1, right);
                }
                history.extend(now.iter().cloned());
            }
            let mut cache = RangeCache::default();
            while !history.is_empty() {
                cache.update([Arc::new(history.swap_remove(rng.below(history.len() as u64) as usize))]);
                assert!(cache.ranges.cover_all_keys(), "seed {seed}");
            }
            let cache: Vec<RangeDescriptor> = cache.ranges.iter().map(|range| (**range).clone()).collect();
            assert_eq!(cache, now, "seed {seed}");
        }
    }
}
