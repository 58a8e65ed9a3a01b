//! Sort, and the first rows of a sort.
//!
//! Rows are sorted in memory; where there are too many, `work_mem` of them at a time becomes a sorted run in a
//! temporary file, and the runs are merged.

use std::cmp::Ordering;
use std::sync::Arc;

use cairn_kv::seam::BoxFuture;

use super::merge::{Merge, fan_in};
use super::row_hash::{Materialized, fitting_pairs};
use super::spill::{Run, TempFile};
use super::wanted::{Edge, Wanted, What};
use super::{Context, Meters, Operator, Plan, PlanRef};
use crate::Result;
use crate::batch::{BATCH_ROWS, Batch, Column};
use crate::expr::Program;
use crate::interrupt;
use crate::types::TypeKind;

/// A compiled sort key.
pub struct Key {
    /// What to sort by.
    pub program: Program,
    /// Descending.
    pub descending: bool,
    /// NULLs first.
    pub nulls_first: bool,
}

/// A sort.
pub struct SortPlan {
    /// Input.
    pub input: PlanRef,
    /// Keys.
    pub keys: Arc<[Key]>,
    /// How many of the first rows are wanted.
    pub limit: Option<u64>,
}

/// A column to sort by.
#[derive(Clone, Copy)]
pub struct SortColumn {
    /// Position.
    pub index: usize,
    /// Descending.
    pub descending: bool,
    /// NULLs first.
    pub nulls_first: bool,
}

struct Sort {
    input: Box<dyn Operator>,
    keys: Arc<[Key]>,
    /// Columns of the input, and after them the keys that are none of them: each is computed once.
    kinds: Arc<[TypeKind]>,
    width: usize,
    columns: Arc<[SortColumn]>,
    limit: Option<u64>,
    sorted: Option<Sorted>,
}

enum Sorted {
    Memory { rows: Batch, order: Vec<u32>, next: usize },
    Merged { runs: Merge, left: u64 },
}

impl Plan for SortPlan {
    fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        let mut kinds = self.input.kinds().to_vec();
        let width = kinds.len();
        let place = |key: &Key| {
            let index = key.program.as_column().unwrap_or_else(|| {
                kinds.push(key.program.ty().kind);
                kinds.len() - 1
            });
            SortColumn { index, descending: key.descending, nulls_first: key.nulls_first }
        };
        let columns = self.keys.iter().map(place).collect();
        Box::new(Sort {
            input: self.input.open(meters),
            keys: self.keys.clone(),
            kinds: kinds.into(),
            width,
            columns,
            limit: self.limit,
            sorted: None,
        })
    }
}

/// Sorts rows of these types by some of their columns; equal ones keep their order.
pub fn sorted(
    input: Box<dyn Operator>,
    kinds: Arc<[TypeKind]>,
    columns: Arc<[SortColumn]>,
) -> Box<dyn Operator> {
    Box::new(Sort {
        input,
        keys: Arc::new([]),
        width: kinds.len(),
        kinds,
        columns,
        limit: None,
        sorted: None,
    })
}

/// A top-n keeps at most this many times its limit before it throws rows away.
const SLACK: usize = 4;

