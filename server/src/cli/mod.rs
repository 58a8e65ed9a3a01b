//! The `cairn` command line: argument definitions and the implementation of each subcommand.
//!
//! Doc comments on the clap types in this file are the `--help` text.

mod backup;
mod check;
pub mod config;
pub mod demo;
mod extension;
mod generate;
pub mod launcher;
mod migrate;
mod node;
mod recover;
mod upgrade;

use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use cairn_raft::debug::offline::OnLogDamage;
use cairn_txn::cluster_version::VersionRange;
use clap::{Args, Parser, Subcommand, ValueEnum};
use tokio::signal::unix::{Signal, SignalKind, signal};

use self::node::NodeCommand;
use crate::cluster::admin::{self, DRAIN_TIMEOUT};
use crate::cluster::format_cluster_id;
use crate::debug;
use crate::debug::stopped::StoppedNode;
use crate::error::{Error, Result, describe_io_error};
use crate::monitoring::audit_file::AuditFile;
use crate::monitoring::log::{self, LogFormat, print_stdout};
use crate::monitoring::trace::TraceExporter;
use crate::node::memory::{MIN_BUDGET, default_budget, default_cache_size, hard_limit};
use crate::node::{Node, NodeConfig, TestHooks};
use crate::tls::{Keyring, create, revoke};
use crate::transport::{NodeConnector, NodeIdentity};
use config::{ConfigFile, Locality, parse_bytes, parse_duration, parse_locality, parse_setting};

/// Default RPC address of a node.
const DEFAULT_HOST: &str = "127.0.0.1:26433";

/// Default SQL address of `cairn debug open`. It differs from the addresses of a running node.
const DEFAULT_DEBUG_SQL_ADDR: &str = "127.0.0.1:26435";

/// How long `cairn init` retries while nodes are still starting.
const INIT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the process waits, after it has closed the store, for work that cannot be canceled. The
/// verification of all SST files can take many minutes.
const BLOCKING_WORK_TIMEOUT: Duration = Duration::from_secs(5);

/// Upper bound of `--history-retention`; keeps timestamp arithmetic far from overflow.
const MAX_HISTORY_RETENTION: Duration = Duration::from_secs(365 * 86_400);

const INIT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A distributed, PostgreSQL-compatible SQL database.
#[derive(Parser)]
#[command(name = "cairn", version, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Start(Box<StartArgs>),
    /// Bootstrap a cluster of nodes that were started with --join. Run once, against one of them.
    Init {
        /// RPC address of the node.
        #[arg(long, value_name = "HOST:PORT", default_value = DEFAULT_HOST)]
        host: String,
        /// Directory with a node certificate, if the cluster uses TLS.
        #[arg(long, value_name = "DIR", env = "CAIRN_CERTS_DIR", hide_env_values = true)]
        certs_dir: Option<PathBuf>,
    },
    /// Inspect, drain and decommission the nodes of a running cluster.
    #[command(subcommand)]
    Node(NodeCommand),
    /// Show or finalize a rolling upgrade.
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Create, list, verify and restore backups.
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Move a live database from PostgreSQL to Cairn, or back.
    Migrate(Box<migrate::MigrateArgs>),
    /// Install extensions that are written in SQL.
    #[command(subcommand)]
    Extension(extension::ExtensionCommand),
    /// Create and revoke certificates for --certs-dir.
    #[command(subcommand)]
    Cert(CertCommand),
    /// Run a temporary cluster with sample data in this process, until Ctrl-C.
    Demo(demo::DemoArgs),
    /// Inspect the store of a stopped node without modifying it.
    #[command(subcommand)]
    Debug(DebugCommand),
    /// Build a new cluster from the surviving stores, after a permanent loss of quorum.
    #[command(subcommand)]
    Recover(recover::RecoverCommand),
    /// Generate man pages and shell completions.
    #[command(subcommand)]
    Generate(generate::GenerateCommand),
    /// Print the version.
    Version,
}

