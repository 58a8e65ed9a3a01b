//! Batches the cleanup after multi-shard commits ([`super::async_resolve`]): the resolution of
//! intents in this shard, and the removal of transaction records.
//!
//! The work waits in a queue and joins the shard's next commit or vote, so under load it needs no
//! log entries of its own. It is proposed separately, with other queued work, after a short delay
//! or as soon as a request waits for one of its keys.
//!
//! A commit that follows a committed latch set ([`crate::leaseholder::concurrency::latch`]) must
//! not overtake its resolution. Raft may reject one proposal and accept the next, so the commit
//! either takes the resolution into its own entry, or waits until it is applied.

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

use crate::cluster_version::FOLLOWED_LATCHES;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::commit::intent_effects::{WRITE_FRAME, record_effects};
use crate::leaseholder::concurrency::latch::{LatchSet, Latches};
use crate::{CancelToken, TxnError};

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
    /// In arrival order. Their keys are latched, so no two write the same one.
    queued: BTreeMap<u64, QueuedCleanup>,
    last_number: u64,
    /// The length of the current run of votes, and the monotonic time of the last one.
    votes: u32,
    last_vote_nanos: u64,
}

struct QueuedCleanup {
    effects: Effects,
    /// The committed set whose intents the effects resolve.
    resolves: Option<Arc<LatchSet>>,
    /// Reports that the effects were applied.
    applied: oneshot::Sender<()>,
}

/// The cleanup work in a log entry. If this is dropped, the work is repeated in another way.
pub(crate) struct ProposedCleanup {
    latches: Arc<Latches>,
    work: Vec<QueuedCleanup>,
}

impl ProposedCleanup {
    /// Reports that the entry is applied. Must precede the release of the entry's own latches.
    pub(crate) fn finish(self) {
        for QueuedCleanup { resolves, applied, .. } in self.work {
            resolves.iter().for_each(|set| self.latches.release(set, true));
            // The receiver may have been dropped.
            let _ = applied.send(());
        }
    }
}

impl CleanupBatch {
    /// Removes the work that fits in an entry of `bytes`, beginning with the resolutions of the
    /// `followed` sets. If one of those is missing or too large, returns its set and removes
    /// nothing.
    fn take<'a>(
        &mut self,
        mut bytes: usize,
        followed: &'a [Arc<LatchSet>],
    ) -> Result<Vec<QueuedCleanup>, &'a Arc<LatchSet>> {
        let mut fits = |work: &QueuedCleanup| {
            bytes += work.effects.encoded_len();
            bytes <= MAX_BATCH_BYTES
        };
        let mut numbers = Vec::new();
        for set in followed.iter().filter(|set| !set.is_released()) {
            let resolves =
                |work: &QueuedCleanup| work.resolves.as_ref().is_some_and(|own| Arc::ptr_eq(own, set));
            let found = self.queued.iter().find(|(_, work)| resolves(work));
            numbers.push(*found.filter(|(_, work)| fits(work)).ok_or(set)?.0);
        }
        let mut taken: Vec<_> = numbers.iter().filter_map(|number| self.queued.remove(number)).collect();
        // An expected follower would have to wait for this entry.
        let is_free = |work: &QueuedCleanup| work.resolves.as_ref().is_none_or(|set| !set.expects_follower());
        taken.extend(self.queued.extract_if(.., |_, work| is_free(work) && fits(work)).map(|(_, work)| work));
        Ok(taken)
    }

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

    /// Applies per-key effects atomically and at most once. If they resolve the intents of a latch
    /// set, stops waiting for other work once a request waits for that set. Returns false if they
    /// may not have been applied.
    pub(crate) async fn apply_batched(&self, effects: Effects, latched: Option<&Arc<LatchSet>>) -> bool {
        let (sender, mut applied) = oneshot::channel();
        let resolves = latched.filter(|set| set.is_committed()).cloned();
        let number = {
            let batch = &mut *self.cleanup_batch.lock();
            batch.last_number += 1;
            batch.queued.insert(batch.last_number, QueuedCleanup { effects, resolves, applied: sender });
            batch.last_number
        };
        let urgent = async {
            match latched {
                Some(set) => set.contended().await,
                None => pending().await,
            }
        };
        let delay = async {
            self.store.env().runtime.sleep(self.cleanup_delay(BATCH_DELAY)).await;
            if latched.is_some_and(|set| set.expects_follower()) {
                // The follower would have to wait for a separate entry.
                self.store.env().runtime.sleep(BUSY_DELAY).await;
            }
        };
        tokio::select! {
            biased;
            applied = &mut applied => return applied.is_ok(),
            () = urgent => {}
            () = delay => {}
        }
        let queued = self.cleanup_batch.lock().queued.remove(&number);
        match queued {
            Some(work) => self.replicate_with_cleanup(work.effects, &[]).await.is_ok(),
            None => applied.await.is_ok(),
        }
    }

    /// Like [`Leaseholder::replicate`], after [`Leaseholder::add_cleanup`].
    #[boxed]
    pub(crate) async fn replicate_with_cleanup(
        &self,
        mut effects: Effects,
        followed: &[Arc<LatchSet>],
    ) -> Result<(), ProposeError> {
        let cleanup = self.add_cleanup(&mut effects, followed, &CancelToken::default()).await;
        let cleanup = cleanup.map_err(|error| ProposeError::Unavailable(error.to_string()))?;
        self.replicate(effects).await?;
        cleanup.into_iter().for_each(ProposedCleanup::finish);
        Ok(())
    }

    /// Adds queued cleanup work to `effects`, which the caller must propose at once. First waits
    /// for those of the `followed` sets whose resolution it cannot add.
    #[inline]
    pub(crate) async fn add_cleanup(
        &self,
        effects: &mut Effects,
        followed: &[Arc<LatchSet>],
        cancel: &CancelToken,
    ) -> Result<Option<ProposedCleanup>, TxnError> {
        if followed.is_empty() && self.cleanup_batch.lock().queued.is_empty() {
            return Ok(None);
        }
        let mut work = self.take_cleanup(effects.encoded_len(), followed, cancel).await?;
        // A replica applies the versions of a key in this order.
        let own = std::mem::take(&mut effects.writes);
        work.iter_mut().for_each(|work| merge_effects(effects, std::mem::take(&mut work.effects)));
        effects.writes.extend(own);
        Ok(Some(ProposedCleanup { latches: Arc::clone(&self.latches), work }))
    }

    #[boxed]
    async fn take_cleanup(
        &self,
        bytes: usize,
        followed: &[Arc<LatchSet>],
        cancel: &CancelToken,
    ) -> Result<Vec<QueuedCleanup>, TxnError> {
        loop {
            let taken = match followed.iter().find(|set| !set.is_released()) {
                Some(set) if self.cluster_version() < FOLLOWED_LATCHES => Err(set),
                _ => self.cleanup_batch.lock().take(bytes, followed),
            };
            let set = match taken {
                Ok(work) => return Ok(work),
                Err(set) => set,
            };
            self.while_leased(cancel, set.released()).await?;
            if !set.is_released() {
                return Err(self.outcome_unknown());
            }
        }
    }

    /// Like [`Leaseholder::remove_records`], but waits for other work to share the entry with.
    pub(crate) async fn remove_records_batched(
        self: &Arc<Leaseholder>,
        removals: Vec<RawWrite>,
    ) -> Result<(), TxnError> {
        if removals.is_empty() || self.apply_batched(record_effects(removals.clone()), None).await {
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

/// Appends effects to `all`. Destructures every field, so that a field added later cannot be
/// missed.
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
