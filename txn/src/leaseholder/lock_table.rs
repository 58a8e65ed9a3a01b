//! The lock table: which transaction may change what, for as long as it runs.
//!
//! Locks live in memory. They keep transactions from colliding; that none was lost on the way is
//! what the commit's validation proves (R12). Any bytes can be locked: keys that exist, keys that
//! are absent, and names of objects, which differ in their first byte.
//!
//! Each key has holders, none of which keeps another one out ([`crate::strength`]), and a queue, first come, first
//! served: a request for an object waits also for those before it that would keep it out, so that a stream of readers does
//! not starve a writer. For a row it does not, as in PostgreSQL: while somebody waits to delete a parent, others go on
//! referring to it. Only a holder that wants more goes to the front. Whoever waits holds no latch.
//!
//! A circle of waiting transactions is looked for whenever one begins to wait. Every new edge of the
//! graph of who waits for whom begins or ends at the transaction that makes a request, so a circle
//! is found by the request that closes it, and that one fails, unless it is enough that somebody passes others in a
//! queue. The exception is a holder that was not
//! known ([`LockTable::yield_to`]): it brings edges of its own, which may close circles without the
//! transaction that found it. Of each the youngest transaction fails, while it waits.
//!
//! A session may have a transaction beside the one that it works in, which holds locks that outlive that. While either
//! waits, neither lets go of anything: in the graph they are one.
//!
//! One mutex guards everything: an operation is some hundred nanoseconds, however many wait for the key, and the graph
//! is consistent.

mod deadlock;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
pub use cairn_txn_types::{LockEntry, Owner, Requester};
use hashbrown::HashTable;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::oneshot;

use super::slot::KeyHash;
use crate::strength::Strengths;
use crate::wire::NodeId;
use crate::{Cycle, LockStrength};

/// Answer to a request.
pub enum Attempt {
    /// Held from now on.
    Granted {
        /// How it was held before.
        before: Strengths,
    },
    /// Held before, as strong or stronger.
    AlreadyHeld,
    /// In the queue.
    Waiting(Waiting),
    /// Waiting would close a circle.
    Deadlock(Cycle),
}

/// The lock table of a range.
#[derive(Default)]
pub struct LockTable {
    inner: Mutex<Inner>,
    /// How many keys somebody has locked against all others, or waits to.
    closed: Arc<AtomicUsize>,
}

#[derive(Default)]
struct Inner {
    /// Entries by key; those without holder and waiter are removed.
    entries: HashTable<Entry>,
    waiting: Waiters,
    /// Locks that transactions hold without having asked here: their intents, met by others.
    adopted: BTreeMap<Owner, Vec<HashedKey>>,
    /// Transactions that wait for no lock any more, whatever their sessions do ([`LockTable::set_settled`]).
    settled: BTreeSet<Owner>,
    /// Those of them that somebody outlasts who waits for no other lock, with what wakes him when it is dropped.
    outlasted: Vec<(Requester, oneshot::Sender<()>)>,
    /// Keys that somebody has locked against all others, or waits to, and where their number is shown.
    closed: (BTreeSet<Bytes>, Arc<AtomicUsize>),
    /// The first key that stands for an object.
    objects: Bytes,
}

/// Who waits.
#[derive(Default)]
struct Waiters {
    /// What each waiting transaction waits for.
    keys: BTreeMap<Owner, HashedKey>,
    /// Those of sessions, by node and session.
    of_sessions: BTreeMap<(NodeId, u64), Owner>,
}

impl Waiters {
    fn insert(&mut self, who: Requester, key: HashedKey) {
        assert!(self.keys.insert(who.owner, key).is_none(), "a transaction waits for one lock at a time");
        if who.session != 0 {
            self.of_sessions.insert((who.node, who.session), who.owner);
        }
    }

    fn remove(&mut self, who: &Requester) {
        self.keys.remove(&who.owner);
        if self.of_sessions.get(&(who.node, who.session)) == Some(&who.owner) {
            self.of_sessions.remove(&(who.node, who.session));
        }
    }

