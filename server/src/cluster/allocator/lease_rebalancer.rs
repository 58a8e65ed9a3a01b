//! Lease placement: pure functions from shard loads to the next lease transfers.
//!
//! **A lease follows its clients.** If one node, or else one locality, is the source of 3/4 of a
//! shard's operations, the lease moves there. It stays while that share is above 2/3. A load that
//! has ended attracts no lease.
//!
//! **Otherwise leases even out the load.** A node transfers a lease only if the target then has at
//! least 10% less load than this node has now. Every transfer thus narrows the gap between two
//! nodes, so rebalancing converges even if loads fluctuate slightly. The first shard, which holds
//! the catalog, never moves for this reason.
//!
//! **The target need not have a replica.** One then moves there first ([`super`]). Such a node
//! counts as somewhat busier, and is passed over if it has much more than the mean load. A large
//! shard is copied only for an imbalance that lasts ([`CopyTimer`]).
//!
//! Load is measured in reads and commits ([`ShardLoad`]). Each lease also has a base load, so that
//! idle shards are spread across nodes too. That of a bucket shard is large enough to outweigh the
//! fluctuations of a light load. Each node decides about its own leases and announces their
//! targets. Two nodes that choose the same target at the same moment can overshoot, which a later
//! transfer corrects.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use cairn_kv::env::NodeId;
use cairn_raft::ShardId;
use cairn_raft::store::FIRST_SHARD;
use cairn_txn::ShardLoad;

use super::placement::ClusterView;

/// Minimum base load of a lease, in operations per second.
const MIN_BASE_LOAD: u64 = 10;

/// Base load of a lease with the mean number of buckets per node, in operations per second.
const BUCKET_BASE_LOAD: u64 = 100;

/// A shard's load is averaged over this many intervals of at least [`MIN_INTERVAL`].
const INTERVALS: usize = 10;
const MIN_INTERVAL: Duration = Duration::from_millis(900);

/// A lease does not follow fewer operations per second, whose sample would be too small.
const MIN_FOLLOWED_LOAD: f64 = 50.0;

/// The share of a shard's operations that attracts its lease, and the share that keeps it.
const ATTRACTING_SHARE: f64 = 3.0 / 4.0;
const KEEPING_SHARE: f64 = 2.0 / 3.0;

/// The rebalancer's view of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardLease {
    pub shard_id: ShardId,
    /// For the shard of another node, the announced target if there is one.
    pub leaseholder: NodeId,
    /// Operations per second.
    pub load: u64,
    /// Its buckets, as a percentage of the mean per node.
    pub bucket_share: u64,
    /// Whether the lease cannot move yet. Such leases are planned last.
    pub is_held_back: bool,
    /// How long its node must have needed copies before this shard is copied.
    pub copy_delay: Duration,
    /// The nodes that could hold the lease, including the leaseholder. If empty, the lease stays.
    pub candidates: Vec<LeaseCandidate>,
}

/// A node that could hold a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseCandidate {
    pub node: NodeId,
    /// See [`LoadTracker::closeness`].
    pub closeness: usize,
    /// Whether the node has no replica of the shard.
    pub needs_copy: bool,
}

/// Measures for how long every plan of this node has needed a copy.
///
/// The time is not kept per shard or target: under a steady load, noise decides which of several
/// equal ones a plan picks, so none of them might ever become due.
#[derive(Debug, Default)]
pub struct CopyTimer {
    since_nanos: Option<u64>,
}

/// Measures the load of the shards whose leases this node holds, and remembers that of the others.
#[derive(Debug, Default)]
pub struct LoadTracker {
    /// Operations per second of all shards. The next leaseholder uses this until it has measured.
    rates: BTreeMap<ShardId, u64>,
    local: BTreeMap<ShardId, LoadHistory>,
}

/// The latest readings under one lease, oldest first, with their monotonic times.
#[derive(Debug, Default)]
struct LoadHistory(VecDeque<(u64, ShardLoad)>);

