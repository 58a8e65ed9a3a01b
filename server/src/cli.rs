//! The command line.

mod node;

use std::io::{self, IsTerminal, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use tokio::signal::unix::{Signal, SignalKind, signal};

use self::node::NodeCommand;
use crate::cluster::admin::{self, DRAIN_TIMEOUT};
use crate::cluster::cluster_name;
use crate::config::{ConfigFile, Locality, parse_bytes, parse_duration, parse_locality, parse_setting};
use crate::debug;
use crate::demo::Demo;
use crate::error::{Error, Result, reason};
use crate::memory::{MIN_BUDGET, default_budget};
use crate::node::{Hooks, Node, NodeConfig};
use crate::stopped::StoppedNode;
use crate::tls::{Keyring, create};
use crate::transport::{Links, Me};

/// Where a node listens for others unless told otherwise.
const DEFAULT_HOST: &str = "127.0.0.1:26433";

/// Where the store of a stopped node is served unless told otherwise: not where a node is.
const DEFAULT_STOPPED: &str = "127.0.0.1:26435";

/// `cairn init` waits this long for nodes that are about to start.
const INIT_PATIENCE: Duration = Duration::from_secs(30);

/// Upper bound of `--history-retention`; keeps timestamp arithmetic far from overflow.
const MAX_HISTORY_RETENTION: Duration = Duration::from_secs(365 * 86_400);

/// How long after an attempt the next one follows.
const INIT_PAUSE: Duration = Duration::from_millis(100);

/// A distributed SQL database that speaks PostgreSQL's protocol.
#[derive(Parser)]
#[command(name = "cairn", version, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Start(Box<StartArgs>),
    /// Bootstrap the cluster of nodes that were started with --join: once, on one of them.
    Init {
        /// Where the node listens for other nodes.
        #[arg(long, value_name = "HOST:PORT", default_value = DEFAULT_HOST)]
        host: String,
        /// Directory with a node's certificate, if the cluster has certificates.
        #[arg(long, value_name = "DIR", env = "CAIRN_CERTS_DIR", hide_env_values = true)]
        certs_dir: Option<PathBuf>,
    },
    /// Look at the nodes of a running cluster, drain them, take them out.
    #[command(subcommand)]
    Node(NodeCommand),
    /// Make certificates, for --certs-dir.
    #[command(subcommand)]
    Cert(CertCommand),
    /// Run a whole cluster in this process, on temporary stores, until Ctrl-C.
    Demo {
        /// How many nodes.
        #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
        nodes: u8,
        /// How much is logged, on standard error
        #[arg(long, value_name = "LEVEL", default_value = "error")]
        log_level: LogLevel,
    },
    /// Look into the store of a stopped node; changes nothing.
    #[command(subcommand)]
    Debug(DebugCommand),
    /// Print the version.
    Version,
}

#[derive(Subcommand)]
enum CertCommand {
    /// Make the cluster's authority: ca.crt, which everybody may have, and ca.key, which stays with you.
    #[command(name = "create-ca")]
    Authority {
        #[command(flatten)]
        folder: CertFolder,
    },
    /// Make the certificate of a node: node.crt and node.key.
    ///
    /// They go to the node's machine with ca.crt, and without ca.key.
    #[command(name = "create-node")]
    Node {
        /// Names and addresses by which clients and other nodes reach it; localhost is one in any case.
        #[arg(value_name = "HOST", required = true)]
        hosts: Vec<String>,
        #[command(flatten)]
        folder: CertFolder,
    },
    /// Make a certificate by which a client logs in as a role without a password: client.ROLE.crt and client.ROLE.key.
    #[command(name = "create-client")]
    Client {
        /// The role.
        #[arg(value_name = "ROLE")]
        role: String,
        #[command(flatten)]
        folder: CertFolder,
    },
}

#[derive(Args)]
struct CertFolder {
    /// Directory of the certificates.
    #[arg(
        long = "certs-dir",
        value_name = "DIR",
        env = "CAIRN_CERTS_DIR",
        hide_env_values = true,
        default_value = "cairn-certs"
    )]
    path: PathBuf,
}

