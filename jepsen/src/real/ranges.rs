//! Splits the workloads' tables while they are worked on, and moves leases, by SQL through any node, whatever befalls that.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::sim::SimRng;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::client::Failure;
use crate::workload::{self, Workload};

use super::cluster::number;
use super::connection::Connection;
use super::timeline::Timeline;

/// Between two changes, milliseconds.
const PAUSE_MS: (u64, u64) = (100, 800);

/// Who changes the ranges.
pub struct Splitter {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<String, String>>,
}

struct Changes {
    nodes: Vec<SocketAddr>,
    rng: SimRng,
    timeline: Arc<Timeline>,
    /// Statements that are still to succeed: those that make crews, and the others.
    apart: VecDeque<String>,
    plain: VecDeque<String>,
    /// How many have of each, and how many leases were moved.
    done: [usize; 3],
}

impl Splitter {
    /// Begins with the first place of each workload, which is split `apart` or not.
    pub fn start(
        workloads: &[Workload],
        apart: bool,
        nodes: &[SocketAddr],
        rng: SimRng,
        timeline: Arc<Timeline>,
    ) -> Splitter {
        let (firsts, others) = workload::places(workloads);
        let (firsts, others) = if apart { (firsts, others) } else { (Vec::new(), [firsts, others].concat()) };
        let mut changes = Changes {
            nodes: nodes.to_vec(),
            rng,
            timeline,
            apart: firsts.iter().map(|place| place.split(true)).collect(),
            plain: others.iter().map(|place| place.split(false)).collect(),
            done: [0; 3],
        };
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = stopped => {}
                wrong = changes.make() => return Err(wrong),
            }
            let [apart, plain, moves] = changes.done;
            Ok(format!("{apart} splits apart, {plain} others, {moves} leases moved"))
        });
        Splitter { stop, task }
    }

    /// Ends it; what it has done, or an answer that it did not expect.
    pub async fn stop(self) -> Result<String, String> {
        drop(self.stop);
        self.task.await.map_err(|error| error.to_string())?
    }
}

impl Changes {
    /// Completes with an answer that must not be.
    async fn make(&mut self) -> String {
        loop {
            sleep(Duration::from_millis(self.rng.between(PAUSE_MS.0, PAUSE_MS.1))).await;
            let Ok(mut connection) = Connection::open(*self.rng.choose(&self.nodes)).await else { continue };
            match self.make_one(&mut connection).await {
                Ok(sql) => self.timeline.note(&sql),
                Err(failure @ (Failure::Retry(_) | Failure::Unknown(_))) => {
                    self.timeline.note(&format!("ranges stay as they are, or not: {failure}"));
                }
                Err(failure) => return failure.to_string(),
            }
        }
    }

    async fn make_one(&mut self, connection: &mut Connection) -> Result<String, Failure> {
        let (splits, done) = match self.apart.is_empty() {
            true => (&mut self.plain, &mut self.done[1]),
            false => (&mut self.apart, &mut self.done[0]),
        };
        if let Some(sql) = splits.front().filter(|_| !self.rng.one_in(3)).cloned() {
            // One that fails comes again behind the others.
            splits.rotate_left(1);
            connection.run(&sql).await?;
            splits.pop_back();
            *done += 1;
            return Ok(sql);
        }
        let (crews, _) = connection.run("SELECT DISTINCT crew FROM cairn_internal.ranges ORDER BY 1").await?;
        let crews: Vec<String> = crews.into_iter().flatten().flatten().collect();
        if crews.is_empty() {
            return Err(Failure::Broken("a node knows of no range".into()));
        }
        let to = self.rng.below(self.nodes.len() as u64) as usize;
        let sql = relocation(self.rng.choose(&crews).as_str(), to);
        connection.run(&sql).await?;
        self.done[2] += 1;
        Ok(sql)
    }
}

/// Has a node lead the rows of a table without a key, by a lease of their own.
pub async fn lead_apart(connection: &mut Connection, table: &str, node: usize) -> Result<(), Failure> {
    connection.run(&format!("ALTER TABLE {table} SPLIT AT VALUES (0) APART")).await?;
    let (ranges, _) = connection.run(&format!("SHOW RANGES FROM TABLE {table}")).await?;
    let Some([_, _, Some(range), ..]) = ranges.last().map(Vec::as_slice) else {
        return Err(Failure::Broken(format!("the ranges of {table} are {ranges:?}")));
    };
    connection.run(&relocation(range, node)).await.map(|_| ())
}

fn relocation(range: &str, node: usize) -> String {
    format!("ALTER RANGE {range} RELOCATE LEASE TO {}", number(node))
}
