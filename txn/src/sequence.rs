//! Sequences: non-transactional counters that all nodes share.
//!
//! A sequence counts in the memory of the first shard's leaseholder
//! ([`crate::leaseholder::commands::sequences`]). Its key holds a state that is logged ahead of the
//! values handed out, so a crash or a lease change skips values but never repeats one. This module
//! has the arithmetic, the stored format, the messages and the gateway's side of the protocol.
//!
//! Requests are not deduplicated. Executing one twice can skip values, but cannot repeat any.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::db::Target;
pub use crate::proto::sequence_request::Operation;
pub use crate::proto::{
    Block, Sequence, SequenceRequest, SequenceRequests, SequenceResponse, SequenceResponses, SequenceState,
    Version,
};
use crate::rpc::convert::malformed;
use crate::rpc::{RequestBody, ResponseBody};
use crate::{CancelToken, Db, LockStrength, TxnError, TxnOptions};

/// Stored in place of a state that ALTER SEQUENCE has replaced with one under another key.
pub const MOVED: &[u8] = &[2];

/// How long after sending a request a gateway may use cached values without asking again.
/// [`Operation::Discard`] outwaits it, so `setval` also invalidates unreachable nodes' caches
/// (invariant `setval-invalidates-caches`).
pub const CACHE_LEASE: Duration = Duration::from_millis(200);

/// Attempts at a request that fails because the lease is moving.
const MAX_ATTEMPTS: u64 = 30;

impl Db {
    /// Whether [`Db::try_next_value`] can currently supply `count` values of the sequence `id`.
    pub fn has_next_values(&self, id: u64, count: u64) -> bool {
        self.first_shard
            .with_target(|target| matches!(target, Target::Local(local) if local.has_values(id, count)))
    }

    /// Takes the next value without waiting, if this node holds the lease and the value is logged.
    /// Also returns [`SequenceResponse::logged_at`].
    pub fn try_next_value(&self, id: u64) -> Option<(i64, u64)> {
        self.first_shard.with_target(|target| match target {
            Target::Local(leaseholder) => leaseholder.next_value(id),
            Target::Remote(_) => None,
        })
    }

    /// [`Db::sequence_batch`] for a single operation.
    pub async fn sequence(
        &self,
        sequence: &Sequence,
        operation: Operation,
        cancel: &CancelToken,
    ) -> Result<SequenceResponse, TxnError> {
        Ok(self.sequence_batch(&[sequence.request(operation)], cancel).await?[0])
    }

    /// Executes `requests` at the leaseholder in one round trip and returns a response for each.
    /// Fails with [`TxnError::StaleCatalog`] if values are requested from a state that is
    /// [`MOVED`].
    pub async fn sequence_batch(
        &self,
        requests: &[SequenceRequest],
        cancel: &CancelToken,
    ) -> Result<Vec<SequenceResponse>, TxnError> {
        if let Target::Local(leaseholder) = self.target() {
            match leaseholder.serve_sequences(requests, cancel).await {
                Err(TxnError::Retry { .. }) => {}
                result => return result,
            }
        }
        let mut attempt = 0;
        loop {
            attempt += 1;
            let body = RequestBody::Sequences(SequenceRequests { requests: requests.to_vec() });
            match self
                .first_shard
                .client
                .send_idempotent(None, body, None, cancel)
                .await
                .map(|reply| reply.body)
            {
                Ok(ResponseBody::Sequences(batch)) if batch.responses.len() == requests.len() => {
                    return Ok(batch.responses);
                }
                Ok(_) => return Err(malformed()),
                Err(TxnError::Retry { .. }) if attempt < MAX_ATTEMPTS => {}
                Err(error) => return Err(error),
            }
            self.store().env().runtime.sleep(Duration::from_millis(attempt)).await;
        }
    }

    /// Waits for the transaction that has locked the sequence's key, or until the lease moves.
    /// `options` supply the session for deadlock detection, its lock timeout and its cancellation.
    pub async fn wait_for_sequence(
        self: &Arc<Db>,
        sequence: &Sequence,
        options: &TxnOptions,
    ) -> Result<(), TxnError> {
        let mut txn = self.begin(options.clone());
        // This strength does not conflict with the lock that the leaseholder takes to log ahead.
        let locked = txn.lock_row(&sequence.key, LockStrength::KEY_SHARE).await;
        txn.rollback().await;
        // For the same reason it does not wait for such a lock of a former leaseholder: avoid
        // spinning.
        self.store().env().runtime.sleep(Duration::from_millis(1)).await;
        match locked {
            Err(TxnError::Retry { .. }) => Ok(()),
            locked => locked,
        }
    }
}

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
