//! Column pruning. Each operator outputs only the columns that an ancestor reads. As in PostgreSQL,
//! columns computed by volatile functions are kept for their side effects.

use std::collections::BTreeSet;

use cairn_sql_expr::Scalar;

use crate::optimize::walk::{for_each_cte_scan, has_effects};
use crate::plan::logical::{LogicalCte, Op, Plan, ROW_MARKER, Subquery};
use crate::plan::physical::{ApplyKind, CteTiming, JoinKind, WindowCall};
use crate::plan::{OutputColumn, has_table_oid_column};

/// The new position of each old column, or `usize::MAX` if it was removed.
type ColumnMap = Vec<usize>;

/// A set of column positions.
type ColumnSet = BTreeSet<usize>;

/// Removes columns that are not `needed`. The result may keep additional columns. Their relative
/// order does not change.
pub fn prune(plan: Plan, needed: &ColumnSet) -> (Plan, ColumnMap) {
    let Plan { op, schema } = plan;
    match op {
        Op::Scan { table, columns } => {
            let (columns, map, schema) = keep_needed(&columns, &schema, needed);
            (Plan { op: Op::Scan { table, columns }, schema }, map)
        }
        Op::TreeScan { tree, columns } => {
            let (columns, map, schema) = keep_needed(&columns, &schema, needed);
            (Plan { op: Op::TreeScan { tree, columns }, schema }, map)
        }
        Op::SystemScan { view, columns } => {
            let (columns, map, schema) = keep_needed(&columns, &schema, needed);
            (Plan { op: Op::SystemScan { view, columns }, schema }, map)
        }
        Op::Values { rows } => {
            let positions: Vec<usize> = (0..schema.len()).collect();
            let wanted = with_effects(needed, schema.len(), |i| rows.iter().any(|row| row[i].is_volatile()));
            let (kept, map, schema) = keep_needed(&positions, &schema, &wanted);
            let rows = rows.into_iter().map(|row| kept.iter().map(|i| row[*i].clone()).collect()).collect();
            (Plan { op: Op::Values { rows }, schema }, map)
        }
        Op::CteScan { number, name, columns, rows } => {
            let (columns, map, schema) = keep_needed(&columns, &schema, needed);
            (Plan { op: Op::CteScan { number, name, columns, rows }, schema }, map)
        }
        Op::With { tables, input } => {
            let (input, map) = prune(*input, needed);
            (prune_ctes(tables, input), map)
        }
        op @ Op::FunctionScan { .. } => identity(Plan { op, schema }),
        Op::Barrier { input } => prune(*input, needed),
        Op::Filter { input, mut predicates } => {
            let mut input_needed = needed.clone();
            predicates.iter().for_each(|p| add_columns(p, &mut input_needed));
            let (input, map) = prune(*input, &input_needed);
            predicates.iter_mut().for_each(|p| remap(p, &map));
            (input.filter(predicates), map)
        }
        // Removing the whole projection leaves the plan as if the binder had added no marker.
        Op::Project { input, exprs }
            if only_adds_marker(&input, &exprs, &schema) && !needed.contains(&input.schema.len()) =>
        {
            let (input, mut map) = prune(*input, needed);
            map.push(usize::MAX);
            (input, map)
        }
        Op::Project { input, exprs } => {
            let positions: Vec<usize> = (0..schema.len()).collect();
            let wanted = with_effects(needed, schema.len(), |i| exprs[i].is_volatile());
            let (kept, map, schema) = keep_needed(&positions, &schema, &wanted);
            let mut exprs: Vec<Scalar> = kept.iter().map(|i| exprs[*i].clone()).collect();
            let mut input_needed = ColumnSet::new();
            exprs.iter().for_each(|e| add_columns(e, &mut input_needed));
            let (input, input_needed) = prune(*input, &input_needed);
            exprs.iter_mut().for_each(|e| remap(e, &input_needed));
            (Plan { op: Op::Project { input: Box::new(input), exprs }, schema }, map)
        }
        Op::Join { kind, left, right, mut on } => {
            let mut input_needed = needed.clone();
            on.iter().for_each(|p| add_columns(p, &mut input_needed));
            let (left, right, both) = prune_sides(*left, *right, &input_needed);
            on.iter_mut().for_each(|p| remap(p, &both));
            let semi = matches!(kind, JoinKind::Semi | JoinKind::Anti);
            let (schema, map) = join_schema(&left, &right, both, semi);
            let op = Op::Join { kind, left: Box::new(left), right: Box::new(right), on };
            (Plan { op, schema }, map)
        }
        Op::LateralJoin { kind, left, right, mut slots, mut on } => {
            let mut input_needed = needed.clone();
            on.iter().for_each(|p| add_columns(p, &mut input_needed));
            slots.iter().for_each(|(_, s)| add_columns(s, &mut input_needed));
            let (left, right, both) = prune_sides(*left, *right, &input_needed);
            on.iter_mut().for_each(|p| remap(p, &both));
            slots.iter_mut().for_each(|(_, s)| remap(s, &both));
            let (schema, map) = join_schema(&left, &right, both, false);
            let op = Op::LateralJoin { kind, left: Box::new(left), right: Box::new(right), slots, on };
            (Plan { op, schema }, map)
        }
        Op::Apply { input, subplan, mut slots, mut kind } => {
            let result = input.schema.len();
            let mut input_needed: ColumnSet = needed.range(..result).copied().collect();
            if !needed.contains(&result) && !has_effects(&subplan) {
                let (plan, mut map) = prune(*input, &input_needed);
                map.push(usize::MAX);
                return (plan, map);
            }
            slots.iter().for_each(|(_, s)| add_columns(s, &mut input_needed));
            if let Subquery::Quantified { left, .. } = &kind {
                add_columns(left, &mut input_needed);
            }
            let (input, mut map) = prune(*input, &input_needed);
            slots.iter_mut().for_each(|(_, s)| remap(s, &map));
            if let Subquery::Quantified { left, .. } = &mut kind {
                remap(left, &map);
            }
            let wanted =
                if matches!(kind, Subquery::Exists) { ColumnSet::new() } else { ColumnSet::from([0]) };
            let (subplan, _) = prune_exactly(*subplan, &wanted);
            map.push(input.schema.len());
            let mut new = input.schema.clone();
            new.push(schema[result].clone());
            let op = Op::Apply { input: Box::new(input), subplan: Box::new(subplan), slots, kind };
            (Plan { op, schema: new }, map)
        }
        Op::Conditional { input, mut subqueries, mut value } => {
            let result = input.schema.len();
            let mut input_needed: ColumnSet = needed.range(..result).copied().collect();
            let effects = value.is_volatile() || subqueries.iter().any(|b| has_effects(&b.subplan));
            if !needed.contains(&result) && !effects {
                let (plan, mut map) = prune(*input, &input_needed);
                map.push(usize::MAX);
                return (plan, map);
            }
            add_columns(&value, &mut input_needed);
            subqueries.iter().flat_map(|b| &b.slots).for_each(|(_, s)| add_columns(s, &mut input_needed));
            let (input, mut map) = prune(*input, &input_needed);
            remap(&mut value, &map);
            for branch in &mut subqueries {
                branch.slots.iter_mut().for_each(|(_, s)| remap(s, &map));
                let wanted =
                    if matches!(branch.kind, ApplyKind::Exists) { ColumnSet::new() } else { [0].into() };
                let subplan = std::mem::replace(&mut branch.subplan, Plan::single_row());
                branch.subplan = prune_exactly(subplan, &wanted).0;
            }
            map.push(input.schema.len());
            let mut new = input.schema.clone();
            new.push(schema[result].clone());
            (Plan { op: Op::Conditional { input: Box::new(input), subqueries, value }, schema: new }, map)
        }
        Op::Window { input, mut partition, mut order, calls } => {
            let result = input.schema.len();
            let is_wanted = |i: usize, call: &WindowCall| {
                needed.contains(&(result + i)) || call.scalars().any(Scalar::is_volatile)
            };
            let wanted: Vec<bool> = calls.iter().enumerate().map(|(i, call)| is_wanted(i, call)).collect();
            let mut input_needed: ColumnSet = needed.range(..result).copied().collect();
            if !wanted.contains(&true) {
                let (plan, mut map) = prune(*input, &input_needed);
                map.resize(schema.len(), usize::MAX);
                return (plan, map);
            }
            let mut calls: Vec<WindowCall> =
                calls.into_iter().zip(&wanted).filter(|(_, wanted)| **wanted).map(|(call, _)| call).collect();
            partition
                .iter()
                .chain(order.iter().map(|key| &key.expr))
                .for_each(|s| add_columns(s, &mut input_needed));
            calls.iter().flat_map(|call| call.scalars()).for_each(|s| add_columns(s, &mut input_needed));
            let (input, mut map) = prune(*input, &input_needed);
            partition
                .iter_mut()
                .chain(order.iter_mut().map(|key| &mut key.expr))
                .for_each(|s| remap(s, &map));
            calls.iter_mut().flat_map(|call| call.scalars_mut()).for_each(|s| remap(s, &map));
            let mut new = input.schema.clone();
            for (column, wanted) in schema[result..].iter().zip(wanted) {
                map.push(if wanted { new.len() } else { usize::MAX });
                new.extend(wanted.then(|| column.clone()));
            }
            (Plan { op: Op::Window { input: Box::new(input), partition, order, calls }, schema: new }, map)
        }
        Op::Aggregate { input, mut keys, calls, empty_sets } => {
            let count = keys.len();
            let mut map: ColumnMap = (0..count).collect();
            let mut new = schema[..count].to_vec();
            let mut kept = Vec::new();
            for (i, call) in calls.into_iter().enumerate() {
                if needed.contains(&(count + i)) {
                    map.push(new.len());
                    new.push(schema[count + i].clone());
                    kept.push(call);
                } else {
                    map.push(usize::MAX);
                }
            }
            let mut input_needed = ColumnSet::new();
            keys.iter().for_each(|k| add_columns(k, &mut input_needed));
            kept.iter().flat_map(|c| c.scalars()).for_each(|s| add_columns(s, &mut input_needed));
            let (input, inner) = prune(*input, &input_needed);
            keys.iter_mut().for_each(|k| remap(k, &inner));
            for call in &mut kept {
                call.scalars_mut().for_each(|s| remap(s, &inner));
            }
            let op = Op::Aggregate { input: Box::new(input), keys, calls: kept, empty_sets };
            (Plan { op, schema: new }, map)
        }
        Op::Sort { input, mut keys } => {
            let mut input_needed = needed.clone();
            keys.iter().for_each(|k| add_columns(&k.expr, &mut input_needed));
            let (input, map) = prune(*input, &input_needed);
            keys.iter_mut().for_each(|k| remap(&mut k.expr, &map));
            let schema = input.schema.clone();
            (Plan { op: Op::Sort { input: Box::new(input), keys }, schema }, map)
        }
        Op::Limit { input, limit, offset, mut ties } => {
            let mut input_needed = needed.clone();
            ties.iter().for_each(|s| add_columns(s, &mut input_needed));
            let (input, map) = prune(*input, &input_needed);
            ties.iter_mut().for_each(|s| remap(s, &map));
            let schema = input.schema.clone();
            (Plan { op: Op::Limit { input: Box::new(input), limit, offset, ties }, schema }, map)
        }
        Op::Distinct { input, mut on } => {
            let mut input_needed = needed.clone();
            if on.is_empty() {
                input_needed.extend(0..schema.len());
            }
            on.iter().for_each(|e| add_columns(e, &mut input_needed));
            let (input, map) = if on.is_empty() {
                prune_exactly(*input, &input_needed)
            } else {
                prune(*input, &input_needed)
            };
            on.iter_mut().for_each(|e| remap(e, &map));
            let schema = input.schema.clone();
            (Plan { op: Op::Distinct { input: Box::new(input), on }, schema }, map)
        }
        Op::Append { inputs } => {
            let inputs: Vec<Plan> = inputs.into_iter().map(|input| prune_exactly(input, needed).0).collect();
            let positions: Vec<usize> = (0..schema.len()).collect();
            let (_, map, schema) = keep_needed(&positions, &schema, needed);
            (Plan { op: Op::Append { inputs }, schema }, map)
        }
        Op::SetOp { left, right, except, all } => {
            let all_columns: ColumnSet = (0..schema.len()).collect();
            let (left, _) = prune_exactly(*left, &all_columns);
            let (right, _) = prune_exactly(*right, &all_columns);
            identity(Plan {
                op: Op::SetOp { left: Box::new(left), right: Box::new(right), except, all },
                schema,
            })
        }
        Op::Recursive { number, first, next, distinct } => {
            let all_columns: ColumnSet = (0..schema.len()).collect();
            let (first, next) = (
                Box::new(prune_exactly(*first, &all_columns).0),
                Box::new(prune_exactly(*next, &all_columns).0),
            );
            identity(Plan { op: Op::Recursive { number, first, next, distinct }, schema })
        }
        Op::Insert { table, input, mut values, on_conflict, returning, view_checks } => {
            let mut input_needed = ColumnSet::new();
            values.iter().for_each(|v| add_columns(v, &mut input_needed));
            let (input, map) = prune(*input, &input_needed);
            values.iter_mut().for_each(|v| remap(v, &map));
            let input = Box::new(input);
            let keep_all = |plan: Plan| {
                let all_columns = (0..plan.schema.len()).collect();
                prune_exactly(plan, &all_columns).0
            };
            let on_conflict = on_conflict.map(|conflict| conflict.map_plans(keep_all));
            identity(Plan {
                op: Op::Insert { table, input, values, on_conflict, returning, view_checks },
                schema,
            })
        }
        Op::Update { table, input, mut assignments, mut returning, view_checks } => {
            let mut input_needed: ColumnSet = (0..=table.columns.len()).collect();
            // Keep `tableoid`: the update may move the row to another partition, which changes it.
            if has_table_oid_column(&input.schema, &table) {
                input_needed.insert(table.columns.len() + 1);
            }
            assignments.iter().for_each(|a| add_columns(&a.value, &mut input_needed));
            returning.iter().flatten().for_each(|e| add_columns(e, &mut input_needed));
            let (input, map) = prune(*input, &input_needed);
            assignments.iter_mut().for_each(|a| remap(&mut a.value, &map));
            returning.iter_mut().flatten().for_each(|e| remap(e, &map));
            let input = Box::new(input);
            identity(Plan { op: Op::Update { table, input, assignments, returning, view_checks }, schema })
        }
        Op::Delete { table, input, mut returning } => {
            let mut input_needed: ColumnSet = (0..=table.columns.len()).collect();
            returning.iter().flatten().for_each(|e| add_columns(e, &mut input_needed));
            let (input, map) = prune(*input, &input_needed);
            returning.iter_mut().flatten().for_each(|e| remap(e, &map));
            identity(Plan { op: Op::Delete { table, input: Box::new(input), returning }, schema })
        }
        Op::Merge { table, input, mut clauses } => {
            let mut input_needed: ColumnSet = (0..=table.columns.len()).collect();
            clauses.iter().flat_map(|c| c.scalars()).for_each(|s| add_columns(s, &mut input_needed));
            let (input, map) = prune(*input, &input_needed);
            clauses.iter_mut().flat_map(|c| c.scalars_mut()).for_each(|s| remap(s, &map));
            identity(Plan { op: Op::Merge { table, input: Box::new(input), clauses }, schema })
        }
        Op::LockRows { input, table, key_column, strength, wait } => {
            let mut input_needed = needed.clone();
            input_needed.insert(key_column);
            let (input, map) = prune(*input, &input_needed);
            let schema = input.schema.clone();
            let key_column = map[key_column];
            let input = Box::new(input);
            (Plan { op: Op::LockRows { input, table, key_column, strength, wait }, schema }, map)
        }
    }
}

