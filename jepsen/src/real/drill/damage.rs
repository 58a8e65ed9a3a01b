//! The drills for a corrupt file, a lost quorum and a full disk.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use cairn_kv::env::Clock;
use cairn_server::cluster::admin;
use cairn_server::env::SystemClock;
use cairn_server::monitoring::disk::DiskSpace;
use cairn_server::recover::{self, RecoveryOptions, RecoveryPlan};
use cairn_server::repair::consistency::request_check;
use cairn_server::transport::NodeConnector;
use rustix::fs::{FallocateFlags, fallocate};
use tokio::time::{Instant, sleep};

use super::{NODES, POLL_INTERVAL, wait_for_commits, wait_until, wait_until_replicated};
use crate::history::Outcome;
use crate::real::clients::WorkloadRun;
use crate::real::cluster::ProcessCluster;
use crate::real::run::connect;

/// Duration of the load before the quorum is lost. Recovery discards its last seconds.
const LOAD_BEFORE_LOSS: Duration = Duration::from_secs(10);

/// Size of the file that fills the disk. Other programs may use or free half of that meanwhile.
const FILLER_BYTES: u64 = 2 << 30;

/// Flips a byte in an SST file of a running leaseholder, and starts a consistency check.
pub(super) async fn corrupt_a_file(cluster: &mut ProcessCluster, bank: &WorkloadRun) -> Result<(), String> {
    // A clean stop flushes the data to SST files.
    cluster.drain(0)?;
    cluster.launch_joining(0, NODES)?;
    wait_until_replicated(cluster).await?;
    let victim = cluster.locations().remove(0);
    run_sql(cluster, 0, "ALTER RANGE 1 RELOCATE LEASE TO 1").await?;
    wait_for_commits(bank).await?;
    flip_a_byte(&victim.store.join("data")).map_err(|error| format!("cannot corrupt a file: {error}"))?;
    // The node may restart before it responds.
    let _ = request_check(&NodeConnector::default(), &victim.rpc.to_string()).await;
    wait_until("the store is quarantined", async || victim.store.join("quarantine").exists()).await?;
    wait_until_replicated(cluster).await?;
    check_consistency(cluster).await
}

/// Destroys two stores, and recovers from the third, which has missed the last commits. Only the
/// transfers after the time that the plan names may be lost.
pub(super) async fn recover_lost_quorum(
    cluster: &mut ProcessCluster,
    bank: &WorkloadRun,
) -> Result<(), String> {
    // For each transfer, a wall clock time by which it had been acknowledged.
    let (mut acknowledged, started) = (BTreeMap::new(), Instant::now());
    while started.elapsed() < LOAD_BEFORE_LOSS {
        bank.recorder.with(|histories| {
            let now = SystemClock::default().wall_micros();
            for (id, _) in
                histories.transfers.iter().filter(|(_, transfer)| transfer.outcome == Outcome::Committed)
            {
                acknowledged.entry(*id).or_insert(now);
            }
        });
        sleep(POLL_INTERVAL).await;
    }
    cluster.kill(0);
    wait_for_commits(bank).await?;
    (1..NODES).try_for_each(|index| cluster.wipe(index))?;

    let store = cluster.locations().remove(0).store;
    let survivor = store.with_extension("survivor");
    // A failed drill leaves this directory behind.
    let _ = fs::remove_dir_all(&survivor);
    fs::rename(&store, &survivor).map_err(|error| error.to_string())?;
    let plan = RecoveryPlan::new(std::slice::from_ref(&survivor), RecoveryOptions::default());
    let plan = plan.map_err(|error| error.to_string())?;
    let recover::Outcome::AsOf(cutoff) = plan.outcome() else {
        return Err(format!("unexpected plan:\n{plan}"));
    };
    plan.apply(&store, 0).await.map_err(|error| error.to_string())?;
    acknowledged.retain(|_, micros| *micros < cutoff.micros());
    if acknowledged.is_empty() {
        return Err(format!("recovery goes back to before the first transfer:\n{plan}"));
    }
    bank.recorder.invoke(|histories| {
        for (id, transfer) in &mut histories.transfers {
            if transfer.outcome == Outcome::Committed && !acknowledged.contains_key(id) {
                transfer.outcome = Outcome::Unknown;
            }
        }
    });
    (0..NODES).try_for_each(|index| cluster.launch_joining(index, NODES))?;
    wait_until_replicated(cluster).await?;
    check_consistency(cluster).await?;
    fs::remove_dir_all(&survivor).map_err(|error| error.to_string())
}

