//! Latches: what keeps a read and a write of the same key apart while the write is under way.
//!
//! # The problem
//!
//! A read at `read_ts` must see every write that commits at or below `read_ts` and must never be
//! contradicted by a later one. A write takes effect some time after its timestamp was chosen (the
//! log is synced in between), so a reader may come while a write below its timestamp is invisible.
//!
//! # The protocol
//!
//! A writer
//! 1. *latches* all its keys at once: enters its [`LatchSet`] into the list of active sets (if no
//!    other active set shares a key, else it waits for that one to end) and counts itself in the
//!    slot of each key;
//! 2. turns to *choosing*, asks the timestamp cache for the highest read of each key and settles a
//!    timestamp above; this is synchronous and short;
//! 3. announces the timestamp and is *held*; validates, replicates, applies;
//! 4. counts its writes in the slots' stamps and releases.
//!
//! A reader at `read_ts` of a point (or span)
//! 1. records the read in the timestamp cache;
//! 2. looks for active sets that hold the key (a key of the span). Points look at the list only when
//!    their slot counts a writer. For each set found: *latched* – pass; *choosing* – look again in a
//!    moment; *held* above `read_ts` – pass; *held* at or below – wait for the release;
//! 3. reads the engine.
//!
//! # Why it is right
//!
//! All steps on the slots, the phase and the floor are sequentially consistent; those on the list
//! and on the span reads are under mutexes. Take a writer and a reader of one key. If the reader
//! finds no trace of the writer, or finds it *latched*, then recording (reader 1) comes before the
//! writer's turn to *choosing* and so before its look at the cache: the writer ends above `read_ts`
//! and the reader owes it nothing. If it finds it *held*, it knows the timestamp and waits where it
//! must. If the writer had released before, its effect is in the engine before the reader looks.
//!
//! Nobody waits in a circle: a writer that waits for latches holds none; a writer that is held waits
//! (as the reader of what it refreshes) only for sets and large transactions with timestamps below its own. Those
//! drawn from the clock are distinct; one between those of clocks is chosen again where another set is held at
//! it. One that commits at its snapshot may have a timestamp that another writer has, too; but it refreshes
//! nothing, and so waits for nobody ([`super::release`] says why not for what it has locked, either).
//!
//! Whoever lays intents on thousands of keys at once ([`super::write_blocks`]) latches the whole *span* between the first and the
//! last one, against other writers only. Readers need not know: what is laid commits above a timestamp that is drawn later
//! than any of theirs, or they push it ([`super::intent_holder`]).
//!
//! A commit over several crews holds latches at several leaseholders, at first each at a timestamp of its own, then all at the
//! greatest ([`LatchSet::raise`]). Who waits for it looks again then: [`super::prepared`] says why nobody waits in a circle.
//!
//! A commit over several ranges has its effect on some keys before the others. Another set takes these over, at the same timestamp, before
//! the first is released ([`LatchGuard::keep_only`]): whoever has waited for a set looks again.
//!
//! A set whose outcome is unknown is *poisoned* and never released: reads that would have to know
//! fail until the lease changes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::mvcc::Gaps;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::followed::Counting;
use super::slot::{KeyHash, Slots};
use super::watched::InFlight;

/// A key with its hash.
pub type HashedKey = (Bytes, KeyHash);

const LATCHED: u64 = 0;
const CHOOSING: u64 = 1;

/// The keys of one writer, latched together.
pub struct LatchSet {
    /// Ascending.
    keys: Vec<HashedKey>,
    /// First and last key, where it is all between them instead.
    span: Option<(Bytes, Bytes)>,
    /// One bit per key, by hash: sets without a common bit share no key.
    fingerprint: u64,
    /// [`LATCHED`], [`CHOOSING`], or the timestamp at which it is held.
    phase: AtomicU64,
    poisoned: AtomicBool,
    /// It is of a commit that nobody was told of: searches pass over its keys ([`super::search`]).
    secret: AtomicBool,
    released: AtomicBool,
    notify: Notify,
    /// Is told when somebody waits, where the writer is in no hurry until then.
    is_wanted: Option<Arc<Notify>>,
    /// Somebody waits for it, or has.
    was_wanted: AtomicBool,
}

