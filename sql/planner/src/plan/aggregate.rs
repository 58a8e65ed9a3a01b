//! Aggregate functions as plans refer to them: built-in ones, and user-defined ones with the bound
//! expressions for their support functions.

use std::sync::Arc;

use cairn_sql_catalog::RoutineDesc;
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::Aggregate;
use cairn_sql_types::{Datum, Type};

/// A built-in or user-defined aggregate.
#[derive(Clone, Debug)]
pub enum AggregateFunction {
    BuiltIn(&'static Aggregate),
    UserDefined(Arc<UserAggregate>),
}

/// A user-defined aggregate, bound for specific argument types.
#[derive(Debug)]
pub struct UserAggregate {
    pub desc: Arc<RoutineDesc>,
    /// For an ordered-set aggregate: the number of direct arguments.
    pub direct: Option<usize>,
    /// The plain implementation.
    pub steps: AggregateSteps,
    /// The moving-aggregate implementation, for window frames that rows also leave.
    pub moving: Option<AggregateSteps>,
}

/// The expressions that compute a user-defined aggregate. The state is column 0 of each
/// expression's input row.
#[derive(Debug)]
pub struct AggregateSteps {
    /// The initial state.
    pub initial_state: Datum,
    pub state_type: Type,
    /// The transition function, over the state and the aggregated arguments.
    pub transition: Scalar,
    /// True if the transition function is strict: rows with a NULL argument are skipped, and
    /// without an initial state the first value becomes the state.
    pub skips_nulls: bool,
    /// The inverse transition function, over the same input. It returns NULL if it cannot remove
    /// the row.
    pub inverse: Option<Scalar>,
    /// The final function, over the state and the direct arguments. `None` if the result is the
    /// state.
    pub finalize: Option<Scalar>,
}

impl AggregateFunction {
    pub fn name(&self) -> &str {
        match self {
            AggregateFunction::BuiltIn(function) => function.name,
            AggregateFunction::UserDefined(function) => &function.desc.name,
        }
    }

    /// Returns true if the result may depend on the order of the input rows.
    pub fn is_ordered(&self) -> bool {
        match self {
            AggregateFunction::BuiltIn(function) => function.is_order_sensitive(),
            AggregateFunction::UserDefined(_) => true,
        }
    }

    /// Returns true for a hypothetical-set aggregate, which accepts arguments of any type.
    pub fn is_hypothetical(&self) -> bool {
        matches!(self, AggregateFunction::BuiltIn(function) if function.is_hypothetical())
    }

    /// Returns the number of direct arguments of an ordered-set aggregate, or `None` for other
    /// aggregates.
    pub fn direct(&self) -> Option<usize> {
        match self {
            AggregateFunction::BuiltIn(function) => function.direct,
            AggregateFunction::UserDefined(function) => function.direct,
        }
    }

    /// Returns true if both are the same function. Arguments are not compared.
    pub fn same(&self, other: &AggregateFunction) -> bool {
        match (self, other) {
            (AggregateFunction::BuiltIn(one), AggregateFunction::BuiltIn(other)) => {
                std::ptr::eq(*one, *other)
            }
            (AggregateFunction::UserDefined(one), AggregateFunction::UserDefined(other)) => {
                one.desc.id == other.desc.id
            }
            _ => false,
        }
    }

    /// Returns true if computing the aggregate calls user-defined routines.
    pub fn calls_routines(&self) -> bool {
        matches!(self, AggregateFunction::UserDefined(function) if function.calls_routines())
    }
}

impl UserAggregate {
    fn scalars(&self) -> impl Iterator<Item = &Scalar> {
        let implementations = std::iter::once(&self.steps).chain(&self.moving);
        implementations
            .flat_map(|steps| std::iter::once(&steps.transition).chain(&steps.inverse).chain(&steps.finalize))
    }

    /// Returns true if the final function may modify the state, so that no more rows can be added
    /// afterwards. `moves` is true for a frame whose start moves.
    pub fn final_modifies_state(&self, moves: bool) -> bool {
        let aggregate = self.desc.definition.aggregate.as_ref();
        aggregate.is_some_and(|aggregate| match &aggregate.moving {
            Some((moving, _)) if moves => moving.final_modify != b'r',
            _ => aggregate.transition.final_modify != b'r',
        })
    }

    /// Returns true if any step calls a user-defined routine.
    pub fn calls_routines(&self) -> bool {
        self.scalars().any(Scalar::calls_routines)
    }
}
