//! The pool of preallocated and recycled log segments.
//!
//! A new segment is filled with zeroes, so that syncing a record later does not also have to write
//! file metadata. Zeroing a full-size segment at once would delay the syncs of commits on the same
//! device. It is therefore done in the background, in steps that keep pace with the active segment.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::Result;
use cairn_kv::env::{Disk, Runtime};
use parking_lot::Mutex;

use super::record::BLOCK;
use super::segment::spare_name;

/// Maximum number of recycled segments to keep. More than the log uses between two flushes would
/// waste space.
const MAX_SPARES: usize = 2;

/// Minimum and maximum number of zero bytes written per step.
const SMALL_STEP_BYTES: u64 = 256 << 10;
const STEP_BYTES: u64 = 1 << 20;

/// Size of a new spare as a multiple of the active segment's size, up to the full segment size.
const GROWTH: u64 = 4;

/// A file ready to become a segment.
#[derive(Clone, Copy, Debug)]
pub struct Spare {
    /// The number in the file name.
    pub number: u64,
    /// File size in bytes.
    pub capacity: u64,
}

/// How full the active segment is.
#[derive(Clone, Copy, Debug)]
pub struct SegmentUsage {
    /// Bytes written.
    pub used: u64,
    /// Segment size in bytes.
    pub capacity: u64,
}

impl SegmentUsage {
    /// Returns how many of a spare's `bytes` should be zeroed by now. That is none until the active
    /// segment is half full, because a segment may be recycled in the meantime, and all when it is
    /// three quarters full.
    fn bytes_due(self, bytes: u64) -> u64 {
        let (progress, distance) = (self.used.saturating_sub(self.capacity / 2), self.capacity / 4);
        progress
            .saturating_mul(bytes)
            .div_ceil(distance)
            .min(bytes)
            .next_multiple_of(SMALL_STEP_BYTES)
            .min(bytes)
    }
}

/// The spare segments of a log.
pub struct SparePool {
    disk: Arc<dyn Disk>,
    segment_bytes: u64,
    state: Mutex<PoolState>,
}

#[derive(Default)]
struct PoolState {
    spares: Vec<Spare>,
    next_number: u64,
    /// The spare being zeroed, and the number of bytes written so far.
    partial: Option<(Spare, u64)>,
    preparing: bool,
    /// True if the last attempt failed. Background preparation resumes only after the log has had
    /// to create a segment itself.
    failed: bool,
}

impl SparePool {
    /// Creates an empty pool whose spares grow to `segment_bytes`, rounded to whole blocks.
    pub fn new(disk: Arc<dyn Disk>, segment_bytes: u64) -> SparePool {
        let segment_bytes = segment_bytes.next_multiple_of(BLOCK).max(4 * BLOCK);
        SparePool {
            disk,
            segment_bytes,
            state: Mutex::new(PoolState { next_number: 1, ..PoolState::default() }),
        }
    }

    /// Returns the size of a full segment.
    pub fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// Adopts the spares left by a previous process. Deletes those that are incomplete, have
    /// another size or exceed the limit.
    pub(crate) async fn adopt(&self, numbers: &[u64]) -> Result<()> {
        let mut removed = false;
        for &number in numbers {
            let name = spare_name(number);
            let capacity = self.disk.open(&name, false)?.len()?;
            let keep = capacity == self.segment_bytes && !self.is_full();
            if !keep {
                self.disk.remove(&name)?;
                removed = true;
            }
            let mut state = self.state.lock();
            state.next_number = state.next_number.max(number + 1);
            if keep {
                state.spares.push(Spare { number, capacity });
            }
        }
        if removed {
            self.disk.sync_dir().await?;
        }
        Ok(())
    }

    /// Returns whether [`SparePool::catch_up`] should run: no spare is ready, no preparation is
    /// running or has failed, and more bytes are due.
    pub fn is_behind(&self, usage: SegmentUsage) -> bool {
        let state = self.state.lock();
        let (bytes, written) = state.partial.map_or((1, 0), |(spare, written)| (spare.capacity, written));
        state.spares.is_empty() && !state.preparing && !state.failed && written < usage.bytes_due(bytes)
    }

    pub fn is_full(&self) -> bool {
        self.state.lock().spares.len() >= MAX_SPARES
    }

    /// Takes a spare of at least `needed` bytes.
    pub fn take(&self, needed: u64) -> Option<Spare> {
        let mut state = self.state.lock();
        let at = state.spares.iter().position(|s| s.capacity >= needed)?;
        Some(state.spares.swap_remove(at))
    }

    /// Allocates a number for a new spare's file name.
    pub fn new_number(&self) -> u64 {
        let mut state = self.state.lock();
        state.next_number += 1;
        state.next_number - 1
    }

    /// Adds a spare.
    pub fn put(&self, number: u64, capacity: u64) {
        self.state.lock().spares.push(Spare { number, capacity });
    }

    /// Creates a spare of at least `needed` bytes and waits until it is durable.
    pub async fn prepare_now(&self, needed: u64) -> Result<Spare> {
        let spare = Spare { number: self.new_number(), capacity: needed.next_multiple_of(BLOCK) };
        self.write_zeroes(spare, 0..spare.capacity, None).await?;
        self.state.lock().failed = false;
        Ok(spare)
    }

    /// Zeroes as much of the next spare as is due.
    pub async fn catch_up(self: Arc<Self>, usage: SegmentUsage, runtime: Arc<dyn Runtime>) {
        if std::mem::replace(&mut self.state.lock().preparing, true) {
            return;
        }
        let partial = self.state.lock().partial.take();
        let capacity = (GROWTH * usage.capacity).min(self.segment_bytes);
        let (spare, written) = partial.unwrap_or_else(|| (Spare { number: self.new_number(), capacity }, 0));
        let due = usage.bytes_due(spare.capacity).max(written);
        let result = self.write_zeroes(spare, written..due, Some(&*runtime)).await;
        if let Err(error) = &result {
            // Not fatal. The log creates a segment itself when it needs one, and fails then if
            // necessary.
            tracing::warn!(%error, "could not prepare a spare log segment");
            // Free the space that the partial file uses.
            if let Err(error) = self.disk.remove(&spare_name(spare.number)) {
                tracing::warn!(%error, "could not remove a partial log segment");
            }
        }
        let mut state = self.state.lock();
        state.preparing = false;
        state.failed = result.is_err();
        match result {
            Ok(()) if due == spare.capacity => state.spares.push(spare),
            Ok(()) => state.partial = Some((spare, due)),
            Err(_) => {}
        }
    }

    /// Zeroes part of a spare. The file is durable after its last part.
    async fn write_zeroes(&self, spare: Spare, part: Range<u64>, pace: Option<&dyn Runtime>) -> Result<()> {
        let file = self.disk.open(&spare_name(spare.number), true)?;
        let zeroes = vec![0; STEP_BYTES.min(part.end - part.start) as usize];
        let mut offset = part.start;
        while offset < part.end {
            let step = (part.end - offset).min(STEP_BYTES);
            file.write_at(offset, &zeroes[..step as usize])?;
            offset += step;
            if let Some(runtime) = pace {
                file.sync().await?;
                runtime.sleep(Duration::from_millis(3)).await;
            }
        }
        if part.end < spare.capacity {
            return Ok(());
        }
        file.sync().await?;
        self.disk.sync_dir().await
    }
}
