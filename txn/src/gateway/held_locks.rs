//! The locks that a transaction holds in the leaseholder's lock table, and what it saw under them.

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::effects::Superseded;
use cairn_kv::mvcc::SeqNum;
use hashbrown::HashTable;
use smallvec::{SmallVec, smallvec};

use super::buffer::{Values, Written};
use crate::LockStrength;
use crate::leaseholder::slot::{KeyHash, Stamp};
use crate::strength::Strengths;

/// The version of a key that was seen while it was locked exclusively: the commit validates that it
/// still is the newest (R12).
#[derive(Clone, Debug, PartialEq)]
pub struct Seen {
    /// Its timestamp (a tombstone's, too); zero: `data` held no version at all.
    pub ts: Timestamp,
    /// Nothing newer than this was there.
    pub upto: Timestamp,
    /// The slot's stamp before the read.
    pub stamp: Stamp,
    /// The version itself, if it is kept ([`HeldLocks::saw`]): the commit's command carries it, and replicas are spared
    /// the look for it.
    pub version: Option<Superseded>,
}

/// Larger values are not kept.
const KEPT_VALUE: usize = 512;

/// Versions that a transaction keeps at most, with so much counted for each beside its value: they take memory until
/// the commit, and then room in a command whose size is chosen by what is written.
const KEPT_BYTES: usize = 16 << 10;
const KEPT_OVERHEAD: usize = 32;

/// A lock held.
#[derive(Clone, Debug)]
pub struct HeldLock {
    /// The key.
    pub key: Bytes,
    /// Its hash.
    pub hash: KeyHash,
    /// How it is held, each time with the transaction's sequence number when it became so; zero: it stays until the end.
    pub taken: SmallVec<[(LockStrength, SeqNum); 2]>,
    /// What was seen under it, if it was read.
    pub seen: Option<Seen>,
}

impl HeldLock {
    /// How it is held.
    pub fn strengths(&self) -> Strengths {
        self.taken.iter().fold(Strengths::NONE, |strengths, (strength, _)| strengths.strengthened(*strength))
    }

    /// Whether it allows to write `values` to its key.
    pub fn allows(&self, values: &Values) -> bool {
        self.strengths().cover(needed_for(values))
    }

    /// Whether it is an object's, rather than a row's: it stays until the end.
    pub fn is_of_object(&self) -> bool {
        self.taken[0].1 == 0
    }
}

/// How a key has to be locked by whoever writes `values` to it; none: an intent that only locks.
pub fn needed_for(values: &Values) -> LockStrength {
    match values.last() {
        Some((_, Written::Deleted)) => LockStrength::Exclusive,
        _ => LockStrength::NO_KEY_UPDATE,
    }
}

/// A lock that goes, or becomes weaker, before the transaction ends.
#[derive(Clone, Debug)]
pub struct Released {
    /// The key.
    pub key: Bytes,
    /// Its hash.
    pub hash: KeyHash,
    /// Something was seen under it.
    pub was_seen: bool,
    /// How it is held from then on.
    pub kept: Strengths,
}

/// Locks up to which a look through all is as fast as an index.
const FEW: usize = 16;

/// All locks of a transaction, in order of acquisition.
#[derive(Default)]
pub struct HeldLocks {
    locks: Vec<HeldLock>,
    /// Positions by hash, once there are more than a [`FEW`].
    index: HashTable<u32>,
    /// Of the versions that were kept.
    kept: usize,
    /// Locks that stay until the end.
    objects: usize,
}

impl HeldLocks {
    /// The lock of `key`.
    pub fn find(&self, key: &[u8], hash: KeyHash) -> Option<&HeldLock> {
        self.position(key, hash).map(|position| &self.locks[position])
    }

    /// The lock of `key`.
    pub fn find_mut(&mut self, key: &[u8], hash: KeyHash) -> Option<&mut HeldLock> {
        self.position(key, hash).map(|position| &mut self.locks[position])
    }

    /// Whether `key` is held as strongly as `strength` wants.
    pub fn are_enough(&self, key: &[u8], hash: KeyHash, strength: LockStrength) -> bool {
        self.find(key, hash).is_some_and(|lock| lock.strengths().cover(strength))
    }

