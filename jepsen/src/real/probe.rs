//! A client that asks at a fixed rate through every node. What it was answered measures outages; what it finds at the end shows that
//! no acknowledged write is lost and none is there twice.
//!
//! Its tables have no key, so that a write that took effect twice shows. Each is one crew's. In other crews it has no rows: it reads a
//! key of each, which nobody writes. And it changes one row through all nodes, so that those that fail have locks in others' way.
//!
//! Each of these is a *lane*, whose outages are measured by themselves, on a connection of its own to each node. Nothing is sent
//! before the last answer has come: what would queue up during a fault can keep a busy machine from catching up long after it is over.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_postgres::Client;

use crate::client::Failure;
use crate::history::Outcome;

use super::cluster;
use super::connection::{self, Connection};
use super::ranges;
use super::timeline::Timeline;

/// When something was answered through one node, for each lane, in order.
pub type Answers = Vec<Vec<Duration>>;

/// What a probe asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Rows in one of its own tables: the first lies with the catalog, the others are led by one voter after the other at first.
    Writes(usize),
    /// A row in the first, behind a change of the row that all change.
    Contends,
    /// What is behind the last row of a table.
    Reads(&'static str),
}

impl Lane {
    /// Creates what it needs.
    pub async fn set_up(self, connection: &mut Connection) -> Result<(), Failure> {
        match self {
            Lane::Writes(own) => {
                connection.run(&format!("CREATE TABLE {} (k bigint NOT NULL)", table(own))).await?;
                if own > 0 {
                    ranges::lead_apart(connection, &table(own), own).await?;
                }
            }
            Lane::Contends => {
                connection.run("CREATE TABLE probe_hot (k int PRIMARY KEY, n bigint NOT NULL)").await?;
                connection.run("INSERT INTO probe_hot VALUES (1, 0)").await?;
            }
            Lane::Reads(_) => {}
        }
        Ok(())
    }
}

fn table(own: usize) -> String {
    format!("probe_{own}")
}

/// The timeline tells of an answer that comes later.
const SLOW: Duration = Duration::from_secs(1);

/// A node that does not accept a connection within this is tried again.
const CONNECT: Duration = Duration::from_secs(1);

/// Between two attempts to connect.
const PAUSE: Duration = Duration::from_millis(10);

/// A running probe. It ends when it is dropped.
pub struct Probe {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

struct Shared {
    timeline: Arc<Timeline>,
    lanes: Vec<Lane>,
    writes: Mutex<Writes>,
    /// How many answers there were through each node, in each lane.
    answered: Vec<watch::Sender<Vec<u64>>>,
}

/// What was written; a key is an index of `outcomes`.
#[derive(Default)]
struct Writes {
    outcomes: Vec<Outcome>,
    /// Of each node.
    answers: Vec<Answers>,
    /// Answers that no client expects.
    broken: Vec<String>,
}

/// What a probe did.
#[derive(Debug, Default)]
pub struct Tally {
    /// Writes acknowledged.
    pub acknowledged: usize,
    /// Certainly without effect.
    pub failed: usize,
    /// Whose outcome the client was not told.
    pub unknown: usize,
}

impl Probe {
    /// Asks in one lane through each of `nodes` every `period`.
    pub fn start(nodes: &[SocketAddr], lanes: Vec<Lane>, period: Duration, timeline: Arc<Timeline>) -> Probe {
        let shared = Arc::new(Shared {
            timeline,
            writes: Mutex::new(Writes {
                answers: vec![vec![Vec::new(); lanes.len()]; nodes.len()],
                ..Writes::default()
            }),
            answered: nodes.iter().map(|_| watch::Sender::new(vec![0; lanes.len()])).collect(),
            lanes,
        });
        let mut tasks = JoinSet::new();
        for node in nodes.iter().copied().enumerate() {
            for lane in 0..shared.lanes.len() {
                tasks.spawn(ask(Arc::clone(&shared), node, lane, period * shared.lanes.len() as u32));
            }
        }
        Probe { shared, tasks }
    }

    /// Completes when there has been another answer through a node in every lane.
    pub async fn acknowledged(&self, node: usize) {
        let mut answers = self.shared.answered[node].subscribe();
        let before = answers.borrow().clone();
        let all = answers.wait_for(|counts| counts.iter().zip(&before).all(|(now, before)| now > before));
        all.await.expect("the sender lives as long as this");
    }

    /// Ends it; when it was answered through each node.
    pub async fn stop(&mut self) -> Vec<Answers> {
        // What has been sent may still be answered.
        sleep(PAUSE).await;
        self.tasks.shutdown().await;
        self.shared.writes.lock().answers.clone()
    }

