//! The simulator's tests. They share one binary, because linking one test takes as long as linking
//! all.

mod determinism;
mod disk_health;
mod dropped_statement;
mod injected_bugs;
mod limits;
mod model;
mod multi_shard;
mod node_replacement;
mod operations;
mod random_sql;
mod same_answers;
mod scale;
mod split_merge;
