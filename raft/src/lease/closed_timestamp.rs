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
//! Closed timestamps are not persisted. After a restart, the next update restores them. Installing
//! a snapshot invalidates them, so readers check both before and after reading
//! ([`crate::Store::is_closed_ts_valid`]).
//!
//! **Idle ranges share one update.** Updates for an idle range would repeat the same index.
//! Instead, the leaseholder announces once that the range has joined a numbered *idle set*. From
//! then on, the update for the shard's lease range closes the timestamp for the whole set.
//!
//! - A replica joins the set only if it has applied the index in that announcement. It therefore
//!   closes exactly what individual updates would have closed, even if messages are lost, delayed
//!   or duplicated.
//! - A set ends permanently when any of its ranges has activity, or when any range on the
//!   leaseholder's store changes leader or lease. The next timestamp is sent per range and starts a
//!   new set.
//! - The lease range's update says how many of the receiver's ranges should be in the set. A store
//!   that has fewer reports this, which also ends the set.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use cairn_kv::Timestamp;
use cairn_kv::env::NodeId;
use parking_lot::RwLock;

use crate::RangeId;
use crate::message::RangeMessage;
use crate::store::StoreInner;
use crate::store::driver::RaftLoop;

/// Number of individual updates that a range gets after any activity. This keeps an occasionally
/// written range from ending every idle set.
const UPDATES_BEFORE_IDLE: u32 = 5;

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
pub(crate) struct ClosedTimestamps(RwLock<ClosedState>);

#[derive(Default)]
struct ClosedState {
    ranges: BTreeMap<RangeId, ClosedTimestamp>,
    /// The most recently announced idle set of each shard, by lease range.
    idle_sets: BTreeMap<RangeId, LocalIdleSet>,
}

/// The leaseholder's store, its incarnation, and the number that it assigned to the set.
type IdleSetId = (NodeId, u64, u64);

/// The local members of an idle set and their closed timestamp.
#[derive(Default)]
struct LocalIdleSet {
    id: IdleSetId,
    ranges: BTreeSet<RangeId>,
    closed: Timestamp,
}

impl ClosedState {
    fn close(&mut self, range: RangeId, ts: Timestamp) {
        let closed = self.ranges.entry(range).or_insert(ClosedTimestamp { ts, generation: 0 });
        closed.ts = closed.ts.max(ts);
    }
}

impl ClosedTimestamps {
    pub(crate) fn get(&self, range: RangeId) -> Option<ClosedTimestamp> {
        let state = self.0.read();
        let own = *state.ranges.get(&range)?;
        let idle_sets = state.idle_sets.values().filter(|idle_set| idle_set.ranges.contains(&range));
        let ts = idle_sets.fold(own.ts, |ts, idle_set| ts.max(idle_set.closed));
        (!ts.is_zero()).then_some(ClosedTimestamp { ts, ..own })
    }

    /// Returns whether the replica's data has not been replaced since `seen` was obtained.
    pub(crate) fn is_still_valid(&self, range: RangeId, seen: ClosedTimestamp) -> bool {
        self.0.read().ranges.get(&range).is_some_and(|closed| closed.generation == seen.generation)
    }

    pub(crate) fn close(&self, range: RangeId, closed_ts: Timestamp) {
        self.0.write().close(range, closed_ts);
    }

    /// Closes `closed_ts` for a range and adds the range to an idle set of its shard.
    fn join_idle_set(&self, lease_range: RangeId, id: IdleSetId, range: RangeId, closed_ts: Timestamp) {
        let mut state = self.0.write();
        state.close(range, closed_ts);
        let mut idle_set = state.idle_sets.remove(&lease_range).unwrap_or_default();
        if idle_set.id != id {
            let ended = std::mem::replace(&mut idle_set, LocalIdleSet { id, ..LocalIdleSet::default() });
            ended.ranges.into_iter().for_each(|range| state.close(range, ended.closed));
        }
        idle_set.ranges.insert(range);
        state.idle_sets.insert(lease_range, idle_set);
    }

