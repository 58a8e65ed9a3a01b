//! The relational operators other than scans, joins, aggregates and window functions.

pub(crate) mod append;
pub(crate) mod apply;
pub(crate) mod commit_timestamp;
pub(crate) mod conditional;
pub(crate) mod cte;
pub(crate) mod distinct;
pub(crate) mod filter;
mod hashed_exists;
mod initial_slots;
pub(crate) mod limit;
pub(crate) mod lock_rows;
pub(crate) mod on_demand;
pub(crate) mod recursive;
pub(crate) mod row_order;
mod sample_sort;
pub(crate) mod set_op;
pub(crate) mod sort;
pub(crate) mod sorted_merge;
pub(crate) mod values;
