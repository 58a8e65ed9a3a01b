//! Gives subqueries and calls of routines the operators that run them.
//!
//! Both suspend the evaluation of an expression, which only a `Conditional` operator can resume.
//! It evaluates them on demand, one row at a time. A subquery that is certain to be evaluated for
//! every row moves into an `Apply` operator instead, which the optimizer can turn into a join.
//! Nothing moves out of an operand that CASE, COALESCE, AND or OR may skip.

use std::collections::BTreeMap;

use cairn_sql_catalog::tree::Expr;
use cairn_sql_expr::Scalar;
use cairn_sql_types::Result;
use cairn_sql_types::json::too_deep;

use super::{Level, Planner, columns_of, output_column, project, stack};
use crate::bind::MAX_OPERATORS;
use crate::plan::OutputColumn;
use crate::plan::logical::{self, Op, Plan};
use crate::plan::physical::{ApplyKind, LazySubquery};

/// Returns true if the evaluation of an expression may suspend.
pub(super) fn suspends(value: &Scalar) -> bool {
    has_subqueries(value) || value.calls_routines()
}

pub(super) fn has_subqueries(value: &Scalar) -> bool {
    value.any(&mut |part| matches!(part, Scalar::Subquery { .. }))
}

/// Returns how many leading operands an expression always evaluates, or `None` for all of them.
pub(super) fn certain_operands(value: &Scalar) -> Option<usize> {
    match value {
        Scalar::Case { .. } | Scalar::Coalesce { .. } | Scalar::And(_) | Scalar::Or(_) => Some(1),
        // The body is evaluated, but it can refer to the values only in place.
        Scalar::Let { values, .. } => Some(values.len()),
        _ => None,
    }
}

/// Appends a column to a plan, and returns a reference to it.
pub(super) fn append_value(plan: &mut Plan, value: Scalar) -> Scalar {
    let column = Scalar::Column { index: plan.schema.len(), ty: value.ty() };
    let exprs = columns_of(&plan.schema, 0).into_iter().chain([value]).collect();
    stack(plan, |input| project(input, exprs));
    column
}

/// Moves a volatile value into a column, so that all its uses agree.
pub(super) fn evaluate_once(plan: &mut Plan, value: &mut Scalar) {
    if value.is_volatile() {
        *value = append_value(plan, value.clone());
    }
}

/// The subqueries of a level, while expressions take them.
struct Subqueries<'l> {
    all: &'l mut [Option<LazySubquery<Plan>>],
    /// The number of references to each that have yet to take it.
    uses: BTreeMap<usize, usize>,
}

impl<'l> Subqueries<'l> {
    fn new(level: &'l mut Level, values: &[&mut Scalar]) -> Subqueries<'l> {
        level.assigned_rows.clear();
        let mut uses = BTreeMap::new();
        for value in values {
            value.any(&mut |part| {
                if let Scalar::Subquery { index, .. } = part {
                    *uses.entry(*index).or_default() += 1;
                }
                false
            });
        }
        Subqueries { all: &mut level.subqueries, uses }
    }

    fn take(&mut self, index: usize) -> LazySubquery<Plan> {
        let uses = self.uses.entry(index).or_default();
        *uses -= 1;
        if *uses == 0 { self.all[index].take() } else { self.all[index].clone() }
            .expect("a subquery is taken once")
    }

    /// Moves the subqueries of `value` to `taken`, which has each with its former index.
    fn extract(&mut self, value: &mut Scalar, taken: &mut Vec<(usize, LazySubquery<Plan>)>) {
        if let Scalar::Subquery { index, .. } = value {
            *index = taken.iter().position(|(former, _)| former == index).unwrap_or_else(|| {
                taken.push((*index, self.take(*index)));
                taken.len() - 1
            });
        }
        value.children_mut().into_iter().for_each(|child| self.extract(child, taken));
    }
}

struct Hoister<'h> {
    plan: &'h mut Plan,
    subqueries: Subqueries<'h>,
    /// The column of each subquery that has an `Apply`, by its index.
    applied: BTreeMap<usize, usize>,
    /// The calls that have a column and give the same result again.
    calls: Vec<(Scalar, usize)>,
}

