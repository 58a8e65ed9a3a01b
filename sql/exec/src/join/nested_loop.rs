//! Nested-loop join, and LATERAL join, which runs the right side again for each left row.
//!
//! A nested-loop join materializes its right side. If that does not fit in memory, it is written to
//! a temporary file and reread for each left row, so that the output keeps the order of the left
//! side.
//!
//! If the right side locks rows, an inner or left join runs as a LATERAL join over a CTE instead,
//! which reads that side only on demand.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_expr::Program;
use cairn_sql_planner::plan::physical::JoinKind;
use cairn_sql_types::batch::{BATCH_BYTES, BATCH_ROWS, Batch, Bitmap, Column};
use cairn_sql_types::{Datum, Result};

use super::hash::{apply_join_kind, join_rows, null_column};
use crate::operator::apply::InputReader;
use crate::operator::cte::CteScanPlan;
use crate::row_hash::{MaterializedRows, count_fitting_pairs, materialize};
use crate::scan::prefetch::{IndexLookup, PrefetchProgress, prefetch_correlated};
use crate::scan::read_row;
use crate::spill::{RunScan, SpillRun, TempFile};
use crate::{ALL_ROWS, Context, ExecState, Operator, Plan, PlanRef};

pub struct NestedLoopPlan {
    pub kind: JoinKind,
    pub left: PlanRef,
    /// The side that is materialized.
    pub right: PlanRef,
    /// The join condition, evaluated on the left columns followed by the right columns.
    pub on: Option<Program>,
}

struct NestedLoop {
    plan: Arc<NestedLoopPlan>,
    left: Box<dyn Operator>,
    right: Box<dyn Operator>,
    rows: Option<MaterializedRows>,
    matched: Vec<bool>,
    /// The current left batch and the index of its next row.
    current: Option<(Batch, usize)>,
    /// Matches that have not been returned yet.
    pending: Option<NestedLoopPairs>,
    left_done: bool,
    next_unmatched: usize,
    /// Set if the right side does not fit in memory.
    spilled: Option<SpilledRightSide>,
}

/// A right side in a temporary file, with the current read position.
struct SpilledRightSide {
    run: Arc<SpillRun>,
    scan: RunScan,
    /// Number of rows read in this pass.
    row: usize,
    /// The right rows that have matched. Only tracked for right and full joins.
    matched: Option<Bitmap>,
    /// Whether the current left row has matched.
    found: bool,
    pairs: Option<RowMatches>,
}

/// One left row and its matching right rows that have not been returned yet.
struct RowMatches {
    row: Batch,
    right: Batch,
    matches: Vec<u32>,
}

/// Matches of some left rows, as parallel lists of row numbers. `u32::MAX` on the right stands for
/// a row of NULLs.
struct NestedLoopPairs {
    left_batch: Batch,
    left: Vec<u32>,
    right: Vec<u32>,
    from: usize,
}

impl Plan for Arc<NestedLoopPlan> {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        Box::new(NestedLoop {
            plan: self.clone(),
            left: self.left.open(exec_state),
            right: self.right.open(exec_state),
            rows: None,
            matched: Vec::new(),
            current: None,
            pending: None,
            left_done: false,
            next_unmatched: 0,
            spilled: None,
        })
    }
}

