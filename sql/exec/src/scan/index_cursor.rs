//! A cursor over the entries of an index in a list of key spans.
//!
//! Consecutive spans that each identify one key are fetched with a batched point lookup. Other
//! spans are scanned, after a batched request for their first entries.
//!
//! A span of a bucketed index can have a part in every bucket. The parts are read one after the
//! other, or merged if the order matters. Those that are known to be empty are left out.

use cairn_sql_catalog::rowenc::layout::IndexLayout;
use std::collections::VecDeque;

use bytes::Bytes;
use cairn_kv::encoding;
use cairn_sql_catalog::rowenc::bucket::{BUCKETS, BucketSet};
use cairn_sql_catalog::rowenc::key::{self, PREFIX_LEN};
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_expr::EvalContext;
use cairn_sql_planner::plan::access::{AccessPlan, Span};
use cairn_sql_types::batch::Column;
use cairn_sql_types::{Datum, Result, TypeKind};
use cairn_txn::{KnownParts, Read, Scan, SpanPrefix, Txn};

use super::bucket_merge::{BucketMerge, MIN_READ_AHEAD};
use crate::Context;

/// Maximum number of keys or spans in one batched lookup.
const MAX_LOOKUP_KEYS: usize = 512;

/// Maximum number of spans in one prefetch of a cursor over several buckets. Most are empty.
const MAX_BUCKET_SPANS: usize = 4_096;

/// Limits on the spans of one search for empty parts, and on the bytes of their keys.
pub(super) const MAX_SEARCHED_SPANS: usize = 1_024;
const MAX_SEARCHED_BYTES: usize = 512 << 10;

/// Iterates over the index entries selected by an access path.
pub struct IndexCursor {
    /// Entries that precede `spans`; see [`IndexCursor::read_ahead`].
    read_ahead: SpanPrefix,
    spans: VecDeque<Span>,
    reverse: bool,
    /// For a unique index, the number of columns that make up a complete key. 0 for a non-unique
    /// index, whose keys always have a suffix.
    key_columns: usize,
    /// See [`IndexCursor::expect_entries`]. 0 if unknown.
    expected_entries: u32,
    /// Number of leading spans that a prefetch has handled.
    prefetched_spans: usize,
    /// Set if any span is in all buckets. Its spans follow `spans` in scan order.
    fan_out: Option<Box<FanOut>>,
}

/// The spans of a cursor that have yet to be divided by bucket. There may be too many parts to list
/// them all at once.
struct FanOut {
    /// In scan order, each with the buckets of its parts unless it is within one bucket.
    pending: VecDeque<(Span, Option<BucketSet>)>,
    is_ordered: bool,
    /// The buckets in which such a span has parts, including empty ones.
    buckets: BucketSet,
    /// The span that precedes `pending`, if it is being merged.
    merge: Option<BucketMerge>,
    /// The number of entries read so far.
    entries: usize,
    /// See [`IndexCursor::for_any_entry`].
    stops_at_first: bool,
    /// Whether the empty parts have been left out, so that the next ones probably have entries.
    /// Those entries may all be deleted, so this is cleared after the first prefetch.
    is_sifted: bool,
}

impl IndexCursor {
    /// Opens a cursor, evaluating the access path's conditions against `row`.
    pub fn open(
        access: &AccessPlan,
        layout: &TableLayout,
        eval: &EvalContext,
        row: &[Datum],
    ) -> Result<IndexCursor> {
        let index = &layout.indexes[access.index];
        IndexCursor::open_spans(access.spans(layout, eval, row)?, (access, index), eval, row)
    }

    /// Like [`IndexCursor::open`], but [`IndexCursor::divide_spans`] must precede any use other
    /// than [`IndexCursor::skip_empty_parts`].
    pub fn open_undivided(
        access: &AccessPlan,
        layout: &TableLayout,
        eval: &EvalContext,
        row: &[Datum],
    ) -> Result<IndexCursor> {
        let index = &layout.indexes[access.index];
        Ok(IndexCursor::new(access.spans(layout, eval, row)?, (access, index), eval, row))
    }

    /// Like [`IndexCursor::open`], for some spans of the access path. The entries of a term in an
    /// inverted index are always in order.
    pub fn open_spans(
        spans: Vec<Span>,
        source: (&AccessPlan, &IndexLayout),
        eval: &EvalContext,
        row: &[Datum],
    ) -> Result<IndexCursor> {
        let mut cursor = IndexCursor::new(spans, source, eval, row);
        cursor.divide_spans();
        Ok(cursor)
    }

