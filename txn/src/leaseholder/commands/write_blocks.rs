//! Writes intents in blocks ([`cairn_kv::mvcc::block`]), for a statement that changes thousands of
//! rows of one table at once.
//!
//! With individual intents ([`super::write_intents`]), each key is latched and checked against the
//! lock table, the timestamp cache, other transactions' intents and its newest version. Here these
//! checks are made once for the span from the first to the last key, under a span latch that
//! excludes other writers ([`crate::leaseholder::concurrency::latch`]):
//!
//! - No other transaction has locks or intents in the span, except committed transactions that the
//!   snapshot includes. Their intents are resolved first
//!   ([`crate::leaseholder::commit::with_intents`]).
//! - Updated rows are unchanged since the snapshot, and inserted rows are absent. One pass over the
//!   span shows that, or else the write fails. Updates skip the pass if nothing was committed to
//!   the table after the snapshot ([`crate::leaseholder::concurrency::last_write`]).
//! - The transaction itself has written nothing in the span.
//!
//! If another check fails, the rows get individual intents, which is only slower. That also happens
//! to a resent request of which an earlier leaseholder has written some blocks. Those keys then
//! have the same value twice, under one sequence number.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::effects::{BLOCKS_FORMAT, Effects, RawWrite};
use cairn_kv::engine::{AscendingReader, Cf, Engine};
use cairn_kv::mvcc::block::{self, PackedBlock, Row};
use cairn_kv::mvcc::{self, BLOCK_FORMAT, LockValue, SeqNum, Strength};
use cairn_kv::{Timestamp, version};
use cairn_raft::injected;
use prost::Message;

use super::lock::WaitPolicy;
use crate::error::{concurrent_update, store_unavailable};
use crate::leaseholder::Leaseholder;
use crate::leaseholder::concurrency::admit::next_key;
use crate::leaseholder::concurrency::latch::LatchGuard;
use crate::leaseholder::intents::holder::IntentHolder;
use crate::{Isolation, TxnError, unless_canceled};

/// Number of attempts to latch the span.
const MAX_LATCH_ATTEMPTS: usize = 8;

/// The arguments of [`Leaseholder::write_blocks`].
pub struct WriteBlocksArgs<'a> {
    pub holder: &'a Arc<IntentHolder>,
    /// Under REPEATABLE READ, all rows must be unchanged since the snapshot.
    pub isolation: Isolation,
    pub read_ts: Timestamp,
    /// Ascending by key, and no more than [`block::count_packable`] allows.
    pub rows: &'a [Row],
    /// The sequence number of the writes.
    pub seq: SeqNum,
    /// Whether the keys must not exist.
    pub absent: bool,
    pub wait_policy: WaitPolicy<'a>,
}

impl Leaseholder {
    /// Writes rows as intent blocks, and returns once they are applied. Returns false, without
    /// writing anything, if they need individual intents.
    pub async fn write_blocks(
        self: &Arc<Leaseholder>,
        request: WriteBlocksArgs<'_>,
    ) -> Result<bool, TxnError> {
        let WriteBlocksArgs { holder, isolation, read_ts, rows, seq, absent, wait_policy } = request;
        let (Some((first, _)), Some((last, _))) = (rows.first(), rows.last()) else { return Ok(true) };
        if holder.has_written(first, last) || !self.owns_span(first, &next_key(last)) {
            return Ok(false);
        }
        let _admitted = self.enter(&self.intent_batches, wait_policy.cancel).await?;
        unless_canceled(wait_policy.cancel, self.wait_for_write_capacity()).await??;
        let blocks = block::pack(rows, seq);
        let Some(latch) = self.latch_span(first, last, wait_policy).await? else { return Ok(false) };
        if self.read_leases.find(|start, end| *first < end && *last >= start).is_some() {
            // Writing individual intents recalls the lease.
            return Ok(false);
        }
        // Other transactions' intents in the span are acceptable only if they committed at or below
        // this.
        let known = if absent { Timestamp::ZERO } else { read_ts };
        let end = next_key(last);
        // Check the intent holders first: one that is resolved records its last writes before it
        // unregisters.
        let has_no_conflicts = self.intent_holders.all_committed_by(first, &end, known, Some(holder));
        let is_unchanged = isolation != Isolation::RepeatableRead
            || injected!(self.faults, no_validation)
            || self.last_writes.is_unwritten(first, &end, read_ts);
        if !has_no_conflicts || self.locks.is_any_held_by_other(holder.requester.owner, first, last) {
            return Ok(false);
        }
        if !is_unchanged && let Some(key) = find_changed(self.engine(), rows, read_ts)? {
            return Err(self.with_other_session(concurrent_update(key)));
        }
        let mut fresh = false;
        if absent {
            let found = find_duplicate(self.engine(), rows)?;
            if let (Some(duplicate), false) = (found.duplicate, injected!(self.faults, no_bulk_unique_check))
            {
                self.confirm_lease(wait_policy.cancel).await?;
                return Err(TxnError::Exists { key: duplicate });
            }
            fresh = found.fresh && !injected!(self.faults, no_validation);
        }
        let is_first = holder.will_write_blocks(&blocks);
        let result = self.propose_blocks(holder, blocks, (fresh, is_first), latch, wait_policy).await;
        if is_first && !matches!(result, Ok(()) | Err(TxnError::Ambiguous(_))) {
            holder.did_not_write();
        }
        match result {
            // Intents decide nothing, so this is a plain cancellation.
            Err(TxnError::Ambiguous(_)) if wait_policy.cancel.is_canceled() => Err(TxnError::Canceled),
            result => result.map(|()| true),
        }
    }

