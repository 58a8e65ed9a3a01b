//! The lock table: row and object locks, held until the transaction ends.
//!
//! Locks exist only in memory. They prevent conflicts, but can be lost; commit-time validation
//! proves that none was (invariant `validate-locks`). Any byte string can be locked: existing keys,
//! absent keys, and object names, which differ from row keys in their first byte.
//!
//! Each key has a set of mutually compatible holders ([`crate::strength`]) and a FIFO queue. A
//! request for an object also waits for conflicting requests ahead of it, so that a stream of
//! readers cannot starve a writer. A request for a row does not, as in PostgreSQL: while one
//! transaction waits to delete a parent row, others can still reference it. Lock upgrades go to the
//! front of the queue. A waiter holds no latch.
//!
//! # Deadlock detection
//!
//! The table searches for a cycle whenever a request starts to wait. Every new edge of the wait-for
//! graph starts or ends at the requesting transaction, so the request that closes a cycle finds it.
//! That request fails, unless reordering a queue breaks the cycle.
//!
//! The exception is a holder that is discovered through its intent ([`LockTable::yield_to`]). It
//! adds edges of its own, which can close cycles that do not include the discovering transaction.
//! In each such cycle, the youngest transaction fails while it waits.
//!
//! A session can have a second transaction for locks that outlive its current one. While either
//! waits, neither releases anything, so they are one vertex in the graph.
//!
//! A single mutex guards the table. An operation takes a few hundred nanoseconds regardless of
//! queue length, and the graph is always consistent.

mod deadlock;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use hashbrown::HashTable;
use smallvec::SmallVec;
use tokio::sync::oneshot;

use super::sync::{AtomicUsize, Mutex};
use crate::rpc::NodeId;
use crate::state::key_hash::KeyHash;
use crate::strength::StrengthSet;
use crate::{DeadlockCycle, LockStrength, TxnError};

pub use cairn_txn_types::{LockEntry, LockOwner, Requester};

/// The result of a lock request.
pub enum LockAttempt {
    /// The lock was granted.
    Granted {
        /// The strengths held before.
        before: StrengthSet,
    },
    /// The lock was already held at least as strongly.
    AlreadyHeld,
    /// The request was queued.
    Waiting(LockWait),
    /// Waiting would cause a deadlock.
    Deadlock(DeadlockCycle),
}

/// The lock table of a shard.
#[derive(Default)]
pub struct LockTable {
    inner: Mutex<Inner>,
    /// The number of keys with an ACCESS EXCLUSIVE holder or waiter.
    read_blocking_count: Arc<AtomicUsize>,
}

#[derive(Default)]
struct Inner {
    /// Entries by key. An entry without holders or waiters is removed.
    entries: HashTable<KeyLocks>,
    waiting: Waiters,
    /// Locks that were not requested here, but added when another transaction met the holder's
    /// intent.
    discovered: BTreeMap<LockOwner, Vec<HashedKey>>,
    /// Transactions that will request no more locks, whatever their sessions do
    /// ([`LockTable::set_validated`]).
    validated: BTreeSet<LockOwner>,
    /// Validated transactions that a NOWAIT or SKIP LOCKED request is waiting for. Dropping the
    /// sender wakes the request.
    validated_waits: Vec<(Requester, oneshot::Sender<()>)>,
    /// The keys with an ACCESS EXCLUSIVE holder or waiter, and the shared count of them.
    read_blocking: (BTreeSet<Bytes>, Arc<AtomicUsize>),
    /// See [`LockTable::set_external_wait`].
    external_waits: BTreeMap<LockOwner, Vec<LockEntry>>,
    /// The first object key.
    objects: Bytes,
}

/// The waiting transactions.
#[derive(Default)]
struct Waiters {
    /// The key that each one waits for.
    keys: BTreeMap<LockOwner, HashedKey>,
    /// The waiting transaction of each session, by node and session.
    by_session: BTreeMap<(NodeId, u64), LockOwner>,
}

impl Waiters {
    fn insert(&mut self, requester: Requester, key: HashedKey) {
        assert!(
            self.keys.insert(requester.owner, key).is_none(),
            "a transaction waits for one lock at a time"
        );
        if requester.session != 0 {
            self.by_session.insert((requester.node, requester.session), requester.owner);
        }
    }

