//! What a join wants of its other side, and a sort of which only the first rows are wanted of its input.
//!
//! Once one side of a hash join is there, most rows of the other one may find no match in it. A scan that knows the keys
//! leaves such rows out itself, and its helpers do, before they are put together and handed on. It goes by some bits of each
//! key's hash, so that what it lets through is looked up all the same.

use std::cmp::Ordering;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

use super::row_hash::hash_rows;
use crate::batch::{Batch, Column};
use crate::types::Datum;

/// Rows above which a side is not told of: their bits would not stay in the processor's cache.
const MOST_ROWS: usize = 1 << 18;

/// Bits for each row.
const BITS: usize = 16;

/// Rows that are looked at before it is judged whether that is worth it.
const TRIED: u64 = 1 << 14;

/// The keys that some rows have.
pub struct Keys {
    /// For each key, two bits.
    bits: Vec<u64>,
    tally: Tally,
}

/// How many rows were looked at, and how many of them left out.
#[derive(Default)]
pub struct Tally {
    seen: AtomicU64,
    left_out: AtomicU64,
}

impl Tally {
    /// Some more.
    pub fn add(&self, seen: usize, left_out: usize) {
        self.seen.fetch_add(seen as u64, Relaxed);
        self.left_out.fetch_add(left_out as u64, Relaxed);
    }

    /// Whether so few rows are left out that looking at each is a loss.
    pub fn is_idle(&self) -> bool {
        let seen = self.seen.load(Relaxed);
        seen >= TRIED && self.left_out.load(Relaxed) < seen / 8
    }
}

impl Keys {
    /// Keys by their hashes; `None`: they are too many.
    pub fn new(hashes: &[u64]) -> Option<Keys> {
        if hashes.len() > MOST_ROWS {
            return None;
        }
        let words = (hashes.len() * BITS / 64).next_power_of_two();
        let mut keys = Keys { bits: vec![0; words], tally: Tally::default() };
        for hash in hashes {
            let (word, bits) = keys.place(*hash);
            keys.bits[word] |= bits;
        }
        Some(keys)
    }

    /// Both bits of a key are in one word: one look finds them.
    #[inline]
    fn place(&self, hash: u64) -> (usize, u64) {
        let word = (hash >> 12) as usize & (self.bits.len() - 1);
        (word, 1 << (hash & 63) | 1 << (hash >> 6 & 63))
    }

    /// Whether a key with this hash may be among them.
    #[inline]
    pub fn may_have(&self, hash: u64) -> bool {
        let (word, bits) = self.place(hash);
        self.bits[word] & bits == bits
    }
}

/// The last of the first rows of an order, as far as rows are known: those behind it are not wanted.
pub struct Edge {
    descending: bool,
    /// Its first key.
    last: Mutex<Option<Datum>>,
}

impl Edge {
    /// Nothing is known yet.
    pub fn new(descending: bool) -> Edge {
        Edge { descending, last: Mutex::new(None) }
    }

    /// So many rows are known that this is the first key of the last one.
    pub fn move_to(&self, last: Datum) {
        *self.last.lock() = Some(last).filter(|last| !last.is_null());
    }

    /// The first key of the last one.
    pub fn last(&self) -> Option<Datum> {
        self.last.lock().clone()
    }

    /// Whether a row may be among the first ones whose first key compares so with the last one's.
    #[inline]
    pub fn may_be_before(&self, order: Ordering) -> bool {
        order != if self.descending { Ordering::Less } else { Ordering::Greater }
    }
}

/// Which rows of an input are wanted.
#[derive(Clone)]
pub enum What {
    /// Those that have one of these keys.
    Keys(Arc<Keys>),
    /// The first ones.
    First(Arc<Edge>),
}

/// Which rows are wanted, and the columns that tell.
#[derive(Clone)]
pub struct Wanted {
    /// Which.
    pub what: What,
    /// Positions of the columns.
    pub columns: Vec<usize>,
}

impl Wanted {
    /// The same of an input whose columns stand at other places; `None`: it does not have all of them.
    pub fn over(&self, place: impl Fn(usize) -> Option<usize>) -> Option<Wanted> {
        let columns = self.columns.iter().map(|column| place(*column)).collect::<Option<_>>()?;
        Some(Wanted { what: self.what.clone(), columns })
    }

    /// Whether so few rows are left out that looking at each is a loss.
    pub fn is_idle(&self) -> bool {
        match &self.what {
            What::Keys(keys) => keys.tally.is_idle(),
            // The sort does so itself.
            What::First(_) => true,
        }
    }

    /// Leaves out rows whose keys are surely not among those wanted.
    pub fn narrow(&self, batch: &mut Batch) {
        let What::Keys(keys) = &self.what else { return };
        if batch.is_empty() || keys.tally.is_idle() {
            return;
        }
        let columns: Vec<&Column> = self.columns.iter().map(|column| &*batch.columns[*column]).collect();
        let hashes = hash_rows(&columns, batch.rows);
        let is_wanted = |row: &u32| keys.may_have(hashes[*row as usize]);
        let before = batch.len();
        batch.selection = Some(match batch.selection.take() {
            Some(rows) => rows.into_iter().filter(is_wanted).collect(),
            None => (0..batch.rows as u32).filter(is_wanted).collect(),
        });
        keys.tally.add(before, before - batch.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::TypeKind;

    fn column(values: impl Iterator<Item = i32>) -> Column {
        let values: Vec<Datum> = values.map(Datum::Int4).collect();
        Column::from_datums(TypeKind::Int4, &values)
    }

    #[test]
    fn what_is_wanted_stays_and_little_else() {
        let own = column((0..1000).map(|i| i * 7));
        let keys = Keys::new(&hash_rows(&[&own], 1000)).expect("they are few");
        let wanted = Wanted { what: What::Keys(Arc::new(keys)), columns: vec![1] };
        let rows = 7000;
        let columns = [column(0..rows), column(0..rows)].map(Arc::new).to_vec();
        let mut batch = Batch::new(columns, rows as usize);
        batch.selection = Some((0..rows as u32).filter(|i| i % 2 == 0).collect());
        wanted.narrow(&mut batch);
        let left = batch.selection.expect("some are left out");
        assert!((0..rows as u32).step_by(14).all(|i| left.contains(&i)), "each that has a match");
        assert!(left.iter().all(|i| i % 2 == 0) && left.len() < 700, "{} of 3500 rows", left.len());
    }

    #[test]
    fn looking_in_vain_ends() {
        let own = column(0..1000);
        let keys = Arc::new(Keys::new(&hash_rows(&[&own], 1000)).expect("they are few"));
        let wanted = Wanted { what: What::Keys(keys), columns: vec![0] };
        while !wanted.is_idle() {
            let mut batch = Batch::new(vec![Arc::new(column(0..1000))], 1000);
            wanted.narrow(&mut batch);
            assert_eq!(batch.len(), 1000);
        }
        assert!(Keys::new(&vec![0; MOST_ROWS + 1]).is_none());
    }
}
