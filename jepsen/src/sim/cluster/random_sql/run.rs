//! Runs the sessions on a cluster and records their history.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_kv::engine::{Cf, Engine};
use cairn_kv::env::{Clock, Runtime};
use cairn_kv::sim::SimRng;
use cairn_kv::{Timestamp, version};
use cairn_sql::SqlError;
use cairn_txn::txn::SerialPosition;
use cairn_txn::{CancelToken, unless_canceled};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::generate::{CONTENTS, Generator, INSERT_TICKETS, INVARIANTS, OPTIONAL_SCHEMAS, Script};
use super::scenario::{Feature, Scenario};
use crate::history::Recorder;
use crate::sim::cluster::client::SimConnection;
use crate::sim::cluster::world::SimCluster;
use crate::sim::sql_client::TextResponse;

/// Virtual time after which a statement on a healthy, idle cluster counts as stuck.
const STUCK_AFTER_MS: u64 = 30_000;

/// Attempts of a transaction on a healthy, idle cluster. Leases and ranges may still move.
const MAX_IDLE_ATTEMPTS: u32 = 3;

/// Longest pause between two transactions of a session.
const MAX_THINK_MS: u64 = 20;

/// Longest wait of a transaction for the one that interrupts it, which it may be blocking.
const MAX_INTERRUPTION_MS: u64 = 20;

/// Longest wait of the interrupting session for a request.
const MAX_INTERRUPTION_INTERVAL_MS: u64 = 200;

/// Longest interval between two readers on a fast network.
const MAX_READER_INTERVAL_MS: u64 = 40;

const MAX_READERS: usize = 60;

/// The number of the first reader's session.
const FIRST_READER: u64 = 100;

/// A statement and its response.
pub type Step = (String, TextResponse);

#[derive(Default)]
pub struct History {
    /// In the order of their acknowledgements.
    pub committed: Vec<Committed>,
    /// The responses to [`CONTENTS`].
    pub contents: Vec<Step>,
    /// The earliest timestamp at which a transaction that is missing here may have committed.
    pub unknown_from: Option<Timestamp>,
    /// The transactions with an unknown outcome, each with its session and its receipt.
    in_doubt: Vec<(u64, String, Vec<Step>)>,
}

pub struct Committed {
    pub session: u64,
    pub position: SerialPosition,
    pub steps: Vec<Step>,
}

/// The state that the sessions of a run share.
pub struct RandomSql {
    pub scenario: Scenario,
    pub(super) world: Arc<SimCluster>,
    recorder: Arc<Recorder>,
    pub(super) history: Mutex<History>,
    /// All sequence values that clients have seen, also in transactions that rolled back.
    tickets: Mutex<BTreeSet<String>>,
    /// Notified to request a transaction of [`Feature::Interruptions`], and when that has ended.
    interrupt: Notify,
    interrupted: Notify,
    /// Canceled by [`RandomSql::end_pauses`].
    pauses: CancelToken,
}

/// A transaction in progress.
struct Transaction<'a> {
    run: &'a RandomSql,
    connection: &'a mut SimConnection,
    session: u64,
    rng: &'a SimRng,
    steps: Vec<Step>,
    /// The key of its receipt, once that is inserted.
    receipt: Option<String>,
    /// It has run a statement, and has kept no writes.
    has_only_read: bool,
}

/// The reason why a transaction has no acknowledged commit.
enum Unacknowledged {
    /// It has no effect.
    Aborted,
    /// It may have committed writes.
    Unknown,
}

impl RandomSql {
    pub fn new(scenario: Scenario, world: Arc<SimCluster>, recorder: Arc<Recorder>) -> RandomSql {
        RandomSql {
            scenario,
            world,
            recorder,
            history: Mutex::default(),
            tickets: Mutex::default(),
            interrupt: Notify::new(),
            interrupted: Notify::new(),
            pauses: CancelToken::default(),
        }
    }

