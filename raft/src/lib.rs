//! Replication: each shard is a Raft group, and the shared Raft log is the store's only write-ahead
//! log.
//!
//! [`store::Store`] owns a node's log and its shard replicas, which are built on raft-rs. This
//! crate is independent of transactions: commands arrive already evaluated, as
//! [`cairn_kv::effects::Effects`].
//!
//! The modules, in a suggested reading order:
//!
//! - [`store`]: the public interface, the group commit loop, recovery and log truncation.
//! - `replica`: stepping and applying one shard; elections, membership changes, splits and merges.
//! - [`command`]: the contents of log entries.
//! - `descriptor`: a shard's ranges, and how splits and merges change them.
//! - [`wal`]: the on-disk log (invariant `log-durability`), and each shard's view of it.
//! - [`liveness`]: the support that stores promise each other.
//! - `lease`: leases derived from that support, and closed timestamps.
//! - `snapshot`: catching up a replica with a snapshot.
//! - [`debug`]: inspection of a stopped store.
//! - [`trace`]: spans for distributed tracing.
//! - [`histogram`]: latency metrics.

#[macro_use]
mod injected_bugs;

pub mod command;
pub mod debug;
mod descriptor;
pub mod histogram;
mod lease;
pub mod liveness;
pub mod message;
mod proto;
mod replica;
mod snapshot;
pub mod store;
pub mod trace;
pub mod wal;

pub use command::SplitReason;
pub use injected_bugs::HAS_INJECTED_BUGS;
pub use lease::changes::LeaseChanges;
pub use lease::closed_timestamp::ClosedTimestamp;
pub use proto::DiskStatus;
pub use snapshot::SnapshotConfig;
pub use store::checksum::ReplicaChecksum;
pub use store::fault_points::FaultPoint;
pub use store::metrics::StoreMetrics;
pub use store::waiter::CommitNotifier;
pub use store::{
    Applied, BootstrapConfig, Lease, ProposeError, RangeId, Ranges, ReplicaProgress, ShardId, Store,
    StoreConfig, StoreError, StoreStats, StoreTestingKnobs,
};
