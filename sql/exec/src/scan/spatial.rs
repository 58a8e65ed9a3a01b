//! Scans a spatial index: the rows whose boxes overlap a window, or all rows in order of distance.
//!
//! The search by distance is best-first (Hjaltason and Samet, "Distance browsing in spatial
//! databases", 1999). Cells, entries and rows wait in queues by the least distance that they can
//! have. A row is returned once nothing can be nearer, so the order is exact.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::encoding;
use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::rowenc::key::{self, PREFIX_LEN};
use cairn_sql_catalog::rowenc::layout::put_term;
use cairn_sql_expr::Program;
use cairn_sql_expr::func::args::float8;
use cairn_sql_planner::plan::access::Span;
use cairn_sql_planner::plan::physical::{AccessPath, KeyCondition};
use cairn_sql_spatial::Shape;
use cairn_sql_spatial::bounds::Bounds;
use cairn_sql_spatial::index::{BOUNDED, Cell, Key, Space, UNBOUNDED, encode_key};
use cairn_sql_types::batch::Batch;
use cairn_sql_types::spatial::decode;
use cairn_sql_types::{Datum, Result, SqlError, SqlState, TypeKind, interrupt};

use super::decode::BatchDecoder;
use super::index_cursor::IndexCursor;
use super::{LOOKUP_ROWS, ScanPlan, fetch_rows};
use crate::{Context, Operator};

/// A search by distance estimates the density around its target from this many entries, and then
/// reads cells with up to `CELL_SAMPLES` times as many keys as those span.
const SAMPLE_ENTRIES: usize = 12;
const CELL_SAMPLES: Key = 6;

/// A cell that turns out to have more entries is divided.
const MAX_CELL_ENTRIES: usize = 128;

/// Receives the key, the box and the primary key of an entry. Returns whether to go on.
type EntryVisitor<'a> = dyn FnMut(Key, Option<Bounds>, &[u8]) -> bool + Send + 'a;

/// A compiled [`KeyCondition::Spatial`].
pub(crate) struct SpatialSearch {
    space: Space,
    column: usize,
    window: Vec<Program>,
    /// The target, and the indexed value in terms of the scan's output.
    nearest: Option<(Program, Program)>,
    kinds: Vec<TypeKind>,
}

impl SpatialSearch {
    /// Returns `None` for other access paths. The scan returns `columns`, with the types `kinds`.
    pub(crate) fn new(
        table: &TableDesc,
        access: &AccessPath,
        columns: &[usize],
        kinds: &[TypeKind],
    ) -> Result<Option<Arc<SpatialSearch>>> {
        let [KeyCondition::Spatial { column, window, nearest }] = access.conditions.as_slice() else {
            return Ok(None);
        };
        let part = &table.indexes[access.index].columns[*column];
        let nearest = match nearest {
            Some(target) => {
                let mut value = part.to_scalar(table).expect("a usable index is bound");
                value.map_columns(&mut |position| {
                    columns
                        .iter()
                        .position(|column| *column == position)
                        .expect("the scan returns its sort key")
                });
                Some((Program::compile(target)?, Program::compile(&value)?))
            }
            None => None,
        };
        let (space, window) =
            (part.ty(table).kind.space().expect("the column is spatial"), Program::compile_all(window)?);
        Ok(Some(Arc::new(SpatialSearch { space, column: *column, window, nearest, kinds: kinds.to_vec() })))
    }
}

pub(super) struct SpatialIndexScan {
    reader: Reader,
    is_started: bool,
    /// The rows of a search by distance come first.
    nearest: Option<Nearest>,
    /// The entries whose order does not matter.
    cursor: Option<IndexCursor>,
    /// Keys of rows that have not been fetched yet.
    matches: Vec<Bytes>,
}

impl SpatialIndexScan {
    pub(super) fn new(
        plan: Arc<ScanPlan>,
        search: Arc<SpatialSearch>,
        decoder: Arc<BatchDecoder>,
    ) -> SpatialIndexScan {
        let reader = Reader { plan, search, decoder, window: None };
        SpatialIndexScan { reader, is_started: false, nearest: None, cursor: None, matches: Vec::new() }
    }

