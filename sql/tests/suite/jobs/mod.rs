//! Jobs, backups, restores, row TTL and other ways to recover data, in simulation.

mod backup;
mod continuous;
mod cron;
mod extensions;
mod faults;
mod historical_source;
mod publisher;
mod restore;
mod row_ttl;
pub(crate) mod storage;
mod tablespaces;

use std::sync::Arc;
use std::time::Duration;

use cairn_sql::session::{ClientInfo, Session, SqlNode};
use cairn_txn::DbConfig;

use crate::nodes::{Client, config};
use crate::world::World;
use storage::MemoryStorage;

/// Runs a test on a new single-node cluster that runs jobs against `storage`. Clusters with
/// different seeds have different ids.
fn with_cluster<F: Future<Output = ()> + Send + 'static>(
    seed: u64,
    storage: &MemoryStorage,
    test: impl FnOnce(Arc<SqlNode>, Client, MemoryStorage) -> F + Send + 'static,
) {
    with_configured_cluster(seed, config(), storage, test);
}

fn with_configured_cluster<F: Future<Output = ()> + Send + 'static>(
    seed: u64,
    config: DbConfig,
    storage: &MemoryStorage,
    test: impl FnOnce(Arc<SqlNode>, Client, MemoryStorage) -> F + Send + 'static,
) {
    let (world, storage) = (World::new(seed), storage.clone());
    let db = world.open(config);
    world.executor.run(async move {
        let node = SqlNode::open(db).await.expect("opens");
        storage.start_jobs(&node);
        test(node.clone(), connect(&node, "postgres", "postgres"), storage).await;
    });
}

fn connect(node: &Arc<SqlNode>, user: &str, database: &str) -> Client {
    let id = node.db().node() as u32 * 1000 + node.sessions().len() as u32;
    let info = ClientInfo { user: user.into(), database: database.into(), ..ClientInfo::default() };
    Client(Session::new(node, id, info).expect("a session"))
}

async fn sleep_ms(node: &SqlNode, millis: u64) {
    node.db().store().env().runtime.sleep(Duration::from_millis(millis)).await;
}

/// Returns a column of a row of [`Client::sql`], counting from 0.
fn column(row: &str, position: usize) -> &str {
    row.split('|').nth(position).expect("the row has the column")
}

impl Client {
    /// Runs each line as a query. `=> expected` after it gives its rows, separated by commas, or
    /// the SQLSTATE of its error. Any other query must succeed.
    pub(crate) async fn script(&mut self, lines: &str) {
        for line in lines.lines() {
            let Some((sql, expected)) = line.split_once("=>") else {
                self.sql(line).await;
                continue;
            };
            let outcome = self.run(sql).await;
            let found = outcome
                .as_ref()
                .map_or_else(|error| error.state().as_str().to_owned(), |rows| rows.join(","));
            assert_eq!(found, expected.trim(), "{sql}: {outcome:?}");
        }
    }

    /// Returns the row of SHOW JOBS for the newest job.
    async fn last_job(&mut self) -> String {
        self.sql("SHOW JOBS").await.remove(0)
    }

    /// Waits up to 10 minutes until the newest job is in `state`, and returns its row.
    async fn wait_for_job(&mut self, node: &SqlNode, state: &str) -> String {
        for _ in 0..1200 {
            let job = self.last_job().await;
            if column(&job, 2) == state {
                return job;
            }
            sleep_ms(node, 500).await;
        }
        panic!("not {state}: {}", self.last_job().await);
    }

    /// Returns a time after all earlier statements and before all later ones.
    async fn time(&mut self, node: &SqlNode) -> String {
        sleep_ms(node, 2000).await;
        let now = self.sql("SELECT now()").await.remove(0);
        sleep_ms(node, 10).await;
        now
    }
}
