//! The integration tests of `cairn-kv`.

mod changes;
mod encoding;
mod engine_contract;
mod mvcc_model;
mod mvcc_scripts;
mod overlay_model;
mod resolve_model;
mod rocks_store;
mod sim;