/// What a latch set means to a reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// Not in the way (any more).
    Clear,
    /// It is just choosing its timestamp.
    Choosing,
    /// The reader must wait for its release.
    InTheWay,
    /// It will never be known.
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
            secret: AtomicBool::new(false),
            released: AtomicBool::new(false),
            notify: Notify::new(),
            is_wanted: None,
            was_wanted: AtomicBool::new(false),
        }
    }

    /// Whether `key` is latched by it.
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.span {
            Some((first, last)) => first.as_ref() <= key && key <= last.as_ref(),
            None => self.keys.binary_search_by(|(own, _)| own.as_ref().cmp(key)).is_ok(),
        }
    }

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

    /// What it means to a reader at `read_ts`.
    pub fn standing(&self, read_ts: Timestamp) -> Standing {
        if self.released.load(Ordering::SeqCst) {
            return Standing::Clear;
        }
        match self.phase.load(Ordering::SeqCst) {
            LATCHED => Standing::Clear,
            CHOOSING => Standing::Choosing,
            ts if ts > read_ts.0 => Standing::Clear,
            _ if self.poisoned.load(Ordering::SeqCst) => Standing::Poisoned,
            _ => Standing::InTheWay,
        }
    }

    /// The timestamp at which it is held, if it is.
    pub fn held_at(&self) -> Timestamp {
        match self.phase.load(Ordering::SeqCst) {
            LATCHED | CHOOSING => Timestamp::ZERO,
            ts => Timestamp(ts),
        }
    }

    /// Is held at `ts` from now on, which is above where it was held: readers in between need not wait any more.
    pub fn raise(&self, ts: Timestamp) {
        self.phase.fetch_max(ts.0, Ordering::SeqCst);
        self.notify.notify_waiters();
    }

    /// Completes when released or poisoned.
    pub async fn released(&self) {
        self.released_or(|| false).await;
    }

    /// The same, or when it is held at another timestamp than `ts`.
    pub async fn leaves(&self, ts: Timestamp) {
        self.released_or(|| self.held_at() != ts).await;
    }

    async fn released_or(&self, is_enough: impl Fn() -> bool) {
        loop {
            let notified = self.notify.notified();
            if self.released.load(Ordering::SeqCst) || self.poisoned.load(Ordering::SeqCst) || is_enough() {
                return;
            }
            self.want();
            notified.await;
        }
    }

    /// Somebody waits for it: its writer is to put nothing off.
    pub fn want(&self) {
        self.is_wanted.iter().for_each(|is_wanted| is_wanted.notify_one());
        if !self.was_wanted.swap(true, Ordering::SeqCst) {
            self.notify.notify_waiters();
        }
    }

    /// Completes when that is so.
    pub async fn wanted(&self) {
        loop {
            let notified = self.notify.notified();
            if self.was_wanted.load(Ordering::SeqCst) {
                return;
            }
            notified.await;
        }
    }

    /// Whether a search at `read_ts` passes over its keys, for which other reads would wait.
    pub fn is_passed_by(&self, read_ts: Timestamp) -> bool {
        self.secret.load(Ordering::SeqCst) && self.standing(read_ts) == Standing::InTheWay
    }

    /// Whether somebody whose snapshot is `read_ts` may have been told of it before.
    pub fn may_be_known_at(&self, read_ts: Timestamp) -> bool {
        !self.secret.load(Ordering::SeqCst) && self.phase.load(Ordering::SeqCst) <= read_ts.0
    }

    /// Its keys, ascending; none where it is a span.
    pub fn keys(&self) -> &[HashedKey] {
        &self.keys
    }

    /// Whether its outcome is unknown for ever.
    pub fn is_poisoned(&self) -> bool {
        self.poisoned.load(Ordering::SeqCst)
    }
}

