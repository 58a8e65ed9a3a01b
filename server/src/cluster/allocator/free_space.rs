//! Classifies nodes by their free disk space, for the placement of replicas.
//!
//! Replicas leave a node whose space is low, and optional copies go only to nodes whose space stays
//! ample. The gap between the two levels keeps a replica from moving back and forth.

use cairn_kv::env::NodeId;

use super::placement::ClusterView;

/// A node's free space in relation to its reserve, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FreeSpace {
    /// Less than the reserve.
    Full,
    /// Less than 1.5 times the reserve.
    Low,
    /// Less than twice the reserve.
    Sufficient,
    /// Also stands for a node that has no reserve or has not reported its space.
    Ample,
}

impl ClusterView<'_> {
    /// Returns the free space of `node` after it has gained and lost so many bytes of replicas.
    pub(super) fn free_space(&self, node: NodeId, gained: u64, lost: u64) -> FreeSpace {
        let disk = self.downtime.disk(node);
        let available = disk.available_bytes.saturating_add(lost).saturating_sub(gained);
        match available.saturating_mul(2).checked_div(disk.reserve_bytes) {
            Some(0 | 1) => FreeSpace::Full,
            Some(2) => FreeSpace::Low,
            Some(3) => FreeSpace::Sufficient,
            _ => FreeSpace::Ample,
        }
    }
}
