//! Checks the linearizability of single registers by just-in-time linearization (Lowe, 2017).
//!
//! The checker processes the events in order and keeps every *configuration* that is consistent
//! with them so far: the register's value, and the set of pending operations that have taken
//! effect. At a response, it lets pending operations take effect in any order, and keeps the
//! configurations in which the responding operation took effect with that result. If none is left,
//! the history is not linearizable.
//!
//! An operation without a response stays pending forever, which can blow up the search. Two rules
//! prevent that:
//! - Values are unique. So if a pending write's value was observed, the write took effect before
//!   that observation's response and is completed there.
//! - An *unobserved* write, whose value no operation read or compared with, matters only in that it
//!   can explain a failed compare-and-set by overwriting the expected value. Which write did so is
//!   irrelevant, so a configuration only counts how many it has used, and we keep the lowest count.
//!   The search therefore does not grow with their number.

use std::collections::{BTreeMap, BTreeSet};

/// An operation on one register.
#[derive(Clone, Debug)]
pub struct Operation {
    /// The register.
    pub key: i64,
    pub call: RegisterOp,
    /// Event number of the invocation.
    pub invoked: u64,
    /// Event number and result of the response; `None` if the outcome is unknown.
    pub response: Option<(u64, RegisterResult)>,
}

/// An operation's request. Written values are unique within a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegisterOp {
    Read,
    Write(i64),
    /// Writes `new` if the current value is `old`.
    CompareAndSet {
        old: i64,
        new: i64,
    },
}

/// An operation's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegisterResult {
    /// The value returned by a read.
    Value(i64),
    /// A write or a compare-and-set succeeded.
    Done,
    /// A compare-and-set found a different value.
    Mismatch,
    /// The operation definitely had no effect.
    Aborted,
}

/// Checks the history of every register. All registers start with the value `initial`.
pub fn check(operations: &[Operation], initial: i64) -> Result<(), String> {
    let mut by_key: BTreeMap<i64, Vec<&Operation>> = BTreeMap::new();
    for operation in operations {
        if !matches!(operation.response, Some((_, RegisterResult::Aborted))) {
            by_key.entry(operation.key).or_default().push(operation);
        }
    }
    by_key.into_iter().try_for_each(|(key, operations)| {
        check_register(&operations, initial)
            .map_err(|message| format!("register {key} is not linearizable: {message}"))
    })
}

fn check_register(operations: &[&Operation], initial: i64) -> Result<(), String> {
    let events = sorted_events(operations);
    let mut search = Search {
        operations,
        slots: Vec::new(),
        unobserved_writes: 0,
        unobserved_cas: BTreeSet::new(),
        configurations: BTreeMap::from([((Some(initial), 0), 0)]),
    };
    for (_, event) in events {
        match event {
            Event::Invoke(index) => search.invoke(index),
            Event::InvokeUnobserved(index) => match operations[index].call {
                RegisterOp::CompareAndSet { old, .. } => _ = search.unobserved_cas.insert(old),
                RegisterOp::Read | RegisterOp::Write(_) => search.unobserved_writes += 1,
            },
            Event::Complete(index) => search.complete(index)?,
        }
    }
    Ok(())
}

/// The register's value (`None` for an unobserved one), and a bitmask of the slots whose operations
/// have taken effect.
type Configuration = (Option<i64>, u64);

struct Search<'a> {
    operations: &'a [&'a Operation],
    /// Indexes of the pending operations.
    slots: Vec<Option<usize>>,
    /// Number of unobserved writes invoked so far.
    unobserved_writes: usize,
    /// Expected values of the unobserved compare-and-set operations. A value never recurs, so one
    /// entry per value is enough and is never consumed.
    unobserved_cas: BTreeSet<i64>,
    /// The configurations consistent with the events so far, each with the fewest unobserved writes
    /// that it requires.
    configurations: BTreeMap<Configuration, usize>,
}

