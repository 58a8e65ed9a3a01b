//! The state machine: committed entries take effect in the engine, in the order of the log, and alike on every replica. A command
//! does only under the lease that it was evaluated under, and only once (R7).

use cairn_kv::effects::{Applier, Effects, ThresholdUpdate};
use cairn_kv::engine::{Cf, Engine};
use cairn_kv::hlc::Hlc;
use cairn_kv::thresholds::{self, Thresholds};
use cairn_kv::{Error, Result, Timestamp, injected};
use prost::Message as _;
use raft::eraftpb::{Entry, EntryType};

use super::Replica;
use super::proposals::Pending;
use crate::command::{Body, LOCAL_FORMAT, Payload, is_command, is_merge, lease_position};
use crate::store::{Applied, ProposeError};

/// What closes an engine batch: a replay has far more to apply than one batch should hold.
const BATCH_OPERATIONS: usize = 4096;
const BATCH_BYTES: usize = 4 << 20;

/// Rows that resolution has put into tables count for one written key: so much less a replay has to do for each.
const LOADED_FOR_A_KEY: usize = 4;

/// What a replica knows of its keys without a look at the engine.
#[derive(Default)]
pub(super) struct Content {
    /// The highest timestamp committed among what was applied in this life.
    pub(super) committed: Timestamp,
    /// The same of the range that this one was split from, up to then.
    pub(super) inherited: Timestamp,
    /// The range's thresholds of garbage collection, once they were asked for.
    pub(super) thresholds: Option<Thresholds>,
}

/// What became of an entry.
pub(super) enum Outcome {
    Nothing,
    Applied,
    Rejected,
    /// Another range has its keys by now.
    Outside,
    Lease,
    Members,
    /// The range has gone to another crew.
    Crew,
}

/// What applying amounted to.
#[derive(Clone, Copy, Default)]
pub(crate) struct ApplyStats {
    pub(crate) entries: u64,
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    pub(crate) lease_changed: bool,
    pub(crate) members_changed: bool,
    pub(crate) crew_changed: bool,
}

impl std::ops::AddAssign for ApplyStats {
    fn add_assign(&mut self, other: ApplyStats) {
        self.entries += other.entries;
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.lease_changed |= other.lease_changed;
        self.members_changed |= other.members_changed;
        self.crew_changed |= other.crew_changed;
    }
}

impl Replica {
    /// The highest timestamp that a commit to its keys was applied at in this life, whatever range they belonged to.
    pub(crate) fn committed(&self) -> Timestamp {
        self.content.committed.max(self.content.inherited)
    }

    /// The range's thresholds of garbage collection.
    pub(crate) fn thresholds(&mut self, engine: &dyn Engine) -> Result<Thresholds> {
        let known = match self.content.thresholds {
            Some(known) => known,
            None => thresholds::of_range(engine, &self.descriptor.start)?,
        };
        self.content.thresholds = Some(known);
        Ok(known)
    }

