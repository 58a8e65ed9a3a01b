//! Closed timestamps: up to when a replica has all of its range's past.
//!
//! A leaseholder closes a timestamp once nothing can commit at or below it any more: later commits are put
//! above it, those under way have been waited for, and by its lease ([`crate::Store::serves`]) whoever leads
//! next starts above it, as above a read. It then tells the other replicas, with the index of the last
//! entry that it has applied. A replica that has applied that entry lacks nothing at or below the timestamp,
//! and serves reads there for ever after, whoever leads. Entries that are applied are the same in all
//! replicas, so the index alone says which history is meant; the lease it was closed under does not matter.
//!
//! What is known of it is lost with a restart and comes again. It is void while a snapshot is put in the
//! replica's place: readers look before and after ([`crate::Store::is_still`]).
//!
//! **Ranges to which nothing happens are told together.** The word for such a range would name the same entry again and again. So it
//! says once that the range is in a *lull*, which has a number; from then on the captain's word closes its timestamp in all ranges of that lull.
//!
//! - A replica counts itself in only where it has applied that entry. So it takes for closed just what a word of its own would say,
//!   whatever is lost, late or repeated.
//! - A lull ends for good as soon as anything happens to one of its ranges, or any range here has another leader or lease. The next
//!   timestamp is told to each range, and begins another one.
//! - The captain's word says how many ranges a store should have in the lull. One that has not says so, which ends it, too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use cairn_kv::Timestamp;
use cairn_kv::seam::NodeId;
use parking_lot::RwLock;

use crate::RangeId;
use crate::driver::Core;
use crate::message::RangeMessage;
use crate::store::Inner;

/// So many timestamps are told to a range by itself after something has happened to it: one that is written to now and then is not to end
/// each lull.
const RESTLESS_FOR: u32 = 5;

/// How far back, from now, a replica's past is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Complete {
    /// All that was, or will be, committed at or below it is there.
    pub upto: Timestamp,
    /// Rises when the replica's content is exchanged.
    generation: u64,
}

/// What the replicas of a store have of the past.
#[derive(Default)]
pub(crate) struct Pasts(RwLock<Heard>);

#[derive(Default)]
struct Heard {
    ranges: BTreeMap<RangeId, Complete>,
    /// By captain, the lull that was heard of last.
    lulls: BTreeMap<RangeId, Lulled>,
}

/// A store, its life, and the number that it has given to a lull.
type LullId = (NodeId, u64, u64);

/// What is here of a lull.
#[derive(Default)]
struct Lulled {
    id: LullId,
    ranges: BTreeSet<RangeId>,
    upto: Timestamp,
}

impl Heard {
    fn close(&mut self, range: RangeId, upto: Timestamp) {
        let complete = self.ranges.entry(range).or_insert(Complete { upto, generation: 0 });
        complete.upto = complete.upto.max(upto);
    }
}

impl Pasts {
    pub(crate) fn get(&self, range: RangeId) -> Option<Complete> {
        let heard = self.0.read();
        let own = *heard.ranges.get(&range)?;
        let lulls = heard.lulls.values().filter(|lull| lull.ranges.contains(&range));
        let upto = lulls.fold(own.upto, |upto, lull| upto.max(lull.upto));
        (!upto.is_zero()).then_some(Complete { upto, ..own })
    }

    /// The content is the same as when `seen` was looked up.
    pub(crate) fn is_still(&self, range: RangeId, seen: Complete) -> bool {
        self.0.read().ranges.get(&range).is_some_and(|complete| complete.generation == seen.generation)
    }

    pub(crate) fn close(&self, range: RangeId, upto: Timestamp) {
        self.0.write().close(range, upto);
    }

    /// A range that is closed at `upto` is in a lull of a captain's crew.
    fn join(&self, captain: RangeId, id: LullId, range: RangeId, upto: Timestamp) {
        let mut heard = self.0.write();
        heard.close(range, upto);
        let mut lull = heard.lulls.remove(&captain).unwrap_or_default();
        if lull.id != id {
            let ended = std::mem::replace(&mut lull, Lulled { id, ..Lulled::default() });
            ended.ranges.into_iter().for_each(|range| heard.close(range, ended.upto));
        }
        lull.ranges.insert(range);
        heard.lulls.insert(captain, lull);
    }

