//! Writes intents in blocks ([`cairn_kv::mvcc::block`]), for a statement that changes thousands of
//! rows of one table at once.
//!
//! With individual intents ([`super::write_intents`]), each key is latched and checked against the
//! lock table, the timestamp cache, other transactions' intents and its newest version. Here these
//! checks are made once for the span from the first to the last key, under a span latch that
//! excludes other writers ([`crate::leaseholder::concurrency::latch`]):
//!
//! - No other transaction has locks in the span, or an intent on any of the keys, except committed
//!   transactions that the snapshot includes. Their intents are resolved first
//!   ([`crate::leaseholder::commit::with_intents`]).
//! - Updated rows are unchanged since the snapshot, and inserted rows are absent. One pass over the
//!   span shows that, or else the write fails. Updates skip the keys that have certainly not been
//!   written after the snapshot ([`crate::leaseholder::concurrency::last_write`]).
//! - The transaction itself has no block in the span, and no intent on any of the keys. For an
//!   insert, neither have those committed transactions.
//!
//! The non-unique index entries of new rows are absent if those rows are, and are not looked up.
//!
//! If another check fails, the rows get individual intents, which is only slower. That also happens
//! to a resent request of which an earlier leaseholder has written some blocks. Those keys then
//! have the same value twice, under one sequence number.
//!
//! A request may need several commands. Each is checked while the earlier ones are replicated.
//! Their spans are disjoint, so they may be applied in any order, but they are latched in key order
//! and none follows one that fails a check.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cairn_kv::effects::{BLOCKS_FORMAT, Effects, RawWrite};
use cairn_kv::engine::{AscendingReader, Cf, Engine};
use cairn_kv::env::BoxFuture;
use cairn_kv::mvcc::block::{self, PackedBlock, Row};
use cairn_kv::mvcc::{self, BLOCK_FORMAT, LockValue, SeqNum, Strength};
use cairn_kv::{Timestamp, tunable, version};
use cairn_raft::{injected, unless_injected};
use prost::Message;
use tokio::sync::oneshot;

use super::lock::WaitPolicy;
use super::read::BlockReader;
use crate::error::{concurrent_update, store_unavailable};
use crate::leaseholder::Leaseholder;
use crate::leaseholder::concurrency::admit::{ReadBlocker, next_key};
use crate::leaseholder::concurrency::latch::LatchGuard;
use crate::leaseholder::intents::holder::{IntentHolder, WaitCondition};
use crate::{Isolation, TxnError, unless_canceled};

/// Limit on the commands of one request, which may all be in flight at once.
pub(crate) const MAX_PIPELINED_COMMANDS: usize = 8;

/// The same limit while other transactions commit, because they queue behind those commands.
const MAX_PIPELINED_BESIDE_WRITERS: usize = 2;

/// Number of attempts to latch the span.
const MAX_LATCH_ATTEMPTS: usize = 8;

/// An insert waits until at most this many committed transactions have intents in its span. A
/// steady load could otherwise outrun resolution, and each read would merge ever more intents.
const MAX_UNRESOLVED_COMMITS: usize = 2;

/// Limit on the other intents among the keys of a block, for each of those keys. They have to be
/// checked, and the transaction's own are resolved in one command with the block.
const MAX_INTENTS_PER_ROW: usize = 4;

/// The arguments of [`Leaseholder::write_blocks`].
#[derive(Clone, Copy)]
pub struct WriteBlocksArgs<'a> {
    pub holder: &'a Arc<IntentHolder>,
    /// Under REPEATABLE READ, all rows must be unchanged since the snapshot.
    pub isolation: Isolation,
    pub read_ts: Timestamp,
    /// Ascending by key.
    pub rows: &'a [Row],
    /// The sequence number of the writes.
    pub seq: SeqNum,
    /// Whether the keys must not exist.
    pub absent: bool,
    /// Whether the caller guarantees that, as for [`crate::Txn::put_new`].
    pub is_new: bool,
    pub wait_policy: WaitPolicy<'a>,
}

