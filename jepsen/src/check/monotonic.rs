//! Checks the monotonic workload. Each transaction reads all counters, and may set one of them to
//! the maximum plus 1.
//!
//! In a serial order, no number is assigned twice, and the maximum determines the values of all
//! counters. All transactions share keys, so real time orders them: a transaction must not see a
//! counter lower than it was known to be when the transaction started.

use std::collections::{BTreeMap, BTreeSet};

/// The values of all counters, which start at 0.
pub type Counters = [i64; 4];

/// The states that committed transactions have read and written.
#[derive(Debug, Default)]
pub struct CounterHistory {
    /// The state of all counters, keyed by their maximum.
    states: BTreeMap<i64, Counters>,
    /// Numbers whose assignment was acknowledged.
    assigned: BTreeSet<i64>,
}

pub fn max_counter(counters: Counters) -> i64 {
    counters.into_iter().fold(0, i64::max)
}

impl CounterHistory {
    /// Returns the minimum values that a transaction starting now must see.
    pub fn floor(&self) -> Counters {
        self.states.last_key_value().map_or(Counters::default(), |(_, counters)| *counters)
    }

    /// Checks and records a committed transaction that started at `floor`, read `seen`, and raised
    /// the counter at index `raised`, if any.
    pub fn commit(
        &mut self,
        floor: Counters,
        mut seen: Counters,
        raised: Option<usize>,
    ) -> Result<(), String> {
        if seen.iter().zip(&floor).any(|(seen, floor)| seen < floor) {
            return Err(format!(
                "counters went back: they were {floor:?} before a transaction that sees {seen:?}"
            ));
        }
        self.record_state(seen)?;
        let Some(raised) = raised else { return Ok(()) };
        let number = max_counter(seen) + 1;
        if !self.assigned.insert(number) {
            return Err(format!("number {number} was given twice"));
        }
        seen[raised] = number;
        self.record_state(seen)
    }

    fn record_state(&mut self, counters: Counters) -> Result<(), String> {
        let known = *self.states.entry(max_counter(counters)).or_insert(counters);
        if known != counters {
            return Err(format!("no serial order includes both counter states {known:?} and {counters:?}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ZERO: Counters = [0; 4];

    fn raised_twice() -> CounterHistory {
        let mut counts = CounterHistory::default();
        assert_eq!(counts.commit(ZERO, [1, 0, 0, 0], Some(2)), Ok(()));
        assert_eq!(counts.commit(ZERO, ZERO, Some(0)), Ok(()), "a late acknowledgement is valid");
        assert_eq!(counts.floor(), [1, 0, 2, 0]);
        counts
    }

    #[test]
    fn detects_duplicate_regressed_and_torn_counters() {
        let wrong = |floor, seen, raised| raised_twice().commit(floor, seen, raised).unwrap_err();
        assert!(wrong(ZERO, [1, 0, 0, 0], Some(3)).contains("given twice"));
        assert!(wrong([1, 0, 2, 0], [1, 0, 0, 0], None).contains("went back"));
        assert!(wrong(ZERO, [0, 0, 2, 0], None).contains("no serial order"));
    }
}
