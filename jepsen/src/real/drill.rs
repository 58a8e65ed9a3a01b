//! Drills: the runbooks of the operator guide, performed on real processes.
//!
//! Each drill starts a cluster, splits the bank workload's tables into several shards, and
//! follows one runbook while the clients run. It passes if transactions commit afterwards through
//! every node, and the bank's checker finds no lost or partial transfer.

mod damage;
mod restore;

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::env::Runtime;
use cairn_kv::sim::SimRng;
use cairn_server::cluster::{admin, status};
use cairn_server::env::TokioRuntime;
use cairn_server::transport::NodeConnector;
use tokio::time::{Instant, sleep};

use super::clients::{Clients, WorkloadRun};
use super::cluster::{NodeProgram, ProcessCluster, node_id};
use super::run::connect;
use super::timeline::Timeline;
use super::upgrade::{self, Releases};
use crate::history::RealTimeOrder;
use crate::workload::{self, Workload};

const NODES: usize = 3;

/// Number of commits that shows that the clients are being served.
const COMMITS_PER_PHASE: u64 = 30;

const STEP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A procedure from `docs/operations`.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Runbook {
    /// Kill all nodes, and restart them on new addresses.
    NewAddresses,
    /// Destroy a cluster with a continuous backup, and restore several points in time.
    Restore,
    /// Delete the first node's store, join an empty one, and decommission the old id.
    LostStore,
    /// Flip a byte in a file of a leaseholder, and wait until its store has been replaced.
    Corruption,
    /// Destroy two of the three stores, and recover a new cluster from the third.
    LostQuorum,
    /// Fill the disks of one node and then of two with a 2 GiB file, and free the space again.
    FullDisk,
    /// Stop and restart one node at a time.
    RollingRestart,
    /// Upgrade from --old to --new, roll back, upgrade again, and finalize.
    Upgrade,
}

/// Performs one drill, with stores and logs in `directory`. Returns a summary of the workload, or
/// the reason for the failure, in which case the stores are kept.
pub async fn run(
    runbook: Runbook,
    directory: &Path,
    seed: u64,
    max_think_time: Duration,
    releases: &Releases,
) -> Result<String, String> {
    fs::create_dir_all(directory)
        .map_err(|error| format!("cannot create {}: {error}", directory.display()))?;
    let mut cluster = match runbook {
        Runbook::Upgrade => upgrade::start(directory, releases).await?,
        _ => ProcessCluster::start(NODES, directory, NodeProgram::Current(None)).await?,
    };
    let mut connection = connect(&[cluster.locations()[0].sql]).await?;
    workload::set_up(&mut connection, &[Workload::Bank], true).await.map_err(|error| error.to_string())?;
    for point in workload::split_points(&[Workload::Bank], true).0 {
        connection.run(&point.to_split_sql(true)).await.map_err(|error| error.to_string())?;
    }

    let expected_error = match runbook {
        // Not every statement that meets the corrupt block can be retried.
        Runbook::Corruption => Some("XX001"),
        Runbook::FullDisk => Some("53100"),
        _ => None,
    };
    let bank = WorkloadRun {
        expected_error,
        max_think_time,
        ..WorkloadRun::new(Workload::Bank, RealTimeOrder::SharedKeyOrGateway)
    };
    let (rng, timeline) = (SimRng::stream(seed, "drill"), Arc::new(Timeline::start()));
    let runtime: Arc<dyn Runtime> = TokioRuntime::current();
    let start_clients =
        |nodes: &[SocketAddr]| Clients::start(std::slice::from_ref(&bank), nodes, &rng, &runtime, &timeline);
    let clients = start_clients(&sql_addresses(&cluster));
    wait_for_commits(&bank).await?;
    match runbook {
        Runbook::Restore => {
            let destroyed = restore::archive_and_destroy(&mut cluster, directory, &bank, &rng).await?;
            clients.stop().await;
            return Ok(format!("{}; {}", bank.summary(), destroyed.restore(directory).await?));
        }
        Runbook::NewAddresses => change_addresses(&mut cluster).await?,
        Runbook::LostStore => replace_lost_store(&mut cluster).await?,
        Runbook::Corruption => damage::corrupt_a_file(&mut cluster, &bank).await?,
        Runbook::LostQuorum => damage::recover_lost_quorum(&mut cluster, &bank).await?,
        Runbook::FullDisk => damage::fill_disks(&mut cluster, &bank).await?,
        Runbook::RollingRestart => restart_each_node(&mut cluster).await?,
        Runbook::Upgrade => upgrade::perform(&mut cluster, releases, &bank).await?,
    }
    clients.stop().await;
    for node in sql_addresses(&cluster) {
        let clients = start_clients(&[node]);
        wait_for_commits(&bank).await?;
        clients.stop().await;
    }

    let mut connection = connect(&[cluster.locations()[0].sql]).await?;
    workload::check_one(Workload::Bank, &mut connection, &bank.recorder).await?;
    (0..cluster.locations().len()).try_for_each(|index| cluster.wipe(index))?;
    Ok(bank.summary())
}

async fn change_addresses(cluster: &mut ProcessCluster) -> Result<(), String> {
    (0..NODES).for_each(|index| cluster.change_addresses(index));
    (0..NODES).try_for_each(|index| cluster.launch_joining(index, NODES))?;
    wait_until_replicated(cluster).await
}

async fn replace_lost_store(cluster: &mut ProcessCluster) -> Result<(), String> {
    cluster.wipe(0)?;
    cluster.launch_joining(0, NODES)?;
    cluster.wait_until_serving(0).await?;
    let host = cluster.locations()[1].rpc.to_string();
    wait_until("the old node id is decommissioned", async || {
        admin::decommission(&NodeConnector::default(), &host, &[node_id(0)], false).await.is_ok()
    })
    .await?;
    wait_until_replicated(cluster).await
}

async fn restart_each_node(cluster: &mut ProcessCluster) -> Result<(), String> {
    for index in 0..NODES {
        cluster.drain(index)?;
        cluster.launch_joining(index, NODES)?;
        wait_until_replicated(cluster).await?;
    }
    Ok(())
}

pub(super) async fn wait_until_replicated(cluster: &ProcessCluster) -> Result<(), String> {
    let host = cluster.locations()[0].rpc.to_string();
    wait_until("every shard has a voter on three serving nodes", async || {
        let nodes = admin::cluster_status(&NodeConnector::default(), &host).await.unwrap_or_default();
        let shards: usize = nodes.iter().map(|node| node.leased_shards.len()).sum();
        let serving = nodes.iter().filter(|node| node.is_serving);
        let replicas = serving.flat_map(|node| status::replicas_on(node.peer.node, &nodes));
        let voters = replicas.filter(|replica| replica.role == status::VOTER && !replica.needs_snapshot);
        status::all_shards_reported(&nodes) && voters.count() == shards * NODES
    })
    .await
}

pub(super) async fn wait_for_commits(bank: &WorkloadRun) -> Result<(), String> {
    let target = bank.recorder.commits() + COMMITS_PER_PHASE;
    wait_until("transactions commit", async || bank.recorder.commits() >= target).await
}

pub(super) async fn wait_until(description: &str, condition: impl AsyncFn() -> bool) -> Result<(), String> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    while !condition().await {
        if Instant::now() > deadline {
            return Err(format!("timed out after {STEP_TIMEOUT:?} waiting until {description}"));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn sql_addresses(cluster: &ProcessCluster) -> Vec<SocketAddr> {
    cluster.locations().iter().map(|location| location.sql).collect()
}
