//! A bounded summary in memory of the keys that a store has changed, for incremental backups.
//!
//! Every commit after the start of the summary lies in one of its spans, at or below that span's
//! timestamp (invariant `change-summary-coverage`). A span starts as one key. When there are too
//! many, the nearest neighbors are joined, so the summary loses precision but never a change.
//!
//! Each backup starts a new *generation* of spans. Otherwise the wide spans of one large load would
//! absorb all later changes. Apply only appends to a list, which is sorted in the background.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{Change, ChangePage, ChangeQuery};
use crate::Timestamp;
use crate::encoding::prefix_end;
use crate::engine::BEYOND_ALL_KEYS;
use crate::hlc::Hlc;
use crate::mvcc::block::COMMON_PREFIX_LEN;

/// The typical memory of a span, and how many times the limit of one generation may exist in all.
const SPAN_BYTES: usize = 64;
const TOTAL_FACTOR: usize = 4;

/// A longer key is recorded as the span of its prefix.
const MAX_KEY_LEN: usize = 96;

const MAX_GENERATIONS: usize = 64;

/// It exceeds the number of generations, so that each page advances.
const PAGE_SPANS: usize = 4096;

/// The changed keys of all replicas of a store. It is empty until the first backup.
#[derive(Default)]
pub struct ChangeSummary {
    /// The limit for one generation, or 0 before the start.
    max_spans: AtomicUsize,
    /// Oldest first. The spans of each ascend and are disjoint. Locked before `recent`.
    generations: Mutex<VecDeque<Vec<Span>>>,
    recent: Mutex<Recent>,
}

#[derive(Default)]
struct Recent {
    /// The summary has all commits above this timestamp.
    start: Option<Timestamp>,
    /// Spans above this timestamp belong to a new generation.
    boundary: Option<Timestamp>,
    /// In the order of apply.
    spans: Vec<Span>,
}

struct Span {
    /// The start and the exclusive end. For a single key, the start is a prefix of the end.
    bounds: Box<[u8]>,
    start_len: u32,
    end_offset: u32,
    newest: Timestamp,
}

impl ChangeSummary {
    /// Starts the summary, or a new generation, within about `max_bytes` in all. `hlc` is the
    /// store's clock, which passes each timestamp before apply writes a version with it.
    pub fn start_generation(&self, hlc: &Hlc, max_bytes: usize) {
        let mut recent = self.recent.lock();
        // Read the clock second, so that it covers every version that apply has not reported.
        self.max_spans.store((max_bytes / (TOTAL_FACTOR * SPAN_BYTES)).max(8), Ordering::SeqCst);
        recent.boundary = Some(hlc.reading());
        recent.start = recent.start.or(recent.boundary);
    }

    /// Returns whether to call [`ChangeSummary::compact`], which apply must otherwise do later.
    pub fn should_compact(&self) -> bool {
        self.recent.lock().spans.len() > self.max_spans() / 4
    }

    /// Sorts the recent changes into their generations. May block for a fraction of a second.
    pub fn compact(&self) {
        let (mut generations, max) = (self.generations.lock(), self.max_spans());
        let (mut spans, boundary) = {
            let mut recent = self.recent.lock();
            (std::mem::take(&mut recent.spans), recent.boundary.take())
        };
        let mut current = generations.pop_back().unwrap_or_default();
        if let Some(boundary) = boundary {
            merge(&mut current, spans.extract_if(.., |span| span.newest <= boundary).collect(), max);
            generations.push_back(std::mem::take(&mut current));
        }
        while generations.len() > MAX_GENERATIONS
            || generations.len() > 2 && generations.iter().map(Vec::len).sum::<usize>() > max + max / 2
        {
            let oldest = generations.pop_front().expect("there are several");
            merge(&mut generations[0], oldest, max / 2);
        }
        merge(&mut current, spans, max);
        generations.push_back(current);
    }

    #[inline]
    pub(super) fn is_started(&self) -> bool {
        self.max_spans() > 0
    }