    fn remove(&mut self, requester: &Requester) {
        self.keys.remove(&requester.owner);
        if self.by_session.get(&(requester.node, requester.session)) == Some(&requester.owner) {
            self.by_session.remove(&(requester.node, requester.session));
        }
    }

    /// Returns the waiting transaction that keeps `holder` from releasing its locks: itself, or
    /// another of its session.
    fn waiter_for(&self, holder: &Requester) -> Option<LockOwner> {
        if self.keys.contains_key(&holder.owner) {
            return Some(holder.owner);
        }
        self.by_session.get(&(holder.node, holder.session)).copied()
    }
}

type HashedKey = (Bytes, KeyHash);

struct KeyLocks {
    key: HashedKey,
    holders: SmallVec<[LockHolder; 1]>,
    queue: VecDeque<QueuedRequest>,
    /// Whether requests also wait for conflicting requests ahead of them.
    is_object: bool,
}

#[derive(Clone, Copy)]
struct LockHolder {
    requester: Requester,
    strengths: StrengthSet,
    /// The same, without the strength that a request is still checking
    /// ([`LockTable::set_checked`]).
    checked: StrengthSet,
}

struct QueuedRequest {
    requester: Requester,
    strength: LockStrength,
    /// Wakes the waiter, with the lock or with a deadlock.
    decided: oneshot::Sender<Result<(), DeadlockCycle>>,
}

impl LockTable {
    /// Creates an empty table. Keys at or above `objects` identify objects; lower ones identify
    /// rows.
    pub fn new(objects: Bytes) -> Arc<LockTable> {
        let table = LockTable::default();
        {
            let mut inner = table.inner.lock();
            (inner.read_blocking.1, inner.objects) = (Arc::clone(&table.read_blocking_count), objects);
        }
        Arc::new(table)
    }

    /// Requests a lock, and queues the request if it conflicts.
    pub fn lock(
        self: &Arc<LockTable>,
        requester: Requester,
        key: &Bytes,
        hash: KeyHash,
        strength: LockStrength,
    ) -> LockAttempt {
        let mut inner = self.inner.lock();
        if let Some(attempt) = inner.try_lock(requester, key, hash, strength) {
            return attempt;
        }
        inner.enqueue(self, requester, key, hash, strength, false)
    }

    /// Requests a lock without queueing, and fails if it conflicts. If all conflicting holders have
    /// validated their commits ([`LockTable::set_validated`]), the error contains a channel that
    /// closes when a retry is worthwhile.
    pub fn try_lock(
        &self,
        requester: Requester,
        key: &Bytes,
        hash: KeyHash,
        strength: LockStrength,
    ) -> Result<LockAttempt, Option<oneshot::Receiver<()>>> {
        let mut inner = self.inner.lock();
        let attempt = inner.try_lock(requester, key, hash, strength);
        attempt.ok_or_else(|| inner.wait_for_validated(requester.owner, key, hash, strength))
    }

    /// Records that a granted request has met no conflict outside this table, such as an intent or
    /// a strong lock at another shard. Only then is its lock handed over.
    ///
    /// `check_lease` runs under the mutex. A handover, which follows the end of the lease,
    /// therefore has the lock only if this succeeds, and cannot miss it then.
    pub(crate) fn set_checked(
        &self,
        owner: LockOwner,
        key: &[u8],
        hash: KeyHash,
        strength: LockStrength,
        check_lease: impl FnOnce() -> Result<(), TxnError>,
    ) -> Result<(), TxnError> {
        let mut inner = self.inner.lock();
        check_lease()?;
        if let Some(entry) = inner.find_mut(key, hash) {
            entry.set_checked(owner, strength);
        }
        Ok(())
    }

    /// Grants a lock that an earlier leaseholder has checked. Returns false if it conflicts.
    pub(crate) fn restore(
        &self,
        requester: Requester,
        key: &Bytes,
        hash: KeyHash,
        strength: LockStrength,
    ) -> bool {
        let mut inner = self.inner.lock();
        let is_free = inner.try_lock(requester, key, hash, strength).is_some();
        if is_free {
            inner.entry(key, hash).set_checked(requester.owner, strength);
        }
        is_free
    }

    /// Returns the channel with which [`LockTable::try_lock`] would fail, without taking a lock.
    pub(crate) fn wait_for_validated(
        &self,
        key: &[u8],
        strength: LockStrength,
    ) -> Option<oneshot::Receiver<()>> {
        self.inner.lock().wait_for_validated(0, key, KeyHash::of(key), strength)
    }

