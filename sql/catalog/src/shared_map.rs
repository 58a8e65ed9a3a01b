//! A persistent ordered map, whose clones share unchanged data.
//!
//! Every DDL statement creates a new catalog version, and test suites create thousands of tables,
//! so copying all descriptors would be too slow. Entries are stored in copy-on-write chunks. The
//! first change after a clone copies only the chunk pointers and one chunk, and comparing two
//! versions skips the chunks that they share.

use std::cmp::Ordering;
use std::sync::Arc;

const MAX_CHUNK_LEN: usize = 64;

type Chunk<K, V> = Arc<Vec<(K, V)>>;

/// An ordered map that is cheap to clone.
#[derive(Clone, Debug)]
pub struct SharedMap<K, V> {
    /// Sorted by key. No chunk is empty.
    chunks: Arc<Vec<Chunk<K, V>>>,
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> SharedMap<K, V> {
        SharedMap { chunks: Arc::default() }
    }
}

impl<K, V> SharedMap<K, V> {
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Counts the entries, in time linear in the number of chunks.
    pub fn len(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.len()).sum()
    }

    /// Iterates over the entries in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.chunks.iter().flat_map(|chunk| chunk.iter()).map(|(key, value)| (key, value))
    }

    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// Iterates over the values in key order.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Looks up a value with a comparator. `order` returns how a key compares with the target.
    pub fn find(&self, order: impl Fn(&K) -> Ordering) -> Option<&V> {
        let (chunk, index) = self.locate(order);
        index.ok().map(|index| &self.chunks[chunk][index].1)
    }

    /// Returns the chunk that contains or would contain the key, and the result of a binary search
    /// in that chunk.
    fn locate(&self, order: impl Fn(&K) -> Ordering) -> (usize, Result<usize, usize>) {
        let next = self.chunks.partition_point(|chunk| order(&chunk[0].0).is_le());
        let chunk = next.saturating_sub(1);
        let index =
            self.chunks.get(chunk).map_or(Err(0), |chunk| chunk.binary_search_by(|(key, _)| order(key)));
        (chunk, index)
    }
}

impl<K: Ord, V> SharedMap<K, V> {
    pub fn get(&self, key: &K) -> Option<&V> {
        self.find(|other| other.cmp(key))
    }

    /// Iterates in key order over the entries at or above `key`.
    pub fn iter_from<'a>(&'a self, key: &K) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, K, V> {
        let (chunk, Ok(index) | Err(index)) = self.locate(|other| other.cmp(key));
        let entries = self.chunks[chunk..].iter().flat_map(|chunk| chunk.iter());
        entries.skip(index).map(|(key, value)| (key, value))
    }

    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    /// Inserts an entry and returns the previous value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let (chunk, index) = self.locate(|other| other.cmp(&key));
        let chunks = Arc::make_mut(&mut self.chunks);
        let Some(entries) = chunks.get_mut(chunk).map(Arc::make_mut) else {
            chunks.push(Arc::new(vec![(key, value)]));
            return None;
        };
        match index {
            Ok(index) => return Some(std::mem::replace(&mut entries[index].1, value)),
            Err(index) => entries.insert(index, (key, value)),
        }
        if entries.len() > MAX_CHUNK_LEN {
            let rest = entries.split_off(MAX_CHUNK_LEN / 2);
            chunks.insert(chunk + 1, Arc::new(rest));
        }
        None
    }

    /// Removes an entry and returns its value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let (chunk, index) = self.locate(|other| other.cmp(key));
        let index = index.ok()?;
        let chunks = Arc::make_mut(&mut self.chunks);
        let entries = Arc::make_mut(&mut chunks[chunk]);
        let (_, value) = entries.remove(index);
        if entries.is_empty() {
            chunks.remove(chunk);
        }
        Some(value)
    }

    /// Modifies a value in place, inserting the default first if the key is missing. Removes the
    /// entry if `change` returns false.
    pub fn update(&mut self, key: K, change: impl FnOnce(&mut V) -> bool)
    where
        V: Default,
    {
        if !self.contains_key(&key) {
            self.insert(key.clone(), V::default());
        }
        let (chunk, index) = self.locate(|other| other.cmp(&key));
        let entries = Arc::make_mut(&mut Arc::make_mut(&mut self.chunks)[chunk]);
        if !change(&mut entries[index.expect("the key is present or was just inserted")].1) {
            self.remove(&key);
        }
    }

    /// Returns, in ascending order, a superset of the keys that were added, removed or changed
    /// since the clone `before`.
    pub fn changed_since(&self, before: &SharedMap<K, V>) -> Vec<K> {
        let (mut changed, mut new, mut old) = (Vec::new(), &self.chunks[..], &before.chunks[..]);
        loop {
            // A shared chunk has the same first key on both sides, so both sides reach it together.
            let (takes_new, takes_old) = match (new.first(), old.first()) {
                (None, None) => break,
                (Some(_), None) => (true, false),
                (None, Some(_)) => (false, true),
                (Some(a), Some(b)) if Arc::ptr_eq(a, b) => {
                    (new, old) = (&new[1..], &old[1..]);
                    continue;
                }
                (Some(a), Some(b)) => (a[0].0 <= b[0].0, b[0].0 <= a[0].0),
            };
            for (takes, side) in [(takes_new, &mut new), (takes_old, &mut old)] {
                if takes {
                    changed.extend(side[0].iter().map(|(key, _)| key.clone()));
                    *side = &side[1..];
                }
            }
        }
        changed.sort_unstable();
        changed.dedup();
        changed
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Compares the map with a `BTreeMap`, and checks a clone taken partway through.
        #[test]
        fn copies_stay_and_differences_are_found(
            steps in prop::collection::vec((0_u16..300, prop::option::of(0_u8..4)), 0..600),
            copied_at in 0_usize..600,
        ) {
            let (mut map, mut model) = (SharedMap::default(), BTreeMap::new());
            let mut copy = (map.clone(), model.clone());
            for (number, (key, value)) in steps.into_iter().enumerate() {
                if number == copied_at {
                    copy = (map.clone(), model.clone());
                }
                match value {
                    Some(value) => prop_assert_eq!(map.insert(key, value), model.insert(key, value)),
                    None => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                }
            }
            prop_assert!(map.iter().eq(model.iter()) && copy.0.iter().eq(copy.1.iter()));
            prop_assert!((0..300).all(|key| map.get(&key) == model.get(&key)));
            prop_assert!((0..300).all(|key| map.iter_from(&key).eq(model.range(key..))));
            prop_assert_eq!(map.is_empty(), model.is_empty());
            let changed = map.changed_since(&copy.0);
            prop_assert!(changed.is_sorted_by(|a, b| a < b));
            prop_assert!((0..300).all(|key| model.get(&key) == copy.1.get(&key) || changed.contains(&key)));
            prop_assert!(map.changed_since(&map.clone()).is_empty());
        }
    }

    #[test]
    fn small_change_gives_small_diff() {
        let mut map: SharedMap<u32, Vec<u32>> = SharedMap::default();
        (0..10_000).for_each(|key| {
            map.update(key, |values| {
                values.push(key);
                true
            })
        });
        let mut copy = map.clone();
        copy.update(5_000, |values| {
            values.push(1);
            true
        });
        copy.update(20_000, |_| false);
        assert!(copy.changed_since(&map).len() <= 2 * MAX_CHUNK_LEN);
        assert_eq!((map.get(&5_000), copy.get(&5_000)), (Some(&vec![5_000]), Some(&vec![5_000, 1])));
    }
}
