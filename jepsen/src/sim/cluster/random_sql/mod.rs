//! The random SQL workload, checked by serial replay.
//!
//! Sessions at any nodes run random transactions with DML, DDL, bulk writes, triggers, sequences,
//! savepoints and advisory locks. The checker then runs the committed transactions one at a time on
//! a new single node, in the order of their timestamps. Every result, every caught error and the
//! final contents must be the same.
//!
//! # Unknown outcomes
//!
//! If a gateway crashes during a commit, the client learns neither the outcome nor the timestamp.
//! In some seeds, each transaction that writes therefore inserts a *receipt*: a row that no other
//! transaction touches. It exists if the transaction has committed, and its version has the commit
//! timestamp. Without receipts, the replay ends where the first such transaction began.
//!
//! Unlike those in [`crate::workload`], this workload needs the timestamps of commits, so it runs
//! only in the simulator.

mod check;
mod consumers;
mod generate;
mod run;
mod scenario;

pub(super) use check::check;
pub(super) use consumers::Consumers;
pub(super) use generate::split_points;
pub(super) use run::RandomSql;
pub use scenario::{Concurrency, Feature, Scenario};
