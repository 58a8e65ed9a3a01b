//! The availability probe: a client that sends statements through every node at a fixed rate. Its
//! response times measure outages, and a final read verifies that no acknowledged write was lost or
//! duplicated.
//!
//! The probe has three kinds of *lanes*:
//! - Inserts into its own tables, one per shard that it creates. The tables have no key, so a write
//!   that was applied twice is visible.
//! - Reads of a key that is never written, in each of the workloads' shards.
//! - Updates of one hot row through all nodes, so that a failing node holds locks that others need.
//!
//! Each lane has its own connection to each node, and its outages are measured separately. A lane
//! has only one request in flight: a backlog built up during a fault could keep a busy machine
//! behind long after the fault ended.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_postgres::Client;

use crate::client::OpError;
use crate::history::Outcome;

use super::cluster;
use super::connection::{self, SocketClient};
use super::ranges;
use super::timeline::Timeline;

/// The times of successful responses through one node, per lane and in ascending order.
pub type ResponseTimes = Vec<Vec<Duration>>;

/// One kind of statement that the probe repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Inserts into the probe table with this index. Table 0 is in the catalog's shard. The leases
    /// of the others are initially assigned to voters round-robin.
    Writes(usize),
    /// Updates the hot row, then inserts into table 0.
    Contends,
    /// Reads a key past the last row of a table.
    Reads(&'static str),
}

