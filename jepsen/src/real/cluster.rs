//! Manages the processes of a real cluster: starts, kills, pauses and drains them, and sends them
//! control commands.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;
use std::{fs, io};

use cairn_kv::env::NodeId;
use cairn_server::cli::launcher::{NodeProcess, free_port, loopback};
use cairn_server::cluster::allocator::placement::REPLICATION_FACTOR;
use cairn_server::cluster::{admin, status};
use cairn_server::transport::NodeConnector;
use rustix::process::Signal;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::NoTls;

use super::control::{ACKNOWLEDGEMENT, ControlCommand};
use super::fault::RealInjectedBug;

/// A node that does not respond to a request within this time is paused or dead.
const COMMAND_TIMEOUT: Duration = Duration::from_millis(250);

/// A node must serve SQL within this time after it is started.
pub const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval for polling the state of another process.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A node's addresses and files.
#[derive(Clone, Debug)]
pub struct NodeLocation {
    pub sql: SocketAddr,
    pub rpc: SocketAddr,
    /// Store directory.
    pub store: PathBuf,
    /// Log file.
    pub log: PathBuf,
}

/// What a node's process runs.
#[derive(Clone, Debug)]
pub enum NodeProgram {
    /// This program, optionally with an injected bug.
    Current(Option<RealInjectedBug>),
    /// A `cairn` binary, which takes no control commands.
    Binary(PathBuf),
}

/// The processes of a cluster. Dropping it kills them all.
pub struct ProcessCluster {
    nodes: Vec<NodeProcess>,
    /// The disk reserve of each node in bytes, if it is not the default.
    disk_reserves: Vec<Option<u64>>,
    /// The program with which nodes are launched.
    pub program: NodeProgram,
}

/// Returns the id of the node at `index`.
pub fn node_id(index: usize) -> NodeId {
    index as NodeId + 1
}

