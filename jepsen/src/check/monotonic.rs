//! Counters of which each transaction reads all, and may set one to one more than the greatest.
//!
//! In a serial order no number is given twice, and the greatest tells what all counters are. As all transactions share keys, real time
//! orders them: no counter is seen lower than it was known to be when the transaction began.

use std::collections::{BTreeMap, BTreeSet};

/// The counters' values; all begin with zero.
pub type Counters = [i64; 4];

/// What committed transactions have seen and written.
#[derive(Debug, Default)]
pub struct Counts {
    /// The counters by the greatest of them.
    states: BTreeMap<i64, Counters>,
    /// Numbers that were acknowledged.
    given: BTreeSet<i64>,
}

/// The greatest of them.
pub fn greatest(counters: Counters) -> i64 {
    counters.into_iter().fold(0, i64::max)
}

impl Counts {
    /// What a transaction that begins now has to see at least.
    pub fn floor(&self) -> Counters {
        self.states.last_key_value().map_or(Counters::default(), |(_, counters)| *counters)
    }

    /// A transaction that began at `floor` has committed, having `seen` the counters and `raised` one of them.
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
        self.were(seen)?;
        let Some(raised) = raised else { return Ok(()) };
        let number = greatest(seen) + 1;
        if !self.given.insert(number) {
            return Err(format!("number {number} was given twice"));
        }
        seen[raised] = number;
        self.were(seen)
    }

    fn were(&mut self, counters: Counters) -> Result<(), String> {
        let known = *self.states.entry(greatest(counters)).or_insert(counters);
        if known != counters {
            return Err(format!("no serial order has counters be both {known:?} and {counters:?}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ZERO: Counters = [0; 4];

    fn raised_twice() -> Counts {
        let mut counts = Counts::default();
        assert_eq!(counts.commit(ZERO, [1, 0, 0, 0], Some(2)), Ok(()));
        assert_eq!(counts.commit(ZERO, ZERO, Some(0)), Ok(()), "it is answered late");
        assert_eq!(counts.floor(), [1, 0, 2, 0]);
        counts
    }

    #[test]
    fn what_is_given_twice_goes_back_or_is_torn_is_found() {
        let wrong = |floor, seen, raised| raised_twice().commit(floor, seen, raised).unwrap_err();
        assert!(wrong(ZERO, [1, 0, 0, 0], Some(3)).contains("given twice"));
        assert!(wrong([1, 0, 2, 0], [1, 0, 0, 0], None).contains("went back"));
        assert!(wrong(ZERO, [0, 0, 2, 0], None).contains("no serial order"));
    }
}
