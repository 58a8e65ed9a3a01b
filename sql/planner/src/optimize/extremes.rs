//! Rule: min and max of a column are the first and last entry of an index that has them in order.

use super::access::Wish;
use super::conditions::compared;
use super::physical::Builder;
use crate::expr::Scalar;
use crate::func::aggregate::AggregateKind;
use crate::plan::OutputColumn;
use crate::plan::aggregate::AggregateFunction;
use crate::plan::logical::{Op as LogicalOp, Plan};
use crate::plan::physical::{AggregateCall, JoinKind, Node, Op, SortKey};
use crate::types::{Datum, TypeKind};

impl Builder<'_> {
    /// Aggregates of all rows of a table, each computed of the one row that an index has at an end; `None`: not all are
    /// such.
    pub(super) fn extremes(
        &self,
        input: &Plan,
        calls: &[AggregateCall],
        schema: &[OutputColumn],
    ) -> Option<Node> {
        let (scan, predicates) = match &input.op {
            LogicalOp::Filter { input, predicates } => (&**input, predicates.as_slice()),
            _ => (input, &[][..]),
        };
        if !matches!(scan.op, LogicalOp::Scan { .. } | LogicalOp::Family { .. })
            || predicates.iter().any(Scalar::is_volatile)
        {
            return None;
        }
        let mut all: Option<Node> = None;
        for (position, call) in calls.iter().enumerate() {
            let one = self.extreme(scan, predicates, call, &schema[position])?;
            all = Some(match all {
                None => one,
                Some(before) => {
                    let cost = before.cost + one.cost;
                    let (left, right) = (Box::new(before), Box::new(one));
                    let op = Op::NestedLoopJoin { kind: JoinKind::Inner, left, right, on: None };
                    Node { op, schema: schema[..=position].to_vec(), rows: 1.0, cost }
                }
            });
        }
        all
    }

    fn extreme(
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
        let wanted = compared(call.args.first()?)?;
        let Scalar::Column { .. } = wanted else { return None };
        let is_value = Scalar::Not(Box::new(Scalar::IsNull(Box::new(wanted.clone()))));
        let predicates = predicates.iter().chain(&call.filter).cloned().chain([is_value]).collect();
        let schema = scan.schema.clone();
        let plan = |op| Plan { op, schema: schema.clone() };
        let input = Box::new(scan.clone().filter(predicates));
        let keys = vec![SortKey { expr: wanted.clone(), descending, nulls_first: descending }];
        let input = Box::new(plan(LogicalOp::Sort { input, keys }));
        let limit = Some(Scalar::constant(Datum::Int8(1), TypeKind::Int8));
        let op = LogicalOp::Limit { input, limit, offset: None, ties: Vec::new() };
        let input = self.build(plan(op), &Wish::default()).node;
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
        let (keys, totals) = (Vec::new(), Vec::new());
        let op = Op::Aggregate { input: Box::new(input), keys, calls: vec![call], totals, is_sorted: false };
        Some(Node { op, schema: vec![column.clone()], rows: 1.0, cost })
    }
}
