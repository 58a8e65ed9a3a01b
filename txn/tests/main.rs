//! The integration tests of `cairn-txn`.

#[path = "support/client.rs"]
mod client;
mod cluster;
#[path = "support/history.rs"]
mod history;
mod lock_table_model;
mod models;
mod ranges;
mod remote;
mod scripts;
mod serializability;
mod support;
mod transactions;
