//! Lowers calls of user-defined functions and aggregates.
//!
//! A simple SQL function is inlined. One that an index or generated column uses runs in an
//! isolated session. Any other call suspends the evaluation of its expression; see
//! [`super::hoist`].

use std::sync::Arc;

use cairn_sql_catalog::descriptor::aggregate::{AggregateDesc, Transition};
use cairn_sql_catalog::descriptor::routine::{CalledRoutine, Language};
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::tree::{Call, Expr, Form, Function, NO_POSITION};
use cairn_sql_catalog::{FunctionRef, TableDesc};
use cairn_sql_expr::{ResolvedRoutine, Scalar};
use cairn_sql_parser::ast::{self, CastContext};
use cairn_sql_types::error::SqlError;
use cairn_sql_types::{Datum, Oid, Result, Type, TypeKind, parse_text};

use super::collation::with_collation;
use super::hoist::{certain_operands, suspends};
use super::scalar::unknown_function;
use super::{Level, Planner, placeholder};
use crate::bind::Binder;
use crate::bind::expr::polymorphic::{PolymorphicTypes, infer_polymorphic};
use crate::bind::expr::routine::given_types;
use crate::plan::PlanSettings;
use crate::plan::aggregate::{AggregateSteps, UserAggregate};
use crate::plan::stored_call::BodySummary;
use crate::plpgsql::single_statement;

/// Maximum depth of an inlined function body. Calls nest, and the expression compiler recurses.
const MAX_INLINED_DEPTH: usize = 5;

fn is_shallow(scalar: &Scalar, depth: usize) -> bool {
    depth > 0 && scalar.children().into_iter().all(|child| is_shallow(child, depth - 1))
}

/// Replaces parameters with the arguments of a call.
fn substitute_arguments(scalar: &mut Scalar, args: &[Scalar]) {
    if let Scalar::Param { index, ty } = scalar {
        *scalar = args[*index].clone().with_domain(ty.domain());
        return;
    }
    scalar.children_mut().into_iter().for_each(|child| substitute_arguments(child, args));
}

