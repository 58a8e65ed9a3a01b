//! From logical to physical plans: rules that rewrite, then a choice by cost.
//!
//! In order: [`pushdown`] (with [`simplify`] and [`semijoin`]), [`prune`], [`join_order`], then [`physical`], which
//! chooses accesses ([`access`]) and methods of joining by the estimates of [`estimate`] and [`keys`]. Constants
//! are folded when expressions are bound.

mod access;
mod conditions;
mod direct;
mod estimate;
mod explain;
mod explain_document;
mod extremes;
mod family;
mod groups;
mod implication;
mod join_order;
mod keys;
mod late_columns;
mod leakproof;
mod once;
mod physical;
mod prune;
mod pushdown;
mod semijoin;
mod simplify;
mod union;
pub(crate) mod walk;

pub use direct::direct;
pub use estimate::{has_outgrown, measure_table, table_rows};
pub use explain::explain;
pub use explain_document::{Measured, explain_document};
pub use implication::implies;
pub use walk::height;

use std::cell::Cell;

use crate::catalog::session::CatalogSession;
use crate::plan::PlanSettings;
use crate::plan::logical::Plan;
use crate::plan::physical::{Node, Op};

/// How many slots of the execution context a plan uses.
pub fn slots(node: &Node) -> usize {
    let own = match &node.op {
        Op::LateralJoin { slots, .. } => slots.iter().map(|(slot, _)| slot + 1).max(),
        _ => None,
    };
    crate::plan::physical::children(node).into_iter().map(slots).chain(own).max().unwrap_or(0)
}

/// Optimizes a plan. `first`: from which slot of the execution context on nobody else uses them.
pub fn optimize(plan: Plan, settings: &PlanSettings, first: usize) -> Node {
    let schema = plan.schema.clone();
    if let Some(source) = settings.values.as_ref().and_then(|values| values.session.catalog()) {
        estimate::measure(&plan, &*source);
    }
    let plan = pushdown::push(plan, Vec::new());
    let all = (0..schema.len()).collect();
    let (plan, _) = prune::exactly(plan, &all);
    let plan = join_order::reorder(plan);
    let slots = Cell::new(walk::slots(&plan).max(first));
    let mut node = physical::Builder { settings, slots }.build(plan, &access::Wish::default()).node;
    node.schema = schema;
    node
}
