//! Physical planning: converts logical operators to physical ones and chooses among alternatives by
//! cost.
//!
//! Planning is top-down. Each operator passes the order and row limit that it would like
//! ([`RequiredProperties`]) to its input, and gets back a node with the order that it actually
//! provides.

use std::cell::Cell;

use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{CastMethod, Comparison, cast};
use cairn_sql_parser::ast::LockWait;
use cairn_sql_types::{Datum, Type, TypeKind};

use super::access::{
    self, OrderedColumn, OrderedNode, RequiredProperties, SortOrder, conjunction, is_same_sort_key,
    match_index, satisfies_order,
};
use super::cost::join_cardinality::{self, KeyCardinality};
use super::cost::{Estimator, table_rows, view_rows};
use crate::plan::logical::{self, Plan, Subquery};
use crate::plan::physical::{JoinKind, KeyCondition, LazySubquery, Node, Op, PhysicalCte, SortKey};
use crate::plan::{OutputColumn, PlanSettings};

/// Cost of processing one row (PostgreSQL's `cpu_tuple_cost`).
pub(super) const CPU_TUPLE_COST: f64 = 0.01;
/// Cost of evaluating one expression (PostgreSQL's `cpu_operator_cost`).
pub(super) const CPU_OPERATOR_COST: f64 = 0.0025;
/// Scan limit hint for a locking query that probably needs only a few rows.
const LOCKING_SCAN_ROWS: u64 = 16;
/// Assumed number of iterations of WITH RECURSIVE.
const RECURSIVE_ITERATIONS: f64 = 10.0;

/// Builds physical plans from logical ones.
pub struct PhysicalPlanner<'a> {
    pub settings: &'a PlanSettings,
    /// The first unused correlation slot.
    pub next_slot: Cell<usize>,
}

