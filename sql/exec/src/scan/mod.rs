//! The table scan operator.
//!
//! It scans the primary index, scans a covering secondary index alone (index-only scan), or scans a
//! secondary index and fetches each row from the primary index. Once a scan turns out to be large,
//! it enables the prefilter and may hand the rest of its span to parallel workers.

mod bucket_merge;
mod bucket_scan;
pub(crate) mod decode;
pub(crate) mod filter;
pub(crate) mod function;
pub(crate) mod index_cursor;
pub(crate) mod inverted;
mod packed_column;
pub(crate) mod parallel;
pub(crate) mod prefetch;
pub(crate) mod prefilter;
pub(crate) mod role_view;
mod row_group;
pub(crate) mod runtime_filter;
pub(crate) mod spatial;
pub(crate) mod system;
pub(crate) mod warm;
pub mod whole_table;

use crate::pushdown::fragment::ScanRole;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::env::BoxFuture;
use cairn_kv::tunable;
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::rowenc::key::{self, PREFIX_LEN};
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_expr::EvalContext;
use cairn_sql_planner::optimize::table_rows;
use cairn_sql_planner::plan::access::AccessPlan;
use cairn_sql_types::batch::{BATCH_BYTES, Batch};
use cairn_sql_types::{Datum, Result, SqlError, SqlState};
use cairn_txn::{Read, Txn};

use self::decode::{BatchBuilder, BatchDecoder};
use self::filter::ScanFilter;
use self::index_cursor::IndexCursor;
use self::inverted::{ExactSearch, InvertedIndexScan};
use self::parallel::{KeySample, ParallelScan, ParallelScanStep, ScanPipeline};
use self::prefilter::PrefilterPass;
use self::runtime_filter::RuntimeFilter;
use self::spatial::{SpatialIndexScan, SpatialSearch};
use crate::pushdown::rows::{RowPushdown, RowPushdownPlan};
use crate::spill::optional_sort::KeySorter;
use crate::statistics::scans::ScanCounter;
use crate::{Context, ExecState, Operator, Plan};

/// Maximum rows per chunk. This is several batches, because each chunk opens new storage iterators.
const SCAN_ROWS: usize = 4096;

/// The rows that a first chunk allocates for. Most scans find few, and a subplan scans once for each
/// outer row.
const INITIAL_CAPACITY: usize = 32;

/// Bytes of encoded rows to collect before filtering them. Small enough to stay in the CPU cache.
const LAZY_CHUNK_BYTES: usize = 256 << 10;

/// Number of rows after which a scan counts as large. Wide rows count as 1 row per KiB.
const LARGE_SCAN_ROWS: usize = 2 * SCAN_ROWS;

/// A scan of buckets no longer asks for a reader of local replicas after this many refusals.
const MAX_REFUSALS: u8 = 8;

/// Number of rows that a parallel scan reads in the time of one seek.
const ROWS_PER_SEEK: f64 = 256.0;

/// Limit on the join keys whose spans a scan reads in place of the whole table.
const MAX_JOIN_KEY_SPANS: usize = 65_536;

/// Number of rows to fetch from the primary index at once.
pub(crate) const LOOKUP_ROWS: usize = 512;

/// Size of the sorted row keys that a scan takes at a time, in bytes.
const SORTED_KEY_BYTES: usize = 256 << 10;

/// A row that is fetched from any bucket counts as this many scanned rows.
const SPREAD_ROW_WEIGHT: usize = 4;

/// Size of the first fetch under a LIMIT. A SKIP LOCKED query often needs no more.
const INITIAL_LOOKUP_ROWS: usize = 4;

/// How a scan obtains its columns.
enum ScanMethod {
    /// The scanned entries contain all columns.
    Covering(Arc<BatchDecoder>),
    /// Each index entry points to a row in the primary index.
    Lookup(BatchDecoder),
    /// The entries of several terms in an inverted index are combined to find each row.
    Inverted(Arc<BatchDecoder>),
}

