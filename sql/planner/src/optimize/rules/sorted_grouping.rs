//! Plans GROUP BY and DISTINCT over sorted input for queries with ORDER BY and LIMIT.
//!
//! If an index returns rows in the order of the groups, execution can stop after the first few
//! groups instead of reading the whole input.

use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::aggregate::AggregateKind;

use crate::optimize::access::{
    OrderedColumn, OrderedNode, RequiredProperties, SortOrder, is_same_sort_key, satisfies_order,
};
use crate::optimize::cost::join_cardinality::KeyCardinality;
use crate::optimize::physical::{CPU_OPERATOR_COST, CPU_TUPLE_COST, PhysicalPlanner, estimated_rows};
use crate::plan::OutputColumn;
use crate::plan::aggregate::AggregateFunction;
use crate::plan::logical::Plan;
use crate::plan::physical::{AggregateCall, Node, Op};

/// An input sorted by its grouping keys.
struct SortedGroupInput {
    rows: Node,
    groups: f64,
    /// The fraction of the groups that the LIMIT needs.
    needed_fraction: f64,
}

impl PhysicalPlanner<'_> {
    /// Plans a sorted aggregation in the order that `required` requires. Returns `None` unless it
    /// is cheaper, up to the limit, than `cost`, the cost of the unordered plan.
    pub(crate) fn aggregate_in_order(
        &self,
        (input, keys, calls): (&Plan, &[Scalar], &[AggregateCall]),
        schema: &[OutputColumn],
        required: &RequiredProperties,
        cost: f64,
    ) -> Option<OrderedNode> {
        use AggregateKind as K;
        let is_mergeable = |call: &AggregateCall| {
            let AggregateFunction::BuiltIn(function) = &call.function else { return false };
            let kinds = [K::Count, K::Sum, K::Avg, K::Min, K::Max, K::BoolAnd, K::BoolOr];
            !call.distinct && call.order.is_empty() && kinds.contains(&function.kind)
        };
        let SortedGroupInput { rows, groups, needed_fraction } =
            calls.iter().all(is_mergeable).then(|| self.sorted_group_input(input, keys, required))??;
        let total_cost =
            rows.cost + rows.rows * (CPU_TUPLE_COST + CPU_OPERATOR_COST * (keys.len() + calls.len()) as f64);
        let (input, keys, calls) = (Box::new(rows), keys.to_vec(), calls.to_vec());
        let op = Op::Aggregate { input, keys, calls, empty_sets: Vec::new(), is_sorted: true };
        let node = Node { op, schema: schema.to_vec(), rows: groups, cost: total_cost };
        (total_cost * needed_fraction < cost).then(|| OrderedNode {
            node,
            order: required.order.clone(),
            constant_columns: Vec::new(),
        })
    }

    /// Like [`PhysicalPlanner::aggregate_in_order`], for DISTINCT.
    pub(crate) fn distinct_in_order(
        &self,
        input: &Plan,
        required: &RequiredProperties,
        cost: f64,
    ) -> Option<OrderedNode> {
        let column = |(index, column): (usize, &OutputColumn)| Scalar::Column { index, ty: column.ty };
        let on: Vec<Scalar> = input.schema.iter().enumerate().map(column).collect();
        let SortedGroupInput { rows, groups, needed_fraction } =
            self.sorted_group_input(input, &on, required)?;
        let total_cost = rows.cost + rows.rows * CPU_TUPLE_COST;
        let schema = rows.schema.clone();
        let node =
            Node { op: Op::Distinct { input: Box::new(rows), on }, schema, rows: groups, cost: total_cost };
        (total_cost * needed_fraction < cost).then(|| OrderedNode {
            node,
            order: required.order.clone(),
            constant_columns: Vec::new(),
        })
    }

    /// Plans `input` sorted by all `keys`, starting with those that `required` refers to by
    /// position. Returns `None` if that needs an explicit sort.
    fn sorted_group_input(
        &self,
        input: &Plan,
        keys: &[Scalar],
        required: &RequiredProperties,
    ) -> Option<SortedGroupInput> {
        let (limit, last) = (required.limit?, required.order.last()?);
        if keys.iter().any(Scalar::is_volatile) {
            return None;
        }
        let mut order = SortOrder::new();
        for part in &required.order {
            let Scalar::Column { index, .. } = part.key else { return None };
            order.push(OrderedColumn { key: keys.get(index)?.clone(), ..part.clone() });
        }
        for key in keys {
            if !order.iter().any(|part| is_same_sort_key(&part.key, key)) {
                order.push(OrderedColumn { key: key.clone(), ..last.clone() });
            }
        }
        let input_rows = estimated_rows(input).max(1.0);
        let groups = KeyCardinality::of(input, keys)
            .map_or(input_rows / 5.0, KeyCardinality::count)
            .clamp(1.0, input_rows);
        let needed_fraction = (limit / groups).min(1.0);
        let rows = self.build(
            input.clone(),
            &RequiredProperties { order: order.clone(), limit: Some(input_rows * needed_fraction) },
        );
        satisfies_order(&rows.order, &rows.constant_columns, &order, false).then(|| SortedGroupInput {
            rows: rows.node,
            groups,
            needed_fraction,
        })
    }
}
