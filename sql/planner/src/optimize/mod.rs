//! The query optimizer, which turns a logical plan into a physical plan.
//!
//! It first applies rewrite rules and then makes cost-based choices. The passes, in order:
//!
//! 1. Column positions are replaced with ids ([`columns`]).
//! 2. Predicate pushdown ([`rules::pushdown`]), which also turns subqueries into joins.
//! 3. Select lists move above LIMIT ([`rules::late_projection`]).
//! 4. Column pruning ([`rules::prune`]), which also removes unused joins.
//! 5. Physical planning ([`physical`]), which chooses access paths ([`access`]) and the order and
//!    methods of joins ([`join`]) from the estimates in [`cost`].
//!
//! Constants have already been folded by [`crate::lower`]. Builds with debug assertions check the
//! plan after each pass ([`validate`]).

mod access;
mod columns;
pub(crate) mod cost;
mod explain;
mod join;
pub(crate) mod leakproof;
mod physical;
mod point;
mod properties;
pub(crate) mod rules;
mod validate;
pub(crate) mod walk;

pub(crate) use access::TableColumns;
pub use cost::system_view::required_values;

pub use access::implication::implies;
pub(crate) use access::implication::implies_with;
pub use access::index_conditions::filter_without_recheck;
pub use cost::{has_outgrown, refresh_table_estimate, table_rows};
pub use explain::document::{DocumentValue, Fields, Measurements, explain_document};
pub use explain::explain;
pub use join::hash::filters_build_side;
pub use leakproof::{is_leakproof, is_safe_to_speculate};
pub use point::classify_point_plan;
pub use walk::height;

use cairn_sql_catalog::session::CatalogSession;

use self::validate::validated;
use crate::plan::PlanSettings;
use crate::plan::logical::Plan;
use crate::plan::physical::{Node, Op};

/// Returns the number of correlation slots that a plan needs in the execution context.
pub fn slot_count(node: &Node) -> usize {
    let own_slots = match &node.op {
        Op::LateralJoin { slots, .. } | Op::Apply { slots, .. } => {
            slots.iter().map(|(slot, _)| slot + 1).max()
        }
        Op::Update { recheck, .. }
        | Op::Delete { recheck, .. }
        | Op::Merge { recheck, .. }
        | Op::LockRows { recheck: Some(recheck), .. } => Some(recheck.slot_count),
        _ => None,
    };
    crate::plan::physical::children(node).into_iter().map(slot_count).chain(own_slots).max().unwrap_or(0)
}

/// Optimizes a logical plan. `first_free_slot` is the lowest correlation slot that is not in use
/// outside this plan.
pub fn optimize(plan: Plan, settings: &PlanSettings, first_free_slot: usize) -> Node {
    let schema = plan.schema.clone();
    if let Some(source) = settings.values.as_ref().and_then(|values| values.session.catalog()) {
        cost::refresh_estimates(&plan, &*source);
    }
    let first_free_slot = walk::first_free_slot(&plan).max(first_free_slot);
    let cx = &columns::Context::new(settings);
    let plan = validated("lowering", columns::assign_ids(cx, plan));
    let output = plan.schema.clone();
    let plan = validated("pushdown", rules::pushdown::push_down(cx, plan, Vec::new()));
    let plan = validated("late projection", rules::late_projection::apply(cx, plan));
    let plan = validated("pruning", rules::prune::prune_exactly(cx, plan, &output));
    Node { schema, ..physical::PhysicalPlanner::new(cx, first_free_slot).build_node(&plan) }
}