    fn new(
        mut spans: Vec<Span>,
        (access, index): (&AccessPlan, &IndexLayout),
        eval: &EvalContext,
        row: &[Datum],
    ) -> IndexCursor {
        let mut fan_out = None;
        if spans.iter().any(|span| span.is_in_all_buckets(index)) {
            if access.reverse {
                spans.reverse();
            }
            let buckets = access.buckets(index, eval, row);
            let marked = |span: Span| (span.clone(), span.is_in_all_buckets(index).then_some(buckets));
            let pending = spans.drain(..).map(marked).collect();
            let is_ordered = (!access.is_unordered || access.search().is_some()) && buckets.count() > 1;
            fan_out = Some(Box::new(FanOut {
                pending,
                is_ordered,
                buckets,
                merge: None,
                entries: 0,
                stops_at_first: false,
                is_sifted: false,
            }));
        }
        IndexCursor {
            read_ahead: SpanPrefix::default(),
            spans: spans.into(),
            reverse: access.reverse,
            key_columns: if index.unique { index.columns.len() } else { 0 },
            expected_entries: 0,
            prefetched_spans: 0,
            fan_out,
        }
    }

    /// Hints, if `is_enough`, that the caller needs only the first entry of an undivided cursor.
    #[must_use]
    pub fn for_any_entry(mut self, is_enough: bool) -> IndexCursor {
        if let Some(fan_out) = &mut self.fan_out {
            fan_out.stops_at_first = is_enough && !fan_out.is_ordered && fan_out.pending.len() == 1;
        }
        self
    }

    /// Removes the empty parts from undivided cursors, with a request to each shard if that pays off.
    #[cairn_kv::boxed]
    pub async fn skip_empty_parts(cursors: &mut [IndexCursor], txn: &mut Txn) -> Result<()> {
        let (mut spans, mut sources, mut longest, mut stops_at_first) = (Vec::new(), Vec::new(), 1, true);
        for (number, cursor) in cursors.iter().enumerate() {
            let Some(fan_out) = &cursor.fan_out else { continue };
            for (position, (span, set)) in fan_out.pending.iter().enumerate() {
                if *set == Some(BucketSet::ALL) {
                    longest = usize::max(longest, span.start.len() + span.end.len());
                    spans.push((span.start.slice(1..), span.end.slice(1..)));
                    sources.push((number, position));
                    stops_at_first &= fan_out.stops_at_first;
                }
            }
        }
        let count = (MAX_SEARCHED_BYTES / longest).clamp(1, MAX_SEARCHED_SPANS);
        for (spans, sources) in spans.chunks(count).zip(sources.chunks(count)) {
            for ((number, position), known) in
                sources.iter().zip(txn.empty_parts(spans, stops_at_first).await?)
            {
                cursors[*number].use_known_parts(*position, known);
            }
        }
        Ok(())
    }

    /// Leaves out the empty parts of the pending span at `position`. If one entry is enough, puts an
    /// occupied part first, and requests the others only if that has none.
    fn use_known_parts(
        &mut self,
        position: usize,
        KnownParts { mut empty, occupied, is_searched }: KnownParts,
    ) {
        let fan_out = self.fan_out.as_mut().expect("the cursor has a pending span");
        let (span, set) = &mut fan_out.pending[position];
        fan_out.is_sifted |= is_searched && occupied == 0 && !fan_out.stops_at_first;
        if fan_out.stops_at_first
            && let Some(first) = BucketSet::all_except(!occupied).first_bytes().next()
        {
            self.spans.push_back(span.in_bucket(first));
            empty |= 1 << occupied.trailing_zeros();
        }
        *set = Some(BucketSet::all_except(empty));
    }

    /// Returns whether the next part probably has the one entry that the caller needs, and the
    /// others have not been divided.
    fn starts_with_entry(&self) -> bool {
        !self.spans.is_empty()
            && self
                .fan_out
                .as_ref()
                .is_some_and(|fan_out| fan_out.stops_at_first && !fan_out.pending.is_empty())
    }