impl NestedLoop {
    /// Joins the left rows of a dense batch starting at `from`, taking as many as yield a few
    /// batches of candidate pairs. Returns the pairs and the index of the next left row.
    fn join(&mut self, batch: &Batch, from: usize, cx: &Context<'_>) -> Result<(NestedLoopPairs, usize)> {
        let right = self.rows.as_ref().expect("materialized before joining");
        let per_row = right.rows.max(1);
        let to = batch.rows.min(from + (4 * BATCH_ROWS / per_row).max(1));
        let (mut left_rows, mut right_rows) = (Vec::new(), Vec::new());
        let first_only = self.plan.on.is_none() && matches!(self.plan.kind, JoinKind::Semi | JoinKind::Anti);
        let count = if first_only { right.rows.min(1) } else { right.rows };
        for l in from..to {
            left_rows.extend(std::iter::repeat_n((l - from) as u32, count));
            right_rows.extend(0..count as u32);
        }
        let left_batch = crate::operator::limit::slice(batch.clone(), from, to).compact();
        let kinds = self.plan.right.kinds();
        if let Some(on) = &self.plan.on {
            let mut passed = (Vec::new(), Vec::new());
            // Evaluate in chunks, because the pairs of even one left row may not fit in memory.
            let mut offset = 0;
            while offset < left_rows.len() {
                cx.check_cancel()?;
                let to = left_rows.len().min(offset + 8 * BATCH_ROWS);
                let (l, r) = (&left_rows[offset..to], &right_rows[offset..to]);
                let fitting = count_fitting_pairs(&left_batch.columns, l, &right.columns, r);
                let (l, r) = (&l[..fitting], &r[..fitting]);
                let pairs = join_rows(&left_batch, l, &right.columns, kinds, r);
                for i in on.select(cx.eval, &pairs)? {
                    passed.0.push(l[i as usize]);
                    passed.1.push(r[i as usize]);
                }
                offset += fitting;
            }
            (left_rows, right_rows) = passed;
        }
        if !self.matched.is_empty() {
            for row in &right_rows {
                self.matched[*row as usize] = true;
            }
        }
        let (left, right) = apply_join_kind(self.plan.kind, to - from, left_rows, right_rows);
        Ok((NestedLoopPairs { left_batch, left, right, from: 0 }, to))
    }

    /// Writes the right side to a temporary file. `first` holds the rows that have already been
    /// read.
    async fn spill(&mut self, first: MaterializedRows, cx: &mut Context<'_>) -> Result<()> {
        let file = TempFile::create(cx)?;
        let mut run = SpillRun::new(file, self.plan.right.kinds().clone(), cx.memory.buffer_size(4));
        run.append_batch(&first.into_batch())?;
        while let Some(batch) = self.right.next(cx).await? {
            run.append_batch(&batch.compact())?;
            cx.yield_now().await?;
        }
        let run = run.finish()?;
        let tracks_matches = matches!(self.plan.kind, JoinKind::Right | JoinKind::Full);
        let matched = tracks_matches.then(|| Bitmap::zeroes(run.rows()));
        let scan = RunScan::new(run.clone());
        self.spilled = Some(SpilledRightSide { scan, run, row: 0, matched, found: false, pairs: None });
        Ok(())
    }

    /// Returns the next batch when the right side has spilled. Each left row scans the whole file.
    async fn next_spilled(&mut self, cx: &mut Context<'_>) -> Result<Option<Batch>> {
        let plan = self.plan.clone();
        loop {
            cx.yield_now().await?;
            let right = self.spilled.as_mut().expect("the right side has spilled");
            if let Some(joined) = right.pairs.as_mut().and_then(RowMatches::next) {
                return Ok(Some(joined));
            }
            let Some((batch, i)) = &mut self.current else {
                if self.left_done {
                    return right.next_unmatched(&plan);
                }
                match self.left.next(cx).await? {
                    Some(batch) if batch.is_empty() => {}
                    Some(batch) => self.current = Some((batch.compact(), 0)),
                    None => {
                        self.left_done = true;
                        right.rewind();
                    }
                }
                continue;
            };
            let row = crate::operator::limit::slice(batch.clone(), *i, *i + 1).compact();
            // A semi or anti join can stop at the first match.
            let decided = right.found && matches!(plan.kind, JoinKind::Semi | JoinKind::Anti);
            let right_batch = if decided { None } else { right.scan.read()? };
            match right_batch {
                Some(right_batch) => {
                    let matches = find_matches(&row, &right_batch, plan.on.as_ref(), cx)?;
                    if let Some(matched) = &mut right.matched {
                        matches.iter().for_each(|m| matched.set(right.row + *m as usize));
                    }
                    right.row += right_batch.rows;
                    right.found |= !matches.is_empty();
                    if !matches!(plan.kind, JoinKind::Semi | JoinKind::Anti) {
                        right.pairs = Some(RowMatches { row, right: right_batch, matches });
                    }
                }
                None => {
                    let found = right.found;
                    right.rewind();
                    *i += 1;
                    if *i == batch.rows {
                        self.current = None;
                    }
                    if let Some(output) = finish_left_row(plan.kind, found, row, &plan.right) {
                        return Ok(Some(output));
                    }
                }
            }
        }
    }

