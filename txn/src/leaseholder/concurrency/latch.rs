//! Latches: they order a read and an in-flight write of the same key.
//!
//! # The problem
//!
//! A read at `read_ts` must see every write that commits at or below `read_ts`, and no later write
//! may commit there. A write is applied some time after its timestamp is chosen, because the log is
//! synced in between. A reader can therefore arrive while a write below its timestamp is still
//! invisible.
//!
//! # The protocol
//!
//! A writer:
//!
//! 1. *Latches* all its keys at once. It adds its [`LatchSet`] to the list of active sets, first
//!    waiting for any set that shares a key, and increments the writer count in each key's slot.
//! 2. Enters the *choosing* phase, looks up the highest read of each key in the timestamp cache,
//!    and picks a timestamp above them. This step is short and synchronous.
//! 3. Publishes the timestamp, at which the set is now *held*. It then validates, replicates and
//!    applies.
//! 4. Increments the slot versions and releases the latches.
//!
//! A reader of a point or span at `read_ts`:
//!
//! 1. Records the read in the timestamp cache.
//! 2. Looks for active sets that contain the key, or a key of the span. A point read searches the
//!    list only if its slot has a writer. The reader ignores a set that is *latched*, or *held*
//!    above `read_ts`. It checks again shortly if the set is *choosing*, and waits for the release
//!    if it is *held* at or below `read_ts`.
//! 3. Reads the engine.
//!
//! # Correctness
//!
//! All operations on the slots, the phase and the cache's floor are sequentially consistent. The
//! list and the span reads are protected by mutexes. Consider a writer and a reader of one key:
//!
//! - If the reader does not find the writer, or finds it *latched*, the read was recorded before
//!   the writer entered *choosing*, and so before it consulted the cache. The writer commits above
//!   `read_ts`, and the reader need not see it.
//! - If the reader finds it *held*, it knows the timestamp and waits if necessary.
//! - If the writer has already released, its write is in the engine before the reader looks.
//!
//! # Freedom from deadlock
//!
//! A writer that waits for latches holds none. A *held* writer waits only as a reader, during its
//! refresh, and only for latch sets and large transactions with lower timestamps. Timestamps from
//! the clock are distinct, and a timestamp between clock ticks is chosen again if another set is
//! held at it. A writer that commits at its snapshot may share a timestamp with another writer, but
//! it refreshes nothing and so never waits. [`crate::leaseholder::commands::release`] explains why
//! it does not wait for its locked keys either.
//!
//! # Committed sets
//!
//! A multi-shard commit keeps its latches until its intents are resolved, which takes one more
//! replication after the outcome is known. Meanwhile the set is *committed*, and has the new
//! versions in memory (invariant `committed-latches`):
//!
//! - A point read or a lock takes its version from there, unless a later writer blocks it.
//! - A commit may latch the same keys. It *follows* the set, and its log entry begins with that
//!   set's resolution ([`crate::leaseholder::intents::cleanup_batch`]).
//! - All other requests wait for the release, and cause the resolution to be proposed at once.
//!
//! A set is released before one that follows it is released or committed. A key thus has at most
//! one committed set, and the engine has no later version that a reader may see.
//!
//! # Special cases
//!
//! - A write of intent blocks ([`crate::leaseholder::commands::write_blocks`]) latches the whole
//!   *span* from its first to its last key, against other writers only. Readers need not see this
//!   latch: either the intents commit above a timestamp taken after their read, or they push the
//!   transaction ([`crate::leaseholder::intents::holder`]).
//! - A multi-shard commit holds latches at several leaseholders, first each at its own timestamp,
//!   then all at the highest ([`LatchSet::raise`]). Waiters check again when it is raised.
//!   [`crate::leaseholder::commit::two_phase`] explains why this cannot deadlock.
//! - A set whose outcome is unknown is *poisoned* and never released. Reads that depend on it fail
//!   until the lease changes.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::effects::VersionWrite;
use cairn_kv::mvcc::TombstoneCache;
use tokio::sync::Notify;

use super::slot::Slots;
use super::sync::{AtomicBool, AtomicU64, AtomicUsize, Mutex};
use crate::leaseholder::catalog_version::CatalogCommit;
use crate::leaseholder::commands::subscription::SubscribedCommit;
use crate::state::key_hash::KeyHash;

