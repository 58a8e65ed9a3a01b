//! Batches of encoded rows and index entries for bulk writes and index builds.
//!
//! Entries are collected in one arena, sorted by key, and written in order. Batches that were
//! sorted separately are combined with a k-way merge ([`EntryMerge`]).

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_kv::effects::BulkLoad;
use cairn_sql_types::{Datum, Result, SqlError, SqlState};

use super::key::PREFIX_LEN;
use super::large_value::{LargeValue, decode_with};
use super::layout::{EntryKind, TableLayout, check_key};

/// Limit on the arena capacity that is preallocated for the next batch.
const MAX_PREALLOC_BYTES: usize = 4 << 20;

/// An unsorted batch of entries.
#[derive(Default)]
pub struct EntryBatch {
    /// All keys and values, concatenated.
    arena: Vec<u8>,
    key: Vec<u8>,
    entries: Vec<BatchEntry>,
}

/// A reference to a row or index entry in the arena. Kept small, because there can be millions.
#[derive(Clone, Copy, Debug)]
pub struct BatchEntry {
    /// An abbreviated key: 16 leading key bytes as integers with the same order. It decides most
    /// comparisons.
    abbreviated_key: [u64; 2],
    /// The caller's identifier for the row.
    pub tag: u64,
    /// Arena offsets of the key start, the value start and the value end.
    bounds: [u32; 3],
    index: u32,
}

impl BatchEntry {
    /// Returns the position of the entry's index in the table.
    pub fn index(&self) -> usize {
        self.index as usize
    }

    fn bounds(&self) -> [usize; 3] {
        self.bounds.map(|bound| bound as usize)
    }
}

impl EntryBatch {
    /// Creates a batch with capacity for about `entries` entries and `bytes` bytes. The memory is
    /// only touched as it is used.
    pub fn with_capacity(entries: usize, bytes: usize) -> EntryBatch {
        EntryBatch {
            arena: Vec::with_capacity(bytes),
            entries: Vec::with_capacity(entries),
            ..EntryBatch::default()
        }
    }

    /// Adds a row's entries for the indexes at `positions`. `xid` is passed to
    /// [`TableLayout::row_value`]. Large values are stored out of line, and their chunks count as
    /// entries of the primary index.
    pub fn add(
        &mut self,
        layout: &TableLayout,
        positions: impl IntoIterator<Item = usize>,
        row: &[Datum],
        (xid, text): (u32, &cairn_sql_types::TextContext),
        tag: u64,
    ) -> Result<()> {
        let mut primary_key = None;
        for index in positions {
            // Build each key in a separate buffer, because its length is checked.
            self.key.clear();
            if index == 0 {
                layout.row_key(row, &mut self.key)?;
                let start = self.arena.len();
                self.arena.extend_from_slice(&self.key);
                let value_start = self.arena.len();
                primary_key = Some(start + PREFIX_LEN..value_start);
                if !layout.small_row_value(row, xid, &mut self.arena)? {
                    let values = layout.large_row_value(row, &[], xid, &mut self.arena)?;
                    self.push([start, value_start], index, tag)?;
                    values.iter().try_for_each(|value| self.add_chunks(value, tag))?;
                    continue;
                }
                self.push([start, value_start], index, tag)?;
                continue;
            }
            let range = match &primary_key {
                Some(range) => range.clone(),
                None => {
                    // Store the primary key for the row's other entries too. It is not an entry
                    // itself.
                    let start = self.arena.len();
                    layout.row.encode_key(row, &mut self.arena)?;
                    primary_key.insert(start..self.arena.len()).clone()
                }
            };
            if let Some(keys) = layout.indexes[index].inverted_keys(row, &self.arena[range.clone()], text)? {
                for key in keys {
                    let start = self.arena.len();
                    self.arena.extend_from_slice(&key);
                    self.push([start, self.arena.len()], index, tag)?;
                }
                continue;
            }
            let kind =
                layout.indexes[index].encode_entry(row, &self.arena[range.clone()], text, &mut self.key)?;
            if kind == EntryKind::Absent {
                continue;
            }
            let start = self.arena.len();
            self.arena.extend_from_slice(&self.key);
            let value_start = self.arena.len();
            // This must match `IndexLayout::entry_value`.
            if kind == EntryKind::Unique {
                self.arena.extend_from_within(range);
            }
            self.push([start, value_start], index, tag)?;
        }
        Ok(())
    }

