//! `cairn demo`: runs a whole cluster in one process, on temporary stores.

use std::time::Duration;

use tempfile::TempDir;

use crate::env::create_temp_dir;
use crate::error::Result;
use crate::node::{Node, NodeConfig, TestHooks};

/// A running demo cluster. `nodes` is in start order.
pub struct Demo {
    nodes: Vec<Node>,
    temp_dir: TempDir,
}

impl Demo {
    /// Starts `count` nodes on free ports and waits until all of them serve clients.
    pub async fn start(count: usize) -> Result<Demo> {
        let temp_dir = create_temp_dir("demo")?;
        let mut demo = Demo { nodes: Vec::new(), temp_dir };
        for number in 1..=count {
            let config = NodeConfig {
                store: demo.temp_dir.path().join(number.to_string()),
                sql_addr: "127.0.0.1:0".into(),
                rpc_addr: "127.0.0.1:0".into(),
                http_addr: Some("127.0.0.1:0".into()),
                // The first node bootstraps the cluster.
                join: demo.nodes.first().map(|node| node.rpc_address().to_owned()).into_iter().collect(),
                cache_bytes: (128 << 20) / count.max(1),
                ..NodeConfig::default()
            };
            match Node::start_with(&config, TestHooks::default()).await {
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
