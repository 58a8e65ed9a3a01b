//! The keys of the entries that [`crate::Txn::forward_row`] writes, and the deleted keys that need
//! such an entry if they are used again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_kv::encoding::prefix_end;
use cairn_kv::mvcc::{SeqNum, TxnId};
use cairn_kv::version::LOG_KEY_MARKER;
use smallvec::SmallVec;

use super::key_hash::KeyHash;

const LOG_ID: TxnId = [0; 16];

/// The number of deleted keys that a transaction remembers individually.
const MAX_DELETED_HASHES: usize = 1 << 16;

/// A superset of the keys of the rows that a transaction has deleted.
#[derive(Default)]
pub(crate) struct DeletedKeys {
    /// Hashes added since the last lookup. Most transactions never make one.
    recent: SmallVec<[u64; 4]>,
    hashes: BTreeSet<u64>,
    /// The lowest and highest of the remaining keys, by table.
    bounds: BTreeMap<u32, (Vec<u8>, Vec<u8>)>,
}

/// A copy of the entries that a transaction has written since it opened a cursor. No read can find
/// the entries themselves before the commit.
#[derive(Default)]
pub(crate) struct OwnForwardings {
    /// The sequence number, the old key and the new key of each entry, in the order of writing.
    entries: Vec<(SeqNum, Bytes, Bytes)>,
    /// The old key and the index of each entry.
    by_key: BTreeSet<(Bytes, usize)>,
}

impl OwnForwardings {
    pub(crate) fn add(&mut self, seq: SeqNum, old_key: &[u8], new_key: &[u8]) {
        let old_key = Bytes::copy_from_slice(old_key);
        self.by_key.insert((old_key.clone(), self.entries.len()));
        self.entries.push((seq, old_key, Bytes::copy_from_slice(new_key)));
    }

    pub(crate) fn rollback_to(&mut self, seq: SeqNum) {
        while let Some((_, old_key, _)) = self.entries.pop_if(|entry| entry.0 > seq) {
            self.by_key.remove(&(old_key, self.entries.len()));
        }
    }

    /// Returns the successive new keys of the row that had `key` at `seq`.
    pub(crate) fn follow(&self, mut key: Bytes, seq: SeqNum) -> Vec<Bytes> {
        let (mut next, mut keys) = (self.entries.partition_point(|entry| entry.0 <= seq), Vec::new());
        while let Some((_, at)) = self.by_key.range((key.clone(), next)..(key, usize::MAX)).next() {
            (key, next) = (self.entries[*at].2.clone(), at + 1);
            keys.push(key.clone());
        }
        keys
    }
}

impl DeletedKeys {
    /// Returns the hashes of all keys, or `None` if there are too many to list.
    pub(crate) fn export(&self) -> Option<Vec<u64>> {
        self.bounds.is_empty().then(|| self.recent.iter().chain(&self.hashes).copied().collect())
    }

    /// The inverse of [`DeletedKeys::export`].
    pub(crate) fn import(hashes: Vec<u64>) -> DeletedKeys {
        DeletedKeys { recent: hashes.into(), ..DeletedKeys::default() }
    }

    pub(crate) fn add(&mut self, table: u32, key: &[u8]) {
        if self.recent.len() + self.hashes.len() < MAX_DELETED_HASHES {
            return self.recent.push(KeyHash::of(key).0);
        }
        let (lowest, highest) = self.bounds.entry(table).or_insert_with(|| (key.to_vec(), key.to_vec()));
        if key > &highest[..] {
            key.clone_into(highest);
        } else if key < &lowest[..] {
            key.clone_into(lowest);
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.recent.is_empty() && self.hashes.is_empty()
    }

    pub(crate) fn may_contain(&mut self, table: u32, key: &[u8]) -> bool {
        self.hashes.extend(self.recent.drain(..));
        self.hashes.contains(&KeyHash::of(key).0)
            || self
                .bounds
                .get(&table)
                .is_some_and(|(lowest, highest)| &lowest[..] <= key && key <= &highest[..])
    }
}

/// Returns the key whose forwarding entries are all that `[start, end)` holds, if there is one.
pub(crate) fn forwarded_key<'k>(start: &'k [u8], end: &[u8]) -> Option<&'k [u8]> {
    start.strip_suffix(&entry_prefix(&[])[..]).filter(|_| end == &prefix_end(start)[..])
}

/// Returns the common prefix of the forwarding entries of `key`.
pub(crate) fn entry_prefix(key: &[u8]) -> Vec<u8> {
    [key, &LOG_KEY_MARKER, &LOG_ID].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_keys_beyond_the_limit_are_kept_as_bounds() {
        let (mut keys, limit) = (DeletedKeys::default(), MAX_DELETED_HASHES);
        for number in (0..limit).chain([limit + 5, limit + 2, limit + 8]) {
            keys.add(1, &number.to_be_bytes());
        }
        let found = [0, limit + 1, limit + 2, limit + 8, limit + 9]
            .map(|number: usize| keys.may_contain(1, &number.to_be_bytes()));
        assert_eq!(found, [true, false, true, true, false]);
    }
}
