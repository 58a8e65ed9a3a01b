//! Errors, SQL types and values, column batches, and the interrupt and memory checks.

pub mod batch;
pub mod error;
pub mod interrupt;
pub mod memory;
pub mod types;

pub use error::{Result, SqlError, SqlState};
