//! Histories of committed transactions, and a checker for strict serializability.
//!
//! Every write has a unique version number, and commit timestamps define the version order. This
//! determines the dependencies between transactions (A. Adya, "Weak Consistency", 1999, chapter 3):
//!
//! - *ww*: a transaction overwrites a version written by another.
//! - *wr*: a transaction reads a version written by another.
//! - *rw*: a transaction reads a version that another overwrites. A predicate read records every
//!   row that it could have found. A row that was not found counts as read in the last state that
//!   does not match the predicate, and the transaction that makes it match comes later.
//! - *rt*: a transaction was acknowledged before another began.
//!
//! The history is strictly serializable if these edges form no cycle. That alone would allow a
//! serial order that differs from the reported commit timestamps, so each read is also compared
//! with the state produced by all commits with earlier timestamps.

#![allow(dead_code, reason = "not every test looks at all of it")]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A row ID. Tests number the rows of all their tables in one sequence.
pub type Row = u32;

/// A unique version number.
pub type Version = u64;

/// The condition that a read applies to a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Predicate {
    /// The row exists.
    Exists,
    /// The row's attribute is within these inclusive bounds.
    Between(i64, i64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contents {
    /// Identifies the write that produced these contents.
    pub version: Version,
    /// The value that predicates test.
    pub attribute: i64,
}

impl Predicate {
    fn matches(self, contents: Option<Contents>) -> bool {
        match (self, contents) {
            (_, None) => false,
            (Predicate::Exists, Some(_)) => true,
            (Predicate::Between(low, high), Some(row)) => (low..=high).contains(&row.attribute),
        }
    }
}

/// One operation of a transaction.
#[derive(Clone, Debug)]
pub enum Event {
    /// A read of a row.
    Read {
        row: Row,
        predicate: Predicate,
        /// The version found, or `None` if the row does not match.
        found: Option<Version>,
    },
    /// A write of a row. `contents` is `None` for a deletion.
    Write { row: Row, contents: Option<Contents> },
    /// The transaction set a savepoint.
    Savepoint,
    /// The transaction rolled back to its last savepoint and released it.
    RollBack,
}

#[derive(Clone, Debug)]
pub struct CommittedTxn {
    /// Used in failure messages.
    pub name: String,
    /// The start in real time, in any monotonic unit.
    pub began: u64,
    /// The time at which the commit was acknowledged, or `None` if it never was.
    pub ended: Option<u64>,
    /// The position in the serial order that the database claims. Read-only transactions come after
    /// writers with the same timestamp.
    pub commit_ts: u64,
    /// The transaction's operations, in order.
    pub events: Vec<Event>,
}

/// An anomaly found in a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Violation {
    /// A dependency cycle.
    Cycle(String),
    /// A cycle that includes a real-time edge.
    Stale(String),
    /// A read of a version that was never committed, or that contradicts the commit order.
    Read(String),
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Violation::Cycle(what) => write!(f, "not serializable:\n{what}"),
            Violation::Stale(what) => write!(f, "not strictly serializable:\n{what}"),
            Violation::Read(what) => write!(f, "wrong read: {what}"),
        }
    }
}

/// One version in a row's version order.
struct RowVersion {
    writer: Option<usize>,
    contents: Option<Contents>,
}

/// A read that is not satisfied by the transaction's own writes.
struct ExternalRead {
    row: Row,
    predicate: Predicate,
    found: Option<Version>,
}

#[derive(Default)]
struct TxnSummary {
    reads: Vec<ExternalRead>,
    writes: BTreeMap<Row, Option<Contents>>,
}

/// Checks that `history` is strictly serializable, starting from the state `initial`.
pub fn check(initial: &BTreeMap<Row, Contents>, history: &[CommittedTxn]) -> Result<(), Violation> {
    check_where(initial, history, |_, _| true)
}

