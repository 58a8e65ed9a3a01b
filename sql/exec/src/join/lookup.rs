//! Lookup join (index nested-loop join): finds the matching table rows for each left row through an
//! index.
//!
//! If a non-unique lookup uses a covering index, rows are decoded from the index entries. Otherwise
//! the join first collects the primary keys of the matches and then fetches those rows with batched
//! lookups.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::env::BoxFuture;
use cairn_kv::tunable;
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::rowenc::key::PREFIX_LEN;
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_expr::{EvalContext, Program};
use cairn_sql_planner::plan::access::AccessPlan;
use cairn_sql_planner::plan::physical::{AccessPath, JoinKind};
use cairn_sql_types::batch::{BATCH_BYTES, Batch, Column};
use cairn_sql_types::{Datum, Result, TypeKind};
use cairn_txn::Read;

use super::hash::{NO_ROW, join_rows};
use crate::operator::apply::InputReader;
use crate::scan::decode::{BatchDecoder, scan_column_kind};
use crate::scan::index_cursor::IndexCursor;
use crate::scan::prefetch::{LookupPrefetch, PrefetchProgress};
use crate::scan::runtime_filter::RuntimeFilter;
use crate::scan::warm::warm_row_cache;
use crate::scan::{dangling_entry_error, fetch_keys, read_row};
use crate::statistics::scans::ScanCounter;
use crate::{Context, ExecState, Operator, Plan, PlanRef};

/// Maximum number of matches to collect before fetching their rows.
const MAX_PENDING_MATCHES: usize = 4096;

/// Cursors are opened together until they have this many spans.
const READ_AHEAD_SPANS: usize = 256;

pub struct LookupJoinPlan {
    kind: JoinKind,
    left: PlanRef,
    layout: Arc<TableLayout>,
    access: AccessPlan,
    kinds: Vec<TypeKind>,
    /// Decodes the index entries if `is_index_only` is true, otherwise the table rows that they
    /// point to.
    decoder: BatchDecoder,
    is_index_only: bool,
    spans_buckets: bool,
    residual: Option<Program>,
    counter: ScanCounter,
}

impl LookupJoinPlan {
    pub fn new(
        kind: JoinKind,
        left: PlanRef,
        table: &TableDesc,
        access: &AccessPath,
        (columns, omitted): (&[usize], &[usize]),
        residual: Option<Program>,
    ) -> Result<LookupJoinPlan> {
        let spans_buckets = access.buckets.is_none() && access.spans_buckets(table);
        let (access, layout) = (AccessPlan::new(access)?, Arc::new(TableLayout::new(table)));
        // A unique lookup uses batched point reads instead of a cursor.
        let index_decoder =
            if access.unique { None } else { BatchDecoder::for_index(table, &layout, access.index, columns) };
        let is_index_only = index_decoder.is_some();
        let decoder = index_decoder.unwrap_or_else(|| BatchDecoder::for_rows(table, &layout, columns));
        let decoder = decoder.omitting(omitted);
        let kinds = columns.iter().map(|c| scan_column_kind(table, *c)).collect();
        let counter = ScanCounter::new(table, &access);
        Ok(LookupJoinPlan {
            kind,
            left,
            layout,
            access,
            kinds,
            decoder,
            is_index_only,
            spans_buckets,
            residual,
            counter,
        })
    }

    /// Returns whether the first index entry decides the result for a left row.
    fn stops_at_first(&self) -> bool {
        matches!(self.kind, JoinKind::Semi | JoinKind::Anti) && self.residual.is_none()
    }

    /// Opens an undivided cursor over the index entries for a left row.
    fn open_cursor(&self, eval: &EvalContext, row: &[Datum]) -> Result<IndexCursor> {
        Ok(IndexCursor::open_undivided(&self.access, &self.layout, eval, row)?
            .for_any_entry(self.stops_at_first()))
    }

    /// Returns how many index entries to read ahead for a left row.
    fn max_entries(&self) -> usize {
        if self.stops_at_first() { 1 } else { usize::MAX }
    }
}

struct LookupJoin {
    plan: Arc<LookupJoinPlan>,
    left: InputReader,
    probe: Option<LookupBatch>,
}

