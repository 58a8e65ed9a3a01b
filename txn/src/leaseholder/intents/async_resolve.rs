//! Asynchronous, batched intent resolution after multi-shard commits
//! ([`crate::leaseholder::commit::two_phase`]).
//!
//! Resolving each transaction separately would take as many Raft entries again as committing it,
//! plus a request to every other shard. Correctness does not depend on *when* it happens: the keys
//! stay latched until their versions are in place, and a new leaseholder finds the record and the
//! intents. The work is therefore delayed and batched:
//!
//! 1. Local resolutions join the batch of secondary writes
//!    ([`crate::leaseholder::commit::roll_forward`]), with one entry per range. At the anchor, the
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
use cairn_kv::effects::Effects;
use cairn_raft::store::MAX_COMMAND_BYTES;
use cairn_raft::{ProposeError, RangeId};
use futures_util::future::join_all;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::oneshot;

use crate::leaseholder::Leaseholder;
use crate::leaseholder::commit::TxnIdentity;
use crate::leaseholder::commit::multi_range::{WELL_FORMED, local_ranges, propose_single_range};
use crate::leaseholder::commit::record::{RecordSpan, TxnRecord};
use crate::leaseholder::commit::roll_forward::split_into_commands;
use crate::leaseholder::concurrency::latch::LatchSet;
use crate::rpc::{RequestBody, ResolveRequest, ResolveTxn, Span};
use crate::shards::split_by_shard;
use crate::{CancelToken, TxnError};

/// How long resolve requests are batched.
const RESOLVE_BATCH_DELAY: Duration = Duration::from_millis(50);

/// How long a participant with intents waits for the resolve request before it asks the anchor.
pub(crate) const RESOLVE_REQUEST_TIMEOUT: Duration = RESOLVE_BATCH_DELAY.saturating_mul(5);

/// The effects that resolve a transaction's intents in this shard. They must be applied atomically
/// and only once.
pub(crate) struct PendingResolution {
    effects: Effects,
    /// Receives whether they were applied. Dropped if that is unknown.
    is_applied: oneshot::Sender<bool>,
}

/// Resolutions that share a Raft entry.
struct ResolutionEntry {
    /// The index of the range among those on this store.
    range_index: usize,
    bytes: usize,
    effects: Effects,
    are_applied: Vec<oneshot::Sender<bool>>,
}

/// Resolve requests by destination shard, each with a channel that reports its success. While there
/// are any, a task is waiting to send them.
#[derive(Default)]
pub(crate) struct ResolveQueue(Mutex<BTreeMap<RangeId, Vec<QueuedResolve>>>);

type QueuedResolve = (ResolveTxn, oneshot::Sender<bool>);

impl Leaseholder {
    /// Applies versions, intent removals and record changes as one Raft entry: with the next batch,
    /// or at once if a request waits for the `latched` keys.
    ///
    /// Returns whether they were applied, or `None` if that is unknown. They are not applied if the
    /// keys span several ranges.
    pub(crate) async fn resolve_batched(
        self: &Arc<Leaseholder>,
        effects: Effects,
        latched: &LatchSet,
    ) -> Option<bool> {
        let (is_applied, mut outcome) = oneshot::channel();
        let flush_now = self.add_to_batch(|batch| {
            batch.resolutions.push(PendingResolution { effects, is_applied });
            Arc::clone(&batch.flush_now)
        });
        tokio::select! {
            biased;
            outcome = &mut outcome => return outcome.ok(),
            () = latched.contended() => flush_now.notify_one(),
        }
        outcome.await.ok()
    }

    /// Proposes a batch of resolutions. No two of them share a key.
    pub(crate) async fn propose_resolutions(&self, resolutions: Vec<PendingResolution>) {
        let (ranges, mut entries) = (local_ranges(&self.store), Vec::<ResolutionEntry>::new());
        for PendingResolution { effects, is_applied } in resolutions {
            let range_index = ranges
                .as_ref()
                .ok()
                .map(|ranges| effects.affected_ranges(ranges.start_keys()).expect(WELL_FORMED));
            let Some((range_index, _)) = range_index.filter(|(lowest, highest)| lowest == highest) else {
                // The receiver may have been dropped.
                let _ = is_applied.send(false);
                continue;
            };
            let bytes = effects.encoded_len();
            let has_room = |entry: &&mut ResolutionEntry| {
                entry.range_index == range_index && entry.bytes + bytes <= MAX_COMMAND_BYTES / 2
            };
            match entries.iter_mut().find(has_room) {
                Some(entry) => {
                    entry.bytes += bytes;
                    merge_effects(&mut entry.effects, effects);
                    entry.are_applied.push(is_applied);
                }
                None => entries.push(ResolutionEntry {
                    range_index,
                    bytes,
                    effects,
                    are_applied: vec![is_applied],
                }),
            }
        }
        let proposed = entries.into_iter().map(|ResolutionEntry { effects, are_applied, .. }| async move {
            let outcome = propose_single_range(&self.store, self.lease, effects).await;
            if !matches!(outcome, Err(ProposeError::Ambiguous(_))) {
                notify_all(are_applied, matches!(outcome, Ok(None)));
            }
        });
        join_all(proposed).await;
    }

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
        shard_id: RangeId,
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
    async fn send_resolves(&self, shard_id: RangeId, txns: Vec<ResolveTxn>) -> Result<(), TxnError> {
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

/// Adds effects on other keys to `all`. Destructures every field, so that a field added later
/// cannot be missed.
fn merge_effects(all: &mut Effects, more: Effects) {
    let Effects { format, writes, locks, resolves, local, thresholds, clears, loads } = more;
    let is_by_key = resolves.is_empty() && thresholds.is_none() && clears.is_empty() && loads.is_empty();
    assert!(is_by_key && format == all.format, "only per-key effects can be merged");
    all.writes.extend(writes);
    all.locks.extend(locks);
    all.local.extend(local);
}

fn notify_all(senders: Vec<oneshot::Sender<bool>>, outcome: bool) {
    for sender in senders {
        // The receiver may have been dropped.
        let _ = sender.send(outcome);
    }
}
