//! Replication: each range is a Raft group, and the shared Raft log is the store's only write-ahead
//! log.
//!
//! [`store::Store`] owns a node's log ([`log`], invariant `log-durability`) and its range replicas,
//! which are built on raft-rs. It runs the group commit loop that steps Raft, syncs the log and
//! applies entries to the engine. It also handles recovery, engine flushes and log truncation. This
//! crate is independent of transactions: commands arrive already evaluated, as
//! [`cairn_kv::effects::Effects`].
//!
//! Suggested reading order:
//!
//! - [`store`]: the public interface.
//! - `driver`: the group commit loop.
//! - `replica`: stepping and applying one range.
//! - [`command`]: the contents of log entries.
//! - [`log`], [`segment`] and [`record`]: the on-disk log format.
//! - [`range_log`]: one range's log, as raft-rs sees it.
//! - `open` and `flush`: recovery and log truncation.
//! - [`debug`], [`offline`] and [`log_reader`]: inspection tools.
//!
//! These modules matter when there is more than one store:
//!
//! - [`liveness`]: store liveness, the support that stores promise each other.
//! - `fortification`: how a leader's lease derives from that support.
//! - `cluster`: the background tasks that exchange messages.
//! - `message_handling`: how the Raft loop handles messages and ticks.
//! - `membership`: adding and removing replicas.
//! - `snapshot`: catching up a replica with a snapshot.
//! - `closed_timestamp`: when a follower may serve reads.
//! - `colocation`: keeping the leaders of a shard's ranges on one store.
//! - `range_cache`: descriptors and leaseholders of ranges on other stores.

pub mod command;
pub mod debug;
mod lease;
pub mod liveness;
pub mod message;
mod proto;
mod replica;
mod snapshot;
pub mod store;
pub mod wal;

pub use command::SplitReason;
pub use lease::changes::LeaseChanges;
pub use lease::closed_timestamp::ClosedTimestamp;
pub use snapshot::SnapshotConfig;
pub use store::metrics::StoreMetrics;
pub use store::waiter::CommitNotifier;
pub use store::{
    Applied, BootstrapConfig, IntentBlockHint, Lease, ProposeError, RangeId, Ranges, ReplicaProgress, Store,
    StoreConfig, StoreError, StoreStats, StoreTestingKnobs,
};
