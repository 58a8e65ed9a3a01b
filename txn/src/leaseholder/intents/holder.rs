//! The in-memory state of transactions with intents, and how readers and writers interact with
//! them.
//!
//! A transaction too large for one Raft command writes intents before it commits. Readers do not
//! look for these one by one. A read at `read_ts` instead *pushes* every such transaction whose key
//! bounds overlap it, so that it commits above `read_ts`. A push only updates memory and never
//! waits. The reader waits only for a transaction that has already fixed its commit timestamp at or
//! below `read_ts`, until its outcome is decided.
//!
//! Intents written after the push are harmless too. Like any write, they take latches and consult
//! the timestamp cache; intent blocks use a timestamp above all earlier reads.
//!
//! # Committed but unresolved intents
//!
//! Once the transaction has committed, reads at or above the commit timestamp treat its intents as
//! versions ([`crate::leaseholder::commands::read`]). They need not wait for resolution, which
//! takes seconds for a million rows. This is correct because:
//!
//! - A key with an intent has no newer version, since a writer has the intent resolved first
//!   ([`super::unresolved`]). Only intent blocks can be written on top of committed intents
//!   ([`crate::leaseholder::commands::write_blocks`]), and each of their keys is resolved after the
//!   intent below it. A read therefore prefers the intent of the latest committed transaction, and
//!   falls back to versions last.
//! - Each key's intent becomes a version atomically. A read checks intents before versions, so it
//!   cannot miss both.
//! - Some operations need *every* commit to exist as versions: raising GC thresholds, closing a
//!   timestamp, and refreshing across the commit. They state up to which timestamp they already
//!   know of commits, and wait for the resolution of later ones in their span.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::engine::{Cf, Engine};
use cairn_kv::mvcc::block::{self, PackedBlock};
use cairn_kv::mvcc::{self, LockValue, SeqNum, Strength, TxnId};
use cairn_kv::tunable;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

use super::unresolved::UnresolvedSpans;
use crate::TxnError;
use crate::leaseholder::commands::read::IntentView;
use crate::leaseholder::commands::write_intents::intent_bytes;
use crate::leaseholder::concurrency::admit::next_key;
use crate::leaseholder::concurrency::latch::LatchSet;
use crate::leaseholder::concurrency::lock_table::Requester;
use crate::state::commit::{KeyWrite, TxnIdentity};
use crate::state::key_hash::KeyHash;

/// One key is sampled after this many keys, or after [`SAMPLE_BYTES`]. The samples divide intent
/// resolution into pieces.
pub(crate) const SAMPLE_KEYS: usize = 512;
pub(crate) const SAMPLE_BYTES: usize = 64 << 10;

/// The number of blocks whose fingerprints a transaction keeps, at up to 2 KiB each.
const MAX_FINGERPRINTED_BLOCKS: usize = 2048;

/// The state of a transaction with intents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HolderStatus {
    /// It will commit at or above the timestamp, or abort.
    Pending(Timestamp),
    /// Its commit timestamp is fixed, but the outcome is not decided.
    Committing(Timestamp),
    /// It has committed at the timestamp, and some intents are unresolved.
    Committed(Timestamp),
    /// All its intents are gone.
    Finished,
}

/// The condition that a blocked read waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitCondition {
    /// The transaction has committed or aborted.
    Decided,
    /// Its intents in the span are resolved. An empty end key means no upper bound.
    Resolved(Box<(Bytes, Bytes)>),
}

impl WaitCondition {
    pub fn resolved(start: &[u8], end: &[u8]) -> WaitCondition {
        WaitCondition::Resolved(Box::new((Bytes::copy_from_slice(start), Bytes::copy_from_slice(end))))
    }
}

/// A transaction with intents.
pub struct IntentHolder {
    /// Its identity in the intents.
    pub identity: TxnIdentity,
    /// Its identity in the lock table.
    pub requester: Requester,
    status: Mutex<HolderStatus>,
    /// Smallest and largest key with an intent.
    bounds: RwLock<Option<(Bytes, Bytes)>>,
    /// The first and last key of each intent block. A block from an earlier leaseholder may be
    /// assumed to extend to the next one ([`IntentHolder::narrow`]).
    blocks: RwLock<BTreeMap<Bytes, Bytes>>,
    /// The sorted fingerprints of the keys in some blocks, by first key. A block of scattered keys
    /// covers many others, and each lookup of one would have to read it.
    fingerprints: RwLock<BTreeMap<Bytes, Arc<BlockFingerprints>>>,
    /// Inclusive ranges of rolled-back sequence numbers. Set at commit.
    ignored: OnceLock<Vec<(SeqNum, SeqNum)>>,
    /// The keys that it has written, or has proposed to write.
    written: Mutex<WrittenKeys>,
    /// Whether its blocks delete keys, as far as this leaseholder knows.
    pub(crate) has_bulk_deletions: AtomicBool,
    /// Whether a task has claimed the right to commit or abort it.
    ending: AtomicBool,
    /// Whether its commit was proposed with an outcome that stays unknown until the node restarts.
    lost: AtomicBool,
    /// The spans that remain to be resolved. Lock this after `status`.
    pub(crate) unresolved: Mutex<UnresolvedSpans>,
    /// Notified when a request starts waiting for the resolution of some intents.
    pub(crate) resolution_wanted: Notify,
    changed: Notify,
}

