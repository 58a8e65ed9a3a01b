//! The key-value encoding of rows and index entries.
//!
//! Every key of an index starts with [`DATA`] and the index's OID (4 bytes, big-endian), followed
//! by the encoded key columns. In a distributed table, the first byte is a [`bucket`] instead.
//!
//! - The entries of a table's primary index are its rows. Their values use the [`row`] format.
//!   The chunks of their out-of-line values follow the last row ([`large_value`]).
//! - A secondary index entry has an empty value. If the index is unique and the key has no NULLs,
//!   the value is the row's encoded primary key instead (invariant `unique-key-lock`).
//! - An inverted index has one entry for each term of a row. The term is a byte string that takes
//!   the place of the key columns.

use bytes::Bytes;
use cairn_sql_types::Oid;

pub mod bucket;
pub mod entry_batch;
pub mod inverted;
mod jsonpath_terms;
pub mod key;
pub mod large_object;
pub mod large_value;
pub mod layout;
pub mod posting_lists;
pub mod row;
pub mod size;
pub mod value;
pub mod vector;

/// Key prefix of rows and index entries.
pub const DATA: u8 = 0x10;

/// The [`cairn_txn::DbConfig::partial_change_key`], which precedes all other stored keys.
pub const PARTIAL_CHANGE_KEY: [u8; 5] = [DATA - 1, 0, 0, 0, 0];
/// Prefix of lock table keys that protect the existence of the key that follows, for foreign key
/// checks. Such keys are never stored.
pub const EXISTENCE_LOCK: u8 = 0x1f;
/// Prefix of lock table keys for catalog objects. Lock requests for keys from this prefix upward
/// are queued ([`cairn_txn::DbConfig::object_keys_start`]).
pub const OBJECT_LOCK: u8 = 0xe0;
/// Prefix of lock table keys that reserve names about to be created.
pub const NAME_LOCK: u8 = 0xe1;
/// Prefix of lock table keys for advisory locks.
pub const ADVISORY_LOCK: u8 = 0xe3;

/// The lock table key taken by transactions that send notifications (NOTIFY).
pub const NOTIFY_LOCK: u8 = 0xe4;

/// Prefix of lock table keys that register exported snapshots.
pub const SNAPSHOT_LOCK: u8 = 0xe8;

/// Index IDs of the system's own data.
pub mod ids {
    /// Roles, by OID. Adjacent to the descriptors, so that one span covers both for the catalog
    /// version check.
    pub const ROLES: u32 = 0;
    /// Descriptors, by OID.
    pub const DESCRIPTORS: u32 = 1;
    /// Counters for the next OID and the next block of row IDs.
    pub const COUNTERS: u32 = 2;
    /// Sequence states, by [`crate::SequenceDesc::state_id`].
    pub const SEQUENCES: u32 = 3;
    /// IDs of the indexes whose entries must be removed in the background.
    pub const GARBAGE: u32 = 4;
    /// The cluster's nodes, by ID.
    pub const NODES: u32 = 5;
    /// One row with the cluster version.
    pub const CLUSTER_VERSION: u32 = 19;
    /// Notifications, in order ([`crate::notify`]).
    pub const NOTIFICATIONS: u32 = 6;
    /// Activity counters, by table OID ([`crate::statistics`]).
    pub const TABLE_ACTIVITY: u32 = 8;
    /// Results of automatic ANALYZE, by table OID.
    pub const TABLE_STATISTICS: u32 = 9;
    /// Replication slots, by ID. Slots and jobs take their IDs from one counter.
    pub const REPLICATION_SLOTS: u32 = 150;
    /// Has no rows. Its prefix anchors the [change logs](crate::change_log) that no row does.
    pub const CHANGE_LOGS: u32 = 151;
    /// The progress of subscriptions, by OID.
    pub const SUBSCRIPTION_STATES: u32 = 130;
    /// The tables of subscriptions. The subscription's OID is the high half of the ID.
    pub const SUBSCRIBED_TABLES: u32 = 131;
    /// Unfinished jobs, by ID.
    pub const JOBS: u32 = 20;
    /// Schedules that start jobs, by ID. Adjacent to the jobs, so that one span covers both.
    pub const SCHEDULES: u32 = 21;
    /// Finished jobs, by ID.
    pub const JOB_HISTORY: u32 = 22;
    /// History pins ([`cairn_txn::history_pin`]), by the ID of a job or a replication slot.
    pub const HISTORY_PINS: u32 = 23;
}

/// Maximum size of an encoded row without its out-of-line values. It must fit in one command
/// (invariant `command-size-limit`).
pub const MAX_VALUE_BYTES: usize = 3 << 20;
/// Maximum size of an encoded key.
pub const MAX_KEY_BYTES: usize = 64 << 10;

/// Returns the lock table key for a catalog object.
pub fn object_lock(id: Oid) -> Bytes {
    let [a, b, c, d] = id.to_be_bytes();
    Bytes::copy_from_slice(&[OBJECT_LOCK, a, b, c, d])
}
