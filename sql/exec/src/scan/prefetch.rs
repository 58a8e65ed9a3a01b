//! Prefetches the index lookups of many outer rows with one request per shard.
//!
//! Lookup joins, correlated subqueries and foreign key actions run one lookup per outer row. They
//! first collect the lookups of the upcoming rows in a [`LookupPrefetch`], so that the transaction
//! has the results when each row's turn comes.
//!
//! If all leaseholders are on this node, there are no round trips to save, but the short scans of a
//! correlated subplan are still read ahead, so that they share one storage iterator.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::{Timestamp, boxed};
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::rowenc::key::PREFIX_LEN;
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_expr::{EvalContext, Program};
use cairn_sql_planner::plan::access::AccessPlan;
use cairn_sql_planner::plan::physical::{Node, Op, children};
use cairn_sql_types::Result;
use cairn_sql_types::batch::Batch;
use cairn_txn::{Purpose, Read, Scan, Txn};

use super::decode::BatchDecoder;
use super::index_cursor::{IndexCursor, MAX_SEARCHED_SPANS};
use super::{SCAN_ROWS, read_row};
use crate::Context;
use crate::join::nested_loop::set_slots;

const PREDICTION: Read = Read { purpose: Purpose::Prediction, ..Read::PLAIN };

/// Limits on one prefetch: its keys and spans, the index entries found, and the bytes of rows.
const MAX_LOOKUPS: usize = 4096;
const MAX_ENTRIES: usize = 2 * SCAN_ROWS;
const MAX_ROW_BYTES: usize = 2 << 20;

/// Limits on reading ahead at a local leaseholder: the spans of one batch, and the lookups of the
/// subplan. More lookups usually mean partitions, of which each row needs only one.
const MAX_LOCAL_SPANS: usize = 256;
const MAX_LOCAL_LOOKUPS: usize = 4;

/// The first entries to read from buckets if a filter may reject some before a limit is reached.
pub(super) const MIN_FILTERED_ENTRIES: u64 = 16;

/// How often the lookups of one batch of outer rows are fetched again because the snapshot moved.
const MAX_REFETCHES: u8 = 3;

/// Tracks which rows of a batch of outer rows have had their lookups prefetched.
#[derive(Default)]
pub(crate) struct PrefetchProgress {
    /// The first row that is not covered.
    pub(crate) end: usize,
    /// The snapshot at the previous row.
    snapshot: Option<Timestamp>,
    refetches: u8,
}

/// An index lookup with which a parameterized plan starts.
pub(crate) struct IndexLookup {
    access: AccessPlan,
    layout: Arc<TableLayout>,
    /// Maximum number of entries to fetch per span.
    max_entries: u32,
    /// Whether to fetch the table rows too.
    fetches_rows: bool,
    pub(crate) spans_buckets: bool,
    /// Whether the plan probably needs only `max_entries` entries of any parts, and then none of
    /// the later lookups.
    stops_early: bool,
    /// Whether the plan needs none of the later lookups if this one has `max_entries` entries.
    can_suffice: bool,
    /// The buckets of those rows, if they are known and [`IndexLookup::find_in`] needs rows.
    row_buckets: Option<AccessPlan>,
}

/// The lookups of consecutive outer rows.
#[derive(Default)]
pub(crate) struct LookupPrefetch<'p> {
    keys: Vec<Bytes>,
    key_sources: Vec<LookupSource<'p>>,
    scans: Vec<(Scan, u32)>,
    scan_sources: Vec<LookupSource<'p>>,
    /// The undivided cursors from the first one on that reads all buckets, their sources, and their
    /// number of spans.
    deferred: Vec<IndexCursor>,
    deferred_sources: Vec<CursorSource<'p>>,
    deferred_spans: usize,
    postponed: Vec<Postponed<'p>>,
    /// See [`LookupPrefetch::of_all_parts`].
    keeps_empty_parts: bool,
    /// The outer row after the last one added.
    end: usize,
}

/// The outer row of a key or span, and the lookup if its table rows are to be fetched.
type LookupSource<'p> = (usize, Option<&'p IndexLookup>);