/// Start a node: a durable database in one directory.
///
/// Without --join a new node is a cluster of its own, which others can join later. With --join a new node asks the
/// nodes that are named, of which it may be one itself, for a place in their cluster; where there is none yet, it
/// waits until `cairn init` has made one of them begin. A node that has a store knows the others already.
///
/// Each option is looked for on the command line, then in the environment, then in the file named
/// by --config (its keys are the options' names, such as `sql-addr = "127.0.0.1:26432"`), and then
/// has its default.
///
/// SIGHUP has the node read its certificates again, which it also does by itself within a minute of their change.
///
/// SIGTERM and SIGINT end the node in good order: idle sessions are closed, open transactions get
/// ten seconds to finish, everything is flushed, and the exit code is 0. A second signal ends it at
/// once, which loses nothing that was acknowledged.
#[derive(Args)]
struct StartArgs {
    /// Directory of the store, created if missing [default: ./cairn-data]
    #[arg(long, value_name = "DIR", env = "CAIRN_STORE", hide_env_values = true)]
    store: Option<PathBuf>,

    /// Where SQL clients connect [default: 127.0.0.1:26432]
    #[arg(long, value_name = "HOST:PORT", env = "CAIRN_SQL_ADDR", hide_env_values = true)]
    sql_addr: Option<String>,

    /// Where other nodes connect [default: 127.0.0.1:26433]
    #[arg(long, value_name = "HOST:PORT", env = "CAIRN_RPC_ADDR", hide_env_values = true)]
    rpc_addr: Option<String>,

    /// Where other nodes are told that they reach this one [default: the address of --rpc-addr]
    #[arg(long, value_name = "HOST:PORT", env = "CAIRN_ADVERTISE_ADDR", hide_env_values = true)]
    advertise_addr: Option<String>,