/// A key with its hash.
pub type HashedKey = (Bytes, KeyHash);

const LATCHED: u64 = 0;
const CHOOSING: u64 = 1;

/// The keys of one writer, latched together.
pub struct LatchSet {
    /// Ascending.
    keys: Vec<HashedKey>,
    /// The first and last key, if the set latches a whole span instead of `keys`.
    span: Option<(Bytes, Bytes)>,
    /// One bit per key, by hash: sets without a common bit share no key.
    fingerprint: u64,
    /// [`LATCHED`], [`CHOOSING`], or the timestamp at which it is held.
    phase: AtomicU64,
    poisoned: AtomicBool,
    /// Whether the commit has certainly not been acknowledged. SKIP LOCKED scans then skip its keys
    /// ([`crate::leaseholder::commands::skip_locked_scan`]).
    is_unacknowledged: AtomicBool,
    released: AtomicBool,
    notify: Notify,
    /// Whether any request has waited for this set.
    is_contended: AtomicBool,
    /// The new versions, ascending by key, once the set is committed.
    versions: OnceLock<Vec<VersionWrite>>,
    /// Whether the set is committed, and one of its keys has been locked for another write.
    expects_follower: AtomicBool,
}

/// The state of a latch set from a reader's point of view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LatchState {
    /// It does not block the reader.
    Clear,
    /// It is choosing its timestamp; check again shortly.
    Choosing,
    /// The reader must wait for its release.
    Blocking,
    /// It blocks the reader, and its outcome is unknown.
    Poisoned,
}

impl LatchSet {
    fn new(keys: Vec<HashedKey>, span: Option<(Bytes, Bytes)>) -> LatchSet {
        let fingerprint = keys.iter().fold(0, |bits, (_, hash)| bits | 1 << (hash.0 & 63));
        LatchSet {
            keys,
            span,
            fingerprint,
            phase: AtomicU64::new(LATCHED),
            poisoned: AtomicBool::new(false),
            is_unacknowledged: AtomicBool::new(false),
            released: AtomicBool::new(false),
            notify: Notify::new(),
            is_contended: AtomicBool::new(false),
            versions: OnceLock::new(),
            expects_follower: AtomicBool::new(false),
        }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.span {
            Some((first, last)) => first.as_ref() <= key && key <= last.as_ref(),
            None => self.keys.binary_search_by(|(own, _)| own.as_ref().cmp(key)).is_ok(),
        }
    }

    /// Returns whether `[start, end)` has one of the keys. False for a span latch.
    fn overlaps(&self, start: &[u8], end: &[u8]) -> bool {
        let first = self.keys.partition_point(|(own, _)| own.as_ref() < start);
        self.keys.get(first).is_some_and(|(own, _)| end.is_empty() || own.as_ref() < end)
    }

    fn shares_key(&self, other: &LatchSet) -> bool {
        match (&self.span, &other.span) {
            (Some((first, last)), Some((low, high))) => return first <= high && low <= last,
            (Some((first, last)), None) => return other.has_between(first, last),
            (None, Some((first, last))) => return self.has_between(first, last),
            (None, None) => {}
        }
        if self.fingerprint & other.fingerprint == 0 {
            return false;
        }
        let (few, many) = if self.keys.len() < other.keys.len() { (self, other) } else { (other, self) };
        few.keys.iter().any(|(key, _)| many.contains(key))
    }

    fn has_between(&self, first: &Bytes, last: &Bytes) -> bool {
        let at = self.keys.partition_point(|(own, _)| own < first);
        self.keys.get(at).is_some_and(|(own, _)| own <= last)
    }

    /// Returns how the set affects a reader at `read_ts`.
    pub fn state_for(&self, read_ts: Timestamp) -> LatchState {
        if self.released.load(Ordering::SeqCst) {
            return LatchState::Clear;
        }
        match self.phase.load(Ordering::SeqCst) {
            LATCHED => LatchState::Clear,
            CHOOSING => LatchState::Choosing,
            ts if ts > read_ts.0 => LatchState::Clear,
            _ if self.poisoned.load(Ordering::SeqCst) => LatchState::Poisoned,
            _ => LatchState::Blocking,
        }
    }