/// The other arguments of [`LookupPrefetch::add_reads`] for a cursor, and its lookup if it has one.
type CursorSource<'p> = (u32, LookupSource<'p>, Option<&'p IndexLookup>);

/// The later lookups of an outer row whose lookup probably [suffices](IndexLookup::can_suffice).
struct Postponed<'p> {
    /// The positions of that lookup's scans, and how many entries they must have.
    scans: Range<usize>,
    entries: usize,
    cursors: Vec<(IndexCursor, CursorSource<'p>)>,
}

/// A table row that a prefetch has found. It may be used only to predict further keys.
pub(crate) struct PrefetchedRow {
    pub(crate) outer_row: usize,
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
}

impl PrefetchProgress {
    /// Returns whether the caller must prefetch from `row` on and then set `end`. A SERIALIZABLE
    /// snapshot moves on reaching another shard, which invalidates the earlier results.
    pub(crate) fn is_due(&mut self, row: usize, txn: &Txn) -> bool {
        let before = std::mem::replace(&mut self.snapshot, txn.snapshot.current());
        if row >= self.end {
            return true;
        }
        let is_stale =
            txn.options.tracks_reads() && before != self.snapshot && self.refetches < MAX_REFETCHES;
        self.refetches += u8::from(is_stale);
        is_stale
    }
}

impl IndexLookup {
    /// Finds the lookups that depend only on the parameters of `plan`. If `needs_rows` is set, they
    /// fetch the table rows even if the index covers the plan.
    pub(crate) fn find_in(plan: &Node, needs_rows: bool) -> Result<Vec<IndexLookup>> {
        let (mut found, mut nodes) = (Vec::new(), vec![(plan, false)]);
        // Without this, the limits of the scans are those of the whole plan, which reads the
        // branches one after the other.
        let mut needs_all_branches = false;
        while let Some((node, is_in_branch)) = nodes.pop() {
            needs_all_branches |= is_in_branch && matches!(node.op, Op::Limit { .. })
                || matches!(&node.op, Op::Append { order, .. } if !order.is_empty());
            match &node.op {
                Op::TableScan { table, access, columns, limit, filter, .. }
                    if access.is_keyed() && access.nearest_to().is_none() =>
                {
                    let rows = access.row_buckets(table).filter(|_| needs_rows);
                    let row_buckets = rows.as_ref().map(AccessPlan::new).transpose()?;
                    let spans_buckets = access.spans_buckets(table);
                    let (access, layout) = (AccessPlan::new(access)?, Arc::new(TableLayout::new(table)));
                    if access.search().is_none() {
                        let is_covering =
                            BatchDecoder::for_index(table, &layout, access.index, columns).is_some();
                        let least = if spans_buckets && filter.is_some() { MIN_FILTERED_ENTRIES } else { 1 };
                        let max_entries = limit.unwrap_or(u64::MAX).clamp(least, SCAN_ROWS as u64) as u32;
                        let is_any_order = max_entries == 1 || spans_buckets && access.is_unordered;
                        let is_limited = limit.is_some() && !needs_all_branches;
                        found.push(IndexLookup {
                            access,
                            layout,
                            max_entries,
                            fetches_rows: needs_rows || !is_covering,
                            spans_buckets,
                            stops_early: is_limited && is_any_order,
                            can_suffice: is_limited && filter.is_none(),
                            row_buckets,
                        });
                    }
                }
                Op::Append { .. } => {
                    nodes.extend(children(node).into_iter().rev().map(|input| (input, true)))
                }
                // The other inputs may depend on the rows of the first.
                _ => nodes.extend(children(node).first().map(|input| (*input, is_in_branch))),
            }
        }
        Ok(found)
    }

    /// Adds the spans that the lookup reads to `out`. Returns `None` if they are not known.
    pub(crate) fn add_spans(
        &self,
        table: &TableDesc,
        eval: &EvalContext,
        out: &mut Vec<(Bytes, Bytes)>,
    ) -> Option<()> {
        for access in [&self.access].into_iter().chain(&self.row_buckets) {
            let spans = access.spans(&self.layout, eval, &[]).ok()?;
            if spans.iter().any(|span| span.is_in_all_buckets(&self.layout.indexes[access.index])) {
                return None;
            }
            out.extend(spans.iter().map(|span| (span.start.clone(), span.end.clone())));
        }
        if self.access.index != 0 && self.row_buckets.is_none() {
            out.push(table.storage_of(&table.indexes[0]).bounds());
        }
        Some(())
    }

