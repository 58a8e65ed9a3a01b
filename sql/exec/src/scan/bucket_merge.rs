//! Reads a span of a bucketed index in index order, by merging its parts in all buckets.

use std::cmp::Ordering;
use std::collections::{BinaryHeap, VecDeque};

use bytes::Bytes;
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

/// Bytes read ahead in one bucket, which bounds the memory at 4 MiB plus an entry per bucket.
const MAX_READ_AHEAD_BYTES: usize = 32 << 10;

/// A k-way merge of the parts of one span.
pub(super) struct BucketMerge {
    parts: Vec<Part>,
    /// The next entry of each part that is neither in `unread` nor exhausted.
    heads: BinaryHeap<Head>,
    /// The parts that must be read before the next entry is known, in ascending order.
    unread: Vec<usize>,
    /// The number of entries returned so far.
    returned: u32,
    reverse: bool,
}

/// The part of the span in one bucket.
struct Part {
    rest: Option<Scan>,
    entries: VecDeque<(Bytes, Bytes)>,
    /// The size of `entries`.
    bytes: usize,
    /// The number of entries that the last read asked for; 0 before the first read.
    read_ahead: u32,
}

/// An entry, ordered so that the next one is the greatest.
struct Head {
    key: Bytes,
    value: Bytes,
    part: usize,
    reverse: bool,
}

impl BucketMerge {
    pub(super) fn new(span: &Span, buckets: BucketSet, reverse: bool) -> BucketMerge {
        let part = |first: u8| {
            let (start, end) = (with_first_byte(&span.start, first), with_first_byte(&span.end, first));
            Part {
                rest: Some(Scan { start, end, reverse }),
                entries: VecDeque::new(),
                bytes: 0,
                read_ahead: 0,
            }
        };
        BucketMerge {
            parts: buckets.first_bytes().map(part).collect(),
            heads: BinaryHeap::new(),
            unread: (0..buckets.count()).collect(),
            returned: 0,
            reverse,
        }
    }

    pub(super) fn part_count(&self) -> usize {
        self.parts.len()
    }

    pub(super) fn is_done(&self) -> bool {
        self.heads.is_empty() && self.unread.is_empty()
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
            let Some(head) = self.heads.pop() else { return Ok(()) };
            self.advance(head.part);
            self.returned = self.returned.saturating_add(1);
            if !row(&head.key, &head.value) {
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
            let is_low = part.entries.len() < share as usize / 2 && part.bytes < MAX_READ_AHEAD_BYTES / 2;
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

    /// Makes the next entry of a part its head, or notes that the part must be read.
    fn advance(&mut self, position: usize) {
        let part = &mut self.parts[position];
        match part.entries.pop_front() {
            Some((key, value)) => {
                part.bytes -= key.len() + value.len();
                self.heads.push(Head { key, value, part: position, reverse: self.reverse });
            }
            None if part.rest.is_some() => self.unread.push(position),
            None => {}
        }
    }
}

impl Part {
    async fn read(&mut self, cx: &mut Context<'_>) -> Result<()> {
        let Some(scan) = self.rest.take() else { return Ok(()) };
        let read = Read { expected_rows: self.read_ahead, ..cx.read };
        let wanted = self.entries.len() + self.read_ahead as usize;
        let (entries, bytes) = (&mut self.entries, &mut self.bytes);
        let mut add = |key: &[u8], value: &[u8]| {
            entries.push_back((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            *bytes += key.len() + value.len();
            entries.len() < wanted && *bytes < MAX_READ_AHEAD_BYTES
        };
        self.rest = cx.txn.read_span(&scan, read, &mut add).await?.map(|resume| match scan.reverse {
            true => Scan { end: resume, ..scan },
            false => Scan { start: resume, ..scan },
        });
        Ok(())
    }
}

impl Ord for Head {
    fn cmp(&self, other: &Head) -> Ordering {
        // The first byte is the bucket.
        let order = self.key[1..].cmp(&other.key[1..]);
        if self.reverse { order } else { order.reverse() }
    }
}

impl PartialOrd for Head {
    fn partial_cmp(&self, other: &Head) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Head {
    fn eq(&self, other: &Head) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Head {}