    /// Latches the span. Returns `None` if other writers keep it busy.
    async fn latch_span(
        &self,
        first: &Bytes,
        last: &Bytes,
        wait_policy: WaitPolicy<'_>,
    ) -> Result<Option<LatchGuard>, TxnError> {
        for _ in 0..MAX_LATCH_ATTEMPTS {
            let other = match self.latches.try_acquire_span(first, last) {
                Ok(latch) => return Ok(Some(latch)),
                Err(other) => other,
            };
            self.while_leased(wait_policy.cancel, other.released()).await?;
            if other.is_poisoned() {
                return Err(self.outcome_unknown());
            }
        }
        Ok(None)
    }

    async fn propose_blocks(
        self: &Arc<Leaseholder>,
        holder: &Arc<IntentHolder>,
        blocks: Vec<PackedBlock>,
        (fresh, is_first): (bool, bool),
        latch: LatchGuard,
        wait_policy: WaitPolicy<'_>,
    ) -> Result<(), TxnError> {
        let lease = self.lease()?;
        let [first, ..] = blocks.as_slice() else { panic!("there are rows") };
        // Widen the bounds before taking the timestamp. A reader that did not find the transaction
        // has then read below it.
        holder.widen(&first.first, &blocks[blocks.len() - 1].block.last);
        let write_ts = self.store.now().await.map_err(store_unavailable)?;
        holder.push_above(write_ts);
        let identity = &holder.identity;
        let locks = blocks.into_iter().map(|PackedBlock { first, block, .. }| {
            let lock = LockValue {
                format: BLOCK_FORMAT,
                anchor: identity.anchor.clone(),
                start_ts: identity.start_ts.0,
                write_ts: write_ts.0,
                fresh,
                block: Some(block),
                ..LockValue::default()
            };
            let key = mvcc::lock_key(&first, Strength::Block, &identity.txn_id);
            RawWrite { key, value: Some(lock.encode_to_vec().into()) }
        });
        let pending = self.first_record(identity, is_first);
        let effects = Effects {
            format: BLOCKS_FORMAT,
            locks: locks.collect(),
            local: pending.map(|record| record.to_write(identity)).into_iter().collect(),
            ..Effects::default()
        };
        holder.track_write(latch.set());
        self.propose(lease, effects, Some(latch), wait_policy.cancel).await
    }
}

/// Returns the first key that has a version above `read_ts`.
fn find_changed<'r>(
    engine: &dyn Engine,
    rows: &'r [Row],
    read_ts: Timestamp,
) -> Result<Option<&'r Bytes>, TxnError> {
    let (Some((first, _)), Some((last, _))) = (rows.first(), rows.last()) else { return Ok(None) };
    let (mut data, mut value) = (AscendingReader::new(engine, Cf::Data, first, last), Vec::new());
    for (key, _) in rows {
        let newest = data.get(key, &mut value)?.then_some(&value[..]);
        if mvcc::is_newer(engine, key, newest, read_ts)? {
            return Ok(Some(key));
        }
    }
    Ok(None)
}

/// The result of checking keys that must be absent.
struct DuplicateCheck {
    /// The first key that has a value.
    duplicate: Option<Bytes>,
    /// Whether no key has any version, not even a tombstone.
    fresh: bool,
}

fn find_duplicate(engine: &dyn Engine, rows: &[Row]) -> Result<DuplicateCheck, TxnError> {
    let mut found = DuplicateCheck { duplicate: None, fresh: true };
    let (Some((first, _)), Some((last, _))) = (rows.first(), rows.last()) else { return Ok(found) };
    let mut between = engine.iter(Cf::Data, first, &next_key(last))?;
    between.seek_to_first();
    between.status()?;
    if !between.valid() {
        return Ok(found);
    }
    let (mut data, mut value) = (AscendingReader::new(engine, Cf::Data, first, last), Vec::new());
    for (key, _) in rows {
        if data.get(key, &mut value)? {
            found.fresh = false;
            if !version::header(key, &value)?.tombstone {
                found.duplicate = Some(key.clone());
                return Ok(found);
            }
        }
    }
    Ok(found)
}
