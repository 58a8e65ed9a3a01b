//! Closed timestamps, which let followers serve reads.
//!
//! A leaseholder closes a timestamp when nothing can commit at or below it any more. Later commits
//! are pushed above it, commits in flight have finished, and the lease
//! ([`crate::Store::can_serve`]) ensures that the next leaseholder starts above it, as it would for
//! a read. The leaseholder then sends the timestamp and its applied index to the other replicas. A
//! replica that has applied that index has every commit at or below the timestamp, and may serve
//! reads there from then on, regardless of who leads. Applied entries are identical on all
//! replicas, so the index alone identifies the state and the update need not name a lease.
//!
//! After a restart, a replica has no closed timestamp until the next update. A merge or the
//! installation of a snapshot invalidates it, so readers check both before and after reading
//! ([`crate::Store::is_closed_ts_valid`]).

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use cairn_kv::Timestamp;
use parking_lot::RwLock;

use crate::ShardId;
use crate::message::ShardMessage;
use crate::store::StoreInner;
use crate::store::driver::RaftLoop;

/// A replica's closed timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClosedTimestamp {
    /// The replica has every commit at or below this timestamp, and no more can occur.
    pub ts: Timestamp,
    /// Incremented when the replica's data is replaced or removed.
    generation: u64,
}

/// The closed timestamps of all replicas on a store.
#[derive(Default)]
pub(crate) struct ClosedTimestamps(RwLock<BTreeMap<ShardId, ClosedTimestamp>>);

impl ClosedTimestamps {
    pub(crate) fn get(&self, shard: ShardId) -> Option<ClosedTimestamp> {
        self.0.read().get(&shard).copied().filter(|closed| !closed.ts.is_zero())
    }

    /// Returns whether the replica's data has not been replaced since `seen` was obtained.
    pub(crate) fn is_still_valid(&self, shard: ShardId, seen: ClosedTimestamp) -> bool {
        self.0.read().get(&shard).is_some_and(|closed| closed.generation == seen.generation)
    }

    pub(crate) fn close(&self, shard: ShardId, ts: Timestamp) {
        let mut shards = self.0.write();
        let closed = shards.entry(shard).or_insert(ClosedTimestamp { ts, generation: 0 });
        closed.ts = closed.ts.max(ts);
    }

    /// Invalidates a shard's closed timestamp, before its data is replaced or removed.
    pub(crate) fn invalidate(&self, shard: ShardId) {
        if let Some(closed) = self.0.write().get_mut(&shard) {
            *closed = ClosedTimestamp { ts: Timestamp::ZERO, generation: closed.generation + 1 };
        }
    }
}

impl RaftLoop {
    /// Closes `closed_ts` for a shard whose lease this store holds, and notifies the other
    /// replicas.
    pub(crate) fn close_timestamp(&mut self, inner: &StoreInner, shard: ShardId, closed_ts: Timestamp) {
        let Some(replica) = self.replicas.get_mut(&shard).filter(|replica| replica.lease().is_some()) else {
            return;
        };
        inner.stats.visits.fetch_add(1, Ordering::Relaxed);
        let index = replica.close_timestamp(closed_ts);
        if let Some(closed_ts) = replica.take_closed_timestamp() {
            inner.closed_timestamps.close(shard, closed_ts);
        }
        let min_follower_index = replica.min_follower_index();
        for store in replica.peers() {
            let update =
                ShardMessage { min_follower_index, ..ShardMessage::closed(shard, index, closed_ts.0) };
            self.outgoing.entry(store).or_default().push(update);
        }
    }

    /// Handles a closed timestamp update from a leaseholder. This does not wake the replica.
    pub(crate) fn handle_closed_timestamp(&mut self, inner: &StoreInner, update: &ShardMessage) {
        let Some(replica) = self.replicas.get_mut(&update.shard) else { return };
        inner.stats.visits.fetch_add(1, Ordering::Relaxed);
        if update.closed_index >= replica.min_closed_index {
            replica.pending_close.offer(update.closed_index, Timestamp(update.closed));
        }
        replica.set_min_follower_index(update.min_follower_index);
        if let Some(closed_ts) = replica.take_closed_timestamp() {
            inner.closed_timestamps.close(update.shard, closed_ts);
        }
    }
}

/// A closed timestamp that takes effect once its log index is applied.
#[derive(Default)]
pub(crate) struct PendingClose(Option<(u64, Timestamp)>);

impl PendingClose {
    /// Records that `closed_ts` is closed once `index` is applied. An earlier pending update is
    /// kept instead, because a lagging replica would otherwise never reach any of them.
    pub(crate) fn offer(&mut self, index: u64, closed_ts: Timestamp) {
        self.0.get_or_insert((index, closed_ts));
    }

    /// Takes the pending timestamp if its index is at most `applied`.
    pub(crate) fn take(&mut self, applied: u64) -> Option<Timestamp> {
        let (_, closed_ts) = self.0.take_if(|(index, _)| *index <= applied)?;
        Some(closed_ts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn update_waits_for_its_index() {
        let mut closing = PendingClose::default();
        closing.offer(7, Timestamp(70));
        closing.offer(9, Timestamp(90));
        assert_eq!(closing.take(6), None);
        assert_eq!(closing.take(8), Some(Timestamp(70)));
        assert_eq!(closing.take(9), None, "the second update was dropped");
    }

    #[test]
    fn invalidation_voids_earlier_lookups() {
        let timestamps = ClosedTimestamps::default();
        timestamps.close(1, Timestamp(5));
        timestamps.close(1, Timestamp(3));
        let seen = timestamps.get(1).expect("closed");
        assert_eq!(seen.ts, Timestamp(5));
        assert!(timestamps.is_still_valid(1, seen));
        timestamps.invalidate(1);
        assert!(!timestamps.is_still_valid(1, seen));
        assert_eq!(timestamps.get(1), None, "nothing of the new content is closed");
        timestamps.close(1, Timestamp(4));
        assert!(!timestamps.is_still_valid(1, seen));
    }
}
