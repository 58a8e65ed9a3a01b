//! Table scans: over the primary index, over a secondary index alone where that has every column
//! wanted, or over a secondary index with a look at each row.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::seam::BoxFuture;

use super::cursor::Cursor;
use super::decode::{Decoder, Decoding};
use super::glance::Glancing;
use super::parallel::{Next, ParallelScan, Passed, Taking};
use super::sieve::Sieve;
use super::term_scan::TermScan;
use super::wanted::Wanted;
use super::{Context, Meters, Operator, Plan};
use crate::batch::{BATCH_BYTES, Batch};
use crate::catalog::TableDesc;
use crate::expr::EvalContext;
use crate::plan::access::AccessPlan;
use crate::storage::entry::TableLayout;
use crate::storage::key::{self, PREFIX_LEN};
use crate::types::Datum;
use crate::{Result, SqlError, SqlState};

/// Rows a scan decodes before it hands them on: several batches, since each chunk opens iterators.
const SCAN_ROWS: usize = 4096;

/// Bytes of the rows that it reads before it looks which of them it keeps: they stay in the processor's cache meanwhile.
const SIFTED_BYTES: usize = 256 << 10;

/// Rows after which a scan is a large one; each KiB of wide ones counts.
const FEW_ROWS: usize = 2 * SCAN_ROWS;

/// Rows looked up at a time behind a secondary index.
pub(super) const LOOKUP_ROWS: usize = 512;

/// The first ones where few are wanted: whoever passes over rows that others have locked often needs no more.
const FIRST_ROWS: usize = 4;

/// How a scan gets at its columns.
enum Way {
    /// Entries scanned have them all.
    Direct(Arc<Decoder>),
    /// Each entry leads to a row.
    Lookup(Decoder),
    /// Entries of several terms lead to a row.
    Terms(Arc<Decoder>),
}

/// A compiled table scan.
pub struct ScanPlan {
    pub(super) layout: Arc<TableLayout>,
    pub(super) access: AccessPlan,
    way: Way,
    pub(super) sieve: Sieve,
    limit: Option<u64>,
}

impl ScanPlan {
    /// Compiles a scan. Of its output columns nobody looks at those that are `unread`.
    pub fn new(
        table: &TableDesc,
        access: AccessPlan,
        (columns, unread): (&[usize], &[usize]),
        sieve: Sieve,
        limit: Option<u64>,
    ) -> ScanPlan {
        let layout = Arc::new(TableLayout::new(table));
        let of_rows = || Decoder::of_rows(table, &layout, columns).without(unread);
        let way = if access.search().is_some() {
            Way::Terms(Arc::new(of_rows()))
        } else {
            match Decoder::of_index(table, &layout, access.index, columns) {
                Some(decoder) => Way::Direct(Arc::new(decoder.without(unread))),
                None => Way::Lookup(of_rows()),
            }
        };
        ScanPlan { layout, access, way, sieve, limit }
    }
}

impl Plan for Arc<ScanPlan> {
    fn open(&self, _: &Meters) -> Box<dyn Operator> {
        if let Way::Terms(decoder) = &self.way {
            return Box::new(TermScan::new(self.clone(), decoder.clone()));
        }
        Box::new(TableScan {
            plan: self.clone(),
            cursor: None,
            ahead: Ahead::default(),
            returned: 0,
            passed: 0,
            parallel: None,
            sieve: self.sieve.clone(),
        })
    }
}

struct TableScan {
    plan: Arc<ScanPlan>,
    /// Absent until the first call.
    cursor: Option<Cursor>,
    ahead: Ahead,
    returned: u64,
    /// Rows scanned one after the other, see [`FEW_ROWS`].
    passed: usize,
    /// Reads the rest of the present span.
    parallel: Option<ParallelScan>,
    /// The plan's, and what joins want.
    sieve: Sieve,
}

/// Rows that entries have led to and that are not looked up yet.
#[derive(Default)]
struct Ahead {
    keys: Vec<Bytes>,
    /// Those before it are.
    from: usize,
    /// Of few rows so many were looked up the last time.
    step: usize,
}