    async fn start(&mut self, cx: &mut Context<'_>) -> Result<()> {
        let (search, mut operands) = (self.reader.search.clone(), Vec::new());
        self.reader.plan.counter.add(cx.node, 1, 0);
        for program in &search.window {
            operands.push(program.eval_row(cx.eval, &[])?);
        }
        if operands.iter().any(Datum::is_null) {
            return Ok(());
        }
        let target = match &search.nearest {
            Some((program, _)) => decode(&program.eval_row(cx.eval, &[])?).shape,
            None => Shape::Point(None),
        };
        let radius = operands.get(1).map_or(0.0, float8);
        let window = operands.first().and_then(|value| search.space.window(&decode(value).shape, radius));
        self.reader.window = window;
        self.nearest = search.space.bounds(&target).map(|bounds| Nearest::new(target, bounds));
        let mut ranges: Vec<Range<Key>> = Vec::new();
        // An empty shape matches only empty ones.
        let mut next = if window.is_some() || operands.is_empty() { BOUNDED.start } else { BOUNDED.end };
        while next < BOUNDED.end {
            let Some(first) = self.reader.nth_key(cx, next..BOUNDED.end, 0).await? else { break };
            let class = Cell::class_of(search.space, first);
            next = class.keys().end;
            match (&mut self.nearest, &window) {
                (Some(nearest), _) => nearest.add_class(cx, &self.reader, class, first).await?,
                (None, Some(window)) => ranges.extend(class.cover(window)),
                (None, None) => ranges.push(class.keys()),
            }
        }
        ranges.extend(window.is_none().then_some(UNBOUNDED));
        self.cursor = Some(self.reader.open(cx, ranges, LOOKUP_ROWS)?);
        Ok(())
    }
}

impl Operator for SpatialIndexScan {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            if !std::mem::replace(&mut self.is_started, true) {
                self.start(cx).await?;
            }
            let (reader, matches) = (&self.reader, &mut self.matches);
            if let Some(nearest) = &mut self.nearest
                && let Some(batch) = nearest.next_rows(cx, reader).await?
            {
                return Ok(Some(batch));
            }
            let Some(cursor) = &mut self.cursor else { return Ok(None) };
            while !matches.is_empty() || !cursor.is_done() {
                let mut add = |_: Key, bounds: Option<Bounds>, primary_key: &[u8]| {
                    if bounds.is_none_or(|bounds| reader.is_in_window(&bounds)) {
                        matches.push(reader.plan.layout.key_of_row(primary_key));
                    }
                    matches.len() < LOOKUP_ROWS
                };
                reader.visit(cx, cursor, &mut add).await?;
                let batch = reader.fetch(cx, matches).await?;
                if !batch.is_empty() {
                    return Ok(Some(batch));
                }
            }
            Ok(None)
        })
    }
}

struct Reader {
    plan: Arc<ScanPlan>,
    search: Arc<SpatialSearch>,
    decoder: Arc<BatchDecoder>,
    window: Option<Bounds>,
}

impl Reader {
    fn is_in_window(&self, bounds: &Bounds) -> bool {
        self.window.as_ref().is_none_or(|window| window.overlaps(bounds))
    }

    fn open(
        &self,
        cx: &Context<'_>,
        ranges: impl IntoIterator<Item = Range<Key>>,
        entries: usize,
    ) -> Result<IndexCursor> {
        let (access, index) = (&self.plan.access, &self.plan.layout.indexes[self.plan.access.index]);
        let bound = |position: Key| {
            let mut out = key::index_prefix(index.id).to_vec();
            put_term(&mut out, self.search.column, &encode_key(position));
            out
        };
        let mut ranges: Vec<_> =
            ranges.into_iter().map(|keys| (bound(keys.start), bound(keys.end))).collect();
        access.move_to_buckets(&mut ranges, index, cx.eval, &[]);
        let spans = ranges.into_iter().map(|(start, end)| Span { start: start.into(), end: end.into() });
        let mut cursor = IndexCursor::open_spans(spans.collect(), (access, index), cx.eval, &[])?;
        cursor.expect_entries(entries as u32);
        Ok(cursor)
    }

