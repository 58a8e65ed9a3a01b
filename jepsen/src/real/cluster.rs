//! Manages the processes of a real cluster: starts, kills, pauses and drains them, and sends them
//! control commands.

use std::fs::{self, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::time::Duration;

use cairn_kv::env::NodeId;
use cairn_server::cluster::admin;
use cairn_server::cluster::allocator::placement::REPLICATION_FACTOR;
use cairn_server::transport::NodeConnector;
use rustix::process::{Pid, Signal, kill_process};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_postgres::NoTls;

use super::control::{ControlCommand, ProcessStatus};
use super::fault::RealInjectedBug;

/// A node that does not respond to a control command within this time is paused or dead.
const COMMAND_TIMEOUT: Duration = Duration::from_millis(250);

/// A node must serve SQL within this time after it is started.
pub const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// A node must exit within this time after SIGTERM.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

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
#[derive(Clone, PartialEq, Eq)]
pub enum NodeProgram {
    /// This program.
    Current,
    /// A `cairn` binary, which takes no control commands.
    Binary(PathBuf),
}

/// The processes of a cluster. Dropping it kills them all.
pub struct ProcessCluster {
    nodes: Vec<ManagedNode>,
    /// The program with which nodes are launched.
    pub program: NodeProgram,
    injected_bug: Option<RealInjectedBug>,
}

struct ManagedNode {
    location: NodeLocation,
    process: Option<NodeProcess>,
    disk_reserve: Option<u64>,
}

/// Returns the id of the node at `index`.
pub fn node_id(index: usize) -> NodeId {
    index as NodeId + 1
}

struct NodeProcess {
    child: Child,
    commands: ChildStdin,
    /// Responses to commands. Closed when the process exits.
    responses: mpsc::UnboundedReceiver<String>,
    /// Number of commands without a response. A paused process responds late.
    pending_commands: usize,
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        // It may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl ProcessCluster {
    /// Starts `count` nodes on new stores in `directory`, optionally with an injected bug. Waits
    /// until they serve SQL, have replicas, and the full number of voters is reached.
    pub async fn start(
        count: usize,
        directory: &Path,
        injected_bug: Option<RealInjectedBug>,
    ) -> Result<ProcessCluster, String> {
        let mut cluster =
            ProcessCluster::bootstrap(count, directory, injected_bug, NodeProgram::Current).await?;
        let deadline = Instant::now() + STARTUP_TIMEOUT;
        loop {
            let statuses = cluster.statuses().await;
            let is_complete = |(index, status): (usize, &Option<ProcessStatus>)| {
                status.is_some_and(|status| {
                    status.node == node_id(index) && status.voters == count.min(REPLICATION_FACTOR)
                })
            };
            if statuses.iter().enumerate().all(is_complete) {
                return Ok(cluster);
            }
            if Instant::now() > deadline {
                return Err(format!("not all nodes joined with the expected ids and voters: {statuses:?}"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Like [`ProcessCluster::start`], but waits only until the nodes serve SQL.
    pub async fn bootstrap(
        count: usize,
        directory: &Path,
        injected_bug: Option<RealInjectedBug>,
        program: NodeProgram,
    ) -> Result<ProcessCluster, String> {
        let mut nodes = Vec::new();
        for number in 1..=count {
            let free = || free_address().map_err(|error| format!("no free port: {error}"));
            let location = NodeLocation {
                sql: free()?,
                rpc: free()?,
                store: directory.join(format!("node-{number}")),
                log: directory.join(format!("node-{number}.log")),
            };
            for old in [fs::remove_dir_all(&location.store), fs::remove_file(&location.log)] {
                match old {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => {
                        return Err(format!("cannot remove an old {}: {error}", location.store.display()));
                    }
                    _ => {}
                }
            }
            nodes.push(ManagedNode { location, process: None, disk_reserve: None });
        }
        let mut cluster = ProcessCluster { nodes, program, injected_bug };
        // Start the nodes sequentially, so that node ids follow their indexes.
        for index in 0..count {
            cluster.launch(index)?;
            if index == 0 && count > 1 {
                cluster.init().await?;
            }
            cluster.wait_until_serving(index).await?;
        }
        Ok(cluster)
    }

    /// Bootstraps the cluster on the first node.
    async fn init(&self) -> Result<(), String> {
        let address = self.nodes[0].location.rpc.to_string();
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
        self.nodes.iter().map(|node| node.location.clone()).collect()
    }

    /// Starts a node's process.
    pub fn launch(&mut self, index: usize) -> Result<(), String> {
        // List only the nodes up to this one. The first node bootstraps the cluster and must not
        // wait for the others.
        self.launch_joining(index, index + 1)
    }

    /// Starts a node's process with the first `join_count` nodes in its `--join` list.
    pub fn launch_joining(&mut self, index: usize, join_count: usize) -> Result<(), String> {
        let is_cluster = self.nodes.len() > 1;
        let join_addresses: Vec<String> =
            self.nodes[..join_count].iter().map(|node| node.location.rpc.to_string()).collect();
        let node = &mut self.nodes[index];
        let failed = |error: io::Error| format!("cannot start node {}: {error}", index + 1);
        let log = OpenOptions::new().create(true).append(true).open(&node.location.log).map_err(failed)?;
        let mut command = match &self.program {
            NodeProgram::Binary(path) => Command::new(path),
            NodeProgram::Current => Command::new(std::env::current_exe().map_err(failed)?),
        };
        match self.program {
            NodeProgram::Current => command.arg("node"),
            NodeProgram::Binary(_) => command.args(["start", "--http-addr", "none"]),
        };
        command.arg("--store").arg(&node.location.store);
        command.args([
            "--sql-addr",
            &node.location.sql.to_string(),
            "--rpc-addr",
            &node.location.rpc.to_string(),
        ]);
        if is_cluster {
            command.args(["--join", &join_addresses.join(",")]);
        }
        if let Some(injected_bug) = self.injected_bug {
            command.args(["--fault", &injected_bug.to_string()]);
        }
        command.args(node.disk_reserve.map(|bytes| format!("--disk-reserve={bytes}")));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log);
        let mut child = command.spawn().map_err(failed)?;
        let commands = child.stdin.take().expect("it is piped");
        let lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        let (response, responses) = mpsc::unbounded_channel();
        std::thread::spawn(move || {
            for line in lines.map_while(io::Result::ok) {
                if response.send(line).is_err() {
                    break;
                }
            }
        });
        node.process = Some(NodeProcess { child, commands, responses, pending_commands: 0 });
        Ok(())
    }

    /// Waits until a node responds to a query.
    pub async fn wait_until_serving(&mut self, index: usize) -> Result<(), String> {
        let address = self.nodes[index].location.sql;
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
    pub async fn send_command(&mut self, index: usize, command: ControlCommand) -> Result<(), String> {
        match self.request(index, command).await {
            Some(response) if response == "ok" => Ok(()),
            response => Err(format!("node {} responded {response:?} to \"{command}\"", index + 1)),
        }
    }

    /// Returns each node's own status, or `None` for a paused or dead node.
    pub async fn statuses(&mut self) -> Vec<Option<ProcessStatus>> {
        let mut statuses = Vec::new();
        for index in 0..self.nodes.len() {
            statuses.push(
                self.request(index, ControlCommand::Status).await.and_then(|response| response.parse().ok()),
            );
        }
        statuses
    }

    /// Returns the indexes of the nodes that report holding a lease.
    pub async fn leaseholders(&mut self) -> Vec<usize> {
        let statuses = self.statuses().await;
        (0..statuses.len()).filter(|node| statuses[*node].is_some_and(|status| status.has_lease)).collect()
    }

    async fn request(&mut self, index: usize, command: ControlCommand) -> Option<String> {
        let process = self.nodes[index].process.as_mut()?;
        writeln!(process.commands, "{command}").ok()?;
        process.pending_commands += 1;
        let deadline = Instant::now() + COMMAND_TIMEOUT;
        loop {
            let response = timeout_at(deadline, process.responses.recv()).await.ok().flatten()?;
            process.pending_commands -= 1;
            if process.pending_commands == 0 {
                return Some(response);
            }
        }
    }

    /// Sends SIGKILL.
    pub fn kill(&mut self, index: usize) {
        self.nodes[index].process = None;
    }

    /// Kills a node and deletes its store.
    pub fn wipe(&mut self, index: usize) -> Result<(), String> {
        self.kill(index);
        let store = &self.nodes[index].location.store;
        fs::remove_dir_all(store).map_err(|error| format!("cannot remove {}: {error}", store.display()))
    }

    /// Kills a node and assigns it new addresses.
    pub fn change_addresses(&mut self, index: usize) -> Result<(), String> {
        self.kill(index);
        let location = &mut self.nodes[index].location;
        for address in [&mut location.sql, &mut location.rpc] {
            *address = free_address().map_err(|error| format!("no free port: {error}"))?;
        }
        Ok(())
    }

    /// Sets the disk reserve in bytes for a node's next start.
    pub fn set_disk_reserve(&mut self, index: usize, bytes: u64) {
        self.nodes[index].disk_reserve = Some(bytes);
    }

    /// Sends SIGSTOP.
    pub fn pause(&self, index: usize) -> Result<(), String> {
        self.signal(index, Signal::STOP)
    }

    /// Sends SIGCONT.
    pub fn resume(&self, index: usize) -> Result<(), String> {
        self.signal(index, Signal::CONT)
    }

    /// Sends SIGTERM and waits for the process to exit successfully.
    pub async fn drain(&mut self, index: usize) -> Result<(), String> {
        self.signal(index, Signal::TERM)?;
        let deadline = Instant::now() + EXIT_TIMEOUT;
        let status = loop {
            if let Some(status) = self.exited(index) {
                break status;
            }
            if Instant::now() > deadline {
                return Err(format!("node {} did not exit within {EXIT_TIMEOUT:?} of SIGTERM", index + 1));
            }
            sleep(POLL_INTERVAL).await;
        };
        self.nodes[index].process = None;
        if status.success() {
            return Ok(());
        }
        Err(format!("node {} ended with {status} after SIGTERM: {}", index + 1, self.log_tail(index)))
    }

    /// Returns the exit status of a node's process, if it has exited on its own.
    pub fn exited(&mut self, index: usize) -> Option<ExitStatus> {
        let process = self.nodes[index].process.as_mut()?;
        process.child.try_wait().expect("it is our child")
    }

    /// Returns true if a node's process was started and has not been killed.
    pub fn is_running(&self, index: usize) -> bool {
        self.nodes[index].process.is_some()
    }

    /// Returns a node's log, including what its earlier processes wrote.
    pub fn log(&self, index: usize) -> String {
        fs::read_to_string(&self.nodes[index].location.log).unwrap_or_default()
    }

    /// Returns the last 5 lines of a node's log.
    pub fn log_tail(&self, index: usize) -> String {
        let text = self.log(index);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(5)..].join("\n")
    }

    fn signal(&self, index: usize, signal: Signal) -> Result<(), String> {
        let Some(process) = &self.nodes[index].process else {
            return Err(format!("node {} is not running", index + 1));
        };
        let id = Pid::from_child(&process.child);
        kill_process(id, signal).map_err(|error| format!("cannot signal node {}: {error}", index + 1))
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

/// Finds an address that stays free while its node is down. The port is below the ephemeral range,
/// and is reserved by the same convention as in the server's tests: the process that binds the UDP
/// port owns the TCP port.
fn free_address() -> io::Result<SocketAddr> {
    for port in 10_000..16_000 {
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        if let Ok(claim) = UdpSocket::bind(address)
            && TcpListener::bind(address).is_ok()
        {
            std::mem::forget(claim);
            return Ok(address);
        }
    }
    Err(io::ErrorKind::AddrInUse.into())
}
