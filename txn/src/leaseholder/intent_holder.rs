//! Transactions that have intents, as readers and writers meet them.
//!
//! A transaction too large for one command writes intents ahead of its commit. Readers need not look
//! for them one by one: whoever reads at `read_ts` *pushes* every such transaction whose keys may lie
//! in its way, so that it will commit above `read_ts`. That is a word in memory and makes nobody wait.
//! Only one that has already settled its commit timestamp at or below `read_ts` must be waited for,
//! until its commit is decided.
//!
//! Intents laid after the push are no concern either: laying them takes latches and asks the
//! timestamp cache, as any write, or for many keys at once a timestamp above all that was ever read.
//!
//! # Committed and not resolved
//!
//! From the decision on the intents are as good as versions, and reads at or above the commit timestamp take them for such
//! ([`super::read`]): they need not wait until all are moved to where versions stand, which for a million rows takes seconds. What
//! makes that right:
//!
//! - an intent's key has no newer version: whoever would write it has it resolved first ([`super::unresolved`]). Only blocks of intents go on top of
//!   what is committed ([`super::write_blocks`]), and each key of them is resolved after it. So of what a read finds, intents of the transaction that
//!   has committed last come first, and versions last;
//! - intents turn into versions in one step for each key. A read looks for them before it looks at versions, and so misses none;
//! - who has to find *everything* where versions stand (thresholds of garbage collection, closed timestamps, a refresh across the
//!   commit) says up to where it knows of commits already, and waits until the others are resolved where it looks.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::engine::Engine;
use cairn_kv::mvcc::block::{self, Packed};
use cairn_kv::mvcc::{SeqNum, TxnId};
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

use super::admit::behind;
use super::commit::{KeyWrite, TxnIdentity};
use super::latch::LatchSet;
use super::lock_table::Requester;
use super::read::SeenIntents;
use super::unresolved::Unresolved;
use super::write_intents::intent_bytes;
use crate::TxnError;

/// One in so many keys, or the next after so many bytes, is remembered to cut the resolution by.
pub(super) const SAMPLE_KEYS: usize = 512;
pub(super) const SAMPLE_BYTES: usize = 64 << 10;

/// How far a transaction with intents has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    /// It will commit at or above the timestamp, or abort.
    Pending(Timestamp),
    /// It commits at the timestamp, if it does.
    Committing(Timestamp),
    /// It has committed at the timestamp; not all of its intents are resolved.
    Committed(Timestamp),
    /// Nothing of it is left.
    Finished,
}

/// What a read has to wait for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Until {
    /// Whether the transaction commits.
    Decided,
    /// That its intents in a span are resolved; an empty end is no bound.
    Resolved(Box<(Bytes, Bytes)>),
}

impl Until {
    /// That the intents in `[start, end)` are resolved.
    pub fn resolved(start: &[u8], end: &[u8]) -> Until {
        Until::Resolved(Box::new((Bytes::copy_from_slice(start), Bytes::copy_from_slice(end))))
    }
}

/// A transaction with intents.
pub struct IntentHolder {
    /// Its identity in the intents.
    pub identity: TxnIdentity,
    /// Its identity in the lock table.
    pub who: Requester,
    status: Mutex<Status>,
    /// Smallest and largest key with an intent.
    bounds: RwLock<Option<(Bytes, Bytes)>>,
    /// Blocks of intents: first and last key. A split of ranges may have made several of one, and one of an earlier leaseholder may be
    /// taken to reach up to the next ([`IntentHolder::narrow`]).
    blocks: RwLock<BTreeMap<Bytes, Bytes>>,
    /// Sequence numbers that were rolled back, both ends included; set when it commits.
    ignored: OnceLock<Vec<(SeqNum, SeqNum)>>,
    /// Where it has written or may yet write.
    written: Mutex<Written>,
    /// Somebody ends it.
    ending: AtomicBool,
    /// Its commit is under way and will not be known before the node restarts.
    lost: AtomicBool,
    /// What is left of its intents. Locked after `status`.
    pub(super) unresolved: Mutex<Unresolved>,
    /// Somebody has begun to wait for some of them.
    pub(super) is_wanted: Notify,
    changed: Notify,
}

