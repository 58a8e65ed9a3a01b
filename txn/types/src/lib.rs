//! Errors and lock descriptions of the transaction layer.
//!
//! They are separate from `cairn-txn`, which re-exports them, so that the lower SQL crates can use
//! them without depending on the transaction protocol or on Raft.

mod error;
mod lock;
pub mod strength;

use std::time::Duration;

pub use error::{CONCURRENT_UPDATE, Cycle, TxnError};
pub use lock::{LockEntry, Owner, Requester};
pub use strength::LockStrength;

/// How far in the past every replica can be read, as a rule, by the default lag: that, the pause between two
/// closed timestamps, and a second in which the word of it comes and is applied.
pub const FOLLOWER_READ_LAG: Duration = Duration::from_millis(4_800);