impl Leaseholder {
    /// Writes leading rows as intent blocks, and returns their number once they are applied. Zero
    /// means that the first [`block::count_packable`] rows need individual intents.
    ///
    /// If a row is a duplicate or has changed, the request either stops before it or fails without
    /// writing anything. After other errors, any of the rows may have been written.
    pub async fn write_blocks(
        self: &Arc<Leaseholder>,
        request: WriteBlocksArgs<'_>,
    ) -> Result<usize, TxnError> {
        let WriteBlocksArgs { holder, read_ts, rows, seq, absent, wait_policy, .. } = request;
        let commands = self.divide_into_commands(holder, rows);
        let total: usize = commands.iter().map(|rows| rows.len()).sum();
        let Some((last, _)) = rows[..total].last() else { return Ok(0) };
        let (first, end) = (&rows[0].0, next_key(last));
        if absent {
            let unresolved = self.intent_holders.committed(first, &end, read_ts);
            // Commits are resolved in order, so this also waits for the earlier ones.
            if let Some(earlier) = unresolved.into_iter().nth_back(tunable!(MAX_UNRESOLVED_COMMITS)) {
                let blocker = ReadBlocker::Commit(earlier, WaitCondition::resolved(first, &end));
                self.wait_for(blocker, read_ts, wait_policy.cancel).await?;
            }
        } else {
            self.note_bulk_change(read_ts);
        }
        let _admitted = self.enter(&self.intent_batches, wait_policy.cancel).await?;
        let (mut written, mut in_flight, mut result) = (0, Vec::new(), Ok(()));
        for rows in commands {
            let blocks = block::pack(rows, seq);
            let (latch, fresh) = match self.check_blocks(WriteBlocksArgs { rows, ..request }).await {
                Ok(Some(checked)) => checked,
                Err(error) if written == 0 => return Err(error),
                _ if written > 0 && injected!(self.faults, skip_rejected_blocks) => {
                    written += rows.len();
                    continue;
                }
                // The next request begins with these rows.
                Ok(None) | Err(_) => break,
            };
            written += rows.len();
            holder
                .has_bulk_deletions
                .fetch_or(rows.iter().any(|(_, value)| value.is_none()), Ordering::Relaxed);
            let is_first = holder.will_write_blocks(&blocks);
            match self.prepare_proposal(holder, blocks, (fresh, is_first), latch, wait_policy).await {
                Err(error) => result = Err(error),
                // No intent may precede the record.
                Ok(proposal) if is_first || written == total => result = proposal.await,
                Ok(proposal) => {
                    let (sender, outcome) = oneshot::channel();
                    let task = async move { drop(sender.send(proposal.await)) };
                    self.store
                        .env()
                        .runtime
                        .spawn("intent blocks", cairn_raft::trace::inherit(Box::pin(task)));
                    in_flight.push(outcome);
                }
            }
            if let Err(error) = &result {
                if is_first && !matches!(error, TxnError::Ambiguous(_)) {
                    holder.did_not_write();
                }
                break;
            }
        }
        for outcome in in_flight {
            let outcome =
                outcome.await.unwrap_or_else(|_| Err(TxnError::Ambiguous("the node is stopping".into())));
            result = result.and(outcome);
        }
        match result {
            // Intents decide nothing, so this is a plain cancellation.
            Err(TxnError::Ambiguous(_)) if wait_policy.cancel.is_canceled() => Err(TxnError::Canceled),
            result => result.map(|()| written),
        }
    }

