//! Sequences: non-transactional counters that all nodes share.
//!
//! A sequence counts in the memory of the leaseholder of its key
//! ([`crate::leaseholder::commands::sequences`]). Its key holds a state that is logged ahead of the
//! values handed out, so a crash or a lease change skips values but never repeats one. This module
//! has the arithmetic, the stored format and the messages.
//!
//! Requests are not deduplicated. Executing one twice can skip values, but cannot repeat any.

use std::time::Duration;

use bytes::Bytes;

use crate::TxnError;
pub use crate::proto::sequence_request::Operation;
pub use crate::proto::{
    Block, Sequence, SequenceRequest, SequenceRequests, SequenceResponse, SequenceResponses, SequenceState,
    Version,
};

/// Stored in place of a state that ALTER SEQUENCE has replaced with one under another key.
pub const MOVED: &[u8] = &[2];

/// How long after sending a request a gateway may use cached values without asking again.
/// [`Operation::Discard`] outwaits it, so `setval` also invalidates unreachable nodes' caches
/// (invariant `setval-invalidates-caches`).
pub const CACHE_LEASE: Duration = Duration::from_secs(1);

impl Sequence {
    /// Builds a request about this sequence.
    pub fn request(&self, operation: Operation) -> SequenceRequest {
        SequenceRequest { sequence: self.clone(), operation: Some(operation) }
    }

    /// Moves `position` past `count` values and returns how many it passed: fewer only at the limit
    /// of a sequence that does not cycle.
    pub fn advance(&self, position: &mut SequenceState, count: u64) -> u64 {
        let [increment, min, max] = [self.increment, self.min, self.max].map(i128::from);
        let (first, limit) = if increment > 0 { (min, max) } else { (max, min) };
        let next = i128::from(position.value) + if position.called { increment } else { 0 };
        let room = if (min..=max).contains(&next) { (limit - next) / increment + 1 } else { 0 };
        let count = if self.cycle { i128::from(count) } else { room.min(count.into()) };
        if count == 0 {
            return 0;
        }
        let last = if count <= room {
            next + (count - 1) * increment
        } else {
            let period = (limit - first) / increment + 1;
            first + (count - room - 1) % period * increment
        };
        *position = SequenceState { value: last as i64, called: true };
        count as u64
    }

    /// Returns the position `gap` values after `position`, but leaves the sequence at least half of
    /// its remaining values.
    pub fn skip(&self, mut position: SequenceState, gap: u64) -> SequenceState {
        let count = gap.min(self.remaining(position) / 2);
        self.advance(&mut position, count);
        position
    }

    /// Returns the number of steps from `position` to the end of the sequence.
    pub fn remaining(&self, position: SequenceState) -> u64 {
        let limit = if self.increment > 0 { self.max } else { self.min };
        limit.abs_diff(position.value) / self.increment.unsigned_abs()
    }

    /// Decodes the value of the sequence's key. Fails with [`TxnError::StaleCatalog`] if it is
    /// [`MOVED`].
    pub fn decode(&self, stored: Option<&[u8]>) -> Result<SequenceState, TxnError> {
        let Some(stored) = stored else { return Ok(SequenceState::next_is(self.start)) };
        match stored.split_first_chunk() {
            Some((value, [called @ (0 | 1)])) => {
                Ok(SequenceState { value: i64::from_le_bytes(*value), called: *called == 1 })
            }
            _ if stored == MOVED => Err(TxnError::StaleCatalog),
            _ => {
                let message = format!("stored state {} of a sequence is malformed", self.id);
                Err(TxnError::Storage(cairn_kv::Error::Corruption(message)))
            }
        }
    }
}

impl SequenceState {
    /// The position at which `value` is handed out next.
    pub fn next_is(value: i64) -> SequenceState {
        SequenceState { value, called: false }
    }

    /// Encodes it for storage: the value in 8 little-endian bytes, then `called` in one.
    pub fn encode(self) -> Bytes {
        self.value.to_le_bytes().into_iter().chain([u8::from(self.called)]).collect()
    }
}

impl Block {
    /// Removes the first value.
    pub fn pop(&mut self, sequence: &Sequence) -> Option<i64> {
        self.count = self.count.checked_sub(1)?;
        sequence.advance(&mut self.position, 1);
        Some(self.position.value)
    }
}
