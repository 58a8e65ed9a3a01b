//! `cairn node …`: looks at the nodes of a running cluster, and has them drained or taken out.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use tokio::time::sleep;
use tonic::Status;

use super::{DEFAULT_HOST, say};
use crate::cluster::message::NodeStatus;
use crate::cluster::{admin, status};
use crate::error::{Error, Result};
use crate::transport::Links;

/// How often it is looked how far something is.
const PAUSE: Duration = Duration::from_millis(100);

/// Looks in a row that may come to nothing: the node that was asked may have gone, or the lease be on its way.
const PATIENCE: u32 = 100;

/// What to do with nodes.
#[derive(Subcommand)]
pub enum NodeCommand {
    /// Print a table of all nodes: where they are, who is live, who is to leave, who has the lease, how far replicas
    /// have come.
    Status(Host),
    /// Have a node send its clients away, within ten seconds, and give up its lease.
    ///
    /// It goes on without: its replica votes, so that the data is as safe as before. So nobody notices when it is
    /// stopped after that. Started again, it takes clients. It is refused where another voter is dead or drained, and
    /// no quorum would be left without both. Of two nodes none can be stopped without an outage, drained or not.
    Drain {
        /// The node's number.
        node: u64,
        #[command(flatten)]
        host: Host,
    },
    /// Take nodes out of the cluster: others take over their replicas, then they end.
    ///
    /// Clients of the other nodes are served all the while. Nodes that are dead can be taken out, too. It is refused
    /// where too few would remain for the data. The command prints how far that is; it goes on when the command is
    /// interrupted, until `cairn node recommission`.
    Decommission {
        /// The nodes' numbers.
        #[arg(required = true)]
        nodes: Vec<u64>,
        #[command(flatten)]
        host: Host,
    },
    /// Keep nodes that are being decommissioned, or take back ones that were: those have to be started again.
    Recommission {
        /// The nodes' numbers.
        #[arg(required = true)]
        nodes: Vec<u64>,
        #[command(flatten)]
        host: Host,
    },
}

// Whom to ask. (A doc comment would stand in the help of each command.)
#[derive(Args)]
pub struct Host {
    /// Where some node of the cluster listens for other nodes.
    #[arg(long, value_name = "HOST:PORT", default_value = DEFAULT_HOST)]
    host: String,
    /// Directory with a node's certificate, if the cluster has certificates.
    #[arg(long, value_name = "DIR", env = "CAIRN_CERTS_DIR", hide_env_values = true)]
    certs_dir: Option<PathBuf>,
}

impl NodeCommand {
    /// Where the certificates are that it needs.
    pub fn certs_dir(&self) -> Option<&Path> {
        let (NodeCommand::Status(host)
        | NodeCommand::Drain { host, .. }
        | NodeCommand::Decommission { host, .. }
        | NodeCommand::Recommission { host, .. }) = self;
        host.certs_dir.as_deref()
    }
}

/// Does it.
pub async fn run(command: NodeCommand, links: &Links) -> Result<()> {
    match command {
        NodeCommand::Status(Host { host, .. }) => {
            say(&status::table(&all(links, &host).await?));
            Ok(())
        }
        NodeCommand::Drain { node, host } => drain(links, &host.host, node).await,
        NodeCommand::Decommission { nodes, host } => decommission(links, &host.host, &nodes).await,
        NodeCommand::Recommission { nodes, host: Host { host, .. } } => {
            let statuses = all(links, &host).await?;
            let undone = admin::decommission(links, &host, &nodes, true).await;
            undone.map_err(|status| refusal(&host, &status))?;
            for node in nodes {
                let is_drained = statuses.iter().any(|status| status.peer.node == node && status.is_draining);
                let but = if is_drained { ", but is drained until it is started again" } else { "" };
                say(&format!("node {node} stays in the cluster{but}\n"));
            }
            Ok(())
        }
    }
}

fn refusal(host: &str, status: &Status) -> Error {
    Error::new(format!("{host}: {}", status.message()))
}

async fn all(links: &Links, host: &str) -> Result<Vec<NodeStatus>> {
    admin::status_of_all(links, host).await.map_err(|status| refusal(host, &status))
}

