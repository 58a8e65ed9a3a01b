//! Test harness for a cluster of `cairn` child processes.

#[path = "../node/settings.rs"]
mod settings;

use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use cairn_server::cli::launcher::NodeProcess;
pub use cairn_server::cli::launcher::free_port;
use tokio_postgres::{Client, NoTls};

/// A node in a child process, which is killed on drop.
pub struct Node {
    process: NodeProcess,
    /// The certificate directory, if the node uses TLS.
    pub certs: Option<PathBuf>,
    /// Additional command-line arguments.
    options: Vec<&'static str>,
}

/// The nodes of one test cluster.
pub struct Cluster {
    pub nodes: Vec<Node>,
}

/// Builds a command for the binary that inherits no `CAIRN_` environment variables.
pub fn cairn(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_cairn"));
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("CAIRN_")) {
        command.env_remove(name);
    }
    command.args(args).env_remove("RUST_BACKTRACE").stdin(Stdio::null());
    command
}

/// Runs the binary to completion. Returns whether it succeeded, its stdout and its stderr.
pub fn run(args: &[&str]) -> (bool, String, String) {
    let output = cairn(args).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.success(), text(output.stdout), text(output.stderr))
}

/// Runs a CLI command against the node whose RPC port is `rpc`. Returns stdout on success and
/// stderr on failure.
pub fn run_command(rpc: u16, certs: Option<&Path>, command: &[&str]) -> Result<String, String> {
    let address = format!("127.0.0.1:{rpc}");
    let mut args = [command, &["--host", &address]].concat();
    if let Some(certs) = certs {
        args.extend(["--certs-dir", certs.to_str().unwrap()]);
    }
    let (success, output, error) = run(&args);
    if success { Ok(output) } else { Err(error) }
}

impl Node {
    /// Starts a node without waiting for it to serve.
    pub fn launch(store: &Path, sql: u16, rpc: u16, join: &[u16]) -> Node {
        Node::launch_with_certs(store, sql, rpc, join, None)
    }

    /// Like [`Self::launch`], with certificates.
    pub fn launch_with_certs(
        store: &Path,
        sql_port: u16,
        rpc_port: u16,
        join: &[u16],
        certs: Option<PathBuf>,
    ) -> Node {
        let mut node =
            Node { process: NodeProcess::new(store, sql_port, rpc_port), certs, options: Vec::new() };
        node.relaunch(join);
        node
    }

    /// Starts a node with a locality on free ports. Lease rebalancing is off, so leases stay where
    /// the test puts them.
    pub fn launch_in_locality(store: &Path, locality: &'static str, join: &[u16]) -> Node {
        Node::launch_with_options(
            store,
            free_port(),
            free_port(),
            join,
            &["--locality", locality, "--lease-rebalancing=off"],
        )
    }

    /// Starts a node with additional command-line arguments.
    pub fn launch_with_options(
        store: &Path,
        sql_port: u16,
        rpc_port: u16,
        join: &[u16],
        options: &[&'static str],
    ) -> Node {
        let process = NodeProcess::new(store, sql_port, rpc_port);
        let mut node = Node { process, certs: None, options: options.to_vec() };
        node.relaunch(join);
        node
    }

    /// Starts the node's process, on the same addresses as before.
    pub fn relaunch(&mut self, join: &[u16]) {
        let mut command = cairn(&["start", "--dead-node-timeout", "2s"]);
        if let Some(certs) = &self.certs {
            // The tests' SQL clients have no credentials. Nodes still verify each other.
            command.arg("--insecure").arg("--certs-dir").arg(certs);
        }
        command.args(settings::TEST_SETTINGS.iter().flat_map(|setting| ["--bootstrap-setting", setting]));
        command.args(&self.options);
        self.process.spawn(command, join).unwrap();
    }

    /// Waits up to 20 s for a line of stdout that contains `text`, and returns it.
    pub fn wait_for_output(&self, text: &str) -> String {
        self.read_until(text, Duration::from_secs(20)).unwrap().lines().last().unwrap().to_owned()
    }

    /// Waits until the node accepts SQL connections.
    pub fn wait_until_serving(&self) {
        self.wait_for_output("connect ");
    }

    /// Runs a CLI command against this node. Returns stdout on success and stderr on failure.
    pub fn run_command(&self, command: &[&str]) -> Result<String, String> {
        run_command(self.rpc_port, self.certs.as_deref(), command)
    }

    /// Sends SIGTERM and checks that the node exits cleanly.
    pub fn stop(&mut self) {
        self.terminate().unwrap();
    }

    /// Waits for the process to exit, and returns whether it exited successfully.
    pub fn wait_for_exit(&mut self) -> bool {
        self.wait().unwrap().success()
    }

    pub async fn connect(&self) -> Client {
        connect(self.sql_port).await.unwrap_or_else(|error| panic!("{error}\n{}", self.log()))
    }
}

impl Deref for Node {
    type Target = NodeProcess;

