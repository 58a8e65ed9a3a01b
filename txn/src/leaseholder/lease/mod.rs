//! The beginning and end of a lease: starting and stopping a leaseholder, recovering unfinished
//! transactions, and rebuilding the lock table from the previous leaseholder and the gateways.

pub(crate) mod fence;
pub(crate) mod gate;
pub(crate) mod handover;
pub mod keys;
pub mod lifecycle;
pub mod recovery;
pub mod resume;
