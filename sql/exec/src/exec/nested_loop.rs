//! Nested loops: every pair of rows; and LATERAL, where the right side runs anew for each left row.
//!
//! A right side that does not fit into memory is read from a temporary file for each left row: the order of the left
//! side is the join's.

use std::sync::Arc;

use cairn_kv::seam::BoxFuture;

use super::hash_join::{extend_pairs, join_rows, nulls};
use super::row_hash::{Materialized, fitting_pairs, materialize};
use super::scan::read_row;
use super::spill::{Run, RunScan, TempFile};
use super::{Context, Meters, Operator, Plan, PlanRef};
use crate::Result;
use crate::batch::{BATCH_BYTES, BATCH_ROWS, Batch, Bitmap, Column};
use crate::expr::Program;
use crate::plan::physical::JoinKind;
use crate::types::Datum;

/// A nested-loop join.
pub struct NestedLoopPlan {
    /// Kind.
    pub kind: JoinKind,
    /// Left.
    pub left: PlanRef,
    /// Right, materialized.
    pub right: PlanRef,
    /// Over left ++ right.
    pub on: Option<Program>,
}

struct NestedLoop {
    plan: Arc<NestedLoopPlan>,
    left: Box<dyn Operator>,
    right: Box<dyn Operator>,
    rows: Option<Materialized>,
    matched: Vec<bool>,
    /// The left batch at work and its next row.
    current: Option<(Batch, usize)>,
    /// Pairs not yet returned: some rows of the left batch and matches into both sides.
    pending: Option<Pairs>,
    left_done: bool,
    unmatched: usize,
    /// The right side where it is too large.
    spilled: Option<Spilled>,
}

/// A right side in a temporary file, and how far it has been read.
struct Spilled {
    run: Arc<Run>,
    scan: RunScan,
    /// Rows read of it in this pass.
    row: usize,
    /// Its rows that have found a match, where that matters.
    matched: Option<Bitmap>,
    /// Whether the left row at work has found one.
    found: bool,
    pairs: Option<RowPairs>,
}

/// A left row and the right rows that it matches, as far as they have not been returned.
struct RowPairs {
    row: Batch,
    right: Batch,
    matches: Vec<u32>,
}

/// Row numbers of pairs: `u32::MAX` on the right is a row of NULLs.
struct Pairs {
    part: Batch,
    left: Vec<u32>,
    right: Vec<u32>,
    from: usize,
}

impl Plan for Arc<NestedLoopPlan> {
    fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        Box::new(NestedLoop {
            plan: self.clone(),
            left: self.left.open(meters),
            right: self.right.open(meters),
            rows: None,
            matched: Vec::new(),
            current: None,
            pending: None,
            left_done: false,
            unmatched: 0,
            spilled: None,
        })
    }
}

impl NestedLoop {
    /// Pairs of left rows of a dense batch from `from` on: as many as give about a batch of pairs.
    fn join(&mut self, batch: &Batch, from: usize, cx: &Context<'_>) -> Result<(Pairs, usize)> {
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
        let part = super::limit::slice(batch.clone(), from, to).compact();
        let kinds = self.plan.right.kinds();
        if let Some(on) = &self.plan.on {
            let mut kept = (Vec::new(), Vec::new());
            // One left row may have more pairs than are wanted in memory at once.
            let mut at = 0;
            while at < left_rows.len() {
                cx.check_cancel()?;
                let to = left_rows.len().min(at + 8 * BATCH_ROWS);
                let (l, r) = (&left_rows[at..to], &right_rows[at..to]);
                let fitting = fitting_pairs(&part.columns, l, &right.columns, r);
                let (l, r) = (&l[..fitting], &r[..fitting]);
                let pairs = join_rows(&part, l, &right.columns, kinds, r);
                for i in on.select(cx.eval, &pairs)? {
                    kept.0.push(l[i as usize]);
                    kept.1.push(r[i as usize]);
                }
                at += fitting;
            }
            (left_rows, right_rows) = kept;
        }
        if !self.matched.is_empty() {
            for row in &right_rows {
                self.matched[*row as usize] = true;
            }
        }
        let (left, right) = extend_pairs(self.plan.kind, to - from, left_rows, right_rows);
        Ok((Pairs { part, left, right, from: 0 }, to))
    }