/// All latches of a range.
pub struct Latches {
    slots: Arc<Slots>,
    /// Have to know what was written.
    gaps: Arc<Gaps>,
    active: Mutex<Vec<Arc<LatchSet>>>,
    /// How many spans are latched: no slot counts them.
    spans: AtomicUsize,
}

impl Latches {
    /// No latches.
    pub fn new(slots: Arc<Slots>, gaps: Arc<Gaps>) -> Latches {
        Latches { slots, gaps, active: Mutex::new(Vec::new()), spans: AtomicUsize::new(0) }
    }

    /// Latches `keys` (ascending, distinct), or returns them with a set that must be waited for.
    pub fn try_acquire(
        self: &Arc<Latches>,
        keys: Vec<HashedKey>,
    ) -> Result<LatchGuard, (Vec<HashedKey>, Arc<LatchSet>)> {
        debug_assert!(keys.is_sorted_by(|a, b| a.0 < b.0));
        let set = LatchSet::new(keys, None);
        let mut active = self.active.lock();
        if let Some(other) = active.iter().find(|other| other.shares_key(&set)) {
            let other = Arc::clone(other);
            drop(active);
            return Err((set.keys, other));
        }
        Ok(self.enter(&mut active, set))
    }

    fn enter(self: &Arc<Latches>, active: &mut Vec<Arc<LatchSet>>, set: LatchSet) -> LatchGuard {
        let set = Arc::new(set);
        active.push(Arc::clone(&set));
        // Under the mutex, so that a reader that sees the count finds the set.
        for (_, hash) in &set.keys {
            self.slots.enter(*hash);
        }
        LatchGuard { latches: Arc::clone(self), set, wrote: false, watched: None, followed: None }
    }

    /// Latches all keys from `first` to `last` against other writers, or returns a set that must be waited for.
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
        Ok(LatchGuard { latches: Arc::clone(self), set, wrote: false, watched: None, followed: None })
    }

    /// Whether nothing is latched.
    pub fn is_empty(&self) -> bool {
        self.active.lock().is_empty()
    }

    /// Whether a span is latched: then a key may have a writer that its slot does not count.
    pub fn has_spans(&self) -> bool {
        self.spans.load(Ordering::SeqCst) != 0
    }

    /// An active set that a read of `key` at `read_ts` cannot pass at once. Called when the key's slot
    /// counts a writer. `own` is passed over.
    pub fn in_the_way_of_point(
        &self,
        key: &[u8],
        read_ts: Timestamp,
        own: Option<&Arc<LatchSet>>,
    ) -> Option<Arc<LatchSet>> {
        self.find(read_ts, own, |set| set.contains(key))
    }

    /// An active set that a read of `[start, end)` at `read_ts` cannot pass at once.
    pub fn in_the_way_of_span(
        &self,
        start: &[u8],
        end: &[u8],
        read_ts: Timestamp,
        own: Option<&Arc<LatchSet>>,
    ) -> Option<Arc<LatchSet>> {
        self.find(read_ts, own, |set| set.overlaps(start, end))
    }

    /// An active set that holds `key`, at whatever timestamp.
    pub fn holding(&self, key: &[u8]) -> Option<Arc<LatchSet>> {
        self.active.lock().iter().find(|set| set.contains(key)).map(Arc::clone)
    }

    /// The active sets with keys of `[start, end)` that a search at `read_ts` passes over, or one that it has to wait for.
    pub fn passed_by_search(
        &self,
        start: &[u8],
        end: &[u8],
        read_ts: Timestamp,
    ) -> Result<Vec<Arc<LatchSet>>, Arc<LatchSet>> {
        let (active, mut passed) = (self.active.lock(), Vec::new());
        for set in active.iter().filter(|set| set.overlaps(start, end)) {
            if set.is_passed_by(read_ts) {
                passed.push(Arc::clone(set));
            } else if set.standing(read_ts) != Standing::Clear {
                return Err(Arc::clone(set));
            }
        }
        Ok(passed)
    }

    fn find(
        &self,
        read_ts: Timestamp,
        own: Option<&Arc<LatchSet>>,
        concerns: impl Fn(&LatchSet) -> bool,
    ) -> Option<Arc<LatchSet>> {
        let active = self.active.lock();
        let found = active.iter().find(|set| {
            !own.is_some_and(|own| Arc::ptr_eq(own, set))
                && set.standing(read_ts) != Standing::Clear
                && concerns(set)
        });
        found.map(Arc::clone)
    }
}