    /// Returns whether any object has an ACCESS EXCLUSIVE holder or waiter. If so, reads that
    /// normally take no object lock must take one.
    #[inline]
    pub fn has_read_blocking_lock(&self) -> bool {
        self.read_blocking_count.load(Ordering::SeqCst) != 0
    }

    /// Handles a lock that `requester` was granted before finding that `by` has an intent on the
    /// key. Makes `by` a holder with the strength of that `intent`, and puts `requester` first in
    /// the queue, with only the strengths that it held `before`.
    ///
    /// The caller must prevent `by` from finishing during the call.
    pub fn yield_to(
        self: &Arc<LockTable>,
        requester: Requester,
        key: &Bytes,
        hash: KeyHash,
        strength: LockStrength,
        before: StrengthSet,
        (by, intent): (Requester, LockStrength),
    ) -> LockAttempt {
        let mut inner = self.inner.lock();
        let entry = inner.entry(key, hash);
        entry.downgrade(requester.owner, before);
        let held = entry.held_by(by.owner);
        let is_new = !held.covers(intent);
        if is_new {
            entry.grant(by, intent);
            entry.set_checked(by.owner, intent);
            // The intent's transaction may have queued for the key in the meantime.
            let is_granted = |request: &QueuedRequest| {
                request.requester.owner == by.owner
                    && (intent == LockStrength::Exclusive || StrengthSet::of(intent).covers(request.strength))
            };
            if let Some(position) = entry.queue.iter().position(is_granted) {
                let request = entry.queue.remove(position).expect("just found");
                inner.waiting.remove(&request.requester);
                let _ = request.decided.send(Ok(()));
            } else if held.is_empty() {
                inner.discovered.entry(by.owner).or_default().push((key.clone(), hash));
            }
        }
        if !is_new || intent != LockStrength::Exclusive {
            // The requester alone may have been blocking an upgrade of `by`, or a KEY SHARE lock.
            inner.grant_waiters(key, hash);
        }
        let attempt = inner.enqueue(self, requester, key, hash, strength, true);
        if !matches!(attempt, LockAttempt::Deadlock(_)) {
            inner.break_cycles_through(by.owner);
        } else if is_new {
            // The requester gives up. The next holder will discover the intent again.
            inner.downgrade(by.owner, key, hash, held);
        }
        attempt
    }

    /// Returns whether a transaction other than `owner` holds `key` in a mode that conflicts with
    /// `strength`.
    pub fn has_conflicting_holder(
        &self,
        owner: LockOwner,
        key: &[u8],
        hash: KeyHash,
        strength: LockStrength,
    ) -> bool {
        let inner = self.inner.lock();
        inner.find(key, hash).is_some_and(|entry| !entry.admits(owner, strength))
    }

    /// Returns whether a transaction other than `owner` holds any key from `first` to `last`.
    pub fn is_any_held_by_other(&self, owner: LockOwner, first: &Bytes, last: &Bytes) -> bool {
        let inner = self.inner.lock();
        // Most locks are those of the bulk writer itself, and reading a key is a cache miss.
        let is_foreign = |entry: &&KeyLocks| entry.holders.iter().any(|hold| hold.requester.owner != owner);
        inner.entries.iter().filter(is_foreign).any(|entry| *first <= entry.key.0 && entry.key.0 <= *last)
    }

    /// Returns whether a transaction of `node` blocks one of another node, on a row or on an object
    /// for which `counts` is true, or whether any request is waiting for it to finish its commit.
    pub fn is_node_blocking(&self, node: NodeId, counts: impl Fn(&[u8]) -> bool) -> bool {
        let inner = self.inner.lock();
        if inner.validated_waits.iter().any(|(holder, waiter)| holder.node == node && !waiter.is_closed()) {
            return true;
        }
        inner
            .contended()
            .any(|entry| (!entry.is_object || counts(&entry.key.0[..])) && entry.is_blocked_by(node))
    }

    /// Releases a lock and grants it to waiters. Does nothing if it is not held.
    pub fn release(&self, owner: LockOwner, key: &[u8], hash: KeyHash) {
        self.downgrade(owner, key, hash, StrengthSet::NONE);
    }

