//! Hash join. The right input is the build side and the left input is the probe side.
//!
//! If the build side does not fit in memory, both sides are partitioned by the hash of their keys,
//! and the partitions are joined one after another (Grace hash join). A partition that hashing
//! cannot split further, because its rows share one key, is joined in several passes
//! ([`MultiPassState`]).

use std::collections::VecDeque;
use std::sync::Arc;

use cairn_kv::boxed;
use cairn_kv::env::BoxFuture;
use cairn_kv::tunable;
use cairn_sql_expr::Program;
use cairn_sql_planner::plan::physical::JoinKind;
use cairn_sql_types::batch::{BATCH_ROWS, Batch, Bitmap, Column};
use cairn_sql_types::{Result, TypeKind};

use super::hash_table::{JoinHashTable, ProbeStep};
use crate::parallel::TASK_ROWS;
use crate::parallel::morsel::MorselMap;
use crate::row_hash::{MaterializedRows, hash_rows, materialize};
use crate::scan::runtime_filter::{KeyBloomFilter, RuntimeFilter, RuntimeFilterKind};
use crate::spill::{BufferScan, MAX_SPILL_DEPTH, RowBuffer, RunScan, SpillPartitions, SpillRun};
use crate::{Context, ExecState, Operator, Plan, PlanRef};

pub struct HashJoinPlan {
    pub kind: JoinKind,
    /// The probe side.
    pub left: PlanRef,
    /// The build side.
    pub right: PlanRef,
    /// Join keys, evaluated on left rows.
    pub left_keys: Vec<Program>,
    /// Join keys, evaluated on right rows.
    pub right_keys: Vec<Program>,
    /// The remaining join condition, evaluated on the left columns followed by the right columns.
    pub residual: Option<Program>,
    /// Whether workers may probe left rows ahead of the consumer.
    pub is_parallel: bool,
    /// Whether to read the left rows first, so that their keys can filter the build side.
    pub filters_build_side: bool,
}

pub(super) struct HashJoin {
    plan: Arc<HashJoinPlan>,
    left: Box<dyn Operator>,
    right: Box<dyn Operator>,
    hash_table: Option<Arc<JoinHashTable>>,
    /// The left rows that have been read but not returned, in input order.
    steps: VecDeque<ProbeStep>,
    /// The number of left rows that were read without workers.
    left_rows: usize,
    parallel: Option<MorselMap<Vec<ProbeStep>>>,
    left_done: bool,
    /// The next build row to check when returning unmatched right rows.
    next_unmatched: usize,
    /// Recursion depth: the number of times the inputs have been partitioned.
    level: u32,
    /// All left rows, if this join processes a spilled partition.
    spilled_left: Option<Arc<SpillRun>>,
    partitions: Option<JoinPartitions>,
    multi_pass: Option<MultiPassState>,
}

/// The spilled partitions of both inputs.
struct JoinPartitions {
    /// Left and right rows of each partition that has not been joined yet.
    pending: VecDeque<(Arc<SpillRun>, Arc<SpillRun>)>,
    /// The join of the current partition.
    current: Option<Box<HashJoin>>,
    /// Total number of right rows in all partitions.
    right_rows: usize,
}

/// State of a multi-pass join. Each pass loads as many right rows as fit in memory and probes them
/// with all left rows.
struct MultiPassState {
    /// Left rows that have matched in any pass.
    matched: Bitmap,
    /// The next left row to probe in this pass.
    next_row: usize,
    /// Whether this is the last pass.
    is_last_pass: bool,
    /// A final scan of the left rows after the last pass, for outer, semi and anti joins.
    final_scan: Option<RunScan>,
}

/// A row number that means "no row". In join output it stands for a row of NULLs.
pub const NO_ROW: u32 = u32::MAX;

impl Plan for Arc<HashJoinPlan> {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        Box::new(HashJoin::new(self, self.left.open(exec_state), self.right.open(exec_state)))
    }
}

impl HashJoinPlan {
    pub(super) fn is_semi_or_anti(&self) -> bool {
        matches!(self.kind, JoinKind::Semi | JoinKind::Anti)
    }
}