impl Planner<'_> {
    /// Resolves the routine of a call, and lowers its arguments, including the defaults.
    pub(crate) fn routine_arguments(
        &mut self,
        id: Oid,
        args: &[Expr],
        position: usize,
    ) -> Result<(Arc<ResolvedRoutine>, Vec<Scalar>)> {
        let desc = self.binder.routine(id)?;
        // EXECUTE is checked for the role that runs the statement, even inside a view.
        self.binder.required_privileges.add(0, id, Privileges::EXECUTE);
        let mut values = Vec::with_capacity(args.len());
        for (arg, parameter) in args.iter().zip(desc.definition.inputs()) {
            values.push(match (&arg.form, &parameter.default) {
                (Form::Omitted, Some(stored)) => {
                    self.binder.check_code_of(id)?;
                    let default = self.binder.load_expr(stored)?;
                    let default = self.binder.coerce(default, arg.ty, CastContext::Assignment)?;
                    self.with_nesting_limit(|planner| planner.standalone(&default))?
                }
                (Form::Omitted, None) => return Err(unknown_function(id)),
                _ => self.scalar(arg)?,
            });
        }
        Ok((Arc::new(self.binder.resolve_routine(&desc, args, position)?), values))
    }

    /// Like [`Planner::routine_arguments`], for CALL.
    pub(crate) fn procedure_arguments(&mut self, call: &Expr) -> Result<(Arc<ResolvedRoutine>, Vec<Scalar>)> {
        let Some(Call { function: Function::Routine(id), .. }) = call.form.call() else {
            unreachable!("expected a call of a procedure")
        };
        let level = Level { is_standalone: true, ..Level::default() };
        let (lowered, level) =
            self.in_level(level, |planner| planner.routine_arguments(*id, &call.args, call.position))?;
        if level.subqueries.is_empty() {
            Ok(lowered)
        } else {
            Err(SqlError::unsupported("a blocking function here"))
        }
    }

    pub(super) fn call_routine(&mut self, id: Oid, expr: &Expr) -> Result<Scalar> {
        let (called, args) = self.routine_arguments(id, &expr.args, expr.position)?;
        let ty = expr.ty;
        if self.is_persisted_expr || self.matches_stored_call(&called) {
            let called =
                Arc::new(ResolvedRoutine { mode: cairn_sql_expr::CallMode::Stored, ..(*called).clone() });
            return Ok(Scalar::Routine { called, args, ty });
        }
        let in_plan = self.levels.last().is_some_and(|level| !level.is_standalone);
        Ok(match in_plan.then(|| self.try_inline(&called, &args)).flatten() {
            Some(value) => with_collation(value, ty.collation),
            None => Scalar::Routine { called, args, ty },
        })
    }

    /// Binds and lowers a bare `SELECT expression` of a routine, so that it can be evaluated
    /// without a plan. Coerces it to `to` if given. Returns `None` if it needs a plan.
    pub fn simple_statement(
        &mut self,
        statement: &ast::Statement,
        to: Option<Type>,
    ) -> Result<Option<Scalar>> {
        let Some(expr) = self.binder.bind_simple_statement(statement, to)? else { return Ok(None) };
        let (value, level) = self
            .in_level(Level { is_standalone: true, ..Level::default() }, |planner| planner.scalar(&expr))?;
        Ok(level.subqueries.is_empty().then_some(value))
    }

    /// Returns the conversion of column 0 from the type `from` to that of a variable.
    pub fn variable_cast(&mut self, from: Type, to: Type) -> Result<Scalar> {
        let value = self.binder.coerce_for_variable(Expr::leaf(Form::Operand(0), from), to)?;
        self.over_columns(&value, &[from])
    }

    /// Returns true if a call in a query can be matched with an index, a generated column or a
    /// partition key of a table that the query reads. It must then run as theirs do.
    fn matches_stored_call(&self, called: &ResolvedRoutine) -> bool {
        let is_call = |part: &Scalar| matches!(part, Scalar::Routine { called: other, .. } if other.desc.id() == called.desc.id());
        let uses_function = |table: &TableDesc| {
            table
                .row_expressions()
                .filter_map(|expression| expression.to_scalar(table))
                .any(|value| value.any(&mut &is_call))
        };
        let rows = self.levels.last().into_iter().flat_map(|level| &level.rows);
        if !rows.filter_map(|row| row.table.as_ref()).any(|(table, _)| uses_function(table)) {
            return false;
        }
        // Stored values are computed with the default settings. If the session's settings could
        // give another result, the query calls the function normally and does not use the index.
        let body = BodySummary::of(&self.binder, called);
        body.is_immutable(called) && body.is_same_in_session(&self.binder, called)
    }

    /// Returns the body of a SQL function with the arguments substituted, if it is one small
    /// expression and inlining preserves its meaning.
    pub(crate) fn try_inline(&self, called: &ResolvedRoutine, args: &[Scalar]) -> Option<Scalar> {
        let routine = called.routine();
        let is_plain = routine.language == Language::Sql
            && !routine.strict
            && !routine.is_definer
            && routine.settings.is_empty()
            && routine.outputs().next().is_none()
            && !called.returns_row()
            && called.result.kind != TypeKind::Void;
        // The body may have a `Let` of its own, which would hide the locals in the arguments.
        // Nested inlining is excluded because an aggregate can be used in its own support function.
        if !is_plain
            || self.is_inlined
            || args.iter().any(|arg| arg.any(&mut |part| matches!(part, Scalar::Local { .. })))
        {
            return None;
        }
        // The call reports a refusal, if it is reached.
        self.binder.check_code_of(called.desc.id()).ok()?;
        // Errors in the body are reported when the function is called.
        let (statement, variables) = single_statement(&self.binder, called)?;
        let settings =
            PlanSettings { values: None, ..self.settings.clone() }.with_variables(Some(variables.clone()));
        let mut planner = Planner {
            is_inlined: true,
            ..Planner::new(Binder::new(self.catalog, &settings, &variables.types))
        };
        let mut value = planner.simple_statement(&statement, Some(called.result)).ok()??;
        let mut uses = vec![0; args.len()];
        let mut is_too_volatile = false;
        value.any(&mut |scalar| {
            match scalar {
                Scalar::Param { index, .. } => uses[*index] += 1,
                Scalar::Call { function, .. } => is_too_volatile |= function.volatility > routine.volatility,
                Scalar::Routine { .. } => is_too_volatile = true,
                _ => {}
            }
            false
        });
        // The body must not skip an argument that has side effects.
        let is_conditional = value.any(&mut |part| certain_operands(part).is_some());
        let once = |(arg, uses): (&Scalar, &usize)| {
            !suspends(arg) && (*uses == 1 || !arg.is_volatile()) || *uses == 1 && !is_conditional
        };
        if is_too_volatile || !is_shallow(&value, MAX_INLINED_DEPTH) || !args.iter().zip(&uses).all(once) {
            return None;
        }
        substitute_arguments(&mut value, args);
        Some(value)
    }

    /// Builds a user-defined aggregate for a call with these arguments.
    pub(super) fn user_aggregate(
        &mut self,
        called: &ResolvedRoutine,
        args: &[Expr],
        is_window: bool,
    ) -> Result<Arc<UserAggregate>> {
        let desc = self.binder.routine(called.desc.id())?;
        let aggregate = desc.definition.aggregate.as_ref().ok_or_else(|| unknown_function(desc.id))?;
        let element = infer_polymorphic(&desc.definition.signature(), &given_types(args));
        // Privileges on the support functions are checked for the aggregate's owner.
        let mut privileges = std::mem::take(&mut self.binder.required_privileges);
        for function in aggregate.functions() {
            if let FunctionRef::Defined(oid) = function {
                privileges.add(desc.owner, *oid, Privileges::EXECUTE);
            }
        }
        let (types, result) = (&called.args, called.result);
        let steps = self.aggregate_steps(aggregate, &aggregate.transition, None, types, result, element)?;
        let moving = aggregate.moving.as_ref().filter(|_| is_window);
        let moving = moving
            .map(|(moving, inverse)| {
                self.aggregate_steps(aggregate, moving, Some(inverse), types, result, element)
            })
            .transpose()?;
        self.binder.required_privileges = privileges;
        Ok(Arc::new(UserAggregate { direct: aggregate.direct_arg_count, desc: desc.clone(), steps, moving }))
    }

    /// Builds the expressions that compute an aggregate for the given argument types. `inverse` is
    /// the inverse transition function of a moving aggregate.
    fn aggregate_steps(
        &mut self,
        aggregate: &AggregateDesc,
        transition: &Transition,
        inverse: Option<&FunctionRef>,
        types: &[Type],
        result: Type,
        element: Option<PolymorphicTypes>,
    ) -> Result<AggregateSteps> {
        let state_type = Binder::concrete_type(transition.state, element);
        let initial_state = match &transition.initial_value {
            Some(text) => {
                let value = parse_text(text, state_type, &self.settings.text)?;
                self.settings.text.check_domain(value, state_type)?
            }
            None => Datum::Null,
        };
        let (direct, aggregated) = types.split_at(aggregate.direct_arg_count.unwrap_or(0));
        // The input row of a support function: the state, followed by the values.
        let row = |types: &[Type]| -> Vec<Scalar> {
            let types = std::iter::once(&state_type).chain(types);
            types.enumerate().map(|(index, ty)| Scalar::Column { index, ty: *ty }).collect()
        };
        let next = self.aggregate_step(&transition.function, row(aggregated), state_type)?;
        let inverse =
            inverse.map(|inverse| self.aggregate_step(inverse, row(aggregated), state_type)).transpose()?;
        let finalize = match &transition.final_function {
            None => None,
            Some(last) => {
                let mut args = row(direct);
                if transition.final_extra {
                    args.extend(aggregated.iter().map(|ty| Scalar::Const { value: Datum::Null, ty: *ty }));
                }
                Some(self.aggregate_step(last, args, result)?)
            }
        };
        Ok(AggregateSteps {
            initial_state,
            state_type,
            transition: next,
            skips_nulls: self.is_strict(&transition.function),
            inverse,
            finalize,
        })
    }

    fn is_strict(&self, function: &FunctionRef) -> bool {
        match function {
            FunctionRef::BuiltIn(..) => function.builtin().is_some_and(|function| function.strict),
            FunctionRef::Defined(id) => self.catalog.routine(*id).is_some_and(|desc| desc.definition.strict),
        }
    }

    /// Builds the call of one support function and casts its result to `to`.
    fn aggregate_step(&mut self, function: &FunctionRef, args: Vec<Scalar>, to: Type) -> Result<Scalar> {
        let operands = args.iter().enumerate().map(|(index, arg)| placeholder(index, arg)).collect();
        let call = self.binder.call_support_function(function, operands, NO_POSITION)?;
        let call = self.binder.implicit(call, to)?;
        // The level is not standalone, so that a simple SQL function is inlined.
        let (value, level) = self.in_level(Level::default(), |planner| {
            planner.with_operands(args, |planner| planner.scalar(&call))
        })?;
        if level.subqueries.is_empty() {
            Ok(value)
        } else {
            Err(SqlError::unsupported("a blocking function here"))
        }
    }
}
