//! The gateway's side of the protocol for [sequences](crate::sequence).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_raft::ShardId;

use crate::leaseholder::Leaseholder;
use crate::rpc::convert::malformed;
use crate::rpc::{RequestBody, ResponseBody};
use crate::sequence::{Operation, Sequence, SequenceRequest, SequenceRequests, SequenceResponse};
use crate::shards::router::Target;
use crate::{CancelToken, Db, LockStrength, TxnError, TxnOptions};

/// Attempts at a request that fails because the lease is moving.
const MAX_ATTEMPTS: u64 = 30;

impl Db {
    /// Whether [`Db::try_next_value`] can currently supply `count` values of the sequence `id`.
    /// `key` is its key, which may be omitted if it is in the first shard.
    pub fn has_next_values(&self, id: u64, key: Option<&[u8]>, count: u64) -> bool {
        self.with_local_counters(key, |local| local.has_values(id, count)).unwrap_or(false)
    }

    /// Takes the next value without waiting, if this node holds the lease and the value is logged.
    /// Also returns [`SequenceResponse::logged_at`].
    pub fn try_next_value(&self, id: u64, key: Option<&[u8]>) -> Option<(i64, u64)> {
        self.with_local_counters(key, |local| local.next_value(id))?
    }

    fn with_local_counters<T>(
        &self,
        key: Option<&[u8]>,
        access: impl FnOnce(&Leaseholder) -> T,
    ) -> Option<T> {
        let placed = key.map(|key| self.shard(self.shard_id_of(key)));
        placed.as_ref().unwrap_or(&self.first_shard).with_target(|target| match target {
            Target::Local(leaseholder) => Some(access(leaseholder.as_ref())),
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

    /// Executes `requests` in one round trip per shard, and returns a response for each.
    /// Fails with [`TxnError::StaleCatalog`] if values are requested from a state that is
    /// [`MOVED`](crate::sequence::MOVED).
    pub async fn sequence_batch(
        &self,
        requests: &[SequenceRequest],
        cancel: &CancelToken,
    ) -> Result<Vec<SequenceResponse>, TxnError> {
        let mut responses = vec![SequenceResponse::default(); requests.len()];
        let (mut pending, mut attempt) = (Vec::from_iter(0..requests.len()), 0);
        loop {
            attempt += 1;
            let mut by_shard: BTreeMap<ShardId, Vec<usize>> = BTreeMap::new();
            for at in std::mem::take(&mut pending) {
                by_shard.entry(self.shard_id_of(&requests[at].sequence.key)).or_default().push(at);
            }
            for (shard_id, positions) in by_shard {
                let batch: Vec<SequenceRequest> = positions.iter().map(|at| requests[*at].clone()).collect();
                match self.sequences_at(shard_id, batch, cancel).await {
                    Ok(found) if found.len() == positions.len() => {
                        for (at, response) in positions.into_iter().zip(found) {
                            responses[at] = response;
                        }
                    }
                    Ok(_) => return Err(malformed()),
                    Err(TxnError::Retry { .. }) if attempt < MAX_ATTEMPTS => pending.extend(positions),
                    Err(error) => return Err(error),
                }
            }
            if pending.is_empty() {
                return Ok(responses);
            }
            self.store().env().runtime.sleep(Duration::from_millis(attempt)).await;
        }
    }

    async fn sequences_at(
        &self,
        shard_id: ShardId,
        requests: Vec<SequenceRequest>,
        cancel: &CancelToken,
    ) -> Result<Vec<SequenceResponse>, TxnError> {
        let shard = self.shard(shard_id);
        if let Some(leaseholder) = shard.leaseholder() {
            match leaseholder.serve_sequences(&requests, cancel).await {
                Err(TxnError::Retry { .. }) => {}
                result => return result,
            }
        }
        let body = RequestBody::Sequences(SequenceRequests { requests });
        match shard.client.send_idempotent(None, body, None, cancel).await?.body {
            ResponseBody::Sequences(batch) => Ok(batch.responses),
            _ => Err(malformed()),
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
