//! Applies committed entries to the engine, in log order and identically on every replica.
//!
//! A command takes effect only under the lease that it was evaluated under, and at most once
//! (invariant `apply-at-most-once`).

use std::collections::BTreeMap;

use cairn_kv::changes::ChangeBuffer;
use cairn_kv::effects::{Applier, Effects};
use cairn_kv::engine::{Cf, Engine};
use cairn_kv::hlc::Hlc;
use cairn_kv::probe::{self, Event};
use cairn_kv::stats::StatsDelta;
use cairn_kv::thresholds::Thresholds;
use cairn_kv::{Error, Result, Timestamp};
use prost::Message as _;
use raft::eraftpb::{Entry, EntryType};

use super::Replica;
use super::proposals::PendingProposal;
use crate::command::{Body, LOCAL_FORMAT, Payload, is_command, is_merge, lease_position};
use crate::store::{Applied, ProposeError, RangeId};

/// Size limits for one engine batch. Log replay applies far more than one batch should hold.
const BATCH_OPERATIONS: usize = 4096;
const BATCH_BYTES: usize = 4 << 20;

/// For the flush trigger, this many ingested rows count as one written key, because they are that
/// much cheaper to replay.
const INGESTED_ROWS_PER_KEY: usize = 4;

/// Cached facts about a replica's data.
#[derive(Default)]
pub(super) struct MvccInfo {
    /// The highest commit timestamp applied since the replica was opened.
    pub(super) max_commit_ts: Timestamp,
    /// The highest commit timestamp of the shard that this one was split from, or of shards merged
    /// into it.
    pub(super) inherited_commit_ts: Timestamp,
}

/// The result of applying one entry.
pub(super) enum ApplyOutcome {
    NoOp,
    Applied,
    Rejected,
    LeaseChanged,
    DescriptorChanged,
}

/// A summary of the entries applied in one call.
#[derive(Clone, Copy, Default)]
pub(crate) struct ApplyStats {
    pub(crate) entries: u64,
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    pub(crate) lease_changed: bool,
    pub(crate) members_changed: bool,
}

impl std::ops::AddAssign for ApplyStats {
    fn add_assign(&mut self, other: ApplyStats) {
        self.entries += other.entries;
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.lease_changed |= other.lease_changed;
        self.members_changed |= other.members_changed;
    }
}

impl Replica {
    /// Returns the highest commit timestamp applied to the shard's keys since the store opened,
    /// including before splits and merges.
    pub(crate) fn max_commit_ts(&self) -> Timestamp {
        self.mvcc_info.max_commit_ts.max(self.mvcc_info.inherited_commit_ts)
    }

    /// See [`crate::Store::has_garbage`]. `current` holds the shard's thresholds.
    pub(crate) fn has_garbage(&self, current: Thresholds, target: Thresholds) -> bool {
        let lease_start = Timestamp(self.state.lease_start);
        let committed = Some(self.max_commit_ts()).filter(|committed| *committed > lease_start);
        let releases = |current: Timestamp, target: Timestamp| {
            // For data from earlier leases only an upper bound is known. Raise the threshold once,
            // when all of it can be collected.
            target > current
                && (committed.is_some_and(|committed| current < committed)
                    || current < lease_start && target >= lease_start)
        };
        releases(current.gc, target.gc)
            || releases(current.tombstone, target.tombstone)
            || releases(current.marker, target.marker)
    }

    /// See [`crate::Store::take_stats_deltas`].
    pub(crate) fn take_stats_deltas(&mut self) -> BTreeMap<RangeId, StatsDelta> {
        let deltas = self.descriptor.ranges.iter().map(|range| range.id).zip(self.changes.take_deltas());
        deltas.filter(|(_, delta)| *delta != StatsDelta::default()).collect()
    }

