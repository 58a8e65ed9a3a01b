//! The scan of a vector index. It returns every row once, roughly in order of distance.
//!
//! The scan *ranks* a candidate by reading its row and computing the true distance. It returns the
//! nearest ranked row once no candidate's bound is below it. It probes more blocks as its parent
//! reads on, and ranks the rest of the table sequentially once that is cheaper.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::{IndexMethod, TableDesc};
use cairn_sql_expr::func::args::bytea;
use cairn_sql_expr::{EvalContext, Program, Scalar};
use cairn_sql_planner::plan::access::AccessPlan;
use cairn_sql_planner::plan::physical::AccessPath;
use cairn_sql_types::batch::Batch;
use cairn_sql_types::{Datum, Result, TypeKind, compare};
use hashbrown::HashSet;

use super::candidates::Candidates;
use super::quantize::Estimator;
use super::reader::IndexReader;
use crate::scan::decode::BatchDecoder;
use crate::scan::filter::ScanFilter;
use crate::scan::{LOOKUP_ROWS, ScanPlan, fetch_rows};
use crate::statistics::scans::ScanCounter;
use crate::{Context, ExecState, Operator, Plan};

/// The default of `hnsw.ef_search`, and the margin of the bounds at that effort.
const DEFAULT_EFFORT: usize = 40;
const DEFAULT_MARGIN: f32 = 2.0;

/// Fewest candidates that are ranked at once, because each round can be a remote request.
const MIN_RANKED: usize = 12;

/// Rows to rank ahead per unit of effort, if scores only correlate with distances.
const LOOKAHEAD_PER_EFFORT: usize = 8;

/// Sparse data forms poor clusters, so a search probes this many times more of them.
const HASHED_PROBE_FACTOR: usize = 4;

/// The scan reads this many rows by key, plus 1 in `LOOKUP_COST`, before it turns sequential.
const MIN_LOOKUPS: usize = 500;
const LOOKUP_COST: usize = 10;

pub(crate) struct VectorScanPlan {
    table: Arc<TableDesc>,
    position: usize,
    reader: IndexReader,
    query: Program,
    access: AccessPlan,
    decoder: BatchDecoder,
    filter: ScanFilter,
    /// The number of rows that the parent probably needs.
    expected_rows: usize,
    counter: ScanCounter,
    /// A filtered scan of the table with the columns `sequential_columns`. The last is the row key.
    sequential: Arc<ScanPlan>,
    sequential_columns: Vec<usize>,
}

impl VectorScanPlan {
    /// Compiles a scan. `filter` must have no side effects, because it can run twice for a row.
    pub(crate) fn new(
        table: &Arc<TableDesc>,
        access: &AccessPath,
        columns: &[usize],
        filter: Option<&Scalar>,
        limit: Option<u64>,
    ) -> Result<VectorScanPlan> {
        let reader = IndexReader::new(table, access.index);
        let (mut sequential_columns, mut sequential_filter) = (reader.columns.clone(), filter.cloned());
        if let Some(filter) = &mut sequential_filter {
            filter.map_columns(&mut |output| {
                sequential_columns.iter().position(|column| *column == columns[output]).unwrap_or_else(|| {
                    sequential_columns.push(columns[output]);
                    sequential_columns.len() - 1
                })
            });
        }
        sequential_columns.push(table.columns.len());
        let all_rows = AccessPlan::new(&AccessPath {
            index: 0,
            conditions: Vec::new(),
            is_unordered: true,
            ..access.clone()
        })?;
        let sequential_filter = ScanFilter::new(sequential_filter.as_ref())?;
        let sequential =
            ScanPlan::new(table, all_rows, (&sequential_columns, &[], &[]), sequential_filter, None, None);
        Ok(VectorScanPlan {
            table: table.clone(),
            position: access.index,
            access: AccessPlan::new(access)?,
            query: Program::compile(access.nearest_to().expect("the access path is a vector search"))?,
            decoder: BatchDecoder::for_rows(table, &reader.layout, columns),
            reader,
            filter: ScanFilter::new(filter)?,
            expected_rows: limit.map_or(LOOKUP_ROWS, |rows| rows as usize),
            counter: ScanCounter::new(table, &AccessPlan::new(access)?),
            sequential: Arc::new(sequential),
            sequential_columns,
        })
    }

