//! The simulated operator, who decommissions, drains and upgrades nodes through their Admin
//! services. Any request may fail, so the operator repeats what has not taken effect.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_kv::env::Runtime;
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::store::Store;
use cairn_server::cluster::admin::Admin;
use cairn_server::cluster::message::{ClusterVersionRequest, DecommissionRequest, DrainRequest};
use cairn_txn::cluster_version::BINARY_VERSIONS;
use parking_lot::Mutex;

use super::world::SimCluster;

const ROUND_MS: u64 = 100;

/// What the operator wants the cluster to become.
#[derive(Default)]
pub(super) struct Goals {
    /// The machines whose nodes should be decommissioned.
    pub leaving: Mutex<BTreeSet<usize>>,
    is_upgrading: AtomicBool,
}

impl SimCluster {
    /// Requests that a node be decommissioned, if that is allowed, or recommissioned.
    pub fn set_leaving(&self, node: usize, is_leaving: bool) {
        let mut leaving = self.goals.leaving.lock();
        if is_leaving {
            leaving.insert(node);
        } else {
            leaving.remove(&node);
        }
    }

    /// Asks a node to drain. It refuses if the cluster cannot do without it.
    pub fn drain(&self, node: usize) {
        let call = self.admin(node, DrainRequest {}, |admin, request| admin.drain(request));
        self.harness.executor.runtime().spawn("operator", Box::pin(async move { drop(call.await) }));
    }

    /// Starts to restart one node after another with the current binary, and then finalizes.
    pub fn begin_upgrade(&self) {
        self.goals.is_upgrading.store(true, Ordering::SeqCst);
    }

    /// Describes an upgrade, a change of membership or a repair that has not ended.
    pub(super) fn find_pending_operation(&self) -> Option<String> {
        if self.goals.is_upgrading.load(Ordering::SeqCst) {
            return Some("the upgrade".into());
        }
        // A node that has not yet heard of a disk's recovery may still begin to refuse writes.
        let knows_full_disk = |store: &Store| {
            let peers = self.living().into_iter().filter_map(|node| self.store(node));
            peers.filter_map(|peer| store.disk_of(peer.identity().store)).any(|disk| disk.is_full())
        };
        let is_busy = |node: &usize| {
            !self.is_serving(*node)
                || self.volumes[*node].is_corrupt()
                || self.state(*node).is_some_and(|state| state.is_decommissioning())
                || self.layers(*node).is_some_and(|layers| layers.db.is_refusing_writes())
                || self.store(*node).is_some_and(|store| knows_full_disk(&store))
        };
        let busy = self.living().into_iter().find(is_busy).map(|node| self.describe_node(node));
        busy.or_else(|| self.next_membership_change().map(|request| format!("{request:?}")))
    }

    /// Works towards the goals. Never returns.
    pub(super) async fn run_operator(self: Arc<SimCluster>) {
        loop {
            self.sleep(ROUND_MS).await;
            if let Some(request) = self.next_membership_change()
                && let Some(host) = self.choose_serving()
            {
                let outcome = self.admin(host, request, |admin, request| admin.decommission(request)).await;
                self.harness.trace.note("operator", || format!("change of membership: {outcome:?}"));
            }
            if self.goals.is_upgrading.load(Ordering::SeqCst) && self.upgrade_next_node() {
                let Some(host) = self.choose_serving() else { continue };
                let request = ClusterVersionRequest { finalize: true };
                let outcome =
                    self.admin(host, request, |admin, request| admin.cluster_version(request)).await;
                self.harness.trace.note("operator", || format!("finalization: {outcome:?}"));
            }
        }
    }

    /// Compares the goals with the registry, as the first shard's leaseholder has read it.
    fn next_membership_change(&self) -> Option<DecommissionRequest> {
        let state = self.state(self.leaseholder(FIRST_SHARD)?)?;
        let (mut leaving, mut returning) = (Vec::new(), Vec::new());
        for peer in state.peers().into_iter().chain([state.peer()]) {
            let Some(node) = self.machine_of(peer.node) else { continue };
            let should_leave = match self.is_dead(node) {
                // A finalization would wait for it.
                true => peer.is_leaving || self.goals.is_upgrading.load(Ordering::SeqCst),
                false => self.goals.leaving.lock().contains(&node),
            };
            match (should_leave, peer.is_leaving) {
                (true, false) => leaving.push(peer.node),
                (false, true) => returning.push(peer.node),
                _ => {}
            }
        }
        let undo = !returning.is_empty();
        let nodes = if undo { returning } else { leaving };
        (!nodes.is_empty()).then_some(DecommissionRequest { nodes, undo })
    }

    /// Restarts the next node with the current binary once all serve. Returns true if only the
    /// finalization remains.
    fn upgrade_next_node(&self) -> bool {
        let living = self.living();
        if !living.iter().all(|node| self.is_serving(*node)) {
            return false;
        }
        let is_old = |node: &usize| self.configs.lock()[*node].supported_versions != BINARY_VERSIONS;
        if let Some(node) = living.iter().copied().find(is_old) {
            self.configs.lock()[node].supported_versions = BINARY_VERSIONS;
            self.stop(node);
            return false;
        }
        let mut layers = living.iter().filter_map(|node| self.layers(*node));
        let is_pending = layers.any(|layers| layers.db.cluster_version() < BINARY_VERSIONS.max);
        self.goals.is_upgrading.store(is_pending, Ordering::SeqCst);
        is_pending
    }
}
