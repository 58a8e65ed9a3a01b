//! Serializability of transactions that learn no more of a fact than whether it holds.
//!
//! A fact changes once, and one transaction at a time may try that. So one bit names the version that was found, and who has
//! written it, and [`serial`] looks for cycles. Two who look at one fact in different ways may share no key: so of real time
//! it is only asked that a change which was acknowledged is found.

use std::collections::{BTreeMap, BTreeSet};

use super::serial;
use crate::history::{Course, Outcome, RealTime};

/// That a table has a row with a number as its key and its value.
#[derive(Clone, Copy, Debug)]
pub struct Fact {
    /// The number, which no other fact has.
    pub key: i64,
    /// The table.
    pub table: &'static str,
    /// Where it does not hold the row is there all the same, without a value.
    pub keeps_row: bool,
    /// Whether it holds until it is changed.
    pub holds_at_first: bool,
}

/// What a transaction has learnt.
#[derive(Clone, Debug)]
pub struct Finding {
    /// Of which fact.
    pub key: i64,
    /// It is not as it was at first.
    pub is_changed: bool,
    /// By what statement.
    pub by: String,
}

/// A transaction.
#[derive(Clone, Debug)]
pub struct Transaction {
    /// When, and what became of it.
    pub course: Course,
    /// What it has learnt, of nothing that it had changed itself.
    pub findings: Vec<Finding>,
    /// The fact that it changes.
    pub changes: Option<i64>,
}

/// The facts of a run, and their history.
#[derive(Default)]
pub struct Facts {
    /// Those that were set up together, once that was acknowledged.
    pub groups: Vec<Vec<Fact>>,
    /// Those that nobody is changing or may have changed: their group, and their place there.
    pub free: BTreeSet<(usize, usize)>,
    /// Who has looked at them.
    pub transactions: Vec<Transaction>,
}

/// Checks a history in which all but one of those that change a fact are aborted.
pub fn check(transactions: &[Transaction]) -> Result<(), String> {
    let acknowledged: BTreeMap<i64, u64> =
        transactions.iter().filter_map(|t| t.changes.zip(t.course.answered)).collect();
    for Transaction { course, findings, .. } in transactions {
        let is_stale = |finding: &&Finding| {
            !finding.is_changed && acknowledged.get(&finding.key).is_some_and(|at| *at < course.invoked)
        };
        if let Some(finding) = findings.iter().find(is_stale)
            && course.outcome == Outcome::Committed
        {
            return Err(format!("an acknowledged change is not found: {finding:?} of {course:?}"));
        }
    }
    let versions: Vec<serial::Transaction> = transactions.iter().map(as_versions).collect();
    serial::check(&versions, RealTime::Everywhere).map_err(|mut why| {
        for (index, transaction) in transactions.iter().enumerate() {
            if why.contains(&format!(" T{index} ")) {
                why += &format!("\n  T{index} has found {:?}", transaction.findings);
            }
        }
        why
    })
}

/// A fact is 0 at first, and 1 then. Without its answer a transaction comes before none in real time.
fn as_versions(transaction: &Transaction) -> serial::Transaction {
    let Transaction { course, findings, changes } = transaction;
    let changed = changes.filter(|_| course.outcome != Outcome::Aborted);
    serial::Transaction {
        course: Course { answered: None, ..course.clone() },
        reads: findings.iter().map(|finding| (finding.key, i64::from(finding.is_changed))).collect(),
        writes: changed.into_iter().map(|key| (key, 0, 1)).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It is answered ten events after it has begun.
    fn txn(invoked: u64, outcome: Outcome, found: &[(i64, bool)], changes: Option<i64>) -> Transaction {
        let answered = (outcome == Outcome::Committed).then_some(invoked + 10);
        let finding = |&(key, is_changed): &(i64, bool)| Finding { key, is_changed, by: "a look".into() };
        Transaction {
            course: Course { invoked, answered, outcome, gateway: 0 },
            findings: found.iter().map(finding).collect(),
            changes,
        }
    }

    #[test]
    fn write_skew_is_found_where_both_have_taken_place() {
        let history = |outcome, is_changed| {
            [
                txn(0, Outcome::Committed, &[(2, false)], Some(1)),
                txn(1, outcome, &[(1, false)], Some(2)),
                txn(20, Outcome::Committed, &[(1, true), (2, is_changed)], None),
            ]
        };
        for outcome in [Outcome::Committed, Outcome::Unknown] {
            let why = check(&history(outcome, true)).unwrap_err();
            assert!(why.contains("no serial order") && why.contains("T1 has found"), "{why}");
        }
        assert_eq!(check(&history(Outcome::Unknown, false)), Ok(()));
        assert_eq!(check(&history(Outcome::Aborted, false)), Ok(()));
        assert!(check(&history(Outcome::Aborted, true)).unwrap_err().contains("never written"));
        assert!(check(&history(Outcome::Committed, false)).unwrap_err().contains("is not found"));
    }

    #[test]
    fn who_only_looks_finds_a_fact_in_one_state() {
        let history = |found: &[(i64, bool)]| {
            [
                txn(0, Outcome::Aborted, &[], Some(1)),
                txn(1, Outcome::Committed, &[(1, false)], Some(1)),
                txn(2, Outcome::Committed, found, None),
            ]
        };
        assert_eq!(check(&history(&[(1, false)])), Ok(()));
        assert_eq!(check(&history(&[(1, true)])), Ok(()));
        assert!(check(&history(&[(1, false), (1, true)])).unwrap_err().contains("no serial order"));
    }
}