    /// The transaction for which a holder does not let go.
    fn of(&self, holder: &Requester) -> Option<Owner> {
        if self.keys.contains_key(&holder.owner) {
            return Some(holder.owner);
        }
        self.of_sessions.get(&(holder.node, holder.session)).copied()
    }
}

type HashedKey = (Bytes, KeyHash);

struct Entry {
    key: HashedKey,
    holders: SmallVec<[Hold; 1]>,
    queue: VecDeque<Request>,
    /// Whether requests wait for those before them, too.
    is_object: bool,
}

#[derive(Clone, Copy)]
struct Hold {
    who: Requester,
    strengths: Strengths,
}

struct Request {
    who: Requester,
    strength: LockStrength,
    /// Wakes the waiting side: it holds the lock, or fails as part of a circle.
    decided: oneshot::Sender<Result<(), Cycle>>,
}

impl LockTable {
    /// An empty table. Keys from `objects` on stand for objects, others for rows.
    pub fn new(objects: Bytes) -> Arc<LockTable> {
        let table = LockTable::default();
        {
            let mut inner = table.inner.lock();
            (inner.closed.1, inner.objects) = (Arc::clone(&table.closed), objects);
        }
        Arc::new(table)
    }

    /// Asks for a lock.
    pub fn lock(
        self: &Arc<LockTable>,
        who: Requester,
        key: &Bytes,
        hash: KeyHash,
        strength: LockStrength,
    ) -> Attempt {
        let mut inner = self.inner.lock();
        if let Some(attempt) = inner.try_lock(who, key, hash, strength) {
            return attempt;
        }
        inner.enqueue(self, who, key, hash, strength, false)
    }

    /// Asks for a lock without a place in its queue; fails if somebody has to be waited for. Where all of these have settled their
    /// commits ([`LockTable::set_settled`]), with what is closed when it is worth it to ask again.
    pub fn try_lock(
        &self,
        who: Requester,
        key: &Bytes,
        hash: KeyHash,
        strength: LockStrength,
    ) -> Result<Attempt, Option<oneshot::Receiver<()>>> {
        let mut inner = self.inner.lock();
        let attempt = inner.try_lock(who, key, hash, strength);
        attempt.ok_or_else(|| inner.outlast_settled(who.owner, key, hash, strength))
    }