/// What will have to be resolved.
#[derive(Default)]
struct Written {
    /// Smallest and largest key.
    bounds: Option<(Bytes, Bytes)>,
    /// Some of the keys.
    samples: Vec<Bytes>,
    /// Smallest and largest key written by itself, by what the keys of a block would have in common.
    single: BTreeMap<Bytes, (Bytes, Bytes)>,
    /// Smallest and largest key that an earlier leaseholder has left: any between them may have been written by itself.
    inherited: Option<(Bytes, Bytes)>,
    /// There may be a record.
    has_record: bool,
    /// Some intents may only lock.
    has_locks: bool,
    /// The latches of commands that may be on their way to the log.
    under_way: Vec<Weak<LatchSet>>,
}

impl IntentHolder {
    /// Makes sure that it commits above `ts`, if it can still do so; else a reader of `[start, end)` at `ts` has to wait. Of what was
    /// committed up to `known` it takes the intents for versions.
    fn push(&self, start: &[u8], end: &[u8], (ts, known): (Timestamp, Timestamp)) -> Option<Until> {
        let mut status = self.status.lock();
        match &mut *status {
            Status::Pending(least) => {
                *least = (*least).max(ts.next());
                None
            }
            Status::Committing(commit_ts) => (*commit_ts <= ts).then_some(Until::Decided),
            Status::Committed(commit_ts) => {
                let waits =
                    *commit_ts <= ts && *commit_ts > known && self.unresolved.lock().overlaps(start, end);
                waits.then(|| Until::resolved(start, end))
            }
            Status::Finished => None,
        }
    }

    /// It has written at `ts`, and commits above.
    pub fn rise_above(&self, ts: Timestamp) {
        let is_settled = self.push(b"", b"", (ts, Timestamp::ZERO)).is_some();
        assert!(!is_settled, "a transaction that writes has not settled its commit");
    }

    /// It has committed: from now on its intents are read as versions.
    pub fn commit(&self, commit_ts: Timestamp, ignored: Vec<(SeqNum, SeqNum)>) {
        self.ignored.set(ignored).expect("a transaction commits once");
        *self.status.lock() = Status::Committed(commit_ts);
        self.changed.notify_waiters();
    }

    /// The timestamp at which it has committed, while there are intents.
    fn committed(&self) -> Option<Timestamp> {
        match *self.status.lock() {
            Status::Committed(commit_ts) => Some(commit_ts),
            _ => None,
        }
    }

    /// Whether it is about to commit at or below `ts`.
    pub fn is_committing_by(&self, ts: Timestamp) -> bool {
        matches!(*self.status.lock(), Status::Committing(commit_ts) if commit_ts <= ts)
    }

    /// Whether it has committed, and is not resolved yet.
    pub fn is_committed(&self) -> bool {
        self.committed().is_some()
    }

