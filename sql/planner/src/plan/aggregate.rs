//! Aggregates in plans: built-in ones, and users' with the expressions that compute them.

use std::sync::Arc;

use crate::catalog::TableDesc;
use crate::expr::Scalar;
use crate::func::Aggregate;
use crate::types::{Datum, Type};

/// Which aggregate is called.
#[derive(Clone, Debug)]
pub enum AggregateFunction {
    /// A built-in one.
    BuiltIn(&'static Aggregate),
    /// A user's.
    Defined(Arc<DefinedAggregate>),
}

/// A user's aggregate for arguments of certain types.
#[derive(Debug)]
pub struct DefinedAggregate {
    /// Its descriptor.
    pub desc: Arc<TableDesc>,
    /// Of one with WITHIN GROUP: how many arguments stand before that.
    pub direct: Option<usize>,
    /// How it is computed.
    pub course: Course,
    /// How it is computed where rows leave, too.
    pub moving: Option<Course>,
}

/// What leads from the first state to the value. States come first in the rows of the expressions.
#[derive(Debug)]
pub struct Course {
    /// The state before the first row.
    pub first: Datum,
    /// Type of the states.
    pub state: Type,
    /// The next state, over a state and what a row has behind WITHIN GROUP.
    pub next: Scalar,
    /// Rows with a NULL are passed over. Where there is no first state, it is the first value.
    pub skips_nulls: bool,
    /// The state without a row, likewise; NULL: it cannot be told.
    pub back: Option<Scalar>,
    /// The value, over a state and what stands before WITHIN GROUP; `None`: it is the state.
    pub value: Option<Scalar>,
}

impl AggregateFunction {
    /// Its name.
    pub fn name(&self) -> &str {
        match self {
            AggregateFunction::BuiltIn(function) => function.name,
            AggregateFunction::Defined(function) => &function.desc.name,
        }
    }

    /// Whether its value depends on the order of the rows.
    pub fn is_ordered(&self) -> bool {
        match self {
            AggregateFunction::BuiltIn(function) => function.is_ordered(),
            AggregateFunction::Defined(_) => true,
        }
    }

    /// Whether it compares what is given with the rows, of whatever types both are.
    pub fn is_hypothetical(&self) -> bool {
        matches!(self, AggregateFunction::BuiltIn(function) if function.is_hypothetical())
    }

    /// Of one that takes its rows in an order, WITHIN GROUP: how many arguments stand before that.
    pub fn direct(&self) -> Option<usize> {
        match self {
            AggregateFunction::BuiltIn(function) => function.direct,
            AggregateFunction::Defined(function) => function.direct,
        }
    }

    /// Whether both are one, if their arguments are the same.
    pub fn same(&self, other: &AggregateFunction) -> bool {
        match (self, other) {
            (AggregateFunction::BuiltIn(one), AggregateFunction::BuiltIn(other)) => {
                std::ptr::eq(*one, *other)
            }
            (AggregateFunction::Defined(one), AggregateFunction::Defined(other)) => {
                one.desc.id == other.desc.id
            }
            _ => false,
        }
    }

    /// Whether it calls users' routines.
    pub fn calls_routines(&self) -> bool {
        matches!(self, AggregateFunction::Defined(function) if function.calls_routines())
    }
}

impl DefinedAggregate {
    fn scalars(&self) -> impl Iterator<Item = &Scalar> {
        let courses = std::iter::once(&self.course).chain(&self.moving);
        courses.flat_map(|course| std::iter::once(&course.next).chain(&course.back).chain(&course.value))
    }

    /// Whether a state cannot be led on once its value was computed; `moves`: for frames whose beginning moves.
    pub fn spoils_state(&self, moves: bool) -> bool {
        let aggregate = self.desc.routine.as_ref().and_then(|routine| routine.aggregate.as_ref());
        aggregate.is_some_and(|aggregate| match &aggregate.moving {
            Some((moving, _)) if moves => moving.modify != b'r',
            _ => aggregate.course.modify != b'r',
        })
    }

    /// Whether it calls users' routines.
    pub fn calls_routines(&self) -> bool {
        self.scalars().any(Scalar::calls_routines)
    }
}