    /// Returns how many of the next parts probably have `entries` entries between them, if the
    /// order does not matter and further parts follow.
    pub fn parts_for_entries(&self, entries: u32) -> Option<usize> {
        if self.starts_with_entry() {
            return Some(1);
        }
        let is_sifted = self.fan_out.as_ref().is_some_and(|fan_out| fan_out.is_sifted && !fan_out.is_ordered);
        Some(entries as usize).filter(|parts| is_sifted && *parts < self.spans.len())
    }

    /// Returns whether at least `count` parts are next after a search for the empty ones. Most of
    /// them have an entry, unless that is deleted.
    pub fn has_parts(&self, count: u32) -> bool {
        self.fan_out.as_ref().is_some_and(|fan_out| fan_out.is_sifted)
            && self.spans.len() + self.merged_parts().unwrap_or(0) >= count as usize
    }

    /// Opens a forward cursor over spans that are each within one bucket.
    pub fn over(spans: Vec<Span>, index: &IndexLayout) -> IndexCursor {
        IndexCursor {
            read_ahead: SpanPrefix::default(),
            spans: spans.into(),
            reverse: false,
            key_columns: if index.unique { index.columns.len() } else { 0 },
            expected_entries: 0,
            prefetched_spans: 0,
            fan_out: None,
        }
    }

    /// Like [`IndexCursor::open`], but for the parts of a bucketed index that start with the bytes
    /// `buckets`, in any order.
    pub fn open_in_buckets(
        access: &AccessPlan,
        layout: &TableLayout,
        eval: &EvalContext,
        buckets: &[u8],
    ) -> Result<IndexCursor> {
        let (index, mut spans) = (&layout.indexes[access.index], Vec::new());
        for span in access.spans(layout, eval, &[])? {
            match span.is_in_all_buckets(index) {
                true => spans.extend(buckets.iter().map(|first| span.in_bucket(*first))),
                false => spans.extend(buckets.contains(&span.start[0]).then_some(span)),
            }
        }
        Ok(IndexCursor::over(spans, index))
    }

    /// Reads the first entries of several new cursors in one batch, as far as that is possible.
    /// Afterwards the cursors support only [`IndexCursor::visit`] and [`IndexCursor::is_done`].
    pub async fn read_ahead(cursors: &mut [IndexCursor], max_entries: usize, txn: &mut Txn) -> Result<()> {
        let is_plain = |cursor: &IndexCursor| !cursor.reverse && cursor.fan_out.is_none();
        let (mut readers, mut spans) = (Vec::new(), Vec::new());
        for cursor in cursors.iter_mut().filter(|cursor| is_plain(cursor)) {
            if let Some(span) = cursor.spans.front()
                && !(cursor.key_columns > 0 && is_point_span(span, cursor.key_columns))
            {
                let scan = Scan { start: span.start.clone(), end: span.end.clone(), reverse: false };
                spans.push((scan, u32::try_from(max_entries).unwrap_or(u32::MAX)));
                readers.push(cursor);
            }
        }
        if spans.len() < 2 {
            return Ok(());
        }
        for (cursor, prefix) in readers.into_iter().zip(txn.read_spans(&spans, Read::PLAIN).await?) {
            let Some(mut prefix) = prefix else { continue };
            match prefix.resume.take() {
                Some(resume) => cursor.spans[0].start = resume,
                None => drop(cursor.spans.pop_front()),
            }
            cursor.read_ahead = prefix;
        }
        Ok(())
    }

    /// Returns the number of spans of an undivided cursor.
    pub fn span_count(&self) -> usize {
        self.spans.len() + self.fan_out.as_ref().map_or(0, |fan_out| fan_out.pending.len())
    }

    /// Returns the remaining spans if they are read forward, and each is in a later bucket.
    pub fn ascending_parts(&self) -> Option<&VecDeque<Span>> {
        let is_listed = |fan_out: &FanOut| fan_out.merge.is_none() && fan_out.pending.is_empty();
        let is_ascending = !self.reverse
            && self.spans.len() > 1
            && self.fan_out.as_deref().is_none_or(is_listed)
            && self.spans.iter().is_sorted_by(|a, b| a.start[0] < b.start[0]);
        is_ascending.then_some(&self.spans)
    }

