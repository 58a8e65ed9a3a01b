//! Lease placement: pure functions from shard loads to the next lease transfers.
//!
//! **A lease follows its clients.** If a voter's node, or else one locality, is the source of 3/4
//! of a shard's operations, the lease moves there. It stays while that share is above 2/3.
//!
//! **Otherwise leases even out the load.** A node transfers a lease only if the target then has at
//! least 10% less load than this node has now. Every transfer thus narrows the gap between two
//! nodes, so rebalancing converges even if loads fluctuate slightly. The first shard, which holds
//! the catalog, never moves for this reason.
//!
//! Load is measured in reads and commits ([`ShardLoad`]). Each lease also has a base load, so that
//! idle shards are spread across nodes too. Each node decides about its own leases. Two nodes that
//! choose the same target at the same moment can overshoot, which a later transfer corrects.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use cairn_kv::env::NodeId;
use cairn_raft::ShardId;
use cairn_raft::store::FIRST_SHARD;
use cairn_txn::ShardLoad;

use super::placement::ClusterView;

/// Minimum base load of a lease, in operations per second.
const MIN_BASE_LOAD: u64 = 10;

/// Time constant of the moving averages of a shard's load, in seconds.
const AVERAGING_SECS: f64 = 10.0;

/// A lease does not follow fewer operations per second, whose sample would be too small.
const MIN_FOLLOWED_LOAD: f64 = 50.0;

/// The share of a shard's operations that attracts its lease, and the share that keeps it.
const ATTRACTING_SHARE: f64 = 3.0 / 4.0;
const KEEPING_SHARE: f64 = 2.0 / 3.0;

/// The rebalancer's view of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardLease {
    pub shard_id: ShardId,
    pub leaseholder: NodeId,
    /// Operations per second.
    pub load: u64,
    /// The nodes that should hold the lease. If empty, the lease stays.
    pub candidates: Vec<NodeId>,
}

/// Measures the load of the shards whose leases this node holds, and remembers that of the others.
#[derive(Debug, Default)]
pub struct LoadTracker {
    /// Operations per second of all shards. The next leaseholder continues from this average.
    rates: BTreeMap<ShardId, f64>,
    local: BTreeMap<ShardId, LocalLoad>,
    /// Monotonic time of the last measurement.
    nanos: u64,
}

#[derive(Debug)]
struct LocalLoad {
    counters: ShardLoad,
    /// Operations per second by gateway.
    by_gateway: BTreeMap<NodeId, f64>,
}

/// Returns the leases to transfer, each with its target.
pub fn plan_transfers(shards: &[ShardLease]) -> Vec<(ShardId, NodeId)> {
    let total: u64 = shards.iter().map(|shard| shard.load).sum();
    let base_load = (total / (8 * shards.len().max(1) as u64)).max(MIN_BASE_LOAD);
    let mut loads: BTreeMap<NodeId, u64> = BTreeMap::new();
    for shard in shards {
        *loads.entry(shard.leaseholder).or_default() += shard.load + base_load;
    }
    let mut heaviest_first: Vec<&ShardLease> = shards.iter().collect();
    heaviest_first.sort_by_key(|shard| Reverse(shard.load));
    let mut transfers = Vec::new();
    for shard in heaviest_first {
        let with_load = |node: &NodeId| (loads.get(node).copied().unwrap_or(0), *node);
        let Some((target_load, to)) = shard.candidates.iter().map(with_load).min() else { continue };
        let (work, source_load) = (shard.load + base_load, loads[&shard.leaseholder]);
        let evens_out = shard.shard_id != FIRST_SHARD && (target_load + work) * 10 <= source_load * 9;
        if evens_out || !shard.candidates.contains(&shard.leaseholder) {
            loads.extend([(shard.leaseholder, source_load - work), (to, target_load + work)]);
            transfers.push((shard.shard_id, to));
        }
    }
    transfers
}

impl LoadTracker {
    /// Records the counters of the shards that this node leads, at monotonic time `nanos`.
    pub fn measure(&mut self, nanos: u64, shards: impl IntoIterator<Item = (ShardId, ShardLoad)>) {
        let elapsed = Duration::from_nanos(nanos - std::mem::replace(&mut self.nanos, nanos)).as_secs_f64();
        // The counters restart with each lease.
        let average = |rate: &mut f64, now: u64, before: u64| {
            *rate = (*rate * AVERAGING_SECS + now.saturating_sub(before) as f64) / (AVERAGING_SECS + elapsed);
        };
        let mut earlier = std::mem::take(&mut self.local);
        for (shard_id, counters) in shards {
            let mut by_gateway = BTreeMap::new();
            if let Some(before) = earlier.remove(&shard_id) {
                average(
                    self.rates.entry(shard_id).or_default(),
                    counters.operations,
                    before.counters.operations,
                );
                for (node, count) in &counters.by_gateway {
                    let rate = by_gateway
                        .entry(*node)
                        .or_insert(before.by_gateway.get(node).copied().unwrap_or(0.0));
                    average(rate, *count, before.counters.by_gateway.get(node).copied().unwrap_or(0));
                }
            }
            self.local.insert(shard_id, LocalLoad { counters, by_gateway });
        }
    }

