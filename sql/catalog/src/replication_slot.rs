//! Replication slots, and the mapping between timestamps and log sequence numbers (LSNs).
//!
//! An LSN has the layout of a [`Timestamp`]: the upper 52 bits are a microsecond. All commits of
//! one microsecond are sent as one transaction, which frees the lower 12 bits for positions within
//! it:
//!
//! | Lower bits | Use |
//! |---|---|
//! | 0 to 2047 | Changes of this or of a later transaction that has more than 2,000 |
//! | 2048 to 4047 | The last 2,000 changes |
//! | 4090 | The commit |
//! | 4092 | The end of the transaction; also keepalives and the starts of slots |
//!
//! Positions are thus the same at every node and in every slot (invariant `repeatable-lsn`). The
//! unused values protect consumers that acknowledge a position plus 1.

use cairn_kv::Timestamp;
use cairn_sql_types::{Result, SqlError, SqlState};
use cairn_txn::Txn;

pub use crate::proto::{ReplicationSlot, SenderProgress, SlotOwner};

const LSNS_PER_MICROSECOND: u64 = 1 << Timestamp::LOGICAL_BITS;
const SHARED_POSITIONS: u64 = 2048;
const OWN_POSITIONS: u64 = 2000;
const COMMIT_OFFSET: u64 = 4090;
const END_OFFSET: u64 = 4092;

/// Returns the commit LSN of the transaction that includes the commits at `ts`.
pub fn commit_lsn(ts: Timestamp) -> u64 {
    ts.micros() * LSNS_PER_MICROSECOND + COMMIT_OFFSET
}

/// Returns the position of a consumer that has all commits up to the microsecond of `ts`.
pub fn end_lsn(ts: Timestamp) -> u64 {
    ts.micros() * LSNS_PER_MICROSECOND + END_OFFSET
}

/// Returns the position of a change at `ts` that `following` more changes of its transaction
/// follow.
pub fn change_lsn(ts: Timestamp, following: u64) -> u64 {
    let last_shared = ts.micros() * LSNS_PER_MICROSECOND + SHARED_POSITIONS - 1;
    match following.checked_sub(OWN_POSITIONS) {
        None => last_shared + OWN_POSITIONS - following,
        Some(excess) => {
            last_shared - excess / SHARED_POSITIONS * LSNS_PER_MICROSECOND - excess % SHARED_POSITIONS
        }
    }
}

/// Returns whether `lsn` is a position inside a transaction.
pub fn is_change_lsn(lsn: u64) -> bool {
    lsn % LSNS_PER_MICROSECOND <= COMMIT_OFFSET
}

/// Returns the highest timestamp whose commit LSN is below `lsn`. A stream from `lsn` has the
/// commits after it.
pub fn timestamp_before(lsn: u64) -> Timestamp {
    Timestamp(lsn.saturating_sub(COMMIT_OFFSET + 1) | (LSNS_PER_MICROSECOND - 1))
}

/// How far a slot is behind.
#[derive(Clone, Copy, Debug)]
pub struct SlotLag {
    /// The age of the slot's [start](ReplicationSlot::start_lsn).
    pub micros: u64,
    /// An estimate of the history on this node that is newer than the start.
    pub retained_bytes: u64,
}

/// Fails with 25001 if `txn`, which is about to create a slot, has written. The slot could not wait
/// for it.
pub fn check_no_writes(txn: &Txn) -> Result<()> {
    if txn.has_writes() { Err(own_writes_error()) } else { Ok(()) }
}

/// Returns the error of [`check_no_writes`].
pub fn own_writes_error() -> SqlError {
    let message = "cannot create logical replication slot in transaction that has performed writes";
    SqlError::new(SqlState::ACTIVE_TRANSACTION, message)
}

impl ReplicationSlot {
    /// Returns the name of the output plugin.
    pub fn plugin_name(&self) -> &str {
        if self.plugin.is_empty() { "pgoutput" } else { &self.plugin }
    }

    /// Returns the position at which decoding starts, and at which the history pin is.
    pub fn start_lsn(&self) -> u64 {
        self.confirmed_lsn.max(self.idle_lsn)
    }

    /// Returns the value of `pg_replication_slots.restart_lsn`, or 0 for NULL. Debezium refuses to
    /// resume unless it is strictly below the last confirmed commit.
    pub fn restart_lsn(&self) -> u64 {
        match self.invalidation_reason {
            Some(_) => 0,
            None => self.confirmed_lsn.saturating_sub(LSNS_PER_MICROSECOND),
        }
    }
}
