//! The workloads. Each defines what its clients do, and the invariants that must hold whatever
//! faults are injected.

pub mod append;
pub mod bank;
pub mod catch;
pub mod cells;
pub mod foreign_keys;
pub mod groups;
pub mod load;
pub mod monotonic;
pub mod queue;
pub mod read_committed;
pub mod register;
pub mod set;
pub mod statements;
pub mod unique;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_kv::env::Runtime;
use cairn_kv::sim::SimRng;

use crate::client::{Client, OpError, Table};
use crate::history::Recorder;

/// The workload that a client runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Workload {
    /// Transfers between accounts; every snapshot has the same total.
    Bank,
    /// Reads and writes of single rows, which must be linearizable.
    Register,
    /// Inserts and deletes; the secondary index must match the table.
    Set,
    /// Random read-write transactions, which must be strictly serializable.
    Cells,
    /// Batches of rows loaded with COPY, each of which must be atomic.
    Load,
    /// The bank workload under READ COMMITTED.
    Committed,
    /// List appends, which must be strictly serializable.
    Append,
    /// A job queue; each job must be completed exactly once.
    Queue,
    /// Foreign keys; no reference may dangle.
    References,
    /// Rows written by separate transactions; all readers must see them appear in the same order.
    LongFork,
    /// Rows written sequentially by one client; no reader may see a later one without the earlier
    /// ones.
    Sequential,
    /// Counters raised above the maximum; no number is assigned twice, and no counter decreases.
    Monotonic,
    /// Claims on unique names; no name may have two owners.
    Unique,
    /// Transactions that also observe data through caught errors and conflicts; they must be
    /// serializable.
    Catch,
    /// Single statements that read several tables; each must see one current snapshot.
    Statements,
}

/// A key at which a table or an index can be split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SplitPoint {
    /// In a table, before this value of `k`.
    Rows(&'static str, i64),
    /// In an index, before this value of `v`.
    Index(&'static str, i64),
}

impl SplitPoint {
    /// Returns the statement that splits here. If `new_shard` is set, the right side becomes a new
    /// shard.
    pub fn to_split_sql(self, new_shard: bool) -> String {
        self.to_sql("SPLIT") + if new_shard { " WITH NEW SHARD" } else { "" }
    }

    /// Returns the statement that removes a split here.
    pub fn to_merge_sql(self) -> String {
        self.to_sql("MERGE")
    }

    fn to_sql(self, action: &str) -> String {
        let (kind, name, at) = match self {
            SplitPoint::Rows(table, at) => ("TABLE", table, at),
            SplitPoint::Index(index, at) => ("INDEX", index, at),
        };
        format!("ALTER {kind} {name} {action} AT VALUES ({at})")
    }
}

impl Workload {
    /// The workloads that every driver supports, and whose tables every run creates.
    pub const STANDARD: [Workload; 8] = [
        Workload::Bank,
        Workload::Register,
        Workload::Set,
        Workload::Cells,
        Workload::Load,
        Workload::Committed,
        Workload::Append,
        Workload::Queue,
    ];

    /// Returns split points that make this workload's transactions span several ranges. The first
    /// is in a table; starting a new shard there makes them span several shards.
    pub const fn split_points(self) -> &'static [SplitPoint] {
        use SplitPoint::{Index, Rows};
        use groups::PARTITION_SIZE;
        const LAST_PART: i64 = 2 * PARTITION_SIZE;
        match self {
            Workload::Bank | Workload::Committed => {
                &[Rows("accounts", 5), Rows("accounts", 8), Index("accounts_v", 1_000), Rows("ledger", 0)]
            }
            Workload::Register => &[Rows("registers", 2), Rows("registers", 4)],
            Workload::Set => &[Rows("items", 30), Rows("items", 300), Index("items_v", 3)],
            Workload::Cells => &[Rows("cells", 5), Rows("cells", 9), Rows("cells", 3)],
            Workload::Load => &[Rows("loads", 0), Index("loads_v", 50)],
            Workload::Append => &[Rows("lists", 2), Rows("lists", 4), Rows("lists", 5)],
            Workload::Queue => &[Rows("jobs", 30), Rows("jobs", 300), Index("jobs_v", 0), Rows("done", 0)],
            Workload::References => {
                &[Rows("parents", 2), Rows("children", 6), Index("children_v", 2), Rows("heirs", 6)]
            }
            Workload::LongFork => &[Rows("forks", PARTITION_SIZE), Rows("forks", LAST_PART)],
            Workload::Sequential => &[Rows("chains", PARTITION_SIZE), Rows("chains", LAST_PART)],
            Workload::Monotonic => &[Rows("counters", 1), Rows("counters", 3)],
            Workload::Unique => {
                &[Rows("names", PARTITION_SIZE), Rows("names", LAST_PART), Index("names_v", 3)]
            }
            Workload::Catch => &[
                Rows("facts", PARTITION_SIZE),
                Index("facts_v", 0),
                Index("ties_v", 0),
                Rows("ties", PARTITION_SIZE),
                Rows("posts", 0),
            ],
            Workload::Statements => {
                &[Rows("tallies", 3), Rows("mirrors", 0), Index("mirrors_v", 0), Rows("probes", 0)]
            }
        }
    }
}