impl PhysicalPlanner<'_> {
    /// Returns the physical plan for a logical plan.
    pub fn build(&self, plan: Plan, required: &RequiredProperties) -> OrderedNode {
        // Trying several orders for each nested subquery can take exponential time.
        cairn_sql_types::interrupt::checkpoint();
        let Plan { op, schema } = plan;
        match op {
            logical::Op::Values { rows } => {
                let count = rows.len() as f64;
                unordered(Node { op: Op::Values { rows }, schema, rows: count, cost: count * CPU_TUPLE_COST })
            }
            logical::Op::Scan { table, columns } => {
                access::best_scan(&table, &columns, &schema, Vec::new(), required, self.settings)
            }
            logical::Op::TreeScan { tree, columns } => {
                self.scan_inheritance_tree(&tree, &columns, &schema, Vec::new(), required)
            }
            logical::Op::SystemScan { view, columns } => self.system_scan(view, columns, schema, Vec::new()),
            logical::Op::FunctionScan { sources, ordinality } => {
                let rows = 1000.0;
                let op = Op::FunctionScan { sources, ordinality };
                unordered(Node { op, schema, rows, cost: rows * CPU_TUPLE_COST })
            }
            logical::Op::Barrier { input } => self.build(*input, required),
            logical::Op::Filter { input, predicates } => self.filter(*input, predicates, required),
            logical::Op::Project { input, exprs } => self.project(*input, exprs, schema, required),
            logical::Op::Join { kind, left, right, on } => self.join(kind, *left, *right, on, schema),
            logical::Op::LateralJoin { kind, left, right, slots, on } => {
                let left = self.build(*left, &RequiredProperties::default());
                let right = self.build(*right, &RequiredProperties::default()).node;
                let rows = left.node.rows * right.rows;
                let cost = left.node.cost + left.node.rows.max(1.0) * right.cost;
                let OrderedNode { node, order, constant_columns } = left;
                let op = Op::LateralJoin {
                    kind,
                    left: Box::new(node),
                    right: Box::new(right),
                    slots,
                    on: conjunction(on),
                };
                OrderedNode { node: Node { op, schema, rows, cost }, order, constant_columns }
            }
            logical::Op::Apply { input, subplan, slots, kind } => {
                let input = self.build(*input, required);
                let wanted = match kind {
                    Subquery::Exists => RequiredProperties { order: Vec::new(), limit: Some(1.0) },
                    _ => RequiredProperties::default(),
                };
                let has_effects =
                    super::walk::has_effects(&subplan) || super::walk::has_defined_aggregates(&subplan);
                let subplan = self.build(*subplan, &wanted).node;
                let runs = if slots.is_empty() { 1.0 } else { input.node.rows.max(1.0) };
                let OrderedNode { node, order, constant_columns } = input;
                let (rows, cost) = (node.rows, node.cost + runs * subplan.cost);
                let (input, subplan) = (Box::new(node), Box::new(subplan));
                let op = Op::Apply { input, subplan, slots, kind: kind.into(), has_effects };
                OrderedNode { node: Node { op, schema, rows, cost }, order, constant_columns }
            }
            logical::Op::Conditional { input, subqueries, value } => {
                let OrderedNode { node, order, constant_columns } = self.build(*input, required);
                let (rows, mut cost) = (node.rows, node.cost);
                let mut branches = Vec::with_capacity(subqueries.len());
                for LazySubquery { subplan, slots, kind } in subqueries {
                    let subplan = self.build(subplan, &RequiredProperties::default()).node;
                    // Assume that half of the rows evaluate the subquery.
                    cost += subplan.cost * if slots.is_empty() { 1.0 } else { (rows * 0.5).max(1.0) };
                    branches.push(LazySubquery { subplan, slots, kind });
                }
                let op = Op::Conditional { input: Box::new(node), subqueries: branches, value };
                OrderedNode { node: Node { op, schema, rows, cost }, order, constant_columns }
            }
            logical::Op::Aggregate { input, keys, calls, empty_sets } => {
                let min_max = if keys.is_empty() { self.plan_min_max(&input, &calls, &schema) } else { None };
                let logical_input =
                    if empty_sets.is_empty() { required.limit.map(|_| input.clone()) } else { None };
                let input = self.build(*input, &RequiredProperties::default()).node;
                let rows = if keys.is_empty() { 1.0 } else { (input.rows / 5.0).max(1.0).min(input.rows) };
                let cost = input.cost
                    + input.rows * (CPU_TUPLE_COST + CPU_OPERATOR_COST * (keys.len() + calls.len()) as f64)
                    + rows * CPU_TUPLE_COST;
                if let Some(sorted) = logical_input.and_then(|logical_input| {
                    self.aggregate_in_order((&logical_input, &keys, &calls), &schema, required, cost)
                }) {
                    return sorted;
                }
                if let Some(min_max) = min_max
                    && min_max.cost < cost
                {
                    return unordered(min_max);
                }
                unordered(Node {
                    op: Op::Aggregate { input: Box::new(input), keys, calls, empty_sets, is_sorted: false },
                    schema,
                    rows,
                    cost,
                })
            }
            logical::Op::Sort { input, keys } => self.sort(*input, keys, schema, required),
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
                    // A limit that is not a constant is probably small.
                    (Some(_), _, _) => Some(100.0),
                };
                let known = count.is_some() && constant(&offset).is_some() && ties.is_empty();
                let mut below = self.build(*input, &RequiredProperties { order: Vec::new(), limit: wanted });
                if let (true, Some(wanted)) = (known, wanted) {
                    push_limit(&mut below.node, wanted as u64);
                    below.node = self.late_columns(below.node);
                } else if limit.is_some() {
                    limit_locking_scan(&mut below.node, false);
                }
                let OrderedNode { node, order, constant_columns } = below;
                let rows = wanted.map_or(node.rows, |w| w.min(node.rows));
                let fraction = if is_blocking(&node) { 1.0 } else { (rows / node.rows.max(1.0)).min(1.0) };
                let cost = node.cost * fraction;
                let skips = constant(&offset) != Some(0);
                let limited = |input: Node, schema: Vec<OutputColumn>, cost| {
                    let op = Op::Limit { input: Box::new(input), limit, offset, ties };
                    Node { op, schema, rows, cost }
                };
                let node = match node.op {
                    // Put the limit below a volatile projection, so that it is not evaluated for
                    // discarded rows.
                    Op::Project { input, exprs }
                        if !skips && known && exprs.iter().any(Scalar::is_volatile) =>
                    {
                        let below = input.schema.clone();
                        let input = Box::new(limited(*input, below, cost));
                        Node { op: Op::Project { input, exprs }, schema, rows, cost }
                    }
                    op => limited(Node { op, ..node }, schema, cost),
                };
                OrderedNode { node, order, constant_columns }
            }
            logical::Op::Distinct { input, on } => {
                // DISTINCT ON has sorted input, so the first results need only the first rows.
                let limit = required.limit.filter(|_| !on.is_empty()).map(|rows| rows * 2.0);
                let logical_input = required.limit.filter(|_| on.is_empty()).map(|_| input.clone());
                let below = self.build(*input, &RequiredProperties { order: Vec::new(), limit });
                let OrderedNode { node, order, constant_columns } = below;
                let rows = (node.rows / 2.0).max(1.0).min(node.rows);
                let cost = node.cost + node.rows * CPU_TUPLE_COST;
                if let Some(sorted) = logical_input
                    .and_then(|logical_input| self.distinct_in_order(&logical_input, required, cost))
                {
                    return sorted;
                }
                let sorted = !on.is_empty();
                let op = Op::Distinct { input: Box::new(node), on };
                let node = Node { op, schema, rows, cost };
                if sorted { OrderedNode { node, order, constant_columns } } else { unordered(node) }
            }
            logical::Op::Append { inputs } => self.append(inputs, schema, required, None),
            logical::Op::SetOp { left, right, except, all } => {
                let left = self.build(*left, &RequiredProperties::default()).node;
                let right = self.build(*right, &RequiredProperties::default()).node;
                let rows = if except { left.rows } else { left.rows.min(right.rows) };
                let cost = left.cost + right.cost + (left.rows + right.rows) * CPU_TUPLE_COST;
                let op = Op::SetOp { left: Box::new(left), right: Box::new(right), except, all };
                unordered(Node { op, schema, rows, cost })
            }
            logical::Op::Window { input, partition, order, calls } => {
                let OrderedNode { node, order: sorted, constant_columns } =
                    self.build(*input, &RequiredProperties::default());
                let (rows, cost) =
                    (node.rows, node.cost + node.rows * CPU_TUPLE_COST * (1 + calls.len()) as f64);
                let op = Op::Window { input: Box::new(node), partition, order, calls };
                OrderedNode { node: Node { op, schema, rows, cost }, order: sorted, constant_columns }
            }
            logical::Op::Recursive { number, first, next, distinct } => {
                let first = self.build(*first, &RequiredProperties::default()).node;
                let next = self.build(*next, &RequiredProperties::default()).node;
                let rows = first.rows + next.rows * RECURSIVE_ITERATIONS;
                let cost = first.cost + next.cost * RECURSIVE_ITERATIONS + rows * CPU_TUPLE_COST;
                let op = Op::Recursive { number, first: Box::new(first), next: Box::new(next), distinct };
                unordered(Node { op, schema, rows, cost })
            }
            logical::Op::With { tables, input } => {
                let mut cost = 0.0;
                let build = |logical::LogicalCte { number, name, plan, timing }| {
                    let plan = self.build(plan, &RequiredProperties::default()).node;
                    cost += plan.cost;
                    PhysicalCte { number, name, plan, timing }
                };
                let tables = tables.into_iter().map(build).collect();
                let OrderedNode { node, order, constant_columns } = self.build(*input, required);
                let (rows, cost) = (node.rows, node.cost + cost);
                let op = Op::With { tables, input: Box::new(node) };
                OrderedNode { node: Node { op, schema, rows, cost }, order, constant_columns }
            }
            logical::Op::CteScan { number, name, columns, rows } => {
                let op = Op::CteScan { number, name, columns };
                unordered(Node { op, schema, rows, cost: rows * CPU_TUPLE_COST })
            }
            logical::Op::Insert { table, input, values, on_conflict, returning, view_checks } => {
                let input = self.build(*input, &RequiredProperties::default()).node;
                let mut build = |plan| self.build(plan, &RequiredProperties::default()).node;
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
                let input = self.build(*input, &RequiredProperties::default()).node;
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
                let input = self.build(*input, &RequiredProperties::default()).node;
                let (rows, cost) = (input.rows, input.cost + input.rows);
                unordered(Node {
                    op: Op::Delete { table, input: Box::new(input), returning },
                    schema,
                    rows,
                    cost,
                })
            }
            logical::Op::Merge { table, input, clauses } => {
                let input = self.build(*input, &RequiredProperties::default()).node;
                let (rows, cost) = (input.rows, input.cost + input.rows);
                unordered(Node {
                    op: Op::Merge { table, input: Box::new(input), clauses },
                    schema,
                    rows,
                    cost,
                })
            }
            logical::Op::LockRows { input, table, key_column, strength, wait } => {
                let OrderedNode { node, order, constant_columns } = self.build(*input, required);
                let (rows, cost) = (node.rows, node.cost + node.rows * CPU_TUPLE_COST);
                let op = Op::LockRows { input: Box::new(node), table, key_column, strength, wait };
                OrderedNode { node: Node { op, schema, rows, cost }, order, constant_columns }
            }
        }
    }

    fn system_scan(
        &self,
        view: &'static cairn_sql_catalog::system::SystemView,
        columns: Vec<usize>,
        schema: Vec<OutputColumn>,
        predicates: Vec<Scalar>,
    ) -> OrderedNode {
        let selectivity = Estimator::default().conjunction_selectivity(&predicates);
        let op = Op::SystemScan { view, columns, filter: conjunction(predicates) };
        let (rows, min_rows) = view_rows(view);
        unordered(Node { op, schema, rows: (rows * selectivity).max(min_rows), cost: rows * CPU_TUPLE_COST })
    }

    fn filter(&self, input: Plan, predicates: Vec<Scalar>, required: &RequiredProperties) -> OrderedNode {
        // Drop predicates that are constant true. A constant false or NULL one makes the result
        // empty.
        let predicates: Vec<Scalar> =
            predicates.into_iter().filter(|p| constant_bool(p) != Some(true)).collect();
        if predicates.is_empty() {
            return self.build(input, required);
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
                let index_union = self.index_union(&table, &columns, &schema, &predicates);
                let plain = access::best_scan(&table, &columns, &schema, predicates, required, self.settings);
                match index_union {
                    Some(index_union) if index_union.cost < plain.node.cost => unordered(index_union),
                    _ => plain,
                }
            }
            logical::Op::TreeScan { tree, columns } => {
                self.scan_inheritance_tree(&tree, &columns, &schema, predicates, required)
            }
            logical::Op::SystemScan { view, columns } => self.system_scan(view, columns, schema, predicates),
            op => {
                let OrderedNode { node, order, constant_columns } =
                    self.build(Plan { op, schema: schema.clone() }, required);
                let selectivity = Estimator::default().conjunction_selectivity(&predicates);
                let rows = (node.rows * selectivity).max(1.0);
                let cost = node.cost + node.rows * CPU_OPERATOR_COST * predicates.len() as f64;
                let predicate = conjunction(predicates).expect("there are predicates");
                let op = Op::Filter { input: Box::new(node), predicate };
                OrderedNode { node: Node { op, schema, rows, cost }, order, constant_columns }
            }
        }
    }

    fn project(
        &self,
        input: Plan,
        mut exprs: Vec<Scalar>,
        schema: Vec<OutputColumn>,
        required: &RequiredProperties,
    ) -> OrderedNode {
        let below = RequiredProperties { order: Vec::new(), limit: required.limit };
        let mut wanted = below;
        for o in &required.order {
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
        let OrderedNode { mut node, order, constant_columns } = self.build(input, &wanted);
        if order.is_empty() && constant_columns.is_empty() {
            node = merge_projection(node, &mut exprs);
        }
        let output = |column: usize| {
            exprs.iter().position(|e| matches!(e, Scalar::Column { index, .. } if *index == column))
        };
        let above = |key: &Scalar| {
            let index = exprs.iter().position(|e| is_same_sort_key(e, key))?;
            Some(Scalar::Column { index, ty: exprs[index].ty() })
        };
        let order: SortOrder =
            order.into_iter().map_while(|o| Some(OrderedColumn { key: above(&o.key)?, ..o })).collect();
        let constant_columns = constant_columns.iter().filter_map(|c| output(*c)).collect();
        // Drop an identity projection. Only the root's column names matter.
        let same = exprs.len() == node.schema.len()
            && exprs
                .iter()
                .enumerate()
                .all(|(i, e)| matches!(e, Scalar::Column { index, .. } if *index == i));
        if same {
            return OrderedNode { node: Node { schema, ..node }, order, constant_columns };
        }
        let node = match project_in_scan(node, &exprs) {
            Ok(node) => return OrderedNode { node: Node { schema, ..node }, order, constant_columns },
            Err(node) => *node,
        };
        if let Op::Values { rows } = &node.op
            && let [row] = rows.as_slice()
            && row.is_empty()
        {
            let op = Op::Values { rows: vec![exprs] };
            return OrderedNode {
                node: Node { op, schema, rows: 1.0, cost: CPU_TUPLE_COST },
                order,
                constant_columns,
            };
        }
        let (rows, cost) = (node.rows, node.cost + node.rows * CPU_OPERATOR_COST * exprs.len() as f64);
        OrderedNode {
            node: Node { op: Op::Project { input: Box::new(node), exprs }, schema, rows, cost },
            order,
            constant_columns,
        }
    }

    fn sort(
        &self,
        input: Plan,
        keys: Vec<SortKey>,
        schema: Vec<OutputColumn>,
        required: &RequiredProperties,
    ) -> OrderedNode {
        let mut wanted = SortOrder::new();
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
        let below = RequiredProperties {
            order: if complete { wanted.clone() } else { Vec::new() },
            limit: required.limit,
        };
        let OrderedNode { node, order, constant_columns } = self.build(input, &below);
        let single = matches!(&node.op, Op::TableScan { access, .. } if access.unique);
        if complete && satisfies_order(&order, &constant_columns, &wanted, single) {
            return OrderedNode { node, order, constant_columns };
        }
        let rows = node.rows;
        let compared = required.limit.unwrap_or(rows).min(rows) + 2.0;
        let cost = node.cost + rows * compared.log2() * 0.005 + rows * CPU_OPERATOR_COST;
        let op = Op::Sort { input: Box::new(node), keys, limit: None };
        OrderedNode { node: Node { op, schema, rows, cost }, order: wanted, constant_columns }
    }

    fn join(
        &self,
        kind: JoinKind,
        left: Plan,
        right: Plan,
        on: Vec<Scalar>,
        schema: Vec<OutputColumn>,
    ) -> OrderedNode {
        let width = left.schema.len();
        let (left_keys, right_keys, residual) = equi_keys(&on, width);
        let keys = KeyCardinality::larger(
            KeyCardinality::of(&left, &left_keys),
            KeyCardinality::of(&right, &right_keys),
        );
        let left_plan = (kind == JoinKind::Semi && residual.is_empty()).then(|| left.clone());
        let left = self.build(left, &RequiredProperties::default());
        let lookup = self.lookup_join(kind, &left.node, &right, &on);
        let lookup = lookup.or_else(|| self.parameterized_join(kind, &left.node, &right, &on));
        let right_node = self.build(right, &RequiredProperties::default()).node;
        let reversed_semi_join =
            left_plan.and_then(|left| self.reversed_semi_join(&left, &right_node, &left_keys, &right_keys));
        let (l, r) = (&left.node, &right_node);
        let matched = estimate_join_rows(kind, (l.rows, r.rows), keys, (left_keys.len(), residual.len()));
        // The right side is the build side. An inner join swaps its inputs to build the smaller
        // one.
        let swaps = kind == JoinKind::Inner && l.rows < r.rows;
        let (built, probing) = if swaps { (l.rows, r.rows) } else { (r.rows, l.rows) };
        let hash_cost = l.cost
            + r.cost
            + built * 2.0 * CPU_TUPLE_COST
            + probing * 1.5 * CPU_TUPLE_COST
            + matched * CPU_OPERATOR_COST
            + if self.settings.enable_hashjoin { 0.0 } else { 1e10 };
        let loop_cost = l.cost
            + r.cost
            + l.rows.max(1.0) * r.rows.max(1.0) * (CPU_OPERATOR_COST + CPU_OPERATOR_COST * on.len() as f64)
            + if self.settings.enable_nestloop { 0.0 } else { 1e10 };
        let best_other = if left_keys.is_empty() { loop_cost } else { hash_cost.min(loop_cost) };
        if let Some(mut node) = reversed_semi_join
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
            return OrderedNode { node, order: left.order, constant_columns: left.constant_columns };
        }
        let OrderedNode { node: left, order, constant_columns } = left;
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
            OrderedNode { node, order, constant_columns }
        }
    }

    /// Plans a lookup join, which probes an index of the right side for each left row. Returns
    /// `None` if no index applies.
    pub(super) fn lookup_join(
        &self,
        kind: JoinKind,
        left: &Node,
        right: &Plan,
        on: &[Scalar],
    ) -> Option<Node> {
        if !matches!(kind, JoinKind::Inner | JoinKind::Left | JoinKind::Semi | JoinKind::Anti) {
            return None;
        }
        let width = left.schema.len();
        let (scan, table_filters) = match &right.op {
            logical::Op::Filter { input, predicates } => (&**input, predicates.as_slice()),
            _ => (right, &[][..]),
        };
        let logical::Op::Scan { table, columns } = &scan.op else { return None };
        let mut predicates = on.to_vec();
        predicates.extend(table_filters.iter().cloned().map(|p| p.shifted(width)));
        let is_bound = |s: &Scalar| super::rules::pushdown::within_columns(s, 0, width) && !s.is_volatile();
        let row = access::TableColumns { table, columns, offset: width };
        let matches = (0..table.indexes.len())
            .filter_map(|i| match_index(&row, i, &predicates, &is_bound, self.settings));
        let matches = matches.filter(|m| {
            // At least one key column must depend on the left row.
            let prefix = m.access.prefix.iter().any(|value| !value.is_row_independent());
            prefix || m.access.conditions.iter().any(uses_left_array)
        });
        let matches = access::prefer_longest(table, matches.collect());
        let m = matches.into_iter().min_by(|a, b| a.fraction.total_cmp(&b.fraction))?;
        // The table's own filters come first: the join conditions must not be evaluated on rows
        // that they reject.
        let in_order = (on.len()..predicates.len()).chain(0..on.len());
        let residual: Vec<Scalar> =
            in_order.filter(|i| !m.used.contains(i)).map(|i| predicates[i].clone()).collect();
        let per_row = (table_rows(table) * m.fraction).max(if m.access.unique { 1.0 } else { 0.1 });
        let selectivity = Estimator::default().conjunction_selectivity(&residual);
        let rows = match kind {
            JoinKind::Semi | JoinKind::Anti => (left.rows * 0.5).max(1.0),
            JoinKind::Left => (left.rows * per_row * selectivity).max(left.rows),
            _ => (left.rows * per_row * selectivity).max(1.0),
        };
        let read = if m.access.index == 0 { 0.02 } else { 0.04 };
        // A seek costs as much as reading about 60 rows, and a point lookup about a sixth of that.
        // But a table that was never analyzed may be larger than assumed, which makes a full scan
        // the greater risk, so lookups are costed lower. The same holds for a table that was small
        // when it was analyzed automatically.
        let stats = super::cost::usable_stats(table)
            .filter(|stats| !stats.is_automatic || stats.rows >= super::cost::DEFAULT_ROWS);
        let seek_cost = match (stats, m.access.unique) {
            (None, _) => 0.05,
            (Some(_), true) => 0.25,
            (Some(_), false) => 1.5,
        };
        let cost = left.cost
            + left.rows * (seek_cost + per_row * (read + CPU_OPERATOR_COST * residual.len() as f64));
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

/// Returns true if a condition takes an array of keys from the left row.
fn uses_left_array(condition: &KeyCondition) -> bool {
    match condition {
        KeyCondition::OneOfArray { array, .. } => !array.is_row_independent(),
        KeyCondition::All(items) => items.iter().any(uses_left_array),
        _ => false,
    }
}

/// Builds an inner hash join with the left input as the build side, and a projection that restores
/// the column order.
fn swapped_hash_join(
    (left, right): (Node, Node),
    (left_keys, right_keys): (Vec<Scalar>, Vec<Scalar>),
    mut residual: Vec<Scalar>,
    schema: Vec<OutputColumn>,
    rows: f64,
    cost: f64,
) -> Node {
    let (left_width, right_width) = (left.schema.len(), right.schema.len());
    let swapped_position = |i: usize| if i < left_width { i + right_width } else { i - left_width };
    residual.iter_mut().for_each(|predicate| predicate.map_columns(&mut |i| swapped_position(i)));
    let column =
        |(i, column): (usize, &OutputColumn)| Scalar::Column { index: swapped_position(i), ty: column.ty };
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

/// If `node` is a projection of plain columns, removes it and rewrites `exprs` to refer to its
/// input.
fn merge_projection(node: Node, exprs: &mut [Scalar]) -> Node {
    let Op::Project { input, exprs: inner_exprs } = node.op else { return node };
    let columns: Option<Vec<usize>> = inner_exprs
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
        None => Node { op: Op::Project { input, exprs: inner_exprs }, ..node },
    }
}

/// Folds a projection of distinct plain columns into a table scan, if the scan's filter reads no
/// other columns. Otherwise returns the node as the error.
fn project_in_scan(node: Node, exprs: &[Scalar]) -> Result<Node, Box<Node>> {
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
        filter.map_columns(&mut |i| {
            wanted.iter().position(|w| *w == i).expect("the filter reads only projected columns")
        });
    }
    let columns = wanted.iter().map(|i| columns[*i]).collect();
    Ok(Node { op: Op::TableScan { table, access, columns, filter, limit }, ..node })
}