async fn drain(links: &Links, host: &str, node: u64) -> Result<()> {
    let nodes = all(links, host).await?;
    let address = match nodes.iter().find(|status| status.peer.node == node) {
        Some(status) if status.is_live => &status.peer.rpc_address,
        Some(_) => return Err(Error::new(format!("node {node} cannot be reached"))),
        None => return Err(Error::new(format!("there is no node {node}"))),
    };
    admin::drain(links, address).await.map_err(|status| refusal(address, &status))?;
    let mut progress = Progress::default();
    loop {
        let status = admin::status_of(links, address).await.map_err(|status| refusal(address, &status))?;
        if status.sessions == 0 && !status.has_lease {
            say(&format!("node {node} is drained: it can be stopped\n"));
            return Ok(());
        }
        let lease = if status.has_lease { ", the lease" } else { "" };
        progress.tell(node, format!("{} sessions{lease}", status.sessions));
        sleep(PAUSE).await;
    }
}

async fn decommission(links: &Links, host: &str, leaving: &[u64]) -> Result<()> {
    let decided = admin::decommission(links, host, leaving, false).await;
    decided.map_err(|status| refusal(host, &status))?;
    let mut hosts = vec![host.to_owned()];
    let (mut progress, mut silent) = (Progress::default(), 0);
    loop {
        let answer = admin::status_of_all(links, &hosts[0]).await;
        let nodes = match answer {
            Ok(nodes) if status::are_all_told(&nodes) => nodes,
            _ if silent == PATIENCE => {
                return Err(Error::new("a lease is nobody's, or no node that is known here answers"));
            }
            _ => {
                silent += 1;
                hosts.rotate_left(1);
                sleep(PAUSE).await;
                continue;
            }
        };
        silent = 0;
        // The one that is asked may be among those that leave.
        let others = nodes.iter().filter(|node| node.is_live && !node.peer.is_leaving);
        hosts.extend(others.map(|node| node.peer.rpc_address.clone()));
        hosts.sort_unstable();
        hosts.dedup();
        let mut are_gone = true;
        for node in leaving {
            let Some(status) = nodes.iter().find(|status| status.peer.node == *node) else { continue };
            if !status.peer.is_leaving {
                return Err(Error::new(format!("node {node} stays: it has been recommissioned meanwhile")));
            }
            let (is_gone, how) = departure(status, &nodes);
            are_gone &= is_gone;
            progress.tell(*node, how);
        }
        if are_gone {
            return Ok(());
        }
        sleep(PAUSE).await;
    }
}

/// How far a node is that leaves, and whether that is all the way.
fn departure(leaving: &NodeStatus, nodes: &[NodeStatus]) -> (bool, String) {
    let own = status::replicas_on(leaving.peer.node, nodes);
    // Where it is furthest from gone.
    let Some(replica) = own.into_iter().max_by_key(|replica| replica.role != status::LEARNER) else {
        return match leaving.is_live {
            true => (false, "no replica any more; it ends".into()),
            false => (true, "decommissioned".into()),
        };
    };
    let lease = if leaving.has_lease { ", with the lease" } else { "" };
    let stays = |node: u64| nodes.iter().any(|status| status.peer.node == node && !status.peer.is_leaving);
    let mut others =
        nodes.iter().flat_map(|node| &node.replicas).filter(|other| other.captain == replica.captain);
    let next = others.find(|other| other.role == status::LEARNER && stays(other.node));
    let waits = match next {
        Some(next) if replica.role == status::VOTER && next.needs_snapshot => {
            format!("; node {} is being filled", next.node)
        }
        Some(next) if replica.role == status::VOTER => {
            format!("; node {} is {} entries behind", next.node, next.behind)
        }
        _ => String::new(),
    };
    (false, format!("{}{lease}{waits}", replica.role))
}

/// Says of each node what has changed.
#[derive(Default)]
struct Progress(BTreeMap<u64, String>);

impl Progress {
    fn tell(&mut self, node: u64, how: String) {
        if self.0.get(&node) != Some(&how) {
            say(&format!("node {node}: {how}\n"));
            self.0.insert(node, how);
        }
    }
}
