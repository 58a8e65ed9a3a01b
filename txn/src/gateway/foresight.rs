//! Finding out before the commit that it will fail.
//!
//! A commit lies above every read of the keys that it writes, and what was read has to be true up to there. So a SERIALIZABLE
//! transaction that has written what others have read since its snapshot is lost as soon as something that it has read has changed
//! in between. Who learns that at once does no work in vain, and runs again while its client has fewer answers that must stay the same.
//!
//! Nothing rests on this: it leaves no trace, and is left out where it would cost something. The commit finds all.
//!
//! A commit lies as low as it can, mostly below the snapshots of others, who then see it and come behind it. Those of PostgreSQL never see
//! what is committed later, and fail instead. So a strict transaction ([`crate::TxnOptions::is_strict`]) first moves to the present, if it can.

use crate::{Txn, TxnError};

/// Larger transactions are not looked at: each look goes through all their writes.
const MOST_WRITES: usize = 64;

/// How often what a transaction has read is gone through at most.
const MOST_LOOKS: u8 = 3;

impl Txn {
    /// Fails with [`TxnError::Retry`] if it is known that what is written so far cannot be committed. For who has no savepoint
    /// by which that may still be taken back.
    pub async fn foresee(&mut self) -> Result<(), TxnError> {
        let has_read = !self.reads.is_empty() || !self.earlier_reads.is_empty();
        let is_small = self.buffer.iter().len() <= MOST_WRITES && self.intents.is_none();
        if !has_read || !is_small || self.foreseen == MOST_LOOKS || !self.remembers_reads() {
            return Ok(());
        }
        // Only there all is at hand.
        let Some(leaseholder) = self.leaseholder_at_hand().filter(|_| !self.db.is_apart()) else {
            return Ok(());
        };
        let after = self.read_ts;
        let mut upto = after;
        for (key, entry) in self.buffer.iter() {
            upto = upto.max(leaseholder.cache.max_read(key, entry.hash, after));
        }
        if upto == after {
            return Ok(());
        }
        let leaseholder = leaseholder.into_owned();
        self.foreseen += 1;
        for reads in [&self.earlier_reads, &self.reads] {
            match Box::pin(leaseholder.check_unchanged(reads, (after, upto), &self.options.cancel)).await {
                Err(_) if self.outlives(&leaseholder) => return Ok(()),
                checked => checked?,
            }
        }
        Ok(())
    }

    /// Before its commit: moves the snapshot above all others, unless it has to come before somebody who has committed.
    pub(crate) async fn come_last(&mut self) -> Result<(), TxnError> {
        if !self.has_writes() || !self.remembers_reads() || self.wants_snapshot {
            return Ok(());
        }
        let Some(leaseholder) = self.leaseholder_at_hand().filter(|_| !self.db.is_apart()) else {
            return Ok(());
        };
        let (after, now) = (self.read_ts, self.db.now().await?);
        for reads in [&self.earlier_reads, &self.reads] {
            match leaseholder.check_unchanged(reads, (after, now), &self.options.cancel).await {
                Err(TxnError::Retry { .. }) => return Ok(()),
                Err(_) if self.outlives(&leaseholder) => return Ok(()),
                checked => checked?,
            }
        }
        self.move_snapshot(Some(now)).await
    }
}
