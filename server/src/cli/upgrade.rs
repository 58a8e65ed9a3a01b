//! The `cairn upgrade` subcommands: show and finalize a rolling upgrade.

use std::path::Path;
use std::time::Duration;

use clap::Subcommand;
use tokio::time::{Instant, sleep};

use super::node::HostArgs;
use super::print_stdout;
use crate::cluster::admin;
use crate::cluster::version::VersionRecord;
use crate::cluster::version::node::request;
use crate::error::{Error, Result};
use crate::transport::NodeConnector;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

const FINALIZE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Subcommand)]
pub enum UpgradeCommand {
    /// Print the cluster version, and the newest version that each node supports and has accepted.
    Status(HostArgs),
    /// Activate the new cluster version, after which the previous release can no longer run.
    ///
    /// All nodes must be running the new release. Finalization continues if the command is
    /// interrupted, and cannot be undone.
    Finalize(HostArgs),
}

impl UpgradeCommand {
    pub fn certs_dir(&self) -> Option<&Path> {
        let (UpgradeCommand::Status(host) | UpgradeCommand::Finalize(host)) = self;
        host.certs_dir.as_deref()
    }
}

pub async fn run(command: UpgradeCommand, links: &NodeConnector) -> Result<()> {
    let finalize = matches!(command, UpgradeCommand::Finalize(_));
    let (UpgradeCommand::Status(HostArgs { host, .. }) | UpgradeCommand::Finalize(HostArgs { host, .. })) =
        command;
    let failed = |status: tonic::Status| Error::new(format!("{host}: {}", status.message()));
    let mut record = request(links, &host, finalize).await.map_err(failed)?;
    let deadline = Instant::now() + FINALIZE_TIMEOUT;
    while finalize && record.active < record.target {
        if Instant::now() > deadline {
            print_stdout(&format_status(&record));
            return Err(Error::new("finalization is still waiting for nodes: start or decommission them"));
        }
        sleep(POLL_INTERVAL).await;
        match request(links, &host, false).await {
            Err(status) if admin::is_retryable(&status) => {}
            response => record = response.map_err(failed)?,
        }
    }
    print_stdout(&format_status(&record));
    Ok(())
}

fn format_status(record: &VersionRecord) -> String {
    let state = match record.nodes.iter().filter(|node| node.supported > record.active).count() {
        _ if record.active < record.target => format!("finalizing version {}", record.target),
        0 => "no upgrade in progress".to_owned(),
        upgraded if upgraded == record.nodes.len() => "ready to finalize or roll back".to_owned(),
        upgraded => format!("{upgraded} of {} nodes upgraded", record.nodes.len()),
    };
    let mut text = format!("cluster version {}: {state}\nnode  supported  accepted\n", record.active);
    for node in &record.nodes {
        text += &format!("{:<4}  {:<9}  {}\n", node.node, node.supported, node.accepted);
    }
    text
}
