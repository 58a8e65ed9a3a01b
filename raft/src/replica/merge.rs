//! Range merges.
//!
//! A merge is an entry in the left range's log. Later entries belong to the merged range, and the
//! right range ceases to exist. Both ranges are in the same shard, whose in-memory state is keyed
//! by user key, so reads, locks and latches are unaffected ([`crate::lease::colocation`]). Both
//! have replicas on the same stores. Each store must have the complete right range when it applies
//! the merge. Two rules guarantee this:
//!
//! - The leader of both ranges proposes the merge only when the right range has nothing in flight
//!   and *all* of its replicas have its entire log. The merge names the last entry of that log.
//!   That entry is therefore committed, and is in every store's log before the merge is. A replica
//!   that has not learned that it is committed learns it from the merge (invariant
//!   `merge-after-freeze`).
//! - From then on, the leader holds back proposals to the right range until the merge's outcome is
//!   known. They are then either rerouted to the merged range or released. No other store can add
//!   an entry with any effect to that log. Commands, splits and membership changes need the shard's
//!   lease, and another store gets that only after applying everything that can be in the shard's
//!   logs, including the merge.
//!
//! | step | effect of a crash after this step |
//! |---|---|
//! | a quorum syncs the merge entry | the next leader applies it |
//! | the right replica applies its log up to the named entry, and neither replica has an unfinished or unflushed snapshot | recovery does the same, because the right range's log still exists |
//! | the merge is applied: one batch holds the merged descriptor, the right range's final state and the applied index | the batch is lost; recovery starts with two ranges and applies the merge again |
//! | the engine flushes | recovery sees that the right range was merged and discards its log |
//! | a log record ends the right range's log | its segments can be recycled |
//!
//! # Stores that miss the merge
//!
//! A store that needs truncated entries of the left range gets a snapshot of the merged range. It
//! removes its replicas of the absorbed ranges just before installing the snapshot
//! ([`RangeDescriptor::supersedes`]).
//!
//! If the merged range was split again at the same key, the snapshot ends at that key, and the
//! store keeps a stale replica of the old right range. Any store that gets a message from that
//! replica responds with the range that absorbed it. The stale replica is removed once the local
//! replica of that range is also past the merge ([`RaftLoop::handle_merge_notice`]).
//!
//! Until then, the stale replica must not pass for the range that owns its keys, so it must not
//! hold a lease. It loses any lease when the snapshot is installed
//! ([`RaftLoop::revalidate_right_neighbor`]), and it cannot find a quorum for a new one. A quorum
//! has the second split and therefore knows that the merge is committed, and from that point a
//! right-hand replica stops responding, however long the merge waits
//! ([`RaftLoop::is_being_merged`]).

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_kv::effects::Applier;
use cairn_kv::engine::{Cf, Engine};
use cairn_kv::hlc::Hlc;
use cairn_kv::stats::StatsDelta;
use cairn_kv::{Error, Result, Timestamp, injected, local_keys};
use prost::Message as _;
use raft::StateRole;

use super::membership::is_joint;
use super::{ApplyOutcome, ApplyStats, Replica};
use crate::RangeId;
use crate::command::{
    Body, Merge, Payload, RangeDescriptor, RangeState, SplitReason, encode_merge, is_merge,
};
use crate::lease::colocation::is_supported;
use crate::message::RangeMessage;
use crate::store::driver::RaftLoop;
use crate::store::waiter::Reply;
use crate::store::{Lease, ProposeError, StoreInner};
use crate::wal::range_log::RangeLog;

/// The final state of the right-hand side of a merge.
pub(super) struct SubsumedRange {
    /// The applied state.
    state: RangeState,
    /// See [`Replica::max_commit_ts`].
    max_commit_ts: Timestamp,
    /// The size change that has not been reported yet.
    stats_delta: StatsDelta,
}

/// A merge proposed by this store whose outcome is not yet known.
pub(crate) struct PendingMerge {
    left: RangeId,
    right: RangeId,
    /// Index and term of the merge entry in the left range's log.
    index: u64,
    term: u64,
}

/// The log of a range that was merged away. Recovery needs it until the merge is flushed.
pub(crate) struct MergedRangeLog {
    pub(crate) log: RangeLog,
    /// The left range and the index of the merge entry, or `None` if the merge is flushed.
    pub(crate) merge: Option<(RangeId, u64)>,
}

impl MergedRangeLog {
    /// Returns whether the log can be dropped, given each range's flushed index.
    pub(crate) fn is_flushed(&self, flushed: &[(RangeId, u64)]) -> bool {
        // A range may be missing from `flushed` if it was created after the flush started.
        self.merge
            .is_none_or(|(into, at)| flushed.iter().any(|(range, index)| *range == into && *index >= at))
    }
}