/// A filter on the keys of one block.
pub(crate) struct BlockFingerprints {
    /// The block's last key.
    pub(crate) last: Bytes,
    sorted: Box<[u32]>,
}

impl BlockFingerprints {
    pub(crate) fn may_contain(&self, key: &[u8]) -> bool {
        self.sorted.binary_search(&fingerprint(key)).is_ok()
    }
}

/// A summary of the keys that will have to be resolved.
#[derive(Default)]
struct WrittenKeys {
    /// Smallest and largest key.
    bounds: Option<(Bytes, Bytes)>,
    /// Sampled keys; see [`SAMPLE_KEYS`].
    samples: Vec<Bytes>,
    /// The smallest and largest key with an individual intent, by block key prefix.
    single: BTreeMap<Bytes, (Bytes, Bytes)>,
    /// The smallest and largest key left by an earlier leaseholder. Any key between them may have
    /// an individual intent.
    inherited: Option<(Bytes, Bytes)>,
    /// Whether a transaction record may exist.
    has_record: bool,
    /// Whether there may be lock-only intents.
    has_locks: bool,
    /// Whether an intent of this lease gives its key a value.
    has_values: bool,
    /// The latches of commands that may still be on their way to the log.
    in_flight: Vec<Weak<LatchSet>>,
}

impl IntentHolder {
    /// Returns whether the transaction has begun neither to commit nor to abort.
    pub(crate) fn is_pending(&self) -> bool {
        matches!(*self.status.lock(), HolderStatus::Pending(_))
            && !self.is_ending()
            && !self.is_outcome_unknown()
    }

    /// Pushes the transaction's commit timestamp above `ts` if it is not fixed yet. Otherwise
    /// returns what a reader of `[start, end)` at `ts` must wait for, if anything. The reader
    /// treats intents committed at or below `known` as versions.
    fn push(&self, start: &[u8], end: &[u8], (ts, known): (Timestamp, Timestamp)) -> Option<WaitCondition> {
        let mut status = self.status.lock();
        match &mut *status {
            HolderStatus::Pending(min_ts) => {
                *min_ts = (*min_ts).max(ts.next());
                None
            }
            HolderStatus::Committing(commit_ts) => (*commit_ts <= ts).then_some(WaitCondition::Decided),
            HolderStatus::Committed(commit_ts) => {
                let waits =
                    *commit_ts <= ts && *commit_ts > known && self.unresolved.lock().overlaps(start, end);
                waits.then(|| WaitCondition::resolved(start, end))
            }
            HolderStatus::Finished => None,
        }
    }

    /// Records a write at `ts`. The transaction must commit above it.
    pub fn push_above(&self, ts: Timestamp) {
        let is_fixed = self.push(b"", b"", (ts, Timestamp::ZERO)).is_some();
        assert!(!is_fixed, "cannot write after the commit timestamp is fixed");
    }

    /// Marks the transaction as committed. Reads treat its intents as versions from now on.
    pub fn commit(&self, commit_ts: Timestamp, ignored: Vec<(SeqNum, SeqNum)>) {
        self.ignored.set(ignored).expect("a transaction commits once");
        *self.status.lock() = HolderStatus::Committed(commit_ts);
        self.changed.notify_waiters();
    }

    /// Returns the commit timestamp if it has committed and still has intents.
    fn committed(&self) -> Option<Timestamp> {
        match *self.status.lock() {
            HolderStatus::Committed(commit_ts) => Some(commit_ts),
            _ => None,
        }
    }

    /// Returns whether it is committing at or below `ts`.
    pub fn is_committing_by(&self, ts: Timestamp) -> bool {
        matches!(*self.status.lock(), HolderStatus::Committing(commit_ts) if commit_ts <= ts)
    }

    /// Returns whether it has committed and still has intents.
    pub fn is_committed(&self) -> bool {
        self.committed().is_some()
    }