    /// Returns whether a reader at `read_ts` whose own set is `own` cannot ignore this set.
    fn blocks(&self, read_ts: Timestamp, own: Option<&Arc<LatchSet>>) -> bool {
        !own.is_some_and(|own| std::ptr::eq(&**own, self)) && self.state_for(read_ts) != LatchState::Clear
    }

    /// Returns the timestamp at which the set is held, or zero if none is chosen yet.
    pub fn held_at(&self) -> Timestamp {
        match self.phase.load(Ordering::SeqCst) {
            LATCHED | CHOOSING => Timestamp::ZERO,
            ts => Timestamp(ts),
        }
    }

    /// Raises the timestamp to `ts`, and wakes the readers that no longer have to wait.
    pub fn raise(&self, ts: Timestamp) {
        self.phase.fetch_max(ts.0, Ordering::SeqCst);
        self.notify.notify_waiters();
    }

    /// Publishes the versions of a transaction that has committed, and wakes the waiters.
    pub fn commit(&self, versions: Vec<VersionWrite>) {
        assert!(self.versions.set(versions).is_ok(), "a set is committed once");
        self.notify.notify_waiters();
    }

    pub fn is_committed(&self) -> bool {
        self.versions.get().is_some()
    }

    /// Returns the new version of `key`, if the set is committed and has one.
    pub fn committed_version(&self, key: &[u8]) -> Option<&VersionWrite> {
        let versions = self.versions.get()?;
        let found = versions.binary_search_by(|version| version.key.as_ref().cmp(key)).ok()?;
        Some(&versions[found]).filter(|version| version.log_entry.is_none())
    }

    /// Records that a commit is likely to follow this committed set soon.
    pub fn expect_follower(&self) {
        self.expects_follower.store(true, Ordering::SeqCst);
    }

    pub fn expects_follower(&self) -> bool {
        self.expects_follower.load(Ordering::SeqCst)
    }

    pub fn is_released(&self) -> bool {
        self.released.load(Ordering::SeqCst)
    }

    /// Waits until the set is released or poisoned.
    pub async fn released(&self) {
        self.released_or(|| false).await;
    }

    /// Like [`LatchSet::released`], but also completes when the set becomes committed.
    pub async fn released_or_committed(&self) {
        let was_committed = self.is_committed();
        self.released_or(|| self.is_committed() != was_committed).await;
    }

    /// Like [`LatchSet::released_or_committed`], but also completes when the set is no longer held
    /// at `ts`.
    pub async fn changed(&self, ts: Timestamp) {
        let was_committed = self.is_committed();
        self.released_or(|| self.is_committed() != was_committed || self.held_at() != ts).await;
    }

    async fn released_or(&self, is_enough: impl Fn() -> bool) {
        loop {
            let (notified, is_committed) = (self.notify.notified(), self.is_committed());
            if self.is_released() || self.is_poisoned() || is_enough() {
                return;
            }
            // Only a committed set delays its release.
            if is_committed {
                self.mark_contended();
            }
            notified.await;
        }
    }

    /// Signals that a request is waiting, so that the writer stops delaying its work.
    pub fn mark_contended(&self) {
        if !self.is_contended.swap(true, Ordering::SeqCst) {
            self.notify.notify_waiters();
        }
    }

    /// Waits until [`LatchSet::mark_contended`] has been called.
    pub async fn contended(&self) {
        loop {
            let notified = self.notify.notified();
            if self.is_contended.load(Ordering::SeqCst) {
                return;
            }
            notified.await;
        }
    }

    /// Returns whether a SKIP LOCKED scan at `read_ts` skips these keys, for which other reads
    /// would wait.
    pub fn is_skipped_at(&self, read_ts: Timestamp) -> bool {
        self.is_unacknowledged.load(Ordering::SeqCst) && self.state_for(read_ts) == LatchState::Blocking
    }

    /// Returns whether this commit may have been acknowledged before the snapshot `read_ts` was
    /// taken.
    pub fn may_be_acknowledged_at(&self, read_ts: Timestamp) -> bool {
        !self.is_unacknowledged.load(Ordering::SeqCst) && self.phase.load(Ordering::SeqCst) <= read_ts.0
    }

    /// Returns the keys, ascending. Empty for a span latch.
    pub fn keys(&self) -> &[HashedKey] {
        &self.keys
    }