/// Adds the rows of a dense batch to the partitions selected by their key hashes.
fn partition_batch(
    keys: &[Program],
    batch: &Batch,
    partitions: &mut SpillPartitions,
    cx: &Context<'_>,
) -> Result<()> {
    let keys = keys.iter().map(|p| p.eval(cx.eval, batch)).collect::<Result<Vec<_>>>()?;
    let keys: Vec<&Column> = keys.iter().map(Arc::as_ref).collect();
    let columns: Vec<&Column> = batch.columns.iter().map(Arc::as_ref).collect();
    partitions.add(&columns, &hash_rows(&keys, batch.rows)?, 0..batch.rows as u32)
}

/// Offers `input` a runtime filter that keeps the rows whose `keys` have one of the given hashes.
/// `values` has the hashed columns, or is empty.
fn push_key_filter(input: &mut dyn Operator, keys: &[Program], hashes: &[u64], values: &[Arc<Column>]) {
    if let Some(columns) = keys.iter().map(Program::as_column).collect()
        && let Some(keys) = KeyBloomFilter::new(hashes, values)
    {
        input.push_runtime_filter(&RuntimeFilter {
            kind: RuntimeFilterKind::JoinKeys(Arc::new(keys)),
            columns,
        });
    }
}

/// Builds a joined batch from the given left and right row numbers. [`NO_ROW`] yields NULLs.
pub fn join_rows(
    left: &Batch,
    left_rows: &[u32],
    right: &[Column],
    right_kinds: &[TypeKind],
    right_rows: &[u32],
) -> Batch {
    let mut columns: Vec<Arc<Column>> = left.columns.iter().map(|c| Arc::new(c.gather(left_rows))).collect();
    let no_nulls = right_rows.iter().all(|r| *r != NO_ROW);
    for (column, kind) in right.iter().zip(right_kinds) {
        columns.push(Arc::new(match no_nulls {
            true => column.gather(right_rows),
            false => {
                let mut out = Column::new(*kind, right_rows.len());
                for row in right_rows {
                    match *row {
                        NO_ROW => out.push_null(),
                        row => out.push_from(column, row as usize),
                    }
                }
                out
            }
        }));
    }
    Batch::new(columns, left_rows.len())
}

impl HashJoin {
    pub(super) fn new(
        plan: &Arc<HashJoinPlan>,
        left: Box<dyn Operator>,
        right: Box<dyn Operator>,
    ) -> HashJoin {
        HashJoin {
            plan: plan.clone(),
            left,
            right,
            hash_table: None,
            steps: VecDeque::new(),
            left_rows: 0,
            parallel: None,
            left_done: false,
            next_unmatched: 0,
            level: 0,
            spilled_left: None,
            partitions: None,
            multi_pass: None,
        }
    }

    /// Reads the build side, unless that has been done.
    pub(super) async fn ensure_built(&mut self, cx: &mut Context<'_>) -> Result<()> {
        if self.has_spilled() || self.hash_table.is_some() { Ok(()) } else { self.build(cx).await }
    }

    /// Returns whether the inputs have been partitioned, which loses the order of the left rows.
    pub(super) fn has_spilled(&self) -> bool {
        self.partitions.is_some()
    }

    /// Builds the hash table from as many right rows as fit in memory. If they do not all fit and
    /// the recursion limit allows it, partitions both inputs instead.
    async fn build(&mut self, cx: &mut Context<'_>) -> Result<()> {
        if self.plan.filters_build_side && self.level == 0 {
            self.filter_build_side(cx).await?;
        }
        let (rows, is_complete) = materialize(&mut self.right, self.plan.right.kinds(), cx).await?;
        if !is_complete && self.level < MAX_SPILL_DEPTH {
            self.partitions = Some(self.partition_inputs(rows, cx).await?);
            return Ok(());
        }
        if let (None, false, Some(left)) = (&self.multi_pass, is_complete, &self.spilled_left) {
            self.multi_pass = Some(MultiPassState {
                matched: Bitmap::zeroes(left.rows()),
                next_row: 0,
                is_last_pass: false,
                final_scan: None,
            });
        }
        if let Some(multi_pass) = &mut self.multi_pass {
            multi_pass.is_last_pass = is_complete;
        }
        let hash_table = JoinHashTable::build(&self.plan, rows, cx).await?;
        let needs_match = matches!(self.plan.kind, JoinKind::Inner | JoinKind::Right | JoinKind::Semi);
        if is_complete && self.level == 0 && needs_match {
            if !self.plan.filters_build_side {
                let chains = &hash_table.chains;
                push_key_filter(&mut *self.left, &self.plan.left_keys, chains.hashes(), chains.keys());
            }
            // Without build rows, these joins return nothing, so the probe side need not run.
            self.left_done |= hash_table.rows.rows == 0;
        }
        self.hash_table = Some(Arc::new(hash_table));
        Ok(())
    }