    /// Closes a timestamp for all ranges in an idle set. Returns their number.
    fn close_idle_set(&self, lease_range: RangeId, id: IdleSetId, closed_ts: Timestamp) -> u64 {
        let mut state = self.0.write();
        let Some(idle_set) = state.idle_sets.get_mut(&lease_range).filter(|idle_set| idle_set.id == id)
        else {
            return 0;
        };
        idle_set.closed = idle_set.closed.max(closed_ts);
        idle_set.ranges.len() as u64
    }

    /// Invalidates a range's closed timestamp, before its data is replaced or removed.
    pub(crate) fn invalidate(&self, range: RangeId) {
        let mut state = self.0.write();
        state.idle_sets.retain(|_, idle_set| {
            idle_set.ranges.remove(&range);
            !idle_set.ranges.is_empty()
        });
        let closed =
            state.ranges.entry(range).or_insert(ClosedTimestamp { ts: Timestamp::ZERO, generation: 0 });
        *closed = ClosedTimestamp { ts: Timestamp::ZERO, generation: closed.generation + 1 };
    }
}

/// The leaseholder's state for its shard's idle set.
#[derive(Default)]
pub(crate) struct IdleSet {
    /// Number of the current set, or `None` if it has ended.
    number: Option<u64>,
    /// Ranges outside the set, with the minimum number of updates before each may join.
    active: BTreeMap<RangeId, u32>,
    /// Number of ranges in the set that have a replica on each store.
    sizes: BTreeMap<NodeId, u64>,
}

impl IdleSet {
    /// Records activity in a range, which ends the set if the range was in it.
    pub(crate) fn mark_active(&mut self, range: RangeId) {
        if self.active.insert(range, UPDATES_BEFORE_IDLE).is_none() {
            self.number = None;
        }
    }

    /// Ends the set with this number, because a store reported missing members.
    pub(crate) fn end_if_current(&mut self, number: u64) {
        self.number.take_if(|present| *present == number);
    }
}

impl RaftLoop {
    /// Closes `closed_ts` for all ranges of a shard that this store leads, and notifies their other
    /// replicas.
    pub(crate) fn close_timestamp(&mut self, inner: &StoreInner, lease_range: RangeId, closed_ts: Timestamp) {
        let idle_set = self.idle_sets.entry(lease_range).or_default();
        // The end of the batch marks touched ranges as active, but that has not happened yet.
        let is_of_shard =
            |range: &&RangeId| self.replicas.get(*range).is_some_and(|of| of.lease_range() == lease_range);
        self.touched.iter().filter(is_of_shard).for_each(|range| idle_set.mark_active(*range));
        let number = *idle_set.number.get_or_insert_with(|| {
            for range in self
                .shards
                .iter()
                .filter(|shard| shard.lease_range == lease_range)
                .flat_map(|shard| &shard.led)
            {
                idle_set.active.entry(*range).or_insert(0);
            }
            idle_set.sizes.clear();
            self.last_idle_set += 1;
            self.last_idle_set
        });
        let id = (inner.identity.store, inner.cluster.liveness.read().incarnation(), number);
        let lease_replica =
            self.replicas.get(&lease_range).filter(|lease_replica| lease_replica.shard_lease().is_some());
        let recipients: Option<Vec<NodeId>> =
            lease_replica.map(|lease_replica| lease_replica.peers().collect());
        // Send the lease range's update last, because it counts the ranges that have joined.
        let mut ranges: Vec<RangeId> = idle_set.active.keys().copied().collect();
        ranges.sort_by_key(|range| *range == lease_range);
        inner.stats.visits.fetch_add(ranges.len() as u64, Ordering::Relaxed);
        for range in ranges {
            let Some(replica) = self.replicas.get_mut(&range).filter(|replica| replica.lease().is_some())
            else {
                continue;
            };
            let index = replica.close_timestamp(closed_ts);
            if let Some(closed_ts) = replica.take_closed_timestamp() {
                inner.closed_timestamps.close(range, closed_ts);
            }
            let updates_left = idle_set.active[&range];
            let joins = updates_left == 0
                && range != lease_range
                && recipients
                    .as_ref()
                    .is_some_and(|recipients| replica.peers().all(|store| recipients.contains(&store)));
            if joins {
                idle_set.active.remove(&range);
                inner.closed_timestamps.join_idle_set(lease_range, id, range, closed_ts);
            } else {
                idle_set.active.insert(range, updates_left.saturating_sub(1));
            }
            if range == lease_range {
                inner.closed_timestamps.close_idle_set(lease_range, id, closed_ts);
            }
            let min_follower_index = replica.min_follower_index();
            for store in replica.peers() {
                let mut update =
                    RangeMessage { min_follower_index, ..RangeMessage::closed(range, index, closed_ts.0) };
                if joins {
                    update.idle_set = number;
                    *idle_set.sizes.entry(store).or_default() += 1;
                } else if let Some(size) = idle_set.sizes.get(&store).filter(|_| range == lease_range) {
                    (update.idle_set, update.idle_set_size) = (number, *size);
                }
                self.outgoing.entry(store).or_default().push(update);
            }
        }
    }