/// Renumbers the columns in RETURNING. It is evaluated on the changed row followed by the input's
/// extra columns, without the encoded key between them.
fn skip_key(returning: &mut Option<Vec<Scalar>>, key: usize) {
    for expr in returning.iter_mut().flatten() {
        expr.map_columns(&mut |i| if i > key { i - 1 } else { i });
    }
}

fn unordered(node: Node) -> OrderedNode {
    OrderedNode { node, order: Vec::new(), constant_columns: Vec::new() }
}

fn constant_bool(scalar: &Scalar) -> Option<bool> {
    match scalar {
        Scalar::Const { value, .. } => value.as_bool(),
        _ => None,
    }
}

/// Returns true if a node must consume all its input before it returns a row.
fn is_blocking(node: &Node) -> bool {
    match &node.op {
        Op::Aggregate { is_sorted, .. } => !is_sorted,
        Op::Sort { .. } | Op::SetOp { .. } => true,
        Op::Project { input, .. }
        | Op::Filter { input, .. }
        | Op::LockRows { input, .. }
        | Op::Window { input, .. }
        | Op::With { input, .. } => is_blocking(input),
        _ => false,
    }
}

/// Pushes a row limit down to sorts and scans.
fn push_limit(node: &mut Node, wanted: u64) {
    match &mut node.op {
        Op::Sort { limit, .. } => *limit = Some(wanted),
        Op::TableScan { limit, .. } => *limit = Some(wanted),
        // With SKIP LOCKED, the number of rows that will be skipped is unknown.
        Op::LockRows { wait: LockWait::SkipLocked, .. } => limit_locking_scan(node, false),
        Op::Project { input, .. } | Op::LockRows { input, .. } | Op::With { input, .. } => {
            push_limit(input, wanted);
        }
        Op::Append { inputs, .. } => inputs.iter_mut().for_each(|input| push_limit(input, wanted)),
        _ => {}
    }
}

