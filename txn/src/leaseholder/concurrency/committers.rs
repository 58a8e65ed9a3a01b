//! Remembers the sessions of recent commits, so that a conflict error can name the other session.
//!
//! A version stores its commit timestamp but not its writer. This fixed-size hash table maps
//! timestamps to sessions; a later commit overwrites an entry on collision.

use cairn_kv::{Timestamp, mvcc};
use parking_lot::Mutex;

use crate::TxnError;
use crate::leaseholder::Leaseholder;

/// log₂ of the number of buckets (16 KiB in total).
const BUCKET_BITS: u32 = 10;

/// Maps recent commit timestamps to SQL sessions.
pub struct RecentCommitters(Mutex<Box<[(Timestamp, u64)]>>);

impl Default for RecentCommitters {
    fn default() -> RecentCommitters {
        RecentCommitters(Mutex::new(vec![(Timestamp::ZERO, 0); 1 << BUCKET_BITS].into()))
    }
}

impl RecentCommitters {
    /// Records that `session` commits at `ts`. Session zero is ignored.
    pub fn record(&self, ts: Timestamp, session: u64) {
        if session != 0 {
            self.0.lock()[bucket(ts)] = (ts, session);
        }
    }

    /// Returns the session that committed at `ts`, if it is still known.
    pub fn find(&self, ts: Timestamp) -> Option<u64> {
        let (known, session) = self.0.lock()[bucket(ts)];
        (known == ts && session != 0).then_some(session)
    }
}

fn bucket(ts: Timestamp) -> usize {
    (ts.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - BUCKET_BITS)) as usize
}

impl Leaseholder {
    /// Adds to a conflict error the session that last wrote its key, if that is still known.
    pub fn with_other_session(&self, conflict: TxnError) -> TxnError {
        let TxnError::Retry { reason, key: Some(key), other_session: None } = conflict else {
            return conflict;
        };
        let newest = mvcc::get(self.engine(), &key, Timestamp::MAX, &mut Vec::new());
        let other_session = newest.ok().and_then(|newest| self.committers.find(newest.ts));
        TxnError::Retry { reason, key: Some(key), other_session }
    }
}