    /// Returns the view that other transactions have of its intents after the commit.
    pub fn as_versions(self: &Arc<IntentHolder>) -> IntentView<'_> {
        let ignored = self.ignored.get().map(Vec::as_slice).unwrap_or_default();
        IntentView { holder: self, ignored, seq: SeqNum::MAX }
    }

    /// Fixes the commit timestamp to the result of `choose`, which receives the minimum.
    pub fn fix_commit_ts(&self, choose: impl FnOnce(Timestamp) -> Option<Timestamp>) -> Option<Timestamp> {
        let mut status = self.status.lock();
        let HolderStatus::Pending(min_ts) = *status else {
            panic!("the commit timestamp is fixed only once")
        };
        let commit_ts = choose(min_ts)?;
        assert!(commit_ts >= min_ts, "the clock is ahead of every push");
        *status = HolderStatus::Committing(commit_ts);
        Some(commit_ts)
    }

    /// Undoes [`IntentHolder::fix_commit_ts`] and [`IntentHolder::claim_ending`] of a commit that
    /// has logged nothing.
    pub(crate) fn reopen(&self) {
        let mut status = self.status.lock();
        let HolderStatus::Committing(commit_ts) = *status else { panic!("only a commit can be undone") };
        // Reads below the fixed timestamp have not pushed the transaction.
        *status = HolderStatus::Pending(commit_ts);
        self.ending.store(false, Ordering::SeqCst);
        drop(status);
        self.changed.notify_waiters();
    }

    /// Raises the commit timestamp to `ts`, and wakes the readers that no longer have to wait.
    pub fn raise(&self, ts: Timestamp) {
        if let HolderStatus::Committing(commit_ts) = &mut *self.status.lock() {
            *commit_ts = (*commit_ts).max(ts);
        }
        self.changed.notify_waiters();
    }

    /// Returns the fixed commit timestamp, or zero if the transaction is not committing.
    pub fn commits_at(&self) -> Timestamp {
        match *self.status.lock() {
            HolderStatus::Committing(commit_ts) => commit_ts,
            _ => Timestamp::ZERO,
        }
    }

    /// Extends the key bounds that readers check to include `first` and `last`.
    pub fn widen(&self, first: &Bytes, last: &Bytes) {
        let mut bounds = self.bounds.write();
        *bounds = Some(match bounds.take() {
            None => (detach(first), detach(last)),
            Some((low, high)) => (low.min(detach(first)), high.max(detach(last))),
        });
    }

    /// Registers keys that are about to be written. Resolution covers them from now on, because a
    /// command may still be applied after its caller has gone ([`IntentHolder::wait_for_writes`]).
    ///
    /// Returns true if they are the first, and must be accompanied by the transaction record.
    pub fn will_write(&self, writes: &[KeyWrite]) -> bool {
        let [first, ..] = writes else { return false };
        let last = writes.last().expect("not empty");
        let mut written = self.written.lock();
        written.bounds = Some(match written.bounds.take() {
            None => (detach(&first.key), detach(&last.key)),
            Some((low, high)) => (low.min(detach(&first.key)), high.max(detach(&last.key))),
        });
        written.has_locks |= writes.iter().any(|write| write.values.is_empty());
        written.has_values |=
            writes.iter().any(|write| write.values.iter().any(|(_, value)| value.value().is_some()));
        for part in writes.chunk_by(|a, b| block_prefix(&a.key) == block_prefix(&b.key)) {
            let (low, high) = (&part[0].key, &part[part.len() - 1].key);
            let bounds = written
                .single
                .entry(Bytes::copy_from_slice(block_prefix(low)))
                .or_insert_with(|| (detach(low), detach(high)));
            if *low < bounds.0 {
                bounds.0 = detach(low);
            }
            if *high > bounds.1 {
                bounds.1 = detach(high);
            }
        }
        let (mut keys, mut bytes) = (0, 0);
        for write in writes {
            keys += 1;
            bytes += intent_bytes(&write.key, &write.values);
            if keys >= tunable!(SAMPLE_KEYS) || bytes >= SAMPLE_BYTES {
                (keys, bytes) = (0, 0);
                written.samples.push(detach(&write.key));
            }
        }
        !std::mem::replace(&mut written.has_record, true)
    }

    /// Like [`IntentHolder::will_write`], for blocks. They must not overlap earlier blocks
    /// ([`IntentHolder::may_have_blocks`]).
    pub fn will_write_blocks(&self, blocks: &[PackedBlock]) -> bool {
        let [first, ..] = blocks else { return false };
        let last = &blocks[blocks.len() - 1].block.last;
        let mut written = self.written.lock();
        written.bounds = Some(match written.bounds.take() {
            None => (detach(&first.first), detach(last)),
            Some((low, high)) => (low.min(detach(&first.first)), high.max(detach(last))),
        });
        let (mut keys, mut bytes) = (0, 0);
        for packed in blocks {
            let mut rows = packed.block.rows();
            while let Some(row) = rows.next_offsets().filter(|_| !written.has_values) {
                written.has_values = row.expect("the block was just packed").1.is_some();
            }
            keys += packed.keys;
            bytes += packed.block.entries.len();
            if keys >= tunable!(SAMPLE_KEYS) || bytes >= SAMPLE_BYTES {
                (keys, bytes) = (0, 0);
                written.samples.push(detach(&packed.first));
            }
        }
        let mut fingerprints = self.fingerprints.write();
        for packed in blocks {
            if fingerprints.len() < tunable!(MAX_FINGERPRINTED_BLOCKS)
                || fingerprints.contains_key(&packed.first)
            {
                let (mut rows, entries) = (packed.block.rows(), &packed.block.entries);
                let keys = std::iter::from_fn(|| rows.next_offsets())
                    .map(|row| row.expect("the block was just packed").0);
                let mut sorted: Box<[u32]> = keys.map(|key| fingerprint(&entries[key])).collect();
                sorted.sort_unstable();
                let last = detach(&packed.block.last);
                fingerprints.insert(detach(&packed.first), Arc::new(BlockFingerprints { last, sorted }));
            }
        }
        let bounds = blocks.iter().map(|packed| (detach(&packed.first), detach(&packed.block.last)));
        self.blocks.write().extend(bounds);
        !std::mem::replace(&mut written.has_record, true)
    }

    /// Returns whether it may have a block, or intents from an earlier lease, anywhere from `first`
    /// to `last` inclusive.
    pub fn may_have_blocks(&self, first: &Bytes, last: &Bytes) -> bool {
        let is_inherited =
            self.written.lock().inherited.iter().any(|(low, high)| low <= last && high >= first);
        is_inherited
            || self.block_containing(first).is_some()
            || self.blocks.read().range::<Bytes, _>(first..=last).next().is_some()
    }

    /// Returns whether it may have an individual intent from `first` to `last` inclusive. Both must
    /// belong to one table or index.
    pub fn may_have_singles(&self, first: &[u8], last: &[u8]) -> bool {
        let written = self.written.lock();
        let mut bounds = written.single.get(block_prefix(first)).into_iter().chain(&written.inherited);
        bounds.any(|(low, high)| &low[..] <= last && first <= &high[..])
    }

    /// Returns its individual intent on `key`.
    pub fn read_single(&self, engine: &dyn Engine, key: &[u8]) -> Result<Option<LockValue>, TxnError> {
        let may_exist = self.may_have_singles(key, key);
        let (txn_id, mut stored) = (&self.identity.txn_id, Vec::new());
        if may_exist && engine.get(Cf::Lock, &mvcc::lock_key(key, Strength::Intent, txn_id), &mut stored)? {
            return Ok(Some(mvcc::decode_lock_value(key, stored.into())?));
        }
        Ok(None)
    }

    /// Returns the first key of the block whose bounds contain `key`.
    pub fn block_containing(&self, key: &[u8]) -> Option<Bytes> {
        let blocks = self.blocks.read();
        let upto = (std::ops::Bound::Unbounded, std::ops::Bound::Included(key));
        let (first, last) = blocks.range::<[u8], _>(upto).next_back()?;
        (&last[..] >= key).then(|| first.clone())
    }

    /// Returns the fingerprints of the block whose bounds contain `key`, if it has them.
    pub(crate) fn fingerprints_around(&self, key: &[u8]) -> Option<Arc<BlockFingerprints>> {
        let upto = (std::ops::Bound::Unbounded, std::ops::Bound::Included(key));
        let fingerprints = self.fingerprints.read();
        let (_, found) = fingerprints.range::<[u8], _>(upto).next_back()?;
        (&found.last[..] >= key).then(|| Arc::clone(found))
    }

    /// Determines the true end of the block that contains `key`, if it was assumed to extend to the
    /// next block.
    ///
    /// Otherwise a lookup of a key between the two blocks would scan all intents before it, and any
    /// number of the transaction's own intents there would be resolved by a single command.
    pub(crate) fn narrow(&self, engine: &dyn Engine, key: &[u8]) -> Result<(), TxnError> {
        let Some(first) = self.block_containing(key) else { return Ok(()) };
        let next = {
            let blocks = self.blocks.read();
            blocks.get(&first).filter(|last| **last > first && blocks.contains_key(*last)).cloned()
        };
        let Some(next) = next else { return Ok(()) };
        // The block may have been divided by splits, or resolved already.
        let last = block::last_covered_key(engine, &self.identity.txn_id, &first, &next)?;
        self.blocks.write().insert(first.clone(), last.unwrap_or(first));
        Ok(())
    }

    /// Returns the first key of the first block that starts at or after `key`.
    fn next_block(&self, key: &[u8]) -> Option<Bytes> {
        let from = (std::ops::Bound::Included(key), std::ops::Bound::Unbounded);
        self.blocks.read().range::<[u8], _>(from).next().map(|(first, _)| first.clone())
    }

    /// Registers the latches of a command with intents that is about to be proposed. They are held
    /// until it is applied or certain to fail.
    pub fn track_write(&self, latched: &Arc<LatchSet>) {
        let in_flight = &mut self.written.lock().in_flight;
        in_flight.retain(|earlier| earlier.strong_count() > 0);
        in_flight.push(Arc::downgrade(latched));
    }

    /// Waits until no command with intents can still enter the log. The command that ends the
    /// transaction must not overtake an abandoned one.
    pub async fn wait_for_writes(&self) {
        let in_flight: Vec<_> = self.written.lock().in_flight.iter().filter_map(Weak::upgrade).collect();
        for latched in in_flight {
            latched.released().await;
        }
    }

    /// Records that the first batch was certainly not written, so the next one must carry the
    /// record.
    pub fn did_not_write(&self) {
        self.written.lock().has_record = false;
    }

    /// Notes that a transaction record is about to be written.
    pub fn will_record(&self) {
        self.written.lock().has_record = true;
    }

    /// Returns whether a transaction record and intents may exist.
    pub fn has_record(&self) -> bool {
        self.written.lock().has_record
    }

    /// Returns whether there may be lock-only intents.
    pub fn has_locks(&self) -> bool {
        self.written.lock().has_locks
    }

    /// Returns whether all of its intents are known to be deletions or locks.
    pub(crate) fn only_deletes(&self) -> bool {
        let written = self.written.lock();
        !written.has_values && written.inherited.is_none()
    }

    /// Returns the smallest and largest key that may have been written.
    pub fn written_bounds(&self) -> Option<(Bytes, Bytes)> {
        self.written.lock().bounds.clone()
    }

    /// Returns the pieces to resolve, each from one sample to the next. One or more pieces make up
    /// a command.
    pub fn spans(&self) -> Vec<(Bytes, Bytes)> {
        let mut written = self.written.lock();
        let Some((low, high)) = written.bounds.clone() else { return Vec::new() };
        written.samples.sort_unstable();
        written.samples.dedup();
        let mut spans = Vec::new();
        let mut start = low;
        for cut in &written.samples {
            // Do not cut inside a block: it is resolved together with the individual intents on its
            // keys.
            if *cut > start && self.block_containing(cut).is_none_or(|first| first == *cut) {
                spans.push((std::mem::replace(&mut start, cut.clone()), cut.clone()));
            }
        }
        spans.push((start, next_key(&high).into()));
        spans
    }

    /// Claims the right to commit or abort the transaction. Returns false if another task has it.
    pub fn claim_ending(&self) -> bool {
        !self.ending.swap(true, Ordering::SeqCst)
    }

    /// Returns whether a task is committing or aborting the transaction.
    pub fn is_ending(&self) -> bool {
        self.ending.load(Ordering::SeqCst)
    }

    /// Returns whether it may have intents in `[start, end)`.
    pub fn may_overlap(&self, start: &[u8], end: &[u8]) -> bool {
        let bounds = self.bounds.read();
        bounds
            .as_ref()
            .is_some_and(|(low, high)| (end.is_empty() || low.as_ref() < end) && high.as_ref() >= start)
    }

    /// Like [`IntentHolder::may_overlap`], but takes the progress of resolution into account.
    fn may_be_unresolved(&self, start: &[u8], end: &[u8]) -> bool {
        self.may_overlap(start, end) && self.unresolved.lock().overlaps(start, end)
    }

    /// Returns whether it may have an intent on `key`.
    pub fn may_hold(&self, key: &[u8]) -> bool {
        self.bounds.read().as_ref().is_some_and(|(low, high)| low.as_ref() <= key && key <= high.as_ref())
    }

    /// Runs `f` if the transaction has neither committed nor finished, and prevents both meanwhile.
    pub fn if_undecided<R>(&self, f: impl FnOnce() -> R) -> Option<R> {
        let status = self.status.lock();
        matches!(*status, HolderStatus::Pending(_) | HolderStatus::Committing(_)).then(f)
    }

    /// Marks the outcome as unknown until the node restarts.
    pub fn mark_outcome_unknown(&self) {
        self.lost.store(true, Ordering::SeqCst);
        self.changed.notify_waiters();
    }

    pub fn is_outcome_unknown(&self) -> bool {
        self.lost.load(Ordering::SeqCst)
    }

    /// Marks a span as resolved. Slot versions, the tombstone span cache and last-write times must
    /// already reflect it.
    pub(crate) fn mark_resolved(&self, start: &Bytes, end: &Bytes) {
        self.unresolved.lock().remove(start, end);
        self.changed.notify_waiters();
    }

    /// Returns whether a request is waiting for the resolution of some of its intents.
    pub fn is_awaited(&self) -> bool {
        self.unresolved.lock().has_waiters()
    }

    /// Waits until the condition holds or the outcome becomes unknown. Prioritizes the span for
    /// resolution.
    pub async fn wait_until(&self, condition: WaitCondition) {
        self.wait_until_or_raised(condition, Timestamp::ZERO).await;
    }

    /// Like [`IntentHolder::wait_until`], but also returns if the commit timestamp changes from
    /// `at`, unless `at` is zero.
    pub async fn wait_until_or_raised(&self, condition: WaitCondition, at: Timestamp) {
        if let WaitCondition::Resolved(span) = &condition {
            self.unresolved.lock().prioritize(&span.0, &span.1);
            self.resolution_wanted.notify_one();
        }
        self.wait_passively(condition, at).await;
    }

    /// Like [`IntentHolder::wait_until_or_raised`], without prioritizing the span.
    pub(crate) async fn wait_passively(&self, condition: WaitCondition, at: Timestamp) {
        loop {
            let changed = self.changed.notified();
            let is_reached = match *self.status.lock() {
                HolderStatus::Finished => true,
                HolderStatus::Pending(_) => !at.is_zero(),
                HolderStatus::Committing(commit_ts) => !at.is_zero() && commit_ts != at,
                HolderStatus::Committed(_) => match &condition {
                    WaitCondition::Decided => true,
                    WaitCondition::Resolved(span) => !self.unresolved.lock().overlaps(&span.0, &span.1),
                },
            };
            if is_reached || self.is_outcome_unknown() {
                return;
            }
            changed.await;
        }
    }
}