impl Lane {
    /// Creates the lane's tables.
    pub async fn set_up(self, connection: &mut SocketClient) -> Result<(), OpError> {
        match self {
            Lane::Writes(table_index) => {
                connection.run(&format!("CREATE TABLE {} (k bigint NOT NULL)", table(table_index))).await?;
                if table_index > 0 {
                    ranges::split_into_shard(connection, &table(table_index), table_index).await?;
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

fn table(table_index: usize) -> String {
    format!("probe_{table_index}")
}

/// Responses slower than this are logged in the timeline.
const SLOW_RESPONSE: Duration = Duration::from_secs(1);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

const RECONNECT_DELAY: Duration = Duration::from_millis(10);

/// A running probe. Dropping it stops it.
pub struct Probe {
    shared: Arc<ProbeState>,
    tasks: JoinSet<()>,
}

struct ProbeState {
    timeline: Arc<Timeline>,
    lanes: Vec<Lane>,
    writes: Mutex<ProbeHistory>,
    /// Number of successful responses per node and lane.
    response_counts: Vec<watch::Sender<Vec<u64>>>,
}

/// The probe's history. Each write's key is its index in `outcomes`.
#[derive(Default)]
struct ProbeHistory {
    outcomes: Vec<Outcome>,
    /// Per node.
    response_times: Vec<ResponseTimes>,
    unexpected_errors: Vec<String>,
}

/// The outcomes of the probe's writes.
#[derive(Debug, Default)]
pub struct ProbeSummary {
    pub acknowledged: usize,
    /// Writes that definitely had no effect.
    pub failed: usize,
    /// Writes with an unknown outcome.
    pub unknown: usize,
}

impl Probe {
    /// Starts the probe. Each node gets one statement per `period` on average, across all lanes.
    pub fn start(nodes: &[SocketAddr], lanes: Vec<Lane>, period: Duration, timeline: Arc<Timeline>) -> Probe {
        let shared = Arc::new(ProbeState {
            timeline,
            writes: Mutex::new(ProbeHistory {
                response_times: vec![vec![Vec::new(); lanes.len()]; nodes.len()],
                ..ProbeHistory::default()
            }),
            response_counts: nodes.iter().map(|_| watch::Sender::new(vec![0; lanes.len()])).collect(),
            lanes,
        });
        let mut tasks = JoinSet::new();
        for node in nodes.iter().copied().enumerate() {
            for lane in 0..shared.lanes.len() {
                tasks.spawn(run_lane(Arc::clone(&shared), node, lane, period * shared.lanes.len() as u32));
            }
        }
        Probe { shared, tasks }
    }

    /// Completes when every lane has received another successful response through `node`.
    pub async fn wait_for_responses(&self, node: usize) {
        let mut responses = self.shared.response_counts[node].subscribe();
        let before = responses.borrow().clone();
        let all = responses.wait_for(|counts| counts.iter().zip(&before).all(|(now, before)| now > before));
        all.await.expect("the sender lives as long as this");
    }

    /// Stops the probe and returns the response times of each node.
    pub async fn stop(&mut self) -> Vec<ResponseTimes> {
        // Give requests in flight a moment to complete.
        sleep(RECONNECT_DELAY).await;
        self.tasks.shutdown().await;
        self.shared.writes.lock().response_times.clone()
    }

    /// Checks the tables' contents against the recorded outcomes.
    pub async fn check(&self, connection: &mut SocketClient) -> Result<ProbeSummary, String> {
        let select = |lane: &Lane| match lane {
            Lane::Writes(table_index) => Some(format!("SELECT k FROM {}", table(*table_index))),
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

fn compare(writes: &ProbeHistory, found: &BTreeMap<usize, u32>) -> Result<ProbeSummary, String> {
    let mut summary = ProbeSummary::default();
    let mut anomalies: Vec<String> = writes.unexpected_errors.clone();
    for (key, outcome) in writes.outcomes.iter().enumerate() {
        let times = found.get(&key).copied().unwrap_or(0);
        match outcome {
            Outcome::Committed if times == 0 => {
                anomalies.push(format!("write {key} was acknowledged and is lost"))
            }
            Outcome::Aborted if times > 0 => anomalies.push(format!("write {key} had failed and is there")),
            _ => {}
        }
        if times > 1 {
            anomalies.push(format!("write {key} is there {times} times"));
        }
        match outcome {
            Outcome::Committed => summary.acknowledged += 1,
            Outcome::Aborted => summary.failed += 1,
            Outcome::Unknown => summary.unknown += 1,
        }
    }
    if let Some((key, _)) = found.range(writes.outcomes.len()..).next() {
        anomalies.push(format!("key {key} is present but was never written"));
    }
    match anomalies.first() {
        None => Ok(summary),
        Some(first) => Err(format!("{first} ({} anomalies in total)", anomalies.len())),
    }
}

/// Sends a lane's statement through a node every `period`, or right after a late response.
async fn run_lane(
    shared: Arc<ProbeState>,
    (node, address): (usize, SocketAddr),
    lane: usize,
    period: Duration,
) {
    let mut ticker = interval(period);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        if let Ok(Ok((client, connection))) = timeout(CONNECT_TIMEOUT, cluster::connect(address)).await {
            let send_loop = async {
                loop {
                    ticker.tick().await;
                    shared.probe_once(&client, node, lane).await;
                }
            };
            // Run until the connection breaks, which faults are expected to cause.
            tokio::select! {
                _ = connection => {}
                () = send_loop => {}
            }
        }
        sleep(RECONNECT_DELAY).await;
    }
}

impl ProbeState {
    async fn probe_once(&self, client: &Client, node: usize, lane: usize) {
        let began = self.timeline.now();
        let outcome = match self.lanes[lane] {
            Lane::Writes(table_index) => self.write(client, node, "", table_index).await,
            Lane::Contends => {
                self.write(client, node, "UPDATE probe_hot SET n = n + 1 WHERE k = 1; ", 0).await
            }
            Lane::Reads(table) => {
                let sql = format!("SELECT k FROM {table} WHERE k = {}", i64::MAX);
                client
                    .simple_query(&sql)
                    .await
                    .map(drop)
                    .map_err(|error| connection::classify_pg_error(&error, &sql, false))
            }
        };
        let now = self.timeline.now();
        if outcome.is_ok() {
            self.writes.lock().response_times[node][lane].push(now);
            self.response_counts[node].send_modify(|counts| counts[lane] += 1);
        }
        if now - began > SLOW_RESPONSE {
            let outcome = outcome.map_or_else(|failure| failure.to_string(), |()| "done".into());
            let (lane, took) = (self.lanes[lane], (now - began).as_millis());
            self.timeline.note(&format!("{lane:?} through node {} took {took} ms: {outcome}", node + 1));
        }
    }

    /// Inserts a new key into a probe table, in a transaction that first runs the SQL in `before`.
    async fn write(
        &self,
        client: &Client,
        node: usize,
        before: &str,
        table_index: usize,
    ) -> Result<(), OpError> {
        let key = {
            let mut writes = self.writes.lock();
            writes.outcomes.push(Outcome::Unknown);
            writes.outcomes.len() - 1
        };
        let sql = format!("{before}INSERT INTO {} VALUES ({key})", table(table_index));
        let response = client.simple_query(&sql).await;
        let outcome = response.map(drop).map_err(|error| connection::classify_pg_error(&error, &sql, false));
        let mut writes = self.writes.lock();
        match &outcome {
            Ok(()) => writes.outcomes[key] = Outcome::Committed,
            Err(OpError::Retry(_)) => writes.outcomes[key] = Outcome::Aborted,
            Err(OpError::Unknown(_)) => {}
            Err(other) => {
                writes.unexpected_errors.push(format!("write {key} through node {}: {other}", node + 1))
            }
        }
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_lost_duplicated_and_aborted_writes() {
        let outcomes = vec![Outcome::Committed, Outcome::Aborted, Outcome::Unknown];
        let writes = ProbeHistory { outcomes, ..ProbeHistory::default() };
        let check_rows = |found: &[(usize, u32)]| compare(&writes, &found.iter().copied().collect());
        assert!(check_rows(&[(0, 1)]).is_ok());
        let summary = check_rows(&[(0, 1), (2, 1)]).unwrap();
        assert_eq!((summary.acknowledged, summary.failed, summary.unknown), (1, 1, 1));
        assert!(check_rows(&[(2, 1)]).unwrap_err().contains("lost"));
        assert!(check_rows(&[(0, 2)]).unwrap_err().contains("2 times"));
        assert!(check_rows(&[(0, 1), (1, 1)]).unwrap_err().contains("had failed"));
        assert!(check_rows(&[(0, 1), (3, 1)]).unwrap_err().contains("never written"));
    }
}
