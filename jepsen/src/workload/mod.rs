//! Workloads: what clients do, and what must hold at the end whatever was done to the node.

pub mod append;
pub mod bank;
pub mod catch;
pub mod cells;
pub mod committed;
pub mod groups;
pub mod load;
pub mod monotonic;
pub mod queue;
pub mod references;
pub mod register;
pub mod set;
pub mod unique;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_kv::seam::Runtime;
use cairn_kv::sim::SimRng;

use crate::client::{Client, Failure, Table};
use crate::history::Recorder;

/// Which workload a client runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Workload {
    /// Transfers; every snapshot has the same sum.
    Bank,
    /// Single rows, linearizable.
    Register,
    /// Insertions and deletions; the secondary index agrees.
    Set,
    /// Random transactions, strictly serializable.
    Cells,
    /// Batches of rows by COPY, as a whole or not at all.
    Load,
    /// The bank under READ COMMITTED.
    Committed,
    /// Lists that grow, strictly serializable.
    Append,
    /// Jobs that wait, each done exactly once.
    Queue,
    /// Foreign keys; nothing refers to what is not there.
    References,
    /// Rows that are written each by itself; all readers see them come in one order.
    LongFork,
    /// Rows that one client writes one after the other; nobody sees a later one without the earlier ones.
    Sequential,
    /// Counters that are raised above all others; no number is given twice, none goes back.
    Monotonic,
    /// Names that are claimed; none has two owners.
    Unique,
    /// Facts that are learnt from errors and conflicts, too; serializable.
    Catch,
}

/// Where a table or an index is split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// Before a value of `k`.
    Rows(&'static str, i64),
    /// Before a value of `v`.
    Index(&'static str, i64),
}

impl Place {
    /// The statement that splits there; `apart`: what lies behind gets a lease of its own.
    pub fn split(self, apart: bool) -> String {
        let (kind, name, at) = match self {
            Place::Rows(table, at) => ("TABLE", table, at),
            Place::Index(index, at) => ("INDEX", index, at),
        };
        format!("ALTER {kind} {name} SPLIT AT VALUES ({at}){}", if apart { " APART" } else { "" })
    }
}

impl Workload {
    /// Those that any client can run, and whose tables are always there.
    pub const USUAL: [Workload; 8] = [
        Workload::Bank,
        Workload::Register,
        Workload::Set,
        Workload::Cells,
        Workload::Load,
        Workload::Committed,
        Workload::Append,
        Workload::Queue,
    ];

    /// Where splits have its transactions go over several ranges. The first is among rows: split apart, it has them go over
    /// several crews.
    pub const fn places(self) -> &'static [Place] {
        use Place::{Index, Rows};
        use groups::PART;
        const LAST_PART: i64 = 2 * PART;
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
            Workload::LongFork => &[Rows("forks", PART), Rows("forks", LAST_PART)],
            Workload::Sequential => &[Rows("chains", PART), Rows("chains", LAST_PART)],
            Workload::Monotonic => &[Rows("counters", 1), Rows("counters", 3)],
            Workload::Unique => &[Rows("names", PART), Rows("names", LAST_PART), Index("names_v", 3)],
            Workload::Catch => &[
                Rows("facts", PART),
                Index("facts_v", 0),
                Index("ties_v", 0),
                Rows("ties", PART),
                Rows("posts", 0),
            ],
        }
    }
}

/// The places of `workloads`, each once: the first ones of all, and the others. `by_index`: a place in an index is among
/// the first ones, behind that of its rows.
pub fn places(workloads: &[Workload], by_index: bool) -> (Vec<Place>, Vec<Place>) {
    let (mut firsts, mut others) = (Vec::new(), Vec::new());
    for places in workloads.iter().map(|workload| workload.places()) {
        if !firsts.contains(&places[0]) {
            firsts.push(places[0]);
            for place in &places[1..] {
                match place {
                    Place::Index(..) if by_index => firsts.push(*place),
                    _ => others.push(*place),
                }
            }
        }
    }
    (firsts, others)
}

/// Those of `workloads` that have tables of their own, each once.
fn unusual(workloads: &[Workload]) -> BTreeSet<Workload> {
    workloads.iter().copied().filter(|workload| !Workload::USUAL.contains(workload)).collect()
}

/// What a client's task has besides its connection.
#[derive(Clone)]
pub struct Context {
    /// Shared histories.
    pub recorder: Arc<Recorder>,
    /// This client's choices.
    pub rng: Arc<SimRng>,
    /// For pauses.
    pub runtime: Arc<dyn Runtime>,
    /// Clients end when it is set.
    pub stop: Arc<AtomicBool>,
    /// Queue and bank go by their indexes, too, in SQL. Without it nothing is drawn for that, so seeds stay what they are.
    pub by_index: bool,
}

impl Context {
    /// Whether clients are to end.
    pub fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::SeqCst)
    }

    /// Waits for a random time.
    pub async fn pause(&self, most: Duration) {
        let micros = self.rng.below(most.as_micros() as u64 + 1);
        self.runtime.sleep(Duration::from_micros(micros)).await;
    }
}

