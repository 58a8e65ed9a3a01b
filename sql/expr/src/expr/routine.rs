//! Calls of users' routines in expressions.
//!
//! Such a call has statements of its own, and so it waits. Where evaluation comes to one it stops, like at a subquery
//! ([`super::course`]): whoever evaluates has the session run the routine, and begins anew.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use super::{EvalContext, Scalar};
use crate::Result;
use crate::func::Volatility;
use crate::types::{Datum, Field, Oid, Type};

/// The part of a routine's catalog descriptor that expressions need.
///
/// Descriptors contain expressions, so this crate cannot name their type. The catalog has the only
/// implementation, and its `CalledRoutine` trait returns the whole descriptor.
pub trait RoutineDescriptor: Any + Debug + Send + Sync {
    fn id(&self) -> Oid;
    fn name(&self) -> &str;
    fn volatility(&self) -> Volatility;
    /// Returns true if a NULL argument makes the result NULL.
    fn is_strict(&self) -> bool;
}

/// Evaluates a fragment.
pub type Evaluate<'a> = &'a dyn Fn(usize, &EvalContext) -> Result<Datum>;

/// A routine body that runs synchronously, without a session or a transaction.
pub trait ComputedBody: Debug + Send + Sync {
    /// Returns the body's expressions by fragment number. Their parameters are its variables.
    fn expressions(&self) -> &BTreeMap<usize, Scalar>;
    /// Runs the body. `evaluate` computes the expression with a given fragment number.
    fn execute(&self, args: Vec<Datum>, eval: EvalContext, evaluate: Evaluate<'_>) -> Result<Datum>;
}

/// A routine as it is called: where its types are polymorphic, with those that they stand for.
#[derive(Clone, Debug)]
pub struct Called {
    /// Its descriptor.
    pub desc: Arc<dyn RoutineDescriptor>,
    /// Types of the arguments that go in.
    pub args: Vec<Type>,
    /// Type of the value, or of each where there are several.
    pub result: Type,
    /// The columns of its rows, in FROM: one where it returns plain values.
    pub columns: Arc<[Field]>,
    /// What computes its value, where indexes and generated columns need it: evaluation does not wait for that.
    pub body: Option<Arc<dyn ComputedBody>>,
}

impl Called {
    /// How the result may vary.
    pub fn volatility(&self) -> Volatility {
        self.desc.volatility()
    }

    /// Whether its value is a row of several columns.
    pub fn returns_row(&self) -> bool {
        self.result.kind.repr() == crate::types::Repr::Record
    }
}
