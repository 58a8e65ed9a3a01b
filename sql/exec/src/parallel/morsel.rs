//! Applies a function to an operator's input in parallel, one morsel at a time.
//!
//! A morsel is a run of consecutive input rows that is large enough to be worth a task (Leis et
//! al., "Morsel-Driven Parallelism", SIGMOD 2014).

use std::sync::Arc;

use cairn_kv::tunable;
use cairn_sql_expr::{EvalContext, Scalar};
use cairn_sql_planner::plan::physical::{Node, Op, children};
use cairn_sql_types::Result;
use cairn_sql_types::batch::Batch;

use super::{TASK_ROWS, TaskQueue, max_workers};
use crate::{Context, Operator};

/// Size at which a morsel ends, even if it has fewer than [`TASK_ROWS`] rows. A task should stop
/// producing output at this size too.
pub const MORSEL_BYTES: usize = 1 << 20;

/// Read-ahead per thread, in morsels.
const MORSELS_PER_THREAD: usize = 2;

/// Computes the result for the batches of one morsel.
type MorselFn<T> = Arc<dyn Fn(&[Batch], &EvalContext) -> Result<T> + Send + Sync>;

/// Reads ahead in an input, and returns the results for its morsels in input order.
pub struct MorselMap<T> {
    queue: TaskQueue<T>,
    function: MorselFn<T>,
    /// Maximum number of pending morsels.
    read_ahead: usize,
    is_input_done: bool,
}

impl<T: Send + 'static> MorselMap<T> {
    /// Returns `None` if the settings allow no workers, or if `work_mem` is too small for the input
    /// and output of 2 morsels.
    pub fn new(
        cx: &Context<'_>,
        function: impl Fn(&[Batch], &EvalContext) -> Result<T> + Send + Sync + 'static,
    ) -> Option<MorselMap<T>> {
        let workers = max_workers(cx.eval);
        let read_ahead = ((workers + 1) * MORSELS_PER_THREAD).min(cx.memory.limit() / (2 * MORSEL_BYTES));
        if workers == 0 || read_ahead < 2 {
            return None;
        }
        Some(MorselMap {
            queue: TaskQueue::new(cx.eval),
            function: Arc::new(function),
            read_ahead,
            is_input_done: false,
        })
    }

    /// Returns the result for the next morsel, or `None` if there are no more.
    pub async fn next(&mut self, input: &mut dyn Operator, cx: &mut Context<'_>) -> Result<Option<T>> {
        while !self.is_input_done && self.queue.pending() < self.read_ahead {
            let (mut morsel, mut rows, mut bytes) = (Vec::new(), 0, 0);
            while rows < tunable!(TASK_ROWS) && bytes < MORSEL_BYTES {
                cx.check_cancel()?;
                let Some(batch) = input.next(cx).await? else {
                    self.is_input_done = true;
                    break;
                };
                rows += batch.len();
                bytes += batch.memory();
                morsel.push(batch);
            }
            if !morsel.is_empty() {
                let function = self.function.clone();
                self.queue.submit(cx.node, move |eval| function(&morsel, eval));
            }
        }
        self.queue.next(cx).await
    }

    /// Stops reading the input. [`MorselMap::next`] still returns the pending results.
    pub fn stop_reading(&mut self) {
        self.read_ahead = 0;
    }

    pub fn is_input_done(&self) -> bool {
        self.is_input_done
    }
}

/// Returns whether rows can be fetched from a plan before they are needed, without side effects.
pub fn allows_read_ahead(node: &Node) -> bool {
    let own = match &node.op {
        // It has consumed its right input before it returns the first row.
        Op::HashJoin { left, residual, keeps_order: false, .. } => {
            return !residual.iter().any(Scalar::is_volatile) && allows_read_ahead(left);
        }
        Op::TableScan { filter: condition, .. }
        | Op::LookupJoin { residual: condition, .. }
        | Op::NestedLoopJoin { on: condition, .. } => !condition.iter().any(Scalar::is_volatile),
        Op::Filter { predicate, .. } => !predicate.is_volatile(),
        Op::Project { exprs, .. } => !exprs.iter().any(Scalar::is_volatile),
        Op::Apply { has_effects, .. } => !has_effects,
        Op::Values { rows } => !rows.iter().flatten().any(Scalar::is_volatile),
        Op::Append { .. } | Op::Sort { .. } => true,
        // It has consumed its whole input before it returns the first row.
        Op::Aggregate { is_sorted: false, calls, .. } => {
            return !calls.iter().any(|call| call.function.calls_routines());
        }
        _ => false,
    };
    own && children(node).into_iter().all(allows_read_ahead)
}
