//! Reads a span of a bucketed index in index order, by merging its parts in all buckets.

use std::cmp::Ordering;
use std::collections::{BinaryHeap, VecDeque};

use bytes::Bytes;
use cairn_sql_catalog::rowenc::bucket::{BucketSet, with_first_byte};
use cairn_sql_planner::plan::access::Span;
use cairn_sql_types::Result;
use cairn_txn::{Read, Scan};

use crate::Context;

/// Bounds on the entries read ahead in one bucket. The number doubles with each read, because
/// consecutive entries may all be in the same bucket.
const MIN_READ_AHEAD: u32 = 2;
const MAX_READ_AHEAD: u32 = 1_024;

/// Bytes read ahead in one bucket, which bounds the memory at 4 MiB plus an entry per bucket.
const MAX_READ_AHEAD_BYTES: usize = 32 << 10;

/// A k-way merge of the parts of one span.
pub(super) struct BucketMerge {
    parts: Vec<Part>,
    /// The next entry of each part that is neither in `unread` nor exhausted.
    heads: BinaryHeap<Head>,
    /// The parts that must be read before the next entry is known, with the first one last.
    unread: Vec<usize>,
    /// The number of trailing parts in `unread` that a prefetch has handled.
    prefetched: usize,
    reverse: bool,
}

/// The part of the span in one bucket.
struct Part {
    rest: Option<Scan>,
    entries: VecDeque<(Bytes, Bytes)>,
    /// The number of entries to read next; 0 before the first read.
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
            Part { rest: Some(Scan { start, end, reverse }), entries: VecDeque::new(), read_ahead: 0 }
        };
        BucketMerge {
            parts: buckets.first_bytes().map(part).collect(),
            heads: BinaryHeap::new(),
            unread: (0..buckets.count()).rev().collect(),
            prefetched: 0,
            reverse,
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.heads.is_empty() && self.unread.is_empty()
    }

    /// Calls `row` with the next entries until it returns false or the span ends. `expected` is the
    /// number of entries that the caller may need, or 0. Entries that are read ahead count as read.
    pub(super) async fn visit(
        &mut self,
        cx: &mut Context<'_>,
        expected: u32,
        row: &mut (dyn FnMut(&[u8], &[u8]) -> bool + Send),
    ) -> Result<()> {
        let initial = MIN_READ_AHEAD + expected / self.parts.len() as u32;
        loop {
            if !self.unread.is_empty() {
                self.read_parts(cx, initial).await?;
            }
            let Some(head) = self.heads.pop() else { return Ok(()) };
            self.advance(head.part);
            if !row(&head.key, &head.value) {
                return Ok(());
            }
        }
    }

    /// Reads until every part has a head or is exhausted.
    async fn read_parts(&mut self, cx: &mut Context<'_>, initial: u32) -> Result<()> {
        while let Some(&position) = self.unread.last() {
            cx.check_cancel()?;
            if self.prefetched == 0 && self.unread.len() > 1 && cx.txn.should_prefetch() {
                let rests = self.unread.iter().rev().filter_map(|part| self.parts[*part].rest.clone());
                let scans: Vec<(Scan, u32)> = rests.map(|scan| (scan, initial)).collect();
                self.prefetched =
                    cx.txn.prefetch_spans(&scans, initial * self.parts.len() as u32, cx.read).await?;
            }
            self.parts[position].read(cx, initial).await?;
            self.unread.pop();
            self.prefetched = self.prefetched.saturating_sub(1);
            self.advance(position);
        }
        Ok(())
    }

    /// Makes the next entry of a part its head, or notes that the part must be read.
    fn advance(&mut self, position: usize) {
        let part = &mut self.parts[position];
        match part.entries.pop_front() {
            Some((key, value)) => self.heads.push(Head { key, value, part: position, reverse: self.reverse }),
            None if part.rest.is_some() => self.unread.push(position),
            None => {}
        }
    }
}

impl Part {
    async fn read(&mut self, cx: &mut Context<'_>, initial: u32) -> Result<()> {
        let Some(scan) = self.rest.take() else { return Ok(()) };
        self.read_ahead = (2 * self.read_ahead).max(initial).min(MAX_READ_AHEAD);
        let read = Read { expected_rows: self.read_ahead, ..cx.read };
        let (entries, wanted, mut bytes) = (&mut self.entries, self.read_ahead as usize, 0);
        let mut add = |key: &[u8], value: &[u8]| {
            entries.push_back((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            bytes += key.len() + value.len();
            entries.len() < wanted && bytes < MAX_READ_AHEAD_BYTES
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