/// Returns the distinct split points of `workloads` in two lists: the first point of each workload,
/// and the rest. With `by_index`, index split points go into the first list, after their table's.
pub fn split_points(workloads: &[Workload], by_index: bool) -> (Vec<SplitPoint>, Vec<SplitPoint>) {
    let (mut firsts, mut others) = (Vec::new(), Vec::new());
    for points in workloads.iter().map(|workload| workload.split_points()) {
        if !firsts.contains(&points[0]) {
            firsts.push(points[0]);
            for point in &points[1..] {
                match point {
                    SplitPoint::Index(..) if by_index => firsts.push(*point),
                    _ => others.push(*point),
                }
            }
        }
    }
    (firsts, others)
}

/// Returns the distinct workloads that create their own tables.
fn non_standard(workloads: &[Workload]) -> BTreeSet<Workload> {
    workloads.iter().copied().filter(|workload| !Workload::STANDARD.contains(workload)).collect()
}

/// The state of a client's task, other than its connection.
#[derive(Clone)]
pub struct ClientContext {
    pub recorder: Arc<Recorder>,
    /// This client's random choices.
    pub rng: Arc<SimRng>,
    /// Used for sleeping.
    pub runtime: Arc<dyn Runtime>,
    /// Clients stop when this is set.
    pub stop: Arc<AtomicBool>,
    /// Makes the queue and bank workloads also use their indexes in SQL. If false, they consume no
    /// random numbers for that choice, so existing seeds are unaffected.
    pub by_index: bool,
}

impl ClientContext {
    pub fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::SeqCst)
    }

    /// Sleeps for a random time of up to `max_delay`.
    pub async fn pause(&self, max_delay: Duration) {
        let micros = self.rng.below(max_delay.as_micros() as u64 + 1);
        self.runtime.sleep(Duration::from_micros(micros)).await;
    }
}

/// Creates the tables of `workloads` and their initial rows. Call this once, before injecting
/// faults. For `by_index`, see [`ClientContext`].
pub async fn set_up<C: Client>(
    client: &mut C,
    workloads: &[Workload],
    by_index: bool,
) -> Result<(), OpError> {
    client.create_tables().await?;
    if by_index && workloads.contains(&Workload::Queue) {
        queue::create_index(client).await?;
    }
    for workload in non_standard(workloads) {
        match workload {
            Workload::References => foreign_keys::set_up(client).await?,
            Workload::LongFork => groups::set_up(client, Table::Forks).await?,
            Workload::Sequential => groups::set_up(client, Table::Chains).await?,
            Workload::Monotonic => monotonic::set_up(client).await?,
            Workload::Unique => unique::set_up(client).await?,
            Workload::Catch => catch::set_up(client).await?,
            Workload::Statements => statements::set_up(client).await?,
            standard => unreachable!("{standard:?} uses the standard tables"),
        }
    }
    client.begin().await?;
    bank::set_up(client).await?;
    register::set_up(client).await?;
    append::set_up(client).await?;
    client.commit().await
}

/// Runs a client until it is stopped, gets an unknown outcome, or hits an unexpected error.
pub async fn run<C: Client>(
    workload: Workload,
    client: &mut C,
    context: &ClientContext,
) -> Result<(), OpError> {
    while !context.is_stopped() {
        match cairn_kv::outlined(step(workload, client, context)).await {
            Ok(()) => {}
            Err(OpError::Retry(_)) => {
                context.recorder.count_conflict();
                client.rollback().await;
            }
            Err(failure) => {
                client.rollback().await;
                return Err(failure);
            }
        }
    }
    Ok(())
}

