//! Logical replication, compatible with PostgreSQL's.

pub mod pgoutput;
pub(crate) mod publisher;
pub mod subscriber;

/// Returns the memory in bytes that a session needs to return or apply changes of up to
/// `change_bytes` each. It covers several copies of one change, and buffers of a fixed size.
pub fn memory_for_changes(change_bytes: usize) -> usize {
    16 * change_bytes + (32 << 20)
}
