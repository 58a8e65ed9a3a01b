//! Aggregate transition states, and the execution of user-defined aggregates.
//!
//! A user-defined aggregate (CREATE AGGREGATE) advances its state with a transition function for
//! each row, and computes the result with an optional final function. A moving aggregate also has
//! an inverse transition function. [`AggregateImpl`] and [`GroupStates`] give built-in and
//! user-defined aggregates a common interface.

use std::ops::Range;
use std::sync::Arc;

use cairn_sql_expr::func::Aggregate;
use cairn_sql_expr::func::aggregate::{Accumulator, SortDirection};
use cairn_sql_expr::{Program, Scalar};
use cairn_sql_planner::plan::aggregate::{AggregateFunction, AggregateSteps, UserAggregate};
use cairn_sql_types::batch::Column;
use cairn_sql_types::{Datum, Result, SqlError, SqlState, Type, interrupt};

use super::AggregateInput;
use crate::Context;

/// The compiled support functions of a user-defined aggregate.
pub struct CompiledAggregate {
    initial_state: Datum,
    skips_nulls: bool,
    transition: Program,
    inverse_transition: Option<Program>,
    final_function: Option<Program>,
    /// The direct arguments of an ordered-set aggregate (before WITHIN GROUP). Non-constant ones
    /// are NULL.
    direct_args: Vec<Datum>,
}

/// The transition state of a user-defined aggregate for one group.
pub struct UserAggregateState {
    state: Datum,
    rows: u64,
    /// The direct arguments (before WITHIN GROUP).
    direct_args: Vec<Datum>,
}

impl CompiledAggregate {
    /// Compiles one set of support functions (plain or moving) of an aggregate called with `args`.
    pub fn new(
        function: &UserAggregate,
        support: &AggregateSteps,
        args: &[Program],
    ) -> Result<CompiledAggregate> {
        let direct = args[..function.direct.unwrap_or(0)].iter();
        let program = |scalar: &Option<Scalar>| scalar.as_ref().map(Program::compile).transpose();
        Ok(CompiledAggregate {
            initial_state: support.initial_state.clone(),
            skips_nulls: support.skips_nulls,
            transition: Program::compile(&support.transition)?,
            inverse_transition: program(&support.inverse)?,
            final_function: program(&support.finalize)?,
            direct_args: direct.map(|arg| arg.as_const().cloned().unwrap_or(Datum::Null)).collect(),
        })
    }

    /// Returns the state before the first row.
    pub fn new_state(&self) -> UserAggregateState {
        UserAggregateState {
            state: self.initial_state.clone(),
            rows: 0,
            direct_args: self.direct_args.clone(),
        }
    }

    /// Returns true if a strict transition function skips the row. `row[0]` is reserved for the
    /// state, and the arguments follow it.
    fn skips_row(&self, row: &[Datum]) -> bool {
        self.skips_nulls && row[1..].iter().any(Datum::is_null)
    }

    /// Applies the transition function to one row.
    pub async fn advance(
        &self,
        state: &mut UserAggregateState,
        row: &mut [Datum],
        cx: &mut Context<'_>,
    ) -> Result<()> {
        if self.skips_row(row) {
            return Ok(());
        }
        if self.skips_nulls && state.state.is_null() {
            // With a strict transition function and no initial value, the first input becomes the
            // state. A state that later becomes NULL stays NULL.
            if state.rows == 0 && row.len() > 1 {
                state.state = row[1].clone();
                state.rows = 1;
            }
            return Ok(());
        }
        row[0] = std::mem::replace(&mut state.state, Datum::Null);
        state.state = cx.evaluate(&self.transition, row).await?;
        state.rows += 1;
        if state.state.is_null() && self.inverse_transition.is_some() {
            let message = "moving-aggregate transition function must not return null";
            return Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, message));
        }
        Ok(())
    }

    /// Removes the oldest row from the state with the inverse transition function. Returns false if
    /// that is not possible, in which case the caller must recompute the state.
    pub async fn retract(
        &self,
        state: &mut UserAggregateState,
        row: &mut [Datum],
        cx: &mut Context<'_>,
    ) -> Result<bool> {
        let Some(inverse) = &self.inverse_transition else { return Ok(false) };
        if self.skips_row(row) {
            return Ok(true);
        }
        if state.rows <= 1 {
            *state = self.new_state();
            return Ok(true);
        }
        row[0] = state.state.clone();
        state.state = cx.evaluate(inverse, row).await?;
        state.rows -= 1;
        Ok(!state.state.is_null())
    }

    /// Applies the final function, if any, to a state.
    pub async fn finalize(&self, state: &UserAggregateState, cx: &mut Context<'_>) -> Result<Datum> {
        let Some(value) = &self.final_function else { return Ok(state.state.clone()) };
        let row = [std::slice::from_ref(&state.state), &state.direct_args].concat();
        cx.evaluate(value, &row).await
    }
}

