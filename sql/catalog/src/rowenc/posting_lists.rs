//! The entries of inverted indexes during a build, grouped by term.
//!
//! A *posting list* has the rows that contain one term. In memory, each term and each primary key
//! is stored once, and an entry takes 4 bytes. Only the terms need sorting, and about 15 times as
//! many entries fit in a run as in an [`EntryBatch`](super::entry_batch::EntryBatch).

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BinaryHeap};

use bytes::Bytes;
use cairn_kv::effects::BulkLoad;
use cairn_sql_types::{Datum, Result, TextContext, interrupt};
use hashbrown::HashMap;
use smallvec::SmallVec;

use super::MAX_KEY_BYTES;
use super::key::{IndexPrefix, PREFIX_LEN};
use super::layout::{TableLayout, check_key, put_term};

/// Collects the posting lists of up to 2^32 rows.
#[derive(Default)]
pub struct PostingBatch {
    primary_keys: Slices<u8>,
    /// By the prefix of the keys and the position of the indexed column.
    columns: BTreeMap<(IndexPrefix, usize), PostingLists>,
}

/// The ascending row numbers for each term. The terms are not encoded, because most repeat.
type PostingLists = HashMap<Box<[u8]>, SmallVec<[u32; 4]>>;

/// Posting lists, sorted by term.
pub struct SortedPostings {
    primary_keys: Slices<u8>,
    prefixes: Slices<u8>,
    /// For each prefix, positions in `primary_keys`.
    rows: Slices<u32>,
}

/// Merges the posting lists of several batches into index entries in key order.
pub struct PostingMerge<'a> {
    parts: &'a [SortedPostings],
    /// Whether the rows of all parts together are in the order of their primary keys.
    is_ordered: bool,
    /// The next prefix of each part that is not exhausted, with the positions of both.
    heads: BinaryHeap<Reverse<(&'a [u8], usize, usize)>>,
    /// The current term, and the primary keys of its remaining entries.
    prefix: &'a [u8],
    primary_keys: std::vec::IntoIter<&'a [u8]>,
}

/// A list of slices in one allocation.
#[derive(Default)]
struct Slices<T> {
    items: Vec<T>,
    ends: Vec<usize>,
}

impl PostingBatch {
    /// Adds a row's entries for the inverted indexes at `positions`, none of which may be a vector
    /// index. Fails with 54000 if a key is too long.
    pub fn add(
        &mut self,
        layout: &TableLayout,
        positions: &[usize],
        row: &[Datum],
        text: &TextContext,
    ) -> Result<()> {
        let keys = &mut self.primary_keys;
        let number = u32::try_from(keys.ends.len()).expect("a batch has fewer than 2^32 rows");
        layout.row.encode_key(row, &mut keys.items)?;
        keys.ends.push(keys.items.len());
        let (primary_key, mut outcome) = (keys.get(number as usize), Ok(()));
        for position in positions {
            let index = &layout.indexes[*position];
            let prefix = index.prefix_for_row(primary_key);
            index.for_each_term(row, text, &mut |part, term| {
                // Escaping at most doubles the length.
                if primary_key.len() + 2 * (PREFIX_LEN + 1 + term.len()) > MAX_KEY_BYTES && outcome.is_ok() {
                    outcome = check_key(&[&term_prefix(prefix, part, term), primary_key].concat());
                }
                let lists = self.columns.entry((prefix, part)).or_default();
                match lists.get_mut(term) {
                    Some(rows) if rows.last() == Some(&number) => {}
                    Some(rows) => rows.push(number),
                    None => drop(lists.insert(term.into(), SmallVec::from_slice(&[number]))),
                }
            })?;
        }
        outcome
    }

    pub fn sort(self) -> SortedPostings {
        let mut sorted = Vec::new();
        for ((prefix, part), lists) in self.columns {
            let lists = lists.into_iter(); // order: sorted below
            sorted.extend(lists.map(|(term, rows)| (term_prefix(prefix, part, &term), rows)));
        }
        sorted.sort_unstable_by(|a, b| {
            interrupt::checkpoint();
            a.0.cmp(&b.0)
        });
        SortedPostings {
            primary_keys: self.primary_keys,
            prefixes: Slices::new(sorted.iter().map(|(prefix, _)| &prefix[..])),
            rows: Slices::new(sorted.iter().map(|(_, rows)| &rows[..])),
        }
    }
}

/// Returns the common prefix of a term's keys.
fn term_prefix(index: IndexPrefix, part: usize, term: &[u8]) -> Vec<u8> {
    let mut prefix = Vec::with_capacity(2 * PREFIX_LEN + term.len());
    prefix.extend_from_slice(&index);
    put_term(&mut prefix, part, term);
    prefix
}

impl SortedPostings {
    /// Returns the memory usage in bytes.
    pub fn bytes(&self) -> usize {
        self.primary_keys.bytes() + self.prefixes.bytes() + self.rows.bytes()
    }
}