/// Returns the leases to transfer, each with its target, in a cluster of `nodes` nodes.
pub fn plan_transfers(shards: &[ShardLease], nodes: usize) -> BTreeMap<ShardId, NodeId> {
    let total: u64 = shards.iter().map(|shard| shard.load).sum();
    let base_load = (total / (8 * shards.len().max(1) as u64)).max(MIN_BASE_LOAD);
    let work_of =
        |shard: &ShardLease| shard.load + base_load.max(BUCKET_BASE_LOAD * shard.bucket_share / 100);
    let mut loads: BTreeMap<NodeId, u64> = BTreeMap::new();
    for shard in shards {
        *loads.entry(shard.leaseholder).or_default() += work_of(shard);
    }
    let max_load_for_copy = loads.values().sum::<u64>() * 3 / (2 * nodes.max(1) as u64);
    let mut heaviest_first: Vec<&ShardLease> = shards.iter().collect();
    heaviest_first.sort_by_key(|shard| (shard.is_held_back, Reverse(work_of(shard))));
    let mut transfers = BTreeMap::new();
    for shard in heaviest_first {
        let load_of = |node: NodeId| loads.get(&node).copied().unwrap_or(0);
        let (from, work) = (shard.leaseholder, work_of(shard));
        let eligible =
            shard.candidates.iter().filter(|to| !to.needs_copy || load_of(to.node) <= max_load_for_copy);
        let ranked = eligible.map(|to| {
            let cost = load_of(to.node) + if to.needs_copy { work / 4 } else { 0 };
            // Break ties differently at each node, so that they rarely choose the same target.
            (Reverse(to.closeness), cost, (to.node * 31 + from * 17).wrapping_pow(2) % 101, to.node)
        });
        let Some((Reverse(closeness), cost, _, to)) = ranked.min() else { continue };
        let evens_out = shard.shard_id != FIRST_SHARD && (cost + work) * 10 <= load_of(from) * 9;
        if evens_out || !shard.candidates.iter().any(|own| own.node == from && own.closeness == closeness) {
            let after = [(from, load_of(from) - work), (to, load_of(to) + work)];
            loads.extend(after);
            transfers.insert(shard.shard_id, to);
        }
    }
    transfers
}

impl CopyTimer {
    /// Records the `wanted` transfers at monotonic time `nanos`, and removes the candidates that
    /// need a copy from the shards whose delay has not passed.
    pub fn postpone_copies(
        &mut self,
        nanos: u64,
        wanted: &BTreeMap<ShardId, NodeId>,
        shards: &mut [ShardLease],
    ) {
        let needs_copy = shards.iter().any(|shard| {
            shard.candidates.iter().any(|to| to.needs_copy && wanted.get(&shard.shard_id) == Some(&to.node))
        });
        self.since_nanos = needs_copy.then_some(self.since_nanos.unwrap_or(nanos));
        let waited = Duration::from_nanos(nanos.saturating_sub(self.since_nanos.unwrap_or(nanos)));
        for shard in shards.iter_mut().filter(|shard| waited < shard.copy_delay) {
            shard.candidates.retain(|to| !to.needs_copy);
        }
    }
}

impl LoadTracker {
    /// Records the counters of the shards that this node leads, at monotonic time `nanos`.
    pub fn measure(&mut self, nanos: u64, shards: impl IntoIterator<Item = (ShardId, ShardLoad)>) {
        let mut earlier = std::mem::take(&mut self.local);
        for (shard_id, counters) in shards {
            let mut history = earlier.remove(&shard_id).unwrap_or_default();
            history.record(nanos, counters);
            self.rates.extend(history.rate().map(|rate| (shard_id, rate as u64)));
            self.local.insert(shard_id, history);
        }
    }

    /// Adopts the loads that other leaseholders report, and forgets the shards that no longer
    /// exist.
    pub fn merge_reported(
        &mut self,
        reported: impl Iterator<Item = (ShardId, u64)>,
        exists: impl Fn(ShardId) -> bool,
    ) {
        self.rates.extend(reported.filter(|(shard_id, _)| !self.local.contains_key(shard_id)));
        self.rates.retain(|shard_id, _| exists(*shard_id));
    }

    /// Returns the operations per second of a shard, or 0 if they are unknown.
    pub fn rate(&self, shard_id: ShardId) -> u64 {
        self.rates.get(&shard_id).copied().unwrap_or(0)
    }

    /// Returns true if the rate of a local shard still reflects a load that has ended.
    pub fn is_fading(&self) -> bool {
        self.local.iter().any(|(shard_id, history)| {
            let (rate, latest) = (self.rate(*shard_id) as f64, history.interval_rates().pop());
            rate >= MIN_FOLLOWED_LOAD / 2.0 && latest.is_none_or(|latest| 4.0 * latest < rate)
        })
    }

