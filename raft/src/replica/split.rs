//! How a range becomes two.
//!
//! An entry of the range's own log says so: all before it belongs to the range as it was, what follows only to its left
//! part. The right part is a range with a log of its own, which begins where that entry is applied, on every store that
//! has a replica. There are no meta ranges: the descriptors in `local` are the truth (R27).
//!
//! | step | a crash after it |
//! |---|---|
//! | the entry is synced in the log, by a quorum | whoever leads next applies it |
//! | it is applied: both descriptors, and the new range's state, which has applied nothing, are in one batch with the applied index | the engine has flushed less: recovery applies the entry again |
//! | the new range's replica begins | the same; it does so again |
//! | before anything of the new range stands in the log, a record says how far the old one is committed | recovery applies the entry at once, and finds the new range's log, which waits for that ([`Core::begin_range`]) |
//! | the engine flushes | both ranges go on from what it has |
//!
//! **The new range needs no election.** Its first term belongs to whoever splits it off: that is every replica's vote in that
//! term from the beginning, and the lease under which the keys were served goes on there as the first one of the new
//! range. So nobody notices a split, however many stores there are. Whoever leads the old range in the very term of the entry
//! leads the new one's first term: no earlier life of its store can have done so, as it had no such term.
//! A replica follows that leader from its beginning, in the epoch in which its store supports it. So what a leader
//! knows of who follows in the old range holds for the new one, too (R10).
//!
//! **Apart** from the others the right part is the captain of a new crew ([`crate::together`]). Its first term brings no lease then,
//! but says up to when its keys were read before: its first lease, whoever takes it, begins above that.
//!
//! **A replica that has not applied the split** still has the new range's keys. Messages for the new range wait until it has
//! (R24). If the log does not help it any more, it goes over to a snapshot of the left part first ([`crate::snapshot`]).
//!
//! **A command belongs to the range that has its keys where it stands in the log** (R19). It may have been proposed before a
//! split that stands before it: then apply rejects it, on every replica, and its proposer, who still has its latches, turns to
//! the range that has the keys now. Without that a replay of the two logs, which are in no order to one another, could put an
//! old version over a newer one.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::effects::{Applier, Effects};
use cairn_kv::engine::Cf;
use cairn_kv::seam::NodeId;
use cairn_kv::version::in_span;
use cairn_kv::{Error, Result, Timestamp, injected, local_keys};
use prost::Message as _;
use raft::StateRole;
use raft::eraftpb::Entry;

use super::proposals::Pending;
use super::{Outcome, Replica};
use crate::RangeId;
use crate::command::{
    BOUNDARY_FORMAT, BOUNDED_FORMAT, Boundary, LeaseGrant, REGROUP_FORMAT, RangeDescriptor, RangeState,
    Split, encode_split,
};
use crate::driver::Core;
use crate::entries::{FIRST_TERM, RangeLog};
use crate::fortify::Fortification;
use crate::liveness::{Now, Terms};
use crate::membership::is_joint;
use crate::store::{BlocksFrom, Faults, Inner, Lease, ProposeError};
use crate::together::is_supported;
use crate::waiter::Reply;

/// A store's ranges are numbered from so many times its own number on (R27), and those that it makes in one life from so many
/// times that life's.
const RANGES_OF_A_STORE: RangeId = 100_000_000_000_000;
const RANGES_OF_A_LIFE: RangeId = 1_000_000;

/// A range that a split has made here.
pub(crate) struct Made {
    pub(crate) descriptor: RangeDescriptor,
    /// As it stands in the engine.
    pub(crate) state: RangeState,
    /// This replica leads its first term.
    leads: bool,
    /// [`Replica::committed`] of what it was split from.
    committed: Timestamp,
}

impl Replica {
    /// Whether the range can be split before the key `at`.
    fn check_split(&self, at: &Bytes, is_supported: bool) -> std::result::Result<(), ProposeError> {
        self.check_bounds_may_change(is_supported)?;
        if !in_span(at, &self.descriptor.start, &self.descriptor.end) || *at == self.descriptor.start {
            // It is looked for anew.
            return Err(ProposeError::Outside(Box::default()));
        }
        Ok(())
    }

    /// Whether it has a lease that is supported, and no other change of its descriptor is under way.
    pub(super) fn check_bounds_may_change(
        &self,
        is_supported: bool,
    ) -> std::result::Result<(), ProposeError> {
        let refusal = |what: &str| Err(ProposeError::Unavailable(format!("range {}: {what}", self.range)));
        if self.lease().is_none() || !is_supported {
            return refusal("it has no lease here");
        }
        if is_joint(&self.descriptor) || self.raw.raft.has_pending_conf() {
            return refusal("its replicas are about to change");
        }
        if self.changes_bounds() {
            // It is looked for anew.
            return Err(ProposeError::Outside(Box::default()));
        }
        Ok(())
    }

