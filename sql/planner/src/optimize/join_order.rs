//! Rule: the order of inner joins, greedily by estimated rows.

use std::collections::BTreeSet;

use super::keys::{self, Keys};
use super::physical::estimated_rows;
use super::walk::for_each_reference;
use crate::expr::Scalar;
use crate::func::Comparison;
use crate::plan::logical::{CommonTable, Op, Plan};
use crate::plan::physical::JoinKind;

/// Reorders the inner joins of a plan; its output stays.
pub fn reorder(plan: Plan) -> Plan {
    let Plan { op, schema } = plan;
    let op = match op {
        Op::Join { kind: JoinKind::Inner, left, right, on } => {
            return inner(Plan { op: Op::Join { kind: JoinKind::Inner, left, right, on }, schema });
        }
        Op::Join { kind, left, right, on } => Op::Join { kind, left: below(left), right: below(right), on },
        Op::Barrier { input } => return reorder(*input),
        Op::Filter { input, predicates } => Op::Filter { input: below(input), predicates },
        Op::Project { input, exprs } => Op::Project { input: below(input), exprs },
        Op::LateralJoin { kind, left, right, slots, on } => {
            Op::LateralJoin { kind, left: below(left), right: below(right), slots, on }
        }
        Op::Apply { input, subplan, slots, kind } => {
            Op::Apply { input: below(input), subplan: below(subplan), slots, kind }
        }
        Op::Conditional { input, mut subqueries, value } => {
            for branch in &mut subqueries {
                branch.subplan = reorder(std::mem::replace(&mut branch.subplan, Plan::single_row()));
            }
            Op::Conditional { input: below(input), subqueries, value }
        }
        Op::Aggregate { input, keys, calls, totals } => {
            Op::Aggregate { input: below(input), keys, calls, totals }
        }
        Op::Sort { input, keys } => Op::Sort { input: below(input), keys },
        Op::Limit { input, limit, offset, ties } => Op::Limit { input: below(input), limit, offset, ties },
        Op::Distinct { input, on } => Op::Distinct { input: below(input), on },
        Op::Append { inputs } => Op::Append { inputs: inputs.into_iter().map(reorder).collect() },
        Op::SetOp { left, right, except, all } => {
            Op::SetOp { left: below(left), right: below(right), except, all }
        }
        Op::Window { input, partition, order, calls } => {
            Op::Window { input: below(input), partition, order, calls }
        }
        Op::Recursive { number, first, mut next, distinct } => {
            let estimate = estimated_rows(&first);
            set_rows(&mut next, number, estimate);
            Op::Recursive { number, first: below(first), next: below(next), distinct }
        }
        Op::Insert { table, input, values, on_conflict, returning, view_checks } => {
            let on_conflict = on_conflict.map(|conflict| conflict.map_plans(reorder));
            Op::Insert { table, input: below(input), values, on_conflict, returning, view_checks }
        }
        Op::Update { table, input, assignments, returning, view_checks } => {
            Op::Update { table, input: below(input), assignments, returning, view_checks }
        }
        Op::Delete { table, input, returning } => Op::Delete { table, input: below(input), returning },
        Op::Merge { table, input, clauses } => Op::Merge { table, input: below(input), clauses },
        Op::LockRows { input, table, key_column, strength, wait } => {
            Op::LockRows { input: below(input), table, key_column, strength, wait }
        }
        Op::With { tables, input } => with(tables, *input),
        leaf @ (Op::Values { .. }
        | Op::Scan { .. }
        | Op::Family { .. }
        | Op::SystemScan { .. }
        | Op::FunctionScan { .. }
        | Op::TableOfWith { .. }) => leaf,
    };
    Plan { op, schema }
}

fn below(plan: Box<Plan>) -> Box<Plan> {
    Box::new(reorder(*plan))
}

/// Tells what reads table `number` how many rows it has.
fn set_rows(reader: &mut Plan, number: usize, estimate: f64) {
    for_each_reference(reader, number, &mut |reference| {
        if let Op::TableOfWith { rows, .. } = &mut reference.op {
            *rows = estimate;
        }
    });
}

fn with(mut tables: Vec<CommonTable>, mut input: Plan) -> Op {
    for n in 0..tables.len() {
        let (table, later) = tables[n..].split_first_mut().expect("n is below the length");
        table.plan = reorder(std::mem::replace(&mut table.plan, Plan::single_row()));
        let estimate = estimated_rows(&table.plan);
        for reader in later.iter_mut().map(|later| &mut later.plan).chain([&mut input]) {
            set_rows(reader, table.number, estimate);
        }
    }
    Op::With { tables, input: Box::new(reorder(input)) }
}

/// A tree of inner joins taken apart: its inputs with their first columns, and all conditions over
/// the whole row.
#[derive(Default)]
struct Parts {
    leaves: Vec<(Plan, usize)>,
    conditions: Vec<Scalar>,
}