/// A compiled table scan.
pub struct ScanPlan {
    pub(crate) layout: Arc<TableLayout>,
    pub(crate) access: AccessPlan,
    method: ScanMethod,
    pub(crate) filter: ScanFilter,
    limit: Option<u64>,
    /// The number of key spans that are cheaper to read than the planned ones.
    max_key_spans: usize,
    /// Whether it is expected to read all rows of a table that needs several chunks.
    is_large: bool,
    counter: ScanCounter,
    pushdown: Option<RowPushdownPlan>,
    role: ScanRole,
    exact_search: Option<Box<ExactSearch>>,
    spatial_search: Option<Arc<SpatialSearch>>,
}

impl ScanPlan {
    /// Compiles a scan. The output columns listed in `unused_columns` are not decoded. See
    /// [`BatchDecoder::omitting`] for `omitted`.
    pub(crate) fn new(
        table: &TableDesc,
        access: AccessPlan,
        (columns, unused_columns, omitted): (&[usize], &[usize], &[usize]),
        filter: ScanFilter,
        limit: Option<u64>,
        pushdown: Option<RowPushdownPlan>,
    ) -> ScanPlan {
        let layout = Arc::new(TableLayout::new(table));
        let narrow = |decoder: BatchDecoder| decoder.without_columns(unused_columns).omitting(omitted);
        let row_decoder = || narrow(BatchDecoder::for_rows(table, &layout, columns));
        let method = if access.search().is_some() {
            ScanMethod::Inverted(Arc::new(row_decoder()))
        } else {
            match BatchDecoder::for_index(table, &layout, access.index, columns) {
                Some(decoder) => ScanMethod::Covering(Arc::new(narrow(decoder))),
                None => ScanMethod::Lookup(row_decoder()),
            }
        };
        let pushdown = pushdown.filter(|_| matches!(method, ScanMethod::Covering(_)));
        let rows = if access.is_sequential() { table_rows(table) } else { 0.0 };
        ScanPlan {
            max_key_spans: ((rows / ROWS_PER_SEEK) as usize).min(MAX_JOIN_KEY_SPANS),
            is_large: limit.is_none() && rows >= SCAN_ROWS as f64,
            counter: ScanCounter::new(table, &access),
            layout,
            access,
            method,
            filter,
            limit,
            pushdown,
            role: ScanRole::Whole,
            exact_search: None,
            spatial_search: None,
        }
    }

    /// Makes the scan part of a fragment.
    pub(crate) fn with_role(mut self, role: ScanRole) -> ScanPlan {
        if let ScanRole::Driving(slice) = &role {
            self.counter = slice.counter.clone();
        }
        ScanPlan { role, ..self }
    }

    /// Lets an inverted index scan skip the recheck if its terms turn out to be exact.
    pub(crate) fn with_exact_search(self, exact_search: Option<ExactSearch>) -> ScanPlan {
        ScanPlan { exact_search: exact_search.map(Box::new), ..self }
    }

    /// Returns whether this is the driving scan of a fragment that should end.
    fn should_stop(&self, cx: &Context<'_>) -> bool {
        let now = || cx.node.db().store().env().clock.monotonic_nanos();
        matches!(&self.role, ScanRole::Driving(slice) if slice.should_stop(now))
    }

    pub(crate) fn with_spatial_search(self, spatial_search: Option<Arc<SpatialSearch>>) -> ScanPlan {
        ScanPlan { spatial_search, ..self }
    }

    fn open_cursor(&self, eval: &EvalContext) -> Result<IndexCursor> {
        match &self.role {
            ScanRole::Whole => Ok(IndexCursor::open_undivided(&self.access, &self.layout, eval, &[])?
                .for_any_entry(self.limit == Some(1) && self.filter.is_empty())),
            ScanRole::Driving(slice) => {
                Ok(IndexCursor::over(slice.take_spans(), &self.layout.indexes[self.access.index]))
            }
            ScanRole::Colocated(slice) => {
                IndexCursor::open_in_buckets(&self.access, &self.layout, eval, &slice.buckets())
            }
        }
    }
}

impl Plan for Arc<ScanPlan> {
    fn open(&self, _: &ExecState) -> Box<dyn Operator> {
        if let ScanMethod::Inverted(decoder) = &self.method {
            if let Some(search) = &self.spatial_search {
                return Box::new(SpatialIndexScan::new(self.clone(), search.clone(), decoder.clone()));
            }
            return Box::new(InvertedIndexScan::new(self.clone(), decoder.clone()));
        }
        Box::new(TableScan {
            plan: self.clone(),
            cursor: None,
            pending: PendingLookups::default(),
            returned: 0,
            scanned: 0,
            parallel: None,
            loads_values: false,
            has_prefilter: false,
            refusals: 0,
            pushdown: RowPushdown::Unstarted,
            filter: self.filter.clone(),
        })
    }
}