    /// Returns whether the outcome of the write is unknown.
    pub fn is_poisoned(&self) -> bool {
        self.poisoned.load(Ordering::SeqCst)
    }
}

/// All latches of a shard.
pub struct Latches {
    slots: Arc<Slots>,
    /// Invalidated when a write releases its latches.
    tombstone_spans: Arc<TombstoneCache>,
    active: Mutex<Vec<Arc<LatchSet>>>,
    /// The number of span latches, which the slots do not count.
    spans: AtomicUsize,
}

impl Latches {
    pub fn new(slots: Arc<Slots>, tombstone_spans: Arc<TombstoneCache>) -> Latches {
        Latches { slots, tombstone_spans, active: Mutex::new(Vec::new()), spans: AtomicUsize::new(0) }
    }

    /// Latches `keys`, which are ascending and distinct. On conflict, returns them together with a
    /// set to wait for. A committed set is no conflict if `may_follow` accepts it.
    pub fn try_acquire(
        self: &Arc<Latches>,
        keys: Vec<HashedKey>,
        may_follow: impl Fn(&LatchSet) -> bool,
    ) -> Result<LatchGuard, (Vec<HashedKey>, Arc<LatchSet>)> {
        debug_assert!(keys.is_sorted_by(|a, b| a.0 < b.0), "latched keys are ascending and distinct");
        let (set, mut followed) = (LatchSet::new(keys, None), Vec::new());
        let mut active = self.active.lock();
        for other in active.iter() {
            if !other.shares_key(&set) {
                continue;
            }
            if !(other.is_committed() && may_follow(other)) {
                return Err((set.keys, Arc::clone(other)));
            }
            followed.push(Arc::clone(other));
        }
        let set = Arc::new(set);
        active.push(Arc::clone(&set));
        // Under the mutex, so that a reader that sees the count finds the set.
        for (_, hash) in &set.keys {
            self.slots.add_writer(*hash);
        }
        Ok(LatchGuard {
            latches: Arc::clone(self),
            set,
            followed,
            wrote: false,
            catalog_commit: None,
            subscribed_commit: None,
        })
    }

    /// Latches all keys from `first` to `last` against other writers. On conflict, returns a set to
    /// wait for.
    pub fn try_acquire_span(
        self: &Arc<Latches>,
        first: &Bytes,
        last: &Bytes,
    ) -> Result<LatchGuard, Arc<LatchSet>> {
        let set = Arc::new(LatchSet::new(Vec::new(), Some((first.clone(), last.clone()))));
        let mut active = self.active.lock();
        if let Some(other) = active.iter().find(|other| other.shares_key(&set)) {
            return Err(Arc::clone(other));
        }
        active.push(Arc::clone(&set));
        self.spans.fetch_add(1, Ordering::SeqCst);
        Ok(LatchGuard {
            latches: Arc::clone(self),
            set,
            followed: Vec::new(),
            wrote: false,
            catalog_commit: None,
            subscribed_commit: None,
        })
    }

    pub fn is_empty(&self) -> bool {
        self.active.lock().is_empty()
    }

    /// Returns whether any span is latched. If so, a key may have a writer that its slot does not
    /// count.
    pub fn has_spans(&self) -> bool {
        self.spans.load(Ordering::SeqCst) != 0
    }

    /// Returns an active set other than `own` that blocks a read of `key` at `read_ts`. Called if
    /// the key's slot has a writer. The set is committed only if no other blocks the read.
    pub fn blocking_point(
        &self,
        key: &[u8],
        read_ts: Timestamp,
        own: Option<&Arc<LatchSet>>,
    ) -> Option<Arc<LatchSet>> {
        let active = self.active.lock();
        let blocking = active.iter().filter(|set| set.blocks(read_ts, own) && set.contains(key));
        blocking.min_by_key(|set| set.is_committed()).map(Arc::clone)
    }

    /// Returns an active set other than `own` that blocks a read of `[start, end)` at `read_ts`.
    pub fn blocking_span(
        &self,
        start: &[u8],
        end: &[u8],
        read_ts: Timestamp,
        own: Option<&Arc<LatchSet>>,
    ) -> Option<Arc<LatchSet>> {
        self.active
            .lock()
            .iter()
            .find(|set| set.blocks(read_ts, own) && set.overlaps(start, end))
            .map(Arc::clone)
    }

