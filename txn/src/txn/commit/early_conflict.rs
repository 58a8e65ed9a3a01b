//! Early conflict detection: finds out before the commit that a transaction cannot succeed.
//!
//! A commit's timestamp is above every read of the keys that it writes, and the transaction's own
//! reads must be unchanged up to that timestamp. So once a SERIALIZABLE transaction has written a
//! key that others read after its snapshot, any change to its reads in that interval dooms it.
//! Failing at once avoids wasted work, and an automatic retry then has fewer results to reproduce
//! for the client.
//!
//! This is only an optimization. It has no side effects and is skipped if it would be expensive.
//! The commit detects every conflict.
//!
//! This module also orders strict transactions ([`crate::TxnOptions::is_strict`]). A commit
//! normally takes the lowest possible timestamp, often below the snapshots of concurrent
//! transactions, which then see it and serialize after it. In PostgreSQL, a snapshot never sees a
//! later commit, and the reader fails instead. To match that, a strict transaction first advances
//! to the current time if it can.
//!
//! Both mechanisms run only if the cluster has one shard and the gateway is its leaseholder.

use std::sync::Arc;

use cairn_kv::{Timestamp, boxed};

use crate::leaseholder::Leaseholder;
use crate::{Txn, TxnError};

/// Transactions with more writes are not checked, because each check visits all writes.
const MAX_WRITES: usize = 64;

/// Maximum number of read set checks per transaction.
const MAX_CHECKS: u8 = 3;

impl Txn {
    /// Fails with [`TxnError::Retry`] if the writes so far are certain not to commit. Call it only
    /// if no savepoint could still undo them.
    pub async fn check_early_conflict(&mut self) -> Result<(), TxnError> {
        let has_read = self.participants[self.last_used()].has_reads();
        let is_small = self.writes.buffer().iter().len() <= MAX_WRITES && self.intents.is_none();
        if !has_read || !is_small || self.early_conflict_checks == MAX_CHECKS {
            return Ok(());
        }
        let (Some(leaseholder), after) = (self.only_leaseholder(), self.snapshot.read_ts()) else {
            return Ok(());
        };
        let mut upto = after;
        for (key, entry) in self.writes.buffer().iter() {
            upto = upto.max(leaseholder.cache.max_read(key, entry.hash, after));
        }
        if upto > after {
            self.early_conflict_checks += 1;
            self.check_reads_at(&leaseholder, upto).await?;
        }
        Ok(())
    }

    /// Before the commit, advances the snapshot above those of all other transactions, unless this
    /// one must serialize before a transaction that has already committed.
    #[boxed]
    pub(crate) async fn try_advance_to_now(&mut self) -> Result<(), TxnError> {
        let is_due = self.has_replicated_writes() && !self.snapshot.is_pending();
        let Some(leaseholder) = self.only_leaseholder().filter(|_| is_due) else { return Ok(()) };
        let now = self.db.now().await?;
        let checked = self.check_reads_at(&leaseholder, now).await;
        match checked {
            Ok(true) => self.advance_snapshot(self.last_used(), Some(now)).await,
            Ok(false) | Err(TxnError::Retry { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the leaseholder, if reads are tracked and cheap to check.
    fn only_leaseholder(&self) -> Option<Arc<Leaseholder>> {
        let direct = self.participants[self.last_used()].participant.direct_leaseholder();
        direct.filter(|_| self.options.tracks_reads() && !self.db.is_multi_shard())
    }

    /// Fails if a read has changed up to `upto`. Returns false if `leaseholder` can no longer tell.
    #[boxed]
    async fn check_reads_at(
        &self,
        leaseholder: &Arc<Leaseholder>,
        upto: Timestamp,
    ) -> Result<bool, TxnError> {
        let state = &self.participants[self.last_used()];
        for reads in [&state.earlier_reads, &state.reads] {
            match leaseholder
                .check_unchanged(reads, (self.snapshot.read_ts(), upto), &self.options.cancel)
                .await
            {
                Err(_) if state.participant.can_continue_without(leaseholder) => return Ok(false),
                checked => checked?,
            }
        }
        Ok(true)
    }
}
