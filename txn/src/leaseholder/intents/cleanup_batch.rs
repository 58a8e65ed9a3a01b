//! Batches the cleanup after multi-shard commits ([`super::async_resolve`]): the resolution of
//! intents in this shard, and the removal of transaction records.
//!
//! The work waits in a queue and joins the shard's next vote, so under load it needs no log entries
//! of its own. It is proposed separately, with all other queued work, after a short delay or as
//! soon as a request waits for one of its keys.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::boxed;
use cairn_kv::effects::{Effects, RawWrite};
use cairn_raft::ProposeError;
use cairn_raft::store::MAX_COMMAND_BYTES;
use prost::Message;
use tokio::sync::oneshot;

use crate::TxnError;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::commit::intent_effects::{WRITE_FRAME, record_effects};

/// How long cleanup work waits for an entry to join.
const BATCH_DELAY: Duration = Duration::from_millis(20);

/// A shard is *busy* after this many votes with less than [`BUSY_DELAY`] between them.
const BUSY_VOTES: u32 = 16;

/// How long cleanup work waits in a busy shard, where another vote is likely to follow.
const BUSY_DELAY: Duration = Duration::from_millis(200);

/// Cleanup work joins an entry only up to this total size, because a client may be waiting for it.
const MAX_BATCH_BYTES: usize = 64 << 10;

/// Cleanup work that has not been proposed yet.
#[derive(Default)]
pub(crate) struct CleanupBatch {
    /// Effects in arrival order, each with a channel that reports that they were applied. Their
    /// keys are latched, so no two write the same one.
    queued: BTreeMap<u64, (Effects, oneshot::Sender<()>)>,
    last_number: u64,
    /// The length of the current run of votes, and the monotonic time of the last one.
    votes: u32,
    last_vote_nanos: u64,
}

impl CleanupBatch {
    fn has_recent_vote(&self, now_nanos: u64) -> bool {
        now_nanos < self.last_vote_nanos + BUSY_DELAY.as_nanos() as u64
    }
}

impl Leaseholder {
    /// Counts a vote for [`Leaseholder::cleanup_delay`].
    pub(crate) fn count_vote(&self) {
        let (now_nanos, mut batch) = (self.store.env().clock.monotonic_nanos(), self.cleanup_batch.lock());
        batch.votes = if batch.has_recent_vote(now_nanos) { batch.votes.saturating_add(1) } else { 1 };
        batch.last_vote_nanos = now_nanos;
    }

    /// Returns how long to collect cleanup work: `usual`, unless the shard is busy.
    pub(super) fn cleanup_delay(&self, usual: Duration) -> Duration {
        let batch = self.cleanup_batch.lock();
        let is_busy =
            batch.votes >= BUSY_VOTES && batch.has_recent_vote(self.store.env().clock.monotonic_nanos());
        if is_busy { BUSY_DELAY } else { usual }
    }

    /// Applies per-key effects atomically and at most once. Stops waiting for other work when
    /// `urgent` completes. Returns false if they may not have been applied.
    pub(crate) async fn apply_batched(&self, effects: Effects, urgent: impl Future<Output = ()>) -> bool {
        let (sender, mut applied) = oneshot::channel();
        let number = {
            let batch = &mut *self.cleanup_batch.lock();
            batch.last_number += 1;
            batch.queued.insert(batch.last_number, (effects, sender));
            batch.last_number
        };
        tokio::select! {
            biased;
            applied = &mut applied => return applied.is_ok(),
            () = urgent => {}
            () = self.store.env().runtime.sleep(self.cleanup_delay(BATCH_DELAY)) => {}
        }
        let queued = self.cleanup_batch.lock().queued.remove(&number);
        match queued {
            Some((effects, _)) => self.replicate_with_cleanup(effects).await.is_ok(),
            None => applied.await.is_ok(),
        }
    }

    /// Like [`Leaseholder::replicate`], but adds queued cleanup work to the entry.
    #[boxed]
    pub(crate) async fn replicate_with_cleanup(&self, mut effects: Effects) -> Result<(), ProposeError> {
        let (mut bytes, mut senders) = (effects.encoded_len(), Vec::new());
        while let Some(oldest) = self.cleanup_batch.lock().queued.first_entry() {
            bytes += oldest.get().0.encoded_len();
            if bytes > MAX_BATCH_BYTES {
                break;
            }
            let (more, sender) = oldest.remove();
            merge_effects(&mut effects, more);
            senders.push(sender);
        }
        self.replicate(effects).await?;
        notify_all(senders, ());
        Ok(())
    }

    /// Like [`Leaseholder::remove_records`], but waits for other work to share the entry with.
    pub(crate) async fn remove_records_batched(
        self: &Arc<Leaseholder>,
        removals: Vec<RawWrite>,
    ) -> Result<(), TxnError> {
        if removals.is_empty() || self.apply_batched(record_effects(removals.clone()), pending()).await {
            return Ok(());
        }
        Box::pin(self.remove_records(removals)).await
    }

    /// Removes transaction records. Fails only if the lease ends.
    pub(crate) async fn remove_records(
        self: &Arc<Leaseholder>,
        removals: Vec<RawWrite>,
    ) -> Result<(), TxnError> {
        for local in split_into_commands(removals) {
            self.propose_until_done(record_effects(local)).await?;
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
    let Effects { format, writes, locks, resolves, local, thresholds, clears, loads, superseded_ages: _ } =
        more;
    let is_by_key = resolves.is_empty() && thresholds.is_none() && clears.is_empty() && loads.is_empty();
    assert!(is_by_key && format == all.format, "only per-key effects can be merged");
    all.writes.extend(writes);
    all.locks.extend(locks);
    all.local.extend(local);
}

pub(super) fn notify_all<T: Copy>(senders: Vec<oneshot::Sender<T>>, outcome: T) {
    for sender in senders {
        // The receiver may have been dropped.
        let _ = sender.send(outcome);
    }
}
