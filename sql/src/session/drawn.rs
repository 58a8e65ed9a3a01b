//! What functions get from outside of the database: values of sequences, random numbers, the time.
//!
//! A statement that runs again with its transaction ([`super::replay`]) gets the same once more, so that it can answer as
//! before. Values of sequences may be used again: the run that had them was rolled back, and nobody else ever gets them.

use crate::types::Oid;

/// Values that are remembered of a statement. Behind them it gets others when it runs again.
const MOST: usize = 1_024;

/// Where a value comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Random bits.
    Random,
    /// The clock.
    Clock,
    /// A sequence, by its state: one that the transaction restarts has another in each run, which knows nothing of the last.
    Sequence(Oid),
    /// Nowhere: `pg_sleep` has slept.
    Pause,
}

/// A value that was drawn.
pub type Draw = (Origin, u64);

/// What the running statement has drawn.
#[derive(Debug, Default)]
pub struct Drawn {
    now: Vec<Draw>,
    /// The same of when it ran before.
    before: Vec<Draw>,
    /// So many stay when it starts over: those of the arguments of EXECUTE.
    marked: usize,
    /// It has done what must not be done twice.
    is_final: bool,
}

impl Drawn {
    /// The next value: what was drawn in its place before, or what `draw` gives, which may have none at hand.
    pub fn next(&mut self, origin: Origin, draw: impl FnOnce() -> Option<u64>) -> Option<u64> {
        let known = self.before.get(self.now.len()).filter(|(before, _)| *before == origin);
        let value = match known {
            Some((_, value)) => *value,
            None => draw()?,
        };
        if self.now.len() < MOST {
            self.now.push((origin, value));
        }
        Some(value)
    }

    /// The statement has done what must not be done twice.
    pub fn settle(&mut self) {
        self.is_final = true;
    }

    /// Whether it must not run with its transaction again.
    pub fn is_final(&self) -> bool {
        self.is_final
    }

    /// Here begins what may have to start over.
    pub fn mark(&mut self) {
        self.marked = self.now.len();
    }

    /// It starts over.
    pub fn restart(&mut self) {
        self.now.truncate(self.marked);
    }

    /// A statement begins that has drawn this when it ran before.
    pub fn begin(&mut self, before: Vec<Draw>) {
        self.now.clear();
        (self.before, self.marked, self.is_final) = (before, 0, false);
    }

    /// What the statement has drawn, which is through; `None`: it must not run again.
    pub fn take(&mut self) -> Option<Vec<Draw>> {
        let drawn = std::mem::take(&mut self.now);
        let is_final = self.is_final;
        self.begin(Vec::new());
        (!is_final).then_some(drawn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_draws_the_same_again_and_then_goes_on() {
        let mut drawn = Drawn::default();
        let (count, sequence) = (std::cell::Cell::new(0), Origin::Sequence(7));
        let next = |drawn: &mut Drawn, origin| {
            count.set(count.get() + 1);
            drawn.next(origin, || Some(count.get()))
        };
        assert_eq!([next(&mut drawn, sequence), next(&mut drawn, Origin::Random)], [Some(1), Some(2)]);
        let before = drawn.take().expect("few");
        drawn.begin(before);
        for _ in 0..2 {
            assert_eq!(next(&mut drawn, sequence), Some(1));
            assert_eq!(next(&mut drawn, Origin::Clock), Some(count.get()), "it has gone another way");
            assert!(next(&mut drawn, sequence) > Some(2));
            drawn.restart();
        }
        drawn.begin(Vec::new());
        assert_eq!(drawn.next(sequence, || None), None);
        assert_eq!(drawn.take(), Some(Vec::new()));
        for _ in 0..=MOST {
            drawn.next(Origin::Random, || Some(0));
        }
        assert_eq!(drawn.take().map(|drawn| drawn.len()), Some(MOST));
        drawn.settle();
        assert_eq!(drawn.take(), None);
    }
}