/// Creates the tables of `workloads` and their first rows. Run once, without faults. `by_index`: as in [`Context`].
pub async fn set_up<C: Client>(
    client: &mut C,
    workloads: &[Workload],
    by_index: bool,
) -> Result<(), Failure> {
    client.create_tables().await?;
    if by_index && workloads.contains(&Workload::Queue) {
        queue::create_index(client).await?;
    }
    for workload in unusual(workloads) {
        match workload {
            Workload::References => references::set_up(client).await?,
            Workload::LongFork => groups::set_up(client, Table::Forks).await?,
            Workload::Sequential => groups::set_up(client, Table::Chains).await?,
            Workload::Monotonic => monotonic::set_up(client).await?,
            Workload::Unique => unique::set_up(client).await?,
            Workload::Catch => catch::set_up(client).await?,
            usual => unreachable!("{usual:?} has its tables"),
        }
    }
    client.begin().await?;
    bank::set_up(client).await?;
    register::set_up(client).await?;
    append::set_up(client).await?;
    client.commit().await
}

/// Runs a client until it is told to stop, an outcome is unknown, or something is wrong.
pub async fn run<C: Client>(workload: Workload, client: &mut C, context: &Context) -> Result<(), Failure> {
    while !context.is_stopped() {
        match step(workload, client, context).await {
            Ok(()) => {}
            Err(Failure::Retry(_)) => {
                context.recorder.conflict();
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

/// Counts the conflict, or the unknown outcome, that a step of `client` ended with, and rolls back; what is neither is
/// given back. For clients that go on.
pub async fn settle<C: Client>(
    step: Result<(), Failure>,
    client: &mut C,
    recorder: &Recorder,
) -> Result<(), Failure> {
    let Err(failure) = step else { return Ok(()) };
    client.rollback().await;
    match failure {
        Failure::Retry(_) => recorder.conflict(),
        Failure::Unknown(_) => recorder.unknown(),
        failure => return Err(failure),
    }
    Ok(())
}

/// One step of a client; after a failure a transaction may be open.
pub async fn step<C: Client>(workload: Workload, client: &mut C, context: &Context) -> Result<(), Failure> {
    match workload {
        Workload::Bank => bank::step(client, context).await,
        Workload::Register => register::step(client, context).await,
        Workload::Set => set::step(client, context).await,
        Workload::Cells => cells::step(client, context).await,
        Workload::Load => load::step(client, context).await,
        Workload::Committed => committed::step(client, context).await,
        Workload::Append => append::step(client, context).await,
        Workload::Queue => queue::step(client, context).await,
        Workload::References => references::step(client, context).await,
        Workload::LongFork => groups::fork(client, context).await,
        Workload::Sequential => groups::chain(client, context).await,
        Workload::Monotonic => monotonic::step(client, context).await,
        Workload::Unique => unique::step(client, context).await,
        Workload::Catch => catch::step(client, context).await,
    }
}

/// Checks the final state of `workloads` and all histories. Runs on a quiet, healthy node.
pub async fn check<C: Client>(
    client: &mut C,
    recorder: &Recorder,
    workloads: &[Workload],
) -> Result<(), String> {
    for workload in Workload::USUAL {
        if workload != Workload::Committed {
            check_state(workload, client, recorder).await?;
        }
    }
    for workload in unusual(workloads) {
        check_state(workload, client, recorder).await?;
    }
    check_histories(recorder)
}

/// Checks the final state and the history of one workload, which `recorder` has alone.
pub async fn check_one<C: Client>(
    workload: Workload,
    client: &mut C,
    recorder: &Recorder,
) -> Result<(), String> {
    check_state(workload, client, recorder).await?;
    check_histories(recorder)
}

async fn check_state<C: Client>(
    workload: Workload,
    client: &mut C,
    recorder: &Recorder,
) -> Result<(), String> {
    let checked = match workload {
        // Their customers share accounts and ledger.
        Workload::Bank | Workload::Committed => bank::check(client, recorder).await,
        Workload::Register => register::check(client, recorder).await,
        Workload::Set => set::check(client, recorder).await,
        Workload::Cells => cells::check(client, recorder).await,
        Workload::Load => load::check(client, recorder).await,
        Workload::Append => append::check(client, recorder).await,
        Workload::Queue => queue::check(client, recorder).await,
        Workload::References => references::check(client, recorder).await,
        Workload::LongFork => groups::check(client, recorder, Table::Forks).await,
        Workload::Sequential => groups::check(client, recorder, Table::Chains).await,
        Workload::Monotonic => monotonic::check(client, recorder).await,
        Workload::Unique => unique::check(client, recorder).await,
        Workload::Catch => catch::check(client, recorder).await,
    };
    checked.map_err(|failure| format!("the final check failed: {failure}"))
}

fn check_histories(recorder: &Recorder) -> Result<(), String> {
    recorder.with(|histories| {
        let history = crate::check::linear::check(&histories.operations, register::INITIAL)
            .and_then(|()| crate::check::serial::check(&histories.transactions, histories.real_time))
            .and_then(|()| crate::check::append::check(&histories.appends, histories.real_time))
            .and_then(|()| crate::check::catch::check(&histories.facts.transactions));
        match (&histories.violations[..], history) {
            ([], history) => history,
            ([only], Ok(())) => Err(only.clone()),
            ([first, others @ ..], Ok(())) => Err(format!("{first}, and {} more", others.len())),
            ([first, ..], Err(wrong)) => Err(format!("{first}, and {wrong}")),
        }
    })
}
