//! Calls of user-defined routines in expressions.
//!
//! A routine runs statements of its own, so a call may have to wait. Evaluation suspends at the
//! call, as it does at a subquery ([`crate::memo`]). The caller asks the session to run the
//! routine, and then restarts the evaluation.

use std::any::Any;
use std::fmt::Debug;
use std::sync::Arc;

use cairn_sql_types::record::RecordTypes;
use cairn_sql_types::{Field, Oid, Type};

use crate::func::Volatility;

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

/// How a call of a routine is run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CallMode {
    /// The evaluation suspends, and the statement's session runs the routine.
    #[default]
    Session,
    /// An isolated session runs it without suspending the evaluation. That session has the caller's
    /// role, catalog and settings, and cannot use tables.
    Isolated,
    /// Like `Isolated`, but with default settings, because the result is stored in or compared with
    /// an index or a generated column. The call counts as immutable.
    Stored,
    /// Like `Stored`, but with the caller's clock, for a check constraint that a job validates.
    Validation,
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
    pub mode: CallMode,
}

impl ResolvedRoutine {
    /// Returns whether the call suspends the evaluation of its expression.
    pub fn suspends(&self) -> bool {
        self.mode == CallMode::Session
    }

    pub fn volatility(&self) -> Volatility {
        self.desc.volatility()
    }

    /// Returns whether the result has a composite type.
    pub fn returns_row(&self) -> bool {
        self.result.kind.repr() == cairn_sql_types::Repr::Record
    }
}
