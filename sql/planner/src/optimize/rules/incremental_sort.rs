//! Stops a top-N sort early if its input can be read in the order of the leading sort keys.
//!
//! The result of `ORDER BY a, b LIMIT n` is among the first n rows by `a` and those that tie with
//! the last of them. A limit WITH TIES selects these rows, and only they are sorted.

use cairn_sql_catalog::settings::OptimizerRule;
use cairn_sql_expr::Scalar;

use crate::optimize::access::RequiredProperties;
use crate::optimize::columns::{IdPlan, all_to_positions, columns_of};
use crate::optimize::cost::operators::{cost_of_rows, sort_cost, startup_cost};
use crate::optimize::physical::{Path, PhysicalPlanner, order_of};
use crate::optimize::properties::Properties;
use crate::optimize::walk::has_effects;
use crate::plan::logical::Op as Logical;
use crate::plan::physical::{Op, SortKey};

/// The longest prefix of the sort keys that is tried.
const MAX_PREFIX_KEYS: usize = 3;
/// The rule is tried only if it could avoid sorting this many times the rows that it reads.
const MIN_REDUCTION: f64 = 4.0;

impl PhysicalPlanner<'_> {
    /// Plans the input of a limit, which reads no more than `bound` rows and their ties. `estimate`
    /// is the expected value of `bound`.
    pub fn build_bounded(&self, plan: &IdPlan, bound: &Scalar, estimate: f64) -> Path {
        match &plan.op {
            Logical::Project { input, exprs } => {
                self.project(self.build_bounded(input, bound, estimate), exprs, &plan.schema)
            }
            Logical::Sort { input, keys } if !has_effects(plan) => {
                self.bounded_sort(input, keys, bound, estimate)
            }
            _ => self.build(plan, &RequiredProperties::first_rows(Some(estimate))),
        }
    }

    fn bounded_sort(&self, input: &IdPlan, keys: &[SortKey], bound: &Scalar, estimate: f64) -> Path {
        let mut best = self.sort(input, keys, Some(estimate));
        let (all_rows, cost) = (best.node.rows, |path: &Path| cost_of_rows(&path.node, Some(estimate)));
        if let Some(path) = self.nearest_neighbors(input, keys, bound, estimate)
            && cost(&path) < cost(&best)
        {
            return path;
        }
        let properties = Properties::of(self.cx, input);
        for length in 1..keys.len().min(MAX_PREFIX_KEYS + 1) {
            let prefix: Vec<Scalar> = keys[..length].iter().map(|key| key.expr.clone()).collect();
            // The statistics do not show that a condition leaves only one value of a column.
            let mut varying = prefix.clone();
            varying.retain(|key| !columns_of([key]).into_iter().all(|id| properties.is_constant(id)));
            let average = all_rows / self.cx.group_count(&varying, all_rows);
            let rows =
                estimate + average.max(all_rows * self.largest_distributed_group(&varying).unwrap_or(0.0));
            let is_promising =
                rows * MIN_REDUCTION < best.node.rows && startup_cost(&best.node) > sort_cost(rows, None);
            if !is_promising || !self.may_try(OptimizerRule::IncrementalSort) {
                continue;
            }
            let required = RequiredProperties::sorted(order_of(&keys[..length]), Some(rows + 1.0));
            let path = self.build(input, &required);
            if !path.is_sorted_by(&required.order) {
                break;
            }
            let saved = path.node.cost - cost_of_rows(&path.node, required.limit);
            let (limit, ties) = (Some(bound.clone()), all_to_positions(&prefix, &path.columns));
            let path =
                path.then(self.cx, &[], -saved, |input, _| Op::Limit { input, limit, offset: None, ties });
            let path = self.add_sort(path.with_rows(rows), &order_of(keys), Some(estimate));
            if cost(&path) < cost(&best) {
                best = path;
            }
        }
        best
    }

    /// Returns the fraction of rows with the most common value, if `keys` is one column of a
    /// distributed table. Its ties come from all shards, so an underestimate is far more costly.
    fn largest_distributed_group(&self, keys: &[Scalar]) -> Option<f64> {
        let [key] = keys else { return None };
        let origin = self.cx.single_origin(key)?;
        origin.table.distribution_column()?;
        let stats = origin.table.statistics()?;
        stats.columns.get(origin.position)?.common.first().map(|(_, fraction)| *fraction)
    }
}
