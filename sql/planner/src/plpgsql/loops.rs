//! Run-time state of loops, shared by both PL/pgSQL interpreters.

use cairn_sql_types::{Datum, Result, SqlError, SqlState, Type};

/// The state of an integer FOR loop or a FOREACH loop.
#[derive(Debug, Default)]
pub struct LoopState {
    next: i64,
    last: i64,
    step: i64,
    /// For FOREACH, the remaining elements and their type.
    pub items: Option<(std::vec::IntoIter<Datum>, Type)>,
    /// Whether the body has run at least once.
    pub has_run: bool,
}

impl LoopState {
    /// Starts an integer FOR loop from its bounds and BY value. Also returns the first value, or
    /// `None` if the range is empty.
    pub fn for_integers([from, to, by]: [Datum; 3], reverse: bool) -> Result<(LoopState, Option<i64>)> {
        let number = |value: Datum, name: &str| {
            let message = || format!("{name} of FOR loop cannot be null");
            value.as_i64().ok_or_else(|| SqlError::new(SqlState::NULL_NOT_ALLOWED, message()))
        };
        let (next, last, by) =
            (number(from, "lower bound")?, number(to, "upper bound")?, number(by, "BY value")?);
        if by <= 0 {
            let message = "BY value of FOR loop must be greater than zero";
            return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
        }
        let mut counting =
            LoopState { next, last, step: if reverse { -by } else { by }, ..LoopState::default() };
        let first = counting.advance();
        Ok((counting, first))
    }

    /// Starts a FOREACH loop over elements of the given type.
    pub fn for_elements(items: Vec<Datum>, element: Type) -> LoopState {
        LoopState { items: Some((items.into_iter(), element)), ..LoopState::default() }
    }

    /// Returns the next value of an integer loop.
    #[inline]
    pub fn advance(&mut self) -> Option<i64> {
        let next = self.next;
        if if self.step > 0 { next > self.last } else { next < self.last } {
            return None;
        }
        self.next += self.step;
        self.has_run = true;
        Some(next)
    }
}
