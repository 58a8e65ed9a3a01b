//! Functions that make rows: in FROM, and in select lists.

use std::sync::Arc;

use cairn_kv::seam::BoxFuture;

use super::large_object::serve;
use super::spill::Buffer;
use super::{Context, Meters, Operator, Plan};
use crate::Result;
use crate::batch::{BATCH_BYTES, BATCH_ROWS, Batch, Column};
use crate::exec::snapshot::export_snapshot;
use crate::expr::{Called, Program};
use crate::func::table::Rows;
use crate::func::{Builtin, TableFunction, Wait};
use crate::interrupt;
use crate::types::{Datum, TypeKind};

/// Functions whose rows stand beside each other.
pub struct FunctionScanPlan {
    /// What makes the rows.
    pub sources: Vec<Source>,
    /// Their number follows.
    pub ordinality: bool,
    /// Types of the output.
    pub kinds: Arc<[TypeKind]>,
}

/// What makes rows.
pub enum Source {
    /// A set-returning function with its arguments.
    Call(&'static TableFunction, Vec<Program>),
    /// A function that waits with its arguments: one row of one value.
    Waits(&'static Builtin, Wait, Vec<Program>),
    /// A user's function with its arguments; whether each of its columns is one here.
    Routine(Arc<Called>, Vec<Program>, bool),
    /// One row of one value.
    Value(Program),
}

struct FunctionScan {
    plan: Arc<FunctionScanPlan>,
    /// The rows to come of each source, and how many columns they have; absent before the first.
    rows: Option<Vec<(Rows, usize)>>,
    /// Number of rows so far.
    count: i64,
}

impl Plan for Arc<FunctionScanPlan> {
    fn open(&self, _: &Meters) -> Box<dyn Operator> {
        Box::new(FunctionScan { plan: self.clone(), rows: None, count: 0 })
    }
}

impl FunctionScanPlan {
    /// Begins what has rows; the others return one.
    async fn begin(&self, cx: &mut Context<'_>) -> Result<Vec<(Rows, usize)>> {
        let values = |programs: &[Program], cx: &Context<'_>| -> Result<Vec<Datum>> {
            programs.iter().map(|p| p.eval_row(cx.eval, &[])).collect()
        };
        let mut begun = Vec::with_capacity(self.sources.len());
        for source in &self.sources {
            let value = match source {
                Source::Call(function, args) => {
                    begun.push((function.rows(cx.eval, &values(args, cx)?)?, function.columns.len()));
                    continue;
                }
                Source::Waits(_, Wait::Snapshot, _) => Datum::text(Box::pin(export_snapshot(cx.txn)).await?),
                Source::Waits(function, Wait::Object(call), args) => {
                    let args = values(args, cx)?;
                    let is_null = args.iter().any(Datum::is_null);
                    if is_null { Datum::Null } else { serve(cx, (function.name, *call), &args).await? }
                }
                Source::Waits(function, wait, args) => {
                    let args = values(args, cx)?;
                    let is_null = function.strict && args.iter().any(Datum::is_null);
                    if is_null { Datum::Null } else { cx.eval.session.wait(*wait, &args).await? }
                }
                Source::Routine(called, args, expands) => {
                    let args = values(args, cx)?;
                    let rows = cx.call_for_rows(called.clone(), args, *expands).await?;
                    let width = if *expands { called.columns.len() } else { 1 };
                    begun.push((rows_of(rows), width));
                    continue;
                }
                Source::Value(value) => value.eval_row(cx.eval, &[])?,
            };
            begun.push((Box::new(std::iter::once(Ok(vec![value]))), 1));
        }
        Ok(begun)
    }
}

/// The rows of a buffer, one after the other.
fn rows_of(rows: Buffer) -> Rows {
    let (mut next, mut batch, mut at) = (0, None::<Batch>, 0);
    Box::new(std::iter::from_fn(move || {
        loop {
            if let Some(batch) = batch.as_ref().filter(|batch| at < batch.rows) {
                at += 1;
                return Some(Ok(batch.row(at - 1)));
            }
            match rows.read(next) {
                Ok(Some(read)) => (batch, next, at) = (Some(read), next + 1, 0),
                Ok(None) => return None,
                Err(error) => return Some(Err(error)),
            }
        }
    }))
}

/// The next row of all sources together; false where none has any left.
fn next_row(sources: &mut [(Rows, usize)], row: &mut Vec<Datum>) -> Result<bool> {
    row.clear();
    let mut found = false;
    for (rows, width) in sources {
        match rows.next() {
            Some(values) => {
                row.extend(values?);
                found = true;
            }
            None => {
                *rows = Box::new(std::iter::empty());
                row.extend(std::iter::repeat_n(Datum::Null, *width));
            }
        }
    }
    Ok(found)
}

impl Operator for FunctionScan {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            cx.breathe().await?;
            if self.rows.is_none() {
                self.rows = Some(self.plan.begin(cx).await?);
            }
            let sources = self.rows.as_mut().expect("just made");
            let mut columns: Vec<Column> = self.plan.kinds.iter().map(|k| Column::new(*k, 64)).collect();
            let (mut rows, mut bytes, mut row) = (0, 0, Vec::new());
            // What an array has once may stand in each of its places.
            while rows < BATCH_ROWS
                && bytes < BATCH_BYTES
                && interrupt::catch(|| next_row(sources, &mut row))?
            {
                bytes += row.iter().map(Datum::heap_size).sum::<usize>();
                crate::memory::check_copy(bytes)?;
                self.count += 1;
                if self.plan.ordinality {
                    row.push(Datum::Int8(self.count));
                }
                columns.iter_mut().zip(&row).for_each(|(column, value)| column.push(value));
                rows += 1;
            }
            Ok((rows > 0).then(|| Batch::new(columns.into_iter().map(Arc::new).collect(), rows)))
        })
    }
}
