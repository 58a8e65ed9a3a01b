//! The locks that a transaction holds in a leaseholder's lock table, and the versions that it
//! observed under them.
//!
//! In-memory locks can be lost, so the commit validates each observed version (invariant
//! `validate-locks`).

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::effects::SupersededVersion;
use cairn_kv::mvcc::SeqNum;
use cairn_kv::tunable;
use hashbrown::HashTable;
use smallvec::{SmallVec, smallvec};

use super::buffer::{BufferedValue, Values};
use crate::LockStrength;
use crate::state::key_hash::{KeyHash, SlotVersion};
use crate::strength::StrengthSet;

/// The version of a key that was read under a lock. The commit validates that it is still the
/// newest (invariant `validate-locks`).
#[derive(Clone, Debug, PartialEq)]
pub struct ObservedVersion {
    /// The version's timestamp, even for a tombstone. Zero if the `data` column family had no
    /// version.
    pub ts: Timestamp,
    /// No newer version existed up to this timestamp.
    pub upto: Timestamp,
    /// The slot version before the read.
    pub slot_version: SlotVersion,
    /// A copy of the version, if it was cached ([`HeldLocks::record_observed`]). The commit's Raft
    /// command carries it, which saves every replica a lookup.
    pub version: Option<SupersededVersion>,
}

/// Larger values are not cached.
const MAX_CACHED_VALUE: usize = 512;

/// Maximum total size of a transaction's cached versions. They occupy memory until the commit, and
/// then space in a Raft command that is sized by the writes alone.
const MAX_CACHED_BYTES: usize = 16 << 10;
/// Bytes counted per cached version in addition to its value.
const CACHED_OVERHEAD: usize = 32;

/// One lock held by a transaction.
#[derive(Clone, Debug)]
pub struct HeldLock {
    pub key: Bytes,
    pub hash: KeyHash,
    /// The strengths held, each with the transaction's sequence number at acquisition. Zero means
    /// that the lock is held until the transaction ends.
    pub taken: SmallVec<[(LockStrength, SeqNum); 2]>,
    /// The version read under the lock, if any.
    pub observed: Option<ObservedVersion>,
}

impl HeldLock {
    /// Returns the strengths held.
    pub fn strengths(&self) -> StrengthSet {
        self.taken
            .iter()
            .fold(StrengthSet::NONE, |strengths, (strength, _)| strengths.strengthened(*strength))
    }

    /// Returns whether the lock is strong enough to write `values`.
    pub fn allows(&self, values: &Values) -> bool {
        self.strengths().covers(required_strength(values))
    }

    /// Returns whether this is an object lock, which is held until the transaction ends, rather
    /// than a row lock.
    pub fn is_object_lock(&self) -> bool {
        self.taken[0].1 == 0
    }
}

/// Returns the lock strength needed to write `values`. They are empty for a lock-only intent.
pub fn required_strength(values: &Values) -> LockStrength {
    match values.last() {
        Some((_, BufferedValue::Deleted)) => LockStrength::Exclusive,
        _ => LockStrength::NO_KEY_UPDATE,
    }
}

/// A lock that is released or downgraded before the transaction ends.
#[derive(Clone, Debug)]
pub struct LockRelease {
    pub key: Bytes,
    pub hash: KeyHash,
    /// Whether a version was observed under the lock.
    pub was_observed: bool,
    /// The strengths that remain held.
    pub retained: StrengthSet,
}

/// Up to this many locks, a linear search is as fast as a hash index.
const LINEAR_SEARCH_MAX: usize = 16;

/// All locks of a transaction, in order of acquisition.
#[derive(Clone, Default)]
pub struct HeldLocks {
    locks: Vec<HeldLock>,
    /// Positions in `locks` by hash. Used only above [`LINEAR_SEARCH_MAX`] locks.
    index: HashTable<u32>,
    /// Total size of the cached versions.
    cached_bytes: usize,
    /// Number of locks that are held until the transaction ends.
    object_count: usize,
}