#[derive(Subcommand)]
enum CertCommand {
    /// Create the cluster's certificate authority: ca.crt (public) and ca.key (keep it secret).
    #[command(name = "create-ca")]
    Authority {
        #[command(flatten)]
        folder: CertsDirArgs,
    },
    /// Create a node certificate: node.crt and node.key.
    ///
    /// Copy both to the node's machine together with ca.crt. Do not copy ca.key.
    #[command(name = "create-node")]
    Node {
        /// Host names and IP addresses that clients and other nodes use to reach the node;
        /// localhost is always included.
        #[arg(value_name = "HOST", required = true)]
        hosts: Vec<String>,
        #[command(flatten)]
        folder: CertsDirArgs,
    },
    /// Create a client certificate for logging in as a role without a password: client.ROLE.crt and
    /// client.ROLE.key.
    #[command(name = "create-client")]
    Client {
        /// Name of the role.
        #[arg(value_name = "ROLE")]
        role: String,
        #[command(flatten)]
        folder: CertsDirArgs,
    },
    /// Revoke a node or client certificate by adding it to ca.crl.
    ///
    /// Copy ca.crl to the certificate directory of every node afterwards.
    Revoke {
        /// The certificate, such as cairn-certs/client.ann.crt.
        #[arg(value_name = "FILE")]
        certificate: PathBuf,
        #[command(flatten)]
        folder: CertsDirArgs,
    },
}

#[derive(Args)]
struct CertsDirArgs {
    /// Certificate directory.
    #[arg(
        long = "certs-dir",
        value_name = "DIR",
        env = "CAIRN_CERTS_DIR",
        hide_env_values = true,
        default_value = "cairn-certs"
    )]
    path: PathBuf,
}

/// Start a node that stores its data in one directory.
///
/// Without --join, a new node bootstraps a single-node cluster that other nodes can join later.
/// With --join, a new node joins the cluster of the listed nodes; the list may include the node
/// itself. If that cluster does not exist yet, the node waits until `cairn init` bootstraps it. A
/// node with an existing store needs --join only if the addresses of its peers have changed too.
///
/// Options are taken from the command line, then the environment, then the file named by --config,
/// then the defaults. The keys in that file are the option names, such as
/// `sql-addr = "127.0.0.1:26432"`.
///
/// SIGHUP reloads the host rules, the certificates and their revocation list. The node also reloads
/// the last two automatically within a minute of a change.
///
/// SIGTERM and SIGINT shut the node down gracefully: idle sessions are closed, open transactions
/// get 10 seconds to finish, all data is flushed, and the exit code is 0. A second signal stops the
/// node immediately; no acknowledged commit is lost.
#[derive(Args)]
struct StartArgs {
    /// Directory of the store, created if missing [default: ./cairn-data]
    #[arg(long, value_name = "DIR", env = "CAIRN_STORE", hide_env_values = true)]
    store: Option<PathBuf>,

    /// Listen address for SQL clients [default: 127.0.0.1:26432]
    #[arg(long, value_name = "HOST:PORT", env = "CAIRN_SQL_ADDR", hide_env_values = true)]
    sql_addr: Option<String>,

    /// Listen address for other nodes [default: 127.0.0.1:26433]
    #[arg(long, value_name = "HOST:PORT", env = "CAIRN_RPC_ADDR", hide_env_values = true)]
    rpc_addr: Option<String>,

    /// Address that other nodes use to reach this node [default: the address of --rpc-addr]
    #[arg(long, value_name = "HOST:PORT", env = "CAIRN_ADVERTISE_ADDR", hide_env_values = true)]
    advertise_addr: Option<String>,

    /// RPC addresses of nodes in the cluster to join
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
    /// Applies only when the cluster is created: give the same on all of its first nodes. Use ALTER
    /// SYSTEM afterwards.
    #[arg(long, value_name = "NAME=VALUE", env = "CAIRN_BOOTSTRAP_SETTING", hide_env_values = true)]
    bootstrap_setting: Option<Vec<String>>,

    /// Listen address for the web console, health checks and metrics, or "none" to disable them
    /// [default: 127.0.0.1:26434]
    #[arg(long, value_name = "HOST:PORT", env = "CAIRN_HTTP_ADDR", hide_env_values = true)]
    http_addr: Option<String>,

    /// Directory with the node certificate created by `cairn cert`. Enables TLS and requires every
    /// client to authenticate
    #[arg(long, value_name = "DIR", env = "CAIRN_CERTS_DIR", hide_env_values = true)]
    certs_dir: Option<PathBuf>,

    /// File of host rules in the syntax of pg_hba.conf. A client that matches no rule is refused
    #[arg(long, value_name = "FILE", env = "CAIRN_HBA_FILE", hide_env_values = true)]
    hba_file: Option<PathBuf>,

    /// Trust every client: do not require encryption, and let roles without a password log in
    #[arg(
        long,
        env = "CAIRN_INSECURE",
        hide_env_values = true,
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    insecure: Option<bool>,