    pub(super) fn add_changes(&self, changes: &[Change<'_>]) {
        let mut recent = self.recent.lock();
        recent.spans.extend(changes.iter().map(|change| Span::of_key(change.key, change.ts)));
        if recent.spans.len() > self.max_spans() / 2 * 3 {
            drop(recent);
            self.compact();
        }
    }

    /// Declares that any key in `[start, end)` may have changed up to `upto`.
    pub(super) fn add_span(&self, start: &[u8], end: &[u8], upto: Timestamp) {
        if self.is_started() {
            self.recent.lock().spans.push(Span::new(start, end, upto));
        }
    }

    /// Answers a query for [spans](ChangeQuery::selects_spans).
    pub(super) fn read_page(&self, query: &ChangeQuery) -> ChangePage {
        let (all, mut page) = (Span::new(&query.start, &query.end, query.upto), ChangePage::default());
        let is_complete = self.recent.lock().start.is_some_and(|start| start <= query.after);
        if !is_complete {
            Change { key: all.start(), ts: all.newest, value: Some(all.end()) }.encode(&mut page.changes);
            return page;
        }
        // A cluster can have thousands of ranges, most of which have no recent change.
        let is_selected = |span: &Span| span.start() < all.end() && all.start() < span.end();
        if self.recent.lock().spans.iter().any(is_selected) {
            self.compact();
        }
        let generations = self.generations.lock();
        let mut found: Vec<&Span> = Vec::new();
        for spans in generations.iter() {
            let rest = spans[spans.partition_point(|span| span.end() <= all.start())..].iter();
            let within = rest.take_while(|span| span.start() < all.end());
            found.extend(within.filter(|span| span.newest > query.after).take(PAGE_SPANS + 1));
        }
        found.sort_by(|a, b| a.start().cmp(b.start()));
        for span in found.iter().take(PAGE_SPANS) {
            let value = (!span.is_key()).then(|| span.end().min(all.end()));
            Change { key: span.start().max(all.start()), ts: span.newest, value }.encode(&mut page.changes);
        }
        page.resume =
            found.get(PAGE_SPANS).map(|next| (Bytes::copy_from_slice(next.start()), Timestamp::ZERO));
        page
    }

    #[inline]
    fn max_spans(&self) -> usize {
        self.max_spans.load(Ordering::SeqCst)
    }
}

impl Span {
    /// An empty `end` means no upper bound.
    fn new(start: &[u8], end: &[u8], newest: Timestamp) -> Span {
        let (len, end) = (start.len() as u32, if end.is_empty() { BEYOND_ALL_KEYS } else { end });
        Span { bounds: [start, end].concat().into(), start_len: len, end_offset: len, newest }
    }

    fn of_key(key: &[u8], newest: Timestamp) -> Span {
        match key.get(..MAX_KEY_LEN) {
            Some(prefix) => Span::new(prefix, &prefix_end(prefix), newest),
            None => Span {
                bounds: [key, &[0]].concat().into(),
                start_len: key.len() as u32,
                end_offset: 0,
                newest,
            },
        }
    }

    fn start(&self) -> &[u8] {
        &self.bounds[..self.start_len as usize]
    }

    fn end(&self) -> &[u8] {
        &self.bounds[self.end_offset as usize..]
    }

    fn is_key(&self) -> bool {
        self.start_len != self.end_offset
    }
}

/// Adds spans to a generation. If it then has more than `max`, joins them into half as many.
fn merge(spans: &mut Vec<Span>, mut added: Vec<Span>, max: usize) {
    spans.append(&mut added);
    spans.sort_by(|a, b| a.start().cmp(b.start()));
    join_if(spans, &mut |kept, next| next.start() < kept.end());
    if spans.len() > max {
        // The gaps of each index are ranked from the widest on, and the first ranks of all indexes
        // stay open. A flood of changes in one index thus leaves the others precise.
        let shared = spans.windows(2).map(|pair| shared_bits(pair[0].end(), pair[1].start()));
        let mut gaps: Vec<(u32, u32)> = shared.zip(0..).collect();
        for index in gaps.chunk_by_mut(|_, next| next.0 as usize >= 8 * COMMON_PREFIX_LEN) {
            index.sort_unstable();
            index.iter_mut().zip(0..).for_each(|(gap, rank)| gap.0 = rank);
        }
        gaps.sort_unstable();
        let mut closes = vec![true; gaps.len()];
        gaps[..max / 2].iter().for_each(|gap| closes[gap.1 as usize] = false);
        let mut closes = closes.into_iter();
        join_if(spans, &mut |_, _| closes.next() == Some(true));
    }
    spans.shrink_to_fit();
}

/// Joins each of the sorted spans to its predecessor if `joins` returns true for the two.
fn join_if(spans: &mut Vec<Span>, joins: &mut dyn FnMut(&Span, &Span) -> bool) {
    spans.dedup_by(|next, kept| {
        if !joins(kept, next) {
            return false;
        }
        kept.newest = kept.newest.max(next.newest);
        if kept.end() < next.end() {
            *kept = Span::new(kept.start(), next.end(), kept.newest);
        }
        true
    });
}

/// Returns the length of the common prefix in bits.
fn shared_bits(a: &[u8], b: &[u8]) -> u32 {
    let bytes = a.iter().zip(b).take_while(|(a, b)| a == b).count();
    8 * bytes as u32 + a.get(bytes).zip(b.get(bytes)).map_or(0, |(a, b)| (a ^ b).leading_zeros())
}
