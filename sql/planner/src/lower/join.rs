//! Lowers FROM lists and joins.
//!
//! The right side of a join is lowered while the left side is an enclosing level. If it references
//! that level, the join becomes a `LateralJoin`.
//!
//! A join operator cannot suspend its condition for a subquery or a routine. An inner join is
//! filtered afterwards. For an outer join, what reads one input is computed in that input, if that
//! has no side effects. Otherwise the condition becomes a filter of a lateral right side.

use std::collections::BTreeSet;

use cairn_sql_catalog::tree::{Expr, FromItem};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::lookup_window_function;
use cairn_sql_parser::ast::JoinType;
use cairn_sql_types::{Datum, Result, TypeKind};

use super::hoist::{append_value, certain_operands, suspends};
use super::row::RowBinding;
use super::scalar::{flag, is_not_null, only_if};
use super::window::default_frame;
use super::{Level, Planner, columns_of, keep_columns, output_column, project};
use crate::optimize::walk;
use crate::plan::logical::{Op, Plan, ROW_MARKER};
use crate::plan::physical::{JoinKind, SortKey, WindowCall, WindowCallee};

/// A plan with the FROM items in its row.
type Input = (Plan, Vec<RowBinding>);

/// The first of the positions that stand for values that move into an input of a join.
const MOVED_BASE: usize = 1 << 40;

/// Builds a join. It is lateral if it passes `slots` to its right side.
pub(super) fn join_plans(
    kind: JoinKind,
    left: Plan,
    right: Plan,
    slots: Vec<(usize, Scalar)>,
    on: Vec<Scalar>,
) -> Plan {
    let (schema, left, right) = ([&left.schema[..], &right.schema].concat(), Box::new(left), Box::new(right));
    Plan {
        op: if slots.is_empty() {
            Op::Join { kind, left, right, on }
        } else {
            Op::LateralJoin { kind, left, right, slots, on }
        },
        schema,
    }
}

