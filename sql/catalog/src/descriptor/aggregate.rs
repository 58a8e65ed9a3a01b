//! Descriptors of user-defined aggregates (CREATE AGGREGATE).
//!
//! An aggregate is a routine without a body ([`crate::RoutineDefinition::aggregate`]). Its
//! transition function computes the next state from the current state and an input row. An optional
//! final function computes the result from the last state.

use cairn_sql_types::Type;

use super::function_ref::FunctionRef;

/// The aggregate-specific part of a routine descriptor, like a row of `pg_aggregate`.
#[derive(Clone, Debug, PartialEq)]
pub struct AggregateDesc {
    /// For an ordered-set aggregate, the number of direct arguments (those before WITHIN GROUP).
    pub direct_arg_count: Option<usize>,
    /// HYPOTHETICAL.
    pub is_hypothetical: bool,
    /// The normal implementation.
    pub transition: Transition,
    /// The moving-aggregate implementation and its inverse transition function, for window frames
    /// whose start moves.
    pub moving: Option<(Transition, FunctionRef)>,
    /// COMBINEFUNC. It appears in the system catalogs but is never called, because there is no
    /// partial aggregation for user-defined aggregates.
    pub combine: Option<FunctionRef>,
    /// SORTOP. It only appears in the system catalogs. A built-in operator is identified by its
    /// function.
    pub sort_operator: Option<FunctionRef>,
}

/// One implementation of an aggregate: its state type and its transition and final functions.
#[derive(Clone, Debug, PartialEq)]
pub struct Transition {
    /// SFUNC.
    pub function: FunctionRef,
    /// STYPE.
    pub state: Type,
    /// INITCOND. `None` means NULL.
    pub initial_value: Option<String>,
    /// FINALFUNC.
    pub final_function: Option<FunctionRef>,
    /// FINALFUNC_EXTRA: the final function receives an extra NULL of each argument's type.
    pub final_extra: bool,
    /// FINALFUNC_MODIFY, encoded as in `pg_aggregate`: `r`, `s` or `w`.
    pub final_modify: u8,
    /// SSPACE.
    pub space: i32,
}

impl AggregateDesc {
    /// Returns the state types of the plain and, if there is one, the moving implementation.
    pub fn state_types(&self) -> impl Iterator<Item = Type> {
        std::iter::once(self.transition.state).chain(self.moving.as_ref().map(|(moving, _)| moving.state))
    }

    /// Returns the value of `pg_aggregate.aggkind`.
    pub fn kind(&self) -> u8 {
        match self.direct_arg_count {
            _ if self.is_hypothetical => b'h',
            Some(_) => b'o',
            None => b'n',
        }
    }

    /// Returns all support functions of the aggregate.
    pub fn functions(&self) -> impl Iterator<Item = &FunctionRef> {
        let moving =
            self.moving.iter().flat_map(|(transition, inverse)| transition.functions().chain([inverse]));
        self.transition.functions().chain(moving).chain(&self.combine)
    }
}

impl Transition {
    fn functions(&self) -> impl Iterator<Item = &FunctionRef> {
        std::iter::once(&self.function).chain(&self.final_function)
    }
}