/// The result of trying to apply a replica's pending merge.
pub(crate) enum MergeStep {
    /// No merge is pending.
    Nothing,
    /// The right range has no local replica yet.
    Missing(RangeId),
    /// The right range must apply more entries first.
    RightLagging(RangeId),
    /// The merge entry was processed. Unless it was rejected, includes the absorbed replica, the
    /// entry's index and the merged range's generation.
    Done(ApplyStats, Option<(Box<Replica>, u64, u64)>),
}

/// Applies the pending merge of `left` and the entries after it, if the right range is present and
/// fully applied.
pub(crate) fn try_apply_merge(
    replicas: &mut BTreeMap<RangeId, Replica>,
    left: RangeId,
    engine: &dyn Engine,
    hlc: &Hlc,
) -> Result<MergeStep> {
    let Some(replica) = replicas.get_mut(&left).filter(|replica| replica.has_pending_merge()) else {
        return Ok(MergeStep::Nothing);
    };
    let Some(merge) = replica.pending_merge()? else {
        return Ok(MergeStep::Done(replica.apply_blocked_entries(None, engine, hlc)?, None));
    };
    let range = merge.right.range;
    let Some(right) = replicas.get_mut(&range) else { return Ok(MergeStep::Missing(range)) };
    if right.commit_for_merge(merge.index, merge.term)? {
        return Ok(MergeStep::RightLagging(range));
    }
    let right = Box::new(replicas.remove(&range).expect("the right replica exists"));
    let replica = replicas.get_mut(&left).expect("the left replica exists");
    let index = replica.state.index + 1;
    let subsumed = SubsumedRange {
        state: right.state,
        max_commit_ts: right.max_commit_ts(),
        stats_delta: right.stats_delta,
    };
    let stats = replica.apply_blocked_entries(Some(subsumed), engine, hlc)?;
    Ok(MergeStep::Done(stats, Some((right, index, merge.merged.generation))))
}

impl Replica {
    /// Returns whether a committed merge is waiting for the right range.
    pub(crate) fn has_pending_merge(&self) -> bool {
        !self.blocked_entries.is_empty()
    }

    /// Decodes the pending merge. Returns `None` if apply will reject it.
    fn pending_merge(&self) -> Result<Option<Merge>> {
        let index = self.blocked_entries[0].index;
        let payload = self.raw.store().payload(index).expect("entries above the applied index are in memory");
        let Payload { lease_sequence, lease_index, body: Body::Merge(merge) } = Payload::decode(payload.0)?
        else {
            unreachable!("the first blocked entry is a merge")
        };
        Ok(Some(merge)
            .filter(|merge| self.passes_lease_check(lease_sequence, lease_index) && self.is_left_of(merge)))
    }

    /// Returns whether any blocked entry is a merge that absorbs `range`.
    fn has_pending_merge_of(&self, range: RangeId) -> bool {
        let payloads = self.blocked_entries.iter().filter_map(|entry| self.raw.store().payload(entry.index));
        payloads.filter(|(payload, _)| is_merge(payload)).any(|(payload, _)| {
            matches!(Payload::decode(payload), Ok(Payload { body: Body::Merge(merge), .. }) if merge.right.range == range)
        })
    }

    /// Returns whether the descriptor is unchanged since the merge was proposed, and this replica
    /// is still a member.
    fn is_left_of(&self, merge: &Merge) -> bool {
        let RangeDescriptor { format, generation, reassigned_at, .. } = *self.descriptor;
        let end = merge.right.start.clone();
        let before = RangeDescriptor { format, end, generation, reassigned_at, ..merge.merged.clone() };
        before == *self.descriptor && self.is_member()
    }

    /// Marks an entry as committed, based on a merge in the left range's log. Returns whether this
    /// replica has yet to apply it.
    fn commit_for_merge(&mut self, index: u64, term: u64) -> Result<bool> {
        if self.state.index >= index {
            return Ok(false);
        }
        let log = &mut self.raw.raft.raft_log;
        if log.committed < index {
            if !log.match_term(index, term) {
                return Err(Error::Corruption(format!(
                    "range {} lacks entry {index} of term {term}, which its merge requires",
                    self.range
                )));
            }
            log.commit_to(index);
        }
        Ok(true)
    }