    /// Size of the block, row and catalog caches together, such as 512MiB or 4GiB [default: a
    /// quarter of the available memory]
    #[arg(long, value_name = "SIZE", env = "CAIRN_CACHE_SIZE", hide_env_values = true, value_parser = parse_bytes)]
    cache_size: Option<usize>,

    /// Memory budget for all SQL statements together [default: a quarter of the memory that the
    /// block cache leaves]
    #[arg(long, value_name = "SIZE", env = "CAIRN_MAX_SQL_MEMORY", hide_env_values = true, value_parser = parse_bytes)]
    max_sql_memory: Option<usize>,

    /// Maximum number of concurrent sessions [default: 1000]
    #[arg(long, value_name = "N", env = "CAIRN_MAX_CONNECTIONS", hide_env_values = true)]
    max_connections: Option<usize>,

    /// Sessions within --max-connections that only superusers may open [default: 3]
    #[arg(long, value_name = "N", env = "CAIRN_SUPERUSER_RESERVED_CONNECTIONS", hide_env_values = true)]
    superuser_reserved_connections: Option<usize>,

    /// Location of the node, broadest tier first, such as region=eu,zone=a. Voting replicas are
    /// spread across localities
    #[arg(long, value_name = "KEY=VALUE,…", env = "CAIRN_LOCALITY", hide_env_values = true, value_parser = parse_locality)]
    locality: Option<Locality>,

    /// Replace the replicas of a node that has been down for this long [default: 5min]
    ///
    /// The leaseholder's value applies, so use the same value on all nodes.
    #[arg(long, value_name = "TIME", env = "CAIRN_DEAD_NODE_TIMEOUT", hide_env_values = true, value_parser = parse_duration)]
    dead_node_timeout: Option<Duration>,

    /// Number of voting replicas of each shard, 3 or 5 [default: 3]
    ///
    /// The leaseholder's value applies, so use the same value on all nodes.
    #[arg(long, value_name = "N", env = "CAIRN_REPLICATION_FACTOR", hide_env_values = true)]
    replication_factor: Option<usize>,

    /// Maximum offset between the clocks of two nodes, from 10ms to 500ms [default: 100ms]
    ///
    /// A node stops if its value differs from that of most others, so changing it requires stopping
    /// all nodes. A failover takes longer by as much as the value exceeds 100ms.
    #[arg(long, value_name = "TIME", env = "CAIRN_MAX_CLOCK_OFFSET", hide_env_values = true, value_parser = parse_duration)]
    max_clock_offset: Option<Duration>,

    /// How long old row versions stay readable with AS OF SYSTEM TIME, at most 365d [default:
    /// 10min]
    ///
    /// Use the same value on all nodes: history may be removed after the shortest one.
    #[arg(long, value_name = "TIME", env = "CAIRN_HISTORY_RETENTION", hide_env_values = true, value_parser = parse_duration)]
    history_retention: Option<Duration>,

    /// Transfer leases toward their clients, and away from busy nodes [default: on]
    #[arg(long, value_name = "on|off", env = "CAIRN_LEASE_REBALANCING", hide_env_values = true)]
    lease_rebalancing: Option<Switch>,

    /// Split ranges larger than this, at least 64KiB [default: 128MiB; no splits in a single-node
    /// cluster]
    ///
    /// The leaseholder's value applies, so use the same value on all nodes.
    #[arg(long, value_name = "SIZE", env = "CAIRN_RANGE_MAX_SIZE", hide_env_values = true, value_parser = parse_bytes)]
    range_max_size: Option<usize>,

    /// Split shards larger than this in two, if there are more nodes than replicas [default: 8GiB]
    #[arg(long, value_name = "SIZE", env = "CAIRN_SHARD_MAX_SIZE", hide_env_values = true, value_parser = parse_bytes)]
    shard_max_size: Option<usize>,

    /// Split shards with more reads and commits per second than this, if there are more nodes than
    /// replicas [default: 10000]
    #[arg(long, value_name = "N", env = "CAIRN_SHARD_MAX_LOAD", hide_env_values = true)]
    shard_max_load: Option<u64>,

    /// Verbosity of the log on standard error [default: info]
    #[arg(long, value_name = "LEVEL", env = "CAIRN_LOG_LEVEL", hide_env_values = true)]
    log_level: Option<LogLevel>,