fn fingerprint(key: &[u8]) -> u32 {
    KeyHash::of(key).0 as u32
}

/// Returns the prefix that all keys of a block share. It is empty for a key that is too short.
fn block_prefix(key: &[u8]) -> &[u8] {
    key.get(..block::COMMON_PREFIX_LEN).unwrap_or_default()
}

/// Copies a key that will be kept. The original may share its buffer with the whole batch, which
/// would keep the entire transaction in memory.
fn detach(key: &Bytes) -> Bytes {
    Bytes::copy_from_slice(key)
}

/// Returns the first and last key of recovered `spans`. The last span ends at the successor of a
/// key ([`next_key`]). That end must not be used as a key itself: a span that ends at its successor
/// would miss the intents of the real last key ([`cairn_kv::version::physical_end`]).
fn key_bounds(spans: &[(Bytes, Bytes)]) -> Option<(Bytes, Bytes)> {
    let ((low, _), (_, end)) = (spans.first()?, spans.last()?);
    Some((low.clone(), end.slice(..end.len() - 1)))
}

fn is_own(holder: &Arc<IntentHolder>, own: Option<&Arc<IntentHolder>>) -> bool {
    own.is_some_and(|own| Arc::ptr_eq(own, holder))
}

/// All transactions with intents.
#[derive(Default)]
pub struct IntentHolders {
    /// Lets readers skip the list when it is empty. Incremented before a transaction's first
    /// intent.
    count: AtomicUsize,
    holders: RwLock<Vec<Arc<IntentHolder>>>,
}

