//! The min/max optimization: computes `min` and `max` from the first or last entry of an ordered
//! index (PostgreSQL's `planagg.c`).

use cairn_sql_catalog::settings::OptimizerRule;
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::aggregate::AggregateKind;
use cairn_sql_types::TypeKind;

use super::pushdown::restrict;
use crate::optimize::access::RequiredProperties;
use crate::optimize::access::index_conditions::comparison_column;
use crate::optimize::columns::{ColumnId, IdPlan};
use crate::optimize::join::lookup::split_filters;
use crate::optimize::physical::{Path, PhysicalPlanner};
use crate::optimize::walk::has_effects;
use crate::plan::aggregate::AggregateFunction;
use crate::plan::logical::Op as Logical;
use crate::plan::physical::{AggregateCall, JoinKind, Node, Op, SortKey, children};

impl PhysicalPlanner<'_> {
    /// Plans an aggregation without GROUP BY as one single-row index scan per call. Returns `None`
    /// unless every call can be planned this way.
    pub fn plan_min_max(
        &self,
        input: &IdPlan,
        calls: &[AggregateCall],
        columns: &[ColumnId],
    ) -> Option<Path> {
        let is_scan = matches!(
            split_filters(input).0.op,
            Logical::Scan { .. } | Logical::TreeScan { .. } | Logical::Append { .. }
        );
        if !is_scan || !self.may_try(OptimizerRule::MinMax) || has_effects(input) {
            return None;
        }
        let paths = calls.iter().zip(columns).map(|(call, id)| self.plan_min_max_call(input, call, *id));
        let paths = paths.collect::<Option<Vec<Path>>>()?;
        paths.into_iter().reduce(|left, right| self.nested_loop_join(JoinKind::Inner, left, right, &[]))
    }

    fn plan_min_max_call(&self, input: &IdPlan, call: &AggregateCall, id: ColumnId) -> Option<Path> {
        let AggregateFunction::BuiltIn(function) = &call.function else { return None };
        let descending = match function.kind {
            AggregateKind::Min => false,
            AggregateKind::Max => true,
            _ => return None,
        };
        let arg = call.args.first()?;
        let column = comparison_column(arg.uncollated())?;
        // A local time in a daylight saving gap converts to a later instant than the local times
        // just after the gap.
        if column.ty().kind == TypeKind::Timestamp && arg.ty().kind == TypeKind::TimestampTz {
            return None;
        }
        let key = if arg.ty().kind.is_collated() { arg } else { column };
        let not_null = Scalar::Not(Box::new(Scalar::IsNull(Box::new(column.clone()))));
        let input = Box::new(restrict(
            self.cx,
            input.clone(),
            call.filter.iter().cloned().chain([not_null]).collect(),
        ));
        let keys = vec![SortKey { expr: key.clone(), descending, nulls_first: descending }];
        let first = IdPlan::new(Logical::Sort { input, keys }).first_row();
        let path = self.build(&first, &RequiredProperties::default());
        let calls = vec![AggregateCall { filter: None, ..call.clone() }];
        let op =
            Logical::Aggregate { input: Box::new(first), keys: Vec::new(), calls, empty_sets: Vec::new() };
        (!sorts(&path.node)).then(|| self.add_aggregate(&IdPlan { op, schema: vec![id] }, path, false))
    }
}

fn sorts(node: &Node) -> bool {
    matches!(node.op, Op::Sort { .. }) || children(node).into_iter().any(sorts)
}