struct TableScan {
    plan: Arc<ScanPlan>,
    /// `None` until the first call.
    cursor: Option<IndexCursor>,
    pending: PendingLookups,
    returned: u64,
    /// Rows scanned so far without parallel workers. See [`LARGE_SCAN_ROWS`].
    scanned: usize,
    /// Set while parallel workers read the rest of the current span.
    parallel: Option<ParallelScan>,
    /// Whether the scan has needed out-of-line values, which parallel workers cannot load.
    loads_values: bool,
    has_prefilter: bool,
    /// See [`MAX_REFUSALS`].
    refusals: u8,
    pushdown: RowPushdown,
    /// The plan's filter plus any runtime filters.
    filter: ScanFilter,
}

/// Row keys that were found in a secondary index and have not been fetched yet.
#[derive(Default)]
struct PendingLookups {
    keys: Vec<Bytes>,
    /// Number of leading `keys` that have been fetched.
    fetched: usize,
    /// Size of the previous fetch under a LIMIT.
    step: usize,
    /// See [`Operator::prefer_key_order`].
    sorts: bool,
    /// If `sorts` is set, the keys that follow `keys`.
    sorter: KeySorter,
}

impl Operator for TableScan {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let mut is_first_chunk = self.cursor.is_none();
            if is_first_chunk {
                self.plan.counter.add(cx.node, 1, 0);
                let cursor = self.cursor.insert(self.plan.open_cursor(cx.eval)?);
                if cursor.reads_all_buckets() && cx.read == Read::PLAIN {
                    IndexCursor::skip_empty_parts(std::slice::from_mut(cursor), cx.txn).await?;
                }
                cursor.divide_spans();
            }
            let cursor = self.cursor.as_mut().expect("the cursor was opened above");
            loop {
                cx.check_cancel()?;
                if let Some(parallel) = &mut self.parallel {
                    let step = parallel.next().await?;
                    self.plan.counter.add(cx.node, 0, parallel.take_rows_read());
                    let (batch, is_unfinished) = match step {
                        ParallelScanStep::Rows(batch) => (Some(batch), self.plan.should_stop(cx)),
                        ParallelScanStep::Fallback(_) => (None, true),
                        ParallelScanStep::End => (None, false),
                    };
                    if is_unfinished {
                        self.refusals = self.refusals.saturating_add(1);
                        parallel.unread().rev().for_each(|rest| cursor.restore_span(rest));
                    }
                    if is_unfinished || batch.is_none() {
                        self.loads_values |= parallel.needs_load();
                        self.parallel = None;
                    }
                    match batch.filter(|batch| !batch.is_empty()) {
                        Some(batch) => return Ok(Some(batch)),
                        None => continue,
                    }
                }
                let plan = &self.plan;
                // A fragment does not pay off for a few rows, and would read far past a LIMIT.
                let may_be_short =
                    plan.limit.is_some() || plan.filter.is_empty() && !plan.access.is_sequential();
                if let Some(pushdown) = &plan.pushdown
                    && (!may_be_short || self.scanned >= tunable!(SCAN_ROWS))
                    && let Some(batch) = self.pushdown.next(pushdown, cx, cursor, &plan.counter).await?
                {
                    self.returned += batch.len() as u64;
                    return Ok(Some(batch));
                }
                // Under a LIMIT, decode only the rows needed, plus a margin if a filter may reject
                // some. If the parent reads on, the batches grow.
                let wanted = match plan.limit {
                    Some(limit) if self.filter.is_empty() && limit > self.returned => limit - self.returned,
                    Some(limit) => limit
                        .saturating_sub(self.returned)
                        .saturating_mul(4)
                        .max(self.returned)
                        .max(self.scanned as u64)
                        .max(if cursor.reads_all_buckets() { prefetch::MIN_FILTERED_ENTRIES } else { 64 }),
                    None => u64::MAX,
                };
                let mut batch = Batch::default();
                if self.pending.is_empty() {
                    if cursor.is_done() && self.pending.sorter.is_empty() {
                        return Ok(None);
                    }
                    if let ScanRole::Driving(slice) = &plan.role
                        && !std::mem::take(&mut is_first_chunk)
                        && plan.should_stop(cx)
                    {
                        *slice.unread.lock() = cursor.take_spans();
                        return Ok(None);
                    }
                    if (plan.is_large || self.scanned >= tunable!(SCAN_ROWS))
                        && (cursor.reads_all_buckets() || !matches!(plan.role, ScanRole::Whole))
                        && let ScanMethod::Covering(decoder) = &plan.method
                        && self.refusals < MAX_REFUSALS
                        && !self.loads_values
                        && !self.filter.is_volatile()
                        && cursor.ascending_parts().is_some()
                    {
                        if !std::mem::replace(&mut self.has_prefilter, true) {
                            self.filter.enable_prefilter(decoder, cx.eval);
                        }
                        let (filter, cached) = (self.filter.clone(), decoder.column_ids());
                        let pipeline =
                            ScanPipeline { decoder: decoder.clone(), filter, cached, row_bytes: 0 };
                        let workers =
                            if plan.limit.is_some() { 0 } else { crate::parallel::max_workers(cx.eval) };
                        self.parallel = bucket_scan::start(cx, cursor, pipeline, workers).await?;
                        if self.parallel.is_some() {
                            continue;
                        }
                        self.refusals += 1;
                        // A historical read must not depend on leaseholders.
                        if self.refusals == 1
                            && plan.pushdown.is_some()
                            && !matches!(self.pushdown, RowPushdown::Started(_))
                            && cx.may_send_fragments()
                            && cx.txn.options.as_of.is_none()
                        {
                            self.pushdown = RowPushdown::Wanted;
                            continue;
                        }
                    }
                    // A merge reads ahead in every bucket, and by itself reads more as it goes on.
                    let most = if cursor.merged_parts().is_some()
                        && (plan.limit.is_none() || !self.filter.is_empty())
                    {
                        LOOKUP_ROWS
                    } else {
                        tunable!(SCAN_ROWS)
                    };
                    cursor.expect_entries(wanted.min(most as u64) as u32);
                    match &plan.method {
                        ScanMethod::Covering(decoder) => {
                            let from = cursor.current_span().map(|span| span.start.clone());
                            let capacity = if self.scanned == 0 && !plan.is_large {
                                INITIAL_CAPACITY
                            } else {
                                SCAN_ROWS
                            };
                            let mut chunk =
                                ScanChunk::with_capacity(decoder, &self.filter, wanted as usize, capacity);
                            cursor.visit(cx, &mut |key, value| chunk.add(key, value)).await?;
                            let (rows, row_bytes) = (chunk.rows(), chunk.bytes() / chunk.rows().max(1));
                            plan.counter.add(cx.node, 0, rows);
                            self.scanned += rows.max(chunk.bytes() >> 10);
                            self.loads_values |= chunk.needs_load();
                            if self.loads_values
                                && matches!(&plan.role, ScanRole::Driving(slice) if !slice.loads_values)
                            {
                                return Err(SqlError::unsupported("a large value in this fragment"));
                            }
                            chunk.load(cx.txn, cx.eval).await?;
                            batch = chunk.finish(cx.eval)?;
                            let mut is_restricted = false;
                            if self.scanned >= tunable!(LARGE_SCAN_ROWS)
                                && !std::mem::replace(&mut self.has_prefilter, true)
                            {
                                is_restricted = restrict_to_join_keys(plan, &self.filter, decoder, cursor)?;
                                self.filter.enable_prefilter(decoder, cx.eval);
                            }
                            if let Some(first) = from
                                && !self.loads_values
                                && !is_restricted
                                && self.scanned >= tunable!(LARGE_SCAN_ROWS)
                            {
                                let pipeline = ScanPipeline {
                                    decoder: decoder.clone(),
                                    filter: self.filter.clone(),
                                    cached: decoder.column_ids(),
                                    row_bytes,
                                };
                                let start = start_parallel_scan(cx, plan, pipeline, cursor, first, rows);
                                self.parallel = start.await?;
                            }
                        }
                        ScanMethod::Lookup(_) | ScanMethod::Inverted(_) => {
                            self.pending.scan(cx, cursor, plan, wanted).await?
                        }
                    }
                }
                if let ScanMethod::Lookup(decoder) = &plan.method {
                    // Each fetch from all buckets waits for every shard, so these grow quickly.
                    let is_spread = cursor.reads_all_buckets() && !cx.read.skips_locked;
                    let is_gradual = plan.limit.is_some() && !is_spread;
                    batch = self.pending.fetch(cx, decoder, &self.filter, is_gradual).await?;
                    self.scanned += if is_spread { SPREAD_ROW_WEIGHT * batch.len() } else { 0 };
                    plan.counter.add(cx.node, 0, batch.len());
                    self.filter.filter(cx.eval, &mut batch)?;
                }
                if !batch.is_empty() {
                    self.returned += batch.len() as u64;
                    return Ok(Some(batch));
                }
            }
        })
    }

    fn push_runtime_filter(&mut self, filter: &RuntimeFilter) {
        self.filter.add_runtime_filter(filter);
    }

    fn prefer_key_order(&mut self) {
        self.pending.sorts = self.plan.limit.is_none();
    }
}