    /// Reduces a lock to the strengths `retained`, which may be empty and must have been checked.
    pub fn downgrade(&self, owner: LockOwner, key: &[u8], hash: KeyHash, retained: StrengthSet) {
        self.inner.lock().downgrade(owner, key, hash, retained);
    }

    /// Releases `keys` and all discovered locks of `owner`.
    pub fn release_all<'a>(&self, owner: LockOwner, keys: impl Iterator<Item = (&'a Bytes, KeyHash)>) {
        let mut inner = self.inner.lock();
        for (key, hash) in keys {
            inner.downgrade(owner, key, hash, StrengthSet::NONE);
        }
        inner.clear_validated(owner);
        inner.release_discovered(owner);
    }

    /// Releases the locks that `owner` holds only because other transactions met its intents
    /// ([`LockTable::yield_to`]).
    pub fn release_discovered(&self, owner: LockOwner) {
        self.inner.lock().release_discovered(owner);
    }

    /// Sets whether a remote transaction has validated its multi-shard commit.
    ///
    /// Its locks are released after the acknowledgement, when its session's next transaction may
    /// already be waiting, even for these locks. Until then they therefore belong to no session,
    /// and cannot be part of a deadlock.
    pub fn set_validated(&self, owner: LockOwner, is_validated: bool) {
        let mut inner = self.inner.lock();
        if is_validated {
            inner.validated.insert(owner);
        } else {
            inner.clear_validated(owner);
        }
    }

    /// Returns the mark of [`LockTable::set_validated`].
    pub(crate) fn is_validated(&self, owner: LockOwner) -> bool {
        self.inner.lock().validated.contains(&owner)
    }

    /// Releases the lock if it has no waiters, and returns whether it did.
    pub fn release_if_uncontended(&self, owner: LockOwner, key: &[u8], hash: KeyHash) -> bool {
        let mut inner = self.inner.lock();
        if inner.find(key, hash).is_some_and(|entry| !entry.queue.is_empty()) {
            return false;
        }
        inner.downgrade(owner, key, hash, StrengthSet::NONE);
        true
    }

    /// Adds `entries` to the listings of this table, or removes them if there are none. They are a
    /// request of `owner` that waits outside the queues, and the locks elsewhere that block it.
    pub(crate) fn set_external_wait(&self, owner: LockOwner, entries: Vec<LockEntry>) {
        let waits = &mut self.inner.lock().external_waits;
        if entries.is_empty() {
            waits.remove(&owner);
        } else {
            waits.insert(owner, entries);
        }
    }

    /// Lists all locks in key order. For each key, the holders come first, then the waiters in
    /// queue order.
    pub fn list(&self) -> Vec<LockEntry> {
        let inner = self.inner.lock();
        let mut list: Vec<_> = inner.entries.iter().flat_map(|entry| inner.list(entry)).collect();
        list.extend(inner.external_waits.values().flatten().cloned());
        drop(inner);
        in_listing_order(list)
    }

    /// Lists the checked locks in key order. Unlike [`LockTable::list`], it gives the sessions of
    /// validated transactions too.
    pub(crate) fn checked(&self) -> Vec<LockEntry> {
        let inner = self.inner.lock();
        in_listing_order(inner.entries.iter().flat_map(|entry| entry.granted(|hold| hold.checked)).collect())
    }

    /// Like [`LockTable::list`], but only for keys that have waiters.
    pub fn wait_queues(&self) -> Vec<LockEntry> {
        let inner = self.inner.lock();
        let queued = inner.contended().flat_map(|entry| inner.list(entry));
        in_listing_order(queued.chain(inner.external_waits.values().flatten().cloned()).collect())
    }

    /// Describes all entries in key order, for tests and debugging.
    pub fn describe(&self) -> String {
        let inner = self.inner.lock();
        let mut entries: Vec<&KeyLocks> = inner.entries.iter().collect();
        entries.sort_by(|a, b| a.key.0.cmp(&b.key.0));
        let mut text = String::new();
        for entry in entries {
            let _ = write!(text, "{}:", entry.key.0.escape_ascii());
            for hold in &entry.holders {
                let held: Vec<&str> = hold.strengths.iter().map(abbreviation).collect();
                let _ = write!(text, " {}={}", hold.requester.session, held.join("+"));
            }
            if !entry.queue.is_empty() {
                text.push_str(" <-");
            }
            for request in &entry.queue {
                let _ = write!(text, " {}={}", request.requester.session, abbreviation(request.strength));
            }
            text.push('\n');
        }
        text
    }
}