    /// Reads ahead in the left input. If all its rows fit in memory, restricts the right input to
    /// their keys.
    #[boxed]
    async fn filter_build_side(&mut self, cx: &mut Context<'_>) -> Result<()> {
        let mut hashes = Vec::new();
        let mut bytes = 0;
        while !cx.memory.should_spill(bytes) {
            cx.check_cancel()?;
            let Some(batch) = self.left.next(cx).await? else {
                self.left_done = true;
                break;
            };
            let batch = batch.compact();
            let keys = Program::eval_all(&self.plan.left_keys, cx.eval, &batch)?;
            hashes.extend(hash_rows(&keys.iter().map(Arc::as_ref).collect::<Vec<_>>(), batch.rows)?);
            bytes += batch.memory() + batch.rows * size_of::<u64>();
            self.steps.push_back(ProbeStep::Unprobed(batch));
        }
        if hashes.is_empty() && self.left_done {
            self.right = Box::new(BufferScan::new(RowBuffer::new(Arc::default())));
        } else if self.left_done {
            push_key_filter(&mut *self.right, &self.plan.right_keys, &hashes, &[]);
        }
        Ok(())
    }

    /// Partitions both inputs. `first` holds the right rows that have already been read.
    async fn partition_inputs(
        &mut self,
        first: MaterializedRows,
        cx: &mut Context<'_>,
    ) -> Result<JoinPartitions> {
        let plan = self.plan.clone();
        let mut right = SpillPartitions::new(plan.right.kinds(), self.level, cx)?;
        partition_batch(&plan.right_keys, &first.into_batch(), &mut right, cx)?;
        while let Some(batch) = self.right.next(cx).await? {
            partition_batch(&plan.right_keys, &batch.compact(), &mut right, cx)?;
            cx.yield_now().await?;
        }
        let right = right.finish()?;
        let mut left = SpillPartitions::new(plan.left.kinds(), self.level, cx)?;
        while let Some(ProbeStep::Unprobed(batch)) = self.steps.pop_front() {
            partition_batch(&plan.left_keys, &batch, &mut left, cx)?;
        }
        while !self.left_done
            && let Some(batch) = self.left.next(cx).await?
        {
            partition_batch(&plan.left_keys, &batch.compact(), &mut left, cx)?;
            cx.yield_now().await?;
        }
        let right_rows = right.iter().map(|run| run.rows()).sum();
        let mut pending: VecDeque<_> = left.finish()?.into_iter().zip(right).collect();
        // Skip a partition with one empty side, unless the join returns unmatched rows of the other
        // side.
        let (keeps_left, keeps_right) = match plan.kind {
            JoinKind::Inner | JoinKind::Semi => (false, false),
            JoinKind::Left | JoinKind::Anti => (true, false),
            JoinKind::Right => (false, true),
            JoinKind::Full => (true, true),
        };
        pending.retain(|(left, right)| (keeps_left || right.rows() > 0) && (keeps_right || left.rows() > 0));
        Ok(JoinPartitions { pending, current: None, right_rows })
    }

    /// Returns the next batch from the joins of the partitions.
    async fn next_from_partitions(&mut self, cx: &mut Context<'_>) -> Result<Option<Batch>> {
        let partitions = self.partitions.as_mut().expect("the inputs have been partitioned");
        loop {
            if let Some(partition) = &mut partitions.current {
                if let Some(batch) = partition.next(cx).await? {
                    return Ok(Some(batch));
                }
                partitions.current = None;
            }
            let Some((left, right)) = partitions.pending.pop_front() else { return Ok(None) };
            // If one partition received over 90% of the rows, they probably share a key, and
            // partitioning again would not help.
            let level =
                if right.rows() > partitions.right_rows / 10 * 9 { MAX_SPILL_DEPTH } else { self.level + 1 };
            let scan = |run: &Arc<SpillRun>| Box::new(RunScan::new(run.clone()));
            let partition = HashJoin::new(&self.plan, scan(&left), scan(&right));
            partitions.current = Some(Box::new(HashJoin { level, spilled_left: Some(left), ..partition }));
        }
    }

