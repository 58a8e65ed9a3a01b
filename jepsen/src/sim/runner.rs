//! Runs one single-node simulation: a series of incarnations that end in crashes, then the final
//! checks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_kv::engine::Cf;
use cairn_kv::env::Runtime;
use cairn_kv::sim::{Digest, DiskFaults, Machine, SimRng, Stopped, Timeline};
use cairn_server::node::layers::Layers;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::config::{Driver, NodeFault, SimConfig};
use super::kv_client::KvClient;
use super::node::{self, SizeProfile};
use super::on_own_thread;
use super::sql_client::SqlClient;
use super::traced_client::TracedClient;
use crate::client::{Client, OpError};
use crate::history::Recorder;
use crate::workload::{self, ClientContext, Workload};

/// Virtual time within which an incarnation must reach its commit target.
const INCARNATION_TIME_LIMIT: Duration = Duration::from_secs(60);

/// Maximum number of ranges. Split keys are chosen among the first `SPLIT_KEY_CHOICES` keys.
const MAX_RANGES: usize = 12;
const SPLIT_KEY_CHOICES: u64 = 400;

/// The result of a simulation.
#[derive(Debug)]
pub struct SimReport {
    pub seed: u64,
    /// Acknowledged writing transactions.
    pub commits: u64,
    /// Conflicts reported to clients.
    pub conflicts: u64,
    pub crashes: u64,
    /// Hash of all trace events.
    pub digest: Digest,
    /// Number of trace events.
    pub events: u64,
    pub virtual_time: Duration,
    /// The first violation, if any.
    pub failure: Option<String>,
    /// The end of the timeline, if it was kept.
    pub tail: Vec<String>,
}

/// Runs a simulation on this thread.
pub fn run(config: &SimConfig) -> SimReport {
    let machine = Arc::new(Machine::new(config.seed));
    if config.print {
        machine.env.trace.set_timeline(Timeline::Print);
    } else if config.keep_tail {
        machine.env.trace.set_timeline(Timeline::Tail);
    }
    let executor = machine.env.executor.clone();
    let mut run = SimRun {
        recorder: Arc::new(Recorder::new(move || executor.is_powered())),
        rng: Arc::new(SimRng::stream(config.seed, "nemesis")),
        crashes: 0,
        sizes: SizeProfile::Small { buffer: None },
        plan: config,
        machine: Arc::clone(&machine),
    };
    let failure = run.run_all().err();
    let (digest, events) = machine.env.trace.digest();
    SimReport {
        seed: config.seed,
        commits: run.recorder.commits(),
        conflicts: run.recorder.conflicts(),
        crashes: run.crashes,
        digest,
        events,
        virtual_time: Duration::from_nanos(machine.env.clock.now_nanos()),
        failure,
        tail: machine.env.trace.tail(),
    }
}

/// Runs a simulation on its own thread. A panic in the node is reported as a failure.
pub fn run_isolated(config: &SimConfig) -> SimReport {
    let owned = config.clone();
    on_own_thread(config.seed, move || run(&owned)).unwrap_or_else(|panic| SimReport {
        seed: config.seed,
        commits: 0,
        conflicts: 0,
        crashes: 0,
        digest: Digest::default(),
        events: 0,
        virtual_time: Duration::ZERO,
        failure: Some(panic),
        tail: Vec::new(),
    })
}

struct SimRun<'a> {
    plan: &'a SimConfig,
    machine: Arc<Machine>,
    recorder: Arc<Recorder>,
    rng: Arc<SimRng>,
    crashes: u64,
    sizes: SizeProfile,
}