/// Prunes each CTE to the columns that any of its scans reads, and removes unreferenced read-only
/// CTEs.
fn prune_ctes(tables: Vec<LogicalCte>, mut input: Plan) -> Plan {
    let mut kept: Vec<LogicalCte> = Vec::new();
    for LogicalCte { number, name, plan, timing } in tables.into_iter().rev() {
        let mut readers: Vec<&mut Plan> = kept.iter_mut().map(|later| &mut later.plan).collect();
        readers.push(&mut input);
        let (mut referred, mut read) = (false, ColumnSet::new());
        for_each_scan(&mut readers, number, &mut |columns| {
            referred = true;
            read.extend(columns.iter().copied());
        });
        if !referred && timing == CteTiming::OnDemand {
            continue;
        }
        let (plan, map) = prune_exactly(plan, &read);
        for_each_scan(&mut readers, number, &mut |columns| columns.iter_mut().for_each(|c| *c = map[*c]));
        kept.push(LogicalCte { number, name, plan, timing });
    }
    if kept.is_empty() {
        return input;
    }
    kept.reverse();
    let schema = input.schema.clone();
    Plan { op: Op::With { tables: kept, input: Box::new(input) }, schema }
}

/// Calls `visit` with the column list of every scan of CTE `number`.
fn for_each_scan(readers: &mut [&mut Plan], number: usize, visit: &mut dyn FnMut(&mut Vec<usize>)) {
    for reader in readers {
        for_each_cte_scan(reader, number, &mut |reference| {
            if let Op::CteScan { columns, .. } = &mut reference.op {
                visit(columns);
            }
        });
    }
}