/// Like [`check`], but enforces real-time order only between pairs of transactions for which
/// `is_ordered` returns true.
pub fn check_where(
    initial: &BTreeMap<Row, Contents>,
    history: &[CommittedTxn],
    is_ordered: impl Fn(&CommittedTxn, &CommittedTxn) -> bool,
) -> Result<(), Violation> {
    let mut order: Vec<usize> = (0..history.len()).collect();
    let digests: Vec<TxnSummary> = history.iter().map(summarize).collect::<Result<_, _>>()?;
    let position_key = |index: &usize| (history[*index].commit_ts, digests[*index].writes.is_empty());
    order.sort_by_key(position_key);
    let versions = build_version_order(initial, &order, &digests);
    let mut graph = Graph { edges: vec![BTreeMap::new(); history.len()] };
    for (reader, digest) in digests.iter().enumerate() {
        for read in &digest.reads {
            graph.add_read(history, &versions, reader, read)?;
        }
    }
    for (row, versions) in &versions {
        for pair in versions.windows(2) {
            graph.add(pair[0].writer, pair[1].writer, || format!("ww on row {row}"));
        }
    }
    if let Some(cycle) = graph.find_cycle(history) {
        return Err(Violation::Cycle(cycle));
    }
    for (earlier, one) in history.iter().enumerate() {
        for (later, other) in history.iter().enumerate() {
            if one.ended.is_some_and(|ended| ended < other.began) && is_ordered(one, other) {
                graph.add(Some(earlier), Some(later), || "rt".into());
            }
        }
    }
    if let Some(cycle) = graph.find_cycle(history) {
        return Err(Violation::Stale(cycle));
    }
    // A transaction that advances its snapshot to a version it has seen may commit at that same
    // timestamp. The order of acknowledgements does not break such ties, so order them by their
    // dependencies.
    for tied in order.chunk_by_mut(|one, other| position_key(one) == position_key(other)) {
        graph.sort(tied);
    }
    replay(initial, history, &order, &digests)
}

/// Returns true if the two transactions accessed a common row.
pub fn share_row(one: &CommittedTxn, other: &CommittedTxn) -> bool {
    let rows = |of: &CommittedTxn| {
        let rows = of.events.iter().filter_map(|event| match event {
            Event::Read { row, .. } | Event::Write { row, .. } => Some(*row),
            Event::Savepoint | Event::RollBack => None,
        });
        rows.collect::<BTreeSet<Row>>()
    };
    !rows(one).is_disjoint(&rows(other))
}

/// Returns the final contents of each row that the transaction wrote. `None` is a deletion.
pub fn final_writes(committed: &CommittedTxn) -> BTreeMap<Row, Option<Contents>> {
    let mut states = vec![BTreeMap::new()];
    for event in &committed.events {
        let state = states.last_mut().expect("never empty");
        match event {
            Event::Write { row, contents } => {
                state.insert(*row, *contents);
            }
            Event::Savepoint => {
                let state = state.clone();
                states.push(state);
            }
            Event::RollBack => {
                states.pop();
            }
            Event::Read { .. } => {}
        }
    }
    states.pop().expect("never empty")
}

/// Extracts a transaction's external reads and final writes, and checks its reads of its own
/// writes.
fn summarize(committed: &CommittedTxn) -> Result<TxnSummary, Violation> {
    let mut digest = TxnSummary::default();
    let mut savepoints = Vec::new();
    for event in &committed.events {
        match event {
            Event::Write { row, contents } => {
                digest.writes.insert(*row, *contents);
            }
            Event::Savepoint => savepoints.push(digest.writes.clone()),
            Event::RollBack => digest.writes = savepoints.pop().expect("a savepoint was set"),
            Event::Read { row, predicate, found } => match digest.writes.get(row) {
                None => digest.reads.push(ExternalRead { row: *row, predicate: *predicate, found: *found }),
                Some(own) => {
                    let expected = own.filter(|_| predicate.matches(*own)).map(|own| own.version);
                    if expected != *found {
                        return Err(Violation::Read(format!(
                            "{} wrote {own:?} to row {row} and then found {found:?} by {predicate:?}",
                            committed.name
                        )));
                    }
                }
            },
        }
    }
    Ok(digest)
}

/// Returns the versions of each written row in commit order, starting with the initial version.
fn build_version_order(
    initial: &BTreeMap<Row, Contents>,
    order: &[usize],
    digests: &[TxnSummary],
) -> BTreeMap<Row, Vec<RowVersion>> {
    let mut versions: BTreeMap<Row, Vec<RowVersion>> = BTreeMap::new();
    for index in order {
        for (row, contents) in &digests[*index].writes {
            let first = || vec![RowVersion { writer: None, contents: initial.get(row).copied() }];
            let installed = RowVersion { writer: Some(*index), contents: *contents };
            versions.entry(*row).or_insert_with(first).push(installed);
        }
    }
    versions
}

/// The dependency graph. Each edge is labeled with the reason for the dependency.
struct Graph {
    edges: Vec<BTreeMap<usize, String>>,
}

impl Graph {
    fn add(&mut self, from: Option<usize>, to: Option<usize>, reason: impl FnOnce() -> String) {
        if let (Some(from), Some(to)) = (from, to)
            && from != to
        {
            self.edges[from].entry(to).or_insert_with(reason);
        }
    }

    /// Sorts the given transactions topologically. The graph must be acyclic.
    fn sort(&self, txns: &mut [usize]) {
        for done in 0..txns.len() {
            let rest = &mut txns[done..];
            let is_first = |one: &usize| rest.iter().all(|other| !self.edges[*other].contains_key(one));
            let first = rest.iter().position(is_first).expect("the graph is acyclic");
            rest[..=first].rotate_right(1);
        }
    }