    /// Returns whether any key of the bounded span `[start, end)` is latched. Unlike
    /// [`Latches::blocking_span`], it also finds span latches and sets without a timestamp.
    pub fn has_writer_in(&self, start: &[u8], end: &[u8]) -> bool {
        self.active.lock().iter().any(|set| match &set.span {
            Some((first, last)) => first.as_ref() < end && start <= last.as_ref(),
            None => set.overlaps(start, end),
        })
    }

    /// Returns an active set that contains `key`, at any timestamp. It is committed only if there
    /// is no other.
    pub fn holding(&self, key: &[u8]) -> Option<Arc<LatchSet>> {
        let active = self.active.lock();
        active.iter().filter(|set| set.contains(key)).min_by_key(|set| set.is_committed()).map(Arc::clone)
    }

    /// Returns all active sets that contain `key`.
    pub fn all_holding(&self, key: &[u8]) -> Vec<Arc<LatchSet>> {
        self.active.lock().iter().filter(|set| set.contains(key)).cloned().collect()
    }

    /// Returns the version of `key` that a committed set has.
    pub fn committed_version(&self, key: &[u8]) -> Option<VersionWrite> {
        self.active.lock().iter().find_map(|set| set.committed_version(key).cloned())
    }

    /// Returns the active sets in `[start, end)` that a SKIP LOCKED scan at `read_ts` skips, or as
    /// the error a set that it must wait for.
    pub fn skipped_by_scan(
        &self,
        start: &[u8],
        end: &[u8],
        read_ts: Timestamp,
    ) -> Result<Vec<Arc<LatchSet>>, Arc<LatchSet>> {
        let (active, mut skipped) = (self.active.lock(), Vec::new());
        for set in active.iter().filter(|set| set.overlaps(start, end)) {
            if set.is_skipped_at(read_ts) {
                skipped.push(Arc::clone(set));
            } else if set.state_for(read_ts) != LatchState::Clear {
                return Err(Arc::clone(set));
            }
        }
        Ok(skipped)
    }

    /// Releases a set ahead of its guard, unless it is released already. `wrote` indicates that its
    /// write may have taken effect.
    pub fn release(&self, set: &Arc<LatchSet>, wrote: bool) {
        if wrote {
            self.tombstone_spans.invalidate_keys(set.keys.iter().map(|(key, _)| &key[..]));
        }
        let mut active = self.active.lock();
        let Some(position) = active.iter().position(|other| Arc::ptr_eq(other, set)) else {
            return assert!(set.is_committed(), "only a committed set is released twice");
        };
        active.swap_remove(position);
        for (_, hash) in &set.keys {
            self.slots.remove_writer(*hash, wrote);
        }
        if set.span.is_some() {
            self.spans.fetch_sub(1, Ordering::SeqCst);
        }
        drop(active);
        set.released.store(true, Ordering::SeqCst);
        set.notify.notify_waiters();
    }
}

/// Held latches; dropping releases them.
pub struct LatchGuard {
    latches: Arc<Latches>,
    set: Arc<LatchSet>,
    /// The committed sets that had some of the keys when they were latched.
    followed: Vec<Arc<LatchSet>>,
    wrote: bool,
    /// Set if the write changes the catalog.
    catalog_commit: Option<CatalogCommit>,
    /// Set if the write is in the subscribed span.
    subscribed_commit: Option<SubscribedCommit>,
}

impl LatchGuard {
    /// Keeps the guard until the latches are released.
    pub fn set_catalog_commit(&mut self, in_flight: Option<CatalogCommit>) {
        self.catalog_commit = in_flight;
    }

    /// Keeps the guard until the latches are released.
    pub fn set_subscribed_commit(&mut self, guard: Option<SubscribedCommit>) {
        self.subscribed_commit = guard;
    }

    pub fn writes_catalog(&self) -> bool {
        self.catalog_commit.is_some()
    }

    /// Returns whether releasing the latches increments a commit count that gateways observe.
    pub fn is_counted(&self) -> bool {
        self.writes_catalog() || self.subscribed_commit.is_some()
    }