    /// Applies committed entries in order, many per engine batch, and replies to their proposers.
    /// Replies to descriptor changes are deferred ([`Replica::take_deferred_replies`]). An error is
    /// fatal to the node, because the state machine must not skip an entry.
    pub(crate) fn apply(
        &mut self,
        engine: &dyn Engine,
        committed: &[Entry],
        hlc: &Hlc,
        change_buffer: &ChangeBuffer,
    ) -> Result<ApplyStats> {
        // A merge and all later entries must wait for the source shard.
        let is_merge_entry = |entry: &Entry| {
            let payload = self.raw.store().payload(entry.index);
            entry.entry_type == EntryType::EntryNormal as i32
                && payload.is_some_and(|(payload, _)| is_merge(payload))
        };
        let blocked_from =
            if self.blocked_entries.is_empty() { committed.iter().position(is_merge_entry) } else { Some(0) };
        let (committed, blocked) = committed.split_at(blocked_from.unwrap_or(committed.len()));
        self.blocked_entries.extend_from_slice(blocked);
        self.apply_in_order(engine, committed, hlc, change_buffer)
    }

    pub(super) fn apply_in_order(
        &mut self,
        engine: &dyn Engine,
        committed: &[Entry],
        hlc: &Hlc,
        change_buffer: &ChangeBuffer,
    ) -> Result<ApplyStats> {
        let mut stats = ApplyStats::default();
        let mut applier = Applier::new(engine).recording_to(change_buffer);
        std::mem::swap(applier.changes(), &mut self.changes);
        let (mut bytes, mut replies) = (0, Vec::new());
        for (i, entry) in committed.iter().enumerate() {
            assert_eq!(entry.index, self.state.index + 1, "committed entries come in order");
            let pending = self.take_pending(entry.index, entry.term);
            bytes += self.raw.store().payload(entry.index).map_or(0, |(payload, _)| payload.len());
            applier.changes().index = entry.index;
            let outcome = self.apply_entry(entry, pending.as_ref(), (engine, hlc), &mut applier)?;
            self.state.format = LOCAL_FORMAT;
            self.state.index = entry.index;
            self.state.term = entry.term;
            stats.entries += 1;
            stats.lease_changed |= matches!(outcome, ApplyOutcome::LeaseChanged);
            stats.members_changed |= matches!(outcome, ApplyOutcome::DescriptorChanged);
            replies.extend(pending.map(|pending| (pending, outcome)));

            let operations = applier.batch().ops.len();
            if i + 1 == committed.len()
                || operations >= BATCH_OPERATIONS
                || bytes >= BATCH_BYTES
                || self.checksums.must_end_batch()
            {
                stats.keys += (operations + applier.ingested_rows() / INGESTED_ROWS_PER_KEY) as u64;
                applier.batch().put(Cf::Local, self.state_key.clone(), self.state.encode_to_vec());
                let mut full =
                    std::mem::replace(&mut applier, Applier::new(engine).recording_to(change_buffer));
                std::mem::swap(applier.changes(), full.changes());
                let batch = full.into_batch();
                stats.bytes += batch.bytes() as u64;
                engine.write(&batch)?;
                self.checksums.after_write(&self.descriptor);
                bytes = 0;
                for (pending, outcome) in replies.drain(..) {
                    let PendingProposal { index, reply, .. } = pending;
                    if matches!(outcome, ApplyOutcome::DescriptorChanged) {
                        self.proposals.deferred_replies.push((reply, Applied { index }));
                        continue;
                    }
                    reply.send(match outcome {
                        // An empty entry at a proposal's index is a configuration change that
                        // raft-rs rejected.
                        ApplyOutcome::Rejected | ApplyOutcome::NoOp => Err(ProposeError::Unavailable(
                            format!("the lease of shard {} changed before the command applied", self.shard),
                        )),
                        _ => Ok(Applied { index }),
                    });
                }
            }
        }
        std::mem::swap(applier.changes(), &mut self.changes);
        let applied = self.state.index;
        self.raw.advance_apply_to(applied);
        self.raw.mut_store().applied_to(applied);
        Ok(stats)
    }

