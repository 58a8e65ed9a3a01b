//! Checks serializability of transactions that only observe whether a *fact* is true, for example
//! by catching a constraint violation.
//!
//! A fact changes at most once, and only one transaction at a time may try to change it. One bit
//! therefore identifies the version that was observed and its writer, and [`serializability`]
//! searches for dependency cycles. Two transactions that test the same fact in different ways may
//! have no key in common, so the only real-time requirement is that an acknowledged change is
//! observed.

use std::collections::{BTreeMap, BTreeSet};

use super::serializability;
use crate::history::{Execution, Outcome, RealTimeOrder};

/// The proposition that a table has a row whose key and value both equal a given number.
#[derive(Clone, Copy, Debug)]
pub struct Fact {
    /// The number, unique among all facts.
    pub key: i64,
    pub table: &'static str,
    /// If true, the row still exists while the fact is false, but without its value.
    pub keeps_row: bool,
    pub initially_true: bool,
}

/// A transaction's observation of one fact.
#[derive(Clone, Debug)]
pub struct Observation {
    /// Identifies the fact.
    pub key: i64,
    /// True if the fact differed from its initial state.
    pub is_changed: bool,
    /// The statement that observed it.
    pub statement: String,
}

/// A transaction that observes facts and may change one.
#[derive(Clone, Debug)]
pub struct FactTxn {
    pub execution: Execution,
    /// Observations of facts that the transaction had not changed itself.
    pub observations: Vec<Observation>,
    /// The fact that the transaction changes, if any.
    pub changes: Option<i64>,
}

/// The facts of a run and the transactions on them.
#[derive(Default)]
pub struct FactHistory {
    /// Groups of facts that were set up together, added once the setup was acknowledged.
    pub groups: Vec<Vec<Fact>>,
    /// Facts that no transaction is changing or may have changed, as (group, index in the group).
    pub free: BTreeSet<(usize, usize)>,
    pub transactions: Vec<FactTxn>,
}

/// Checks a history in which at most one transaction that changes a given fact is not aborted.
pub fn check(transactions: &[FactTxn]) -> Result<(), String> {
    let acknowledged: BTreeMap<i64, u64> =
        transactions.iter().filter_map(|t| t.changes.zip(t.execution.acknowledged)).collect();
    for FactTxn { execution, observations, .. } in transactions {
        let is_stale = |observation: &&Observation| {
            !observation.is_changed
                && acknowledged.get(&observation.key).is_some_and(|at| *at < execution.invoked)
        };
        if let Some(observation) = observations.iter().find(is_stale)
            && execution.outcome == Outcome::Committed
        {
            return Err(format!("an acknowledged change was not observed: {observation:?} of {execution:?}"));
        }
    }
    let versions: Vec<serializability::VersionedTxn> = transactions.iter().map(to_versioned).collect();
    serializability::check(&versions, RealTimeOrder::Global).map_err(|mut message| {
        for (index, transaction) in transactions.iter().enumerate() {
            if message.contains(&format!(" T{index} ")) {
                message += &format!("\n  T{index} observed {:?}", transaction.observations);
            }
        }
        message
    })
}

/// Converts a transaction to reads and writes of versions: 0 is a fact's initial state and 1 its
/// changed state. The response time is dropped, so that there are no real-time dependencies.
fn to_versioned(transaction: &FactTxn) -> serializability::VersionedTxn {
    let FactTxn { execution, observations, changes } = transaction;
    let changed = changes.filter(|_| execution.outcome != Outcome::Aborted);
    serializability::VersionedTxn {
        execution: Execution { acknowledged: None, ..execution.clone() },
        reads: observations
            .iter()
            .map(|observation| (observation.key, i64::from(observation.is_changed)))
            .collect(),
        writes: changed.into_iter().map(|key| (key, 0, 1)).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a transaction that, if committed, is acknowledged 10 events after its invocation.
    fn txn(invoked: u64, outcome: Outcome, observed: &[(i64, bool)], changes: Option<i64>) -> FactTxn {
        let acknowledged = (outcome == Outcome::Committed).then_some(invoked + 10);
        let observation =
            |&(key, is_changed): &(i64, bool)| Observation { key, is_changed, statement: "a query".into() };
        FactTxn {
            execution: Execution { invoked, acknowledged, outcome, gateway: 0 },
            observations: observed.iter().map(observation).collect(),
            changes,
        }
    }

    #[test]
    fn detects_write_skew_if_both_commit() {
        let history = |outcome, is_changed| {
            [
                txn(0, Outcome::Committed, &[(2, false)], Some(1)),
                txn(1, outcome, &[(1, false)], Some(2)),
                txn(20, Outcome::Committed, &[(1, true), (2, is_changed)], None),
            ]
        };
        for outcome in [Outcome::Committed, Outcome::Unknown] {
            let message = check(&history(outcome, true)).unwrap_err();
            assert!(message.contains("no serial order") && message.contains("T1 observed"), "{message}");
        }
        assert_eq!(check(&history(Outcome::Unknown, false)), Ok(()));
        assert_eq!(check(&history(Outcome::Aborted, false)), Ok(()));
        assert!(check(&history(Outcome::Aborted, true)).unwrap_err().contains("never written"));
        assert!(check(&history(Outcome::Committed, false)).unwrap_err().contains("was not observed"));
    }

    #[test]
    fn reader_must_observe_one_state_of_a_fact() {
        let history = |observed: &[(i64, bool)]| {
            [
                txn(0, Outcome::Aborted, &[], Some(1)),
                txn(1, Outcome::Committed, &[(1, false)], Some(1)),
                txn(2, Outcome::Committed, observed, None),
            ]
        };
        assert_eq!(check(&history(&[(1, false)])), Ok(()));
        assert_eq!(check(&history(&[(1, true)])), Ok(()));
        assert!(check(&history(&[(1, false), (1, true)])).unwrap_err().contains("no serial order"));
    }
}