    /// Chooses the timestamp. `choose` runs while readers wait, and the timestamp cache must be
    /// consulted only inside it. It is called again while another set is held at its result. If it
    /// returns `None`, the set stays latched and can choose again.
    pub fn choose(&self, mut choose: impl FnMut() -> Option<Timestamp>) -> Option<Timestamp> {
        let previous = self.set.phase.swap(CHOOSING, Ordering::SeqCst);
        assert_eq!(previous, LATCHED, "a published timestamp is never withdrawn");
        loop {
            let Some(ts) = choose() else {
                self.set.phase.store(LATCHED, Ordering::SeqCst);
                return None;
            };
            assert!(ts.0 > CHOOSING, "a real timestamp");
            // The mutex prevents two sets from publishing the same timestamp. Check before
            // publishing: a reader that has seen a timestamp waits for the release, so it must not
            // be withdrawn.
            let active = self.latches.active.lock();
            let is_taken = active
                .iter()
                .any(|set| !Arc::ptr_eq(set, &self.set) && set.phase.load(Ordering::SeqCst) == ts.0);
            if !is_taken {
                self.set.phase.store(ts.0, Ordering::SeqCst);
                return Some(ts);
            }
        }
    }

    pub fn set(&self) -> &Arc<LatchSet> {
        &self.set
    }

    pub fn keys(&self) -> &[HashedKey] {
        &self.set.keys
    }

    /// Returns the sets whose resolution must precede this write in the log.
    pub fn followed(&self) -> &[Arc<LatchSet>] {
        &self.followed
    }

    /// Records that the write may take effect from now on.
    pub fn will_write(&mut self) {
        self.wrote = true;
    }

    /// Promises that the commit is not acknowledged before [`LatchGuard::allow_ack`] is called or
    /// the latches are released.
    pub fn mark_unacknowledged(&self) {
        self.set.is_unacknowledged.store(true, Ordering::SeqCst);
    }

    /// Records that the commit may be acknowledged from now on, although its keys stay latched.
    pub fn allow_ack(&self) {
        self.set.is_unacknowledged.store(false, Ordering::SeqCst);
    }

    /// Records that the write certainly did not take effect.
    pub fn did_not_write(&mut self) {
        self.wrote = false;
    }

    /// Marks the outcome as unknown. The keys stay latched for the rest of the lease.
    pub fn poison(self) {
        self.set.poisoned.store(true, Ordering::SeqCst);
        self.set.notify.notify_waiters();
        std::mem::forget(self);
    }
}

