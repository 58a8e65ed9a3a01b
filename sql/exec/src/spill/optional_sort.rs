//! External sorts that only save time, for the keys of [bulk writes](crate::dml::bulk).
//!
//! A statement must not fail because such a sort cannot write its temporary file. The caller then
//! takes what has been sorted so far, and starts again.

use bytes::Bytes;
use cairn_kv::effects::BulkLoad;
use cairn_kv::mvcc::block::Row;
use cairn_kv::tunable;
use cairn_sql_types::Result;

use super::TempFile;
use super::entry_runs::{BLOCK_BYTES, EntryRuns, unpack};
use crate::context::MemoryAccount;
use crate::{Context, ExecEnv};

/// Limit on the runs of one sort, each of which keeps a block in memory.
pub(crate) const MAX_RUNS: usize = 256;

/// The size of the parts in which the result is returned.
const SORTED_PART_BYTES: usize = 2 << 20;

/// A [`KeySorter`] sorts this many bytes of keys at a time, which fit in the CPU's cache. One array
/// for all keys would also be copied each time that it grows.
const PART_KEY_BYTES: usize = 1 << 20;

/// The runs that a sort has been able to spill.
#[derive(Default)]
pub(crate) struct OptionalRuns(Option<Box<EntryRuns>>);

/// Sorts keys that each have a flag. It must be emptied before more keys are added.
#[derive(Default)]
pub(crate) struct KeySorter {
    /// The keys of all `entries`.
    keys: Vec<u8>,
    entries: Vec<KeyEntry>,
    /// Earlier keys in memory, and their initial size.
    parts: EntryRuns,
    part_bytes: usize,
    /// Whether [`KeySorter::pop`] has begun.
    is_sorted: bool,
    runs: OptionalRuns,
}

/// A key that a [`KeySorter`] has not sorted yet.
#[derive(Clone, Copy)]
struct KeyEntry {
    /// The first 12 bytes, padded with zeros. They decide most comparisons without a cache miss.
    abbreviated: [u32; 3],
    start: u32,
    end: u32,
    flag: bool,
}

impl OptionalRuns {
    /// Returns the number of runs that have entries left.
    pub fn count(&self) -> usize {
        self.0.as_ref().map_or(0, |runs| runs.memory() / BLOCK_BYTES)
    }

    /// Creates the file if necessary, and returns whether another run may be added. A session with
    /// a `temp_file_limit` keeps that space for the operators that depend on it.
    pub fn reserve(&mut self, node: &ExecEnv, memory: &MemoryAccount) -> bool {
        if self.0.is_none() && memory.temp_space().1 == u64::MAX {
            self.0 = TempFile::create_for(node, memory).ok().map(|file| Box::new(EntryRuns::in_file(file)));
        }
        self.0.is_some() && self.count() < MAX_RUNS
    }

    /// Writes a run of `count` entries, which `pack` appends by position with [`BulkLoad::pack`].
    /// Returns false, and adds none of them, if there is no file or it cannot be written.
    pub fn add(&mut self, count: usize, pack: &mut dyn FnMut(usize, &mut Vec<u8>)) -> bool {
        self.add_blocks(blocks_of(count, pack).map(Ok))
    }

    fn add_blocks(&mut self, blocks: impl Iterator<Item = Result<Bytes>>) -> bool {
        let Some(runs) = &mut self.0 else { return false };
        let added = runs.add(blocks);
        if let Err(error) = &added {
            tracing::debug!(?error, "failed to spill the keys of a bulk write");
        }
        added.is_ok()
    }

    /// Removes the smallest entries, and returns them packed. Returns `None` at the end.
    pub fn pop(&mut self) -> Result<Option<Bytes>> {
        self.0.as_mut().map_or(Ok(None), |runs| runs.pack(tunable!(SORTED_PART_BYTES)))
    }

    /// See [`EntryRuns::for_each_block`].
    pub fn for_each_block(&self, visit: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<()> {
        self.0.as_ref().map_or(Ok(()), |runs| runs.for_each_block(visit))
    }
}

impl KeySorter {
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.parts.is_empty() && self.runs.count() == 0
    }

    pub fn push(&mut self, key: &[u8], flag: bool) {
        assert!(!self.is_sorted, "a sorter is emptied before it is used again");
        if self.keys.len() >= tunable!(PART_KEY_BYTES) {
            self.sort_part();
        }
        let byte = |at: usize| key.get(at).copied().unwrap_or(0);
        let word = |at: usize| u32::from_be_bytes([byte(at), byte(at + 1), byte(at + 2), byte(at + 3)]);
        self.keys.extend_from_slice(key);
        let end = u32::try_from(self.keys.len()).expect("a part is far below 4 GiB");
        let start = end - key.len() as u32;
        self.entries.push(KeyEntry { abbreviated: [word(0), word(4), word(8)], start, end, flag });
    }

