//! Logical replication, compatible with PostgreSQL's.

pub mod pgoutput;
pub(crate) mod publisher;
pub mod subscriber;
