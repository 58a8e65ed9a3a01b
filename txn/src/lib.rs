//! The transaction layer: serializable key-value transactions over the replicated store. It knows
//! nothing of SQL.
//!
//! The code has two halves:
//!
//! - The *gateway* ([`db`], [`txn`], [`gateway`]) runs on the node that the client is connected to.
//!   It provides the transaction handle, buffers writes, tracks reads and coordinates the commit.
//! - The *leaseholder* ([`leaseholder`]) runs on the node that holds a shard's lease. It owns the
//!   latches, the lock table and the timestamp cache, and evaluates requests into effects that Raft
//!   replicates.
//!
//! Suggested reading order: [`txn`] (the life of a transaction),
//! [`leaseholder::concurrency::latch`] (how reads and writes are ordered), [`leaseholder::commit`],
//! [`gateway::intents`] (large transactions) and [`gc`]. For clusters with several shards, continue
//! with [`shards`], [`gateway::multi_shard`] and [`leaseholder::commit::two_phase`] (two-phase
//! commit).

pub mod change_feed;
pub mod closed_timestamp;
pub mod cluster_version;
pub mod db;
pub mod fragment;
pub mod gateway;
pub mod gc;
pub mod history_pin;
pub mod leaseholder;
pub mod monitoring;
mod proto;
pub mod rpc;
pub mod sequence;
mod shards;
pub mod state;
pub mod txn;

pub use cairn_txn_types::{
    DeadlockCycle, FOLLOWER_READ_LAG, LockEntry, LockStrength, RetryReason, TxnError, UnavailableCause,
    strength,
};
pub use db::{Db, DbConfig, TestingKnobs};
pub use gateway::batch::locks::{ExpectedLock, LockKind};
pub use gateway::commit::post_commit::PostCommit;
pub use gateway::contention_queue::WritePredictor;
pub use gateway::participant::client::LOCK_CHECK_INTERVAL;
pub use gateway::span_reader::SpanReader;
pub use leaseholder::catalog_version::CatalogVersion;
pub use leaseholder::concurrency::admit::unless_canceled;
pub use shards::sizing::SplitPolicy;
pub use shards::sizing::load::ShardLoad;
pub use txn::{CancelToken, Isolation, OuterStatement, ReadView, Savepoint, Scan, Txn, TxnOptions, Value};