    /// Nodes whose cluster a new node joins, by where they listen for other nodes
    #[arg(
        long,
        value_name = "HOST:PORT,…",
        env = "CAIRN_JOIN",
        hide_env_values = true,
        value_delimiter = ','
    )]
    join: Option<Vec<String>>,

    /// Initial cluster setting, such as default_transaction_isolation=serializable; repeatable
    ///
    /// Applies only when the cluster is created: give the same on all of its first nodes. Use ALTER SYSTEM afterwards.
    #[arg(long, value_name = "NAME=VALUE", env = "CAIRN_BOOTSTRAP_SETTING", hide_env_values = true)]
    bootstrap_setting: Option<Vec<String>>,

    /// Where /health and /metrics are served; "none": nowhere [default: 127.0.0.1:26434]
    #[arg(long, value_name = "HOST:PORT", env = "CAIRN_HTTP_ADDR", hide_env_values = true)]
    http_addr: Option<String>,

    /// Directory with the node's certificate, as `cairn cert` makes it. Enables TLS and makes every client authenticate
    #[arg(long, value_name = "DIR", env = "CAIRN_CERTS_DIR", hide_env_values = true)]
    certs_dir: Option<PathBuf>,

    /// Trust whoever reaches the node: encryption is not required, nor a password of roles that have none
    #[arg(
        long,
        env = "CAIRN_INSECURE",
        hide_env_values = true,
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    insecure: Option<bool>,

    /// Memory for cached data, such as 512MiB or 4GiB [default: 256MiB]
    #[arg(long, value_name = "SIZE", env = "CAIRN_CACHE_SIZE", hide_env_values = true, value_parser = parse_bytes)]
    cache_size: Option<usize>,

    /// Memory budget for all SQL statements together [default: a quarter of the available memory]
    #[arg(long, value_name = "SIZE", env = "CAIRN_MAX_SQL_MEMORY", hide_env_values = true, value_parser = parse_bytes)]
    max_sql_memory: Option<usize>,

    /// Sessions at a time [default: 1000]
    #[arg(long, value_name = "N", env = "CAIRN_MAX_CONNECTIONS", hide_env_values = true)]
    max_connections: Option<usize>,

    /// Sessions within --max-connections that only superusers may open [default: 3]
    #[arg(long, value_name = "N", env = "CAIRN_SUPERUSER_RESERVED_CONNECTIONS", hide_env_values = true)]
    superuser_reserved_connections: Option<usize>,

    /// Where the node is, the widest first, such as region=eu,zone=a: votes go to nodes that are far apart
    #[arg(long, value_name = "KEY=VALUE,…", env = "CAIRN_LOCALITY", hide_env_values = true, value_parser = parse_locality)]
    locality: Option<Locality>,

    /// Have another node take the place of one that is away for so long [default: 5min]
    ///
    /// What counts is what the node with the lease was started with: say the same on all.
    #[arg(long, value_name = "TIME", env = "CAIRN_REPLACE_AFTER", hide_env_values = true, value_parser = parse_duration)]
    replace_after: Option<Duration>,

    /// How long old row versions stay readable with AS OF SYSTEM TIME, at most 365d [default: 10min]
    ///
    /// Use the same value on all nodes: history may be removed after the shortest one.
    #[arg(long, value_name = "TIME", env = "CAIRN_HISTORY_RETENTION", hide_env_values = true, value_parser = parse_duration)]
    history_retention: Option<Duration>,

    /// Give no lease away to nodes that have less to do
    #[arg(
        long,
        env = "CAIRN_KEEP_LEASES",
        hide_env_values = true,
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    keep_leases: Option<bool>,

    /// Split ranges whose rows take more, at least 64KiB [default: 128MiB, and none on a node that is alone]
    ///
    /// What counts is what the node with the lease was started with: say the same on all.
    #[arg(long, value_name = "SIZE", env = "CAIRN_RANGE_MAX_SIZE", hide_env_values = true, value_parser = parse_bytes)]
    range_max_size: Option<usize>,

    /// On more than three nodes, give half of the ranges under one lease another one above this [default: 8GiB]
    #[arg(long, value_name = "SIZE", env = "CAIRN_CREW_MAX_SIZE", hide_env_values = true, value_parser = parse_bytes)]
    crew_max_size: Option<usize>,

    /// How much is logged, on standard error [default: info]
    #[arg(long, value_name = "LEVEL", env = "CAIRN_LOG_LEVEL", hide_env_values = true)]
    log_level: Option<LogLevel>,

    /// File with options, in TOML
    #[arg(long, value_name = "FILE", env = "CAIRN_CONFIG", hide_env_values = true)]
    config: Option<PathBuf>,
}

/// How much is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogLevel {
    /// Only what ends the node or a session.
    Error,
    /// And what somebody should look at.
    Warn,
    /// And what the node does as a whole.
    Info,
    /// And what connections do.
    Debug,
    /// Everything.
    Trace,
}

#[derive(Subcommand)]
enum DebugCommand {
    /// Print the Raft log: its segments, records and entries.
    Log {
        /// Directory of the store.
        store: PathBuf,
    },
    /// Let psql and other clients read the store as if its node were running.
    ///
    /// Nothing in the directory changes, and it need not be writable. What the log has is applied in memory. Tables are
    /// there as of now and, by AS OF SYSTEM TIME, as of any time for which the node has kept them; the schema
    /// cairn_internal shows versions, locks, the log and more.
    Open {
        /// Directory of the store.
        store: PathBuf,
        /// Where SQL clients connect.
        #[arg(long, value_name = "HOST:PORT", default_value = DEFAULT_STOPPED)]
        sql_addr: String,
        /// Allow an address that other machines reach, without encryption and passwords.
        #[arg(long)]
        insecure: bool,
    },
    /// Print rows, index entries and what else the store holds, family by family, with the log applied.
    Keys {
        /// Directory of the store.
        store: PathBuf,
        /// Only this family: data, history, lock or local.
        #[arg(long, value_name = "FAMILY")]
        family: Option<String>,
        /// At most this many of each family.
        #[arg(long, value_name = "N")]
        limit: Option<usize>,
        /// Print keys and values as bytes, and only those that are in the engine's files.
        #[arg(long)]
        raw: bool,
    },
    /// Verify all checksums of log and tables, every entry's form, and that rows and index entries
    /// match. Exits with 1 and names file, family and key when something is wrong.
    Check {
        /// Directory of the store.
        store: PathBuf,
    },
}

