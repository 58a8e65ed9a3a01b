//! The tables of the scale scenarios, and clients that update them.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures_util::future::join_all;
use parking_lot::Mutex;

use super::cluster::ScaleCluster;

/// Number of rows of the table `t` in each of its shards.
pub const ROWS_PER_SHARD: u64 = 8;

/// Clients that each increment one row of `t` in a loop.
#[derive(Default)]
pub struct Clients {
    is_stopped: AtomicBool,
    attempts: AtomicU64,
    /// The start and end of each acknowledged update, in virtual milliseconds.
    commits: Mutex<Vec<(u64, u64)>>,
}

impl Clients {
    /// Starts a client on `node`.
    pub fn spawn(self: &Arc<Clients>, cluster: &Arc<ScaleCluster>, node: usize, row: u64) {
        let (clients, world, mut session) = (Arc::clone(self), Arc::clone(cluster), cluster.connect(node));
        cluster.spawn(node, async move {
            while !clients.is_stopped.load(Ordering::SeqCst) {
                let start = world.now_ms();
                clients.attempts.fetch_add(1, Ordering::SeqCst);
                if session.query(&format!("UPDATE t SET n = n + 1 WHERE id = {row}")).await.is_ok() {
                    clients.commits.lock().push((start, world.now_ms()));
                }
                world.sleep(10).await;
            }
        });
    }

    /// Stops the clients, and checks through `node` that no update was lost or applied twice.
    pub async fn stop_and_check(&self, cluster: &ScaleCluster, node: usize) {
        self.is_stopped.store(true, Ordering::SeqCst);
        let acknowledged = self.commits.lock().len() as u64;
        let sum: u64 = cluster.sql(node, "SELECT sum(n) FROM t").await[0].parse().expect("a number");
        let expected = acknowledged..=self.attempts.load(Ordering::SeqCst);
        assert!(expected.contains(&sum), "the rows have {sum} increments instead of {expected:?}");
    }

    /// Returns the latencies of the updates that ended in a period, all in milliseconds.
    pub(super) fn latencies(&self, period: Range<u64>) -> Vec<u64> {
        let commits = self.commits.lock();

        commits.iter().filter(|(_, end)| period.contains(end)).map(|(start, end)| end - start).collect()
    }
}

impl ScaleCluster {
    /// Creates the table `t` over `shards` shards, and the table `small` with `ranges` ranges.
    pub async fn create_tables(&self, shards: u64, ranges: u64) {
        let last = shards * ROWS_PER_SHARD - 1;
        self.sql(
            0,
            "CREATE TABLE t (id int PRIMARY KEY, n int); CREATE TABLE small (id int PRIMARY KEY, n int)",
        )
        .await;
        self.sql(0, &format!("INSERT INTO t SELECT generate_series(0, {last}), 0")).await;
        for (table, count, clause) in [("t", shards, "WITH NEW SHARD"), ("small", ranges, "")] {
            let keys: Vec<String> =
                (1..count).map(|number| format!("({})", number * ROWS_PER_SHARD)).collect();
            if !keys.is_empty() {
                self.sql(0, &format!("ALTER TABLE {table} SPLIT AT VALUES {} {clause}", keys.join(", ")))
                    .await;
            }
        }
    }

    /// Updates a row in each shard concurrently, and returns the milliseconds that this takes.
    pub(super) async fn time_update_of_all_shards(&self, node: usize, shards: u64) -> u64 {
        let start = self.now_ms();
        let update = async |shard: u64| {
            self.sql(node, &format!("UPDATE t SET n = n WHERE id = {}", shard * ROWS_PER_SHARD)).await
        };
        join_all((0..shards).map(update)).await;
        self.now_ms() - start
    }
}
