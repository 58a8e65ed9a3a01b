//! Checks strict serializability by searching for dependency cycles (Adya 1999; Kingsbury and
//! Alvaro, "Elle", 2020).
//!
//! Every write installs a unique value and records the value that it replaced, which its
//! transaction read. That gives the version order of each key, and thus the write-read (wr),
//! write-write (ww) and read-write (rw) dependencies. Real-time dependencies order a transaction
//! before those that started after its acknowledgement, as far as the database guarantees that
//! ([`RealTimeOrder`]). A cycle means that no serial order explains the history. A value that was
//! replaced twice is a lost update.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{Execution, Outcome, RealTimeOrder};

/// A transaction as reads and writes of versions.
#[derive(Clone, Debug)]
pub struct VersionedTxn {
    pub execution: Execution,
    /// Pairs of key and value read; 0 means absent.
    pub reads: Vec<(i64, i64)>,
    /// Triples of key, replaced value and written value.
    pub writes: Vec<(i64, i64, i64)>,
}

/// Identifies a set of transactions among which real-time order is guaranteed.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum RealTimeScope {
    Database,
    Gateway(u64),
    Key(i64),
}

impl VersionedTxn {
    fn real_time_scopes(&self, real_time: RealTimeOrder) -> BTreeSet<RealTimeScope> {
        if real_time == RealTimeOrder::Global {
            return BTreeSet::from([RealTimeScope::Database]);
        }
        let keys = self.reads.iter().map(|read| read.0).chain(self.writes.iter().map(|write| write.0));
        keys.map(RealTimeScope::Key).chain([RealTimeScope::Gateway(self.execution.gateway)]).collect()
    }
}

/// Checks a history that started with every key absent.
pub fn check(transactions: &[VersionedTxn], real_time: RealTimeOrder) -> Result<(), String> {
    let mut writers: BTreeMap<(i64, i64), usize> = BTreeMap::new();
    for (index, transaction) in transactions.iter().enumerate() {
        for (key, _, value) in &transaction.writes {
            let earlier = writers.insert((*key, *value), index);
            assert!(earlier.is_none(), "values are unique");
        }
    }
    let committed = find_committed(transactions, &writers)?;
    let mut replacer: BTreeMap<(i64, i64), usize> = BTreeMap::new();
    for (index, transaction) in transactions.iter().enumerate().filter(|(i, _)| committed[*i]) {
        for (key, replaced, value) in &transaction.writes {
            if let Some(other) = replacer.insert((*key, *replaced), index) {
                return Err(format!(
                    "lost update: value {replaced} of key {key} was replaced by {value} and by another\n  {}\n  {}",
                    format_txn(transactions, other),
                    format_txn(transactions, index)
                ));
            }
        }
    }
    let mut graph = DependencyGraph { edges: vec![Vec::new(); transactions.len()] };
    for (index, transaction) in transactions.iter().enumerate().filter(|(i, _)| committed[*i]) {
        let versions = transaction.writes.iter().map(|(key, replaced, _)| (*key, *replaced));
        for version in transaction.reads.iter().copied().chain(versions) {
            if let Some(writer) = writers.get(&version) {
                graph.add_edge(*writer, index);
            }
            if let Some(next) = replacer.get(&version) {
                graph.add_edge(index, *next);
            }
        }
    }
    let mut ordered: BTreeMap<RealTimeScope, Vec<usize>> = BTreeMap::new();
    for (index, transaction) in transactions.iter().enumerate().filter(|(i, _)| committed[*i]) {
        for scope in transaction.real_time_scopes(real_time) {
            ordered.entry(scope).or_default().push(index);
        }
    }
    for among in ordered.values() {
        graph.add_real_time_edges(transactions, among);
    }
    match graph.find_cycle() {
        None => Ok(()),
        Some(cycle) => {
            let lines: Vec<String> = cycle
                .into_iter()
                .filter(|i| *i < transactions.len())
                .map(|i| format_txn(transactions, i))
                .collect();
            Err(format!("no serial order explains these transactions:\n  {}", lines.join("\n  ")))
        }
    }
}

