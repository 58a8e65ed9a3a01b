//! Plans GROUP BY and DISTINCT over sorted input.
//!
//! If an index returns rows in the order of the groups, execution can stop after the first few
//! groups instead of reading the whole input, and needs no large hash table.

use cairn_sql_catalog::settings::OptimizerRule;
use cairn_sql_expr::Scalar;

use crate::optimize::access::{OrderedColumn, RequiredProperties, SortOrder, is_same_sort_key};
use crate::optimize::columns::{ColumnId, IdPlan};
use crate::optimize::cost::operators::limit_fraction;
use crate::optimize::physical::{Path, PhysicalPlanner, order_of};
use crate::optimize::properties::{Properties, plain_column};
use crate::plan::logical::Op;
use crate::plan::physical;

/// With fewer groups, the hash table stays in the CPU cache, and workers can share the hashing.
const MIN_STREAMED_GROUPS: f64 = 50_000.0;

impl PhysicalPlanner<'_> {
    /// Returns true if `input` has many groups, and the rows of each happen to be adjacent.
    pub fn should_stream_groups(&self, input: &Path, keys: &[Scalar]) -> bool {
        let Some(leading) = input.order.get(..keys.len()) else { return false };
        leading.iter().all(|part| keys.iter().any(|key| is_same_sort_key(part.key.equality_key(), key)))
            && keys
                .iter()
                .all(|key| leading.iter().any(|part| is_same_sort_key(part.key.equality_key(), key)))
            && self.cx.group_count(keys, input.node.rows) >= MIN_STREAMED_GROUPS
            && self.cx.is_enabled(OptimizerRule::SortedGrouping)
    }

    /// Plans an aggregation of `input_rows` rows that returns its groups in the required order.
    pub fn aggregate_in_order(
        &self,
        plan: &IdPlan,
        input_rows: f64,
        required: &RequiredProperties,
    ) -> Option<Path> {
        let Op::Aggregate { input, keys, empty_sets, .. } = &plan.op else { return None };
        if !empty_sets.is_empty() {
            return None;
        }
        let sorted = self.sorted_group_input(input, input_rows, (keys, &plan.schema), required)?;
        Some(self.add_aggregate(plan, sorted, true).with_order(&required.order))
    }

    /// Plans a lone aggregate with ORDER BY without a sort, if its input is best read by `scan`, a
    /// table scan that happens to have that order.
    pub fn aggregate_presorted(&self, plan: &IdPlan, scan: &Path) -> Option<Path> {
        let Op::Aggregate { input, keys, calls, .. } = &plan.op else { return None };
        let ([], [call]) = (&keys[..], &calls[..]) else { return None };
        let required = RequiredProperties::sorted(order_of(&call.order), None);
        let is_plain =
            !call.distinct && call.function.direct().is_none() && !call.scalars().any(Scalar::is_volatile);
        if !is_plain
            || required.order.is_empty()
            || !matches!(scan.node.op, physical::Op::TableScan { .. })
            || !scan.is_sorted_by(&required.order)
            || !self.may_try(OptimizerRule::SortedGrouping)
        {
            return None;
        }
        // Only a scan that was asked for its order promises to keep it.
        let sorted = Some(self.build(input, &required)).filter(|path| path.is_sorted_by(&required.order))?;
        let mut path = self.add_aggregate(plan, sorted, false);
        if let physical::Op::Aggregate { calls, .. } = &mut path.node.op {
            calls[0].order.clear();
        }
        Some(path)
    }

    /// Like [`PhysicalPlanner::aggregate_in_order`], for DISTINCT.
    pub fn distinct_in_order(
        &self,
        input: &IdPlan,
        input_rows: f64,
        required: &RequiredProperties,
    ) -> Option<Path> {
        let keys = self.cx.references(&input.schema);
        let sorted = self.sorted_group_input(input, input_rows, (&keys, &input.schema), required)?;
        Some(self.add_distinct(sorted, &keys).with_order(&required.order))
    }

    /// Plans `input` sorted by all `keys`, starting with those that `required` refers to by their
    /// `ids`. Returns `None` if that needs a sort of the whole input.
    fn sorted_group_input(
        &self,
        input: &IdPlan,
        input_rows: f64,
        (keys, ids): (&[Scalar], &[ColumnId]),
        required: &RequiredProperties,
    ) -> Option<Path> {
        let (limit, last) = (required.limit?, required.order.last()?);
        if keys.iter().any(Scalar::is_volatile) || !self.may_try(OptimizerRule::SortedGrouping) {
            return None;
        }
        let mut order = SortOrder::new();
        for part in &required.order {
            let id = plain_column(self.cx, part.key.equality_key())?;
            let key = keys.get(ids.iter().position(|other| *other == id)?)?;
            let key = if part.key.ty().kind.is_collated() {
                key.clone().collated_as(part.key.ty())
            } else {
                key.clone()
            };
            order.push(OrderedColumn { key, ..part.clone() });
        }
        for key in keys {
            if !order.iter().any(|part| is_same_sort_key(part.key.equality_key(), key)) {
                order.push(OrderedColumn { key: key.clone(), ..last.clone() });
            }
        }
        Properties::of(self.cx, input).shorten_order(self.cx, &mut order);
        // The last group ends only when the next one starts.
        let fraction = limit_fraction(Some(limit + 1.0), self.cx.group_count(keys, input_rows));
        let required = RequiredProperties::sorted(order, Some(input_rows * fraction));
        Some(self.build(input, &required)).filter(|path| path.is_sorted_by(&required.order))
    }
}
