//! Plans LockRows, and derives the [`Recheck`] of an operator that locks or modifies rows.
//!
//! The recheck follows the logical plan from the scans of the locked tables up to the operator, so
//! it does not depend on access paths and join methods, and it tests the conditions of policies
//! first. An expression becomes a step if it is volatile or depends on a locked row. Its other
//! operands are *carried*: the plan is widened so that they reach the operator in its input row.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::Volatility;
use cairn_sql_parser::ast::{LockWait, RowLock};
use cairn_sql_types::TypeKind;

use super::{Path, PhysicalPlanner};
use crate::optimize::access::RequiredProperties;
use crate::optimize::columns::{ColumnId, ColumnSet, IdPlan, as_column, columns_of, position_of, substitute};
use crate::optimize::cost::operators::CPU_TUPLE_COST;
use crate::optimize::rules::pushdown::restrict;
use crate::optimize::walk::for_each_scalar;
use crate::plan::logical::{Op as Logical, Subquery};
use crate::plan::physical::{ApplyKind, JoinKind, LazySubquery, Op};
use crate::plan::recheck::{JoinSide, Recheck, RecheckExpr, RecheckStep, RecheckTable};

struct RecheckBuilder<'a> {
    planner: &'a PhysicalPlanner<'a>,
    /// The key columns of the locked tables.
    keys: &'a [(ColumnId, RowLock, LockWait)],
    recheck: Recheck,
    /// The columns whose values may differ from those of the input row.
    changed: ColumnSet,
    /// The columns that a step assigns.
    assigned: ColumnSet,
    changed_slots: BTreeSet<usize>,
}

impl PhysicalPlanner<'_> {
    /// Plans the LockRows operators of one query. Only the last one rechecks, because a condition
    /// can fail for a mix of old and new versions.
    pub(super) fn lock_rows(&self, mut plan: &IdPlan, required: &RequiredProperties) -> Path {
        let (mut keys, mut tables) = (Vec::new(), Vec::new());
        while let Logical::LockRows { input, table, key_column, strength, wait } = &plan.op {
            keys.push((*key_column, *strength, *wait));
            tables.push(table.clone());
            plan = input;
        }
        let (input, recheck) = self.plan_recheck(plan, &keys);
        let mut path = self.build(&input, required);
        let recheck = Arc::new(Recheck { row: path.columns.clone(), is_shared: keys.len() > 1, ..recheck });
        for (depth, ((key, strength, wait), table)) in keys.into_iter().zip(tables).enumerate().rev() {
            let (cost, recheck) = (path.node.rows * CPU_TUPLE_COST, (depth == 0).then(|| recheck.clone()));
            path = path.then(self.cx, &[], cost, |input, row| Op::LockRows {
                input,
                table,
                key_column: position_of(key, row),
                strength,
                wait,
                recheck,
            });
        }
        // New versions may be out of order. Below a limit that is accepted, as it is for the ORDER
        // BY of the locking query itself, because a sort would lock all rows.
        if required.limit.is_none() {
            path.order.clear();
        }
        path
    }

    /// Returns `input` with the carried columns added, and its recheck. `keys` has the key column
    /// of each locked table.
    pub(super) fn plan_recheck(
        &self,
        input: &IdPlan,
        keys: &[(ColumnId, RowLock, LockWait)],
    ) -> (IdPlan, Recheck) {
        let mut builder = RecheckBuilder {
            planner: self,
            keys,
            recheck: Recheck::default(),
            changed: ColumnSet::new(),
            assigned: ColumnSet::new(),
            changed_slots: BTreeSet::new(),
        };
        let mut widened = input.clone();
        let steps = builder.visit(&mut widened);
        let recheck = builder.recheck;
        if !keys.iter().all(|(key, ..)| recheck.tables.iter().any(|table| table.key == *key)) {
            return (input.clone(), Recheck::default());
        }
        let mut row = input.schema.clone();
        row.extend(
            widened.schema.iter().filter(|id| recheck.carried.contains(id) && !input.schema.contains(id)),
        );
        let (variable_count, slot_count) = (self.cx.column_count(), self.next_slot.get());
        (widened.select(self.cx, &row), Recheck { steps, row, variable_count, slot_count, ..recheck })
    }
}

