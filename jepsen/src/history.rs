//! The histories that workloads record for the checkers.
//!
//! An invocation is recorded before its request is sent, and its outcome after the response
//! arrives. An operation that has no outcome at the end was in flight during a fault, and may or
//! may not have taken effect.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::check::catch::FactHistory;
use crate::check::group::GroupHistory;
use crate::check::linearizability::Operation;
use crate::check::monotonic::CounterHistory;
use crate::check::serializability::VersionedTxn;
use crate::client::{OpError, Table};

/// The outcome of a transaction, as seen by its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// No definite response, for example because of a crash.
    Unknown,
    /// The commit was acknowledged.
    Committed,
    /// The transaction definitely had no effect.
    Aborted,
}

/// The timing and outcome of one transaction.
#[derive(Clone, Debug)]
pub struct Execution {
    /// Event number of the invocation.
    pub invoked: u64,
    /// Event number of the commit acknowledgement, if there was one.
    pub acknowledged: Option<u64>,
    pub outcome: Outcome,
    /// The node that the client was connected to.
    pub gateway: u64,
}

/// The real-time guarantee to check: which transactions must be ordered before those that start
/// after their acknowledgement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RealTimeOrder {
    /// All transactions. This holds with a single leaseholder.
    #[default]
    Global,
    /// Only transactions that share a key or a gateway. This is the guarantee with several
    /// leaseholders.
    SharedKeyOrGateway,
}

impl Execution {
    /// Creates the record of a transaction that is starting.
    pub fn start(invoked: u64, gateway: u64) -> Execution {
        Execution { invoked, acknowledged: None, outcome: Outcome::Unknown, gateway }
    }

    /// Records the result. A conflict or a constraint violation means that the transaction aborted.
    pub fn end(&mut self, acknowledged: u64, result: &Result<(), OpError>) {
        self.outcome = match result {
            Ok(()) => Outcome::Committed,
            Err(OpError::Retry(_) | OpError::Duplicate | OpError::ForeignKey) => Outcome::Aborted,
            Err(_) => Outcome::Unknown,
        };
        self.acknowledged = (self.outcome == Outcome::Committed).then_some(acknowledged);
    }
}

/// A transfer of the bank workload.
#[derive(Clone, Copy, Debug)]
pub struct Transfer {
    /// Source account.
    pub from: i64,
    /// Destination account.
    pub to: i64,
    pub amount: i64,
    pub outcome: Outcome,
}

/// A batch of the load workload: consecutive rows whose value is the batch number.
#[derive(Clone, Copy, Debug)]
pub struct Batch {
    pub table: Table,
    /// Key of its first row.
    pub first: i64,
    /// Number of rows.
    pub count: i64,
    /// `Aborted` means that the batch is absent: it was never loaded, or has since been removed.
    pub outcome: Outcome,
}

/// The history of one element of the set workload.
#[derive(Clone, Copy, Debug)]
pub struct Element {
    /// Outcome of its insert.
    pub inserted: Outcome,
    /// Outcome of its delete, if one was attempted.
    pub deleted: Option<Outcome>,
    /// Number of further inserts of the same key that may have taken effect.
    pub reinsertions: u32,
}

/// A job of the queue workload.
#[derive(Clone, Copy, Debug)]
pub struct Job {
    /// Outcome of its insert.
    pub added: Outcome,
    /// A worker has locked it or may have, whatever the outcome of that transaction.
    pub is_taken: bool,
    /// Its completion was acknowledged to a worker.
    pub is_done: bool,
}

/// Counts the queue workers' attempts to lock a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DequeueCounts {
    /// Attempts that have started.
    pub started: u64,
    /// Attempts whose result is known and whose transaction has ended.
    pub ended: u64,
}

/// All histories of one run.
#[derive(Default)]
pub struct Histories {
    /// The real-time guarantee that the histories must satisfy.
    pub real_time: RealTimeOrder,
    /// Register workload.
    pub operations: Vec<Operation>,
    /// Random read-write transactions.
    pub transactions: Vec<VersionedTxn>,
    /// Append workload.
    pub appends: Vec<crate::check::append::AppendTxn>,
    /// Bank workload, by transfer.
    pub transfers: BTreeMap<i64, Transfer>,
    /// Load workload, by number.
    pub batches: BTreeMap<i64, Batch>,
    /// Queue workload, by number.
    pub jobs: BTreeMap<i64, Job>,
    pub dequeues: DequeueCounts,
    /// Set workload, by key.
    pub elements: BTreeMap<i64, Element>,
    /// Long-fork and sequential workloads: the groups of each table, by number.
    pub groups: BTreeMap<Table, Vec<GroupHistory>>,
    /// Monotonic workload.
    pub counters: CounterHistory,
    /// Statements workload: the highest acknowledged value of each counter.
    pub tallies: [i64; crate::workload::statements::COUNTERS],
    /// Catch workload.
    pub facts: FactHistory,
    /// Full reads of the accounts table with their times, to be repeated as historical reads.
    pub snapshots: Vec<(String, Vec<(i64, i64)>)>,
    /// Anomalies that clients detected directly.
    pub violations: Vec<String>,
}