    /// `key` is held from now on, or more strongly than before, since the sequence number `seq`.
    pub fn took(&mut self, key: Bytes, hash: KeyHash, strength: LockStrength, seq: SeqNum) {
        match self.find_mut(&key, hash) {
            Some(lock) if lock.strengths().cover(strength) => {}
            Some(lock) => lock.taken.push((strength, seq)),
            None => self.add(HeldLock { key, hash, taken: smallvec![(strength, seq)], seen: None }),
        }
    }

    /// What goes when the transaction goes back to `point`.
    pub fn taken_since(&self, point: SeqNum) -> Vec<Released> {
        let later = self.locks.iter().filter(|lock| lock.taken.iter().any(|(_, seq)| *seq > point));
        let released = later.map(|lock| {
            let before = lock.taken.iter().filter(|(_, seq)| *seq <= point);
            Released {
                key: lock.key.clone(),
                hash: lock.hash,
                was_seen: lock.seen.is_some(),
                kept: before.fold(Strengths::NONE, |kept, (strength, _)| kept.strengthened(*strength)),
            }
        });
        released.collect()
    }

    /// These locks are gone, or weaker.
    pub fn let_go(&mut self, released: &[Released]) {
        let (mut gone, mut objects) = (0, 0);
        for Released { key, hash, kept, .. } in released {
            let Some(lock) = self.find_mut(key, *hash) else { continue };
            if kept.is_none() && !lock.taken.is_empty() {
                (gone, objects) = (gone + 1, objects + usize::from(lock.is_of_object()));
            }
            let seen = lock.seen.take();
            let first = lock.taken.first().map_or(0, |(_, seq)| *seq);
            let since = |strength| {
                let known = lock.taken.iter().find(|(held, _)| *held == strength);
                (strength, known.map_or(first, |(_, seq)| *seq))
            };
            lock.taken = kept.each().map(since).collect();
            if let Some(version) = seen.and_then(|seen| seen.version) {
                self.kept -= version.value.map_or(0, |value| value.len()) + KEPT_OVERHEAD;
            }
        }
        // Mostly it is the last ones that go, as a statement with many rows may want one after the other.
        while gone > 0 && self.locks.last().is_some_and(|lock| lock.taken.is_empty()) {
            self.forget_last();
            gone -= 1;
        }
        if gone > 0 {
            self.retain(|lock| !lock.taken.is_empty());
        } else {
            self.objects -= objects;
        }
    }

    fn forget_last(&mut self) {
        let Some(last) = self.locks.pop() else { return };
        let position = self.locks.len();
        if position <= FEW {
            self.index.clear();
        } else if let Ok(entry) = self.index.find_entry(last.hash.0, |at| *at as usize == position) {
            entry.remove();
        }
    }

    /// `seen` was found on `key`, which is held exclusively, with this value; a tombstone, or nothing, has none. What
    /// was seen first counts.
    pub fn saw(&mut self, key: &[u8], hash: KeyHash, seen: Seen, value: Option<&Bytes>) {
        let position = self.position(key, hash).expect("it was locked before it was read");
        let lock = &mut self.locks[position];
        if lock.seen.is_some() {
            return;
        }
        let len = value.map_or(0, Bytes::len);
        let is_kept =
            !seen.ts.is_zero() && len <= KEPT_VALUE && self.kept + len + KEPT_OVERHEAD <= KEPT_BYTES;
        if is_kept {
            self.kept += len + KEPT_OVERHEAD;
        }
        let version = is_kept.then(|| Superseded { ts: seen.ts.0, value: value.cloned() });
        lock.seen = Some(Seen { version, ..seen });
    }

    /// Something was found on `key`, which is held; what it is the leaseholder knows, which is on another node.
    pub fn saw_something(&mut self, key: &[u8], hash: KeyHash, seen: Seen) {
        let lock = self.find_mut(key, hash).expect("it was locked before it was read");
        lock.seen.get_or_insert(seen);
    }