impl Hoister<'_> {
    fn hoist(&mut self, value: &mut Scalar) -> Result<()> {
        let certain = certain_operands(value);
        for operand in value.children_mut().into_iter().take(certain.unwrap_or(usize::MAX)) {
            self.hoist(operand)?;
        }
        let ty = value.ty();
        let index = match value {
            Scalar::Subquery { index, left: None, .. } if self.applied.contains_key(index) => {
                self.applied[index]
            }
            Scalar::Subquery { index, left, .. } => {
                let LazySubquery { subplan, slots, kind } = self.subqueries.take(*index);
                let kind = match kind {
                    ApplyKind::Scalar => logical::Subquery::Scalar,
                    ApplyKind::Exists => logical::Subquery::Exists,
                    ApplyKind::Array => logical::Subquery::Array,
                    ApplyKind::Quantified { operator, all, .. } => logical::Subquery::Quantified {
                        left: *left.take().expect("a comparison has an operand"),
                        operator,
                        all,
                    },
                };
                self.applied.insert(*index, self.plan.schema.len());
                let column =
                    output_column(subplan.schema.first().map_or("?column?", |column| &column.name), ty);
                self.append(column, |input| Op::Apply { input, subplan: Box::new(subplan), slots, kind })?
            }
            Scalar::Routine { called, .. } if called.suspends() => self.evaluate(value.clone())?,
            _ if certain.is_some() => {
                self.reuse_applied(value);
                if !suspends(value) {
                    return Ok(());
                }
                self.evaluate(value.clone())?
            }
            _ => return Ok(()),
        };
        *value = Scalar::Column { index, ty };
        Ok(())
    }

    /// Replaces the subqueries that have a column already.
    fn reuse_applied(&self, value: &mut Scalar) {
        match value {
            Scalar::Subquery { index, left: None, ty } if self.applied.contains_key(index) => {
                *value = Scalar::Column { index: self.applied[index], ty: *ty };
            }
            _ if self.applied.is_empty() => {}
            _ => value.children_mut().into_iter().for_each(|child| self.reuse_applied(child)),
        }
    }

    /// Adds a `Conditional` operator for `value`, and returns the index of its column.
    fn evaluate(&mut self, mut value: Scalar) -> Result<usize> {
        if let Some((_, index)) = self.calls.iter().find(|(known, _)| known.is_same(&value)) {
            return Ok(*index);
        }
        if !value.is_volatile() {
            self.calls.push((value.clone(), self.plan.schema.len()));
        }
        let mut taken = Vec::new();
        self.subqueries.extract(&mut value, &mut taken);
        let name = if let Scalar::Routine { called, .. } = &value { called.desc.name() } else { "?column?" };
        let (column, subqueries) =
            (output_column(name, value.ty()), taken.into_iter().map(|(_, subquery)| subquery).collect());
        self.append(column, |input| Op::Conditional { input, subqueries, value })
    }

    fn append(&mut self, column: OutputColumn, op: impl FnOnce(Box<Plan>) -> Op) -> Result<usize> {
        let schema = self.plan.schema.iter().cloned().chain([column]).collect();
        stack(self.plan, |input| Plan { op: op(Box::new(input)), schema });
        check_height(self.plan).map(|()| self.plan.schema.len() - 1)
    }
}

impl Planner<'_> {
    /// Adds operators to `plan` for everything in `values` that suspends, and makes them read the
    /// new columns. Every value must be evaluated for every row of the plan.
    pub(super) fn hoist<'v>(
        &mut self,
        plan: &mut Plan,
        values: impl IntoIterator<Item = &'v mut Scalar>,
    ) -> Result<()> {
        let values: Vec<_> = values.into_iter().filter(|value| suspends(value)).collect();
        let subqueries = Subqueries::new(self.level(), &values);
        let mut hoister = Hoister { plan, subqueries, applied: BTreeMap::new(), calls: Vec::new() };
        values.into_iter().try_for_each(|value| hoister.hoist(value))
    }

    /// Returns the subqueries of `values`, for an operator that runs them on demand.
    pub(super) fn take_subqueries<'v>(
        &mut self,
        values: impl IntoIterator<Item = &'v mut Scalar>,
    ) -> Vec<LazySubquery<Plan>> {
        let (values, mut taken): (Vec<_>, _) = (values.into_iter().collect(), Vec::new());
        let mut subqueries = Subqueries::new(self.level(), &values);
        values.into_iter().for_each(|value| subqueries.extract(value, &mut taken));
        taken.into_iter().map(|(_, subquery)| subquery).collect()
    }

    /// Lowers expressions that are evaluated for every row of `plan`.
    pub(super) fn values_over<'e>(
        &mut self,
        plan: &mut Plan,
        exprs: impl IntoIterator<Item = &'e Expr>,
    ) -> Result<Vec<Scalar>> {
        let mut values = self.scalars(exprs)?;
        self.hoist(plan, &mut values)?;
        Ok(values)
    }

    /// Lowers conditions and splits them into conjuncts.
    pub(super) fn conjuncts<'e>(
        &mut self,
        conditions: impl IntoIterator<Item = &'e Expr>,
    ) -> Result<Vec<Scalar>> {
        fn split(condition: Scalar) -> Vec<Scalar> {
            match condition {
                Scalar::And(items) => items.into_iter().flat_map(split).collect(),
                other => vec![other],
            }
        }
        Ok(self.scalars(conditions)?.into_iter().flat_map(split).collect())
    }

    /// Filters a plan. It may gain columns.
    pub(super) fn filter<'e>(
        &mut self,
        plan: Plan,
        conditions: impl IntoIterator<Item = &'e Expr>,
    ) -> Result<Plan> {
        let predicates = self.conjuncts(conditions)?;
        self.filter_by(plan, predicates)
    }

    /// Like [`Planner::filter`], for lowered conjuncts. SQL does not define their order, so each
    /// counts as certain to be evaluated. The optimizer moves the cheap ones below the others.
    pub(super) fn filter_by(&mut self, mut plan: Plan, mut predicates: Vec<Scalar>) -> Result<Plan> {
        self.hoist(&mut plan, &mut predicates)?;
        // Only projections make sure that sequence values have been allocated.
        predicates
            .iter_mut()
            .filter(|predicate| predicate.calls_nextval())
            .for_each(|predicate| evaluate_once(&mut plan, predicate));
        Ok(plan.filter(predicates))
    }
}

/// Fails with 54001 if a flat list of expressions has stacked up too many operators to recurse
/// over.
pub(super) fn check_height(plan: &Plan) -> Result<()> {
    if crate::optimize::height(plan) > 3 * MAX_OPERATORS {
        return Err(too_deep().hint("The statement has too many windows, subqueries or function calls."));
    }
    Ok(())
}
