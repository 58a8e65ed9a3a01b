//! Which nodes this one reaches directly, and which only through a *relay*.
//!
//! The layer above finds the relays and uses them for its requests. Liveness and Raft messages are
//! never relayed, so support, elections and leases do not depend on anything here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_kv::env::NodeId;
use parking_lot::Mutex;

use crate::Store;

/// The relay for each node that needs one.
#[derive(Default)]
pub struct RelayRoutes {
    /// Whether there are any, so that a sender normally takes no lock.
    is_set: AtomicBool,
    /// Each relay has the monotonic time at which it last worked.
    relays: Mutex<BTreeMap<NodeId, (NodeId, u64)>>,
}

impl RelayRoutes {
    #[inline]
    pub fn relay_for(&self, node: NodeId) -> Option<NodeId> {
        if !self.is_set.load(Ordering::Relaxed) {
            return None;
        }
        self.relays.lock().get(&node).map(|(relay, _)| *relay)
    }

    /// Records that `relay` reached `node` at the monotonic time `nanos`. Returns whether the node
    /// had no relay.
    pub fn confirm(&self, node: NodeId, relay: NodeId, nanos: u64) -> bool {
        let mut relays = self.relays.lock();
        self.is_set.store(true, Ordering::Relaxed);
        relays.insert(node, (relay, nanos)).is_none()
    }

    /// Removes the routes that were last confirmed before the monotonic time `nanos`.
    pub fn expire(&self, nanos: u64) {
        let mut relays = self.relays.lock();
        relays.retain(|_, (_, confirmed)| *confirmed >= nanos);
        self.is_set.store(!relays.is_empty(), Ordering::Relaxed);
    }
}

impl Store {
    pub fn relay_routes(&self) -> &Arc<RelayRoutes> {
        &self.inner.cluster.relay_routes
    }

    /// Returns whether `node` is [unresponsive](Store::is_unresponsive) and has no relay, so that a
    /// request to it would time out.
    pub fn is_unreachable(&self, node: NodeId) -> bool {
        self.is_unresponsive(node) && self.relay_routes().relay_for(node).is_none()
    }

    /// Returns whether this store has stopped requesting support, because its log or its threads
    /// have stalled.
    pub fn is_giving_up_support(&self) -> bool {
        self.inner.cluster.is_stalled(self.inner.env.clock.monotonic_nanos())
    }

    /// Returns whether `node` has answered a heartbeat within half a support duration, which shows
    /// that the link works in both directions. Returns `None` if it is sent no heartbeats.
    pub fn has_link_to(&self, node: NodeId) -> Option<bool> {
        let (cluster, now) = (&self.inner.cluster, self.inner.env.clock.monotonic_nanos());
        let shares_shard = cluster.peers.read().contains(&node);
        if !shares_shard && !cluster.members.read().contains(&node) {
            return None;
        }
        let last = cluster.liveness.read().last_response_nanos(node);
        Some(last.is_some_and(|last| now <= last + self.inner.config.liveness.support.as_nanos() as u64 / 2))
    }
}
