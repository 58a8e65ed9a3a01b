//! Aggregates that users make.
//!
//! One is a routine without a body ([`super::RoutineDesc::aggregate`]). A function leads from a state to the next one, row by
//! row, and perhaps another one from the last state to the value.

use super::function_ref::FunctionRef;
use crate::types::Type;

/// What makes a routine an aggregate.
#[derive(Clone, Debug, PartialEq)]
pub struct AggregateDesc {
    /// Of one with WITHIN GROUP: how many arguments stand before that.
    pub direct: Option<usize>,
    /// HYPOTHETICAL.
    pub is_hypothetical: bool,
    /// How it is computed.
    pub course: Transition,
    /// Another way, for frames of windows whose beginning moves, with the function that takes a row out of a state.
    pub moving: Option<(Transition, FunctionRef)>,
    /// COMBINEFUNC, which is only shown: rows are taken in one place.
    pub combine: Option<FunctionRef>,
    /// SORTOP, an operator, likewise. A built-in one goes by its function.
    pub sort_operator: Option<FunctionRef>,
}

/// States, and what leads from one to the next.
#[derive(Clone, Debug, PartialEq)]
pub struct Transition {
    /// SFUNC.
    pub function: FunctionRef,
    /// STYPE.
    pub state: Type,
    /// INITCOND; `None`: NULL.
    pub first: Option<String>,
    /// FINALFUNC.
    pub last: Option<FunctionRef>,
    /// FINALFUNC_EXTRA: it is also told the types of the arguments, by NULLs.
    pub is_extra: bool,
    /// FINALFUNC_MODIFY, as `pg_aggregate` has it: `r`, `s` or `w`.
    pub modify: u8,
    /// SSPACE.
    pub space: i32,
}

impl AggregateDesc {
    /// What `pg_aggregate.aggkind` says.
    pub fn kind(&self) -> u8 {
        match self.direct {
            _ if self.is_hypothetical => b'h',
            Some(_) => b'o',
            None => b'n',
        }
    }

    /// The functions that it calls.
    pub fn functions(&self) -> impl Iterator<Item = &FunctionRef> {
        let moving = self.moving.iter().flat_map(|(course, back)| course.functions().chain([back]));
        self.course.functions().chain(moving).chain(&self.combine)
    }
}

impl Transition {
    fn functions(&self) -> impl Iterator<Item = &FunctionRef> {
        std::iter::once(&self.function).chain(&self.last)
    }
}