    fn row_key(&self, entry_key: &[u8], value: &[u8]) -> Option<Bytes> {
        if self.access.index == 0 {
            return Some(Bytes::copy_from_slice(entry_key));
        }
        let primary_key =
            self.layout.indexes[self.access.index].primary_key(&entry_key[PREFIX_LEN..], value).ok()?;
        Some(self.layout.key_of_row(primary_key))
    }
}

impl<'p> LookupPrefetch<'p> {
    /// Returns a prefetch for lookups that read their empty parts too, as those do which the commit
    /// validates ([`cairn_txn::View::Checked`]).
    pub(crate) fn of_all_parts() -> LookupPrefetch<'p> {
        LookupPrefetch { keeps_empty_parts: true, ..LookupPrefetch::default() }
    }

    /// Adds the `lookups` for an outer row, whose parameters are in `eval`. Returns whether there
    /// is room for another row.
    pub(crate) fn add(&mut self, outer_row: usize, lookups: &'p [IndexLookup], eval: &EvalContext) -> bool {
        self.end = outer_row + 1;
        for lookup in lookups {
            // The lookup itself reports an error, if the statement gets that far.
            if let Ok(cursor) = IndexCursor::open_undivided(&lookup.access, &lookup.layout, eval, &[]) {
                self.add_or_defer(
                    cursor,
                    lookup.max_entries,
                    (outer_row, lookup.fetches_rows.then_some(lookup)),
                    Some(lookup),
                );
            }
        }
        self.has_room()
    }

    /// Like [`LookupPrefetch::add`], for the index entries of an undivided cursor.
    pub(crate) fn add_cursor(&mut self, outer_row: usize, cursor: IndexCursor, max_entries: usize) -> bool {
        self.end = outer_row + 1;
        self.add_or_defer(cursor, max_entries.min(SCAN_ROWS) as u32, (outer_row, None), None);
        self.has_room()
    }

    fn add_or_defer(
        &mut self,
        cursor: IndexCursor,
        max_entries: u32,
        source: LookupSource<'p>,
        lookup: Option<&'p IndexLookup>,
    ) {
        if self.keeps_empty_parts || self.deferred.is_empty() && !cursor.reads_all_buckets() {
            return self.add_reads(cursor, max_entries, source, MAX_LOOKUPS);
        }
        self.deferred_spans += cursor.span_count();
        self.deferred.push(cursor.for_any_entry(max_entries == 1));
        self.deferred_sources.push((max_entries, source, lookup));
    }

    /// Adds the parts of the deferred cursors that may have entries, for as many outer rows as fit.
    /// With `may_postpone`, it leaves out those after a lookup that probably suffices.
    async fn add_deferred(&mut self, txn: &mut Txn, may_postpone: bool) -> Result<()> {
        let Some(&(_, (mut last_row, _), _)) = self.deferred_sources.first() else { return Ok(()) };
        IndexCursor::skip_empty_parts(&mut self.deferred, txn).await?;
        self.deferred_spans = 0;
        let (cursors, sources) =
            (std::mem::take(&mut self.deferred), std::mem::take(&mut self.deferred_sources));
        let (mut matched_row, mut postponed_row) = (None, None);
        for (mut cursor, (max_entries, source, lookup)) in cursors.into_iter().zip(sources) {
            if matched_row == Some(source.0) {
                continue;
            }
            if let Some(postponed) = self.postponed.last_mut().filter(|_| postponed_row == Some(source.0)) {
                postponed.cursors.push((cursor, (max_entries, source, lookup)));
                continue;
            }
            cursor.divide_spans();
            let stops_early = lookup.is_some_and(|lookup| lookup.stops_early);
            let enough = cursor.parts_for_entries(max_entries).filter(|_| stops_early || max_entries == 1);
            matched_row = (stops_early && enough.is_some()).then_some(source.0);
            if std::mem::replace(&mut last_row, source.0) != source.0 && !self.has_room() {
                self.end = source.0;
                break;
            }
            let may_suffice = may_postpone
                && matched_row.is_none()
                && lookup.is_some_and(|lookup| lookup.can_suffice)
                && cursor.has_parts(max_entries);
            let first = self.scans.len();
            self.add_reads(cursor, max_entries, source, enough.unwrap_or(MAX_LOOKUPS));
            if may_suffice && first < self.scans.len() {
                let (scans, entries) = (first..self.scans.len(), max_entries as usize);
                self.postponed.push(Postponed { scans, entries, cursors: Vec::new() });
                postponed_row = Some(source.0);
            }
        }
        Ok(())
    }

    /// Replaces the fetched reads by the postponed cursors that are needed after all, because the
    /// parts before them hold only deleted entries, for example. Returns whether there are any.
    async fn resume_postponed(&mut self, txn: &mut Txn) -> Result<bool> {
        for Postponed { scans, mut entries, cursors } in std::mem::take(&mut self.postponed) {
            if cursors.is_empty() || self.scan_sources[scans.start].0 >= self.end {
                continue;
            }
            let mut scans = self.scans[scans].iter();
            while entries > 0
                && let Some((scan, _)) = scans.next()
            {
                let mut count = |_: &[u8], _: &[u8]| {
                    entries -= 1;
                    entries > 0
                };
                txn.read_span(scan, PREDICTION, &mut count).await?;
            }
            for (cursor, source) in cursors.into_iter().filter(|_| entries > 0) {
                self.deferred.push(cursor);
                self.deferred_sources.push(source);
            }
        }
        (self.keys, self.key_sources, self.scans, self.scan_sources) = Default::default();
        self.add_deferred(txn, false).await?;
        Ok(!self.keys.is_empty() || !self.scans.is_empty())
    }

    /// Adds the first `count` spans of a cursor.
    fn add_reads(
        &mut self,
        mut cursor: IndexCursor,
        max_entries: u32,
        source: LookupSource<'p>,
        count: usize,
    ) {
        cursor.divide_spans();
        let max_entries = cursor.entries_per_span(max_entries);
        for (scan, is_point) in cursor.upcoming().take(count) {
            if is_point {
                self.keys.push(scan.start);
                self.key_sources.push(source);
            } else {
                self.scans.push((scan, max_entries));
                self.scan_sources.push(source);
            }
        }
    }

    fn has_room(&self) -> bool {
        self.keys.len() + self.scans.len() < MAX_LOOKUPS && self.deferred_spans < MAX_SEARCHED_SPANS
    }

    /// Sends the requests. Returns the outer row at which the next prefetch should start, and the
    /// table rows that were fetched, by outer row.
    #[boxed]
    pub(crate) async fn run(mut self, txn: &mut Txn) -> Result<(usize, Vec<PrefetchedRow>)> {
        self.add_deferred(txn, true).await?;
        let mut row_keys = self.fetch_entries(txn).await?;
        if self.resume_postponed(txn).await? {
            row_keys.extend(self.fetch_entries(txn).await?);
        }
        let rows = self.fetch_rows(txn, row_keys).await?;
        Ok((self.end, rows))
    }

    /// Fetches the index entries. Returns the keys of the rows to fetch, with their outer rows.
    async fn fetch_entries(&mut self, txn: &mut Txn) -> Result<Vec<(usize, Bytes)>> {
        let (mut row_keys, mut bytes) = (Vec::new(), 0);
        let mut visit = |position: usize, value: Option<&[u8]>| {
            if let (Some(value), (outer_row, Some(lookup))) = (value, self.key_sources[position]) {
                row_keys.extend(lookup.row_key(&self.keys[position], value).map(|key| (outer_row, key)));
            }
            bytes += value.map_or(0, <[u8]>::len);
            bytes < MAX_ROW_BYTES
        };
        let keys_read = txn.get_many(&self.keys, PREDICTION, &mut visit).await?;
        let mut scans_read = txn.prefetch_spans(&self.scans, MAX_ENTRIES as u32, PREDICTION).await?;
        // The outer row and the lookup of the previous scan, and the position of their first key.
        let (mut previous, mut first_key) = (None, 0);
        for (position, (scan, max_entries)) in self.scans[..scans_read].iter().enumerate() {
            let (outer_row, Some(lookup)) = self.scan_sources[position] else { continue };
            if row_keys.len() >= MAX_ENTRIES {
                scans_read = position;
                break;
            }
            let source = Some((outer_row, std::ptr::from_ref(lookup).addr()));
            if std::mem::replace(&mut previous, source) != source || !lookup.stops_early {
                first_key = row_keys.len();
            }
            let max_len = first_key + *max_entries as usize;
            if row_keys.len() >= max_len {
                continue;
            }
            let mut visit = |key: &[u8], value: &[u8]| {
                row_keys.extend(lookup.row_key(key, value).map(|key| (outer_row, key)));
                row_keys.len() < max_len
            };
            txn.read_span(scan, PREDICTION, &mut visit).await?;
        }
        for (outer_row, _) in
            self.key_sources.get(keys_read).into_iter().chain(self.scan_sources.get(scans_read))
        {
            self.end = self.end.min(*outer_row);
        }
        Ok(row_keys)
    }

    async fn fetch_rows(
        &mut self,
        txn: &mut Txn,
        mut row_keys: Vec<(usize, Bytes)>,
    ) -> Result<Vec<PrefetchedRow>> {
        row_keys.sort_by_key(|(outer_row, _)| *outer_row);
        let (outer_rows, keys): (Vec<usize>, Vec<Bytes>) = row_keys.into_iter().unzip();
        let (mut rows, mut bytes) = (Vec::new(), 0);
        let mut visit = |position: usize, value: Option<&[u8]>| {
            if let Some(value) = value.map(Bytes::copy_from_slice) {
                bytes += value.len();
                rows.push(PrefetchedRow {
                    outer_row: outer_rows[position],
                    key: keys[position].clone(),
                    value,
                });
            }
            bytes < MAX_ROW_BYTES
        };
        let read = txn.get_many(&keys, PREDICTION, &mut visit).await?;
        self.end = outer_rows.get(read).map_or(self.end, |outer_row| self.end.min(*outer_row));
        Ok(rows)
    }
}

