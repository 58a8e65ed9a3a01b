//! The sequence values that a session holds.
//!
//! On the leaseholder's node `nextval` reads the shared counter directly. Elsewhere a statement
//! reserves values in batches before it evaluates its rows, and returns the unused ones when it
//! ends. Only with `CACHE n` does the session keep them for later statements, which check that no
//! `setval` has intervened once [`CACHE_LEASE`] has passed.

mod lending;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use cairn_kv::{Timestamp, boxed};
use cairn_sql_catalog::SequenceDesc;
use cairn_sql_catalog::descriptor::sequence::allocate;
use cairn_sql_types::Oid;
use cairn_txn::sequence::{Block, CACHE_LEASE, Operation, Sequence, SequenceState, Version};
use cairn_txn::shipping::DeclineReason;
use cairn_txn::{CancelToken, Db, TempStore};
use parking_lot::Mutex;

use super::Session;
use super::context::{SessionContext, SessionEffects};
use crate::Result;
use crate::proto::SequenceValues;

/// After this many requests for one sequence, a statement doubles the size of each further one.
const EXACT_REFILLS: u32 = 8;

/// A statement reserves at most this many values ahead, and at most one in this many of a
/// sequence's.
const MAX_VALUES_AHEAD: u64 = 1 << 14;

/// A session's view of sequences. All keys are [`SequenceDesc::state_id`].
#[derive(Debug, Default)]
pub struct SessionSequences {
    /// Values for the running statement.
    reserved: BTreeMap<Oid, Reservation>,
    /// Values left by earlier statements, of sequences with `CACHE n`.
    cached: BTreeMap<Oid, Reservation>,
    /// The number of requests that the running statement has sent.
    refills: BTreeMap<Oid, u32>,
    /// Positions as of the last scan of `pg_sequences`.
    pub positions: BTreeMap<Oid, SequenceState>,
    /// The latest timestamp at which a value that the session used was logged (invariant
    /// `commit-after-allocation`).
    pub logged_at: u64,
    /// In a worker, what `cached` would be if the statement had used none of its values.
    unspent: Option<BTreeMap<Oid, Reservation>>,
    /// In a worker, the other values that the statement has taken.
    pub taken: Option<BTreeMap<Oid, Vec<i64>>>,
    /// Has the counters of temporary sequences, which need no reservations.
    pub temporary: Option<Arc<TempStore>>,
}

#[derive(Clone, Debug)]
struct Reservation {
    sequence: Sequence,
    /// In the order of use; none is empty.
    blocks: VecDeque<Block>,
    /// The sequence has no values beyond these.
    is_exhausted: bool,
    /// Monotonic time until which a later statement may use the values.
    expires_nanos: u64,
}

impl SessionSequences {
    /// Takes the next value if that needs no waiting.
    pub fn try_next(&mut self, db: &Db, desc: &SequenceDesc) -> Option<i64> {
        let state = desc.state_id;
        if self.taken.is_some()
            && let Some(value) =
                self.reservation(db, state).filter(|held| held.sequence.is_cached).and_then(Reservation::pop)
        {
            return Some(value);
        }
        let value = self.try_allocate(db, desc)?;
        if let Some(taken) = &mut self.taken {
            taken.entry(state).or_default().push(value);
        }
        Some(value)
    }

    fn try_allocate(&mut self, db: &Db, desc: &SequenceDesc) -> Option<i64> {
        let state = desc.state_id;
        if let Some(store) = self.temporary.as_ref().filter(|store| store.contains(state)) {
            return store
                .with_counter(state, |sequence, at| (sequence.advance(at, 1) == 1).then_some(at.value))?;
        }
        if let Some(value) = self.reservation(db, state).and_then(Reservation::pop) {
            return Some(value);
        }
        let (value, logged_at) = db.try_next_value(state.into(), desc.placed_key().as_deref())?;
        // The session's values must ascend, so those with an expired lease are of no further use.
        self.cached.remove(&state);
        self.logged_at = self.logged_at.max(logged_at);
        Some(value)
    }

    /// Whether `count` calls of `nextval` can return a value or 2200H without waiting.
    pub fn has_values(&mut self, db: &Db, desc: &SequenceDesc, count: u64) -> bool {
        let state = desc.state_id;
        self.is_temporary(state)
            || self.reservation(db, state).is_some_and(|held| held.is_exhausted || held.count() >= count)
            || db.has_next_values(state.into(), desc.placed_key().as_deref(), count)
    }

    /// Whether [`SessionSequences::try_next`] has failed because the sequence is at its limit.
    pub fn is_exhausted(&self, state: Oid) -> bool {
        self.is_temporary(state) || self.reserved.get(&state).is_some_and(|held| held.is_exhausted)
    }

