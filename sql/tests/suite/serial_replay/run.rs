//! Runs a scenario on a cluster and records its history.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_kv::sim::{Link, SimRng};
use cairn_sql::SqlError;
use cairn_sql::session::SqlNode;
use cairn_txn::CancelToken;
use cairn_txn::txn::SerialPosition;
use futures_util::future::{Either, join_all, select, try_join_all};

use super::generate::{CONTENTS, Generator, INSERT_TICKETS, INVARIANTS, Script};
use super::scenario::{Concurrency, Fault, Feature, Scenario};
use crate::cluster::{Cluster, MAX_CLOCK_SKEW_MICROS, NODES, id};
use crate::nodes::Client;
use crate::sink::TextSink;

/// Number of transactions per seed, over all sessions.
const TRANSACTIONS: u64 = 90;

/// Number of faults after which the cluster is left alone.
const MAX_FAULTS: usize = 25;

/// Simulated time after which a statement counts as stuck.
const STUCK_AFTER_MS: u64 = 300_000;

/// The node that [`Fault::Crash`] restarts.
const CRASHING_NODE: usize = 0;

/// The sorted rows and the command tag of a statement, or its error.
pub type Response = Result<(Vec<String>, String), SqlError>;

#[derive(Default)]
pub struct History {
    /// In the order of their acknowledgements.
    pub committed: Vec<Committed>,
    /// The responses to [`CONTENTS`].
    pub contents: Vec<(String, Response)>,
    /// Whether the outcome of some commit is unknown.
    pub is_incomplete: bool,
}

pub struct Committed {
    pub session: u64,
    pub position: SerialPosition,
    pub steps: Vec<(String, Response)>,
}

struct Run<'a> {
    scenario: &'a Scenario,
    cluster: &'a Cluster,
    history: RefCell<History>,
    /// All sequence values that clients have seen, also in transactions that rolled back.
    tickets: RefCell<BTreeSet<String>>,
    cancel_tokens: RefCell<Vec<CancelToken>>,
    is_done: Cell<bool>,
}

/// Returns the history, or the first violation that needs no replay.
pub fn run(scenario: &Scenario) -> Result<History, String> {
    let cluster = &Cluster::new(scenario.seed, scenario.config.clone());
    let run = Run {
        scenario,
        cluster,
        history: RefCell::default(),
        tickets: RefCell::default(),
        cancel_tokens: RefCell::default(),
        is_done: Cell::new(false),
    };
    cluster.run(run.run())?;
    Ok(run.history.take())
}

pub async fn execute(client: &mut Client, sql: &str) -> Response {
    let mut sink = TextSink::default();
    client.0.simple_query(sql, &mut sink).await?;
    sink.rows.sort();
    Ok((sink.rows, sink.tag))
}

pub fn describe(response: &Response) -> String {
    match response {
        Ok((rows, tag)) => format!("{tag} {rows:?}"),
        Err(error) => format!("{} {}", String::from_utf8_lossy(&error.state().0), error.message()),
    }
}

/// Returns whether an error is due to concurrency or faults, rather than to the data or the schema.
fn is_transient(error: &SqlError) -> bool {
    ["40", "55P03", "57014", "57P03"].iter().any(|prefix| error.state().0.starts_with(prefix.as_bytes()))
}