    /// Format of the log [default: text]
    #[arg(long, value_name = "FORMAT", env = "CAIRN_LOG_FORMAT", hide_env_values = true)]
    log_format: Option<LogFormat>,

    /// Append logins, role changes and DDL to this file, as one JSON object per line
    #[arg(long, value_name = "FILE", env = "CAIRN_AUDIT_LOG", hide_env_values = true)]
    audit_log: Option<PathBuf>,

    /// Export traces to this OpenTelemetry collector (OTLP over gRPC), such as
    /// `http://127.0.0.1:4317`
    #[arg(long, value_name = "URL", env = "CAIRN_OTLP_ENDPOINT", hide_env_values = true)]
    otlp_endpoint: Option<String>,

    /// Treat the disk of this node as full while it has less free space than this [default: 1GiB,
    /// or half of the file system if that is less]
    #[arg(long, value_name = "SIZE", env = "CAIRN_DISK_RESERVE", hide_env_values = true, value_parser = parse_bytes)]
    disk_reserve: Option<usize>,
    /// Verify this node's files and compare the replicas of its shards this often; 0s disables that
    /// [default: 24h]
    #[arg(long, value_name = "TIME", env = "CAIRN_CONSISTENCY_CHECK_INTERVAL", hide_env_values = true, value_parser = parse_duration)]
    consistency_check_interval: Option<Duration>,

    /// Configuration file in TOML format
    #[arg(long, value_name = "FILE", env = "CAIRN_CONFIG", hide_env_values = true)]
    config: Option<PathBuf>,
}

/// The value of an option that is either on or off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Switch {
    On,
    Off,
}

/// Log verbosity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogLevel {
    /// Errors that stop the node or end a session.
    Error,
    /// Also conditions that need an operator's attention.
    Warn,
    /// Also node-level events, SQL errors, and what the log_* parameters select.
    Info,
    /// Also per-connection events.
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
    /// Serve the store read-only to psql and other SQL clients.
    ///
    /// The directory is not modified and need not be writable: the Raft log is replayed in memory.
    /// Tables can be read in their latest state, or with AS OF SYSTEM TIME at any time within the
    /// retained history. The schema cairn_internal shows row versions, locks, the log and more.
    Open {
        /// Directory of the store.
        store: PathBuf,
        /// Listen address for SQL clients.
        #[arg(long, value_name = "HOST:PORT", default_value = DEFAULT_DEBUG_SQL_ADDR)]
        sql_addr: String,
        /// Allow listening on a non-loopback address, without encryption or passwords.
        #[arg(long)]
        insecure: bool,
        /// If the Raft log is damaged, use it up to its first damaged record.
        #[arg(long)]
        salvage: bool,
    },
    /// Print rows, index entries and all other keys by column family, after replaying the log in
    /// memory.
    Keys {
        /// Directory of the store.
        store: PathBuf,
        /// Print only this column family: data, history, lock or local.
        #[arg(long, value_name = "FAMILY")]
        family: Option<String>,
        /// Maximum number of entries per column family.
        #[arg(long, value_name = "N")]
        limit: Option<usize>,
        /// Print keys and values as bytes, from the engine's files only (without replaying the
        /// log).
        #[arg(long)]
        raw: bool,
    },
    /// Verify the checksums of the log and the SST files, the encoding of every entry, and that
    /// rows match their index entries. On a problem, prints the file, column family and key, and
    /// exits with 1.
    Check {
        /// Directory of the store.
        store: PathBuf,
    },
}

/// Parses the command line and runs the subcommand. `versions` are the cluster versions that
/// `cairn start` supports and `cairn version` prints.
pub fn main(versions: VersionRange) -> ExitCode {
    cairn_sql_system::install();
    let result = match Cli::parse().command {
        Command::Start(args) => start(*args, versions),
        Command::Init { host, certs_dir } => {
            run_admin_command(certs_dir.as_deref(), |links| async move { init(&links, &host).await })
        }
        Command::Node(command) => {
            let certs_dir = command.certs_dir().map(Path::to_owned);
            run_admin_command(certs_dir.as_deref(), |links| async move { node::run(command, &links).await })
        }
        Command::Upgrade(command) => {
            let certs_dir = command.certs_dir().map(Path::to_owned);
            run_admin_command(
                certs_dir.as_deref(),
                |links| async move { upgrade::run(command, &links).await },
            )
        }
        Command::Backup(command) => {
            let certs_dir = command.certs_dir().map(Path::to_owned);
            run_admin_command(certs_dir.as_deref(), |links| async move { backup::run(command, &links).await })
        }
        Command::Migrate(args) => run_admin_command(None, |_| migrate::run(*args)),
        Command::Extension(command) => run_admin_command(None, |_| extension::run(command)),
        Command::Cert(command) => create_certificate(command),
        Command::Demo(args) => demo::run(&args),
        Command::Debug(command) => run_debug(command),
        Command::Recover(command) => recover::run(command),
        Command::Generate(command) => generate::run(command),
        Command::Version => {
            println!("cairn {}", crate::VERSION);
            println!("cluster versions: {versions}");
            Ok(())
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(&error);
            ExitCode::FAILURE
        }
    }
}

