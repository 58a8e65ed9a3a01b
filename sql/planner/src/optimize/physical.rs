//! From logical to physical operators, by cost.

use std::cell::Cell;

use super::access::{
    self, Ordered, OrderedColumn, Ordering, Wish, conjunction, is_same, match_index, satisfies,
};
use super::estimate::{Estimator, table_rows, view_rows};
use super::keys::{self, Keys};
use crate::ast::LockWait;
use crate::expr::Scalar;
use crate::func::{CastMethod, Comparison, cast};
use crate::plan::logical::{self, Plan, Subquery};
use crate::plan::physical::{Branch, CommonTable, JoinKind, KeyCondition, Node, Op, SortKey};
use crate::plan::{OutputColumn, PlanSettings};
use crate::types::{Datum, Type, TypeKind};

/// Cost of handling a row.
pub(super) const ROW: f64 = 0.01;
/// Cost of evaluating an expression.
pub(super) const EXPR: f64 = 0.0025;
/// Rows that are read at a time where probably few are wanted.
const FEW: u64 = 16;
/// How often WITH RECURSIVE goes on, for all that is known.
const ROUNDS: f64 = 10.0;

/// Builds physical plans.
pub struct Builder<'a> {
    /// Settings.
    pub settings: &'a PlanSettings,
    /// The first slot that no subquery uses.
    pub slots: Cell<usize>,
}

