//! Loops at work.

use crate::types::{Datum, Type};
use crate::{Result, SqlError, SqlState};

/// An integer loop, or one over an array.
#[derive(Debug, Default)]
pub struct Loop {
    next: i64,
    last: i64,
    step: i64,
    /// Elements to come of FOREACH, and their type.
    pub items: Option<(std::vec::IntoIter<Datum>, Type)>,
    /// It has run at least once.
    pub has_run: bool,
}

impl Loop {
    /// FOR over integers, by the values of its bounds and of BY; with its first value, unless it does not run.
    pub fn count([from, to, by]: [Datum; 3], reverse: bool) -> Result<(Loop, Option<i64>)> {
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
        let mut counting = Loop { next, last, step: if reverse { -by } else { by }, ..Loop::default() };
        let first = counting.advance();
        Ok((counting, first))
    }

    /// One over the elements of an array, of this type.
    pub fn over(items: Vec<Datum>, element: Type) -> Loop {
        Loop { items: Some((items.into_iter(), element)), ..Loop::default() }
    }

    /// The next value of one over integers.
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
