//! The drill for `docs/operations/upgrade.md`, with the `cairn` binaries of two releases.

use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_txn::cluster_version::ClusterVersion;

use super::clients::WorkloadRun;
use super::cluster::{NodeProgram, ProcessCluster, connect};
use super::drill::{wait_for_commits, wait_until, wait_until_replicated};

/// One more than a shard has replicas, so that some gateways have no copy of the data.
const NODES: usize = 4;

#[derive(clap::Args)]
pub struct Releases {
    /// For `upgrade`: a `cairn` binary of the previous cluster version.
    #[arg(long, value_name = "FILE", requires = "new")]
    old: Option<PathBuf>,
    /// For `upgrade`: the `cairn` binary to upgrade to.
    #[arg(long, value_name = "FILE", requires = "old")]
    new: Option<PathBuf>,
}

impl Releases {
    /// Returns the binaries to upgrade from and to, or why the drill cannot run.
    pub fn binaries(&self) -> Result<(&Path, &Path), &'static str> {
        self.old.as_deref().zip(self.new.as_deref()).ok_or("it needs --old and --new")
    }
}

/// Starts a cluster of the old release. Fails unless the new one has the next cluster version.
pub(super) async fn start(directory: &Path, releases: &Releases) -> Result<ProcessCluster, String> {
    let (old, new) = releases.binaries()?;
    let (from, to) = (newest_version(old)?, newest_version(new)?);
    if to != from + 1 {
        return Err(format!("--old has cluster version {from}, so --new needs {}, not {to}", from + 1));
    }
    let cluster = ProcessCluster::start(NODES, directory, NodeProgram::Binary(old.into())).await?;
    wait_until_replicated(&cluster).await?;
    Ok(cluster)
}

pub(super) async fn perform(
    cluster: &mut ProcessCluster,
    releases: &Releases,
    bank: &WorkloadRun,
) -> Result<(), String> {
    let (old, new) = releases.binaries()?;
    let (from, to) = (newest_version(old)?, newest_version(new)?);
    let host = cluster.locations()[0].rpc.to_string();
    let expect = |command: &str, expected: &str| {
        let text = output_of(new, &["upgrade", command, "--host", &host])?;
        match text.contains(expected) {
            true => Ok(()),
            false => Err(format!("`cairn upgrade {command}` did not print \"{expected}\": {text}")),
        }
    };
    for (program, status) in
        [(new, "ready to finalize"), (old, "no upgrade in progress"), (new, "ready to finalize")]
    {
        for index in 0..NODES {
            if program == old {
                // After a crash, the old release must also replay the log that the new one wrote.
                cluster.kill(index);
            } else {
                cluster.drain(index)?;
            }
            launch(cluster, index, program).await?;
            wait_for_commits(bank).await?;
            if index == 1 {
                expect("finalize", "upgrade it first")?;
            }
        }
        expect("status", &format!("cluster version {from}: {status}"))?;
        wait_for_version(cluster, from).await?;
    }
    expect("finalize", &format!("cluster version {to}: no upgrade in progress"))?;
    wait_for_version(cluster, to).await?;
    wait_for_commits(bank).await?;

    cluster.drain(1)?;
    match launch(cluster, 1, old).await {
        Err(error) if error.contains("use a newer cairn") => launch(cluster, 1, new).await,
        outcome => Err(format!("the old binary was not refused after finalization: {outcome:?}")),
    }
}

async fn launch(cluster: &mut ProcessCluster, index: usize, program: &Path) -> Result<(), String> {
    cluster.program = NodeProgram::Binary(program.into());
    cluster.launch_joining(index, NODES)?;
    cluster.wait_until_serving(index).await?;
    wait_until_replicated(cluster).await
}

/// Waits until every node reports `version` as active.
async fn wait_for_version(cluster: &ProcessCluster, version: ClusterVersion) -> Result<(), String> {
    let query = format!("SELECT 1 WHERE cairn_cluster_version() = {version}");
    for location in cluster.locations() {
        let (client, connection) = connect(location.sql).await.map_err(|error| error.to_string())?;
        tokio::spawn(connection);
        wait_until(&format!("{} has cluster version {version}", location.sql), async || {
            client.query_one(query.as_str(), &[]).await.is_ok()
        })
        .await?;
    }
    Ok(())
}

/// Returns the newest cluster version that a binary supports.
fn newest_version(binary: &Path) -> Result<ClusterVersion, String> {
    let text = output_of(binary, &["version"])?;
    let versions = text.lines().find(|line| line.starts_with("cluster versions: "));
    let newest = versions.and_then(|line| line.rsplit_once(' ')?.1.parse::<ClusterVersion>().ok());
    newest.ok_or_else(|| format!("{} printed no cluster version: {text}", binary.display()))
}

/// Returns the standard output and error of a command, whether or not it succeeds.
fn output_of(binary: &Path, args: &[&str]) -> Result<String, String> {
    let output = tokio::task::block_in_place(|| Command::new(binary).args(args).output());
    let output = output.map_err(|error| format!("cannot run {}: {error}", binary.display()))?;
    Ok(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}