fn create_certificate(command: CertCommand) -> Result<()> {
    let files = match command {
        CertCommand::Authority { folder } => create::authority(&folder.path),
        CertCommand::Node { hosts, folder } => create::node(&folder.path, &hosts),
        CertCommand::Client { role, folder } => create::client(&folder.path, &role),
        CertCommand::Revoke { certificate, folder } => {
            print_stdout(&format!("{}\n", revoke(&folder.path, &certificate)?.display()));
            return Ok(());
        }
    };
    files?.iter().for_each(|file| print_stdout(&format!("{}\n", file.display())));
    Ok(())
}

fn start(args: StartArgs, supported_versions: VersionRange) -> Result<()> {
    let file = match &args.config {
        Some(path) => ConfigFile::read(path)?,
        None => ConfigFile::default(),
    };
    let defaults = NodeConfig::default();
    let http_addr = args.http_addr.or(file.http_addr).or(defaults.http_addr);
    let settings = args.bootstrap_setting.or(file.bootstrap_setting).unwrap_or_default();
    let config = NodeConfig {
        store: args.store.or(file.store).unwrap_or(defaults.store),
        supported_versions,
        sql_addr: args.sql_addr.or(file.sql_addr).unwrap_or(defaults.sql_addr),
        rpc_addr: args.rpc_addr.or(file.rpc_addr).unwrap_or(defaults.rpc_addr),
        advertise_addr: args.advertise_addr.or(file.advertise_addr),
        join: args.join.or(file.join).unwrap_or(defaults.join),
        bootstrap_settings: settings.iter().map(|text| parse_setting(text)).collect::<Result<_>>()?,
        locality: args.locality.or(file.locality).map_or(defaults.locality, |locality| locality.0),
        http_addr: http_addr.filter(|addr| addr != "none"),
        certs_dir: args.certs_dir.or(file.certs_dir),
        hba_file: args.hba_file.or(file.hba_file),
        insecure: args.insecure.or(file.insecure).unwrap_or(defaults.insecure),
        cache_bytes: args
            .cache_size
            .or(file.cache_size.map(|size| size.0))
            .unwrap_or_else(default_cache_size),
        max_connections: args.max_connections.or(file.max_connections).unwrap_or(defaults.max_connections),
        superuser_reserved_connections: args
            .superuser_reserved_connections
            .or(file.superuser_reserved_connections),
        dead_node_timeout: (args.dead_node_timeout.or(file.dead_node_timeout.map(|time| time.0)))
            .unwrap_or(defaults.dead_node_timeout),
        lease_rebalancing: (args.lease_rebalancing.or(file.lease_rebalancing))
            .map_or(defaults.lease_rebalancing, |switch| switch == Switch::On),
        history_retention: (args.history_retention.or(file.history_retention.map(|time| time.0)))
            .unwrap_or(defaults.history_retention),
        replication_factor: args
            .replication_factor
            .or(file.replication_factor)
            .unwrap_or(defaults.replication_factor),
        max_clock_offset: (args.max_clock_offset.or(file.max_clock_offset.map(|time| time.0)))
            .unwrap_or(defaults.max_clock_offset),
        shard_max_load: args.shard_max_load.or(file.shard_max_load).unwrap_or(defaults.shard_max_load),
        range_max_bytes: args.range_max_size.or(file.range_max_size.map(|size| size.0)),
        shard_max_bytes: args.shard_max_size.or(file.shard_max_size.map(|size| size.0)),
        disk_reserve_bytes: args.disk_reserve.or(file.disk_reserve.map(|size| size.0)),
        consistency_check_interval: args
            .consistency_check_interval
            .or(file.consistency_check_interval.map(|time| time.0))
            .unwrap_or(defaults.consistency_check_interval),
    };
    if config.history_retention > MAX_HISTORY_RETENTION {
        let seconds = config.history_retention.as_secs();
        return Err(Error::new(format!("--history-retention is {seconds}s, but the maximum is 365d")));
    }
    if ![3, 5].contains(&config.replication_factor) {
        return Err(Error::new("--replication-factor must be 3 or 5"));
    }
    if !(10..=500).contains(&config.max_clock_offset.as_millis()) {
        return Err(Error::new("--max-clock-offset must be between 10ms and 500ms"));
    }
    if config.shard_max_load < 100 {
        return Err(Error::new("--shard-max-load must be at least 100"));
    }
    // Catches a value given without its unit, which would put every row in its own range.
    if config.range_max_bytes.is_some_and(|bytes| bytes < 64 << 10) {
        return Err(Error::new("--range-max-size must be at least 64KiB"));
    }
    let budget = args.max_sql_memory.or(file.max_sql_memory.map(|size| size.0));
    let budget = budget.unwrap_or_else(|| default_budget(config.cache_bytes));
    if budget < MIN_BUDGET {
        return Err(Error::new(format!("--max-sql-memory must be at least {}MiB", MIN_BUDGET >> 20)));
    }
    cairn_sql_types::memory::set_budget(budget);
    cairn_sql_types::memory::set_hard_limit(hard_limit(config.cache_bytes));
    let log_level = args.log_level.or(file.log_level).unwrap_or(LogLevel::Info);
    let log_format = args.log_format.or(file.log_format).unwrap_or_default();
    let otlp_endpoint = args.otlp_endpoint.or(file.otlp_endpoint);
    let audit_file = args.audit_log.or(file.audit_log).as_deref().map(AuditFile::open).transpose()?;
    run_node(async {
        let exporter = otlp_endpoint.as_deref().map(TraceExporter::start).transpose()?;
        start_logging(log_level, log_format, exporter.as_ref(), audit_file);
        serve(&config).await?;
        if let Some(exporter) = exporter {
            exporter.stop();
        }
        Ok(())
    })
}

