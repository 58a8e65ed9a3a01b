//! Many entries on their way to storage: collected in one allocation, sorted, written in order. What was sorted in parts is
//! merged on the way ([`Merge`]).

use bytes::Bytes;
use cairn_kv::effects::Load;

use super::entry::{EntryKind, TableLayout};
use super::key::PREFIX_LEN;
use crate::types::Datum;
use crate::{Result, SqlError, SqlState};

/// Bytes that are allocated at once for what comes next.
const KEPT_BYTES: usize = 4 << 20;

/// Entries as they come.
#[derive(Default)]
pub struct Entries {
    /// All keys and values, one behind the other.
    arena: Vec<u8>,
    key: Vec<u8>,
    entries: Vec<Entry>,
}

/// An entry: a row or one of its index entries. There are millions, so it is small.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    /// The beginning of the key, as numbers that order as its bytes: most keys are told apart by them.
    head: [u64; 2],
    /// What the caller calls the row by.
    pub tag: u64,
    /// Where its key begins, where its value does, and where that ends.
    bounds: [u32; 3],
    index: u32,
}

impl Entry {
    /// Position of the index.
    pub fn index(&self) -> usize {
        self.index as usize
    }

    fn bounds(&self) -> [usize; 3] {
        self.bounds.map(|bound| bound as usize)
    }
}

impl Entries {
    /// None yet; there will be about so many, with keys and values of so many bytes. Memory is taken as it is used.
    pub fn with_room(entries: usize, bytes: usize) -> Entries {
        Entries {
            arena: Vec::with_capacity(bytes),
            entries: Vec::with_capacity(entries),
            ..Entries::default()
        }
    }

    /// Adds a row's entries in the indexes at `positions`; `xid` is for [`TableLayout::row_value`].
    pub fn add(
        &mut self,
        layout: &TableLayout,
        positions: impl IntoIterator<Item = usize>,
        row: &[Datum],
        xid: u32,
        tag: u64,
    ) -> Result<()> {
        let mut primary_key = None;
        for index in positions {
            // Keys are built alone: their length is checked.
            self.key.clear();
            if index == 0 {
                layout.row_key(row, &mut self.key)?;
                let start = self.arena.len();
                self.arena.extend_from_slice(&self.key);
                let middle = self.arena.len();
                primary_key = Some(start + PREFIX_LEN..middle);
                layout.row_value(row, xid, &mut self.arena)?;
                self.push([start, middle], index, tag)?;
                continue;
            }
            let range = match &primary_key {
                Some(range) => range.clone(),
                None => {
                    // It serves the row's other entries, too, and is no entry of its own.
                    let start = self.arena.len();
                    layout.row.encode_key(row, &mut self.arena)?;
                    primary_key.insert(start..self.arena.len()).clone()
                }
            };
            if let Some(keys) = layout.indexes[index].inverted(row, &self.arena[range.clone()])? {
                for key in keys {
                    let start = self.arena.len();
                    self.arena.extend_from_slice(&key);
                    self.push([start, self.arena.len()], index, tag)?;
                }
                continue;
            }
            let kind = layout.indexes[index].entry(row, &self.arena[range.clone()], &mut self.key)?;
            if kind == EntryKind::Absent {
                continue;
            }
            let start = self.arena.len();
            self.arena.extend_from_slice(&self.key);
            let middle = self.arena.len();
            // As IndexLayout::entry_value has it.
            if kind == EntryKind::Unique {
                self.arena.extend_from_within(range);
            }
            self.push([start, middle], index, tag)?;
        }
        Ok(())
    }

    /// The entry that the arena ends with.
    fn push(&mut self, [start, middle]: [usize; 2], index: usize, tag: u64) -> Result<()> {
        let bound = |bytes: usize| {
            let too_large = |_| SqlError::new(SqlState::PROGRAM_LIMIT, "index entries of rows are too large");
            u32::try_from(bytes).map_err(too_large)
        };
        let bounds = [bound(start)?, bound(middle)?, bound(self.arena.len())?];
        let head = head(&self.arena[start..middle]);
        self.entries.push(Entry { head, tag, bounds, index: index as u32 });
        Ok(())
    }

    /// How many.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Bytes of memory they take.
    pub fn bytes(&self) -> usize {
        self.arena.len() + self.entries.len() * size_of::<Entry>()
    }

