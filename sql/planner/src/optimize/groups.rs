//! Rule: where few groups are wanted, an index may give their rows in the order in which they are: the others need not be read.

use super::access::{Ordered, OrderedColumn, Ordering, Wish, is_same, satisfies};
use super::keys::Keys;
use super::physical::{Builder, EXPR, ROW, estimated_rows};
use crate::expr::Scalar;
use crate::func::aggregate::AggregateKind;
use crate::plan::OutputColumn;
use crate::plan::aggregate::AggregateFunction;
use crate::plan::logical::Plan;
use crate::plan::physical::{AggregateCall, Node, Op};

/// Rows in the order of their groups.
struct Grouped {
    rows: Node,
    groups: f64,
    /// Which part of the groups is wanted.
    wanted: f64,
}

impl Builder<'_> {
    /// Aggregates whose groups come as `wish` says, if these are cheaper than `cost`, which all of them have in any order.
    pub(super) fn aggregate_in_order(
        &self,
        (input, keys, calls): (&Plan, &[Scalar], &[AggregateCall]),
        schema: &[OutputColumn],
        wish: &Wish,
        cost: f64,
    ) -> Option<Ordered> {
        use AggregateKind as K;
        let goes_on = |call: &AggregateCall| {
            let AggregateFunction::BuiltIn(function) = &call.function else { return false };
            let kinds = [K::Count, K::Sum, K::Avg, K::Min, K::Max, K::BoolAnd, K::BoolOr];
            !call.distinct && call.order.is_empty() && kinds.contains(&function.kind)
        };
        let Grouped { rows, groups, wanted } =
            calls.iter().all(goes_on).then(|| self.grouped(input, keys, wish))??;
        let whole = rows.cost + rows.rows * (ROW + EXPR * (keys.len() + calls.len()) as f64);
        let (input, keys, calls) = (Box::new(rows), keys.to_vec(), calls.to_vec());
        let op = Op::Aggregate { input, keys, calls, totals: Vec::new(), is_sorted: true };
        let node = Node { op, schema: schema.to_vec(), rows: groups, cost: whole };
        (whole * wanted < cost).then(|| Ordered { node, order: wish.order.clone(), fixed: Vec::new() })
    }

    /// The same for distinct rows.
    pub(super) fn distinct_in_order(&self, input: &Plan, wish: &Wish, cost: f64) -> Option<Ordered> {
        let column = |(index, column): (usize, &OutputColumn)| Scalar::Column { index, ty: column.ty };
        let on: Vec<Scalar> = input.schema.iter().enumerate().map(column).collect();
        let Grouped { rows, groups, wanted } = self.grouped(input, &on, wish)?;
        let whole = rows.cost + rows.rows * ROW;
        let schema = rows.schema.clone();
        let node = Node { op: Op::Distinct { input: Box::new(rows), on }, schema, rows: groups, cost: whole };
        (whole * wanted < cost).then(|| Ordered { node, order: wish.order.clone(), fixed: Vec::new() })
    }

    /// Rows that are ordered by all of the keys, first by those that `wish` names by their places.
    fn grouped(&self, input: &Plan, keys: &[Scalar], wish: &Wish) -> Option<Grouped> {
        let (limit, last) = (wish.limit?, wish.order.last()?);
        if keys.iter().any(Scalar::is_volatile) {
            return None;
        }
        let mut order = Ordering::new();
        for part in &wish.order {
            let Scalar::Column { index, .. } = part.key else { return None };
            order.push(OrderedColumn { key: keys.get(index)?.clone(), ..part.clone() });
        }
        for key in keys {
            if !order.iter().any(|part| is_same(&part.key, key)) {
                order.push(OrderedColumn { key: key.clone(), ..last.clone() });
            }
        }
        let all = estimated_rows(input).max(1.0);
        let groups = Keys::of(input, keys).map_or(all / 5.0, Keys::count).clamp(1.0, all);
        let wanted = (limit / groups).min(1.0);
        let rows = self.build(input.clone(), &Wish { order: order.clone(), limit: Some(all * wanted) });
        satisfies(&rows.order, &rows.fixed, &order, false).then(|| Grouped {
            rows: rows.node,
            groups,
            wanted,
        })
    }
}