impl IntentHolders {
    /// Registers a transaction that is about to write its first intents.
    pub fn register(&self, identity: TxnIdentity, requester: Requester) -> Arc<IntentHolder> {
        let holder = Arc::new(IntentHolder {
            identity,
            requester,
            status: Mutex::new(HolderStatus::Pending(Timestamp::ZERO)),
            bounds: RwLock::new(None),
            blocks: RwLock::default(),
            fingerprints: RwLock::default(),
            ignored: OnceLock::new(),
            written: Mutex::default(),
            has_bulk_deletions: AtomicBool::new(false),
            ending: AtomicBool::new(false),
            lost: AtomicBool::new(false),
            unresolved: Mutex::default(),
            resolution_wanted: Notify::new(),
            changed: Notify::new(),
        });
        self.holders.write().push(Arc::clone(&holder));
        if cairn_kv::probe::should_fail("order of intent holders") {
            // Nothing may rely on this order, although it is usually that of the commits.
            self.holders.write().rotate_right(1);
        }
        self.count.fetch_add(1, Ordering::SeqCst);
        holder
    }

    /// Registers a committed transaction whose intents an earlier leaseholder left in the given
    /// spans and blocks.
    pub fn recover_committed(
        &self,
        identity: TxnIdentity,
        requester: Requester,
        spans: &[(Bytes, Bytes)],
        blocks: Vec<(Bytes, Bytes)>,
        commit_ts: Timestamp,
        ignored: Vec<(SeqNum, SeqNum)>,
    ) -> Arc<IntentHolder> {
        let holder = self.register(identity, requester);
        if let Some((low, high)) = key_bounds(spans) {
            holder.widen(&low, &high);
            let mut written = holder.written.lock();
            written.inherited = Some((low, high));
            written.bounds = written.inherited.clone();
        }
        holder.blocks.write().extend(blocks);
        holder.will_record();
        holder.claim_ending();
        holder.commit(commit_ts, ignored);
        holder
    }