impl Builder<'_> {
    /// The physical plan for a logical one.
    pub fn build(&self, plan: Plan, wish: &Wish) -> Ordered {
        // Trying several orders for each nested subquery can take exponential time.
        crate::interrupt::checkpoint();
        let Plan { op, schema } = plan;
        match op {
            logical::Op::Values { rows } => {
                let count = rows.len() as f64;
                unordered(Node { op: Op::Values { rows }, schema, rows: count, cost: count * ROW })
            }
            logical::Op::Scan { table, columns } => {
                access::scan(&table, &columns, &schema, Vec::new(), wish, self.settings)
            }
            logical::Op::Family { family, columns } => {
                self.family(&family, &columns, &schema, Vec::new(), wish)
            }
            logical::Op::SystemScan { view, columns } => self.system(view, columns, schema, Vec::new()),
            logical::Op::FunctionScan { sources, ordinality } => {
                let rows = 1000.0;
                let op = Op::FunctionScan { sources, ordinality };
                unordered(Node { op, schema, rows, cost: rows * ROW })
            }
            logical::Op::Barrier { input } => self.build(*input, wish),
            logical::Op::Filter { input, predicates } => self.filter(*input, predicates, wish),
            logical::Op::Project { input, exprs } => self.project(*input, exprs, schema, wish),
            logical::Op::Join { kind, left, right, on } => self.join(kind, *left, *right, on, schema),
            logical::Op::LateralJoin { kind, left, right, slots, on } => {
                let left = self.build(*left, &Wish::default());
                let right = self.build(*right, &Wish::default()).node;
                let rows = left.node.rows * right.rows;
                let cost = left.node.cost + left.node.rows.max(1.0) * right.cost;
                let Ordered { node, order, fixed } = left;
                let op = Op::LateralJoin {
                    kind,
                    left: Box::new(node),
                    right: Box::new(right),
                    slots,
                    on: conjunction(on),
                };
                Ordered { node: Node { op, schema, rows, cost }, order, fixed }
            }
            logical::Op::Apply { input, subplan, slots, kind } => {
                let input = self.build(*input, wish);
                let wanted = match kind {
                    Subquery::Exists => Wish { order: Vec::new(), limit: Some(1.0) },
                    _ => Wish::default(),
                };
                let has_effects =
                    super::walk::has_effects(&subplan) || super::walk::has_defined_aggregates(&subplan);
                let subplan = self.build(*subplan, &wanted).node;
                let runs = if slots.is_empty() { 1.0 } else { input.node.rows.max(1.0) };
                let Ordered { node, order, fixed } = input;
                let (rows, cost) = (node.rows, node.cost + runs * subplan.cost);
                let (input, subplan) = (Box::new(node), Box::new(subplan));
                let op = Op::Apply { input, subplan, slots, kind: kind.into(), has_effects };
                Ordered { node: Node { op, schema, rows, cost }, order, fixed }
            }
            logical::Op::Conditional { input, subqueries, value } => {
                let Ordered { node, order, fixed } = self.build(*input, wish);
                let (rows, mut cost) = (node.rows, node.cost);
                let mut branches = Vec::with_capacity(subqueries.len());
                for Branch { subplan, slots, kind } in subqueries {
                    let subplan = self.build(subplan, &Wish::default()).node;
                    // About half of the rows come to it.
                    cost += subplan.cost * if slots.is_empty() { 1.0 } else { (rows * 0.5).max(1.0) };
                    branches.push(Branch { subplan, slots, kind });
                }
                let op = Op::Conditional { input: Box::new(node), subqueries: branches, value };
                Ordered { node: Node { op, schema, rows, cost }, order, fixed }
            }
            logical::Op::Aggregate { input, keys, calls, totals } => {
                let extremes = if keys.is_empty() { self.extremes(&input, &calls, &schema) } else { None };
                let of = if totals.is_empty() { wish.limit.map(|_| input.clone()) } else { None };
                let input = self.build(*input, &Wish::default()).node;
                let rows = if keys.is_empty() { 1.0 } else { (input.rows / 5.0).max(1.0).min(input.rows) };
                let cost =
                    input.cost + input.rows * (ROW + EXPR * (keys.len() + calls.len()) as f64) + rows * ROW;
                if let Some(sorted) =
                    of.and_then(|of| self.aggregate_in_order((&of, &keys, &calls), &schema, wish, cost))
                {
                    return sorted;
                }
                if let Some(extremes) = extremes
                    && extremes.cost < cost
                {
                    return unordered(extremes);
                }
                unordered(Node {
                    op: Op::Aggregate { input: Box::new(input), keys, calls, totals, is_sorted: false },
                    schema,
                    rows,
                    cost,
                })
            }
            logical::Op::Sort { input, keys } => self.sort(*input, keys, schema, wish),
            logical::Op::Limit { input, limit, offset, ties } => {
                let constant = |s: &Option<Scalar>| match s {
                    Some(Scalar::Const { value, .. }) => value.as_i64(),
                    None => Some(0),
                    Some(_) => None,
                };
                let count = limit.as_ref().and_then(|_| constant(&limit));
                let wanted = match (&limit, count, constant(&offset)) {
                    (None, _, _) => None,
                    (Some(_), Some(count), Some(offset)) => {
                        Some((count.max(0).saturating_add(offset.max(0))) as f64)
                    }
                    // An unknown limit is probably small.
                    (Some(_), _, _) => Some(100.0),
                };
                let known = count.is_some() && constant(&offset).is_some() && ties.is_empty();
                let mut below = self.build(*input, &Wish { order: Vec::new(), limit: wanted });
                if let (true, Some(wanted)) = (known, wanted) {
                    limit_below(&mut below.node, wanted as u64);
                    below.node = self.late_columns(below.node);
                } else if limit.is_some() {
                    few_below(&mut below.node, false);
                }
                let Ordered { node, order, fixed } = below;
                let rows = wanted.map_or(node.rows, |w| w.min(node.rows));
                let fraction = if blocks(&node) { 1.0 } else { (rows / node.rows.max(1.0)).min(1.0) };
                let cost = node.cost * fraction;
                let skips = constant(&offset) != Some(0);
                let limited = |input: Node, schema: Vec<OutputColumn>, cost| {
                    let op = Op::Limit { input: Box::new(input), limit, offset, ties };
                    Node { op, schema, rows, cost }
                };
                let node = match node.op {
                    // Rows that are left out are not evaluated, where that can be told.
                    Op::Project { input, exprs }
                        if !skips && known && exprs.iter().any(Scalar::is_volatile) =>
                    {
                        let below = input.schema.clone();
                        let input = Box::new(limited(*input, below, cost));
                        Node { op: Op::Project { input, exprs }, schema, rows, cost }
                    }
                    op => limited(Node { op, ..node }, schema, cost),
                };
                Ordered { node, order, fixed }
            }
            logical::Op::Distinct { input, on } => {
                // Where rows come in an order, the first ones are enough for the first results.
                let limit = wish.limit.filter(|_| !on.is_empty()).map(|rows| rows * 2.0);
                let of = wish.limit.filter(|_| on.is_empty()).map(|_| input.clone());
                let below = self.build(*input, &Wish { order: Vec::new(), limit });
                let Ordered { node, order, fixed } = below;
                let rows = (node.rows / 2.0).max(1.0).min(node.rows);
                let cost = node.cost + node.rows * ROW;
                if let Some(sorted) = of.and_then(|of| self.distinct_in_order(&of, wish, cost)) {
                    return sorted;
                }
                let sorted = !on.is_empty();
                let op = Op::Distinct { input: Box::new(node), on };
                let node = Node { op, schema, rows, cost };
                if sorted { Ordered { node, order, fixed } } else { unordered(node) }
            }
            logical::Op::Append { inputs } => self.append(inputs, schema, wish, None),
            logical::Op::SetOp { left, right, except, all } => {
                let left = self.build(*left, &Wish::default()).node;
                let right = self.build(*right, &Wish::default()).node;
                let rows = if except { left.rows } else { left.rows.min(right.rows) };
                let cost = left.cost + right.cost + (left.rows + right.rows) * ROW;
                let op = Op::SetOp { left: Box::new(left), right: Box::new(right), except, all };
                unordered(Node { op, schema, rows, cost })
            }
            logical::Op::Window { input, partition, order, calls } => {
                let Ordered { node, order: sorted, fixed } = self.build(*input, &Wish::default());
                let (rows, cost) = (node.rows, node.cost + node.rows * ROW * (1 + calls.len()) as f64);
                let op = Op::Window { input: Box::new(node), partition, order, calls };
                Ordered { node: Node { op, schema, rows, cost }, order: sorted, fixed }
            }
            logical::Op::Recursive { number, first, next, distinct } => {
                let first = self.build(*first, &Wish::default()).node;
                let next = self.build(*next, &Wish::default()).node;
                let rows = first.rows + next.rows * ROUNDS;
                let cost = first.cost + next.cost * ROUNDS + rows * ROW;
                let op = Op::Recursive { number, first: Box::new(first), next: Box::new(next), distinct };
                unordered(Node { op, schema, rows, cost })
            }
            logical::Op::With { tables, input } => {
                let mut cost = 0.0;
                let build = |logical::CommonTable { number, name, plan, turn }| {
                    let plan = self.build(plan, &Wish::default()).node;
                    cost += plan.cost;
                    CommonTable { number, name, plan, turn }
                };
                let tables = tables.into_iter().map(build).collect();
                let Ordered { node, order, fixed } = self.build(*input, wish);
                let (rows, cost) = (node.rows, node.cost + cost);
                let op = Op::With { tables, input: Box::new(node) };
                Ordered { node: Node { op, schema, rows, cost }, order, fixed }
            }
            logical::Op::TableOfWith { number, name, columns, rows } => {
                let op = Op::TableOfWith { number, name, columns };
                unordered(Node { op, schema, rows, cost: rows * ROW })
            }
            logical::Op::Insert { table, input, values, on_conflict, returning, view_checks } => {
                let input = self.build(*input, &Wish::default()).node;
                let mut build = |plan| self.build(plan, &Wish::default()).node;
                let on_conflict = on_conflict.map(|conflict| conflict.map_plans(&mut build));
                let (rows, cost) = (input.rows, input.cost + input.rows);
                let input = Box::new(input);
                unordered(Node {
                    op: Op::Insert { table, input, values, on_conflict, returning, view_checks },
                    schema,
                    rows,
                    cost,
                })
            }
            logical::Op::Update { table, input, assignments, mut returning, view_checks } => {
                skip_key(&mut returning, table.columns.len());
                let input = self.build(*input, &Wish::default()).node;
                let (rows, cost) = (input.rows, input.cost + input.rows);
                let input = Box::new(input);
                unordered(Node {
                    op: Op::Update { table, input, assignments, returning, view_checks },
                    schema,
                    rows,
                    cost,
                })
            }
            logical::Op::Delete { table, input, mut returning } => {
                skip_key(&mut returning, table.columns.len());
                let input = self.build(*input, &Wish::default()).node;
                let (rows, cost) = (input.rows, input.cost + input.rows);
                unordered(Node {
                    op: Op::Delete { table, input: Box::new(input), returning },
                    schema,
                    rows,
                    cost,
                })
            }
            logical::Op::Merge { table, input, clauses } => {
                let input = self.build(*input, &Wish::default()).node;
                let (rows, cost) = (input.rows, input.cost + input.rows);
                unordered(Node {
                    op: Op::Merge { table, input: Box::new(input), clauses },
                    schema,
                    rows,
                    cost,
                })
            }
            logical::Op::LockRows { input, table, key_column, strength, wait } => {
                let Ordered { node, order, fixed } = self.build(*input, wish);
                let (rows, cost) = (node.rows, node.cost + node.rows * ROW);
                let op = Op::LockRows { input: Box::new(node), table, key_column, strength, wait };
                Ordered { node: Node { op, schema, rows, cost }, order, fixed }
            }
        }
    }

    fn system(
        &self,
        view: &'static crate::catalog::system::SystemView,
        columns: Vec<usize>,
        schema: Vec<OutputColumn>,
        predicates: Vec<Scalar>,
    ) -> Ordered {
        let kept = Estimator::default().all(&predicates);
        let op = Op::SystemScan { view, columns, filter: conjunction(predicates) };
        let (rows, least) = view_rows(view);
        unordered(Node { op, schema, rows: (rows * kept).max(least), cost: rows * ROW })
    }

    fn filter(&self, input: Plan, predicates: Vec<Scalar>, wish: &Wish) -> Ordered {
        // Constant predicates: true ones vanish, a false one leaves nothing to read.
        let predicates: Vec<Scalar> =
            predicates.into_iter().filter(|p| constant_bool(p) != Some(true)).collect();
        if predicates.is_empty() {
            return self.build(input, wish);
        }
        let schema = input.schema;
        match input.op {
            _ if predicates.iter().any(|p| {
                constant_bool(p) == Some(false) || matches!(p, Scalar::Const { value: Datum::Null, .. })
            }) =>
            {
                unordered(Node { op: Op::Values { rows: Vec::new() }, schema, rows: 0.0, cost: 0.0 })
            }
            logical::Op::Scan { table, columns } => {
                let predicates = access::conjuncts(predicates);
                let united = self.union(&table, &columns, &schema, &predicates);
                let plain = access::scan(&table, &columns, &schema, predicates, wish, self.settings);
                match united {
                    Some(united) if united.cost < plain.node.cost => unordered(united),
                    _ => plain,
                }
            }
            logical::Op::Family { family, columns } => {
                self.family(&family, &columns, &schema, predicates, wish)
            }
            logical::Op::SystemScan { view, columns } => self.system(view, columns, schema, predicates),
            op => {
                let Ordered { node, order, fixed } = self.build(Plan { op, schema: schema.clone() }, wish);
                let kept = Estimator::default().all(&predicates);
                let rows = (node.rows * kept).max(1.0);
                let cost = node.cost + node.rows * EXPR * predicates.len() as f64;
                let predicate = conjunction(predicates).expect("there are predicates");
                let op = Op::Filter { input: Box::new(node), predicate };
                Ordered { node: Node { op, schema, rows, cost }, order, fixed }
            }
        }
    }

    fn project(
        &self,
        input: Plan,
        mut exprs: Vec<Scalar>,
        schema: Vec<OutputColumn>,
        wish: &Wish,
    ) -> Ordered {
        let below = Wish { order: Vec::new(), limit: wish.limit };
        let mut wanted = below;
        for o in &wish.order {
            let mut key = o.key.clone();
            if key.any(&mut |s| matches!(s, Scalar::Column { index, .. } if *index >= exprs.len())) {
                break;
            }
            key.substitute(&exprs);
            if key.is_volatile() {
                break;
            }
            wanted.order.push(OrderedColumn { key, ..o.clone() });
        }
        let Ordered { mut node, order, fixed } = self.build(input, &wanted);
        if order.is_empty() && fixed.is_empty() {
            node = merged(node, &mut exprs);
        }
        let output = |column: usize| {
            exprs.iter().position(|e| matches!(e, Scalar::Column { index, .. } if *index == column))
        };
        let above = |key: &Scalar| {
            let index = exprs.iter().position(|e| is_same(e, key))?;
            Some(Scalar::Column { index, ty: exprs[index].ty() })
        };
        let order: Ordering =
            order.into_iter().map_while(|o| Some(OrderedColumn { key: above(&o.key)?, ..o })).collect();
        let fixed = fixed.iter().filter_map(|c| output(*c)).collect();
        // A projection that changes nothing is none; names are the root's to give.
        let same = exprs.len() == node.schema.len()
            && exprs
                .iter()
                .enumerate()
                .all(|(i, e)| matches!(e, Scalar::Column { index, .. } if *index == i));
        if same {
            return Ordered { node: Node { schema, ..node }, order, fixed };
        }
        let node = match narrowed(node, &exprs) {
            Ok(node) => return Ordered { node: Node { schema, ..node }, order, fixed },
            Err(node) => *node,
        };
        if let Op::Values { rows } = &node.op
            && let [row] = rows.as_slice()
            && row.is_empty()
        {
            let op = Op::Values { rows: vec![exprs] };
            return Ordered { node: Node { op, schema, rows: 1.0, cost: ROW }, order, fixed };
        }
        let (rows, cost) = (node.rows, node.cost + node.rows * EXPR * exprs.len() as f64);
        Ordered {
            node: Node { op: Op::Project { input: Box::new(node), exprs }, schema, rows, cost },
            order,
            fixed,
        }
    }

    fn sort(&self, input: Plan, keys: Vec<SortKey>, schema: Vec<OutputColumn>, wish: &Wish) -> Ordered {
        let mut wanted = Ordering::new();
        for key in &keys {
            if key.expr.is_volatile() {
                break;
            }
            wanted.push(OrderedColumn {
                key: key.expr.clone(),
                descending: key.descending,
                nulls_first: key.nulls_first,
                not_null: false,
            });
        }
        let complete = wanted.len() == keys.len();
        let below = Wish { order: if complete { wanted.clone() } else { Vec::new() }, limit: wish.limit };
        let Ordered { node, order, fixed } = self.build(input, &below);
        let single = matches!(&node.op, Op::TableScan { access, .. } if access.unique);
        if complete && satisfies(&order, &fixed, &wanted, single) {
            return Ordered { node, order, fixed };
        }
        let rows = node.rows;
        let compared = wish.limit.unwrap_or(rows).min(rows) + 2.0;
        let cost = node.cost + rows * compared.log2() * 0.005 + rows * EXPR;
        let op = Op::Sort { input: Box::new(node), keys, limit: None };
        Ordered { node: Node { op, schema, rows, cost }, order: wanted, fixed }
    }

    fn join(
        &self,
        kind: JoinKind,
        left: Plan,
        right: Plan,
        on: Vec<Scalar>,
        schema: Vec<OutputColumn>,
    ) -> Ordered {
        let width = left.schema.len();
        let (left_keys, right_keys, residual) = equi_keys(&on, width);
        let keys = Keys::of_either(Keys::of(&left, &left_keys), Keys::of(&right, &right_keys));
        let left_plan = (kind == JoinKind::Semi && residual.is_empty()).then(|| left.clone());
        let left = self.build(left, &Wish::default());
        let lookup = self.lookup(kind, &left.node, &right, &on);
        let lookup = lookup.or_else(|| self.lookup_family(kind, &left.node, &right, &on));
        let right_node = self.build(right, &Wish::default()).node;
        let by_keys =
            left_plan.and_then(|left| self.semi_by_keys(&left, &right_node, &left_keys, &right_keys));
        let (l, r) = (&left.node, &right_node);
        let matched = join_rows(kind, (l.rows, r.rows), keys, (left_keys.len(), residual.len()));
        // The right side is built, or the smaller one where that does not matter.
        let swaps = kind == JoinKind::Inner && l.rows < r.rows;
        let (built, probing) = if swaps { (l.rows, r.rows) } else { (r.rows, l.rows) };
        let hash_cost = l.cost
            + r.cost
            + built * 2.0 * ROW
            + probing * 1.5 * ROW
            + matched * EXPR
            + if self.settings.enable_hashjoin { 0.0 } else { 1e10 };
        let loop_cost = l.cost
            + r.cost
            + l.rows.max(1.0) * r.rows.max(1.0) * (EXPR + EXPR * on.len() as f64)
            + if self.settings.enable_nestloop { 0.0 } else { 1e10 };
        let best_other = if left_keys.is_empty() { loop_cost } else { hash_cost.min(loop_cost) };
        if let Some(mut node) = by_keys
            && node.cost < best_other
            && lookup.as_ref().is_none_or(|lookup| node.cost < lookup.cost)
        {
            node.schema = schema;
            return unordered(node);
        }
        if let Some(mut node) = lookup
            && (node.cost < best_other)
        {
            node.schema = schema;
            return Ordered { node, order: left.order, fixed: left.fixed };
        }
        let Ordered { node: left, order, fixed } = left;
        if !left_keys.is_empty() && hash_cost <= loop_cost {
            if swaps {
                let keys = (left_keys, right_keys);
                return unordered(swapped_hash_join(
                    (left, right_node),
                    keys,
                    residual,
                    schema,
                    matched,
                    hash_cost,
                ));
            }
            let (left, right) = (Box::new(left), Box::new(right_node));
            let op =
                Op::HashJoin { kind, left, right, left_keys, right_keys, residual: conjunction(residual) };
            return unordered(Node { op, schema, rows: matched, cost: hash_cost });
        }
        let op = Op::NestedLoopJoin {
            kind,
            left: Box::new(left),
            right: Box::new(right_node),
            on: conjunction(on),
        };
        let node = Node { op, schema, rows: matched, cost: loop_cost };
        if matches!(kind, JoinKind::Right | JoinKind::Full) {
            unordered(node)
        } else {
            Ordered { node, order, fixed }
        }
    }

    /// A join by looking up an index of the right side for each left row.
    pub(super) fn lookup(&self, kind: JoinKind, left: &Node, right: &Plan, on: &[Scalar]) -> Option<Node> {
        if !matches!(kind, JoinKind::Inner | JoinKind::Left | JoinKind::Semi | JoinKind::Anti) {
            return None;
        }
        let width = left.schema.len();
        let (scan, own) = match &right.op {
            logical::Op::Filter { input, predicates } => (&**input, predicates.as_slice()),
            _ => (right, &[][..]),
        };
        let logical::Op::Scan { table, columns } = &scan.op else { return None };
        let mut predicates = on.to_vec();
        predicates.extend(own.iter().cloned().map(|p| p.shifted(width)));
        let bound = |s: &Scalar| super::pushdown::within(s, 0, width) && !s.is_volatile();
        let row = access::TableColumns { table, columns, offset: width };
        let matches =
            (0..table.indexes.len()).filter_map(|i| match_index(&row, i, &predicates, &bound, self.settings));
        let matches = matches.filter(|m| {
            // Some key part must come from the left row.
            let prefix = m.access.prefix.iter().any(|value| !value.is_row_independent());
            prefix || m.access.conditions.iter().any(lists_of_row)
        });
        let matches = access::prefer_longest(table, matches.collect());
        let m = matches.into_iter().min_by(|a, b| a.fraction.total_cmp(&b.fraction))?;
        // The join's conditions must not be asked of rows that the table's own leave out.
        let in_order = (on.len()..predicates.len()).chain(0..on.len());
        let residual: Vec<Scalar> =
            in_order.filter(|i| !m.used.contains(i)).map(|i| predicates[i].clone()).collect();
        let per_row = (table_rows(table) * m.fraction).max(if m.access.unique { 1.0 } else { 0.1 });
        let kept = Estimator::default().all(&residual);
        let rows = match kind {
            JoinKind::Semi | JoinKind::Anti => (left.rows * 0.5).max(1.0),
            JoinKind::Left => (left.rows * per_row * kept).max(left.rows),
            _ => (left.rows * per_row * kept).max(1.0),
        };
        let read = if m.access.index == 0 { 0.02 } else { 0.04 };
        // To find a place takes as long as to read some sixty rows, that of a whole key a sixth of it. But a table that was never
        // analyzed may be larger than it is taken for, and reading all of it is the greater risk.
        // The same holds for a table that was small when it was analyzed automatically.
        let stats = super::estimate::counted(table)
            .filter(|stats| !stats.is_automatic || stats.rows >= super::estimate::DEFAULT_ROWS);
        let find = match (stats, m.access.unique) {
            (None, _) => 0.05,
            (Some(_), true) => 0.25,
            (Some(_), false) => 1.5,
        };
        let cost = left.cost + left.rows * (find + per_row * (read + EXPR * residual.len() as f64));
        let mut schema = left.schema.clone();
        if !matches!(kind, JoinKind::Semi | JoinKind::Anti) {
            schema.extend(scan.schema.iter().cloned());
        }
        let op = Op::LookupJoin {
            kind,
            left: Box::new(left.clone()),
            table: table.clone(),
            access: m.access,
            columns: columns.clone(),
            residual: conjunction(residual),
        };
        Some(Node { op, schema, rows, cost })
    }
}