    /// After the last pass, returns the left rows that matched in some pass (semi join) or in none
    /// (outer and anti joins).
    fn next_from_final_scan(&mut self) -> Result<Option<Batch>> {
        let (Some(multi_pass), Some(left)) = (&mut self.multi_pass, &self.spilled_left) else {
            return Ok(None);
        };
        let filter = match self.plan.kind {
            JoinKind::Inner | JoinKind::Right => return Ok(None),
            JoinKind::Semi => true,
            JoinKind::Left | JoinKind::Full | JoinKind::Anti => false,
        };
        let scan = multi_pass.final_scan.get_or_insert_with(|| {
            multi_pass.next_row = 0;
            RunScan::new(left.clone())
        });
        while let Some(batch) = scan.read()? {
            let from = multi_pass.next_row;
            multi_pass.next_row += batch.rows;
            let rows =
                (0..batch.rows as u32).filter(|i| multi_pass.matched.get(from + *i as usize) == filter);
            let rows: Vec<u32> = rows.collect();
            if !rows.is_empty() {
                let mut columns: Vec<Arc<Column>> =
                    batch.columns.iter().map(|c| Arc::new(c.gather(&rows))).collect();
                if matches!(self.plan.kind, JoinKind::Left | JoinKind::Full) {
                    let kinds = self.plan.right.kinds().iter();
                    columns.extend(kinds.map(|kind| Arc::new(null_column(*kind, rows.len()))));
                }
                return Ok(Some(Batch::new(columns, rows.len())));
            }
        }
        Ok(None)
    }

    /// Probes the hash table with a dense batch on the session's thread.
    fn probe(&mut self, batch: Batch, cx: &Context<'_>) -> Result<()> {
        let build = self.hash_table.as_ref().expect("built before probing");
        let mut pairs = build.probe(&self.plan, batch, cx.eval, &|| cx.check_cancel())?;
        let is_semi_or_anti = self.plan.is_semi_or_anti();
        match &mut self.multi_pass {
            None => pairs.apply_join_kind(self.plan.kind),
            // Results that depend on all matches of a left row are deferred until after the last
            // pass.
            Some(multi_pass) => {
                pairs.left.iter().for_each(|row| multi_pass.matched.set(multi_pass.next_row + *row as usize));
                multi_pass.next_row += pairs.probed;
                if is_semi_or_anti {
                    (pairs.left, pairs.right) = Default::default();
                }
            }
        }
        self.steps.push_front(ProbeStep::Matched(pairs));
        Ok(())
    }

    /// Queues the next left rows. Workers probe them once the left side has turned out to be large.
    async fn read_left(&mut self, cx: &mut Context<'_>) -> Result<()> {
        if let Some(parallel) = &mut self.parallel {
            match parallel.next(&mut *self.left, cx).await? {
                Some(steps) => self.steps.extend(steps),
                None => (self.parallel, self.left_done) = (None, true),
            }
            return Ok(());
        }
        let Some(batch) = self.left.next(cx).await? else {
            self.left_done = true;
            return Ok(());
        };
        let was_small = self.left_rows < tunable!(TASK_ROWS);
        self.left_rows += batch.len();
        if was_small
            && self.left_rows >= tunable!(TASK_ROWS)
            && self.plan.is_parallel
            && self.multi_pass.is_none()
        {
            let (plan, build) = (self.plan.clone(), self.hash_table.clone().expect("built before probing"));
            self.parallel = MorselMap::new(cx, move |morsel, eval| build.probe_morsel(&plan, morsel, eval));
        }
        self.steps.push_back(ProbeStep::Unprobed(batch));
        Ok(())
    }
}

