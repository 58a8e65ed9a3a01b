//! The beginning and end of a lease: starting and stopping a leaseholder, recovering unfinished
//! transactions, and rebuilding the lock table from the gateways.

pub(crate) mod fence;
pub mod keys;
pub mod lifecycle;
pub mod recovery;
pub mod resume;