    /// Applies the pending merge entry and the entries after it, up to the next merge. `subsumed`
    /// is `None` if the merge is rejected.
    fn apply_blocked_entries(
        &mut self,
        subsumed: Option<SubsumedRange>,
        engine: &dyn Engine,
        hlc: &Hlc,
    ) -> Result<ApplyStats> {
        let blocked = std::mem::take(&mut self.blocked_entries);
        let (merge, following) = blocked.split_at(1);
        self.subsumed = subsumed;
        let mut stats = self.apply_in_order(engine, merge, hlc)?;
        stats += self.apply(engine, following, hlc)?;
        Ok(stats)
    }

    pub(super) fn apply_merge(&mut self, merge: Merge, applier: &mut Applier<'_>) -> Result<ApplyOutcome> {
        let Some(SubsumedRange { state, max_commit_ts, stats_delta }) = self.subsumed.take() else {
            return Ok(ApplyOutcome::Rejected);
        };
        let Merge { merged, right, .. } = merge;
        applier.merge_thresholds(&merged.start, &right.start)?;
        let batch = applier.batch();
        batch.delete(Cf::Local, local_keys::range_descriptor(&right.start));
        batch.put(Cf::Local, local_keys::range_descriptor(&merged.start), merged.encode_to_vec());
        let ended = RangeState { merged_into: self.range, merge_generation: merged.generation, ..state };
        batch.put(Cf::Local, local_keys::range_state(right.range), ended.encode_to_vec());
        self.mvcc_info.inherited_commit_ts = self.mvcc_info.inherited_commit_ts.max(max_commit_ts);
        self.stats_delta += stats_delta;
        self.mvcc_info.thresholds = None;
        self.set_descriptor(merged);
        Ok(ApplyOutcome::DescriptorChanged)
    }

    /// Checks that this replica holds a supported lease and has no other descriptor change in
    /// progress.
    fn check_can_merge(&self, is_supported: bool) -> std::result::Result<(), String> {
        let refusal = |what: &str| Err(format!("range {}: {what}", self.range));
        if self.lease().is_none() || !is_supported {
            return refusal("it has no lease here");
        }
        if is_joint(&self.descriptor) || self.raw.raft.has_pending_conf() || self.is_changing_descriptor() {
            return refusal("its replicas or bounds are about to change");
        }
        Ok(())
    }

    /// Returns the index and term of the last entry. Fails if proposals are in flight or some
    /// replica lacks that entry.
    fn fully_replicated_end(&self) -> std::result::Result<(u64, u64), String> {
        let index = self.state.index;
        if !self.is_fully_applied() || self.proposals.has_queued() {
            return Err(format!("range {}: it is being written to", self.range));
        }
        let progress = self.raw.raft.prs();
        let lacks = |replica: &u64| progress.get(*replica).is_none_or(|progress| progress.matched < index);
        match self.peers.iter().find(|(replica, _)| lacks(replica)) {
            Some((_, store)) => Err(format!("range {}: its replica on node {store} is behind", self.range)),
            None => Ok((index, self.state.term)),
        }
    }

    /// Destroys a replica that was merged away. Fails its pending proposals and returns its log.
    fn into_merged_log(self) -> RangeLog {
        self.proposals.fail_after_merge(self.range);
        self.raw.raft.r.raft_log.store
    }
}

impl RaftLoop {
    /// Proposes merging `right` into its left neighbour `left` under `lease`. Only a manual merge
    /// may remove a manual split.
    pub(crate) fn merge(
        &mut self,
        inner: &StoreInner,
        (left, right, is_manual): (RangeId, RangeId, bool),
        lease: Lease,
        reply: Reply,
        now: Timestamp,
    ) {
        let merge = match self.plan_merge(inner, (left, right), lease, now) {
            Ok(merge) if is_manual || merge.right.split_reason() != SplitReason::Manual => merge,
            Ok(_) => {
                return reply
                    .send(Err(ProposeError::Unavailable(format!("range {right} starts at a manual split"))));
            }
            Err(refusal) => return reply.send(Err(refusal)),
        };
        let replica = self.touch(left).expect("plan_merge checked the replica");
        let encode = |sequence, index| encode_merge(sequence, index, &merge);
        if let Some((index, term)) = replica.propose_descriptor_change(encode, reply) {
            self.touch(right).expect("plan_merge checked the replica").is_frozen =
                !injected!(inner.config.faults, merge_unfrozen);
            self.merges.push(PendingMerge { left, right, index, term });
        }
    }