async fn serve(config: &NodeConfig) -> Result<()> {
    let mut signals = ShutdownSignals::new()?;
    let node = Node::launch(config, TestHooks::default()).await?;
    let (mut hangup, handshake) = (install_signal_handler(SignalKind::hangup())?, node.handshake());
    tokio::spawn(async move {
        while hangup.recv().await.is_some() {
            handshake.reload();
        }
    });
    let startup = async {
        tokio::select! {
            biased;
            serving = node.wait_until_serving() => serving,
            () = print_waiting_advice(&node, config) => node.wait_until_serving().await,
        }
    };
    let interrupted = tokio::select! {
        biased;
        () = signals.next() => true,
        serving = startup => {
            serving?;
            print_banner(&node, config);
            false
        }
        error = node.wait_for_failure() => return Err(error),
    };
    if !interrupted {
        tokio::select! {
            biased;
            error = node.wait_for_failure() => return Err(error),
            () = signals.next() => {}
            () = node.wait_until_decommissioned() => print_stdout("This node has been decommissioned.\n"),
        }
    }
    tracing::info!("stopping");
    tokio::select! {
        biased;
        stopped = node.stop(DRAIN_TIMEOUT) => stopped?,
        () = signals.next() => return Err(Error::new("stopped immediately by a second signal")),
    }
    tracing::info!("stopped");
    Ok(())
}

/// Tells the operator how to proceed if the node does not find a cluster to join.
async fn print_waiting_advice(node: &Node, config: &NodeConfig) {
    let Some(first) = config.join.first() else { return };
    let unclaimed = node.check_address_is_unclaimed().await;
    if !node.is_waiting_for_cluster() {
        return;
    }
    let mut text = format!("Cairn {} is waiting for its cluster", crate::VERSION);
    if let Err(reason) = unclaimed {
        return print_stdout(&format!("{text}: {reason}\n"));
    }
    // Suggest a node from `--join` rather than this one. The other nodes may not have this node
    // in their join lists, and would then never learn that the cluster exists.
    text += &format!(
        ". If the cluster exists, --join must name one of its running nodes.\n\
         Only to create a new, empty cluster, run once:\n  cairn init --host {first}"
    );
    if let Some(certs_dir) = &config.certs_dir {
        text += &format!(" --certs-dir {}", certs_dir.display());
    }
    print_stdout(&(text + "\n"));
}

