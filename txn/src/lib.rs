//! The transaction layer: serializable key-value transactions over the replicated store. It knows
//! nothing of SQL.
//!
//! The modules form layers. Each may use only those below it:
//!
//! - [`node`] assembles the layers, starts and stops leaseholders, and dispatches RPCs.
//! - [`txn`] provides the transaction handle, buffers writes, tracks reads and coordinates the
//!   commit.
//! - [`gateway`] has the state that a node's transactions share, and their interface to
//!   leaseholders.
//! - [`shards`] routes requests to shards, and splits and merges shards.
//! - [`client`] sends requests to the leaseholder of one shard.
//! - The *leaseholder* ([`leaseholder`]) runs on the node that holds a shard's lease. It owns the
//!   latches, the lock table and the timestamp cache, and evaluates requests into effects that Raft
//!   replicates.
//! - [`rpc`] defines the protocol between gateways and leaseholders, and [`state`] the types that
//!   both use.
//!
//! Suggested reading order: [`txn`] (the life of a transaction),
//! [`leaseholder::concurrency::latch`] (how reads and writes are ordered), [`leaseholder::commit`],
//! [`txn::writes::intents`] (large transactions) and [`leaseholder::gc`]. For clusters with several
//! shards, continue with [`shards`], [`txn::snapshot::multi_shard`] and
//! [`leaseholder::commit::two_phase`] (two-phase commit).

mod cancel;
pub mod change_feed;
mod client;
pub mod cluster_version;
mod config;
mod error;
pub mod gateway;
pub mod history_pin;
pub mod leaseholder;
mod node;
mod proto;
pub mod rpc;
pub mod sequence;
mod shards;
mod single_flight;
pub mod state;
mod temporary;
pub mod txn;

pub use cairn_raft::injected;
pub use cairn_txn_types::{
    DeadlockCycle, FOLLOWER_READ_LAG, LockEntry, LockStrength, RetryReason, TxnError, UnavailableCause,
    strength,
};
pub use cancel::{CancelToken, unless_canceled};
pub use client::LOCK_CHECK_INTERVAL;
pub use config::{DbConfig, ShippingMode, SplitPolicy, TestingKnobs};
pub use gateway::contention_queue::WritePredictor;
pub use gateway::db::{BroadcastHandler, Db};
pub use gateway::lock_holders::LockHolders;
pub use gateway::partial_changes::GuardedKeys;
pub use gateway::participant::set::Participants;
pub use gateway::read::{ExpectedLock, LockKind, Locking, OnNewer, Purpose, Read};
pub use gateway::span_reader::SpanReader;
pub use leaseholder::catalog_version::CatalogVersion;
pub use leaseholder::commands::fragment;
pub use leaseholder::commands::read_batch::SpanPrefix;
pub use leaseholder::commit::PostCommit;
pub use leaseholder::load_sampler::ShardLoad;
pub use shards::router::Router;
pub use single_flight::{SingleFlight, SingleFlightGuard};
pub use state::empty_parts::KnownParts;
pub use state::options::{Isolation, TxnOptions};
pub use state::scan::Scan;
pub use temporary::TempStore;
pub use txn::locks::PendingLocks;
pub use txn::locks::catalog::{OpaquePlan, PlanValidator};
pub use txn::locks::companion::CompanionRelease;
pub use txn::read::fragment::FragmentCall;
pub use txn::read::locked::LockedVersion;
pub use txn::snapshot::Snapshot;
pub use txn::snapshot::statement::{OuterView, ReadView, View};
pub use txn::writes::Writes;
pub use txn::writes::forwarding::RowVersion;
pub use txn::writes::savepoint::Savepoint;
pub use txn::{MAX_KEY_BYTES, Txn, Value, shipping};