    fn is_temporary(&self, state: Oid) -> bool {
        self.temporary.as_ref().is_some_and(|store| store.contains(state))
    }

    /// Drops the values of one sequence.
    pub fn discard(&mut self, state: Oid) {
        self.reserved.remove(&state);
        self.cached.remove(&state);
    }

    /// Drops all cached values, for DISCARD SEQUENCES.
    pub fn discard_cached(&mut self) {
        self.cached.clear();
    }

    /// Counts a request, and returns the least number of values that it should ask for.
    fn next_refill(&mut self, state: Oid, sequence: &Sequence) -> u64 {
        if sequence.is_cached {
            // The session would keep the surplus, which must not exceed `CACHE n`.
            return 0;
        }
        let refills = self.refills.entry(state).or_default();
        *refills = refills.saturating_add(1);
        let doubled = 2_u64.saturating_pow(refills.saturating_sub(EXACT_REFILLS));
        let range = sequence.max.abs_diff(sequence.min) / sequence.increment.unsigned_abs();
        doubled.min(MAX_VALUES_AHEAD).min(range / MAX_VALUES_AHEAD)
    }

    /// Returns the values that the running statement may use.
    fn reservation(&mut self, db: &Db, state: Oid) -> Option<&mut Reservation> {
        let is_valid = |held: &Reservation| db.store().env().clock.monotonic_nanos() < held.expires_nanos;
        if self.cached.get(&state).is_some_and(is_valid) {
            self.reserved.extend(self.cached.remove_entry(&state));
        }
        self.reserved.get_mut(&state)
    }
}

impl Reservation {
    fn count(&self) -> u64 {
        self.blocks.iter().map(|block| block.count).sum()
    }

    fn pop(&mut self) -> Option<i64> {
        let block = self.blocks.front_mut()?;
        let value = block.pop(&self.sequence);
        if block.count == 0 {
            self.blocks.pop_front();
        }
        value
    }

    /// Appends a block, and drops values from before a `setval` or a lease change.
    fn push(&mut self, block: Block) {
        self.blocks.retain(|old| old.version.epoch == block.version.epoch);
        match self.blocks.back_mut() {
            // Adjacent blocks are merged so that both can be returned.
            Some(last)
                if block.version == (Version { changes: last.version.changes + 1, ..last.version }) =>
            {
                (last.count, last.version) = (last.count + block.count, block.version);
            }
            _ if block.count > 0 => self.blocks.push_back(block),
            _ => {}
        }
    }
}

impl SessionContext {
    /// Waits until [`SessionSequences::has_values`] holds for `count` values.
    pub(super) async fn reserve_values(&self, desc: &SequenceDesc, count: u64) -> Result<()> {
        let mut options = self.aux_txn_options();
        let Some(attempt) = &self.attempt else { return self.reserve_with(desc, count, options).await };
        // Deadlock detection would not attribute a wait on this node to the session.
        options.lock_timeout = Some(std::time::Duration::ZERO);
        self.reserve_with(desc, count, options)
            .await
            .map_err(|_| attempt.decline(DeclineReason::Sequence).into())
    }

    async fn reserve_with(
        &self,
        desc: &SequenceDesc,
        count: u64,
        options: cairn_txn::TxnOptions,
    ) -> Result<()> {
        let (db, state) = (self.node.db(), desc.state_id);
        let sequence = desc.counter();
        loop {
            let missing = {
                let own = &mut self.effects.lock().sequences;
                if own.has_values(db, desc, count) {
                    return Ok(());
                }
                count.saturating_sub(
                    own.reserved.get(&state).or(own.cached.get(&state)).map_or(0, Reservation::count),
                )
            };
            let is_local = db.serves(&sequence.key);
            let least = self.effects.lock().sequences.next_refill(state, &sequence);
            let operation = match missing {
                _ if is_local => Operation::LogAhead(count.max(least)),
                // Only renews the cache lease.
                0 => Operation::Take(0),
                _ => Operation::Take(missing.max(least).max(desc.cache.unsigned_abs())),
            };
            let sent_nanos = db.store().env().clock.monotonic_nanos();
            let (mut block, logged_at) = allocate(db, &options, &sequence, operation).await?;
            if sequence.cycle && !is_local && block.count > missing {
                // As in PostgreSQL, only values that are needed now make the sequence wrap around.
                let mut position = block.position;
                let kept = sequence.advance(&mut position, missing)
                    + Sequence { cycle: false, ..sequence.clone() }
                        .advance(&mut position, block.count - missing);
                if kept < block.count {
                    let wrapped = Block { position, count: block.count - kept, ..block };
                    db.sequence(&sequence, Operation::Return(wrapped), &self.cancel).await?;
                    block.count = kept;
                }
            }
            let is_exhausted = block.count < if is_local { count } else { missing };
            if is_local && !is_exhausted {
                continue;
            }
            let own = &mut self.effects.lock().sequences;
            let earlier = own.reserved.remove(&state).or(own.cached.remove(&state));
            let mut held = Reservation {
                sequence: sequence.clone(),
                blocks: earlier.map(|earlier| earlier.blocks).unwrap_or_default(),
                is_exhausted,
                expires_nanos: sent_nanos + CACHE_LEASE.as_nanos() as u64,
            };
            if is_local {
                // `LogAhead` hands out nothing, so its version may be that of another session's
                // call. Adopting it would let a later `Return` rewind the counter past that value.
                held.blocks.retain(|old| old.version.epoch == block.version.epoch);
            } else {
                held.push(block);
                own.add_unspent(state, &held, block);
            }
            own.reserved.insert(state, held);
            own.logged_at = own.logged_at.max(logged_at);
        }
    }
}