impl Planner<'_> {
    /// Lowers a FROM list as the cross join of its items.
    pub(super) fn from(&mut self, items: &[FromItem]) -> Result<Input> {
        let Some((first, rest)) = items.split_first() else { return Ok((Plan::single_row(), Vec::new())) };
        let first = self.from_item(first)?;
        rest.iter().try_fold(first, |left, item| {
            self.join(JoinKind::Inner, left, |planner| planner.from_item(item), None)
        })
    }

    #[allow(clippy::wrong_self_convention, reason = "named after the clause")]
    fn from_item(&mut self, item: &FromItem) -> Result<Input> {
        let join = match item {
            FromItem::Relation(relation) => {
                return self.relation(relation).map(|(plan, row)| (plan, vec![row]));
            }
            FromItem::Join(join) => join,
        };
        let kind = match join.kind {
            JoinType::Inner | JoinType::Cross => JoinKind::Inner,
            JoinType::Left => JoinKind::Left,
            JoinType::Right => JoinKind::Right,
            JoinType::Full => JoinKind::Full,
        };
        let left = self.from_item(&join.left)?;
        let (plan, mut rows) =
            self.join(kind, left, |planner| planner.from_item(&join.right), join.on.as_ref())?;
        // This records whether an enclosing outer join found a row, for whole-row references.
        if join.alias.is_some() || join.using_alias.is_some() {
            rows.push(RowBinding::new(join.id, Vec::new()));
        }
        Ok((plan, rows))
    }

    /// Joins `left` with what `right` lowers.
    pub(super) fn join(
        &mut self,
        kind: JoinKind,
        (mut left, rows): Input,
        right: impl FnOnce(&mut Self) -> Result<Input>,
        on: Option<&Expr>,
    ) -> Result<Input> {
        let ((mut right, mut right_rows), Level { mut rows, captures: slots, .. }) =
            self.in_level(Level::of(rows), right)?;
        if matches!(kind, JoinKind::Right | JoinKind::Full) {
            make_nullable(&mut left, &mut rows);
        }
        if matches!(kind, JoinKind::Left | JoinKind::Full) {
            make_nullable(&mut right, &mut right_rows);
        }
        let width = left.schema.len();
        right_rows.iter_mut().for_each(|row| row.map_columns(|index| index + width));
        rows.append(&mut right_rows);
        let (plan, level) = self.in_level(Level::of(rows), |planner| {
            let on = planner.conjuncts(on)?;
            if !on.iter().any(|test| suspends(test) || kind == JoinKind::Inner && test.calls_nextval()) {
                return Ok(join_plans(kind, left, right, slots, on));
            }
            let total = width + right.schema.len();
            let plan = match kind {
                JoinKind::Inner => planner.filter_by(join_plans(kind, left, right, slots, Vec::new()), on)?,
                _ if on.iter().all(|test| planner.can_split(test, width)) => {
                    planner.join_with_moved_values(kind, left, right, slots, on)?
                }
                JoinKind::Left => planner.filtered_lateral_join(left, right, slots, on)?,
                JoinKind::Right => {
                    let (mut on, swapped) =
                        (
                            on,
                            |index: usize| if index < width { index + total - width } else { index - width },
                        );
                    planner.map_input(&mut on, &mut |part| part.map_columns(&mut &swapped));
                    let plan = planner.filtered_lateral_join(right, left, Vec::new(), on)?;
                    let columns = (0..total)
                        .map(swapped)
                        .map(|index| Scalar::Column { index, ty: plan.schema[index].ty })
                        .collect();
                    project(plan, columns)
                }
                _ => planner.full_join_by_numbers(left, right, on)?,
            };
            Ok(keep_columns(plan, total))
        })?;
        Ok((plan, level.rows))
    }

    /// Calls `visit` with `values` and with the slots of their subqueries, which all read the input
    /// row. No other value may use these subqueries.
    fn map_input(&mut self, values: &mut [Scalar], visit: &mut dyn FnMut(&mut Scalar)) {
        for index in values.iter().flat_map(subquery_indexes).collect::<BTreeSet<_>>() {
            self.level().subqueries[index]
                .iter_mut()
                .flat_map(|subquery| &mut subquery.slots)
                .for_each(|(_, slot)| visit(slot));
        }
        values.iter_mut().for_each(visit);
    }

    /// Gives a value its own copies of its subqueries. The fields of a row comparison share one.
    fn copy_subqueries(&mut self, value: &mut Scalar) {
        if let Scalar::Subquery { index, .. } = value {
            let all = &mut self.level().subqueries;
            all.push(all[*index].clone());
            *index = all.len() - 1;
        }
        value.children_mut().into_iter().for_each(|operand| self.copy_subqueries(operand));
    }

    /// Returns whether a value can be computed in the right input of a join, or in the left one,
    /// which has `width` columns. Returns `None` if it reads both or has side effects.
    fn movable_side(&mut self, value: &Scalar, width: usize) -> Option<bool> {
        let (mut reads, mut has_effects) = ([false; 2], value.is_volatile());
        value.for_each_column(&mut |index| reads[usize::from(index >= width)] = true);
        for index in subquery_indexes(value) {
            let subquery = self.level().subqueries[index].as_ref()?;
            has_effects |= walk::has_effects(&subquery.subplan);
            subquery.slots.iter().for_each(|(_, slot)| {
                slot.for_each_column(&mut |index| reads[usize::from(index >= width)] = true)
            });
        }
        (!has_effects && reads != [true; 2]).then_some(reads[1])
    }

    fn can_split(&mut self, value: &Scalar, width: usize) -> bool {
        let is_unit = certain_operands(value).is_some()
            || matches!(value, Scalar::Subquery { .. } | Scalar::Routine { .. });
        !suspends(value)
            || self.movable_side(value, width).is_some()
            || !is_unit && value.children().into_iter().all(|operand| self.can_split(operand, width))
    }

    /// Replaces the parts of `value` that suspend with references into `moved`.
    fn split(&mut self, value: &mut Scalar, width: usize, moved: &mut Vec<(bool, Scalar)>) {
        if !suspends(value) {
            return;
        }
        let Some(is_right) = self.movable_side(value, width) else {
            return value.children_mut().into_iter().for_each(|operand| self.split(operand, width, moved));
        };
        let reference = Scalar::Column { index: MOVED_BASE + moved.len(), ty: value.ty() };
        let mut part = std::mem::replace(value, reference);
        self.copy_subqueries(&mut part);
        if is_right {
            self.map_input(std::slice::from_mut(&mut part), &mut |part| {
                part.map_columns(&mut |index| index - width)
            });
        }
        moved.push((is_right, part));
    }

    fn join_with_moved_values(
        &mut self,
        kind: JoinKind,
        mut left: Plan,
        mut right: Plan,
        slots: Vec<(usize, Scalar)>,
        mut on: Vec<Scalar>,
    ) -> Result<Plan> {
        let (width, right_width, mut moved) = (left.schema.len(), right.schema.len(), Vec::new());
        on.iter_mut().for_each(|test| self.split(test, width, &mut moved));
        for (side, plan) in [(false, &mut left), (true, &mut right)] {
            self.hoist(
                plan,
                moved.iter_mut().filter(|(is_right, _)| *is_right == side).map(|(_, value)| value),
            )?;
        }
        let start = left.schema.len();
        let mut row =
            [columns_of(&left.schema[..width], 0), columns_of(&right.schema[..right_width], start)].concat();
        let total = row.len();
        row.extend(
            moved.into_iter().map(|(is_right, value)| if is_right { value.shifted(start) } else { value }),
        );
        for test in &mut on {
            test.map_columns(&mut |index| {
                index.checked_sub(MOVED_BASE).map_or(index, |number| total + number)
            });
            test.substitute(&row);
        }
        row.truncate(total);
        Ok(project(join_plans(kind, left, right, slots, on), row))
    }

    /// Builds a left join whose right side evaluates the condition for each row of the left one.
    fn filtered_lateral_join(
        &mut self,
        left: Plan,
        right: Plan,
        mut slots: Vec<(usize, Scalar)>,
        mut on: Vec<Scalar>,
    ) -> Result<Plan> {
        let (width, first) = (right.schema.len(), self.slots);
        let outer =
            left.schema.iter().zip(first..).map(|(column, slot)| Scalar::Outer { slot, ty: column.ty });
        let row: Vec<_> = outer.chain(columns_of(&right.schema, 0)).collect();
        // One slot more makes the join lateral even if the condition reads no left column.
        self.slots += left.schema.len() + 1;
        slots.push((self.slots - 1, flag(true)));
        let mut used = BTreeSet::new();
        self.map_input(&mut on, &mut |part| {
            part.for_each_column(&mut |index| used.extend([index]));
            part.substitute(&row);
        });
        slots.extend(
            used.range(..left.schema.len())
                .map(|index| (first + index, Scalar::Column { index: *index, ty: left.schema[*index].ty })),
        );
        let right = keep_columns(self.filter_by(right, on)?, width);
        Ok(join_plans(JoinKind::Left, left, right, slots, Vec::new()))
    }

    /// Builds a full join in two steps. The first gives each right row the numbers of the left rows
    /// that it matches, or one NULL. The second is a full join on that number.
    ///
    /// Both inputs are computed once. The right one is not materialized, so that MERGE can recheck
    /// its target.
    fn full_join_by_numbers(&mut self, left: Plan, right: Plan, mut on: Vec<Scalar>) -> Result<Plan> {
        let (width, right_width) = (left.schema.len(), right.schema.len());
        let right_columns = columns_of(&right.schema, width + 1);
        let [left, right] = [left, right].map(|input| with_row_numbers(input, Vec::new(), Vec::new()));
        let (table, scan) = self.materialize(left);
        let number = |index| Scalar::Column { index, ty: TypeKind::Int8.into() };
        // After the right row comes its own number in the first step, and the match in the second.
        let (left_number, last) = (number(width), number(width + 1 + right_width));
        self.map_input(&mut on, &mut |part| {
            part.map_columns(&mut |index| index + usize::from(index >= width))
        });
        let (on, mut tests): (Vec<_>, Vec<_>) =
            on.into_iter().partition(|test| self.can_split(test, width + 1));
        let mut pairs = self.join_with_moved_values(JoinKind::Right, scan.clone(), right, Vec::new(), on)?;
        tests.insert(0, is_not_null(left_number.clone()));
        let mut matched = only_if(Scalar::And(tests), left_number.clone());
        self.hoist(&mut pairs, [&mut matched])?;
        let pairs = project(pairs, [&right_columns[..], &[matched, last.clone()]].concat());

        let [matched, right_number, rank] = [0, 1, 2].map(|offset| number(right_width + offset));
        let ascending = |expr: &Scalar| SortKey { expr: expr.clone(), descending: false, nulls_first: false };
        let keys = vec![ascending(&right_number), ascending(&matched)];
        let sorted = Plan { schema: pairs.schema.clone(), op: Op::Sort { input: Box::new(pairs), keys } };
        let is_first = self.operator(rank, "=", Scalar::constant(Datum::Int8(1), TypeKind::Int8))?;
        let matches = with_row_numbers(sorted, vec![right_number], vec![ascending(&matched)])
            .filter(vec![Scalar::Or(vec![is_not_null(matched), is_first])]);

        let (tables, on) = (vec![table], vec![self.operator(left_number, "=", last)?]);
        let columns = [columns_of(&scan.schema[..width], 0), right_columns].concat();
        let plan = join_plans(JoinKind::Full, scan, matches, Vec::new(), on);
        let plan = project(plan, columns);
        Ok(Plan { schema: plan.schema.clone(), op: Op::With { tables, input: Box::new(plan) } })
    }
}