    /// Adds an encoded entry of the index at position `index`.
    pub fn add_entry(&mut self, key: &[u8], value: &[u8], index: usize, tag: u64) -> Result<()> {
        let start = self.arena.len();
        self.arena.extend_from_slice(key);
        self.arena.extend_from_slice(value);
        self.push([start, start + key.len()], index, tag)
    }

    /// Adds all entries of another batch.
    pub fn append(&mut self, other: &EntryBatch) -> Result<()> {
        let base = arena_offset(self.arena.len())?;
        arena_offset(self.arena.len() + other.arena.len())?;
        self.arena.extend_from_slice(&other.arena);
        let moved =
            |entry: &BatchEntry| BatchEntry { bounds: entry.bounds.map(|bound| base + bound), ..*entry };
        self.entries.extend(other.entries.iter().map(moved));
        Ok(())
    }

    /// Adds the chunks of a value of the row whose key was built last.
    fn add_chunks(&mut self, value: &LargeValue<'_>, tag: u64) -> Result<()> {
        cairn_sql_types::memory::check_copy(value.reference.bytes())?;
        for (number, key) in value.reference.chunk_keys(&self.key).enumerate() {
            check_key(&key)?;
            let start = self.arena.len();
            self.arena.extend_from_slice(&key);
            self.arena.extend_from_slice(&value.chunk(number));
            self.push([start, start + key.len()], 0, tag)?;
        }
        Ok(())
    }

    /// Records the entry at the end of the arena.
    fn push(&mut self, [start, value_start]: [usize; 2], index: usize, tag: u64) -> Result<()> {
        let bounds = [arena_offset(start)?, arena_offset(value_start)?, arena_offset(self.arena.len())?];
        let abbreviated_key = abbreviate_key(&self.arena[start..value_start]);
        self.entries.push(BatchEntry { abbreviated_key, tag, bounds, index: index as u32 });
        Ok(())
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the memory usage in bytes.
    pub fn bytes(&self) -> usize {
        self.arena.len() + self.entries.len() * size_of::<BatchEntry>()
    }

    /// Returns whether the first and the last entries interleave in some index, so that those of
    /// the next batch will probably lie among them too.
    pub fn is_scattered(&self) -> bool {
        const SAMPLE_ENTRIES: usize = 256;
        let count = SAMPLE_ENTRIES.min(self.len() / 4);
        let [early, late] = [&self.entries[..count], &self.entries[self.len() - count..]].map(|entries| {
            let mut bounds = BTreeMap::new();
            for entry in entries {
                let key = &self.arena[entry.bounds()[0]..entry.bounds()[1]];
                let (low, high) = bounds.entry(&key[..PREFIX_LEN]).or_insert((key, key));
                (*low, *high) = (key.min(*low), key.max(*high));
            }
            bounds
        });
        early.iter().any(|(prefix, a)| late.get(prefix).is_some_and(|b| a.0 < b.1 && b.0 < a.1))
    }

    /// Returns an upper bound on the size of a command that writes these entries.
    pub fn stored_bytes(&self) -> usize {
        self.arena.len() + self.entries.len() * ENTRY_OVERHEAD_BYTES
    }

    /// Removes the entries of vector indexes, whose values are empty, and returns their keys.
    pub fn take_vector_entries(&mut self, layout: &TableLayout) -> Vec<Bytes> {
        if !layout.indexes.iter().any(|index| index.is_vector) {
            return Vec::new();
        }
        let taken = self.entries.extract_if(.., |entry| layout.indexes[entry.index()].is_vector);
        taken.map(|entry| Bytes::copy_from_slice(&self.arena[entry.bounds()[0]..entry.bounds()[1]])).collect()
    }

    /// Takes the entries out of the batch and sorts them by key, then by tag.
    pub fn sort(&mut self) -> SortedEntries {
        // The next batch is probably about as large.
        let next = Vec::with_capacity(self.arena.len().min(MAX_PREALLOC_BYTES));
        let arena = Bytes::from(std::mem::replace(&mut self.arena, next));
        let mut entries = std::mem::take(&mut self.entries);
        let key = |entry: &BatchEntry| &arena[entry.bounds[0] as usize..entry.bounds[1] as usize];
        entries.sort_unstable_by(|a, b| {
            a.abbreviated_key
                .cmp(&b.abbreviated_key)
                .then_with(|| key(a).cmp(key(b)))
                .then_with(|| a.tag.cmp(&b.tag))
        });
        SortedEntries { arena, entries }
    }
}

#[inline]
fn arena_offset(bytes: usize) -> Result<u32> {
    u32::try_from(bytes)
        .map_err(|_| SqlError::new(SqlState::PROGRAM_LIMIT, "batch of index entries is too large"))
}

#[inline]
fn abbreviate_key(key: &[u8]) -> [u64; 2] {
    let mut abbreviated = [0; 16];
    let len = key.len().min(abbreviated.len());
    abbreviated[..len].copy_from_slice(&key[..len]);
    let abbreviated = u128::from_be_bytes(abbreviated);
    [(abbreviated >> 64) as u64, abbreviated as u64]
}

/// A batch of entries sorted by key.
pub struct SortedEntries {
    arena: Bytes,
    entries: Vec<BatchEntry>,
}

impl SortedEntries {
    pub fn entries(&self) -> &[BatchEntry] {
        &self.entries
    }

