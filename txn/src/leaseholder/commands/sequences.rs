//! The in-memory counters of sequences ([`crate::sequence`]).
//!
//! Invariants:
//!
//! - A counter hands out only values that a committed write of its key covers, and only while the
//!   lease is valid. The next leaseholder starts from the stored state.
//! - A transaction that replaces the stored state locks the key and then suspends or discards the
//!   counter. The counter restarts by locking and writing the key, so it either sees the new state
//!   or, if that transaction has lost its lock, makes its commit fail (invariant `validate-locks`).
//!
//! The leaseholder never waits for that lock. The gateway does, so that the wait takes part in
//! deadlock detection and honours the session's timeouts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::env::BoxFuture;
use parking_lot::Mutex;

use crate::error::leaseholder_changed;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::node::LoggedValues;
use crate::rpc::convert::malformed;
use crate::sequence::{
    Block, CACHE_LEASE, Operation, Sequence, SequenceRequest, SequenceResponse, SequenceState, Version,
};
use crate::{CancelToken, TxnError};

/// Values logged at a time, as in PostgreSQL.
const MIN_LOG_AHEAD: u64 = 32;

/// Values logged at a time while requests queue behind the commit that logs them, or often wait for
/// it.
const MAX_LOG_AHEAD: u64 = 1024;

/// In a cluster, logged values should last this many times as long as their commit has taken.
const LOG_INTERVAL_FACTOR: u64 = 50;

/// Idle counters, such as those of dropped sequences, are evicted after this many were added.
const EVICTION_PERIOD: u64 = 65_536;

/// The counters of one lease.
pub(crate) struct Sequences {
    table: Mutex<CounterTable>,
    /// Monotonic time by which earlier leaseholders have granted their last cache lease.
    start_nanos: u64,
}

#[derive(Default)]
struct CounterTable {
    entries: BTreeMap<u64, CounterEntry>,
    added: u64,
}

#[derive(Default)]
struct CounterEntry {
    /// Held while logging ahead, suspending or discarding.
    gate: Arc<tokio::sync::Mutex<()>>,
    counter: Option<Counter>,
    /// A request has waited for `gate` since values were last logged.
    was_contended: bool,
    /// The current adaptive number of values to log at a time.
    log_ahead: u64,
    /// Monotonic time until which the logged values should last.
    lasts_until_nanos: u64,
    /// Monotonic time of the latest cache lease.
    cached_nanos: Option<u64>,
    /// Accessed since the last eviction.
    was_used: bool,
}

struct Counter {
    sequence: Sequence,
    /// The values that are logged but not handed out. They end at `logged`.
    available: Block,
    logged: SequenceState,
    logged_at: u64,
    is_suspended: bool,
}

impl Leaseholder {
    /// See [`crate::Db::has_next_values`].
    pub(crate) fn has_values(&self, id: u64, count: u64) -> bool {
        self.sequences.with(id, |entry| entry.ready(count).is_some()) && self.serves_now()
    }

    /// See [`crate::Db::try_next_value`].
    pub(crate) fn next_value(&self, id: u64) -> Option<(i64, u64)> {
        if !self.serves_now() {
            return None;
        }
        self.sequences.with(id, |entry| {
            let counter = entry.ready(1)?;
            counter.available.version.changes += 1;
            Some((counter.available.pop(&counter.sequence)?, counter.logged_at))
        })
    }

    fn serves_now(&self) -> bool {
        self.store.is_alone() || self.store.can_serve(self.shard_id, self.lease, self.store.hlc().reading())
    }

