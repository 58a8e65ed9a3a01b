//! Runs the right side of a join once for each left row, with the join conditions pushed into it.
//!
//! The left row's values become correlation slots. Predicate pushdown then takes the conditions
//! wherever it would take a comparison with a constant: into nested joins, partitions, UNION ALL,
//! GROUP BY and DISTINCT ON, and to index unions and inverted indexes. It stops at security
//! barriers as usual.

use std::sync::Arc;

use cairn_sql_catalog::settings::OptimizerRule;
use cairn_sql_expr::Scalar;
use cairn_sql_types::{Type, TypeKind};

use super::pushdown::restrict;
use crate::optimize::access::RequiredProperties;
use crate::optimize::access::buckets::tenants_if_fixed;
use crate::optimize::columns::{ColumnId, IdPlan, as_column, columns_of, substitute};
use crate::optimize::cost::operators::{SPAN_REQUEST_COST, existence_cost};
use crate::optimize::join::hash::hash_key;
use crate::optimize::join::is_fence;
use crate::optimize::leakproof::is_safe_to_speculate;
use crate::optimize::physical::{Path, PhysicalPlanner};
use crate::optimize::walk::{has_defined_aggregates, has_effects};
use crate::plan::physical::{ApplyKind, HashedKeys, JoinKind, Node, Op, children};

/// The cost of reading and hashing rows, over that of reading them.
const HASHING_FACTOR: f64 = 2.0;

/// A plan for the matches of one left row.
pub struct Parameterized {
    pub path: Path,
    /// Slot numbers and their values over the left row.
    slots: Vec<(usize, Scalar)>,
}

impl PhysicalPlanner<'_> {
    /// Plans the rows of `right` that satisfy the join conditions. Returns `None` if it must run
    /// only once, or if the conditions cannot enter it.
    pub fn parameterize(
        &self,
        right: &IdPlan,
        on: &[Scalar],
        required: &RequiredProperties,
    ) -> Option<Parameterized> {
        if !self.may_try(OptimizerRule::ParameterizedJoin)
            || is_fence(right)
            || has_effects(right)
            || has_defined_aggregates(right)
            || on.iter().any(Scalar::is_volatile)
        {
            return None;
        }
        let left: Vec<ColumnId> =
            columns_of(on).into_iter().filter(|id| !right.schema.contains(id)).collect();
        let slots: Vec<_> = left.iter().map(|id| (self.new_slot(), self.cx.reference(*id))).collect();
        let outer: Vec<_> =
            slots.iter().map(|(slot, value)| Scalar::Outer { slot: *slot, ty: value.ty() }).collect();
        let predicates = on.iter().map(|predicate| substitute(predicate.clone(), &left, &outer)).collect();
        Some(Parameterized {
            path: self.build(&restrict(self.cx, right.clone(), predicates), required),
            slots,
        })
    }

    /// Returns the keys with which an existence test by `on` can stop probing `right`, if there may
    /// be that many of the `left_rows`. `all` is the plan for all right rows.
    pub fn hashed_keys(
        &self,
        left_rows: f64,
        (right, all): (&Parameterized, &Path),
        on: &[Scalar],
    ) -> Option<Arc<HashedKeys>> {
        let ([on], [(_, slot)]) = (on, &right.slots[..]) else { return None };
        let (left_key, key) = hash_key(self.cx, on, &all.columns)?;
        let after_rows =
            HASHING_FACTOR * all.node.cost / (existence_cost(&right.path.node) + SPAN_REQUEST_COST);
        // The scan of one tenant would need the snapshot of all shards, for little gain.
        let is_useful = after_rows < left_rows && tenants_if_fixed(&all.node).is_none();
        let is_slot = left_key.is_same(slot) && left_key.ty().kind == slot.ty().kind;
        let is_relabeled = as_column(&key).is_some_and(|id| self.cx.ty(id).kind != key.ty().kind);
        (is_useful && is_slot && !is_relabeled && is_safe_to_speculate(&key) && is_safe_scan(&all.node)).then(
            || {
                let id = self.cx.new_column("key", key.ty());
                let keys = self.project(all.clone(), &[key], &[id]).node;
                Arc::new(HashedKeys { keys, after_rows: after_rows as usize })
            },
        )
    }

    pub fn parameterized_join(
        &self,
        kind: JoinKind,
        left: Path,
        right: &Parameterized,
        hashed: Option<Arc<HashedKeys>>,
    ) -> Path {
        let (mut node, slots) =
            (Box::new(right.path.node.clone()), self.slot_values(&right.slots, &left.columns));
        let cost = left.node.rows * (node.cost + SPAN_REQUEST_COST);
        if matches!(kind, JoinKind::Inner | JoinKind::Left) {
            return left.then(self.cx, &right.path.columns, cost, |left, _| Op::LateralJoin {
                kind,
                left,
                right: node,
                slots,
                on: None,
            });
        }
        crate::optimize::physical::limit_existence_scans(&mut node);
        let exists = self.cx.new_column("exists", Type::new(TypeKind::Bool));
        let path = left.then(self.cx, &[exists], cost, |input, _| Op::Apply {
            input,
            subplan: node,
            slots,
            kind: ApplyKind::Exists,
            has_effects: false,
            consumers: Vec::new(),
            hashed,
        });
        let exists = self.cx.reference(exists);
        self.add_filter(path, &[if kind == JoinKind::Anti { Scalar::Not(Box::new(exists)) } else { exists }])
    }
}

/// Returns whether a plan only scans tables, and may also run for the rows that no probe reaches.
fn is_safe_scan(node: &Node) -> bool {
    let is_safe = match &node.op {
        Op::TableScan { filter, .. } => filter.iter().all(is_safe_to_speculate),
        Op::Filter { predicate, .. } => is_safe_to_speculate(predicate),
        Op::Project { exprs, .. } => exprs.iter().all(is_safe_to_speculate),
        op => matches!(op, Op::Append { .. }),
    };
    is_safe && children(node).into_iter().all(is_safe_scan)
}
