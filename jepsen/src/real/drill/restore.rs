//! The restore drill: destroys a cluster that has a continuous backup, and restores it.
//!
//! While the bank workload runs, the drill changes another table with COPY, TRUNCATE and DDL, kills
//! nodes, and records the contents of all tables at random times. It restores each of these times
//! onto one node, and the end of the archive onto four.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use cairn_kv::sim::SimRng;
use futures_util::SinkExt;
use tokio::time::sleep;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

use super::{NODES, sql_addresses, wait_for_commits, wait_until_replicated};
use crate::real::clients::WorkloadRun;
use crate::real::cluster::{NodeProgram, ProcessCluster};

/// The recovery point objective.
const MAX_LOST_SECONDS: f64 = 5.0;

/// The drill commits each of these together with a COPY, and then records a time to restore.
const CHANGES: [&str; 4] = [
    "DELETE FROM copied WHERE v % 2 = 0",
    "TRUNCATE copied",
    "CREATE INDEX ON copied (v); ALTER TABLE copied ADD note text DEFAULT 'added'",
    "ALTER TABLE copied ALTER v TYPE bigint",
];

const COPY_ROWS: u64 = 5000;

const CONTENTS: &str = "SELECT (SELECT string_agg(a::text, '' ORDER BY k) FROM accounts a),
    (SELECT count(*) || ' ' || md5(string_agg(l::text, '' ORDER BY k)) FROM ledger l),
    (SELECT count(*) || ' ' || md5(string_agg(c::text, '' ORDER BY id)) FROM copied c)";

/// What the restored clusters are compared with.
pub(super) struct DestroyedCluster {
    url: String,
    /// Times, and the result of [`CONTENTS`] at each.
    points: Vec<(String, Vec<String>)>,
    total_balance: Vec<String>,
    /// Seconds since the Unix epoch.
    destroyed_at: f64,
}

/// Archives the running workload for a while, and then kills all nodes and deletes their stores.
pub(super) async fn archive_and_destroy(
    cluster: &mut ProcessCluster,
    directory: &Path,
    bank: &WorkloadRun,
    rng: &SimRng,
) -> Result<DestroyedCluster, String> {
    let repository = std::path::absolute(directory.join("backups")).map_err(|error| error.to_string())?;
    if repository.exists() {
        fs::remove_dir_all(&repository).map_err(|error| format!("cannot remove the old backups: {error}"))?;
    }
    let (url, client) = (format!("file://{}", repository.display()), connect(cluster, 0).await?);
    query(
        &client,
        "CREATE TABLE copied (id serial PRIMARY KEY, v int); INSERT INTO copied (v) VALUES (1), (2)",
    )
    .await?;
    query(&client, &format!("BACKUP INTO '{url}' WITH (continuous)")).await?;
    let (total_balance, mut points) = (query(&client, "SELECT sum(v) FROM accounts").await?, Vec::new());
    for (round, change) in CHANGES.into_iter().enumerate() {
        // Kill every node once, to interrupt the backup job and each leaseholder.
        if round < NODES {
            cluster.kill(round);
            sleep(Duration::from_millis(rng.between(1000, 4000))).await;
            cluster.launch_joining(round, NODES)?;
            wait_until_replicated(cluster).await?;
        }
        let client = connect(cluster, (round + 1) % NODES).await?;
        while let Err(error) = change_and_copy(&client, change).await {
            if error.code().is_none_or(|state| state.code() != "40001") {
                return Err(format!("{change}: {error:?}"));
            }
            query(&client, "ROLLBACK").await?;
        }
        wait_for_commits(bank).await?;
        sleep(Duration::from_millis(rng.below(1000))).await;
        let time = query(&client, "SELECT now()").await?.remove(0);
        let contents =
            query(&client, &format!("BEGIN AS OF SYSTEM TIME '{time}'; {CONTENTS}; COMMIT")).await?;
        points.push((time, contents));
    }
    sleep(Duration::from_secs_f64(MAX_LOST_SECONDS) + Duration::from_millis(rng.below(1000))).await;
    (0..NODES).for_each(|index| cluster.kill(index));
    let destroyed_at = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
    (0..NODES).try_for_each(|index| cluster.wipe(index))?;
    Ok(DestroyedCluster { url, points, total_balance, destroyed_at })
}

impl DestroyedCluster {
    /// Restores into new clusters in `directory`, checks them, and returns a summary.
    pub(super) async fn restore(self, directory: &Path) -> Result<String, String> {
        let (directory, url) = (directory.join("restored"), &self.url);
        fs::create_dir_all(&directory).map_err(|error| error.to_string())?;
        for (time, expected) in &self.points {
            let cluster = ProcessCluster::start(1, &directory, NodeProgram::Current(None)).await?;
            let client = connect(&cluster, 0).await?;
            query(&client, &format!("RESTORE FROM '{url}' AS OF SYSTEM TIME '{time}'")).await?;
            expect(&client, CONTENTS, expected).await.map_err(|error| format!("at {time}: {error}"))?;
            query(&client, "INSERT INTO copied (v) VALUES (0)").await?;
        }

        let mut cluster = ProcessCluster::start(NODES + 1, &directory, NodeProgram::Current(None)).await?;
        let time = query(&connect(&cluster, 0).await?, &format!("RESTORE FROM '{url}'")).await?.remove(2);
        let client = connect(&cluster, NODES).await?;
        expect(&client, "SELECT sum(v) FROM accounts", &self.total_balance).await?;
        let restored_to = query(&client, &format!("SELECT extract(epoch FROM timestamptz '{time}')")).await?;
        let lost = self.destroyed_at - restored_to[0].parse::<f64>().map_err(|error| error.to_string())?;
        if lost > MAX_LOST_SECONDS {
            return Err(format!("the last {lost:.1} s were lost, more than {MAX_LOST_SECONDS} s"));
        }
        (0..=NODES).try_for_each(|index| cluster.wipe(index))?;
        Ok(format!("restored {} points in time; the last {lost:.1} s were lost", self.points.len()))
    }
}

async fn change_and_copy(client: &Client, change: &str) -> Result<(), tokio_postgres::Error> {
    client.batch_execute(&format!("BEGIN; {change}")).await?;
    let mut sink = std::pin::pin!(client.copy_in("COPY copied (v) FROM STDIN").await?);
    sink.send(Bytes::from((0..COPY_ROWS).map(|v| v.to_string() + "\n").collect::<String>())).await?;
    sink.finish().await?;
    client.batch_execute("COMMIT").await
}

async fn connect(cluster: &ProcessCluster, index: usize) -> Result<Client, String> {
    let address = sql_addresses(cluster)[index];
    let options = format!("host={} port={} user=postgres", address.ip(), address.port());
    let (client, connection) =
        tokio_postgres::connect(&options, NoTls).await.map_err(|error| error.to_string())?;
    tokio::spawn(connection);
    Ok(client)
}

/// Returns the values of all rows.
async fn query(client: &Client, sql: &str) -> Result<Vec<String>, String> {
    let mut values = Vec::new();
    for message in client.simple_query(sql).await.map_err(|error| format!("{sql}: {error:?}"))? {
        if let SimpleQueryMessage::Row(row) = message {
            values.extend((0..row.len()).map(|column| row.get(column).unwrap_or("NULL").to_owned()));
        }
    }
    Ok(values)
}

async fn expect(client: &Client, sql: &str, expected: &[String]) -> Result<(), String> {
    let found = query(client, sql).await?;
    if found == expected { Ok(()) } else { Err(format!("restored {found:?} instead of {expected:?}")) }
}