    /// Creates the tables and their initial rows. Call this before injecting faults.
    pub async fn set_up(&self, connection: &mut SimConnection) -> Result<(), String> {
        let response = self.execute_when_idle(connection, &Generator::schema(&self.scenario)).await?;
        response.map(drop).map_err(|error| format!("set-up: {error}"))
    }

    /// Runs transactions until `stop` is set. `session` starts at 1. Reports the violations that
    /// need no replay to the recorder.
    pub async fn run_session(&self, session: u64, stop: &AtomicBool) {
        let RandomSql { scenario, world, .. } = self;
        let generator = Generator::new(scenario, &format!("session {session}"));
        let rng = SimRng::stream(scenario.seed, &format!("pauses {session}"));
        while !stop.load(Ordering::SeqCst) {
            let node = rng.below(world.machines.len() as u64) as usize;
            let Some(mut connection) = SimConnection::open(world, node) else {
                world.sleep(MAX_THINK_MS).await;
                continue;
            };
            world.harness.trace.note("client", || format!("session {session} connects to node {}", node + 1));
            drop(self.execute(&mut connection, session, &generator.settings()).await);
            while !stop.load(Ordering::SeqCst) && !rng.one_in(50) {
                let script = if self.interrupts(session) {
                    self.interrupted.notify_waiters();
                    self.wait_for(&self.interrupt, MAX_INTERRUPTION_INTERVAL_MS).await;
                    generator.interruption()
                } else {
                    generator.transaction()
                };
                if !self.run_transaction(&mut connection, session, script, &rng).await {
                    break;
                }
                if self.interrupts(session) {
                    continue;
                }
                world.sleep(rng.below(MAX_THINK_MS)).await;
                if let Some(sql) = generator.maintenance() {
                    drop(self.execute(&mut connection, session, &sql).await);
                }
            }
            connection.close().await;
        }
    }

    /// Starts the transactions of [`Feature::Readers`] until `stop` is set, and waits for them.
    ///
    /// The other sessions all get stuck at the start of a fault. Only a new one can find that a node
    /// which has been cut off serves stale data.
    pub async fn run_readers(&self, stop: &AtomicBool) {
        let RandomSql { scenario, world, .. } = self;
        let (generator, rng) =
            (Generator::new(scenario, "readers"), &SimRng::stream(scenario.seed, "arrivals"));
        let (mut running, mut session) = (FuturesUnordered::new(), FIRST_READER);
        while scenario.has(Feature::Readers) && !stop.load(Ordering::SeqCst) {
            let node = rng.below(world.machines.len() as u64) as usize;
            if running.len() < MAX_READERS
                && let Some(mut connection) = SimConnection::open(world, node)
            {
                world
                    .harness
                    .trace
                    .note("client", || format!("session {session} connects to node {}", node + 1));
                let script = generator.read_only_transaction();
                running.push(async move {
                    self.run_transaction(&mut connection, session, script, rng).await;
                    connection.close().await;
                });
                session += 1;
            }
            let mut interval =
                pin!(world.sleep(rng.between(1, MAX_READER_INTERVAL_MS * scenario.slowdown())));
            loop {
                tokio::select! {
                    biased;
                    () = &mut interval => break,
                    Some(()) = running.next() => {}
                }
            }
        }
        while running.next().await.is_some() {}
    }

    /// Ends the current pauses between statements, and skips all later ones.
    pub fn end_pauses(&self) {
        self.pauses.cancel();
    }