/// Whether a condition takes an array of keys from the left row.
fn lists_of_row(condition: &KeyCondition) -> bool {
    match condition {
        KeyCondition::OneOfArray { array, .. } => !array.is_row_independent(),
        KeyCondition::All(items) => items.iter().any(lists_of_row),
        _ => false,
    }
}

/// An inner hash join that builds its left side.
fn swapped_hash_join(
    (left, right): (Node, Node),
    (left_keys, right_keys): (Vec<Scalar>, Vec<Scalar>),
    mut residual: Vec<Scalar>,
    schema: Vec<OutputColumn>,
    rows: f64,
    cost: f64,
) -> Node {
    let (left_width, right_width) = (left.schema.len(), right.schema.len());
    let place = |i: usize| if i < left_width { i + right_width } else { i - left_width };
    residual.iter_mut().for_each(|predicate| predicate.map_columns(&mut |i| place(i)));
    let column = |(i, column): (usize, &OutputColumn)| Scalar::Column { index: place(i), ty: column.ty };
    let exprs = schema.iter().enumerate().map(column).collect();
    let joined = right.schema.iter().chain(&left.schema).cloned().collect();
    let op = Op::HashJoin {
        kind: JoinKind::Inner,
        left: Box::new(right),
        right: Box::new(left),
        left_keys: right_keys,
        right_keys: left_keys,
        residual: conjunction(residual),
    };
    let input = Box::new(Node { op, schema: joined, rows, cost });
    Node { op: Op::Project { input, exprs }, schema, rows, cost }
}

