//! The index of a hash join's build rows: for each key, a chain of its rows in input order.
//!
//! A large index is built in parallel, by radix partitioning (Boncz et al., "Database Architecture
//! Optimized for the New Bottleneck: Memory Access", VLDB 1999). First, each task hashes a run of
//! rows and lists them by partition. Then each task builds the hash table of one partition, which
//! usually fits in the CPU cache. Rows with equal keys are in the same partition, so the tasks
//! share nothing, and the chains are those of a serial build.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use cairn_kv::boxed;
use cairn_kv::tunable;
use cairn_sql_types::batch::Column;
use cairn_sql_types::{Result, interrupt};
use hashbrown::HashTable;

use super::hash::NO_ROW;
use crate::Context;
use crate::parallel::{TASK_ROWS, TaskQueue, max_workers};
use crate::row_hash::hash_rows;

/// Partitions are selected by the hash bits from this one up. A table uses lower bits and the 7
/// highest, and spilling uses those just below the highest.
const PARTITION_SHIFT: u32 = 24;
const MAX_PARTITIONS: usize = 256;

/// Finds build rows by key. Rows with a NULL in their key are never found.
pub struct KeyChains {
    rows: Arc<KeyedRows>,
    /// For each partition, the first row of each key's chain. The length is a power of 2.
    heads: Vec<HashTable<u32>>,
}

/// The state that the tasks share.
struct KeyedRows {
    keys: Vec<Arc<Column>>,
    hashes: Vec<u64>,
    /// For each row, the next row with the same key, or [`NO_ROW`]. Only the task of the row's
    /// partition writes it, and writes the same value if it is repeated.
    next: Vec<AtomicU32>,
}

impl KeyChains {
    /// Indexes `count` rows by their dense `keys`. Fails if the statement is canceled.
    pub async fn build(keys: Vec<Arc<Column>>, count: usize, cx: &Context<'_>) -> Result<KeyChains> {
        if count >= 2 * tunable!(TASK_ROWS) && cx.eval.session.may_wait() && max_workers(cx.eval) > 0 {
            return KeyChains::build_in_parallel(keys, count, cx).await;
        }
        let hashes = hash_rows(&keys.iter().map(Arc::as_ref).collect::<Vec<_>>(), count)?;
        let rows = KeyedRows::new(keys, hashes);
        let heads = interrupt::catch(|| Ok(rows.link(0..count as u32, count)))?;
        Ok(KeyChains { rows, heads: vec![heads] })
    }

    #[boxed]
    async fn build_in_parallel(keys: Vec<Arc<Column>>, count: usize, cx: &Context<'_>) -> Result<KeyChains> {
        let partition_count = (count / tunable!(TASK_ROWS)).next_power_of_two().min(MAX_PARTITIONS);
        let mut runs = TaskQueue::new(cx.eval);
        for first in (0..count).step_by(tunable!(TASK_ROWS)) {
            let (keys, run) = (keys.clone(), first as u32..count.min(first + tunable!(TASK_ROWS)) as u32);
            runs.submit(cx.node, move |_| {
                partition_run(&keys, &run.clone().collect::<Vec<_>>(), partition_count)
            });
        }
        let mut hashes: Vec<u64> = Vec::with_capacity(count);
        let mut partitions: Vec<Vec<Vec<u32>>> = vec![Vec::new(); partition_count];
        while let Some((run_hashes, lists)) = runs.next(cx).await? {
            hashes.extend(run_hashes);
            partitions.iter_mut().zip(lists).for_each(|(partition, list)| partition.push(list));
        }

        let rows = KeyedRows::new(keys, hashes);
        let mut tables = TaskQueue::new(cx.eval);
        for lists in partitions {
            let (rows, size) = (rows.clone(), lists.iter().map(Vec::len).sum::<usize>());
            tables.submit(cx.node, move |_| Ok(rows.link(lists.iter().flatten().copied(), size)));
        }
        let mut heads = Vec::with_capacity(partition_count);
        while let Some(table) = tables.next(cx).await? {
            heads.push(table);
        }
        Ok(KeyChains { rows, heads })
    }

    pub fn keys(&self) -> &[Arc<Column>] {
        &self.rows.keys
    }

    /// Returns the hash of each row's key.
    pub fn hashes(&self) -> &[u64] {
        &self.rows.hashes
    }

    /// Returns the first row whose key equals row `i` of `keys`, which has this hash, or
    /// [`NO_ROW`].
    #[inline]
    pub fn first(&self, keys: &[&Column], i: usize, hash: u64) -> u32 {
        if keys.iter().any(|key| key.is_null(i)) {
            return NO_ROW;
        }
        let equal =
            |row: &u32| self.keys().iter().zip(keys).all(|(own, key)| own.rows_match(*row as usize, key, i));
        self.heads[partition_of(hash, self.heads.len())].find(hash, equal).copied().unwrap_or(NO_ROW)
    }

    /// Returns the next row with the same key as `row`, or [`NO_ROW`].
    #[inline]
    pub fn next(&self, row: u32) -> u32 {
        self.rows.next[row as usize].load(Relaxed)
    }
}

impl KeyedRows {
    fn new(keys: Vec<Arc<Column>>, hashes: Vec<u64>) -> Arc<KeyedRows> {
        let next = hashes.iter().map(|_| AtomicU32::new(NO_ROW)).collect();
        Arc::new(KeyedRows { keys, hashes, next })
    }

    /// Links `count` ascending rows into chains, and returns the first row of each chain.
    fn link(&self, rows: impl DoubleEndedIterator<Item = u32>, count: usize) -> HashTable<u32> {
        let (keys, hashes) = (&self.keys, &self.hashes);
        let mut heads: HashTable<u32> = HashTable::with_capacity(count);
        // Insert in reverse, so that each chain is in input order.
        for row in rows.rev() {
            interrupt::checkpoint();
            let i = row as usize;
            if keys.iter().any(|key| key.is_null(i)) {
                continue;
            }
            let equal = |other: &u32| keys.iter().all(|key| key.rows_equal(i, key, *other as usize));
            match heads.find_mut(hashes[i], equal) {
                Some(head) => self.next[i].store(std::mem::replace(head, row), Relaxed),
                None => {
                    heads.insert_unique(hashes[i], row, |other| hashes[*other as usize]);
                }
            }
        }
        heads
    }
}

/// Returns the hashes of `rows`, and the rows of each partition.
fn partition_run(keys: &[Arc<Column>], rows: &[u32], count: usize) -> Result<(Vec<u64>, Vec<Vec<u32>>)> {
    let keys: Vec<Column> = keys.iter().map(|key| key.gather(rows)).collect();
    let hashes = hash_rows(&keys.iter().collect::<Vec<_>>(), rows.len())?;
    let mut sizes = vec![0; count];
    hashes.iter().for_each(|hash| sizes[partition_of(*hash, count)] += 1);
    let mut lists: Vec<Vec<u32>> = sizes.into_iter().map(Vec::with_capacity).collect();
    rows.iter().zip(&hashes).for_each(|(row, hash)| lists[partition_of(*hash, count)].push(*row));
    Ok((hashes, lists))
}

#[inline]
fn partition_of(hash: u64, count: usize) -> usize {
    (hash >> PARTITION_SHIFT) as usize & (count - 1)
}