/// Makes the cursor read only the spans of a join's keys, if there are few. Returns whether it has.
fn restrict_to_join_keys(
    plan: &ScanPlan,
    filter: &ScanFilter,
    decoder: &BatchDecoder,
    cursor: &mut IndexCursor,
) -> Result<bool> {
    match filter.leading_key_values(decoder) {
        Some(values) if values.len() < plan.max_key_spans && matches!(plan.role, ScanRole::Whole) => {
            cursor.restrict_first_column(&plan.layout.indexes[plan.access.index], values)
        }
        _ => Ok(false),
    }
}

/// Starts a parallel scan of the rest of the cursor's current span, if that is allowed. The scan
/// has just read `rows` rows starting at key `first`.
async fn start_parallel_scan(
    cx: &mut Context<'_>,
    plan: &ScanPlan,
    pipeline: ScanPipeline,
    cursor: &mut IndexCursor,
    first: Bytes,
    rows: usize,
) -> Result<Option<ParallelScan>> {
    if plan.access.reverse || plan.limit.is_some() || pipeline.filter.is_volatile() {
        return Ok(None);
    }
    let workers = crate::parallel::max_workers(cx.eval);
    // The sample says nothing about the keys of another bucket.
    let Some(rest) = cursor.current_span().filter(|rest| workers > 0 && rest.start[0] == first[0]) else {
        return Ok(None);
    };
    let sample = KeySample { first, last: rest.start.clone(), rows };
    let parallel = ParallelScan::start((cx.txn, cx.node), cx.eval, pipeline, rest, sample, workers).await?;
    if parallel.is_some() {
        cursor.skip_current_span();
    }
    Ok(parallel)
}