impl<'a> PostingMerge<'a> {
    /// Starts a merge. The rows of `parts` must have distinct primary keys, in any order.
    pub fn new(parts: &'a [SortedPostings]) -> PostingMerge<'a> {
        let filled = parts.iter().enumerate().filter(|(_, part)| !part.prefixes.ends.is_empty());
        let heads = filled.map(|(number, part)| Reverse((part.prefixes.get(0), number, 0))).collect();
        let keys = parts.iter().map(|part| &part.primary_keys);
        let is_ordered = keys.flat_map(|keys| (0..keys.ends.len()).map(|row| keys.get(row))).is_sorted();
        PostingMerge { parts, is_ordered, heads, prefix: &[], primary_keys: Vec::new().into_iter() }
    }

    /// Packs the next entries into a load command, which exceeds `bytes` by less than one entry.
    /// Returns `None` at the end.
    pub fn pack(&mut self, bytes: usize) -> Option<Bytes> {
        let mut packed = Vec::new();
        while packed.len() < bytes {
            if let Some(primary_key) = self.primary_keys.next() {
                if packed.is_empty() {
                    packed.reserve(bytes + MAX_KEY_BYTES);
                }
                BulkLoad::pack_concatenation(&mut packed, [self.prefix, primary_key], &[]);
            } else if !self.next_term() {
                break;
            }
        }
        (!packed.is_empty()).then(|| packed.into())
    }

    /// Collects the rows of the next term from all parts. Returns false at the end.
    fn next_term(&mut self) -> bool {
        let Some(&Reverse((prefix, ..))) = self.heads.peek() else { return false };
        let mut primary_keys = Vec::new();
        while let Some(mut head) = self.heads.peek_mut().filter(|head| head.0.0 == prefix) {
            let Reverse((_, number, term)) = *head;
            let part = &self.parts[number];
            primary_keys.extend(part.rows.get(term).iter().map(|row| part.primary_keys.get(*row as usize)));
            if term + 1 < part.prefixes.ends.len() {
                *head = Reverse((part.prefixes.get(term + 1), number, term + 1));
            } else {
                PeekMut::pop(head);
            }
        }
        if !self.is_ordered {
            primary_keys.sort_unstable();
        }
        (self.prefix, self.primary_keys) = (prefix, primary_keys.into_iter());
        true
    }
}

impl<T: Copy> Slices<T> {
    fn new<'a>(slices: impl ExactSizeIterator<Item = &'a [T]> + Clone) -> Slices<T>
    where
        T: 'a,
    {
        let mut items = Vec::with_capacity(slices.clone().map(<[T]>::len).sum());
        let append = |slice| {
            items.extend_from_slice(slice);
            items.len()
        };
        let ends = slices.map(append).collect();
        Slices { items, ends }
    }

    fn get(&self, position: usize) -> &[T] {
        let start = position.checked_sub(1).map_or(0, |previous| self.ends[previous]);
        &self.items[start..self.ends[position]]
    }

    fn bytes(&self) -> usize {
        self.items.capacity() * size_of::<T>() + self.ends.capacity() * size_of::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ColumnDesc, IndexColumn, IndexDesc, IndexMethod, TableDesc};
    use cairn_sql_types::{Type, TypeKind};

    #[test]
    fn merged_lists_have_the_keys_that_inserts_write() {
        check_merge(|part, n| n * 7919 % 1000 * 3 + part);
        check_merge(|part, n| n * 3 + part);
        check_merge(|part, n| part * 1000 + n);
    }

    /// `key_of` returns the primary key of a row from its part and its position there.
    fn check_merge(key_of: fn(i64, i64) -> i64) {
        let column = |kind, attnum| ColumnDesc { ty: Type::new(kind), attnum, ..ColumnDesc::default() };
        let index =
            |id, column| IndexDesc { id, columns: vec![IndexColumn::new(column)], ..IndexDesc::default() };
        let table = TableDesc {
            columns: vec![column(TypeKind::Int8, 1), column(TypeKind::Int8Array, 2)],
            indexes: vec![index(7, 0), IndexDesc { method: IndexMethod::Gin, ..index(8, 1) }],
            next_attnum: 3,
            ..TableDesc::default()
        };
        let (layout, text) = (TableLayout::new(&table), TextContext::default());
        let (mut expected, mut parts) = (Vec::new(), vec![PostingBatch::default().sort()]);
        for part in 0..3 {
            let mut batch = PostingBatch::default();
            // Some arrays repeat an element.
            for key in (0..1000).map(|n| key_of(part, n)) {
                let elements = [key % 2, key % 3, key % 11, key % 17].map(Datum::Int8).to_vec();
                let array = if key % 50 == 0 { Datum::Null } else { Datum::array(TypeKind::Int8, elements) };
                let (row, mut primary_key) = ([Datum::Int8(key), array], Vec::new());
                layout.row.encode_key(&row, &mut primary_key).unwrap();
                expected.extend(layout.indexes[1].inverted_keys(&row, &primary_key, &text).unwrap().unwrap());
                batch.add(&layout, &[1], &row, &text).unwrap();
            }
            parts.push(batch.sort());
        }
        expected.sort();
        let (mut merge, mut found) = (PostingMerge::new(&parts), Vec::new());
        while let Some(entries) = merge.pack(2000) {
            assert!(entries.len() < 2100);
            let add = |key: &[u8], _: &[u8]| {
                found.push(Bytes::copy_from_slice(key));
                Ok(())
            };
            BulkLoad { ts: 0, entries }.for_each(add).unwrap();
        }
        assert_eq!(found, expected);
        assert!(parts.iter().map(SortedPostings::bytes).sum::<usize>() < 12 * expected.len());
    }
}