impl Operator for TableScan {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            if self.cursor.is_none() {
                self.cursor = Some(Cursor::open(&self.plan.access, &self.plan.layout, cx.eval, &[])?);
            }
            let cursor = self.cursor.as_mut().expect("just opened");
            loop {
                cx.check_cancel()?;
                if let Some(parallel) = &mut self.parallel {
                    match parallel.next().await? {
                        Next::Rows(batch) => return Ok(Some(batch)),
                        Next::Left(rest) => cursor.take_back(rest),
                        Next::End => {}
                    }
                    self.parallel = None;
                }
                let plan = &self.plan;
                // Where the parent wants few rows, no more are decoded; a filter may drop some.
                let wanted = match plan.limit {
                    Some(limit) if self.sieve.is_open() && limit > self.returned => limit - self.returned,
                    Some(limit) => limit.saturating_sub(self.returned).saturating_mul(4).max(64),
                    None => u64::MAX,
                };
                let mut batch = Batch::default();
                if self.ahead.is_empty() {
                    if cursor.is_done() {
                        return Ok(None);
                    }
                    match &plan.way {
                        Way::Direct(decoder) => {
                            let from = cursor.rest().map(|span| span.start.clone());
                            let mut chunk = Chunk::new(decoder, &self.sieve, wanted as usize);
                            cursor.visit(cx, &mut |key, value| chunk.add(key, value)).await?;
                            let (rows, before) = (chunk.rows(), self.passed);
                            self.passed += rows.max(chunk.bytes() >> 10);
                            batch = chunk.finish(cx.eval)?;
                            if before < FEW_ROWS && self.passed >= FEW_ROWS {
                                self.sieve.glance_first(decoder, cx.eval);
                            }
                            if let Some(first) = from
                                && self.passed >= FEW_ROWS
                            {
                                let taking = Taking { decoder: decoder.clone(), sieve: self.sieve.clone() };
                                let go_on = go_parallel(cx, plan, taking, cursor, first, rows);
                                self.parallel = go_on.await?;
                            }
                        }
                        Way::Lookup(_) | Way::Terms(_) => self.ahead.scan(cx, cursor, plan, wanted).await?,
                    }
                }
                if let Way::Lookup(decoder) = &plan.way {
                    batch = self.ahead.fetch(cx, decoder, plan.limit.is_some()).await?;
                    self.sieve.filter(cx.eval, &mut batch)?;
                }
                if !batch.is_empty() {
                    self.returned += batch.len() as u64;
                    return Ok(Some(batch));
                }
            }
        })
    }

    fn narrow(&mut self, wanted: &Wanted) {
        self.sieve.narrow(wanted);
    }
}

/// Has the rest of the span that `cursor` is in read by several tasks, where that may be; `rows` were just read from
/// `first` on.
async fn go_parallel(
    cx: &mut Context<'_>,
    plan: &ScanPlan,
    taking: Taking,
    cursor: &mut Cursor,
    first: Bytes,
    rows: usize,
) -> Result<Option<ParallelScan>> {
    if plan.access.reverse || plan.limit.is_some() || taking.sieve.is_volatile() {
        return Ok(None);
    }
    let limit =
        |name| cx.eval.session.setting(name).and_then(|value| value.parse::<usize>().ok()).unwrap_or(0);
    let helpers = limit("max_parallel_workers_per_gather").min(limit("max_parallel_workers"));
    let Some(rest) = cursor.rest().filter(|_| helpers > 0) else { return Ok(None) };
    let passed = Passed { first, last: rest.start.clone(), rows };
    let parallel = ParallelScan::start((cx.txn, cx.node), cx.eval, taking, rest, passed, helpers).await?;
    if parallel.is_some() {
        cursor.pass_rest();
    }
    Ok(parallel)
}

/// Entries becoming a batch.
pub struct Chunk<'a> {
    glancing: Glancing<'a>,
    decoding: Decoding<'a>,
    sieve: &'a Sieve,
    wanted: usize,
    /// Rows and bytes of values that were read, and bytes of those that were taken.
    rows: usize,
    bytes: usize,
    taken: usize,
    failure: Option<SqlError>,
}