    fn plan_merge(
        &self,
        inner: &StoreInner,
        (left, right): (RangeId, RangeId),
        lease: Lease,
        now: Timestamp,
    ) -> std::result::Result<Merge, ProposeError> {
        // The caller looks up the ranges again.
        let changed = || ProposeError::RangeKeyMismatch(Box::default());
        let replica = |range: &RangeId| self.replicas.get(range).ok_or_else(changed);
        let (first, second) = (replica(&left)?, replica(&right)?);
        let (before, following) = (first.descriptor(), second.descriptor());
        if before.end != following.start || before.end.is_empty() {
            return Err(changed());
        }
        let check = || {
            if before.lease_range() != following.lease_range() {
                return Err(format!("range {right} is not in the same shard as range {left}"));
            }
            self.check_shard_lease(inner, right, now)?;
            // Require the caller's lease. Under a new lease, pending secondary writes must be
            // rolled forward before the two ranges' thresholds are combined.
            if self.replicas.get(&following.lease_range()).and_then(Replica::shard_lease) != Some(lease) {
                return Err(format!("lease {} is not in force here", lease.sequence));
            }
            if [left, right].iter().any(|range| self.markers.contains_key(range)) {
                // Start a flush, because an idle store would never trigger one.
                inner.flush_in_background();
                return Err(format!("range {left} or {right} has a snapshot that is not flushed"));
            }
            first.check_can_merge(is_supported(inner, first, now))?;
            second.check_can_merge(is_supported(inner, second, now))?;
            if before.members() != following.members() {
                return Err(format!(
                    "ranges {left} and {right} do not have their replicas on the same nodes"
                ));
            }
            second.fully_replicated_end()
        };
        let (index, term) = check().map_err(ProposeError::Unavailable)?;
        let merged = RangeDescriptor {
            end: following.end.clone(),
            generation: before.generation.max(following.generation) + 1,
            format: if following.reassigned_at == 0 { before.format } else { following.format },
            reassigned_at: before.reassigned_at.max(following.reassigned_at),
            ..(**before).clone()
        };
        Ok(Merge { merged, right: (**following).clone(), index, term })
    }

    /// Applies pending merges whose right range is ready, and unfreezes ranges whose merge has
    /// failed. Returns false if there was nothing to do.
    pub(crate) fn advance_merges(&mut self, inner: &StoreInner) -> Result<bool> {
        let mut any = false;
        for left in std::mem::take(&mut self.to_merge) {
            any |= self.advance_merge(inner, left)?;
        }
        for PendingMerge { left, right, index, term } in std::mem::take(&mut self.merges) {
            let is_undecided = |left: &Replica| left.state.index < index && left.state.term <= term;
            if !self.replicas.contains_key(&right) {
                continue;
            }
            if self.replicas.get(&left).is_some_and(is_undecided) {
                self.merges.push(PendingMerge { left, right, index, term });
            } else if let Some(right) = self.touch(right) {
                right.is_frozen = false;
                any |= right.step_queued();
            }
        }
        Ok(any)
    }

    fn advance_merge(&mut self, inner: &StoreInner, left: RangeId) -> Result<bool> {
        // Wait for open redo markers to end. Recovery would otherwise go back to the snapshot, and
        // so to before a merge that is already flushed.
        let has_marker = |range: RangeId| self.markers.contains_key(&range);
        let blocked = self.replicas.get(&left).filter(|replica| replica.has_pending_merge());
        let merge = blocked.map(Replica::pending_merge).transpose()?.flatten();
        if merge.is_some_and(|merge| has_marker(left) || has_marker(merge.right.range)) {
            self.to_merge.insert(left);
            // After a crash no flush is running, and no write can trigger one while this range is
            // blocked.
            inner.flush_in_background();
            return Ok(false);
        }
        match try_apply_merge(&mut self.replicas, left, &*inner.engine, &inner.hlc)? {
            MergeStep::Nothing => Ok(false),
            MergeStep::Missing(right) if self.uninitialized.contains_key(&right) => {
                // During recovery, the split that creates the right range has yet to be replayed.
                self.to_merge.insert(left);
                Ok(false)
            }
            MergeStep::Missing(right) => {
                let what =
                    format!("range {left} cannot merge range {right}: it has no replica on this store");
                Err(Error::Corruption(what))
            }
            MergeStep::RightLagging(right) => {
                self.to_merge.insert(left);
                Ok(self.touch(right).is_some_and(|right| right.raw.has_ready()))
            }
            MergeStep::Done(stats, subsumed) => {
                self.touch(left);
                if let Some((right, index, generation)) = subsumed {
                    self.merged_into.insert(right.range, (left, generation));
                    self.retire_merged_replica(inner, *right, (left, index));
                }
                let mut new_ranges = Vec::new();
                self.after_apply(inner, left, stats, &mut new_ranges);
                self.end_step(inner, new_ranges)?;
                Ok(true)
            }
        }
    }

