//! Chooses where to split a busy shard, from a sample of its operations
//! ([`crate::leaseholder::load_sampler`]).
//!
//! The first of these divisions that relieves the shard is used:
//!
//! 1. Every table and index is cut at the same leading values, which keeps a tenant's rows together
//!    if the tables share a leading key column. No parent row is separated from its children.
//! 2. The same, without regard for parents.
//! 3. The key space is cut into intervals.
//!
//! The cuts lie near the quantiles of the sampled keys, where few commits have keys on both sides
//! and neighboring keys share the shortest prefix. A division is rated by the work of its busiest
//! part: 1 for each key accessed, and [`CROSSING_COST`] for each commit that spans parts.

use std::collections::BTreeSet;

use bytes::Bytes;
use cairn_kv::encoding::prefix_end;
use cairn_kv::engine::INDEX_PREFIX_LEN;
use cairn_kv::version::in_span;

use crate::leaseholder::load_sampler::Footprint;

/// Minimum number of samples for a decision.
const MIN_SAMPLES: usize = 64;

/// The extra work of a two-phase commit for each participant, in key accesses.
const CROSSING_COST: usize = 4;

/// A split may leave at most this share of the work in one part, in percent.
const MAX_BUSIEST_PERCENT: usize = 75;

/// A cut that is one byte shorter may be off its quantile by this fraction of a part.
const SHORT_CUT_DIVISOR: usize = 64;

/// The ascending spans of one new shard.
pub(super) type Part = Vec<(Bytes, Bytes)>;

/// A way to order keys for a division.
#[derive(Clone, Copy)]
struct KeyOrder<'a> {
    /// Keys are compared without this many leading bytes.
    skipped: usize,
    /// Whether a sampled key stays with the keys that extend it, as a parent row with its children.
    keeps_families: bool,
    /// Keys outside this span stay in the first part.
    movable: (&'a [u8], &'a [u8]),
}

/// Returns the new shards of a split into at most `parts` shards, or nothing if no split would
/// help. Only keys in the span `movable` move. The spans' bounds need not be valid keys.
pub(super) fn find_load_split(samples: &[Footprint], movable: (&[u8], &[u8]), parts: usize) -> Vec<Part> {
    let mut orders = [(INDEX_PREFIX_LEN, true), (INDEX_PREFIX_LEN, false), (0, false)]
        .into_iter()
        .map(|(skipped, keeps_families)| KeyOrder { skipped, keeps_families, movable });
    let found = orders.find_map(|order| Some((order, order.helpful_cuts(samples, parts)?)));
    let Some((order, cuts)) = found else { return Vec::new() };
    let moving = samples.iter().flatten().filter(|key| order.part_of(key, &cuts) > 0);
    let mut indexes: BTreeSet<&[u8]> = moving.map(|key| &key[..key.len().min(INDEX_PREFIX_LEN)]).collect();
    if order.skipped == 0 {
        // The last interval ends with the last index, so that new tables stay.
        indexes = indexes.pop_last().into_iter().collect();
    }
    let part = |number: usize| {
        let span = |index: &&[u8]| {
            let bound = |cut: &&[u8]| Bytes::from([&index[..order.skipped], cut].concat());
            (bound(&cuts[number]), cuts.get(number + 1).map_or_else(|| prefix_end(index).into(), bound))
        };
        indexes.iter().map(span).collect()
    };
    (0..cuts.len()).map(part).collect()
}

/// Like [`find_load_split`] for a bucket shard. Returns the ascending buckets at which new shards
/// should start.
pub(super) fn find_bucket_split(samples: &[Footprint], parts: usize) -> Vec<u8> {
    let bucket = |key: &Bytes| key.slice(..key.len().min(1));
    let samples: Vec<Footprint> = samples.iter().map(|keys| keys.iter().map(bucket).collect()).collect();
    let order = KeyOrder { skipped: 0, keeps_families: false, movable: (b"", b"") };
    order.helpful_cuts(&samples, parts).unwrap_or_default().into_iter().map(|cut| cut[0]).collect()
}

/// Returns the length of the longest common prefix.
pub(super) fn common_prefix_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