fn in_listing_order(mut list: Vec<LockEntry>) -> Vec<LockEntry> {
    list.sort_by(|a, b| (&a.key, !a.granted).cmp(&(&b.key, !b.granted)));
    list.dedup();
    list
}

fn abbreviation(strength: LockStrength) -> &'static str {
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

/// A queued request. [`LockWait::granted`] completes when the lock is granted or the request is
/// chosen as a deadlock victim. Dropping it earlier leaves the queue, or returns a lock that was
/// just granted.
pub struct LockWait {
    table: Arc<LockTable>,
    requester: Requester,
    key: Bytes,
    hash: KeyHash,
    strength: LockStrength,
    /// The strengths held before, which remain if the request is abandoned.
    before: StrengthSet,
    receiver: oneshot::Receiver<Result<(), DeadlockCycle>>,
    done: bool,
}

impl LockWait {
    /// Returns the strengths that are already held.
    pub fn before(&self) -> StrengthSet {
        self.before
    }

    /// Waits until the lock is granted, or returns the deadlock that this request must break.
    pub async fn granted(&mut self) -> Result<(), DeadlockCycle> {
        let decided =
            (&mut self.receiver).await.expect("a queued request is decided or withdrawn by its waiter");
        self.done = true;
        decided
    }
}

impl Drop for LockWait {
    fn drop(&mut self) {
        if self.done {
            return;
        }
        let mut inner = self.table.inner.lock();
        if let Ok(Err(_)) = self.receiver.try_recv() {
            // The request was removed from the queue to break a deadlock.
            return;
        }
        inner.waiting.remove(&self.requester);
        let Some(entry) = inner.find_mut(&self.key, self.hash) else { return };
        let position = entry.queue.iter().position(|request| {
            request.requester.owner == self.requester.owner && request.strength == self.strength
        });
        if let Some(position) = position {
            entry.queue.remove(position);
        } else {
            // The lock was granted but the waiter is gone, so restore the previous strengths.
            entry.downgrade(self.requester.owner, self.before);
        }
        inner.grant_waiters(&self.key, self.hash);
    }
}

impl KeyLocks {
    fn grant(&mut self, requester: Requester, strength: LockStrength) {
        match self.holders.iter_mut().find(|hold| hold.requester.owner == requester.owner) {
            Some(own) => own.strengths = own.strengths.strengthened(strength),
            None => self.holders.push(LockHolder {
                requester,
                strengths: StrengthSet::of(strength),
                checked: StrengthSet::NONE,
            }),
        }
    }

    fn set_checked(&mut self, owner: LockOwner, strength: LockStrength) {
        let own = self.holders.iter_mut().find(|hold| hold.requester.owner == owner);
        if let Some(own) = own.filter(|own| !own.checked.covers(strength)) {
            own.checked = own.checked.strengthened(strength);
        }
    }

    /// Sets a holder's strengths, and returns whether they changed.
    fn downgrade(&mut self, owner: LockOwner, retained: StrengthSet) -> bool {
        let Some(at) = self.holders.iter().position(|hold| hold.requester.owner == owner) else {
            return false;
        };
        if retained.is_empty() {
            self.holders.remove(at);
            return true;
        }
        self.holders[at].checked = retained;
        std::mem::replace(&mut self.holders[at].strengths, retained) != retained
    }

    fn held_by(&self, owner: LockOwner) -> StrengthSet {
        let own = self.holders.iter().find(|hold| hold.requester.owner == owner);
        own.map_or(StrengthSet::NONE, |own| own.strengths)
    }

    fn admits(&self, owner: LockOwner, strength: LockStrength) -> bool {
        self.holders
            .iter()
            .all(|hold| hold.requester.owner == owner || !hold.strengths.conflicts_with(strength))
    }

    /// Returns whether a request of another node waits for `node`, which holds the lock or is ahead
    /// in an object's queue.
    fn is_blocked_by(&self, node: NodeId) -> bool {
        let mut queue = self.queue.iter().map(|request| request.requester.node);
        let is_before = self.holders.iter().any(|hold| hold.requester.node == node)
            || self.is_object && queue.any(|requesting_node| requesting_node == node);
        is_before && queue.any(|requesting_node| requesting_node != node)
    }

