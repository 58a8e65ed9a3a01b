//! What a store knows of all ranges, also of those that have no replica here, and of who leads them.
//!
//! There are no meta ranges (R27). A descriptor that any replica has applied was true once, and generations rise with each range that has
//! a key: so of all that was applied here or heard from others, the one with the highest generation counts for each key, in whatever order they
//! came. It is a hint, and may be late: whoever serves a key knows for certain. Nothing of it is durable.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::seam::NodeId;

use crate::command::RangeDescriptor;
use crate::store::{FIRST_RANGE, RangeId, Ranges};

/// The newest that was heard.
pub(crate) struct Known {
    /// They have all keys. One of which some are known to be another's by now is cut to the rest. Keys of which nothing was heard are taken for the
    /// first range's, in generation zero.
    pub(crate) ranges: Arc<Ranges>,
    /// By captain: sequence and holder.
    pub(crate) leases: BTreeMap<RangeId, (u64, NodeId)>,
}

impl Default for Known {
    fn default() -> Known {
        let all = Arc::new(RangeDescriptor { range: FIRST_RANGE, ..RangeDescriptor::default() });
        Known { ranges: Arc::new(Ranges::new([all].iter())), leases: BTreeMap::new() }
    }
}

impl Known {
    /// Takes up what is news of some descriptors. Whether there are other captains by it.
    pub(crate) fn hear(&mut self, heard: impl IntoIterator<Item = Arc<RangeDescriptor>>) -> bool {
        let mut ranges: Vec<Arc<RangeDescriptor>> = self.ranges.iter().cloned().collect();
        let mut is_news = false;
        for new in heard {
            is_news |= lay_over(&mut ranges, &new);
        }
        if !is_news {
            return false;
        }
        let before = std::mem::replace(&mut self.ranges, Arc::new(Ranges::new(ranges.iter())));
        let captains = self.ranges.captains();
        self.leases.retain(|captain, _| captains.contains(captain));
        before.captains() != captains
    }
}

/// Gives `new` those of its keys that `ranges`, which have all, have in an earlier generation; whether there were any.
fn lay_over(ranges: &mut Vec<Arc<RangeDescriptor>>, new: &Arc<RangeDescriptor>) -> bool {
    let is_before_end = |key: &Bytes| new.end.is_empty() || *key < new.end;
    if !is_before_end(&new.start) {
        return false;
    }
    let first = ranges.partition_point(|old| old.start <= new.start) - 1;
    let behind = ranges.partition_point(|old| is_before_end(&old.start));
    if ranges[first..behind].iter().all(|old| old.generation >= new.generation) {
        return false;
    }
    let mut laid: Vec<Arc<RangeDescriptor>> = Vec::new();
    for old in &ranges[first..behind] {
        if old.generation >= new.generation {
            laid.push(Arc::clone(old));
            continue;
        }
        if old.start < new.start {
            laid.push(cut(old, &old.start, &new.start));
        }
        let begun = laid.pop_if(|last| (last.range, last.generation) == (new.range, new.generation));
        let start = begun.as_ref().map_or((&old.start).max(&new.start), |begun| &begun.start);
        if !new.end.is_empty() && (old.end.is_empty() || old.end > new.end) {
            laid.extend([cut(new, start, &new.end), cut(old, &new.end, &old.end)]);
        } else {
            laid.push(cut(new, start, &old.end));
        }
    }
    ranges.splice(first..behind, laid);
    true
}

/// A range as far as it has the keys of `[start, end)`.
fn cut(range: &Arc<RangeDescriptor>, start: &Bytes, end: &Bytes) -> Arc<RangeDescriptor> {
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
    fn the_newest_counts_for_each_key_in_whatever_order_it_is_heard() {
        for seed in 0..200 {
            let rng = SimRng::stream(seed, "known");
            let first = RangeDescriptor { range: FIRST_RANGE, generation: 1, ..RangeDescriptor::default() };
            let (mut now, mut ever) = (vec![first.clone()], vec![first]);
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
                ever.extend(now.iter().cloned());
            }
            let mut known = Known::default();
            while !ever.is_empty() {
                known.hear([Arc::new(ever.swap_remove(rng.below(ever.len() as u64) as usize))]);
                assert!(known.ranges.are_whole(), "seed {seed}");
            }
            let known: Vec<RangeDescriptor> = known.ranges.iter().map(|range| (**range).clone()).collect();
            assert_eq!(known, now, "seed {seed}");
        }
    }
}
