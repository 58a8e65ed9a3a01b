//! `cairn demo`: runs a whole cluster in one process, on temporary stores.

mod regions;
mod sample;

use std::time::Duration;

use clap::Args;
use futures_util::future::{join_all, select_all};
use tempfile::TempDir;

use super::{LogLevel, ShutdownSignals, build_runtime, log_to_stderr, print_stdout, psql_command};
use crate::env::create_temp_dir;
use crate::error::Result;
use crate::node::memory::{default_budget, hard_limit};
use crate::node::{Node, NodeConfig, TestHooks};

#[derive(Args, Debug)]
pub(super) struct DemoArgs {
    /// Number of nodes.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: u8,
    /// SQL port of the first node; 0 selects a free port.
    #[arg(long, value_name = "PORT", default_value_t = 0)]
    port: u16,
    /// Place and read up to 5 orders per second through each node.
    #[arg(long)]
    load: bool,
    /// Do not create the sample tables.
    #[arg(long, conflicts_with = "load")]
    empty: bool,
    /// Run 9 nodes in 3 regions that are 70 ms apart, with sample tablespaces.
    #[arg(long, conflicts_with_all = ["nodes", "load"])]
    regions: bool,
    /// Verbosity of the log on standard error
    #[arg(long, value_name = "LEVEL", default_value = "error")]
    log_level: LogLevel,
}

/// A running demo cluster. `nodes` is in start order.
pub struct Demo {
    nodes: Vec<Node>,
    temp_dir: TempDir,
}

impl Demo {
    /// Starts `count` nodes on free ports and waits until all of them serve clients.
    pub async fn start(count: usize) -> Result<Demo> {
        Demo::start_on(count, 0, None).await
    }

    async fn start_on(count: usize, first_sql_port: u16, network: Option<&regions::Network>) -> Result<Demo> {
        let temp_dir = create_temp_dir("demo")?;
        let mut demo = Demo { nodes: Vec::new(), temp_dir };
        for number in 1..=count {
            let config = NodeConfig {
                store: demo.temp_dir.path().join(number.to_string()),
                sql_addr: format!("127.0.0.1:{}", if number == 1 { first_sql_port } else { 0 }),
                rpc_addr: "127.0.0.1:0".into(),
                http_addr: Some("127.0.0.1:0".into()),
                // The first node bootstraps the cluster.
                join: demo.nodes.first().map(|node| node.rpc_address().to_owned()).into_iter().collect(),
                cache_bytes: (128 << 20) / count.max(1),
                locality: network.map(|_| regions::locality(number as u64)).unwrap_or_default(),
                ..NodeConfig::default()
            };
            let hooks = network.map_or_else(TestHooks::default, |network| network.hooks(number as u64));
            match Node::start_with(&config, hooks).await {
                Ok(node) => demo.nodes.push(node),
                Err(error) => {
                    let _ = demo.stop(Duration::ZERO).await;
                    return Err(error);
                }
            }
        }
        Ok(demo)
    }

    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Stops the nodes in reverse start order, so that the lease is not transferred from one to the
    /// next.
    pub async fn stop(self, drain: Duration) -> Result<()> {
        let mut result = Ok(());
        for node in self.nodes.into_iter().rev() {
            result = node.stop(drain).await.and(result);
        }
        drop(self.temp_dir);
        result
    }
}

/// Runs the demo until a shutdown signal arrives or a node fails.
pub(super) fn run(args: &DemoArgs) -> Result<()> {
    log_to_stderr(args.log_level);
    build_runtime()?.block_on(cairn_kv::outlined(serve(args)))
}

async fn serve(args: &DemoArgs) -> Result<()> {
    let count = if args.regions { regions::NODES } else { usize::from(args.nodes) };
    let network = args.regions.then(regions::Network::default);
    // The nodes share this process, and therefore one memory budget.
    let cache_bytes = count.saturating_mul(NodeConfig::default().cache_bytes);
    cairn_sql_types::memory::set_budget(default_budget(cache_bytes));
    cairn_sql_types::memory::set_hard_limit(hard_limit(cache_bytes));
    let mut signals = ShutdownSignals::new()?;
    let demo = tokio::select! {
        biased;
        () = signals.next() => return Ok(()),
        demo = Demo::start_on(count, args.port, network.as_ref()) => demo?,
    };
    let failed = select_all(demo.nodes().iter().map(|node| Box::pin(node.wait_for_failure())));
    let result = tokio::select! {
        biased;
        () = signals.next() => Ok(()),
        (error, ..) = failed => Err(error),
        Err(error) = run_clients(demo.nodes(), args, network.as_ref()) => Err(error),
    };
    let stopped = demo.stop(Duration::from_secs(1)).await;
    result.and(stopped)
}

/// Creates the sample data, prints the banner and runs the load, as far as `args` select them.
async fn run_clients(nodes: &[Node], args: &DemoArgs, network: Option<&regions::Network>) -> Result<()> {
    let first = &nodes[0];
    let mut text = format!("Cairn {}: a cluster of {}, until Ctrl-C\n", crate::VERSION, nodes.len());
    for (node, number) in nodes.iter().zip(1..) {
        let region = if args.regions { format!("  # {}", regions::region(number)) } else { String::new() };
        text += &format!("  node {number}  {}{region}\n", psql_command(node.sql_addr()));
    }
    text += &format!("  status  cairn node status --host {}\n", first.rpc_address());
    text.extend(first.http_addr().map(|http| format!("  console http://{http}/\n")));
    text += "  sign in as postgres, without a password\n";
    if let Some(network) = network {
        if !args.empty {
            sample::create_regions(first.sql_addr()).await?;
            text += "  tables  users (by region), payments (survives a region), plans\n";
        }
        network.start_delay();
    } else if !args.empty {
        sample::create(first.sql_addr()).await?;
        text += "  tables  customers, products, orders\n";
    }
    print_stdout(&text);
    if args.load {
        join_all(nodes.iter().map(|node| sample::run_load(node.sql_addr()))).await;
    }
    Ok(())
}
