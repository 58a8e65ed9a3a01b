//! Searches for rows that are free: what SKIP LOCKED reads before it locks some ([`super::lock`]).
//!
//! The workers of a queue look for jobs among rows that others are just taking away. If such a search waited for every commit
//! under way below its timestamp, as other reads do, each worker would wait for the log twice for each job: once to
//! see the queue, and once to commit. But it asks for some rows out of many, and says nothing of those that it leaves out. So it
//! *passes over* the keys of commits that nobody has been told of, as if they were still locked.
//!
//! Why that is right:
//!
//! - Such a commit and the search happen at the same time: whoever knows of the commit was told after the search had begun. Those that
//!   were told before, though their keys are still latched, are waited for ([`LatchGuard::tell`](super::latch::LatchGuard::tell)).
//!   So a job whose commit was acknowledged is found by who looks for it later, unless somebody else has it.
//! - All keys of the commit are left out, whether it has taken effect meanwhile or not, and all others are read at the search's
//!   timestamp. So what is shown is a part of that snapshot.
//! - An index entry and its row are looked at one after the other. What changes both in between was passed over with the entry, or
//!   lies above the snapshot. What changes the row alone hides the row: then it is missing, which only means that somebody has it.
//! - What is chosen is the newest version under its lock, and is validated by the commit (R12).
//!
//! Commits of large transactions are waited for as ever. SERIALIZABLE transactions use ordinary
//! reads instead ([`crate::Txn::pass_over`]).

use std::sync::Arc;

use cairn_kv::Timestamp;

use super::Leaseholder;
use super::admit::Obstacle;
use super::intent_holder::IntentHolder;
use super::latch::LatchSet;
use super::slot::KeyHash;
use crate::{CancelToken, TxnError};

/// Commits whose keys a search leaves out.
#[derive(Default)]
pub struct Passed(Vec<Arc<LatchSet>>);

impl Passed {
    /// Whether `key` is one of them.
    pub fn has(&self, key: &[u8]) -> bool {
        self.0.iter().any(|set| set.contains(key))
    }
}

impl Leaseholder {
    /// Records a search of `[start, end)` at `ts`; then a chunk of it may be read. `own`: the transaction's intents.
    pub async fn admit_search(
        &self,
        (start, end): (&[u8], &[u8]),
        ts: Timestamp,
        own: Option<&Arc<IntentHolder>>,
        cancel: &CancelToken,
    ) -> Result<Passed, TxnError> {
        loop {
            self.record_span(start, end, ts);
            let obstacle = match self.latches.passed_by_search(start, end, ts) {
                Err(set) => Obstacle::Latch(set),
                Ok(passed) => match self.holders.push_all(start, end, (ts, ts), own) {
                    Some((holder, until)) => Obstacle::Commit(holder, until),
                    None => return Ok(Passed(passed)),
                },
            };
            self.wait_for(obstacle, ts, cancel).await?;
        }
    }

    /// Whether a search at `ts` passes over `key`.
    pub fn is_passed(&self, key: &[u8], hash: KeyHash, ts: Timestamp) -> bool {
        self.writer_of(key, hash).is_some_and(|set| set.is_passed_by(ts))
    }
}