impl HeldLocks {
    pub fn find(&self, key: &[u8], hash: KeyHash) -> Option<&HeldLock> {
        self.position(key, hash).map(|position| &self.locks[position])
    }

    pub fn find_mut(&mut self, key: &[u8], hash: KeyHash) -> Option<&mut HeldLock> {
        self.position(key, hash).map(|position| &mut self.locks[position])
    }

    /// Returns whether `key` is held with at least `strength`.
    pub fn covers(&self, key: &[u8], hash: KeyHash, strength: LockStrength) -> bool {
        self.find(key, hash).is_some_and(|lock| lock.strengths().covers(strength))
    }

    /// Records that `key` was locked or upgraded at sequence number `seq`.
    pub fn record_lock(&mut self, key: Bytes, hash: KeyHash, strength: LockStrength, seq: SeqNum) {
        match self.find_mut(&key, hash) {
            Some(lock) if lock.strengths().covers(strength) => {}
            Some(lock) => lock.taken.push((strength, seq)),
            None => self.add(HeldLock { key, hash, taken: smallvec![(strength, seq)], observed: None }),
        }
    }

    /// Returns the locks to release or downgrade on a rollback to `point`.
    pub fn taken_since(&self, point: SeqNum) -> Vec<LockRelease> {
        let later = self.locks.iter().filter(|lock| lock.taken.iter().any(|(_, seq)| *seq > point));
        let released = later.map(|lock| {
            let before = lock.taken.iter().filter(|(_, seq)| *seq <= point);
            LockRelease {
                key: lock.key.clone(),
                hash: lock.hash,
                was_observed: lock.observed.is_some(),
                retained: before
                    .fold(StrengthSet::NONE, |retained, (strength, _)| retained.strengthened(*strength)),
            }
        });
        released.collect()
    }

    /// Records that these locks were released or downgraded.
    pub fn record_release(&mut self, released: &[LockRelease]) {
        let (mut gone, mut objects) = (0, 0);
        for LockRelease { key, hash, retained, .. } in released {
            let Some(lock) = self.find_mut(key, *hash) else { continue };
            if retained.is_empty() && !lock.taken.is_empty() {
                (gone, objects) = (gone + 1, objects + usize::from(lock.is_object_lock()));
            }
            // A write under the remaining lock may depend on it (invariant `validate-locks`).
            let observed = lock.observed.take_if(|_| !retained.allows_writing());
            let first = lock.taken.first().map_or(0, |(_, seq)| *seq);
            let since = |strength| {
                let known = lock.taken.iter().find(|(held, _)| *held == strength);
                (strength, known.map_or(first, |(_, seq)| *seq))
            };
            lock.taken = retained.iter().map(since).collect();
            if let Some(version) = observed.and_then(|observed| observed.version) {
                self.cached_bytes -= version.value.map_or(0, |value| value.len()) + CACHED_OVERHEAD;
            }
        }
        // Usually the most recent locks are released, for example row by row in a large statement.
        // Popping them avoids rebuilding the index.
        while gone > 0 && self.locks.last().is_some_and(|lock| lock.taken.is_empty()) {
            self.pop_last();
            gone -= 1;
        }
        if gone > 0 {
            self.retain(|lock| !lock.taken.is_empty());
        } else {
            self.object_count -= objects;
        }
    }

    fn pop_last(&mut self) {
        let Some(last) = self.locks.pop() else { return };
        let position = self.locks.len();
        if position <= LINEAR_SEARCH_MAX {
            self.index.clear();
        } else if let Ok(entry) = self.index.find_entry(last.hash.0, |at| *at as usize == position) {
            entry.remove();
        }
    }

