//! Concurrency control at the leaseholder. Latches order a read and an in-flight write of the same
//! key, the lock table orders transactions, and the timestamp cache keeps a write from committing
//! below an earlier read. All of this state is in memory and lasts for one lease.

pub mod admit;
pub mod committers;
pub mod last_write;
pub mod latch;
pub mod lock_table;
pub mod slot;
mod sync;
pub mod timestamp_cache;

#[cfg(test)]
mod interleavings;