/// Collects key-value pairs into one filtered batch.
pub struct ScanChunk<'a> {
    prefilter: PrefilterPass<'a>,
    builder: BatchBuilder<'a>,
    filter: &'a ScanFilter,
    max_rows: usize,
    /// Rows and value bytes read, including those that the prefilter rejected.
    rows: usize,
    bytes: usize,
    /// Value bytes that passed the prefilter.
    accepted_bytes: usize,
    failure: Option<SqlError>,
}

impl<'a> ScanChunk<'a> {
    /// Starts a chunk of at most `max_rows` rows.
    pub fn new(decoder: &'a BatchDecoder, filter: &'a ScanFilter, max_rows: usize) -> ScanChunk<'a> {
        ScanChunk::with_capacity(decoder, filter, max_rows, max_rows)
    }

    /// Like [`ScanChunk::new`], but allocates for at most `capacity` rows at first.
    fn with_capacity(
        decoder: &'a BatchDecoder,
        filter: &'a ScanFilter,
        max_rows: usize,
        capacity: usize,
    ) -> ScanChunk<'a> {
        let max_rows = max_rows.min(tunable!(SCAN_ROWS));
        let capacity = capacity.min(max_rows);
        let builder = if filter.prefers_lazy_decoding() {
            decoder.start_lazy(capacity)
        } else {
            decoder.start(capacity)
        };
        let prefilter = filter.start_prefilter(decoder);
        ScanChunk {
            prefilter,
            builder,
            filter,
            max_rows,
            rows: 0,
            bytes: 0,
            accepted_bytes: 0,
            failure: None,
        }
    }

    /// Adds an entry. Returns false if the chunk is full or an error occurred.
    #[inline]
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> bool {
        self.rows += 1;
        self.bytes += value.len();
        self.try_add(key, value).unwrap_or_else(|error| {
            self.failure = Some(error);
            false
        })
    }

    #[inline]
    fn try_add(&mut self, key: &[u8], value: &[u8]) -> Result<bool> {
        if !self.builder.has_references(value) && !self.prefilter.may_match(key, value)? {
            return Ok(true);
        }
        self.accepted_bytes += self.builder.add(key, value)?;
        let max = if self.builder.is_lazy() && !self.needs_load() { LAZY_CHUNK_BYTES } else { BATCH_BYTES };
        Ok(self.builder.rows() < self.max_rows && self.accepted_bytes < max)
    }

    /// Returns the number of rows read, before filtering.
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// Returns the number of value bytes read, before filtering.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether [`ScanChunk::finish`] fails without [`ScanChunk::load`].
    #[inline]
    pub fn needs_load(&self) -> bool {
        self.builder.needs_load()
    }

    /// Loads the out-of-line values of the rows that may pass the filter.
    pub async fn load(&mut self, txn: &mut Txn, eval: &EvalContext) -> Result<()> {
        self.failure.take().map_or(Ok(()), Err)?;
        self.builder.discard_rejected(self.filter, eval)?;
        self.builder.load(txn).await
    }

    /// Applies the filter and returns the surviving rows.
    pub fn finish(mut self, eval: &EvalContext) -> Result<Batch> {
        self.failure.take().map_or(Ok(()), Err)?;
        if !self.builder.is_lazy() {
            let mut batch = self.builder.into_batch()?;
            self.filter.filter(eval, &mut batch)?;
            // Copy even if all rows are selected, to release the unused capacity.
            return Ok(match batch.selection.take() {
                Some(rows) => {
                    Batch::new(batch.columns.iter().map(|c| Arc::new(c.gather(&rows))).collect(), rows.len())
                }
                None => batch,
            });
        }
        let mut rows = self.builder.take_lazy_batch()?;
        self.filter.filter_lazy(eval, &mut rows)?;
        rows.into_batch()
    }
}