/// Prefetches the `lookups` of a correlated subplan for the rows of `batch` from `first` on, and
/// returns the row at which to call this again. Overwrites the `slots`.
pub(crate) async fn prefetch_correlated(
    cx: &mut Context<'_>,
    (lookups, slots): (&[IndexLookup], &[(usize, Program)]),
    batch: &Batch,
    first: usize,
) -> Result<usize> {
    let is_predictable = !slots.is_empty() && slots.iter().all(|(_, value)| is_predictable(value));
    if lookups.is_empty() || !is_predictable || batch.rows - first < 2 {
        return Ok(batch.rows);
    }
    let is_remote = cx.txn.should_prefetch();
    let is_short_scan = |lookup: &IndexLookup| !lookup.access.unique && !lookup.access.reverse;
    let is_shared = lookups.len() <= MAX_LOCAL_LOOKUPS && lookups.iter().any(is_short_scan);
    if !is_remote && !is_shared && !lookups.iter().any(|lookup| lookup.spans_buckets) {
        return Ok(batch.rows);
    }
    let (mut prefetch, mut row) = (LookupPrefetch::default(), Vec::new());
    for i in first..batch.rows {
        read_row(batch, i, &mut row);
        if set_slots(slots, cx, &row).is_err()
            || !prefetch.add(i, lookups, cx.eval)
            || !is_remote && prefetch.scans.len() >= MAX_LOCAL_SPANS
        {
            break;
        }
    }
    if is_remote {
        return Ok(prefetch.run(cx.txn).await?.0);
    }
    prefetch.add_deferred(cx.txn, true).await?;
    cx.txn.prefetch_spans(&prefetch.scans, u32::MAX, PREDICTION).await?;
    Ok(prefetch.end)
}

/// Returns whether an expression may be evaluated an extra time, ahead of its row.
pub(crate) fn is_predictable(program: &Program) -> bool {
    !program.is_volatile() && !program.calls_routines()
}