    /// Adds a lock that is not there yet.
    pub fn add(&mut self, lock: HeldLock) {
        debug_assert!(self.find(&lock.key, lock.hash).is_none());
        let position = u32::try_from(self.locks.len()).expect("locks are flushed as intents long before");
        let hash = lock.hash;
        self.objects += usize::from(lock.is_of_object());
        self.locks.push(lock);
        if self.locks.len() > FEW {
            if self.index.is_empty() {
                self.rebuild();
            } else {
                let locks = &self.locks;
                self.index.insert_unique(hash.0, position, |at| locks[*at as usize].hash.0);
            }
        }
    }

    /// Keeps only the locks that `keep` says.
    pub fn retain(&mut self, keep: impl FnMut(&mut HeldLock) -> bool) {
        self.locks.retain_mut(keep);
        self.objects = self.count_objects();
        self.rebuild();
    }

    /// Those locks on rows that there are under which nothing can be written stay until the end.
    pub fn keep_shared(&mut self) {
        for lock in self.locks.iter_mut().filter(|lock| !lock.strengths().allow_writing()) {
            lock.taken.iter_mut().for_each(|(_, seq)| *seq = 0);
        }
        self.objects = self.count_objects();
    }

    fn count_objects(&self) -> usize {
        self.locks.iter().filter(|lock| lock.is_of_object()).count()
    }

    /// How many there are that may go before the end.
    pub fn count(&self) -> usize {
        self.locks.len() - self.objects
    }

    /// All locks.
    pub fn iter(&self) -> std::slice::Iter<'_, HeldLock> {
        self.locks.iter()
    }

    /// The same locks as a leaseholder keeps them for a session: it knows of no savepoints.
    pub fn of_session(&self) -> HeldLocks {
        let mut copy = HeldLocks::default();
        for HeldLock { key, hash, taken, seen } in &self.locks {
            let taken = taken.iter().map(|(strength, _)| (*strength, 0)).collect();
            let seen = seen.as_ref().map(|seen| Seen { version: None, ..*seen });
            copy.add(HeldLock { key: key.clone(), hash: *hash, taken, seen });
        }
        copy
    }

    /// Takes all locks out.
    pub fn take(&mut self) -> Vec<HeldLock> {
        self.index.clear();
        self.objects = 0;
        std::mem::take(&mut self.locks)
    }

    fn position(&self, key: &[u8], hash: KeyHash) -> Option<usize> {
        if self.locks.len() <= FEW {
            return self.locks.iter().position(|lock| lock.hash == hash && lock.key == key);
        }
        let found = self.index.find(hash.0, |at| self.locks[*at as usize].key == key);
        found.map(|position| *position as usize)
    }

    fn rebuild(&mut self) {
        self.index.clear();
        if self.locks.len() > FEW {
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
    fn finds_few_and_many() {
        let mut locks = HeldLocks::default();
        let key = |number: u32| Bytes::copy_from_slice(&number.to_be_bytes());
        for number in 0..100 {
            assert!(locks.find(&key(number), KeyHash::of(&key(number))).is_none());
            locks.add(HeldLock {
                key: key(number),
                hash: KeyHash::of(&key(number)),
                taken: smallvec![(LockStrength::Exclusive, 1)],
                seen: None,
            });
            for known in 0..=number {
                assert_eq!(locks.find(&key(known), KeyHash::of(&key(known))).expect("held").key, key(known));
            }
        }
        for number in (10..100).rev() {
            let (gone, hash) = (key(number), KeyHash::of(&key(number)));
            locks.let_go(&[Released { key: gone.clone(), hash, was_seen: false, kept: Strengths::NONE }]);
            assert!(locks.find(&gone, hash).is_none());
            assert!(locks.find(&key(9), KeyHash::of(&key(9))).is_some());
        }
        for number in 10..30 {
            locks.took(key(number), KeyHash::of(&key(number)), LockStrength::Exclusive, 1);
            for known in 0..=number {
                assert!(locks.find(&key(known), KeyHash::of(&key(known))).is_some());
            }
        }
        assert_eq!(locks.count(), 30);
        locks.retain(|lock| lock.key[3] < 3);
        assert!(locks.find(&key(2), KeyHash::of(&key(2))).is_some());
        assert!(locks.find(&key(50), KeyHash::of(&key(50))).is_none());
    }
}
