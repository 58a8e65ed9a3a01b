//! The part of a plan that can run at a leaseholder, and its execution over some spans.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_sql_catalog::TableDesc;
use cairn_sql_expr::Scalar;
use cairn_sql_planner::plan::OutputColumn;
use cairn_sql_planner::plan::access::Span;
use cairn_sql_planner::plan::physical::{Node, Op, children};
use cairn_sql_types::{Result, Type, TypeKind};
use parking_lot::Mutex;

use super::aggregate::{FirstStage, PartialAggregation};
use crate::compile::compile_fragment;
use crate::scan::decode::scan_column_kind;
use crate::statistics::scans::ScanCounter;
use crate::{ExecState, Operator, PlanRef};

/// A subtree of a plan. Its first scan in preorder is the *driving scan*. Running it once for each
/// part of that scan's spans gives the rows of the subtree, or their partial aggregates.
#[derive(Clone)]
pub(super) struct Fragment {
    pub root: Node,
    /// The node numbers of the scans that read only the buckets of the driving scan.
    pub colocated: Vec<usize>,
    pub first_stage: Option<FirstStage>,
    /// For a fragment with hash joins, the number of buckets to join at a time. It then runs over
    /// whole buckets only. 0 if the driving scan can stop at any key.
    pub buckets_per_pass: usize,
    /// If false, it fails at the first out-of-line value that it needs.
    pub loads_values: bool,
    /// Whether to count the rows of each node, for EXPLAIN ANALYZE.
    pub is_instrumented: bool,
}

/// What a table scan reads.
#[derive(Clone, Default)]
pub(crate) enum ScanRole {
    /// The spans of its access path.
    #[default]
    Whole,
    /// The spans of the slice.
    Driving(Arc<Slice>),
    /// The spans of its access path within the buckets of the slice.
    Colocated(Arc<Slice>),
}

/// The part of the driving scan that one pass of a fragment covers.
pub(crate) struct Slice {
    /// The spans of the pass, until the driving scan takes them.
    spans: Mutex<Vec<Span>>,
    /// What the driving scan has left unread because it ended early.
    pub unread: Mutex<Vec<Span>>,
    /// The first bytes of all spans of the pass.
    buckets: Mutex<Vec<u8>>,
    /// The driving scan ends early once this is set, or at this monotonic time in nanoseconds.
    is_stopped: AtomicBool,
    deadline: Option<u64>,
    pub loads_values: bool,
    /// Counts the entries of the driving scan.
    pub counter: ScanCounter,
}

/// A fragment that is ready to run.
pub(super) struct CompiledFragment {
    plan: PlanRef,
    first_stage: Option<FirstStage>,
    pub slice: Arc<Slice>,
    pub state: ExecState,
}

impl Fragment {
    /// Creates a fragment that returns the rows of a single scan or of lookup joins.
    pub fn new(root: Node) -> Fragment {
        Fragment {
            root,
            colocated: Vec::new(),
            first_stage: None,
            buckets_per_pass: 0,
            loads_values: true,
            is_instrumented: false,
        }
    }

    /// Returns the types of the result columns.
    pub fn kinds(&self) -> Vec<TypeKind> {
        match &self.first_stage {
            Some(stage) => stage.kinds(),
            None => self.root.schema.iter().map(|column| column.ty.kind).collect(),
        }
    }

    /// Compiles it. If it can stop at any key, it does so soon after `deadline`.
    pub fn compile(&self, deadline: Option<u64>) -> Result<CompiledFragment> {
        let slice = Arc::new(Slice {
            spans: Mutex::default(),
            unread: Mutex::default(),
            buckets: Mutex::default(),
            is_stopped: AtomicBool::new(false),
            deadline: deadline.filter(|_| self.buckets_per_pass == 0),
            loads_values: self.loads_values,
            counter: ScanCounter::detached(),
        });
        let driving = nodes(&self.root).iter().position(|node| matches!(node.op, Op::TableScan { .. }));
        let role = |number: usize| match number {
            _ if Some(number) == driving => ScanRole::Driving(slice.clone()),
            _ if self.colocated.contains(&number) => ScanRole::Colocated(slice.clone()),
            _ => ScanRole::Whole,
        };
        let plan = compile_fragment(&self.root, &role)?;
        let state = match self.is_instrumented {
            true => ExecState::instrumented(nodes(&self.root).len()),
            false => ExecState::default(),
        };
        Ok(CompiledFragment { plan, first_stage: self.first_stage.clone(), slice, state })
    }
}

impl CompiledFragment {
    /// Starts a pass over ascending `spans`. The previous pass must have ended.
    pub fn open(&self, spans: Vec<Span>) -> Result<Box<dyn Operator>> {
        let mut buckets: Vec<u8> = spans.iter().map(|span| span.start[0]).collect();
        buckets.dedup();
        (*self.slice.spans.lock(), *self.slice.buckets.lock()) = (spans, buckets);
        let rows = self.plan.open(&self.state);
        Ok(match &self.first_stage {
            Some(stage) => Box::new(PartialAggregation::new(stage, rows)?),
            None => rows,
        })
    }
}

impl Slice {
    /// Takes the spans of the pass.
    pub fn take_spans(&self) -> Vec<Span> {
        std::mem::take(&mut self.spans.lock())
    }

    pub fn buckets(&self) -> Vec<u8> {
        self.buckets.lock().clone()
    }

    /// Asks the driving scan to end early, if the fragment allows that.
    pub(super) fn stop(&self) {
        self.is_stopped.store(self.deadline.is_some(), Ordering::Relaxed);
    }

    /// Returns whether the driving scan should end. `now` returns the monotonic time.
    pub fn should_stop(&self, now: impl FnOnce() -> u64) -> bool {
        self.is_stopped.load(Ordering::Relaxed) || self.deadline.is_some_and(|deadline| now() >= deadline)
    }
}

/// Returns the nodes of a plan in preorder.
pub(super) fn nodes(root: &Node) -> Vec<&Node> {
    let (mut all, mut stack) = (Vec::new(), vec![root]);
    while let Some(node) = stack.pop() {
        all.push(node);
        stack.extend(children(node).into_iter().rev());
    }
    all
}

/// Builds a node without estimates, and derives its columns from its operator.
pub(super) fn new_node(op: Op) -> Node {
    use cairn_sql_planner::plan::physical::JoinKind::{Anti, Semi};
    let types = |node: &Node| -> Vec<Type> { node.schema.iter().map(|column| column.ty).collect() };
    let read = |table: &TableDesc, columns: &[usize]| -> Vec<Type> {
        columns.iter().map(|column| Type::new(scan_column_kind(table, *column))).collect()
    };
    let types = match &op {
        Op::TableScan { table, columns, .. } => read(table, columns),
        Op::Project { exprs, .. } => exprs.iter().map(Scalar::ty).collect(),
        Op::Filter { input, .. }
        | Op::Sort { input, .. }
        | Op::HashJoin { kind: Semi | Anti, left: input, .. }
        | Op::LookupJoin { kind: Semi | Anti, left: input, .. } => types(input),
        Op::HashJoin { left, right, .. } => [types(left), types(right)].concat(),
        Op::LookupJoin { left, table, columns, .. } => [types(left), read(table, columns)].concat(),
        _ => unreachable!("a fragment has no other operators"),
    };
    let schema = types.into_iter().map(|ty| OutputColumn { name: String::new(), ty, source: (0, 0) });
    Node { op, schema: schema.collect(), rows: 0.0, cost: 0.0 }
}
