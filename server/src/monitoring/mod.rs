//! Monitoring of a running node: readiness, disk space, the log and the export of traces.

pub mod audit_file;
pub(crate) mod diagnostics;
pub mod disk;
pub mod health;
pub(crate) mod history;
pub mod log;
mod log_queue;
pub(crate) mod metrics;
pub mod trace;
