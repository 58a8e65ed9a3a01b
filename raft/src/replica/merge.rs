//! How two ranges become one.
//!
//! An entry of the left one's log says so, as with a split: what stands behind it belongs to the whole, and the right one ends. Both are
//! of one crew, which knows in memory of all its keys alike: so reads, locks and latches notice nothing ([`crate::together`]). Both have replicas on
//! the same stores. Each of these needs to have all of the right one when it applies the entry, which is no matter of luck:
//!
//! - Whoever leads both proposes the merge when nothing of the right range is under way, and *all* its replicas have its log to the end.
//!   The merge names that end. So it stands in the logs of every store before the merge does, and is committed: where a replica has
//!   not heard that, the merge tells it (R24).
//! - From then on the leader holds back what is proposed to the right range, until it is known whether the merge has come about. Then that
//!   goes to the whole range, or on its way. Nobody else can add anything of consequence to that log: commands, splits and changes of replicas need the lease
//!   of the crew's captain, which another one gets only when he has applied all that there can be in the logs of the crew, the merge with it.
//!
//! | step | a crash after it |
//! |---|---|
//! | the entry is synced in the log, by a quorum | whoever leads next applies it |
//! | the right replica has applied its log up to the end that the merge names, and neither of the two is in the midst of a snapshot or has one that is not flushed | recovery does the same, as the right one's log is still there |
//! | the merge is applied: the descriptor of the whole, and that the right range was taken in, are in one batch with the applied index | the engine has flushed less: recovery begins with two ranges, and applies it again |
//! | the engine flushes | recovery finds that the range is no more, and forgets its log |
//! | a record says that the right range's log has ended | its segments may be recycled |
//!
//! **A store whose log of the left range does not go back far enough** gets a snapshot of the whole. What it has of ranges that were taken in is
//! removed right before it goes over to that ([`RangeDescriptor::succeeds`]). Where the whole was split at the same key again, that snapshot
//! ends there, and the store still has a range that nobody else knows. Whoever gets a message of its replica answers which range has taken it in: if that
//! one is past the merge here, too, the replica goes ([`Core::hears_of_merge`]). Until then it must not pass for the range that has its keys, so it must have no
//! lease there: what it had goes with that snapshot ([`Core::doubt_next`]), and there is no quorum for another. For a quorum has the second split, and
//! knows with it that the merge is committed; and a replica says nothing any more from then on, however long the merge waits ([`Core::is_ending`]).

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_kv::effects::Applier;
use cairn_kv::engine::{Cf, Engine};
use cairn_kv::growth::Growth;
use cairn_kv::hlc::Hlc;
use cairn_kv::{Error, Result, Timestamp, injected, local_keys};
use prost::Message as _;
use raft::StateRole;

use super::{ApplyStats, Outcome, Replica};
use crate::RangeId;
use crate::command::{Body, Boundary, Merge, Payload, RangeDescriptor, RangeState, encode_merge, is_merge};
use crate::driver::Core;
use crate::entries::RangeLog;
use crate::membership::is_joint;
use crate::message::RangeMessage;
use crate::store::{Inner, Lease, ProposeError};
use crate::together::is_supported;
use crate::waiter::Reply;

/// What is left of a range that another one takes in.
pub(super) struct Taken {
    /// As far as it had come.
    state: RangeState,
    /// [`Replica::committed`].
    committed: Timestamp,
    /// What nobody has asked for yet.
    growth: Growth,
}

/// A merge that was proposed here, until it is known what comes of it.
pub(crate) struct Merging {
    left: RangeId,
    right: RangeId,
    /// The merge in the left range's log.
    index: u64,
    term: u64,
}

/// The log of a range that is no more: recovery needs it until the merge is flushed.
pub(crate) struct Ended {
    pub(crate) log: RangeLog,
    /// The merge, by range and index; `None`: it is flushed.
    pub(crate) merge: Option<(RangeId, u64)>,
}

impl Ended {
    /// Whether the log is needed no more, where so much of each range is flushed.
    pub(crate) fn is_flushed(&self, flushed: &[(RangeId, u64)]) -> bool {
        // A flush may have begun before there was a range that the merge belongs to: it knows nothing of that one.
        self.merge
            .is_none_or(|(into, at)| flushed.iter().any(|(range, index)| *range == into && *index >= at))
    }
}