impl Run<'_> {
    async fn run(&self) -> Result<(), String> {
        let Run { scenario, cluster, .. } = self;
        cluster.start_all().await;
        let gateways =
            (0..NODES).filter(|node| *node != CRASHING_NODE || !scenario.faults.contains(&Fault::Crash));
        let opened =
            join_all(gateways.map(|node| SqlNode::open(cluster.db(node).expect("node is running")))).await;
        let nodes: Vec<Arc<SqlNode>> = opened.into_iter().map(|node| node.expect("opens")).collect();
        let (mut admin, rng) = (Client::new(&nodes[0], 1), SimRng::stream(scenario.seed, "faults"));
        self.execute(&mut admin, 1, &Generator::schema(scenario)).await?.expect("the schema is valid");
        let splits = Generator::new(scenario, "splits");
        for _ in 0..scenario.initial_splits {
            let (table, key) = splits.split_point();
            drop(
                self.execute(
                    &mut admin,
                    1,
                    &format!("ALTER TABLE {table} SPLIT AT VALUES ({key}) WITH NEW SHARD"),
                )
                .await?,
            );
            self.transfer_lease(&rng).await;
        }
        self.restore_links();
        let count = match scenario.concurrency {
            Concurrency::Serializable(count) | Concurrency::AnyLevel(count) => count,
            Concurrency::Single => 1,
        };
        let sessions = try_join_all(
            (0..count).map(|n| self.run_session(rng.choose(&nodes), n + 2, TRANSACTIONS / count)),
        );
        let sessions = async { sessions.await.map(|_| self.is_done.set(true)) };
        futures_util::try_join!(sessions, self.inject_faults(&mut admin, &splits, &rng))?;
        cluster.network.heal();
        cluster.sleep_ms(1_000).await;
        // This gets stuck if a lock was left behind.
        let lock_all =
            "SET enable_seqscan = off; LOCK TABLE parent, child, plain, parted, total, ticket, guarded";
        drop(self.execute(&mut admin, 1, lock_all).await?);
        for sql in INVARIANTS {
            let response = self.execute(&mut admin, 1, sql).await?;
            if !response.as_ref().is_ok_and(|(rows, _)| rows.is_empty()) {
                return Err(format!("violated invariant: {sql}: {}", describe(&response)));
            }
        }
        for sql in CONTENTS {
            let response = self.execute(&mut admin, 1, sql).await?;
            self.history.borrow_mut().contents.push((sql.to_owned(), response));
        }
        Ok(())
    }

    async fn run_session(&self, node: &Arc<SqlNode>, session: u64, transactions: u64) -> Result<(), String> {
        let generator = Generator::new(self.scenario, &format!("session {session}"));
        let mut client = Client::new(node, session as u32);
        self.trace(|| format!("session {session} is at node {}", node.db().store().identity().store));
        drop(self.execute(&mut client, session, &generator.settings()).await?);
        self.cancel_tokens.borrow_mut().push(client.0.cancel_token());
        let pauses = SimRng::stream(self.scenario.seed, &format!("pauses {session}"));
        for _ in 0..transactions {
            match self.run_transaction(&mut client, session, generator.transaction(), &pauses).await? {
                Some(steps) => {
                    let position = client.0.last_commit().expect("the transaction has committed");
                    self.trace(|| format!("session {session} committed at {position:?}"));
                    self.history.borrow_mut().committed.push(Committed { session, position, steps });
                }
                None => drop(self.execute(&mut client, session, "ROLLBACK").await?),
            }
        }
        client.0.close().await;
        Ok(())
    }

    /// Returns the statements that were run, with their responses, if the transaction has
    /// committed.
    async fn run_transaction(
        &self,
        client: &mut Client,
        session: u64,
        Script { level, is_block, catches_errors, statements }: Script,
        pauses: &SimRng,
    ) -> Result<Option<Vec<(String, Response)>>, String> {
        let mut pending = Vec::new();
        pending.extend(is_block.then(|| "COMMIT".to_owned()));
        for sql in statements.into_iter().rev() {
            pending.push(sql);
            pending.extend(catches_errors.then(|| "SAVEPOINT s".to_owned()));
        }
        pending.push(if is_block {
            format!("BEGIN ISOLATION LEVEL {level}")
        } else {
            format!("SET default_transaction_isolation = '{level}'")
        });
        let mut steps = Vec::new();
        while let Some(sql) = pending.pop() {
            if pauses.one_in(3) {
                self.cluster.sleep_ms(pauses.below(3 + self.scenario.rtt_micros / 250)).await;
                if pauses.one_in(4) && client.0.needs_idle_callback() {
                    client.0.on_idle_in_transaction().await;
                }
            }
            let response = self.execute(client, session, &sql).await?;
            if let Err(error) = &response {
                self.history.borrow_mut().is_incomplete |= error.state().0 == *b"40003";
                // As in PostgreSQL, names are resolved in the latest catalog and not at the
                // snapshot, so an error about a name has no place in the serial order.
                let is_about_name = error.state().0.starts_with(b"42");
                if is_about_name
                    || is_transient(error)
                    || !catches_errors
                    || pending.is_empty()
                    || sql.starts_with("ROLLBACK")
                {
                    return Ok(None);
                }
                pending.push("ROLLBACK TO s".to_owned());
            }
            steps.push((sql, response));
        }
        Ok(Some(steps))
    }

    /// Runs a statement. Fails if it gets stuck, has an internal error or repeats a sequence value.
    async fn execute(&self, client: &mut Client, session: u64, sql: &str) -> Result<Response, String> {
        self.trace(|| format!("session {session}: {sql}"));
        let timeout = Box::pin(self.cluster.sleep_ms(STUCK_AFTER_MS));
        let Either::Left((response, _)) = select(Box::pin(execute(client, sql)), timeout).await else {
            let locks: Vec<String> =
                (0..NODES).filter_map(|node| Some(self.cluster.db(node)?.describe_locks())).collect();
            return Err(format!("session {session} is stuck in {sql}\n{}", locks.join("\n")));
        };
        self.trace(|| format!("session {session} got {}", describe(&response)));
        let is_new = |row: &String| self.tickets.borrow_mut().insert(row.split('|').take(1).collect());
        let is_valid = match &response {
            // As in PostgreSQL, rolling back ALTER SEQUENCE also undoes the later `nextval` calls.
            // The primary key still detects duplicates among committed values.
            Ok(_) if self.scenario.has(Feature::SchemaChanges) => true,
            Ok((rows, _)) => !sql.starts_with(INSERT_TICKETS) || rows.iter().all(is_new),
            Err(error) if sql.starts_with(INSERT_TICKETS) => is_transient(error),
            Err(error) => !error.state().0.starts_with(b"XX") && error.state().0 != *b"42601",
        };
        if is_valid {
            Ok(response)
        } else {
            Err(format!("session {session}: {sql}: {}", describe(&response)))
        }
    }

    async fn inject_faults(
        &self,
        admin: &mut Client,
        splits: &Generator<'_>,
        rng: &SimRng,
    ) -> Result<(), String> {
        let (Run { scenario, cluster, .. }, mut split_points) = (self, Vec::new());
        for _ in 0..MAX_FAULTS {
            cluster.sleep_ms(rng.below(100 + scenario.rtt_micros / 20)).await;
            if self.is_done.get() || scenario.faults.is_empty() {
                break;
            }
            let (fault, node) = (*rng.choose(&scenario.faults), rng.below(NODES as u64) as usize);
            self.trace(|| format!("{fault:?} (node {})", id(node)));
            match fault {
                Fault::LeaseTransfer => self.transfer_lease(rng).await,
                Fault::SplitOrMerge => {
                    let sql = if let Some((table, key)) = split_points.pop_if(|_| rng.one_in(2)) {
                        format!("ALTER TABLE {table} MERGE AT VALUES ({key})")
                    } else {
                        let (table, key) = splits.split_point();
                        split_points.push((table, key));
                        format!(
                            "ALTER TABLE {table} SPLIT AT VALUES ({key}){}",
                            rng.choose(&["", " WITH NEW SHARD"])
                        )
                    };
                    drop(self.execute(admin, 1, &sql).await?);
                }
                Fault::LossyLink => {
                    self.restore_links();
                    let link = Link { lost_per_mille: 50, repeated_per_mille: 200, ..self.link() };
                    cluster.network.set_link(id(node), id(rng.below(NODES as u64) as usize), link);
                }
                Fault::Partition => {
                    cluster.isolate(node);
                    cluster.sleep_ms(*rng.choose(&[50, 400, 900, 2_500])).await;
                    self.restore_links();
                }
                Fault::ClockOffset => cluster.set_clock_offset(node, rng.below(MAX_CLOCK_SKEW_MICROS)),
                Fault::Cancel => {
                    self.cancel_tokens.borrow().iter().filter(|_| rng.one_in(2)).for_each(CancelToken::cancel)
                }
                Fault::Crash => {
                    cluster.crash(CRASHING_NODE);
                    cluster.start(CRASHING_NODE).await;
                }
            }
        }
        Ok(())
    }

    async fn transfer_lease(&self, rng: &SimRng) {
        let db = self.cluster.db(NODES - 1).expect("node is running");
        let shard_id = *rng.choose(db.store().ranges().shard_ids());
        let to = id(rng.below(NODES as u64) as usize);
        let outcome = db.relocate_lease(shard_id, to, &Default::default()).await;
        self.trace(|| format!("lease of shard {shard_id} to node {to}: {outcome:?}"));
    }

    /// Returns a healthy link: half of the round-trip time, with 20 % of jitter.
    fn link(&self) -> Link {
        Link {
            delay_nanos: (self.scenario.rtt_micros * 400, self.scenario.rtt_micros * 600),
            ..Link::default()
        }
    }

    fn restore_links(&self) {
        for from in 0..NODES {
            (0..NODES).for_each(|to| self.cluster.network.set_link(id(from), id(to), self.link()));
        }
    }

    fn trace(&self, event: impl FnOnce() -> String) {
        if std::env::var_os("CAIRN_TRACE").is_some() {
            println!("{:>7} ms  {}", self.cluster.now_ms(), event());
        }
    }
}