    /// Checks the constraints and indexes, and completes the history. The cluster must be healthy,
    /// and must have resolved all intents.
    pub async fn finish(&self, connection: &mut SimConnection) -> Result<(), String> {
        // This gets stuck if a lock was left behind.
        let lock_all =
            "SET enable_seqscan = off; LOCK TABLE parent, child, plain, parted, total, ticket, guarded";
        drop(self.execute_when_idle(connection, lock_all).await?);
        for sql in INVARIANTS {
            let response = self.execute_when_idle(connection, sql).await?;
            if !response.as_ref().is_ok_and(|(rows, _)| rows.is_empty()) {
                return Err(format!("violated invariant: {sql}: {}", describe(&response)));
            }
        }
        self.check_progress().await?;
        let optional = OPTIONAL_SCHEMAS.iter().filter(|(feature, ..)| self.scenario.has(*feature));
        for sql in CONTENTS.into_iter().chain(optional.map(|(.., contents)| *contents)) {
            let response = self.execute_when_idle(connection, sql).await?;
            self.history.lock().contents.push((sql.to_owned(), response));
        }
        let mut history = self.history.lock();
        for (session, receipt, mut steps) in std::mem::take(&mut history.in_doubt) {
            if let Some(ts) = self.find_receipt(&receipt).map_err(|error| error.to_string())? {
                steps.push(("COMMIT".into(), Ok((Vec::new(), "COMMIT".into()))));
                let position = SerialPosition { ts, is_read_only: false };
                history.committed.push(Committed { session, position, steps });
            }
        }
        Ok(())
    }

    pub fn take_history(&self) -> History {
        std::mem::take(&mut self.history.lock())
    }

    /// Returns whether `session` is the one that runs [`Feature::Interruptions`].
    fn interrupts(&self, session: u64) -> bool {
        self.scenario.has(Feature::Interruptions) && session == self.scenario.sessions()
    }

    async fn wait_for(&self, event: &Notify, max_ms: u64) {
        tokio::select! {
            biased;
            () = event.notified() => {}
            () = self.world.sleep(max_ms) => {}
        }
    }

    /// Checks that every node can commit a transaction that locks and writes at most shards.
    async fn check_progress(&self) -> Result<(), String> {
        const SQL: &str =
            "SELECT FROM parent FOR UPDATE; SELECT FROM plain FOR UPDATE; UPDATE total SET v = v";
        for node in 0..self.world.machines.len() {
            let Some(mut connection) = SimConnection::open(&self.world, node) else { continue };
            let mut attempts = 1;
            while let Err(error) = self.execute_when_idle(&mut connection, SQL).await? {
                if attempts == MAX_IDLE_ATTEMPTS {
                    return Err(format!("no progress at node {} in {attempts} attempts: {error}", node + 1));
                }
                attempts += 1;
            }
            connection.close().await;
        }
        Ok(())
    }

    /// Runs and records a transaction. Returns whether the connection is still usable.
    async fn run_transaction(
        &self,
        connection: &mut SimConnection,
        session: u64,
        script: Script,
        rng: &SimRng,
    ) -> bool {
        // No node's clock is behind this one, so the transaction commits later.
        let started_at = Timestamp::from_micros(self.world.harness.clock.wall_micros());
        let mut txn = Transaction {
            run: self,
            connection,
            session,
            rng,
            steps: Vec::new(),
            receipt: None,
            has_only_read: false,
        };
        let outcome = txn.run(script).await;
        let Transaction { steps, receipt, .. } = txn;
        match outcome {
            Ok(()) => {
                let position = connection.last_commit().expect("the transaction has committed");
                self.world.harness.trace.note("client", || format!("session {session} is at {position:?}"));
                if !position.is_read_only {
                    self.recorder.count_commit();
                }
                self.history.lock().committed.push(Committed { session, position, steps });
                return true;
            }
            Err(Unacknowledged::Aborted) => self.recorder.count_conflict(),
            Err(Unacknowledged::Unknown) => {
                self.recorder.count_unknown();
                let mut history = self.history.lock();
                if let Some(receipt) = receipt {
                    history.in_doubt.push((session, receipt, steps));
                } else {
                    history.unknown_from = Some(history.unknown_from.unwrap_or(started_at).min(started_at));
                }
            }
        }
        self.execute(connection, session, "ROLLBACK").await.is_ok()
    }

