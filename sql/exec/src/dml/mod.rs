//! Row writes. [`modify`] is the operator for INSERT, UPDATE, DELETE and MERGE; [`pipeline`] has
//! the steps that every written row goes through; [`writer`] stores one row with its index entries;
//! the other modules enforce policies and foreign keys and fire triggers.

pub mod bulk;
pub(crate) mod event_queue;
pub(crate) mod expected_locks;
pub mod foreign_key;
mod large_values;
pub mod load;
pub(crate) mod modify;
pub(crate) mod omitted_columns;
pub(crate) mod pipeline;
pub(crate) mod policies;
pub(crate) mod recheck;
pub mod triggers;
pub mod writer;