    /// Returns how close `node` is to most of the clients of a local shard: the number of tiers in
    /// its narrowest locality that has enough of the load, or the maximum if it has that alone.
    pub fn closeness(
        &self,
        shard_id: ShardId,
        node: NodeId,
        has_lease: bool,
        nodes: &ClusterView<'_>,
    ) -> usize {
        // A bulk load outweighs the other clients for as long as it remains in the history.
        let history = self.local.get(&shard_id).filter(|history| has_lease || history.is_sustained());
        let clients = history.map(LoadHistory::rates_by_gateway).unwrap_or_default();
        let total: f64 = clients.iter().map(|(_, rate)| rate).sum();
        let needed = match has_lease {
            true => KEEPING_SHARE * total.max(MIN_FOLLOWED_LOAD / 2.0),
            false => ATTRACTING_SHARE * total.max(MIN_FOLLOWED_LOAD),
        };
        let shared_tiers = |gateway: NodeId| match gateway == node {
            true => usize::MAX,
            false => nodes.tiers(node).zip(nodes.tiers(gateway)).take_while(|(a, b)| a == b).count(),
        };
        let mut nearest: Vec<(usize, f64)> =
            clients.into_iter().map(|(gateway, rate)| (shared_tiers(gateway), rate)).collect();
        nearest.sort_by_key(|(closeness, _)| Reverse(*closeness));
        let mut sum = 0.0;
        let enough = nearest.into_iter().find(|(_, rate)| {
            sum += rate;
            sum >= needed
        });
        enough.map_or(0, |(closeness, _)| closeness)
    }
}

impl LoadHistory {
    fn record(&mut self, nanos: u64, counters: ShardLoad) {
        // The counters restart with each lease.
        self.0.retain(|(_, earlier)| earlier.lease == counters.lease);
        if self.0.back().is_none_or(|(at, _)| nanos >= at + MIN_INTERVAL.as_nanos() as u64) {
            self.0.push_back((nanos, counters));
        }
        if self.0.len() > INTERVALS + 1 {
            self.0.pop_front();
        }
    }

    /// Returns the operations per second in each interval.
    fn interval_rates(&self) -> Vec<f64> {
        let intervals = self.0.iter().zip(self.0.iter().skip(1));
        intervals
            .map(|((start, before), (end, after))| {
                (after.operations - before.operations) as f64 * 1e9 / (end - start) as f64
            })
            .collect()
    }

    /// Returns the mean operations per second, or `None` if the lease is too new. A burst in less
    /// than a third of the intervals at most doubles the result, so that it moves no lease.
    fn rate(&self) -> Option<f64> {
        let mut rates = self.interval_rates();
        rates.sort_by(f64::total_cmp);
        let count = Some(rates.len()).filter(|count| *count >= 2)?;
        Some((rates.iter().sum::<f64>() / count as f64).min(2.0 * rates[(2 * count - 1) / 3]))
    }

    /// Returns whether one of the last two intervals has at least half the mean load.
    fn is_sustained(&self) -> bool {
        let rates = self.interval_rates();
        let mean = rates.iter().sum::<f64>() / rates.len() as f64;
        rates.iter().rev().take(2).any(|rate| 2.0 * rate >= mean)
    }

    /// Divides [`LoadHistory::rate`] among the gateways. Empty while the sample is too small.
    fn rates_by_gateway(&self) -> Vec<(NodeId, f64)> {
        let Some(rate) = self.rate().filter(|_| self.0.len() > INTERVALS / 2) else { return Vec::new() };
        let (first, last) = (&self.0[0].1.by_gateway, &self.0[self.0.len() - 1].1.by_gateway);
        let counts = || last.iter().map(|(node, count)| (*node, count - first.get(node).unwrap_or(&0)));
        let total = counts().map(|(_, count)| count).sum::<u64>().max(1);
        counts().map(|(node, count)| (node, rate * count as f64 / total as f64)).collect()
    }
}

#[cfg(test)]
mod tests {
    use cairn_kv::sim::SimRng;

    use super::*;
    use crate::cluster::allocator::placement::DowntimeTracker;

    /// Returns a lease on node 1. Nodes 1 to 3 have replicas.
    fn lease(shard_id: ShardId, load: u64, nodes: u64) -> ShardLease {
        let candidate = |node| LeaseCandidate { node, closeness: 0, needs_copy: node > 3 };
        let candidates = (1..=nodes).map(candidate).collect();
        ShardLease { shard_id, leaseholder: 1, load, candidates, ..ShardLease::default() }
    }

    /// Applies transfers until there are no more. Returns the leaseholders.
    fn converge(shards: &mut [ShardLease]) -> Vec<NodeId> {
        let nodes = shards[0].candidates.len();
        for _ in 0..20 {
            for (shard_id, to) in plan_transfers(shards, nodes) {
                let shard = &mut shards[(shard_id - FIRST_SHARD) as usize];
                (shard.leaseholder, shard.candidates[to as usize - 1].needs_copy) = (to, false);
            }
        }
        assert!(plan_transfers(shards, nodes).is_empty(), "{shards:?} do not converge");
        shards.iter().map(|shard| shard.leaseholder).collect()
    }

    fn rebalance(nodes: u64, loads: &[u64]) -> Vec<NodeId> {
        converge(&mut Vec::from_iter((FIRST_SHARD..).zip(loads).map(|(id, load)| lease(id, *load, nodes))))
    }

