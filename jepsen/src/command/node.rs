//! `cairn-jepsen node`: the process of one node in `cairn-jepsen real`. It runs a production node
//! with fault injection hooks, controlled by commands on standard input.

use std::io::{BufRead, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use cairn_jepsen::real::control::{ACKNOWLEDGEMENT, ControlCommand};
use cairn_jepsen::real::fault::RealInjectedBug;
use cairn_jepsen::real::injector::FaultInjector;
use cairn_server::cli::{LogLevel, log_to_stderr, run_node};
use cairn_server::error::{Error, Result};
use cairn_server::node::{Node, NodeConfig};
use tokio::signal::unix::{SignalKind, signal};

/// Grace period for open transactions after SIGTERM.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(clap::Args)]
pub struct NodeArgs {
    /// Directory of the store.
    #[arg(long)]
    store: PathBuf,
    /// Listen address for SQL clients.
    #[arg(long)]
    sql_addr: String,
    /// Listen address for other nodes.
    #[arg(long)]
    rpc_addr: String,
    /// RPC addresses of the nodes of the cluster to join.
    #[arg(long, value_delimiter = ',')]
    join: Vec<String>,
    /// Free disk space, in bytes, below which the disk counts as full.
    #[arg(long)]
    disk_reserve: Option<usize>,
    /// Inject a bug into the node.
    #[arg(long = "fault", value_enum)]
    injected_bug: Option<RealInjectedBug>,
}

/// Runs the node until it fails, receives SIGTERM, or its standard input closes.
pub fn run(args: &NodeArgs) -> ExitCode {
    log_to_stderr(LogLevel::Info);
    match run_node(serve(args)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(%error, "the node failed");
            ExitCode::FAILURE
        }
    }
}

async fn serve(args: &NodeArgs) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())
        .map_err(|error| Error::new(format!("cannot wait for signals: {error}")))?;
    let config = NodeConfig {
        store: args.store.clone(),
        sql_addr: args.sql_addr.clone(),
        rpc_addr: args.rpc_addr.clone(),
        join: args.join.clone(),
        http_addr: None,
        cache_bytes: 64 << 20,
        disk_reserve_bytes: args.disk_reserve,
        ..NodeConfig::default()
    };
    let injector = Arc::new(FaultInjector::default());
    let mut hooks = injector.hooks();
    if let Some(injected_bug) = args.injected_bug {
        injected_bug.enable(&mut hooks);
    }
    // Use a separate thread, because a hanging disk blocks the runtime's threads.
    std::thread::spawn(move || run_control_loop(&injector));
    let node = Node::launch(&config, hooks).await?;
    let opened = async {
        node.wait_until_serving().await?;
        std::future::pending().await
    };
    tokio::select! {
        biased;
        error = node.wait_for_failure() => return Err(error),
        failed = opened => return failed,
        _ = terminate.recv() => {}
    }
    tracing::info!("stopping");
    node.stop(DRAIN_TIMEOUT).await?;
    tracing::info!("stopped");
    Ok(())
}

/// Executes control commands from standard input. Exits the process when that closes, because the
/// harness is then gone.
fn run_control_loop(injector: &FaultInjector) {
    for line in std::io::stdin().lock().lines().map_while(std::io::Result::ok) {
        let response = match line.parse::<ControlCommand>() {
            Ok(command) => {
                injector.apply(command);
                tracing::info!(%command, "obeyed");
                ACKNOWLEDGEMENT.to_owned()
            }
            Err(error) => error,
        };
        let mut out = std::io::stdout();
        if writeln!(out, "{response}").and_then(|()| out.flush()).is_err() {
            break;
        }
    }
    cairn_server::monitoring::log::flush();
    std::process::exit(2);
}