    /// Adopts the loads that other leaseholders report, and forgets the shards that no longer
    /// exist.
    pub fn merge_reported(
        &mut self,
        reported: impl Iterator<Item = (ShardId, u64)>,
        exists: impl Fn(ShardId) -> bool,
    ) {
        let others = reported.filter(|(shard_id, _)| !self.local.contains_key(shard_id));
        self.rates.extend(others.map(|(shard_id, load)| (shard_id, load as f64)));
        self.rates.retain(|shard_id, _| exists(*shard_id));
    }

    /// Returns the operations per second of a shard, or 0 if they are unknown.
    pub fn rate(&self, shard_id: ShardId) -> u64 {
        self.rates.get(&shard_id).map_or(0, |rate| *rate as u64)
    }

    /// Returns those of the `voters` of a local shard that are closest to most of its clients.
    pub fn closest_to_clients(
        &self,
        shard_id: ShardId,
        leaseholder: NodeId,
        voters: &[NodeId],
        nodes: &ClusterView<'_>,
    ) -> Vec<NodeId> {
        let clients = || self.local.get(&shard_id).into_iter().flat_map(|load| &load.by_gateway);
        let total: f64 = clients().map(|(_, rate)| rate).sum();
        let closeness = |a: NodeId, b: NodeId| match a == b {
            true => usize::MAX,
            false => nodes.tiers(a).zip(nodes.tiers(b)).take_while(|(a, b)| a == b).count(),
        };
        // The number of tiers in the narrowest locality of the voter that has enough of the load.
        let score = |voter: &NodeId| {
            let needed = match *voter == leaseholder {
                true => KEEPING_SHARE * total.max(MIN_FOLLOWED_LOAD / 2.0),
                false => ATTRACTING_SHARE * total.max(MIN_FOLLOWED_LOAD),
            };
            let mut nearest: Vec<(usize, f64)> =
                clients().map(|(node, rate)| (closeness(*voter, *node), *rate)).collect();
            nearest.sort_by_key(|(closeness, _)| Reverse(*closeness));
            let mut sum = 0.0;
            let enough = nearest.into_iter().find(|(_, rate)| {
                sum += rate;
                sum >= needed
            });
            enough.map_or(0, |(closeness, _)| closeness)
        };
        let best = voters.iter().map(score).max();
        voters.iter().copied().filter(|voter| Some(score(voter)) == best).collect()
    }
}

#[cfg(test)]
mod tests {
    use cairn_kv::sim::SimRng;

    use super::*;

    /// Starts with all leases on node 1 and applies transfers until there are no more. Returns the
    /// leaseholders.
    fn rebalance(nodes: u64, loads: &[u64]) -> Vec<NodeId> {
        let shard = |(shard_id, load): (ShardId, &u64)| ShardLease {
            shard_id,
            leaseholder: 1,
            load: *load,
            candidates: (1..=nodes).collect(),
        };
        let mut shards: Vec<ShardLease> = (FIRST_SHARD..).zip(loads).map(shard).collect();
        for _ in 0..20 {
            for (shard_id, to) in plan_transfers(&shards) {
                shards[(shard_id - FIRST_SHARD) as usize].leaseholder = to;
            }
        }
        assert!(plan_transfers(&shards).is_empty(), "{shards:?} do not converge");
        shards.iter().map(|shard| shard.leaseholder).collect()
    }

    #[test]
    fn spreads_idle_leases_and_isolates_busy_ones() {
        assert_eq!(rebalance(3, &[0, 0]), [1, 2]);
        assert!(rebalance(3, &[0; 300]).iter().filter(|node| **node == 1).count() < 115);
        let leaders = rebalance(3, &[5, 1000, 10, 10, 10]);
        assert_eq!(leaders.iter().filter(|node| **node == leaders[1]).count(), 1, "{leaders:?}");
    }

    #[test]
    fn converges_under_random_loads() {
        for seed in 0..400 {
            let rng = SimRng::stream(seed, "balance");
            let loads: Vec<u64> = (0..rng.between(1, 16)).map(|_| 1 << rng.below(13)).collect();
            assert_eq!(rebalance(rng.between(2, 5), &loads)[0], 1, "seed {seed}: the first shard stays");
        }
    }
}
