//! The form in which buffered writes travel with a [shipped statement](crate::shipping).

use cairn_kv::Timestamp;

use super::log::ChangeLog;
use crate::proto::{DeclineReason, Write, WritesState};
use crate::rpc::convert::decode_writes;
use crate::state::buffer::BufferEntry;
use crate::state::commit::KeyWrite;
use crate::state::forwarding::DeletedKeys;
use crate::state::held_locks::HeldLocks;
use crate::{TxnError, Writes};

impl Writes {
    /// Deferred items are not included.
    pub(crate) fn export(&self) -> Result<WritesState, DeclineReason> {
        let buffer = self
            .buffer
            .iter()
            .map(|(key, entry)| Write { is_new: entry.is_new, ..Write::new(key, &entry.values, false) });
        Ok(WritesState {
            seq: self.seq,
            marks: self.marks.iter().copied().chain([self.start_seq]).collect(),
            buffer: buffer.collect(),
            log: self.log.as_deref().map(ChangeLog::export),
            increments: self.export_increments(),
            deleted_keys: self.deleted_keys.export().ok_or(DeclineReason::LargeState)?,
            forwarded_rows: self.forwarded_rows,
            last_written_seq: self.last_written_seq,
            has_undone: self.has_undone_writes,
            min_commit_ts: self.min_commit_ts.0,
        })
    }

    /// Makes a worker's copy keep the values that the savepoints and views of its gateway see.
    pub(crate) fn inherit_marks(&mut self, state: &WritesState) {
        self.marks.clone_from(&state.marks);
        self.inherited_seq = state.seq.saturating_sub(1);
        (self.read_seq, self.start_seq) = (self.inherited_seq, self.inherited_seq);
    }

    /// Replaces the writes, but keeps the savepoints and the position of the running statement.
    pub(crate) fn import(&mut self, state: WritesState) -> Result<(), TxnError> {
        let writes = if state.buffer.is_empty() {
            Vec::new()
        } else {
            decode_writes(state.buffer, &HeldLocks::default(), false)?
        };
        let entries = writes
            .into_iter()
            .map(|KeyWrite { key, hash, values, is_new, .. }| (key, BufferEntry { hash, values, is_new }));
        self.restore_buffer(entries.collect());
        self.log = state.log.map(ChangeLog::import).transpose()?.map(Box::new);
        self.import_increments(state.increments);
        (self.deleted_keys, self.forwarded_rows) =
            (DeletedKeys::import(state.deleted_keys), state.forwarded_rows);
        (self.seq, self.last_written_seq) = (state.seq, state.last_written_seq);
        self.has_undone_writes = state.has_undone;
        self.commit_no_earlier_than(Timestamp(state.min_commit_ts));
        self.read_points.0.clear();
        Ok(())
    }
}