/// A projection of a projection that only chooses columns, as one.
fn merged(node: Node, exprs: &mut [Scalar]) -> Node {
    let Op::Project { input, exprs: chosen } = node.op else { return node };
    let columns: Option<Vec<usize>> = chosen
        .iter()
        .map(|e| match e {
            Scalar::Column { index, .. } => Some(*index),
            _ => None,
        })
        .collect();
    match columns {
        Some(columns) => {
            exprs.iter_mut().for_each(|e| e.map_columns(&mut |i| columns[i]));
            *input
        }
        None => Node { op: Op::Project { input, exprs: chosen }, ..node },
    }
}

/// A scan that yields a projection's columns itself, if its filter reads no others.
fn narrowed(node: Node, exprs: &[Scalar]) -> Result<Node, Box<Node>> {
    let wanted: Option<Vec<usize>> = exprs
        .iter()
        .map(|e| match e {
            Scalar::Column { index, .. } => Some(*index),
            _ => None,
        })
        .collect();
    let (Some(wanted), Op::TableScan { filter, .. }) = (wanted, &node.op) else { return Err(Box::new(node)) };
    let mut fits = wanted.iter().enumerate().all(|(n, i)| !wanted[..n].contains(i));
    if let Some(filter) = filter {
        filter.for_each_column(&mut |i| fits &= wanted.contains(&i));
    }
    if !fits {
        return Err(Box::new(node));
    }
    let Op::TableScan { table, access, columns, mut filter, limit } = node.op else {
        unreachable!("checked above")
    };
    if let Some(filter) = &mut filter {
        filter.map_columns(&mut |i| wanted.iter().position(|w| *w == i).expect("it fits"));
    }
    let columns = wanted.iter().map(|i| columns[*i]).collect();
    Ok(Node { op: Op::TableScan { table, access, columns, filter, limit }, ..node })
}

