//! Join operators: hash join, lookup join and nested-loop join.

pub(crate) mod hash;
mod hash_table;
pub(crate) mod incremental_semi;
mod key_chains;
pub(crate) mod lookup;
pub(crate) mod nested_loop;
pub(crate) mod ordered_hash;