/// The join state for one left batch. Matches are fetched in chunks, because the matches of even
/// one left row may not fit in memory.
struct LookupBatch {
    batch: Batch,
    /// The next left row to look up. All matches of earlier rows have been found.
    next_row: usize,
    prefetched: PrefetchProgress,
    /// The cursors over the remaining index entries of that row and of some following ones.
    cursors: VecDeque<IndexCursor>,
    /// The matches found: `left[i]` is the left row and `keys[i]` is the key of the table row.
    left: Vec<u32>,
    keys: Vec<Bytes>,
    /// Number of leading `keys` that have been fetched.
    fetched: usize,
    /// The first left row whose matches may not all have been in the previous chunk.
    first_incomplete: usize,
    /// Whether that row has matched so far.
    matched: bool,
}

impl Plan for Arc<LookupJoinPlan> {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        let left = InputReader::new(self.left.open(exec_state), false).growing_if(self.spans_buckets);
        Box::new(LookupJoin { plan: self.clone(), left, probe: None })
    }
}

impl LookupBatch {
    fn new(batch: Batch) -> LookupBatch {
        LookupBatch {
            batch,
            next_row: 0,
            prefetched: PrefetchProgress::default(),
            cursors: VecDeque::new(),
            left: Vec::new(),
            keys: Vec::new(),
            fetched: 0,
            first_incomplete: 0,
            matched: false,
        }
    }

    fn is_done(&self) -> bool {
        self.next_row == self.batch.rows && self.fetched == self.keys.len()
    }

    /// Returns the cursor over the remaining index entries for the next left row.
    async fn cursor(
        &mut self,
        plan: &LookupJoinPlan,
        cx: &mut Context<'_>,
        row: &mut Vec<Datum>,
    ) -> Result<IndexCursor> {
        if let Some(cursor) = self.cursors.pop_front() {
            return Ok(cursor);
        }
        if self.prefetched.is_due(self.next_row, cx.txn) {
            self.prefetched.end = self.prefetch(plan, cx).await?;
        }
        read_row(&self.batch, self.next_row, row);
        let mut first = plan.open_cursor(cx.eval, row)?;
        let reads_all_buckets = first.reads_all_buckets();
        if cx.txn.should_prefetch() {
            if reads_all_buckets {
                IndexCursor::skip_empty_parts(std::slice::from_mut(&mut first), cx.txn).await?;
            }
            first.divide_spans();
            return Ok(first);
        }
        let (mut spans, mut cursors) = (first.span_count(), vec![first]);
        while spans < tunable!(READ_AHEAD_SPANS) && self.next_row + cursors.len() < self.batch.rows {
            read_row(&self.batch, self.next_row + cursors.len(), row);
            // The row reports an error when its turn comes.
            let Ok(cursor) = plan.open_cursor(cx.eval, row) else {
                break;
            };
            spans += cursor.span_count().max(1);
            cursors.push(cursor);
        }
        if reads_all_buckets {
            IndexCursor::skip_empty_parts(&mut cursors, cx.txn).await?;
        }
        cursors.iter_mut().for_each(IndexCursor::divide_spans);
        IndexCursor::read_ahead(&mut cursors, plan.max_entries(), cx.txn).await?;
        self.cursors = cursors.into();
        Ok(self.cursors.pop_front().expect("the next row has a cursor"))
    }

    /// Prefetches the index entries of the next left rows, and returns the first row not covered.
    async fn prefetch(&self, plan: &LookupJoinPlan, cx: &mut Context<'_>) -> Result<usize> {
        if !cx.txn.should_prefetch() {
            return Ok(self.batch.rows);
        }
        let (mut prefetch, mut row) = (LookupPrefetch::default(), Vec::new());
        for i in self.next_row..self.batch.rows {
            read_row(&self.batch, i, &mut row);
            let cursor = plan.open_cursor(cx.eval, &row);
            if !cursor.is_ok_and(|cursor| prefetch.add_cursor(i, cursor, plan.max_entries())) {
                break;
            }
        }
        Ok(prefetch.run(cx.txn).await?.0)
    }

    /// Advances to the next left row, or saves `cursor` if more of its entries are needed. `left`
    /// has the left row of each match so far.
    fn advance(&mut self, plan: &LookupJoinPlan, cursor: IndexCursor, left: &[u32]) {
        if cursor.is_done() || plan.stops_at_first() && left.last() == Some(&(self.next_row as u32)) {
            self.next_row += 1;
        } else {
            self.cursors.push_front(cursor);
        }
    }

