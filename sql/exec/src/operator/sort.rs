//! The Sort operator: in-memory sort, external merge sort and top-N sort.
//!
//! If the input exceeds `work_mem`, each memory load is sorted and written to a temporary file as a
//! run, and the runs are merged. With a LIMIT, the operator periodically discards all but the first
//! N rows, and pushes the N-th key to its input as a runtime filter. The sort is stable.

use std::cmp::Ordering;
use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_expr::Program;
use cairn_sql_types::batch::{BATCH_ROWS, Batch, Column};
use cairn_sql_types::{Result, TypeKind, interrupt};

use super::sample_sort::sorted_order;
use super::sorted_merge::{SortedMerge, fan_in};
use crate::row_hash::{MaterializedRows, count_fitting_pairs};
use crate::scan::runtime_filter::{RuntimeFilter, RuntimeFilterKind, TopNBound};
use crate::spill::{SpillRun, TempFile};
use crate::{Context, ExecState, Operator, Plan, PlanRef};

pub struct SortKeyProgram {
    pub program: Program,
    pub descending: bool,
    pub nulls_first: bool,
}

pub struct SortPlan {
    pub input: PlanRef,
    pub keys: Arc<[SortKeyProgram]>,
    /// Number of leading rows that the parent needs, if known.
    pub limit: Option<u64>,
}

/// A sort key given by column position.
#[derive(Clone, Copy)]
pub struct SortColumn {
    pub index: usize,
    pub descending: bool,
    pub nulls_first: bool,
}

struct Sort {
    input: Box<dyn Operator>,
    keys: Arc<[SortKeyProgram]>,
    /// Types of the `width` input columns, followed by those of the computed sort keys. Each key is
    /// computed once per row.
    kinds: Arc<[TypeKind]>,
    width: usize,
    columns: Arc<[SortColumn]>,
    limit: Option<u64>,
    sorted: Option<SortOutput>,
}

enum SortOutput {
    Memory { rows: Batch, order: Vec<u32>, next: usize },
    Merged { runs: SortedMerge, left: u64 },
}

impl Plan for SortPlan {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        let mut kinds = self.input.kinds().to_vec();
        let width = kinds.len();
        let to_sort_column = |key: &SortKeyProgram| {
            let index = key.program.as_column().unwrap_or_else(|| {
                kinds.push(key.program.ty().kind);
                kinds.len() - 1
            });
            SortColumn { index, descending: key.descending, nulls_first: key.nulls_first }
        };
        let columns = self.keys.iter().map(to_sort_column).collect();
        Box::new(Sort {
            input: self.input.open(exec_state),
            keys: self.keys.clone(),
            kinds: kinds.into(),
            width,
            columns,
            limit: self.limit,
            sorted: None,
        })
    }
}

