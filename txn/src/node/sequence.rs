//! The gateway's side of the protocol for [sequences](crate::sequence).

use std::sync::Arc;
use std::time::Duration;

use crate::rpc::convert::malformed;
use crate::rpc::{RequestBody, ResponseBody};
use crate::sequence::{Operation, Sequence, SequenceRequest, SequenceRequests, SequenceResponse};
use crate::shards::router::Target;
use crate::{CancelToken, Db, LockStrength, TxnError, TxnOptions};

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
    /// [`MOVED`](crate::sequence::MOVED).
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