    /// Decodes the next matches directly from the index entries, up to about one batch of output
    /// bytes. Returns the left row of each match and the right columns.
    async fn read_index_only(
        &mut self,
        plan: &LookupJoinPlan,
        cx: &mut Context<'_>,
    ) -> Result<(Vec<u32>, Vec<Column>)> {
        let (mut left, mut row) = (Vec::new(), Vec::new());
        let mut rows =
            plan.decoder.start((self.batch.rows - self.next_row).min(tunable!(MAX_PENDING_MATCHES)));
        let mut bytes = 0;
        while self.next_row < self.batch.rows
            && rows.rows() < tunable!(MAX_PENDING_MATCHES)
            && bytes < BATCH_BYTES
        {
            cx.check_cancel()?;
            let left_row = self.next_row as u32;
            let mut cursor = self.cursor(plan, cx, &mut row).await?;
            let left_bytes = self.heap_size(self.next_row);
            let mut error_slot = None;
            let mut take = |key: &[u8], value: &[u8]| {
                error_slot = rows.add(key, value).map(|added| bytes += added + left_bytes).err();
                error_slot.is_none()
                    && !plan.stops_at_first()
                    && rows.rows() < tunable!(MAX_PENDING_MATCHES)
                    && bytes < BATCH_BYTES
            };
            cursor.visit(cx, &mut take).await?;
            error_slot.map_or(Ok(()), Err)?;
            left.resize(rows.rows(), left_row);
            self.advance(plan, cursor, &left);
        }
        rows.load(cx.txn).await?;
        Ok((left, rows.finish()?))
    }

    /// Returns the variable-length bytes that a left row adds to each output row.
    fn heap_size(&self, row: usize) -> usize {
        let varying = self.batch.columns.iter().filter(|column| column.is_variable_width());
        varying.map(|column| column.heap_size(row)).sum()
    }

    /// Collects the primary keys of the next matches.
    async fn find_matches(&mut self, plan: &LookupJoinPlan, cx: &mut Context<'_>) -> Result<()> {
        let index = &plan.layout.indexes[plan.access.index];
        let (mut left, mut keys) = (std::mem::take(&mut self.left), std::mem::take(&mut self.keys));
        left.clear();
        keys.clear();
        self.fetched = 0;
        let mut row = Vec::new();
        // Keys in a unique secondary index. They are read in one batch after the loop.
        let mut points: Vec<(u32, Bytes)> = Vec::new();
        while self.next_row < self.batch.rows && keys.len() + points.len() < tunable!(MAX_PENDING_MATCHES) {
            cx.check_cancel()?;
            let left_row = self.next_row as u32;
            if plan.access.unique {
                read_row(&self.batch, self.next_row, &mut row);
                self.next_row += 1;
                let mut key = Vec::with_capacity(32);
                if plan.access.encode_point_key(&plan.layout, cx.eval, &row, &mut key)? {
                    match plan.access.index {
                        0 => {
                            left.push(left_row);
                            keys.push(key.into());
                        }
                        _ => points.push((left_row, key.into())),
                    }
                }
                continue;
            }
            let mut cursor = self.cursor(plan, cx, &mut row).await?;
            let mut error_slot = None;
            let mut find = |key: &[u8], value: &[u8]| {
                match index.primary_key(&key[PREFIX_LEN..], value) {
                    Ok(primary_key) => keys.push(plan.layout.key_of_row(primary_key)),
                    Err(error) => error_slot = Some(error),
                }
                error_slot.is_none() && !plan.stops_at_first() && keys.len() < tunable!(MAX_PENDING_MATCHES)
            };
            cursor.visit(cx, &mut find).await?;
            error_slot.map_or(Ok(()), Err)?;
            left.resize(keys.len(), left_row);
            self.advance(plan, cursor, &left);
        }
        if !points.is_empty() {
            let entries: Vec<Bytes> = points.iter().map(|(_, key)| key.clone()).collect();
            cx.txn
                .get_many(&entries, Read::PLAIN, &mut |position, value| {
                    if let Some(primary_key) = value {
                        left.push(points[position].0);
                        keys.push(plan.layout.key_of_row(primary_key));
                    }
                    true
                })
                .await?;
        }
        (self.left, self.keys) = (left, keys);
        Ok(())
    }