/// Fills the file system beyond one node's reserve, which must not stop writes, and then beyond
/// that of a second node, which must. Drops a table, and frees the space again.
pub(super) async fn fill_disks(cluster: &mut ProcessCluster, bank: &WorkloadRun) -> Result<(), String> {
    const WRITE: &str = "INSERT INTO probe VALUES (1)";
    run_sql(cluster, 1, "CREATE TABLE probe (a int); CREATE TABLE old AS SELECT generate_series(1, 100)")
        .await?;
    let filler = fill_disk_of(cluster, 0).await?;
    let host = cluster.locations()[0].rpc.to_string();
    wait_until("the node reports its disk and has no lease", async || {
        let status = admin::node_status(&NodeConnector::default(), &host).await.unwrap_or_default();
        status.disk_problem.is_some() && !status.has_lease
    })
    .await?;
    wait_for_commits(bank).await?;
    for node in 0..NODES {
        wait_until("a write succeeds", async || run_sql(cluster, node, WRITE).await.is_ok()).await?;
    }
    drop(filler);

    let filler = fill_disk_of(cluster, 1).await?;
    for node in 0..NODES {
        let is_refused =
            async || run_sql(cluster, node, WRITE).await.is_err_and(|error| error.contains("53100"));
        wait_until("writes are refused", is_refused).await?;
        run_sql(cluster, node, "SELECT sum(v) FROM accounts").await?;
    }
    run_sql(cluster, 1, "DROP TABLE old").await?;
    run_sql(cluster, 1, "VACUUM (PURGE_HISTORY)").await?;
    drop(filler);
    wait_until("writes resume", async || run_sql(cluster, 0, WRITE).await.is_ok()).await?;
    check_consistency(cluster).await
}

/// Restarts a node with a reserve close to the free space, and returns a file that fills the rest.
/// The nodes share a file system, so the nodes of earlier calls become full again too.
async fn fill_disk_of(cluster: &mut ProcessCluster, node: usize) -> Result<File, String> {
    let store = cluster.locations().remove(node).store;
    cluster.drain(node)?;
    let available = DiskSpace::measure(&store, None).map_err(|error| error.to_string())?.available;
    cluster.set_disk_reserve(node, available.saturating_sub(FILLER_BYTES / 2));
    cluster.launch_joining(node, NODES)?;
    wait_until_replicated(cluster).await?;
    allocate_filler(&store).map_err(|error| format!("cannot fill the disk: {error}"))
}

/// Fails if a store is damaged or two replicas differ.
async fn check_consistency(cluster: &ProcessCluster) -> Result<(), String> {
    for node in cluster.locations() {
        let found = request_check(&NodeConnector::default(), &node.rpc.to_string()).await;
        let found = found.map_err(|status| status.to_string())?;
        // The replica of a replaced node may still be listed, and gives no checksum.
        let mut problems = found.shards.iter().flat_map(|shard| &shard.problems);
        if found.store_problem.is_some() || problems.any(|problem| problem.contains("differ")) {
            return Err(format!("the consistency check found {found:?}"));
        }
    }
    Ok(())
}

async fn run_sql(cluster: &ProcessCluster, node: usize, sql: &str) -> Result<(), String> {
    let mut connection = connect(&[cluster.locations()[node].sql]).await?;
    connection.run(sql).await.map(drop).map_err(|error| error.to_string())
}

/// Inverts a byte in the first block of the largest SST file.
fn flip_a_byte(directory: &Path) -> io::Result<()> {
    let paths = fs::read_dir(directory)?.flatten().map(|entry| entry.path());
    let tables = paths.filter(|path| path.extension().is_some_and(|extension| extension == "sst"));
    let largest = tables.max_by_key(|path| path.metadata().map_or(0, |data| data.len()));
    let file = File::options().read(true).write(true).open(largest.ok_or(io::ErrorKind::NotFound)?)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, 20)?;
    file.write_all_at(&[!byte[0]], 20)
}

/// Returns a file without a name, whose space is freed when it is dropped.
fn allocate_filler(store: &Path) -> io::Result<File> {
    let path = store.with_extension("filler");
    let file = File::create(&path)?;
    fs::remove_file(path)?;
    fallocate(&file, FallocateFlags::empty(), 0, FILLER_BYTES)?;
    Ok(file)
}