impl SimRun<'_> {
    fn run_all(&mut self) -> Result<(), String> {
        // Some runs have a slow disk, so more virtual time passes and more commits share a sync.
        if self.rng.one_in(3) {
            self.machine.env.disk.set_sync_nanos(500_000, 5_000_000);
        }
        // In some runs, the write buffer is so small that transactions of a few rows write intents.
        self.sizes = SizeProfile::Small { buffer: *self.rng.choose(&[None, None, Some(200), Some(60)]) };
        self.set_up()?;
        let incarnations = u64::from(self.plan.crashes) + self.rng.below(3);
        for incarnation in 0..incarnations {
            self.run_until_commits(self.plan.commits * (incarnation + 1) / (incarnations + 1), false)?;
        }
        self.run_until_commits(self.plan.commits, true)?;
        let (commits, crashes) = (self.recorder.commits(), self.crashes);
        assert!(
            commits >= self.plan.commits && crashes >= u64::from(self.plan.crashes),
            "only {commits} commits and {crashes} crashes"
        );
        Ok(())
    }

    fn set_up(&mut self) -> Result<(), String> {
        let (machine, config, sizes) = (Arc::clone(&self.machine), self.plan, self.sizes);
        let set_up = async {
            let node = node::open(&machine, sizes, config.injected_bug).await?;
            let result = match config.driver {
                Driver::Sql => workload::set_up(&mut sql_client(&node, 1)?, &config.clients, false).await,
                Driver::Kv => workload::set_up(&mut KvClient::new(&node.db), &config.clients, false).await,
            };
            result.map_err(|failure| format!("set-up: {failure}"))
        };
        self.set_time_limit();
        match machine.env.run(set_up) {
            Ok(result) => result?,
            Err(stopped) => return Err(format!("set-up: {stopped:?}")),
        }
        machine.env.crash();
        Ok(())
    }

    /// Runs incarnations until `commits` commits are reached in total. Ends with a crash, or with
    /// the final checks if `last` is set.
    fn run_until_commits(&mut self, commits: u64, last: bool) -> Result<(), String> {
        let machine = Arc::clone(&self.machine);
        loop {
            // Sometimes crash during recovery too, but not always, so that the run makes progress.
            if self.crashes > 0 && self.rng.one_in(3) {
                self.schedule_crash(400, 80);
            }
            self.set_time_limit();
            self.recorder.set_commit_target(commits);
            let incarnation = Arc::new(Incarnation {
                machine: Arc::clone(&machine),
                recorder: Arc::clone(&self.recorder),
                rng: Arc::clone(&self.rng),
                faults: self.plan.faults.clone(),
                commits,
                last,
                stop: Arc::new(AtomicBool::new(false)),
                io_fault: AtomicBool::new(false),
                clients: AtomicU64::new(0),
                client_ended: Notify::new(),
                unknown: Mutex::new(None),
            });
            let result = machine.env.run(run_incarnation(Arc::clone(&incarnation), self.plan, self.sizes));
            machine.env.disk.set_faults(DiskFaults::default());
            match result {
                Ok(Ok(IncarnationEnd::Checked)) => return Ok(()),
                Ok(Ok(IncarnationEnd::StoreFailed)) => {
                    // The store stopped itself, as it must after a failed write.
                    machine.env.crash();
                    self.crashes += 1;
                }
                Ok(Err(failure)) => return Err(failure),
                Err(Stopped::Crashed) => {
                    self.crashes += 1;
                    if self.recorder.commits() >= commits && !last {
                        return Ok(());
                    }
                }
                Err(stopped) => return Err(format!("the node hangs: {stopped:?}")),
            }
        }
    }

    fn set_time_limit(&self) {
        self.machine.env.executor.set_time_limit(Some(INCARNATION_TIME_LIMIT));
    }

    fn schedule_crash(&self, polls: u64, operations: u64) {
        schedule_crash(&self.machine, &self.rng, polls, operations);
    }
}

fn schedule_crash(machine: &Machine, rng: &SimRng, polls: u64, operations: u64) {
    if rng.one_in(2) {
        machine.env.crash_after_polls(rng.below(polls));
    } else {
        machine.env.crash_after_operations(rng.below(operations) as u32);
    }
}

/// State shared by the tasks of one incarnation: one run of the node, from opening its store to a
/// crash.
struct Incarnation {
    machine: Arc<Machine>,
    recorder: Arc<Recorder>,
    rng: Arc<SimRng>,
    faults: Vec<NodeFault>,
    /// Total number of commits after which this incarnation ends.
    commits: u64,
    last: bool,
    stop: Arc<AtomicBool>,
    /// Set once a write or sync failure has been injected.
    io_fault: AtomicBool,
    /// Number of clients that are still running.
    clients: AtomicU64,
    client_ended: Notify,
    /// The first unknown outcome reported to a client.
    unknown: Mutex<Option<String>>,
}

/// How an incarnation ends, other than by a crash.
enum IncarnationEnd {
    /// The final checks passed.
    Checked,
    /// The store stopped after a disk failure.
    StoreFailed,
}

