//! Leader fortification: the time until which a leader knows that no other leader exists (invariant
//! `liveness-support`).
//!
//! That is the time until which a quorum of voters supports the leader's store. A voter counts if
//! its store supports the leader's store ([`crate::liveness`]) *and* it has confirmed that it
//! follows this leader, in this term and in the same store incarnation and support epoch. From that
//! confirmation until its store withdraws support, the voter neither campaigns nor votes for
//! another store ([`crate::replica`]). Support is not withdrawn before the voter's hybrid clock
//! passes the promised expiration.
//!
//! Any new leader needs a quorum, and so the vote of at least one of these voters. The vote carries
//! the voter's clock reading, so the new lease starts above every timestamp that this leader
//! served.
//!
//! The incarnation and epoch make stale confirmations harmless. A voter that has forgotten its
//! leader has restarted with a new incarnation. A voter that voted for another store had withdrawn
//! its support, and any new support has a later epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_kv::Timestamp;
use cairn_kv::env::NodeId;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use crate::liveness::{ReceivedSupport, StoreLiveness};

/// A leader's fortification state for one term.
pub struct Fortification {
    store: NodeId,
    /// The voters' stores: one set, or two in a joint configuration.
    voters: Vec<Vec<NodeId>>,
    followers: Mutex<FortifiedFollowers>,
    until: AtomicU64,
    changed: Notify,
}

/// The confirmed followers, or `None` once the leadership has ended.
type FortifiedFollowers = Option<BTreeMap<NodeId, FollowerAck>>;

/// A voter's confirmation that it follows the leader.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct FollowerAck {
    /// Incarnation of the voter's store.
    pub incarnation: u64,
    /// Epoch in which the voter's store supports the leader's store.
    pub epoch: u64,
}

impl Fortification {
    /// Creates the state for a leader on store `store`, with no confirmed followers.
    pub fn new(store: NodeId, voters: Vec<Vec<NodeId>>, liveness: &StoreLiveness) -> Fortification {
        let fortification = Fortification {
            store,
            voters,
            followers: Mutex::new(Some(BTreeMap::new())),
            until: AtomicU64::new(0),
            changed: Notify::new(),
        };
        fortification.update(liveness);
        fortification
    }

    /// Returns the state for the same leader and term under a new set of voters.
    ///
    /// Earlier confirmations of newly promoted voters count immediately. If the confirmations do
    /// not form a quorum of the new voters, the leader serves nothing until they do. Confirmations
    /// from stores outside `members` are dropped, because such a store may later get a different
    /// replica.
    pub fn with_voters(
        &self,
        voters: Vec<Vec<NodeId>>,
        members: impl Iterator<Item = NodeId>,
        liveness: &StoreLiveness,
    ) -> Fortification {
        let members: BTreeSet<NodeId> = members.collect();
        let followers = self.followers.lock().clone().map(|mut followers| {
            followers.retain(|store, _| members.contains(store));
            followers
        });
        let other = Fortification {
            store: self.store,
            voters,
            followers: Mutex::new(followers),
            until: AtomicU64::new(0),
            changed: Notify::new(),
        };
        other.update(liveness);
        other
    }

    /// Returns whether the replica on `store` follows this leader and its store supports this one.
    pub fn is_followed_by(&self, store: NodeId, liveness: &StoreLiveness) -> bool {
        self.followers.lock().as_ref().is_some_and(|followers| support(followers, store, liveness).is_some())
    }

    /// Records that the replica on `store` follows this leader.
    pub fn record_ack(&self, store: NodeId, ack: FollowerAck, liveness: &StoreLiveness) {
        let previous = match &mut *self.followers.lock() {
            Some(followers) if ack.epoch != 0 => followers.insert(store, ack),
            _ => return,
        };
        if previous != Some(ack) {
            self.update(liveness);
        }
    }

    /// Recomputes the expiration from the current liveness support.
    pub fn update(&self, liveness: &StoreLiveness) {
        let guard = self.followers.lock();
        let Some(followers) = &*guard else { return };
        let until = |store: &NodeId| {
            if *store == self.store {
                return Timestamp::MAX;
            }
            support(followers, *store, liveness).map_or(Timestamp::ZERO, |received| received.until)
        };
        let quorum_expiration = |voters: &Vec<NodeId>| {
            let mut ends: Vec<Timestamp> = voters.iter().map(until).collect();
            ends.sort_unstable_by(|a, b| b.cmp(a));
            ends.get(voters.len() / 2).copied().unwrap_or(Timestamp::ZERO)
        };
        let until = self.voters.iter().map(quorum_expiration).min().unwrap_or(Timestamp::ZERO);
        if self.until.swap(until.0, Ordering::SeqCst) != until.0 {
            self.changed.notify_waiters();
        }
    }

    /// Returns a future that completes when [`Fortification::until`] may have changed.
    pub fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Returns the time until which no other leader can exist.
    #[inline]
    pub fn until(&self) -> Timestamp {
        Timestamp(self.until.load(Ordering::SeqCst))
    }

    /// Ends the fortification permanently, when the leader steps down or starts a transfer.
    pub fn end(&self) {
        let mut followers = self.followers.lock();
        *followers = None;
        self.until.store(0, Ordering::SeqCst);
        self.changed.notify_waiters();
    }
}

