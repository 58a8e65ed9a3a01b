//! Reads a span of a bucketed index in index order, by merging its parts in all buckets.

use std::collections::VecDeque;

use cairn_kv::tunable;
use cairn_sql_catalog::rowenc::bucket::{BucketSet, with_first_byte};
use cairn_sql_planner::plan::access::Span;
use cairn_sql_types::Result;
use cairn_txn::{Read, Scan};

use super::SCAN_ROWS;
use crate::Context;

/// Bounds on the entries of one read in a bucket. The number doubles each time that the bucket runs
/// out, because consecutive entries may all be in the same one.
pub(super) const MIN_READ_AHEAD: u32 = 4;
const MAX_READ_AHEAD: u32 = 1_024;

/// Bytes read ahead in one bucket, which bounds the entries at 4 MiB plus an entry per bucket.
const MAX_READ_AHEAD_BYTES: usize = 32 << 10;

/// A k-way merge of the parts of one span.
pub(super) struct BucketMerge {
    parts: Vec<Part>,
    /// The parts that are neither in `unread` nor exhausted, with that of the next entry last.
    ready: Vec<u8>,
    /// The parts that must be read before the next entry is known, in ascending order.
    unread: Vec<usize>,
    /// The number of entries returned so far.
    returned: u32,
    reverse: bool,
}

/// The part of the span in one bucket.
struct Part {
    rest: Option<Scan>,
    /// Ends with the keys and values of the entries, from `offset` on.
    buffer: Vec<u8>,
    offset: usize,
    /// The lengths of each entry's key and value.
    entries: VecDeque<(usize, usize)>,
    /// The number of entries that the last read asked for; 0 before the first read.
    read_ahead: u32,
}

impl BucketMerge {
    pub(super) fn new(span: &Span, buckets: BucketSet, reverse: bool) -> BucketMerge {
        let part = |first: u8| {
            let (start, end) = (with_first_byte(&span.start, first), with_first_byte(&span.end, first));
            Part {
                rest: Some(Scan { start, end, reverse }),
                entries: VecDeque::new(),
                buffer: Vec::new(),
                offset: 0,
                read_ahead: 0,
            }
        };
        BucketMerge {
            parts: buckets.first_bytes().map(part).collect(),
            ready: Vec::new(),
            unread: (0..buckets.count()).collect(),
            returned: 0,
            reverse,
        }
    }

    pub(super) fn part_count(&self) -> usize {
        self.parts.len()
    }

    pub(super) fn is_done(&self) -> bool {
        self.ready.is_empty() && self.unread.is_empty()
    }

    /// Returns whether nothing has been read yet.
    pub(super) fn is_new(&self) -> bool {
        self.parts.iter().all(|part| part.read_ahead == 0)
    }

    /// Returns the unread rest of each part.
    pub(super) fn rests(&self) -> impl Iterator<Item = Scan> {
        self.parts.iter().filter_map(|part| part.rest.clone())
    }

    /// Calls `row` with the entries of the next chunk, until it returns false. `expected` is the
    /// number of entries that the caller may need. Entries that are read ahead count as read.
    pub(super) async fn visit(
        &mut self,
        cx: &mut Context<'_>,
        expected: u32,
        row: &mut (dyn FnMut(&[u8], &[u8]) -> bool + Send),
    ) -> Result<()> {
        // A caller whose filter rejects most entries would otherwise read far past its limit.
        for _ in 0..tunable!(SCAN_ROWS) {
            while !self.unread.is_empty() {
                self.read_parts(cx, expected).await?;
            }
            let Some(position) = self.ready.pop().map(usize::from) else { return Ok(()) };
            let (key, value) = self.parts[position].pop();
            let wants_more = row(key, value);
            self.advance(position);
            self.returned = self.returned.saturating_add(1);
            if !wants_more {
                break;
            }
        }
        Ok(())
    }

    /// Reads the parts that have run out. The same requests top up those that would soon follow.
    async fn read_parts(&mut self, cx: &mut Context<'_>, expected: u32) -> Result<()> {
        let (wanted, is_remote) = (expected.max(self.returned).max(1), cx.txn.should_prefetch());
        let share = (MIN_READ_AHEAD + wanted / self.parts.len() as u32 * 2).min(wanted).min(MAX_READ_AHEAD);
        let (mut positions, mut scans) = (Vec::new(), Vec::new());
        for (position, part) in self.parts.iter_mut().enumerate() {
            let Some(rest) = &part.rest else { continue };
            let is_low = part.entries.len() < share as usize / 2
                && part.buffer.len() - part.offset < MAX_READ_AHEAD_BYTES / 2;
            part.read_ahead = match self.unread.binary_search(&position) {
                Ok(_) if part.read_ahead > 0 => {
                    (2 * part.read_ahead).max(wanted / 4).clamp(share, MAX_READ_AHEAD)
                }
                Err(_) if !(is_low && is_remote) => continue,
                _ => share,
            };
            positions.push(position);
            scans.push((rest.clone(), part.read_ahead));
        }
        let mut prefetched = if is_remote && scans.len() > 1 { 0 } else { scans.len() };
        for (number, position) in positions.into_iter().enumerate() {
            cx.check_cancel()?;
            if number == prefetched {
                prefetched += cx.txn.prefetch_spans(&scans[number..], u32::MAX, cx.read).await?;
            }
            self.parts[position].read(cx).await?;
        }
        for position in std::mem::take(&mut self.unread) {
            self.advance(position);
        }
        Ok(())
    }

    /// Places a part by its next entry, or notes that it must be read.
    fn advance(&mut self, position: usize) {
        let part = &self.parts[position];
        if part.entries.is_empty() {
            return self.unread.extend(part.rest.is_some().then_some(position));
        }
        let key = part.next_key();
        let is_later = |other: &u8| (self.parts[usize::from(*other)].next_key() > key) != self.reverse;
        let at = self.ready.partition_point(is_later);
        self.ready.insert(at, u8::try_from(position).expect("there are 128 buckets"));
    }
}

impl Part {
    /// Returns the key of the next entry, without its bucket.
    fn next_key(&self) -> &[u8] {
        &self.buffer[self.offset + 1..self.offset + self.entries[0].0]
    }

    /// Removes the next entry, and returns its key and value.
    fn pop(&mut self) -> (&[u8], &[u8]) {
        let (key, value) = self.entries.pop_front().expect("a part that is ready has an entry");
        self.offset += key + value;
        self.buffer[self.offset - key - value..self.offset].split_at(key)
    }

    async fn read(&mut self, cx: &mut Context<'_>) -> Result<()> {
        let Some(scan) = self.rest.take() else { return Ok(()) };
        let read = Read { expected_rows: self.read_ahead, ..cx.read };
        let wanted = self.entries.len() + self.read_ahead as usize;
        let (entries, buffer) = (&mut self.entries, &mut self.buffer);
        buffer.drain(..std::mem::take(&mut self.offset));
        // One large entry must not keep its memory.
        buffer.shrink_to(2 * MAX_READ_AHEAD_BYTES);
        let mut add = |key: &[u8], value: &[u8]| {
            entries.push_back((key.len(), value.len()));
            buffer.extend_from_slice(key);
            buffer.extend_from_slice(value);
            entries.len() < wanted && buffer.len() < MAX_READ_AHEAD_BYTES
        };
        self.rest = cx.txn.read_span(&scan, read, &mut add).await?.map(|resume| match scan.reverse {
            true => Scan { end: resume, ..scan },
            false => Scan { start: resume, ..scan },
        });
        Ok(())
    }
}