/// Rolls back after a failed step, and counts a conflict or an unknown outcome. Returns any other
/// error. Used by clients that continue after unknown outcomes.
pub async fn handle_step_result<C: Client>(
    step: Result<(), OpError>,
    client: &mut C,
    recorder: &Recorder,
) -> Result<(), OpError> {
    let Err(failure) = step else { return Ok(()) };
    client.rollback().await;
    match failure {
        OpError::Retry(_) => recorder.count_conflict(),
        OpError::Unknown(_) => recorder.count_unknown(),
        failure => return Err(failure),
    }
    Ok(())
}

/// Runs one step of a workload. After an error, a transaction may still be open.
pub async fn step<C: Client>(
    workload: Workload,
    client: &mut C,
    context: &ClientContext,
) -> Result<(), OpError> {
    match workload {
        Workload::Bank => bank::step(client, context).await,
        Workload::Register => register::step(client, context).await,
        Workload::Set => set::step(client, context).await,
        Workload::Cells => cells::step(client, context).await,
        Workload::Load => load::step(client, context).await,
        Workload::Committed => read_committed::step(client, context).await,
        Workload::Append => append::step(client, context).await,
        Workload::Queue => queue::step(client, context).await,
        Workload::References => foreign_keys::step(client, context).await,
        Workload::LongFork => groups::long_fork_step(client, context).await,
        Workload::Sequential => groups::sequential_step(client, context).await,
        Workload::Monotonic => monotonic::step(client, context).await,
        Workload::Unique => unique::step(client, context).await,
        Workload::Catch => catch::step(client, context).await,
        Workload::Statements => statements::step(client, context).await,
    }
}

/// Checks the final state of `workloads` and all histories. The node must be healthy and idle.
pub async fn check<C: Client>(
    client: &mut C,
    recorder: &Recorder,
    workloads: &[Workload],
) -> Result<(), String> {
    for workload in Workload::STANDARD {
        if workload != Workload::Committed {
            cairn_kv::outlined(check_state(workload, client, recorder)).await?;
        }
    }
    for workload in non_standard(workloads) {
        cairn_kv::outlined(check_state(workload, client, recorder)).await?;
    }
    check_histories(recorder)
}

/// Checks the final state and the history of one workload that has its own `recorder`.
pub async fn check_one<C: Client>(
    workload: Workload,
    client: &mut C,
    recorder: &Recorder,
) -> Result<(), String> {
    cairn_kv::outlined(check_state(workload, client, recorder)).await?;
    check_histories(recorder)
}

async fn check_state<C: Client>(
    workload: Workload,
    client: &mut C,
    recorder: &Recorder,
) -> Result<(), String> {
    let checked = match workload {
        // These two share the accounts and the ledger.
        Workload::Bank | Workload::Committed => bank::check(client, recorder).await,
        Workload::Register => register::check(client, recorder).await,
        Workload::Set => set::check(client, recorder).await,
        Workload::Cells => cells::check(client, recorder).await,
        Workload::Load => load::check(client, recorder).await,
        Workload::Append => append::check(client, recorder).await,
        Workload::Queue => queue::check(client, recorder).await,
        Workload::References => foreign_keys::check(client, recorder).await,
        Workload::LongFork => groups::check(client, recorder, Table::Forks).await,
        Workload::Sequential => groups::check(client, recorder, Table::Chains).await,
        Workload::Monotonic => monotonic::check(client, recorder).await,
        Workload::Unique => unique::check(client, recorder).await,
        Workload::Catch => catch::check(client, recorder).await,
        Workload::Statements => statements::check(client, recorder).await,
    };
    checked.map_err(|failure| format!("the final check failed: {failure}"))
}

/// Checks all histories, and fails if a client has reported a violation.
pub fn check_histories(recorder: &Recorder) -> Result<(), String> {
    recorder.with(|histories| {
        let history = crate::check::linearizability::check(&histories.operations, register::INITIAL)
            .and_then(|()| crate::check::serializability::check(&histories.transactions, histories.real_time))
            .and_then(|()| crate::check::append::check(&histories.appends, histories.real_time))
            .and_then(|()| crate::check::catch::check(&histories.facts.transactions));
        match (&histories.violations[..], history) {
            ([], history) => history,
            ([only], Ok(())) => Err(only.clone()),
            ([first, others @ ..], Ok(())) => Err(format!("{first}, and {} more", others.len())),
            ([first, ..], Err(anomaly)) => Err(format!("{first}, and {anomaly}")),
        }
    })
}
