//! A model of all committed versions, against which every read of a simulation is checked.
//!
//! The model has two independent inputs. `versions` follows the commands in the Raft logs, and
//! checks intents and records as each is applied. `transactions` follows what the callers of `Txn`
//! write and are told. The two are compared when the run ends, because a read may see a commit
//! whose intents are resolved later. The comparison therefore also finds a commit that lands below
//! a finished read.
//!
//! Events are numbered in the order in which they happen. These *steps* are the model's real time.

mod leases;
mod transactions;
mod versions;

use std::collections::{BTreeMap, BTreeSet};

use cairn_kv::probe::Event;
use cairn_raft::ShardId;
use cairn_sql_planner::check::check_tables;

pub use self::leases::LeaseClock;
use self::leases::{LeaseStart, Leases};
use self::transactions::Transactions;
use self::versions::Versions;

/// The number of timestamps at which all tables are checked against their indexes.
const TABLE_CHECKS: usize = 3;

type Step = u64;

#[derive(Default)]
pub struct Model {
    step: Step,
    versions: Versions,
    leases: Leases,
    transactions: Transactions,
    ended_remote_txns: BTreeSet<[u64; 4]>,
    violations: Violations,
}

/// The first violation of each rule, in the order in which they were found.
#[derive(Default)]
struct Violations(Vec<(&'static str, String)>);

impl Violations {
    fn require(&mut self, holds: bool, rule: &'static str, details: impl FnOnce() -> String) {
        if !holds && self.0.iter().all(|(known, _)| *known != rule) {
            self.0.push((rule, details()));
        }
    }
}

impl Model {
    pub fn observe(&mut self, event: Event<'_>) {
        self.step += 1;
        let (step, violations) = (self.step, &mut self.violations);
        match event {
            Event::Applied { shard, index, effects } => {
                self.versions.apply((shard, index), effects, step, violations).expect("the command decodes");
            }
            Event::Txn(node, id, event) => self.transactions.observe((node, id), event, step, violations),
            Event::Read(read) => self.transactions.observe_read(read, step),
            Event::RemoteTxn { name, has_ended: true } => {
                self.ended_remote_txns.insert(name);
            }
            Event::RemoteTxn { name, has_ended: false } => violations.require(
                !self.ended_remote_txns.contains(&name),
                "a transaction that has ended takes no locks",
                || format!("shard, gateway, incarnation and number {name:?}"),
            ),
            Event::LeaseBegins { shard, start, locks } => {
                self.leases.starts.push(LeaseStart { step, shard, start, locks })
            }
            Event::SpanLeased { start, end } => self.leases.copied.push((start.clone(), end.clone())),
            Event::Violation { rule, location } => violations.require(false, rule, || location.to_string()),
        }
    }

    /// Records the clocks of all valid leases. Every snapshot that is requested later must pass them.
    pub fn observe_clocks(&mut self, clocks: Vec<LeaseClock>) {
        self.step += 1;
        self.leases.clocks.push((self.step, clocks));
    }

    /// Returns the highest index of each log at which any replica has applied a command.
    pub fn applied_indexes(&self) -> BTreeMap<ShardId, u64> {
        self.versions.applied.clone()
    }

    /// Limits the attempts of each statement from now on.
    pub fn stop_faults(&mut self) {
        self.transactions.counts_attempts = true;
    }

    /// Returns the number of rules that have been violated so far.
    pub fn violation_count(&self) -> usize {
        self.violations.0.len()
    }

    /// Describes the violations so far, if there are any.
    pub fn verdict(&self) -> Result<(), String> {
        let describe = |(rule, details): &(&str, String)| format!("violated: {rule}: {details:.900}");
        let lines: Vec<String> = self.violations.0.iter().map(describe).collect();
        if lines.is_empty() { Ok(()) } else { Err(lines.join("\n")) }
    }

    /// Checks all transactions against the versions, and returns the number of reads. Snapshots
    /// promise freshness only if the clocks have stayed within the maximum offset.
    pub fn check_transactions(&mut self, are_clocks_bounded: bool) -> u64 {
        self.transactions.check(&self.versions, &self.leases, are_clocks_bounded, &mut self.violations)
    }

    /// Checks the tables against their indexes and large values, at the end and at earlier times.
    pub fn check_tables(&mut self) {
        for ts in self.versions.sample_timestamps(TABLE_CHECKS) {
            let mut report = |problem: String| {
                self.violations
                    .require(false, "indexes match their tables", || format!("at {ts}: {problem}"));
            };
            if let Err(error) = check_tables(&self.versions.engine_at(ts), &|_| Ok(false), &mut report) {
                report(error.to_string());
            }
        }
    }
}

/// Returns the entries in `[start, end)`. An empty `end` means no upper bound.
fn in_span<'a, T>(
    map: &'a BTreeMap<bytes::Bytes, T>,
    start: &[u8],
    end: &[u8],
) -> std::collections::btree_map::Range<'a, bytes::Bytes, T> {
    use std::ops::Bound::{Excluded, Included, Unbounded};
    map.range::<[u8], _>((Included(start), if end.is_empty() { Unbounded } else { Excluded(end.max(start)) }))
}
