//! Applies shard merges. [`super::freeze`] describes how they are decided.
//!
//! A merge is an entry in the target shard's log. Later entries may touch the keys of both shards,
//! and the source shard ceases to exist. Each store must have the complete source when it applies
//! the merge. The merge therefore names an entry of the frozen source's log that *all* of its
//! replicas have. A replica that has not learned that this entry is committed learns it from the
//! merge (invariant `merge-after-freeze`).
//!
//! | step | effect of a crash after this step |
//! |---|---|
//! | a quorum syncs the merge entry | the next leader applies it |
//! | the source replica applies its log up to the named entry, and neither replica has an unfinished or unflushed snapshot | recovery does the same, because the source's log still exists |
//! | the merge is applied: one batch holds the merged descriptor, the source's final state and the applied index | the batch is lost; recovery starts with two shards and applies the merge again |
//! | the engine flushes | recovery sees that the source was merged and discards its log |
//! | a log record ends the source's log | its segments can be recycled |
//!
//! # Stores that miss the merge
//!
//! A store that needs truncated entries of the target gets a snapshot. Its descriptor lists the
//! shards that it has absorbed, and the store removes its replicas of those as it installs the
//! snapshot. A store that has lost its replica of the target instead learns of the merge from any
//! store that its source replica contacts ([`RaftLoop::handle_merge_notice`]). Until then that
//! replica is harmless, because it cannot lead without applying the freeze.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::changes::ChangeBuffer;
use cairn_kv::effects::Applier;
use cairn_kv::engine::{Cf, Engine};
use cairn_kv::hlc::Hlc;
use cairn_kv::{Error, Result, Timestamp, local_keys};
use prost::Message as _;

use super::{ApplyOutcome, ApplyStats, Replica};
use crate::ShardId;
use crate::command::{Body, Merge, Payload, ShardDescriptor, ShardState};
use crate::message::ShardMessage;
use crate::store::StoreInner;
use crate::store::driver::RaftLoop;
use crate::wal::shard_log::ShardLog;

/// The final state of the source of a merge.
pub(super) struct SubsumedShard {
    /// The applied state.
    state: ShardState,
    /// See [`Replica::max_commit_ts`].
    max_commit_ts: Timestamp,
    /// The start key.
    start: Bytes,
}

/// The log of a shard that was merged away. Recovery needs it until the merge is flushed.
pub(crate) struct MergedShardLog {
    pub(crate) log: ShardLog,
    /// The target shard and the index of the merge entry, or `None` if the merge is flushed.
    pub(crate) merge: Option<(ShardId, u64)>,
}

impl MergedShardLog {
    /// Returns whether the log can be dropped, given each shard's flushed index.
    pub(crate) fn is_flushed(&self, flushed: &[(ShardId, u64)]) -> bool {
        // A shard may be missing from `flushed` if it was created after the flush started.
        self.merge
            .is_none_or(|(into, at)| flushed.iter().any(|(shard, index)| *shard == into && *index >= at))
    }
}

/// The result of trying to apply a replica's pending merge.
pub(crate) enum MergeStep {
    /// No merge is pending.
    Nothing,
    /// The source shard has no local replica yet.
    Missing(ShardId),
    /// The source shard must apply more entries first.
    SourceLagging(ShardId),
    /// The merge entry was processed. Unless it was rejected, includes the absorbed replica and the
    /// entry's index.
    Done(ApplyStats, Option<(Box<Replica>, u64)>),
}

/// Applies the pending merge of `target` and the entries after it, if the source shard is present
/// and fully applied.
pub(crate) fn try_apply_merge(
    replicas: &mut BTreeMap<ShardId, Replica>,
    target: ShardId,
    engine: &dyn Engine,
    hlc: &Hlc,
    change_buffer: &ChangeBuffer,
) -> Result<MergeStep> {
    let Some(replica) = replicas.get_mut(&target).filter(|replica| replica.has_pending_merge()) else {
        return Ok(MergeStep::Nothing);
    };
    let Some(merge) = replica.pending_merge()? else {
        return Ok(MergeStep::Done(replica.apply_blocked_entries(None, engine, hlc, change_buffer)?, None));
    };
    let shard = merge.source;
    let Some(source) = replicas.get_mut(&shard) else { return Ok(MergeStep::Missing(shard)) };
    if source.commit_for_merge(merge.index, merge.term)? {
        return Ok(MergeStep::SourceLagging(shard));
    }
    let source = Box::new(replicas.remove(&shard).expect("the source replica exists"));
    let replica = replicas.get_mut(&target).expect("the target replica exists");
    let index = replica.state.index + 1;
    let subsumed = SubsumedShard {
        state: source.state,
        max_commit_ts: source.max_commit_ts(),
        start: source.descriptor.start.clone(),
    };
    let stats = replica.apply_blocked_entries(Some(subsumed), engine, hlc, change_buffer)?;
    Ok(MergeStep::Done(stats, Some((source, index))))
}

