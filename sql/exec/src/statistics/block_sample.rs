//! Chooses the parts of a large table that ANALYZE reads.
//!
//! PostgreSQL reads a random subset of a table's pages. Keys have no pages, but the engine can
//! estimate the size of any span, so bisection finds the key at a given byte offset. The sample
//! consists of evenly spaced *windows* of equal size with a random start. Every key has the same
//! probability of being in one, even if the size estimates are wrong, so counts scaled by its
//! inverse are unbiased (Horvitz and Thompson, 1952).
//!
//! The estimates cover only files. Recent rows often lie before or after all keys in files, where
//! they would all be in one window or in none. These two ends of a span are therefore always read,
//! as is any span with keys that have no replica on this node.

use bytes::Bytes;
use cairn_kv::engine::{Cf, Engine};
use cairn_sql_catalog::TableDesc;
use cairn_sql_types::Result;
use cairn_txn::{Db, Scan, Txn, TxnError};

/// Bytes of files to read per unit of the statistics target: PostgreSQL's 300 pages.
const BYTES_PER_TARGET: u64 = 300 * 8192;
const WINDOWS_PER_TARGET: u64 = 10;
const WINDOW_BYTES: u64 = BYTES_PER_TARGET / WINDOWS_PER_TARGET;
/// Bisection ends at a span of this size.
const PRECISION_BYTES: u64 = WINDOW_BYTES / 8;
/// Limits the bisection of a block that is larger than [`PRECISION_BYTES`].
const MAX_DEPTH: u32 = 512;

/// Receives the key and value of a row, and the number of rows that it stands for.
pub type WeightedVisitor<'a> = dyn FnMut(&[u8], &[u8], f64) -> Result<()> + Send + 'a;

/// A sampling rate for a table, or for all partitions of one.
#[derive(Clone, Copy)]
pub struct BlockSample {
    /// The number of rows that a row in a window stands for. 1 if all rows are read.
    pub weight: f64,
}

impl BlockSample {
    /// Chooses the rate for a `default_statistics_target` of at least 1. Tables of up to twice the
    /// sample's size are read whole.
    pub fn new<'a>(db: &Db, tables: impl IntoIterator<Item = &'a TableDesc>, target: usize) -> Result<Self> {
        let mut bytes = 0;
        for span in tables.into_iter().flat_map(row_spans) {
            bytes += local_size(db, &span)?;
        }
        let weight = bytes as f64 / (target as u64 * BYTES_PER_TARGET) as f64;
        Ok(BlockSample { weight: if weight > 2.0 { weight } else { 1.0 } })
    }

    /// Returns a sample of all rows if this one, which estimated `total_rows`, has read fewer than
    /// `min_rows`. The files then hold mostly deleted rows, and the windows can miss the others.
    pub fn widen(self, total_rows: f64, min_rows: usize) -> Option<BlockSample> {
        (self.weight > 1.0 && total_rows / self.weight < min_rows as f64)
            .then_some(BlockSample { weight: 1.0 })
    }

    /// Calls `visit` for the sampled rows of `table`, at the snapshot of `reader`.
    pub async fn scan(
        self,
        db: &Db,
        reader: &mut Txn,
        table: &TableDesc,
        visit: &mut WeightedVisitor<'_>,
    ) -> Result<()> {
        for span in row_spans(table) {
            for (mut scan, weight) in self.windows(db, span)? {
                while scan.start < scan.end {
                    if reader.options.cancel.is_canceled() {
                        return Err(TxnError::Canceled.into());
                    }
                    let mut failure = None;
                    let mut row = |key: &[u8], value: &[u8]| {
                        failure = visit(key, value, weight).err();
                        failure.is_none()
                    };
                    let next = reader.scan(&scan, &mut row).await?;
                    failure.map_or(Ok(()), Err)?;
                    scan.start = next.unwrap_or_else(|| scan.end.clone());
                }
            }
        }
        Ok(())
    }

    /// Returns the parts of `span` to read, in key order and with their weights. Some may be empty.
    fn windows(self, db: &Db, span: Scan) -> Result<Vec<(Scan, f64)>> {
        let bytes = if self.weight > 1.0 { local_size(db, &span)? } else { 0 };
        let Some(last) = bytes.checked_sub(1) else { return Ok(vec![(span, 1.0)]) };
        let stride = (WINDOW_BYTES as f64 * self.weight) as u64;
        // The first window may begin before the span, so that all bytes are equally likely.
        let first_end = 1 + db.store().env().rng.next_u64() % stride;
        let ends = (first_end..bytes + WINDOW_BYTES).step_by(stride as usize);
        let bounds = ends.flat_map(|end| [end.saturating_sub(WINDOW_BYTES), end]);
        let offsets: Vec<u64> = [0].into_iter().chain(bounds).chain([last]).map(|at| at.min(last)).collect();
        let mut keys = vec![span.start.clone()];
        let part = Part { start: span.start, end: span.end.clone(), offset: 0, bytes, depth: 0 };
        find_keys(&**db.store().engine(), part, &offsets, &mut keys)?;
        keys.push(span.end);
        let window = |(number, bounds): (usize, &[Bytes])| {
            let is_end = number == 0 || number == keys.len() / 2 - 1;
            let scan = Scan { start: bounds[0].clone(), end: bounds[1].clone(), reverse: false };
            (scan, if is_end { 1.0 } else { self.weight })
        };
        Ok(keys.chunks(2).enumerate().map(window).collect())
    }
}