/// What becomes of the merge behind which a replica's entries wait.
pub(crate) enum Next {
    /// There is none.
    Nothing,
    /// The other range is not here yet.
    Missing(RangeId),
    /// The other range has to apply more first.
    Lacks(RangeId),
    /// The replica has gone on; with the range that it has taken in, the merge's index, and its generation from then on.
    Done(ApplyStats, Option<(Box<Replica>, u64, u64)>),
}

/// Has the replica of `left` go on behind a merge, if the other range is here and has applied all.
pub(crate) fn next_merge(
    replicas: &mut BTreeMap<RangeId, Replica>,
    left: RangeId,
    engine: &dyn Engine,
    hlc: &Hlc,
) -> Result<Next> {
    let Some(replica) = replicas.get_mut(&left).filter(|replica| replica.waits_to_merge()) else {
        return Ok(Next::Nothing);
    };
    let Some(merge) = replica.held_merge()? else {
        return Ok(Next::Done(replica.pass_merge(None, engine, hlc)?, None));
    };
    let range = merge.right.range;
    let Some(right) = replicas.get_mut(&range) else { return Ok(Next::Missing(range)) };
    if right.lacks(merge.index, merge.term)? {
        return Ok(Next::Lacks(range));
    }
    let right = Box::new(replicas.remove(&range).expect("it was just there"));
    let replica = replicas.get_mut(&left).expect("it waits");
    let index = replica.state.index + 1;
    let taken = Taken { state: right.state, committed: right.committed(), growth: right.growth };
    let stats = replica.pass_merge(Some(taken), engine, hlc)?;
    Ok(Next::Done(stats, Some((right, index, merge.whole.generation))))
}

impl Replica {
    /// Whether a merge is committed that waits for the other range.
    pub(crate) fn waits_to_merge(&self) -> bool {
        !self.held.is_empty()
    }

    /// The merge that waits; `None`: it is void.
    fn held_merge(&self) -> Result<Option<Merge>> {
        let index = self.held[0].index;
        let payload = self.raw.store().payload(index).expect("entries above the applied index are in memory");
        let Payload { lease_sequence, lease_index, body: Body::Merge(merge) } = Payload::decode(payload.0)?
        else {
            unreachable!("a merge is waited for")
        };
        Ok(Some(merge).filter(|merge| self.admits(lease_sequence, lease_index) && self.is_left_of(merge)))
    }

    /// Whether a merge that waits, or one behind it, names a range as the one to take in.
    fn holds_merge_of(&self, range: RangeId) -> bool {
        let payloads = self.held.iter().filter_map(|entry| self.raw.store().payload(entry.index));
        payloads.filter(|(payload, _)| is_merge(payload)).any(|(payload, _)| {
            matches!(Payload::decode(payload), Ok(Payload { body: Body::Merge(merge), .. }) if merge.right.range == range)
        })
    }

    /// Whether the range is as it was when the merge was proposed, and has a replica here that stays.
    fn is_left_of(&self, merge: &Merge) -> bool {
        let RangeDescriptor { format, generation, since, .. } = *self.descriptor;
        let end = merge.right.start.clone();
        let before = RangeDescriptor { format, end, generation, since, ..merge.whole.clone() };
        before == *self.descriptor && self.is_member()
    }

    /// Another range's log says that an entry is committed. Whether this replica has not applied it yet.
    fn lacks(&mut self, index: u64, term: u64) -> Result<bool> {
        if self.state.index >= index {
            return Ok(false);
        }
        let log = &mut self.raw.raft.raft_log;
        if log.committed < index {
            if !log.match_term(index, term) {
                return Err(Error::Corruption(format!(
                    "range {} is to end behind entry {index} of term {term}, which is not here",
                    self.range
                )));
            }
            log.commit_to(index);
        }
        Ok(true)
    }

    /// Applies the merge that waits, with what it takes in if it is not void, and what is behind it, up to the next merge.
    fn pass_merge(&mut self, taken: Option<Taken>, engine: &dyn Engine, hlc: &Hlc) -> Result<ApplyStats> {
        let held = std::mem::take(&mut self.held);
        let (merge, behind) = held.split_at(1);
        self.taken = taken;
        let mut stats = self.apply_in_order(engine, merge, hlc)?;
        stats += self.apply(engine, behind, hlc)?;
        Ok(stats)
    }

