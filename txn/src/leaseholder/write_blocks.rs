//! Writing intents in blocks ([`cairn_kv::mvcc::block`]): thousands of rows of one table that a statement changes at once.
//!
//! Key by key ([`super::write_intents`]) each of them is latched, held against the lock table, the timestamp cache, other
//! transactions' intents and its newest version. Here all of this is asked once for the span between the first and the last
//! key, while no other writer is in it ([`super::latch`]):
//!
//! - nobody else has locked or written anything there, save transactions that have committed: those may not be resolved yet where
//!   the snapshot has seen them. Their intents are resolved first ([`super::commit_intents`]);
//! - rows that are changed are as the snapshot has them, since nothing was committed to the table after it
//!   ([`super::last_write`]); of new ones one pass over the span says that they are absent;
//! - the transaction itself has written nothing there.
//!
//! Where that is not so, the rows go key by key: it costs time and nothing else. So do those of a request that is sent again, where an earlier
//! leaseholder has laid some of them: these keys then have the same value twice, under one number.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::effects::{BLOCKS_FORMAT, Effects, RawWrite};
use cairn_kv::engine::{Ascending, Cf, Engine};
use cairn_kv::mvcc::block::{self, Packed, Row};
use cairn_kv::mvcc::{self, BLOCK_FORMAT, LockValue, SeqNum, Strength};
use cairn_kv::version;
use cairn_kv::{Timestamp, injected};
use prost::Message;

use super::Leaseholder;
use super::admit::{behind, unless_canceled};
use super::intent_holder::IntentHolder;
use super::latch::LatchGuard;
use super::lock::Patience;
use super::propose::no_timestamp;
use crate::{Isolation, TxnError};

/// How often it is tried to have a span to oneself.
const ATTEMPTS: usize = 8;

/// Rows to write as blocks.
pub struct BlockRequest<'a> {
    /// The transaction, its intents so far.
    pub holder: &'a Arc<IntentHolder>,
    /// At REPEATABLE READ all rows must be as the snapshot has them.
    pub isolation: Isolation,
    /// Where it read.
    pub read_ts: Timestamp,
    /// Ascending by key, as many as [`block::fitting`] says.
    pub rows: &'a [Row],
    /// Number of the writes.
    pub seq: SeqNum,
    /// None of the keys may exist.
    pub absent: bool,
    /// How long it may wait for others.
    pub patience: Patience<'a>,
}

impl Leaseholder {
    /// Writes rows as blocks of intents; returns when they are replicated and applied. False: nothing is written, as they have to
    /// go key by key.
    pub async fn write_blocks(self: &Arc<Leaseholder>, request: BlockRequest<'_>) -> Result<bool, TxnError> {
        self.check_may_lay()?;
        let BlockRequest { holder, isolation, read_ts, rows, seq, absent, patience } = request;
        let (Some((first, _)), Some((last, _))) = (rows.first(), rows.last()) else { return Ok(true) };
        if holder.has_written(first, last) || !self.has_span(first, &behind(last)) {
            return Ok(false);
        }
        unless_canceled(patience.cancel, self.make_room()).await??;
        let blocks = block::pack(rows, seq);
        let Some(latch) = self.latch_span(first, last, patience).await? else { return Ok(false) };
        // What must have been committed at or below the snapshot, if it was.
        let known = if absent { Timestamp::ZERO } else { read_ts };
        let end = behind(last);
        // First the holders: who is resolved says what it has written before it leaves them.
        let is_known = self.holders.are_known(first, &end, known, Some(holder));
        let is_unchanged = isolation != Isolation::RepeatableRead
            || injected!(self.faults, no_validation)
            || self.last_writes.is_unwritten(first, &end, read_ts);
        if !is_known || !is_unchanged || self.locks.is_any_held_by_other(holder.who.owner, first, last) {
            return Ok(false);
        }
        let mut fresh = false;
        if absent {
            let found = find_taken(self.engine(), rows)?;
            if let (Some(taken), false) = (found.taken, injected!(self.faults, blind_bulk)) {
                self.confirm_newest(patience.cancel).await?;
                return Err(TxnError::Exists { key: taken });
            }
            fresh = found.fresh && !injected!(self.faults, no_validation);
        }
        let is_first = holder.will_write_blocks(&blocks);
        let laid = self.lay_blocks(holder, blocks, (fresh, is_first), latch, patience).await;
        if is_first && !matches!(laid, Ok(()) | Err(TxnError::Ambiguous(_))) {
            holder.did_not_write();
        }
        match laid {
            // As for other intents: they decide nothing.
            Err(TxnError::Ambiguous(_)) if patience.cancel.is_canceled() => Err(TxnError::Canceled),
            laid => laid.map(|()| true),
        }
    }

    /// `None`: others are at work there all the time.
    async fn latch_span(
        &self,
        first: &Bytes,
        last: &Bytes,
        patience: Patience<'_>,
    ) -> Result<Option<LatchGuard>, TxnError> {
        for _ in 0..ATTEMPTS {
            let other = match self.latches.try_acquire_span(first, last) {
                Ok(latch) => return Ok(Some(latch)),
                Err(other) => other,
            };
            self.unless_over(patience.cancel, other.released()).await?;
            if other.is_poisoned() {
                return Err(self.outcome_unknown());
            }
        }
        Ok(None)
    }

    async fn lay_blocks(
        self: &Arc<Leaseholder>,
        holder: &Arc<IntentHolder>,
        blocks: Vec<Packed>,
        (fresh, is_first): (bool, bool),
        latch: LatchGuard,
        patience: Patience<'_>,
    ) -> Result<(), TxnError> {
        let lease = self.lease()?;
        let [first, ..] = blocks.as_slice() else { panic!("there are rows") };
        // Before the timestamp is drawn: whoever has read there and does not find the transaction has read below.
        holder.widen(&first.first, &blocks[blocks.len() - 1].block.last);
        let write_ts = self.store.now().await.map_err(no_timestamp)?;
        holder.rise_above(write_ts);
        let identity = &holder.identity;
        let locks = blocks.into_iter().map(|Packed { first, block, .. }| {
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
            local: pending.map(|record| record.store(identity)).into_iter().collect(),
            ..Effects::default()
        };
        holder.lays_under(latch.set());
        self.propose(lease, effects, Some(latch), patience.cancel).await
    }
}

/// What there is of keys that must be absent.
struct Presence {
    /// The first that has a value.
    taken: Option<Bytes>,
    /// None has a version, not even a tombstone.
    fresh: bool,
}

fn find_taken(engine: &dyn Engine, rows: &[Row]) -> Result<Presence, TxnError> {
    let mut found = Presence { taken: None, fresh: true };
    let (Some((first, _)), Some((last, _))) = (rows.first(), rows.last()) else { return Ok(found) };
    let mut between = engine.iter(Cf::Data, first, &behind(last))?;
    between.seek_to_first();
    between.status()?;
    if !between.valid() {
        return Ok(found);
    }
    let (mut data, mut value) = (Ascending::new(engine, Cf::Data, first, last), Vec::new());
    for (key, _) in rows {
        if data.get(key, &mut value)? {
            found.fresh = false;
            if !version::header(key, &value)?.tombstone {
                found.taken = Some(key.clone());
                return Ok(found);
            }
        }
    }
    Ok(found)
}
