//! Scans a range to measure its size and to find keys that divide it into equal parts.

use bytes::Bytes;
use cairn_kv::engine::{Cf, Engine};
use cairn_kv::stats::row_bytes;
use cairn_kv::version;

/// Bytes read per iterator. An open iterator keeps the engine from freeing the data that it sees.
const BYTES_PER_ITERATOR: usize = 4 << 20;

/// Number of split key candidates recorded for a range of the maximum size.
const CANDIDATES_PER_RANGE: u64 = 64;

/// An incremental scan of a span's live rows.
pub(super) struct SizeScan {
    /// The size of the rows scanned so far.
    pub(super) bytes: u64,
    /// Split key candidates, each with the bytes before it. Never the first row.
    candidates: Vec<(Bytes, u64)>,
    max_bytes: u64,
    /// The span that remains to be scanned. An empty end key means no upper bound.
    remaining: Option<(Bytes, Bytes)>,
}

impl SizeScan {
    /// Starts a scan of `[start, end)`, for a maximum range size of `max_bytes`.
    pub(super) fn new(start: Bytes, end: Bytes, max_bytes: u64) -> SizeScan {
        let remaining = (end.is_empty() || start < end).then_some((start, end));
        SizeScan { bytes: 0, candidates: Vec::new(), max_bytes, remaining }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.remaining.is_none()
    }

    /// Scans the next part, stopping soon after the total exceeds `enough`.
    pub(super) fn advance(&mut self, engine: &dyn Engine, enough: u64) -> cairn_kv::Result<()> {
        let Some((start, end)) = self.remaining.take() else { return Ok(()) };
        let (mut rows, mut read) = (engine.iter(Cf::Data, &start, &end)?, 0);
        rows.seek_to_first();
        while let Some((key, stored)) = rows.entry() {
            if read >= BYTES_PER_ITERATOR || self.bytes > enough {
                self.remaining = Some((Bytes::copy_from_slice(key), end));
                break;
            }
            read += key.len() + stored.len();
            if !version::header(key, stored)?.tombstone {
                self.add(key, row_bytes(key, &stored[version::HEADER_LEN..]));
            }
            rows.next();
        }
        rows.status()
    }

    fn add(&mut self, key: &[u8], bytes: u64) {
        let last_candidate = self.candidates.last().map_or(0, |(_, before)| *before);
        // Include this row's size, so that a large row gets a candidate on either side.
        if self.bytes > 0 && self.bytes + bytes - last_candidate > self.max_bytes / CANDIDATES_PER_RANGE {
            self.candidates.push((Bytes::copy_from_slice(key), self.bytes));
        }
        self.bytes += bytes;
    }

    /// Returns the split keys, ascending: none unless the span is too large, and the middle if it
    /// is slightly so. Each part has room to grow.
    pub(super) fn split_keys(&self) -> Vec<Bytes> {
        if self.bytes <= self.max_bytes {
            return Vec::new();
        }
        let parts = self.bytes.div_ceil((self.max_bytes / 4 * 3).max(1));
        let nearest = |part: u64| {
            let target = self.bytes / parts * part;
            let after = self.candidates.partition_point(|(_, before)| *before < target);
            let around = self.candidates.iter().skip(after.saturating_sub(1)).take(2);
            around.min_by_key(|(_, before)| before.abs_diff(target)).map(|(key, _)| key.clone())
        };
        let mut keys: Vec<Bytes> = (1..parts).filter_map(nearest).collect();
        keys.dedup();
        keys
    }
}