impl RecheckBuilder<'_> {
    /// Returns the steps for a plan, and adds their carried columns to its output. The row of a
    /// plan that has no steps stays as it is.
    fn visit(&mut self, plan: &mut IdPlan) -> Vec<RecheckStep> {
        let key = self.key_in(plan);
        if key.is_none() && !self.plan_reads_changed_slots(plan) {
            return Vec::new();
        }
        let (cx, first_carried) = (self.planner.cx, self.recheck.carried.len());
        let mut steps = Vec::new();
        match &mut plan.op {
            Logical::Scan { .. } | Logical::TreeScan { .. } => return self.fetch(plan).into_iter().collect(),
            Logical::Barrier { input } | Logical::Sort { input, .. } => steps = self.visit(input),
            // Only a full join numbers rows that will be locked. They keep their numbers.
            Logical::Window { input, .. } if key.is_some() => steps = self.visit(input),
            Logical::Filter { input, predicates } => {
                steps = self.visit(input);
                steps.extend(self.tests(predicates));
            }
            Logical::Project { input, exprs } => {
                steps = self.visit(input);
                for (id, value) in
                    plan.schema.iter().zip(exprs).filter(|(id, value)| as_column(value) != Some(**id))
                {
                    steps.extend(self.compute(*id, value, &[]));
                }
            }
            Logical::Apply { input, subplan, slots, kind } => {
                steps = self.visit(input);
                let result = plan.schema[plan.schema.len() - 1];
                let left = if let Subquery::Quantified { left, .. } = kind {
                    Some(Box::new(left.clone()))
                } else {
                    None
                };
                let subquery = LazySubquery {
                    subplan: (**subplan).clone(),
                    slots: slots.clone(),
                    kind: kind.clone().into(),
                };
                steps.extend(self.compute(
                    result,
                    &Scalar::Subquery { index: 0, left, ty: cx.ty(result) },
                    &[subquery],
                ));
            }
            Logical::Conditional { input, subqueries, value } => {
                steps = self.visit(input);
                steps.extend(self.compute(plan.schema[plan.schema.len() - 1], value, subqueries));
            }
            Logical::Join { kind: kind @ (JoinKind::Semi | JoinKind::Anti), left, right, on } => {
                steps = self.visit(left);
                steps.extend(self.semi_join(*kind, right, on));
            }
            Logical::Join { kind, left, right, on } => steps = self.join(*kind, left, right, &[], on),
            Logical::LateralJoin { kind, left, right, slots, on } => {
                steps = self.join(*kind, left, right, slots, on)
            }
            _ => return steps,
        }
        if !matches!(plan.op, Logical::Join { .. }) {
            plan.refresh_schema();
        }
        for id in &self.recheck.carried[first_carried..] {
            if !plan.schema.contains(id) {
                plan.schema.push(*id);
                if let Logical::Project { exprs, .. } = &mut plan.op {
                    exprs.push(cx.reference(*id));
                }
            }
        }
        steps
    }

    fn key_in(&self, plan: &IdPlan) -> Option<(ColumnId, RowLock, LockWait)> {
        self.keys
            .iter()
            .copied()
            .filter(|(key, ..)| plan.schema.contains(key))
            .max_by_key(|(_, strength, _)| *strength as u8)
    }

    fn fetch(&mut self, scan: &IdPlan) -> Option<RecheckStep> {
        let (key, strength, wait) = self.key_in(scan)?;
        let (table, tree, columns) = match &scan.op {
            Logical::Scan { table, columns } => (table.clone(), None, columns),
            Logical::TreeScan { tree, columns } => (tree.table.clone(), Some(tree.clone()), columns),
            _ => unreachable!("the plan is a scan"),
        };
        let columns = columns.iter().copied().zip(scan.schema.iter().copied()).collect();
        self.changed.extend(&scan.schema);
        self.assigned.extend(&scan.schema);
        self.recheck.tables.push(RecheckTable { table, tree, columns, key, strength, wait });
        Some(RecheckStep::Fetch { table: self.recheck.tables.len() - 1 })
    }

    fn join(
        &mut self,
        kind: JoinKind,
        left: &mut IdPlan,
        right: &mut IdPlan,
        slots: &[(usize, Scalar)],
        on: &[Scalar],
    ) -> Vec<RecheckStep> {
        let left_steps = self.visit(left);
        for (slot, value) in slots {
            if self.may_change(value) {
                self.changed_slots.insert(*slot);
            }
        }
        let mut right_steps = self.visit(right);
        if !right_steps.is_empty() {
            for (slot, value) in slots {
                right_steps.insert(0, RecheckStep::SetSlot { slot: *slot, expr: self.add_expr(value, &[]) });
            }
        }
        let on = self.tests(on);
        if kind == JoinKind::Inner {
            return [left_steps, right_steps, on].concat();
        }
        let sides = [(left_steps, &*left, JoinKind::Right), (right_steps, &*right, JoinKind::Left)];
        let sides = sides.map(|(steps, plan, preserves_other)| {
            if kind == preserves_other || kind == JoinKind::Full {
                self.changed.extend(&plan.schema);
            }
            let (is_preserved, has_locked_table) = (kind != preserves_other, self.key_in(plan).is_some());
            JoinSide { steps, variables: plan.schema.clone(), is_preserved, has_locked_table }
        });
        vec![RecheckStep::OuterJoin { sides, on }]
    }

    /// Turns a semi join or anti join back into a test of a subquery.
    fn semi_join(&mut self, kind: JoinKind, right: &IdPlan, on: &[Scalar]) -> Option<RecheckStep> {
        if !on.iter().any(|test| self.may_change(test)) && !self.plan_reads_changed_slots(right) {
            return None;
        }
        let cx = self.planner.cx;
        let outer: Vec<ColumnId> =
            columns_of(on).into_iter().filter(|id| !right.schema.contains(id)).collect();
        let slots: Vec<_> = outer.iter().map(|id| (self.planner.new_slot(), cx.reference(*id))).collect();
        let values: Vec<_> =
            slots.iter().map(|(slot, value)| Scalar::Outer { slot: *slot, ty: value.ty() }).collect();
        let on = on.iter().map(|test| substitute(test.clone(), &outer, &values)).collect();
        let subquery =
            LazySubquery { subplan: restrict(cx, right.clone(), on), slots, kind: ApplyKind::Exists };
        let exists = Scalar::Subquery { index: 0, left: None, ty: TypeKind::Bool.into() };
        let test = if kind == JoinKind::Semi { exists } else { Scalar::Not(Box::new(exists)) };
        Some(RecheckStep::Test { expr: self.add_expr(&test, &[subquery]) })
    }

    fn tests(&mut self, conditions: &[Scalar]) -> Vec<RecheckStep> {
        // A cursor stays on its row when the key changes.
        let cursor_slots = &self.planner.cx.settings.cursor_slots;
        let is_current_of = |test: &Scalar| {
            test.any(&mut |part| matches!(part, Scalar::Outer { slot, .. } if cursor_slots.contains(slot)))
        };
        let step = |test| self.may_change(test).then(|| RecheckStep::Test { expr: self.add_expr(test, &[]) });
        conditions.iter().filter(|test| !is_current_of(test)).filter_map(step).collect()
    }

    fn compute(
        &mut self,
        variable: ColumnId,
        value: &Scalar,
        subqueries: &[LazySubquery<IdPlan>],
    ) -> Option<RecheckStep> {
        if !operands(value, subqueries).any(|operand| self.may_change(operand))
            && !subqueries.iter().any(|subquery| self.plan_reads_changed_slots(&subquery.subplan))
        {
            return None;
        }
        let expr = self.add_expr(value, subqueries);
        if self.recheck.exprs[expr].depends_on.is_some() {
            self.recheck.carried.push(variable);
        }
        self.changed.insert(variable);
        self.assigned.insert(variable);
        Some(RecheckStep::Compute { variable, expr })
    }

    /// Adds an expression, carries its operands, and returns its index.
    fn add_expr(&mut self, value: &Scalar, subqueries: &[LazySubquery<IdPlan>]) -> usize {
        let columns = columns_of(operands(value, subqueries));
        let is_reusable = !subqueries.is_empty()
            && !operands(value, subqueries)
                .any(|operand| calls_volatile(operand) || self.reads_changed_slots(operand))
            && !subqueries.iter().any(|subquery| self.plan_reads_changed_slots(&subquery.subplan));
        self.recheck.carried.extend(columns.iter().filter(|id| is_reusable || !self.assigned.contains(*id)));
        let plan = |LazySubquery { subplan, slots, kind }: &LazySubquery<IdPlan>| {
            let required = RequiredProperties::first_rows(matches!(kind, ApplyKind::Exists).then_some(1.0));
            let subplan = self.planner.build_exactly(subplan, &required).node;
            LazySubquery { subplan, slots: slots.clone(), kind: kind.clone() }
        };
        let subqueries = subqueries.iter().map(plan).collect();
        let depends_on = is_reusable.then(|| columns.intersection(&self.changed).copied().collect());
        self.recheck.exprs.push(RecheckExpr { value: value.clone(), subqueries, depends_on });
        self.recheck.exprs.len() - 1
    }

    fn may_change(&self, value: &Scalar) -> bool {
        value.any(&mut |part| as_column(part).is_some_and(|id| self.changed.contains(&id)))
            || self.reads_changed_slots(value)
            || calls_volatile(value)
    }

    fn reads_changed_slots(&self, value: &Scalar) -> bool {
        value.any(&mut |part| matches!(part, Scalar::Outer { slot, .. } if self.changed_slots.contains(slot)))
    }

    fn plan_reads_changed_slots(&self, plan: &IdPlan) -> bool {
        let mut reads = false;
        if !self.changed_slots.is_empty() {
            for_each_scalar(plan, &mut |value| reads |= self.reads_changed_slots(value));
        }
        reads
    }
}

/// Returns an expression and the values that it passes to its subqueries.
fn operands<'s>(
    value: &'s Scalar,
    subqueries: &'s [LazySubquery<IdPlan>],
) -> impl Iterator<Item = &'s Scalar> {
    subqueries.iter().flat_map(|subquery| &subquery.slots).map(|(_, value)| value).chain([value])
}

/// Like [`Scalar::is_volatile`], but a subquery does not count.
fn calls_volatile(value: &Scalar) -> bool {
    value.calls_volatile_builtins()
        || value.any(&mut |part| matches!(part, Scalar::Routine { called, .. } if called.volatility() == Volatility::Volatile))
}