/// Returns the needed columns plus those whose computation has side effects.
fn with_effects(needed: &ColumnSet, width: usize, has_effects: impl Fn(usize) -> bool) -> ColumnSet {
    needed.iter().copied().chain((0..width).filter(|i| has_effects(*i))).collect()
}

/// Like [`prune`], but adds a projection if necessary, so that exactly the needed columns remain.
pub fn prune_exactly(plan: Plan, needed: &ColumnSet) -> (Plan, ColumnMap) {
    let width = plan.schema.len();
    let (plan, map) = prune(plan, needed);
    if plan.schema.len() == needed.len() {
        return (plan, map);
    }
    let mut new: ColumnMap = vec![usize::MAX; width];
    let mut exprs = Vec::new();
    let mut schema = Vec::new();
    for old in needed {
        new[*old] = exprs.len();
        let column = &plan.schema[map[*old]];
        exprs.push(Scalar::Column { index: map[*old], ty: column.ty });
        schema.push(column.clone());
    }
    (Plan { op: Op::Project { input: Box::new(plan), exprs }, schema }, new)
}

fn identity(plan: Plan) -> (Plan, ColumnMap) {
    let map = (0..plan.schema.len()).collect();
    (plan, map)
}

fn keep_needed(
    columns: &[usize],
    schema: &[OutputColumn],
    needed: &ColumnSet,
) -> (Vec<usize>, ColumnMap, Vec<OutputColumn>) {
    let mut map = vec![usize::MAX; columns.len()];
    let mut kept = Vec::new();
    let mut new = Vec::new();
    for (i, column) in columns.iter().enumerate() {
        if needed.contains(&i) {
            map[i] = kept.len();
            kept.push(*column);
            new.push(schema[i].clone());
        }
    }
    (kept, map, new)
}

