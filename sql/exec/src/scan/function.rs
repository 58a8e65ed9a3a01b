//! The FunctionScan operator, which runs set-returning functions in FROM or in a select list.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::replication_slot::check_no_writes;
use cairn_sql_expr::func::table::Rows;
use cairn_sql_expr::func::{AsyncOp, Builtin, ReplicationOp, TableFunction};
use cairn_sql_expr::{Program, ResolvedRoutine};
use cairn_sql_types::batch::{BATCH_BYTES, BATCH_ROWS, Batch, Column};
use cairn_sql_types::packed64::from_unsigned;
use cairn_sql_types::{Datum, Result, TypeKind, interrupt};

use crate::context::RowsCall;
use crate::large_object::call_lo_function;
use crate::logical_message::emit_message;
use crate::snapshot::export_snapshot;
use crate::spill::RowBuffer;
use crate::{ALL_ROWS, Context, ExecState, Operator, Plan};

/// Returns the rows of several functions side by side, as in ROWS FROM. Shorter results are padded
/// with NULLs.
pub struct FunctionScanPlan {
    pub sources: Vec<FunctionSource>,
    /// Whether to append a row number (WITH ORDINALITY).
    pub ordinality: bool,
    /// Types of the output columns.
    pub kinds: Arc<[TypeKind]>,
}