    /// Applies a merge.
    pub(super) fn apply_merge(&mut self, merge: Merge, applier: &mut Applier<'_>) -> Result<Outcome> {
        let Some(Taken { state, committed, growth }) = self.taken.take() else {
            return Ok(Outcome::Rejected);
        };
        let Merge { whole, right, .. } = merge;
        applier.merge_thresholds(&whole.start, &right.start)?;
        let batch = applier.batch();
        batch.delete(Cf::Local, local_keys::range_descriptor(&right.start));
        batch.put(Cf::Local, local_keys::range_descriptor(&whole.start), whole.encode_to_vec());
        let ended = RangeState { taken_in_by: self.range, taken_in_at: whole.generation, ..state };
        batch.put(Cf::Local, local_keys::range_state(right.range), ended.encode_to_vec());
        self.content.inherited = self.content.inherited.max(committed);
        self.growth += growth;
        self.content.thresholds = None;
        self.take_descriptor(whole);
        Ok(Outcome::Members)
    }

    /// Whether it can have other bounds now: it has a lease that is supported, and nothing else of that kind is under way.
    fn may_merge(&self, is_supported: bool) -> std::result::Result<(), String> {
        let refusal = |what: &str| Err(format!("range {}: {what}", self.range));
        if self.lease().is_none() || !is_supported {
            return refusal("it has no lease here");
        }
        if is_joint(&self.descriptor) || self.raw.raft.has_pending_conf() || self.changes_bounds() {
            return refusal("its replicas or bounds are about to change");
        }
        Ok(())
    }

    /// Index and term of the last entry, if nothing is under way and all replicas have it.
    fn end_everywhere(&self) -> std::result::Result<(u64, u64), String> {
        let index = self.state.index;
        if !self.is_at_rest() || self.proposals.has_gathered() {
            return Err(format!("range {}: it is being written to", self.range));
        }
        let progress = self.raw.raft.prs();
        let lacks = |replica: &u64| progress.get(*replica).is_none_or(|progress| progress.matched < index);
        match self.peers.iter().find(|(replica, _)| lacks(replica)) {
            Some((_, store)) => Err(format!("range {}: its replica on node {store} is behind", self.range)),
            None => Ok((index, self.state.term)),
        }
    }

    /// It is no more: answers who waits here, and gives its log.
    fn ends(self) -> RangeLog {
        self.proposals.end(self.range);
        self.raw.raft.r.raft_log.store
    }
}

impl Core {
    /// Has the range `left` take in `right`, which is behind it, under `lease`. What was asked for goes only where that `is_asked`, too.
    pub(crate) fn merge(
        &mut self,
        inner: &Inner,
        (left, right, is_asked): (RangeId, RangeId, bool),
        lease: Lease,
        reply: Reply,
        now: Timestamp,
    ) {
        let merge = match self.plan_merge(inner, (left, right), lease, now) {
            Ok(merge) if is_asked || merge.right.boundary() != Boundary::Asked => merge,
            Ok(_) => {
                return reply.send(Err(ProposeError::Unavailable(format!("range {right} was asked for"))));
            }
            Err(refusal) => return reply.send(Err(refusal)),
        };
        let replica = self.touch(left).expect("it was looked at");
        let encode = |sequence, index| encode_merge(sequence, index, &merge);
        if let Some((index, term)) = replica.propose_bounds(encode, reply) {
            self.touch(right).expect("it was looked at").is_frozen =
                !injected!(inner.config.faults, merge_unfrozen);
            self.merges.push(Merging { left, right, index, term });
        }
    }