async fn run_incarnation(
    incarnation: Arc<Incarnation>,
    config: &SimConfig,
    sizes: SizeProfile,
) -> Result<IncarnationEnd, String> {
    let node = Arc::new(node::open(&incarnation.machine, sizes, config.injected_bug).await?);
    let runtime = Arc::clone(&node.store.env().runtime);
    incarnation.clients.store(config.clients.len() as u64, Ordering::SeqCst);
    for (number, workload) in config.clients.iter().enumerate() {
        let id = number as u32 + 1;
        let context = ClientContext {
            recorder: Arc::clone(&incarnation.recorder),
            rng: Arc::new(SimRng::new(incarnation.rng.draw())),
            runtime: Arc::clone(&runtime),
            stop: Arc::clone(&incarnation.stop),
            by_index: false,
        };
        let incarnation = Arc::clone(&incarnation);
        match config.driver {
            Driver::Sql => {
                let client =
                    TracedClient::new(sql_client(&node, id)?, incarnation.machine.env.trace.clone(), id);
                runtime.spawn("client", Box::pin(run_client(incarnation, *workload, client, context)));
            }
            Driver::Kv => {
                let client =
                    TracedClient::new(KvClient::new(&node.db), incarnation.machine.env.trace.clone(), id);
                runtime.spawn("client", Box::pin(run_client(incarnation, *workload, client, context)));
            }
        }
    }
    if config.driver == Driver::Sql && config.faults.contains(&NodeFault::Ddl) {
        incarnation.clients.fetch_add(1, Ordering::SeqCst);
        let client = sql_client(&node, 900)?;
        runtime.spawn("ddl", rebuild_index(Arc::clone(&incarnation), client, Arc::clone(&runtime)));
    }
    runtime.spawn("nemesis", nemesis(Arc::clone(&incarnation), Arc::clone(&node), Arc::clone(&runtime)));
    tokio::select! {
        biased;
        () = all_clients_ended(&incarnation) => {}
        reason = node.store.failed() => {
            if !incarnation.io_fault.load(Ordering::SeqCst) {
                return Err(format!("the store stopped without a disk failure: {reason}"));
            }
            // The process would exit shortly, ending all sessions whatever they are waiting for.
            runtime.sleep(Duration::from_micros(incarnation.rng.below(3_000))).await;
            return Ok(IncarnationEnd::StoreFailed);
        }
    }
    if let Some(unknown) = incarnation.unknown.lock().take() {
        return Err(format!("a client got an unknown outcome without a crash: {unknown}"));
    }
    match config.driver {
        Driver::Sql => {
            workload::check(&mut sql_client(&node, 1000)?, &incarnation.recorder, &config.clients).await?;
        }
        Driver::Kv => {
            workload::check(&mut KvClient::new(&node.db), &incarnation.recorder, &config.clients).await?
        }
    }
    Ok(IncarnationEnd::Checked)
}

async fn all_clients_ended(incarnation: &Incarnation) {
    loop {
        let ended = incarnation.client_ended.notified();
        if incarnation.clients.load(Ordering::SeqCst) == 0 {
            return;
        }
        ended.await;
    }
}

async fn run_client<C: Client>(
    incarnation: Arc<Incarnation>,
    workload: Workload,
    mut client: C,
    context: ClientContext,
) {
    match workload::run(workload, &mut client, &context).await {
        Ok(()) => {}
        Err(OpError::Unknown(reason)) => {
            incarnation.unknown.lock().get_or_insert(reason);
        }
        Err(failure) => {
            incarnation.recorder.report_violation(format!("{workload:?}: {failure}"));
            incarnation.stop.store(true, Ordering::SeqCst);
        }
    }
    drop(client);
    incarnation.clients.fetch_sub(1, Ordering::SeqCst);
    incarnation.client_ended.notify_one();
}