    /// Whether somebody has locked an object against all others, or is about to: who would read without a lock has to ask
    /// for one.
    #[inline]
    pub fn has_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst) != 0
    }

    /// `who` was granted `key` and then found that `by` holds it through an intent: `by` becomes the
    /// holder and `who` the first to get it after. Must be called while `by` cannot finish. `before`: how `who` had
    /// held it.
    pub fn yield_to(
        self: &Arc<LockTable>,
        who: Requester,
        key: &Bytes,
        hash: KeyHash,
        strength: LockStrength,
        before: Strengths,
        by: Requester,
    ) -> Attempt {
        let mut inner = self.inner.lock();
        let entry = inner.entry(key, hash);
        entry.keep(who.owner, before);
        let held = entry.held_by(by.owner);
        // An intent excludes others, also where its key had been locked otherwise.
        let is_new = !held.cover(LockStrength::Exclusive);
        if is_new {
            entry.grant(by, LockStrength::Exclusive);
            // It may have asked in the meantime.
            if let Some(position) = entry.queue.iter().position(|request| request.who.owner == by.owner) {
                let request = entry.queue.remove(position).expect("just found");
                inner.waiting.remove(&request.who);
                let _ = request.decided.send(Ok(()));
            } else if held.is_none() {
                inner.adopted.entry(by.owner).or_default().push((key.clone(), hash));
            }
        } else {
            // It may want more, and have waited for `who` alone.
            inner.settle(key, hash);
        }
        let attempt = inner.enqueue(self, who, key, hash, strength, true);
        if !matches!(attempt, Attempt::Deadlock(_)) {
            inner.break_circles_through(by.owner);
        } else if is_new {
            // `who` gives up; whoever is next finds the intent for itself.
            inner.keep(by.owner, key, hash, held);
        }
        attempt
    }

    /// Whether a transaction other than `owner` holds `key` so that it keeps `strength` out.
    pub fn is_held_against(&self, owner: Owner, key: &[u8], hash: KeyHash, strength: LockStrength) -> bool {
        let inner = self.inner.lock();
        inner.find(key, hash).is_some_and(|entry| !entry.admits(owner, strength))
    }

    /// Whether a transaction other than `owner` holds a key from `first` to `last`.
    pub fn is_any_held_by_other(&self, owner: Owner, first: &Bytes, last: &Bytes) -> bool {
        let inner = self.inner.lock();
        let mut between = inner.entries.iter().filter(|entry| *first <= entry.key.0 && entry.key.0 <= *last);
        between.any(|entry| entry.holders.iter().any(|hold| hold.who.owner != owner))
    }

    /// Whether a transaction of another node waits for one of `node`, at a row or at an object that `counts`; or anybody for the end
    /// of its commit.
    pub fn is_awaited(&self, node: NodeId, counts: impl Fn(&[u8]) -> bool) -> bool {
        let inner = self.inner.lock();
        if inner.outlasted.iter().any(|(holder, waiter)| holder.node == node && !waiter.is_closed()) {
            return true;
        }
        inner.awaited().any(|entry| (!entry.is_object || counts(&entry.key.0[..])) && entry.awaits(node))
    }

    /// Lets go of one lock and wakes who may have it now. Not held: nothing happens.
    pub fn release(&self, owner: Owner, key: &[u8], hash: KeyHash) {
        self.keep(owner, key, hash, Strengths::NONE);
    }

    /// A lock is held like this from now on, which is weaker than it was, or not at all.
    pub fn keep(&self, owner: Owner, key: &[u8], hash: KeyHash, kept: Strengths) {
        self.inner.lock().keep(owner, key, hash, kept);
    }

    /// Lets go of `keys` and of whatever `owner` was found to hold.
    pub fn release_all<'a>(&self, owner: Owner, keys: impl Iterator<Item = (&'a Bytes, KeyHash)>) {
        let mut inner = self.inner.lock();
        for (key, hash) in keys {
            inner.keep(owner, key, hash, Strengths::NONE);
        }
        inner.unsettle(owner);
        inner.release_adopted(owner);
    }

    /// Releases the locks that `owner` has here only because others have met its intents ([`LockTable::yield_to`]).
    pub fn release_adopted(&self, owner: Owner) {
        self.inner.lock().release_adopted(owner);
    }

    /// Says whether a transaction of another node has settled its commit over crews. Its locks go behind the answer, when its session may
    /// wait with the next one already, even for these: so until then they are no session's, and part of no circle.
    pub fn set_settled(&self, owner: Owner, is_settled: bool) {
        let mut inner = self.inner.lock();
        if is_settled {
            inner.settled.insert(owner);
        } else {
            inner.unsettle(owner);
        }
    }

    /// Lets go of the lock if nobody waits for it; true if so.
    pub fn release_unless_awaited(&self, owner: Owner, key: &[u8], hash: KeyHash) -> bool {
        let mut inner = self.inner.lock();
        if inner.find(key, hash).is_some_and(|entry| !entry.queue.is_empty()) {
            return false;
        }
        inner.keep(owner, key, hash, Strengths::NONE);
        true
    }

    /// All locks in order of their keys: holders, then those who wait, in their order.
    pub fn list(&self) -> Vec<LockEntry> {
        let inner = self.inner.lock();
        let mut list: Vec<_> = inner.entries.iter().flat_map(|entry| inner.list(entry)).collect();
        drop(inner);
        list.sort_by(|a, b| a.key.cmp(&b.key));
        list
    }

    /// The same of the keys that are waited for.
    pub fn queues(&self) -> Vec<LockEntry> {
        let inner = self.inner.lock();
        inner.awaited().flat_map(|entry| inner.list(entry)).collect()
    }

    /// All entries in order of their keys, for tests and the debugger.
    pub fn describe(&self) -> String {
        let inner = self.inner.lock();
        let mut entries: Vec<&Entry> = inner.entries.iter().collect();
        entries.sort_by(|a, b| a.key.0.cmp(&b.key.0));
        let mut text = String::new();
        for entry in entries {
            let _ = write!(text, "{}:", entry.key.0.escape_ascii());
            for hold in &entry.holders {
                let held: Vec<&str> = hold.strengths.each().map(letters).collect();
                let _ = write!(text, " {}={}", hold.who.session, held.join("+"));
            }
            if !entry.queue.is_empty() {
                text.push_str(" <-");
            }
            for request in &entry.queue {
                let _ = write!(text, " {}={}", request.who.session, letters(request.strength));
            }
            text.push('\n');
        }
        text
    }
}