impl KeyOrder<'_> {
    /// Returns the ascending cuts of a division that relieves the shard.
    ///
    /// Cuts chosen from the older half of `samples` must also suit the newer half. Load that moves,
    /// as with ascending keys, would immediately be in one part again.
    fn helpful_cuts(self, samples: &[Footprint], parts: usize) -> Option<Vec<&[u8]>> {
        if samples.len() < MIN_SAMPLES {
            return None;
        }
        let (earlier, later) = samples.split_at(samples.len() / 2);
        let helps = |cuts: &[&[u8]], samples| self.busiest_percent(cuts, samples) <= MAX_BUSIEST_PERCENT;
        helps(&self.cuts(earlier, parts), later)
            .then(|| self.cuts(samples, parts))
            .filter(|cuts| !cuts.is_empty() && helps(cuts, samples))
    }

    /// Returns what is compared of `key`, or `None` if it cannot move.
    fn value_of(self, key: &[u8]) -> Option<&[u8]> {
        key.get(self.skipped..)
            .filter(|value| !value.is_empty() && in_span(key, self.movable.0, self.movable.1))
    }

    fn part_of(self, key: &[u8], cuts: &[&[u8]]) -> usize {
        self.value_of(key).map_or(0, |value| cuts.partition_point(|cut| *cut <= value))
    }

    /// Returns up to `parts - 1` ascending cuts. Each is a prefix of a sampled value.
    fn cuts(self, samples: &[Footprint], parts: usize) -> Vec<&[u8]> {
        let mut values: Vec<&[u8]> = samples.iter().flatten().filter_map(|key| self.value_of(key)).collect();
        values.sort_unstable();
        // The number of samples that a cut before this position is the first, or the last, to
        // divide.
        let (mut opened, mut closed) = (vec![0; values.len()], vec![0; values.len()]);
        for keys in samples {
            let own = || keys.iter().filter_map(|key| self.value_of(key));
            if let Some((min, max)) = own().min().zip(own().max()).filter(|(min, max)| min < max) {
                opened[values.partition_point(|value| *value <= min)] += 1;
                closed[values.partition_point(|value| *value < max)] += 1;
            }
        }
        let (mut candidates, mut crossing, mut parent) = (Vec::new(), 0, 0);
        for at in 1..values.len() {
            crossing += opened[at];
            let is_child = values[at].starts_with(values[parent]);
            if values[at] != values[at - 1] && !(is_child && self.keeps_families) {
                let cut = &values[at][..=common_prefix_len(values[at - 1], values[at])];
                let length_cost = cut.len() * values.len() / (SHORT_CUT_DIVISOR * parts);
                candidates.push((at, crossing * CROSSING_COST + length_cost, cut));
            }
            crossing -= closed[at];
            parent = if is_child { parent } else { at };
        }
        let best = |part: usize| {
            let quantile = part * values.len() / parts;
            candidates.iter().min_by_key(|(at, cost, _)| at.abs_diff(quantile) + cost).map(|(.., cut)| *cut)
        };
        (1..parts).filter_map(best).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns the work of the busiest part, as a percentage of the work without a split.
    fn busiest_percent(self, cuts: &[&[u8]], samples: &[Footprint]) -> usize {
        let mut work = vec![0; cuts.len() + 1];
        for keys in samples {
            let mut parts: Vec<usize> = keys.iter().map(|key| self.part_of(key, cuts)).collect();
            parts.iter().for_each(|part| work[*part] += 1);
            parts.sort_unstable();
            parts.dedup();
            if parts.len() > 1 {
                parts.iter().for_each(|part| work[*part] += CROSSING_COST);
            }
        }
        let all: usize = samples.iter().map(Vec::len).sum();
        work.into_iter().max().unwrap_or(0) * 100 / all.max(1)
    }
}

#[cfg(test)]
mod tests {
    use cairn_kv::sim::SimRng;

    use super::*;

    fn starts(samples: &[Footprint], parts: usize) -> Vec<Vec<Bytes>> {
        let starts = |part: Part| part.into_iter().map(|(start, _)| start).collect();
        find_load_split(samples, (b"", b""), parts).into_iter().map(starts).collect()
    }

    /// Returns the starts of the moving spans if each tenant's row and its 9 orders are read
    /// evenly.
    fn split_points(tenants: usize) -> Vec<Bytes> {
        let read = |number: usize| match (number / 10 % tenants, number % 10) {
            (tenant, 0) => vec![Bytes::from(format!("owner{tenant}"))],
            (tenant, order) => vec![Bytes::from(format!("order{tenant}/{order}"))],
        };
        starts(&(0..600).map(read).collect::<Vec<_>>(), 2).concat()
    }

    #[test]
    fn tenant_is_divided_only_if_no_other_split_helps() {
        assert_eq!(split_points(3), ["order1", "owner1"]);
        assert_eq!(split_points(1), ["order0/5"]);
    }

    #[test]
    fn all_indexes_are_cut_at_the_same_even_tenant_boundaries() {
        let rng = SimRng::stream(1, "tenants");
        let commit = |_| {
            let tenant = rng.below(900);
            let key = |index| Bytes::from(format!("{index}{tenant:03}/{:04}", rng.below(10_000)));
            ["index", "order", "owner"].map(key).to_vec()
        };
        let parts = starts(&(0..4_000).map(commit).collect::<Vec<_>>(), 9);
        assert_eq!(parts.len(), 8);
        for (part, expected) in parts.iter().zip((100..).step_by(100)) {
            let cut = std::str::from_utf8(&part[0][INDEX_PREFIX_LEN..]).expect("digits");
            assert_eq!(*part, ["index", "order", "owner"].map(|index| format!("{index}{cut}")));
            let tenant: u64 = format!("{cut:0<3}").parse().expect("no tenant is divided");
            assert!(tenant.abs_diff(expected) < 20, "{parts:?}");
        }
    }

    #[test]
    fn ascending_keys_are_not_split() {
        let insert = |number| vec![Bytes::from(format!("table{number:04}"))];
        assert!(starts(&(0..1_000).map(insert).collect::<Vec<_>>(), 9).is_empty());
    }

    #[test]
    fn bucket_is_never_divided() {
        let reads = |buckets: usize| -> Vec<Footprint> {
            (0..600).map(|n| vec![Bytes::from(vec![0x40 + (n % buckets) as u8, n as u8])]).collect()
        };
        assert_eq!(find_bucket_split(&reads(6), 3), [0x42, 0x44]);
        assert_eq!(find_bucket_split(&reads(1), 3), []);
    }
}
