//! How heavy crews are for the nodes that have their replicas ([`super::seats`]): by what is replicated under them, and by their bytes.
//!
//! A vote that moves has all data copied. So the load that counts is that of many minutes, not of seconds as for leases ([`super::balance`]). A
//! leaseholder measures it, and every node hears of it: whoever has the lease next goes on from there. Else a lease that moves would have votes move.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_raft::RangeId;

use super::message::Weight;

/// A change of load shows by two thirds after so long.
const MEMORY: Duration = Duration::from_secs(600);

/// So many bytes weigh as much as an entry a second: a crew that is cut for its size half as much as one that is cut for its load.
const BYTES: u64 = 8 << 20;

/// What a leaseholder finds of its crew.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    /// Sequence of its lease.
    pub lease: u64,
    /// Entries so far, in all of its ranges.
    pub entries: u64,
    /// What it has in the node's files.
    pub bytes: u64,
}

/// The weights of all crews, as far as a node knows them.
#[derive(Debug, Default)]
pub struct Weights {
    known: BTreeMap<RangeId, Weight>,
    /// The last ones, of the crews that were led here.
    readings: BTreeMap<RangeId, Reading>,
    /// Monotonic time of those.
    nanos: u64,
}

impl Weights {
    /// At `nanos` of monotonic time the node leads these crews, by captain.
    pub fn measure(&mut self, nanos: u64, readings: BTreeMap<RangeId, Reading>) {
        let passed = Duration::from_nanos(nanos.saturating_sub(self.nanos)).as_secs_f64();
        let memory = MEMORY.as_secs_f64();
        for (&captain, now) in &readings {
            let weight = self.known.entry(captain).or_insert(Weight { captain, load: 0.0, bytes: 0 });
            weight.bytes = now.bytes;
            // Between two leases ranges may have come, with all entries that they ever had.
            if let Some(before) = self.readings.get(&captain).filter(|before| before.lease == now.lease) {
                let entries = now.entries.saturating_sub(before.entries) as f64;
                weight.load = (weight.load * memory + entries) / (memory + passed);
            }
        }
        (self.readings, self.nanos) = (readings, nanos);
    }

    /// Other leaseholders have `told` of their crews. There are those of these `captains`, of which some are `led` here.
    pub fn hear(&mut self, told: impl IntoIterator<Item = Weight>, captains: &[RangeId], led: &[RangeId]) {
        let others = told.into_iter().filter(|weight| !led.contains(&weight.captain));
        self.known.extend(others.map(|weight| (weight.captain, weight)));
        self.known.retain(|captain, _| captains.contains(captain));
    }

    /// That of a captain's crew, in entries a second.
    pub fn of(&self, captain: RangeId) -> u64 {
        self.known.get(&captain).map_or(0, |weight| weight.load as u64 + weight.bytes / BYTES)
    }

    /// All of them.
    pub fn all(&self) -> Vec<Weight> {
        self.known.values().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measure(weights: &mut Weights, second: u64, lease: u64, entries: u64) {
        let reading = Reading { lease, entries, bytes: 50 * BYTES };
        weights.measure(second * 1_000_000_000, BTreeMap::from([(5, reading)]));
    }

    #[test]
    fn load_weighs_when_it_lasts_and_goes_with_the_lease() {
        let (mut first, mut next) = (Weights::default(), Weights::default());
        for second in 0..3_600 {
            measure(&mut first, second, 1, 1_000 * second);
            assert!(second > 10 || (50..70).contains(&first.of(5)), "{second}: {first:?}");
        }
        assert!((1_040..=1_050).contains(&first.of(5)), "{first:?}");
        next.hear(first.all(), &[1, 5], &[]);
        measure(&mut next, 7, 2, 3_600_000);
        // A range with a long log has joined it.
        measure(&mut next, 8, 3, 90_000_000);
        assert_eq!(next.of(5), first.of(5));
        next.hear([Weight { captain: 5, load: 0.0, bytes: 0 }], &[1, 5], &[5]);
        assert_eq!(next.of(5), first.of(5), "who leads knows best");
        next.hear(first.all(), &[1], &[]);
        assert_eq!(next.of(5), 0, "it has ended");
    }
}