    fn apply_entry(
        &mut self,
        entry: &Entry,
        pending: Option<&PendingProposal>,
        (engine, hlc): (&dyn Engine, &Hlc),
        applier: &mut Applier<'_>,
    ) -> Result<ApplyOutcome> {
        if entry.entry_type != EntryType::EntryNormal as i32 {
            return self.apply_change(entry, applier);
        }
        let (payload, _) =
            self.raw.store().payload(entry.index).expect("entries above the applied index are in memory");
        if payload.is_empty() {
            return Ok(ApplyOutcome::NoOp);
        }
        // The proposer still has the effects that it encoded, so it need not decode the payload.
        let decoded;
        let effects = match pending {
            Some(pending) if is_command(payload) => {
                let (sequence, index) = lease_position(payload)?;
                if !self.passes_lease_check(sequence, index) {
                    return Ok(ApplyOutcome::Rejected);
                }
                self.state.lease_index = index;
                &pending.effects
            }
            _ => {
                let payload = Payload::decode(payload)?;
                if let Body::Lease(grant) = payload.body {
                    return Ok(self.apply_lease(payload.lease_sequence, grant, entry.term));
                }
                if !self.passes_lease_check(payload.lease_sequence, payload.lease_index) {
                    return Ok(ApplyOutcome::Rejected);
                }
                self.state.lease_index = payload.lease_index;
                decoded = match payload.body {
                    Body::Command(effects) => effects,
                    Body::Split(split) => return self.apply_split(split, entry.term, applier),
                    Body::Freeze(freeze) => {
                        self.state.freeze = Some(freeze);
                        return Ok(ApplyOutcome::Applied);
                    }
                    Body::ChecksumPoint(point) => {
                        self.checksums.reach(point);
                        return Ok(ApplyOutcome::Applied);
                    }
                    Body::Merge(merge) => return self.apply_merge(merge, applier),
                    Body::DescriptorUpdate(update) => {
                        return Ok(self.apply_descriptor_update(&update, applier));
                    }
                    Body::Lease(_) | Body::Descriptor(_) | Body::Obsolete => {
                        let what = format!("shard {} entry {}", self.shard, entry.index);
                        return Err(Error::Corruption(format!("{what}: unexpected kind of payload")));
                    }
                };
                &decoded
            }
        };
        if let Some(update) = &effects.thresholds {
            // Raise the threshold before the batch is visible, so that a reader that sees its
            // effects also sees the threshold (invariant `gc-threshold`).
            engine.raise_thresholds(update.thresholds());
        }
        // Also advance the clock first, so that every later local timestamp is above all locally
        // visible commits.
        let committed = highest_commit(effects);
        if !injected!(self.faults, hlc_back_after_restart) {
            hlc.observe(committed);
        }
        self.mvcc_info.max_commit_ts = self.mvcc_info.max_commit_ts.max(committed);
        applier.apply(effects)?;
        probe::observe(|| Event::Applied { shard: self.shard, index: entry.index, effects });
        Ok(ApplyOutcome::Applied)
    }

    /// Returns whether a command may apply: it must carry the current lease and must not be a
    /// duplicate (invariant `apply-at-most-once`).
    pub(super) fn passes_lease_check(&self, lease_sequence: u64, lease_index: u64) -> bool {
        injected!(self.faults, forward_proposals)
            || lease_sequence == self.state.lease_sequence
                && (lease_index > self.state.lease_index || injected!(self.faults, propose_twice))
    }
}

/// Returns the highest timestamp at which a command makes data visible.
fn highest_commit(effects: &Effects) -> Timestamp {
    let written = effects.writes.iter().map(|write| write.ts);
    let resolved = effects.resolves.iter().map(|span| span.commit_ts);
    let loaded = effects.loads.iter().map(|load| load.ts);
    Timestamp(written.chain(resolved).chain(loaded).max().unwrap_or(0))
}
