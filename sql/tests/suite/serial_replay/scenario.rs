//! The parameters that a seed draws. Each seed enables only some features and faults (swarm
//! testing), so that those interact often.

use std::fmt;

use cairn_kv::sim::SimRng;
use cairn_txn::{DbConfig, TestingKnobs};

use crate::nodes::config;

pub struct Scenario {
    pub seed: u64,
    pub config: DbConfig,
    pub rtt_micros: u64,
    pub concurrency: Concurrency,
    /// Keys and most values are below this.
    pub keys: u64,
    pub initial_splits: u64,
    pub features: Vec<Feature>,
    /// About 1 in this many statement templates is used.
    pub template_ratio: u64,
    /// 1 in this many statements changes the schema, if that feature is enabled.
    pub schema_change_ratio: u64,
    pub faults: Vec<Fault>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Concurrency {
    /// This many SERIALIZABLE sessions.
    Serializable(u64),
    /// One session, so every isolation level must match the replay.
    Single,
    /// This many sessions at any level. They have no serial order, so only constraints are checked.
    AnyLevel(u64),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Feature {
    ForeignKeys,
    Partitions,
    SchemaChanges,
    Triggers,
    Sequences,
    AdvisoryLocks,
    Savepoints,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    LeaseTransfer,
    SplitOrMerge,
    LossyLink,
    Partition,
    ClockOffset,
    Cancel,
    /// Of a node without sessions, so that the outcome of every transaction is known.
    Crash,
}

impl Scenario {
    pub fn draw(seed: u64, bugs: TestingKnobs) -> Scenario {
        use Fault::{Cancel, ClockOffset, Crash, LeaseTransfer, LossyLink, Partition, SplitOrMerge};
        use Feature::{
            AdvisoryLocks, ForeignKeys, Partitions, Savepoints, SchemaChanges, Sequences, Triggers,
        };
        let (rng, usual) = (SimRng::stream(seed, "scenario"), config());
        let config = DbConfig {
            max_buffer_bytes: *rng.choose(&[300, 2_000, usual.max_buffer_bytes, usual.max_buffer_bytes]),
            max_locks: *rng.choose(&[4, 16, usual.max_locks, usual.max_locks]),
            remote_scan_rows: *rng.choose(&[1, usual.remote_scan_rows]),
            resolve_lag_micros: *rng.choose(&[0, 0, 20_000]),
            closed_lag_micros: *rng.choose(&[200_000, usual.closed_lag_micros]),
            tombstone_span_min_keys: *rng.choose(&[2, usual.tombstone_span_min_keys]),
            contention_wait_micros: *rng.choose(&[0, 5_000, usual.contention_wait_micros]),
            propose_commit_ts: !rng.one_in(4),
            faults: bugs,
            ..usual
        };
        let features =
            [ForeignKeys, Partitions, SchemaChanges, Triggers, Sequences, AdvisoryLocks, Savepoints];
        let faults = [LeaseTransfer, SplitOrMerge, LossyLink, Partition, ClockOffset, Cancel, Crash];
        Scenario {
            seed,
            config,
            rtt_micros: *rng.choose(&[200, 200, 1_000, 4_000, 10_000, 30_000, 70_000]),
            concurrency: match rng.below(8) {
                0 => Concurrency::Single,
                1 | 2 => Concurrency::AnyLevel(rng.between(3, 6)),
                _ => Concurrency::Serializable(rng.between(2, 6)),
            },
            keys: *rng.choose(&[8, 20, 50]),
            initial_splits: *rng.choose(&[0, 0, 1, 3]),
            template_ratio: *rng.choose(&[1, 3, 5]),
            schema_change_ratio: *rng.choose(&[4, 10]),
            features: features.into_iter().filter(|_| !rng.one_in(3)).collect(),
            faults: faults.into_iter().filter(|_| rng.one_in(3)).collect(),
        }
    }

    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Scenario { concurrency, rtt_micros, initial_splits, features, faults, config, .. } = self;
        write!(
            f,
            "{concurrency:?}, RTT {rtt_micros} µs, {initial_splits} splits, {features:?}, {faults:?}, "
        )?;
        write!(f, "at most {} buffered bytes and {} locks", config.max_buffer_bytes, config.max_locks)
    }
}