    /// Compares the tables with what was acknowledged.
    pub async fn check(&self, connection: &mut Connection) -> Result<Tally, String> {
        let select = |lane: &Lane| match lane {
            Lane::Writes(own) => Some(format!("SELECT k FROM {}", table(*own))),
            Lane::Contends | Lane::Reads(_) => None,
        };
        let all: Vec<String> = self.shared.lanes.iter().filter_map(select).collect();
        let rows = connection.run(&all.join(" UNION ALL ")).await;
        let (rows, _) = rows.map_err(|failure| format!("the tables cannot be read: {failure}"))?;
        let mut found: BTreeMap<usize, u32> = BTreeMap::new();
        for row in rows {
            let key = match &row[..] {
                [Some(key)] => key.parse().ok(),
                _ => None,
            };
            *found.entry(key.ok_or_else(|| format!("no key: {row:?}"))?).or_default() += 1;
        }
        compare(&self.shared.writes.lock(), &found)
    }
}

fn compare(writes: &Writes, found: &BTreeMap<usize, u32>) -> Result<Tally, String> {
    let mut tally = Tally::default();
    let mut wrong: Vec<String> = writes.broken.clone();
    for (key, outcome) in writes.outcomes.iter().enumerate() {
        let times = found.get(&key).copied().unwrap_or(0);
        match outcome {
            Outcome::Committed if times == 0 => {
                wrong.push(format!("write {key} was acknowledged and is lost"))
            }
            Outcome::Aborted if times > 0 => wrong.push(format!("write {key} had failed and is there")),
            _ => {}
        }
        if times > 1 {
            wrong.push(format!("write {key} is there {times} times"));
        }
        match outcome {
            Outcome::Committed => tally.acknowledged += 1,
            Outcome::Aborted => tally.failed += 1,
            Outcome::Unknown => tally.unknown += 1,
        }
    }
    if let Some((key, _)) = found.range(writes.outcomes.len()..).next() {
        wrong.push(format!("{key} is there, which nobody wrote"));
    }
    match wrong.first() {
        None => Ok(tally),
        Some(first) => Err(format!("{first} ({} such)", wrong.len())),
    }
}

/// Asks in a lane through a node every `period`, or as soon as the last answer is there.
async fn ask(shared: Arc<Shared>, (node, address): (usize, SocketAddr), lane: usize, period: Duration) {
    let mut due = interval(period);
    due.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        if let Ok(Ok((client, connection))) = timeout(CONNECT, cluster::connect(address)).await {
            let asks = async {
                loop {
                    due.tick().await;
                    shared.ask_once(&client, node, lane).await;
                }
            };
            // Until it breaks, which is what a fault does.
            tokio::select! {
                _ = connection => {}
                () = asks => {}
            }
        }
        sleep(PAUSE).await;
    }
}

impl Shared {
    async fn ask_once(&self, client: &Client, node: usize, lane: usize) {
        let began = self.timeline.now();
        let outcome = match self.lanes[lane] {
            Lane::Writes(own) => self.write(client, node, "", own).await,
            Lane::Contends => {
                self.write(client, node, "UPDATE probe_hot SET n = n + 1 WHERE k = 1; ", 0).await
            }
            Lane::Reads(table) => {
                let sql = format!("SELECT k FROM {table} WHERE k = {}", i64::MAX);
                client
                    .simple_query(&sql)
                    .await
                    .map(drop)
                    .map_err(|error| connection::failure(&error, &sql, false))
            }
        };
        let now = self.timeline.now();
        if outcome.is_ok() {
            self.writes.lock().answers[node][lane].push(now);
            self.answered[node].send_modify(|counts| counts[lane] += 1);
        }
        if now - began > SLOW {
            let outcome = outcome.map_or_else(|failure| failure.to_string(), |()| "done".into());
            let (lane, took) = (self.lanes[lane], (now - began).as_millis());
            self.timeline.note(&format!("{lane:?} through node {} took {took} ms: {outcome}", node + 1));
        }
    }

    /// Writes a new key into one of its `own` tables, in a transaction that does something `before`.
    async fn write(&self, client: &Client, node: usize, before: &str, own: usize) -> Result<(), Failure> {
        let key = {
            let mut writes = self.writes.lock();
            writes.outcomes.push(Outcome::Unknown);
            writes.outcomes.len() - 1
        };
        let sql = format!("{before}INSERT INTO {} VALUES ({key})", table(own));
        let answer = client.simple_query(&sql).await;
        let outcome = answer.map(drop).map_err(|error| connection::failure(&error, &sql, false));
        let mut writes = self.writes.lock();
        match &outcome {
            Ok(()) => writes.outcomes[key] = Outcome::Committed,
            Err(Failure::Retry(_)) => writes.outcomes[key] = Outcome::Aborted,
            Err(Failure::Unknown(_)) => {}
            Err(other) => writes.broken.push(format!("write {key} through node {}: {other}", node + 1)),
        }
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_lost_doubled_or_risen_is_found() {
        let outcomes = vec![Outcome::Committed, Outcome::Aborted, Outcome::Unknown];
        let writes = Writes { outcomes, ..Writes::default() };
        let look = |found: &[(usize, u32)]| compare(&writes, &found.iter().copied().collect());
        assert!(look(&[(0, 1)]).is_ok());
        let tally = look(&[(0, 1), (2, 1)]).unwrap();
        assert_eq!((tally.acknowledged, tally.failed, tally.unknown), (1, 1, 1));
        assert!(look(&[(2, 1)]).unwrap_err().contains("lost"));
        assert!(look(&[(0, 2)]).unwrap_err().contains("2 times"));
        assert!(look(&[(0, 1), (1, 1)]).unwrap_err().contains("had failed"));
        assert!(look(&[(0, 1), (3, 1)]).unwrap_err().contains("nobody wrote"));
    }
}