impl Sort {
    async fn sort(&mut self, cx: &mut Context<'_>) -> Result<Sorted> {
        let limit = self.limit.and_then(|l| usize::try_from(l).ok()).filter(|l| *l <= 1 << 20);
        let mut kept = Materialized::new(&self.kinds);
        let mut runs = Vec::new();
        let mut file = None;
        // The last of the first rows, once there are as many as are wanted: what does not come before it is none of them.
        let mut last: Option<Batch> = None;
        let edge = limit.and_then(|_| self.tell_input());
        loop {
            let batch = self.input.next(cx).await?;
            cx.check_cancel()?;
            let done = batch.is_none();
            if let Some(batch) = batch {
                let mut batch = batch.compact();
                for key in self.keys.iter().filter(|key| key.program.as_column().is_none()) {
                    let computed = key.program.eval(cx.eval, &batch)?;
                    batch.columns.push(computed);
                }
                if let Some(last) = &last {
                    let comes_before = |i: &u32| compare(&self.columns, &batch, *i as usize, last, 0).is_lt();
                    let first: Vec<u32> = (0..batch.rows as u32).filter(comes_before).collect();
                    batch = gather(&batch, &first);
                }
                kept.push(&batch);
            }
            let full = kept.bytes + kept.rows * size_of::<u32>() > cx.memory.limit();
            let many = limit.is_some_and(|limit| kept.rows >= (limit * SLACK).max(4 * BATCH_ROWS));
            if !done && !full && !many {
                continue;
            }
            let rows = kept.into_batch();
            let mut order = interrupt::catch(|| Ok(self.order(&rows)))?;
            order.truncate(limit.unwrap_or(usize::MAX));
            if done && runs.is_empty() {
                return Ok(Sorted::Memory { rows, order, next: 0 });
            }
            kept = Materialized::new(&self.kinds);
            if !done && order.len() <= rows.rows / 2 {
                if limit == Some(order.len()) {
                    last = order.last().map(|row| gather(&rows, &[*row]));
                    if let (Some(edge), Some(last)) = (&edge, &last) {
                        edge.move_to(last.columns[self.columns[0].index].get(0));
                    }
                }
                kept.push(&gather(&rows, &order));
                continue;
            }
            let file = match &file {
                Some(file) => file,
                None => file.insert(TempFile::create(cx)?),
            };
            let mut run = Run::new(Arc::clone(file), self.kinds.clone(), cx.memory.piece(fan_in(cx)));
            let columns: Vec<&Column> = rows.columns.iter().map(Arc::as_ref).collect();
            for part in order.chunks(8 * BATCH_ROWS) {
                run.append(&columns, part)?;
                cx.breathe().await?;
            }
            runs.push(run.finish()?);
            if done {
                break;
            }
        }
        let runs = Merge::of_runs(runs, &self.kinds, &self.columns, cx).await?;
        Ok(Sorted::Merged { runs, left: self.limit.unwrap_or(u64::MAX) })
    }

    /// Tells the input that only the first rows are wanted; where they end is known later. `None`: the first key is none of its
    /// columns.
    fn tell_input(&mut self) -> Option<Arc<Edge>> {
        let first = self.columns.first().filter(|first| first.index < self.width)?;
        let edge = Arc::new(Edge::new(first.descending));
        self.input.narrow(&Wanted { what: What::First(Arc::clone(&edge)), columns: vec![first.index] });
        Some(edge)
    }

    /// The rows' numbers in sorted order; equal rows keep theirs.
    fn order(&self, rows: &Batch) -> Vec<u32> {
        let mut order: Vec<u32> = (0..rows.rows as u32).collect();
        order.sort_by(|a, b| {
            interrupt::checkpoint();
            compare(&self.columns, rows, *a as usize, rows, *b as usize)
        });
        order
    }
}

fn gather(rows: &Batch, order: &[u32]) -> Batch {
    Batch::new(rows.columns.iter().map(|c| Arc::new(c.gather(order))).collect(), order.len())
}

/// Compares row `i` of a batch with row `j` of another.
#[inline]
pub fn compare(keys: &[SortColumn], a: &Batch, i: usize, b: &Batch, j: usize) -> Ordering {
    for key in keys {
        let (x, y) = (&a.columns[key.index], &b.columns[key.index]);
        let order = match (x.is_null(i), y.is_null(j)) {
            (true, true) => continue,
            (true, false) if key.nulls_first => Ordering::Less,
            (true, false) => Ordering::Greater,
            (false, true) if key.nulls_first => Ordering::Greater,
            (false, true) => Ordering::Less,
            (false, false) => {
                let order = x.compare_rows(i, y, j);
                if key.descending { order.reverse() } else { order }
            }
        };
        if order.is_ne() {
            return order;
        }
    }
    Ordering::Equal
}

impl Operator for Sort {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            if self.sorted.is_none() {
                let sorted = self.sort(cx).await?;
                self.sorted = Some(sorted);
            }
            match self.sorted.as_mut().expect("just sorted") {
                Sorted::Memory { rows, order, next } => {
                    rows.columns.truncate(self.width);
                    let part = &order[*next..order.len().min(*next + BATCH_ROWS)];
                    let part = &part[..fitting_pairs(&rows.columns, part, &[], part)];
                    *next += part.len();
                    Ok((!part.is_empty()).then(|| gather(rows, part)))
                }
                Sorted::Merged { runs, left } => {
                    if *left == 0 {
                        return Ok(None);
                    }
                    let Some(mut batch) = runs.next(cx).await? else { return Ok(None) };
                    batch.columns.truncate(self.width);
                    let rows = (batch.rows as u64).min(*left);
                    *left -= rows;
                    Ok(Some(super::limit::slice(batch, 0, rows as usize)))
                }
            }
        })
    }
}