    #[test]
    fn each_node_gets_one_bucket_shard_and_keeps_it_under_a_light_load() {
        let mut shards = Vec::from_iter((FIRST_SHARD..).take(11).map(|id| lease(id, 0, 9)));
        shards[2..].iter_mut().for_each(|shard| shard.bucket_share = 98);
        let mut leaseholders = converge(&mut shards).split_off(2);
        leaseholders.sort_unstable();
        assert_eq!(leaseholders, Vec::from_iter(1..=9));
        let rng = SimRng::stream(0, "noise");
        for _ in 0..1_000 {
            shards[2..].iter_mut().for_each(|shard| shard.load = rng.between(5, 40));
            assert!(
                plan_transfers(&shards, 9).keys().all(|shard_id| *shard_id == FIRST_SHARD + 1),
                "{shards:?}"
            );
        }
    }

    #[test]
    fn replicas_follow_clients_only_until_their_node_is_busy() {
        let mut shards = Vec::from_iter((FIRST_SHARD..).take(9).map(|id| lease(id, 500, 9)));
        converge(&mut shards);
        shards[1..].iter_mut().for_each(|shard| shard.candidates[8].closeness = usize::MAX);
        assert_eq!(converge(&mut shards).iter().filter(|node| **node == 9).count(), 2);
    }

    /// Returns the targets for two shards on node 1 with these loads. Nodes 2 and 3 have the load
    /// `others`, and node 4 is idle.
    fn delayed_targets(timer: &mut CopyTimer, second: u64, loads: [u64; 2], others: u64) -> Vec<NodeId> {
        let own = |id, load| ShardLease { copy_delay: Duration::from_secs(60), ..lease(id, load, 4) };
        let remote = |node| ShardLease { leaseholder: node, ..lease(node, others, 0) };
        let mut shards = [remote(2), remote(3), own(4, loads[0]), own(5, loads[1])];
        let wanted = plan_transfers(&shards, 4);
        timer.postpone_copies(second * 1_000_000_000, &wanted, &mut shards);
        plan_transfers(&shards, 4).into_values().collect()
    }

    #[test]
    fn only_a_lasting_imbalance_copies_a_shard() {
        let mut timer = CopyTimer::default();
        for second in 0..600 {
            let others = if second % 60 < 50 { 1_000 } else { 0 };
            let targets = delayed_targets(&mut timer, second, [1_000, 1_000], others);
            assert!(!targets.contains(&4), "second {second}");
        }
        // The two shards take turns as the heavier one.
        let copied = (600..700_u64).find(|&second| {
            delayed_targets(&mut timer, second, [1_000, 990 + second % 2 * 20], 1_000) == [4]
        });
        assert_eq!(copied, Some(660));
    }

    #[test]
    fn lease_goes_to_a_replica_while_a_copy_is_postponed() {
        let targets = delayed_targets(&mut CopyTimer::default(), 0, [1_000, 1_000], 500);
        assert!(matches!(targets[..], [2 | 3]), "{targets:?}");
    }

    #[test]
    fn short_burst_is_no_load() {
        let rate = |busy: std::ops::Range<u64>| {
            let mut loads = LoadTracker::default();
            for second in 0..=10 {
                let operations = 1_000 * (second.clamp(busy.start, busy.end) - busy.start);
                loads
                    .measure(second * 1_000_000_000, [(1, ShardLoad { operations, ..ShardLoad::default() })]);
            }
            (loads.rate(1), loads.is_fading())
        };
        assert_eq!([rate(7..10), rate(5..10), rate(0..8)], [(0, false), (500, false), (800, true)]);
    }

    #[test]
    fn load_that_has_ended_attracts_no_lease() {
        let downtime = DowntimeTracker::new(Duration::from_secs(300));
        let nodes = ClusterView { members: &[], downtime: &downtime, replication_factor: 3 };
        // Node 1 has a light, steady load, and node 2 a heavy one during `busy`.
        let attracts = |busy: std::ops::Range<u64>| {
            let mut loads = LoadTracker::default();
            for second in 0..=10 {
                let bulk = 1_000 * (second.clamp(busy.start, busy.end) - busy.start);
                let by_gateway = BTreeMap::from([(1, 50 * second), (2, bulk)]);
                let counters = ShardLoad { lease: 1, operations: by_gateway.values().sum(), by_gateway };
                loads.measure(second * 1_000_000_000, [(1, counters)]);
            }
            loads.closeness(1, 2, false, &nodes) > 0
        };
        assert_eq!([0..3, 0..8, 0..9, 4..10].map(attracts), [false, false, true, true]);
    }

    #[test]
    fn spreads_idle_leases_and_isolates_busy_ones() {
        assert_eq!(rebalance(2, &[0, 0]), [1, 2]);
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
