//! Join ordering. Each tree of inner joins is flattened and rebuilt as a left-deep tree, choosing
//! the next input greedily by the estimated size of the result. Outer joins are not reordered.

use std::collections::BTreeSet;

use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::Comparison;

use crate::optimize::cost::join_cardinality::{self, KeyCardinality};
use crate::optimize::physical::estimated_rows;
use crate::optimize::walk::for_each_cte_scan;
use crate::plan::logical::{LogicalCte, Op, Plan};
use crate::plan::physical::JoinKind;

/// Reorders the inner joins of a plan. The output columns keep their order.
pub fn reorder(plan: Plan) -> Plan {
    let Plan { op, schema } = plan;
    let op = match op {
        Op::Join { kind: JoinKind::Inner, left, right, on } => {
            return reorder_inner_joins(Plan {
                op: Op::Join { kind: JoinKind::Inner, left, right, on },
                schema,
            });
        }
        Op::Join { kind, left, right, on } => {
            Op::Join { kind, left: reorder_boxed(left), right: reorder_boxed(right), on }
        }
        Op::Barrier { input } => return reorder(*input),
        Op::Filter { input, predicates } => Op::Filter { input: reorder_boxed(input), predicates },
        Op::Project { input, exprs } => Op::Project { input: reorder_boxed(input), exprs },
        Op::LateralJoin { kind, left, right, slots, on } => {
            Op::LateralJoin { kind, left: reorder_boxed(left), right: reorder_boxed(right), slots, on }
        }
        Op::Apply { input, subplan, slots, kind } => {
            Op::Apply { input: reorder_boxed(input), subplan: reorder_boxed(subplan), slots, kind }
        }
        Op::Conditional { input, mut subqueries, value } => {
            for branch in &mut subqueries {
                branch.subplan = reorder(std::mem::replace(&mut branch.subplan, Plan::single_row()));
            }
            Op::Conditional { input: reorder_boxed(input), subqueries, value }
        }
        Op::Aggregate { input, keys, calls, empty_sets } => {
            Op::Aggregate { input: reorder_boxed(input), keys, calls, empty_sets }
        }
        Op::Sort { input, keys } => Op::Sort { input: reorder_boxed(input), keys },
        Op::Limit { input, limit, offset, ties } => {
            Op::Limit { input: reorder_boxed(input), limit, offset, ties }
        }
        Op::Distinct { input, on } => Op::Distinct { input: reorder_boxed(input), on },
        Op::Append { inputs } => Op::Append { inputs: inputs.into_iter().map(reorder).collect() },
        Op::SetOp { left, right, except, all } => {
            Op::SetOp { left: reorder_boxed(left), right: reorder_boxed(right), except, all }
        }
        Op::Window { input, partition, order, calls } => {
            Op::Window { input: reorder_boxed(input), partition, order, calls }
        }
        Op::Recursive { number, first, mut next, distinct } => {
            let estimate = estimated_rows(&first);
            set_cte_rows(&mut next, number, estimate);
            Op::Recursive { number, first: reorder_boxed(first), next: reorder_boxed(next), distinct }
        }
        Op::Insert { table, input, values, on_conflict, returning, view_checks } => {
            let on_conflict = on_conflict.map(|conflict| conflict.map_plans(reorder));
            Op::Insert { table, input: reorder_boxed(input), values, on_conflict, returning, view_checks }
        }
        Op::Update { table, input, assignments, returning, view_checks } => {
            Op::Update { table, input: reorder_boxed(input), assignments, returning, view_checks }
        }
        Op::Delete { table, input, returning } => {
            Op::Delete { table, input: reorder_boxed(input), returning }
        }
        Op::Merge { table, input, clauses } => Op::Merge { table, input: reorder_boxed(input), clauses },
        Op::LockRows { input, table, key_column, strength, wait } => {
            Op::LockRows { input: reorder_boxed(input), table, key_column, strength, wait }
        }
        Op::With { tables, input } => reorder_with(tables, *input),
        leaf @ (Op::Values { .. }
        | Op::Scan { .. }
        | Op::TreeScan { .. }
        | Op::SystemScan { .. }
        | Op::FunctionScan { .. }
        | Op::CteScan { .. }) => leaf,
    };
    Plan { op, schema }
}

