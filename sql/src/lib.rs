//! SQL sessions: the top of the SQL layer.
//!
//! [`session`] holds the state of a connection and is independent of the network. It passes each
//! statement through the crates below:
//!
//! 1. [`cairn_sql_parser`] turns text into a syntax tree.
//! 2. [`cairn_sql_planner`] resolves names against [`cairn_sql_catalog`], and produces a logical
//!    and then a physical plan, which the session caches.
//! 3. [`cairn_sql_exec`] runs the plan on top of [`cairn_txn`], or [`cairn_sql_ddl`] changes the
//!    schema.
//!
//! [`cairn_sql_types`] and [`cairn_sql_expr`] provide values, expressions and built-in functions.
//! [`cairn_sql_system`] provides the system views.
//! [`jobs`] runs long work in the background, such as that of [`backup`].

pub mod backup;
mod cipher;
pub mod jobs;
mod proto;
pub mod replication;
pub mod session;

pub use cairn_sql_parser::parse::redact;
pub use cairn_sql_types::{Result, SqlError, SqlState};