/// Returns a store's support if it matches the incarnation and epoch of its replica's confirmation.
fn support(
    followers: &BTreeMap<NodeId, FollowerAck>,
    store: NodeId,
    liveness: &StoreLiveness,
) -> Option<ReceivedSupport> {
    let (ack, received) = (followers.get(&store)?, liveness.support_from(store)?);
    ((ack.incarnation, ack.epoch) == (received.incarnation, received.epoch)).then_some(received)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::liveness::{ClockReading, LivenessConfig, LivenessMessage, Support};

    fn new_liveness() -> StoreLiveness {
        let now = ClockReading { hlc: Timestamp::ZERO, wall_micros: 0, nanos: 0 };
        StoreLiveness::recover(None, LivenessConfig::default(), now).expect("new")
    }

    fn supported(liveness: &mut StoreLiveness, by: NodeId, incarnation: u64, epoch: u64, until: u64) {
        let grant = Some(Support { epoch, until });
        let message = LivenessMessage { format: 1, incarnation, grant, ..LivenessMessage::default() };
        liveness.receive(by, &message, ClockReading { hlc: Timestamp::ZERO, wall_micros: 0, nanos: 0 });
    }

    #[test]
    fn sole_voter_needs_no_support() {
        let fortification = Fortification::new(1, vec![vec![1]], &new_liveness());
        assert_eq!(fortification.until(), Timestamp::MAX);
        fortification.end();
        fortification.update(&new_liveness());
        assert_eq!(fortification.until(), Timestamp::ZERO, "an ended fortification stays ended");
    }

    #[test]
    fn expiration_is_that_of_the_best_confirmed_quorum() {
        let mut liveness = new_liveness();
        let fortification = Fortification::new(1, vec![vec![1, 2, 3, 4, 5]], &liveness);
        for (store, until) in [(2, 20), (3, 30), (4, 40), (5, 50)] {
            supported(&mut liveness, store, 1, 1, until);
        }
        fortification.update(&liveness);
        assert_eq!(fortification.until(), Timestamp::ZERO, "supported, but no follower has acknowledged");
        let follows =
            |store| fortification.record_ack(store, FollowerAck { incarnation: 1, epoch: 1 }, &liveness);
        follows(2);
        assert_eq!(fortification.until(), Timestamp::ZERO);
        follows(5);
        assert_eq!(fortification.until(), Timestamp(20));
        follows(4);
        assert_eq!(fortification.until(), Timestamp(40));
        assert!(!fortification.is_followed_by(3, &liveness));
        follows(3);
        assert!(fortification.is_followed_by(3, &liveness));
        assert_eq!(fortification.until(), Timestamp(40));
    }

    #[test]
    fn ack_from_other_incarnation_or_epoch_is_ignored() {
        let mut liveness = new_liveness();
        let fortification = Fortification::new(1, vec![vec![1, 2, 3]], &liveness);
        supported(&mut liveness, 2, 1, 1, 20);
        fortification.record_ack(2, FollowerAck { incarnation: 1, epoch: 1 }, &liveness);
        assert_eq!(fortification.until(), Timestamp(20));
        supported(&mut liveness, 2, 2, 1, 40);
        fortification.update(&liveness);
        assert_eq!(fortification.until(), Timestamp::ZERO, "it has restarted");
        fortification.record_ack(2, FollowerAck { incarnation: 2, epoch: 0 }, &liveness);
        assert_eq!(fortification.until(), Timestamp::ZERO, "it follows without support");
        fortification.record_ack(2, FollowerAck { incarnation: 2, epoch: 1 }, &liveness);
        assert_eq!(fortification.until(), Timestamp(40));
    }

    #[test]
    fn earlier_acks_count_for_new_voters() {
        let mut liveness = new_liveness();
        let alone = Fortification::new(1, vec![vec![1]], &liveness);
        let joint = |members: &[NodeId], liveness: &StoreLiveness| {
            let voters = vec![vec![1], vec![1, 2, 3]];
            alone.with_voters(voters, members.iter().copied(), liveness).until()
        };
        assert_eq!(joint(&[2, 3], &liveness), Timestamp::ZERO);
        supported(&mut liveness, 2, 1, 1, 20);
        alone.record_ack(2, FollowerAck { incarnation: 1, epoch: 1 }, &liveness);
        assert!(alone.is_followed_by(2, &liveness) && !alone.is_followed_by(3, &liveness));
        assert_eq!(alone.until(), Timestamp::MAX);
        assert_eq!(joint(&[2, 3], &liveness), Timestamp(20));
        assert_eq!(joint(&[3], &liveness), Timestamp::ZERO, "store 2 is not a member");
        alone.end();
        assert_eq!(joint(&[2, 3], &liveness), Timestamp::ZERO, "an ended fortification stays ended");
    }

    #[test]
    fn a_joint_configuration_needs_both_quorums() {
        let mut liveness = new_liveness();
        let fortification = Fortification::new(1, vec![vec![1, 2, 3], vec![1, 4, 5]], &liveness);
        for (store, until) in [(2, 20), (4, 40)] {
            supported(&mut liveness, store, 1, 1, until);
            fortification.record_ack(store, FollowerAck { incarnation: 1, epoch: 1 }, &liveness);
        }
        assert_eq!(fortification.until(), Timestamp(20));
    }
}