    /// Writes the right side into a temporary file; `first` are its rows read so far.
    async fn spill(&mut self, first: Materialized, cx: &mut Context<'_>) -> Result<()> {
        let file = TempFile::create(cx)?;
        let mut run = Run::new(file, self.plan.right.kinds().clone(), cx.memory.piece(4));
        run.append_batch(&first.into_batch())?;
        while let Some(batch) = self.right.next(cx).await? {
            run.append_batch(&batch.compact())?;
            cx.breathe().await?;
        }
        let run = run.finish()?;
        let counts = matches!(self.plan.kind, JoinKind::Right | JoinKind::Full);
        let matched = counts.then(|| Bitmap::zeroes(run.rows()));
        let scan = RunScan::new(run.clone());
        self.spilled = Some(Spilled { scan, run, row: 0, matched, found: false, pairs: None });
        Ok(())
    }

    /// The next rows where the right side is in a temporary file: one left row after the other meets all of it.
    async fn next_of_spilled(&mut self, cx: &mut Context<'_>) -> Result<Option<Batch>> {
        let plan = self.plan.clone();
        loop {
            cx.breathe().await?;
            let right = self.spilled.as_mut().expect("it has been written");
            if let Some(joined) = right.pairs.as_mut().and_then(RowPairs::next) {
                return Ok(Some(joined));
            }
            let Some((batch, i)) = &mut self.current else {
                if self.left_done {
                    return right.unmatched(&plan);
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
            let row = super::limit::slice(batch.clone(), *i, *i + 1).compact();
            // For the first match of a semi-join and of an anti-join nothing more has to be read.
            let decided = right.found && matches!(plan.kind, JoinKind::Semi | JoinKind::Anti);
            let piece = if decided { None } else { right.scan.read()? };
            match piece {
                Some(piece) => {
                    let matches = matches(&row, &piece, plan.on.as_ref(), cx)?;
                    if let Some(matched) = &mut right.matched {
                        matches.iter().for_each(|m| matched.set(right.row + *m as usize));
                    }
                    right.row += piece.rows;
                    right.found |= !matches.is_empty();
                    if !matches!(plan.kind, JoinKind::Semi | JoinKind::Anti) {
                        right.pairs = Some(RowPairs { row, right: piece, matches });
                    }
                }
                None => {
                    let found = right.found;
                    right.rewind();
                    *i += 1;
                    if *i == batch.rows {
                        self.current = None;
                    }
                    if let Some(alone) = alone(plan.kind, found, row, &plan.right) {
                        return Ok(Some(alone));
                    }
                }
            }
        }
    }

    /// The next batch of pending pairs.
    fn emit(&mut self) -> Option<Batch> {
        let pairs = self.pending.as_mut()?;
        let right = self.rows.as_ref().expect("materialized before joining");
        let to = pairs.left.len().min(pairs.from + 8 * BATCH_ROWS);
        let (l, r) = (&pairs.left[pairs.from..to], &pairs.right[pairs.from..to]);
        let only_left = matches!(self.plan.kind, JoinKind::Semi | JoinKind::Anti);
        let columns = if only_left { &[][..] } else { &right.columns[..] };
        let fitting = fitting_pairs(&pairs.part.columns, l, columns, r);
        if fitting == 0 {
            self.pending = None;
            return None;
        }
        pairs.from += fitting;
        Some(join_rows(&pairs.part, &l[..fitting], columns, self.plan.right.kinds(), &r[..fitting]))
    }
}

impl Operator for NestedLoop {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            if self.spilled.is_some() {
                return self.next_of_spilled(cx).await;
            }
            if self.rows.is_none() {
                let (rows, all) = materialize(&mut self.right, self.plan.right.kinds(), cx).await?;
                if !all {
                    self.spill(rows, cx).await?;
                    return self.next_of_spilled(cx).await;
                }
                if let JoinKind::Right | JoinKind::Full = self.plan.kind {
                    self.matched = vec![false; rows.rows];
                }
                self.rows = Some(rows);
            }
            loop {
                cx.breathe().await?;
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
                    let unmatched = (self.unmatched..right.rows).filter(|r| !self.matched[*r]);
                    let rows: Vec<u32> = unmatched.take(BATCH_ROWS).map(|r| r as u32).collect();
                    if let Some(last) = rows.last() {
                        self.unmatched = *last as usize + 1;
                        let kinds = self.plan.left.kinds();
                        let mut columns: Vec<Arc<Column>> =
                            kinds.iter().map(|kind| Arc::new(nulls(*kind, rows.len()))).collect();
                        columns.extend(right.gather(&rows).columns);
                        return Ok(Some(Batch::new(columns, rows.len())));
                    }
                }
                return Ok(None);
            }
        })
    }
}