/// A function or expression that produces rows.
pub enum FunctionSource {
    /// A set-returning function with its arguments.
    Call(&'static TableFunction, Vec<Program>),
    /// A built-in function that can block, with its arguments. Produces one row with one column.
    Blocking(&'static Builtin, AsyncOp, Vec<Program>),
    /// A user-defined function with its arguments. If the flag is true, each field of the result
    /// becomes a separate column.
    Routine(Arc<ResolvedRoutine>, Vec<Program>, bool),
    /// An expression. Produces one row with one column.
    Value(Program),
}

struct FunctionScan {
    plan: Arc<FunctionScanPlan>,
    /// The remaining rows and the column count of each source. `None` until the first call.
    rows: Option<Vec<(Rows, usize)>>,
    /// Number of rows returned so far.
    count: i64,
    suspended: Vec<SuspendedSource>,
    demand: usize,
}

/// A user-defined function that has returned only some of its rows.
struct SuspendedSource {
    /// The position among the sources.
    position: usize,
    call: RowsCall,
    /// The number of its returned rows that the scan has not read.
    unread: usize,
}

impl Plan for Arc<FunctionScanPlan> {
    fn open(&self, _: &ExecState) -> Box<dyn Operator> {
        Box::new(FunctionScan {
            plan: self.clone(),
            rows: None,
            count: 0,
            suspended: Vec::new(),
            demand: ALL_ROWS,
        })
    }
}

impl FunctionScan {
    /// Calls each source and returns an iterator over its rows, with its column count.
    async fn start_sources(&mut self, cx: &mut Context<'_>) -> Result<Vec<(Rows, usize)>> {
        let values = |programs: &[Program], cx: &Context<'_>| -> Result<Vec<Datum>> {
            programs.iter().map(|p| p.eval_row(cx.eval, &[])).collect()
        };
        let mut started = Vec::with_capacity(self.plan.sources.len());
        for source in &self.plan.sources {
            if let (Some(attempt), FunctionSource::Blocking(_, op, _)) = (&cx.txn.options.attempt, source)
                && !matches!(op, AsyncOp::Lock { .. })
            {
                return Err(attempt.decline(cairn_txn::shipping::DeclineReason::SessionState).into());
            }
            let value = match source {
                FunctionSource::Call(function, args) => {
                    let args = values(args, cx)?;
                    let rows = match function.async_op {
                        Some(op) => {
                            if op == AsyncOp::Replication(ReplicationOp::CreateSlot) {
                                check_no_writes(cx.txn)?;
                            }
                            cx.txn.release_unused_locks().await?;
                            buffer_rows(produce_rows(cx, function, op, &args).await?)
                        }
                        None => function.rows(cx.eval, &args)?,
                    };
                    started.push((rows, function.columns.len()));
                    continue;
                }
                FunctionSource::Blocking(_, AsyncOp::ExportSnapshot, _) => {
                    Datum::text(export_snapshot(cx.txn).await?)
                }
                FunctionSource::Blocking(function, AsyncOp::AssignedXid, _) => {
                    assigned_xid(cx, function.result)
                }
                FunctionSource::Blocking(_, AsyncOp::EmitMessage, args) => {
                    let args = values(args, cx)?;
                    if args.iter().any(Datum::is_null) {
                        Datum::Null
                    } else {
                        emit_message(cx, &args).await?
                    }
                }
                FunctionSource::Blocking(function, AsyncOp::LargeObject(call), args) => {
                    let args = values(args, cx)?;
                    let is_null = args.iter().any(Datum::is_null);
                    if is_null {
                        Datum::Null
                    } else {
                        call_lo_function(cx, (function.name, *call), &args).await?
                    }
                }
                FunctionSource::Blocking(function, wait, args) => {
                    let args = values(args, cx)?;
                    let is_null = function.strict && args.iter().any(Datum::is_null);
                    // The function may wait (invariant `no-wait-with-unused-locks`).
                    cx.txn.release_unused_locks().await?;
                    if is_null {
                        Datum::Null
                    } else if let Some(result) = crate::advisory::lock_in_worker(cx.txn, *wait, &args).await?
                    {
                        result
                    } else {
                        cx.eval.session.wait(*wait, &args).await?
                    }
                }
                FunctionSource::Routine(called, args, expands) => {
                    let args = values(args, cx)?;
                    let mut call = RowsCall {
                        called: called.clone(),
                        args,
                        expands: *expands,
                        demand: self.demand,
                        suspended: None,
                    };
                    let rows = cx.call_for_rows(&mut call).await?;
                    if call.suspended.is_some() {
                        self.suspended.push(SuspendedSource {
                            position: started.len(),
                            call,
                            unread: rows.rows() as usize,
                        });
                    }
                    let width = if *expands { called.columns.len() } else { 1 };
                    started.push((buffer_rows(rows), width));
                    continue;
                }
                FunctionSource::Value(value) => value.eval_row(cx.eval, &[])?,
            };
            started.push((Box::new(std::iter::once(Ok(vec![value]))), 1));
        }
        Ok(started)
    }
}

/// Has the session execute a function, and collects all its rows.
async fn produce_rows(
    cx: &Context<'_>,
    function: &TableFunction,
    op: AsyncOp,
    args: &[Datum],
) -> Result<RowBuffer> {
    let kinds: Arc<[TypeKind]> = function.columns.iter().map(|(_, kind)| *kind).collect();
    let (mut buffer, mut rows, mut bytes) = (RowBuffer::new(kinds.clone()), Vec::new(), 0);
    let mut flush = |rows: &mut Vec<Vec<Datum>>| {
        let mut columns: Vec<Column> = kinds.iter().map(|kind| Column::new(*kind, rows.len())).collect();
        let count = rows.len();
        for row in rows.drain(..) {
            columns.iter_mut().zip(&row).for_each(|(column, value)| column.push(value));
        }
        buffer.push(Batch::new(columns.into_iter().map(Arc::new).collect(), count), cx)
    };
    let mut sink = |row: Vec<Datum>| -> Result<()> {
        bytes += row.iter().map(Datum::heap_size).sum::<usize>();
        rows.push(row);
        if rows.len() >= BATCH_ROWS || bytes >= BATCH_BYTES {
            bytes = 0;
            cx.check_cancel()?;
            flush(&mut rows)?;
        }
        Ok(())
    };
    cx.eval.session.produce_rows(op, args, &mut sink).await?;
    if !rows.is_empty() {
        flush(&mut rows)?;
    }
    Ok(buffer)
}

/// Returns an iterator over the rows of a buffer.
fn buffer_rows(rows: RowBuffer) -> Rows {
    let (mut next, mut batch, mut row_index) = (0, None::<Batch>, 0);
    Box::new(std::iter::from_fn(move || {
        loop {
            if let Some(batch) = batch.as_ref().filter(|batch| row_index < batch.rows) {
                row_index += 1;
                return Some(Ok(batch.row(row_index - 1)));
            }
            match rows.read(next) {
                Ok(Some(read)) => (batch, next, row_index) = (Some(read), next + 1, 0),
                Ok(None) => return None,
                Err(error) => return Some(Err(error)),
            }
        }
    }))
}

/// Reads the next row of every source into `row`. Returns false if all sources are exhausted.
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
            cx.yield_now().await?;
            if self.rows.is_none() {
                self.rows = Some(self.start_sources(cx).await?);
            }
            let sources = self.rows.as_mut().expect("the sources were started above");
            for source in &mut self.suspended {
                if source.unread == 0 {
                    source.call.demand = self.demand;
                    let rows = cx.call_for_rows(&mut source.call).await?;
                    source.unread = rows.rows() as usize;
                    sources[source.position].0 = buffer_rows(rows);
                }
            }
            self.suspended.retain(|source| source.call.suspended.is_some());
            let max_rows = self.suspended.iter().map(|source| source.unread).fold(BATCH_ROWS, usize::min);
            let mut columns: Vec<Column> = self.plan.kinds.iter().map(|k| Column::new(*k, 64)).collect();
            let (mut rows, mut bytes, mut row) = (0, 0, Vec::new());
            // Limit the batch by size too: an array can share one large value among many elements,
            // and each row copies it.
            while rows < max_rows && bytes < BATCH_BYTES && interrupt::catch(|| next_row(sources, &mut row))?
            {
                bytes += row.iter().map(Datum::heap_size).sum::<usize>();
                cairn_sql_types::memory::check_copy(bytes)?;
                self.count += 1;
                if self.plan.ordinality {
                    row.push(Datum::Int8(self.count));
                }
                columns.iter_mut().zip(&row).for_each(|(column, value)| column.push(value));
                rows += 1;
            }
            self.suspended.iter_mut().for_each(|source| source.unread -= rows);
            Ok((rows > 0).then(|| Batch::new(columns.into_iter().map(Arc::new).collect(), rows)))
        })
    }

    fn set_demand(&mut self, rows: usize) {
        self.demand = rows;
    }
}

/// Returns the transaction's ID as an `xid8` or a `bigint`. Every transaction has one from its
/// start, but clients rely on NULL to learn that PostgreSQL would not have assigned one yet.
fn assigned_xid(cx: &Context<'_>, kind: TypeKind) -> Datum {
    if !(crate::needs_xid(cx.txn) || cx.eval.session.has_xid()) {
        return Datum::Null;
    }
    let id = cx.eval.full_xid();
    Datum::Int8(if kind == TypeKind::Xid8 { from_unsigned(id) } else { id as i64 })
}