/// A strength in a few letters.
fn letters(strength: LockStrength) -> &'static str {
    match strength {
        LockStrength::AccessShare => "AS",
        LockStrength::RowShare => "RS",
        LockStrength::RowExclusive => "RX",
        LockStrength::ShareUpdateExclusive => "SUX",
        LockStrength::Share => "S",
        LockStrength::ShareRowExclusive => "SRX",
        LockStrength::Exclusive => "X",
        LockStrength::AccessExclusive => "AX",
        LockStrength::SchemaChange => "SC",
    }
}

/// A request in the queue. [`Waiting::granted`] completes when the lock is held, or fails with the
/// circle that it was part of; dropping it before leaves the queue (or gives the lock back).
pub struct Waiting {
    table: Arc<LockTable>,
    who: Requester,
    key: Bytes,
    hash: KeyHash,
    strength: LockStrength,
    /// How it held the lock before, and goes on to when it gives up.
    before: Strengths,
    receiver: oneshot::Receiver<Result<(), Cycle>>,
    done: bool,
}

impl Waiting {
    /// How the lock is held already.
    pub fn before(&self) -> Strengths {
        self.before
    }

    /// Completes when the lock is held, or with the circle that waiting on would leave closed.
    pub async fn granted(&mut self) -> Result<(), Cycle> {
        let decided =
            (&mut self.receiver).await.expect("a queued request is decided or withdrawn by its waiter");
        self.done = true;
        decided
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if self.done {
            return;
        }
        let mut inner = self.table.inner.lock();
        if let Ok(Err(_)) = self.receiver.try_recv() {
            // It was taken out of the queue to break a circle.
            return;
        }
        inner.waiting.remove(&self.who);
        let Some(entry) = inner.find_mut(&self.key, self.hash) else { return };
        let position = entry
            .queue
            .iter()
            .position(|request| request.who.owner == self.who.owner && request.strength == self.strength);
        if let Some(position) = position {
            entry.queue.remove(position);
        } else {
            // Granted, but nobody will know: back to what it was.
            entry.keep(self.who.owner, self.before);
        }
        inner.settle(&self.key, self.hash);
    }
}

impl Entry {
    fn grant(&mut self, who: Requester, strength: LockStrength) {
        match self.holders.iter_mut().find(|hold| hold.who.owner == who.owner) {
            Some(own) => own.strengths = own.strengths.strengthened(strength),
            None => self.holders.push(Hold { who, strengths: Strengths::of(strength) }),
        }
    }

    /// A holder holds it like this from now on; true if that is a change.
    fn keep(&mut self, owner: Owner, kept: Strengths) -> bool {
        let Some(at) = self.holders.iter().position(|hold| hold.who.owner == owner) else { return false };
        if kept.is_none() {
            self.holders.remove(at);
            return true;
        }
        std::mem::replace(&mut self.holders[at].strengths, kept) != kept
    }

    fn held_by(&self, owner: Owner) -> Strengths {
        let own = self.holders.iter().find(|hold| hold.who.owner == owner);
        own.map_or(Strengths::NONE, |own| own.strengths)
    }

    fn admits(&self, owner: Owner, strength: LockStrength) -> bool {
        self.holders.iter().all(|hold| hold.who.owner == owner || !hold.strengths.exclude(strength))
    }