/// Runs the program.
pub fn main() -> ExitCode {
    cairn_sql::system::install();
    let result = match Cli::parse().command {
        Command::Start(args) => start(*args),
        Command::Init { host, certs_dir } => {
            ask(certs_dir.as_deref(), |links| async move { init(&links, &host).await })
        }
        Command::Node(command) => {
            let certs_dir = command.certs_dir().map(Path::to_owned);
            ask(certs_dir.as_deref(), |links| async move { node::run(command, &links).await })
        }
        Command::Cert(command) => make_certificate(command),
        Command::Demo { nodes, log_level } => {
            log_to_stderr(log_level);
            runtime().and_then(|runtime| runtime.block_on(demo(nodes.into())))
        }
        Command::Debug(command) => run_debug(command),
        Command::Version => {
            println!("cairn {}", crate::VERSION);
            Ok(())
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            complain(&error);
            ExitCode::FAILURE
        }
    }
}

fn make_certificate(command: CertCommand) -> Result<()> {
    let files = match command {
        CertCommand::Authority { folder } => create::authority(&folder.path),
        CertCommand::Node { hosts, folder } => create::node(&folder.path, &hosts),
        CertCommand::Client { role, folder } => create::client(&folder.path, &role),
    };
    files?.iter().for_each(|file| say(&format!("{}\n", file.display())));
    Ok(())
}

fn start(args: StartArgs) -> Result<()> {
    let file = match &args.config {
        Some(path) => ConfigFile::read(path)?,
        None => ConfigFile::default(),
    };
    let defaults = NodeConfig::default();
    let http_addr = args.http_addr.or(file.http_addr).or(defaults.http_addr);
    let settings = args.bootstrap_setting.or(file.bootstrap_setting).unwrap_or_default();
    let config = NodeConfig {
        store: args.store.or(file.store).unwrap_or(defaults.store),
        sql_addr: args.sql_addr.or(file.sql_addr).unwrap_or(defaults.sql_addr),
        rpc_addr: args.rpc_addr.or(file.rpc_addr).unwrap_or(defaults.rpc_addr),
        advertise_addr: args.advertise_addr.or(file.advertise_addr),
        join: args.join.or(file.join).unwrap_or(defaults.join),
        bootstrap_settings: settings.iter().map(|text| parse_setting(text)).collect::<Result<_>>()?,
        locality: args.locality.or(file.locality).map_or(defaults.locality, |locality| locality.0),
        http_addr: http_addr.filter(|addr| addr != "none"),
        certs_dir: args.certs_dir.or(file.certs_dir),
        insecure: args.insecure.or(file.insecure).unwrap_or(defaults.insecure),
        cache_bytes: args.cache_size.or(file.cache_size.map(|size| size.0)).unwrap_or(defaults.cache_bytes),
        max_connections: args.max_connections.or(file.max_connections).unwrap_or(defaults.max_connections),
        superuser_reserved_connections: args
            .superuser_reserved_connections
            .or(file.superuser_reserved_connections),
        replace_after: (args.replace_after.or(file.replace_after.map(|time| time.0)))
            .unwrap_or(defaults.replace_after),
        keep_leases: args.keep_leases.or(file.keep_leases).unwrap_or(defaults.keep_leases),
        history_retention: (args.history_retention.or(file.history_retention.map(|time| time.0)))
            .unwrap_or(defaults.history_retention),
        range_max_bytes: args.range_max_size.or(file.range_max_size.map(|size| size.0)),
        crew_max_bytes: args.crew_max_size.or(file.crew_max_size.map(|size| size.0)),
    };
    if config.history_retention > MAX_HISTORY_RETENTION {
        let seconds = config.history_retention.as_secs();
        return Err(Error::new(format!("--history-retention is {seconds}s, but the maximum is 365d")));
    }
    // A number without its unit would make a range of each row.
    if config.range_max_bytes.is_some_and(|bytes| bytes < 64 << 10) {
        return Err(Error::new("--range-max-size must be at least 64KiB"));
    }
    let budget = args.max_sql_memory.or(file.max_sql_memory.map(|size| size.0));
    let budget = budget.unwrap_or_else(|| default_budget(config.cache_bytes));
    if budget < MIN_BUDGET {
        return Err(Error::new(format!("--max-sql-memory must be at least {}MiB", MIN_BUDGET >> 20)));
    }
    cairn_sql::memory::set_budget(budget);
    log_to_stderr(args.log_level.or(file.log_level).unwrap_or(LogLevel::Info));
    run_node(serve(&config))
}