    /// Registers an in-doubt transaction: it was committing at or above `min_ts` under an earlier
    /// lease, and another shard knows its outcome. Its intents are in the given spans and blocks,
    /// and `samples` are some of their keys.
    pub fn recover_in_doubt(
        &self,
        identity: TxnIdentity,
        requester: Requester,
        (spans, samples): (&[(Bytes, Bytes)], Vec<Bytes>),
        blocks: Vec<(Bytes, Bytes)>,
        min_ts: Timestamp,
    ) -> Arc<IntentHolder> {
        let holder = self.recover_pending(identity, requester, (spans, samples), blocks);
        holder.claim_ending();
        holder.fix_commit_ts(|_| Some(min_ts));
        holder
    }

    /// Registers a resumed transaction whose intents an earlier leaseholder left in the given spans
    /// and blocks. `samples` are some of their keys.
    ///
    /// Earlier pushes need not be recovered: those readers read below the start of this lease, and
    /// the transaction commits above it.
    pub fn recover_pending(
        &self,
        identity: TxnIdentity,
        requester: Requester,
        (spans, samples): (&[(Bytes, Bytes)], Vec<Bytes>),
        blocks: Vec<(Bytes, Bytes)>,
    ) -> Arc<IntentHolder> {
        let holder = self.register(identity, requester);
        let mut written =
            WrittenKeys { samples, has_record: true, has_locks: true, ..WrittenKeys::default() };
        if let Some((low, high)) = key_bounds(spans) {
            holder.widen(&low, &high);
            written.inherited = Some((low.clone(), high.clone()));
            written.bounds = Some((low, high));
        }
        *holder.written.lock() = written;
        holder.blocks.write().extend(blocks);
        holder
    }

