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

use cairn_kv::boxed;

use crate::{Txn, TxnError};

/// Transactions with more writes are not checked, because each check visits all writes.
const MAX_WRITES: usize = 64;

/// Maximum number of read set checks per transaction.
const MAX_CHECKS: u8 = 3;

impl Txn {
    /// Fails with [`TxnError::Retry`] if the writes so far are certain not to commit. Call it only
    /// if no savepoint could still undo them.
    pub async fn check_early_conflict(&mut self) -> Result<(), TxnError> {
        let handle = self.last_used();
        let has_read = self.participants[handle].has_reads();
        let is_small = self.buffer.iter().len() <= MAX_WRITES && self.intents.is_none();
        if !has_read || !is_small || self.early_conflict_checks == MAX_CHECKS || !self.tracks_reads() {
            return Ok(());
        }
        // The check is cheap only with a single, local leaseholder.
        let Some(leaseholder) = self.direct_leaseholder(handle).filter(|_| !self.db.is_multi_shard()) else {
            return Ok(());
        };
        let after = self.snapshot.read_ts;
        let mut upto = after;
        for (key, entry) in self.buffer.iter() {
            upto = upto.max(leaseholder.cache.max_read(key, entry.hash, after));
        }
        if upto == after {
            return Ok(());
        }
        let leaseholder = leaseholder.into_owned();
        self.early_conflict_checks += 1;
        let state = &self.participants[handle];
        for reads in [&state.earlier_reads, &state.reads] {
            match Box::pin(leaseholder.check_unchanged(reads, (after, upto), &self.options.cancel)).await {
                Err(_) if self.can_continue_without(handle, &leaseholder) => return Ok(()),
                checked => checked?,
            }
        }
        Ok(())
    }

    /// Before the commit, advances the snapshot above those of all other transactions, unless this
    /// one must serialize before a transaction that has already committed.
    #[boxed]
    pub(crate) async fn try_advance_to_now(&mut self) -> Result<(), TxnError> {
        let handle = self.last_used();
        if !self.has_writes() || !self.tracks_reads() || self.snapshot.is_pending {
            return Ok(());
        }
        let Some(leaseholder) = self.direct_leaseholder(handle).filter(|_| !self.db.is_multi_shard()) else {
            return Ok(());
        };
        let (after, now) = (self.snapshot.read_ts, self.db.now().await?);
        let state = &self.participants[handle];
        for reads in [&state.earlier_reads, &state.reads] {
            match leaseholder.check_unchanged(reads, (after, now), &self.options.cancel).await {
                Err(TxnError::Retry { .. }) => return Ok(()),
                Err(_) if self.can_continue_without(handle, &leaseholder) => return Ok(()),
                checked => checked?,
            }
        }
        self.advance_snapshot(handle, Some(now)).await
    }
}
