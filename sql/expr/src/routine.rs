//! Calls of user-defined routines in expressions.
//!
//! A routine runs statements of its own, so a call may have to wait. Evaluation suspends at the
//! call, as it does at a subquery ([`crate::memo`]). The caller asks the session to run the
//! routine, and then restarts the evaluation.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use cairn_sql_types::record::RecordTypes;
use cairn_sql_types::{Datum, Field, Oid, Result, Type};

use crate::func::Volatility;
use crate::{EvalContext, Scalar};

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
pub type EvaluateFn<'a> = &'a dyn Fn(usize, &EvalContext) -> Result<Datum>;

/// A routine body that runs synchronously, without a session or a transaction.
pub trait ComputedBody: Debug + Send + Sync {
    /// Returns the body's expressions by fragment number. Their parameters are its variables.
    fn expressions(&self) -> &BTreeMap<usize, Scalar>;
    /// Runs the body. `evaluate` computes the expression with a given fragment number.
    fn execute(&self, args: Vec<Datum>, eval: EvalContext, evaluate: EvaluateFn<'_>) -> Result<Datum>;
}

/// A routine as resolved for one call, with its polymorphic types replaced by the actual ones.
#[derive(Clone, Debug)]
pub struct ResolvedRoutine {
    pub desc: Arc<dyn RoutineDescriptor>,
    /// Types of the input arguments.
    pub args: Vec<Type>,
    /// The record types of the calling statement, if an argument is an anonymous record.
    pub record_types: Option<RecordTypes>,
    /// Result type. For a set-returning function, the type of each value.
    pub result: Type,
    /// Output columns when called in `FROM`. A scalar result is a single column.
    pub columns: Arc<[Field]>,
    /// The bound body, if the call is part of an index or a generated column. Such a call is
    /// evaluated without suspending.
    pub body: Option<Arc<dyn ComputedBody>>,
}

impl ResolvedRoutine {
    pub fn volatility(&self) -> Volatility {
        self.desc.volatility()
    }

    /// Returns whether the result has a composite type.
    pub fn returns_row(&self) -> bool {
        self.result.kind.repr() == cairn_sql_types::Repr::Record
    }
}