    pub fn key(&self, entry: &BatchEntry) -> &[u8] {
        let [start, value_start, _] = entry.bounds();
        &self.arena[start..value_start]
    }

    pub fn value(&self, entry: &BatchEntry) -> &[u8] {
        let [_, value_start, end] = entry.bounds();
        &self.arena[value_start..end]
    }

    /// Returns the first entry that has the same key as its predecessor.
    pub fn find_duplicate(&self) -> Option<&BatchEntry> {
        self.entries.windows(2).find(|pair| self.key(&pair[0]) == self.key(&pair[1])).map(|pair| &pair[1])
    }

    /// Decodes the row with this tag. Returns `None` if the batch has no such primary index entry.
    pub fn row(&self, layout: &TableLayout, tag: u64) -> Option<Result<Vec<Datum>>> {
        // A row sorts before its chunks.
        let entry = self.entries.iter().find(|entry| entry.index() == 0 && entry.tag == tag)?;
        let chunk = |key: &[u8]| self.find(key).map(|chunk| self.value(chunk));
        let mut row = Vec::new();
        Some(decode_with(&layout.row, (self.key(entry), self.value(entry)), &mut row, chunk).map(|()| row))
    }

    /// Returns an entry with the given key.
    pub fn find(&self, key: &[u8]) -> Option<&BatchEntry> {
        let found = self.entries.binary_search_by(|entry| self.key(entry).cmp(key));
        found.ok().map(|position| &self.entries[position])
    }

    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &[u8]> + Clone {
        self.entries.iter().map(|entry| self.key(entry))
    }

    /// Returns the memory usage in bytes.
    pub fn bytes(&self) -> usize {
        self.arena.len() + self.entries.len() * size_of::<BatchEntry>()
    }

    /// Returns the key-value pairs. They share the arena's allocation.
    pub fn writes(&self) -> Vec<(Bytes, Bytes)> {
        let writes = self.entries.iter().map(|entry| {
            let [start, value_start, end] = entry.bounds();
            (self.arena.slice(start..value_start), self.arena.slice(value_start..end))
        });
        writes.collect()
    }
}

/// A k-way merge of sorted batches.
pub struct EntryMerge<'a> {
    parts: &'a [SortedEntries],
    /// A min-heap with the next entry of each batch that is not exhausted.
    heap: Vec<MergeHead>,
    /// The previous key with its abbreviation, for detecting duplicates.
    last: Option<([u64; 2], &'a [u8])>,
}

#[derive(Clone, Copy)]
struct MergeHead {
    abbreviated_key: [u64; 2],
    part: u32,
    position: u32,
}

impl<'a> EntryMerge<'a> {
    pub fn new(parts: &'a [SortedEntries]) -> EntryMerge<'a> {
        let mut merge = EntryMerge { parts, heap: Vec::with_capacity(parts.len()), last: None };
        for (part, sorted) in parts.iter().enumerate() {
            merge.heap.extend(sorted.entries.first().map(|entry| MergeHead {
                abbreviated_key: entry.abbreviated_key,
                part: part as u32,
                position: 0,
            }));
        }
        for position in (0..merge.heap.len() / 2).rev() {
            merge.sift_down(position);
        }
        merge
    }

    /// Moves past the smallest entry.
    fn advance(&mut self) {
        let Some(next) = self.heap.first_mut() else { return };
        next.position += 1;
        match self.parts[next.part as usize].entries.get(next.position as usize) {
            Some(entry) => next.abbreviated_key = entry.abbreviated_key,
            None => {
                self.heap.swap_remove(0);
            }
        }
        self.sift_down(0);
    }

    /// Packs the next entries into a load command of up to `bytes` bytes, but at least one entry.
    /// Returns `None` at the end. If an entry has the same key as its predecessor, returns that
    /// entry as the error.
    pub fn pack(&mut self, bytes: usize) -> std::result::Result<Option<Bytes>, &'a BatchEntry> {
        let (mut remaining, mut packed) = (bytes, Vec::new());
        while let Some(next) = self.heap.first() {
            let (sorted, entry) = self.entry(*next);
            let [start, _, end] = entry.bounds();
            match remaining.checked_sub(end - start + ENTRY_OVERHEAD_BYTES) {
                Some(rest) => remaining = rest,
                None if packed.is_empty() => remaining = 0,
                None => break,
            }
            let key = sorted.key(entry);
            if self.last.replace((entry.abbreviated_key, key)) == Some((entry.abbreviated_key, key)) {
                return Err(entry);
            }
            if packed.is_empty() {
                packed.reserve(bytes);
            }
            BulkLoad::pack(&mut packed, key, sorted.value(entry));
            self.advance();
        }
        Ok((!packed.is_empty()).then(|| packed.into()))
    }