    fn plan_merge(
        &self,
        inner: &Inner,
        (left, right): (RangeId, RangeId),
        lease: Lease,
        now: Timestamp,
    ) -> std::result::Result<Merge, ProposeError> {
        // They are looked for anew.
        let changed = || ProposeError::Outside(Box::default());
        let replica = |range: &RangeId| self.replicas.get(range).ok_or_else(changed);
        let (first, second) = (replica(&left)?, replica(&right)?);
        let (before, behind) = (first.descriptor(), second.descriptor());
        if before.end != behind.start || before.end.is_empty() {
            return Err(changed());
        }
        let check = || {
            if before.captain() != behind.captain() {
                return Err(format!("range {right} is led apart from range {left}"));
            }
            self.check_crew(inner, right, now)?;
            // The next tenure has to pay what is owed before thresholds of two ranges become one.
            if self.replicas.get(&behind.captain()).and_then(Replica::crew_lease) != Some(lease) {
                return Err(format!("lease {} is not in force here", lease.sequence));
            }
            if [left, right].iter().any(|range| self.markers.contains_key(range)) {
                // Where nothing is written none would come.
                inner.flush_in_background();
                return Err(format!("range {left} or {right} has a snapshot that is not flushed"));
            }
            first.may_merge(is_supported(inner, first, now))?;
            second.may_merge(is_supported(inner, second, now))?;
            if before.members() != behind.members() {
                return Err(format!(
                    "ranges {left} and {right} do not have their replicas on the same nodes"
                ));
            }
            second.end_everywhere()
        };
        let (index, term) = check().map_err(ProposeError::Unavailable)?;
        let whole = RangeDescriptor {
            end: behind.end.clone(),
            generation: before.generation.max(behind.generation) + 1,
            format: if behind.since == 0 { before.format } else { behind.format },
            since: before.since.max(behind.since),
            ..(**before).clone()
        };
        Ok(Merge { whole, right: (**behind).clone(), index, term })
    }

    /// Has ranges go on behind merges, as far as the others are ready, and those take commands again whose merges have come to nothing.
    /// False if there was nothing to do.
    pub(crate) fn go_on_merging(&mut self, inner: &Inner) -> Result<bool> {
        let mut any = false;
        for left in std::mem::take(&mut self.to_merge) {
            any |= self.merge_next(inner, left)?;
        }
        for Merging { left, right, index, term } in std::mem::take(&mut self.merges) {
            let is_open = |left: &Replica| left.state.index < index && left.state.term <= term;
            if !self.replicas.contains_key(&right) {
                continue;
            }
            if self.replicas.get(&left).is_some_and(is_open) {
                self.merges.push(Merging { left, right, index, term });
            } else if let Some(right) = self.touch(right) {
                right.is_frozen = false;
                any |= right.step_gathered();
            }
        }
        Ok(any)
    }

    fn merge_next(&mut self, inner: &Inner, left: RangeId) -> Result<bool> {
        // Recovery would go back to a snapshot, and to the time before the merge with it, though that is flushed.
        let has_marker = |range: RangeId| self.markers.contains_key(&range);
        let held = self.replicas.get(&left).filter(|replica| replica.waits_to_merge());
        let merge = held.map(Replica::held_merge).transpose()?.flatten();
        if merge.is_some_and(|merge| has_marker(left) || has_marker(merge.right.range)) {
            self.to_merge.insert(left);
            // After a crash none is under way, and nobody can write until this range goes on.
            inner.flush_in_background();
            return Ok(false);
        }
        match next_merge(&mut self.replicas, left, &*inner.engine, &inner.hlc)? {
            Next::Nothing => Ok(false),
            Next::Missing(right) if self.unborn.contains_key(&right) => {
                // In recovery: a split that makes it is still to be applied.
                self.to_merge.insert(left);
                Ok(false)
            }
            Next::Missing(right) => {
                let what = format!("range {left} is to take in range {right}, which is not here");
                Err(Error::Corruption(what))
            }
            Next::Lacks(right) => {
                self.to_merge.insert(left);
                Ok(self.touch(right).is_some_and(|right| right.raw.has_ready()))
            }
            Next::Done(stats, taken) => {
                self.touch(left);
                if let Some((right, index, generation)) = taken {
                    self.gone.insert(right.range, (left, generation));
                    self.end_range(inner, *right, (left, index));
                }
                let mut made = Vec::new();
                self.has_applied(inner, left, stats, &mut made);
                self.end_step(inner, made)?;
                Ok(true)
            }
        }
    }