    /// What others see of its intents once it has committed.
    pub fn as_versions(self: &Arc<IntentHolder>) -> SeenIntents<'_> {
        let ignored = self.ignored.get().map(Vec::as_slice).unwrap_or_default();
        SeenIntents { holder: self, ignored, seq: SeqNum::MAX }
    }

    /// Settles the commit timestamp: what `choose` says, given the least that is allowed.
    pub fn settle(&self, choose: impl FnOnce(Timestamp) -> Option<Timestamp>) -> Option<Timestamp> {
        let mut status = self.status.lock();
        let Status::Pending(least) = *status else { panic!("a transaction settles once") };
        let commit_ts = choose(least)?;
        assert!(commit_ts >= least, "the clock is ahead of every push");
        *status = Status::Committing(commit_ts);
        Some(commit_ts)
    }

    /// It commits at `ts`, if it does, which is not below where it was to before: readers in between need not wait any more.
    pub fn raise(&self, ts: Timestamp) {
        if let Status::Committing(commit_ts) = &mut *self.status.lock() {
            *commit_ts = (*commit_ts).max(ts);
        }
        self.changed.notify_waiters();
    }

    /// The timestamp at which it is about to commit; zero: it is not.
    pub fn commits_at(&self) -> Timestamp {
        match *self.status.lock() {
            Status::Committing(commit_ts) => commit_ts,
            _ => Timestamp::ZERO,
        }
    }

    /// Its intents may lie anywhere between its bounds, widened to these keys.
    pub fn widen(&self, first: &Bytes, last: &Bytes) {
        let mut bounds = self.bounds.write();
        *bounds = Some(match bounds.take() {
            None => (apart(first), apart(last)),
            Some((low, high)) => (low.min(apart(first)), high.max(apart(last))),
        });
    }

    /// Some keys are about to be written. From here on resolution looks there, too: what is dropped while
    /// it waits may still be written ([`IntentHolder::has_laid`]). True: they are the first, and a record must go with them.
    pub fn will_write(&self, writes: &[KeyWrite]) -> bool {
        let [first, ..] = writes else { return false };
        let last = writes.last().expect("not empty");
        let mut written = self.written.lock();
        written.bounds = Some(match written.bounds.take() {
            None => (apart(&first.key), apart(&last.key)),
            Some((low, high)) => (low.min(apart(&first.key)), high.max(apart(&last.key))),
        });
        written.has_locks |= writes.iter().any(|write| write.values.is_empty());
        for part in writes.chunk_by(|a, b| a.key.get(..block::COMMON) == b.key.get(..block::COMMON)) {
            let (low, high) = (&part[0].key, &part[part.len() - 1].key);
            let bounds = written.single.entry(common(low)).or_insert_with(|| (apart(low), apart(high)));
            if *low < bounds.0 {
                bounds.0 = apart(low);
            }
            if *high > bounds.1 {
                bounds.1 = apart(high);
            }
        }
        let (mut keys, mut bytes) = (0, 0);
        for write in writes {
            keys += 1;
            bytes += intent_bytes(&write.key, &write.values);
            if keys >= SAMPLE_KEYS || bytes >= SAMPLE_BYTES {
                (keys, bytes) = (0, 0);
                written.samples.push(apart(&write.key));
            }
        }
        !std::mem::replace(&mut written.has_record, true)
    }

    /// The same of blocks, which must not meet what it has written before ([`IntentHolder::has_written`]).
    pub fn will_write_blocks(&self, blocks: &[Packed]) -> bool {
        let [first, ..] = blocks else { return false };
        let last = &blocks[blocks.len() - 1].block.last;
        let mut written = self.written.lock();
        written.bounds = Some(match written.bounds.take() {
            None => (apart(&first.first), apart(last)),
            Some((low, high)) => (low.min(apart(&first.first)), high.max(apart(last))),
        });
        let (mut keys, mut bytes) = (0, 0);
        for packed in blocks {
            keys += packed.keys;
            bytes += packed.block.entries.len();
            if keys >= SAMPLE_KEYS || bytes >= SAMPLE_BYTES {
                (keys, bytes) = (0, 0);
                written.samples.push(apart(&packed.first));
            }
        }
        let bounds = blocks.iter().map(|packed| (apart(&packed.first), apart(&packed.block.last)));
        self.blocks.write().extend(bounds);
        !std::mem::replace(&mut written.has_record, true)
    }

    /// Whether it may have written anything between two keys of one table or index, the ends included.
    pub fn has_written(&self, first: &Bytes, last: &Bytes) -> bool {
        let written = self.written.lock();
        let mut singles = written.single.get(&common(first)).into_iter().chain(&written.inherited);
        singles.any(|(low, high)| low <= last && high >= first)
            || self.block_over(first).is_some()
            || self.blocks.read().range::<Bytes, _>(first..=last).next().is_some()
    }

    /// Where a block begins that has keys around `key`.
    pub fn block_over(&self, key: &[u8]) -> Option<Bytes> {
        let blocks = self.blocks.read();
        let upto = (std::ops::Bound::Unbounded, std::ops::Bound::Included(key));
        let (first, last) = blocks.range::<[u8], _>(upto).next_back()?;
        (&last[..] >= key).then(|| first.clone())
    }

    /// Finds out where the block over `key` ends, if it was taken to reach up to the next one. Else whoever looks for a key between the
    /// two would pass all intents before it, and its own there would be resolved by one command, however many they are.
    pub(super) fn narrow(&self, engine: &dyn Engine, key: &[u8]) -> Result<(), TxnError> {
        let Some(first) = self.block_over(key) else { return Ok(()) };
        let next = {
            let blocks = self.blocks.read();
            blocks.get(&first).filter(|last| **last > first && blocks.contains_key(*last)).cloned()
        };
        let Some(next) = next else { return Ok(()) };
        // Splits may have made several of it, and it may be resolved.
        let last = block::reach(engine, &self.identity.txn_id, &first, &next)?;
        self.blocks.write().insert(first.clone(), last.unwrap_or(first));
        Ok(())
    }

    /// The first block that begins at or behind `key`.
    fn next_block(&self, key: &[u8]) -> Option<Bytes> {
        let from = (std::ops::Bound::Included(key), std::ops::Bound::Unbounded);
        self.blocks.read().range::<[u8], _>(from).next().map(|(first, _)| first.clone())
    }

    /// A command with intents is about to be proposed, which has these latches until it is applied or never will be.
    pub fn lays_under(&self, latched: &Arc<LatchSet>) {
        let under_way = &mut self.written.lock().under_way;
        under_way.retain(|earlier| earlier.strong_count() > 0);
        under_way.push(Arc::downgrade(latched));
    }

    /// Completes when no more of these come into the log. One that nobody waits for may have to wait for its range, or be refused after a
    /// split: then what ends the transaction could overtake it.
    pub async fn has_laid(&self) {
        let under_way: Vec<_> = self.written.lock().under_way.iter().filter_map(Weak::upgrade).collect();
        for latched in under_way {
            latched.released().await;
        }
    }

    /// What would have been the first keys was certainly not written: the record goes with the next.
    pub fn did_not_write(&self) {
        self.written.lock().has_record = false;
    }

    /// A record is about to be written.
    pub fn will_record(&self) {
        self.written.lock().has_record = true;
    }

    /// Whether there may be a record, and intents.
    pub fn has_record(&self) -> bool {
        self.written.lock().has_record
    }

    /// Whether there may be intents that only lock.
    pub fn has_locks(&self) -> bool {
        self.written.lock().has_locks
    }

    /// Smallest and largest key that may have been written.
    pub fn written_bounds(&self) -> Option<(Bytes, Bytes)> {
        self.written.lock().bounds.clone()
    }

    /// The pieces to resolve, each from one sample to the next: one or some of them make a command.
    pub fn spans(&self) -> Vec<(Bytes, Bytes)> {
        let mut written = self.written.lock();
        let Some((low, high)) = written.bounds.clone() else { return Vec::new() };
        written.samples.sort_unstable();
        written.samples.dedup();
        let mut spans = Vec::new();
        let mut start = low;
        for cut in &written.samples {
            // A block is resolved with the intents that its keys have beside.
            if *cut > start && self.block_over(cut).is_none_or(|first| first == *cut) {
                spans.push((std::mem::replace(&mut start, cut.clone()), cut.clone()));
            }
        }
        spans.push((start, behind(&high).into()));
        spans
    }

    /// The caller ends it, by a commit or an abort; false: somebody else does.
    pub fn take_charge(&self) -> bool {
        !self.ending.swap(true, Ordering::SeqCst)
    }

    /// Whether somebody ends it.
    pub fn is_ending(&self) -> bool {
        self.ending.load(Ordering::SeqCst)
    }

    /// Whether it may have intents in `[start, end)`.
    pub fn may_overlap(&self, start: &[u8], end: &[u8]) -> bool {
        let bounds = self.bounds.read();
        bounds
            .as_ref()
            .is_some_and(|(low, high)| (end.is_empty() || low.as_ref() < end) && high.as_ref() >= start)
    }

    /// Whether it may have an intent on `key`.
    pub fn may_hold(&self, key: &[u8]) -> bool {
        self.bounds.read().as_ref().is_some_and(|(low, high)| low.as_ref() <= key && key <= high.as_ref())
    }

    /// Runs `act` if it has neither committed nor finished, and cannot do so meanwhile.
    pub fn while_it_locks<R>(&self, act: impl FnOnce() -> R) -> Option<R> {
        let status = self.status.lock();
        matches!(*status, Status::Pending(_) | Status::Committing(_)).then(act)
    }

    /// The outcome of its commit is unknown: nobody can be told before the node restarts.
    pub fn lose(&self) {
        self.lost.store(true, Ordering::SeqCst);
        self.changed.notify_waiters();
    }

    /// Whether it was lost.
    pub fn is_lost(&self) -> bool {
        self.lost.load(Ordering::SeqCst)
    }

    /// What it had in a span is resolved, and that is told to stamps, gaps and last writes.
    pub(super) fn has_resolved(&self, start: &Bytes, end: &Bytes) {
        self.unresolved.lock().remove(start, end);
        self.changed.notify_waiters();
    }

    /// Whether somebody waits until some of its intents are resolved.
    pub fn is_awaited(&self) -> bool {
        self.unresolved.lock().is_wanted()
    }

    /// Completes when it has come so far, or is lost.
    pub async fn has_come(&self, until: Until) {
        self.has_come_or_left(until, Timestamp::ZERO).await;
    }

    /// The same, or when it is about to commit at another timestamp than `at`, unless that is zero.
    pub async fn has_come_or_left(&self, until: Until, at: Timestamp) {
        if let Until::Resolved(span) = &until {
            self.unresolved.lock().want(&span.0, &span.1);
            self.is_wanted.notify_one();
        }
        self.comes(until, at).await;
    }

    /// The same without hurrying it.
    pub(super) async fn comes(&self, until: Until, at: Timestamp) {
        loop {
            let changed = self.changed.notified();
            let is_there = match *self.status.lock() {
                Status::Finished => true,
                Status::Pending(_) => false,
                Status::Committing(commit_ts) => !at.is_zero() && commit_ts != at,
                Status::Committed(_) => match &until {
                    Until::Decided => true,
                    Until::Resolved(span) => !self.unresolved.lock().overlaps(&span.0, &span.1),
                },
            };
            if is_there || self.is_lost() {
                return;
            }
            changed.await;
        }
    }
}