    /// Bytes that a command for them takes, at most.
    pub fn stored_bytes(&self) -> usize {
        self.arena.len() + self.entries.len() * PER_ENTRY
    }

    /// Takes them out, by key, those of one key by tag.
    pub fn sort(&mut self) -> Sorted {
        // The next ones are probably as many.
        let next = Vec::with_capacity(self.arena.len().min(KEPT_BYTES));
        let arena = Bytes::from(std::mem::replace(&mut self.arena, next));
        let mut entries = std::mem::take(&mut self.entries);
        let key = |entry: &Entry| &arena[entry.bounds[0] as usize..entry.bounds[1] as usize];
        entries.sort_unstable_by(|a, b| {
            a.head.cmp(&b.head).then_with(|| key(a).cmp(key(b))).then_with(|| a.tag.cmp(&b.tag))
        });
        Sorted { arena, entries }
    }
}

#[inline]
fn head(key: &[u8]) -> [u64; 2] {
    let mut head = [0; 16];
    // All keys of rows begin with the same byte.
    let rest = &key[1..];
    let len = rest.len().min(head.len());
    head[..len].copy_from_slice(&rest[..len]);
    let head = u128::from_be_bytes(head);
    [(head >> 64) as u64, head as u64]
}

/// Entries by key.
pub struct Sorted {
    arena: Bytes,
    entries: Vec<Entry>,
}

impl Sorted {
    /// All of them.
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// An entry's key.
    pub fn key(&self, entry: &Entry) -> &[u8] {
        let [start, middle, _] = entry.bounds();
        &self.arena[start..middle]
    }

    /// An entry's value.
    pub fn value(&self, entry: &Entry) -> &[u8] {
        let [_, middle, end] = entry.bounds();
        &self.arena[middle..end]
    }

    /// The first entry with the key of the one before it.
    pub fn duplicate(&self) -> Option<&Entry> {
        self.entries.windows(2).find(|pair| self.key(&pair[0]) == self.key(&pair[1])).map(|pair| &pair[1])
    }

    /// The entry with a key.
    pub fn find(&self, key: &[u8]) -> Option<&Entry> {
        let found = self.entries.binary_search_by(|entry| self.key(entry).cmp(key));
        found.ok().map(|position| &self.entries[position])
    }

    /// All keys.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &[u8]> + Clone {
        self.entries.iter().map(|entry| self.key(entry))
    }

    /// Bytes of memory they take.
    pub fn bytes(&self) -> usize {
        self.arena.len() + self.entries.len() * size_of::<Entry>()
    }

    /// Keys and values to write; they share the memory of all.
    pub fn writes(&self) -> Vec<(Bytes, Bytes)> {
        let writes = self.entries.iter().map(|entry| {
            let [start, middle, end] = entry.bounds();
            (self.arena.slice(start..middle), self.arena.slice(middle..end))
        });
        writes.collect()
    }
}

/// Entries that were sorted in parts, all in order.
pub struct Merge<'a> {
    parts: &'a [Sorted],
    /// The next entry of each part that has one: a heap, least first.
    next: Vec<Next>,
    /// The key before, and how it begins: most are told apart by that.
    last: Option<([u64; 2], &'a [u8])>,
}

#[derive(Clone, Copy)]
struct Next {
    head: [u64; 2],
    part: u32,
    at: u32,
}