impl Spilled {
    fn rewind(&mut self) {
        (self.scan, self.row, self.found) = (RunScan::new(self.run.clone()), 0, false);
    }

    /// The next rows that have found no match, where that matters.
    fn unmatched(&mut self, plan: &NestedLoopPlan) -> Result<Option<Batch>> {
        let Some(matched) = &self.matched else { return Ok(None) };
        while let Some(piece) = self.scan.read()? {
            let rows = (0..piece.rows as u32).filter(|i| !matched.get(self.row + *i as usize));
            let rows: Vec<u32> = rows.collect();
            self.row += piece.rows;
            if !rows.is_empty() {
                let kinds = plan.left.kinds().iter();
                let mut columns: Vec<Arc<Column>> =
                    kinds.map(|kind| Arc::new(nulls(*kind, rows.len()))).collect();
                columns.extend(piece.columns.iter().map(|c| Arc::new(c.gather(&rows))));
                return Ok(Some(Batch::new(columns, rows.len())));
            }
        }
        Ok(None)
    }
}

impl RowPairs {
    fn next(&mut self) -> Option<Batch> {
        if self.matches.is_empty() {
            return None;
        }
        let rest = self.matches.split_off(fitting(&self.row, &self.right, &self.matches));
        let now = std::mem::replace(&mut self.matches, rest);
        Some(pair(&self.row, &self.right, &now))
    }
}

/// The rows of a dense batch that match one row.
fn matches(row: &Batch, right: &Batch, on: Option<&Program>, cx: &Context<'_>) -> Result<Vec<u32>> {
    let mut rows: Vec<u32> = (0..right.rows as u32).collect();
    let Some(on) = on else { return Ok(rows) };
    let mut matches = Vec::new();
    while !rows.is_empty() {
        // The one row may be large, and is repeated for each pair.
        let rest = rows.split_off(fitting(row, right, &rows));
        let pairs = pair(row, right, &rows);
        matches.extend(on.select(cx.eval, &pairs)?.into_iter().map(|i| rows[i as usize]));
        rows = rest;
    }
    Ok(matches)
}

/// How many of the rows make a batch beside the one row.
fn fitting(row: &Batch, right: &Batch, rows: &[u32]) -> usize {
    let own = row.columns.iter().map(|c| c.heap_size(0)).sum::<usize>();
    let mut bytes = 0;
    let fits = |i: &&u32| {
        bytes += own + right.columns.iter().map(|c| c.heap_size(**i as usize)).sum::<usize>();
        bytes <= BATCH_BYTES
    };
    rows.iter().take_while(fits).count().clamp(1, rows.len().max(1))
}

/// One row beside each of some rows.
fn pair(row: &Batch, right: &Batch, rows: &[u32]) -> Batch {
    let zeroes = vec![0; rows.len()];
    let own = row.columns.iter().map(|c| Arc::new(c.gather(&zeroes)));
    let columns = own.chain(right.columns.iter().map(|c| Arc::new(c.gather(rows)))).collect();
    Batch::new(columns, rows.len())
}

