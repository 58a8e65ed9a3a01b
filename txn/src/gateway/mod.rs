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

pub(crate) mod catalog;
pub mod commit;
pub mod contention_queue;
pub(crate) mod counters;
pub(crate) mod deadlock;
pub mod follower;
pub mod intents;
pub(crate) mod multi_shard;
pub(crate) mod participant;
pub mod read;
pub(crate) mod references;
pub(crate) mod snapshots;
pub mod span_reader;