    /// Spills the keys if they exceed their memory. Returns false if the caller must empty the
    /// sorter instead.
    pub fn make_room(&mut self, cx: &Context<'_>) -> bool {
        self.part_bytes + self.keys.len() + size_of_val(&self.entries[..]) <= cx.memory.optional_sort_limit()
            || self.runs.reserve(cx.node, cx.memory) && self.spill()
    }

    /// Removes about `bytes` of the smallest keys, and returns them in ascending order. Those with
    /// the flag have an empty value. If the last run could not be spilled, it follows the others.
    pub fn pop(&mut self, bytes: usize) -> Result<Vec<Row>> {
        if !std::mem::replace(&mut self.is_sorted, true) {
            self.spill();
        }
        let bytes = bytes.min(tunable!(SORTED_PART_BYTES));
        let packed = match self.runs.0.as_deref_mut().filter(|runs| !runs.is_empty()) {
            Some(runs) => runs.pack(bytes)?,
            None => self.parts.pack(bytes.min(self.part_bytes))?,
        };
        let packed = packed.unwrap_or_default();
        if self.is_empty() {
            *self = KeySorter::default();
        }
        Ok(unpack(&packed)
            .map(|(key, flag)| (packed.slice_ref(key), (flag[0] == 1).then(Bytes::new)))
            .collect())
    }

    /// Sorts `entries`, and moves them to `parts`.
    fn sort_part(&mut self) {
        let (keys, entries) = (&self.keys[..], &mut self.entries);
        entries.sort_unstable_by(|a, b| {
            a.abbreviated.cmp(&b.abbreviated).then_with(|| a.key(keys).cmp(b.key(keys)))
        });
        let count = entries.len();
        let mut pack = |at: usize, block: &mut Vec<u8>| {
            BulkLoad::pack(block, entries[at].key(keys), &[u8::from(entries[at].flag)]);
        };
        let blocks = blocks_of(count, &mut pack).inspect(|block| self.part_bytes += block.len());
        self.parts.add(blocks.map(Ok)).expect("the parts are in memory");
        self.keys.clear();
        self.entries.clear();
    }

    /// Moves all keys in memory to `parts`, and returns whether it has merged those into a run.
    fn spill(&mut self) -> bool {
        self.sort_part();
        // The copy shares its blocks with the parts, which are still needed after a failure.
        let mut parts = self.parts.clone();
        let is_spilled = self.runs.add_blocks(std::iter::from_fn(|| parts.pack(BLOCK_BYTES).transpose()));
        if is_spilled {
            (self.parts, self.part_bytes) = (EntryRuns::default(), 0);
        }
        is_spilled
    }
}

impl KeyEntry {
    fn key(self, keys: &[u8]) -> &[u8] {
        &keys[self.start as usize..self.end as usize]
    }
}

/// Returns the blocks of a run of `count` entries, which `pack` appends by position.
fn blocks_of(count: usize, pack: &mut dyn FnMut(usize, &mut Vec<u8>)) -> impl Iterator<Item = Bytes> {
    let (mut next, mut block) = (0, Vec::new());
    std::iter::from_fn(move || {
        block.clear();
        while next < count && block.len() < BLOCK_BYTES {
            pack(next, &mut block);
            next += 1;
        }
        (!block.is_empty()).then(|| Bytes::copy_from_slice(&block))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_several_parts_are_merged() {
        const COUNT: u32 = 100_003;
        // The abbreviations of these keys are all equal.
        let key = |number: u32| [&[7; 28][..], &number.to_be_bytes()].concat();
        let mut sorter = KeySorter::default();
        for _ in 0..2 {
            for number in (0..COUNT).map(|position| position * 7_919 % COUNT) {
                sorter.push(&key(number), number % 3 == 0);
            }
            assert!(sorter.part_bytes > 3 * PART_KEY_BYTES);
            let mut sorted = Vec::new();
            while !sorter.is_empty() {
                sorted.extend(sorter.pop(BLOCK_BYTES).unwrap());
            }
            let expected = (0..COUNT).map(|number| (key(number).into(), (number % 3 == 0).then(Bytes::new)));
            assert!(sorted.into_iter().eq(expected));
        }
    }
}
