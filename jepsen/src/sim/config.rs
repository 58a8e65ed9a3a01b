//! The configuration of a single-node simulation.

use crate::workload::Workload;

/// How the clients access the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Driver {
    /// SQL text in sessions of the node.
    Sql,
    /// Transactions of `cairn_txn`, without SQL.
    Kv,
}

/// A deliberate bug, injected to verify that the checkers detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum InjectedBug {
    /// The log is not synced before a commit is acknowledged.
    NoSync,
    /// After a restart, the hybrid logical clock starts from the wall clock alone.
    HlcBack,
    /// Compaction filters use garbage collection thresholds that are not flushed yet.
    FilterAhead,
    /// The log is truncated before the applied state is flushed.
    TruncateEarly,
    /// A torn record at the end of the log is accepted as complete.
    TornTail,
    /// A transaction whose timestamp is pushed does not refresh its reads.
    NoRefresh,
    /// Reads are not recorded in the timestamp cache.
    NoTimestampCache,
    /// READ COMMITTED transactions keep one snapshot.
    OneSnapshot,
    /// A bulk COPY does not check for existing keys.
    NoBulkUniqueCheck,
    /// Reads skip intents that are committed but not yet resolved.
    IgnoreUnresolvedIntents,
    /// Only part of a multi-range commit becomes visible.
    HalfCommit,
    /// A range created by a split forgets earlier reads of its keys.
    ForgottenReads,
    /// An automatic transaction retry does not verify that it returns the same results as before.
    UncheckedRetry,
}

/// The faults that can be injected in addition to crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum NodeFault {
    /// The wall clock jumps.
    Clock,
    /// Flushes at random times.
    Flush,
    /// Garbage collection at random times.
    Gc,
    /// Failing writes and syncs: the node must stop and lose nothing.
    Io,
    /// A session's running statement is canceled.
    Cancel,
    /// An index is repeatedly dropped and rebuilt.
    Ddl,
    /// Ranges are split at random keys.
    Split,
}

impl NodeFault {
    pub const ALL: [NodeFault; 7] = [
        NodeFault::Clock,
        NodeFault::Flush,
        NodeFault::Gc,
        NodeFault::Io,
        NodeFault::Cancel,
        NodeFault::Ddl,
        NodeFault::Split,
    ];
}

/// The configuration of one simulation.
#[derive(Clone, Debug)]
pub struct SimConfig {
    /// Determines all random choices.
    pub seed: u64,
    /// Number of acknowledged writing transactions to reach.
    pub commits: u64,
    /// Minimum number of crashes.
    pub crashes: u32,
    pub driver: Driver,
    /// One client is started for each entry.
    pub clients: Vec<Workload>,
    /// Faults to inject in addition to crashes.
    pub faults: Vec<NodeFault>,
    pub injected_bug: Option<InjectedBug>,
    /// Print the timeline during the run.
    pub print: bool,
    /// Keep the end of the timeline for a failure report.
    pub keep_tail: bool,
}

impl SimConfig {
    /// Returns the default configuration for a seed: two clients per standard workload, and all
    /// faults.
    pub fn new(seed: u64) -> SimConfig {
        SimConfig {
            seed,
            commits: 1000,
            crashes: 3,
            driver: Driver::Sql,
            clients: Workload::STANDARD.into_iter().chain(Workload::STANDARD).collect(),
            faults: NodeFault::ALL.to_vec(),
            injected_bug: None,
            print: false,
            keep_tail: false,
        }
    }
}