impl Search<'_> {
    fn invoke(&mut self, index: usize) {
        let slot = self.slots.iter().position(Option::is_none).unwrap_or(self.slots.len());
        assert!(slot < 64, "too many concurrent operations on one register");
        if slot == self.slots.len() {
            self.slots.push(None);
        }
        self.slots[slot] = Some(index);
    }

    /// Keeps the configurations in which the operation has taken effect with its result.
    fn complete(&mut self, index: usize) -> Result<(), String> {
        let slot = self.slots.iter().position(|s| *s == Some(index)).expect("it was invoked");
        let bit = 1u64 << slot;
        self.expand();
        let surviving: BTreeMap<Configuration, usize> = self
            .configurations
            .iter()
            .filter(|((_, done), _)| done & bit != 0)
            .map(|((value, done), unobserved)| ((*value, done & !bit), *unobserved))
            .collect();
        if surviving.is_empty() {
            let values: BTreeSet<_> = self.configurations.keys().map(|(value, _)| *value).collect();
            let invoked = self.operations[index].invoked;
            let before = self.operations.iter().filter(|o| o.invoked <= invoked).rev().take(12);
            let before: Vec<String> = before.map(|o| format!("{o:?}")).collect();
            return Err(format!(
                "the first operation below (newest first) is impossible if the value is one of {values:?}\n  {}",
                before.join("\n  ")
            ));
        }
        self.configurations = surviving;
        self.slots[slot] = None;
        Ok(())
    }

    /// Adds every configuration that is reachable by applying pending and unobserved operations.
    fn expand(&mut self) {
        let mut work: Vec<_> =
            self.configurations.iter().map(|(entry, unobserved)| (*entry, *unobserved)).collect();
        while let Some(((value, done), unobserved)) = work.pop() {
            let open = self.slots.iter().enumerate().filter_map(|(slot, open)| {
                let after = apply(self.operations[(*open)?], value).filter(|_| done & (1 << slot) == 0)?;
                Some(((after, done | 1 << slot), unobserved))
            });
            let compared = value.is_some_and(|value| self.unobserved_cas.contains(&value));
            let unobserved = match compared {
                true => Some(((None, done), unobserved)),
                false => (unobserved < self.unobserved_writes).then_some(((None, done), unobserved + 1)),
            };
            for (after, unobserved) in open.chain(unobserved).collect::<Vec<_>>() {
                let entry = self.configurations.entry(after).or_insert(usize::MAX);
                if unobserved < *entry {
                    *entry = unobserved;
                    work.push((after, unobserved));
                }
            }
        }
    }
}

/// Returns the value after applying the operation to `value`, or `None` if its result rules that
/// out.
fn apply(operation: &Operation, value: Option<i64>) -> Option<Option<i64>> {
    let reply = operation.response.map(|(_, reply)| reply);
    match (operation.call, reply) {
        (RegisterOp::Read, Some(RegisterResult::Value(read))) => (Some(read) == value).then_some(value),
        (RegisterOp::Write(new), _) => Some(Some(new)),
        (RegisterOp::CompareAndSet { old, .. }, Some(RegisterResult::Mismatch)) => {
            (Some(old) != value).then_some(value)
        }
        (RegisterOp::CompareAndSet { old, new }, _) => (Some(old) == value).then_some(Some(new)),
        (RegisterOp::Read, _) => Some(value),
    }
}

#[derive(Clone, Copy)]
enum Event {
    Invoke(usize),
    /// Invocation of a write that has no response and is never observed.
    InvokeUnobserved(usize),
    Complete(usize),
}

