//! The causes of [`crate::TxnError::Unavailable`].

use cairn_kv::Timestamp;
use cairn_kv::env::NodeId;

/// Why a request cannot be served at the moment. The transaction layer retries all causes alike;
/// they differ only in what the client is told. The SQLSTATE is 57P03 unless stated otherwise.
///
/// The error may reach the client through another node, so messages name nodes by their ids.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnavailableCause {
    /// `node` rejected a clock reading that is `offset_ms` ahead of its wall clock. `peer` is the
    /// source of the reading, if known.
    #[error(
        "clock of {} is {offset_ms} ms ahead of node {node} (maximum offset: {max_offset_ms} ms)",
        describe_peer(*.peer)
    )]
    ClockOffset { node: NodeId, peer: Option<NodeId>, offset_ms: u64, max_offset_ms: u64 },
    /// The lease is on another node, or has ended.
    #[error("node {node} does not hold the lease of shard {shard}")]
    NotLeaseholder { node: NodeId, shard: u64 },
    /// A request to the presumed leaseholder got no response. `reason` is the transport's error.
    #[error("could not reach node {node} for shard {shard}: {reason}")]
    NodeUnreachable { node: NodeId, shard: u64, reason: String },
    /// The leaseholder did not get liveness support from a quorum within `timeout_ms`.
    #[error("node {node} could not reach a quorum of the replicas of shard {shard} within {timeout_ms} ms")]
    NoQuorum { node: NodeId, shard: u64, timeout_ms: u64 },
    /// The range cache does not cover the requested keys.
    #[error("node {node} has not received all range descriptors yet")]
    RangeCacheIncomplete { node: NodeId },
    /// A commit that the gateway stopped waiting for may still arrive at the leaseholder.
    #[error("an earlier commit from node {node} to shard {shard} is still in flight after {timeout_ms} ms")]
    CommitInFlight { node: NodeId, shard: u64, timeout_ms: u64 },
    /// The request needs keys of a commit that may or may not have been replicated.
    #[error("the outcome of an earlier commit in shard {shard} is unknown until the lease changes")]
    CommitOutcomeUnknown { shard: u64 },
    /// The node that received the statement is shutting down.
    #[error("the node is stopping")]
    NodeStopping,
    /// The store rejected an operation or has failed. Contains the store's message.
    #[error("{0}")]
    Store(String),
    /// `node` received a message in a version of the wire protocol other than its own.
    #[error("node {node} received wire protocol version {found}, but supports only version {supported}")]
    WireVersion { node: NodeId, found: u32, supported: u32 },
    /// A request or response violates the protocol.
    #[error("a message from another node is malformed")]
    MalformedMessage,
    /// A shard can join another only once both have their replicas on the same nodes.
    #[error("cannot merge shard {shard} into shard {target} yet: their replicas are on different nodes")]
    ReplicasNotColocated { shard: u64, target: u64 },
    /// The target of a lease transfer does not respond.
    #[error("cannot transfer the lease of shard {shard}: node {node} is unresponsive")]
    TransferTargetUnresponsive { node: NodeId, shard: u64 },
    /// A transaction with intents kept keys from moving to another shard for `timeout_ms` (55006).
    #[error(
        "cannot move keys out of shard {shard}: a large transaction is still in progress after \
         {timeout_ms} ms"
    )]
    LargeTransaction { shard: u64, timeout_ms: u64 },
    /// A snapshot holds the GC threshold below the time at which the data was dropped (55006).
    #[error(
        "cannot remove data of shard {shard} that was dropped by {dropped_at}: an open snapshot holds the \
         garbage collection threshold at {threshold}"
    )]
    SnapshotInUse { shard: u64, dropped_at: Timestamp, threshold: Timestamp },
    /// A historical read is ahead of the gateway's clock (22023).
    #[error("AS OF SYSTEM TIME {as_of} lies in the future (current time: {now})")]
    FutureTimestamp { as_of: Timestamp, now: Timestamp },
    /// A node that runs another release reported a cause that this one does not know. Contains that
    /// node's message.
    #[error("{0}")]
    Unrecognized(String),
}

impl UnavailableCause {
    /// Returns the HINT for the client, if there is any advice.
    pub fn hint(&self) -> Option<&'static str> {
        Some(match self {
            Self::ClockOffset { .. } => "Check time synchronization on both nodes.",
            Self::NotLeaseholder { .. } | Self::NodeUnreachable { .. } | Self::NoQuorum { .. } => {
                "Check that a majority of the shard's replicas are running and can reach each other."
            }
            Self::RangeCacheIncomplete { .. } | Self::CommitInFlight { .. } => {
                "Retry later, or connect to another node."
            }
            Self::CommitOutcomeUnknown { .. } | Self::ReplicasNotColocated { .. } => "Retry later.",
            Self::NodeStopping => "Connect to another node.",
            Self::WireVersion { .. } | Self::MalformedMessage => {
                "Check that all nodes run compatible releases."
            }
            Self::TransferTargetUnresponsive { .. } => {
                "Check that the node is running, or choose another node."
            }
            Self::LargeTransaction { .. } => "Retry after the transaction has ended.",
            Self::SnapshotInUse { .. } => "Retry after long-running transactions have ended.",
            Self::FutureTimestamp { .. } => "Use an earlier timestamp.",
            Self::Store(_) | Self::Unrecognized(_) => return None,
        })
    }
}

fn describe_peer(peer: Option<NodeId>) -> String {
    peer.map_or_else(|| "another node".to_owned(), |peer| format!("node {peer}"))
}
