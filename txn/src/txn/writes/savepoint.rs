//! Savepoints, and deferred work that rolls back with them.
//!
//! A savepoint is a write sequence number (invariant `write-sequence-numbers`). Rolling back to it
//! undoes the writes, row locks and deferred items that have higher numbers.

use std::any::Any;
use std::sync::Arc;

use cairn_kv::boxed;
use cairn_kv::mvcc::SeqNum;
use cairn_kv::probe::TxnEvent;

use crate::state::attempt::DeclineReason;
use crate::txn::moves::following_moves;
use crate::{Txn, TxnError, Writes};

/// Number of savepoints and views at which the caller is first asked to prune unused ones.
pub(crate) const PRUNE_MARKS_THRESHOLD: usize = 16;

/// A point to which writes can be rolled back (invariant `write-sequence-numbers`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Savepoint(pub SeqNum);

impl Savepoint {
    /// Before all writes.
    pub const START: Savepoint = Savepoint(0);
}

/// Work that the SQL layer must do before the commit, such as a deferred constraint check. It has a
/// sequence number, so savepoints roll it back like a write.
pub(crate) struct DeferredItem {
    seq: SeqNum,
    /// The sequence number at which the work was done.
    done: Option<SeqNum>,
    payload: Arc<dyn Any + Send + Sync>,
}

impl Writes {
    /// Creates a savepoint at the current position.
    pub fn savepoint(&mut self) -> Savepoint {
        let savepoint = Savepoint(self.seq);
        // Later writes, including those of the running statement, get a higher sequence number.
        self.seq = self.seq.checked_add(1).expect("write sequence number overflow");
        self.mark(savepoint.0);
        savepoint
    }

    /// Makes this unused transaction the replacement of `other`, taking over the savepoints that
    /// `other` created before its first write.
    pub fn inherit_savepoints(&mut self, other: &Writes) {
        assert!(
            self.last_written_seq == 0,
            "only an unused transaction is renumbered (write-sequence-numbers)"
        );
        self.seq = other.seq;
        other.marks.iter().for_each(|point| self.mark(*point));
    }

    pub(crate) fn mark(&mut self, point: SeqNum) {
        self.marks.push(point);
        self.read_points.0.clear();
    }

    /// Returns whether enough savepoints and views have accumulated to call
    /// [`Writes::retain_marks`].
    pub fn has_many_marks(&self) -> bool {
        self.marks.len() >= self.prune_marks_at
    }

    /// Declares that only the savepoints and views in `points` are still in use, besides the read
    /// positions of the enclosing statements. Buffered values visible only to the others may then
    /// be discarded.
    pub fn retain_marks(&mut self, points: &[Savepoint]) {
        let mut points = points.to_vec();
        points.extend(self.outer_read_seqs.iter().chain([&self.read_seq]).map(|seq| Savepoint(*seq)));
        points.sort_unstable();
        self.marks
            .retain(|mark| *mark <= self.inherited_seq || points.binary_search(&Savepoint(*mark)).is_ok());
        self.marks.sort_unstable();
        self.marks.dedup();
        // If most are in use, avoid pruning again at every statement.
        self.prune_marks_at = PRUNE_MARKS_THRESHOLD.max(2 * self.marks.len());
        self.read_points.0.clear();
    }

    /// Rebuilds `read_points` if it was invalidated.
    pub(crate) fn update_read_points(&mut self) {
        if self.read_points.0.is_empty() {
            self.read_points.0.extend_from_slice(&self.marks);
            self.read_points.0.extend_from_slice(&self.outer_read_seqs);
            self.read_points.0.extend([self.read_seq, self.start_seq]);
            self.read_points.0.sort_unstable();
        }
    }

    /// Queues work to be done before the commit. Rolling back to an earlier savepoint removes it.
    pub fn defer(&mut self, payload: Arc<dyn Any + Send + Sync>) {
        self.deferred_items.push(DeferredItem { seq: self.seq, done: None, payload });
    }

    /// Returns the deferred items that are not done yet, oldest first.
    pub fn deferred_items(&self) -> impl Iterator<Item = &Arc<dyn Any + Send + Sync>> {
        self.deferred_items.iter().filter(|item| item.done.is_none()).map(|item| &item.payload)
    }

    /// Marks the deferred items that match `is_done` as done. Rolling back to an earlier savepoint
    /// makes them pending again.
    pub fn mark_deferred_done(&mut self, is_done: impl Fn(&Arc<dyn Any + Send + Sync>) -> bool) {
        for item in
            self.deferred_items.iter_mut().filter(|item| item.done.is_none() && is_done(&item.payload))
        {
            item.done = Some(self.seq);
        }
    }
}

impl Txn {
    /// Undoes all writes after `savepoint` and releases the row and existence locks taken since.
    /// Keys that were written as intents stay locked until the transaction ends. Locks that are
    /// still [deferred](Txn::defer_locks) are withdrawn.
    ///
    /// Reads made after the savepoint still count. That includes versions observed under the
    /// released locks: they were protected by the lock so far, and now become ordinary reads
    /// ([`crate::leaseholder::commands::release`]).
    ///
    /// After an error, the transaction can only be rolled back: to this savepoint, to an earlier
    /// one, or completely.
    #[boxed]
    pub async fn rollback_to(&mut self, savepoint: Savepoint) -> Result<(), TxnError> {
        self.undo_writes(savepoint);
        self.cancel_table_locks();
        self.finish_expected_locks().await?;
        following_moves!(self, self.release_locks_since(savepoint).await)
    }

    async fn release_locks_since(&mut self, savepoint: Savepoint) -> Result<(), TxnError> {
        if !self.moves.is_settled() {
            return Err(crate::error::leaseholder_changed());
        }
        self.undo_existence_requests(savepoint).await?;
        for index in 0..self.participants.count() {
            let handle = self.participants.use_index(index);
            let released = self.participants[handle].locks.taken_since(savepoint.0);
            self.release_locks(handle, &released).await?;
        }
        Ok(())
    }

    /// Like [`Txn::rollback_to`], but keeps all locks.
    pub fn undo_writes(&mut self, savepoint: Savepoint) {
        if let Some(attempt) =
            self.options.attempt.as_ref().filter(|_| savepoint.0 < self.writes.inherited_seq)
        {
            attempt.decline(DeclineReason::Failed);
        }
        self.report(|| TxnEvent::Undo(savepoint.0));
        self.writes.buffer.rollback_to(savepoint.0);
        self.options.temporary.iter().for_each(|store| store.rollback_to((self.id, savepoint.0)));
        self.writes.log.iter_mut().for_each(|log| log.rollback_to(savepoint.0));
        self.writes.own_forwardings.iter_mut().for_each(|own| own.rollback_to(savepoint.0));
        self.verified_keys.clear();
        self.writes.has_undone_writes = true;
        if let Some(intents) = &mut self.intents {
            intents.ignore(savepoint.0 + 1, self.writes.seq);
        }
        self.writes.marks.retain(|mark| *mark <= savepoint.0);
        for state in self.participants.iter_mut() {
            state.reads.rollback_checked_spans(savepoint.0);
            state.earlier_reads.rollback_checked_spans(savepoint.0);
        }
        self.writes.increments.retain(|increment| increment.seq <= savepoint.0);
        self.writes.deferred_items.retain(|item| item.seq <= savepoint.0);
        for item in &mut self.writes.deferred_items {
            item.done = item.done.filter(|seq| *seq <= savepoint.0);
        }
        self.writes.read_points.0.clear();
        self.writes.seq = self.writes.seq.checked_add(1).expect("write sequence number overflow");
    }
}
