//! Applies committed entries to the engine, in log order and identically on every replica.
//!
//! A command takes effect only under the lease that it was evaluated under, and at most once
//! (invariant `apply-at-most-once`).

use cairn_kv::effects::{Applier, Effects, ThresholdUpdate};
use cairn_kv::engine::{Cf, Engine};
use cairn_kv::hlc::Hlc;
use cairn_kv::thresholds::{self, Thresholds};
use cairn_kv::{Error, Result, Timestamp, injected};
use prost::Message as _;
use raft::eraftpb::{Entry, EntryType};

use super::Replica;
use super::proposals::PendingProposal;
use crate::command::{Body, LOCAL_FORMAT, Payload, is_command, is_merge, lease_position};
use crate::store::{Applied, ProposeError};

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
    /// The highest commit timestamp of the range that this one was split from, or of ranges merged
    /// into it.
    pub(super) inherited_commit_ts: Timestamp,
    /// The range's garbage collection thresholds, loaded on demand.
    pub(super) thresholds: Option<Thresholds>,
}

/// The result of applying one entry.
pub(super) enum ApplyOutcome {
    NoOp,
    Applied,
    Rejected,
    /// The command's keys have moved to another range.
    RangeKeyMismatch,
    LeaseChanged,
    DescriptorChanged,
    /// The range has moved to another shard.
    ShardChanged,
}

/// A summary of the entries applied in one call.
#[derive(Clone, Copy, Default)]
pub(crate) struct ApplyStats {
    pub(crate) entries: u64,
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    pub(crate) lease_changed: bool,
    pub(crate) members_changed: bool,
    pub(crate) shard_changed: bool,
}

impl std::ops::AddAssign for ApplyStats {
    fn add_assign(&mut self, other: ApplyStats) {
        self.entries += other.entries;
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.lease_changed |= other.lease_changed;
        self.members_changed |= other.members_changed;
        self.shard_changed |= other.shard_changed;
    }
}

impl Replica {
    /// Returns the highest commit timestamp applied to the range's keys since the store opened,
    /// including before splits and merges.
    pub(crate) fn max_commit_ts(&self) -> Timestamp {
        self.mvcc_info.max_commit_ts.max(self.mvcc_info.inherited_commit_ts)
    }

    /// Returns the range's garbage collection thresholds.
    pub(crate) fn thresholds(&mut self, engine: &dyn Engine) -> Result<Thresholds> {
        let cached = match self.mvcc_info.thresholds {
            Some(cached) => cached,
            None => thresholds::read_for_range(engine, &self.descriptor.start)?,
        };
        self.mvcc_info.thresholds = Some(cached);
        Ok(cached)
    }

    /// Applies committed entries in order, many per engine batch, and replies to their proposers.
    /// Replies to descriptor changes are deferred ([`Replica::take_deferred_replies`]). An error is
    /// fatal to the node, because the state machine must not skip an entry.
    pub(crate) fn apply(
        &mut self,
        engine: &dyn Engine,
        committed: &[Entry],
        hlc: &Hlc,
    ) -> Result<ApplyStats> {
        // A merge and all later entries must wait for the right-hand side.
        let is_merge_entry = |entry: &Entry| {
            let payload = self.raw.store().payload(entry.index);
            entry.entry_type == EntryType::EntryNormal as i32
                && payload.is_some_and(|(payload, _)| is_merge(payload))
        };
        let blocked_from =
            if self.blocked_entries.is_empty() { committed.iter().position(is_merge_entry) } else { Some(0) };
        let (committed, blocked) = committed.split_at(blocked_from.unwrap_or(committed.len()));
        self.blocked_entries.extend_from_slice(blocked);
        self.apply_in_order(engine, committed, hlc)
    }