    /// Proposes to split the range before the key `at`, the right part being `range`. `served`: that one is to be led apart, and
    /// its keys were read up to then.
    fn propose_split(
        &mut self,
        (at, boundary, blocks_from): (Bytes, Boundary, Bytes),
        range: RangeId,
        served: Option<Timestamp>,
        reply: Reply,
    ) {
        let (generation, format) =
            (self.descriptor.generation + 1, self.descriptor.format.max(BOUNDED_FORMAT));
        let before = RangeDescriptor { format, generation, ..(*self.descriptor).clone() };
        let mut right = RangeDescriptor {
            range,
            start: at.clone(),
            boundary: boundary as i32,
            roll: None,
            ..before.clone()
        };
        if let Some(served) = served {
            (right.format, right.crew, right.since) = (REGROUP_FORMAT, range, served.0);
        }
        if boundary != Boundary::Asked {
            right.format = right.format.max(BOUNDARY_FORMAT);
        }
        let start = served.map_or(self.state.lease_start, |served| served.0);
        let lease = LeaseGrant { sequence: 1, holder: self.id, start };
        let split =
            Split { left: RangeDescriptor { end: at, ..before }, right, lease: Some(lease), blocks_from };
        self.propose_bounds(|sequence, index| encode_split(sequence, index, &split), reply);
    }

    /// Proposes other bounds, encoded for a place in the lease. Returns index and term of the entry; `None`: it was refused.
    pub(super) fn propose_bounds(
        &mut self,
        encode: impl FnOnce(u64, u64) -> Vec<u8>,
        reply: Reply,
    ) -> Option<(u64, u64)> {
        // What was evaluated before has the lower places in the lease.
        self.step_gathered();
        self.proposals.last_lease_index += 1;
        let data = encode(self.state.lease_sequence, self.proposals.last_lease_index);
        let (index, term) = (self.raw.raft.raft_log.last_index() + 1, self.raw.raft.term);
        if let Err(error) = self.step_proposal(vec![Entry { data, ..Entry::default() }]) {
            let reason = format!("range {} refuses other bounds: {error}", self.range);
            reply.send(Err(ProposeError::Unavailable(reason)));
            return None;
        }
        self.proposals.bounds_at = index;
        self.proposals.pending.push_back(Pending { index, term, effects: Effects::default(), reply });
        Some((index, term))
    }

    /// Whether a split, merge or mark is proposed and not applied, be it one that ends this range.
    pub(super) fn changes_bounds(&self) -> bool {
        self.proposals.bounds_at > self.state.index || self.is_frozen
    }

    /// Whether all that a command touches belongs to the range as it is applied here.
    pub(super) fn has_keys_of(&self, effects: &Effects) -> Result<bool> {
        let RangeDescriptor { start, end, .. } = &*self.descriptor;
        Ok(injected!(self.faults, cross_splits) || effects.is_within(start, end)?)
    }

    /// Applies the split that stands in an entry of `term`.
    pub(super) fn apply_split(
        &mut self,
        split: Split,
        term: u64,
        applier: &mut Applier<'_>,
    ) -> Result<Outcome> {
        let Split { left, right, lease, blocks_from } = split;
        if left.generation != self.descriptor.generation + 1 {
            return Ok(Outcome::Rejected);
        }
        if !self.is_member() {
            // It is about to go, with all that it has.
            return Ok(Outcome::Nothing);
        }
        // What resolves the intents of either side finds them there.
        applier.split_blocks((&left.start).max(&blocks_from), &right.start)?;
        applier.copy_thresholds(&left.start, &right.start)?;
        let state = RangeState::of_new_range(lease);
        let batch = applier.batch();
        for descriptor in [&left, &right] {
            let key = local_keys::range_descriptor(&descriptor.start);
            batch.put(Cf::Local, key, descriptor.encode_to_vec());
        }
        batch.put(Cf::Local, local_keys::range_state(right.range), state.encode_to_vec());
        let leads = state.lease_holder == self.id && self.leads() && self.raw.raft.term == term;
        self.take_descriptor(left);
        self.recall_snapshots();
        self.made.push(Made { descriptor: right, state, leads, committed: self.committed() });
        Ok(Outcome::Members)
    }

    /// Ranges that splits have made since this was last asked.
    pub(crate) fn takes_made(&mut self) -> Vec<Made> {
        std::mem::take(&mut self.made)
    }

    /// The replica on `store` of a range that a split has just made. `log`: what there is of its log already.
    pub(crate) fn of_new_range(made: &Made, store: u64, log: RangeLog, faults: Faults) -> Result<Replica> {
        let Made { descriptor, state, .. } = made;
        let found = descriptor.replicas.iter().find(|replica| replica.store == store);
        let Some(replica) = found else {
            let range = descriptor.range;
            return Err(Error::Corruption(format!("range {range} was made here without a replica")));
        };
        let mut replica = Replica::new(descriptor, store, replica.replica, *state, log, faults)?;
        replica.content.inherited = made.committed;
        Ok(replica)
    }

