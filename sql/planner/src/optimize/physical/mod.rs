//! Physical planning: converts logical operators to physical ones and chooses among alternatives by
//! cost.
//!
//! Planning is top-down. Each operator passes the order and row limit that it would like
//! ([`RequiredProperties`]) to its input, and gets back a [`Path`] with the order that it actually
//! provides. The limit applies only to a path that provides the order.

mod grouping;
mod limit;
mod modify;
mod path;
mod project;
mod recheck;
mod scan;
mod sets;
mod sort;
mod subquery;

pub use limit::limit_existence_scans;
pub use path::Path;
pub use project::project_node;
pub use sort::{order_of, sort_keys};

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use cairn_sql_catalog::settings::OptimizerRule;

use super::access::RequiredProperties;
use super::columns::{Context, IdPlan};
use crate::plan::logical::Op as Logical;
use crate::plan::physical::Node;

/// Number of planned operators after which no input is planned a second time. Otherwise the
/// alternatives for nested subqueries would take exponential time.
const MAX_PLANNED_OPERATORS: usize = 10_000;

/// Builds physical plans from logical ones.
pub struct PhysicalPlanner<'a> {
    pub cx: &'a Context<'a>,
    next_slot: Cell<usize>,
    planned_operators: Cell<usize>,
    /// The estimated rows of each CTE, by its number.
    cte_rows: RefCell<BTreeMap<usize, f64>>,
}

impl<'a> PhysicalPlanner<'a> {
    pub fn new(cx: &'a Context<'a>, first_free_slot: usize) -> PhysicalPlanner<'a> {
        let next_slot = Cell::new(first_free_slot);
        PhysicalPlanner { cx, next_slot, planned_operators: Cell::new(0), cte_rows: RefCell::default() }
    }

    /// Plans for all rows, with exactly the columns of the plan's schema.
    pub fn build_node(&self, plan: &IdPlan) -> Node {
        self.build_exactly(plan, &RequiredProperties::default()).node
    }

    /// Like [`PhysicalPlanner::build`], with exactly the columns of the plan's schema.
    pub fn build_exactly(&self, plan: &IdPlan, required: &RequiredProperties) -> Path {
        self.select(self.build(plan, required), &plan.schema)
    }

    /// Returns a path with at least the columns of the plan's schema, in any order.
    pub fn build(&self, plan: &IdPlan, required: &RequiredProperties) -> Path {
        cairn_sql_types::interrupt::checkpoint();
        self.planned_operators.set(self.planned_operators.get() + 1);
        match &plan.op {
            Logical::Values { .. }
            | Logical::Scan { .. }
            | Logical::TreeScan { .. }
            | Logical::SystemScan { .. }
            | Logical::FunctionScan { .. }
            | Logical::CteScan { .. } => self.scan(plan, Vec::new(), required),
            Logical::Barrier { input } => self.build(input, required),
            Logical::Filter { .. } => self.filter(plan, required),
            Logical::Project { input, exprs } => {
                let wanted = required.substitute(&plan.schema, exprs).within(&input.schema);
                let path = self.build(input, &wanted);
                // `project` renames only whole sort keys, not the distance inside an approximate
                // one.
                let is_nearest = wanted.approximate_key().is_some() && path.is_sorted_by(&wanted.order);
                let path = self.project(path, exprs, &plan.schema);
                if is_nearest { path.with_order(&required.order) } else { path }
            }
            Logical::Join { .. } => self.join(plan, required),
            Logical::LateralJoin { .. } => self.lateral_join(plan, required),
            Logical::Apply { .. } => self.apply(plan, required),
            Logical::Conditional { .. } => self.conditional(plan, required),
            Logical::Aggregate { .. } => self.aggregate(plan, required),
            Logical::Distinct { input, on } => self.distinct(input, on, required),
            Logical::Window { .. } => self.window(plan),
            Logical::Sort { input, keys } => self.sort(input, keys, required.limit),
            Logical::Limit { .. } => self.limit(plan),
            Logical::Append { inputs } => self.append(inputs, &plan.schema, required, None, false),
            Logical::SetOp { .. } | Logical::Recursive { .. } => self.set_operation(plan),
            Logical::With { tables, input } => self.with_ctes(tables, input, required),
            Logical::Insert { input, .. }
            | Logical::Update { input, .. }
            | Logical::Delete { input, .. }
            | Logical::Merge { input, .. } => self.modify(plan, input),
            Logical::LockRows { .. } => self.lock_rows(plan, required),
        }
    }

    /// Returns true if a rule may plan an input again, to look for a cheaper alternative.
    pub fn may_try(&self, rule: OptimizerRule) -> bool {
        self.cx.is_enabled(rule) && self.planned_operators.get() < MAX_PLANNED_OPERATORS
    }

    /// Allocates a correlation slot.
    pub fn new_slot(&self) -> usize {
        self.next_slot.replace(self.next_slot.get() + 1)
    }
}
