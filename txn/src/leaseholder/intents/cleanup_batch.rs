//! Batches the cleanup after multi-shard commits ([`super::async_resolve`]): the resolution of
//! intents in this shard, and the removal of transaction records.
//!
//! The keys stay latched until their batch is applied. A request that waits for such a latch
//! flushes the batch at once.

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::effects::{EFFECTS_FORMAT, Effects, RawWrite};
use cairn_raft::ProposeError;
use cairn_raft::store::MAX_COMMAND_BYTES;
use futures_util::future::{join, join_all};
use prost::Message;
use tokio::sync::{Notify, oneshot};

use crate::TxnError;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::commit::intent_effects::WRITE_FRAME;
use crate::leaseholder::concurrency::latch::LatchSet;

/// How long a batch stays open, unless a request waits for one of its keys.
const BATCH_DELAY: Duration = Duration::from_millis(20);

/// The effects that resolve a transaction's intents in this shard. They must be applied atomically
/// and only once.
struct PendingResolution {
    effects: Effects,
    /// Receives whether they were applied. Dropped if that is unknown.
    is_applied: oneshot::Sender<bool>,
}

/// Cleanup work that is replicated together.
#[derive(Default)]
pub(crate) struct CleanupBatch {
    /// Removals of transaction records that are no longer needed.
    removals: Vec<RawWrite>,
    /// Intent resolutions of multi-shard commits. Their keys are latched, so no two share one.
    resolutions: Vec<PendingResolution>,
    flush_now: Arc<Notify>,
}

impl Leaseholder {
    /// Applies versions, intent removals and record changes as one Raft entry: with the next batch,
    /// or at once if a request waits for the `latched` keys.
    ///
    /// Returns whether they were applied, or `None` if that is unknown.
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

    /// Adds work to the open batch, starting one if necessary.
    fn add_to_batch<T>(self: &Arc<Leaseholder>, add: impl FnOnce(&mut CleanupBatch) -> T) -> T {
        let mut slot = self.cleanup_batch.lock();
        if let Some(batch) = &mut *slot {
            return add(batch);
        }
        let batch = slot.insert(CleanupBatch::default());
        let added = add(batch);
        let (flush_now, weak) = (Arc::clone(&batch.flush_now), Arc::downgrade(self));
        drop(slot);
        let runtime = Arc::clone(&self.store.env().runtime);
        let task = async move {
            tokio::select! {
                biased;
                () = flush_now.notified() => {}
                () = runtime.sleep(BATCH_DELAY) => {}
            }
            let Some(leaseholder) = weak.upgrade() else { return };
            let batch = leaseholder.cleanup_batch.lock().take();
            let CleanupBatch { removals, resolutions, .. } = batch.expect("only this task takes it");
            let ((), removed) =
                join(leaseholder.propose_resolutions(resolutions), leaseholder.remove_records(removals))
                    .await;
            if let Err(error) = removed {
                tracing::debug!(%error, "failed to remove transaction records; leaving them to recovery");
            }
        };
        let (name, task) = ("flush cleanup batch", Box::pin(task));
        if self.store.is_alone() {
            // On a single node the task may have to sync the log itself, so it must not run inline.
            self.store.env().runtime.spawn(name, task);
        } else {
            self.inline_tasks.spawn(name, task);
        }
        added
    }

    /// Proposes resolutions in as few entries as possible.
    async fn propose_resolutions(&self, resolutions: Vec<PendingResolution>) {
        let (mut entries, mut bytes) = (Vec::<(Effects, Vec<oneshot::Sender<bool>>)>::new(), 0);
        for PendingResolution { effects, is_applied } in resolutions {
            let len = effects.encoded_len();
            bytes += len;
            match entries.last_mut() {
                Some((all, senders)) if bytes <= MAX_COMMAND_BYTES / 2 => {
                    merge_effects(all, effects);
                    senders.push(is_applied);
                }
                _ => {
                    entries.push((effects, vec![is_applied]));
                    bytes = len;
                }
            }
        }
        let proposed = entries.into_iter().map(|(effects, senders)| async move {
            let outcome = self.replicate(effects).await;
            if !matches!(outcome, Err(ProposeError::Ambiguous(_))) {
                notify_all(senders, outcome.is_ok());
            }
        });
        join_all(proposed).await;
    }

    /// Queues the removal of transaction records that are no longer needed.
    pub(crate) fn queue_record_removal(self: &Arc<Leaseholder>, removals: Vec<RawWrite>) {
        if !removals.is_empty() {
            self.add_to_batch(|batch| batch.removals.extend(removals));
        }
    }

    /// Removes transaction records. Fails only if the lease ends.
    pub(crate) async fn remove_records(
        self: &Arc<Leaseholder>,
        removals: Vec<RawWrite>,
    ) -> Result<(), TxnError> {
        for local in split_into_commands(removals) {
            self.propose_until_done(Effects { format: EFFECTS_FORMAT, local, ..Effects::default() }).await?;
        }
        Ok(())
    }
}

/// Splits `all` into batches that each fit in a Raft command.
pub(crate) fn split_into_commands<T: Message>(all: Vec<T>) -> Vec<Vec<T>> {
    let (mut parts, mut bytes): (Vec<Vec<T>>, usize) = (Vec::new(), 0);
    for item in all {
        let len = item.encoded_len() + WRITE_FRAME;
        bytes += len;
        match parts.last_mut() {
            Some(part) if bytes <= MAX_COMMAND_BYTES / 2 => part.push(item),
            _ => {
                parts.push(vec![item]);
                bytes = len;
            }
        }
    }
    parts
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

pub(super) fn notify_all(senders: Vec<oneshot::Sender<bool>>, outcome: bool) {
    for sender in senders {
        // The receiver may have been dropped.
        let _ = sender.send(outcome);
    }
}
