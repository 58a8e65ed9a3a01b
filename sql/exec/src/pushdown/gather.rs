//! Sends a subtree of a plan to the leaseholders of its rows, and combines their results.
//!
//! The subtree is a join, an aggregation or a top-N sort. The ordinary operators remain, for
//! executions that have nothing to gain.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::env::BoxFuture;
use cairn_kv::tunable;
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::rowenc::bucket::BUCKETS;
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_expr::Scalar;
use cairn_sql_planner::plan::access::{AccessPlan, Span};
use cairn_sql_planner::plan::physical::{AccessPath, Node, Op};
use cairn_sql_types::Result;
use cairn_sql_types::batch::Batch;
use parking_lot::Mutex;

use super::aggregate::SecondStage;
use super::client::{ClientStep, FragmentClient, RequestMode};
use super::colocation::Colocation;
use super::fragment::{CompiledFragment, Fragment, nodes};
use super::server::pass_len;
use crate::compile::compile_sort_keys;
use crate::operator::sort::{SortColumn, SortPlan};
use crate::scan::decode::BatchDecoder;
use crate::scan::index_cursor::IndexCursor;
use crate::scan::runtime_filter::RuntimeFilter;
use crate::statistics::scans::ScanCounter;
use crate::{Context, ExecState, Operator, Plan, PlanRef};

/// A sort is sent if it keeps at most this many rows.
const MAX_TOP_ROWS: u64 = 1_024;

/// A pass of a hash join covers buckets with about this many rows of all its tables.
const PASS_ROWS: u32 = 65_536;

/// A fragment may look up rows of other buckets in a table with at most this many.
const MAX_LOOKUP_TABLE_ROWS: i64 = 20_000;

/// The lookups of a fragment count as a read of their whole index. Under SERIALIZABLE, that is
/// acceptable only if there are at least this many.
const MIN_UNRECORDED_LOOKUPS: u32 = 4_096;

struct GatherPlan {
    ordinary: Arc<dyn Plan>,
    fragment: Fragment,
    /// The number of the fragment's root in the plan, and of the node that this replaces.
    root_number: usize,
    number: usize,
    /// The driving scan.
    table: Arc<TableDesc>,
    access: AccessPath,
    /// `None` if the fragment reads nothing but the entries of the driving scan.
    colocation: Option<Colocation>,
    finish: Finish,
}

/// What the gateway does with the results.
enum Finish {
    Nothing,
    Aggregate(SecondStage),
    Sort,
}

/// Chooses between the fragment and the ordinary operators at its first call.
struct Chooser {
    plan: Arc<GatherPlan>,
    state: ExecState,
    chosen: Option<Box<dyn Operator>>,
    /// Runtime filters that arrived before the choice.
    filters: Vec<RuntimeFilter>,
}

/// Returns the results of a fragment for all spans.
struct Gather {
    plan: Arc<GatherPlan>,
    state: ExecState,
    client: FragmentClient,
    counter: ScanCounter,
    /// For the spans that the gateway must read itself: the fragment, the running pass, and the
    /// spans after that.
    compiled: Option<CompiledFragment>,
    pass: Option<Box<dyn Operator>>,
    local_spans: Vec<Span>,
}

/// Passes an operator to a plan that is opened only once.
struct OpenedInput(Mutex<Option<Gather>>);

/// Returns `plan`, the compiled `node` with the given number, with the alternative of sending it if
/// it is suitable. `may_stop_early` indicates that its parent may need only some of its rows.
pub(crate) fn with_pushdown(
    plan: Arc<dyn Plan>,
    node: &Node,
    number: usize,
    may_stop_early: bool,
) -> Arc<dyn Plan> {
    match GatherPlan::new(&plan, node, number, may_stop_early) {
        Some(gather) => Arc::new(Arc::new(gather)),
        None => plan,
    }
}

/// Returns the driving scan of a subtree, and whether it has joins. Returns `None` if the operators
/// above that scan cannot be part of a fragment.
fn driving_scan(mut node: &Node) -> Option<(&Node, bool)> {
    let mut has_join = false;
    loop {
        has_join |= matches!(node.op, Op::HashJoin { .. } | Op::LookupJoin { .. });
        node = match &node.op {
            Op::TableScan { .. } => return Some((node, has_join)),
            Op::Filter { input, .. } | Op::Project { input, .. } => input,
            Op::HashJoin { left, keeps_order: false, .. } | Op::LookupJoin { left, .. } => left,
            _ => return None,
        };
    }
}