/// Converts matching pairs, ordered by left row, into the pairs that the join type returns.
/// Unmatched right rows are not included.
pub fn apply_join_kind(kind: JoinKind, rows: usize, left: Vec<u32>, right: Vec<u32>) -> (Vec<u32>, Vec<u32>) {
    match kind {
        JoinKind::Inner | JoinKind::Right => (left, right),
        JoinKind::Semi => {
            let mut left = left;
            left.dedup();
            let right = vec![NO_ROW; left.len()];
            (left, right)
        }
        JoinKind::Anti => {
            let mut matched = left.into_iter().peekable();
            let mut unmatched = Vec::new();
            for row in 0..rows as u32 {
                let mut found = false;
                while matched.next_if_eq(&row).is_some() {
                    found = true;
                }
                if !found {
                    unmatched.push(row);
                }
            }
            let right = vec![NO_ROW; unmatched.len()];
            (unmatched, right)
        }
        JoinKind::Left | JoinKind::Full => {
            let mut out = (Vec::with_capacity(left.len()), Vec::with_capacity(left.len()));
            let mut pairs = left.into_iter().zip(right).peekable();
            for row in 0..rows as u32 {
                let mut found = false;
                while let Some((l, r)) = pairs.next_if(|(l, _)| *l == row) {
                    found = true;
                    out.0.push(l);
                    out.1.push(r);
                }
                if !found {
                    out.0.push(row);
                    out.1.push(NO_ROW);
                }
            }
            out
        }
    }
}

impl Operator for HashJoin {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            loop {
                self.ensure_built(cx).await?;
                if self.has_spilled() {
                    return self.next_from_partitions(cx).await;
                }
                // The step that queued these rows has just yielded.
                if matches!(self.steps.front(), Some(ProbeStep::Unprobed(_) | ProbeStep::Joined(_))) {
                    cx.check_cancel()?;
                } else {
                    cx.yield_now().await?;
                }
                let build = self.hash_table.as_ref().expect("built before probing");
                if let Some(step) = self.steps.pop_front() {
                    match step {
                        ProbeStep::Unprobed(batch) => self.probe(batch.compact(), cx)?,
                        ProbeStep::Matched(mut pairs) => {
                            if let Some(batch) = pairs.next_batch(&self.plan, build) {
                                self.steps.push_front(ProbeStep::Matched(pairs));
                                return Ok(Some(batch));
                            }
                            if let Some(rest) = pairs.into_unprobed() {
                                self.steps.push_front(rest);
                            }
                        }
                        ProbeStep::Joined(batch) => return Ok(Some(batch)),
                    }
                    continue;
                }
                if !self.left_done {
                    self.read_left(cx).await?;
                    continue;
                }
                if let JoinKind::Right | JoinKind::Full = self.plan.kind {
                    let unmatched = (self.next_unmatched..build.rows.rows).filter(|r| !build.has_matched(*r));
                    let rows: Vec<u32> = unmatched.take(BATCH_ROWS).map(|r| r as u32).collect();
                    if let Some(last) = rows.last() {
                        self.next_unmatched = *last as usize + 1;
                        let left_kinds = self.plan.left.kinds();
                        let mut columns: Vec<Arc<Column>> =
                            left_kinds.iter().map(|kind| Arc::new(null_column(*kind, rows.len()))).collect();
                        columns.extend(build.rows.gather(&rows).columns);
                        return Ok(Some(Batch::new(columns, rows.len())));
                    }
                }
                match (&mut self.multi_pass, &self.spilled_left) {
                    (Some(multi_pass), Some(left)) if !multi_pass.is_last_pass => {
                        multi_pass.next_row = 0;
                        self.left = Box::new(RunScan::new(left.clone()));
                        (self.hash_table, self.left_done, self.next_unmatched) = (None, false, 0);
                    }
                    _ => return self.next_from_final_scan(),
                }
            }
        })
    }

    fn push_runtime_filter(&mut self, filter: &RuntimeFilter) {
        let width = self.plan.left.kinds().len();
        let left_filter = filter.remap(|column| (column < width).then_some(column));
        let right_filter = filter.remap(|column| column.checked_sub(width));
        match (self.plan.kind, left_filter, right_filter) {
            (JoinKind::Inner | JoinKind::Left | JoinKind::Semi | JoinKind::Anti, Some(filter), _) => {
                self.left.push_runtime_filter(&filter);
            }
            (JoinKind::Inner | JoinKind::Right, _, Some(filter)) => self.right.push_runtime_filter(&filter),
            _ => {}
        }
    }

    fn set_demand(&mut self, rows: usize) {
        self.left.set_demand(crate::join_demand(rows));
    }
}

pub fn null_column(kind: TypeKind, rows: usize) -> Column {
    let mut column = Column::new(kind, rows);
    for _ in 0..rows {
        column.push_null();
    }
    column
}
