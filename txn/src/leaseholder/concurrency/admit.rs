//! Read admission: the reader's half of the protocol in [`super::latch`].
//!
//! Before a read may access the engine, it records its timestamp in the timestamp cache, waits for
//! in-flight writes at or below that timestamp, and pushes transactions with intents above it.

use std::sync::Arc;

use cairn_kv::effects::VersionWrite;
use cairn_kv::sim_assert;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::injected;

use super::latch::{LatchSet, LatchState};
use crate::error::read_write_conflict;
use crate::leaseholder::intents::holder::{IntentHolder, WaitCondition};
use crate::leaseholder::{Leaseholder, OwnWrites};
use crate::state::key_hash::{KeyHash, SlotVersion};
use crate::{CancelToken, TxnError, UnavailableCause};

/// Something that a read must wait for before it accesses the engine.
pub enum ReadBlocker {
    /// An in-flight write.
    Latch(Arc<LatchSet>),
    /// A transaction with intents, and the state that it must reach.
    Commit(Arc<IntentHolder>, WaitCondition),
}

impl ReadBlocker {
    /// Returns the version that a read of `key` at `ts` sees, if [`Leaseholder::admit_point`] has
    /// found nothing in its way but a committed set. The read then need not wait.
    pub(crate) fn committed_version(&self, key: &[u8], ts: Timestamp) -> Option<&VersionWrite> {
        match self {
            // The set may have been raised since it was found.
            ReadBlocker::Latch(set) => set.committed_version(key).filter(|version| version.ts <= ts.0),
            ReadBlocker::Commit(..) => None,
        }
    }
}

impl Leaseholder {
    /// Admits a read of `key` at `ts`. Returns the slot version, which later shows whether the key
    /// may have been written.
    ///
    /// The reader treats the intents of transactions that committed at or below `known` as
    /// versions, and so need not wait for their resolution.
    #[inline]
    pub fn admit_point(
        &self,
        key: &[u8],
        hash: KeyHash,
        (ts, known): (Timestamp, Timestamp),
        own: OwnWrites<'_>,
    ) -> Result<SlotVersion, ReadBlocker> {
        sim_assert!(self.owns_key(key), "a leaseholder reads only its own keys");
        let writer = if injected!(self.faults, no_timestamp_cache) {
            self.slots.has_writer(hash)
        } else {
            self.slots.read(hash, ts)
        };
        if writer && let Some(set) = self.latches.blocking_point(key, ts, own.latch) {
            return Err(ReadBlocker::Latch(set));
        }
        if !self.intent_holders.is_empty()
            && let Some((holder, until)) =
                self.intent_holders.push_all(key, &next_key(key), (ts, known), own.holder)
        {
            return Err(ReadBlocker::Commit(holder, until));
        }
        Ok(self.slots.version(hash))
    }

    /// Like [`Leaseholder::admit_point`], for `[start, end)`.
    pub fn admit_span(
        &self,
        start: &[u8],
        end: &[u8],
        (ts, known): (Timestamp, Timestamp),
        own: OwnWrites<'_>,
    ) -> Result<(), ReadBlocker> {
        self.record_span(start, end, ts);
        if let Some(set) = self.latches.blocking_span(start, end, ts, own.latch) {
            return Err(ReadBlocker::Latch(set));
        }
        if !self.intent_holders.is_empty()
            && let Some((holder, until)) = self.intent_holders.push_all(start, end, (ts, known), own.holder)
        {
            return Err(ReadBlocker::Commit(holder, until));
        }
        Ok(())
    }

    /// Records a read of `[start, end)` at `ts` in the timestamp cache. The caller must know that
    /// no write at or below `ts` is in flight.
    pub fn record_span(&self, start: &[u8], end: &[u8], ts: Timestamp) {
        if !injected!(self.faults, no_timestamp_cache) {
            self.cache.read_span(start, end, ts);
        }
    }

    /// Waits until a blocked read at `ts` may try again.
    pub async fn wait_for(
        &self,
        blocker: ReadBlocker,
        ts: Timestamp,
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        self.wait_as(OwnWrites::default(), blocker, ts, cancel).await
    }