fn sorted_events(operations: &[&Operation]) -> Vec<(u64, Event)> {
    // The earliest response at which each value was observed.
    let mut seen: BTreeMap<i64, u64> = BTreeMap::new();
    for operation in operations {
        let Some((at, reply)) = operation.response else { continue };
        let value = match (operation.call, reply) {
            (RegisterOp::Read, RegisterResult::Value(value)) => value,
            (RegisterOp::CompareAndSet { old, .. }, RegisterResult::Done) => old,
            _ => continue,
        };
        let first = seen.entry(value).or_insert(at);
        *first = at.min(*first);
    }
    // Compare-and-sets with unknown outcomes can form a chain in which each is observed only by the
    // next. Iterate to complete them from the end.
    let mut completed_at: Vec<Option<u64>> =
        operations.iter().map(|o| o.response.map(|(at, _)| at)).collect();
    loop {
        let mut changed = false;
        for (index, operation) in operations.iter().enumerate() {
            let written = match operation.call {
                RegisterOp::Read => continue,
                RegisterOp::Write(value) | RegisterOp::CompareAndSet { new: value, .. } => value,
            };
            if completed_at[index].is_some() {
                continue;
            }
            if let Some(at) = seen.get(&written).copied() {
                completed_at[index] = Some(at);
                changed = true;
                if let RegisterOp::CompareAndSet { old, .. } = operation.call {
                    let first = seen.entry(old).or_insert(at);
                    *first = at.min(*first);
                }
            }
        }
        if !changed {
            break;
        }
    }
    let expected_values: BTreeSet<i64> = operations
        .iter()
        .filter_map(|o| if let RegisterOp::CompareAndSet { old, .. } = o.call { Some(old) } else { None })
        .collect();
    let mut events = Vec::new();
    for (index, operation) in operations.iter().enumerate() {
        let written = match operation.call {
            RegisterOp::Read if operation.response.is_none() => continue,
            RegisterOp::Read => None,
            RegisterOp::Write(value) | RegisterOp::CompareAndSet { new: value, .. } => Some(value),
        };
        let is_unobserved =
            completed_at[index].is_none() && written.is_some_and(|value| !expected_values.contains(&value));
        let begin = if is_unobserved { Event::InvokeUnobserved(index) } else { Event::Invoke(index) };
        events.push((operation.invoked * 2 + 1, begin));
        if let Some(at) = completed_at[index] {
            // Event numbers are doubled, so that an operation completed by another's response sorts
            // just before that response.
            let order = if operation.response.is_some() { at * 2 + 1 } else { at * 2 };
            events.push((order, Event::Complete(index)));
        }
    }
    events.sort_by_key(|(at, event)| (*at, matches!(event, Event::Complete(_))));
    events
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(call: RegisterOp, invoked: u64, response: Option<(u64, RegisterResult)>) -> Operation {
        Operation { key: 1, call, invoked, response }
    }

    #[test]
    fn accepts_any_order_of_overlapping_operations() {
        let history = [
            op(RegisterOp::Write(1), 0, Some((5, RegisterResult::Done))),
            op(RegisterOp::Read, 1, Some((2, RegisterResult::Value(1)))),
            op(RegisterOp::CompareAndSet { old: 1, new: 2 }, 3, Some((6, RegisterResult::Done))),
            op(RegisterOp::Read, 4, Some((7, RegisterResult::Value(1)))),
            op(RegisterOp::Read, 8, Some((9, RegisterResult::Value(2)))),
        ];
        assert_eq!(check(&history, 0), Ok(()));
    }

    #[test]
    fn finds_stale_reads_lost_writes_and_false_comparisons() {
        let stale = [
            op(RegisterOp::Write(1), 0, Some((1, RegisterResult::Done))),
            op(RegisterOp::Read, 2, Some((3, RegisterResult::Value(0)))),
        ];
        assert!(check(&stale, 0).is_err());
        let back = [
            op(RegisterOp::Write(1), 0, None),
            op(RegisterOp::Read, 1, Some((2, RegisterResult::Value(1)))),
            op(RegisterOp::Read, 3, Some((4, RegisterResult::Value(0)))),
        ];
        assert!(check(&back, 0).is_err());
        let both = [
            op(RegisterOp::CompareAndSet { old: 0, new: 1 }, 0, Some((2, RegisterResult::Done))),
            op(RegisterOp::CompareAndSet { old: 0, new: 2 }, 1, Some((3, RegisterResult::Done))),
        ];
        assert!(check(&both, 0).is_err());
    }

    #[test]
    fn an_unknown_write_may_have_happened_or_not() {
        for value in [0, 1] {
            let history = [
                op(RegisterOp::Write(1), 0, None),
                op(RegisterOp::Read, 1, Some((2, RegisterResult::Value(value)))),
            ];
            assert_eq!(check(&history, 0), Ok(()));
        }
        let differs = Some((2, RegisterResult::Mismatch));
        let unseen = [
            op(RegisterOp::Write(1), 0, None),
            op(RegisterOp::CompareAndSet { old: 0, new: 2 }, 1, differs),
            op(RegisterOp::Write(3), 3, Some((4, RegisterResult::Done))),
            op(RegisterOp::Read, 5, Some((6, RegisterResult::Value(3)))),
        ];
        assert_eq!(check(&unseen, 0), Ok(()));
        assert!(check(&unseen[1..], 0).is_err());
    }
    #[test]
    fn unobserved_writes_are_used_once_and_keep_the_search_small() {
        let differs = |at| {
            op(
                RegisterOp::CompareAndSet { old: 0, new: at as i64 },
                at,
                Some((at + 1, RegisterResult::Mismatch)),
            )
        };
        let reads = |at, value| op(RegisterOp::Read, at, Some((at + 1, RegisterResult::Value(value))));
        let unobserved = |value| op(RegisterOp::Write(value), 0, None);
        // Each failed compare-and-set needs its own unobserved write, and the read shows that the
        // second write had not happened yet.
        let write = |at, value| op(RegisterOp::Write(value), at, Some((at + 1, RegisterResult::Done)));
        let compare = |at, old| {
            op(
                RegisterOp::CompareAndSet { old, new: 1000 + at as i64 },
                at,
                Some((at + 1, RegisterResult::Mismatch)),
            )
        };
        let twice = [differs(10), write(12, 7), reads(14, 7), compare(16, 7)];
        let with = |count: i64| (100..100 + count).map(unobserved).chain(twice.clone()).collect::<Vec<_>>();
        assert!(check(&with(1), 0).is_err());
        assert_eq!(check(&with(2), 0), Ok(()));
        assert_eq!(check(&with(200), 0), Ok(()));
        // An unobserved compare-and-set can overwrite its expected value, but no other.
        let lost_comparison = op(RegisterOp::CompareAndSet { old: 0, new: 300 }, 0, None);
        assert_eq!(check(&[lost_comparison.clone(), reads(4, 0), differs(10)], 0), Ok(()));
        assert!(check(&[lost_comparison, write(4, 7), compare(6, 7)], 0).is_err());
        assert!(check(&[differs(10), op(RegisterOp::Write(100), 20, None)], 0).is_err());
    }
}
