//! Suspending and restarting the evaluation of an expression that contains subqueries or calls of
//! user-defined routines.
//!
//! Evaluation is synchronous. When it reaches a subquery or routine, it records a request and
//! stops. The caller runs the request, stores the result in the memo, and restarts the evaluation
//! from the beginning.
//!
//! The memo holds the results of subqueries, routines and volatile calls in evaluation order. The
//! restarted evaluation reuses them, so it follows the same path up to the point where it stopped.
//! The short-circuit rules of `AND`, `CASE` and similar constructs are therefore implemented only
//! once, and a skipped branch never runs.

use std::sync::Arc;

use cairn_sql_types::Datum;
use parking_lot::Mutex;

use crate::ResolvedRoutine;

/// The results saved so far while one expression is evaluated for one row.
#[derive(Debug, Default)]
pub struct EvalMemo(Mutex<MemoState>);

#[derive(Debug, Default)]
struct MemoState {
    values: Vec<Datum>,
    /// Index of the next saved value that the current evaluation reuses.
    next: usize,
    request: Option<EvalRequest>,
}

/// The work for which an evaluation was suspended.
#[derive(Debug)]
pub enum EvalRequest {
    /// Run a subquery.
    Subquery {
        /// Index of the subquery in its plan node.
        number: usize,
        /// The left operand of `IN`, `ANY` or `ALL`.
        left: Option<Datum>,
    },
    /// Call a routine with these arguments.
    Routine(Arc<ResolvedRoutine>, Vec<Datum>),
}

impl EvalMemo {
    /// Rewinds to the first saved value, before an evaluation starts or restarts.
    pub fn rewind(&self) {
        self.0.lock().next = 0;
    }

    /// Returns the next saved value, or `None` if no earlier evaluation got this far.
    pub(crate) fn next_saved(&self) -> Option<Datum> {
        let mut state = self.0.lock();
        let value = state.values.get(state.next).cloned()?;
        state.next += 1;
        Some(value)
    }

    /// Saves a newly computed value.
    pub fn save(&self, value: Datum) {
        let mut state = self.0.lock();
        state.values.push(value);
        state.next = state.values.len();
    }

    pub(crate) fn set_request(&self, request: EvalRequest) {
        self.0.lock().request = Some(request);
    }

    /// Takes the request that suspended the last evaluation. Returns `None` if it was not
    /// suspended.
    pub fn take_request(&self) -> Option<EvalRequest> {
        self.0.lock().request.take()
    }
}
