//! An ordered map whose copies share what is the same in them.
//!
//! Each change of the schema makes a new catalog, and test suites make thousands of tables. Entries lie in pieces, and a copy has
//! the same ones until it changes them: it costs next to nothing, and what differs between two copies is found without a look at
//! all the rest.

use std::cmp::Ordering;
use std::sync::Arc;

/// Most entries of a piece.
const MOST: usize = 64;

/// An ordered map that is cheap to copy.
#[derive(Clone, Debug)]
pub struct SharedMap<K, V> {
    /// In order, none of them empty.
    pieces: Vec<Arc<Vec<(K, V)>>>,
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> SharedMap<K, V> {
        SharedMap { pieces: Vec::new() }
    }
}

impl<K, V> SharedMap<K, V> {
    /// Whether there is nothing in it.
    pub fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    /// All entries in order.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.pieces.iter().flat_map(|piece| piece.iter()).map(|(key, value)| (key, value))
    }

    /// All keys in order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// All values in the order of their keys.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// The value whose key `order` calls equal: it tells how a key compares with the one that is looked for.
    pub fn find(&self, order: impl Fn(&K) -> Ordering) -> Option<&V> {
        let (piece, at) = self.place(order);
        at.ok().map(|at| &self.pieces[piece][at].1)
    }

    /// The piece where a key is, or belongs, and its place there.
    fn place(&self, order: impl Fn(&K) -> Ordering) -> (usize, Result<usize, usize>) {
        let behind = self.pieces.partition_point(|piece| order(&piece[0].0).is_le());
        let piece = behind.saturating_sub(1);
        let at = self.pieces.get(piece).map_or(Err(0), |piece| piece.binary_search_by(|(key, _)| order(key)));
        (piece, at)
    }
}

impl<K: Ord, V> SharedMap<K, V> {
    /// The value of a key.
    pub fn get(&self, key: &K) -> Option<&V> {
        self.find(|other| other.cmp(key))
    }

    /// Whether it has a key.
    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    /// Gives a key a value; returns the one before.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let (piece, at) = self.place(|other| other.cmp(&key));
        let Some(entries) = self.pieces.get_mut(piece).map(Arc::make_mut) else {
            self.pieces.push(Arc::new(vec![(key, value)]));
            return None;
        };
        match at {
            Ok(at) => return Some(std::mem::replace(&mut entries[at].1, value)),
            Err(at) => entries.insert(at, (key, value)),
        }
        if entries.len() > MOST {
            let rest = entries.split_off(MOST / 2);
            self.pieces.insert(piece + 1, Arc::new(rest));
        }
        None
    }

    /// Removes a key; returns its value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let (piece, at) = self.place(|other| other.cmp(key));
        let at = at.ok()?;
        let entries = Arc::make_mut(&mut self.pieces[piece]);
        let (_, value) = entries.remove(at);
        if entries.is_empty() {
            self.pieces.remove(piece);
        }
        Some(value)
    }

    /// Changes the value of a key, which is made where there is none, and goes where `change` says that it is of no use any more.
    pub fn change(&mut self, key: K, change: impl FnOnce(&mut V) -> bool)
    where
        V: Default,
    {
        if !self.contains_key(&key) {
            self.insert(key.clone(), V::default());
        }
        let (piece, at) = self.place(|other| other.cmp(&key));
        let entries = Arc::make_mut(&mut self.pieces[piece]);
        if !change(&mut entries[at.expect("it is there")].1) {
            self.remove(&key);
        }
    }

    /// Keys, ascending, that may have another value than in an earlier copy, or are in one of both only.
    pub fn changed_since(&self, before: &SharedMap<K, V>) -> Vec<K> {
        let (mut changed, mut new, mut old) = (Vec::new(), &self.pieces[..], &before.pieces[..]);
        loop {
            // A piece that both have begins with the same key in both, so neither side passes it by itself.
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
        /// Against an ordinary map, with copies taken on the way.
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
            prop_assert_eq!(map.is_empty(), model.is_empty());
            let changed = map.changed_since(&copy.0);
            prop_assert!(changed.is_sorted_by(|a, b| a < b));
            prop_assert!((0..300).all(|key| model.get(&key) == copy.1.get(&key) || changed.contains(&key)));
            prop_assert!(map.changed_since(&map.clone()).is_empty());
        }
    }

    #[test]
    fn little_differs_where_little_was_changed() {
        let mut map: SharedMap<u32, Vec<u32>> = SharedMap::default();
        (0..10_000).for_each(|key| {
            map.change(key, |values| {
                values.push(key);
                true
            })
        });
        let mut copy = map.clone();
        copy.change(5_000, |values| {
            values.push(1);
            true
        });
        copy.change(20_000, |_| false);
        assert!(copy.changed_since(&map).len() <= 2 * MOST);
        assert_eq!((map.get(&5_000), copy.get(&5_000)), (Some(&vec![5_000]), Some(&vec![5_000, 1])));
    }
}