/// Records the histories and counters of a run. Shared by all its clients.
pub struct Recorder {
    events: AtomicU64,
    commits: AtomicU64,
    /// The commit count at which `enough` is notified.
    commit_target: AtomicU64,
    target_reached: Notify,
    conflicts: AtomicU64,
    unknown: AtomicU64,
    next_id: AtomicU64,
    is_node_up: Box<dyn Fn() -> bool + Send + Sync>,
    histories: Mutex<Histories>,
}

impl Recorder {
    /// Creates an empty history. `is_node_up` returns false once the node has crashed; responses
    /// that arrive then would never have reached a real client, and are ignored.
    pub fn new(is_node_up: impl Fn() -> bool + Send + Sync + 'static) -> Recorder {
        Recorder {
            events: AtomicU64::new(0),
            commits: AtomicU64::new(0),
            commit_target: AtomicU64::new(u64::MAX),
            target_reached: Notify::new(),
            conflicts: AtomicU64::new(0),
            unknown: AtomicU64::new(0),
            next_id: AtomicU64::new(1),
            is_node_up: Box::new(is_node_up),
            histories: Mutex::default(),
        }
    }

    /// Returns the next event number, which orders invocations and responses.
    pub fn next_event(&self) -> u64 {
        self.events.fetch_add(1, Ordering::SeqCst)
    }

    /// Returns a new unique number for use as a key or a value.
    pub fn unique(&self) -> i64 {
        self.next_id.fetch_add(1, Ordering::SeqCst) as i64
    }

    /// Records an invocation.
    pub fn invoke<T>(&self, record: impl FnOnce(&mut Histories) -> T) -> T {
        record(&mut self.histories.lock())
    }

    /// Records a response, unless the node has crashed.
    pub fn respond(&self, record: impl FnOnce(&mut Histories)) {
        if (self.is_node_up)() {
            record(&mut self.histories.lock());
        }
    }

    /// Counts an acknowledged writing transaction.
    pub fn count_commit(&self) {
        if (self.is_node_up)() {
            let commits = self.commits.fetch_add(1, Ordering::SeqCst) + 1;
            if commits == self.commit_target.load(Ordering::SeqCst) {
                self.target_reached.notify_one();
            }
        }
    }

    /// Sets the total number of commits that [`Recorder::wait_for_commit_target`] waits for.
    pub fn set_commit_target(&self, commits: u64) {
        self.commit_target.store(commits, Ordering::SeqCst);
    }

    /// Completes when the commit target is reached. May complete early.
    pub async fn wait_for_commit_target(&self) {
        self.target_reached.notified().await;
    }

    /// Counts a conflict reported to a client.
    pub fn count_conflict(&self) {
        self.conflicts.fetch_add(1, Ordering::SeqCst);
    }

    /// Counts a transaction with an unknown outcome.
    pub fn count_unknown(&self) {
        self.unknown.fetch_add(1, Ordering::SeqCst);
    }

    /// Returns the number of acknowledged writing transactions.
    pub fn commits(&self) -> u64 {
        self.commits.load(Ordering::SeqCst)
    }

    /// Returns the number of conflicts reported to clients.
    pub fn conflicts(&self) -> u64 {
        self.conflicts.load(Ordering::SeqCst)
    }

    /// Returns the number of transactions with an unknown outcome.
    pub fn unknowns(&self) -> u64 {
        self.unknown.load(Ordering::SeqCst)
    }

    /// Records an anomaly.
    pub fn report_violation(&self, message: String) {
        self.respond(|h| h.violations.push(message));
    }

    /// Returns true if an anomaly was recorded.
    pub fn is_violated(&self) -> bool {
        !self.histories.lock().violations.is_empty()
    }

    /// Gives read access to the histories.
    pub fn with<T>(&self, read: impl FnOnce(&Histories) -> T) -> T {
        read(&self.histories.lock())
    }
}
