//! The anchor's resolve requests after multi-shard commits
//! ([`crate::leaseholder::commit::two_phase::finish`]).
//!
//! No client waits for them, because participants learn the outcome from the gateway or ask for it.
//! They are therefore delayed, and batched into one RPC per shard. A request names a span that the
//! leaseholder must own entirely, so after a shard split both shards are asked. A late or duplicate
//! request is harmless, because transaction ids are never reused.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_raft::{FaultPoint, ShardId};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::TxnError;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::commit::record::{RecordSpan, TxnRecord};
use crate::leaseholder::concurrency::admit::next_key;
use crate::leaseholder::intents::cleanup_batch::{notify_all, split_into_commands};
use crate::rpc::convert::malformed;
use crate::rpc::{RequestBody, ResolveRequest, ResolveTxn, ResponseBody, Span};
use crate::state::commit::TxnIdentity;
use crate::state::scan::split_by_shard;

/// How long resolve requests are batched.
const RESOLVE_BATCH_DELAY: Duration = Duration::from_millis(50);

/// Resolve requests by destination shard, each with a channel that receives the start of the lease
/// under which it succeeded. While there are any, a task is waiting to send them.
#[derive(Default)]
pub(crate) struct ResolveQueue(Mutex<BTreeMap<ShardId, Vec<QueuedResolve>>>);

type QueuedResolve = (ResolveTxn, oneshot::Sender<Timestamp>);

impl Leaseholder {
    /// Sends one resolve request per participant, to the owner of its prepare record, because a
    /// span may enclose the keys of many unrelated shards. Returns the spans that may still have
    /// intents.
    ///
    /// Every lease after a vote starts at or above the commit timestamp. A valid lease that started
    /// below it is thus the one that voted, and has all of that participant's intents (invariant
    /// `keys-fixed-per-lease`).
    pub(crate) async fn resolve_at_voters(
        self: &Arc<Leaseholder>,
        identity: &TxnIdentity,
        commit_ts: Timestamp,
        participants: &[RecordSpan],
    ) -> Vec<RecordSpan> {
        let (txn_id, mut results) = (Bytes::copy_from_slice(&identity.txn_id), Vec::new());
        for RecordSpan { start, .. } in participants {
            let Ok(shard_id) = self.shard_of(start) else { return participants.to_vec() };
            let span = Span { start: start.clone(), end: next_key(start).into() };
            let request =
                ResolveTxn { txn_id: txn_id.clone(), span, commit_ts: commit_ts.0, has_record: true };
            results.push(self.queue_resolve(shard_id, request));
        }
        let mut remaining = Vec::new();
        for (span, result) in participants.iter().zip(results) {
            if !result.await.is_ok_and(|lease_start| lease_start < commit_ts) {
                remaining.push(span.clone());
            }
        }
        remaining
    }

    /// Has the other shards resolve the intents of a transaction that committed here, then removes
    /// its record. Its local writes must already be applied.
    pub(crate) async fn resolve_remote_intents(
        self: Arc<Leaseholder>,
        identity: TxnIdentity,
        commit_ts: Timestamp,
        spans: Vec<RecordSpan>,
    ) {
        while !self.try_resolve_remote(&identity, commit_ts, &spans).await {
            if self.has_lost_lease() || self.has_node_stopped() {
                // The next leaseholder will find the record.
                return;
            }
            self.store.env().runtime.sleep(RESOLVE_BATCH_DELAY).await;
        }
        self.store.fault_point(FaultPoint::RemoteIntentsResolved, self.shard_id).await;
        // If this fails, the next leaseholder will find the record.
        let _ = self.remove_records_batched(vec![TxnRecord::removal(&identity)]).await;
    }

    /// Sends resolve requests to all shards that own part of `spans`, and returns whether all
    /// succeeded.
    async fn try_resolve_remote(
        self: &Arc<Leaseholder>,
        identity: &TxnIdentity,
        commit_ts: Timestamp,
        spans: &[RecordSpan],
    ) -> bool {
        let (txn_id, mut results) = (Bytes::copy_from_slice(&identity.txn_id), Vec::new());
        for span in spans {
            let Some(parts) = split_by_shard(&self.store.cached_ranges(), &span.start, &span.end) else {
                return false;
            };
            // The range cache may still attribute keys to this shard that it has given away. The
            // request then goes to this shard like any other, and is rejected.
            for (shard_id, start, end) in
                parts.into_iter().filter(|(_, start, end)| !self.owns_span(start, end))
            {
                let has_record = start == span.start && start != identity.anchor;
                let request = ResolveTxn {
                    txn_id: txn_id.clone(),
                    span: Span { start, end },
                    commit_ts: commit_ts.0,
                    has_record,
                };
                results.push(self.queue_resolve(shard_id, request));
            }
        }
        join_all(results).await.into_iter().all(|succeeded| succeeded.is_ok())
    }

    /// Queues a resolve request for a shard.
    fn queue_resolve(
        self: &Arc<Leaseholder>,
        shard_id: ShardId,
        request: ResolveTxn,
    ) -> oneshot::Receiver<Timestamp> {
        let (sender, succeeded) = oneshot::channel();
        let mut requests = self.resolve_queue.0.lock();
        let is_first = requests.is_empty();
        requests.entry(shard_id).or_default().push((request, sender));
        drop(requests);
        if is_first {
            let leaseholder = Arc::clone(self);
            let task = async move {
                leaseholder.store.env().runtime.sleep(leaseholder.cleanup_delay(RESOLVE_BATCH_DELAY)).await;
                let (leaseholder, requests) =
                    (&leaseholder, std::mem::take(&mut *leaseholder.resolve_queue.0.lock()));
                // Send to all shards concurrently, so that the entries of shards led by one node
                // share a sync.
                let sent = requests.into_iter().map(|(shard_id, requests)| async move {
                    let (requests, senders) = requests.into_iter().unzip();
                    match leaseholder.send_resolves(shard_id, requests).await {
                        Ok(lease_start) => notify_all(senders, lease_start),
                        Err(error) => tracing::debug!(%error, "failed to resolve remote intents; will retry"),
                    }
                });
                join_all(sent).await;
            };
            self.node.inline_tasks.spawn("send resolve requests", Box::pin(task));
        }
        succeeded
    }

    /// Sends resolve requests to a shard, and returns the start of the newest lease that responded.
    async fn send_resolves(&self, shard_id: ShardId, txns: Vec<ResolveTxn>) -> Result<Timestamp, TxnError> {
        let mut newest = 0;
        for txns in split_into_commands(txns) {
            let response =
                self.send_to_shard(shard_id, RequestBody::Resolve(ResolveRequest { txns })).await?;
            let ResponseBody::Timestamp(lease_start) = response else { return Err(malformed()) };
            newest = lease_start.max(newest);
        }
        Ok(Timestamp(newest))
    }
}