/// Injects random faults. Once the commit target is reached, schedules a crash or stops the
/// clients.
#[boxed]
async fn nemesis(incarnation: Arc<Incarnation>, node: Arc<Layers>, runtime: Arc<dyn Runtime>) {
    let rng = &incarnation.rng;
    let trace = &incarnation.machine.env.trace;
    loop {
        let mut pause = runtime.sleep(Duration::from_micros(rng.between(100, 30_000)));
        tokio::select! {
            biased;
            () = incarnation.recorder.wait_for_commit_target() => {}
            () = &mut pause => {}
        }
        if incarnation.recorder.is_violated() || node.store.failure().is_some() {
            break;
        }
        if incarnation.recorder.commits() >= incarnation.commits {
            if incarnation.last {
                break;
            }
            schedule_crash(&incarnation.machine, rng, 600, 200);
            // The crash ends this task.
            std::future::pending::<()>().await;
        }
        let fault = if incarnation.faults.is_empty() { None } else { Some(*rng.choose(&incarnation.faults)) };
        match fault {
            Some(NodeFault::Clock) => {
                let max_jump = *rng.choose(&[1_000, 100_000, 3_000_000, 20_000_000]);
                incarnation.machine.env.clock.jump(rng.between(0, 2 * max_jump) as i64 - max_jump as i64);
            }
            Some(NodeFault::Flush) => {
                trace.note("nemesis", || "flush".into());
                // A failure stops the store, which the next iteration detects.
                let _ = node.store.flush().await;
                if rng.one_in(3) {
                    compact(&node, &*runtime, *rng.choose(&[Cf::Data, Cf::History, Cf::Local])).await;
                }
            }
            Some(NodeFault::Gc) if rng.one_in(2) => {
                trace.note("nemesis", || "collect garbage".into());
                let _ = node.db.collect_all_garbage(&cairn_txn::CancelToken::default()).await;
            }
            Some(NodeFault::Split) if node.store.ranges().iter().len() < MAX_RANGES => {
                if let Some(at) = random_key(&node, rng) {
                    trace.note("nemesis", || format!("split before {}", at.escape_ascii()));
                    let _ = node.db.split(&at).await;
                }
            }
            Some(NodeFault::Cancel) => {
                let sessions: Vec<_> = node.sql.sessions().into_iter().collect();
                if !sessions.is_empty() {
                    let (id, session) = rng.choose(&sessions);
                    trace.note("nemesis", || format!("cancel {id}"));
                    session.cancel.cancel();
                }
            }
            Some(NodeFault::Io) if rng.one_in(20) && !incarnation.last => {
                incarnation.io_fault.store(true, Ordering::SeqCst);
                let after = Some(rng.below(30));
                let faults = if rng.one_in(2) {
                    DiskFaults { write_error_after: after, ..DiskFaults::default() }
                } else {
                    DiskFaults { sync_error_after: after, ..DiskFaults::default() }
                };
                trace.note("nemesis", || format!("{faults:?}"));
                incarnation.machine.env.disk.set_faults(faults);
            }
            _ => {}
        }
    }
    incarnation.stop.store(true, Ordering::SeqCst);
}

/// Returns one of the first keys, which belong to the catalog or the workloads' tables.
fn random_key(node: &Layers, rng: &SimRng) -> Option<Bytes> {
    let mut iter = node.store.engine().iter(Cf::Data, b"", b"").ok()?;
    iter.seek_to_first();
    for _ in 0..rng.below(SPLIT_KEY_CHOICES) {
        if iter.valid() {
            iter.next();
        }
    }
    iter.valid().then(|| Bytes::copy_from_slice(iter.key()))
}

/// Repeatedly drops and rebuilds the set workload's index until the incarnation ends.
#[boxed]
async fn rebuild_index(incarnation: Arc<Incarnation>, mut client: SqlClient, runtime: Arc<dyn Runtime>) {
    let rng = SimRng::new(incarnation.rng.draw());
    while !incarnation.stop.load(Ordering::SeqCst) {
        for sql in ["DROP INDEX IF EXISTS items_v", "CREATE INDEX IF NOT EXISTS items_v ON items (v)"] {
            runtime.sleep(Duration::from_micros(rng.between(100, 40_000))).await;
            incarnation.machine.env.trace.note("ddl", || format!("{sql} …"));
            let result = client.run(sql).await;
            incarnation.machine.env.trace.note("ddl", || format!("{sql} → {result:?}"));
            match result {
                Ok(_) | Err(OpError::Retry(_)) => {}
                Err(OpError::Unknown(reason)) => {
                    incarnation.unknown.lock().get_or_insert(reason);
                    incarnation.stop.store(true, Ordering::SeqCst);
                }
                Err(failure) => {
                    incarnation.recorder.report_violation(format!("{sql}: {failure}"));
                    incarnation.stop.store(true, Ordering::SeqCst);
                }
            }
        }
    }
    incarnation.clients.fetch_sub(1, Ordering::SeqCst);
    incarnation.client_ended.notify_one();
}

/// Simulates a background compaction by the engine.
async fn compact(node: &Layers, runtime: &dyn Runtime, cf: Cf) {
    let engine = Arc::clone(node.store.engine());
    let work = move || {
        // Fails only if the node has crashed.
        let _ = engine.compact(cf, b"", b"");
    };
    runtime.blocking("compaction", Box::new(work)).await;
}

fn sql_client(node: &Layers, id: u32) -> Result<SqlClient, String> {
    SqlClient::new(&node.sql, id).map_err(|error| format!("cannot open a session: {error}"))
}