/// What the keys of a block have in common.
fn common(key: &Bytes) -> Bytes {
    Bytes::copy_from_slice(&key[..key.len().min(block::COMMON)])
}

/// A key to keep. As it comes it may share the memory of all that was written with it: a transaction would stay in memory as
/// a whole.
fn apart(key: &Bytes) -> Bytes {
    Bytes::copy_from_slice(key)
}

/// First and last key of what an earlier leaseholder has left in `spans`, the last of which ends right [`behind`] a key. That end must not
/// be taken for a key: a span up to behind it lacks the intents of the last one ([`cairn_kv::version::physical_end`]).
fn ends(spans: &[(Bytes, Bytes)]) -> Option<(Bytes, Bytes)> {
    let ((low, _), (_, end)) = (spans.first()?, spans.last()?);
    Some((low.clone(), end.slice(..end.len() - 1)))
}

fn is_own(holder: &Arc<IntentHolder>, own: Option<&Arc<IntentHolder>>) -> bool {
    own.is_some_and(|own| Arc::ptr_eq(own, holder))
}

/// All transactions with intents.
#[derive(Default)]
pub struct IntentHolders {
    /// How many; zero saves readers the look. Raised before a holder's first intent.
    count: AtomicUsize,
    holders: RwLock<Vec<Arc<IntentHolder>>>,
}