    /// Returns the effort that the settings ask for, or `None` for an exact search.
    fn effort(&self, eval: &EvalContext) -> Option<usize> {
        let setting = |name: &str| eval.session.setting(name).and_then(|value| value.parse::<usize>().ok());
        let index = &self.table.indexes[self.position];
        if index.method == IndexMethod::Hnsw {
            return Some(setting("hnsw.ef_search").unwrap_or(DEFAULT_EFFORT));
        }
        let lists = index.options.iter().find_map(|option| option.strip_prefix("lists=")?.parse().ok());
        let probes = setting("ivfflat.probes").unwrap_or(1);
        (probes < lists.unwrap_or(100)).then(|| DEFAULT_EFFORT + 4 * (probes - 1))
    }
}

impl Plan for Arc<VectorScanPlan> {
    fn open(&self, _: &ExecState) -> Box<dyn Operator> {
        Box::new(VectorScan { plan: self.clone(), search: None, keys: Vec::new() })
    }
}

struct VectorScan {
    plan: Arc<VectorScanPlan>,
    /// `None` until the first call.
    search: Option<Search>,
    /// Keys of the next rows to return.
    keys: Vec<Bytes>,
}

impl Operator for VectorScan {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let plan = &self.plan;
            if self.search.is_none() {
                plan.counter.add(cx.node, 1, 0);
                self.search = Some(Search::start(plan, cx).await?);
            }
            let search = self.search.as_mut().expect("the search was started above");
            loop {
                cx.check_cancel()?;
                if self.keys.is_empty() {
                    self.keys = search.next_keys(cx).await?;
                }
                if self.keys.is_empty() {
                    return Ok(None);
                }
                let (mut batch, fetched) =
                    fetch_rows(cx, &self.keys, &plan.decoder, &plan.filter, LOOKUP_ROWS).await?;
                self.keys.drain(..fetched);
                plan.counter.add(cx.node, 0, batch.len());
                plan.filter.filter(cx.eval, &mut batch)?;
                if !batch.is_empty() {
                    return Ok(Some(batch));
                }
            }
        })
    }
}

struct Search {
    plan: Arc<VectorScanPlan>,
    query: Datum,
    effort: usize,
    /// `None` once all rows are ranked.
    candidates: Option<Candidates>,
    ranked: BinaryHeap<RankedRow>,
    /// Keys that have been looked up, and how many are allowed.
    seen: HashSet<Bytes>,
    max_lookups: usize,
    /// Fewest candidates that are ranked at once.
    min_ranked: usize,
    returned: usize,
}

impl Search {
    async fn start(plan: &Arc<VectorScanPlan>, cx: &mut Context<'_>) -> Result<Search> {
        let (reader, query) = (&plan.reader, plan.query.eval_row(cx.eval, &[])?);
        let mut search = Search {
            plan: plan.clone(),
            query,
            effort: 0,
            candidates: None,
            ranked: BinaryHeap::new(),
            seen: HashSet::new(),
            max_lookups: 0,
            min_ranked: MIN_RANKED,
            returned: 0,
        };
        if let Some((effort, point)) = plan.effort(cx.eval).zip(reader.space.point(&search.query)) {
            let parts =
                reader.parts(plan.access.buckets(&reader.layout.indexes[plan.position], cx.eval, &[]));
            // Each bucket clusters a thinner sample of the rows, so more candidates need ranking.
            search.min_ranked *= parts.len().isqrt().max(1);
            IndexReader::prefetch(cx.txn, &parts).await?;
            let mut segments = Vec::new();
            for part in &parts {
                segments.extend(cx.node.vector_segments.segments(cx.txn, reader, *part).await?);
            }
            let mut rows: usize = segments.iter().map(|segment| segment.header.rows as usize).sum();
            if plan.table.indexes[plan.position].predicate.is_some() {
                rows = rows.max(cx.node.statistics.activity(&plan.table).live.max(0) as usize);
            }
            (search.effort, search.max_lookups) = (effort, MIN_LOOKUPS + rows / LOOKUP_COST);
            let (mut pending, mut is_complete) = (Vec::new(), true);
            for part in parts {
                if is_complete {
                    let found = reader.pending(cx.txn, part, search.max_lookups - pending.len()).await?;
                    pending.extend(found.0);
                    is_complete = found.1;
                }
            }
            if is_complete {
                let margin = DEFAULT_MARGIN * (effort as f32 / DEFAULT_EFFORT as f32).powf(0.25);
                search.candidates =
                    Some(Candidates::new(Estimator::new(reader.space, point, margin), segments));
                search.rank(cx, pending.into_iter().map(|entry| entry.row_key).collect()).await?;
                return Ok(search);
            }
        }
        search.rank_all(cx).await?;
        Ok(search)
    }