/// RETURNING reads the changed row and the input's further columns, without the encoded key between
/// them.
fn skip_key(returning: &mut Option<Vec<Scalar>>, key: usize) {
    for expr in returning.iter_mut().flatten() {
        expr.map_columns(&mut |i| if i > key { i - 1 } else { i });
    }
}

fn unordered(node: Node) -> Ordered {
    Ordered { node, order: Vec::new(), fixed: Vec::new() }
}

fn constant_bool(scalar: &Scalar) -> Option<bool> {
    match scalar {
        Scalar::Const { value, .. } => value.as_bool(),
        _ => None,
    }
}

/// Whether a node must read all its input before its first row.
fn blocks(node: &Node) -> bool {
    match &node.op {
        Op::Aggregate { is_sorted, .. } => !is_sorted,
        Op::Sort { .. } | Op::SetOp { .. } => true,
        Op::Project { input, .. }
        | Op::Filter { input, .. }
        | Op::LockRows { input, .. }
        | Op::Window { input, .. }
        | Op::With { input, .. } => blocks(input),
        _ => false,
    }
}

/// Tells sorts and scans how many rows are wanted.
fn limit_below(node: &mut Node, wanted: u64) {
    match &mut node.op {
        Op::Sort { limit, .. } => *limit = Some(wanted),
        Op::TableScan { limit, .. } => *limit = Some(wanted),
        // Nobody knows how many rows are passed over before there are as many.
        Op::LockRows { wait: LockWait::SkipLocked, .. } => few_below(node, false),
        Op::Project { input, .. } | Op::LockRows { input, .. } | Op::With { input, .. } => {
            limit_below(input, wanted);
        }
        Op::Append { inputs, .. } => inputs.iter_mut().for_each(|input| limit_below(input, wanted)),
        _ => {}
    }
}