    fn entry(&self, next: MergeHead) -> (&'a SortedEntries, &'a BatchEntry) {
        let sorted = &self.parts[next.part as usize];
        (sorted, &sorted.entries[next.position as usize])
    }

    fn is_less(&self, a: MergeHead, b: MergeHead) -> bool {
        if a.abbreviated_key != b.abbreviated_key {
            return a.abbreviated_key < b.abbreviated_key;
        }
        let ((batch_a, a), (batch_b, b)) = (self.entry(a), self.entry(b));
        (batch_a.key(a), a.tag) < (batch_b.key(b), b.tag)
    }

    fn sift_down(&mut self, mut position: usize) {
        loop {
            let mut least = position;
            for child in [2 * position + 1, 2 * position + 2] {
                if child < self.heap.len() && self.is_less(self.heap[child], self.heap[least]) {
                    least = child;
                }
            }
            if least == position {
                return;
            }
            self.heap.swap(position, least);
            position = least;
        }
    }
}

/// Upper bound on the bytes that a command uses per entry, in addition to the key and value.
const ENTRY_OVERHEAD_BYTES: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ColumnDesc, IndexColumn, IndexDesc, TableDesc};
    use cairn_sql_types::{Type, TypeKind};

    /// Returns the sorted secondary index entries of `(a, b)` rows. The index is on `a`, and `b` is
    /// the primary key.
    fn sorted(rows: impl Iterator<Item = (i64, i64)>) -> SortedEntries {
        let column = |attnum| ColumnDesc { ty: Type::new(TypeKind::Int8), attnum, ..ColumnDesc::default() };
        let index =
            |id, column| IndexDesc { id, columns: vec![IndexColumn::new(column)], ..IndexDesc::default() };
        let table = TableDesc {
            columns: vec![column(1), column(2)],
            indexes: vec![index(7, 1), index(8, 0)],
            next_attnum: 3,
            ..TableDesc::default()
        };
        let (layout, mut entries) = (TableLayout::new(&table), EntryBatch::default());
        for (a, b) in rows {
            let row = [Datum::Int8(a), Datum::Int8(b)];
            entries.add(&layout, [1], &row, (0, &Default::default()), b as u64).expect("encodes");
        }
        entries.sort()
    }

    #[test]
    fn merge_matches_a_single_sort() {
        let rows = |part: i64| (0..300).map(move |n| (n * 7919 % 97 * 1000, n * 5 + part));
        let parts: Vec<SortedEntries> = (0..5).map(|part| sorted(rows(part))).collect();
        let all = sorted((0..5).flat_map(rows));
        let mut merge = EntryMerge::new(&parts);
        let mut packed = Vec::new();
        while let Some(part) = merge.pack(2000).expect("the keys are distinct") {
            let load = BulkLoad { ts: 0, entries: part };
            let keys = packed.len();
            load.for_each(|key, _| {
                packed.push(key.to_vec());
                Ok(())
            })
            .expect("well-formed");
            assert!((1..=60).contains(&(packed.len() - keys)), "each command respects the size limit");
        }
        assert!(all.keys().eq(packed.iter().map(|key| &key[..])));
        let with_duplicate = [sorted(rows(1)), sorted(rows(2)), sorted([(62_000, 6)].into_iter())];
        let mut merge = EntryMerge::new(&with_duplicate);
        let found = std::iter::from_fn(|| merge.pack(2000).transpose()).find_map(|part| part.err());
        assert_eq!(found.map(|entry| (entry.index(), entry.tag)), Some((1, 6)));
    }
}