/// What a left row yields by itself when the whole right side has been seen.
fn alone(kind: JoinKind, found: bool, mut row: Batch, right: &PlanRef) -> Option<Batch> {
    let yields = match kind {
        JoinKind::Semi => found,
        JoinKind::Anti | JoinKind::Left | JoinKind::Full => !found,
        JoinKind::Inner | JoinKind::Right => false,
    };
    if !matches!(kind, JoinKind::Semi | JoinKind::Anti) {
        row.columns.extend(right.kinds().iter().map(|kind| Arc::new(nulls(*kind, 1))));
    }
    yields.then_some(row)
}

/// A LATERAL join.
pub struct LateralPlan {
    /// Inner or Left.
    pub kind: JoinKind,
    /// Left.
    pub left: PlanRef,
    /// Right, run for each left row.
    pub right: PlanRef,
    /// Slots and their values over the left row.
    pub slots: Vec<(usize, Program)>,
    /// Over left ++ right.
    pub on: Option<Program>,
}

struct Lateral {
    plan: Arc<LateralPlan>,
    meters: Meters,
    left: Box<dyn Operator>,
    /// The left batch at work and its row at work.
    current: Option<(Batch, usize)>,
    /// The right side for that row.
    right: Option<Right>,
    pairs: Option<RowPairs>,
}

/// The right side of a LATERAL join for one left row.
struct Right {
    operator: Box<dyn Operator>,
    /// What the slots hold for that row. Other operators may use the same ones between two batches: a table of
    /// WITH that is copied to its readers is copied with its slots.
    outer: Vec<Datum>,
    /// Whether the row has found a match.
    found: bool,
}

impl Plan for Arc<LateralPlan> {
    fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        Box::new(Lateral {
            plan: self.clone(),
            meters: meters.clone(),
            left: self.left.open(meters),
            current: None,
            right: None,
            pairs: None,
        })
    }
}

/// Sets slots of the context from a row.
pub fn set_slots(slots: &[(usize, Program)], cx: &mut Context<'_>, row: &[Datum]) -> Result<()> {
    for (slot, program) in slots {
        let value = program.eval_row(cx.eval, row)?;
        cx.eval.outer[*slot] = value;
    }
    Ok(())
}

impl Operator for Lateral {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let plan = self.plan.clone();
            let mut values = Vec::new();
            loop {
                cx.check_cancel()?;
                if let Some(joined) = self.pairs.as_mut().and_then(RowPairs::next) {
                    return Ok(Some(joined));
                }
                let Some((batch, i)) = &mut self.current else {
                    match self.left.next(cx).await? {
                        Some(batch) if batch.is_empty() => {}
                        Some(batch) => self.current = Some((batch.compact(), 0)),
                        None => return Ok(None),
                    }
                    continue;
                };
                let right = match &mut self.right {
                    Some(right) => {
                        for ((slot, _), value) in plan.slots.iter().zip(&right.outer) {
                            cx.eval.outer[*slot].clone_from(value);
                        }
                        right
                    }
                    None => {
                        read_row(batch, *i, &mut values);
                        set_slots(&plan.slots, cx, &values)?;
                        let outer = plan.slots.iter().map(|(slot, _)| cx.eval.outer[*slot].clone()).collect();
                        let operator = plan.right.open(&self.meters);
                        self.right.insert(Right { operator, outer, found: false })
                    }
                };
                let row = super::limit::slice(batch.clone(), *i, *i + 1).compact();
                match right.operator.next(cx).await? {
                    Some(piece) => {
                        let piece = piece.compact();
                        let matches = matches(&row, &piece, plan.on.as_ref(), cx)?;
                        right.found |= !matches.is_empty();
                        self.pairs = Some(RowPairs { row, right: piece, matches });
                    }
                    None => {
                        let found = right.found;
                        self.right = None;
                        *i += 1;
                        if *i == batch.rows {
                            self.current = None;
                        }
                        if let Some(alone) = alone(plan.kind, found, row, &plan.right) {
                            return Ok(Some(alone));
                        }
                    }
                }
            }
        })
    }
}
