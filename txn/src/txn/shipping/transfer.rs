//! Copies the state of a transaction between its gateway and a worker.

use cairn_raft::ShardId;

use super::DeclineReason;
use crate::gateway::participant::set::{ParticipantHandle, ParticipantState};
use crate::proto::{ReadSetState, TxnState, WireExistenceRequest};
use crate::txn::read::references::ExistenceRequest;
use crate::{LockStrength, Txn, TxnError};

/// A lower bound for the encoded size of a lock or a read.
const MIN_ITEM_BYTES: usize = 8;

impl Txn {
    /// Returns whether a worker has buffered more than one command can hold.
    pub(super) fn has_overfull_buffer(&self) -> bool {
        self.writes.buffer().bytes() > self.db.config.max_buffer_bytes
            && self.writes.buffer().iter().len() > 1
    }

    /// Fails if the transaction has state that cannot be copied, or far more than `max_bytes`.
    pub(super) fn export_state(
        &self,
        home: ParticipantHandle,
        max_bytes: usize,
    ) -> Result<TxnState, DeclineReason> {
        let count = |state: &ParticipantState| {
            state.locks.iter().len() + state.earlier_reads.point_count() + state.earlier_reads.spans().len()
        };
        let items = self.participants.iter().map(count).sum::<usize>() + self.existence_requests.len();
        if self.writes.buffer().bytes() + items * MIN_ITEM_BYTES > max_bytes {
            return Err(DeclineReason::LargeState);
        }
        if self.intents.as_ref().is_some_and(|intents| !intents.spans.keys().eq([&home.shard_id()])) {
            return Err(DeclineReason::OtherShard);
        }
        // A copy could move the snapshot beyond the end of a read lease.
        if self.options.tracks_reads() && !self.leased.is_empty() {
            return Err(DeclineReason::OtherShard);
        }
        if self.options.as_of.is_some() || self.snapshot.is_imported() || self.has_deferred_locks() {
            return Err(DeclineReason::Unsupported);
        }
        let requests = self.existence_requests.iter().map(|ExistenceRequest { seq, key, strength }| {
            WireExistenceRequest {
                seq: *seq,
                key: key.clone(),
                strength: strength.map(|strength| strength.to_wire()),
            }
        });
        Ok(TxnState {
            snapshot: self.snapshot.export().ok_or(DeclineReason::Unsupported)?,
            writes: self.writes.export()?,
            locks: self.participants[home].locks.export(),
            earlier_reads: ReadSetState::of(self.participants.iter().map(|state| &state.earlier_reads)),
            reads: ReadSetState::of(self.participants.iter().map(|state| &state.reads)),
            existence_requests: requests.collect(),
        })
    }

    /// Replaces everything but the locks. The participant at `home` must have a pin.
    pub(super) fn import_state(&mut self, home: ShardId, state: TxnState) -> Result<(), TxnError> {
        let TxnState { snapshot, writes, locks: _, earlier_reads, reads, existence_requests } = state;
        self.snapshot.import(snapshot, &self.options);
        self.writes.import(writes)?;
        let requests = existence_requests.into_iter().map(|WireExistenceRequest { seq, key, strength }| {
            ExistenceRequest { seq, key, strength: strength.and_then(LockStrength::from_wire) }
        });
        self.existence_requests = requests.collect();
        self.participants.iter_mut().for_each(ParticipantState::clear_reads);
        for (is_running, set) in [(false, earlier_reads.into_read_set()), (true, reads.into_read_set())] {
            for (shard_id, part) in self.reads_by_shard(&set) {
                let handle = self.route_to_shard(shard_id)?;
                let state = &mut self.participants[handle];
                let own = if is_running { &mut state.reads } else { &mut state.earlier_reads };
                *own = part;
            }
        }
        self.route_to_shard(home).map(drop)
    }
}
