//! Consistency checkers. Each takes the history that a workload recorded and reports an anomaly as
//! an error message.

pub mod append;
pub mod catch;
pub mod group;
pub mod linearizability;
pub mod monotonic;
pub mod serializability;
