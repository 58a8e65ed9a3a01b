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
use super::entry_runs::{BLOCK_BYTES, SpilledRuns, unpack};
use crate::context::MemoryAccount;
use crate::{Context, ExecEnv};

/// Limit on the runs of one sort, each of which keeps a block in memory.
pub(crate) const MAX_RUNS: usize = 256;

/// The size of the parts in which the result is returned.
const SORTED_PART_BYTES: usize = 2 << 20;

/// The runs that a sort has been able to spill.
#[derive(Default)]
pub(crate) struct OptionalRuns(Option<Box<SpilledRuns>>);

/// Sorts keys that each have a flag. It must be emptied before more keys are added.
#[derive(Default)]
pub(crate) struct KeySorter {
    /// The keys of all `entries`.
    keys: Vec<u8>,
    entries: Vec<KeyEntry>,
    /// Whether [`KeySorter::pop`] has begun. `entries` is then descending.
    is_sorted: bool,
    runs: OptionalRuns,
}

/// A key that a [`KeySorter`] has in memory.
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
            self.0 = TempFile::create_for(node, memory).ok().map(|file| Box::new(SpilledRuns::new(file)));
        }
        self.0.is_some() && self.count() < MAX_RUNS
    }

    /// Writes a run of `count` entries, which `pack` appends by position with [`BulkLoad::pack`].
    /// Returns false, and adds none of them, if there is no file or it cannot be written.
    pub fn add(&mut self, count: usize, pack: &mut dyn FnMut(usize, &mut Vec<u8>)) -> bool {
        let (Some(runs), mut next) = (&mut self.0, 0) else { return false };
        let added = runs.add(std::iter::from_fn(|| {
            let mut block = Vec::with_capacity(2 * BLOCK_BYTES);
            while next < count && block.len() < BLOCK_BYTES {
                pack(next, &mut block);
                next += 1;
            }
            (!block.is_empty()).then(|| Ok(Bytes::from(block)))
        }));
        if let Err(error) = &added {
            tracing::debug!(?error, "failed to spill the keys of a bulk write");
        }
        added.is_ok()
    }

    /// Removes the smallest entries, and returns them packed. Returns `None` at the end.
    pub fn pop(&mut self) -> Result<Option<Bytes>> {
        self.0.as_mut().map_or(Ok(None), |runs| runs.pack(tunable!(SORTED_PART_BYTES)))
    }

    /// See [`SpilledRuns::for_each_block`].
    pub fn for_each_block(&self, visit: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<()> {
        self.0.as_ref().map_or(Ok(()), |runs| runs.for_each_block(visit))
    }
}

impl KeySorter {
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.runs.count() == 0
    }

    pub fn push(&mut self, key: &[u8], flag: bool) {
        assert!(!self.is_sorted, "a sorter is emptied before it is used again");
        let byte = |at: usize| key.get(at).copied().unwrap_or(0);
        let word = |at: usize| u32::from_be_bytes([byte(at), byte(at + 1), byte(at + 2), byte(at + 3)]);
        self.keys.extend_from_slice(key);
        let end = u32::try_from(self.keys.len()).expect("the keys are spilled far below 4 GiB");
        let start = end - key.len() as u32;
        self.entries.push(KeyEntry { abbreviated: [word(0), word(4), word(8)], start, end, flag });
    }

    /// Spills the keys if they exceed their memory. Returns false if the caller must empty the
    /// sorter instead.
    pub fn make_room(&mut self, cx: &Context<'_>) -> bool {
        self.keys.len() + size_of_val(&self.entries[..]) <= cx.memory.optional_sort_limit()
            || self.runs.reserve(cx.node, cx.memory) && self.sort_and_spill()
    }

    /// Removes some of the smallest keys, and returns them in ascending order. Those with the flag
    /// have an empty value. If the last run could not be spilled, it follows the others.
    pub fn pop(&mut self) -> Result<Vec<Row>> {
        if !std::mem::replace(&mut self.is_sorted, true) {
            self.sort_and_spill();
        }
        let packed = self.runs.pop()?.unwrap_or_else(|| {
            let (mut packed, max_bytes) = (Vec::new(), tunable!(SORTED_PART_BYTES));
            while packed.len() < max_bytes
                && let Some(entry) = self.entries.pop()
            {
                pack_key(&self.keys, entry, &mut packed);
            }
            Bytes::from(packed)
        });
        if self.is_empty() {
            *self = KeySorter::default();
        }
        Ok(unpack(&packed)
            .map(|(key, flag)| (packed.slice_ref(key), (flag[0] == 1).then(Bytes::new)))
            .collect())
    }

    /// Sorts the keys in memory, and returns whether it has also moved them to a run.
    fn sort_and_spill(&mut self) -> bool {
        let (keys, count) = (&self.keys[..], self.entries.len());
        self.entries.sort_unstable_by(|a, b| {
            b.abbreviated.cmp(&a.abbreviated).then_with(|| b.key(keys).cmp(a.key(keys)))
        });
        let entries = &self.entries;
        let is_spilled =
            self.runs.add(count, &mut |at, block| pack_key(keys, entries[count - 1 - at], block));
        if is_spilled {
            (self.keys, self.entries) = (Vec::new(), Vec::new());
        }
        is_spilled
    }
}

impl KeyEntry {
    fn key(self, keys: &[u8]) -> &[u8] {
        &keys[self.start as usize..self.end as usize]
    }
}

fn pack_key(keys: &[u8], entry: KeyEntry, out: &mut Vec<u8>) {
    BulkLoad::pack(out, entry.key(keys), &[u8::from(entry.flag)]);
}