    /// Leads the first term of its range, which the replica `of` has split off.
    fn leads_from_the_beginning(&mut self, of: &Replica, terms: &Terms) {
        // As if it had been elected: there is no other vote in this term.
        self.raw.raft.state = StateRole::Candidate;
        self.raw.raft.become_leader();
        self.raw.raft.bcast_append();
        let followed = of.leadership.as_ref().filter(|_| !of.has_ceded());
        let fortification = match followed {
            Some((_, followed)) => {
                followed.with_voters(self.voters.clone(), self.peers.values().copied(), terms)
            }
            None => Fortification::new(self.store, self.voters.clone(), terms),
        };
        self.leadership = Some((FIRST_TERM, Arc::new(fortification)));
    }

    /// Follows the leader of its range's first term, before it has heard of it.
    fn follows_from_the_beginning(&mut self, terms: &Terms, now: Now) {
        if let Some(leader) = self.store_of(self.state.lease_holder) {
            self.hears_leader(leader, FIRST_TERM, terms, now);
        }
    }
}

impl Core {
    /// A number that no range has had; `None`: this life has used up its own. Of what earlier lives have split, in crews that
    /// others lead, this one may not have heard. All lives of a store that is alone are one, but then it has all ranges.
    fn new_range(&mut self, inner: &Inner) -> Option<RangeId> {
        let life = inner.cluster.terms.read().incarnation();
        let first = inner.identity.store * RANGES_OF_A_STORE + life * RANGES_OF_A_LIFE;
        let behind = first + RANGES_OF_A_LIFE;
        let known = self.replicas.range(first..behind).next_back().map(|(range, _)| *range);
        let gone = self.gone.range(first..behind).next_back().map(|(range, _)| *range);
        let last = known.max(gone).unwrap_or(first);
        self.last_range = self.last_range.max(last) + 1;
        Some(self.last_range).filter(|range| *range < behind)
    }

    /// Has a range split before the key `at`; `apart`: the right part is to be the captain of a new crew, for which the present one's
    /// captain gives this lease up.
    pub(crate) fn split(
        &mut self,
        inner: &Inner,
        (range, at, boundary, apart): (RangeId, Bytes, Boundary, Option<Lease>),
        blocks: Option<BlocksFrom>,
        reply: Reply,
        now: Timestamp,
    ) {
        let checked = match self.touch(range) {
            Some(replica) => {
                let is_supported = is_supported(inner, replica, now);
                replica.check_split(&at, is_supported)
            }
            // Another one has taken it in: it is looked for anew.
            None => Err(ProposeError::Outside(Box::default())),
        };
        let checked =
            checked.and_then(|()| self.check_crew(inner, range, now).map_err(ProposeError::Unavailable));
        if let Err(refusal) = checked {
            return reply.send(Err(refusal));
        }
        // Who is refused may ask very often.
        let Some(made) = self.new_range(inner) else {
            let reason = "this node cannot make more ranges before it is started again";
            return reply.send(Err(ProposeError::Unavailable(reason.into())));
        };
        let captain = self.captain_of(range).and_then(|captain| self.replicas.get(&captain));
        let blocks = blocks.filter(|blocks| captain.and_then(Replica::crew_lease) == Some(blocks.lease));
        let cut = (at, boundary, blocks.map(|blocks| blocks.key).unwrap_or_default());
        // What comes behind it goes by another lease: the keys of a crew do not change under one.
        let served = apart.map(|lease| self.end_lease_of(inner, range, lease, now)).transpose();
        match (served, self.touch(range)) {
            (Ok(served), Some(replica)) => replica.propose_split(cut, made, served, reply),
            (Err(refusal), _) => reply.send(Err(refusal)),
            (Ok(_), None) => unreachable!("it was looked at"),
        }
    }

    /// The range `of` was split here, which has made another one: its replica begins. In recovery its log may be there.
    pub(crate) fn begin_range(&mut self, inner: &Inner, of: RangeId, made: &Made) -> Result<()> {
        let range = made.descriptor.range;
        let known = self.unborn.remove(&range);
        let is_new = known.is_none();
        let log = known.unwrap_or_else(|| RangeLog::new(range, Arc::clone(self.log.live())));
        let mut replica = Replica::of_new_range(made, inner.identity.store, log, inner.config.faults)?;
        {
            let (terms, now) = (inner.cluster.terms.read(), inner.now_for_liveness());
            let parent = self.replicas.get(&of).expect("it was just split");
            if made.leads && is_new {
                replica.leads_from_the_beginning(parent, &terms);
            } else if replica.is_only_voter() {
                replica.campaign()?;
            } else if is_new {
                replica.follows_from_the_beginning(&terms, now);
            }
            replica.settle_leadership(&terms);
        }
        if let Some(complete) = inner.pasts.get(of) {
            // All that this was said of stands in the log before the split.
            inner.pasts.close(range, complete.upto);
        }
        self.replicas.insert(range, replica);
        self.wake(range);
        let said = self.unanswered.extract_if((range, 0)..=(range, NodeId::MAX), |_, _| true);
        self.early.extend(said.map(|(_, early)| early));
        self.leadership_changed(inner, range);
        let parent = self.touch(of).expect("it was just split");
        // The others have to know that the split is committed before they can take what follows from it.
        parent.raw.raft.ping();
        let state = parent.raw.raft.hard_state();
        parent.raw.mut_store().set_hard_state(state);
        self.parents.push(of);
        Ok(())
    }
}
