//! Calls of user-defined aggregates: resolves the call and builds the expressions for the
//! transition and final functions.

use std::sync::Arc;

use cairn_sql_catalog::descriptor::aggregate::{AggregateDesc, Transition};
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::{FunctionRef, RoutineDesc};
use cairn_sql_expr::Scalar;
use cairn_sql_parser::ast::{CastContext, FunctionCall};
use cairn_sql_types::error::Result;
use cairn_sql_types::{Datum, Type, parse_text};

use super::coerce::{NO_POSITION, arg_types};
use super::function::ResolvedAggregate;
use super::polymorphic::{PolymorphicTypes, infer_polymorphic};
use super::routine::CallMatch;
use crate::bind::Binder;
use crate::plan::aggregate::{AggregateFunction, AggregateSteps, UserAggregate};

/// Returns the number of arguments of a call, including the sort expressions of WITHIN GROUP.
fn total_arg_count(call: &FunctionCall) -> usize {
    call.args.len() + if call.within_group { call.order_by.len() } else { 0 }
}

impl Binder<'_> {
    /// Returns the user-defined aggregates that have the call's name.
    pub(crate) fn aggregates_named(&self, call: &FunctionCall) -> Vec<Arc<RoutineDesc>> {
        let mut found = self.routines_named(call);
        found.retain(|desc| desc.definition.aggregate.is_some());
        found
    }

    /// Returns true if a call whose name belongs to an aggregate refers to an ordinary function
    /// instead. That is the case if no aggregate accepts the arguments and a function does.
    /// `builtin_accepts` tells whether a built-in aggregate accepts a given argument count.
    pub(crate) fn is_plain_call(&self, call: &FunctionCall, builtin_accepts: impl Fn(usize) -> bool) -> bool {
        let count = total_arg_count(call);
        let fits =
            |desc: &Arc<RoutineDesc>| CallMatch::new(desc, count, &call.names, call.variadic).is_some();
        let is_aggregate = |desc: &Arc<RoutineDesc>| desc.definition.aggregate.is_some();
        let has_aggregate_syntax = call.star || call.distinct || call.within_group || call.filter.is_some();
        if has_aggregate_syntax || !call.order_by.is_empty() || call.over.is_some() || builtin_accepts(count)
        {
            return false;
        }
        let (aggregates, others): (Vec<_>, Vec<_>) =
            self.routines_named(call).into_iter().filter(fits).partition(is_aggregate);
        aggregates.is_empty() && !others.is_empty()
    }

    /// Binds a call of the user-defined aggregate that overload resolution selected.
    pub(crate) fn bind_user_aggregate(
        &mut self,
        fit: CallMatch,
        call: &FunctionCall,
        args: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<ResolvedAggregate> {
        let given = arg_types(&args);
        let (element, desc) = (infer_polymorphic(&fit.param_types, &given), fit.desc.clone());
        self.require_schema_usage(&call.name, desc.schema)?;
        self.annotate(|notes| notes.routines.insert(call.name.position, desc.id));
        self.required_privileges.add(0, desc.id, Privileges::EXECUTE);
        let found = self.build_routine_call(fit, args, position)?;
        let aggregate = desc.definition.aggregate.as_ref().expect("the routine is an aggregate");
        // Privileges on the support functions are checked for the aggregate's owner.
        aggregate.functions().for_each(|function| self.require_execute(desc.owner, function));
        let (types, result) = (&found.called.args, found.called.result);
        let steps = self.bind_transition(aggregate, &aggregate.transition, None, types, result, element)?;
        let moving = match &aggregate.moving {
            Some((moving, inverse)) if call.over.is_some() => {
                Some(self.bind_transition(aggregate, moving, Some(inverse), types, result, element)?)
            }
            _ => None,
        };
        let direct = aggregate.direct_arg_count;
        let function = UserAggregate { desc, direct, steps, moving };
        let function = AggregateFunction::UserDefined(Arc::new(function));
        Ok(ResolvedAggregate { function, args: found.args, ty: result })
    }

    /// Builds the expressions that compute an aggregate for the given argument types. `inverse` is
    /// the inverse transition function of a moving aggregate.
    fn bind_transition(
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
        let next = self.bind_aggregate_step(&transition.function, row(aggregated), state_type)?;
        let inverse = inverse
            .map(|inverse| self.bind_aggregate_step(inverse, row(aggregated), state_type))
            .transpose()?;
        let finalize = match &transition.final_function {
            None => None,
            Some(last) => {
                let mut args = row(direct);
                if transition.final_extra {
                    args.extend(aggregated.iter().map(|ty| Scalar::Const { value: Datum::Null, ty: *ty }));
                }
                Some(self.bind_aggregate_step(last, args, result)?)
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

    /// Builds the call of one support function and casts its result to `to`.
    fn bind_aggregate_step(&mut self, function: &FunctionRef, args: Vec<Scalar>, to: Type) -> Result<Scalar> {
        let args: Vec<(Scalar, usize)> = args.into_iter().map(|arg| (arg, NO_POSITION)).collect();
        self.bind_standalone(|binder| {
            let value = match function {
                FunctionRef::Defined(id) => match binder.routine_by_id(*id, args.clone(), NO_POSITION)? {
                    // Inline a simple SQL function to avoid a call per row.
                    Some(call) => match binder.try_inline(&call.called, &call.args) {
                        Some(value) => value,
                        None => binder.bind_routine_expr(call, NO_POSITION)?,
                    },
                    None => binder.call_support_function(function, args, NO_POSITION)?,
                },
                FunctionRef::BuiltIn(..) => binder.call_support_function(function, args, NO_POSITION)?,
            };
            binder.coerce(value, to, CastContext::Implicit, NO_POSITION)
        })
    }

    fn is_strict(&self, function: &FunctionRef) -> bool {
        match function {
            FunctionRef::BuiltIn(..) => function.builtin().is_some_and(|function| function.strict),
            FunctionRef::Defined(id) => self.catalog.routine(*id).is_some_and(|desc| desc.definition.strict),
        }
    }
}