fn row_spans(table: &TableDesc) -> impl Iterator<Item = Scan> + use<> {
    table.row_storage().row_spans().map(|(start, end)| Scan { start, end, reverse: false })
}

/// Returns the size of a span in files, or 0 if some of it has no replica on this node.
fn local_size(db: &Db, span: &Scan) -> Result<u64> {
    if db.remote_bytes(&span.start, &span.end) > 0 {
        return Ok(0);
    }
    Ok(db.store().engine().approximate_size(Cf::Data, &span.start, &span.end).map_err(TxnError::from)?)
}

/// A span with `bytes` bytes, the first of which is at `offset`.
struct Part {
    start: Bytes,
    end: Bytes,
    offset: u64,
    bytes: u64,
    depth: u32,
}

/// Appends a key at or shortly before each of `offsets`, which are ascending and within `part`.
fn find_keys(engine: &dyn Engine, part: Part, offsets: &[u64], keys: &mut Vec<Bytes>) -> Result<()> {
    let mut pending = vec![(part, offsets)];
    while let Some((Part { start, end, offset, bytes, depth }, offsets)) = pending.pop() {
        if offsets.is_empty() {
            continue;
        }
        let middle = midpoint(&start, &end);
        if bytes <= PRECISION_BYTES || depth == MAX_DEPTH || middle <= start || middle >= end {
            keys.extend(offsets.iter().map(|_| start.clone()));
            continue;
        }
        let left = engine.approximate_size(Cf::Data, &start, &middle).map_err(TxnError::from)?.min(bytes);
        let (before, after) = offsets.split_at(offsets.partition_point(|at| *at < offset + left));
        let depth = depth + 1;
        pending.push((
            Part { start: middle.clone(), end, offset: offset + left, bytes: bytes - left, depth },
            after,
        ));
        pending.push((Part { start, end: middle, offset, bytes: left, depth }, before));
    }
    Ok(())
}

/// Returns the mean of two keys, which are read as fractions in base 256.
fn midpoint(low: &[u8], high: &[u8]) -> Bytes {
    let digit = |key: &[u8], at: usize| u16::from(key.get(at).copied().unwrap_or(0));
    let (mut mean, mut carry) = (vec![0_u8; low.len().max(high.len()) + 1], 0);
    for at in (0..mean.len()).rev() {
        let sum = digit(low, at) + digit(high, at) + carry;
        (mean[at], carry) = (sum as u8, sum >> 8);
    }
    for byte in &mut mean {
        (*byte, carry) = (((carry << 8 | u16::from(*byte)) >> 1) as u8, u16::from(*byte & 1));
    }
    while mean.pop_if(|byte| *byte == 0).is_some() {}
    mean.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn midpoint_carries_and_extends() {
        assert_eq!(&midpoint(&[1], &[3])[..], [2]);
        assert_eq!(&midpoint(&[1], &[2])[..], [1, 128]);
        assert_eq!(&midpoint(&[200, 255], &[201, 1])[..], [201]);
        assert_eq!(&midpoint(&[254], &[255, 2])[..], [254, 129]);
    }
}
