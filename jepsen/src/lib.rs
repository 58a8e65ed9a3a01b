//! Correctness testing of Cairn in the style of Jepsen: clients run workloads while faults are
//! injected, and checkers verify the recorded histories.
//!
//! Suggested reading order:
//! - [`client`]: the operations that a workload can run against a database.
//! - [`workload`], [`history`] and [`check`]: what clients do, what is recorded, and what must
//!   hold.
//! - [`sim`]: deterministic simulation of a node or a cluster, in one thread and from one seed.
//! - [`real`]: the same workloads against a cluster of real processes.

pub mod check;
pub mod client;
pub mod history;
pub mod real;
pub mod sim;
pub mod sql_text;
pub mod workload;