/// Returns which transactions committed: the acknowledged ones, and those with an unknown outcome
/// whose writes were observed. Fails if an aborted or nonexistent write was observed.
fn find_committed(
    transactions: &[VersionedTxn],
    writers: &BTreeMap<(i64, i64), usize>,
) -> Result<Vec<bool>, String> {
    let mut committed: Vec<bool> =
        transactions.iter().map(|t| t.execution.outcome == Outcome::Committed).collect();
    let mut work: Vec<usize> = (0..transactions.len()).filter(|i| committed[*i]).collect();
    while let Some(index) = work.pop() {
        let transaction = &transactions[index];
        let versions = transaction.writes.iter().map(|(key, replaced, _)| (*key, *replaced));
        for version in transaction.reads.iter().copied().chain(versions).filter(|v| v.1 != 0) {
            let Some(writer) = writers.get(&version).copied() else {
                return Err(format!(
                    "value {} of key {} was never written: {}",
                    version.1,
                    version.0,
                    format_txn(transactions, index)
                ));
            };
            if transactions[writer].execution.outcome == Outcome::Aborted {
                return Err(format!(
                    "aborted write seen:\n  {}\n  {}",
                    format_txn(transactions, writer),
                    format_txn(transactions, index)
                ));
            }
            if !std::mem::replace(&mut committed[writer], true) {
                work.push(writer);
            }
        }
    }
    Ok(committed)
}

fn format_txn(transactions: &[VersionedTxn], index: usize) -> String {
    format!("T{index} {:?}", transactions[index])
}

struct DependencyGraph {
    edges: Vec<Vec<usize>>,
}

impl DependencyGraph {
    fn add_edge(&mut self, from: usize, to: usize) {
        if from != to {
            self.edges[from].push(to);
        }
    }

    /// Adds the real-time edges `among` some transactions. They go through a chain with one extra
    /// node per acknowledgement, which keeps their number linear.
    fn add_real_time_edges(&mut self, transactions: &[VersionedTxn], among: &[usize]) {
        let mut events: Vec<(u64, usize, bool)> = Vec::new();
        for &index in among {
            let transaction = &transactions[index];
            events.push((transaction.execution.invoked, index, false));
            if let Some(at) = transaction.execution.acknowledged {
                events.push((at, index, true));
            }
        }
        events.sort_unstable();
        let mut latest: Option<usize> = None;
        for (_, index, is_completion) in events {
            if is_completion {
                let node = self.edges.len();
                self.edges.push(Vec::new());
                self.edges[index].push(node);
                if let Some(before) = latest.replace(node) {
                    self.edges[before].push(node);
                }
            } else if let Some(before) = latest {
                self.edges[before].push(index);
            }
        }
    }

