//! Sends the locks and uniqueness checks of an autocommit INSERT with a later request.
//!
//! If the insertion of one row is the whole transaction, the gateway assumes that the row's unique
//! keys are free. It appends them to the deferred table locks ([`Txn::defer_locks`]), marked as
//! keys that must be absent. The next request carries the list: a foreign key check, or else the
//! commit. The leaseholder takes the locks in the usual order, waiting if necessary, and fails that
//! request with [`TxnError::Exists`] if a key is taken.
//!
//! A commit carries locks only if it is the transaction's first request. A leaseholder never
//! executes such a commit a second time, so it cannot mistake the transaction's own row for a
//! duplicate (invariant `apply-at-most-once`).
//!
//! A catalog version omits the schema changes of the gateway itself, which the SQL layer checks for
//! once it has the table locks. That is too late if they arrive with the commit. Such a commit
//! therefore also states how many catalog commits of this gateway the leaseholder had counted
//! before the SQL layer's check (invariant `catalog-freshness`).

use cairn_kv::{Timestamp, boxed};

use crate::txn::moves::following_moves;
use crate::{Isolation, Txn, TxnError};

impl Txn {
    /// Declares that the running statement inserts one row and is the whole transaction.
    /// [`Txn::is_duplicate_key`] may then return false without checking, and a later operation
    /// fails instead ([`crate::Participants::deferred_duplicate`]).
    ///
    /// The statement must end with [`Txn::defer_locks_to_commit`] or [`Txn::take_deferred_locks`].
    /// It must call the latter before it reports any other error.
    pub fn defer_unique_checks(&mut self) {
        self.locks.defers_unique_checks = self.snapshot.read_ts().is_zero() && !self.has_writes();
    }

    /// Tries to leave the deferred locks to the commit. If this returns true, the caller must check
    /// for schema changes by this node, and commit before it reports any result.
    pub async fn defer_locks_to_commit(&mut self) -> Result<bool, TxnError> {
        self.writes.buffer_log(true);
        let Some(shard_id) = self.writes.buffer().iter().next().map(|(key, _)| self.shard_of(key)) else {
            return Ok(false);
        };
        if self.intents.is_some()
            || self.is_buffer_filled_by_log()
            || self.writes.deferred_items().next().is_some()
            || self.writes.buffer().iter().any(|(key, _)| self.shard_of(key) != shard_id)
        {
            return Ok(false);
        }
        let handle = self.route_to_shard(shard_id)?;
        following_moves!(self, self.assign_deferred_locks(handle, true).await)?;
        let is_alone = self
            .participants
            .except(handle)
            .all(|state| state.has_no_dependencies() && !state.participant.has_begun());
        Ok(is_alone && self.participants[handle].participant.defer_locks_to_commit())
    }

    /// Tries to append the uniqueness check of `key` to the deferred locks.
    #[boxed]
    pub(crate) async fn try_defer_unique_check(&mut self, key: &[u8]) -> Result<bool, TxnError> {
        self.check_writable()?;
        let handle = self.route_to_key(key)?;
        following_moves!(self, self.assign_deferred_locks(handle, true).await)?;
        if self.participants[handle].participant.defer_unique_check(key) {
            return Ok(true);
        }
        // The checks that were deferred at another shard come first.
        self.take_deferred_locks(true).await?;
        Ok(false)
    }

    /// Commits an INSERT that has needed no snapshot. It has read nothing that the commit does not
    /// check, so every isolation level allows it to commit at the leaseholder's current time, as
    /// READ COMMITTED does.
    #[boxed]
    pub(crate) async fn commit_without_snapshot(&mut self) -> Result<Timestamp, TxnError> {
        self.use_nominal_snapshot(self.last_used()).await?;
        let isolation = std::mem::replace(&mut self.options.isolation, Isolation::ReadCommitted);
        let outcome = following_moves!(self, self.commit_or_keep_writes().await);
        self.locks.set_plan_validator(None);
        self.options.isolation = isolation;
        outcome
    }

    /// Commits. Keeps the writes if the leaseholder refuses the catalog version of the locks.
    async fn commit_or_keep_writes(&mut self) -> Result<Timestamp, TxnError> {
        let copy: Option<Vec<_>> = self
            .participants
            .commits_with_locks()
            .then(|| self.writes.buffer().iter().map(|(key, entry)| (key.clone(), entry.clone())).collect());
        let outcome = self.commit_writes().await;
        if let (Some(entries), Err(TxnError::StaleCatalog)) = (copy, &outcome) {
            self.writes.restore_buffer(entries.into_iter().collect());
        }
        outcome
    }
}
