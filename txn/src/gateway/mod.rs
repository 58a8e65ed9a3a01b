//! The gateway side of a transaction: how it reads, commits and sends requests to leaseholders. Its
//! buffered writes, read set and held locks are in [`crate::state`].
//!
//! - [`db`]: the state that a node's transactions share
//! - [`read`]: point reads and scans, merged with the transaction's own writes
//! - [`read_batch`]: several keys or short spans at once, from a leaseholder on this node
//! - [`batch`]: one request per shard for the reads and locks of many rows
//! - [`span_reader`]: parallel scans of large spans
//! - [`fragment`]: scans that a remote leaseholder filters and aggregates
//! - [`references`]: existence checks for foreign keys
//! - [`read_leases`]: copies of lookup tables
//! - [`intents`]: transactions too large for one Raft command
//! - [`commit`]: two-phase commit, early conflict detection and work after the acknowledgement
//! - [`participant`]: the interface to one leaseholder, on this node or on another
//! - [`multi_shard`], [`deadlock`]: routing and deadlock detection across shards
//! - [`moves`]: following keys through lease transfers, splits and merges
//! - [`catalog`]: catalog locks and catalog versions across shards
//! - [`partial_changes`]: schema changes while unrelated shards are unavailable
//! - [`lock_holders`]: follows the current holders of locks at all shards
//! - [`snapshots`]: protects long-lived snapshots from garbage collection in all shards
//! - [`contention_queue`]: contention queues for read-modify-write transactions
//! - [`disk_full`]: refuses writes while a node is short of disk space
//! - [`counters`]: counters that roll back with savepoints

pub(crate) mod all_nodes;
pub(crate) mod catalog;
pub mod contention_queue;
pub(crate) mod db;
pub(crate) mod deadlock;
pub mod disk_full;
pub(crate) mod lock_holders;
pub mod partial_changes;
pub(crate) mod participant;
pub mod post_commit;
pub(crate) mod read_batch;
pub(crate) mod read_leases;
pub(crate) mod snapshots;
pub mod span_reader;