impl Session {
    /// Ends the running statement's reservations. Returns the timestamp below which the session's
    /// transaction must not commit, because it may use a sequence value, row id or OID (invariant
    /// `commit-after-allocation`).
    pub(super) async fn finish_sequences(&mut self) -> Timestamp {
        let (has_reserved, logged_at) = {
            let own = &mut self.effects.lock().sequences;
            own.refills.clear();
            (!own.reserved.is_empty(), own.logged_at)
        };
        if has_reserved {
            Box::pin(release(self.node.db(), &self.effects, &self.cancel)).await;
        }
        Timestamp(logged_at).max(self.node.ids_allocated_at())
    }

    /// Returns the values that a declined attempt has `taken`, unless another session has taken
    /// later ones. `logged_at` is the latest timestamp at which one of them was logged.
    ///
    /// The next attempt cannot simply reuse them. The row locks have been released, and values that
    /// are taken under a lock must follow those of its earlier holders.
    #[boxed]
    pub(super) async fn return_declined_values(
        &mut self,
        taken: &[SequenceValues],
        logged_at: u64,
    ) -> Result<()> {
        let catalog = self.derived().view.catalog.clone();
        let (mut used, mut reads, mut returns) = (Vec::new(), Vec::new(), Vec::new());
        for table in catalog.tables() {
            if let Some(desc) = &table.sequence
                && let Some(own) = taken.iter().find(|own| own.id == desc.state_id)
            {
                reads.push(desc.counter().request(Operation::Read(())));
                used.push(&own.values);
            }
        }
        let responses = self.node.db().sequence_batch(&reads, &self.cancel).await?;
        for ((read, values), response) in reads.iter().zip(used).zip(responses) {
            // A later epoch may be due to `setval`.
            if let Some(current) = response.block
                && current.version.epoch <= logged_at
                && let Some(block) = block_ending_at(&read.sequence, values, current)
            {
                returns.push(read.sequence.request(Operation::Return(block)));
            }
        }
        if !returns.is_empty() {
            self.node.db().sequence_batch(&returns, &self.cancel).await?;
        }
        Ok(())
    }
}

/// Returns `values` as a block, if they are consecutive and end at the `current` position.
fn block_ending_at(sequence: &Sequence, values: &[i64], current: Block) -> Option<Block> {
    let first = *values.first()?;
    let position = match first.checked_sub(sequence.increment) {
        Some(value) if first != sequence.start && (sequence.min..=sequence.max).contains(&value) => {
            SequenceState { value, called: true }
        }
        _ => SequenceState::next_is(first),
    };
    let block = Block { position, count: values.len() as u64, version: current.version };
    let mut rest = block;
    let are_consecutive = values.iter().all(|value| rest.pop(sequence) == Some(*value));
    (are_consecutive && rest.position == current.position).then_some(block)
}

/// Caches the unused reserved values or returns them to the leaseholder.
pub(super) async fn release(db: &Db, effects: &Mutex<SessionEffects>, cancel: &CancelToken) {
    let mut unused = Vec::new();
    {
        let own = &mut effects.lock().sequences;
        for (state, held) in std::mem::take(&mut own.reserved) {
            let Some(last) = held.blocks.back() else { continue };
            if held.sequence.is_cached {
                own.cached.insert(state, Reservation { is_exhausted: false, ..held });
            } else {
                unused.push(held.sequence.request(Operation::Return(*last)));
            }
        }
    }
    if !unused.is_empty()
        && let Err(error) = db.sequence_batch(&unused, cancel).await
    {
        tracing::debug!(%error, "skipped unused sequence values");
    }
}