impl UserAggregateState {
    /// Returns the approximate memory usage in bytes.
    pub fn memory(&self) -> usize {
        size_of::<UserAggregateState>() + self.state.heap_size()
    }
}

/// A compiled built-in or user-defined aggregate function.
pub enum AggregateImpl {
    BuiltIn(&'static Aggregate),
    Defined(Arc<CompiledAggregate>),
}

impl AggregateImpl {
    /// Compiles an aggregate called with `args`.
    pub fn new(function: &AggregateFunction, args: &[Program]) -> Result<AggregateImpl> {
        Ok(match function {
            AggregateFunction::BuiltIn(function) => AggregateImpl::BuiltIn(function),
            AggregateFunction::UserDefined(function) => {
                AggregateImpl::Defined(Arc::new(CompiledAggregate::new(function, &function.steps, args)?))
            }
        })
    }

    /// Creates an empty set of group states for arguments of the given types.
    pub fn new_states(&self, types: &[Type], order: &[SortDirection]) -> GroupStates {
        match self {
            AggregateImpl::BuiltIn(function) => GroupStates::BuiltIn(function.accumulator(types, order)),
            AggregateImpl::Defined(aggregate) => GroupStates::Defined(aggregate.clone(), Vec::new()),
        }
    }
}

/// The transition states of all groups for one aggregate call.
pub enum GroupStates {
    BuiltIn(Box<dyn Accumulator>),
    Defined(Arc<CompiledAggregate>, Vec<UserAggregateState>),
}

impl GroupStates {
    /// Ensures that states exist for the first `groups` groups.
    pub fn resize(&mut self, groups: usize) {
        match self {
            GroupStates::BuiltIn(accumulator) => accumulator.resize(groups),
            GroupStates::Defined(aggregate, states) => {
                states.resize_with(groups.max(states.len()), || aggregate.new_state())
            }
        }
    }

    /// Announces the number of rows in each group, before the rows are supplied in sorted order.
    pub fn set_group_sizes(&mut self, sizes: &[u64]) {
        if let GroupStates::BuiltIn(accumulator) = self {
            accumulator.set_group_sizes(sizes);
        }
    }

    /// Advances the states with a batch of rows.
    pub async fn advance(
        &mut self,
        (group_ids, args, rows): &AggregateInput,
        cx: &mut Context<'_>,
    ) -> Result<()> {
        let (aggregate, states) = match self {
            GroupStates::BuiltIn(accumulator) => {
                let args: Vec<&Column> = args.iter().map(Arc::as_ref).collect();
                return interrupt::catch(|| match group_ids.is_empty() {
                    true => accumulator.update_group(cx.eval, &args, *rows, 0),
                    false => accumulator.update(cx.eval, &args, group_ids),
                });
            }
            GroupStates::Defined(aggregate, states) => (aggregate, states),
        };
        let (direct, args) = args.split_at(aggregate.direct_args.len());
        let mut row = vec![Datum::Null; args.len() + 1];
        for i in 0..*rows {
            let state = &mut states[group_ids.get(i).map_or(0, |group| *group as usize)];
            if state.rows == 0 {
                state.direct_args = direct.iter().map(|column| column.get(i)).collect();
            }
            row[1..].iter_mut().zip(args).for_each(|(value, column)| *value = column.get(i));
            aggregate.advance(state, &mut row, cx).await?;
        }
        Ok(())
    }

    /// Appends the results for some groups to a column.
    pub async fn finalize_into(
        &mut self,
        mut groups: Range<usize>,
        column: &mut Column,
        cx: &mut Context<'_>,
    ) -> Result<()> {
        match self {
            GroupStates::BuiltIn(accumulator) => {
                interrupt::catch(|| groups.try_for_each(|group| accumulator.finish_into(group, column)))
            }
            GroupStates::Defined(aggregate, states) => {
                for state in &states[groups] {
                    column.push(&aggregate.finalize(state, cx).await?);
                }
                Ok(())
            }
        }
    }

    /// Returns the approximate memory usage in bytes.
    pub fn memory(&self) -> usize {
        match self {
            GroupStates::BuiltIn(accumulator) => accumulator.memory(),
            GroupStates::Defined(_, states) => states.iter().map(UserAggregateState::memory).sum(),
        }
    }
}
