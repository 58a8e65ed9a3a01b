//! The `cairn node` subcommands: show the status of a running cluster, and drain, decommission or
//! recommission its nodes. They call the Admin RPC service and poll for progress.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use tokio::time::sleep;
use tonic::Status;

use super::{DEFAULT_HOST, print_stdout};
use crate::cluster::message::NodeStatus;
use crate::cluster::{admin, status};
use crate::error::{Error, Result};
use crate::transport::NodeConnector;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Number of consecutive polls that may fail. The polled node may have exited, or a lease may be in
/// transfer.
const MAX_FAILED_POLLS: u32 = 100;

/// Node administration commands.
#[derive(Subcommand)]
pub enum NodeCommand {
    /// Print a table of all nodes: addresses, liveness, decommissioning state, leases and
    /// replication progress.
    ///
    /// Exits with 1 if the node at --host is not ready to serve clients, or if the disk of any node
    /// is full, slow or stalled.
    Status {
        /// Format of the output.
        #[arg(long, value_name = "FORMAT", default_value = "table")]
        format: StatusFormat,
        #[command(flatten)]
        host: HostArgs,
    },
    /// Verify the SST files of all nodes, and compare the replicas of every shard.
    ///
    /// A node that turns out to be damaged replaces its store, if the other replicas have a
    /// majority. Exits with 1 if there is a problem, or if something could not be checked.
    Check {
        #[command(flatten)]
        host: HostArgs,
    },
    /// Close a node's client sessions, within 10 seconds, and transfer its leases.
    ///
    /// The node keeps running and its replicas keep voting, so the data is as safe as before. It
    /// can then be stopped without affecting clients, and accepts clients again after a restart.
    /// The command is refused if another voter is dead or drained and no quorum would remain
    /// without both. In a two-node cluster, stopping either node causes an outage, drained or not.
    Drain {
        /// Id of the node.
        node: u64,
        #[command(flatten)]
        host: HostArgs,
    },
    /// Remove nodes from the cluster: their replicas move to other nodes, and then they exit.
    ///
    /// Clients of the other nodes are served throughout. Dead nodes can be decommissioned too. The
    /// command is refused if too few nodes would remain to hold the data. It prints its progress.
    /// Decommissioning continues if the command is interrupted; use `cairn node recommission` to
    /// cancel it.
    Decommission {
        /// Ids of the nodes.
        #[arg(required = true)]
        nodes: Vec<u64>,
        #[command(flatten)]
        host: HostArgs,
    },
    /// Cancel the decommissioning of nodes, or readmit decommissioned ones (which must then be
    /// restarted).
    Recommission {
        /// Ids of the nodes.
        #[arg(required = true)]
        nodes: Vec<u64>,
        #[command(flatten)]
        host: HostArgs,
    },
}

#[derive(Clone, Copy, ValueEnum)]
pub enum StatusFormat {
    Table,
    Json,
}

// The node to connect to. Not a doc comment, because that would appear in every command's help.
#[derive(Args)]
pub struct HostArgs {
    /// RPC address of any node in the cluster.
    #[arg(long, value_name = "HOST:PORT", default_value = DEFAULT_HOST)]
    pub(super) host: String,
    /// Directory with a node certificate, if the cluster uses TLS.
    #[arg(long, value_name = "DIR", env = "CAIRN_CERTS_DIR", hide_env_values = true)]
    pub(super) certs_dir: Option<PathBuf>,
}

impl NodeCommand {
    pub fn certs_dir(&self) -> Option<&Path> {
        let (NodeCommand::Status { host, .. }
        | NodeCommand::Check { host }
        | NodeCommand::Drain { host, .. }
        | NodeCommand::Decommission { host, .. }
        | NodeCommand::Recommission { host, .. }) = self;
        host.certs_dir.as_deref()
    }
}

pub async fn run(command: NodeCommand, links: &NodeConnector) -> Result<()> {
    match command {
        NodeCommand::Status { format, host } => print_status(links, &host.host, format).await,
        NodeCommand::Check { host } => super::check::run(links, &host.host).await,
        NodeCommand::Drain { node, host } => drain(links, &host.host, node).await,
        NodeCommand::Decommission { nodes, host } => decommission(links, &host.host, &nodes).await,
        NodeCommand::Recommission { nodes, host: HostArgs { host, .. } } => {
            let statuses = fetch_statuses(links, &host).await?;
            let result = admin::decommission(links, &host, &nodes, true).await;
            result.map_err(|status| rpc_error(&host, &status))?;
            for node in nodes {
                let is_drained = statuses.iter().any(|status| status.peer.node == node && status.is_draining);
                let caveat = if is_drained { ", but is drained until it is started again" } else { "" };
                print_stdout(&format!("node {node} stays in the cluster{caveat}\n"));
            }
            Ok(())
        }
    }
}