/// Has a scan read few rows at a time whose rows are locked one after the other, until there are enough.
fn few_below(node: &mut Node, locks: bool) {
    match &mut node.op {
        Op::TableScan { limit, .. } if locks => *limit = Some(limit.unwrap_or(FEW)),
        Op::LockRows { input, .. } => few_below(input, true),
        Op::Project { input, .. } => few_below(input, locks),
        _ => {}
    }
}

/// Splits a join's condition over left ++ right into equal keys and the rest.
fn equi_keys(on: &[Scalar], width: usize) -> (Vec<Scalar>, Vec<Scalar>, Vec<Scalar>) {
    let (mut left_keys, mut right_keys, mut residual) = (Vec::new(), Vec::new(), Vec::new());
    for predicate in on {
        match equi_key(predicate, width) {
            Some((left, right)) => {
                left_keys.push(left);
                right_keys.push(right);
            }
            None => residual.push(predicate.clone()),
        }
    }
    (left_keys, right_keys, residual)
}

fn equi_key(predicate: &Scalar, width: usize) -> Option<(Scalar, Scalar)> {
    let Scalar::Call { function, args, .. } = predicate else { return None };
    let [a, b] = args.as_slice() else { return None };
    // A key may be computed more than once: where rows are split, and where they are joined.
    if function.comparison() != Some(Comparison::Eq) || predicate.is_volatile() {
        return None;
    }
    let is_left = |s: &Scalar| super::pushdown::within(s, 0, width) && !s.is_row_independent();
    let is_right = |s: &Scalar| super::pushdown::within(s, width, usize::MAX);
    let (left, right) = if is_left(a) && is_right(b) {
        (a.clone(), b.clone())
    } else if is_left(b) && is_right(a) {
        (b.clone(), a.clone())
    } else {
        return None;
    };
    let mut right = right;
    right.map_columns(&mut |i| i - width);
    let (l, r) = (left.ty().kind, right.ty().kind);
    let text = |k: TypeKind| matches!(k, TypeKind::Text | TypeKind::Varchar);
    let oid = |k: TypeKind| k == TypeKind::Oid || k.names_objects();
    if l == r {
        return Some((left, right));
    }
    if text(l) && text(r) {
        return Some((left.retyped(Type::new(TypeKind::Text)), right.retyped(Type::new(TypeKind::Text))));
    }
    if oid(l) && oid(r) {
        return Some((left.retyped(Type::new(TypeKind::Oid)), right.retyped(Type::new(TypeKind::Oid))));
    }
    let integer = |k: TypeKind| matches!(k, TypeKind::Int2 | TypeKind::Int4 | TypeKind::Int8);
    if integer(l) && integer(r) {
        return Some((widened(left)?, widened(right)?));
    }
    None
}