    /// Returns the next batch of pending pairs.
    fn emit(&mut self) -> Option<Batch> {
        let pairs = self.pending.as_mut()?;
        let right = self.rows.as_ref().expect("materialized before joining");
        let to = pairs.left.len().min(pairs.from + 8 * BATCH_ROWS);
        let (l, r) = (&pairs.left[pairs.from..to], &pairs.right[pairs.from..to]);
        let is_semi_or_anti = matches!(self.plan.kind, JoinKind::Semi | JoinKind::Anti);
        let columns = if is_semi_or_anti { &[][..] } else { &right.columns[..] };
        let fitting = count_fitting_pairs(&pairs.left_batch.columns, l, columns, r);
        if fitting == 0 {
            self.pending = None;
            return None;
        }
        pairs.from += fitting;
        Some(join_rows(&pairs.left_batch, &l[..fitting], columns, self.plan.right.kinds(), &r[..fitting]))
    }
}

impl Operator for NestedLoop {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            if self.spilled.is_some() {
                return self.next_spilled(cx).await;
            }
            if self.rows.is_none() {
                let (rows, is_complete) = materialize(&mut self.right, self.plan.right.kinds(), cx).await?;
                if !is_complete {
                    self.spill(rows, cx).await?;
                    return self.next_spilled(cx).await;
                }
                if let JoinKind::Right | JoinKind::Full = self.plan.kind {
                    self.matched = vec![false; rows.rows];
                }
                self.left_done = rows.rows == 0 && matches!(self.plan.kind, JoinKind::Inner | JoinKind::Semi);
                self.rows = Some(rows);
            }
            loop {
                cx.yield_now().await?;
                if let Some(joined) = self.emit() {
                    return Ok(Some(joined));
                }
                if let Some((batch, from)) = self.current.take() {
                    let (pairs, to) = self.join(&batch, from, cx)?;
                    self.pending = Some(pairs);
                    if to < batch.rows {
                        self.current = Some((batch, to));
                    }
                    continue;
                }
                if !self.left_done {
                    match self.left.next(cx).await? {
                        Some(batch) if batch.is_empty() => {}
                        Some(batch) => self.current = Some((batch.compact(), 0)),
                        None => self.left_done = true,
                    }
                    continue;
                }
                let right = self.rows.as_ref().expect("materialized before joining");
                if !self.matched.is_empty() {
                    let unmatched = (self.next_unmatched..right.rows).filter(|r| !self.matched[*r]);
                    let rows: Vec<u32> = unmatched.take(BATCH_ROWS).map(|r| r as u32).collect();
                    if let Some(last) = rows.last() {
                        self.next_unmatched = *last as usize + 1;
                        let kinds = self.plan.left.kinds();
                        let mut columns: Vec<Arc<Column>> =
                            kinds.iter().map(|kind| Arc::new(null_column(*kind, rows.len()))).collect();
                        columns.extend(right.gather(&rows).columns);
                        return Ok(Some(Batch::new(columns, rows.len())));
                    }
                }
                return Ok(None);
            }
        })
    }

    fn set_demand(&mut self, rows: usize) {
        self.left.set_demand(crate::join_demand(rows));
    }
}

impl SpilledRightSide {
    fn rewind(&mut self) {
        (self.scan, self.row, self.found) = (RunScan::new(self.run.clone()), 0, false);
    }

    /// Returns the next right rows that never matched, for right and full joins.
    fn next_unmatched(&mut self, plan: &NestedLoopPlan) -> Result<Option<Batch>> {
        let Some(matched) = &self.matched else { return Ok(None) };
        while let Some(right_batch) = self.scan.read()? {
            let rows = (0..right_batch.rows as u32).filter(|i| !matched.get(self.row + *i as usize));
            let rows: Vec<u32> = rows.collect();
            self.row += right_batch.rows;
            if !rows.is_empty() {
                let kinds = plan.left.kinds().iter();
                let mut columns: Vec<Arc<Column>> =
                    kinds.map(|kind| Arc::new(null_column(*kind, rows.len()))).collect();
                columns.extend(right_batch.columns.iter().map(|c| Arc::new(c.gather(&rows))));
                return Ok(Some(Batch::new(columns, rows.len())));
            }
        }
        Ok(None)
    }
}