    /// Finds a cycle by iterative depth-first search.
    fn find_cycle(&self) -> Option<Vec<usize>> {
        #[derive(Clone, Copy, PartialEq)]
        enum Mark {
            New,
            Open,
            Done,
        }
        let mut marks = vec![Mark::New; self.edges.len()];
        for start in 0..self.edges.len() {
            if marks[start] != Mark::New {
                continue;
            }
            let mut path = vec![(start, 0)];
            marks[start] = Mark::Open;
            while let Some((node, next)) = path.last_mut() {
                let node = *node;
                match self.edges[node].get(*next).copied() {
                    None => {
                        marks[node] = Mark::Done;
                        path.pop();
                    }
                    Some(to) => {
                        *next += 1;
                        match marks[to] {
                            Mark::New => {
                                marks[to] = Mark::Open;
                                path.push((to, 0));
                            }
                            Mark::Open => {
                                let from = path
                                    .iter()
                                    .position(|(n, _)| *n == to)
                                    .expect("an open node is on the path");
                                return Some(path[from..].iter().map(|(n, _)| *n).collect());
                            }
                            Mark::Done => {}
                        }
                    }
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn txn(at: (u64, u64), reads: &[(i64, i64)], writes: &[(i64, i64, i64)]) -> VersionedTxn {
        VersionedTxn {
            execution: Execution {
                invoked: at.0,
                acknowledged: Some(at.1),
                outcome: Outcome::Committed,
                gateway: at.0,
            },
            reads: reads.to_vec(),
            writes: writes.to_vec(),
        }
    }

    /// Also asserts that the weaker multi-shard guarantee gives the same verdict, although no two
    /// of these transactions share a gateway.
    fn check(history: &[VersionedTxn]) -> Result<(), String> {
        let strict = super::check(history, RealTimeOrder::Global);
        assert_eq!(super::check(history, RealTimeOrder::SharedKeyOrGateway).is_ok(), strict.is_ok());
        strict
    }

    #[test]
    fn multi_shard_real_time_needs_a_shared_key_or_gateway() {
        // The reader sees the later write but not the earlier one.
        let reader = txn((0, 9), &[(1, 0), (2, 11)], &[]);
        let unrelated = [txn((1, 2), &[], &[(1, 0, 10)]), txn((3, 4), &[], &[(2, 0, 11)]), reader];
        assert!(super::check(&unrelated, RealTimeOrder::Global).is_err());
        assert_eq!(super::check(&unrelated, RealTimeOrder::SharedKeyOrGateway), Ok(()));
        let mut one_gateway = unrelated.clone();
        one_gateway[1].execution.gateway = one_gateway[0].execution.gateway;
        assert!(super::check(&one_gateway, RealTimeOrder::SharedKeyOrGateway).is_err());
        let mut one_key = unrelated;
        one_key[..2].iter_mut().for_each(|writer| writer.reads.push((3, 0)));
        assert!(super::check(&one_key, RealTimeOrder::SharedKeyOrGateway).is_err());
    }

    #[test]
    fn accepts_a_serial_history() {
        let history = [
            txn((0, 1), &[], &[(1, 0, 10), (2, 0, 11)]),
            txn((2, 5), &[(1, 10)], &[(2, 11, 12)]),
            txn((3, 4), &[(1, 10), (2, 11)], &[]),
        ];
        assert_eq!(check(&history), Ok(()));
    }

    #[test]
    fn finds_write_skew() {
        let history =
            [txn((0, 10), &[(1, 0), (2, 0)], &[(1, 0, 10)]), txn((1, 11), &[(1, 0), (2, 0)], &[(2, 0, 11)])];
        assert!(check(&history).unwrap_err().contains("no serial order"));
    }

    #[test]
    fn finds_lost_updates_stale_reads_and_torn_transactions() {
        let lost = [txn((0, 10), &[], &[(1, 0, 10)]), txn((1, 11), &[], &[(1, 0, 11)])];
        assert!(check(&lost).unwrap_err().contains("lost update"));
        let stale = [txn((0, 1), &[], &[(1, 0, 10)]), txn((2, 3), &[(1, 0)], &[])];
        assert!(check(&stale).is_err());
        let torn = [txn((0, 9), &[], &[(1, 0, 10), (2, 0, 11)]), txn((1, 8), &[(1, 10), (2, 0)], &[])];
        assert!(check(&torn).is_err());
    }

    #[test]
    fn unknown_transaction_counts_once_observed() {
        let mut unknown = txn((0, 1), &[], &[(1, 0, 10), (2, 0, 11)]);
        unknown.execution.acknowledged = None;
        unknown.execution.outcome = Outcome::Unknown;
        let unseen = [unknown.clone(), txn((2, 3), &[(1, 0), (2, 0)], &[])];
        assert_eq!(check(&unseen), Ok(()));
        let half = [unknown.clone(), txn((2, 3), &[(1, 10), (2, 0)], &[])];
        assert!(check(&half).is_err());
        unknown.execution.outcome = Outcome::Aborted;
        let ghost = [unknown, txn((2, 3), &[(1, 10), (2, 11)], &[])];
        assert!(check(&ghost).unwrap_err().contains("aborted write seen"));
    }
}
