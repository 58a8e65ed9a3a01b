//! Who has committed lately, so that whoever loses against a commit can be told whose it was.
//!
//! Versions know when they were committed, not by whom. So much is remembered by their timestamps, and overwritten by later
//! commits whose timestamps share a place.

use cairn_kv::{Timestamp, mvcc};
use parking_lot::Mutex;

use super::Leaseholder;
use crate::TxnError;

/// log₂ of the number of places: 16 KiB in all.
const PLACE_BITS: u32 = 10;

/// SQL sessions by the timestamps of what they have committed.
pub struct Committers(Mutex<Box<[(Timestamp, u64)]>>);

impl Default for Committers {
    fn default() -> Committers {
        Committers(Mutex::new(vec![(Timestamp::ZERO, 0); 1 << PLACE_BITS].into()))
    }
}

impl Committers {
    /// `session` commits at `ts`; zero: nobody's.
    pub fn note(&self, ts: Timestamp, session: u64) {
        if session != 0 {
            self.0.lock()[place(ts)] = (ts, session);
        }
    }

    /// The session that has committed at `ts`, if that is still known.
    pub fn find(&self, ts: Timestamp) -> Option<u64> {
        let (known, session) = self.0.lock()[place(ts)];
        (known == ts && session != 0).then_some(session)
    }
}

fn place(ts: Timestamp) -> usize {
    (ts.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - PLACE_BITS)) as usize
}

impl Leaseholder {
    /// Adds to a conflict over a key who has changed that last, if it is still known.
    pub fn told_who(&self, conflict: TxnError) -> TxnError {
        let TxnError::Retry { reason, key: Some(key), other_session: None } = conflict else {
            return conflict;
        };
        let newest = mvcc::get(self.engine(), &key, Timestamp::MAX, &mut Vec::new());
        let other_session = newest.ok().and_then(|newest| self.committers.find(newest.ts));
        TxnError::Retry { reason, key: Some(key), other_session }
    }
}