fn reorder_boxed(plan: Box<Plan>) -> Box<Plan> {
    Box::new(reorder(*plan))
}

/// Sets the row estimate of every scan of CTE `number`.
fn set_cte_rows(reader: &mut Plan, number: usize, estimate: f64) {
    for_each_cte_scan(reader, number, &mut |reference| {
        if let Op::CteScan { rows, .. } = &mut reference.op {
            *rows = estimate;
        }
    });
}

fn reorder_with(mut tables: Vec<LogicalCte>, mut input: Plan) -> Op {
    for n in 0..tables.len() {
        let (table, later) = tables[n..].split_first_mut().expect("n is in bounds");
        table.plan = reorder(std::mem::replace(&mut table.plan, Plan::single_row()));
        let estimate = estimated_rows(&table.plan);
        for reader in later.iter_mut().map(|later| &mut later.plan).chain([&mut input]) {
            set_cte_rows(reader, table.number, estimate);
        }
    }
    Op::With { tables, input: Box::new(reorder(input)) }
}

/// A flattened tree of inner joins: each input with the position of its first column, and all join
/// conditions over the combined row.
#[derive(Default)]
struct FlatJoin {
    leaves: Vec<(Plan, usize)>,
    conditions: Vec<Scalar>,
}

fn flatten(plan: Plan, offset: usize, flat: &mut FlatJoin) {
    match plan.op {
        Op::Join { kind: JoinKind::Inner, left, right, on } => {
            let width = left.schema.len();
            flat.conditions.extend(on.into_iter().map(|p| p.shifted(offset)));
            flatten(*left, offset, flat);
            flatten(*right, offset + width, flat);
        }
        op => flat.leaves.push((reorder(Plan { op, schema: plan.schema }), offset)),
    }
}

fn reorder_inner_joins(plan: Plan) -> Plan {
    let schema = plan.schema.clone();
    let mut flat = FlatJoin::default();
    flatten(plan, 0, &mut flat);
    let FlatJoin { leaves, mut conditions } = flat;
    let input_of = |column: usize| {
        leaves
            .iter()
            .position(|(leaf, offset)| (*offset..offset + leaf.schema.len()).contains(&column))
            .expect("a column belongs to an input")
    };
    let inputs_of = |p: &Scalar| {
        let mut set = BTreeSet::new();
        p.for_each_column(&mut |c| {
            set.insert(input_of(c));
        });
        set
    };
    let rows: Vec<f64> = leaves.iter().map(|(leaf, _)| estimated_rows(leaf)).collect();
    // The key cardinality of an expression whose columns all belong to one input.
    let keys_of = |side: &Scalar| {
        let (leaf, offset) = &leaves[*inputs_of(side).first()?];
        let mut side = side.clone();
        side.map_columns(&mut |c| c - offset);
        KeyCardinality::of(leaf, &[side])
    };
    let edge = |predicate: &Scalar| {
        let sides = equality_operands(predicate);
        let is_key = sides.is_some_and(|sides| sides.iter().all(|side| inputs_of(side).len() == 1));
        let keys = sides.filter(|_| is_key).and_then(|[a, b]| KeyCardinality::larger(keys_of(a), keys_of(b)));
        JoinEdge { inputs: inputs_of(predicate), is_equality: sides.is_some(), keys }
    };
    let edges: Vec<JoinEdge> = conditions.iter().map(edge).collect();
    let order = greedy_order(&rows, &edges);
    // Build a left-deep tree in that order.
    let mut widths = Vec::new();
    let mut leaves: Vec<Option<(Plan, usize)>> = leaves.into_iter().map(Some).collect();
    for leaf in leaves.iter().flatten() {
        widths.push((leaf.1, leaf.0.schema.len()));
    }
    let mut position = vec![usize::MAX; schema.len()];
    let mut joined: Option<Plan> = None;
    let mut joined_inputs = BTreeSet::new();
    let mut used = vec![false; conditions.len()];
    for n in order {
        let (leaf, offset) = leaves[n].take().expect("each input is joined once");
        let start = joined.as_ref().map_or(0, |p| p.schema.len());
        for i in 0..leaf.schema.len() {
            position[offset + i] = start + i;
        }
        joined_inputs.insert(n);
        let mut on = Vec::new();
        for (i, edge) in edges.iter().enumerate() {
            if !used[i] && edge.inputs.is_subset(&joined_inputs) && joined.is_some() {
                used[i] = true;
                let mut p = std::mem::replace(&mut conditions[i], Scalar::And(Vec::new()));
                p.map_columns(&mut |c| position[c]);
                on.push(p);
            }
        }
        joined = Some(match joined {
            None => leaf,
            Some(left) => {
                let mut schema = left.schema.clone();
                schema.extend(leaf.schema.iter().cloned());
                let op = Op::Join { kind: JoinKind::Inner, left: Box::new(left), right: Box::new(leaf), on };
                Plan { op, schema }
            }
        });
    }
    let joined = joined.expect("a join has inputs");
    if position.iter().enumerate().all(|(old, new)| old == *new) {
        return joined;
    }
    let exprs = schema
        .iter()
        .zip(&position)
        .map(|(column, index)| Scalar::Column { index: *index, ty: column.ty })
        .collect();
    Plan { op: Op::Project { input: Box::new(joined), exprs }, schema }
}