impl RowMatches {
    fn next(&mut self) -> Option<Batch> {
        if self.matches.is_empty() {
            return None;
        }
        let rest = self.matches.split_off(count_fitting(&self.row, &self.right, &self.matches));
        let current = std::mem::replace(&mut self.matches, rest);
        Some(join_one_row(&self.row, &self.right, &current))
    }
}

/// Returns the positions of the rows in the dense batch `right` that match `row`.
fn find_matches(row: &Batch, right: &Batch, on: Option<&Program>, cx: &Context<'_>) -> Result<Vec<u32>> {
    let mut rows: Vec<u32> = (0..right.rows as u32).collect();
    let Some(on) = on else { return Ok(rows) };
    let mut matches = Vec::new();
    while !rows.is_empty() {
        // Evaluate in chunks, because `row` may be large and is copied for each pair.
        let rest = rows.split_off(count_fitting(row, right, &rows));
        let pairs = join_one_row(row, right, &rows);
        matches.extend(on.select(cx.eval, &pairs)?.into_iter().map(|i| rows[i as usize]));
        rows = rest;
    }
    Ok(matches)
}

/// Returns how many of `rows`, each joined with `row`, fit in one batch. Always at least 1.
fn count_fitting(row: &Batch, right: &Batch, rows: &[u32]) -> usize {
    let left_part = row.columns.iter().map(|c| c.heap_size(0)).sum::<usize>();
    let mut bytes = 0;
    let fits = |i: &&u32| {
        bytes += left_part + right.columns.iter().map(|c| c.heap_size(**i as usize)).sum::<usize>();
        bytes <= BATCH_BYTES
    };
    rows.iter().take_while(fits).count().clamp(1, rows.len().max(1))
}

/// Joins the single row `row` with each of `rows`.
fn join_one_row(row: &Batch, right: &Batch, rows: &[u32]) -> Batch {
    let zeroes = vec![0; rows.len()];
    let left_part = row.columns.iter().map(|c| Arc::new(c.gather(&zeroes)));
    let columns = left_part.chain(right.columns.iter().map(|c| Arc::new(c.gather(rows)))).collect();
    Batch::new(columns, rows.len())
}

/// Returns the output, if any, that a semi, anti or outer join produces for a left row after the
/// right side is exhausted.
fn finish_left_row(kind: JoinKind, found: bool, mut row: Batch, right: &PlanRef) -> Option<Batch> {
    let yields = match kind {
        JoinKind::Semi => found,
        JoinKind::Anti | JoinKind::Left | JoinKind::Full => !found,
        JoinKind::Inner | JoinKind::Right => false,
    };
    if !matches!(kind, JoinKind::Semi | JoinKind::Anti) {
        row.columns.extend(right.kinds().iter().map(|kind| Arc::new(null_column(*kind, 1))));
    }
    yields.then_some(row)
}

pub struct LateralJoinPlan {
    /// Neither `Right` nor `Full`.
    pub kind: JoinKind,
    pub left: PlanRef,
    /// Runs once per left row, unless there is a `rescan`.
    pub right: PlanRef,
    /// If set, `right` is materialized as the CTE of this scan, which runs in its place.
    pub rescan: Option<CteScanPlan>,
    /// Correlation parameters: each slot number with the expression that computes its value from
    /// the left row.
    pub slots: Vec<(usize, Program)>,
    /// The index lookups with which the right side starts.
    pub(crate) lookups: Vec<IndexLookup>,
    /// The join condition, evaluated on the left columns followed by the right columns.
    pub on: Option<Program>,
}

struct LateralJoin {
    plan: Arc<LateralJoinPlan>,
    exec_state: ExecState,
    left: InputReader,
    /// The current left batch and the index of its current row.
    current: Option<(Batch, usize)>,
    prefetched: PrefetchProgress,
    /// The running right side for that row.
    right: Option<LateralRightSide>,
    pairs: Option<RowMatches>,
    demand: usize,
    has_right_rows: bool,
}