    /// Returns the queue position after the pending upgrades, which are served in order too.
    fn front(&self) -> usize {
        let is_holder = |request: &&QueuedRequest| !self.held_by(request.requester.owner).is_empty();
        self.queue.iter().take_while(is_holder).count()
    }

    /// Lists each of the `strengths` of each holder.
    fn granted(&self, strengths: fn(&LockHolder) -> StrengthSet) -> impl Iterator<Item = LockEntry> {
        self.holders.iter().flat_map(move |hold| {
            let (key, requester) = (&self.key.0, hold.requester);
            strengths(hold).iter().map(move |strength| LockEntry {
                key: key.clone(),
                requester,
                strength,
                granted: true,
            })
        })
    }

    /// Returns whether the key has an ACCESS EXCLUSIVE holder or waiter.
    fn blocks_reads(&self) -> bool {
        let blocking = LockStrength::AccessExclusive;
        self.holders.iter().any(|hold| hold.strengths.contains(blocking))
            || self.queue.iter().any(|request| request.strength == blocking)
    }
}

impl Inner {
    /// Returns the entries that have waiters, in key order.
    fn contended(&self) -> impl Iterator<Item = &KeyLocks> {
        let keys: BTreeSet<&Bytes> = self.waiting.keys.values().map(|(key, _)| key).collect();
        keys.into_iter().filter_map(|key| self.find(key, KeyHash::of(key)))
    }

    /// Lists an entry's holders, then its queue.
    fn list(&self, entry: &KeyLocks) -> impl Iterator<Item = LockEntry> {
        let held = entry.granted(|hold| hold.strengths).map(|mut lock| {
            if self.validated.contains(&lock.requester.owner) {
                lock.requester.session = 0;
            }
            lock
        });
        let queued = entry.queue.iter().map(|request| LockEntry {
            key: entry.key.0.clone(),
            requester: request.requester,
            strength: request.strength,
            granted: false,
        });
        held.chain(queued)
    }

    /// Clears the validated mark of a transaction that has ended, or continues after a failed
    /// commit.
    fn clear_validated(&mut self, owner: LockOwner) {
        if self.validated.remove(&owner) {
            self.validated_waits.retain(|(holder, _)| holder.owner != owner);
        }
    }

    /// If all holders that block `owner` are validated, returns a channel that closes when one of
    /// them loses that mark.
    fn wait_for_validated(
        &mut self,
        owner: LockOwner,
        key: &[u8],
        hash: KeyHash,
        strength: LockStrength,
    ) -> Option<oneshot::Receiver<()>> {
        let mut last = None;
        for hold in &self.find(key, hash)?.holders {
            if hold.requester.owner != owner && hold.strengths.conflicts_with(strength) {
                if !self.validated.contains(&hold.requester.owner) {
                    return None;
                }
                last = Some(hold.requester);
            }
        }
        let holder = last?;
        let (waiter, has_ended) = oneshot::channel();
        self.validated_waits.push((holder, waiter));
        Some(has_ended)
    }

    fn release_discovered(&mut self, owner: LockOwner) {
        if !self.discovered.is_empty() {
            for (key, hash) in self.discovered.remove(&owner).unwrap_or_default() {
                self.downgrade(owner, &key, hash, StrengthSet::NONE);
            }
        }
    }

    fn find(&self, key: &[u8], hash: KeyHash) -> Option<&KeyLocks> {
        self.entries.find(hash.0, |entry| entry.key.0 == key)
    }

    fn find_mut(&mut self, key: &[u8], hash: KeyHash) -> Option<&mut KeyLocks> {
        self.entries.find_mut(hash.0, |entry| entry.key.0 == key)
    }

    fn entry(&mut self, key: &Bytes, hash: KeyHash) -> &mut KeyLocks {
        let is_object = *key >= self.objects;
        self.entries
            .entry(hash.0, |entry| entry.key.0 == *key, |entry| entry.key.1.0)
            .or_insert_with(|| KeyLocks {
                key: (key.clone(), hash),
                holders: SmallVec::new(),
                queue: VecDeque::new(),
                is_object,
            })
            .into_mut()
    }