/// Returns the column of the driving scan's table that `value` passes on from the rows of `node`.
fn driving_column(node: &Node, value: &Scalar) -> Option<usize> {
    let Scalar::Column { index, .. } = value else { return None };
    match &node.op {
        Op::TableScan { columns, .. } => Some(columns[*index]),
        Op::Project { input, exprs } => driving_column(input, &exprs[*index]),
        Op::Filter { input, .. } | Op::HashJoin { left: input, .. } | Op::LookupJoin { left: input, .. } => {
            (*index < input.schema.len()).then(|| driving_column(input, value))?
        }
        _ => None,
    }
}

/// Returns the order in which a scan of an index produces the groups of `keys`, as a sort of them.
fn group_order(
    input: &Node,
    keys: &[Scalar],
    table: &TableDesc,
    access: &AccessPath,
) -> Option<Vec<SortColumn>> {
    let parts = || table.indexes[access.index].columns.iter().chain(&table.indexes[0].columns);
    let mut order = Vec::new();
    for (index, key) in keys.iter().enumerate() {
        let column = driving_column(input, key)?;
        let (rank, part) = parts().enumerate().find(|(_, part)| part.column() == Some(column))?;
        part.collator.is_bytewise().then_some(())?;
        let (descending, nulls_first) =
            (part.descending != access.reverse, part.nulls_first != access.reverse);
        order.push((rank, SortColumn { index, descending, nulls_first }));
    }
    order.sort_by_key(|(rank, _)| *rank);
    Some(order.into_iter().map(|(_, column)| column).collect())
}

impl GatherPlan {
    fn new(ordinary: &Arc<dyn Plan>, node: &Node, number: usize, may_stop_early: bool) -> Option<GatherPlan> {
        let input = match &node.op {
            Op::Aggregate { keys, is_sorted: true, .. } if may_stop_early && !keys.is_empty() => return None,
            Op::Aggregate { input, empty_sets, .. } if empty_sets.is_empty() => input,
            Op::Sort { input, limit: Some(..=MAX_TOP_ROWS), .. } => input,
            _ if may_stop_early => return None,
            _ => node,
        };
        let (scan, has_join) = driving_scan(input)?;
        let Op::TableScan { table, access, columns, limit: None, .. } = &scan.op else { return None };
        let spans_buckets = access.spans_buckets(table);
        // The searches of many outer rows share their requests, but fragments do not.
        if spans_buckets && access.is_correlated() && scan.rows < f64::from(BUCKETS) {
            return None;
        }
        // A scan sends its own filter and columns.
        if !has_join && std::ptr::eq(input, node)
            || has_join && !spans_buckets
            || table.indexes[access.index].is_inverted()
        {
            return None;
        }
        let is_covering = || {
            access.index == 0
                || BatchDecoder::for_index(table, &Arc::new(TableLayout::new(table)), access.index, columns)
                    .is_some()
        };
        let colocation = match has_join || !is_covering() {
            true => Some(Colocation::of(input).filter(|_| spans_buckets)?),
            false => None,
        };
        let is_merged = spans_buckets && !access.is_unordered;
        let (mut fragment, finish) = match &node.op {
            Op::Aggregate { keys, calls, is_sorted, .. } => {
                let (first, mut second) = SecondStage::split(keys, calls, *is_sorted)?;
                if *is_sorted && spans_buckets {
                    second.order = group_order(input, keys, table, access)?;
                }
                (
                    Fragment { first_stage: Some(first), ..Fragment::new(input.clone()) },
                    Finish::Aggregate(second),
                )
            }
            Op::Sort { .. } => (Fragment::new(node.clone()), Finish::Sort),
            // A statement that changes or locks the rows may not need their large values.
            _ if is_merged || has_row_keys(node) => return None,
            _ => (Fragment::new(node.clone()), Finish::Nothing),
        };
        if access.reverse && !spans_buckets {
            return None;
        }
        if let Some(colocation) = &colocation {
            let offset = usize::from(matches!(finish, Finish::Sort));
            fragment.colocated = colocation.scans.iter().map(|number| number + offset).collect();
            fragment.buckets_per_pass = usize::from(colocation.has_hash_join);
        }
        Some(GatherPlan {
            ordinary: ordinary.clone(),
            fragment,
            root_number: number + usize::from(matches!(finish, Finish::Aggregate(_))),
            number,
            table: table.clone(),
            access: AccessPath {
                is_unordered: spans_buckets || access.is_unordered,
                reverse: false,
                ..access.clone()
            },
            colocation,
            finish,
        })
    }

