//! The volatile value log: records the sequence values, random numbers and clock readings that a
//! statement consumes.
//!
//! When the transaction is retried (see [`crate::session::retry`]), the statement gets the same
//! values again, so that it can produce the same response. Reusing sequence values is safe: the
//! attempt that used them was rolled back, and no other session ever receives them.

use cairn_sql_types::Oid;

/// Maximum number of values recorded per statement. Beyond it, a retry gets new values.
const MAX_VALUES: usize = 1_024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolatileSource {
    Random,
    Clock,
    /// The time in a version 7 UUID, in nanoseconds.
    AscendingClock,
    /// A sequence, identified by the id of its state. A sequence that the transaction restarts gets
    /// a new state in each attempt, which knows nothing of the values of the previous attempt.
    Sequence(Oid),
    /// No value: records that `pg_sleep` has already slept.
    Sleep,
}

/// A recorded value and its source.
pub type VolatileValue = (VolatileSource, u64);

/// The volatile values consumed by the running statement.
#[derive(Debug, Default)]
pub struct VolatileLog {
    current: Vec<VolatileValue>,
    /// The values consumed in the previous attempt.
    previous: Vec<VolatileValue>,
    /// Number of values that survive a statement retry: those consumed by the arguments of EXECUTE.
    marked: usize,
    /// Whether the statement had a side effect that must not be repeated.
    is_unrepeatable: bool,
}

impl VolatileLog {
    /// Returns the value that the previous attempt got at this position from the same source, or
    /// else calls `generate`. Returns `None` if `generate` has no value available.
    pub fn next(&mut self, source: VolatileSource, generate: impl FnOnce() -> Option<u64>) -> Option<u64> {
        let recorded = self.previous.get(self.current.len()).filter(|(previous, _)| *previous == source);
        let value = match recorded {
            Some((_, value)) => *value,
            None => generate()?,
        };
        if self.current.len() < MAX_VALUES {
            self.current.push((source, value));
        }
        Some(value)
    }

    /// Records that the statement had a side effect that must not be repeated.
    pub fn mark_unrepeatable(&mut self) {
        self.is_unrepeatable = true;
    }

    /// Returns whether the statement rules out a transaction retry.
    pub fn is_unrepeatable(&self) -> bool {
        self.is_unrepeatable
    }

    /// Returns the values to replay, or `None` if the statement has already consumed some.
    pub fn to_replay(&self) -> Option<&[VolatileValue]> {
        self.current.is_empty().then_some(&self.previous[..])
    }

    /// Records the values that the statement has consumed at another node.
    pub fn set_consumed(&mut self, values: Vec<VolatileValue>) {
        self.current = values;
    }

    /// Marks the position to which [`VolatileLog::restart`] returns.
    pub fn mark(&mut self) {
        self.marked = self.current.len();
    }

    /// Returns to the mark, for a statement retry.
    pub fn restart(&mut self) {
        self.current.truncate(self.marked);
    }

    /// Returns the values of the current attempt.
    pub fn consumed(&self) -> Vec<VolatileValue> {
        self.current.clone()
    }

    /// Lets a statement retry use the `values` of its abandoned attempt, if any is from a sequence.
    pub fn repeat(&mut self, values: Vec<VolatileValue>) {
        let has_sequence = values.iter().any(|(source, _)| matches!(source, VolatileSource::Sequence(_)));
        if has_sequence && !self.is_unrepeatable && values.len() > self.previous.len() {
            self.previous = values;
        }
    }

    /// Starts a statement. `previous` holds the values of its previous attempt, if any.
    pub fn begin(&mut self, previous: Vec<VolatileValue>) {
        self.current.clear();
        (self.previous, self.marked, self.is_unrepeatable) = (previous, 0, false);
    }

    /// Takes the values of the finished statement. Returns `None` if it must not be retried.
    pub fn take(&mut self) -> Option<Vec<VolatileValue>> {
        let log = std::mem::take(&mut self.current);
        let is_final = self.is_unrepeatable;
        self.begin(Vec::new());
        (!is_final).then_some(log)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_reuses_recorded_values() {
        let mut log = VolatileLog::default();
        let (count, sequence) = (std::cell::Cell::new(0), VolatileSource::Sequence(7));
        let next = |log: &mut VolatileLog, source| {
            count.set(count.get() + 1);
            log.next(source, || Some(count.get()))
        };
        assert_eq!([next(&mut log, sequence), next(&mut log, VolatileSource::Random)], [Some(1), Some(2)]);
        let previous = log.take().expect("few");
        log.begin(previous);
        for _ in 0..2 {
            assert_eq!(next(&mut log, sequence), Some(1));
            assert_eq!(
                next(&mut log, VolatileSource::Clock),
                Some(count.get()),
                "a different source gets a new value"
            );
            assert!(next(&mut log, sequence) > Some(2));
            log.restart();
        }
        log.begin(Vec::new());
        assert_eq!(log.next(sequence, || None), None);
        assert_eq!(log.take(), Some(Vec::new()));
        for _ in 0..=MAX_VALUES {
            log.next(VolatileSource::Random, || Some(0));
        }
        assert_eq!(log.take().map(|log| log.len()), Some(MAX_VALUES));
        log.mark_unrepeatable();
        assert_eq!(log.take(), None);
    }
}
