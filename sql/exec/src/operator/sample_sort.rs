//! Sorts rows in memory, with a parallel sample sort if there are many.
//!
//! Splitters from a sample divide the key space into buckets of about one task each. One round of
//! tasks assigns the rows to buckets, and a second one sorts each bucket. The buckets are then in
//! order, so no merge is needed. Row numbers break ties between a row and a splitter, which keeps
//! the sort stable and the buckets small even if all keys are equal.

use std::cmp::Ordering;
use std::sync::Arc;

use cairn_kv::boxed;
use cairn_kv::tunable;
use cairn_sql_types::batch::Batch;
use cairn_sql_types::{Result, interrupt};

use super::sort::{SortColumn, compare_sort_keys};
use crate::Context;
use crate::parallel::{TASK_ROWS, TaskQueue, max_workers};

/// Sampled rows per bucket.
const OVERSAMPLING: usize = 16;

/// Returns the row numbers of a dense batch in stable sorted order.
pub async fn sorted_order(keys: &Arc<[SortColumn]>, rows: &Batch, cx: &Context<'_>) -> Result<Vec<u32>> {
    let rows = &interrupt::catch(|| Ok(with_sort_keys(keys, rows)))?;
    let all = 0..rows.rows as u32;
    let is_sorted = || Ok(all.clone().is_sorted_by(|a, b| compare(keys, rows, *a, *b).is_le()));
    if rows.rows < 2 * tunable!(TASK_ROWS) || max_workers(cx.eval) == 0 || interrupt::catch(is_sorted)? {
        return sort(keys, rows, all.collect());
    }
    sample_sort(keys, rows, cx).await
}

/// Replaces collated key columns with their sort keys. Computing one costs about as much as a few
/// comparisons, and a sort compares each row many times.
fn with_sort_keys(keys: &[SortColumn], rows: &Batch) -> Batch {
    let mut rows = rows.clone();
    for key in keys {
        if let Some(column) = rows.columns[key.index].sort_keys() {
            rows.columns[key.index] = Arc::new(column);
        }
    }
    rows
}

#[boxed]
async fn sample_sort(keys: &Arc<[SortColumn]>, rows: &Batch, cx: &Context<'_>) -> Result<Vec<u32>> {
    let count = rows.rows as u32;
    // An odd step is less likely to coincide with a period of the data.
    let sample = sort(
        keys,
        rows,
        (0..count).step_by((tunable!(TASK_ROWS) / tunable!(OVERSAMPLING)).max(4) - 3).collect(),
    )?;
    let splitters: Arc<[u32]> = sample.into_iter().step_by(tunable!(OVERSAMPLING)).skip(1).collect();
    let mut queue = TaskQueue::<Vec<u32>>::new(cx.eval);
    for start in (0..count).step_by(tunable!(TASK_ROWS)) {
        let (keys, rows, splitters) = (keys.clone(), rows.clone(), splitters.clone());
        queue.submit(cx.node, move |_| {
            let bucket_of = |row: u32| {
                splitters
                    .partition_point(|other| compare(&keys, &rows, *other, row).then(other.cmp(&row)).is_le())
                    as u32
            };
            Ok((start..count).take(tunable!(TASK_ROWS)).map(bucket_of).collect())
        });
    }
    let (mut buckets, mut row_numbers) = (vec![Vec::new(); splitters.len() + 1], 0..count);
    while let Some(assigned) = queue.next(cx).await? {
        for (bucket, row) in assigned.into_iter().zip(&mut row_numbers) {
            buckets[bucket as usize].push(row);
        }
    }
    for bucket in buckets {
        let (keys, rows) = (keys.clone(), rows.clone());
        queue.submit(cx.node, move |_| sort(&keys, &rows, bucket.clone()));
    }
    let mut order = Vec::with_capacity(rows.rows);
    while let Some(sorted) = queue.next(cx).await? {
        order.extend(sorted);
    }
    Ok(order)
}

fn sort(keys: &[SortColumn], rows: &Batch, mut order: Vec<u32>) -> Result<Vec<u32>> {
    interrupt::catch(|| {
        order.sort_by(|a, b| compare(keys, rows, *a, *b));
        Ok(order)
    })
}

#[inline]
fn compare(keys: &[SortColumn], rows: &Batch, a: u32, b: u32) -> Ordering {
    interrupt::checkpoint();
    compare_sort_keys(keys, rows, a as usize, rows, b as usize)
}
