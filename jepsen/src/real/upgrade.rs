//! The drill for `docs/operations/upgrade.md`, with the `cairn` binaries of two releases.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::clients::WorkloadRun;
use super::cluster::{NodeProgram, ProcessCluster};
use super::drill::{wait_for_commits, wait_until_replicated};

/// One more than a shard has replicas, so that some gateways have no copy of the data.
const NODES: usize = 4;

#[derive(clap::Args)]
pub struct Releases {
    /// For `upgrade`: a `cairn` binary of the previous cluster version. By default, the drill goes
    /// from --new to this program, which claims the next version. That tests the procedure but not
    /// the compatibility of two builds.
    #[arg(long, value_name = "FILE", requires = "new")]
    old: Option<PathBuf>,
    /// For `upgrade`: the `cairn` binary to upgrade to.
    #[arg(long, value_name = "FILE")]
    new: Option<PathBuf>,
}

impl Releases {
    /// Returns the binary to upgrade to, or why the drill cannot run.
    pub fn new_binary(&self) -> Result<&Path, &'static str> {
        self.new.as_deref().ok_or("it needs --new")
    }

    /// Returns the programs to upgrade from and to.
    fn programs(&self) -> Result<(NodeProgram, NodeProgram), &'static str> {
        let new = NodeProgram::Binary(self.new_binary()?.into());
        Ok(match &self.old {
            Some(old) => (NodeProgram::Binary(old.clone()), new),
            None => (new, NodeProgram::NextVersion),
        })
    }
}

/// Starts a cluster of the old release.
pub(super) async fn start(directory: &Path, releases: &Releases) -> Result<ProcessCluster, String> {
    let cluster = ProcessCluster::bootstrap(NODES, directory, None, releases.programs()?.0).await?;
    wait_until_replicated(&cluster).await?;
    Ok(cluster)
}

pub(super) async fn perform(
    cluster: &mut ProcessCluster,
    releases: &Releases,
    bank: &WorkloadRun,
) -> Result<(), String> {
    let cli = releases.new_binary()?;
    let (old, new) = &releases.programs()?;
    let host = cluster.locations()[0].rpc.to_string();
    let expect = |command: &str, expected: &str| {
        let output = tokio::task::block_in_place(|| {
            Command::new(cli).args(["upgrade", command, "--host", &host]).output()
        });
        let output = output.map_err(|error| format!("cannot run {}: {error}", cli.display()))?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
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
                cluster.drain(index).await?;
            }
            launch(cluster, index, program).await?;
            wait_for_commits(bank).await?;
            if index == 1 {
                expect("finalize", "upgrade it first")?;
            }
        }
        expect("status", status)?;
    }
    expect("finalize", "no upgrade in progress")?;
    wait_for_commits(bank).await?;

    cluster.drain(1).await?;
    match launch(cluster, 1, old).await {
        Err(error) if error.contains("use a newer cairn") => launch(cluster, 1, new).await,
        outcome => Err(format!("the old binary was not refused after finalization: {outcome:?}")),
    }
}

async fn launch(cluster: &mut ProcessCluster, index: usize, program: &NodeProgram) -> Result<(), String> {
    cluster.program = program.clone();
    cluster.launch_joining(index, NODES)?;
    cluster.wait_until_serving(index).await?;
    wait_until_replicated(cluster).await
}