/// Returns an operator that sorts `input` by `columns`. The sort is stable.
pub fn sort_operator(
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

/// A top-N sort discards rows once it holds this many times its limit.
const TOP_N_BUFFER_FACTOR: usize = 4;

impl Sort {
    async fn sort(&mut self, cx: &mut Context<'_>) -> Result<SortOutput> {
        let limit = self.limit.and_then(|l| usize::try_from(l).ok()).filter(|l| *l <= 1 << 20);
        let mut buffered = MaterializedRows::new(&self.kinds);
        let mut runs = Vec::new();
        let mut file = None;
        // The N-th row so far, once N rows have been seen. A row that does not sort before it can
        // be discarded.
        let mut nth_row: Option<Batch> = None;
        let bound = limit.and_then(|_| self.push_top_n_filter());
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
                if let Some(nth_row) = &nth_row {
                    let comes_before =
                        |i: &u32| compare_sort_keys(&self.columns, &batch, *i as usize, nth_row, 0).is_lt();
                    let first: Vec<u32> =
                        interrupt::catch(|| Ok((0..batch.rows as u32).filter(comes_before).collect()))?;
                    batch = gather(&batch, &first);
                }
                buffered.push(&batch);
            }
            let full = cx.memory.should_spill(buffered.bytes + buffered.rows * size_of::<u32>());
            let should_trim =
                limit.is_some_and(|limit| buffered.rows >= (limit * TOP_N_BUFFER_FACTOR).max(4 * BATCH_ROWS));
            if !done && !full && !should_trim {
                continue;
            }
            let rows = buffered.into_batch();
            let mut order = sorted_order(&self.columns, &rows, cx).await?;
            order.truncate(limit.unwrap_or(usize::MAX));
            if done && runs.is_empty() {
                return Ok(SortOutput::Memory { rows, order, next: 0 });
            }
            buffered = MaterializedRows::new(&self.kinds);
            if !done && order.len() <= rows.rows / 2 {
                if limit == Some(order.len()) {
                    nth_row = order.last().map(|row| gather(&rows, &[*row]));
                    if let (Some(bound), Some(nth_row)) = (&bound, &nth_row) {
                        bound.update(nth_row.columns[self.columns[0].index].get(0));
                    }
                }
                buffered.push(&gather(&rows, &order));
                continue;
            }
            let file = match &file {
                Some(file) => file,
                None => file.insert(TempFile::create(cx)?),
            };
            let mut run =
                SpillRun::new(Arc::clone(file), self.kinds.clone(), cx.memory.buffer_size(fan_in(cx)));
            let columns: Vec<&Column> = rows.columns.iter().map(Arc::as_ref).collect();
            for chunk in order.chunks(8 * BATCH_ROWS) {
                run.append(&columns, chunk)?;
                cx.yield_now().await?;
            }
            runs.push(run.finish()?);
            if done {
                break;
            }
        }
        let runs = SortedMerge::from_runs(runs, &self.kinds, &self.columns, cx).await?;
        Ok(SortOutput::Merged { runs, left: self.limit.unwrap_or(u64::MAX) })
    }

    /// Pushes a top-N runtime filter to the input and returns its bound, which is set later.
    /// Returns `None` if the first sort key is not an input column.
    fn push_top_n_filter(&mut self) -> Option<Arc<TopNBound>> {
        let first = self.columns.first().filter(|first| first.index < self.width)?;
        let bound = Arc::new(TopNBound::new(first.descending));
        self.input.push_runtime_filter(&RuntimeFilter {
            kind: RuntimeFilterKind::TopN(Arc::clone(&bound)),
            columns: vec![first.index],
        });
        Some(bound)
    }
}

fn gather(rows: &Batch, order: &[u32]) -> Batch {
    Batch::new(rows.columns.iter().map(|c| Arc::new(c.gather(order))).collect(), order.len())
}

/// Compares row `i` of a batch with row `j` of another.
#[inline]
pub fn compare_sort_keys(keys: &[SortColumn], a: &Batch, i: usize, b: &Batch, j: usize) -> Ordering {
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
            match self.sorted.as_mut().expect("the input was sorted above") {
                SortOutput::Memory { rows, order, next } => {
                    rows.columns.truncate(self.width);
                    let chunk = &order[*next..order.len().min(*next + BATCH_ROWS)];
                    let chunk = &chunk[..count_fitting_pairs(&rows.columns, chunk, &[], chunk)];
                    *next += chunk.len();
                    Ok((!chunk.is_empty()).then(|| gather(rows, chunk)))
                }
                SortOutput::Merged { runs, left: remaining } => {
                    if *remaining == 0 {
                        return Ok(None);
                    }
                    let Some(mut batch) = runs.next(cx).await? else { return Ok(None) };
                    batch.columns.truncate(self.width);
                    let rows = (batch.rows as u64).min(*remaining);
                    *remaining -= rows;
                    Ok(Some(super::limit::slice(batch, 0, rows as usize)))
                }
            }
        })
    }
}