    /// Removes a transaction whose intents are gone.
    pub fn unregister(&self, holder: &Arc<IntentHolder>) {
        *holder.status.lock() = HolderStatus::Finished;
        holder.changed.notify_waiters();
        let mut holders = self.holders.write();
        let before = holders.len();
        holders.retain(|other| !Arc::ptr_eq(other, holder));
        if holders.len() < before {
            self.count.fetch_sub(1, Ordering::SeqCst);
        }
    }

    pub fn count(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    pub(crate) fn list(&self) -> Vec<Arc<IntentHolder>> {
        self.holders.read().clone()
    }

    /// Returns whether no transaction has intents.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.count.load(Ordering::SeqCst) == 0
    }

    /// Pushes all other transactions that may have intents in `[start, end)` above `ts`. Stops at
    /// one that must be waited for, and returns it ([`IntentHolder::push`]).
    pub fn push_all(
        &self,
        start: &[u8],
        end: &[u8],
        (ts, known): (Timestamp, Timestamp),
        own: Option<&Arc<IntentHolder>>,
    ) -> Option<(Arc<IntentHolder>, WaitCondition)> {
        let holders = self.holders.read();
        let mut others =
            holders.iter().filter(|holder| !is_own(holder, own) && holder.may_overlap(start, end));
        others.find_map(|holder| Some((Arc::clone(holder), holder.push(start, end, (ts, known))?)))
    }

    /// Returns the transactions that committed at or below `ts` and may have intents in
    /// `[start, end)`, in commit order.
    pub fn committed(&self, start: &[u8], end: &[u8], ts: Timestamp) -> Vec<Arc<IntentHolder>> {
        self.commits(start, end, ts).into_iter().map(|(_, holder)| holder).collect()
    }

    /// Like `committed`, with the commit timestamp of each.
    pub fn commits(&self, start: &[u8], end: &[u8], ts: Timestamp) -> Vec<(Timestamp, Arc<IntentHolder>)> {
        if self.is_empty() {
            return Vec::new();
        }
        let holders = self.holders.read();
        let overlapping = holders.iter().filter(|holder| holder.may_be_unresolved(start, end));
        let committed = overlapping.filter_map(|holder| Some((holder.committed()?, Arc::clone(holder))));
        let mut committed: Vec<_> = committed.filter(|(commit_ts, _)| *commit_ts <= ts).collect();
        committed.sort_by_key(|(commit_ts, _)| *commit_ts);
        committed
    }

    /// Finds a transaction that has committed, or may yet commit, below `ts` and may have intents
    /// in `[start, end)`. Those must be resolved before the intents committed at `ts`. Also returns
    /// the condition to wait for and its fixed commit timestamp.
    ///
    /// Two leaseholders can choose the same timestamp, but such transactions share no key.
    pub fn find_earlier(
        &self,
        start: &[u8],
        end: &[u8],
        ts: Timestamp,
    ) -> Option<(Arc<IntentHolder>, WaitCondition, Timestamp)> {
        let holders = self.holders.read();
        holders.iter().filter(|other| other.may_overlap(start, end)).find_map(|other| {
            match *other.status.lock() {
                // If its timestamp is raised, it may become the later one.
                HolderStatus::Committing(at) if at < ts => {
                    Some((Arc::clone(other), WaitCondition::Decided, at))
                }
                HolderStatus::Committed(at) if at < ts && other.unresolved.lock().overlaps(start, end) => {
                    Some((Arc::clone(other), WaitCondition::resolved(start, end), Timestamp::ZERO))
                }
                _ => None,
            }
        })
    }