    /// Starts the requests. Returns `None` if the ordinary operators should run instead.
    async fn start(self: &Arc<Self>, cx: &mut Context<'_>, state: &ExecState) -> Result<Option<Gather>> {
        let (start, end) = self.table.storage_of(&self.table.indexes[self.access.index]).bounds();
        let spans_buckets = self.access.spans_buckets(&self.table);
        // All nodes can share the work on a distributed table, even if this one has replicas.
        let prefers_local_copies = !spans_buckets || cx.txn.options.as_of.is_some();
        if prefers_local_copies && cx.txn.has_local_copy(&start, &end) {
            return Ok(None);
        }
        let access = AccessPlan::new(&self.access)?;
        let Ok(mut cursor) = IndexCursor::open(&access, &TableLayout::new(&self.table), cx.eval, &[]) else {
            return Ok(None);
        };
        let is_in_all_buckets = cursor.reads_all_buckets();
        let is_shared = self.colocation.is_some();
        let Some(spans) = cursor.take_for_fragments().filter(|_| is_in_all_buckets || !is_shared) else {
            return Ok(None);
        };
        if prefers_local_copies && spans.iter().all(|span| cx.txn.has_local_copy(&span.start, &span.end)) {
            return Ok(None);
        }
        let mut fragment = Fragment { is_instrumented: state.stats.is_some(), ..self.fragment.clone() };
        if fragment.buckets_per_pass > 0 {
            fragment.buckets_per_pass = self.buckets_per_pass(cx);
        }
        let mode =
            RequestMode { is_shared, is_ordered: !spans_buckets, reads_ahead: true, prefers_local_copies };
        let Some(mut client) = FragmentClient::new(&fragment, cx.eval, mode) else { return Ok(None) };
        if is_shared {
            let Some(others) = self.other_spans(cx) else { return Ok(None) };
            if !cx.txn.share_snapshot(&others).await? {
                return Ok(None);
            }
        }
        client.start(cx, spans).await?;
        let counter = ScanCounter::new(&self.table, &access);
        counter.add(cx.node, 1, 0);
        let (plan, state) = (self.clone(), state.clone());
        Ok(Some(Gather { plan, state, client, counter, compiled: None, pass: None, local_spans: Vec::new() }))
    }

    /// Returns how many buckets a hash join can handle at a time without a large table or result.
    fn buckets_per_pass(&self, cx: &Context<'_>) -> usize {
        let rows = |node: &Node| match &node.op {
            Op::TableScan { table, .. } => node.rows.max(cx.node.statistics.activity(table).live as f64),
            _ => 0.0,
        };
        let rows: f64 = nodes(&self.fragment.root).into_iter().map(rows).sum();
        ((f64::from(tunable!(PASS_ROWS)) * f64::from(BUCKETS) / rows.max(1.0)) as usize)
            .clamp(1, BUCKETS.into())
    }

    /// Returns what the fragment may read besides the entries of the driving scan. Returns `None`
    /// if it should not be sent.
    fn other_spans(&self, cx: &Context<'_>) -> Option<Vec<(Bytes, Bytes)>> {
        let is_large =
            |table: &Arc<TableDesc>| cx.node.statistics.activity(table).live > MAX_LOOKUP_TABLE_ROWS;
        if self.colocation.as_ref()?.remote_tables.iter().any(is_large) {
            return None;
        }
        let (mut spans, mut is_driving) = (Vec::new(), true);
        for node in nodes(&self.fragment.root) {
            let (table, access, columns, lookups) = match &node.op {
                Op::TableScan { table, access, columns, .. } => (table, access, columns, node.rows),
                Op::LookupJoin { table, access, columns, left, .. } => (table, access, columns, left.rows),
                _ => continue,
            };
            let layout = Arc::new(TableLayout::new(table));
            let mut looked_up = Vec::new();
            if BatchDecoder::for_index(table, &layout, access.index, columns).is_none() {
                looked_up.extend(table.row_storage().row_spans());
            }
            let index = &layout.indexes[access.index];
            if matches!(node.op, Op::LookupJoin { .. }) {
                looked_up.extend(if access.index == 0 {
                    index.storage().row_spans().collect()
                } else {
                    Vec::from_iter(index.storage().spans())
                });
            } else if !std::mem::take(&mut is_driving) {
                for span in AccessPlan::new(access).ok()?.spans(&layout, cx.eval, &[]).ok()? {
                    match span.is_in_all_buckets(index) {
                        true => {
                            spans.extend(index.storage().first_bytes().map(|first| span.in_bucket(first)))
                        }
                        false => spans.push(span),
                    }
                }
            }
            if !looked_up.is_empty()
                && cx.txn.options.tracks_reads()
                && lookups < f64::from(tunable!(MIN_UNRECORDED_LOOKUPS))
            {
                return None;
            }
            spans.extend(looked_up.into_iter().map(|(start, end)| Span { start, end }));
        }
        Some(spans.into_iter().map(|span| (span.start, span.end)).collect())
    }