    /// Returns `None` if the request would have to wait.
    fn try_lock(
        &mut self,
        requester: Requester,
        key: &Bytes,
        hash: KeyHash,
        strength: LockStrength,
    ) -> Option<LockAttempt> {
        let entry = self.entry(key, hash);
        let before = entry.held_by(requester.owner);
        if before.covers(strength) {
            return Some(LockAttempt::AlreadyHeld);
        }
        let conflicts = |request: &QueuedRequest| StrengthSet::of(request.strength).conflicts_with(strength);
        let queues = entry.is_object && before.is_empty();
        if !entry.admits(requester.owner, strength) || queues && entry.queue.iter().any(conflicts) {
            return None;
        }
        entry.grant(requester, strength);
        if strength == LockStrength::AccessExclusive {
            self.block_reads(key);
        }
        Some(LockAttempt::Granted { before })
    }

    fn enqueue(
        &mut self,
        table: &Arc<LockTable>,
        requester: Requester,
        key: &Bytes,
        hash: KeyHash,
        strength: LockStrength,
        front: bool,
    ) -> LockAttempt {
        let (decided, receiver) = oneshot::channel();
        let entry = self.entry(key, hash);
        let before = entry.held_by(requester.owner);
        let request = QueuedRequest { requester, strength, decided };
        if front || !before.is_empty() {
            let at = entry.front();
            entry.queue.insert(at, request);
        } else {
            entry.queue.push_back(request);
        }
        self.waiting.insert(requester, (key.clone(), hash));
        if strength == LockStrength::AccessExclusive {
            self.block_reads(key);
        }
        let mut waiting = LockWait {
            table: Arc::clone(table),
            requester,
            key: key.clone(),
            hash,
            strength,
            before,
            receiver,
            done: false,
        };
        let cycle = self.find_cycle(requester.owner);
        let Some(cycle) = cycle.filter(|cycle| !self.try_reorder(requester.owner, cycle)) else {
            return LockAttempt::Waiting(waiting);
        };
        let deadlock = self.describe_cycle(&cycle);
        // Withdraw the request manually, because dropping `waiting` would lock the mutex again.
        waiting.done = true;
        self.waiting.remove(&requester);
        let entry = self.find_mut(key, hash).expect("just entered");
        let position = entry.queue.iter().position(|request| request.requester.owner == requester.owner);
        entry.queue.remove(position.expect("just queued"));
        self.grant_waiters(key, hash);
        LockAttempt::Deadlock(deadlock)
    }

    fn downgrade(&mut self, owner: LockOwner, key: &[u8], hash: KeyHash, retained: StrengthSet) {
        if self.find_mut(key, hash).is_some_and(|entry| entry.downgrade(owner, retained)) {
            self.grant_waiters(key, hash);
        }
    }

    /// Grants all requests that can be granted, in queue order, and removes the entry if it is
    /// unused.
    fn grant_waiters(&mut self, key: &[u8], hash: KeyHash) {
        let Inner { entries, waiting, .. } = self;
        let Ok(mut occupied) = entries.find_entry(hash.0, |entry| entry.key.0 == key) else { return };
        let entry = occupied.get_mut();
        let (mut at, mut before) = (0, StrengthSet::NONE);
        while let Some(request) = entry.queue.get(at) {
            let strength = request.strength;
            if entry.is_object && before.conflicts_with(strength)
                || !entry.admits(request.requester.owner, strength)
            {
                (at, before) = (at + 1, before.with(strength));
                continue;
            }
            let request = entry.queue.remove(at).expect("the index is in bounds");
            entry.grant(request.requester, strength);
            waiting.remove(&request.requester);
            // If the receiver is gone, its `Drop` is waiting for the mutex and will return the
            // lock.
            let _ = request.decided.send(Ok(()));
        }
        let blocks_reads = entry.blocks_reads();
        if entry.holders.is_empty() && entry.queue.is_empty() {
            occupied.remove();
        }
        if !blocks_reads {
            self.unblock_reads(key);
        }
    }

    /// Makes reads take object locks.
    fn block_reads(&mut self, key: &Bytes) {
        let (keys, count) = &mut self.read_blocking;
        keys.insert(key.clone());
        count.store(keys.len(), Ordering::SeqCst);
    }

    /// Reverts [`Inner::block_reads`] for one key.
    fn unblock_reads(&mut self, key: &[u8]) {
        let (keys, count) = &mut self.read_blocking;
        if !keys.is_empty() && keys.remove(key) {
            count.store(keys.len(), Ordering::SeqCst);
        }
    }
}
