//! Chooses where to split a busy shard, from a sample of its operations ([`super::load`]).
//!
//! There are two kinds of candidate. One divides the key space at a key. The other divides every
//! table and index at the same leading value, which keeps a tenant's rows together if the tables
//! share a leading key column. A candidate is rated by the work left on its busier side: 1 for each
//! key accessed, and [`CROSSING_COST`] for each commit that would span both shards.

use std::collections::BTreeSet;

use bytes::Bytes;
use cairn_kv::encoding::prefix_end;

use super::load::Footprint;
use crate::leaseholder::concurrency::last_write::INDEX_PREFIX_LEN;

/// Minimum number of samples for a decision.
const MIN_SAMPLES: usize = 64;

/// The extra work of a two-phase commit for each participant, in key accesses.
const CROSSING_COST: usize = 4;

/// A split may leave at most this share of the work on the busier side, in percent.
const MAX_BUSIER_PERCENT: usize = 75;

/// A split between tenants is preferred unless it is worse by this many percentage points, which
/// allows 2 of 3 equal tenants on one side. The sample does not show which reads belong to one
/// transaction, so it underrates keeping them together.
const COLOCATION_BONUS: usize = 20;

/// Number of quantiles of the sampled keys that are tried.
const QUANTILES: usize = 32;

/// A key moves if, without its first `skipped` bytes, it is at or above `at`.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    skipped: usize,
    at: &'a [u8],
    /// Whether it divides all indexes, and separates no sampled parent row from its children.
    is_between_tenants: bool,
}

/// Returns the ascending spans that a new shard should take, or nothing if no split would help.
/// Keys below `lowest` stay. The spans' starts need not be valid keys.
///
/// The split is chosen from the older half of `samples` and verified against the newer half. Load
/// that moves, as with ascending keys, would immediately be on one side again.
pub(super) fn find_load_split(samples: &[Footprint], lowest: &[u8]) -> Vec<(Bytes, Bytes)> {
    if samples.len() < MIN_SAMPLES {
        return Vec::new();
    }
    let (earlier, later) = samples.split_at(samples.len() / 2);
    let all = [INDEX_PREFIX_LEN, 0].into_iter().flat_map(|skipped| candidates(earlier, skipped, lowest));
    let best = all.min_by_key(|candidate| {
        let percent = candidate.busier_percent(earlier, lowest);
        (
            percent > MAX_BUSIER_PERCENT,
            percent + if candidate.is_between_tenants { 0 } else { COLOCATION_BONUS },
        )
    });
    let helps = |best: &Candidate<'_>| {
        [earlier, later].iter().all(|half| best.busier_percent(half, lowest) <= MAX_BUSIER_PERCENT)
    };
    let Some(best) = best.filter(helps) else { return Vec::new() };
    let moving = samples.iter().flatten().filter(|key| best.moves(key, lowest));
    let indexes: BTreeSet<&[u8]> = moving.map(|key| &key[..INDEX_PREFIX_LEN]).collect();
    let span = |index: &[u8]| {
        (Bytes::from([&index[..best.skipped], best.at].concat()), Bytes::from(prefix_end(index)))
    };
    match best.skipped {
        0 => indexes.last().copied().map(span).into_iter().collect(),
        _ => indexes.into_iter().map(span).collect(),
    }
}

fn candidates<'a>(samples: &'a [Footprint], skipped: usize, lowest: &[u8]) -> Vec<Candidate<'a>> {
    let mut values: Vec<&[u8]> =
        samples.iter().flatten().filter(|key| is_movable(key, lowest)).map(|key| &key[skipped..]).collect();
    values.sort_unstable();
    let mut chosen = BTreeSet::new();
    for &value in values.iter().step_by(values.len() / QUANTILES + 1) {
        // A sampled prefix is the key of a parent row, which is where its children begin.
        let prefixes = (1..=value.len()).map(|len| &value[..len]);
        chosen.extend(prefixes.filter(|prefix| values.binary_search(prefix).is_ok()).enumerate());
    }
    chosen
        .into_iter()
        .map(|(parents, at)| Candidate { skipped, at, is_between_tenants: skipped > 0 && parents == 0 })
        .collect()
}

fn is_movable(key: &[u8], lowest: &[u8]) -> bool {
    key.len() >= INDEX_PREFIX_LEN && key >= lowest
}

impl Candidate<'_> {
    fn moves(&self, key: &[u8], lowest: &[u8]) -> bool {
        is_movable(key, lowest) && &key[self.skipped..] >= self.at
    }

    /// Returns the work of the busier side, as a percentage of the work without a split.
    fn busier_percent(&self, samples: &[Footprint], lowest: &[u8]) -> usize {
        let (mut all, mut moved, mut crossing) = (0, 0, 0);
        for keys in samples {
            let moving = keys.iter().filter(|key| self.moves(key, lowest)).count();
            all += keys.len();
            moved += moving;
            crossing += usize::from(0 < moving && moving < keys.len());
        }
        (moved.max(all - moved) + crossing * CROSSING_COST) * 100 / all.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the starts of the moving spans if each tenant's row and its 9 orders are read evenly.
    fn split_points(tenants: usize) -> Vec<Bytes> {
        let read = |number: usize| match (number / 10 % tenants, number % 10) {
            (tenant, 0) => vec![Bytes::from(format!("owner{tenant}"))],
            (tenant, order) => vec![Bytes::from(format!("order{tenant}/{order}"))],
        };
        let samples: Vec<Footprint> = (0..600).map(read).collect();
        find_load_split(&samples, b"").into_iter().map(|(start, _)| start).collect()
    }

    #[test]
    fn tenant_is_divided_only_if_no_other_split_helps() {
        assert_eq!(split_points(3), ["order1", "owner1"]);
        assert_eq!(split_points(1), ["order0/5"]);
    }
}
