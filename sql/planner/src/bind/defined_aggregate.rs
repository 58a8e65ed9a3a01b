//! Calls of users' aggregates: which one is meant, and the expressions that compute it.

use std::sync::Arc;

use super::Binder;
use super::coerce::NOWHERE;
use super::function::Chosen;
use super::open::{Open, element_of};
use super::routine::Fit;
use crate::ast::{CastContext, FunctionCall};
use crate::catalog::aggregate::{AggregateDesc, Transition};
use crate::catalog::privilege::Rights;
use crate::catalog::{FunctionRef, TableDesc};
use crate::error::Result;
use crate::expr::Scalar;
use crate::plan::aggregate::{AggregateFunction, Course, DefinedAggregate};
use crate::types::{Datum, Type, TypeKind, parse_text};

/// How many arguments a call has, with what it sorts by in WITHIN GROUP.
fn count_of(call: &FunctionCall) -> usize {
    call.args.len() + if call.within_group { call.order_by.len() } else { 0 }
}

impl Binder<'_> {
    /// The users' aggregates that a call may mean.
    pub(super) fn aggregates_named(&self, call: &FunctionCall) -> Vec<Arc<TableDesc>> {
        let mut found = self.routines_named(call);
        found.retain(|desc| desc.routine.as_ref().is_some_and(|routine| routine.aggregate.is_some()));
        found
    }

    /// Whether a call of a name that aggregates have is one of another function: none of them takes so many arguments, and that
    /// one does. `takes`: whether a built-in one does.
    pub(super) fn is_plain_call(&self, call: &FunctionCall, takes: impl Fn(usize) -> bool) -> bool {
        let count = count_of(call);
        let fits = |desc: &Arc<TableDesc>| Fit::new(desc, count, &call.names, call.variadic).is_some();
        let is_aggregate =
            |desc: &Arc<TableDesc>| desc.routine.as_ref().is_some_and(|routine| routine.aggregate.is_some());
        let has_form = call.star || call.distinct || call.within_group || call.filter.is_some();
        if has_form || !call.order_by.is_empty() || call.over.is_some() || takes(count) {
            return false;
        }
        let (aggregates, others): (Vec<_>, Vec<_>) =
            self.routines_named(call).into_iter().filter(fits).partition(is_aggregate);
        aggregates.is_empty() && !others.is_empty()
    }

    /// A call of a user's aggregate with its arguments.
    pub(super) fn defined_aggregate(
        &mut self,
        fit: Fit,
        call: &FunctionCall,
        args: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<Chosen> {
        let given: Vec<TypeKind> = args.iter().map(|(arg, _)| arg.ty().kind).collect();
        let (element, desc) = (element_of(&fit.wanted, &given), fit.desc.clone());
        self.use_schema(&call.name, desc.schema)?;
        self.note(|notes| notes.routines.insert(call.name.position, desc.id));
        self.needs.add(0, desc.id, Rights::EXECUTE);
        let found = self.fitted(fit, args, position)?;
        let routine = desc.routine.as_ref().expect("it is one");
        let aggregate = routine.aggregate.as_ref().expect("it is an aggregate");
        // Its functions are called for its owner.
        aggregate.functions().for_each(|function| self.need_component(desc.owner, function));
        let (types, result) = (&found.called.args, found.called.result);
        let course = self.course(aggregate, &aggregate.course, None, types, result, element)?;
        let moving = match &aggregate.moving {
            Some((moving, back)) if call.over.is_some() => {
                Some(self.course(aggregate, moving, Some(back), types, result, element)?)
            }
            _ => None,
        };
        let direct = aggregate.direct;
        let function = DefinedAggregate { desc, direct, course, moving };
        let function = AggregateFunction::Defined(Arc::new(function));
        Ok(Chosen { function, args: found.args, ty: result })
    }

    /// The expressions that compute an aggregate for arguments of some types.
    fn course(
        &mut self,
        aggregate: &AggregateDesc,
        transition: &Transition,
        back: Option<&FunctionRef>,
        types: &[Type],
        result: Type,
        element: Option<Open>,
    ) -> Result<Course> {
        let state = Binder::closed(transition.state, element);
        let first = match &transition.first {
            Some(text) => parse_text(text, state, &self.settings.text)?,
            None => Datum::Null,
        };
        let (direct, of_rows) = types.split_at(aggregate.direct.unwrap_or(0));
        // A state, and values behind it.
        let row = |types: &[Type]| -> Vec<Scalar> {
            let types = std::iter::once(&state).chain(types);
            types.enumerate().map(|(index, ty)| Scalar::Column { index, ty: *ty }).collect()
        };
        let next = self.step(&transition.function, row(of_rows), state)?;
        let back = back.map(|back| self.step(back, row(of_rows), state)).transpose()?;
        let value = match &transition.last {
            None => None,
            Some(last) => {
                let mut args = row(direct);
                if transition.is_extra {
                    args.extend(of_rows.iter().map(|ty| Scalar::Const { value: Datum::Null, ty: *ty }));
                }
                Some(self.step(last, args, result)?)
            }
        };
        Ok(Course { first, state, next, skips_nulls: self.is_strict(&transition.function), back, value })
    }

    /// A call of one of an aggregate's functions.
    fn step(&mut self, function: &FunctionRef, args: Vec<Scalar>, to: Type) -> Result<Scalar> {
        let args: Vec<(Scalar, usize)> = args.into_iter().map(|arg| (arg, NOWHERE)).collect();
        self.alone(|binder| {
            let value = match function {
                FunctionRef::Defined(id) => match binder.routine_by_id(*id, args.clone(), NOWHERE)? {
                    // What is a small expression need not be called for each row.
                    Some(call) => match binder.inlined(&call.called, &call.args) {
                        Some(value) => value,
                        None => binder.routine_in_expression(call, NOWHERE)?,
                    },
                    None => binder.call_component(function, args, NOWHERE)?,
                },
                FunctionRef::BuiltIn(..) => binder.call_component(function, args, NOWHERE)?,
            };
            binder.coerce(value, to, CastContext::Implicit, NOWHERE)
        })
    }

    fn is_strict(&self, function: &FunctionRef) -> bool {
        match function {
            FunctionRef::BuiltIn(..) => function.builtin().is_some_and(|function| function.strict),
            FunctionRef::Defined(id) => {
                let found = self.catalog.relation(*id);
                found.is_some_and(|desc| desc.routine.as_ref().is_some_and(|routine| routine.strict))
            }
        }
    }
}
