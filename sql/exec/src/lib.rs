//! The query executor, `COPY`, and automatic statistics.
//!
//! [`compile()`] converts a physical plan into a [`PlanRef`] once: it compiles expressions into
//! programs and resolves the storage layout of each table. A `PlanRef` is immutable and is shared
//! through the plan cache. Each execution opens it into a tree of [`Operator`]s.
//!
//! Execution is pull-based and vectorized: each call of [`Operator::next`] returns one batch of
//! rows. An operator owns its state and receives everything else through the [`Context`] argument,
//! so a suspended portal can keep its operator tree between calls. Statements that access a single
//! row by key bypass the operators and use the fast path in [`point`].

pub mod advisory;
mod aggregate;
pub mod background;
mod compile;
pub mod context;
pub mod copy;
pub mod dml;
mod join;
pub mod large_object;
mod length_columns;
pub mod logical_message;
pub mod node;
mod operator;
pub mod parallel;
mod partitions;
pub mod point;
mod proto;
mod pushdown;
mod row_hash;
pub mod scan;
pub mod snapshot;
pub mod spill;
pub mod statistics;
pub mod vector_index;
mod window;

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_types::batch::Batch;
use cairn_sql_types::{Result, TypeKind};
use parking_lot::Mutex;

use self::scan::runtime_filter::RuntimeFilter;

pub use compile::{compile, compile_cursor};
pub use context::{Context, MemoryAccount, RoutineInvoker};
pub use node::ExecEnv;
pub use operator::sort::{SortColumn, sort_operator};
pub use pushdown::running::{MAX_FRAGMENTS, RunningFragment, RunningFragments};

/// The execution state of a plan node.
pub trait Operator: Send {
    /// Returns the next batch, or `None` at the end. Must not be called again after it returns
    /// `None`.
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>>;
    /// Offers a runtime filter. The operator may omit rows that the filter rejects, but does not
    /// have to. Called before the first call of [`Operator::next`].
    fn push_runtime_filter(&mut self, _filter: &RuntimeFilter) {}
    /// Declares that the consumer may stop after `rows` more rows, at least 1, so that no others
    /// are locked. Applies to each later call of [`Operator::next`]; the initial demand is
    /// [`ALL_ROWS`]. A batch can still be larger. An operator that needs its whole input ignores
    /// this.
    fn set_demand(&mut self, _rows: usize) {}
    /// Declares that the consumer reads all rows, accepts any order, and is fastest if they are in
    /// the order of the primary key. Called before the first call of [`Operator::next`].
    fn prefer_key_order(&mut self) {}
}

/// The demand of a consumer that reads to the end ([`Operator::set_demand`]).
pub const ALL_ROWS: usize = usize::MAX;

/// Returns the demand on an input of which one row may satisfy a demand for `rows`.
fn join_demand(rows: usize) -> usize {
    if rows == ALL_ROWS { ALL_ROWS } else { 1 }
}

/// A compiled plan node.
trait Plan: Send + Sync {
    /// Creates the operator for one execution.
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator>;
}

/// A shared, compiled plan node with its node number and output types.
#[derive(Clone)]
pub struct PlanRef {
    plan: Arc<dyn Plan>,
    /// Position of the node in the order in which EXPLAIN prints nodes.
    number: usize,
    /// Types of the output columns.
    kinds: Arc<[TypeKind]>,
}

impl PlanRef {
    /// Creates the operator tree for one execution of this node and its inputs.
    pub fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        let operator = self.plan.open(exec_state);
        match &exec_state.stats {
            None => operator,
            Some(counts) => Box::new(InstrumentedOperator {
                operator,
                number: self.number,
                stats: counts.clone(),
                started: false,
            }),
        }
    }

    /// Returns the types of the output columns.
    pub fn kinds(&self) -> &Arc<[TypeKind]> {
        &self.kinds
    }
}

impl Plan for PlanRef {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        PlanRef::open(self, exec_state)
    }
}

/// Per-node statistics for EXPLAIN ANALYZE.
#[derive(Clone, Copy, Debug, Default)]
pub struct NodeStats {
    /// Rows returned, summed over all executions.
    pub rows: u64,
    /// Number of executions.
    pub loops: u64,
    /// Time spent in the node, including its inputs.
    pub nanos: u64,
    /// Time until the first batch, summed over all executions.
    pub first_nanos: u64,
    /// Number of responses from leaseholders that have run this node or its inputs.
    pub fragments: u64,
}

/// State shared by all operators of one execution: the EXPLAIN ANALYZE statistics (if enabled), the
/// materialized CTEs, and the rows written so far if the statement has several data-modifying
/// nodes.
#[derive(Clone, Default)]
pub struct ExecState {
    stats: Option<Arc<Mutex<Vec<NodeStats>>>>,
    ctes: Option<Arc<operator::cte::CteScope>>,
    writes: Option<dml::writer::SharedWriteState>,
    /// Set while a cursor resumes a nearest-neighbor search.
    search_position: Option<Arc<vector_index::cursor::SearchPosition>>,
}

impl ExecState {
    /// Creates a state that collects statistics for `nodes` plan nodes.
    pub fn instrumented(nodes: usize) -> ExecState {
        ExecState {
            stats: Some(Arc::new(Mutex::new(vec![NodeStats::default(); nodes]))),
            ..ExecState::default()
        }
    }

    /// Returns the collected statistics, indexed by node number.
    pub fn node_stats(&self) -> Vec<NodeStats> {
        self.stats.as_ref().map(|m| m.lock().clone()).unwrap_or_default()
    }
}

/// Wraps an operator and records its [`NodeStats`].
struct InstrumentedOperator {
    operator: Box<dyn Operator>,
    number: usize,
    stats: Arc<Mutex<Vec<NodeStats>>>,
    started: bool,
}

impl Operator for InstrumentedOperator {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let clock = cx.node.db().store().env().clock.clone();
            let start = clock.monotonic_nanos();
            let batch = self.operator.next(cx).await?;
            let nanos = clock.monotonic_nanos().saturating_sub(start);
            let mut counts = self.stats.lock();
            let node_stats = &mut counts[self.number];
            node_stats.nanos += nanos;
            if !std::mem::replace(&mut self.started, true) {
                node_stats.loops += 1;
                node_stats.first_nanos += nanos;
            }
            node_stats.rows += batch.as_ref().map_or(0, |b| b.len() as u64);
            Ok(batch)
        })
    }

    fn push_runtime_filter(&mut self, filter: &RuntimeFilter) {
        self.operator.push_runtime_filter(filter);
    }

    fn set_demand(&mut self, rows: usize) {
        self.operator.set_demand(rows);
    }

    fn prefer_key_order(&mut self) {
        self.operator.prefer_key_order();
    }
}

/// Returns whether PostgreSQL would have assigned an ID to a transaction for the rows that it has
/// written or locked.
pub fn needs_xid(txn: &cairn_txn::Txn) -> bool {
    txn.has_writes() || txn.locks.has_locked_row && txn.participants.has_locked_rows()
}