impl Drop for LatchGuard {
    fn drop(&mut self) {
        self.latches.release(&self.set, self.wrote);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    fn keys(names: &[&'static str]) -> Vec<HashedKey> {
        names.iter().map(|name| (Bytes::from_static(name.as_bytes()), KeyHash::of(name.as_bytes()))).collect()
    }

    fn latches(slots: &Arc<Slots>) -> Arc<Latches> {
        Arc::new(Latches::new(Arc::clone(slots), Arc::new(TombstoneCache::new(1, 0))))
    }

    #[test]
    fn readers_wait_only_for_what_they_must_see() {
        let slots = Arc::new(Slots::default());
        let latches = latches(&slots);
        let guard = latches.try_acquire(keys(&["b", "d"]), |_| true).ok().expect("free");
        // Latched: the writer has not consulted the cache yet.
        assert!(slots.read(KeyHash::of(b"b"), Timestamp(50)));
        assert!(latches.blocking_point(b"b", Timestamp(50), None).is_none());
        let chosen = guard.choose(|| {
            let other = latches.blocking_point(b"b", Timestamp(50), None).expect("choosing");
            assert_eq!(other.state_for(Timestamp(50)), LatchState::Choosing);
            Some(slots.read_ts(KeyHash::of(b"b")).next())
        });
        assert_eq!(chosen, Some(Timestamp(51)));
        assert!(latches.blocking_point(b"b", Timestamp(50), None).is_none());
        let other = latches.blocking_point(b"b", Timestamp(51), None).expect("held below");
        assert_eq!(other.state_for(Timestamp(51)), LatchState::Blocking);
        assert!(latches.blocking_point(b"b", Timestamp(51), Some(guard.set())).is_none());
        assert!(latches.blocking_point(b"c", Timestamp(60), None).is_none());
        assert!(latches.blocking_span(b"c", b"d", Timestamp(60), None).is_none());
        assert!(latches.blocking_span(b"c", b"", Timestamp(60), None).is_some());
        drop(guard);
        assert_eq!(other.state_for(Timestamp(51)), LatchState::Clear);
        assert!(!slots.has_writer(KeyHash::of(b"b")));
    }

    #[test]
    fn raising_timestamp_unblocks_readers() {
        let latches = latches(&Arc::default());
        let guard = latches.try_acquire(keys(&["a"]), |_| true).ok().expect("free");
        guard.choose(|| Some(Timestamp(10)));
        let set = latches.blocking_point(b"a", Timestamp(15), None).expect("held below");
        let mut context = Context::from_waker(Waker::noop());
        let mut waits = pin!(set.changed(Timestamp(10)));
        assert!(waits.as_mut().poll(&mut context).is_pending());
        guard.set().raise(Timestamp(20));
        assert!(waits.poll(&mut context).is_ready());
        assert_eq!(
            (set.state_for(Timestamp(15)), set.state_for(Timestamp(20))),
            (LatchState::Clear, LatchState::Blocking)
        );
    }

    #[test]
    fn a_key_is_latched_once() {
        let latches = latches(&Arc::default());
        let first = latches.try_acquire(keys(&["a", "c"]), |_| true).ok().expect("free");
        let (returned, other) = latches.try_acquire(keys(&["b", "c"]), |_| true).err().expect("taken");
        assert_eq!(returned.len(), 2);
        assert!(latches.try_acquire(keys(&["b", "d"]), |_| true).is_ok());
        drop(first);
        assert_eq!(other.state_for(Timestamp::MAX), LatchState::Clear);
        assert!(latches.try_acquire(returned, |_| true).is_ok());
    }

    #[test]
    fn span_latch_blocks_writers_but_not_readers() {
        let latches = latches(&Arc::default());
        let span =
            |first, last| latches.try_acquire_span(&Bytes::from_static(first), &Bytes::from_static(last));
        let held = span(b"c", b"e").ok().expect("free");
        assert!(latches.has_spans() && latches.holding(b"d").is_some() && latches.holding(b"f").is_none());
        assert!(latches.try_acquire(keys(&["a", "d"]), |_| true).is_err() && span(b"a", b"c").is_err());
        assert!(latches.try_acquire(keys(&["b", "f"]), |_| true).is_ok() && span(b"f", b"g").is_ok());
        assert!(latches.blocking_span(b"a", b"", Timestamp::MAX, None).is_none());
        drop(held);
        let point = latches.try_acquire(keys(&["d"]), |_| true).ok().expect("free");
        assert!(!latches.has_spans() && span(b"c", b"e").is_err() && span(b"da", b"e").is_ok());
        drop(point);
    }

    #[test]
    fn skip_locked_scans_skip_unacknowledged_commits() {
        let latches = latches(&Arc::default());
        let guard = latches.try_acquire(keys(&["b", "d"]), |_| true).ok().expect("free");
        guard.mark_unacknowledged();
        let skipped = |ts| latches.skipped_by_scan(b"a", b"c", Timestamp(ts)).map(|skipped| skipped.len());
        assert_eq!(skipped(9).ok(), Some(0), "it has yet to choose a timestamp, which will be above");
        guard.choose(|| {
            assert!(skipped(9).is_err(), "choosing");
            Some(Timestamp(7))
        });
        assert_eq!((skipped(6).ok(), skipped(9).ok()), (Some(0), Some(1)));
        guard.allow_ack();
        assert_eq!((skipped(6).ok(), skipped(9).is_err()), (Some(0), true));
        drop(guard);
        assert_eq!(skipped(9).ok(), Some(0));
    }

    #[test]
    fn poisoned_set_is_never_released() {
        let latches = latches(&Arc::default());
        let guard = latches.try_acquire(keys(&["a"]), |_| true).ok().expect("free");
        guard.choose(|| Some(Timestamp(7)));
        guard.poison();
        let set = latches.blocking_point(b"a", Timestamp(9), None).expect("still there");
        assert_eq!(set.state_for(Timestamp(9)), LatchState::Poisoned);
        assert!(latches.blocking_point(b"a", Timestamp(6), None).is_none());
    }
}
