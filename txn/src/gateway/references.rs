//! Keys that others refer to: foreign keys.
//!
//! A row that refers to a key needs that key to exist when it commits, and nothing else: the key's value may change as it
//! likes, and it does not matter whether the key was there at the transaction's snapshot. So a reference is looked up among
//! what is committed now, and at every isolation level the commit looks again, at its own timestamp
//! ([`crate::leaseholder::refresh`]). Whoever deletes the key after that has a later timestamp, and finds the row.
//!
//! So that neither fails where it could have waited, the one shares a lock that stands for the key's existence, and the
//! other takes it exclusively. It is a lock of its own: whoever changes the key's value does not need it.
//!
//! Thousands of rows of one transaction may refer to the same few keys, as a dump's do. What was found once is certain as
//! long as the transaction does not delete it itself, nor goes back.

use bytes::Bytes;
use cairn_kv::injected;
use cairn_kv::mvcc::SeqNum;
use hashbrown::HashTable;

use super::circles::unless_in_circle;
use super::participant::Parts;
use crate::leaseholder::refresh::changed;
use crate::leaseholder::slot::KeyHash;
use crate::{LockStrength, Txn, TxnError};

/// Keys beyond which what is known is forgotten.
const MOST_CERTAIN: usize = 1 << 16;

/// Keys that a transaction has found to exist, and that nobody else can delete before it ends.
#[derive(Default)]
pub(crate) struct Certain {
    keys: HashTable<(KeyHash, Bytes)>,
    /// Number of the transaction's last deletion.
    deleted: SeqNum,
}

impl Certain {
    fn has(&self, key: &[u8]) -> bool {
        !self.keys.is_empty() && self.keys.find(KeyHash::of(key).0, |(_, known)| known == key).is_some()
    }

    /// `key` exists, as read with the transaction's own writes up to `seen`.
    fn add(&mut self, key: Bytes, hash: KeyHash, seen: SeqNum) {
        // What is deleted by now may have been read all the same.
        if self.deleted > seen {
            return;
        }
        if self.keys.len() >= MOST_CERTAIN {
            self.keys.clear();
        }
        let entry = self.keys.entry(hash.0, |(_, known)| *known == key, |(hash, _)| hash.0);
        entry.or_insert((hash, key));
    }

    /// The transaction deletes `key`.
    pub(crate) fn delete(&mut self, key: &[u8], seq: SeqNum) {
        self.deleted = seq;
        if !self.keys.is_empty()
            && let Ok(entry) = self.keys.find_entry(KeyHash::of(key).0, |(_, known)| known == key)
        {
            entry.remove();
        }
    }

    /// The transaction goes back: what it had written may be gone.
    pub(crate) fn clear(&mut self) {
        self.keys.clear();
    }
}

impl Txn {
    /// Whether each of `keys` exists now, own writes included. Those that do will when this transaction commits, or it
    /// fails. `locks`, one for each or none at all, stand for their existence: whoever deletes one of the keys locks its one
    /// exclusively before.
    pub async fn refer_to(&mut self, keys: &[Bytes], locks: Vec<Bytes>) -> Result<Vec<bool>, TxnError> {
        self.check_writable()?;
        if injected!(self.db.config.faults, blind_references) {
            let mut found = Vec::with_capacity(keys.len());
            let mut look = |_: usize, value: Option<&[u8]>| {
                found.push(value.is_some());
                true
            };
            self.get_many(keys, &mut look).await?;
            return Ok(found);
        }
        let mut found: Vec<bool> = keys.iter().map(|key| self.is_certain(key)).collect();
        let unsure: Vec<usize> = (0..keys.len()).filter(|position| !found[*position]).collect();
        if unsure.is_empty() {
            return Ok(found);
        }
        let wanted: Vec<Bytes> = unsure.iter().map(|position| keys[*position].clone()).collect();
        let locks: Vec<(Bytes, LockStrength)> = unsure
            .iter()
            .filter_map(|position| Some((locks.get(*position)?.clone(), LockStrength::Share)))
            .collect();
        let are_locked = locks.len() == wanted.len();
        let now = if self.db.is_apart() {
            Box::pin(self.lock_over_crews(locks)).await?;
            // Above whatever was committed there by those who had the locks before.
            Box::pin(self.draw_over_keys(&wanted)).await?
        } else {
            let Parts { participant, asking, locks: held, .. } = self.parts();
            participant.lock_to_read(&asking, held, locks, &wanted).await?
        };
        for (number, key) in wanted.iter().enumerate() {
            self.breathe(1).await;
            if self.buffered(key).is_some() {
                // Deleted by the transaction itself.
                continue;
            }
            let (hash, seen) = (KeyHash::of(key), self.read_seq);
            self.turn_to(key)?;
            let following = self.of_one_crew(&wanted[number + 1..], self.captain);
            let Parts { participant, asking, scratch, reads, .. } = self.parts();
            let read = participant.read(&asking, (key, hash), now, following, scratch).await?;
            if read.exists && !read.is_own {
                reads.add_present(key, hash, read.stamp);
            }
            if read.exists && (read.is_own || are_locked) {
                self.certain.add(key.clone(), hash, seen);
            }
            found[unsure[number]] = read.exists;
        }
        Ok(found)
    }

    /// Fails unless the keys that have to exist do so at the snapshot. It has moved, which looks at none of them, or they
    /// were found later for writes that are taken back; and a transaction that has written nothing ends there.
    pub(crate) async fn confirm_present(&mut self) -> Result<(), TxnError> {
        let mut keys: Vec<Bytes> = Vec::new();
        for side in self.sides().1 {
            for read in side.earlier_reads.present().chain(side.reads.present()) {
                keys.push(Bytes::copy_from_slice(read.key));
            }
        }
        let mut gone = None;
        let mut look = |position: usize, value: Option<&[u8]>| {
            gone = value.is_none().then_some(position);
            gone.is_none()
        };
        self.get_many(&keys, &mut look).await?;
        gone.map_or(Ok(()), |position| Err(changed(&keys[position])))
    }

    /// Locks objects, wherever they are.
    async fn lock_over_crews(&mut self, mut locks: Vec<(Bytes, LockStrength)>) -> Result<(), TxnError> {
        while let Some((first, _)) = locks.first() {
            self.turn_to(first)?;
            let is_of_other = |(key, _): &(Bytes, LockStrength)| self.db.captain_of(key) != self.captain;
            let others = locks.iter().position(is_of_other).unwrap_or(locks.len());
            let rest = locks.split_off(others);
            let Parts { participant, asking, locks: held, .. } = self.parts();
            let lock = participant.lock_objects(&asking, held, std::mem::replace(&mut locks, rest));
            unless_in_circle(asking.db, asking.options, lock).await?;
        }
        Ok(())
    }

    /// Whether a key will certainly exist when this transaction commits.
    fn is_certain(&self, key: &[u8]) -> bool {
        match self.buffered(key) {
            Some(written) => written.value().is_some(),
            None => self.certain.has(key),
        }
    }
}