    fn add_read(
        &mut self,
        history: &[CommittedTxn],
        versions: &BTreeMap<Row, Vec<RowVersion>>,
        reader: usize,
        read: &ExternalRead,
    ) -> Result<(), Violation> {
        let row = read.row;
        // `replay` compares rows that were never written with the initial state.
        let Some(versions) = versions.get(&row) else { return Ok(()) };
        let matches = |position: &usize| read.predicate.matches(versions[*position].contents);
        let (seen, next) = match read.found {
            Some(version) => {
                let seen = versions.iter().position(|installed| {
                    installed.contents.is_some_and(|current| current.version == version)
                });
                let Some(seen) = seen.filter(matches) else {
                    return Err(Violation::Read(format!(
                        "{} found version {version} of row {row} by {:?}, which no commit left there",
                        history[reader].name, read.predicate
                    )));
                };
                (seen, seen + 1)
            }
            None => {
                // A read that found nothing could have seen any non-matching state. Assume the last
                // one that precedes the reader in the commit order.
                let position_key = history[reader].commit_ts;
                let before = |position: &usize| match versions[*position].writer {
                    None => true,
                    Some(by) => by != reader && history[by].commit_ts <= position_key,
                };
                let absent = (0..versions.len()).rev().find(|at| before(at) && !matches(at));
                let Some(mut seen) = absent.or_else(|| (0..versions.len()).find(|at| !matches(at))) else {
                    return Err(Violation::Read(format!(
                        "{} did not find row {row} by {:?}, which always matches",
                        history[reader].name, read.predicate
                    )));
                };
                let next = (seen..versions.len()).find(matches).unwrap_or(versions.len());
                while seen > 0 && !matches(&(seen - 1)) {
                    seen -= 1;
                }
                (seen, next)
            }
        };
        self.add(versions[seen].writer, Some(reader), || format!("wr on row {row} ({:?})", read.predicate));
        // If the next version is the reader's own write, the ww edge covers the version after it.
        let next = versions.get(next).and_then(|next| next.writer);
        self.add(Some(reader), next, || format!("rw on row {row} ({:?})", read.predicate));
        Ok(())
    }

    /// Returns a description of a shortest cycle, edge by edge, or `None` if there is no cycle.
    fn find_cycle(&self, history: &[CommittedTxn]) -> Option<String> {
        let mut shortest: Option<Vec<usize>> = None;
        for start in 0..self.edges.len() {
            let mut came_from = BTreeMap::new();
            let mut queue = std::collections::VecDeque::from([start]);
            'search: while let Some(at) = queue.pop_front() {
                for next in self.edges[at].keys() {
                    if *next == start {
                        let mut path = vec![at];
                        while *path.last().expect("not empty") != start {
                            path.push(came_from[path.last().expect("not empty")]);
                        }
                        path.reverse();
                        if shortest.as_ref().is_none_or(|best| path.len() < best.len()) {
                            shortest = Some(path);
                        }
                        break 'search;
                    }
                    if !came_from.contains_key(next) {
                        came_from.insert(*next, at);
                        queue.push_back(*next);
                    }
                }
            }
        }
        let path = shortest?;
        let steps = path.iter().enumerate().map(|(position, at)| {
            let next = path[(position + 1) % path.len()];
            let (one, other) = (&history[*at], &history[next]);
            format!("  {} @{} -{}-> {}", one.name, one.commit_ts, self.edges[*at][&next], other.name)
        });
        let steps: Vec<String> = steps.collect();
        let involved: BTreeSet<usize> = path.iter().copied().collect();
        let details = involved.iter().map(|index| format!("  {:?}", history[*index]));
        Some(steps.into_iter().chain(details).collect::<Vec<_>>().join("\n"))
    }
}

/// Replays the history in commit order and compares every read with the resulting state.
fn replay(
    initial: &BTreeMap<Row, Contents>,
    history: &[CommittedTxn],
    order: &[usize],
    digests: &[TxnSummary],
) -> Result<(), Violation> {
    let mut state = initial.clone();
    for index in order {
        for read in &digests[*index].reads {
            let current = state.get(&read.row).copied();
            let expected = current.filter(|_| read.predicate.matches(current)).map(|current| current.version);
            if expected != read.found {
                return Err(Violation::Read(format!(
                    "{} @{} found {:?} of row {} by {:?}; its timestamp says {current:?}",
                    history[*index].name, history[*index].commit_ts, read.found, read.row, read.predicate
                )));
            }
        }
        for (row, contents) in &digests[*index].writes {
            match contents {
                Some(contents) => state.insert(*row, *contents),
                None => state.remove(row),
            };
        }
    }
    Ok(())
}
