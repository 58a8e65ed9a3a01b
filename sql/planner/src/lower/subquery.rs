//! Lowers subqueries in expressions. Each stays in its expression, as a [`Scalar::Subquery`], until
//! [`super::hoist`] finds it an operator.

use cairn_sql_catalog::tree::{Expr, Form, NO_POSITION, Query, Subquery, SubqueryKind};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{Builtin, ROW as ROW_FUNCTION, ROWS_EQUAL};
use cairn_sql_parser::ast::CastContext;
use cairn_sql_types::{Datum, Result, Type, TypeKind};

use super::collation::CollationUse;
use super::scalar::{builtin_of, flag, negated_if};
use super::{Level, Planner, columns_of, output_column, project};
use crate::bind::expr::equality_operator;
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::{ApplyKind, LazySubquery, RowSource};

impl Planner<'_> {
    pub(super) fn subquery(&mut self, subquery: &Subquery, expr: &Expr) -> Result<Scalar> {
        let (query, ty) = (&subquery.query, expr.ty);
        let kind = match subquery.kind {
            SubqueryKind::Scalar => ApplyKind::Scalar,
            SubqueryKind::Array => ApplyKind::Array,
            SubqueryKind::Exists => {
                let (plan, slots) = self.nested_plan(|planner| planner.query_without_columns(query))?;
                return Ok(self.add_subquery(plan, slots, ApplyKind::Exists, None, ty));
            }
            SubqueryKind::Any => return self.quantified(query, &expr.args[0], false),
            SubqueryKind::All => return self.quantified(query, &expr.args[0], true),
            SubqueryKind::Compare => {
                let row = self.only_row(query)?;
                let fields = query
                    .columns
                    .iter()
                    .enumerate()
                    .map(|(index, column)| self.field_at(row.clone(), index, &column.name, column.ty));
                let fields = fields.collect::<Result<_>>()?;
                return self.with_operands(fields, |planner| planner.scalar(&expr.args[0]));
            }
            SubqueryKind::Assigned(number) => {
                if let Some((_, row)) = self.level().assigned_rows.iter().find(|(other, _)| *other == number)
                {
                    return Ok(row.clone());
                }
                let row = self.only_row(query)?;
                self.level().assigned_rows.push((number, row.clone()));
                return Ok(row);
            }
        };
        let (plan, slots) = self.nested_plan(|planner| planner.query(query))?;
        Ok(self.add_subquery(plan, slots, kind, None, ty))
    }

    /// Lowers an expression as a subquery, which runs once unless it reads the current row.
    pub(super) fn evaluated_once(&mut self, expr: &Expr) -> Result<Scalar> {
        let (plan, slots) = self.nested_plan(|planner| {
            let (mut plan, level) = (Plan::single_row(), Level { is_transparent: true, ..Level::default() });
            let (values, _) = planner.in_level(level, |planner| planner.values_over(&mut plan, [expr]))?;
            Ok(project(plan, values))
        })?;
        Ok(self.add_subquery(plan, slots, ApplyKind::Scalar, None, expr.ty))
    }

    /// Returns the only row of a subquery as one value.
    fn only_row(&mut self, query: &Query) -> Result<Scalar> {
        let (plan, slots) = self.nested_plan(|planner| planner.query(query))?;
        let ty = Type::new(TypeKind::Record);
        let row = self.build_call(&ROW_FUNCTION, columns_of(&plan.schema, 0), ty, NO_POSITION)?;
        Ok(self.add_subquery(project(plan, vec![row]), slots, ApplyKind::Scalar, None, ty))
    }

    /// Lowers ANY or ALL, whose `test` refers to the columns of the subquery.
    fn quantified(&mut self, query: &Query, test: &Expr, all: bool) -> Result<Scalar> {
        let has = |symbol: &str| {
            test.args.iter().all(|field| builtin_of(field).is_some_and(|operator| operator.symbol == symbol))
        };
        // With built-in operators, the executor can hash the subquery's rows.
        let (fields, operator, negated) = match (builtin_of(test), &test.form) {
            (Some(operator), _) => (std::slice::from_ref(test), operator, false),
            (_, Form::And) if !all && has("=") => (&test.args[..], &ROWS_EQUAL, false),
            (_, Form::Or) if all && has("<>") => (&test.args[..], &ROWS_EQUAL, true),
            _ => return self.quantified_by_test(query, test, all),
        };
        let mut left = self.scalars(fields.iter().map(|field| &field.args[0]))?;
        let (plan, slots) = self.nested_plan(|planner| {
            let mut plan = planner.query(query)?;
            let columns = columns_of(&plan.schema, 0);
            let over_rows = |planner: &mut Self| {
                planner.values_over(&mut plan, fields.iter().map(|field| &field.args[1]))
            };
            Ok((
                planner.in_level(Level::default(), |planner| planner.with_operands(columns, over_rows))?.0,
                plan,
            ))
        })?;
        let (mut right, mut plan) = plan;
        for (field, (left, right)) in fields.iter().zip(left.iter_mut().zip(&mut right)) {
            let collation = self.binder.input_collation(&field.args)?;
            if fields.len() == 1 {
                self.collate_operands(operator, collation, vec![left, right])?;
                continue;
            }
            let ty = self.binder.common_type(&[(left.ty(), NO_POSITION), (right.ty(), NO_POSITION)], "IN")?;
            (*left, *right) = (
                self.coerce(left.clone(), ty, CastContext::Implicit)?,
                self.coerce(right.clone(), ty, CastContext::Implicit)?,
            );
            self.collate_compared(collation, CollationUse::Equality, vec![left, right])?;
        }
        if fields.len() > 1 {
            // The optimizer recognizes the row in the subquery's own projection.
            if let Op::Project { input, exprs } = &mut plan.op {
                right.iter_mut().for_each(|value| value.substitute(exprs));
                plan = std::mem::replace(input, Plan::single_row());
            }
            let record = Type::new(TypeKind::Record);
            left = vec![self.build_call(&ROW_FUNCTION, left, record, NO_POSITION)?];
            right = vec![self.build_call(&ROW_FUNCTION, right, record, NO_POSITION)?];
        }
        if !matches!((&right[..], &plan.schema[..]), ([Scalar::Column { ty, .. }], [column]) if ty.kind == column.ty.kind && fields.len() == 1)
        {
            plan = project(plan, right);
        }
        Ok(negated_if(
            negated,
            self.compare_with_rows(left.remove(0), operator, all && !negated, plan, slots),
        ))
    }

    /// Lowers ANY or ALL as `true = ANY (SELECT test ...)`, which works for every test.
    fn quantified_by_test(&mut self, query: &Query, test: &Expr, all: bool) -> Result<Scalar> {
        let (plan, slots) = self.nested_plan(|planner| {
            let mut plan = planner.query(query)?;
            let (columns, level) =
                (columns_of(&plan.schema, 0), Level { is_transparent: true, ..Level::default() });
            let (tests, _) = planner.in_level(level, |planner| {
                planner.with_operands(columns, |planner| planner.values_over(&mut plan, [test]))
            })?;
            Ok(project(plan, tests))
        })?;
        Ok(self.compare_with_rows(
            flag(true),
            equality_operator(TypeKind::Bool).expect("bool has an equality operator"),
            all,
            plan,
            slots,
        ))
    }

    pub(super) fn compare_with_rows(
        &mut self,
        left: Scalar,
        operator: &'static Builtin,
        all: bool,
        plan: Plan,
        slots: Vec<(usize, Scalar)>,
    ) -> Scalar {
        let kind = ApplyKind::Quantified { left: Scalar::Local { index: 0, ty: left.ty() }, operator, all };
        self.add_subquery(plan, slots, kind, Some(left), TypeKind::Bool.into())
    }

    /// Lowers a call of a function that may block. It becomes a subquery that runs once per row.
    pub(super) fn blocking_call(&mut self, function: &'static Builtin, call: &Expr) -> Result<Scalar> {
        let (plan, mut slots) = self.nested_plan(|planner| {
            let mut plan = Plan::single_row();
            let (args, _) = planner
                .in_level(Level { is_transparent: true, ..Level::default() }, |planner| {
                    planner.values_over(&mut plan, &call.args)
                })?;
            let (width, columns) = (plan.schema.len(), vec![output_column(function.name, call.ty)]);
            let plan =
                planner.join_sources(plan, vec![RowSource::Blocking { function, args }], false, columns);
            Ok(if width == 0 {
                plan
            } else {
                project(plan, vec![Scalar::Column { index: width, ty: call.ty }])
            })
        })?;
        if slots.is_empty() {
            // Add a dummy slot: an uncorrelated subquery would run only once for all rows.
            slots.push((self.slots, Scalar::constant(Datum::Null, TypeKind::Bool)));
            self.slots += 1;
        }
        Ok(self.add_subquery(plan, slots, ApplyKind::Scalar, None, call.ty))
    }

    /// Runs `lower` for a plan that is nested in the current level. Also returns the slots for the
    /// values of that level that it references.
    pub(super) fn nested_plan<T>(
        &mut self,
        lower: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<(T, Vec<(usize, Scalar)>)> {
        let outer = std::mem::take(&mut self.level().captures);
        let plan = lower(self)?;
        Ok((plan, std::mem::replace(&mut self.level().captures, outer)))
    }

    pub(super) fn add_subquery(
        &mut self,
        subplan: Plan,
        slots: Vec<(usize, Scalar)>,
        kind: ApplyKind,
        left: Option<Scalar>,
        ty: Type,
    ) -> Scalar {
        let subqueries = &mut self.level().subqueries;
        subqueries.push(Some(LazySubquery { subplan, slots, kind }));
        Scalar::Subquery { index: subqueries.len() - 1, left: left.map(Box::new), ty }
    }
}