impl PendingLookups {
    fn is_empty(&self) -> bool {
        self.fetched == self.keys.len()
    }

    /// Reads the next secondary index entries and collects their row keys. If the order is free, it
    /// sorts them, like PostgreSQL's bitmap scan.
    async fn scan(
        &mut self,
        cx: &mut Context<'_>,
        cursor: &mut IndexCursor,
        plan: &ScanPlan,
        wanted: u64,
    ) -> Result<()> {
        self.keys.clear();
        self.fetched = 0;
        if !self.sorts {
            return self.add_keys(cx, cursor, plan, (wanted as usize).min(LOOKUP_ROWS)).await;
        }
        let is_collecting = self.sorter.is_empty();
        while is_collecting && !cursor.is_done() && (self.sorter.is_empty() || self.sorter.make_room(cx)) {
            cx.check_cancel()?;
            let wanted = self.keys.len() + tunable!(SCAN_ROWS);
            self.add_keys(cx, cursor, plan, wanted).await?;
            // A statement with few rows keeps the order of the index.
            if !self.sorter.is_empty() || self.keys.len() as u64 >= cx.txn.db.bulk_threshold_rows() {
                self.keys.drain(..).for_each(|key| self.sorter.push(&key, false));
            }
        }
        if !self.sorter.is_empty() {
            self.keys.extend(self.sorter.pop(SORTED_KEY_BYTES)?.into_iter().map(|(key, _)| key));
        }
        Ok(())
    }