    /// Whether a request of another node stands behind `node`: which holds it, or has asked for an object before.
    fn awaits(&self, node: NodeId) -> bool {
        let mut queue = self.queue.iter().map(|request| request.who.node);
        let is_before = self.holders.iter().any(|hold| hold.who.node == node)
            || self.is_object && queue.any(|asker| asker == node);
        is_before && queue.any(|asker| asker != node)
    }

    /// The first place in the queue behind holders that want more: they are served in order, too.
    fn front(&self) -> usize {
        let is_holder = |request: &&Request| !self.held_by(request.who.owner).is_none();
        self.queue.iter().take_while(is_holder).count()
    }

    /// Whether somebody has locked it against all others, or waits to.
    fn is_closed(&self) -> bool {
        let closes = LockStrength::AccessExclusive;
        self.holders.iter().any(|hold| hold.strengths.contain(closes))
            || self.queue.iter().any(|request| request.strength == closes)
    }
}

impl Inner {
    /// The entries that somebody waits for, in the order of their keys.
    fn awaited(&self) -> impl Iterator<Item = &Entry> {
        let keys: BTreeSet<&Bytes> = self.waiting.keys.values().map(|(key, _)| key).collect();
        keys.into_iter().filter_map(|key| self.find(key, KeyHash::of(key)))
    }

    /// An entry's holders, then its queue.
    fn list(&self, entry: &Entry) -> impl Iterator<Item = LockEntry> {
        let held = entry.holders.iter().flat_map(|hold| {
            let session = if self.settled.contains(&hold.who.owner) { 0 } else { hold.who.session };
            hold.strengths.each().map(move |strength| (Requester { session, ..hold.who }, strength, true))
        });
        let asked = entry.queue.iter().map(|request| (request.who, request.strength, false));
        let listed =
            |(who, strength, granted)| LockEntry { key: entry.key.0.clone(), who, strength, granted };
        held.chain(asked).map(listed)
    }

    /// A transaction has ended, or goes on behind a commit that has failed.
    fn unsettle(&mut self, owner: Owner) {
        if self.settled.remove(&owner) {
            self.outlasted.retain(|(holder, _)| holder.owner != owner);
        }
    }

    /// What is closed when that is so of a holder that keeps `owner` out; `None`: not all of these have settled.
    fn outlast_settled(
        &mut self,
        owner: Owner,
        key: &[u8],
        hash: KeyHash,
        strength: LockStrength,
    ) -> Option<oneshot::Receiver<()>> {
        let mut last = None;
        for hold in &self.find(key, hash)?.holders {
            if hold.who.owner != owner && hold.strengths.exclude(strength) {
                if !self.settled.contains(&hold.who.owner) {
                    return None;
                }
                last = Some(hold.who);
            }
        }
        let holder = last?;
        let (waiter, has_ended) = oneshot::channel();
        self.outlasted.push((holder, waiter));
        Some(has_ended)
    }

    fn release_adopted(&mut self, owner: Owner) {
        if !self.adopted.is_empty() {
            for (key, hash) in self.adopted.remove(&owner).unwrap_or_default() {
                self.keep(owner, &key, hash, Strengths::NONE);
            }
        }
    }

    fn find(&self, key: &[u8], hash: KeyHash) -> Option<&Entry> {
        self.entries.find(hash.0, |entry| entry.key.0 == key)
    }

    fn find_mut(&mut self, key: &[u8], hash: KeyHash) -> Option<&mut Entry> {
        self.entries.find_mut(hash.0, |entry| entry.key.0 == key)
    }

    fn entry(&mut self, key: &Bytes, hash: KeyHash) -> &mut Entry {
        let is_object = *key >= self.objects;
        self.entries
            .entry(hash.0, |entry| entry.key.0 == *key, |entry| entry.key.1.0)
            .or_insert_with(|| Entry {
                key: (key.clone(), hash),
                holders: SmallVec::new(),
                queue: VecDeque::new(),
                is_object,
            })
            .into_mut()
    }

