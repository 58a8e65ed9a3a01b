//! The course of an evaluation that waits for subqueries and users' routines.
//!
//! Evaluation does not wait. Where it comes to a subquery it stops and says which; the subquery runs,
//! and evaluation begins anew. The values of subqueries, routines and volatile calls are kept in the order in
//! which they were met, and met again, so that it takes the same course up to where it stopped. In
//! this way the rules of AND, CASE and the like stand in one place, and what they leave out never runs.

use std::sync::Arc;

use parking_lot::Mutex;

use super::Called;
use crate::types::Datum;

/// The course of one expression over one row.
#[derive(Debug, Default)]
pub struct Course(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    met: Vec<Datum>,
    /// How many of them this evaluation has met again.
    next: usize,
    wanted: Option<Wanted>,
}

/// What evaluation has come to.
#[derive(Debug)]
pub enum Wanted {
    /// A subquery.
    Subquery {
        /// Its number.
        number: usize,
        /// The left side of IN, ANY and ALL.
        left: Option<Datum>,
    },
    /// A routine with its arguments.
    Routine(Arc<Called>, Vec<Datum>),
}

impl Course {
    /// Begins an evaluation.
    pub fn begin(&self) {
        self.0.lock().next = 0;
    }

    /// What stands here since an earlier evaluation.
    pub(super) fn again(&self) -> Option<Datum> {
        let mut state = self.0.lock();
        let value = state.met.get(state.next).cloned()?;
        state.next += 1;
        Some(value)
    }

    /// Keeps what has been met here for the first time.
    pub fn meet(&self, value: Datum) {
        let mut state = self.0.lock();
        state.met.push(value);
        state.next = state.met.len();
    }

    pub(super) fn want(&self, wanted: Wanted) {
        self.0.lock().wanted = Some(wanted);
    }

    /// Why an evaluation stopped, unless it came to its end.
    pub fn wanted(&self) -> Option<Wanted> {
        self.0.lock().wanted.take()
    }
}