/// One execution of the right side of a LATERAL join.
struct LateralRightSide {
    operator: Box<dyn Operator>,
    /// The slot values for this left row. They are restored before each batch because other
    /// operators may use the same slots in between: an inlined CTE is copied to each reference
    /// together with its slot numbers.
    slot_values: Vec<Datum>,
    /// Whether the left row has matched.
    found: bool,
}

impl Plan for Arc<LateralJoinPlan> {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        Box::new(LateralJoin {
            plan: self.clone(),
            exec_state: match &self.rescan {
                Some(scan) => exec_state.with_cte(scan.number, &self.right),
                None => exec_state.clone(),
            },
            left: InputReader::new(self.left.open(exec_state), false)
                .growing_if(self.lookups.iter().any(|lookup| lookup.spans_buckets)),
            current: None,
            prefetched: PrefetchProgress::default(),
            right: None,
            pairs: None,
            demand: ALL_ROWS,
            has_right_rows: false,
        })
    }
}

/// Evaluates the correlation parameters on `row` and stores them in the context.
pub fn set_slots(slots: &[(usize, Program)], cx: &mut Context<'_>, row: &[Datum]) -> Result<()> {
    for (slot, program) in slots {
        let value = program.eval_row(cx.eval, row)?;
        cx.eval.outer[*slot] = value;
    }
    Ok(())
}

impl Operator for LateralJoin {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let plan = self.plan.clone();
            let mut values = Vec::new();
            loop {
                cx.check_cancel()?;
                if let Some(joined) = self.pairs.as_mut().and_then(RowMatches::next) {
                    return Ok(Some(joined));
                }
                let Some((batch, i)) = &mut self.current else {
                    match self.left.next(cx).await? {
                        Some(batch) if batch.is_empty() => {}
                        Some(batch) => self.current = Some((batch, 0)),
                        None => return Ok(None),
                    }
                    self.prefetched = PrefetchProgress::default();
                    continue;
                };
                let right = match &mut self.right {
                    Some(right) => {
                        for ((slot, _), value) in plan.slots.iter().zip(&right.slot_values) {
                            cx.eval.outer[*slot].clone_from(value);
                        }
                        right
                    }
                    None => {
                        if self.prefetched.is_due(*i, cx.txn) {
                            self.prefetched.end =
                                prefetch_correlated(cx, (&plan.lookups, &plan.slots), batch, *i).await?;
                        }
                        read_row(batch, *i, &mut values);
                        set_slots(&plan.slots, cx, &values)?;
                        let slot_values =
                            plan.slots.iter().map(|(slot, _)| cx.eval.outer[*slot].clone()).collect();
                        let operator = match &plan.rescan {
                            Some(scan) => scan.open(&self.exec_state),
                            None => plan.right.open(&self.exec_state),
                        };
                        self.right.insert(LateralRightSide { operator, slot_values, found: false })
                    }
                };
                let row = crate::operator::limit::slice(batch.clone(), *i, *i + 1).compact();
                let needs_one_match = matches!(plan.kind, JoinKind::Semi | JoinKind::Anti);
                right.operator.set_demand(if needs_one_match { 1 } else { self.demand });
                let next =
                    if needs_one_match && right.found { None } else { right.operator.next(cx).await? };
                match next {
                    Some(right_batch) => {
                        self.has_right_rows = true;
                        let right_batch = right_batch.compact();
                        let matches = find_matches(&row, &right_batch, plan.on.as_ref(), cx)?;
                        right.found |= !matches.is_empty();
                        self.pairs =
                            (!needs_one_match).then_some(RowMatches { row, right: right_batch, matches });
                    }
                    None if plan.rescan.is_some() && plan.kind == JoinKind::Inner && !self.has_right_rows => {
                        return Ok(None);
                    }
                    None => {
                        let found = right.found;
                        self.right = None;
                        *i += 1;
                        if *i == batch.rows {
                            self.current = None;
                        }
                        if let Some(output) = finish_left_row(plan.kind, found, row, &plan.right) {
                            return Ok(Some(output));
                        }
                    }
                }
            }
        })
    }

    fn set_demand(&mut self, rows: usize) {
        self.demand = rows;
        self.left.set_demand(crate::join_demand(rows), false);
    }
}
