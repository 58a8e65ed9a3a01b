//! The topology of `cairn demo --regions`: three regions of three zones, with a delay between them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::env::{BoxFuture, Channel, NodeId, Transport};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use crate::node::TestHooks;

pub(super) const NODES: usize = 9;

const ONE_WAY_DELAY: Duration = Duration::from_millis(35);

/// The network between the regions. It has no delay at first, so that the demo starts quickly.
#[derive(Clone, Default)]
pub(super) struct Network(Arc<AtomicBool>);

/// A node's transport, which holds back the frames for other regions.
struct DelayedTransport {
    inner: Arc<dyn Transport>,
    node: NodeId,
    network: Network,
    delayed: mpsc::UnboundedSender<(Instant, NodeId, Channel, Bytes)>,
}

impl Network {
    pub(super) fn start_delay(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Returns the hooks that connect a node to this network.
    pub(super) fn hooks(&self, node: NodeId) -> TestHooks {
        let (network, runtime) = (self.clone(), tokio::runtime::Handle::current());
        let wrap = move |inner: Arc<dyn Transport>| -> Arc<dyn Transport> {
            let (delayed, mut frames) = mpsc::unbounded_channel();
            let transport = DelayedTransport { inner: Arc::clone(&inner), node, network, delayed };
            runtime.spawn(async move {
                while let Some((due, to, channel, frame)) = frames.recv().await {
                    sleep_until(due).await;
                    inner.send(to, channel, frame);
                }
            });
            Arc::new(transport)
        };
        TestHooks { transport: Some(Box::new(wrap)), ..TestHooks::default() }
    }
}

impl Transport for DelayedTransport {
    fn send(&self, to: NodeId, channel: Channel, frame: Bytes) {
        if region(to) == region(self.node) || !self.network.0.load(Ordering::Relaxed) {
            self.inner.send(to, channel, frame);
        } else {
            // The receiver ends only with the process.
            let _ = self.delayed.send((Instant::now() + ONE_WAY_DELAY, to, channel, frame));
        }
    }

    fn receive(&self, channel: Channel) -> BoxFuture<'_, (NodeId, Bytes)> {
        self.inner.receive(channel)
    }
}

/// Returns the region of a node. The first three nodes are in different regions.
pub(super) fn region(node: NodeId) -> &'static str {
    ["ap", "eu", "us"][node as usize % 3]
}

pub(super) fn locality(node: NodeId) -> String {
    format!("region={},zone={}", region(node), node.div_ceil(3))
}