impl IntentHolders {
    /// A transaction is about to lay its first intents.
    pub fn enter(&self, identity: TxnIdentity, who: Requester) -> Arc<IntentHolder> {
        let holder = Arc::new(IntentHolder {
            identity,
            who,
            status: Mutex::new(Status::Pending(Timestamp::ZERO)),
            bounds: RwLock::new(None),
            blocks: RwLock::default(),
            ignored: OnceLock::new(),
            written: Mutex::default(),
            ending: AtomicBool::new(false),
            lost: AtomicBool::new(false),
            unresolved: Mutex::default(),
            is_wanted: Notify::new(),
            changed: Notify::new(),
        });
        self.holders.write().push(Arc::clone(&holder));
        self.count.fetch_add(1, Ordering::SeqCst);
        holder
    }

    /// A transaction has committed whose intents an earlier leaseholder has left, in these spans, with these blocks.
    pub fn take_up(
        &self,
        identity: TxnIdentity,
        who: Requester,
        spans: &[(Bytes, Bytes)],
        blocks: Vec<(Bytes, Bytes)>,
        commit_ts: Timestamp,
        ignored: Vec<(SeqNum, SeqNum)>,
    ) -> Arc<IntentHolder> {
        let holder = self.enter(identity, who);
        if let Some((low, high)) = ends(spans) {
            holder.widen(&low, &high);
            holder.written.lock().bounds = Some((low, high));
        }
        holder.blocks.write().extend(blocks);
        holder.will_record();
        holder.take_charge();
        holder.commit(commit_ts, ignored);
        holder
    }

