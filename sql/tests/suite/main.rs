//! Integration tests of `cairn-sql`. They share one binary, because linking a binary for a single
//! module takes as long as linking one for all of them.

mod aggregates;
mod auto_analyze;
mod batching;
mod buckets;
mod bulk_operations;
mod bulk_writes;
mod catalog_freshness;
mod catalog_scale;
mod check_function;
mod cluster_settings;
mod collations;
mod colocation;
mod column_cache;
mod commit_timestamps;
mod dependencies;
mod distribution;
mod estimates;
mod expression;
mod expressions_against_postgresql;
mod fingerprint;
mod foreign_keys;
mod index_conditions;
mod jobs;
mod large_inputs;
mod large_values;
mod limits;
mod local_failures;
mod locks;
mod long_transactions;
mod nodes;
mod notify;
mod operators;
mod parallel;
mod partial_changes;
mod pipelines;
mod plan;
mod plan_cache;
mod privileges;
mod progress;
mod pushdown;
mod ranges;
mod rechecks;
mod remote_work;
mod retries;
mod runtime_filters;
mod schema_changes;
mod sequences;
mod serializability;
mod session_locks;
mod shards;
mod shipping;
mod sink;
mod spill;
mod storage;
mod stored_expressions;
mod stored_formats;
mod support;
mod system_columns;
mod system_views;
mod text_search;
mod unsupported_syntax;
mod values;
mod vector_index;

#[allow(dead_code)]
#[path = "../../../txn/tests/support/cluster.rs"]
mod cluster;
#[path = "../../../txn/tests/support/history.rs"]
mod history;
#[path = "../../../txn/tests/support/mod.rs"]
mod world;