    /// Returns the keys of the next rows, or none at the end.
    async fn next_keys(&mut self, cx: &mut Context<'_>) -> Result<Vec<Bytes>> {
        let wanted = self.plan.expected_rows.max(self.returned / 2).clamp(1, LOOKUP_ROWS);
        self.returned += wanted;
        self.effort = self.effort.max(self.returned);
        let mut keys = Vec::with_capacity(wanted);
        loop {
            if let Some(candidates) = &mut self.candidates {
                let factor = if self.plan.reader.space.is_hashed() { HASHED_PROBE_FACTOR } else { 1 };
                candidates.probe(cx, factor * self.effort).await?;
            }
            self.candidates.take_if(|candidates| candidates.is_empty());
            while keys.len() < wanted && self.can_return_nearest() {
                keys.extend(self.ranked.pop().map(|row| row.key));
            }
            let Some(candidates) = self.candidates.as_mut().filter(|_| keys.len() < wanted) else {
                return Ok(keys);
            };
            if self.seen.len() >= self.max_lookups {
                self.rank_all(cx).await?;
                continue;
            }
            let count = (2 * (wanted - keys.len())).max(self.min_ranked).max(self.ranked.len() / 4);
            let next = (0..count).map_while(|_| Some(self.plan.reader.row_key(candidates.pop()?))).collect();
            self.rank(cx, next).await?;
        }
    }

    /// Returns true if there is a ranked row, and probably no nearer row among the candidates.
    fn can_return_nearest(&self) -> bool {
        let Some(nearest) = self.ranked.peek() else { return false };
        let Some(candidates) = &self.candidates else { return true };
        match nearest.distance {
            Datum::Float8(distance) if !distance.is_nan() => match self.plan.reader.space.score(distance) {
                Some(score) => !candidates.may_beat(score),
                None => self.ranked.len() > LOOKAHEAD_PER_EFFORT * self.effort,
            },
            _ => false,
        }
    }

    async fn rank(&mut self, cx: &mut Context<'_>, mut keys: Vec<Bytes>) -> Result<()> {
        keys.retain(|key| self.seen.insert(key.clone()));
        keys.sort_unstable();
        for keys in keys.chunks(LOOKUP_ROWS) {
            cx.check_cancel()?;
            let values = self.plan.reader.values(cx.txn, keys, &cx.eval.text).await?;
            keys.iter().zip(values).try_for_each(|(key, value)| self.add_ranked(key.clone(), value))?;
        }
        Ok(())
    }

    /// Ranks all remaining rows that pass the filter, with a sequential scan.
    async fn rank_all(&mut self, cx: &mut Context<'_>) -> Result<()> {
        self.candidates = None;
        let mut scan = self.plan.sequential.open(&ExecState::default());
        while let Some(batch) = scan.next(cx).await? {
            let values = self.plan.reader.values_in(&batch, &self.plan.sequential_columns, &cx.eval.text)?;
            let keys = batch.columns.last().expect("the scan returns the row key");
            for (row, value) in values.into_iter().enumerate() {
                let key = Bytes::copy_from_slice(bytea(&keys.get(batch.physical(row))));
                if !self.seen.contains(&key) {
                    self.add_ranked(key, value)?;
                }
            }
        }
        Ok(())
    }

    fn add_ranked(&mut self, key: Bytes, value: Option<Datum>) -> Result<()> {
        let Some(value) = value else { return Ok(()) };
        let distance = match value.is_null() || self.query.is_null() {
            true => Datum::Null,
            false => Datum::Float8(self.plan.reader.space.metric.distance(&value, &self.query)?),
        };
        self.ranked.push(RankedRow { distance, key });
        Ok(())
    }
}

/// A row with its true distance. The nearest is the greatest, so that a heap returns it first.
struct RankedRow {
    distance: Datum,
    key: Bytes,
}

impl Ord for RankedRow {
    fn cmp(&self, other: &RankedRow) -> Ordering {
        compare(&other.distance, &self.distance, TypeKind::Float8).then_with(|| other.key.cmp(&self.key))
    }
}

impl PartialOrd for RankedRow {
    fn partial_cmp(&self, other: &RankedRow) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for RankedRow {
    fn eq(&self, other: &RankedRow) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for RankedRow {}