    /// Appends the row keys of one chunk of entries, up to a total of `wanted`.
    async fn add_keys(
        &mut self,
        cx: &mut Context<'_>,
        cursor: &mut IndexCursor,
        plan: &ScanPlan,
        wanted: usize,
    ) -> Result<()> {
        let index = &plan.layout.indexes[plan.access.index];
        let keys = &mut self.keys;
        let mut failure = None;
        let mut find = |key: &[u8], value: &[u8]| match index.primary_key(&key[PREFIX_LEN..], value) {
            Ok(primary_key) => {
                keys.push(plan.layout.key_of_row(primary_key));
                keys.len() < wanted
            }
            Err(error) => {
                failure = Some(error);
                false
            }
        };
        cursor.visit(cx, &mut find).await?;
        failure.map_or(Ok(()), Err)
    }

    /// Fetches up to one batch of rows. If `has_limit` is true, it starts with a small fetch and
    /// doubles the size on each call.
    async fn fetch(
        &mut self,
        cx: &mut Context<'_>,
        decoder: &BatchDecoder,
        filter: &ScanFilter,
        has_limit: bool,
    ) -> Result<Batch> {
        self.step = (2 * self.step).clamp(INITIAL_LOOKUP_ROWS, LOOKUP_ROWS);
        let max = if has_limit { self.step } else { LOOKUP_ROWS };
        let keys = &self.keys[self.fetched..self.keys.len().min(self.fetched + LOOKUP_ROWS)];
        let (batch, fetched) = fetch_rows(cx, keys, decoder, filter, max).await?;
        self.fetched += fetched;
        Ok(batch)
    }
}

/// Reads rows by key, in order, up to `max` rows or about [`BATCH_BYTES`]. Returns the batch and
/// the number of keys consumed. The keys come from index entries, so a missing row is an error,
/// except in a SKIP LOCKED scan. The caller must apply `filter`; here it only drops rows whose
/// out-of-line values are not worth loading.
pub(crate) async fn fetch_rows(
    cx: &mut Context<'_>,
    keys: &[Bytes],
    decoder: &BatchDecoder,
    filter: &ScanFilter,
    max: usize,
) -> Result<(Batch, usize)> {
    let (mut rows, may_miss) = (decoder.start(keys.len().min(max)), cx.read.skips_locked);
    warm::warm_row_cache(cx, &keys[..keys.len().min(max)]);
    let fetched = fetch_keys(cx, keys, |position, value| {
        let bytes = match value {
            Some(value) => rows.add(&keys[position], value)?,
            None if may_miss => 0,
            None => return Err(dangling_entry_error(&keys[position])),
        };
        // Stop through the byte limit instead of truncating `keys`, so that a remote leaseholder
        // receives all keys and can prefetch.
        Ok(if position + 1 < max { bytes } else { BATCH_BYTES })
    })
    .await?;
    rows.discard_rejected(filter, cx.eval)?;
    rows.load(cx.txn).await?;
    Ok((rows.into_batch()?, fetched))
}

/// Reads keys in order. `row` receives the position and value of each key and returns the number of
/// output bytes it produced. Stops at about [`BATCH_BYTES`] or at an error. Returns the number of
/// keys read.
pub async fn fetch_keys(
    cx: &mut Context<'_>,
    keys: &[Bytes],
    mut row: impl FnMut(usize, Option<&[u8]>) -> Result<usize> + Send,
) -> Result<usize> {
    let (mut bytes, mut failure) = (0, None);
    let mut take = |position: usize, value: Option<&[u8]>| match row(position, value) {
        Ok(more) => {
            bytes += more;
            bytes < BATCH_BYTES
        }
        Err(error) => {
            failure = Some(error);
            false
        }
    };
    let fetched = cx.txn.get_many(keys, cx.read, &mut take).await?;
    failure.map_or(Ok(fetched), Err)
}

/// Returns the error for an index entry whose row does not exist.
pub fn dangling_entry_error(row_key: &[u8]) -> SqlError {
    SqlError::new(
        SqlState::DATA_CORRUPTED,
        format!("index entry points to missing row {}", key::describe_key(row_key)),
    )
}

/// Replaces the contents of `out` with the values of the batch's `i`-th selected row.
pub fn read_row(batch: &Batch, i: usize, out: &mut Vec<Datum>) {
    let row_index = batch.physical(i);
    out.clear();
    out.extend(batch.columns.iter().map(|c| c.get(row_index)));
}