    /// Visits entries in key order, until `found` returns false or the cursor is done.
    async fn visit(
        &self,
        cx: &mut Context<'_>,
        cursor: &mut IndexCursor,
        found: &mut EntryVisitor<'_>,
    ) -> Result<()> {
        let mut goes_on = Some(true);
        while goes_on == Some(true) && !cursor.is_done() {
            let mut take = |key: &[u8], _: &[u8]| {
                let mut rest = &key[PREFIX_LEN..];
                let term = encoding::take_bytes(&mut rest).ok().flatten();
                let entry = term.and_then(|term| self.search.space.decode(term.get(1..)?));
                goes_on = entry.map(|(position, bounds)| found(position, bounds, rest));
                goes_on == Some(true)
            };
            let visit: BoxFuture<'_, Result<()>> = Box::pin(cursor.visit(cx, &mut take));
            visit.await?;
        }
        goes_on
            .map(drop)
            .ok_or_else(|| SqlError::new(SqlState::DATA_CORRUPTED, "malformed entry in a spatial index"))
    }

    /// Returns the key of entry `n` of a range, counted from 0.
    async fn nth_key(&self, cx: &mut Context<'_>, keys: Range<Key>, n: usize) -> Result<Option<Key>> {
        let (mut cursor, mut found) = (self.open(cx, Some(keys), n + 1)?, Vec::new());
        let mut add = |position: Key, _: Option<Bounds>, _: &[u8]| {
            found.push(position);
            found.len() <= n
        };
        self.visit(cx, &mut cursor, &mut add).await?;
        Ok(found.get(n).copied())
    }

    /// Removes some of `keys`, and returns those of their rows that pass the filter.
    async fn fetch(&self, cx: &mut Context<'_>, keys: &mut Vec<Bytes>) -> Result<Batch> {
        cx.check_cancel()?;
        if keys.is_empty() {
            return Ok(Batch::default());
        }
        keys.sort_unstable();
        let (mut batch, fetched) =
            fetch_rows(cx, keys, &self.decoder, &self.plan.filter, LOOKUP_ROWS).await?;
        keys.drain(..fetched);
        self.plan.counter.add(cx.node, 0, batch.len());
        self.plan.filter.filter(cx.eval, &mut batch)?;
        Ok(batch)
    }
}

/// The state of a search by distance.
struct Nearest {
    target: Shape,
    bounds: Bounds,
    /// By the distance between their boxes and `bounds`, like `entries`.
    cells: BinaryHeap<Queued<UnreadCell>>,
    /// Primary keys.
    entries: BinaryHeap<Queued<Box<[u8]>>>,
    /// By true distance.
    rows: BinaryHeap<Queued<Vec<Datum>>>,
    fetched: usize,
}

#[derive(Clone, Copy)]
struct UnreadCell {
    cell: Cell,
    /// The entries with lower keys have been read.
    start: Key,
    /// Near the target, a cell with more keys is divided without being read.
    max_keys: Key,
}

impl Nearest {
    fn new(target: Shape, bounds: Bounds) -> Nearest {
        Nearest {
            target,
            bounds,
            cells: BinaryHeap::new(),
            entries: BinaryHeap::new(),
            rows: BinaryHeap::new(),
            fetched: 0,
        }
    }

    async fn add_class(
        &mut self,
        cx: &mut Context<'_>,
        reader: &Reader,
        cell: Cell,
        start: Key,
    ) -> Result<()> {
        let (near, end) = (cell.key_at(&self.bounds).max(start), cell.keys().end);
        let last = reader.nth_key(cx, near..end, SAMPLE_ENTRIES - 1).await?.unwrap_or(end);
        self.add_cell(reader, UnreadCell { cell, start, max_keys: (last - near + 1) * CELL_SAMPLES });
        Ok(())
    }

    fn add_cell(&mut self, reader: &Reader, unread: UnreadCell) {
        let bounds = unread.cell.bounds();
        if unread.start < unread.cell.keys().end && reader.is_in_window(&bounds) {
            self.cells.push(Queued(bounds.distance(&self.bounds), unread));
        }
    }

