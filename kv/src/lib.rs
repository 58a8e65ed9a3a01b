//! Cairn's lowest layer: timestamps, key encoding, the storage engine and multi-version concurrency
//! control (MVCC).
//!
//! This crate is independent of Raft, the transaction protocol and SQL. Suggested reading order:
//!
//! - [`timestamp`] and [`hlc`]: hybrid logical time.
//! - [`encoding`]: order-preserving key encoding.
//! - [`engine`]: four column families behind one trait, implemented in memory here, and on RocksDB
//!   in `cairn-kv-rocks`.
//! - [`effects`]: the writes of a replicated command, stored in the formats of [`version`] and
//!   [`local_keys`].
//! - [`mvcc`]: reads at a timestamp.
//! - [`changes`]: the commits within an interval of time.
//! - [`gc`] and [`thresholds`]: garbage collection of old versions.
//! - [`mod@env`]: the environment traits for time, randomness, tasks, files and the network.
//! - [`sim`]: a deterministic implementation of the environment, driven by a seed.
//! - [`probe`]: what the simulator can observe and change in the production code.

mod affected_keys;
pub mod changes;
pub mod damage;
pub mod effects;
pub mod encoding;
pub mod engine;
pub mod env;
pub mod error;
pub mod gc;
pub mod hlc;
pub mod local_keys;
pub mod mvcc;
mod outlined;
pub mod probe;
mod proto;
pub mod sim;
pub mod stats;
pub mod thresholds;
pub mod timestamp;
pub mod version;

pub use cairn_kv_macros::boxed;
pub use error::{Error, Result};
pub use outlined::{Outlined, outlined};
pub use timestamp::Timestamp;
