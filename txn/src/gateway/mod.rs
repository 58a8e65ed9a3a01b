//! The gateway side of a transaction: the state in its handle, and how it sends requests to
//! leaseholders.
//!
//! - [`buffer`]: writes buffered until the commit (invariant `write-sequence-numbers`)
//! - [`counters`]: counters that roll back with savepoints
//! - [`read_set`]: reads that must be refreshed or validated
//! - [`held_locks`]: held locks and the versions observed under them
//! - [`read`]: point reads and scans, merged with the transaction's own writes
//! - [`span_reader`]: parallel scans of large spans
//! - [`references`]: existence checks for foreign keys
//! - [`early_conflict`]: early detection of serialization failures
//! - [`intents`]: transactions too large for one Raft command
//! - [`follower`]: reads from a replica without the lease
//! - [`participant`]: the interface to one leaseholder, either [`local_participant`] or
//!   [`remote_participant`]
//! - [`multi_shard`], [`commit_coordinator`], [`deadlock`]: routing, two-phase commit and deadlock
//!   detection across shards
//! - [`catalog`]: catalog locks and catalog versions across shards
//! - [`snapshots`]: protects long-lived snapshots from garbage collection in all shards
//! - [`client`]: the RPC client for a leaseholder on another node
//! - [`post_commit`]: work that a commit finishes after the client's acknowledgement
//! - [`contention_queue`]: contention queues for read-modify-write transactions
//! - [`open_txns`]: the state that a new leaseholder needs to resume transactions
//! - [`resumable`]: makes a local transaction resumable

pub mod buffer;
pub(crate) mod catalog;
pub mod client;
pub(crate) mod commit_coordinator;
pub mod commit_hook;
pub mod contention_queue;
pub(crate) mod counters;
pub(crate) mod deadlock;
mod early_conflict;
pub mod follower;
pub mod held_locks;
pub mod intents;
mod local_participant;
pub(crate) mod multi_shard;
pub mod open_txns;
pub(crate) mod participant;
pub mod post_commit;
pub mod read;
pub mod read_set;
pub(crate) mod references;
mod remote_participant;
mod resumable;
pub(crate) mod snapshots;
pub mod span_reader;