    /// A transaction was about to commit, at or above `least`, whose intents an earlier leaseholder has left in these spans, with these
    /// blocks; `samples`: some of their keys. Somebody else knows what has become of it.
    pub fn doubt(
        &self,
        identity: TxnIdentity,
        who: Requester,
        (spans, samples): (&[(Bytes, Bytes)], Vec<Bytes>),
        blocks: Vec<(Bytes, Bytes)>,
        least: Timestamp,
    ) -> Arc<IntentHolder> {
        let holder = self.go_on(identity, who, (spans, samples), blocks);
        holder.take_charge();
        holder.settle(|_| Some(least));
        holder
    }

    /// A transaction of another node's gateway goes on whose intents an earlier leaseholder has left in these spans, with these blocks;
    /// `samples`: some of their keys. Whoever has passed them has read below the present lease, and it commits above that.
    pub fn go_on(
        &self,
        identity: TxnIdentity,
        who: Requester,
        (spans, samples): (&[(Bytes, Bytes)], Vec<Bytes>),
        blocks: Vec<(Bytes, Bytes)>,
    ) -> Arc<IntentHolder> {
        let holder = self.enter(identity, who);
        let mut written = Written { samples, has_record: true, has_locks: true, ..Written::default() };
        if let Some((low, high)) = ends(spans) {
            holder.widen(&low, &high);
            written.inherited = Some((low.clone(), high.clone()));
            written.bounds = Some((low, high));
        }
        *holder.written.lock() = written;
        holder.blocks.write().extend(blocks);
        holder
    }

    /// Its intents are gone.
    pub fn leave(&self, holder: &Arc<IntentHolder>) {
        *holder.status.lock() = Status::Finished;
        holder.changed.notify_waiters();
        let mut holders = self.holders.write();
        let before = holders.len();
        holders.retain(|other| !Arc::ptr_eq(other, holder));
        if holders.len() < before {
            self.count.fetch_sub(1, Ordering::SeqCst);
        }
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    /// Whether there are no intents at all.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.count.load(Ordering::SeqCst) == 0
    }