    /// Returns whether the remaining spans are worth sending with a fragment. Single keys and lists
    /// of spans are left to request batching, which needs fewer round trips for them.
    pub fn suits_fragments(&self) -> bool {
        let is_one_scan = || {
            self.spans.len() == 1
                && !(self.key_columns > 0 && is_point_span(&self.spans[0], self.key_columns))
        };
        // Fragments return the rows of several buckets in any order.
        let is_unordered_list = |fan_out: &FanOut| !fan_out.is_ordered && fan_out.pending.is_empty();
        !self.reverse
            && !self.spans.is_empty()
            && self.fan_out.as_deref().map_or_else(is_one_scan, is_unordered_list)
    }

    /// Takes the remaining spans in ascending order, if [`IndexCursor::suits_fragments`].
    pub fn take_for_fragments(&mut self) -> Option<Vec<Span>> {
        let mut spans = self.suits_fragments().then(|| self.take_spans())?;
        spans.sort_unstable_by(|a, b| a.start.cmp(&b.start));
        Some(spans)
    }

    /// Takes the remaining spans of a cursor that has listed them all.
    pub fn take_spans(&mut self) -> Vec<Span> {
        std::mem::take(&mut self.spans).into()
    }

    /// Makes a forward cursor that is done continue with `spans`.
    pub fn set_spans(&mut self, spans: Vec<Span>) {
        (self.spans, self.prefetched_spans) = (spans.into(), 0);
    }

    /// Skips the entries whose first column in `index` has none of the `values`, which must have
    /// that column's type. Returns false and does nothing unless one forward span remains.
    pub fn restrict_first_column(&mut self, index: &IndexLayout, values: &Column) -> Result<bool> {
        if self.reverse || self.fan_out.is_some() || self.spans.len() != 1 {
            return Ok(false);
        }
        let (rest, column) = (&self.spans[0], index.columns[0]);
        let mut spans = Vec::new();
        for row in (0..values.len()).filter(|row| !values.is_null(*row)) {
            let (mut start, value) = (rest.start[..PREFIX_LEN].to_vec(), values.get(row));
            key::try_put_datum(&mut start, &value, column.kind, column.descending, column.nulls_first)?;
            let end = Bytes::from(encoding::prefix_end(&start)).min(rest.end.clone());
            let start = Bytes::from(start).max(rest.start.clone());
            if start < end {
                spans.push(Span { start, end });
            }
        }
        spans.sort_unstable_by(|a, b| a.start.cmp(&b.start));
        spans.dedup_by(|a, b| a.start == b.start);
        self.set_spans(spans);
        Ok(true)
    }

    /// Moves the next spans of `fan_out` to `spans`, enough for a batched request, or starts to
    /// merge the next one.
    pub fn divide_spans(&mut self) {
        let starts_with_entry = self.starts_with_entry();
        let Some(fan_out) = self.fan_out.as_mut().filter(|_| !starts_with_entry) else { return };
        fan_out.merge.take_if(|merge| merge.is_done());
        while self.spans.len() < MAX_LOOKUP_KEYS
            && fan_out.merge.is_none()
            && let Some((span, buckets)) = fan_out.pending.pop_front()
        {
            let mut push =
                |span| if self.reverse { self.spans.push_front(span) } else { self.spans.push_back(span) };
            match buckets {
                None => push(span),
                Some(buckets) if fan_out.is_ordered && buckets.count() > 1 => {
                    fan_out.merge = Some(BucketMerge::new(&span, buckets, self.reverse))
                }
                Some(buckets) => buckets.first_bytes().for_each(|first| push(span.in_bucket(first))),
            }
        }
    }

    /// Returns the number of entries read so far if the cursor reads all buckets, and otherwise
    /// `None`.
    pub fn entries_in_buckets(&self) -> Option<usize> {
        self.fan_out.as_ref().map(|fan_out| fan_out.entries)
    }

    /// Returns whether the cursor has a span in every bucket.
    pub fn reads_all_buckets(&self) -> bool {
        self.fan_out.as_ref().is_some_and(|fan_out| fan_out.buckets == BucketSet::ALL)
    }

    /// Hints that the caller will read up to `entries` entries, so that requests to other nodes
    /// should fetch as many.
    pub fn expect_entries(&mut self, entries: u32) {
        self.expected_entries = entries;
    }

