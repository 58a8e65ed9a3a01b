//! The state of a transaction that the gateway builds and the leaseholder evaluates: buffered
//! writes, the read set and the locks held.

pub mod buffer;
pub mod held_locks;
pub mod read_set;