    /// Runs a statement. Reports a violation if it has an internal error or repeats a sequence
    /// value.
    async fn execute(&self, connection: &mut SimConnection, session: u64, sql: &str) -> TextResponse {
        let trace = &self.world.harness.trace;
        trace.note("client", || format!("session {session}: {sql:?}"));
        let response = connection.query_text(sql).await;
        trace.note("client", || format!("session {session} got {}", describe(&response)));
        let is_new = |row: &String| self.tickets.lock().insert(row.split('|').take(1).collect());
        let is_valid = match &response {
            // As in PostgreSQL, rolling back ALTER SEQUENCE also undoes the later `nextval` calls.
            // The primary key still detects duplicates among committed values.
            Ok(_) if self.scenario.has(Feature::SchemaChanges) => true,
            Ok((rows, _)) => !sql.starts_with(INSERT_TICKETS) || rows.iter().all(is_new),
            Err(error) if sql.starts_with(INSERT_TICKETS) => is_transient(error),
            Err(error) => !has_state(error, &["XX", "42601"]),
        };
        if !is_valid {
            self.recorder.report_violation(format!("session {session}: {sql}: {}", describe(&response)));
        }
        response
    }

    /// Runs a statement while there are no faults and no other sessions. Fails if it gets stuck.
    pub(super) async fn execute_when_idle(
        &self,
        connection: &mut SimConnection,
        sql: &str,
    ) -> Result<TextResponse, String> {
        tokio::select! {
            biased;
            response = self.execute(connection, 0, sql) => Ok(response),
            () = self.world.sleep(STUCK_AFTER_MS) => {
                Err(format!("stuck in {sql}: {:?}", self.world.find_unfinished_txn()))
            }
        }
    }

    /// Returns the commit timestamp of a receipt, if it exists. SQL does not show that, so this
    /// searches the engines for the key.
    fn find_receipt(&self, receipt: &str) -> cairn_kv::Result<Option<Timestamp>> {
        for machine in &self.world.machines {
            let mut iter = machine.engine.iter(Cf::Data, &[], &[])?;
            iter.seek_to_first();
            while let Some((key, value)) = iter.entry() {
                if key.windows(receipt.len()).any(|part| part == receipt.as_bytes()) {
                    return Ok(Some(version::header(key, value)?.ts));
                }
                iter.next();
            }
            iter.status()?;
        }
        Ok(None)
    }
}