    pub(super) fn apply_in_order(
        &mut self,
        engine: &dyn Engine,
        committed: &[Entry],
        hlc: &Hlc,
    ) -> Result<ApplyStats> {
        let mut stats = ApplyStats::default();
        let mut applier = Applier::new(engine);
        let (mut bytes, mut replies) = (0, Vec::new());
        for (i, entry) in committed.iter().enumerate() {
            assert_eq!(entry.index, self.state.index + 1, "committed entries come in order");
            let pending = self.take_pending(entry.index, entry.term);
            bytes += self.raw.store().payload(entry.index).map_or(0, |(payload, _)| payload.len());
            let outcome = self.apply_entry(entry, pending.as_ref(), (engine, hlc), &mut applier)?;
            self.state.format = LOCAL_FORMAT;
            self.state.index = entry.index;
            self.state.term = entry.term;
            stats.entries += 1;
            stats.lease_changed |= matches!(outcome, ApplyOutcome::LeaseChanged);
            stats.members_changed |=
                matches!(outcome, ApplyOutcome::DescriptorChanged | ApplyOutcome::ShardChanged);
            stats.shard_changed |= matches!(outcome, ApplyOutcome::ShardChanged);
            replies.extend(pending.map(|pending| (pending, outcome)));

            let operations = applier.batch().ops.len();
            if i + 1 == committed.len() || operations >= BATCH_OPERATIONS || bytes >= BATCH_BYTES {
                stats.keys += (operations + applier.ingested_rows() / INGESTED_ROWS_PER_KEY) as u64;
                applier.batch().put(Cf::Local, self.state_key.clone(), self.state.encode_to_vec());
                self.stats_delta += applier.stats_delta();
                let batch = std::mem::replace(&mut applier, Applier::new(engine)).into_batch();
                stats.bytes += batch.bytes() as u64;
                engine.write(&batch)?;
                bytes = 0;
                for (pending, outcome) in replies.drain(..) {
                    let PendingProposal { index, effects, reply, .. } = pending;
                    if matches!(outcome, ApplyOutcome::DescriptorChanged | ApplyOutcome::ShardChanged) {
                        self.proposals.deferred_replies.push((reply, Applied { index }));
                        continue;
                    }
                    reply.send(match outcome {
                        // An empty entry at a proposal's index is a configuration change that
                        // raft-rs rejected.
                        ApplyOutcome::Rejected | ApplyOutcome::NoOp => Err(ProposeError::Unavailable(
                            format!("the lease of range {} changed before the command applied", self.range),
                        )),
                        ApplyOutcome::RangeKeyMismatch => {
                            Err(ProposeError::RangeKeyMismatch(Box::new(effects)))
                        }
                        _ => Ok(Applied { index }),
                    });
                }
            }
        }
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
                match payload.body {
                    Body::Lease(grant) => {
                        return Ok(self.apply_lease(payload.lease_sequence, grant, entry.term));
                    }
                    Body::Command(effects)
                        if self.passes_lease_check(payload.lease_sequence, payload.lease_index) =>
                    {
                        self.state.lease_index = payload.lease_index;
                        decoded = effects;
                        &decoded
                    }
                    Body::Split(split)
                        if self.passes_lease_check(payload.lease_sequence, payload.lease_index) =>
                    {
                        self.state.lease_index = payload.lease_index;
                        return self.apply_split(split, entry.term, applier);
                    }
                    Body::Merge(merge)
                        if self.passes_lease_check(payload.lease_sequence, payload.lease_index) =>
                    {
                        self.state.lease_index = payload.lease_index;
                        return self.apply_merge(merge, applier);
                    }
                    Body::DescriptorUpdate(mark)
                        if self.passes_lease_check(payload.lease_sequence, payload.lease_index) =>
                    {
                        self.state.lease_index = payload.lease_index;
                        return Ok(self.apply_descriptor_update(mark, applier));
                    }
                    Body::Command(_) | Body::Split(_) | Body::Merge(_) | Body::DescriptorUpdate(_) => {
                        return Ok(ApplyOutcome::Rejected);
                    }
                    Body::Descriptor(_) => {
                        let what = format!("range {} entry {}: a descriptor", self.range, entry.index);
                        return Err(Error::Corruption(format!("{what} that is no change of replicas")));
                    }
                }
            }
        };
        if !self.contains_keys_of(effects)? {
            return Ok(ApplyOutcome::RangeKeyMismatch);
        }
        let adjusted;
        let effects = match &effects.thresholds {
            None => effects,
            Some(update) => {
                // Raise the threshold before the batch is visible, so that a reader that sees its
                // effects also sees the threshold (invariant `gc-threshold`).
                engine.raise_thresholds(update.thresholds());
                self.mvcc_info.thresholds = None;
                if update.start == self.descriptor.start {
                    effects
                } else {
                    // The update was meant for a range that has since been merged into this one.
                    let update = ThresholdUpdate { start: self.descriptor.start.clone(), ..update.clone() };
                    adjusted = Effects { thresholds: Some(update), ..effects.clone() };
                    &adjusted
                }
            }
        };
        // Also advance the clock first, so that every later local timestamp is above all locally
        // visible commits.
        let committed = highest_commit(effects);
        if !injected!(self.faults, hlc_back_after_restart) {
            hlc.observe(committed);
        }
        self.mvcc_info.max_commit_ts = self.mvcc_info.max_commit_ts.max(committed);
        applier.apply(effects)?;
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