    /// Returns the remaining spans in scan order, each with whether it is a single key. A span in
    /// several buckets appears as its parts.
    pub fn upcoming(&self) -> impl Iterator<Item = (Scan, bool)> {
        let describe = move |span: Span| {
            let is_point = self.key_columns > 0 && is_point_span(&span, self.key_columns);
            (Scan { start: span.start, end: span.end, reverse: self.reverse }, is_point)
        };
        let listed = (0..self.spans.len())
            .map(move |i| self.spans[if self.reverse { self.spans.len() - 1 - i } else { i }].clone());
        let undivided = self.fan_out.iter().flat_map(move |fan_out| {
            let merged = fan_out.merge.iter().flat_map(|merge| merge.rests()).map(|scan| (scan, false));
            let pending = fan_out.pending.iter().flat_map(move |(span, buckets)| match *buckets {
                Some(buckets) => Vec::from_iter(buckets.first_bytes().map(|first| span.in_bucket(first))),
                None => vec![span.clone()],
            });
            merged.chain(pending.map(describe))
        });
        listed.map(describe).chain(undivided)
    }

    /// Returns the number of parts in the cursor's next merge, if it has one.
    pub fn merged_parts(&self) -> Option<usize> {
        self.fan_out.as_ref()?.merge.as_ref().map(BucketMerge::part_count)
    }

    /// Returns how many entries to prefetch in each span for a reader that needs `entries`. The
    /// parts of a merge share them.
    pub fn entries_per_span(&self, entries: u32) -> u32 {
        self.merged_parts()
            .map_or(entries, |parts| entries.min(MIN_READ_AHEAD * u32::from(BUCKETS) / parts as u32))
    }

    pub fn is_done(&self) -> bool {
        self.spans.is_empty()
            && self.read_ahead.is_empty()
            && self.fan_out.as_ref().is_none_or(|fan_out| fan_out.merge.is_none())
    }

    /// Calls `row` with the key and value of the next entries until it returns false. May return
    /// earlier; use [`IndexCursor::is_done`] to detect the end. Only the visited entries and the
    /// gaps between them are recorded as read.
    pub async fn visit(
        &mut self,
        cx: &mut Context<'_>,
        row: &mut (dyn FnMut(&[u8], &[u8]) -> bool + Send),
    ) -> Result<()> {
        if !self.read_ahead.is_empty() && !self.read_ahead.drain(&mut *row) || self.is_done() {
            return Ok(());
        }
        if self.fan_out.is_none() {
            return self.visit_spans(cx, row).await;
        }
        Box::pin(self.visit_buckets(cx, row)).await
    }

    async fn visit_buckets(
        &mut self,
        cx: &mut Context<'_>,
        row: &mut (dyn FnMut(&[u8], &[u8]) -> bool + Send),
    ) -> Result<()> {
        // Without a prefetch, each bucket would cost a round trip.
        if self.expected_entries == 0 {
            self.expected_entries = MAX_LOOKUP_KEYS as u32;
        }
        // So would each value of a list, because the values are merged one after the other.
        let listed =
            self.fan_out.as_ref().filter(|fan_out| self.spans.is_empty() && !fan_out.pending.is_empty());
        let starting = listed.filter(|fan_out| fan_out.merge.as_ref().is_some_and(BucketMerge::is_new));
        if let Some(parts) = starting.and_then(|_| self.merged_parts()) {
            if self.prefetched_spans < parts {
                self.prefetched_spans = self.prefetch(cx).await?;
            }
            self.prefetched_spans = self.prefetched_spans.saturating_sub(parts);
        }
        let mut entries = 0;
        let mut count = |key: &[u8], value: &[u8]| {
            entries += 1;
            row(key, value)
        };
        match self.fan_out.as_mut().and_then(|fan_out| fan_out.merge.as_mut()) {
            Some(merge) if self.spans.is_empty() => {
                merge.visit(cx, self.expected_entries, &mut count).await?
            }
            _ => self.visit_spans(cx, &mut count).await?,
        }
        self.fan_out.as_mut().expect("the cursor reads all buckets").entries += entries;
        self.divide_spans();
        Ok(())
    }