/// Held latches; dropping releases them.
pub struct LatchGuard {
    latches: Arc<Latches>,
    set: Arc<LatchSet>,
    wrote: bool,
    /// What is written is watched.
    watched: Option<InFlight>,
    /// It is followed.
    followed: Option<Counting>,
}

impl LatchGuard {
    /// Keeps `in_flight` for as long as the latches.
    pub fn watch(&mut self, in_flight: Option<InFlight>) {
        self.watched = in_flight;
    }

    /// Keeps `counting` likewise.
    pub fn follow(&mut self, counting: Option<Counting>) {
        self.followed = counting;
    }

    /// Whether what is written is watched.
    pub fn is_watched(&self) -> bool {
        self.watched.is_some()
    }

    /// Whether the commit is counted when the latches go, for others to hear of it.
    pub fn is_counted(&self) -> bool {
        self.is_watched() || self.followed.is_some()
    }

    /// Releases all keys but those that `stays`, of a commit that may be told and is not counted. `is_wanted` is told when somebody
    /// waits for these.
    pub fn keep_only(self, stays: impl Fn(&Bytes) -> bool, is_wanted: Arc<Notify>) -> LatchGuard {
        let keys = self.keys().iter().filter(|(key, _)| stays(key)).cloned().collect();
        let phase = AtomicU64::new(self.set.held_at().0);
        let set = LatchSet { phase, is_wanted: Some(is_wanted), ..LatchSet::new(keys, None) };
        let mut rest = self.latches.enter(&mut self.latches.active.lock(), set);
        rest.will_write();
        rest
    }