    /// Closes a timestamp in the ranges of a lull; how many that are.
    fn close_lull(&self, captain: RangeId, id: LullId, upto: Timestamp) -> u64 {
        let mut heard = self.0.write();
        let Some(lull) = heard.lulls.get_mut(&captain).filter(|lull| lull.id == id) else { return 0 };
        lull.upto = lull.upto.max(upto);
        lull.ranges.len() as u64
    }

    /// The content is about to be another.
    pub(crate) fn exchange(&self, range: RangeId) {
        let mut heard = self.0.write();
        heard.lulls.retain(|_, lull| {
            lull.ranges.remove(&range);
            !lull.ranges.is_empty()
        });
        let complete = heard.ranges.entry(range).or_insert(Complete { upto: Timestamp::ZERO, generation: 0 });
        *complete = Complete { upto: Timestamp::ZERO, generation: complete.generation + 1 };
    }
}

/// What a leaseholder has told of its crew's lull.
#[derive(Default)]
pub(crate) struct Lull {
    /// `None`: it has ended.
    number: Option<u64>,
    /// The ranges that are not in it, and for how many timestamps they stay out at least.
    restless: BTreeMap<RangeId, u32>,
    /// How many of the others have a replica on each store.
    sizes: BTreeMap<NodeId, u64>,
}

impl Lull {
    /// Something has happened to a range of the crew.
    pub(crate) fn disturb(&mut self, range: RangeId) {
        if self.restless.insert(range, RESTLESS_FOR).is_none() {
            self.number = None;
        }
    }

    /// A store lacks ranges of the lull with this number.
    pub(crate) fn is_missed(&mut self, number: u64) {
        self.number.take_if(|present| *present == number);
    }
}

impl Core {
    /// Says, to the other replicas of all ranges of a crew that are led here, that nothing commits at or below `upto` any more.
    pub(crate) fn close_past(&mut self, inner: &Inner, captain: RangeId, upto: Timestamp) {
        let lull = self.lulls.entry(captain).or_default();
        // The end of the batch, which does this, is still to come.
        let is_of_crew =
            |range: &&RangeId| self.replicas.get(*range).is_some_and(|of| of.captain() == captain);
        self.touched.iter().filter(is_of_crew).for_each(|range| lull.disturb(*range));
        let number = *lull.number.get_or_insert_with(|| {
            for range in self.crews.iter().filter(|crew| crew.captain == captain).flat_map(|crew| &crew.led) {
                lull.restless.entry(*range).or_insert(0);
            }
            lull.sizes.clear();
            self.last_lull += 1;
            self.last_lull
        });
        let id = (inner.identity.store, inner.cluster.terms.read().incarnation(), number);
        let first = self.replicas.get(&captain).filter(|first| first.crew_lease().is_some());
        let hearers: Option<Vec<NodeId>> = first.map(|first| first.peers().collect());
        // The captain comes last: its word counts those that have joined.
        let mut ranges: Vec<RangeId> = lull.restless.keys().copied().collect();
        ranges.sort_by_key(|range| *range == captain);
        inner.stats.visits.fetch_add(ranges.len() as u64, Ordering::Relaxed);
        for range in ranges {
            let Some(replica) = self.replicas.get_mut(&range).filter(|replica| replica.lease().is_some())
            else {
                continue;
            };
            let index = replica.closes(upto);
            if let Some(upto) = replica.takes_closed() {
                inner.pasts.close(range, upto);
            }
            let waits = lull.restless[&range];
            let joins = waits == 0
                && range != captain
                && hearers
                    .as_ref()
                    .is_some_and(|hearers| replica.peers().all(|store| hearers.contains(&store)));
            if joins {
                lull.restless.remove(&range);
                inner.pasts.join(captain, id, range, upto);
            } else {
                lull.restless.insert(range, waits.saturating_sub(1));
            }
            if range == captain {
                inner.pasts.close_lull(captain, id, upto);
            }
            let passed = replica.slowest();
            for store in replica.peers() {
                let mut told = RangeMessage { passed, ..RangeMessage::closed(range, index, upto.0) };
                if joins {
                    told.lull = number;
                    *lull.sizes.entry(store).or_default() += 1;
                } else if let Some(size) = lull.sizes.get(&store).filter(|_| range == captain) {
                    (told.lull, told.lulled) = (number, *size);
                }
                self.outgoing.entry(store).or_default().push(told);
            }
        }
    }

