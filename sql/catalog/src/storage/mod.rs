//! Where rows and index entries live: their keys and the format of a row.
//!
//! An index's keys begin with [`DATA`] and the index's OID, four bytes big-endian; the encoded key
//! columns follow. The entries of a table's primary index are its rows: the value is a [`row`]. A
//! secondary entry's value is empty, or (unique, no NULLs: R2) the row's encoded primary key. An inverted index has an
//! entry for each of a row's terms, a byte string that stands for the columns.

use bytes::Bytes;

use crate::types::Oid;

pub mod entries;
pub mod entry;
pub mod inverted;
pub mod key;
pub mod large_object;
pub mod row;
pub mod size;
pub mod value;

/// First byte of rows and index entries.
pub const DATA: u8 = 0x10;
/// First byte of keys that only exist in the lock table, and stand for the existence of the key behind it, to which rows
/// refer.
pub const EXISTENCE_LOCK: u8 = 0x1f;
/// Likewise: one for each catalog object. From here on requests queue ([`cairn_txn::DbConfig::objects`]).
pub const OBJECT_LOCK: u8 = 0x20;
/// First byte of lock-table keys that stand for names about to be created.
pub const NAME_LOCK: u8 = 0x21;
/// First byte of lock-table keys that stand for numbers that applications lock.
pub const ADVISORY_LOCK: u8 = 0x23;

/// The lock-table key of those who announce something.
pub const NOTIFY_LOCK: u8 = 0x24;

/// First byte of lock-table keys that register exported snapshots.
pub const SNAPSHOT_LOCK: u8 = 0x28;

/// Index ids of the catalog's own storage.
pub mod ids {
    /// Roles, by OID. Next to the descriptors: one span has both, whose changes are watched.
    pub const ROLES: u32 = 0;
    /// Descriptors, by OID.
    pub const DESCRIPTORS: u32 = 1;
    /// Counters: next OID, next row id block.
    pub const COUNTERS: u32 = 2;
    /// States of sequences, by [`crate::catalog::SequenceDesc::state`].
    pub const SEQUENCES: u32 = 3;
    /// Index ids whose entries are to be removed in the background.
    pub const GARBAGE: u32 = 4;
    /// The cluster's nodes, by number.
    pub const NODES: u32 = 5;
    /// Notifications, in their order ([`crate::notify`]).
    pub const NOTIFICATIONS: u32 = 6;
    /// Activity counters, by table OID ([`crate::statistics`]).
    pub const TABLE_ACTIVITY: u32 = 8;
    /// Results of automatic ANALYZE, by table OID.
    pub const TABLE_STATISTICS: u32 = 9;
}

/// Largest encoded row or index key, bytes: a row must fit into one command (R8).
pub const MAX_VALUE_BYTES: usize = 3 << 20;
/// Largest encoded key.
pub const MAX_KEY_BYTES: usize = 64 << 10;

/// Key in the lock table that stands for a catalog object.
pub fn object_lock(id: Oid) -> Bytes {
    let [a, b, c, d] = id.to_be_bytes();
    Bytes::copy_from_slice(&[OBJECT_LOCK, a, b, c, d])
}
