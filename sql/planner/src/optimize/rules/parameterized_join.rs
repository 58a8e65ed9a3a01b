//! Runs the right side of a join once for each left row, with the join conditions pushed into it.
//!
//! The left row's values become correlation slots. Predicate pushdown then takes the conditions
//! wherever it would take a comparison with a constant: into nested joins, partitions, UNION ALL,
//! GROUP BY and DISTINCT ON, and to index unions and inverted indexes. It stops at security
//! barriers as usual.

use cairn_sql_catalog::settings::OptimizerRule;
use cairn_sql_expr::Scalar;
use cairn_sql_types::{Type, TypeKind};

use super::pushdown::restrict;
use crate::optimize::access::RequiredProperties;
use crate::optimize::columns::{ColumnId, IdPlan, columns_of, substitute};
use crate::optimize::cost::operators::SPAN_REQUEST_COST;
use crate::optimize::join::is_fence;
use crate::optimize::physical::{Path, PhysicalPlanner};
use crate::optimize::walk::{has_defined_aggregates, has_effects};
use crate::plan::physical::{ApplyKind, JoinKind, Op};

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

    pub fn parameterized_join(&self, kind: JoinKind, left: Path, right: &Parameterized) -> Path {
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
        });
        let exists = self.cx.reference(exists);
        self.add_filter(path, &[if kind == JoinKind::Anti { Scalar::Not(Box::new(exists)) } else { exists }])
    }
}