/// An integer as int8.
fn widened(scalar: Scalar) -> Option<Scalar> {
    let from = scalar.ty().kind;
    if from == TypeKind::Int8 {
        return Some(scalar);
    }
    match cast(from, TypeKind::Int8)?.method {
        CastMethod::Call(function) => Some(Scalar::Call {
            function,
            args: vec![scalar],
            ty: Type::new(TypeKind::Int8),
            position: usize::MAX,
        }),
        CastMethod::Relabel => None,
    }
}

/// Estimated rows of a join by so many equal keys, and other conditions.
fn join_rows(
    kind: JoinKind,
    (left, right): (f64, f64),
    keys: Option<Keys>,
    (equal, others): (usize, usize),
) -> f64 {
    let inner = if equal > 0 { keys::pairs(left, right, keys) } else { left * right };
    let inner = inner * (1.0_f64 / 3.0).powi(others as i32);
    match kind {
        JoinKind::Inner => inner.max(1.0),
        JoinKind::Left => inner.max(left),
        JoinKind::Right => inner.max(right),
        JoinKind::Full => inner.max(left).max(right),
        JoinKind::Semi | JoinKind::Anti => (left * 0.5).max(1.0),
    }
}

/// Estimated rows of a logical plan, for the order of joins.
pub fn estimated_rows(plan: &Plan) -> f64 {
    match &plan.op {
        logical::Op::Values { rows } => rows.len() as f64,
        logical::Op::Scan { table, .. } => table_rows(table),
        logical::Op::Family { family, .. } => {
            family.members.iter().map(|member| table_rows(&member.table)).sum()
        }
        logical::Op::SystemScan { view, .. } => view_rows(view).0,
        logical::Op::FunctionScan { .. } => 1000.0,
        logical::Op::TableOfWith { rows, .. } => *rows,
        logical::Op::Recursive { first, next, .. } => estimated_rows(first) + estimated_rows(next) * ROUNDS,
        logical::Op::With { input, .. } | logical::Op::Window { input, .. } => estimated_rows(input),
        logical::Op::Filter { input, predicates } => {
            let kept = match &input.op {
                logical::Op::Scan { table, columns } => {
                    let row = access::TableColumns { table, columns, offset: 0 };
                    Estimator { row: Some(&row), values: None }.all(predicates)
                }
                _ => Estimator::default().all(predicates),
            };
            (estimated_rows(input) * kept).max(1.0)
        }
        logical::Op::Aggregate { input, keys, .. } => {
            if keys.is_empty() {
                1.0
            } else {
                (estimated_rows(input) / 5.0).max(1.0)
            }
        }
        logical::Op::Join { kind, left, right, on } => {
            let (left_keys, right_keys, residual) = equi_keys(on, left.schema.len());
            let keys = Keys::of_either(Keys::of(left, &left_keys), Keys::of(right, &right_keys));
            let rows = (estimated_rows(left), estimated_rows(right));
            join_rows(*kind, rows, keys, (left_keys.len(), residual.len()))
        }
        logical::Op::LateralJoin { left, right, .. } => estimated_rows(left) * estimated_rows(right),
        logical::Op::Append { inputs } => inputs.iter().map(estimated_rows).sum(),
        logical::Op::Limit { input, limit: Some(Scalar::Const { value, .. }), .. } => {
            estimated_rows(input).min(value.as_i64().map_or(f64::MAX, |n| n as f64))
        }
        _ => super::walk::inputs(plan).first().map_or(1.0, |input| estimated_rows(input)),
    }
}