async fn serve(config: &NodeConfig) -> Result<()> {
    let mut signals = Signals::new()?;
    let node = Node::launch(config, Hooks::default()).await?;
    let (mut hangup, keyring) = (signal_of(SignalKind::hangup())?, node.keyring());
    tokio::spawn(async move {
        while hangup.recv().await.is_some() {
            keyring.iter().for_each(|keyring| keyring.reload());
        }
    });
    if node.waits_for_cluster()
        && let Some(first) = config.join.first()
    {
        // Not this node, which the others may not know: they would never hear that there is a cluster.
        let mut text = format!(
            "Cairn {} waits for its cluster. If there is none yet, begin it, once:\n  cairn init --host {first}",
            crate::VERSION
        );
        if let Some(certs_dir) = &config.certs_dir {
            text += &format!(" --certs-dir {}", certs_dir.display());
        }
        say(&(text + "\n"));
    }
    let stops = tokio::select! {
        biased;
        () = signals.next() => true,
        serving = node.serving() => {
            serving?;
            announce(&node, config);
            false
        }
        error = node.failed() => return Err(error),
    };
    if !stops {
        tokio::select! {
            biased;
            error = node.failed() => return Err(error),
            () = signals.next() => {}
            () = node.left() => say("This node has been decommissioned.\n"),
        }
    }
    tracing::info!("stopping");
    tokio::select! {
        biased;
        stopped = node.stop(DRAIN_TIMEOUT) => stopped?,
        () = signals.next() => return Err(Error::new("stopped at once by a second signal")),
    }
    tracing::info!("stopped");
    Ok(())
}

fn signal_of(kind: SignalKind) -> Result<Signal> {
    signal(kind).map_err(|error| Error::new(format!("cannot wait for signals: {}", reason(&error))))
}