fn subquery_indexes(value: &Scalar) -> BTreeSet<usize> {
    let mut indexes = BTreeSet::new();
    value.any(&mut |part| {
        if let Scalar::Subquery { index, .. } = part {
            indexes.insert(*index);
        }
        false
    });
    indexes
}

/// Appends a column that numbers the rows of each partition. The input must be sorted.
fn with_row_numbers(input: Plan, partition: Vec<Scalar>, order: Vec<SortKey>) -> Plan {
    let (function, ty) =
        (WindowCallee::Function(lookup_window_function("row_number")[0]), TypeKind::Int8.into());
    let calls = vec![WindowCall { function, args: Vec::new(), filter: None, frame: default_frame(), ty }];
    let schema = input.schema.iter().cloned().chain([output_column("row_number", ty)]).collect();
    Plan { op: Op::Window { input: Box::new(input), partition, order, calls }, schema }
}

/// Prepares the nullable side of an outer join. A relation without a column that is never NULL gets
/// a [`ROW_MARKER`], which the optimizer removes if no whole-row value reads it.
fn make_nullable(plan: &mut Plan, rows: &mut [RowBinding]) {
    let mut marker = None;
    for row in rows.iter_mut().filter(|row| !row.is_nullable()) {
        let add_marker = || {
            let column = append_value(plan, flag(true));
            plan.schema.last_mut().into_iter().for_each(|column| column.name = ROW_MARKER.to_owned());
            column
        };
        row.make_nullable(
            row.never_null.clone().unwrap_or_else(|| marker.get_or_insert_with(add_marker).clone()),
        );
    }
}