    /// See [`crate::Db::sequence_batch`].
    pub(crate) fn serve_sequences<'a>(
        &'a self,
        requests: &'a [SequenceRequest],
        cancel: &'a CancelToken,
    ) -> BoxFuture<'a, Result<Vec<SequenceResponse>, TxnError>> {
        Box::pin(async move {
            let mut responses = Vec::with_capacity(requests.len());
            for request in requests {
                responses.push(self.serve_sequence(request, cancel).await?.unwrap_or_default());
            }
            self.confirm_read(self.store.hlc().reading(), cancel).await?;
            Ok(responses)
        })
    }

    async fn serve_sequence(
        &self,
        SequenceRequest { sequence, operation }: &SequenceRequest,
        cancel: &CancelToken,
    ) -> Result<Option<SequenceResponse>, TxnError> {
        let is_valid = sequence.increment != 0 && sequence.min < sequence.max;
        let operation = operation.filter(|_| is_valid).ok_or_else(malformed)?;
        self.check_key(&sequence.key)?;
        match operation {
            Operation::Take(count) => self.allocate(sequence, count, true, cancel).await,
            Operation::LogAhead(count) => self.allocate(sequence, count, false, cancel).await,
            Operation::Discard(()) => self.discard_counter(sequence, cancel).await.map(|()| None),
            Operation::Read(()) => Ok(self.sequences.update(sequence.id, |_| {})),
            Operation::Return(block) => Ok(self.sequences.update(sequence.id, |counter| {
                let available = &mut counter.available;
                if available.version == block.version {
                    *available = Block { count: available.count.saturating_add(block.count), ..block };
                    available.version.changes += 1;
                }
            })),
            Operation::Suspend(()) => {
                let _gate = self.while_leased(cancel, self.sequences.enter(sequence.id)).await?;
                Ok(self.sequences.update(sequence.id, |counter| {
                    counter.is_suspended = true;
                    counter.available.version.changes += 1;
                }))
            }
            Operation::Resume(version) => Ok(self.sequences.update(sequence.id, |counter| {
                counter.is_suspended &= counter.available.version != version;
            })),
        }
    }

    /// Makes `count` values available, and hands them out if `takes`. `None`: the key is locked.
    async fn allocate(
        &self,
        sequence: &Sequence,
        count: u64,
        takes: bool,
        cancel: &CancelToken,
    ) -> Result<Option<SequenceResponse>, TxnError> {
        let grant = |entry: &mut CounterEntry, least: u64| {
            let counter = entry.ready(least)?;
            let count = count.min(counter.available.count);
            let response = if takes { counter.take(count) } else { counter.response(count) };
            if takes && sequence.is_cached {
                entry.cached_nanos = Some(self.store.env().clock.monotonic_nanos());
            }
            Some(response)
        };
        let from_memory = || self.sequences.with(sequence.id, |entry| grant(entry, count));
        if let Some(response) = from_memory() {
            return Ok(Some(response));
        }
        let _gate = self.while_leased(cancel, self.sequences.enter(sequence.id)).await?;
        if let Some(response) = from_memory() {
            return Ok(Some(response));
        }
        let start_nanos = self.store.env().clock.monotonic_nanos();
        let ahead =
            self.sequences.with(sequence.id, |entry| entry.next_log_ahead(sequence, count, start_nanos));
        let mut counter = match self.log_values(sequence, ahead, cancel).await {
            Err(TxnError::LockTimeout) => return Ok(None),
            // If the commit took effect, its values are skipped.
            Err(TxnError::Ambiguous(_)) if cancel.is_canceled() => return Err(TxnError::Canceled),
            Err(TxnError::Ambiguous(_)) if self.has_lost_lease() && !self.store.is_closed() => {
                return Err(leaseholder_changed());
            }
            logged => logged?,
        };
        let waited_nanos =
            if self.store.is_alone() { 0 } else { self.store.env().clock.monotonic_nanos() - start_nanos };
        Ok(self.sequences.with(sequence.id, |entry| {
            entry.lasts_until_nanos = start_nanos + LOG_INTERVAL_FACTOR * waited_nanos;
            if let Some(old) = entry.counter.take().filter(|old| old.logged == counter.available.position) {
                let count = old.available.count.saturating_add(counter.available.count);
                counter.available = Block { count, ..old.available };
            }
            entry.counter = Some(counter);
            grant(entry, 0)
        }))
    }

    /// Advances the stored state by up to `count` values and returns a counter over them.
    async fn log_values(
        &self,
        sequence: &Sequence,
        count: u64,
        cancel: &CancelToken,
    ) -> Result<Counter, TxnError> {
        self.check_lease()?;
        let gateway = self.local_gateway.upgrade().ok_or_else(leaseholder_changed)?;
        let LoggedValues { before: position, after: logged, count, commit_ts } =
            gateway.log_sequence_values(sequence, count, cancel).await?;
        let logged_at = commit_ts.0;
        let available = Block { position, count, version: Version { epoch: logged_at, changes: 0 } };
        Ok(Counter { sequence: sequence.clone(), available, logged, logged_at, is_suspended: false })
    }

    /// Drops the counter and waits until no gateway uses values that it has cached.
    async fn discard_counter(&self, sequence: &Sequence, cancel: &CancelToken) -> Result<(), TxnError> {
        let gate = self.while_leased(cancel, self.sequences.enter(sequence.id)).await?;
        let granted = self.sequences.with(sequence.id, |entry| {
            entry.counter = None;
            entry.cached_nanos
        });
        drop(gate);
        let inherited = (sequence.is_cached && !self.store.is_alone()).then_some(self.sequences.start_nanos);
        let Some(granted) = granted.or(inherited) else { return Ok(()) };
        let env = self.store.env();
        let elapsed = Duration::from_nanos(env.clock.monotonic_nanos().saturating_sub(granted));
        // The extra quarter allows for clocks that run at different rates.
        match (CACHE_LEASE * 5 / 4).checked_sub(elapsed) {
            Some(remaining) => self.while_leased(cancel, env.runtime.sleep(remaining)).await,
            None => Ok(()),
        }
    }
}