async fn print_status(links: &NodeConnector, host: &str, format: StatusFormat) -> Result<()> {
    let nodes = fetch_statuses(links, host).await?;
    print_stdout(&match format {
        StatusFormat::Table => status::format_table(&nodes),
        StatusFormat::Json => status::format_json(&nodes),
    });
    let own = admin::node_status(links, host).await.map_err(|status| rpc_error(host, &status))?;
    if let Some(reason) = own.unready_reason {
        return Err(Error::new(format!("{host}: the node is not ready: {reason}")));
    }
    match nodes.iter().find_map(|node| Some((node.peer.node, node.disk_problem.as_ref()?))) {
        None => Ok(()),
        Some((node, problem)) => Err(Error::new(format!("node {node} is unhealthy: {problem}"))),
    }
}

fn rpc_error(host: &str, status: &Status) -> Error {
    Error::new(format!("{host}: {}", status.message()))
}

pub(super) async fn fetch_statuses(links: &NodeConnector, host: &str) -> Result<Vec<NodeStatus>> {
    admin::cluster_status(links, host).await.map_err(|status| rpc_error(host, &status))
}

async fn drain(links: &NodeConnector, host: &str, node: u64) -> Result<()> {
    let nodes = fetch_statuses(links, host).await?;
    let address = match nodes.iter().find(|status| status.peer.node == node) {
        Some(status) if status.is_live => &status.peer.rpc_address,
        Some(_) => return Err(Error::new(format!("node {node} cannot be reached"))),
        None => return Err(Error::new(format!("there is no node {node}"))),
    };
    admin::drain(links, address).await.map_err(|status| rpc_error(address, &status))?;
    let mut progress = ProgressPrinter::default();
    loop {
        let status =
            admin::node_status(links, address).await.map_err(|status| rpc_error(address, &status))?;
        if status.sessions == 0 && !status.has_lease {
            print_stdout(&format!("node {node} is drained: it can be stopped\n"));
            return Ok(());
        }
        let lease = if status.has_lease { ", the lease" } else { "" };
        progress.report(node, format!("{} sessions{lease}", status.sessions));
        sleep(POLL_INTERVAL).await;
    }
}

async fn decommission(links: &NodeConnector, host: &str, leaving: &[u64]) -> Result<()> {
    let result = admin::decommission(links, host, leaving, false).await;
    result.map_err(|status| rpc_error(host, &status))?;
    let mut hosts = vec![host.to_owned()];
    let (mut progress, mut failed_polls) = (ProgressPrinter::default(), 0);
    loop {
        let response = admin::cluster_status(links, &hosts[0]).await;
        let nodes = match response {
            Ok(nodes) if status::all_shards_reported(&nodes) => nodes,
            _ if failed_polls == MAX_FAILED_POLLS => {
                return Err(Error::new("a shard has no leaseholder, or none of the known nodes responds"));
            }
            _ => {
                failed_polls += 1;
                hosts.rotate_left(1);
                sleep(POLL_INTERVAL).await;
                continue;
            }
        };
        failed_polls = 0;
        // The polled node may itself be leaving, so remember the other nodes' addresses.
        let others = nodes.iter().filter(|node| node.is_live && !node.peer.is_leaving);
        hosts.extend(others.map(|node| node.peer.rpc_address.clone()));
        hosts.sort_unstable();
        hosts.dedup();
        let mut all_removed = true;
        for node in leaving {
            let Some(status) = nodes.iter().find(|status| status.peer.node == *node) else { continue };
            if !status.peer.is_leaving {
                return Err(Error::new(format!("node {node} was recommissioned before it could be removed")));
            }
            let (is_removed, description) = decommission_progress(status, &nodes);
            all_removed &= is_removed;
            progress.report(*node, description);
        }
        if all_removed {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether a node is fully decommissioned, and a description of its progress.
fn decommission_progress(leaving: &NodeStatus, nodes: &[NodeStatus]) -> (bool, String) {
    let replicas = status::replicas_on(leaving.peer.node, nodes);
    // Report the replica that is furthest from removal: a voter before a learner.
    let Some(replica) = replicas.into_iter().max_by_key(|replica| replica.role != status::LEARNER) else {
        return match leaving.is_live {
            true => (false, "no replicas left; exiting".into()),
            false => (true, "decommissioned".into()),
        };
    };
    let lease = if leaving.has_lease { ", with the lease" } else { "" };
    let stays = |node: u64| nodes.iter().any(|status| status.peer.node == node && !status.peer.is_leaving);
    let mut others =
        nodes.iter().flat_map(|node| &node.replicas).filter(|other| other.shard_id == replica.shard_id);
    let next = others.find(|other| other.role == status::LEARNER && stays(other.node));
    let waiting_for = match next {
        Some(next) if replica.role == status::VOTER && next.needs_snapshot => {
            format!("; node {} is receiving a snapshot", next.node)
        }
        Some(next) if replica.role == status::VOTER => {
            format!("; node {} is {} entries behind", next.node, next.lag)
        }
        _ => String::new(),
    };
    (false, format!("{}{lease}{waiting_for}", replica.role))
}

/// Prints a node's progress whenever it changes.
#[derive(Default)]
struct ProgressPrinter(BTreeMap<u64, String>);

impl ProgressPrinter {
    fn report(&mut self, node: u64, description: String) {
        if self.0.get(&node) != Some(&description) {
            print_stdout(&format!("node {node}: {description}\n"));
            self.0.insert(node, description);
        }
    }
}
