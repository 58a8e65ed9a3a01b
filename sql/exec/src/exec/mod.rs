//! Execution of physical plans.
//!
//! [`compile`] turns a physical plan into a [`PlanRef`] once: expressions become programs, tables
//! get their storage layouts. A `PlanRef` is immutable, shared through the plan cache, and opened
//! for each execution into a tree of [`Operator`]s. Operators are pulled, a batch at a time, own
//! their state and get everything else through the [`Context`] of the call, so that a suspended
//! portal keeps its tree between calls. Statements on single rows by key take [`direct`] instead.

mod aggregate;
mod append;
mod apply;
pub mod bulk;
mod compile;
mod conditional;
pub mod context;
mod cursor;
mod decode;
pub mod direct;
mod distinct;
mod filter;
mod fold;
mod function_scan;
mod glance;
mod hash_join;
pub mod large_object;
mod limit;
pub mod load;
mod lock_rows;
mod lookup_join;
mod merge;
mod modify;
mod nested_loop;
pub mod node;
mod noted;
mod parallel;
mod partitions;
mod policies;
mod recursive;
pub mod references;
mod row_hash;
mod row_order;
mod scan;
mod set_op;
mod sieve;
pub mod snapshot;
mod sort;
pub mod spill;
mod system_scan;
mod term_scan;
pub mod triggers;
mod values;
mod wanted;
pub mod whole_table;
mod window;
mod with;
pub mod writer;

use std::sync::Arc;

use cairn_kv::seam::BoxFuture;
use parking_lot::Mutex;

use crate::Result;
use crate::batch::Batch;
use crate::types::TypeKind;

pub use compile::compile;
pub use context::{Context, Memory, RoutineInvoker};
pub use node::ExecEnv;
use wanted::Wanted;

/// A running step of a plan.
pub trait Operator: Send {
    /// The next rows; `None` at the end, after which it is not called again.
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>>;
    /// Rows with other keys are not wanted: they may be left out. Said before the first row is asked for.
    fn narrow(&mut self, _wanted: &Wanted) {}
}

/// A compiled step of a plan.
trait Plan: Send + Sync {
    /// Begins an execution.
    fn open(&self, meters: &Meters) -> Box<dyn Operator>;
}

/// A compiled step with its place in the plan.
#[derive(Clone)]
pub struct PlanRef {
    plan: Arc<dyn Plan>,
    /// Number of the node, in the order in which EXPLAIN prints them.
    number: usize,
    /// Types of the output columns.
    kinds: Arc<[TypeKind]>,
}

impl PlanRef {
    /// Begins an execution of the step and those below it.
    pub fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        let operator = self.plan.open(meters);
        match &meters.counts {
            None => operator,
            Some(counts) => {
                Box::new(Metered { operator, number: self.number, counts: counts.clone(), open: false })
            }
        }
    }

    /// Types of the output columns.
    pub fn kinds(&self) -> &Arc<[TypeKind]> {
        &self.kinds
    }
}

impl Plan for PlanRef {
    fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        PlanRef::open(self, meters)
    }
}

/// What a step did, for EXPLAIN ANALYZE.
#[derive(Clone, Copy, Debug, Default)]
pub struct Meter {
    /// Rows it returned, over all its executions.
    pub rows: u64,
    /// How often it was executed.
    pub loops: u64,
    /// Nanoseconds in it and below it.
    pub nanos: u64,
    /// Nanoseconds until its first row.
    pub first_nanos: u64,
}

/// What the steps of one execution share: where they are measured, if they are, the tables of WITH, and what has been
/// written, where several of them write.
#[derive(Clone, Default)]
pub struct Meters {
    counts: Option<Arc<Mutex<Vec<Meter>>>>,
    tables: Option<Arc<with::Tables>>,
    writes: Option<writer::Writes>,
}

impl Meters {
    /// Measuring `nodes` steps.
    pub fn on(nodes: usize) -> Meters {
        Meters { counts: Some(Arc::new(Mutex::new(vec![Meter::default(); nodes]))), ..Meters::default() }
    }

    /// What was measured, by node.
    pub fn read(&self) -> Vec<Meter> {
        self.counts.as_ref().map(|m| m.lock().clone()).unwrap_or_default()
    }
}

struct Metered {
    operator: Box<dyn Operator>,
    number: usize,
    counts: Arc<Mutex<Vec<Meter>>>,
    open: bool,
}

impl Operator for Metered {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let clock = cx.node.db().store().env().clock.clone();
            let start = clock.monotonic_nanos();
            let batch = self.operator.next(cx).await?;
            let nanos = clock.monotonic_nanos().saturating_sub(start);
            let mut counts = self.counts.lock();
            let meter = &mut counts[self.number];
            meter.nanos += nanos;
            if !std::mem::replace(&mut self.open, true) {
                meter.loops += 1;
                meter.first_nanos += nanos;
            }
            meter.rows += batch.as_ref().map_or(0, |b| b.len() as u64);
            Ok(batch)
        })
    }

    fn narrow(&mut self, wanted: &Wanted) {
        self.operator.narrow(wanted);
    }
}
