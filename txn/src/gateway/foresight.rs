//! Finding out before the commit that it will fail.
//!
//! A commit lies above every read of the keys that it writes, and what was read has to be true up to there. So a SERIALIZABLE
//! transaction that has written what others have read since its snapshot is lost as soon as something that it has read has changed
//! in between. Who learns that at once does no work in vain, and runs again while its client has fewer answers that must stay the same.
//!
//! Nothing rests on this: it leaves no trace, waits for nobody, and is left out where it would cost something. The commit finds all.

use cairn_kv::Timestamp;

use crate::{Txn, TxnError};

/// Larger transactions are not looked at: each look goes through all their writes.
const MOST_WRITES: usize = 64;

/// How often what a transaction has read is gone through at most.
const MOST_LOOKS: u8 = 3;

impl Txn {
    /// Fails with [`TxnError::Retry`] if it is known that what is written so far cannot be committed. For who has no savepoint
    /// by which that may still be taken back.
    pub fn foresee(&mut self) -> Result<(), TxnError> {
        let has_read = !self.reads.is_empty() || !self.earlier_reads.is_empty();
        let is_small = self.buffer.iter().len() <= MOST_WRITES && self.intents.is_none();
        if !has_read || !is_small || self.foreseen == MOST_LOOKS || !self.remembers_reads() {
            return Ok(());
        }
        // Only there all is at hand.
        let Some(here) = self.participant.here().filter(|_| !self.db.is_apart()) else { return Ok(()) };
        let (leaseholder, after) = (&here.leaseholder, self.read_ts);
        let others =
            self.buffer.iter().map(|(key, entry)| leaseholder.cache.max_read(key, entry.hash, after));
        let upto = others.fold(after, Timestamp::max);
        if upto == after {
            return Ok(());
        }
        self.foreseen += 1;
        leaseholder.check_unchanged(&self.earlier_reads, (after, upto))?;
        leaseholder.check_unchanged(&self.reads, (after, upto))
    }
}
