//! Splits the workloads' tables and transfers leases while the workloads run. It uses SQL through
//! random nodes, including those affected by a fault.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::sim::SimRng;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::client::OpError;
use crate::workload::{self, Workload};

use super::connection::SocketClient;
use super::timeline::Timeline;

/// Minimum and maximum delay between two changes.
const PAUSE_MS: (u64, u64) = (100, 800);

/// The background task that changes ranges.
pub struct Splitter {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<String, String>>,
}

struct RangeChanges {
    nodes: Vec<SocketAddr>,
    rng: SimRng,
    timeline: Arc<Timeline>,
    /// Split statements that have not succeeded yet: those that create a shard, and the others.
    shard_splits: VecDeque<String>,
    range_splits: VecDeque<String>,
    /// Numbers of successful shard splits, range splits and lease transfers.
    done: [usize; 3],
    /// Shards that were observed with replicas on only some of the nodes.
    sparse_shards: BTreeSet<String>,
}

impl Splitter {
    /// Starts the task. It first splits at the first split point of each workload and its index,
    /// creating new shards if `new_shards` is set.
    pub fn start(
        workloads: &[Workload],
        new_shards: bool,
        nodes: &[SocketAddr],
        rng: SimRng,
        timeline: Arc<Timeline>,
    ) -> Splitter {
        let (firsts, others) = workload::split_points(workloads, true);
        let (firsts, others) =
            if new_shards { (firsts, others) } else { (Vec::new(), [firsts, others].concat()) };
        let mut changes = RangeChanges {
            nodes: nodes.to_vec(),
            rng,
            timeline,
            shard_splits: firsts.iter().map(|split_point| split_point.to_split_sql(true)).collect(),
            range_splits: others.iter().map(|split_point| split_point.to_split_sql(false)).collect(),
            done: [0; 3],
            sparse_shards: BTreeSet::new(),
        };
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = stopped => {}
                error = changes.run() => return Err(error),
            }
            let ([new_shards, plain, moves], sparse_count) = (changes.done, changes.sparse_shards.len());
            Ok(format!(
                "{new_shards} shard splits, {plain} range splits, {moves} lease transfers, {sparse_count} shards seen on some nodes only"
            ))
        });
        Splitter { stop, task }
    }

    /// Stops the task. Returns a summary of its changes, or the unexpected error that ended it.
    pub async fn stop(self) -> Result<String, String> {
        drop(self.stop);
        self.task.await.map_err(|error| error.to_string())?
    }
}

impl RangeChanges {
    /// Makes changes until an unexpected error occurs, and returns that error.
    async fn run(&mut self) -> String {
        loop {
            sleep(Duration::from_millis(self.rng.between(PAUSE_MS.0, PAUSE_MS.1))).await;
            let Ok(mut connection) = SocketClient::open(*self.rng.choose(&self.nodes)).await else {
                continue;
            };
            match self.change_once(&mut connection).await {
                Ok(sql) => self.timeline.note(&sql),
                Err(failure @ (OpError::Retry(_) | OpError::Unknown(_))) => {
                    self.timeline.note(&format!("range change failed or has an unknown outcome: {failure}"));
                }
                Err(failure) => return failure.to_string(),
            }
        }
    }

    async fn change_once(&mut self, connection: &mut SocketClient) -> Result<String, OpError> {
        let (splits, done) = match self.shard_splits.is_empty() {
            true => (&mut self.range_splits, &mut self.done[1]),
            false => (&mut self.shard_splits, &mut self.done[0]),
        };
        if let Some(sql) = splits.front().filter(|_| !self.rng.one_in(3)).cloned() {
            // A split that fails is retried after the others.
            splits.rotate_left(1);
            match connection.run(&sql).await {
                // A distributed table cannot be split by hand.
                Err(OpError::Unexpected(message)) if message.contains("in a distributed table") => {}
                outcome => drop(outcome?),
            }
            splits.pop_back();
            *done += 1;
            return Ok(sql);
        }
        let (shards, _) =
            connection.run("SELECT DISTINCT shard_id FROM cairn_internal.ranges ORDER BY 1").await?;
        let shards: Vec<String> = shards.into_iter().flatten().flatten().collect();
        if shards.is_empty() {
            return Err(OpError::Unexpected("a node knows of no range".into()));
        }
        let shard = self.rng.choose(&shards);
        let (voters, replicas) = voters_of(connection, shard).await?;
        if replicas < self.nodes.len() {
            self.sparse_shards.insert(shard.clone());
        }
        let sql = relocate_lease_sql(shard, self.rng.choose(&voters).as_str());
        connection.run(&sql).await.map_err(|failure| match failure {
            // If some nodes are not voters, the target's vote may have moved to one of them in the
            // meantime.
            OpError::Unexpected(message)
                if message.starts_with("55000") && voters.len() < self.nodes.len() =>
            {
                OpError::Retry(message)
            }
            failure => failure,
        })?;
        self.done[2] += 1;
        Ok(sql)
    }
}

/// Puts the rows of a table without a key into a new shard, and transfers its lease to the voter at
/// index `voter_index` (modulo their number).
pub async fn split_into_shard(
    connection: &mut SocketClient,
    table: &str,
    voter_index: usize,
) -> Result<(), OpError> {
    connection.run(&format!("ALTER TABLE {table} SPLIT AT VALUES (0) WITH NEW SHARD")).await?;
    let (ranges, _) = connection.run(&format!("SHOW RANGES FROM TABLE {table}")).await?;
    let Some([_, _, Some(range), ..]) = ranges.last().map(Vec::as_slice) else {
        return Err(OpError::Unexpected(format!("the ranges of {table} are {ranges:?}")));
    };
    let (voters, _) = voters_of(connection, range).await?;
    connection.run(&relocate_lease_sql(range, &voters[voter_index % voters.len()])).await.map(|_| ())
}

/// Returns a range's voters, in ascending order and never empty, and its total number of replicas.
async fn voters_of(connection: &mut SocketClient, range: &str) -> Result<(Vec<String>, usize), OpError> {
    let sql =
        format!("SELECT node_id, role FROM cairn_internal.replicas WHERE shard_id = {range} ORDER BY 1");
    let (replicas, _) = connection.run(&sql).await?;
    let votes = |replica: &Vec<Option<String>>| match &replica[..] {
        [node, Some(role)] if role == "voter" => node.clone(),
        _ => None,
    };
    let voters: Vec<String> = replicas.iter().filter_map(votes).collect();
    if voters.is_empty() {
        return Err(OpError::Retry(format!("range {range} has no replica here")));
    }
    Ok((voters, replicas.len()))
}

fn relocate_lease_sql(range: &str, node: &str) -> String {
    format!("ALTER RANGE {range} RELOCATE LEASE TO {node}")
}