    /// Returns whether a committed merge that may absorb `range` is pending locally. That replica
    /// already has everything it needs and must not change.
    pub(crate) fn is_being_merged(&self, range: RangeId) -> bool {
        self.to_merge
            .iter()
            .filter_map(|left| self.replicas.get(left))
            .any(|left| left.has_pending_merge_of(range))
    }

    /// Revalidates the right neighbour of a newly installed snapshot, which ends at `end`.
    ///
    /// The snapshot's range may have absorbed that neighbour and then been split at the same key.
    /// The neighbour therefore steps down and must win a new election to lead. It also queries its
    /// membership immediately, because as a follower it would stay silent for seconds and block the
    /// range that replaces it.
    pub(crate) fn revalidate_right_neighbor(&mut self, inner: &StoreInner, end: &[u8]) {
        let ranges = inner.ranges();
        let next = ranges.find(end).filter(|next| next.start == end && !next.is_lease_range());
        let Some(range) = next.map(|next| next.range) else { return };
        self.query_membership(range);
        if let Some(next) = self.touch(range).filter(|next| next.raw.raft.state != StateRole::Follower) {
            next.step_down(&inner.cluster.liveness.read());
            self.leadership_changed(inner, range);
        }
    }

    /// Asks a replica's peers whether it is still a member.
    pub(crate) fn query_membership(&mut self, range: RangeId) {
        let Some(replica) = self.replicas.get(&range) else { return };
        for store in replica.peers() {
            self.outgoing.entry(store).or_default().push(RangeMessage::membership_query(range, replica.id()));
        }
    }

    /// Builds the notice for a replica of a range that was merged away. Returns `None` if no such
    /// merge is known.
    pub(crate) fn merge_notice(&self, range: RangeId, replica: u64) -> Option<RangeMessage> {
        let mut last = self.merged_into.get(&range)?;
        // The absorbing range may itself have been merged since.
        while let Some(next) = self.merged_into.get(&last.0) {
            last = next;
        }
        let (merged_into, merge_generation) = *last;
        Some(RangeMessage { merged_into, merge_generation, ..RangeMessage::removed(range, replica) })
    }

    /// Handles a notice that a local replica's range was merged away, and removes the replica if
    /// that is safe. If this store is merely lagging, the absorbing range still needs the replica,
    /// unless that range no longer has a replica here.
    pub(crate) fn handle_merge_notice(&mut self, inner: &StoreInner, notice: &RangeMessage) {
        let is_past = |into: &RangeDescriptor| into.generation >= notice.merge_generation;
        let is_elsewhere = |into: &Arc<RangeDescriptor>| {
            is_past(into) && !into.members().contains_key(&inner.identity.store)
        };
        let should_remove = match self.replicas.get(&notice.merged_into) {
            Some(into) => is_past(into.descriptor()),
            // Look up by key, because the absorbing range may itself have been merged.
            None => {
                let Some(own) = self.replicas.get(&notice.range) else { return };
                let (cached, start) = (inner.cached_ranges(), &own.descriptor().start);
                // The absorbing range may also have yet to be split from a lagging neighbour, and
                // may have given up these keys again since.
                let lags = |left: &Replica| left.descriptor().end == *start && !is_past(left.descriptor());
                cached.find(start).is_some_and(is_elsewhere) && !self.replicas.values().any(lags)
            }
        };
        if should_remove {
            self.removals.push(notice.range);
        }
    }

    /// Retires the right-hand replica of an applied merge. `merge` is the left range and the index
    /// of the merge entry.
    fn retire_merged_replica(&mut self, inner: &StoreInner, right: Replica, merge: (RangeId, u64)) {
        let (range, into) = (right.range, merge.0);
        tracing::debug!(range, into, "merged a range");
        let merged = Arc::clone(self.replicas[&into].descriptor());
        inner.publish_descriptors([(into, Some(merged)), (range, None)]);
        inner.closed_timestamps.invalidate(range);
        self.leadership_changed(inner, range);
        self.merged_logs.insert(range, MergedRangeLog { log: right.into_merged_log(), merge: Some(merge) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::LiveSegments;

    #[test]
    fn log_is_kept_until_the_merge_is_flushed() {
        let ended = |merge| MergedRangeLog { log: RangeLog::new(7, LiveSegments::default()), merge };
        let flushes: [&[(RangeId, u64)]; 3] = [&[], &[(1, 20)], &[(1, 20), (5, 8)]];
        for flushed in flushes {
            assert!(!ended(Some((5, 9))).is_flushed(flushed), "{flushed:?}");
        }
        assert!(ended(Some((5, 9))).is_flushed(&[(1, 20), (5, 9)]));
        assert!(ended(None).is_flushed(&[]));
    }
}
