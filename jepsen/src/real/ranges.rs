//! Splits the workloads' tables while they are worked on, and moves leases, by SQL through any node, whatever befalls that.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::sim::SimRng;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::client::Failure;
use crate::workload::{self, Workload};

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
    /// The crews that were seen with replicas on some of the nodes only.
    seated: BTreeSet<String>,
}

impl Splitter {
    /// Begins with the first place of each workload and that of its index, which are split `apart` or not.
    pub fn start(
        workloads: &[Workload],
        apart: bool,
        nodes: &[SocketAddr],
        rng: SimRng,
        timeline: Arc<Timeline>,
    ) -> Splitter {
        let (firsts, others) = workload::places(workloads, true);
        let (firsts, others) = if apart { (firsts, others) } else { (Vec::new(), [firsts, others].concat()) };
        let mut changes = Changes {
            nodes: nodes.to_vec(),
            rng,
            timeline,
            apart: firsts.iter().map(|place| place.split(true)).collect(),
            plain: others.iter().map(|place| place.split(false)).collect(),
            done: [0; 3],
            seated: BTreeSet::new(),
        };
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = stopped => {}
                wrong = changes.make() => return Err(wrong),
            }
            let ([apart, plain, moves], seated) = (changes.done, changes.seated.len());
            Ok(format!(
                "{apart} splits apart, {plain} others, {moves} leases moved, {seated} crews seen on some nodes only"
            ))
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
        let crew = self.rng.choose(&crews);
        let (voters, replicas) = voters_of(connection, crew).await?;
        if replicas < self.nodes.len() {
            self.seated.insert(crew.clone());
        }
        let sql = relocation(crew, self.rng.choose(&voters).as_str());
        connection.run(&sql).await.map_err(|failure| match failure {
            // Where there are nodes without a vote, one of them may have got this one's since.
            Failure::Broken(why) if why.starts_with("55000") && voters.len() < self.nodes.len() => {
                Failure::Retry(why)
            }
            failure => failure,
        })?;
        self.done[2] += 1;
        Ok(sql)
    }
}

/// Has the rows of a table without a key led by a lease of their own: by that one of its voters whose `turn` it is.
pub async fn lead_apart(connection: &mut Connection, table: &str, turn: usize) -> Result<(), Failure> {
    connection.run(&format!("ALTER TABLE {table} SPLIT AT VALUES (0) APART")).await?;
    let (ranges, _) = connection.run(&format!("SHOW RANGES FROM TABLE {table}")).await?;
    let Some([_, _, Some(range), ..]) = ranges.last().map(Vec::as_slice) else {
        return Err(Failure::Broken(format!("the ranges of {table} are {ranges:?}")));
    };
    let (voters, _) = voters_of(connection, range).await?;
    connection.run(&relocation(range, &voters[turn % voters.len()])).await.map(|_| ())
}

/// The nodes that vote in a range, ascending and at least one, and how many have a replica of it.
async fn voters_of(connection: &mut Connection, range: &str) -> Result<(Vec<String>, usize), Failure> {
    let sql =
        format!("SELECT node_id, role FROM cairn_internal.replicas WHERE range_id = {range} ORDER BY 1");
    let (replicas, _) = connection.run(&sql).await?;
    let votes = |replica: &Vec<Option<String>>| match &replica[..] {
        [node, Some(role)] if role == "voter" => node.clone(),
        _ => None,
    };
    let voters: Vec<String> = replicas.iter().filter_map(votes).collect();
    if voters.is_empty() {
        return Err(Failure::Retry(format!("range {range} has no replica here")));
    }
    Ok((voters, replicas.len()))
}

fn relocation(range: &str, node: &str) -> String {
    format!("ALTER RANGE {range} RELOCATE LEASE TO {node}")
}