impl Transaction<'_> {
    async fn run(&mut self, script: Script) -> Result<(), Unacknowledged> {
        let Script { level, is_block, catches_errors, statements } = script;
        let may_write = !statements.iter().all(|sql| is_query(sql));
        let needs_receipt = may_write && self.run.scenario.has(Feature::Receipts);
        if !is_block && !needs_receipt {
            self.step(format!("SET default_transaction_isolation = '{level}'")).await?;
            return self.commit(statements.concat(), may_write).await;
        }
        self.step(format!("BEGIN ISOLATION LEVEL {level}")).await?;
        // The receipt can move the snapshot, which must not always happen just before the commit.
        if needs_receipt && self.rng.one_in(2) {
            self.insert_receipt().await?;
        }
        let mut has_written = self.receipt.is_some();
        // Some transactions undo all their statements, and commit only what they have learned.
        let rollback_ratio = *self.rng.choose(&[1, 6, 6, 6]);
        for sql in statements {
            let writes = !is_query(&sql);
            let is_kept = if catches_errors {
                self.step_in_savepoint(sql, rollback_ratio).await?
            } else {
                self.step(sql).await.map(|()| true)?
            };
            has_written |= writes && is_kept;
            self.has_only_read = !has_written;
            // What an undone statement has learned is no longer protected by its locks.
            if self.run.scenario.has(Feature::Interruptions)
                && self.session < self.run.scenario.sessions()
                && self.rng.one_in(if is_kept { self.run.scenario.interruption_ratio } else { 2 })
            {
                self.run.interrupt.notify_one();
                self.run.wait_for(&self.run.interrupted, MAX_INTERRUPTION_MS).await;
            }
        }
        if needs_receipt && has_written && self.receipt.is_none() {
            self.insert_receipt().await?;
        }
        if self.rng.one_in(20) {
            return Err(Unacknowledged::Aborted);
        }
        self.commit("COMMIT".into(), has_written).await
    }

    async fn insert_receipt(&mut self) -> Result<(), Unacknowledged> {
        let receipt = format!("<receipt {}>", self.run.recorder.unique());
        self.step(format!("INSERT INTO receipt VALUES ('{receipt}')")).await?;
        self.receipt = Some(receipt);
        Ok(())
    }

    /// Runs a statement that must succeed for the transaction to continue.
    async fn step(&mut self, sql: String) -> Result<(), Unacknowledged> {
        // Only a commit can have an unknown outcome.
        self.commit(sql, false).await
    }

    /// Runs a statement, and rolls it back if it fails and sometimes if it succeeds. Returns
    /// whether its effects remain.
    async fn step_in_savepoint(&mut self, sql: String, rollback_ratio: u64) -> Result<bool, Unacknowledged> {
        self.step("SAVEPOINT s".into()).await?;
        let response = self.execute(&sql).await;
        // As in PostgreSQL, names are resolved in the latest catalog and not at the snapshot, so an
        // error about a name has no place in the serial order.
        if response.as_ref().is_err_and(|error| is_transient(error) || has_state(error, &["42"])) {
            return Err(Unacknowledged::Aborted);
        }
        let is_kept = response.is_ok() && !self.rng.one_in(rollback_ratio);
        self.steps.push((sql, response));
        if !is_kept {
            self.step("ROLLBACK TO s".into()).await?;
        }
        Ok(is_kept)
    }

    /// Runs the statement that commits. Its outcome matters only if the transaction `may_write`.
    async fn commit(&mut self, sql: String, may_write: bool) -> Result<(), Unacknowledged> {
        match self.execute(&sql).await {
            Err(error) if may_write && has_state(&error, &UNKNOWN_OUTCOME) => Err(Unacknowledged::Unknown),
            Err(_) => Err(Unacknowledged::Aborted),
            response => {
                self.steps.push((sql, response));
                Ok(())
            }
        }
    }

    async fn execute(&mut self, sql: &str) -> TextResponse {
        if self.rng.one_in(3) {
            // Readers block few others, so they can stay open across several faults.
            let factor = if self.has_only_read { 8 } else { 1 };
            let pause = Duration::from_micros(self.rng.below(factor * self.run.scenario.max_pause_micros));
            let runtime = self.run.world.harness.executor.runtime();
            drop(unless_canceled(&self.run.pauses, runtime.sleep(pause)).await);
        }
        self.run.execute(self.connection, self.session, sql).await
    }
}

pub fn describe(response: &TextResponse) -> String {
    match response {
        Ok((rows, tag)) => format!("{tag} {rows:?}"),
        Err(error) => format!("{} {}", error.state().as_str(), error.message()),
    }
}

/// The SQLSTATEs after which a commit may have taken effect: it timed out, the connection broke,
/// or the node stopped.
const UNKNOWN_OUTCOME: [&str; 4] = ["40003", "08006", "57P02", "58030"];

/// Returns whether an error is due to concurrency or faults, rather than to the data or the schema.
fn is_transient(error: &SqlError) -> bool {
    has_state(error, &["08003", "40", "53100", "55P03", "57014", "57P01", "57P03", "72000"])
        || has_state(error, &UNKNOWN_OUTCOME)
}

fn has_state(error: &SqlError, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| error.state().as_str().starts_with(prefix))
}

/// Returns whether a statement of the generator is certain to write nothing.
fn is_query(sql: &str) -> bool {
    sql.starts_with("SELECT")
}