    /// Hears what is closed from the store `from`, in that life. It gives no range anything to do.
    pub(crate) fn hear_closed(&mut self, inner: &Inner, from: NodeId, incarnation: u64, sent: &RangeMessage) {
        let (range, upto, id) = (sent.range, Timestamp(sent.closed), (from, incarnation, sent.lull));
        let is_missed = sent.lulled != 0 && inner.pasts.close_lull(range, id, upto) < sent.lulled;
        let Some(replica) = self.replicas.get_mut(&range) else { return };
        inner.stats.visits.fetch_add(1, Ordering::Relaxed);
        replica.closing.hear(sent.closed_at, upto);
        replica.hear_passed(sent.passed);
        if let Some(upto) = replica.takes_closed() {
            inner.pasts.close(range, upto);
        }
        if is_missed {
            let asked = RangeMessage { lull: sent.lull, ..RangeMessage::ask(range, replica.id()) };
            self.outgoing.entry(from).or_default().push(asked);
        }
        if sent.lull != 0 && sent.lulled == 0 && replica.has_applied(sent.closed_at) {
            inner.pasts.join(replica.captain(), id, range, upto);
        }
    }
}

/// What a replica was told to be closed, until it has applied the entry that goes with it.
#[derive(Default)]
pub(crate) struct Closing(Option<(u64, Timestamp)>);

impl Closing {
    /// `upto` is closed where entry `index` is applied. An earlier word that waits for its entry stays: one
    /// that lags would never come to any of those that follow one another.
    pub(crate) fn hear(&mut self, index: u64, upto: Timestamp) {
        self.0.get_or_insert((index, upto));
    }

    /// What is closed now that entry `applied` is.
    pub(crate) fn take(&mut self, applied: u64) -> Option<Timestamp> {
        let (_, upto) = self.0.take_if(|(index, _)| *index <= applied)?;
        Some(upto)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_counts_when_its_entry_is_applied() {
        let mut closing = Closing::default();
        closing.hear(7, Timestamp(70));
        closing.hear(9, Timestamp(90));
        assert_eq!(closing.take(6), None);
        assert_eq!(closing.take(8), Some(Timestamp(70)));
        assert_eq!(closing.take(9), None, "it was not kept beside the other");
    }

    #[test]
    fn what_was_looked_up_before_an_exchange_is_void() {
        let pasts = Pasts::default();
        pasts.close(1, Timestamp(5));
        pasts.close(1, Timestamp(3));
        let seen = pasts.get(1).expect("closed");
        assert_eq!(seen.upto, Timestamp(5));
        assert!(pasts.is_still(1, seen));
        pasts.exchange(1);
        assert!(!pasts.is_still(1, seen));
        assert_eq!(pasts.get(1), None, "nothing of the new content is closed");
        pasts.close(1, Timestamp(4));
        assert!(!pasts.is_still(1, seen));
    }

    #[test]
    fn a_lull_closes_its_own_ranges_only() {
        let (pasts, first, second) = (Pasts::default(), (1, 1, 1), (1, 2, 1));
        let closed = || [2, 3].map(|range| pasts.get(range).map_or(0, |complete| complete.upto.0));
        pasts.join(1, first, 2, Timestamp(5));
        pasts.join(1, first, 3, Timestamp(5));
        assert_eq!((pasts.close_lull(1, first, Timestamp(7)), closed()), (2, [7, 7]));
        assert_eq!((pasts.close_lull(1, second, Timestamp(8)), closed()), (0, [7, 7]));
        pasts.join(1, second, 2, Timestamp(8));
        assert_eq!((pasts.close_lull(1, second, Timestamp(9)), closed()), (1, [9, 7]));
        pasts.exchange(2);
        assert_eq!((pasts.close_lull(1, second, Timestamp(10)), closed()), (0, [0, 7]));
    }
}
