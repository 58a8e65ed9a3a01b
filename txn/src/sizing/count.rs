//! Reading a range for its size, and for where it can be cut into equal parts.

use bytes::Bytes;
use cairn_kv::engine::{Cf, Engine};
use cairn_kv::growth::row_bytes;
use cairn_kv::version;

/// Bytes that are read at a time: an iterator keeps what it shows from being freed.
const AT_A_TIME: usize = 4 << 20;

/// So many keys are noted of a range of the greatest size.
const NOTED: u64 = 64;

/// The rows of a span, as far as they are read.
pub(super) struct Count {
    /// Their size.
    pub(super) bytes: u64,
    /// Keys of some of them, never of the first, with the bytes before each.
    noted: Vec<(Bytes, u64)>,
    max_bytes: u64,
    /// What is still to be read; an empty end is no bound.
    rest: Option<(Bytes, Bytes)>,
}

impl Count {
    /// Of `[start, end)`, where ranges have at most `max_bytes`.
    pub(super) fn new(start: Bytes, end: Bytes, max_bytes: u64) -> Count {
        let rest = (end.is_empty() || start < end).then_some((start, end));
        Count { bytes: 0, noted: Vec::new(), max_bytes, rest }
    }

    /// Whether all is read.
    pub(super) fn is_whole(&self) -> bool {
        self.rest.is_none()
    }

    /// Reads some more, not much beyond `enough`.
    pub(super) fn go_on(&mut self, engine: &dyn Engine, enough: u64) -> cairn_kv::Result<()> {
        let Some((start, end)) = self.rest.take() else { return Ok(()) };
        let (mut rows, mut read) = (engine.iter(Cf::Data, &start, &end)?, 0);
        rows.seek_to_first();
        while let Some((key, stored)) = rows.entry() {
            if read >= AT_A_TIME || self.bytes > enough {
                self.rest = Some((Bytes::copy_from_slice(key), end));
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
        let noted = self.noted.last().map_or(0, |(_, before)| *before);
        // With this row, so that a large one has a key on either side.
        if self.bytes > 0 && self.bytes + bytes - noted > self.max_bytes / NOTED {
            self.noted.push((Bytes::copy_from_slice(key), self.bytes));
        }
        self.bytes += bytes;
    }

    /// Where it is to be split, ascending: nowhere unless it is too large, in the middle if it is a little so. Each part has room to grow.
    pub(super) fn cuts(&self) -> Vec<Bytes> {
        if self.bytes <= self.max_bytes {
            return Vec::new();
        }
        let parts = self.bytes.div_ceil((self.max_bytes / 4 * 3).max(1));
        let nearest = |part: u64| {
            let wanted = self.bytes / parts * part;
            let behind = self.noted.partition_point(|(_, before)| *before < wanted);
            let around = self.noted.iter().skip(behind.saturating_sub(1)).take(2);
            around.min_by_key(|(_, before)| before.abs_diff(wanted)).map(|(key, _)| key.clone())
        };
        let mut cuts: Vec<Bytes> = (1..parts).filter_map(nearest).collect();
        cuts.dedup();
        cuts
    }
}