    /// Like [`Leaseholder::wait_for`], for a transaction that may hold latches itself.
    #[boxed]
    pub(crate) async fn wait_as(
        &self,
        own: OwnWrites<'_>,
        blocker: ReadBlocker,
        ts: Timestamp,
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        // Two multi-shard commits with equal timestamps could wait for each other, so fail instead.
        let is_tie = |other: Timestamp| own.is_multi_shard && other == ts;
        match blocker {
            ReadBlocker::Latch(set) => loop {
                let held_at = set.held_at();
                match set.state_for(ts) {
                    LatchState::Clear => return Ok(()),
                    LatchState::Choosing => self.store.env().runtime.yield_without_admission().await,
                    LatchState::Poisoned => return Err(self.outcome_unknown()),
                    LatchState::Blocking if is_tie(held_at) => return Err(read_write_conflict(b"")),
                    LatchState::Blocking => {
                        self.while_leased(cancel, set.changed(held_at)).await?;
                        if set.is_committed() {
                            return Ok(());
                        }
                    }
                }
            },
            ReadBlocker::Commit(holder, until) => {
                let at = holder.commits_at();
                if cairn_kv::safeguard!(s27_wait_as, is_tie(at)) {
                    return Err(read_write_conflict(b""));
                }
                if at > ts {
                    // Its timestamp has been raised since, and it may now be waiting for this
                    // transaction.
                    return Ok(());
                }
                self.while_leased(cancel, holder.wait_until_or_raised(until, at)).await?;
                if holder.is_outcome_unknown() { Err(self.outcome_unknown()) } else { Ok(()) }
            }
        }
    }

    /// Returns the latches of an in-flight write of `key` at any timestamp.
    pub fn writer_of(&self, key: &[u8], hash: KeyHash) -> Option<Arc<LatchSet>> {
        let may_have_writer = self.slots.has_writer(hash) || self.latches.has_spans();
        if may_have_writer { self.latches.holding(key) } else { None }
    }

    /// Waits for the writes of `key` that are in flight now, at any timestamp.
    pub async fn wait_for_writer_of(
        &self,
        key: &[u8],
        hash: KeyHash,
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        // Under load, each writer may latch the key before the previous one has released it.
        let sets = self.writer_of(key, hash).map_or(Vec::new(), |_| self.latches.all_holding(key));
        for set in sets {
            Box::pin(self.while_leased(cancel, set.released())).await?;
            if set.is_poisoned() {
                return Err(self.outcome_unknown());
            }
        }
        Ok(())
    }

    /// Waits until no write of `key` is in flight at any timestamp, except that of a committed set,
    /// whose version [`Leaseholder::committed_version`] returns. Returns that set.
    pub(crate) async fn wait_for_outcome_of_writer(
        &self,
        key: &[u8],
        hash: KeyHash,
        cancel: &CancelToken,
    ) -> Result<Option<Arc<LatchSet>>, TxnError> {
        while let Some(set) = self.writer_of(key, hash) {
            if set.committed_version(key).is_some() {
                return Ok(Some(set));
            }
            Box::pin(self.while_leased(cancel, set.released_or_committed())).await?;
            if cairn_kv::safeguard!(s28_wait_for_writer_of, set.is_poisoned()) {
                return Err(self.outcome_unknown());
            }
        }
        Ok(None)
    }

    /// Returns the newest version of a locked key, if the engine may not have it yet. Call this
    /// before reading the engine.
    #[inline]
    pub(crate) fn committed_version(&self, key: &[u8], hash: KeyHash) -> Option<VersionWrite> {
        if self.slots.has_writer(hash) { self.latches.committed_version(key) } else { None }
    }

    /// Returns the error for a request that is blocked by a write whose outcome is unknown.
    pub(crate) fn outcome_unknown(&self) -> TxnError {
        let cause = UnavailableCause::CommitOutcomeUnknown { shard: self.shard_id };
        self.lease().err().unwrap_or(TxnError::Unavailable(cause))
    }
}

/// Returns the immediate successor of `key`: the exclusive end of the span that contains only
/// `key`.
pub fn next_key(key: &[u8]) -> Vec<u8> {
    let mut end = Vec::with_capacity(key.len() + 1);
    end.extend_from_slice(key);
    end.push(0);
    end
}