/// A join condition, as an edge of the join graph.
struct JoinEdge {
    /// The inputs that it references.
    inputs: BTreeSet<usize>,
    is_equality: bool,
    /// The cardinality of the compared keys, if known.
    keys: Option<KeyCardinality>,
}

/// Returns the join order. It starts with the smallest input and repeatedly adds the one that gives
/// the smallest result, preferring inputs that an equality connects.
fn greedy_order(rows: &[f64], edges: &[JoinEdge]) -> Vec<usize> {
    let mut left: BTreeSet<usize> = (0..rows.len()).collect();
    let first = (0..rows.len()).min_by(|a, b| rows[*a].total_cmp(&rows[*b])).expect("a join has inputs");
    let mut order = vec![first];
    left.remove(&first);
    let mut current = rows[first];
    while !left.is_empty() {
        let joined_inputs: BTreeSet<usize> = order.iter().copied().collect();
        let result = |n: usize| {
            let mut with = joined_inputs.clone();
            with.insert(n);
            let mut equal = edges.iter().filter(|edge| {
                let inputs = &edge.inputs;
                edge.is_equality && inputs.contains(&n) && inputs.len() > 1 && inputs.is_subset(&with)
            });
            match equal.next() {
                Some(first) => {
                    let keys = equal.fold(first.keys, |keys, edge| Some(keys?.and(edge.keys?)));
                    (false, join_cardinality::equi_join_rows(current, rows[n], keys).max(1.0))
                }
                None => (true, current * rows[n]),
            }
        };
        let next = left
            .iter()
            .copied()
            .min_by(|a, b| {
                let (a, b) = (result(*a), result(*b));
                a.0.cmp(&b.0).then(a.1.total_cmp(&b.1))
            })
            .expect("at least one input remains");
        current = result(next).1;
        left.remove(&next);
        order.push(next);
    }
    order
}

/// Returns the operands of an equality.
fn equality_operands(predicate: &Scalar) -> Option<&[Scalar; 2]> {
    match predicate {
        Scalar::Call { function, args, .. } if function.comparison() == Some(Comparison::Eq) => {
            args.as_slice().try_into().ok()
        }
        _ => None,
    }
}