    /// Records the version read under the lock on `key`. `value` is `None` for a tombstone or a
    /// missing key. Only the first observation counts.
    pub fn record_observed(
        &mut self,
        key: &[u8],
        hash: KeyHash,
        observed: ObservedVersion,
        value: Option<&Bytes>,
    ) {
        let position = self.position(key, hash).expect("it was locked before it was read");
        let lock = &mut self.locks[position];
        if lock.observed.is_some() {
            return;
        }
        let len = value.map_or(0, Bytes::len);
        let is_cached = !observed.ts.is_zero()
            && len <= tunable!(MAX_CACHED_VALUE)
            && self.cached_bytes + len + CACHED_OVERHEAD <= MAX_CACHED_BYTES;
        if is_cached {
            self.cached_bytes += len + CACHED_OVERHEAD;
        }
        let version = is_cached.then(|| SupersededVersion { ts: observed.ts.0, value: value.cloned() });
        lock.observed = Some(ObservedVersion { version, ..observed });
    }

    /// Like [`HeldLocks::record_observed`], for a version of which only the timestamp is known.
    pub fn record_observed_ts(&mut self, key: &[u8], hash: KeyHash, ts: Timestamp) {
        let position = self.position(key, hash).expect("it was locked before it was read");
        let observed = ObservedVersion { ts, upto: ts, slot_version: SlotVersion::UNKNOWN, version: None };
        self.locks[position].observed.get_or_insert(observed);
    }

    /// Records that a version was read under the lock on `key`. The remote leaseholder keeps the
    /// details.
    pub fn record_remote_observed(&mut self, key: &[u8], hash: KeyHash, observed: ObservedVersion) {
        let lock = self.find_mut(key, hash).expect("it was locked before it was read");
        lock.observed.get_or_insert(observed);
    }

    /// Adds a lock on a key that is not held yet.
    pub fn add(&mut self, lock: HeldLock) {
        debug_assert!(self.find(&lock.key, lock.hash).is_none());
        let position = u32::try_from(self.locks.len()).expect("locks are flushed as intents long before");
        let hash = lock.hash;
        self.object_count += usize::from(lock.is_object_lock());
        self.locks.push(lock);
        if self.locks.len() > LINEAR_SEARCH_MAX {
            if self.index.is_empty() {
                self.rebuild();
            } else {
                let locks = &self.locks;
                self.index.insert_unique(hash.0, position, |at| locks[*at as usize].hash.0);
            }
        }
    }

    /// Adds a lock that another participant of the transaction held.
    pub fn absorb(&mut self, lock: HeldLock) {
        let Some(own) = self.find_mut(&lock.key, lock.hash) else {
            let observed = lock.observed.map(|observed| ObservedVersion { version: None, ..observed });
            return self.add(HeldLock { observed, ..lock });
        };
        own.taken.extend(lock.taken);
        own.taken.sort_by_key(|(_, seq)| *seq);
        own.observed = own
            .observed
            .take()
            .or(lock.observed.map(|observed| ObservedVersion { version: None, ..observed }));
        self.object_count = self.count_objects();
    }

    /// Removes the locks for which `keep` returns false.
    pub fn retain(&mut self, keep: impl FnMut(&mut HeldLock) -> bool) {
        self.locks.retain_mut(keep);
        self.object_count = self.count_objects();
        self.rebuild();
    }

    /// Makes the current shared row locks last until the transaction ends.
    pub fn make_shared_permanent(&mut self) {
        for lock in self.locks.iter_mut().filter(|lock| !lock.strengths().allows_writing()) {
            lock.taken.iter_mut().for_each(|(_, seq)| *seq = 0);
        }
        self.object_count = self.count_objects();
    }

    fn count_objects(&self) -> usize {
        self.locks.iter().filter(|lock| lock.is_object_lock()).count()
    }

    /// Returns the number of row locks, which may be released before the transaction ends.
    pub fn row_lock_count(&self) -> usize {
        self.locks.len() - self.object_count
    }