    /// Returns the rows of each command, as far as the transaction may write blocks for them.
    fn divide_into_commands<'r>(&self, holder: &IntentHolder, mut rest: &'r [Row]) -> Vec<&'r [Row]> {
        let limit = if self.has_commits_since(Timestamp::ZERO) {
            MAX_PIPELINED_BESIDE_WRITERS
        } else {
            MAX_PIPELINED_COMMANDS
        };
        let mut commands = Vec::new();
        while commands.len() < limit {
            let (rows, later) = rest.split_at(block::count_packable(rest));
            let (Some((first, _)), Some((last, _))) = (rows.first(), rows.last()) else { break };
            if holder.may_have_blocks(first, last) || !self.owns_span(first, &next_key(last)) {
                break;
            }
            commands.push(rows);
            rest = later;
        }
        commands
    }

    /// Latches and checks the rows of one command. Returns the latch and [`DuplicateCheck::fresh`],
    /// or `None` if they need individual intents.
    async fn check_blocks(
        self: &Arc<Leaseholder>,
        request: WriteBlocksArgs<'_>,
    ) -> Result<Option<(LatchGuard, bool)>, TxnError> {
        let WriteBlocksArgs { holder, isolation, read_ts, rows, is_new, wait_policy, .. } = request;
        let absent = request.absent && !is_new;
        let (first, last) = (&rows[0].0, &rows[rows.len() - 1].0);
        let end = next_key(last);
        unless_canceled(wait_policy.cancel, self.wait_for_write_capacity()).await??;
        let Some(latch) = self.latch_span(first, last, wait_policy).await? else { return Ok(None) };
        if self.read_leases.find(|start, end| *first < end && *last >= start).is_some() {
            // Writing individual intents recalls the lease.
            return Ok(None);
        }
        // Check the intent holders first: one that is resolved records its last writes before it
        // leaves this list. Those on the list may be resolved at any moment.
        let mut writers = self.intent_holders.concurrent(first, &end, read_ts, holder);
        let is_unchanged = isolation != Isolation::RepeatableRead
            || injected!(self.faults, no_validation)
            || writers.is_empty() && self.last_writes.is_unwritten(first, &end, read_ts);
        let may_have_changed =
            |key: &&Bytes| !writers.is_empty() || !self.last_writes.is_key_unwritten(key, read_ts);
        let unverified: Vec<Bytes> = match is_unchanged {
            true => Vec::new(),
            false => rows.iter().map(|(key, _)| key).filter(may_have_changed).cloned().collect(),
        };
        if self.locks.is_any_held_by_other(holder.requester.owner, first, last) {
            return Ok(None);
        }
        // Check intents before versions, so that a concurrent resolution cannot hide a key.
        if absent {
            writers.extend(self.intent_holders.committed(first, &end, read_ts));
        }
        writers.push(Arc::clone(holder));
        if unless_injected!(self.faults, blocks_ignore_intents, may_share_key(self.engine(), rows, &writers)?)
        {
            return Ok(None);
        }
        if let Some(key) = find_changed(self.engine(), &unverified, read_ts)? {
            return Err(self.with_other_session(concurrent_update(key)));
        }
        let mut fresh =
            is_new && !injected!(self.faults, no_validation) && !injected!(self.faults, no_bulk_unique_check);
        if absent {
            let found = find_duplicate(self.engine(), rows)?;
            if let (Some(duplicate), false) = (found.duplicate, injected!(self.faults, no_bulk_unique_check))
            {
                cairn_kv::safeguard!(s22_write_blocks, self.confirm_lease(wait_policy.cancel).await)?;
                return Err(TxnError::Exists { key: duplicate });
            }
            fresh = found.fresh && !injected!(self.faults, no_validation);
        }
        Ok(Some((latch, fresh)))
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
            if cairn_kv::safeguard!(s23_latch_span, other.is_poisoned()) {
                return Err(self.outcome_unknown());
            }
        }
        Ok(None)
    }

    /// Builds a command, and returns the future that replicates it.
    async fn prepare_proposal(
        self: &Arc<Leaseholder>,
        holder: &Arc<IntentHolder>,
        blocks: Vec<PackedBlock>,
        (fresh, is_first): (bool, bool),
        latch: LatchGuard,
        wait_policy: WaitPolicy<'_>,
    ) -> Result<BoxFuture<'static, Result<(), TxnError>>, TxnError> {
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
        let (leaseholder, cancel) = (Arc::clone(self), wait_policy.cancel.clone());
        let proposal: BoxFuture<'static, Result<(), TxnError>> =
            Box::pin(async move { leaseholder.propose(lease, effects, Some(latch), &cancel).await });
        Ok(proposal)
    }
}

/// Returns whether one of `writers` has an intent on a key of `rows`, or too many intents lie
/// between those keys.
fn may_share_key(engine: &dyn Engine, rows: &[Row], writers: &[Arc<IntentHolder>]) -> Result<bool, TxnError> {
    let (Some((first, _)), Some((last, _))) = (rows.first(), rows.last()) else { return Ok(false) };
    for writer in writers.iter().filter(|writer| writer.may_have_blocks(first, last)) {
        let mut blocks = BlockReader::new(writer);
        for (key, _) in rows {
            if blocks.find(engine, key)?.is_some() {
                return Ok(true);
            }
        }
    }
    if !writers.iter().any(|writer| writer.may_have_singles(first, last)) {
        return Ok(false);
    }
    let mut locks = engine.iter(Cf::Lock, first, &version::physical_end(&next_key(last)))?;
    locks.seek_to_first();
    for _ in 0..=MAX_INTENTS_PER_ROW * rows.len() {
        if !locks.valid() {
            locks.status()?;
            return Ok(false);
        }
        let (key, _, txn_id) = mvcc::parse_lock_key(locks.key())?;
        if writers.iter().any(|writer| writer.identity.txn_id == txn_id)
            && rows.binary_search_by(|(own, _)| own[..].cmp(key)).is_ok()
        {
            break;
        }
        locks.next_key();
    }
    Ok(true)
}

/// Returns the first key that has a version above `read_ts`.
fn find_changed<'r>(
    engine: &dyn Engine,
    keys: &'r [Bytes],
    read_ts: Timestamp,
) -> Result<Option<&'r Bytes>, TxnError> {
    let (Some(first), Some(last)) = (keys.first(), keys.last()) else { return Ok(None) };
    let (mut data, mut value) =
        (AscendingReader::new(engine, Cf::Data, first, last).expecting(keys), Vec::new());
    for key in keys {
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
    let keys: Vec<Bytes> = rows.iter().map(|(key, _)| key.clone()).collect();
    let (mut data, mut value) =
        (AscendingReader::new(engine, Cf::Data, first, last).expecting(&keys), Vec::new());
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
