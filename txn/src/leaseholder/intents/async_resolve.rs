//! Asynchronous, batched intent resolution after multi-shard commits
//! ([`crate::leaseholder::commit::two_phase`]).
//!
//! Resolving each transaction separately would take as many Raft entries again as committing it,
//! plus a request to every other shard. Correctness does not depend on *when* it happens: the keys
//! stay latched until their versions are in place, and a new leaseholder finds the record and the
//! intents. The work is therefore delayed and batched:
//!
//! 1. Local resolutions share a Raft entry ([`super::cleanup_batch`]). At the anchor, the
//!    same entry marks staging records as committed.
//! 2. Resolve requests for other shards are batched into one RPC per shard. A participant with
//!    intents waits for that request, and asks the anchor only if it does not arrive.
//!
//! A request that waits for one of the keys ends the delay at its leaseholder, whose query in turn
//! ends the delay at the anchor. It waits no longer than it would have without batching, had it
//! arrived right after the acknowledgement.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_raft::ShardId;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::leaseholder::Leaseholder;
use crate::leaseholder::commit::TxnIdentity;
use crate::leaseholder::commit::record::{RecordSpan, TxnRecord};
use crate::leaseholder::intents::cleanup_batch::{notify_all, split_into_commands};
use crate::rpc::{RequestBody, ResolveRequest, ResolveTxn, Span};
use crate::shards::split_by_shard;
use crate::{CancelToken, TxnError};

/// How long resolve requests are batched.
const RESOLVE_BATCH_DELAY: Duration = Duration::from_millis(50);

/// How long a participant with intents waits for the resolve request before it asks the anchor.
pub(crate) const RESOLVE_REQUEST_TIMEOUT: Duration = RESOLVE_BATCH_DELAY.saturating_mul(5);

/// Resolve requests by destination shard, each with a channel that reports its success. While there
/// are any, a task is waiting to send them.
#[derive(Default)]
pub(crate) struct ResolveQueue(Mutex<BTreeMap<ShardId, Vec<QueuedResolve>>>);

type QueuedResolve = (ResolveTxn, oneshot::Sender<bool>);

impl Leaseholder {
    /// Has the other shards resolve the intents of a transaction that committed here, then removes
    /// its record. Its local writes must already be applied.
    pub(crate) async fn resolve_remote_intents(
        self: Arc<Leaseholder>,
        identity: TxnIdentity,
        commit_ts: Timestamp,
        spans: Vec<RecordSpan>,
    ) {
        let txn_id = Bytes::copy_from_slice(&identity.txn_id);
        while !self.try_resolve_remote(&txn_id, commit_ts, &spans).await {
            if self.has_lost_lease() || self.db.strong_count() == 0 {
                // The next leaseholder will find the record.
                return;
            }
            self.store.env().runtime.sleep(RESOLVE_BATCH_DELAY).await;
        }
        self.queue_record_removal(vec![TxnRecord::removal(&identity)]);
    }

    /// Sends resolve requests to all shards that own part of `spans`, and returns whether all
    /// succeeded.
    async fn try_resolve_remote(
        self: &Arc<Leaseholder>,
        txn_id: &Bytes,
        commit_ts: Timestamp,
        spans: &[RecordSpan],
    ) -> bool {
        let mut results = Vec::new();
        for span in spans {
            let Some(parts) = split_by_shard(&self.store.cached_ranges(), &span.start, &span.end) else {
                return false;
            };
            // The range cache may still attribute keys to this shard that it has given away. The
            // request then goes to this shard like any other, and is rejected.
            for (shard_id, start, end) in
                parts.into_iter().filter(|(_, start, end)| !self.owns_span(start, end))
            {
                let request =
                    ResolveTxn { txn_id: txn_id.clone(), span: Span { start, end }, commit_ts: commit_ts.0 };
                results.push(self.queue_resolve(shard_id, request));
            }
        }
        join_all(results).await.into_iter().all(|succeeded| succeeded == Ok(true))
    }

    /// Queues a resolve request for a shard.
    fn queue_resolve(
        self: &Arc<Leaseholder>,
        shard_id: ShardId,
        request: ResolveTxn,
    ) -> oneshot::Receiver<bool> {
        let (sender, succeeded) = oneshot::channel();
        let mut requests = self.resolve_queue.0.lock();
        let is_first = requests.is_empty();
        requests.entry(shard_id).or_default().push((request, sender));
        drop(requests);
        if is_first {
            let leaseholder = Arc::clone(self);
            let task = async move {
                leaseholder.store.env().runtime.sleep(RESOLVE_BATCH_DELAY).await;
                let (leaseholder, requests) =
                    (&leaseholder, std::mem::take(&mut *leaseholder.resolve_queue.0.lock()));
                // Send to all shards concurrently, so that the entries of shards led by one node
                // share a sync.
                let sent = requests.into_iter().map(|(shard_id, requests)| async move {
                    let (requests, senders) = requests.into_iter().unzip();
                    let sent = leaseholder.send_resolves(shard_id, requests).await;
                    if let Err(error) = &sent {
                        tracing::debug!(%error, "failed to resolve remote intents; will retry");
                    }
                    notify_all(senders, sent.is_ok());
                });
                join_all(sent).await;
            };
            self.inline_tasks.spawn("send resolve requests", Box::pin(task));
        }
        succeeded
    }

    /// Sends resolve requests to a shard's leaseholder.
    async fn send_resolves(&self, shard_id: ShardId, txns: Vec<ResolveTxn>) -> Result<(), TxnError> {
        let shard = self.db.upgrade().ok_or(TxnError::Canceled)?.shard(shard_id);
        for txns in split_into_commands(txns) {
            shard
                .client
                .send_idempotent(
                    None,
                    RequestBody::Resolve(ResolveRequest { txns }),
                    None,
                    &CancelToken::default(),
                )
                .await?;
        }
        Ok(())
    }
}