impl Replica {
    /// Returns whether a committed merge is waiting for the source shard.
    pub(crate) fn has_pending_merge(&self) -> bool {
        // A replica that has applied its own removal may lack the source. It stays blocked until it
        // is deleted.
        !self.blocked_entries.is_empty() && self.is_member()
    }

    /// Decodes the pending merge. Returns `None` if apply will reject it.
    fn pending_merge(&self) -> Result<Option<Merge>> {
        let index = self.blocked_entries[0].index;
        let payload = self.raw.store().payload(index).expect("entries above the applied index are in memory");
        let Payload { lease_sequence, lease_index, body: Body::Merge(merge) } = Payload::decode(payload.0)?
        else {
            unreachable!("the first blocked entry is a merge")
        };
        Ok(Some(merge).filter(|merge| {
            self.passes_lease_check(lease_sequence, lease_index)
                && merge.target_generation == self.descriptor.generation
        }))
    }

    /// Marks an entry as committed, based on a merge in the target shard's log. Returns whether
    /// this replica has yet to apply it.
    fn commit_for_merge(&mut self, index: u64, term: u64) -> Result<bool> {
        if self.state.index >= index {
            return Ok(false);
        }
        let log = &mut self.raw.raft.raft_log;
        if log.committed < index {
            if !log.match_term(index, term) {
                return Err(Error::Corruption(format!(
                    "shard {} lacks entry {index} of term {term}, which its merge requires",
                    self.shard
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
        subsumed: Option<SubsumedShard>,
        engine: &dyn Engine,
        hlc: &Hlc,
        change_buffer: &ChangeBuffer,
    ) -> Result<ApplyStats> {
        let blocked = std::mem::take(&mut self.blocked_entries);
        let (merge, following) = blocked.split_at(1);
        self.subsumed = subsumed;
        let mut stats = self.apply_in_order(engine, merge, hlc, change_buffer)?;
        stats += self.apply(engine, following, hlc, change_buffer)?;
        Ok(stats)
    }

    pub(super) fn apply_merge(&mut self, merge: Merge, applier: &mut Applier<'_>) -> Result<ApplyOutcome> {
        let Some(SubsumedShard { state, max_commit_ts, start }) = self.subsumed.take() else {
            return Ok(ApplyOutcome::Rejected);
        };
        let Merge { merged, source, .. } = merge;
        applier.merge_thresholds(&merged.start, &start)?;
        let batch = applier.batch();
        batch.delete(Cf::Local, local_keys::shard_descriptor(&start));
        let ended = ShardState { merged_into: self.shard, ..state };
        batch.put(Cf::Local, local_keys::shard_state(source), ended.encode_to_vec());
        self.mvcc_info.inherited_commit_ts = self.mvcc_info.inherited_commit_ts.max(max_commit_ts);
        self.set_descriptor(merged, applier);
        Ok(ApplyOutcome::DescriptorChanged)
    }
}

impl RaftLoop {
    /// Applies pending merges whose source shard is ready. Returns false if there was nothing to
    /// do.
    pub(crate) fn advance_merges(&mut self, inner: &StoreInner) -> Result<bool> {
        let mut any = false;
        for target in std::mem::take(&mut self.to_merge) {
            any |= self.advance_merge(inner, target)?;
        }
        Ok(any)
    }

    fn advance_merge(&mut self, inner: &StoreInner, target: ShardId) -> Result<bool> {
        // Wait for open redo markers to end. Recovery would otherwise go back to the snapshot, and
        // so to before a merge that is already flushed.
        let has_marker = |shard: ShardId| self.markers.contains_key(&shard);
        let blocked = self.replicas.get(&target).filter(|replica| replica.has_pending_merge());
        let merge = blocked.map(Replica::pending_merge).transpose()?.flatten();
        if merge.is_some_and(|merge| has_marker(target) || has_marker(merge.source)) {
            self.to_merge.insert(target);
            // After a crash no flush is running, and no write can trigger one while this shard is
            // blocked.
            inner.flush_in_background();
            return Ok(false);
        }
        match try_apply_merge(&mut self.replicas, target, &*inner.engine, &inner.hlc, &inner.change_buffer)? {
            MergeStep::Nothing => Ok(false),
            MergeStep::Missing(source) if self.uninitialized.contains_key(&source) => {
                // During recovery, the split that creates the source shard has yet to be replayed.
                self.to_merge.insert(target);
                Ok(false)
            }
            MergeStep::Missing(source) => {
                let what =
                    format!("shard {target} cannot merge shard {source}: it has no replica on this store");
                Err(Error::Corruption(what))
            }
            MergeStep::SourceLagging(source) => {
                self.to_merge.insert(target);
                Ok(self.touch(source).is_some_and(|source| source.raw.has_ready()))
            }
            MergeStep::Done(stats, subsumed) => {
                self.touch(target);
                if let Some((source, index)) = subsumed {
                    self.retire_merged_replica(inner, *source, (target, index));
                }
                let mut new_shards = Vec::new();
                self.after_apply(inner, target, stats, &mut new_shards);
                self.end_step(inner, new_shards)?;
                Ok(true)
            }
        }
    }

    /// Asks a replica's peers whether it is still a member.
    pub(crate) fn query_membership(&mut self, shard: ShardId) {
        let Some(replica) = self.replicas.get(&shard) else { return };
        for store in replica.peers() {
            self.outgoing.entry(store).or_default().push(ShardMessage::membership_query(shard, replica.id()));
        }
    }

    /// Builds the notice for a replica of a shard that was merged away. Returns `None` if no such
    /// merge is known.
    pub(crate) fn merge_notice(&self, shard: ShardId, replica: u64) -> Option<ShardMessage> {
        let merged_into = *self.merged_into.get(&shard)?;
        Some(ShardMessage { merged_into, ..ShardMessage::removed(shard, replica) })
    }

    /// Handles a notice that a local replica's shard was merged away. Removes the replica, unless
    /// the local replica of the target has yet to apply the merge and needs it. No such replica can
    /// appear later, because all replicas of the target existed before the freeze.
    pub(crate) fn handle_merge_notice(&mut self, notice: &ShardMessage) {
        let target = self.replicas.get(&notice.merged_into);
        if target.is_none_or(|target| target.descriptor.has_absorbed(notice.shard)) {
            self.removals.push(notice.shard);
        }
    }

    /// Records the merges that an applied descriptor lists.
    pub(crate) fn record_merges(&mut self, descriptor: &ShardDescriptor) {
        self.merged_into.extend(descriptor.absorbed.iter().map(|merge| (merge.source, merge.target)));
    }

    /// Retires the source replica of an applied merge. `merge` is the target shard and the index
    /// of the merge entry.
    fn retire_merged_replica(&mut self, inner: &StoreInner, source: Replica, merge: (ShardId, u64)) {
        let (shard, into) = (source.shard, merge.0);
        tracing::info!(shard, into, "merged a shard");
        // The target's closed timestamp does not cover the keys that it has gained. They may have
        // intents that commit below it.
        inner.closed_timestamps.invalidate(into);
        let target = self.replicas.get_mut(&into).expect("the target replica exists");
        (target.pending_close, target.min_closed_index) = (Default::default(), merge.1);
        let merged = Arc::clone(target.descriptor());
        self.record_merges(&merged);
        inner.publish_descriptors([(into, Some(merged)), (shard, None)]);
        inner.closed_timestamps.invalidate(shard);
        self.leadership_changed(inner, shard);
        self.merged_logs
            .insert(shard, MergedShardLog { log: source.raw.raft.r.raft_log.store, merge: Some(merge) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::LiveSegments;

    #[test]
    fn log_is_kept_until_the_merge_is_flushed() {
        let ended = |merge| MergedShardLog { log: ShardLog::new(7, LiveSegments::default()), merge };
        let flushes: [&[(ShardId, u64)]; 3] = [&[], &[(1, 20)], &[(1, 20), (5, 8)]];
        for flushed in flushes {
            assert!(!ended(Some((5, 9))).is_flushed(flushed), "{flushed:?}");
        }
        assert!(ended(Some((5, 9))).is_flushed(&[(1, 20), (5, 9)]));
        assert!(ended(None).is_flushed(&[]));
    }
}
