//! Shard weights for the replica allocator ([`crate::cluster::allocator`]). A weight combines a
//! shard's replication load and its size.
//!
//! Moving a replica copies all of its data, so load is averaged over many minutes, rather than over
//! seconds as for leases ([`super::lease_rebalancer`]). The leaseholder measures the weight and
//! every node learns it, so the next leaseholder continues from the same average. Otherwise a lease
//! transfer would trigger replica moves.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_raft::ShardId;

use crate::cluster::message::ShardWeight;

/// Time constant of the moving average: about two thirds of a load change shows after this time.
const AVERAGING_WINDOW: Duration = Duration::from_secs(600);

/// Size that weighs as much as one entry per second. A shard at the size threshold for splitting
/// then weighs as much as one with 1,000 commits per second.
const BYTES_PER_WEIGHT_UNIT: u64 = 8 << 20;

/// A leaseholder's measurement of one shard.
#[derive(Clone, Copy, Debug)]
pub struct ShardSample {
    /// Sequence number of the lease.
    pub lease: u64,
    /// Cumulative number of log entries in all ranges of the shard.
    pub entries: u64,
    /// Size of the shard in this node's files.
    pub bytes: u64,
}

/// The latest weights of all shards known to this node.
#[derive(Debug, Default)]
pub struct ShardWeights {
    by_shard: BTreeMap<ShardId, ShardWeight>,
    /// The previous sample of each shard that this node led.
    samples: BTreeMap<ShardId, ShardSample>,
    /// Monotonic time of those samples.
    sampled_nanos: u64,
}

impl ShardWeights {
    /// Updates the weights of the shards that this node leads from samples taken at monotonic time
    /// `nanos`.
    pub fn measure(&mut self, nanos: u64, samples: BTreeMap<ShardId, ShardSample>) {
        let elapsed_secs = Duration::from_nanos(nanos.saturating_sub(self.sampled_nanos)).as_secs_f64();
        let window_secs = AVERAGING_WINDOW.as_secs_f64();
        for (&shard_id, current) in &samples {
            let weight =
                self.by_shard.entry(shard_id).or_insert(ShardWeight { shard_id, load: 0.0, bytes: 0 });
            weight.bytes = current.bytes;
            // Compare only samples from the same lease. Between leases the shard may have gained
            // ranges, along with their whole entry count.
            if let Some(previous) =
                self.samples.get(&shard_id).filter(|previous| previous.lease == current.lease)
            {
                let entries = current.entries.saturating_sub(previous.entries) as f64;
                weight.load = (weight.load * window_secs + entries) / (window_secs + elapsed_secs);
            }
        }
        (self.samples, self.sampled_nanos) = (samples, nanos);
    }

    /// Adopts the weights reported by other leaseholders, except for the shards in `led`. Forgets
    /// shards that are not in the ascending `shard_ids`.
    pub fn merge_reported(
        &mut self,
        reported: impl IntoIterator<Item = ShardWeight>,
        shard_ids: &[ShardId],
        led: &[ShardId],
    ) {
        let others = reported.into_iter().filter(|weight| !led.contains(&weight.shard_id));
        self.by_shard.extend(others.map(|weight| (weight.shard_id, weight)));
        self.by_shard.retain(|shard_id, _| shard_ids.binary_search(shard_id).is_ok());
    }

    /// Returns a shard's weight in entries per second, or 0 if it is unknown.
    pub fn get(&self, shard_id: ShardId) -> u64 {
        self.by_shard
            .get(&shard_id)
            .map_or(0, |weight| weight.load as u64 + weight.bytes / BYTES_PER_WEIGHT_UNIT)
    }

    /// Returns a shard's size, or 0 if it is unknown.
    pub fn bytes(&self, shard_id: ShardId) -> u64 {
        self.by_shard.get(&shard_id).map_or(0, |weight| weight.bytes)
    }

    pub fn all(&self) -> Vec<ShardWeight> {
        self.by_shard.values().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measure(weights: &mut ShardWeights, second: u64, lease: u64, entries: u64) {
        let sample = ShardSample { lease, entries, bytes: 50 * BYTES_PER_WEIGHT_UNIT };
        weights.measure(second * 1_000_000_000, BTreeMap::from([(5, sample)]));
    }

    #[test]
    fn weight_tracks_sustained_load_across_lease_transfers() {
        let (mut first, mut next) = (ShardWeights::default(), ShardWeights::default());
        for second in 0..3_600 {
            measure(&mut first, second, 1, 1_000 * second);
            assert!(second > 10 || (50..70).contains(&first.get(5)), "{second}: {first:?}");
        }
        assert!((1_040..=1_050).contains(&first.get(5)), "{first:?}");
        next.merge_reported(first.all(), &[1, 5], &[]);
        measure(&mut next, 7, 2, 3_600_000);
        // A range with a long log has joined the shard.
        measure(&mut next, 8, 3, 90_000_000);
        assert_eq!(next.get(5), first.get(5));
        next.merge_reported([ShardWeight { shard_id: 5, load: 0.0, bytes: 0 }], &[1, 5], &[5]);
        assert_eq!(next.get(5), first.get(5), "the leaseholder's own value wins");
        next.merge_reported(first.all(), &[1], &[]);
        assert_eq!(next.get(5), 0, "the shard no longer exists");
    }
}
