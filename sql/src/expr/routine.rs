//! Calls of users' routines in expressions.
//!
//! Such a call has statements of its own, and so it waits. Where evaluation comes to one it stops, like at a subquery
//! ([`super::course`]): whoever evaluates has the session run the routine, and begins anew.

use std::sync::Arc;

use crate::catalog::{RoutineDesc, TableDesc};
use crate::func::Volatility;
use crate::plpgsql::computed::Body;
use crate::types::{Field, Type};

/// A routine as it is called: where its types are polymorphic, with those that they stand for.
#[derive(Clone, Debug)]
pub struct Called {
    /// Its descriptor.
    pub desc: Arc<TableDesc>,
    /// Types of the arguments that go in.
    pub args: Vec<Type>,
    /// Type of the value, or of each where there are several.
    pub result: Type,
    /// The columns of its rows, in FROM: one where it returns plain values.
    pub columns: Arc<[Field]>,
    /// What computes its value, where indexes and generated columns need it: evaluation does not wait for that.
    pub body: Option<Arc<Body>>,
}

impl Called {
    /// What makes the descriptor one of a routine.
    pub fn routine(&self) -> &RoutineDesc {
        self.desc.routine.as_ref().expect("it describes a routine")
    }

    /// How the result may vary.
    pub fn volatility(&self) -> Volatility {
        self.routine().volatility
    }

    /// Whether its value is a row of several columns.
    pub fn returns_row(&self) -> bool {
        self.result.kind.repr() == crate::types::Repr::Record
    }
}