    /// Pushes all that may have intents in `[start, end)` above `ts`; returns one that must be waited
    /// for, as [`IntentHolder::push`] says. `own` is passed over.
    pub fn push_all(
        &self,
        start: &[u8],
        end: &[u8],
        (ts, known): (Timestamp, Timestamp),
        own: Option<&Arc<IntentHolder>>,
    ) -> Option<(Arc<IntentHolder>, Until)> {
        let holders = self.holders.read();
        let mut others =
            holders.iter().filter(|holder| !is_own(holder, own) && holder.may_overlap(start, end));
        others.find_map(|holder| Some((Arc::clone(holder), holder.push(start, end, (ts, known))?)))
    }

    /// Transactions that have committed at or below `ts` and may have intents in `[start, end)`, in the order of their commits.
    pub fn committed(&self, start: &[u8], end: &[u8], ts: Timestamp) -> Vec<Arc<IntentHolder>> {
        if self.is_empty() {
            return Vec::new();
        }
        let holders = self.holders.read();
        let overlapping = holders.iter().filter(|holder| holder.may_overlap(start, end));
        let committed = overlapping.filter_map(|holder| Some((holder.committed()?, Arc::clone(holder))));
        let mut committed: Vec<_> = committed.filter(|(commit_ts, _)| *commit_ts <= ts).collect();
        committed.sort_by_key(|(commit_ts, _)| *commit_ts);
        committed.into_iter().map(|(_, holder)| holder).collect()
    }

    /// One that has committed before `ts`, or of which that is not known here yet, and may have intents in `[start, end)`: these are resolved
    /// before those of `ts`. With it how far it has to come, and where it is about to commit. Those of the same timestamp, which two leaseholders can have chosen,
    /// share no key.
    pub fn earlier(
        &self,
        start: &[u8],
        end: &[u8],
        ts: Timestamp,
    ) -> Option<(Arc<IntentHolder>, Until, Timestamp)> {
        let holders = self.holders.read();
        holders.iter().filter(|other| other.may_overlap(start, end)).find_map(|other| {
            match *other.status.lock() {
                // Once it is raised it may be the later one.
                Status::Committing(at) if at < ts => Some((Arc::clone(other), Until::Decided, at)),
                Status::Committed(at) if at < ts && other.unresolved.lock().overlaps(start, end) => {
                    Some((Arc::clone(other), Until::resolved(start, end), Timestamp::ZERO))
                }
                _ => None,
            }
        })
    }

    /// Whether all others that may have intents in `[start, end)` have committed at or below `known`.
    pub fn are_known(
        &self,
        start: &[u8],
        end: &[u8],
        known: Timestamp,
        own: Option<&Arc<IntentHolder>>,
    ) -> bool {
        let holders = self.holders.read();
        let mut others =
            holders.iter().filter(|holder| !is_own(holder, own) && holder.may_overlap(start, end));
        others.all(|holder| match *holder.status.lock() {
            Status::Committed(commit_ts) => commit_ts <= known,
            Status::Finished => true,
            Status::Pending(_) | Status::Committing(_) => false,
        })
    }

    /// Other transactions that have blocks of intents around `key`.
    pub fn with_block_over(&self, key: &[u8], own: Option<&Arc<IntentHolder>>) -> Vec<Arc<IntentHolder>> {
        let holders = self.holders.read();
        let around = holders.iter().filter(|holder| !is_own(holder, own) && holder.block_over(key).is_some());
        around.map(Arc::clone).collect()
    }