fn prune_sides(left: Plan, right: Plan, needed: &ColumnSet) -> (Plan, Plan, ColumnMap) {
    let width = left.schema.len();
    let for_left: ColumnSet = needed.range(..width).copied().collect();
    let for_right: ColumnSet = needed.range(width..).map(|i| i - width).collect();
    let (left, mut map) = prune(left, &for_left);
    let (right, right_map) = prune(right, &for_right);
    let offset = left.schema.len();
    map.extend(right_map.into_iter().map(|i| if i == usize::MAX { i } else { i + offset }));
    (left, right, map)
}

fn join_schema(left: &Plan, right: &Plan, mut map: ColumnMap, semi: bool) -> (Vec<OutputColumn>, ColumnMap) {
    let mut schema = left.schema.clone();
    if semi {
        let width = schema.len();
        map.iter_mut().for_each(|i| *i = if *i < width { *i } else { usize::MAX });
    } else {
        schema.extend(right.schema.iter().cloned());
    }
    (schema, map)
}

fn add_columns(scalar: &Scalar, needed: &mut ColumnSet) {
    scalar.for_each_column(&mut |i| {
        needed.insert(i);
    });
}

fn remap(scalar: &mut Scalar, map: &ColumnMap) {
    scalar.map_columns(&mut |i| {
        let new = map[i];
        assert!(new != usize::MAX, "a column in use was pruned");
        new
    });
}

/// Returns true if a projection passes its input through and appends a [`ROW_MARKER`].
fn only_adds_marker(input: &Plan, exprs: &[Scalar], schema: &[OutputColumn]) -> bool {
    let Some((Scalar::Const { .. }, columns)) = exprs.split_last() else { return false };
    schema[columns.len()].name == ROW_MARKER
        && columns.len() == input.schema.len()
        && columns.iter().enumerate().all(|(at, c)| matches!(c, Scalar::Column { index, .. } if *index == at))
}
