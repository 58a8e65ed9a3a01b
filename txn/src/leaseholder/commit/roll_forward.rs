//! Rolls forward the secondary writes of multi-range commits
//! ([`crate::leaseholder::commit::multi_range`]).
//!
//! The transaction is already committed: its record in the anchor range holds the writes for the
//! other ranges. We batch them into one Raft entry per range, and those entries share a log record
//! with the removal of earlier transaction records. A multi-range commit thus costs one sync and
//! one round of messages, like any other. The keys stay latched until then, and a request that
//! waits for such a latch flushes the batch at once.
//!
//! The intent resolution of multi-shard commits uses the same batches
//! ([`crate::leaseholder::intents::async_resolve`]).
//!
//! Recovery recognizes a secondary write as applied if the key's newest version has its timestamp
//! or a later one. A deletion may have been garbage-collected since. But thresholds wait for
//! latches, so a threshold that has passed the commit also proves that the write was applied.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::effects::{EFFECTS_FORMAT, Effects, RawWrite, VersionWrite};
use cairn_kv::{Timestamp, injected, mvcc, thresholds};
use cairn_raft::store::MAX_COMMAND_BYTES;
use futures_util::future::join3;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{Notify, OwnedRwLockReadGuard, RwLock};

use super::leaseholder_changed;
use super::multi_range::WRITE_FRAME;
use crate::TxnError;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::concurrency::latch::LatchGuard;
use crate::leaseholder::intents::async_resolve::PendingResolution;

/// How long a batch stays open, unless a request waits for one of its keys.
const BATCH_DELAY: Duration = Duration::from_millis(20);

/// The versions of a committed transaction that their ranges do not have yet.
pub(crate) struct SecondaryWrites {
    pub(crate) writes: Vec<VersionWrite>,
    /// The removal of the transaction's record, unless other shards still need it.
    pub(crate) removal: Option<RawWrite>,
    pub(crate) _shard_guard: OwnedRwLockReadGuard<()>,
}

/// A leaseholder's pending secondary writes.
#[derive(Default)]
pub(crate) struct SecondaryWriteQueue {
    /// Held shared by each commit with pending writes. Moving a range out of the shard takes it
    /// exclusively.
    pub(crate) shard_lock: Arc<RwLock<()>>,
    /// The open batch. While there is one, a task is waiting to flush it.
    batch: Mutex<Option<CleanupBatch>>,
}

/// Cleanup work that is replicated together.
#[derive(Default)]
pub(crate) struct CleanupBatch {
    /// Each entry holds its latches, so no two share a key.
    secondary_writes: Vec<(SecondaryWrites, LatchGuard)>,
    /// Removals of transaction records that are no longer needed.
    removals: Vec<RawWrite>,
    /// Intent resolutions of multi-shard commits. Their keys are latched too.
    pub(crate) resolutions: Vec<PendingResolution>,
    pub(crate) flush_now: Arc<Notify>,
}

impl Leaseholder {
    /// Queues a commit's secondary writes. Its latches are released once they are applied.
    pub(crate) fn queue_secondary_writes(
        self: &Arc<Leaseholder>,
        mut pending: SecondaryWrites,
        latch: LatchGuard,
    ) {
        self.add_to_batch(|CleanupBatch { secondary_writes, flush_now, .. }| {
            // Flush at once if other nodes or shards are notified only after all its latches are
            // released.
            let latch = if latch.is_counted() || pending.removal.is_none() {
                flush_now.notify_one();
                latch.allow_ack();
                latch
            } else {
                pending.writes.sort_unstable_by(|a, b| a.key.cmp(&b.key));
                let is_pending =
                    |key: &Bytes| pending.writes.binary_search_by(|write| write.key.cmp(key)).is_ok();
                latch.keep_only(is_pending, Arc::clone(flush_now))
            };
            secondary_writes.push((pending, latch));
        });
    }

    /// Adds work to the open batch, starting one if necessary.
    pub(crate) fn add_to_batch<T>(self: &Arc<Leaseholder>, add: impl FnOnce(&mut CleanupBatch) -> T) -> T {
        let mut slot = self.secondary_writes.batch.lock();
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
            let batch = leaseholder.secondary_writes.batch.lock().take();
            let CleanupBatch { secondary_writes, removals, resolutions, .. } =
                batch.expect("only this task takes it");
            let (rolled_forward, resolved) = (
                leaseholder.roll_forward_batch(secondary_writes),
                leaseholder.propose_resolutions(resolutions),
            );
            let ((), (), removed) =
                join3(rolled_forward, resolved, leaseholder.remove_records(removals)).await;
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

    /// Applies the secondary writes, releases their latches, and queues the removal of their
    /// records.
    async fn roll_forward_batch(
        self: &Arc<Leaseholder>,
        mut secondary_writes: Vec<(SecondaryWrites, LatchGuard)>,
    ) {
        let writes = secondary_writes.iter_mut().flat_map(|(pending, _)| std::mem::take(&mut pending.writes));
        let writes = writes.filter(|_| !injected!(self.faults, partial_commits)).collect();
        if let Err(error) = self.roll_forward(writes).await {
            tracing::info!(%error, "failed to apply secondary writes; leaving them to recovery");
            return secondary_writes.into_iter().for_each(|(_, latch)| latch.poison());
        }
        self.queue_record_removal(
            secondary_writes.into_iter().filter_map(|(pending, _)| pending.removal).collect(),
        );
    }

    /// Queues the removal of transaction records that are no longer needed.
    pub(crate) fn queue_record_removal(self: &Arc<Leaseholder>, removals: Vec<RawWrite>) {
        if !removals.is_empty() {
            self.add_to_batch(|batch| batch.removals.extend(removals));
        }
    }

    /// Replicates versions to their ranges. No other request may write these keys meanwhile. Fails
    /// only if the lease ends.
    pub(crate) async fn roll_forward(
        self: &Arc<Leaseholder>,
        writes: Vec<VersionWrite>,
    ) -> Result<(), TxnError> {
        for writes in split_into_commands(writes) {
            self.propose_until_done(Effects { format: EFFECTS_FORMAT, writes, ..Effects::default() }).await?;
        }
        Ok(())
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

    /// Returns those of a record's secondary writes that have not been applied yet.
    pub(crate) fn unapplied_writes(&self, pending: Vec<VersionWrite>) -> Result<Vec<VersionWrite>, TxnError> {
        let (ranges, mut unapplied, mut value) = (self.store.ranges(), Vec::new(), Vec::new());
        // Writes to keys that now belong to another shard were applied before the keys moved.
        for write in pending.into_iter().filter(|write| self.owns_key(&write.key)) {
            let newest = mvcc::get(self.engine(), &write.key, Timestamp::MAX, &mut value)?.ts;
            // Read the thresholds after the version (invariant `gc-threshold`).
            let collected = if self.store.is_alone() {
                // This may be a stopped store, which presents all ranges as one.
                self.store.thresholds()
            } else {
                // Use the range's own thresholds. Those of other shards did not wait for latches
                // here, even if such a shard has just been merged in.
                let range = ranges.find(&write.key).ok_or_else(leaseholder_changed)?;
                thresholds::read_for_range(self.engine(), &range.start)?
            };
            if newest.max(collected.tombstone).max(collected.gc) < Timestamp(write.ts) {
                unapplied.push(VersionWrite { supersedes: None, ..write });
            }
        }
        Ok(unapplied)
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
