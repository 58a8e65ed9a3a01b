//! The keys of the entries that [`crate::Txn::forward_row`] writes, and the deleted keys that need
//! such an entry if they are used again.

use std::collections::{BTreeMap, BTreeSet};

use cairn_kv::encoding::prefix_end;
use cairn_kv::mvcc::TxnId;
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