    async fn next_rows(&mut self, cx: &mut Context<'_>, reader: &Reader) -> Result<Option<Batch>> {
        let search = &*reader.search;
        let (_, indexed) = search.nearest.as_ref().expect("the scan has a target");
        loop {
            // A limit reads one more row, to look for ties.
            let expected = reader.plan.limit.map_or(LOOKUP_ROWS, |rows| rows as usize);
            let (wanted, mut keys) = (expected.max(self.fetched / 2).clamp(2, LOOKUP_ROWS), Vec::new());
            while keys.len() < wanted {
                if self.cells.is_empty() || front(&self.entries) < front(&self.cells) {
                    let Some(Queued(_, primary_key)) = self.entries.pop() else { break };
                    keys.push(reader.plan.layout.key_of_row(&primary_key));
                } else {
                    self.read_cell(cx, reader).await?;
                }
            }
            self.fetched += keys.len();
            while !keys.is_empty() {
                let batch = reader.fetch(cx, &mut keys).await?;
                for n in 0..batch.len() {
                    let row = batch.row(n);
                    let shape = decode(&indexed.eval_row(cx.eval, &row)?).shape;
                    let distance = interrupt::catch(|| Ok(search.space.distance(&shape, &self.target)))?;
                    self.rows.push(Queued(distance.unwrap_or(f64::INFINITY), row));
                }
            }
            let is_complete = self.cells.is_empty() && self.entries.is_empty();
            let least = search.space.least_distance(front(&self.cells).min(front(&self.entries)));
            let mut rows: Vec<Vec<Datum>> = Vec::new();
            while rows.len() < LOOKUP_ROWS && (is_complete || front(&self.rows) <= least) {
                let Some(Queued(_, row)) = self.rows.pop() else { break };
                rows.push(row);
            }
            if is_complete || !rows.is_empty() {
                return Ok((!rows.is_empty())
                    .then(|| Batch::from_rows(&search.kinds, rows.iter().map(Vec::as_slice))));
            }
        }
    }

    /// Replaces the nearest cell with its first entries, and its halves for the others.
    async fn read_cell(&mut self, cx: &mut Context<'_>, reader: &Reader) -> Result<()> {
        let Queued(gap, mut unread) = self.cells.pop().expect("there is a cell");
        let keys = unread.cell.keys();
        if keys.end - keys.start <= unread.max_keys || !unread.cell.is_coarse(&self.bounds, gap) {
            let mut cursor =
                reader.open(cx, Some(keys.start.max(unread.start)..keys.end), MAX_CELL_ENTRIES + 1)?;
            let (mut count, mut first, mut last, mut resume) = (0, keys.end, keys.end, keys.end);
            let mut add = |position: Key, bounds: Option<Bounds>, primary_key: &[u8]| {
                if count >= MAX_CELL_ENTRIES && position != last {
                    resume = position;
                    return false;
                }
                (count, first, last) = (count + 1, Key::min(first, position), position);
                if let Some(bounds) = bounds.filter(|bounds| reader.is_in_window(bounds)) {
                    self.entries.push(Queued(bounds.distance(&self.bounds), primary_key.into()));
                }
                true
            };
            reader.visit(cx, &mut cursor, &mut add).await?;
            (unread.start, unread.max_keys) = (resume, unread.max_keys.min(resume - first).max(1));
        }
        for cell in unread.cell.halves().into_iter().flatten() {
            self.add_cell(reader, UnreadCell { cell, ..unread });
        }
        Ok(())
    }
}

/// An item with its distance. The nearest is the greatest, so that a heap returns it first.
struct Queued<T>(f64, T);

fn front<T>(queue: &BinaryHeap<Queued<T>>) -> f64 {
    queue.peek().map_or(f64::INFINITY, |item| item.0)
}

impl<T> Ord for Queued<T> {
    fn cmp(&self, other: &Queued<T>) -> Ordering {
        other.0.total_cmp(&self.0)
    }
}

impl<T> PartialOrd for Queued<T> {
    fn partial_cmp(&self, other: &Queued<T>) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> PartialEq for Queued<T> {
    fn eq(&self, other: &Queued<T>) -> bool {
        self.cmp(other).is_eq()
    }
}

impl<T> Eq for Queued<T> {}