fn install_signal_handler(kind: SignalKind) -> Result<Signal> {
    signal(kind)
        .map_err(|error| Error::new(format!("cannot wait for signals: {}", describe_io_error(&error))))
}

struct ShutdownSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl ShutdownSignals {
    fn new() -> Result<ShutdownSignals> {
        let terminate = install_signal_handler(SignalKind::terminate())?;
        let interrupt = install_signal_handler(SignalKind::interrupt())?;
        Ok(ShutdownSignals { terminate, interrupt })
    }

    async fn next(&mut self) {
        tokio::select! {
            biased;
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// Prints the node's identity, its addresses and a `psql` command that connects to it.
fn print_banner(node: &Node, config: &NodeConfig) {
    let store = std::path::absolute(node.directory()).unwrap_or_else(|_| node.directory().to_owned());
    let mut text = format!("Cairn {}\n  store    {}\n", crate::VERSION, store.display());
    if let Some(NodeIdentity { cluster, node }) = node.identity() {
        text += &format!("  node     {node} of cluster {}\n", format_cluster_id(cluster));
    }
    text += &format!("  SQL      {}\n  RPC      {}\n", node.sql_addr(), node.rpc_address());
    if let Some(http) = node.http_addr() {
        text += &format!("  HTTP     http://{http}/metrics\n");
        let scheme = if config.certs_dir.is_some() { "https" } else { "http" };
        text += &format!("  console  {scheme}://{http}/\n");
    }
    let mut connect = psql_command(node.sql_addr());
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
    print_stdout(&(text + &format!("  connect  {connect}\n")));
}

/// Returns a `psql` command line that connects to `sql` from this machine.
fn psql_command(sql: SocketAddr) -> String {
    let host = match sql.ip() {
        ip if ip.is_unspecified() => "127.0.0.1".to_owned(),
        ip => ip.to_string(),
    };
    format!("psql -h {host} -p {} -U postgres", sql.port())
}

async fn init(links: &NodeConnector, host: &str) -> Result<()> {
    let start = tokio::time::Instant::now();
    let mut last = String::new();
    loop {
        let status = match admin::init(links, host).await {
            Ok(cluster) => {
                print_stdout(&format!("cluster {} is initialized\n", format_cluster_id(cluster)));
                return Ok(());
            }
            Err(status) => status,
        };
        if !admin::is_retryable(&status) || start.elapsed() > INIT_TIMEOUT {
            return Err(Error::new(format!("{host}: {}", status.message())));
        }
        if status.message() != last {
            status.message().clone_into(&mut last);
            let _ = writeln!(io::stderr(), "cairn: {host}: {last}; trying again");
        }
        tokio::time::sleep(INIT_RETRY_INTERVAL).await;
    }
}

/// Builds the runtime for tasks that do not run on a connection's thread: parallel workers,
/// requests from other nodes and background work.
///
/// It has one worker more than there are cores, because a commit may block a worker while it syncs
/// the log. More workers would only add needless wakeups.
pub fn build_runtime() -> Result<tokio::runtime::Runtime> {
    let cores = std::thread::available_parallelism().map_or(2, usize::from);
    cairn_sql_exec::parallel::set_cpus(cores);
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(cores + 1)
        .thread_name("cairn")
        .enable_all()
        .build()
        .map_err(|error| Error::new(format!("cannot start threads: {}", describe_io_error(&error))))
}

/// Runs a node's main future on a new runtime.
///
/// On failure, prints the error and exits the process without cleanup, as a crash would. Connection
/// and engine threads are still running at that point, and a normal exit would destroy timers and
/// statics that they use. If the error requests a restart, the process executes itself instead.
pub fn run_node(node: impl Future<Output = Result<()>>) -> Result<()> {
    let runtime = build_runtime()?;
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    crate::node::huge_pages::request_for_program();
    let Err(error) = runtime.block_on(cairn_kv::outlined(node)) else {
        let started = std::time::Instant::now();
        runtime.shutdown_timeout(BLOCKING_WORK_TIMEOUT);
        log::flush();
        if started.elapsed() >= BLOCKING_WORK_TIMEOUT {
            // SAFETY: `_exit` ends the process and accesses no memory.
            unsafe { libc::_exit(0) }
        }
        return Ok(());
    };
    if error.is_restart() {
        tracing::warn!(reason = %error, "restarting");
        log::flush();
        let exec = |program| std::process::Command::new(program).args(std::env::args_os().skip(1)).exec();
        let cause = std::env::current_exe().map_or_else(|cause| cause, exec);
        tracing::error!(%cause, "could not restart the process");
    }
    print_error(&error);
    // SAFETY: `_exit` ends the process and accesses no memory.
    unsafe { libc::_exit(1) }
}

fn print_error(error: &Error) {
    log::print_stderr(&format!("cairn: {error}\n"));
}

/// Runs a command that sends admin RPCs to a node.
fn run_admin_command<F: Future<Output = Result<()>>>(
    certs_dir: Option<&Path>,
    command: impl FnOnce(NodeConnector) -> F,
) -> Result<()> {
    let certificates = certs_dir.map(Keyring::load).transpose()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime
        .map_err(|error| Error::new(format!("cannot start the runtime: {}", describe_io_error(&error))))?;
    runtime.block_on(cairn_kv::outlined(command(NodeConnector(certificates.map(Arc::new)))))
}

/// Sends log events and panic messages to standard error.
pub fn log_to_stderr(level: LogLevel) {
    start_logging(level, LogFormat::Text, None, None);
}

fn start_logging(
    level: LogLevel,
    format: LogFormat,
    exporter: Option<&TraceExporter>,
    audit_file: Option<AuditFile>,
) {
    let level = match level {
        LogLevel::Error => tracing::Level::ERROR,
        LogLevel::Warn => tracing::Level::WARN,
        LogLevel::Info => tracing::Level::INFO,
        LogLevel::Debug => tracing::Level::DEBUG,
        LogLevel::Trace => tracing::Level::TRACE,
    };
    log::install(level, format, exporter, audit_file);
    // A session's panic is caught by its connection. This hook logs where it occurred.
    std::panic::set_hook(Box::new(|panic| {
        let location = panic.location().map(ToString::to_string).unwrap_or_default();
        let message = panic.payload_as_str().unwrap_or("panic");
        let backtrace = std::backtrace::Backtrace::capture();
        // Make room for the entry, and write it before the panic can end the process.
        log::flush();
        match backtrace.status() {
            std::backtrace::BacktraceStatus::Captured => {
                tracing::error!(location, reason = message, "panicked\n{backtrace}");
            }
            _ => tracing::error!(location, reason = message, "panicked"),
        }
        log::flush();
    }));
}

/// Serves the store of a stopped node until SIGTERM or SIGINT.
async fn open_stopped(store: PathBuf, sql_addr: &str, insecure: bool, on_damage: OnLogDamage) -> Result<()> {
    let mut signals = ShutdownSignals::new()?;
    let node = StoppedNode::start(store, sql_addr, insecure, on_damage).await?;
    let path = std::path::absolute(node.path()).unwrap_or_else(|_| node.path().to_owned());
    let fields = node.notice().fields();
    print_stdout(&format!(
        "Cairn {}: a stopped store, read-only, until Ctrl-C\n  store    {}\n  holds    {}\n  connect  {}\n",
        crate::VERSION,
        path.display(),
        fields.detail.as_deref().unwrap_or_default(),
        psql_command(node.sql_addr())
    ));
    signals.next().await;
    node.stop().await;
    Ok(())
}

fn run_debug(command: DebugCommand) -> Result<()> {
    // Let SIGPIPE end a dump when its reader exits, as in `cat | head`. A dump needs no cleanup.
    if matches!(command, DebugCommand::Log { .. } | DebugCommand::Keys { .. }) {
        // SAFETY: restores the default signal disposition and accesses no memory.
        unsafe { libc::signal(libc::SIGPIPE, libc::SIG_DFL) };
    }
    let mut out = io::BufWriter::new(io::stdout().lock());
    let result = match &command {
        DebugCommand::Log { store } => debug::dump_log(store, &mut out),
        DebugCommand::Keys { store, family, limit, raw } => {
            debug::dump_keys(store, family.as_deref(), limit.unwrap_or(usize::MAX), *raw, &mut out)
        }
        DebugCommand::Check { store } => check(store, &mut out),
        DebugCommand::Open { store, sql_addr, insecure, salvage } => {
            let on_damage = if *salvage { OnLogDamage::Salvage } else { OnLogDamage::Fail };
            log_to_stderr(LogLevel::Warn);
            build_runtime()?.block_on(cairn_kv::outlined(open_stopped(
                store.clone(),
                sql_addr,
                *insecure,
                on_damage,
            )))
        }
    };
    // Flush first, so that the output appears before any error message.
    match out.flush() {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Error::new(format!("cannot write the output: {}", describe_io_error(&error))))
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