fn collect(plan: Plan, offset: usize, parts: &mut Parts) {
    match plan.op {
        Op::Join { kind: JoinKind::Inner, left, right, on } => {
            let width = left.schema.len();
            parts.conditions.extend(on.into_iter().map(|p| p.shifted(offset)));
            collect(*left, offset, parts);
            collect(*right, offset + width, parts);
        }
        op => parts.leaves.push((reorder(Plan { op, schema: plan.schema }), offset)),
    }
}

fn inner(plan: Plan) -> Plan {
    let schema = plan.schema.clone();
    let mut parts = Parts::default();
    collect(plan, 0, &mut parts);
    let Parts { leaves, mut conditions } = parts;
    let owner = |column: usize| {
        leaves
            .iter()
            .position(|(leaf, offset)| (*offset..offset + leaf.schema.len()).contains(&column))
            .expect("a column belongs to an input")
    };
    let uses = |p: &Scalar| {
        let mut set = BTreeSet::new();
        p.for_each_column(&mut |c| {
            set.insert(owner(c));
        });
        set
    };
    let rows: Vec<f64> = leaves.iter().map(|(leaf, _)| estimated_rows(leaf)).collect();
    // The input that has all columns of an expression, and the keys that it is there.
    let keys_of = |side: &Scalar| {
        let (leaf, offset) = &leaves[*uses(side).first()?];
        let mut side = side.clone();
        side.map_columns(&mut |c| c - offset);
        Keys::of(leaf, &[side])
    };
    let link = |predicate: &Scalar| {
        let sides = equal_sides(predicate);
        let is_key = sides.is_some_and(|sides| sides.iter().all(|side| uses(side).len() == 1));
        let keys = sides.filter(|_| is_key).and_then(|[a, b]| Keys::of_either(keys_of(a), keys_of(b)));
        Link { inputs: uses(predicate), is_equality: sides.is_some(), keys }
    };
    let links: Vec<Link> = conditions.iter().map(link).collect();
    let order = greedy(&rows, &links);
    // Build left-deep in that order.
    let mut widths = Vec::new();
    let mut leaves: Vec<Option<(Plan, usize)>> = leaves.into_iter().map(Some).collect();
    for leaf in leaves.iter().flatten() {
        widths.push((leaf.1, leaf.0.schema.len()));
    }
    let mut position = vec![usize::MAX; schema.len()];
    let mut joined: Option<Plan> = None;
    let mut done = BTreeSet::new();
    let mut used = vec![false; conditions.len()];
    for n in order {
        let (leaf, offset) = leaves[n].take().expect("each input is joined once");
        let start = joined.as_ref().map_or(0, |p| p.schema.len());
        for i in 0..leaf.schema.len() {
            position[offset + i] = start + i;
        }
        done.insert(n);
        let mut on = Vec::new();
        for (i, link) in links.iter().enumerate() {
            if !used[i] && link.inputs.is_subset(&done) && joined.is_some() {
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

/// A condition of a join.
struct Link {
    /// The inputs that it is over.
    inputs: BTreeSet<usize>,
    is_equality: bool,
    /// The keys that it compares, where they are known.
    keys: Option<Keys>,
}

/// The order: the smallest input first, then always the one that keeps the result smallest, linked
/// ones before others.
fn greedy(rows: &[f64], links: &[Link]) -> Vec<usize> {
    let mut left: BTreeSet<usize> = (0..rows.len()).collect();
    let first = (0..rows.len()).min_by(|a, b| rows[*a].total_cmp(&rows[*b])).expect("a join has inputs");
    let mut order = vec![first];
    left.remove(&first);
    let mut current = rows[first];
    while !left.is_empty() {
        let done: BTreeSet<usize> = order.iter().copied().collect();
        let result = |n: usize| {
            let mut with = done.clone();
            with.insert(n);
            let mut equal = links.iter().filter(|link| {
                let inputs = &link.inputs;
                link.is_equality && inputs.contains(&n) && inputs.len() > 1 && inputs.is_subset(&with)
            });
            match equal.next() {
                Some(first) => {
                    let keys = equal.fold(first.keys, |keys, link| Some(keys?.and(link.keys?)));
                    (false, keys::pairs(current, rows[n], keys).max(1.0))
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
            .expect("inputs are left");
        current = result(next).1;
        left.remove(&next);
        order.push(next);
    }
    order
}

/// Both sides of an equality.
fn equal_sides(predicate: &Scalar) -> Option<&[Scalar; 2]> {
    match predicate {
        Scalar::Call { function, args, .. } if function.comparison() == Some(Comparison::Eq) => {
            args.as_slice().try_into().ok()
        }
        _ => None,
    }
}
