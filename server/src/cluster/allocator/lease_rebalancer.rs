//! Load-based lease rebalancing: a pure function from shard loads to the next lease transfer.
//!
//! Each shard has one leaseholder, and different shards can have different ones. A node transfers a
//! lease only if that reduces the load of the busier of the two nodes by at least 10%. Every
//! transfer thus narrows the gap between two nodes, so rebalancing converges even if loads
//! fluctuate slightly. Every node computes the same next transfer, and only the current leaseholder
//! executes it.
//!
//! Load is measured in replicated log entries. Reads are not counted, because the gateway bears
//! their cost or any replica can serve them. Each lease also has a base load, so that idle shards
//! are spread across nodes too. The shard of the first range, which holds the catalog, is never
//! moved.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_kv::env::NodeId;
use cairn_raft::ShardId;
use cairn_raft::store::FIRST_SHARD;

/// Minimum base load of a lease, in entries per second.
const MIN_BASE_LOAD: u64 = 10;

/// Weight of each new sample in the exponential moving average of a shard's load.
const SMOOTHING_FACTOR: f64 = 0.2;

/// The rebalancer's view of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardLease {
    pub shard_id: ShardId,
    pub leaseholder: NodeId,
    /// Log entries replicated per second.
    pub load: u64,
    /// Nodes that are eligible for the lease.
    pub candidates: Vec<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTransfer {
    pub shard_id: ShardId,
    pub from: NodeId,
    pub to: NodeId,
}

/// Returns the next lease transfer, or `None` if the leases are balanced.
pub fn next_transfer(shards: &[ShardLease]) -> Option<LeaseTransfer> {
    let total: u64 = shards.iter().map(|shard| shard.load).sum();
    let base_load = (total / (8 * shards.len().max(1) as u64)).max(MIN_BASE_LOAD);
    let work = |shard: &ShardLease| shard.load + base_load;
    let node_load =
        |node: NodeId| -> u64 { shards.iter().filter(|shard| shard.leaseholder == node).map(work).sum() };
    let leaders: BTreeSet<(Reverse<u64>, NodeId)> =
        shards.iter().map(|shard| (Reverse(node_load(shard.leaseholder)), shard.leaseholder)).collect();
    leaders.into_iter().find_map(|(Reverse(source_load), from)| {
        let movable =
            shards.iter().filter(|shard| shard.leaseholder == from && shard.shard_id != FIRST_SHARD);
        let moves = movable.flat_map(|shard| {
            let others = shard.candidates.iter().filter(|to| **to != from);
            others.map(|to| {
                let target_load = node_load(*to) + work(shard);
                ((source_load - work(shard)).max(target_load), target_load, shard.shard_id, *to)
            })
        });
        let (after, _, shard_id, to) = moves.min()?;
        (after * 10 <= source_load * 9).then_some(LeaseTransfer { shard_id, from, to })
    })
}

/// Measures the load of the shards whose leases this node holds.
#[derive(Debug, Default)]
pub struct LoadTracker(BTreeMap<ShardId, LoadSample>);

#[derive(Clone, Copy, Debug)]
struct LoadSample {
    /// Cumulative number of log entries.
    entries: u64,
    nanos: u64,
    /// Smoothed entries per second.
    rate: f64,
}

impl LoadTracker {
    /// Records each shard's cumulative number of log entries, over all of its ranges, at monotonic
    /// time `nanos`. Shards that are not listed are forgotten.
    pub fn measure(&mut self, nanos: u64, shards: impl IntoIterator<Item = (ShardId, u64)>) {
        let measured = shards.into_iter().map(|(shard_id, entries)| {
            let load = match self.0.get(&shard_id) {
                Some(previous) if nanos > previous.nanos => {
                    let elapsed_secs = Duration::from_nanos(nanos - previous.nanos).as_secs_f64();
                    // The count can decrease, because a merged range's entries are no longer
                    // included.
                    let now = entries.saturating_sub(previous.entries) as f64 / elapsed_secs;
                    LoadSample {
                        entries,
                        nanos,
                        rate: previous.rate + SMOOTHING_FACTOR * (now - previous.rate),
                    }
                }
                Some(previous) => *previous,
                None => LoadSample { entries, nanos, rate: 0.0 },
            };
            (shard_id, load)
        });
        self.0 = measured.collect();
    }

    /// Returns the entries per second of each shard.
    pub fn rates(&self) -> BTreeMap<ShardId, u64> {
        self.0.iter().map(|(shard_id, load)| (*shard_id, load.rate as u64)).collect()
    }
}

#[cfg(test)]
mod tests {
    use cairn_kv::sim::SimRng;

    use super::*;

    fn shards(nodes: u64, loads: &[u64]) -> Vec<ShardLease> {
        let candidates: Vec<NodeId> = (1..=nodes).collect();
        let shard = |(shard_id, load): (ShardId, &u64)| ShardLease {
            shard_id,
            leaseholder: 1,
            load: *load,
            candidates: candidates.clone(),
        };
        (FIRST_SHARD..).zip(loads).map(shard).collect()
    }

    /// Applies transfers until the leases are balanced. Returns their number and the final
    /// leaseholders.
    fn rebalance(shards: &mut [ShardLease]) -> (usize, Vec<NodeId>) {
        let mut moves = 0;
        while let Some(LeaseTransfer { shard_id, from, to }) = next_transfer(shards) {
            let shard = shards.iter_mut().find(|shard| shard.shard_id == shard_id).expect("the shard exists");
            assert!(shard.leaseholder == from && from != to && moves < 100, "{shard_id} from {from} to {to}");
            shard.leaseholder = to;
            moves += 1;
        }
        (moves, shards.iter().map(|shard| shard.leaseholder).collect())
    }

    #[test]
    fn spreads_idle_leases_and_isolates_busy_ones() {
        assert_eq!(rebalance(&mut shards(3, &[0])), (0, vec![1]));
        assert_eq!(rebalance(&mut shards(3, &[0, 0])), (1, vec![1, 2]));
        assert_eq!(rebalance(&mut shards(3, &[0; 6])).0, 4);
        let (_, leaders) = rebalance(&mut shards(3, &[5, 1000, 10, 10, 10]));
        assert_eq!(leaders.iter().filter(|node| **node == leaders[1]).count(), 1, "{leaders:?}");
        let (moves, _) = rebalance(&mut shards(1, &[100, 100]));
        assert_eq!(moves, 0, "there is no other node");
    }

    #[test]
    fn converges_under_random_loads() {
        for seed in 0..400 {
            let rng = SimRng::stream(seed, "balance");
            let (nodes, count) = (rng.between(2, 5), rng.between(1, 16));
            let loads: Vec<u64> = (0..count).map(|_| 1 << rng.below(13)).collect();
            let mut shards = shards(nodes, &loads);
            rebalance(&mut shards);
            assert_eq!(shards[0].leaseholder, 1, "seed {seed}: the first range stays");
        }
    }

    #[test]
    fn measures_entries_per_second() {
        let mut loads = LoadTracker::default();
        for second in 0..60_u64 {
            loads.measure(second * 1_000_000_000, [(1, 7), (5, 200 * second)]);
        }
        let rates = loads.rates();
        assert!(rates[&1] == 0 && (195..=200).contains(&rates[&5]), "{rates:?}");
        // Shard 1 has moved to another node, and ranges of shard 5 were merged.
        loads.measure(60_000_000_000, [(5, 100)]);
        assert!(loads.rates()[&5] < 200 && !loads.rates().contains_key(&1));
    }
}