/// Makes a scan below LockRows read in small batches, because rows are locked one by one only until
/// there are enough.
fn limit_locking_scan(node: &mut Node, locks: bool) {
    match &mut node.op {
        Op::TableScan { limit, .. } if locks => *limit = Some(limit.unwrap_or(LOCKING_SCAN_ROWS)),
        Op::LockRows { input, .. } => limit_locking_scan(input, true),
        Op::Project { input, .. } => limit_locking_scan(input, locks),
        _ => {}
    }
}

/// Splits join conditions into left keys, right keys and residual predicates. The left input has
/// `width` columns.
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
    // A key must not be volatile, because it is evaluated both for partitioning and for joining.
    if function.comparison() != Some(Comparison::Eq) || predicate.is_volatile() {
        return None;
    }
    let is_left = |s: &Scalar| super::rules::pushdown::within_columns(s, 0, width) && !s.is_row_independent();
    let is_right = |s: &Scalar| super::rules::pushdown::within_columns(s, width, usize::MAX);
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
    let oid = |k: TypeKind| k == TypeKind::Oid || k.is_oid_alias();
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
        return Some((widen_to_int8(left)?, widen_to_int8(right)?));
    }
    None
}

/// Casts an integer expression to `int8`.
fn widen_to_int8(scalar: Scalar) -> Option<Scalar> {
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

/// Estimates the rows of a join with `equal` equality keys and `others` residual predicates.
fn estimate_join_rows(
    kind: JoinKind,
    (left, right): (f64, f64),
    keys: Option<KeyCardinality>,
    (equal, others): (usize, usize),
) -> f64 {
    let inner = if equal > 0 { join_cardinality::equi_join_rows(left, right, keys) } else { left * right };
    let inner = inner * (1.0_f64 / 3.0).powi(others as i32);
    match kind {
        JoinKind::Inner => inner.max(1.0),
        JoinKind::Left => inner.max(left),
        JoinKind::Right => inner.max(right),
        JoinKind::Full => inner.max(left).max(right),
        JoinKind::Semi | JoinKind::Anti => (left * 0.5).max(1.0),
    }
}

/// Estimates the rows of a logical plan, for join ordering.
pub fn estimated_rows(plan: &Plan) -> f64 {
    match &plan.op {
        logical::Op::Values { rows } => rows.len() as f64,
        logical::Op::Scan { table, .. } => table_rows(table),
        logical::Op::TreeScan { tree, .. } => {
            tree.members.iter().map(|member| table_rows(&member.table)).sum()
        }
        logical::Op::SystemScan { view, .. } => view_rows(view).0,
        logical::Op::FunctionScan { .. } => 1000.0,
        logical::Op::CteScan { rows, .. } => *rows,
        logical::Op::Recursive { first, next, .. } => {
            estimated_rows(first) + estimated_rows(next) * RECURSIVE_ITERATIONS
        }
        logical::Op::With { input, .. } | logical::Op::Window { input, .. } => estimated_rows(input),
        logical::Op::Filter { input, predicates } => {
            let selectivity = match &input.op {
                logical::Op::Scan { table, columns } => {
                    let row = access::TableColumns { table, columns, offset: 0 };
                    Estimator { row: Some(&row), values: None }.conjunction_selectivity(predicates)
                }
                _ => Estimator::default().conjunction_selectivity(predicates),
            };
            (estimated_rows(input) * selectivity).max(1.0)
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
            let keys = KeyCardinality::larger(
                KeyCardinality::of(left, &left_keys),
                KeyCardinality::of(right, &right_keys),
            );
            let rows = (estimated_rows(left), estimated_rows(right));
            estimate_join_rows(*kind, rows, keys, (left_keys.len(), residual.len()))
        }
        logical::Op::LateralJoin { left, right, .. } => estimated_rows(left) * estimated_rows(right),
        logical::Op::Append { inputs } => inputs.iter().map(estimated_rows).sum(),
        logical::Op::Limit { input, limit: Some(Scalar::Const { value, .. }), .. } => {
            estimated_rows(input).min(value.as_i64().map_or(f64::MAX, |n| n as f64))
        }
        _ => super::walk::inputs(plan).first().map_or(1.0, |input| estimated_rows(input)),
    }
}