    /// Chooses the timestamp: `choose` runs while readers wait and must look at the timestamp cache
    /// only there. It is asked again, for another one, while some other set is held at the one that it says. `None` leaves
    /// the set latched, to choose again.
    pub fn choose(&self, mut choose: impl FnMut() -> Option<Timestamp>) -> Option<Timestamp> {
        self.set.phase.store(CHOOSING, Ordering::SeqCst);
        loop {
            let Some(ts) = choose() else {
                self.set.phase.store(LATCHED, Ordering::SeqCst);
                return None;
            };
            assert!(ts.0 > CHOOSING, "a real timestamp");
            // Nobody announces one meanwhile, and what is announced stays: who has seen it waits for the release.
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

    /// What is held.
    pub fn set(&self) -> &Arc<LatchSet> {
        &self.set
    }

    /// The latched keys.
    pub fn keys(&self) -> &[HashedKey] {
        &self.set.keys
    }

    /// From here on the write may take effect.
    pub fn will_write(&mut self) {
        self.wrote = true;
    }

    /// Nobody is told of the commit until [`LatchGuard::tell`], or until the latches are gone.
    pub fn keep_secret(&self) {
        self.set.secret.store(true, Ordering::SeqCst);
    }

    /// Somebody may be told from now on, though the keys stay latched.
    pub fn tell(&self) {
        self.set.secret.store(false, Ordering::SeqCst);
    }

    /// It certainly did not take effect.
    pub fn did_not_write(&mut self) {
        self.wrote = false;
    }

    /// The outcome is unknown: the keys stay latched for as long as the lease lasts.
    pub fn poison(self) {
        self.set.poisoned.store(true, Ordering::SeqCst);
        self.set.notify.notify_waiters();
        std::mem::forget(self);
    }
}

impl Drop for LatchGuard {
    fn drop(&mut self) {
        if self.wrote {
            self.latches.gaps.wrote(self.set.keys.iter().map(|(key, _)| &key[..]));
        }
        let mut active = self.latches.active.lock();
        let position = active.iter().position(|set| Arc::ptr_eq(set, &self.set));
        active.swap_remove(position.expect("held sets are in the list"));
        for (_, hash) in &self.set.keys {
            self.latches.slots.leave(*hash, self.wrote);
        }
        if self.set.span.is_some() {
            self.latches.spans.fetch_sub(1, Ordering::SeqCst);
        }
        drop(active);
        self.set.released.store(true, Ordering::SeqCst);
        self.set.notify.notify_waiters();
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
        Arc::new(Latches::new(Arc::clone(slots), Arc::new(Gaps::new(1, 0))))
    }

    #[test]
    fn readers_wait_only_for_what_they_must_see() {
        let slots = Arc::new(Slots::default());
        let latches = latches(&slots);
        let guard = latches.try_acquire(keys(&["b", "d"])).ok().expect("free");
        // Latched: the writer has yet to look at the cache.
        assert!(slots.read(KeyHash::of(b"b"), Timestamp(50)));
        assert!(latches.in_the_way_of_point(b"b", Timestamp(50), None).is_none());
        let chosen = guard.choose(|| {
            let other = latches.in_the_way_of_point(b"b", Timestamp(50), None).expect("choosing");
            assert_eq!(other.standing(Timestamp(50)), Standing::Choosing);
            Some(slots.read_ts(KeyHash::of(b"b")).next())
        });
        assert_eq!(chosen, Some(Timestamp(51)));
        assert!(latches.in_the_way_of_point(b"b", Timestamp(50), None).is_none());
        let other = latches.in_the_way_of_point(b"b", Timestamp(51), None).expect("held below");
        assert_eq!(other.standing(Timestamp(51)), Standing::InTheWay);
        assert!(latches.in_the_way_of_point(b"b", Timestamp(51), Some(guard.set())).is_none());
        assert!(latches.in_the_way_of_point(b"c", Timestamp(60), None).is_none());
        assert!(latches.in_the_way_of_span(b"c", b"d", Timestamp(60), None).is_none());
        assert!(latches.in_the_way_of_span(b"c", b"", Timestamp(60), None).is_some());
        drop(guard);
        assert_eq!(other.standing(Timestamp(51)), Standing::Clear);
        assert!(!slots.has_writer(KeyHash::of(b"b")));
    }

    #[test]
    fn who_is_held_higher_lets_readers_pass() {
        let latches = latches(&Arc::default());
        let guard = latches.try_acquire(keys(&["a"])).ok().expect("free");
        guard.choose(|| Some(Timestamp(10)));
        let set = latches.in_the_way_of_point(b"a", Timestamp(15), None).expect("held below");
        let mut context = Context::from_waker(Waker::noop());
        let mut waits = pin!(set.leaves(Timestamp(10)));
        assert!(waits.as_mut().poll(&mut context).is_pending());
        guard.set().raise(Timestamp(20));
        assert!(waits.poll(&mut context).is_ready());
        assert_eq!(
            (set.standing(Timestamp(15)), set.standing(Timestamp(20))),
            (Standing::Clear, Standing::InTheWay)
        );
    }

    #[test]
    fn keys_that_are_kept_stay_in_the_way_and_tell_who_waits() {
        let slots = Arc::new(Slots::default());
        let (latches, is_wanted) = (latches(&slots), Arc::new(Notify::new()));
        let guard = latches.try_acquire(keys(&["a", "b"])).ok().expect("free");
        guard.choose(|| Some(Timestamp(10)));
        let rest = guard.keep_only(|key| key == "b", Arc::clone(&is_wanted));
        assert!(latches.try_acquire(keys(&["a"])).is_ok() && latches.try_acquire(keys(&["b"])).is_err());
        assert!(latches.in_the_way_of_point(b"b", Timestamp(9), None).is_none());
        let set = latches.in_the_way_of_point(b"b", Timestamp(10), None).expect("held there");
        let mut context = Context::from_waker(Waker::noop());
        let mut is_told = pin!(is_wanted.notified());
        assert!(is_told.as_mut().poll(&mut context).is_pending());
        assert!(pin!(set.released()).poll(&mut context).is_pending());
        assert!(is_told.poll(&mut context).is_ready());
        let stamp = slots.stamp(KeyHash::of(b"b"));
        drop(rest);
        assert_ne!(slots.stamp(KeyHash::of(b"b")), stamp, "who has read below meanwhile must notice");
    }

    #[test]
    fn a_key_is_latched_once() {
        let latches = latches(&Arc::default());
        let first = latches.try_acquire(keys(&["a", "c"])).ok().expect("free");
        let (back, other) = latches.try_acquire(keys(&["b", "c"])).err().expect("taken");
        assert_eq!(back.len(), 2);
        assert!(latches.try_acquire(keys(&["b", "d"])).is_ok());
        drop(first);
        assert_eq!(other.standing(Timestamp::MAX), Standing::Clear);
        assert!(latches.try_acquire(back).is_ok());
    }

    #[test]
    fn a_span_keeps_other_writers_away_and_no_readers() {
        let latches = latches(&Arc::default());
        let span =
            |first, last| latches.try_acquire_span(&Bytes::from_static(first), &Bytes::from_static(last));
        let held = span(b"c", b"e").ok().expect("free");
        assert!(latches.has_spans() && latches.holding(b"d").is_some() && latches.holding(b"f").is_none());
        assert!(latches.try_acquire(keys(&["a", "d"])).is_err() && span(b"a", b"c").is_err());
        assert!(latches.try_acquire(keys(&["b", "f"])).is_ok() && span(b"f", b"g").is_ok());
        assert!(latches.in_the_way_of_span(b"a", b"", Timestamp::MAX, None).is_none());
        drop(held);
        let point = latches.try_acquire(keys(&["d"])).ok().expect("free");
        assert!(!latches.has_spans() && span(b"c", b"e").is_err() && span(b"da", b"e").is_ok());
        drop(point);
    }

    #[test]
    fn searches_pass_over_what_nobody_was_told_of() {
        let latches = latches(&Arc::default());
        let guard = latches.try_acquire(keys(&["b", "d"])).ok().expect("free");
        guard.keep_secret();
        let passed = |ts| latches.passed_by_search(b"a", b"c", Timestamp(ts)).map(|passed| passed.len());
        assert_eq!(passed(9).ok(), Some(0), "it has yet to choose a timestamp, which will be above");
        guard.choose(|| {
            assert!(passed(9).is_err(), "choosing");
            Some(Timestamp(7))
        });
        assert_eq!((passed(6).ok(), passed(9).ok()), (Some(0), Some(1)));
        guard.tell();
        assert_eq!((passed(6).ok(), passed(9).is_err()), (Some(0), true));
        drop(guard);
        assert_eq!(passed(9).ok(), Some(0));
    }

    #[test]
    fn a_poisoned_set_stays() {
        let latches = latches(&Arc::default());
        let guard = latches.try_acquire(keys(&["a"])).ok().expect("free");
        guard.choose(|| Some(Timestamp(7)));
        guard.poison();
        let set = latches.in_the_way_of_point(b"a", Timestamp(9), None).expect("still there");
        assert_eq!(set.standing(Timestamp(9)), Standing::Poisoned);
        assert!(latches.in_the_way_of_point(b"a", Timestamp(6), None).is_none());
    }
}