    pub fn iter(&self) -> std::slice::Iter<'_, HeldLock> {
        self.locks.iter()
    }

    /// Returns a copy in the form that a leaseholder keeps for a remote transaction, without
    /// savepoint information.
    pub fn to_remote_txn_locks(&self) -> HeldLocks {
        let mut copy = HeldLocks::default();
        for HeldLock { key, hash, taken, observed } in &self.locks {
            let taken = taken.iter().map(|(strength, _)| (*strength, 0)).collect();
            let observed = observed.as_ref().map(|observed| ObservedVersion { version: None, ..*observed });
            copy.add(HeldLock { key: key.clone(), hash: *hash, taken, observed });
        }
        copy
    }

    /// Removes and returns all locks.
    pub fn take(&mut self) -> Vec<HeldLock> {
        self.index.clear();
        (self.object_count, self.cached_bytes) = (0, 0);
        std::mem::take(&mut self.locks)
    }

    fn position(&self, key: &[u8], hash: KeyHash) -> Option<usize> {
        if self.locks.len() <= LINEAR_SEARCH_MAX {
            return self.locks.iter().position(|lock| lock.hash == hash && lock.key == key);
        }
        let found = self.index.find(hash.0, |at| self.locks[*at as usize].key == key);
        found.map(|position| *position as usize)
    }

    fn rebuild(&mut self) {
        self.index.clear();
        if self.locks.len() > LINEAR_SEARCH_MAX {
            let locks = &self.locks;
            for (position, lock) in locks.iter().enumerate() {
                self.index.insert_unique(lock.hash.0, position as u32, |at| locks[*at as usize].hash.0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downgrade_keeps_the_version_that_a_write_depends_on() {
        let (mut locks, key, hash) = (HeldLocks::default(), Bytes::from_static(b"k"), KeyHash::of(b"k"));
        let ts = Timestamp(1);
        let observed = ObservedVersion { ts, upto: ts, slot_version: SlotVersion(0), version: None };
        locks.record_lock(key.clone(), hash, LockStrength::NO_KEY_UPDATE, 1);
        locks.record_remote_observed(&key, hash, observed.clone());
        locks.record_lock(key.clone(), hash, LockStrength::Exclusive, 2);
        let released = locks.taken_since(1);
        locks.record_release(&released);
        assert_eq!(locks.find(&key, hash).expect("held").observed, Some(observed));
    }

    #[test]
    fn lookup_works_with_and_without_index() {
        let mut locks = HeldLocks::default();
        let key = |number: u32| Bytes::copy_from_slice(&number.to_be_bytes());
        for number in 0..100 {
            assert!(locks.find(&key(number), KeyHash::of(&key(number))).is_none());
            locks.add(HeldLock {
                key: key(number),
                hash: KeyHash::of(&key(number)),
                taken: smallvec![(LockStrength::Exclusive, 1)],
                observed: None,
            });
            for known in 0..=number {
                assert_eq!(locks.find(&key(known), KeyHash::of(&key(known))).expect("held").key, key(known));
            }
        }
        for number in (10..100).rev() {
            let (gone, hash) = (key(number), KeyHash::of(&key(number)));
            locks.record_release(&[LockRelease {
                key: gone.clone(),
                hash,
                was_observed: false,
                retained: StrengthSet::NONE,
            }]);
            assert!(locks.find(&gone, hash).is_none());
            assert!(locks.find(&key(9), KeyHash::of(&key(9))).is_some());
        }
        for number in 10..30 {
            locks.record_lock(key(number), KeyHash::of(&key(number)), LockStrength::Exclusive, 1);
            for known in 0..=number {
                assert!(locks.find(&key(known), KeyHash::of(&key(known))).is_some());
            }
        }
        assert_eq!(locks.row_lock_count(), 30);
        locks.retain(|lock| lock.key[3] < 3);
        assert!(locks.find(&key(2), KeyHash::of(&key(2))).is_some());
        assert!(locks.find(&key(50), KeyHash::of(&key(50))).is_none());
    }
}