    /// Applies committed entries in order, many to one engine batch, and answers their proposers, but for those who have changed the
    /// descriptor ([`Replica::takes_unpublished`]). An error stops the node: the state machine must not go on without an entry.
    pub(crate) fn apply(
        &mut self,
        engine: &dyn Engine,
        committed: &[Entry],
        hlc: &Hlc,
    ) -> Result<ApplyStats> {
        // Behind a merge all waits for the other range.
        let merges = |entry: &Entry| {
            let payload = self.raw.store().payload(entry.index);
            entry.entry_type == EntryType::EntryNormal as i32
                && payload.is_some_and(|(payload, _)| is_merge(payload))
        };
        let held_from = if self.held.is_empty() { committed.iter().position(merges) } else { Some(0) };
        let (committed, held) = committed.split_at(held_from.unwrap_or(committed.len()));
        self.held.extend_from_slice(held);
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
        let (mut bytes, mut answers) = (0, Vec::new());
        for (i, entry) in committed.iter().enumerate() {
            assert_eq!(entry.index, self.state.index + 1, "committed entries come in order");
            let pending = self.take_pending(entry.index, entry.term);
            bytes += self.raw.store().payload(entry.index).map_or(0, |(payload, _)| payload.len());
            let outcome = self.apply_entry(entry, pending.as_ref(), (engine, hlc), &mut applier)?;
            self.state.format = LOCAL_FORMAT;
            self.state.index = entry.index;
            self.state.term = entry.term;
            stats.entries += 1;
            stats.lease_changed |= matches!(outcome, Outcome::Lease);
            stats.members_changed |= matches!(outcome, Outcome::Members | Outcome::Crew);
            stats.crew_changed |= matches!(outcome, Outcome::Crew);
            answers.extend(pending.map(|pending| (pending, outcome)));

            let operations = applier.batch().ops.len();
            if i + 1 == committed.len() || operations >= BATCH_OPERATIONS || bytes >= BATCH_BYTES {
                stats.keys += (operations + applier.loaded() / LOADED_FOR_A_KEY) as u64;
                applier.batch().put(Cf::Local, self.state_key.clone(), self.state.encode_to_vec());
                self.growth += applier.growth();
                let batch = std::mem::replace(&mut applier, Applier::new(engine)).into_batch();
                stats.bytes += batch.bytes() as u64;
                engine.write(&batch)?;
                bytes = 0;
                for (pending, outcome) in answers.drain(..) {
                    let Pending { index, effects, reply, .. } = pending;
                    if matches!(outcome, Outcome::Members | Outcome::Crew) {
                        self.proposals.unpublished.push((reply, Applied { index }));
                        continue;
                    }
                    reply.send(match outcome {
                        // An entry without content in a proposal's place is a change that raft-rs has refused.
                        Outcome::Rejected | Outcome::Nothing => Err(ProposeError::Unavailable(format!(
                            "the lease of range {} changed before the command applied",
                            self.range
                        ))),
                        Outcome::Outside => Err(ProposeError::Outside(Box::new(effects))),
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
        pending: Option<&Pending>,
        (engine, hlc): (&dyn Engine, &Hlc),
        applier: &mut Applier<'_>,
    ) -> Result<Outcome> {
        if entry.entry_type != EntryType::EntryNormal as i32 {
            return self.apply_change(entry, applier);
        }
        let (payload, _) =
            self.raw.store().payload(entry.index).expect("entries above the applied index are in memory");
        if payload.is_empty() {
            return Ok(Outcome::Nothing);
        }
        // The proposer's own effects spare decoding the payload; they are what it encoded.
        let decoded;
        let effects = match pending {
            Some(pending) if is_command(payload) => {
                let (sequence, index) = lease_position(payload)?;
                if !self.admits(sequence, index) {
                    return Ok(Outcome::Rejected);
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
                    Body::Command(effects) if self.admits(payload.lease_sequence, payload.lease_index) => {
                        self.state.lease_index = payload.lease_index;
                        decoded = effects;
                        &decoded
                    }
                    Body::Split(split) if self.admits(payload.lease_sequence, payload.lease_index) => {
                        self.state.lease_index = payload.lease_index;
                        return self.apply_split(split, entry.term, applier);
                    }
                    Body::Merge(merge) if self.admits(payload.lease_sequence, payload.lease_index) => {
                        self.state.lease_index = payload.lease_index;
                        return self.apply_merge(merge, applier);
                    }
                    Body::Mark(mark) if self.admits(payload.lease_sequence, payload.lease_index) => {
                        self.state.lease_index = payload.lease_index;
                        return Ok(self.apply_mark(mark, applier));
                    }
                    Body::Command(_) | Body::Split(_) | Body::Merge(_) | Body::Mark(_) => {
                        return Ok(Outcome::Rejected);
                    }
                    Body::Descriptor(_) => {
                        let what = format!("range {} entry {}: a descriptor", self.range, entry.index);
                        return Err(Error::Corruption(format!("{what} that is no change of replicas")));
                    }
                }
            }
        };
        if !self.has_keys_of(effects)? {
            return Ok(Outcome::Outside);
        }
        let own;
        let effects = match &effects.thresholds {
            None => effects,
            Some(update) => {
                // Before the batch is visible: a reader that sees its effects sees the threshold (R4).
                engine.raise_thresholds(update.thresholds());
                self.content.thresholds = None;
                if update.start == self.descriptor.start {
                    effects
                } else {
                    // It was meant for a range that this one has taken in since.
                    let update = ThresholdUpdate { start: self.descriptor.start.clone(), ..update.clone() };
                    own = Effects { thresholds: Some(update), ..effects.clone() };
                    &own
                }
            }
        };
        // Before it, too, so that what is drawn here later lies above every commit that is visible here.
        let committed = highest_commit(effects);
        if !injected!(self.faults, hlc_back_after_restart) {
            hlc.observe(committed);
        }
        self.content.committed = self.content.committed.max(committed);
        applier.apply(effects)?;
        Ok(Outcome::Applied)
    }

    /// R7: a command applies only under the lease it was evaluated under and only once.
    pub(super) fn admits(&self, lease_sequence: u64, lease_index: u64) -> bool {
        injected!(self.faults, forward_proposals)
            || lease_sequence == self.state.lease_sequence
                && (lease_index > self.state.lease_index || injected!(self.faults, propose_twice))
    }
}

/// The highest timestamp at which a command makes something visible.
fn highest_commit(effects: &Effects) -> Timestamp {
    let written = effects.writes.iter().map(|write| write.ts);
    let resolved = effects.resolves.iter().map(|span| span.commit_ts);
    let loaded = effects.loads.iter().map(|load| load.ts);
    Timestamp(written.chain(resolved).chain(loaded).max().unwrap_or(0))
}