    fn deref(&self) -> &NodeProcess {
        &self.process
    }
}

impl DerefMut for Node {
    fn deref_mut(&mut self) -> &mut NodeProcess {
        &mut self.process
    }
}

pub async fn connect(port: u16) -> Result<Client, tokio_postgres::Error> {
    let config = format!("host=127.0.0.1 port={port} user=postgres");
    let (client, connection) = tokio_postgres::connect(&config, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

impl Cluster {
    /// Starts `count` nodes, which wait for `cairn init`.
    pub fn launch(root: &Path, count: usize) -> Cluster {
        Cluster::launch_with_certs(root, count, None)
    }

    /// Like [`Self::launch`], with certificates.
    pub fn launch_with_certs(root: &Path, count: usize, certs: Option<&Path>) -> Cluster {
        let ports: Vec<(u16, u16)> = (0..count).map(|_| (free_port(), free_port())).collect();
        let rpc: Vec<u16> = ports.iter().map(|(_, rpc)| *rpc).collect();
        let launch = |(index, (sql, port)): (usize, &(u16, u16))| {
            let certs = certs.map(Path::to_owned);
            Node::launch_with_certs(&root.join(format!("n{index}")), *sql, *port, &rpc, certs)
        };
        Cluster { nodes: ports.iter().enumerate().map(launch).collect() }
    }

    /// Starts `count` nodes, initializes the cluster on the first, and waits until up to three are
    /// voters.
    pub fn start(root: &Path, count: usize) -> Cluster {
        Cluster::start_with_certs(root, count, None)
    }

    /// Like [`Self::start`], with certificates.
    pub fn start_with_certs(root: &Path, count: usize, certs: Option<&Path>) -> Cluster {
        let cluster = Cluster::launch_with_certs(root, count, certs);
        let output = cluster.nodes[0].run_command(&["init"]);
        assert!(output.as_ref().is_ok_and(|output| output.contains("is initialized")), "{output:?}");
        cluster.nodes.iter().for_each(Node::wait_until_serving);
        cluster
            .wait_for_status(|rows| rows.iter().filter(|row| row.replica == "voter").count() == count.min(3));
        cluster
    }

    /// Runs `cairn node status` against the first running node.
    pub fn status(&self) -> Vec<NodeStatus> {
        let node = self.nodes.iter().find(|node| node.pid().is_some()).expect("at least one node is running");
        let mut command = cairn(&["node", "status", "--host", &node.rpc_address()]);
        let output =
            command.envs(node.certs.iter().map(|certs| ("CAIRN_CERTS_DIR", certs))).output().unwrap();
        // For a node that is not ready, the command prints the table and then fails.
        assert!(!output.stdout.is_empty(), "{output:?}");
        let table = String::from_utf8(output.stdout).unwrap();
        table.lines().skip(1).map(NodeStatus::parse).collect()
    }

    /// Waits up to 20 s for the status to satisfy `condition`, and returns that status.
    pub fn wait_for_status(&self, condition: impl Fn(&[NodeStatus]) -> bool) -> Vec<NodeStatus> {
        let start = Instant::now();
        loop {
            let rows = self.status();
            if condition(&rows) {
                return rows;
            }
            assert!(start.elapsed() < Duration::from_secs(20), "{rows:#?}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Returns the index in `nodes` of the leaseholder.
    pub fn leader(&self) -> usize {
        let rows = self.wait_for_status(|rows| rows.iter().filter(|row| row.lease == "yes").count() == 1);
        let row = rows.iter().find(|row| row.lease == "yes").expect("there is a leaseholder");
        self.nodes
            .iter()
            .position(|node| node.rpc_address() == row.address)
            .expect("address belongs to a test node")
    }
}

/// A line of `cairn node status`.
#[derive(Debug)]
pub struct NodeStatus {
    pub node: String,
    pub address: String,
    pub live: String,
    pub membership: String,
    pub lease: String,
    pub replica: String,
    pub lag: String,
}

impl NodeStatus {
    fn parse(line: &str) -> NodeStatus {
        let mut words = line.split("  ").map(str::trim).filter(|word| !word.is_empty()).map(str::to_owned);
        let mut next = || words.next().unwrap_or_default();
        let (node, address, _, live, membership, lease, replica, lag) =
            (next(), next(), next(), next(), next(), next(), next(), next());
        NodeStatus { node, address, live, membership, lease, replica, lag }
    }
}
