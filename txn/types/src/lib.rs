//! Errors and lock descriptions of the transaction layer.
//!
//! They are separate from `cairn-txn`, which re-exports them, so that the lower SQL crates can use
//! them without depending on the transaction protocol or on Raft.

mod error;
mod lock;
pub mod strength;
mod unavailable;

use std::time::Duration;

pub use error::{DeadlockCycle, RetryReason, TxnError};
pub use lock::{LockEntry, LockOwner, Requester};
pub use strength::LockStrength;
pub use unavailable::UnavailableCause;

/// How far in the past a read must be for every replica to serve it under normal conditions: the
/// default closed timestamp lag (3 s), the interval between updates (1 s), and time for an update
/// to arrive and be applied.
pub const FOLLOWER_READ_LAG: Duration = Duration::from_millis(4_800);
