//! Checks strict serializability of list-append histories (Kingsbury and Alvaro, "Elle", 2020).
//!
//! Elements are unique, so a list reveals the order of its versions: every read of a key must be a
//! prefix of the longest read. From that order we derive the version that each append overwrote and
//! each read observed. [`serializability`] then searches for cycles of read, write and real-time
//! dependencies.

use std::collections::BTreeMap;

use super::serializability;
use crate::history::{Execution, Outcome, RealTimeOrder};

/// A transaction of the list-append workload.
#[derive(Clone, Debug)]
pub struct AppendTxn {
    pub execution: Execution,
    /// Keys and the lists that were read, without the transaction's own appends.
    pub reads: Vec<(i64, Vec<i64>)>,
    /// Keys and the elements that were appended.
    pub appends: Vec<(i64, i64)>,
}

/// Checks a history that started with empty lists.
pub fn check(transactions: &[AppendTxn], real_time: RealTimeOrder) -> Result<(), String> {
    let mut longest: BTreeMap<i64, &[i64]> = BTreeMap::new();
    let reads = || transactions.iter().flat_map(|t| &t.reads);
    for (key, list) in reads() {
        let longest_list = longest.entry(*key).or_insert(&[]);
        if list.len() > longest_list.len() {
            *longest_list = list;
        }
    }
    for (key, list) in reads() {
        let longest_list = longest[key];
        if !longest_list.starts_with(list) {
            return Err(format!(
                "list {key} was read as {list:?} and as {longest_list:?}: neither is a prefix of the other"
            ));
        }
    }
    // The predecessor of each element in its list.
    let mut predecessors: BTreeMap<(i64, i64), i64> = BTreeMap::new();
    for (key, list) in &longest {
        let before = std::iter::once(0).chain(list.iter().copied());
        for (element, before) in list.iter().zip(before) {
            if predecessors.insert((*key, *element), before).is_some() {
                return Err(format!("element {element} appears twice in list {key}: {list:?}"));
            }
        }
    }
    let versions = transactions.iter().map(|transaction| {
        let mut writes: Vec<(i64, i64, i64)> = Vec::new();
        for (key, element) in &transaction.appends {
            match predecessors.get(&(*key, *element)) {
                Some(before) => writes.push((*key, *before, *element)),
                // A final read covers all lists, so every committed append must have been observed.
                None if transaction.execution.outcome == Outcome::Committed => {
                    return Err(format!(
                        "acknowledged element {element} is not in list {key}: {transaction:?}"
                    ));
                }
                None => {}
            }
        }
        let reads = transaction.reads.iter().map(|(key, list)| (*key, list.last().copied().unwrap_or(0)));
        Ok(serializability::VersionedTxn {
            execution: transaction.execution.clone(),
            reads: reads.collect(),
            writes,
        })
    });
    serializability::check(&versions.collect::<Result<Vec<_>, String>>()?, real_time)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn txn(at: (u64, u64), reads: &[(i64, &[i64])], appends: &[(i64, i64)]) -> AppendTxn {
        AppendTxn {
            execution: Execution {
                invoked: at.0,
                acknowledged: Some(at.1),
                outcome: Outcome::Committed,
                gateway: at.0,
            },
            reads: reads.iter().map(|(key, list)| (*key, list.to_vec())).collect(),
            appends: appends.to_vec(),
        }
    }

    fn check(history: &[AppendTxn]) -> Result<(), String> {
        super::check(history, RealTimeOrder::SharedKeyOrGateway)
    }

    #[test]
    fn accepts_valid_history() {
        let history = [
            txn((0, 9), &[], &[(1, 10), (2, 11)]),
            txn((1, 8), &[(1, &[10])], &[(1, 12)]),
            txn((10, 11), &[(1, &[10, 12]), (2, &[11])], &[]),
        ];
        assert_eq!(check(&history), Ok(()));
    }

    #[test]
    fn detects_lost_forked_duplicate_skewed_and_stale_lists() {
        let end = |at, one: &[i64], two: &[i64]| txn((at, at + 1), &[(1, one), (2, two)], &[]);
        let lost = [txn((0, 1), &[], &[(1, 10)]), end(2, &[], &[])];
        assert!(check(&lost).unwrap_err().contains("acknowledged element 10"));
        let forked = [end(0, &[10], &[]), end(2, &[11, 10], &[])];
        assert!(check(&forked).unwrap_err().contains("neither is a prefix"));
        let doubled = [txn((0, 1), &[], &[(1, 10)]), end(2, &[10, 10], &[])];
        assert!(check(&doubled).unwrap_err().contains("appears twice"));
        let skewed = [
            txn((0, 10), &[(2, &[])], &[(1, 10)]),
            txn((1, 11), &[(1, &[])], &[(2, 11)]),
            end(12, &[10], &[11]),
        ];
        assert!(check(&skewed).unwrap_err().contains("no serial order"));
        let stale = [txn((0, 1), &[], &[(1, 10)]), txn((2, 3), &[(1, &[])], &[]), end(4, &[10], &[])];
        assert!(check(&stale).unwrap_err().contains("no serial order"));
    }
}