/// What tells the program to end.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn new() -> Result<Signals> {
        let terminate = signal_of(SignalKind::terminate())?;
        let interrupt = signal_of(SignalKind::interrupt())?;
        Ok(Signals { terminate, interrupt })
    }

    async fn next(&mut self) {
        tokio::select! {
            biased;
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// Tells a person at a terminal what runs and how to reach it.
fn announce(node: &Node, config: &NodeConfig) {
    let store = std::path::absolute(node.directory()).unwrap_or_else(|_| node.directory().to_owned());
    let mut text = format!("Cairn {}\n  store    {}\n", crate::VERSION, store.display());
    if let Some(Me { cluster, node }) = node.me() {
        text += &format!("  node     {node} of cluster {}\n", cluster_name(cluster));
    }
    text += &format!("  SQL      {}\n  RPC      {}\n", node.sql_addr(), node.rpc_address());
    if let Some(http) = node.http_addr() {
        text += &format!("  HTTP     http://{http}/metrics\n");
    }
    let mut connect = psql(node.sql_addr());
    if let Some(certs) = config.certs_dir.as_ref().filter(|_| !config.insecure) {
        let has_certificate = certs.join("client.postgres.crt").exists();
        let certs = certs.display();
        if !has_certificate {
            text += &format!("  login    cairn cert create-client postgres --certs-dir '{certs}'\n");
        }
        connect += &format!(
            " \"sslmode=verify-ca sslrootcert='{certs}/ca.crt' \
             sslcert='{certs}/client.postgres.crt' sslkey='{certs}/client.postgres.key'\""
        );
    }
    say(&(text + &format!("  connect  {connect}\n")));
}

/// How a person at this machine connects.
fn psql(sql: SocketAddr) -> String {
    let host = match sql.ip() {
        ip if ip.is_unspecified() => "127.0.0.1".to_owned(),
        ip => ip.to_string(),
    };
    format!("psql -h {host} -p {} -U postgres", sql.port())
}

/// Writes to standard output. Nobody may be listening; that is no reason not to serve.
fn say(text: &str) {
    let mut out = io::stdout();
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

async fn init(links: &Links, host: &str) -> Result<()> {
    let start = tokio::time::Instant::now();
    let mut last = String::new();
    loop {
        let status = match admin::init(links, host).await {
            Ok(cluster) => {
                say(&format!("cluster {} is initialized\n", cluster_name(cluster)));
                return Ok(());
            }
            Err(status) => status,
        };
        if !admin::is_temporary(&status) || start.elapsed() > INIT_PATIENCE {
            return Err(Error::new(format!("{host}: {}", status.message())));
        }
        if status.message() != last {
            status.message().clone_into(&mut last);
            let _ = writeln!(io::stderr(), "cairn: {host}: {last}; trying again");
        }
        tokio::time::sleep(INIT_PAUSE).await;
    }
}

async fn demo(count: usize) -> Result<()> {
    // The nodes share this process, and so one budget.
    cairn_sql::memory::set_budget(default_budget(count.saturating_mul(NodeConfig::default().cache_bytes)));
    let mut signals = Signals::new()?;
    let demo = tokio::select! {
        biased;
        () = signals.next() => return Ok(()),
        demo = Demo::start(count) => demo?,
    };
    let mut text = format!("Cairn {}: a cluster of {count}, until Ctrl-C\n", crate::VERSION);
    for (node, number) in demo.nodes().iter().zip(1..) {
        text += &format!("  node {number}  {}\n", psql(node.sql_addr()));
    }
    if let Some(node) = demo.nodes().first() {
        text += &format!("  status  cairn node status --host {}\n", node.rpc_address());
    }
    say(&text);
    let failed = futures_util::future::select_all(demo.nodes().iter().map(|node| Box::pin(node.failed())));
    let failure = tokio::select! {
        biased;
        () = signals.next() => None,
        (error, ..) = failed => Some(error),
    };
    let stopped = demo.stop(Duration::from_secs(1)).await;
    match failure {
        Some(error) => Err(error),
        None => stopped,
    }
}

/// Workers for what is no connection's: helpers of scans, requests of other nodes, work in the background. They are one more
/// than the cores, as a commit may block one for a sync of the log (DESIGN §3); each more is one more to be woken in vain.
pub fn runtime() -> Result<tokio::runtime::Runtime> {
    let cores = std::thread::available_parallelism().map_or(2, usize::from);
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(cores + 1)
        .thread_name("cairn")
        .enable_all()
        .build()
        .map_err(|error| Error::new(format!("cannot start threads: {}", reason(&error))))
}

/// Runs what serves a node. Where that fails, says why and ends the process as a crash would: connections and the engine are still
/// at work on their threads, and would meet timers and statics that have been taken down.
pub fn run_node(node: impl Future<Output = Result<()>>) -> Result<()> {
    let runtime = runtime()?;
    let Err(error) = runtime.block_on(node) else { return Ok(()) };
    complain(&error);
    // SAFETY: it ends the process, and touches no memory.
    unsafe { libc::_exit(1) }
}

fn complain(error: &Error) {
    // Nobody may be listening, or the disk full that standard error goes to.
    let _ = writeln!(io::stderr(), "cairn: {error}");
}

/// Runs a command that asks a node.
fn ask<F: Future<Output = Result<()>>>(
    certs_dir: Option<&Path>,
    command: impl FnOnce(Links) -> F,
) -> Result<()> {
    let certificates = certs_dir.map(Keyring::load).transpose()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Error::new(format!("cannot begin: {}", reason(&error))))?;
    runtime.block_on(command(Links(certificates.map(Arc::new))))
}

/// Logs to standard error, panics too.
pub fn log_to_stderr(level: LogLevel) {
    let level = match level {
        LogLevel::Error => tracing::Level::ERROR,
        LogLevel::Warn => tracing::Level::WARN,
        LogLevel::Info => tracing::Level::INFO,
        LogLevel::Debug => tracing::Level::DEBUG,
        LogLevel::Trace => tracing::Level::TRACE,
    };
    tracing_subscriber::fmt()
        .with_max_level(level)
        .with_writer(io::stderr)
        .with_ansi(io::stderr().is_terminal())
        // It would say so on standard error, and panic.
        .log_internal_errors(false)
        .init();
    // A session's panic is handled by its connection; the log says where it was.
    std::panic::set_hook(Box::new(|panic| {
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        let message = panic.payload_as_str().unwrap_or("panic");
        let backtrace = std::backtrace::Backtrace::capture();
        match backtrace.status() {
            std::backtrace::BacktraceStatus::Captured => {
                tracing::error!(place, message, "panicked\n{backtrace}");
            }
            _ => tracing::error!(place, message, "panicked"),
        }
    }));
}

/// Serves the store of a stopped node until it is told to end.
async fn open_stopped(store: PathBuf, sql_addr: &str, insecure: bool) -> Result<()> {
    let mut signals = Signals::new()?;
    let node = StoppedNode::start(store, sql_addr, insecure).await?;
    let path = std::path::absolute(node.path()).unwrap_or_else(|_| node.path().to_owned());
    let fields = node.notice().fields();
    say(&format!(
        "Cairn {}: a stopped store, read-only, until Ctrl-C\n  store    {}\n  holds    {}\n  connect  {}\n",
        crate::VERSION,
        path.display(),
        fields.detail.as_deref().unwrap_or_default(),
        psql(node.sql_addr())
    ));
    signals.next().await;
    node.stop().await;
    Ok(())
}

fn run_debug(command: DebugCommand) -> Result<()> {
    // A dump ends with its reader, as `cat` does before `head`: it has nothing to finish or to put away.
    if matches!(command, DebugCommand::Log { .. } | DebugCommand::Keys { .. }) {
        // SAFETY: it puts back what the system does by itself, and touches no memory.
        unsafe { libc::signal(libc::SIGPIPE, libc::SIG_DFL) };
    }
    let mut out = io::BufWriter::new(io::stdout().lock());
    let result = match &command {
        DebugCommand::Log { store } => debug::log(store, &mut out),
        DebugCommand::Keys { store, family, limit, raw } => {
            debug::keys(store, family.as_deref(), limit.unwrap_or(usize::MAX), *raw, &mut out)
        }
        DebugCommand::Check { store } => check(store, &mut out),
        DebugCommand::Open { store, sql_addr, insecure } => {
            log_to_stderr(LogLevel::Warn);
            runtime()?.block_on(open_stopped(store.clone(), sql_addr, *insecure))
        }
    };
    // What was printed before an error belongs before it.
    match out.flush() {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Error::new(format!("cannot write the output: {}", reason(&error))))
        }
        _ => result,
    }
}

fn check(store: &Path, out: &mut dyn Write) -> Result<()> {
    let problems = debug::check(store, out)?;
    match problems {
        0 => Ok(()),
        1 => Err(Error::new(format!("the store in {} has a problem", store.display()))),
        count => Err(Error::new(format!("the store in {} has {count} problems", store.display()))),
    }
}