    /// Returns the other transactions that may have intents in `[start, end)` and have not
    /// committed at or below `known`.
    pub fn concurrent(
        &self,
        start: &[u8],
        end: &[u8],
        known: Timestamp,
        own: &Arc<IntentHolder>,
    ) -> Vec<Arc<IntentHolder>> {
        let holders = self.holders.read();
        let others = holders
            .iter()
            .filter(|holder| !is_own(holder, Some(own)) && holder.may_be_unresolved(start, end));
        others.filter(|holder| holder.committed().is_none_or(|ts| ts > known)).map(Arc::clone).collect()
    }

    /// Returns the other transactions that may have an intent on `key`.
    pub fn candidates_for(&self, key: &[u8], own: Option<&Arc<IntentHolder>>) -> Vec<Arc<IntentHolder>> {
        let (holders, end) = (self.holders.read(), next_key(key));
        let others = holders.iter().filter(|holder| !is_own(holder, own));
        others.filter(|holder| holder.may_be_unresolved(key, &end)).map(Arc::clone).collect()
    }

    /// Returns the first key at or after `key` at which a block of a committed transaction starts.
    pub fn next_block(&self, key: &[u8]) -> Option<Bytes> {
        if self.is_empty() {
            return None;
        }
        let holders = self.holders.read();
        holders.iter().filter(|holder| holder.committed().is_some()).filter_map(|h| h.next_block(key)).min()
    }

    /// Returns whether another transaction may have an intent on `key`.
    pub fn may_hold(&self, key: &[u8], own: Option<&Arc<IntentHolder>>) -> bool {
        !self.is_empty()
            && self.holders.read().iter().any(|holder| !is_own(holder, own) && holder.may_hold(key))
    }

    /// Returns the transaction `txn_id`, if it has intents.
    pub fn find(&self, txn_id: &TxnId) -> Option<Arc<IntentHolder>> {
        self.holders.read().iter().find(|holder| holder.identity.txn_id == *txn_id).map(Arc::clone)
    }
}

#[cfg(test)]
mod tests {
    use smallvec::smallvec;

    use super::*;
    use crate::state::buffer::BufferedValue;

    #[test]
    fn kept_keys_do_not_retain_write_buffers() {
        let key = |number: u32| format!("table{number:08}").into_bytes();
        let (len, number) = (key(0).len(), 64 * SAMPLE_KEYS as u32);
        for in_blocks in [true, false] {
            let all = Bytes::from((0..number).flat_map(key).collect::<Vec<u8>>());
            let keys = (0..number as usize).map(|at| all.slice(at * len..(at + 1) * len));
            let identity = TxnIdentity { txn_id: [1; 16], anchor: key(0).into(), start_ts: Timestamp(1) };
            let holder =
                IntentHolders::default().register(identity, Requester { owner: 1, session: 0, node: 1 });
            if in_blocks {
                let rows: Vec<_> = keys.map(|key| (key, None)).collect();
                holder.will_write_blocks(&block::pack(&rows, 1));
            } else {
                let write = |key: Bytes| KeyWrite {
                    hash: KeyHash::of(&key),
                    key,
                    values: smallvec![(1, BufferedValue::Deleted)],
                    locked: true,
                    observed: None,
                    is_new: false,
                };
                holder.will_write(&keys.map(write).collect::<Vec<_>>());
            }
            assert!(holder.spans().len() > 1);
            assert!(all.is_unique(), "in blocks: {in_blocks}");
        }
    }

    #[test]
    fn intents_overlapping_blocks_resolve_in_pieces() {
        let key = |table: &str, number: u32| Bytes::from(format!("{table}{number:08}"));
        let identity = TxnIdentity { txn_id: [1; 16], anchor: key("first", 0), start_ts: Timestamp(1) };
        let holder = IntentHolders::default().register(identity, Requester { owner: 1, session: 0, node: 1 });
        // With one sample before them, every second sample comes from a block.
        holder.will_write_blocks(&block::pack(&[(key("first", 0), None)], 1));
        let keys: Vec<Bytes> = (0..64 * SAMPLE_KEYS as u32).map(|number| key("table", number)).collect();
        let rows: Vec<_> = keys.iter().map(|key| (key.clone(), None)).collect();
        holder.will_write_blocks(&block::pack(&rows, 1));
        let write = |key: &Bytes| KeyWrite {
            key: key.clone(),
            hash: KeyHash::of(key),
            values: smallvec![(2, BufferedValue::Deleted)],
            locked: true,
            observed: None,
            is_new: false,
        };
        holder.will_write(&keys.iter().map(write).collect::<Vec<_>>());
        let spans = holder.spans();
        assert!(spans.len() > 5, "{} spans", spans.len());
        assert!(spans.windows(2).all(|pair| pair[0].1 == pair[1].0));
    }
}