    /// Handles a closed timestamp update from the given incarnation of store `from`. This does not
    /// count as activity in any range.
    pub(crate) fn handle_closed_timestamp(
        &mut self,
        inner: &StoreInner,
        from: NodeId,
        incarnation: u64,
        update: &RangeMessage,
    ) {
        let (range, closed_ts, id) =
            (update.range, Timestamp(update.closed), (from, incarnation, update.idle_set));
        let is_incomplete = update.idle_set_size != 0
            && inner.closed_timestamps.close_idle_set(range, id, closed_ts) < update.idle_set_size;
        let Some(replica) = self.replicas.get_mut(&range) else { return };
        inner.stats.visits.fetch_add(1, Ordering::Relaxed);
        replica.pending_close.offer(update.closed_index, closed_ts);
        replica.set_min_follower_index(update.min_follower_index);
        if let Some(closed_ts) = replica.take_closed_timestamp() {
            inner.closed_timestamps.close(range, closed_ts);
        }
        if is_incomplete {
            let report = RangeMessage {
                idle_set: update.idle_set,
                ..RangeMessage::membership_query(range, replica.id())
            };
            self.outgoing.entry(from).or_default().push(report);
        }
        if update.idle_set != 0 && update.idle_set_size == 0 && replica.has_applied(update.closed_index) {
            inner.closed_timestamps.join_idle_set(replica.lease_range(), id, range, closed_ts);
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

    #[test]
    fn idle_set_closes_only_its_members() {
        let (timestamps, lease_replica, second) = (ClosedTimestamps::default(), (1, 1, 1), (1, 2, 1));
        let closed = || [2, 3].map(|range| timestamps.get(range).map_or(0, |complete| complete.ts.0));
        timestamps.join_idle_set(1, lease_replica, 2, Timestamp(5));
        timestamps.join_idle_set(1, lease_replica, 3, Timestamp(5));
        assert_eq!((timestamps.close_idle_set(1, lease_replica, Timestamp(7)), closed()), (2, [7, 7]));
        assert_eq!((timestamps.close_idle_set(1, second, Timestamp(8)), closed()), (0, [7, 7]));
        timestamps.join_idle_set(1, second, 2, Timestamp(8));
        assert_eq!((timestamps.close_idle_set(1, second, Timestamp(9)), closed()), (1, [9, 7]));
        timestamps.invalidate(2);
        assert_eq!((timestamps.close_idle_set(1, second, Timestamp(10)), closed()), (0, [0, 7]));
    }
}
