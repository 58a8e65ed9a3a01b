//! The RPC protocol between a gateway and a leaseholder.
//!
//! # Roles
//!
//! A [`crate::Txn`] belongs to a node's gateway, and the shard's leaseholder executes its requests.
//! If both are on one node, the gateway calls [`crate::leaseholder::Leaseholder`] directly, without
//! encoding or copying. Otherwise each such function has a message. The gateway
//! ([`crate::client`]) encodes it and passes it to an [`RpcClient`] (between
//! nodes, [`endpoint`]). The other side ([`crate::leaseholder::serve`]) decodes it, calls the same
//! function and responds.
//!
//! A leaseholder exists while its store holds the lease ([`crate::node::leases`]).
//! A transaction that began at a local leaseholder fails when that lease ends. One that uses RPCs
//! follows the lease, even back to its own node.
//!
//! A gateway locates the leaseholder through its own replica, the new leaseholder's
//! [`ListOpenTxnsRequest`], or a redirect; failing that, it tries all peers in turn. It abandons a
//! call if the peer is unresponsive or its replica learns of another leader.
//!
//! # Lost, duplicated and late messages
//!
//! Any message may be lost, duplicated or delayed. A failed call is reported either as certainly
//! not executed or as unknown. There are two kinds of request:
//!
//! - **Idempotent requests** (point reads, scan chunks, refreshes, timestamps, commit status
//!   queries) only read, or may be executed twice. They are resent until answered, and keep no
//!   state at the leaseholder.
//! - **Sequenced requests** (locks, locking reads, intents, commit, end) change the leaseholder's
//!   state for the transaction, its *remote transaction*. That is identified by the gateway and a
//!   number that the gateway assigns. Its requests are numbered from 1. The leaseholder executes
//!   them in order, answers a duplicate from its cache, and rejects an older one. A newer request
//!   means that the client no longer waits for the executing one, which is canceled first.
//!   [`CancelRequest`] cancels a request that is still awaited.
//!
//! A remote transaction begins with request 1 and ends with its commit or an [`EndRequest`]. Ended
//! numbers are remembered as intervals, so a late duplicate begins nothing. Every request states
//! the number below which all transactions of its gateway have ended. That cleans up after a lost
//! end request, and lets the intervals be discarded.
//!
//! A gateway with state at the leaseholder sends a heartbeat every 500 ms. It is expired after 2 s
//! without contact, or when a later incarnation calls. All its transactions are then ended: locks
//! are released and intents aborted. If it returns, it continues as a new incarnation.
//!
//! Only a valid leaseholder may state that something did not happen. A rejection, including
//! "unknown transaction", is sent only after the lease has been confirmed. Otherwise the response
//! is "not leaseholder, possibly started"; the gateway sends the request to the next leaseholder
//! and counts the attempt as having an unknown effect.
//!
//! The remote transaction keeps the versions observed under its locks, so a commit carries only
//! writes and reads. A read set that does not fit in one message is sent ahead in pieces.
//!
//! # Exactly-once commit
//!
//! While the leaseholder remembers the transaction, a resent commit is deduplicated like any
//! sequenced request. After a lease change or restart, the commit marker decides (invariant
//! `apply-at-most-once`). The request identifies the transaction by anchor, start timestamp and id,
//! and names the newest lease that the gateway knew when it first sent it. A leaseholder with
//! another lease executes nothing unless it knows the transaction. It checks the marker instead:
//!
//! - If the marker exists, the transaction has committed.
//! - If not, that attempt never will, because commands of earlier leases no longer apply. The
//!   gateway may send it again for the current lease.
//! - If markers of that age have been collected, the outcome stays unknown (40003).
//!
//! The same check ([`QueryCommitRequest`]) resolves a local commit whose store cannot tell whether
//! it took effect, and a commit whose gateway was expired after sending it.
//!
//! A canceled request waits a little longer for its response, because the outcome is usually known
//! by then. After that, a commit's outcome is unknown.
//!
//! Remote transactions survive a lease change if their gateway can report them to the next
//! leaseholder ([`crate::leaseholder::lease::resume`]). Any other sequenced request for an unknown
//! transaction fails with 40001, because its in-memory locks were lost. Slot versions
//! ([`crate::state::key_hash::SlotVersion`]) are valid only under the lease that
//! issued them, which is sent along. Under another lease they are ignored and the engine is
//! checked.
//!
//! # Time
//!
//! Every request and response carries the sender's clock. The receiver advances its own clock past
//! it before continuing, unless it exceeds the maximum offset.
//!
//! **The leaseholder chooses snapshots**, with the first read that uses them (its `read_ts` is
//! zero), or with [`RequestBody::GetTimestamp`] if the timestamp is needed earlier. Any commit
//! acknowledged before the request was applied at a leaseholder whose clock had passed it: this
//! one, or an earlier one, above all of whose commits this lease starts. The lease is confirmed
//! after the timestamp is taken. A snapshot is therefore above everything acknowledged before it
//! was requested, however the two clocks differ, and there is no uncertainty interval.
//!
//! To advance a snapshot, the gateway's own clock is sufficient, because it has passed whatever
//! caused the move. A snapshot at which nothing was read is advanced by the leaseholder, as part of
//! the lock request that requires it ([`ReadLocked`]).
//!
//! A gateway pins its read timestamps itself ([`crate::leaseholder::snapshot_registry`]). Every
//! request reports the oldest, which the leaseholder pins until a later heartbeat. Before
//! requesting a snapshot, the gateway pins an earlier timestamp. A new leaseholder collects no
//! garbage for a few seconds, during which all gateways report.
//!
//! # Catalog versions and subscriptions
//!
//! Every response carries the catalog version. A gateway can request a snapshot on the condition
//! that it is unchanged ([`crate::leaseholder::catalog_version`],
//! [`crate::Snapshot::expect_catalog_version`]). A gateway can also long-poll for commits to the
//! subscribed span. That request waits for at most 30 s, and a new leaseholder answers it
//! immediately ([`crate::leaseholder::commands::subscription`],
//! [`crate::Db::wait_for_span_commit`]).
//!
//! # Limits
//!
//! A message has at most [`MAX_MESSAGE_BYTES`]: one command's writes and some reads, or one value
//! and a chunk of rows. A request with a different protocol version is rejected.
//!
//! # Several shards
//!
//! Each request names its shard ([`crate::shards`]), and all of the above applies per shard. A
//! transaction has a remote transaction at each leaseholder, a gateway has an incarnation for each,
//! and each has its own catalog version ([`crate::gateway::catalog`]).

pub(crate) mod convert;
pub mod endpoint;
mod error;
pub(crate) mod handoff;
pub(crate) mod inline_tasks;
mod message;
pub(crate) mod relay;

use bytes::Bytes;
use cairn_kv::env::BoxFuture;

pub use cairn_kv::env::NodeId;
pub use message::*;

/// The protocol version that this binary sends and accepts. Changing it prevents a rolling upgrade;
/// extend the protocol behind a gate instead ([`crate::cluster_version`]).
pub const WIRE_VERSION: u32 = 18;

/// Maximum size of an encoded request or response.
pub const MAX_MESSAGE_BYTES: usize = (4 << 20) + (1 << 20);

/// Sends requests to other nodes.
pub trait RpcClient: Send + Sync {
    /// Has [`crate::Db::serve`] on `node` execute `request`, and returns its response. Dropping the
    /// future does not withdraw the request.
    fn call(&self, node: NodeId, request: Bytes) -> BoxFuture<'_, Result<Bytes, CallError>>;
}

/// Why a call got no response.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CallError {
    /// Certainly not executed: the node could not be reached.
    #[error("not sent: {0}")]
    NotSent(String),
    /// It may have been executed, or may still be.
    #[error("no response: {0}")]
    Unknown(String),
}
