//! The scan that finds candidate rows for SKIP LOCKED ([`super::lock`]).
//!
//! Queue workers search among rows that other workers are just removing. If such a scan waited for
//! every in-flight commit below its timestamp, as other reads do, each job would wait for the log
//! twice: once to read the queue and once to commit. But the scan selects some rows out of many and
//! makes no claim about the rest. It therefore *skips* the keys of unacknowledged commits, as if
//! they were still locked.
//!
//! This is correct because:
//!
//! - Such a commit is concurrent with the scan: its client is acknowledged only after the scan has
//!   begun. The scan does wait for commits that were acknowledged earlier but are still latched
//!   ([`LatchGuard::allow_ack`](crate::leaseholder::concurrency::latch::LatchGuard::allow_ack)). A
//!   job whose commit was acknowledged is therefore found by any later scan, unless another worker
//!   has it.
//! - All keys of a skipped commit are omitted, whether or not it is applied meanwhile, and all
//!   other keys are read at the scan's timestamp. The result is a subset of that snapshot.
//! - An index entry and its row are read one after the other. A commit that changes both in between
//!   was skipped with the entry, or is above the snapshot. A commit that changes only the row hides
//!   it, which merely means that another worker has it.
//! - A selected row is the newest version under its lock, and the commit validates it (invariant
//!   `validate-locks`).
//!
//! The scan waits for commits of large transactions as usual. SERIALIZABLE transactions use
//! ordinary reads instead ([`crate::Read::skips_locked`]).

use std::sync::Arc;

use cairn_kv::Timestamp;

use crate::leaseholder::Leaseholder;
use crate::leaseholder::concurrency::admit::ReadBlocker;
use crate::leaseholder::concurrency::latch::LatchSet;
use crate::leaseholder::intents::holder::IntentHolder;
use crate::state::key_hash::KeyHash;
use crate::{CancelToken, TxnError};

/// The commits whose keys a scan omits.
#[derive(Default)]
pub struct SkippedCommits(Vec<Arc<LatchSet>>);

impl SkippedCommits {
    pub fn contains(&self, key: &[u8]) -> bool {
        self.0.iter().any(|set| set.contains(key))
    }
}

impl Leaseholder {
    /// Admits a SKIP LOCKED scan of one chunk of `[start, end)` at `ts`, and returns the commits to
    /// omit. `own` is the transaction's own intent holder.
    pub async fn admit_skip_locked_scan(
        &self,
        (start, end): (&[u8], &[u8]),
        ts: Timestamp,
        own: Option<&Arc<IntentHolder>>,
        cancel: &CancelToken,
    ) -> Result<SkippedCommits, TxnError> {
        loop {
            self.record_span(start, end, ts);
            let blocker = match self.latches.skipped_by_scan(start, end, ts) {
                Err(set) => ReadBlocker::Latch(set),
                Ok(skipped) => match self.intent_holders.push_all(start, end, (ts, ts), own) {
                    Some((holder, condition)) => ReadBlocker::Commit(holder, condition),
                    None => return Ok(SkippedCommits(skipped)),
                },
            };
            self.wait_for(blocker, ts, cancel).await?;
        }
    }

    /// Returns whether a SKIP LOCKED scan at `ts` omits `key`.
    pub fn is_skipped(&self, key: &[u8], hash: KeyHash, ts: Timestamp) -> bool {
        self.writer_of(key, hash).is_some_and(|set| set.is_skipped_at(ts))
    }
}