    /// Fetches matched rows, up to about one batch of output bytes. Returns the left row of each
    /// match and the right columns.
    async fn fetch(
        &mut self,
        plan: &LookupJoinPlan,
        cx: &mut Context<'_>,
    ) -> Result<(Vec<u32>, Vec<Column>)> {
        let (left, keys) = (&self.left[self.fetched..], &self.keys[self.fetched..]);
        // A primary key computed from the left row may not exist. A key taken from an index entry
        // must.
        let may_be_absent = plan.access.index == 0 && plan.access.unique;
        let mut rows = plan.decoder.start(keys.len());
        let mut found = Vec::with_capacity(keys.len());
        warm_row_cache(cx, keys);
        let fetched = fetch_keys(cx, keys, |position, value| match value {
            Some(value) => {
                let row = left[position];
                found.push(row);
                Ok(rows.add(&keys[position], value)? + self.heap_size(row as usize))
            }
            None if may_be_absent => Ok(0),
            None => Err(dangling_entry_error(&keys[position])),
        })
        .await?;
        self.fetched += fetched;
        rows.load(cx.txn).await?;
        Ok((found, rows.finish()?))
    }

    /// Returns the next chunk of join output, which may be empty.
    async fn next_chunk(&mut self, plan: &LookupJoinPlan, cx: &mut Context<'_>) -> Result<Batch> {
        let (mut left, columns) = if plan.is_index_only {
            self.read_index_only(plan, cx).await?
        } else {
            if self.fetched == self.keys.len() {
                self.find_matches(plan, cx).await?;
            }
            self.fetch(plan, cx).await?
        };
        plan.counter.add(cx.node, 0, left.len());
        let mut right: Vec<u32> = (0..left.len() as u32).collect();
        if let Some(residual) = &plan.residual {
            let pairs = join_rows(&self.batch, &left, &columns, &plan.kinds, &right);
            let selected = residual.select(cx.eval, &pairs)?;
            left = selected.iter().map(|i| left[*i as usize]).collect();
            right = selected;
        }
        let (left, right) = self.apply_join_kind(plan.kind, left, right);
        let is_semi_or_anti = matches!(plan.kind, JoinKind::Semi | JoinKind::Anti);
        let columns = if is_semi_or_anti { &[][..] } else { &columns[..] };
        Ok(join_rows(&self.batch, &left, columns, &plan.kinds, &right))
    }

    /// Converts matching pairs, ordered by left row, into the pairs that the join type returns.
    fn apply_join_kind(&mut self, kind: JoinKind, left: Vec<u32>, right: Vec<u32>) -> (Vec<u32>, Vec<u32>) {
        // The first left row that may still get more matches.
        let first_open = self.left.get(self.fetched).map_or(self.next_row, |row| *row as usize);
        let mut out = (Vec::with_capacity(left.len()), Vec::with_capacity(left.len()));
        let mut put = |left: u32, right: u32| {
            out.0.push(left);
            out.1.push(right);
        };
        let mut pairs = left.into_iter().zip(right).peekable();
        for row in self.first_incomplete..=first_open {
            while let Some((left, right)) = pairs.next_if(|(left, _)| *left as usize == row) {
                match kind {
                    JoinKind::Semi if !self.matched => put(left, NO_ROW),
                    JoinKind::Semi | JoinKind::Anti => {}
                    JoinKind::Inner | JoinKind::Left | JoinKind::Right | JoinKind::Full => put(left, right),
                }
                self.matched = true;
            }
            if row < first_open {
                let outer = matches!(kind, JoinKind::Left | JoinKind::Full | JoinKind::Anti);
                if outer && !self.matched {
                    put(row as u32, NO_ROW);
                }
                self.matched = false;
            }
        }
        self.first_incomplete = first_open;
        out
    }
}

impl Operator for LookupJoin {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let plan = self.plan.clone();
            loop {
                let Some(probe) = &mut self.probe else {
                    let Some(batch) = self.left.next(cx).await? else { return Ok(None) };
                    plan.counter.add(cx.node, batch.len(), 0);
                    self.probe = Some(LookupBatch::new(batch));
                    continue;
                };
                cx.check_cancel()?;
                let joined = probe.next_chunk(&plan, cx).await?;
                if probe.is_done() {
                    self.probe = None;
                }
                if joined.rows > 0 {
                    return Ok(Some(joined));
                }
            }
        })
    }

    fn push_runtime_filter(&mut self, filter: &RuntimeFilter) {
        let width = self.plan.left.kinds().len();
        if !self.plan.residual.as_ref().is_some_and(Program::is_volatile)
            && let Some(filter) = filter.remap(|column| (column < width).then_some(column))
        {
            self.left.push_runtime_filter(&filter);
        }
    }

    fn set_demand(&mut self, rows: usize) {
        self.left.set_demand(crate::join_demand(rows), false);
    }
}