    async fn choose(self: &Arc<Self>, cx: &mut Context<'_>, state: &ExecState) -> Result<Box<dyn Operator>> {
        let Some(gather) = self.start(cx, state).await? else { return Ok(self.ordinary.open(state)) };
        let kinds = self.fragment.kinds().into();
        let input = PlanRef { plan: Arc::new(OpenedInput(Mutex::new(Some(gather)))), number: 0, kinds };
        match (&self.finish, &self.fragment.root.op) {
            (Finish::Aggregate(second), _) => second.open(input),
            (Finish::Sort, Op::Sort { keys, limit, .. }) => {
                Ok(SortPlan { input, keys: compile_sort_keys(keys)?, limit: *limit }
                    .open(&ExecState::default()))
            }
            _ => Ok(input.open(&ExecState::default())),
        }
    }
}

/// Returns whether a subtree reads the keys of its rows.
fn has_row_keys(root: &Node) -> bool {
    nodes(root).into_iter().any(|node| {
        matches!(&node.op, Op::TableScan { table, columns, .. } | Op::LookupJoin { table, columns, .. }
            if columns.contains(&table.columns.len()))
    })
}

impl Plan for Arc<GatherPlan> {
    fn open(&self, state: &ExecState) -> Box<dyn Operator> {
        Box::new(Chooser { plan: self.clone(), state: state.clone(), chosen: None, filters: Vec::new() })
    }
}

impl Plan for OpenedInput {
    fn open(&self, _: &ExecState) -> Box<dyn Operator> {
        Box::new(self.0.lock().take().expect("the input is opened once"))
    }
}

impl Chooser {
    fn adopt(&mut self, mut chosen: Box<dyn Operator>) -> &mut Box<dyn Operator> {
        self.filters.drain(..).for_each(|filter| chosen.push_runtime_filter(&filter));
        self.chosen.insert(chosen)
    }
}

impl Operator for Chooser {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        match self.chosen.take() {
            Some(chosen) => self.chosen.insert(chosen).next(cx),
            None if !cx.may_send_fragments() => self.adopt(self.plan.ordinary.open(&self.state)).next(cx),
            None => Box::pin(async move {
                let chosen = self.plan.choose(cx, &self.state).await?;
                self.adopt(chosen).next(cx).await
            }),
        }
    }

    fn push_runtime_filter(&mut self, filter: &RuntimeFilter) {
        self.filters.push(filter.clone());
    }
}

impl Gather {
    /// Starts a pass over the next spans that the gateway must read itself.
    fn start_local_pass(&mut self, cx: &Context<'_>) -> Result<()> {
        let fragment = &self.plan.fragment;
        let compiled = match &mut self.compiled {
            Some(compiled) => compiled,
            none => none.insert(
                Fragment { is_instrumented: self.state.stats.is_some(), ..fragment.clone() }.compile(None)?,
            ),
        };
        let buckets = if fragment.buckets_per_pass > 0 { self.plan.buckets_per_pass(cx) } else { 0 };
        let count = pass_len(&self.local_spans, buckets);
        self.pass = Some(compiled.open(self.local_spans.drain(..count).collect())?);
        Ok(())
    }

    /// Adds the counts of all nodes to the statistics.
    fn finish(&mut self, cx: &Context<'_>) {
        let local = self.compiled.take();
        self.counter.add(cx.node, 0, local.as_ref().map_or(0, |local| local.slice.counter.rows() as usize));
        let Some(stats) = &self.state.stats else { return };
        let (local, mut stats) =
            (local.map(|local| local.state.node_stats()).unwrap_or_default(), stats.lock());
        stats[self.plan.number].fragments += self.client.responses;
        for offset in 0..nodes(&self.plan.fragment.root).len() {
            let number = self.plan.root_number + offset;
            if number != self.plan.number {
                stats[number].loops += 1;
                stats[number].rows += self.client.node_rows.get(offset).unwrap_or(&0);
                stats[number].rows += local.get(offset).map_or(0, |local| local.rows);
            }
        }
    }
}

impl Operator for Gather {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            loop {
                if let Some(pass) = &mut self.pass {
                    match pass.next(cx).await? {
                        None => self.pass = None,
                        batch => return Ok(batch),
                    }
                }
                if !self.local_spans.is_empty() {
                    self.start_local_pass(cx)?;
                    continue;
                }
                match self.client.next(cx, &self.counter).await? {
                    ClientStep::Rows(batch) => return Ok(Some(batch)),
                    ClientStep::Local(spans) => self.local_spans = spans,
                    ClientStep::End => {
                        self.finish(cx);
                        return Ok(None);
                    }
                }
            }
        })
    }
}