    /// `None`: it would have to wait.
    fn try_lock(
        &mut self,
        who: Requester,
        key: &Bytes,
        hash: KeyHash,
        strength: LockStrength,
    ) -> Option<Attempt> {
        let entry = self.entry(key, hash);
        let before = entry.held_by(who.owner);
        if before.cover(strength) {
            return Some(Attempt::AlreadyHeld);
        }
        let kept_out = |request: &Request| Strengths::of(request.strength).exclude(strength);
        let queues = entry.is_object && before.is_none();
        if !entry.admits(who.owner, strength) || queues && entry.queue.iter().any(kept_out) {
            return None;
        }
        entry.grant(who, strength);
        if strength == LockStrength::AccessExclusive {
            self.close(key);
        }
        Some(Attempt::Granted { before })
    }

    fn enqueue(
        &mut self,
        table: &Arc<LockTable>,
        who: Requester,
        key: &Bytes,
        hash: KeyHash,
        strength: LockStrength,
        front: bool,
    ) -> Attempt {
        let (decided, receiver) = oneshot::channel();
        let entry = self.entry(key, hash);
        let before = entry.held_by(who.owner);
        let request = Request { who, strength, decided };
        if front || !before.is_none() {
            let at = entry.front();
            entry.queue.insert(at, request);
        } else {
            entry.queue.push_back(request);
        }
        self.waiting.insert(who, (key.clone(), hash));
        if strength == LockStrength::AccessExclusive {
            self.close(key);
        }
        let mut waiting = Waiting {
            table: Arc::clone(table),
            who,
            key: key.clone(),
            hash,
            strength,
            before,
            receiver,
            done: false,
        };
        let circle = self.circle(who.owner);
        let Some(circle) = circle.filter(|circle| !self.let_pass(who.owner, circle)) else {
            return Attempt::Waiting(waiting);
        };
        let told = self.tell(&circle);
        // Withdraw by hand: dropping `waiting` would take the mutex again.
        waiting.done = true;
        self.waiting.remove(&who);
        let entry = self.find_mut(key, hash).expect("just entered");
        let position = entry.queue.iter().position(|request| request.who.owner == who.owner);
        entry.queue.remove(position.expect("just queued"));
        self.settle(key, hash);
        Attempt::Deadlock(told)
    }

    fn keep(&mut self, owner: Owner, key: &[u8], hash: KeyHash, kept: Strengths) {
        if self.find_mut(key, hash).is_some_and(|entry| entry.keep(owner, kept)) {
            self.settle(key, hash);
        }
    }

    /// Grants what can be granted, in the order of the queue; removes an entry that nobody needs.
    fn settle(&mut self, key: &[u8], hash: KeyHash) {
        let Inner { entries, waiting, .. } = self;
        let Ok(mut occupied) = entries.find_entry(hash.0, |entry| entry.key.0 == key) else { return };
        let entry = occupied.get_mut();
        let (mut at, mut before) = (0, Strengths::NONE);
        while let Some(request) = entry.queue.get(at) {
            let strength = request.strength;
            if entry.is_object && before.exclude(strength) || !entry.admits(request.who.owner, strength) {
                (at, before) = (at + 1, before.with(strength));
                continue;
            }
            let request = entry.queue.remove(at).expect("looked at");
            entry.grant(request.who, strength);
            waiting.remove(&request.who);
            // A receiver that is gone takes the lock back in its `Drop`, which waits for the mutex.
            let _ = request.decided.send(Ok(()));
        }
        let is_closed = entry.is_closed();
        if entry.holders.is_empty() && entry.queue.is_empty() {
            occupied.remove();
        }
        if !is_closed {
            self.open(key);
        }
    }

    /// Reads without a lock of their own are to stop.
    fn close(&mut self, key: &Bytes) {
        let (keys, count) = &mut self.closed;
        keys.insert(key.clone());
        count.store(keys.len(), Ordering::SeqCst);
    }

    /// They may go on.
    fn open(&mut self, key: &[u8]) {
        let (keys, count) = &mut self.closed;
        if !keys.is_empty() && keys.remove(key) {
            count.store(keys.len(), Ordering::SeqCst);
        }
    }
}