impl<'a> Merge<'a> {
    /// Begins.
    pub fn new(parts: &'a [Sorted]) -> Merge<'a> {
        let mut merge = Merge { parts, next: Vec::with_capacity(parts.len()), last: None };
        for (part, sorted) in parts.iter().enumerate() {
            merge.next.extend(sorted.entries.first().map(|entry| Next {
                head: entry.head,
                part: part as u32,
                at: 0,
            }));
        }
        for place in (0..merge.next.len() / 2).rev() {
            merge.sink(place);
        }
        merge
    }

    /// Goes on to the entry behind the next one.
    fn advance(&mut self) {
        let Some(next) = self.next.first_mut() else { return };
        next.at += 1;
        match self.parts[next.part as usize].entries.get(next.at as usize) {
            Some(entry) => next.head = entry.head,
            None => {
                self.next.swap_remove(0);
            }
        }
        self.sink(0);
    }

    /// Takes the next entries for a load, as many as make a command of so many bytes; none: all are through. Fails with an
    /// entry that has the key of the one before it.
    pub fn pack(&mut self, bytes: usize) -> std::result::Result<Option<Bytes>, &'a Entry> {
        let (mut left, mut packed) = (bytes, Vec::new());
        while let Some(next) = self.next.first() {
            let (sorted, entry) = self.entry(*next);
            let [start, _, end] = entry.bounds();
            match left.checked_sub(end - start + PER_ENTRY) {
                Some(rest) => left = rest,
                None if packed.is_empty() => left = 0,
                None => break,
            }
            let key = sorted.key(entry);
            if self.last.replace((entry.head, key)) == Some((entry.head, key)) {
                return Err(entry);
            }
            if packed.is_empty() {
                packed.reserve(bytes);
            }
            Load::pack(&mut packed, key, sorted.value(entry));
            self.advance();
        }
        Ok((!packed.is_empty()).then(|| packed.into()))
    }

    fn entry(&self, next: Next) -> (&'a Sorted, &'a Entry) {
        let sorted = &self.parts[next.part as usize];
        (sorted, &sorted.entries[next.at as usize])
    }

    fn is_less(&self, a: Next, b: Next) -> bool {
        if a.head != b.head {
            return a.head < b.head;
        }
        let ((of_a, a), (of_b, b)) = (self.entry(a), self.entry(b));
        (of_a.key(a), a.tag) < (of_b.key(b), b.tag)
    }

    fn sink(&mut self, mut place: usize) {
        loop {
            let mut least = place;
            for below in [2 * place + 1, 2 * place + 2] {
                if below < self.next.len() && self.is_less(self.next[below], self.next[least]) {
                    least = below;
                }
            }
            if least == place {
                return;
            }
            self.next.swap(place, least);
            place = least;
        }
    }
}

/// Bytes that a command has for an entry beside its key and value, at most.
const PER_ENTRY: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{ColumnDesc, IndexColumn, IndexDesc, TableDesc};
    use crate::types::{Type, TypeKind};

    /// Entries of some rows in an index over two columns, of which the second one is the key of the rows.
    fn sorted(rows: impl Iterator<Item = (i64, i64)>) -> Sorted {
        let column = |attnum| ColumnDesc { ty: Type::new(TypeKind::Int8), attnum, ..ColumnDesc::default() };
        let index =
            |id, column| IndexDesc { id, columns: vec![IndexColumn::new(column)], ..IndexDesc::default() };
        let table = TableDesc {
            columns: vec![column(1), column(2)],
            indexes: vec![index(7, 1), index(8, 0)],
            next_attnum: 3,
            ..TableDesc::default()
        };
        let (layout, mut entries) = (TableLayout::new(&table), Entries::default());
        for (a, b) in rows {
            let row = [Datum::Int8(a), Datum::Int8(b)];
            entries.add(&layout, [1], &row, 0, b as u64).expect("encodes");
        }
        entries.sort()
    }

    #[test]
    fn parts_are_merged_as_if_all_had_been_sorted_together() {
        let rows = |part: i64| (0..300).map(move |n| (n * 7919 % 97 * 1000, n * 5 + part));
        let parts: Vec<Sorted> = (0..5).map(|part| sorted(rows(part))).collect();
        let all = sorted((0..5).flat_map(rows));
        let mut merge = Merge::new(&parts);
        let mut packed = Vec::new();
        while let Some(part) = merge.pack(2000).expect("no key is there twice") {
            let load = Load { ts: 0, entries: part };
            let keys = packed.len();
            load.for_each(|key, _| {
                packed.push(key.to_vec());
                Ok(())
            })
            .expect("well-formed");
            assert!((1..=60).contains(&(packed.len() - keys)), "as many as fit");
        }
        assert!(all.keys().eq(packed.iter().map(|key| &key[..])));
        let twice = [sorted(rows(1)), sorted(rows(2)), sorted([(62_000, 6)].into_iter())];
        let mut merge = Merge::new(&twice);
        let found = std::iter::from_fn(|| merge.pack(2000).transpose()).find_map(|part| part.err());
        assert_eq!(found.map(|entry| (entry.index(), entry.tag)), Some((1, 6)));
    }
}