    /// Whether a merge is committed, and waits here, that may end a range. That one has all that it needs, and must stay as it is.
    pub(crate) fn is_ending(&self, range: RangeId) -> bool {
        self.to_merge.iter().filter_map(|left| self.replicas.get(left)).any(|left| left.holds_merge_of(range))
    }

    /// A snapshot of a range is in place, which may have taken in the one behind it meanwhile, and been split there again: that one has to be
    /// elected anew to be led here. It asks at once: while it follows somebody it would say nothing for seconds, and keep the other one out.
    pub(crate) fn doubt_next(&mut self, inner: &Inner, end: &[u8]) {
        let ranges = inner.ranges();
        let next = ranges.find(end).filter(|next| next.start == end && !next.is_captain());
        let Some(range) = next.map(|next| next.range) else { return };
        self.ask_whether_it_is(range);
        if let Some(next) = self.touch(range).filter(|next| next.raw.raft.state != StateRole::Follower) {
            next.steps_down(&inner.cluster.terms.read());
            self.leadership_changed(inner, range);
        }
    }

    /// Has the replica of a range ask the others whether it still is one.
    pub(crate) fn ask_whether_it_is(&mut self, range: RangeId) {
        let Some(replica) = self.replicas.get(&range) else { return };
        for store in replica.peers() {
            self.outgoing.entry(store).or_default().push(RangeMessage::ask(range, replica.id()));
        }
    }

    /// What a store is answered that has a replica, of this number, of a range that is no more; `None`: the range may be there.
    pub(crate) fn tells_of_merge(&self, range: RangeId, replica: u64) -> Option<RangeMessage> {
        let mut last = self.gone.get(&range)?;
        // That one may have been taken in since.
        while let Some(next) = self.gone.get(&last.0) {
            last = next;
        }
        let (taken_in_by, taken_in_at) = *last;
        Some(RangeMessage { taken_in_by, taken_in_at, ..RangeMessage::removed(range, replica) })
    }

    /// Hears that the range of a replica here is no more. It may only lag: then the one that takes it in still needs it, unless that has lost
    /// its replica here since.
    pub(crate) fn hears_of_merge(&mut self, inner: &Inner, told: &RangeMessage) {
        let is_past = |into: &RangeDescriptor| into.generation >= told.taken_in_at;
        let is_elsewhere = |into: &Arc<RangeDescriptor>| {
            is_past(into) && !into.members().contains_key(&inner.identity.store)
        };
        let goes = match self.replicas.get(&told.taken_in_by) {
            Some(into) => is_past(into.descriptor()),
            // By its keys: that one may have been taken in, too.
            None => {
                let Some(own) = self.replicas.get(&told.range) else { return };
                let (known, start) = (inner.known(), &own.descriptor().start);
                // Or it is still to be split from a neighbour that lags, and has given these keys away again since.
                let lags = |left: &Replica| left.descriptor().end == *start && !is_past(left.descriptor());
                known.find(start).is_some_and(is_elsewhere) && !self.replicas.values().any(lags)
            }
        };
        if goes {
            self.removals.push(told.range);
        }
    }

    /// A range has been taken in by another one, by the merge that stands there.
    fn end_range(&mut self, inner: &Inner, right: Replica, merge: (RangeId, u64)) {
        let (range, into) = (right.range, merge.0);
        tracing::debug!(range, into, "a range is taken in");
        let whole = Arc::clone(self.replicas[&into].descriptor());
        inner.publish_descriptors([(into, Some(whole)), (range, None)]);
        inner.pasts.exchange(range);
        self.leadership_changed(inner, range);
        self.ended.insert(range, Ended { log: right.ends(), merge: Some(merge) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::LiveSegments;

    #[test]
    fn a_log_is_kept_until_the_merge_is_flushed() {
        let ended = |merge| Ended { log: RangeLog::new(7, LiveSegments::default()), merge };
        let flushes: [&[(RangeId, u64)]; 3] = [&[], &[(1, 20)], &[(1, 20), (5, 8)]];
        for flushed in flushes {
            assert!(!ended(Some((5, 9))).is_flushed(flushed), "{flushed:?}");
        }
        assert!(ended(Some((5, 9))).is_flushed(&[(1, 20), (5, 9)]));
        assert!(ended(None).is_flushed(&[]));
    }
}