    /// The first key at or behind `key` at which a block of a committed transaction begins.
    pub fn next_block(&self, key: &[u8]) -> Option<Bytes> {
        if self.is_empty() {
            return None;
        }
        let holders = self.holders.read();
        holders.iter().filter(|holder| holder.committed().is_some()).filter_map(|h| h.next_block(key)).min()
    }

    /// Whether another transaction may have intents in `[start, end)`.
    pub fn may_overlap(&self, start: &[u8], end: &[u8], own: Option<&Arc<IntentHolder>>) -> bool {
        self.holders.read().iter().any(|holder| !is_own(holder, own) && holder.may_overlap(start, end))
    }

    /// Whether another transaction may have an intent on `key`.
    pub fn may_hold(&self, key: &[u8], own: Option<&Arc<IntentHolder>>) -> bool {
        !self.is_empty()
            && self.holders.read().iter().any(|holder| !is_own(holder, own) && holder.may_hold(key))
    }

    /// The transaction `txn_id`, if it has intents.
    pub fn find(&self, txn_id: &TxnId) -> Option<Arc<IntentHolder>> {
        self.holders.read().iter().find(|holder| holder.identity.txn_id == *txn_id).map(Arc::clone)
    }
}

#[cfg(test)]
mod tests {
    use smallvec::smallvec;

    use super::*;
    use crate::gateway::buffer::Written;
    use crate::leaseholder::slot::KeyHash;

    #[test]
    fn what_is_kept_of_written_keys_does_not_keep_what_was_written_with_them() {
        let key = |number: u32| format!("table{number:08}").into_bytes();
        let (len, number) = (key(0).len(), 64 * SAMPLE_KEYS as u32);
        for in_blocks in [true, false] {
            let all = Bytes::from((0..number).flat_map(key).collect::<Vec<u8>>());
            let keys = (0..number as usize).map(|at| all.slice(at * len..(at + 1) * len));
            let identity = TxnIdentity { txn_id: [1; 16], anchor: key(0).into(), start_ts: Timestamp(1) };
            let holder =
                IntentHolders::default().enter(identity, Requester { owner: 1, session: 0, node: 1 });
            if in_blocks {
                let rows: Vec<_> = keys.map(|key| (key, None)).collect();
                holder.will_write_blocks(&block::pack(&rows, 1));
            } else {
                let write = |key: Bytes| KeyWrite {
                    hash: KeyHash::of(&key),
                    key,
                    values: smallvec![(1, Written::Deleted)],
                    locked: true,
                    seen: None,
                };
                holder.will_write(&keys.map(write).collect::<Vec<_>>());
            }
            assert!(holder.spans().len() > 1);
            assert!(all.is_unique(), "in blocks: {in_blocks}");
        }
    }

    #[test]
    fn intents_beside_blocks_are_resolved_in_parts_too() {
        let key = |table: &str, number: u32| Bytes::from(format!("{table}{number:08}"));
        let identity = TxnIdentity { txn_id: [1; 16], anchor: key("first", 0), start_ts: Timestamp(1) };
        let holder = IntentHolders::default().enter(identity, Requester { owner: 1, session: 0, node: 1 });
        // With one sample before them, every other one is that of a block.
        holder.will_write_blocks(&block::pack(&[(key("first", 0), None)], 1));
        let keys: Vec<Bytes> = (0..64 * SAMPLE_KEYS as u32).map(|number| key("table", number)).collect();
        let rows: Vec<_> = keys.iter().map(|key| (key.clone(), None)).collect();
        holder.will_write_blocks(&block::pack(&rows, 1));
        let write = |key: &Bytes| KeyWrite {
            key: key.clone(),
            hash: KeyHash::of(key),
            values: smallvec![(2, Written::Deleted)],
            locked: true,
            seen: None,
        };
        holder.will_write(&keys.iter().map(write).collect::<Vec<_>>());
        let spans = holder.spans();
        assert!(spans.len() > 5, "{} spans", spans.len());
        assert!(spans.windows(2).all(|pair| pair[0].1 == pair[1].0));
    }
}
