//! The tests of `cairn-sql` in one program: each takes as long to link as all of them.

mod aggregates;
mod auto_analyze;
mod cluster_settings;
mod commit_timestamps;
mod crews;
mod dependencies;
mod expression;
mod expressions_against_postgresql;
mod fingerprint;
mod index_conditions;
mod keepers;
mod limits;
mod locks;
mod long_open;
mod many_rows;
mod nodes;
mod notify;
mod operators;
mod other_nodes;
mod pipelines;
mod plan;
mod privileges;
mod ranges;
mod references;
mod reruns;
mod schema_changes;
mod sequences;
mod serializability;
mod sink;
mod spill;
mod storage;
mod stored_expressions;
mod support;
mod system_views;
mod unbound_bodies;
mod values;

#[allow(dead_code)]
#[path = "../../../txn/tests/support/cluster.rs"]
mod cluster;
#[path = "../../../txn/tests/support/history.rs"]
mod history;
#[path = "../../../txn/tests/support/mod.rs"]
mod world;
