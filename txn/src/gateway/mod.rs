//! The gateway: what a node's transactions share, and how each reaches a leaseholder. The layer
//! above, [`crate::txn`], combines these parts into a transaction.
//!
//! - [`db`]: the state that a node's transactions share
//! - [`read`]: the values that describe a read or a lock request
//! - [`participant`]: the interface to one leaseholder, on this node or on another
//! - [`span_reader`], [`read_leases`]: parallel scans, and copies of lookup tables
//! - [`intents`]: the spans in which a large transaction has intents
//! - [`catalog`], [`partial_changes`]: schema changes across shards, even if some are unavailable
//! - [`all_nodes`], [`deadlock`], [`lock_holders`], [`snapshots`]: requests that concern all shards
//! - [`snapshot_rounds`]: one request to each node for many global snapshots
//! - [`proposals`]: the timestamps that multi-shard commits propose
//! - [`contention_queue`]: contention queues for read-modify-write transactions
//! - [`disk_full`]: refuses writes while a node is short of disk space

pub(crate) mod all_nodes;
pub(crate) mod catalog;
pub mod contention_queue;
pub(crate) mod db;
pub(crate) mod deadlock;
pub mod disk_full;
pub(crate) mod intents;
pub(crate) mod lock_holders;
pub mod partial_changes;
pub(crate) mod participant;
pub(crate) mod proposals;
pub(crate) mod read;
pub(crate) mod read_leases;
pub(crate) mod snapshot_rounds;
pub(crate) mod snapshots;
pub mod span_reader;
