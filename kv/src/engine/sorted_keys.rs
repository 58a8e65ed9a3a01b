//! The keys of a row group in the column cache, by which a changed row finds its position.

use std::cmp::Ordering;

/// Ascending, distinct keys with less than 4 GiB in total. Their common prefix is stored once.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SortedKeys {
    prefix: Vec<u8>,
    suffixes: Vec<u8>,
    /// The end of each suffix. Empty if all have the length `width`.
    ends: Vec<u32>,
    width: usize,
    len: usize,
}

impl SortedKeys {
    /// Creates an empty list for keys in `[start, end)`.
    pub fn within(start: &[u8], end: &[u8]) -> SortedKeys {
        let common = start.iter().zip(end).take_while(|(a, b)| a == b).count();
        SortedKeys { prefix: start[..common].to_vec(), ..SortedKeys::default() }
    }

    /// Appends a key of the span that is above all others.
    #[inline]
    pub fn push(&mut self, key: &[u8]) {
        self.push_suffix(&key[self.prefix.len()..]);
    }

    #[inline]
    fn push_suffix(&mut self, suffix: &[u8]) {
        if self.len == 0 {
            self.width = suffix.len();
        } else if self.ends.is_empty() && suffix.len() != self.width {
            self.ends = (1..=self.len).map(|count| (count * self.width) as u32).collect();
        }
        self.suffixes.extend_from_slice(suffix);
        if !self.ends.is_empty() {
            self.ends.push(self.suffixes.len() as u32);
        }
        self.len += 1;
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, position: usize) -> Vec<u8> {
        [&self.prefix[..], self.suffix(position)].concat()
    }

    /// Like [`slice::binary_search`], for a key of the span.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let suffix = key.strip_prefix(&self.prefix[..]).expect("the key is in the span");
        let (mut low, mut high) = (0, self.len);
        while low < high {
            let middle = low.midpoint(high);
            match self.suffix(middle).cmp(suffix) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// Returns the position in `other` of each key, or 0 if it is not there, and the keys that only
    /// one of the lists has.
    pub(super) fn positions_in(&self, other: &SortedKeys) -> (Vec<u32>, Vec<Vec<u8>>) {
        let (mut positions, mut unmatched, mut next) = (Vec::with_capacity(self.len), Vec::new(), 0);
        let has_same_prefix = self.prefix == other.prefix;
        for own in 0..self.len {
            let is_next = has_same_prefix && next < other.len && self.suffix(own) == other.suffix(next);
            let found = if is_next { Ok(next) } else { other.search(&self.get(own)) };
            let (Ok(position) | Err(position)) = found;
            unmatched.extend((next..position).map(|skipped| other.get(skipped)));
            unmatched.extend(found.is_err().then(|| self.get(own)));
            positions.push(found.unwrap_or(0) as u32);
            next = position + usize::from(found.is_ok());
        }
        unmatched.extend((next..other.len).map(|skipped| other.get(skipped)));
        (positions, unmatched)
    }

    /// Releases unused capacity, and narrows the span to `[start, end)`, which must contain all
    /// keys. Lists of the same keys and span are equal.
    pub(super) fn compact(&mut self, start: &[u8], end: &[u8]) {
        let mut narrowed = SortedKeys::within(start, end);
        if let Some(added @ 1..) = narrowed.prefix.len().checked_sub(self.prefix.len()) {
            (0..self.len).for_each(|position| narrowed.push_suffix(&self.suffix(position)[added..]));
            *self = narrowed;
        }
        // The allocator may keep a block that shrinks in place at its old size.
        (self.suffixes, self.ends) = (self.suffixes.clone(), self.ends.clone());
    }

    /// Returns the memory in use, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.prefix.len() + self.suffixes.len() + size_of_val(&self.ends[..])
    }

    fn suffix(&self, position: usize) -> &[u8] {
        if self.ends.is_empty() {
            return &self.suffixes[position * self.width..][..self.width];
        }
        let start = position.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.suffixes[start as usize..self.ends[position] as usize]
    }
}
