//! The min/max optimization: computes `min` and `max` from the first or last entry of an ordered
//! index (PostgreSQL's `planagg.c`).

use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::aggregate::AggregateKind;
use cairn_sql_types::{Datum, TypeKind};

use crate::optimize::access::RequiredProperties;
use crate::optimize::access::index_conditions::comparison_column;
use crate::optimize::physical::PhysicalPlanner;
use crate::plan::OutputColumn;
use crate::plan::aggregate::AggregateFunction;
use crate::plan::logical::{Op as LogicalOp, Plan};
use crate::plan::physical::{AggregateCall, JoinKind, Node, Op, SortKey};

impl PhysicalPlanner<'_> {
    /// Plans an aggregation without GROUP BY as one single-row index scan per call. Returns `None`
    /// unless every call can be planned this way.
    pub(crate) fn plan_min_max(
        &self,
        input: &Plan,
        calls: &[AggregateCall],
        schema: &[OutputColumn],
    ) -> Option<Node> {
        let (scan, predicates) = match &input.op {
            LogicalOp::Filter { input, predicates } => (&**input, predicates.as_slice()),
            _ => (input, &[][..]),
        };
        if !matches!(scan.op, LogicalOp::Scan { .. } | LogicalOp::TreeScan { .. })
            || predicates.iter().any(Scalar::is_volatile)
        {
            return None;
        }
        let mut joined: Option<Node> = None;
        for (position, call) in calls.iter().enumerate() {
            let call_node = self.plan_min_max_call(scan, predicates, call, &schema[position])?;
            joined = Some(match joined {
                None => call_node,
                Some(previous) => {
                    let cost = previous.cost + call_node.cost;
                    let (left, right) = (Box::new(previous), Box::new(call_node));
                    let op = Op::NestedLoopJoin { kind: JoinKind::Inner, left, right, on: None };
                    Node { op, schema: schema[..=position].to_vec(), rows: 1.0, cost }
                }
            });
        }
        joined
    }

    fn plan_min_max_call(
        &self,
        scan: &Plan,
        predicates: &[Scalar],
        call: &AggregateCall,
        column: &OutputColumn,
    ) -> Option<Node> {
        let AggregateFunction::BuiltIn(function) = &call.function else { return None };
        let descending = match function.kind {
            AggregateKind::Min => false,
            AggregateKind::Max => true,
            _ => return None,
        };
        let arg_column = comparison_column(call.args.first()?)?;
        let Scalar::Column { .. } = arg_column else { return None };
        let not_null = Scalar::Not(Box::new(Scalar::IsNull(Box::new(arg_column.clone()))));
        let predicates = predicates.iter().chain(&call.filter).cloned().chain([not_null]).collect();
        let schema = scan.schema.clone();
        let plan = |op| Plan { op, schema: schema.clone() };
        let input = Box::new(scan.clone().filter(predicates));
        let keys = vec![SortKey { expr: arg_column.clone(), descending, nulls_first: descending }];
        let input = Box::new(plan(LogicalOp::Sort { input, keys }));
        let limit = Some(Scalar::constant(Datum::Int8(1), TypeKind::Int8));
        let op = LogicalOp::Limit { input, limit, offset: None, ties: Vec::new() };
        let input = self.build(plan(op), &RequiredProperties::default()).node;
        let Op::Limit { input: sorted, .. } = &input.op else { return None };
        let is_sorted = |node: &Node| match &node.op {
            Op::TableScan { .. } => true,
            Op::Append { order, .. } => !order.is_empty(),
            _ => false,
        };
        if !is_sorted(sorted) {
            return None;
        }
        let (cost, call) = (input.cost, AggregateCall { filter: None, ..call.clone() });
        let (keys, empty_sets) = (Vec::new(), Vec::new());
        let op =
            Op::Aggregate { input: Box::new(input), keys, calls: vec![call], empty_sets, is_sorted: false };
        Some(Node { op, schema: vec![column.clone()], rows: 1.0, cost })
    }
}