impl ProcessCluster {
    /// Starts `count` nodes on new stores in `directory`. Waits until they serve SQL, and the full
    /// number of voters is reached.
    pub async fn start(
        count: usize,
        directory: &Path,
        program: NodeProgram,
    ) -> Result<ProcessCluster, String> {
        let mut nodes = Vec::new();
        for number in 1..=count {
            let node = NodeProcess::new(&directory.join(format!("node-{number}")), free_port(), free_port());
            for old in [fs::remove_dir_all(&node.store), fs::remove_file(&node.log_file)] {
                if let Some(error) = old.err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
                    return Err(format!("cannot remove an old {}: {error}", node.store.display()));
                }
            }
            nodes.push(node);
        }
        let mut cluster = ProcessCluster { nodes, disk_reserves: vec![None; count], program };
        // Start the nodes sequentially, so that node ids follow their indexes.
        for index in 0..count {
            cluster.launch(index)?;
            if index == 0 && count > 1 {
                cluster.init().await?;
            }
            cluster.wait_until_serving(index).await?;
        }
        let (host, deadline) = (cluster.nodes[0].rpc_address(), Instant::now() + STARTUP_TIMEOUT);
        loop {
            let nodes = admin::cluster_status(&NodeConnector::default(), &host).await.unwrap_or_default();
            let replicas = nodes.iter().flat_map(|node| &node.replicas);
            if replicas.filter(|replica| replica.role == status::VOTER).count()
                >= count.min(REPLICATION_FACTOR)
            {
                return Ok(cluster);
            }
            if Instant::now() > deadline {
                return Err(format!("too few nodes became voters: {nodes:?}"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Bootstraps the cluster on the first node.
    async fn init(&self) -> Result<(), String> {
        let address = self.nodes[0].rpc_address();
        let deadline = Instant::now() + STARTUP_TIMEOUT;
        loop {
            match admin::init(&NodeConnector::default(), &address).await {
                Ok(_) => return Ok(()),
                Err(status) if admin::is_retryable(&status) && Instant::now() < deadline => {
                    sleep(POLL_INTERVAL).await
                }
                Err(status) => return Err(format!("cannot bootstrap the cluster: {}", status.message())),
            }
        }
    }

    pub fn locations(&self) -> Vec<NodeLocation> {
        let location = |node: &NodeProcess| NodeLocation {
            sql: loopback(node.sql_port),
            rpc: loopback(node.rpc_port),
            store: node.store.clone(),
            log: node.log_file.clone(),
        };
        self.nodes.iter().map(location).collect()
    }

    /// Starts a node's process.
    pub fn launch(&mut self, index: usize) -> Result<(), String> {
        // List only the nodes up to this one. The first node bootstraps the cluster and must not
        // wait for the others.
        self.launch_joining(index, index + 1)
    }

    /// Starts a node's process with the first `join_count` nodes in its `--join` list.
    pub fn launch_joining(&mut self, index: usize, join_count: usize) -> Result<(), String> {
        let peers = if self.nodes.len() > 1 { &self.nodes[..join_count] } else { &[] };
        let join: Vec<u16> = peers.iter().map(|node| node.rpc_port).collect();
        let mut command;
        match &self.program {
            NodeProgram::Binary(path) => {
                command = Command::new(path);
                command.arg("start");
            }
            NodeProgram::Current(injected_bug) => {
                command =
                    Command::new(std::env::current_exe().map_err(|error| self.describe(index, &error))?);
                command.arg("node").args(injected_bug.map(|bug| format!("--fault={bug}")));
            }
        }
        command.args(self.disk_reserves[index].map(|bytes| format!("--disk-reserve={bytes}")));
        self.nodes[index].spawn(command, &join).map_err(|error| self.describe(index, &error))
    }

    /// Waits until a node responds to a query.
    pub async fn wait_until_serving(&mut self, index: usize) -> Result<(), String> {
        let address = loopback(self.nodes[index].sql_port);
        let deadline = Instant::now() + STARTUP_TIMEOUT;
        loop {
            let outcome = timeout(Duration::from_secs(1), select_one(address)).await;
            let cause = match outcome {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(error)) => error.to_string(),
                Err(_) => "no response".into(),
            };
            if let Some(status) = self.exited(index) {
                return Err(format!("node {} exited ({status}): {}", index + 1, self.log_tail(index)));
            }
            if Instant::now() > deadline {
                return Err(format!("node {} does not serve after {STARTUP_TIMEOUT:?}: {cause}", index + 1));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends a control command to a node and waits until it has been executed.
    pub fn send_command(&self, index: usize, command: ControlCommand) -> Result<(), String> {
        let node = &self.nodes[index];
        let sent = node.write_line(&command.to_string());
        let response =
            sent.and_then(|()| block_in_place(|| node.read_until(ACKNOWLEDGEMENT, COMMAND_TIMEOUT)));
        response.map(drop).map_err(|error| format!("\"{command}\" at {}", self.describe(index, &error)))
    }

    /// Returns the indexes of the nodes that report holding a lease.
    pub async fn leaseholders(&self) -> Vec<usize> {
        let (links, mut found) = (NodeConnector::default(), Vec::new());
        for (index, node) in self.nodes.iter().enumerate() {
            let status = timeout(COMMAND_TIMEOUT, admin::node_status(&links, &node.rpc_address())).await;
            found.extend(matches!(status, Ok(Ok(status)) if status.has_lease).then_some(index));
        }
        found
    }

    /// Sends SIGKILL.
    pub fn kill(&mut self, index: usize) {
        self.nodes[index].kill();
    }

    /// Kills a node and deletes its store.
    pub fn wipe(&mut self, index: usize) -> Result<(), String> {
        self.kill(index);
        let store = &self.nodes[index].store;
        fs::remove_dir_all(store).map_err(|error| format!("cannot remove {}: {error}", store.display()))
    }

    /// Kills a node and assigns it new addresses.
    pub fn change_addresses(&mut self, index: usize) {
        self.kill(index);
        (self.nodes[index].sql_port, self.nodes[index].rpc_port) = (free_port(), free_port());
    }

    /// Sets the disk reserve in bytes for a node's next start.
    pub fn set_disk_reserve(&mut self, index: usize, bytes: u64) {
        self.disk_reserves[index] = Some(bytes);
    }

    /// Sends SIGSTOP.
    pub fn pause(&self, index: usize) -> Result<(), String> {
        self.nodes[index].signal(Signal::STOP).map_err(|error| self.describe(index, &error))
    }

    /// Sends SIGCONT.
    pub fn resume(&self, index: usize) -> Result<(), String> {
        self.nodes[index].signal(Signal::CONT).map_err(|error| self.describe(index, &error))
    }

    /// Sends SIGTERM and waits for the process to exit successfully.
    pub fn drain(&mut self, index: usize) -> Result<(), String> {
        block_in_place(|| self.nodes[index].terminate()).map_err(|error| self.describe(index, &error))
    }

    /// Returns the exit status of a node's process, if it has exited on its own.
    pub fn exited(&mut self, index: usize) -> Option<ExitStatus> {
        self.nodes[index].exit_status()
    }

    /// Returns true if a node's process was started and has not been killed.
    pub fn is_running(&self, index: usize) -> bool {
        self.nodes[index].pid().is_some()
    }

    /// Returns a node's log, including what its earlier processes wrote.
    pub fn log(&self, index: usize) -> String {
        self.nodes[index].log()
    }

    /// Returns the last 5 lines of a node's log.
    pub fn log_tail(&self, index: usize) -> String {
        let text = self.log(index);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(5)..].join("\n")
    }

    fn describe(&self, index: usize, error: &io::Error) -> String {
        format!("node {}: {error}\n{}", index + 1, self.log_tail(index))
    }
}

async fn select_one(address: SocketAddr) -> Result<(), tokio_postgres::Error> {
    let (client, connection) = connect(address).await?;
    let connection = tokio::spawn(connection);
    let response = client.simple_query("SELECT 1").await;
    connection.abort();
    response.map(|_| ())
}

/// Opens a connection. The caller must drive the returned future.
pub async fn connect(
    address: SocketAddr,
) -> Result<
    (tokio_postgres::Client, impl Future<Output = Result<(), tokio_postgres::Error>> + Send + 'static),
    tokio_postgres::Error,
> {
    let mut config = tokio_postgres::Config::new();
    config.host(address.ip().to_string()).port(address.port()).user("postgres");
    // The checkers assume SERIALIZABLE unless a workload requests another level.
    config.options("-c default_transaction_isolation=serializable");
    config.connect(NoTls).await
}