impl<'a> Chunk<'a> {
    /// Takes so many rows at most, and keeps those that the sieve lets through.
    pub fn new(decoder: &'a Decoder, sieve: &'a Sieve, wanted: usize) -> Chunk<'a> {
        let wanted = wanted.min(SCAN_ROWS);
        let decoding = if sieve.is_open() { decoder.start(wanted) } else { decoder.start_sifting(wanted) };
        let glancing = sieve.glance(decoder);
        Chunk { glancing, decoding, sieve, wanted, rows: 0, bytes: 0, taken: 0, failure: None }
    }

    /// Reads an entry; says whether to go on.
    #[inline]
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> bool {
        self.rows += 1;
        self.bytes += value.len();
        self.take(key, value).unwrap_or_else(|error| {
            self.failure = Some(error);
            false
        })
    }

    #[inline]
    fn take(&mut self, key: &[u8], value: &[u8]) -> Result<bool> {
        if !self.glancing.may_keep(key, value)? {
            return Ok(true);
        }
        self.decoding.add(key, value)?;
        self.taken += value.len();
        let most = if self.sieve.is_open() { BATCH_BYTES } else { SIFTED_BYTES };
        Ok(self.decoding.rows() < self.wanted && self.taken < most)
    }

    /// Rows read.
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// Bytes of the values read.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The rows that are kept.
    pub fn finish(mut self, eval: &EvalContext) -> Result<Batch> {
        self.failure.take().map_or(Ok(()), Err)?;
        if self.sieve.is_open() {
            return self.decoding.into_batch();
        }
        let mut rows = self.decoding.sift()?;
        self.sieve.sift(eval, &mut rows)?;
        rows.into_batch()
    }
}

impl Ahead {
    fn is_empty(&self) -> bool {
        self.from == self.keys.len()
    }

    /// Finds the rows that the next entries of a secondary index lead to.
    async fn scan(
        &mut self,
        cx: &mut Context<'_>,
        cursor: &mut Cursor,
        plan: &ScanPlan,
        wanted: u64,
    ) -> Result<()> {
        let wanted = (wanted as usize).min(LOOKUP_ROWS);
        let index = &plan.layout.indexes[plan.access.index];
        let prefix = plan.layout.primary().prefix;
        let keys = &mut self.keys;
        keys.clear();
        self.from = 0;
        let mut failure = None;
        let mut find = |key: &[u8], value: &[u8]| match index.primary_key(&key[PREFIX_LEN..], value) {
            Ok(primary_key) => {
                keys.push([&prefix, primary_key].concat().into());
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

    /// Looks up as many as make a batch; of few that are wanted fewer, and more each time.
    async fn fetch(&mut self, cx: &mut Context<'_>, decoder: &Decoder, few: bool) -> Result<Batch> {
        self.step = (2 * self.step).clamp(FIRST_ROWS, LOOKUP_ROWS);
        let most = if few { self.step } else { LOOKUP_ROWS };
        let (batch, fetched) = fetch_rows(cx, &self.keys[self.from..], decoder, most).await?;
        self.from += fetched;
        Ok(batch)
    }
}

/// Reads rows by their whole keys, in order, up to `most` or about [`BATCH_BYTES`] of them; returns how many.
/// All must exist, as an index entry led to them, unless they are searched for rows to lock.
pub(super) async fn fetch_rows(
    cx: &mut Context<'_>,
    keys: &[Bytes],
    decoder: &Decoder,
    most: usize,
) -> Result<(Batch, usize)> {
    let (mut rows, may_miss) = (decoder.start(keys.len().min(most)), cx.txn.passes_over());
    let fetched = fetch(cx, keys, |position, value| {
        let bytes = match value {
            Some(value) => {
                rows.add(&keys[position], value)?;
                value.len()
            }
            None if may_miss => 0,
            None => return Err(dangling(&keys[position])),
        };
        // Another node's leaseholder is told of all keys, and sends some more ahead.
        Ok(if position + 1 < most { bytes } else { BATCH_BYTES })
    })
    .await?;
    Ok((rows.into_batch()?, fetched))
}

/// Reads several keys in order; `row` takes each with its position and says how many bytes it makes of it.
/// Stops at about [`BATCH_BYTES`], and at an error; returns how many were read.
pub async fn fetch(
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
    let fetched = cx.txn.get_many(keys, &mut take).await?;
    failure.map_or(Ok(fetched), Err)
}

/// An index entry without a row.
pub fn dangling(row_key: &[u8]) -> SqlError {
    SqlError::new(
        SqlState::DATA_CORRUPTED,
        format!("an index entry leads to the missing row {}", key::describe_key(row_key)),
    )
}

/// Appends a datum row from a batch row, reusing `out`.
pub fn read_row(batch: &Batch, i: usize, out: &mut Vec<Datum>) {
    let at = batch.physical(i);
    out.clear();
    out.extend(batch.columns.iter().map(|c| c.get(at)));
}