impl Sequences {
    pub(crate) fn new(start_nanos: u64) -> Sequences {
        Sequences { table: Mutex::default(), start_nanos }
    }

    /// Calls `access` with a sequence's entry, which is created if necessary.
    fn with<T>(&self, id: u64, access: impl FnOnce(&mut CounterEntry) -> T) -> T {
        let mut table = self.table.lock();
        if let Some(entry) = table.entries.get_mut(&id) {
            entry.was_used = true;
            return access(entry);
        }
        table.added += 1;
        if table.added == EVICTION_PERIOD {
            table.added = 0;
            table
                .entries
                .retain(|_, entry| std::mem::take(&mut entry.was_used) || Arc::strong_count(&entry.gate) > 1);
        }
        access(table.entries.entry(id).or_insert(CounterEntry { was_used: true, ..CounterEntry::default() }))
    }

    /// Applies `change` to a counter, if it is in memory, and reports its position.
    fn update(&self, id: u64, change: impl FnOnce(&mut Counter)) -> Option<SequenceResponse> {
        let mut table = self.table.lock();
        let counter = table.entries.get_mut(&id)?.counter.as_mut()?;
        change(counter);
        Some(counter.response(0))
    }

    /// Acquires [`CounterEntry::gate`].
    async fn enter(&self, id: u64) -> tokio::sync::OwnedMutexGuard<()> {
        let gate = self.with(id, |entry| {
            entry.was_contended |= Arc::strong_count(&entry.gate) > 1;
            Arc::clone(&entry.gate)
        });
        gate.lock_owned().await
    }
}

impl CounterEntry {
    /// Returns the counter if it can hand out `count` values now.
    fn ready(&mut self, count: u64) -> Option<&mut Counter> {
        self.counter.as_mut().filter(|counter| !counter.is_suspended && counter.available.count >= count)
    }

    /// Chooses how many values to log for a request of `count`. The surplus, which a crash skips,
    /// stays a small part of the sequence's range.
    fn next_log_ahead(&mut self, sequence: &Sequence, count: u64, now_nanos: u64) -> u64 {
        let range = sequence.max.abs_diff(sequence.min) / sequence.increment.unsigned_abs();
        let limit = (range / MAX_LOG_AHEAD).clamp(MIN_LOG_AHEAD, MAX_LOG_AHEAD);
        let is_busy = std::mem::take(&mut self.was_contended) || now_nanos < self.lasts_until_nanos;
        let adapted = if is_busy { self.log_ahead * 4 } else { self.log_ahead / 2 };
        self.log_ahead = adapted.clamp(MIN_LOG_AHEAD, limit);
        // A second batch lets a retry of the statement use values logged before its snapshot
        // (invariant `commit-after-allocation`).
        self.log_ahead.max(count.saturating_add(count.min(limit)))
    }
}

impl Counter {
    /// Hands out `count` values, which must be available.
    fn take(&mut self, count: u64) -> SequenceResponse {
        self.available.version.changes += 1;
        let response = self.response(count);
        self.available.count -= self.sequence.advance(&mut self.available.position, count);
        response
    }

    fn response(&self, count: u64) -> SequenceResponse {
        let block = Some(Block { count, ..self.available });
        SequenceResponse { block, logged_at: self.logged_at }
    }
}