    async fn visit_spans(
        &mut self,
        cx: &mut Context<'_>,
        row: &mut (dyn FnMut(&[u8], &[u8]) -> bool + Send),
    ) -> Result<()> {
        let mut keep_going = true;
        while keep_going {
            cx.check_cancel()?;
            let keys = self.next_point_keys();
            if !keys.is_empty() {
                let read = cx
                    .txn
                    .get_many(&keys, cx.read, &mut |position, value| {
                        keep_going = value.is_none_or(|value| row(&keys[position], value));
                        keep_going
                    })
                    .await?;
                for _ in 0..read {
                    self.pop_span();
                }
                continue;
            }
            if self.prefetched_spans == 0 && self.spans.len() > 1 && self.expected_entries > 0 {
                self.prefetched_spans = Box::pin(self.prefetch(cx)).await?;
                self.fan_out.iter_mut().for_each(|fan_out| fan_out.is_sifted = false);
            }
            let Some(Span { start, end }) = self.pop_span() else { break };
            let scan = Scan { start, end, reverse: self.reverse };
            let read = Read { expected_rows: self.expected_entries, ..cx.read };
            let next = cx
                .txn
                .read_span(&scan, read, &mut |key, value| {
                    keep_going = row(key, value);
                    keep_going
                })
                .await?;
            match next {
                Some(next) if self.reverse => self.spans.push_back(Span { start: scan.start, end: next }),
                Some(next) => self.spans.push_front(Span { start: next, end: scan.end }),
                None => {
                    self.prefetched_spans = self.prefetched_spans.saturating_sub(1);
                    continue;
                }
            }
            // Return after one scan chunk.
            break;
        }
        Ok(())
    }

    /// Returns the unread part of the current span, or the next span. Only valid for a forward
    /// scan.
    pub fn current_span(&self) -> Option<&Span> {
        self.spans.front()
    }

    /// Removes [`IndexCursor::current_span`], because the caller reads it by other means.
    pub fn skip_current_span(&mut self) {
        self.spans.pop_front();
        self.prefetched_spans = self.prefetched_spans.saturating_sub(1);
        self.divide_spans();
    }

    /// Puts back the unread part of a span removed by [`IndexCursor::skip_current_span`].
    pub fn restore_span(&mut self, rest: Span) {
        self.spans.push_front(rest);
    }

    /// Prefetches the upcoming spans that need a scan, and returns how many it has handled.
    async fn prefetch(&self, cx: &mut Context<'_>) -> Result<usize> {
        if !cx.txn.should_prefetch() {
            return Ok(usize::MAX);
        }
        let each = self.entries_per_span(self.expected_entries);
        let total =
            if self.merged_parts().is_some() { MAX_BUCKET_SPANS as u32 } else { self.expected_entries };
        let most = if self.fan_out.is_some() { MAX_BUCKET_SPANS } else { MAX_LOOKUP_KEYS };
        let scans: Vec<(Scan, u32)> = self
            .upcoming()
            .take(self.parts_for_entries(self.expected_entries).unwrap_or(most))
            .filter_map(|(scan, is_point)| (!is_point).then_some((scan, each)))
            .collect();
        Ok(cx.txn.prefetch_spans(&scans, total, cx.read).await?)
    }

    fn pop_span(&mut self) -> Option<Span> {
        if self.reverse { self.spans.pop_back() } else { self.spans.pop_front() }
    }

    /// Returns the keys of the upcoming spans, up to the first span that is not a single key.
    fn next_point_keys(&self) -> Vec<Bytes> {
        let key = |span: &Span| is_point_span(span, self.key_columns).then(|| span.start.clone());
        if self.key_columns == 0 {
            Vec::new()
        } else if self.reverse {
            self.spans.iter().rev().map_while(key).take(MAX_LOOKUP_KEYS).collect()
        } else {
            self.spans.iter().map_while(key).take(MAX_LOOKUP_KEYS).collect()
        }
    }
}

/// Returns true if a span of a unique index can contain only its start key: every column has a
/// non-NULL value.
fn is_point_span(span: &Span, columns: usize) -> bool {
    let mut rest = &span.start[PREFIX_LEN..];
    for _ in 0..columns {
        if is_null(rest) || encoding::skip(&mut rest).is_err() {
            return false;
        }
    }
    rest.is_empty() && encoding::prefix_end(&span.start) == span.end
}

fn is_null(element: &[u8]) -> bool {
    [false, true].into_iter().any(|first| {
        let mut null = Vec::with_capacity(1);
        key::put_datum(&mut null, &Datum::Null, TypeKind::Int8, false, first);
        element.starts_with(&null)
    })
}
